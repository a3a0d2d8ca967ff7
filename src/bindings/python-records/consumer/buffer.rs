//! Tracks messages between the Rust consumer and Python: buffered messages that Python has not received yet, and
//! messages that Python is still processing.
//!
//! A message is in progress from the time Python receives it until Python polls again, commits it, or closes the
//! consumer cleanly.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use strandline_client::consumer::RebalanceEvent;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::offsets::CommittedOffset;

use crate::message::{Message, MessageBatch};

/// Messages that were fetched but not returned to Python yet.
#[derive(Default)]
pub(crate) struct Buffer {
    batches: VecDeque<Arc<MessageBatch>>,
    /// The index of the next message in the first batch.
    next: usize,
    /// The number of messages returned to Python so far.
    pub(crate) returned: u64,
    /// Rebalances that were not passed to the callbacks yet.
    pub(crate) events: VecDeque<RebalanceEvent>,
    /// The partitions in which the application has called seek. `process` does not skip any of their messages.
    pub(crate) sought: HashSet<TopicPartition>,
    /// The partitions that have been reported to the rebalance callbacks as assigned.
    pub(crate) announced: BTreeSet<TopicPartition>,
    /// The in-progress messages, as pairs of a batch and the index of its first in-progress message.
    in_progress: Vec<(Arc<MessageBatch>, usize)>,
    /// Whether a close or unsubscribe determined that the in-progress messages were not fully processed.
    is_unfinished: bool,
}

impl Buffer {
    #[inline]
    pub(crate) fn pop(&mut self) -> Option<Message> {
        let batch = self.batches.front()?;
        let message = Message::new(batch, self.next);
        if !self.in_progress.last().is_some_and(|(last, _)| Arc::ptr_eq(last, batch)) {
            self.in_progress.push((batch.clone(), self.next));
        }
        self.returned += 1;
        self.next += 1;
        if self.next >= batch.len() {
            self.next = 0;
            self.batches.pop_front();
        }
        Some(message)
    }

    pub(crate) fn extend(&mut self, batches: Vec<Arc<MessageBatch>>) {
        self.batches.extend(batches);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Returns, for each partition with messages in the buffer, the offset and epoch of the first message, and the
    /// offset after the last.
    pub(crate) fn places(&self) -> HashMap<TopicPartition, (CommittedOffset, Offset)> {
        let mut places: HashMap<TopicPartition, (CommittedOffset, Offset)> = HashMap::new();
        for (index, batch) in self.batches.iter().enumerate() {
            let committed = position(batch, if index == 0 { self.next } else { 0 });
            let place = places.entry(batch.partition()).or_insert((committed, 0));
            place.1 = batch.next_offset();
        }
        places
    }

    /// Drops the messages of these partitions from the buffer.
    pub(crate) fn forget(&mut self, partitions: &[TopicPartition]) {
        if self.batches.front().is_some_and(|first| partitions.contains(&first.partition())) {
            self.next = 0;
        }
        self.batches.retain(|batch| !partitions.contains(&batch.partition()));
    }

    /// Marks the in-progress messages as finished, unless `is_unfinished` is set.
    #[inline]
    pub(crate) fn finish(&mut self) {
        if !self.is_unfinished {
            self.in_progress.clear();
        }
    }

    /// Marks the messages before these offsets as finished.
    pub(crate) fn finish_before(&mut self, offsets: &HashMap<TopicPartition, CommittedOffset>) {
        self.in_progress.retain_mut(|(batch, first)| {
            let Some(end) = offsets.get(&batch.partition()) else { return true };
            *first = (*first..batch.len()).find(|index| batch.offset(*index) >= end.offset).unwrap_or(batch.len());
            *first < batch.len()
        });
    }

    /// Drops all messages of these partitions, including in-progress messages, after a seek by the application.
    pub(crate) fn restart(&mut self, partitions: &[TopicPartition]) {
        self.forget(partitions);
        self.in_progress.retain(|(batch, _)| !partitions.contains(&batch.partition()));
        self.sought.extend(partitions.iter().cloned());
    }

    pub(crate) fn has_in_progress(&self) -> bool {
        !self.in_progress.is_empty()
    }

    /// Records, on close or unsubscribe, whether the in-progress messages were fully processed.
    pub(crate) fn settle(&mut self, is_finished: bool) {
        self.is_unfinished |= !is_finished;
        self.finish();
    }

    /// Returns whether there are in-progress messages that have not been marked as either finished or unfinished.
    pub(crate) fn is_undecided(&self) -> bool {
        self.has_in_progress() && !self.is_unfinished
    }

    /// Returns the position of each partition's first in-progress message if `is_unfinished` is set, or else an empty
    /// map.
    pub(crate) fn unfinished(&self) -> HashMap<TopicPartition, CommittedOffset> {
        let in_progress = self.in_progress.iter().rev().filter(|_| self.is_unfinished);
        in_progress.map(|(batch, first)| (batch.partition(), position(batch, *first))).collect()
    }

    /// Clears the assignment state, and returns the position of each partition's first in-progress message.
    pub(crate) fn end_subscription(&mut self) -> HashMap<TopicPartition, CommittedOffset> {
        self.is_unfinished = true;
        let unfinished = self.unfinished();
        self.is_unfinished = false;
        self.in_progress.clear();
        self.announced.clear();
        self.events.clear();
        unfinished
    }
}

/// Returns the position of a message.
fn position(batch: &MessageBatch, index: usize) -> CommittedOffset {
    batch.commit_of(batch.offset(index))
}
