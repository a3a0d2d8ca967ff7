//! Detects when a transaction would commit past the input of an aborted one, as a state machine without I/O.
//!
//! An abort does not move a consumer. The application may retry the records that it holds, or skip them with a seek or
//! a commit. But if it polls instead, it has dropped them, and the next offsets that it sends would skip them.

use std::collections::HashMap;
use std::ops::Range;

use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::offsets::CommittedOffset;
use strandline_protocol::ErrorCode;

use crate::ClientError;

/// The records that were uncommitted when a transaction aborted.
#[derive(Debug)]
struct AbortedInput {
    transactional_id: String,
    /// The offset after those records, in each partition that still has some.
    ends: HashMap<TopicPartition, Offset>,
    is_polled_since: bool,
}

/// The records that a reader has returned to the application, and whose offsets are not committed.
#[derive(Debug, Default)]
pub struct UncommittedRecords {
    ranges: HashMap<TopicPartition, Range<Offset>>,
    /// Oldest first. There are at most two for each transactional ID.
    aborts: Vec<AbortedInput>,
    /// Whether the reader was rewound since its last poll, so that the application holds outdated records.
    is_rewound: bool,
    /// Whether a merge holds returned records that the application has not received. No commit reaches their end.
    pub is_read_ahead: bool,
}

impl UncommittedRecords {
    /// Returns whether the reader was rewound since its last poll.
    pub fn is_rewound(&self) -> bool {
        self.is_rewound
    }

    /// Records that the application asks for more records.
    #[inline]
    pub fn note_poll(&mut self) {
        self.is_rewound = false;
        for abort in &mut self.aborts {
            abort.is_polled_since = true;
        }
    }

    /// Records that the application has received these offsets.
    pub fn note_returned(&mut self, partition: &TopicPartition, offsets: Range<Offset>) {
        match self.ranges.get_mut(partition) {
            Some(range) if range.end <= offsets.start => range.end = offsets.end,
            // A partition that moves back, as after a truncation, delivers its records again.
            Some(range) => {
                *range = range.start.min(offsets.start)..offsets.end;
                self.retain_aborted(|other, _| other != partition);
            }
            None => _ = self.ranges.insert(partition.clone(), offsets),
        }
    }

    /// Records that a transaction has ended without a commit.
    pub fn note_abort(&mut self, transactional_id: &str) {
        if self.ranges.is_empty() {
            return;
        }

        // Keep the oldest abort and the latest. The latest covers the records of those in between.
        let mut indexes =
            (0..self.aborts.len()).filter(|index| self.aborts[*index].transactional_id == transactional_id);
        if let Some(second) = indexes.nth(1) {
            self.aborts.remove(second);
        }

        let ends = self.ranges.iter().map(|(partition, range)| (partition.clone(), range.end)).collect();
        self.aborts.push(AbortedInput { transactional_id: transactional_id.to_owned(), ends, is_polled_since: false });
    }

    /// Records a successful commit.
    pub fn note_commit(&mut self, offsets: &HashMap<TopicPartition, CommittedOffset>) {
        let committed = |partition: &TopicPartition| offsets.get(partition).map_or(0, |committed| committed.offset);
        self.ranges.retain(|partition, range| {
            range.start = range.start.max(committed(partition));
            !range.is_empty()
        });
        let is_read_ahead = self.is_read_ahead;
        self.retain_aborted(|partition, end| !is_read_ahead && committed(partition) < end);
    }

    /// Forgets the records of partitions that the application has repositioned, or that were reassigned.
    pub fn forget(&mut self, partitions: &[TopicPartition]) {
        for partition in partitions {
            self.ranges.remove(partition);
        }
        self.retain_aborted(|partition, _| !partitions.contains(partition));
    }

    /// Forgets the records of all partitions except the `assigned` ones, which must be sorted.
    pub fn retain_partitions(&mut self, assigned: &[TopicPartition]) {
        self.ranges.retain(|partition, _| assigned.binary_search(partition).is_ok());
        self.retain_aborted(|partition, _| assigned.binary_search(partition).is_ok());
    }

    /// Like [`UncommittedRecords::forget`], after a seek, with which the application takes over the position.
    pub fn note_seek(&mut self, partitions: &[TopicPartition]) {
        self.is_rewound = false;
        self.forget(partitions);
    }

    fn retain_aborted(&mut self, is_kept: impl Fn(&TopicPartition, Offset) -> bool) {
        self.aborts.retain_mut(|abort| {
            abort.ends.retain(|partition, end| is_kept(partition, *end));
            !abort.ends.is_empty()
        });
    }

    /// Checks the offsets that a transaction is about to send: `explicit_offsets`, or else those of all returned
    /// records. If they would skip records, returns the offsets to which the caller must rewind the reader before it
    /// fails with [`UncommittedRecords::rewind_error`].
    pub fn take_rewind(
        &mut self,
        transactional_id: &str,
        explicit_offsets: Option<&HashMap<TopicPartition, CommittedOffset>>,
    ) -> Option<HashMap<TopicPartition, Offset>> {
        let is_skipped = |abort: &AbortedInput| {
            abort.transactional_id == transactional_id
                && abort.is_polled_since
                && explicit_offsets.is_none_or(|offsets| self.covers_later_records(abort, offsets))
        };
        if !self.is_rewound && !self.aborts.iter().any(is_skipped) {
            return None;
        }
        Some(self.rewind())
    }

    /// Like [`UncommittedRecords::take_rewind`], for a caller that knows that the offsets would skip records.
    pub fn rewind(&mut self) -> HashMap<TopicPartition, Offset> {
        self.is_rewound = true;
        self.take_starts()
    }

    /// Forgets all records, and returns the offset of the first one in each partition.
    pub fn take_starts(&mut self) -> HashMap<TopicPartition, Offset> {
        self.aborts.clear();
        self.ranges.drain().map(|(partition, range)| (partition, range.start)).collect()
    }

    /// Returns whether `offsets` cover a record that was returned after the abort. Otherwise, they belong to a retry.
    fn covers_later_records(&self, abort: &AbortedInput, offsets: &HashMap<TopicPartition, CommittedOffset>) -> bool {
        offsets.iter().any(|(partition, committed)| {
            let Some(range) = self.ranges.get(partition) else { return false };
            let aborted_end = abort.ends.get(partition).copied().unwrap_or(range.start);
            aborted_end < committed.offset.min(range.end)
        })
    }

    /// Returns the error for offsets that [`UncommittedRecords::take_rewind`] has rejected.
    pub fn rewind_error() -> ClientError {
        let advice = "more records were read after a transaction aborted, so these offsets would skip that \
                      transaction's input. Reading has been rewound to the first uncommitted record: discard the \
                      records that you hold, and read again. After an abort, retry the same records or seek before \
                      you read more";
        ClientError::with_message(ErrorCode::TRANSACTION_ABORTABLE, "send_offsets", Some(advice))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "billing";

    fn partition() -> TopicPartition {
        TopicPartition::new("orders", 0)
    }

    fn offsets(offset: Offset) -> HashMap<TopicPartition, CommittedOffset> {
        HashMap::from([(partition(), CommittedOffset::new(offset))])
    }

    fn poll(records: &mut UncommittedRecords, offsets: Range<Offset>) {
        records.note_poll();
        records.note_returned(&partition(), offsets);
    }

    /// Returns the state after offsets 0 to 9 were committed, and the transaction of 10 to 19 aborted.
    fn after_abort() -> UncommittedRecords {
        let mut records = UncommittedRecords::default();
        poll(&mut records, 0..10);
        records.note_commit(&offsets(10));
        poll(&mut records, 10..20);
        records.note_abort(ID);
        records
    }

    #[test]
    fn a_poll_after_an_abort_rewinds_even_after_further_aborts() {
        let mut records = after_abort();
        poll(&mut records, 20..30);
        for _ in 0..3 {
            records.note_abort(ID);
        }

        assert_eq!(records.take_rewind("another", None), None);
        assert_eq!(records.take_rewind(ID, None), Some(HashMap::from([(partition(), 10)])));
        assert!(records.take_rewind(ID, Some(&offsets(30))).is_some(), "the application still holds later records");
        poll(&mut records, 10..20);
        assert_eq!(records.take_rewind(ID, None), None);
    }

    #[test]
    fn a_retry_is_accepted() {
        let mut records = after_abort();
        assert_eq!(records.take_rewind(ID, None), None);

        poll(&mut records, 20..30);
        assert_eq!(records.take_rewind(ID, Some(&offsets(20))), None);
        records.note_commit(&offsets(20));
        assert_eq!(records.take_rewind(ID, None), None);
    }

    #[test]
    fn a_seek_skips_the_aborted_records() {
        let mut records = after_abort();
        records.note_seek(&[partition()]);
        poll(&mut records, 20..30);
        assert_eq!(records.take_rewind(ID, None), None);
    }
}
