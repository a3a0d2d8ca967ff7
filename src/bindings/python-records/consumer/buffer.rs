//! Tracks messages between the Rust consumer and Python: buffered messages that Python has not received yet, and
//! messages that Python is still processing.
//!
//! A message is in progress from the time Python receives it until Python polls again, commits it, or closes the
//! consumer cleanly. A `stop_at_end` loop may only have collected its messages, so all of them are unfinished if the
//! application fails after that loop.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use pyo3::Python;
use strandline_client::consumer::{FetchedBatch, RebalanceEvent, UncommittedRecords};
use strandline_client::metrics::ConsumedRecords;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::offsets::CommittedOffset;
use strandline_python_runtime::loops::LoopPosition;
use strandline_registry::client::RegistryClient;

use crate::message::{Message, MessageOrigin};

/// The records of one batch that Python has not received yet. There is at least one.
struct BufferedRecords {
    origin: Arc<MessageOrigin>,
    records: FetchedBatch,
}

/// The in-progress messages of one batch.
struct InProgressRange {
    origin: Arc<MessageOrigin>,
    offsets: Range<Offset>,
}

/// The range of a partition's buffered messages.
pub(crate) struct BufferedRange {
    /// The offset and leader epoch of the first message.
    pub(crate) first: CommittedOffset,
    /// The offset after the last message.
    pub(crate) end: Offset,
}

/// The progress of a `stop_at_end` loop.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum BoundedLoop {
    #[default]
    Reading,
    /// The loop has reached the end, and the application has not started to read again.
    Ended,
    /// The application failed after the loop had ended.
    Failed,
}

/// Messages that were fetched but not returned to Python yet.
#[derive(Default)]
pub(crate) struct Buffer {
    batches: VecDeque<BufferedRecords>,
    /// The messages that polls and loops have returned to the application.
    pub(crate) returned: ConsumedRecords,
    /// Rebalances that were not passed to the callbacks yet.
    pub(crate) events: VecDeque<RebalanceEvent>,
    /// The partitions in which the application has called seek. `process` does not skip any of their messages.
    pub(crate) seeked_partitions: HashSet<TopicPartition>,
    /// The partitions that have been reported to the rebalance callbacks as assigned.
    pub(crate) announced_partitions: BTreeSet<TopicPartition>,
    /// The in-progress messages. A finished range stays as an empty entry, which the batch's next message reuses
    /// without cloning the origin.
    in_progress: Vec<InProgressRange>,
    /// Whether a close or unsubscribe determined that the in-progress messages were not fully processed.
    is_unfinished: bool,
    bounded_loop: BoundedLoop,
    /// Where the `stop_at_end` loop began in each partition, or the application's later commit.
    loop_starts: HashMap<TopicPartition, CommittedOffset>,
    uncommitted: UncommittedRecords,
    /// The latest returned messages. They are added to `uncommitted` once per batch, instead of once per message.
    last_returned: Option<InProgressRange>,
    /// The position in the loop over a poll's messages at which a transaction aborted, by transactional ID. A commit or
    /// a seek shows that the application has dealt with those messages.
    pub(crate) aborted_loops: HashMap<String, LoopPosition>,
}

impl Buffer {
    /// Removes the next message, for the application.
    #[inline]
    pub(crate) fn pop(&mut self, py: Python<'_>) -> Option<Message> {
        let message = self.next_message(py)?;
        self.returned.add(message.record_size);
        // A poll that began before an abort can end after it.
        self.uncommitted.note_poll();
        Some(message)
    }

    /// Records that the application asks for more messages, which implies that it has finished the previous ones.
    #[inline]
    pub(crate) fn begin_poll(&mut self) {
        self.finish_in_progress();
        self.uncommitted.note_poll();
    }

    /// Returns the messages that the application has received, and whose offsets are not committed.
    pub(crate) fn uncommitted(&mut self) -> &mut UncommittedRecords {
        if let Some(InProgressRange { origin, offsets }) = self.last_returned.take() {
            self.uncommitted.note_returned(origin.partition(), offsets);
        }
        &mut self.uncommitted
    }

    /// Removes all messages, for `process`, which counts and tracks each message itself.
    pub(crate) fn read_ahead(&mut self, py: Python<'_>) -> Vec<Message> {
        let messages = std::iter::from_fn(|| self.next_message(py)).collect();
        self.finish_in_progress();
        *self.uncommitted() = UncommittedRecords::default();
        messages
    }

    /// Copies the next record into a message. A batch is freed with its last record.
    #[inline]
    fn next_message(&mut self, py: Python<'_>) -> Option<Message> {
        let BufferedRecords { origin, records } = self.batches.front_mut()?;
        let record_start = records.range().start;
        let record = records.pop_front()?;
        let offsets = record.offset..record.offset + 1;
        match &mut self.last_returned {
            Some(last) if Arc::ptr_eq(&last.origin, origin) => last.offsets.end = offsets.end,
            last => {
                if let Some(previous) =
                    last.replace(InProgressRange { origin: origin.clone(), offsets: offsets.clone() })
                {
                    self.uncommitted.note_returned(previous.origin.partition(), previous.offsets);
                }
            }
        }
        // Track the offsets that the application has received but not finished, in one range per batch.
        match self.in_progress.last_mut() {
            Some(last) if Arc::ptr_eq(&last.origin, origin) => {
                let start = if last.offsets.is_empty() { offsets.start } else { last.offsets.start };
                last.offsets = start..offsets.end;
            }
            _ => self.in_progress.push(InProgressRange { origin: origin.clone(), offsets }),
        }

        let mut message = Message::new(py, origin.clone(), &record);
        message.record_size = (records.range().start - record_start) as u32;
        if records.is_empty() {
            self.batches.pop_front();
        }
        Some(message)
    }

    pub(crate) fn extend(&mut self, batches: Vec<FetchedBatch>, registry: Option<&Arc<RegistryClient>>) {
        let buffered = |records| BufferedRecords { origin: MessageOrigin::new(&records, registry), records };
        self.batches.extend(batches.into_iter().map(buffered));
    }

    /// Records where the buffered messages start, if they are the first of a `stop_at_end` loop in their partition.
    pub(crate) fn note_loop_starts(&mut self) {
        if self.batches.is_empty() {
            return;
        }
        self.begin_reading();
        for (name, BufferedRange { first, .. }) in self.buffered_positions() {
            let start = self.loop_starts.entry(name).or_insert_with(|| first.clone());
            // The partition may have been rewound, for example because its topic was recreated.
            if first.offset < start.offset {
                *start = first;
            }
        }
    }

    /// Records that the application reads again, which finishes the messages of a loop that has ended.
    pub(crate) fn begin_reading(&mut self) {
        if self.bounded_loop == BoundedLoop::Ended {
            self.forget_loop();
        }
    }

    /// Stops tracking the messages of the `stop_at_end` loop.
    pub(crate) fn forget_loop(&mut self) {
        self.bounded_loop = BoundedLoop::Reading;
        self.loop_starts.clear();
    }

    /// Records that a `stop_at_end` loop has reached the end.
    pub(crate) fn end_loop(&mut self) {
        if self.bounded_loop == BoundedLoop::Reading && !self.loop_starts.is_empty() {
            self.bounded_loop = BoundedLoop::Ended;
        }
    }

    pub(crate) fn has_loop_ended(&self) -> bool {
        self.bounded_loop == BoundedLoop::Ended
    }

    /// Marks all messages of the loop that has ended as unfinished.
    pub(crate) fn fail_loop(&mut self) {
        self.bounded_loop = BoundedLoop::Failed;
    }

    /// Records an explicit commit, which a later failure does not undo.
    pub(crate) fn note_commit(&mut self, offsets: &HashMap<TopicPartition, CommittedOffset>) {
        for (name, start) in &mut self.loop_starts {
            if let Some(committed) = offsets.get(name) {
                start.clone_from(committed);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Returns the buffered range of each partition that has messages in the buffer.
    pub(crate) fn buffered_positions(&self) -> HashMap<TopicPartition, BufferedRange> {
        let mut ranges: HashMap<TopicPartition, BufferedRange> = HashMap::new();
        for BufferedRecords { origin, records } in &self.batches {
            let first = records.records().next().map_or(records.next_offset(), |record| record.offset);
            let range = ranges
                .entry(origin.partition().clone())
                .or_insert(BufferedRange { first: origin.commit_of(first), end: 0 });
            range.end = records.next_offset();
        }
        ranges
    }

    /// Drops the messages of these partitions from the buffer.
    pub(crate) fn drop_buffered(&mut self, partitions: &[TopicPartition]) {
        self.batches.retain(|batch| !partitions.contains(batch.origin.partition()));
    }

    /// Marks the in-progress messages as finished, unless `is_unfinished` is set.
    #[inline]
    pub(crate) fn finish_in_progress(&mut self) {
        if self.is_unfinished {
            return;
        }
        match self.in_progress.as_mut_slice() {
            [only] => only.offsets.start = only.offsets.end,
            _ => self.in_progress.clear(),
        }
    }

    /// Marks the messages before these offsets as finished.
    pub(crate) fn finish_before(&mut self, offsets: &HashMap<TopicPartition, CommittedOffset>) {
        self.in_progress.retain_mut(|range| {
            let Some(end) = offsets.get(range.origin.partition()) else { return true };
            range.offsets.start = range.offsets.start.max(end.offset);
            !range.offsets.is_empty()
        });
    }

    /// Drops all messages of these partitions, including in-progress messages, after a seek by the application.
    pub(crate) fn reset_partitions(&mut self, partitions: &[TopicPartition]) {
        self.drop_buffered(partitions);
        self.in_progress.retain(|range| !partitions.contains(range.origin.partition()));
        self.loop_starts.retain(|name, _| !partitions.contains(name));
        self.seeked_partitions.extend(partitions.iter().cloned());
        self.uncommitted().note_seek(partitions);
        self.aborted_loops.clear();
    }

    /// Drops the buffered and in-progress messages of a partition that delivers them again.
    pub(crate) fn drop_rewound(&mut self, partition: &TopicPartition) {
        self.drop_buffered(std::slice::from_ref(partition));
        self.in_progress.retain(|range| range.origin.partition() != partition);
    }

    pub(crate) fn has_in_progress(&self) -> bool {
        self.in_progress.iter().any(|range| !range.offsets.is_empty())
    }

    /// Records, on close or unsubscribe, whether the in-progress messages were fully processed.
    pub(crate) fn record_completion(&mut self, is_finished: bool) {
        self.is_unfinished |= !is_finished;
        self.finish_in_progress();
    }

    /// Returns whether there are in-progress messages that have not been marked as either finished or unfinished.
    pub(crate) fn is_completion_unknown(&self) -> bool {
        self.has_in_progress() && !self.is_unfinished
    }

    /// Returns the position of each partition's first message that a close has marked as unfinished.
    pub(crate) fn unfinished_positions(&self) -> HashMap<TopicPartition, CommittedOffset> {
        if self.bounded_loop == BoundedLoop::Failed {
            return self.loop_starts.clone();
        }
        if self.is_unfinished { self.in_progress_positions() } else { HashMap::new() }
    }

    /// Returns the position of each partition's first in-progress message.
    pub(crate) fn in_progress_positions(&self) -> HashMap<TopicPartition, CommittedOffset> {
        let in_progress = self.in_progress.iter().rev().filter(|range| !range.offsets.is_empty());
        in_progress
            .map(|range| (range.origin.partition().clone(), range.origin.commit_of(range.offsets.start)))
            .collect()
    }

    /// Clears the assignment state, and returns the position of each partition's first in-progress message.
    pub(crate) fn end_subscription(&mut self) -> HashMap<TopicPartition, CommittedOffset> {
        self.is_unfinished = true;
        let unfinished = self.unfinished_positions();
        self.is_unfinished = false;
        self.in_progress.clear();
        *self.uncommitted() = UncommittedRecords::default();
        self.forget_loop();
        self.announced_partitions.clear();
        self.events.clear();
        unfinished
    }
}
