//! Sequence gaps that follow a leader change are retriable at first.
//!
//! librdkafka has one thread per broker. The new leader's thread can send a later batch before the old leader's thread
//! has requeued the earlier ones. On OUT_OF_ORDER_SEQUENCE_NUMBER, the producer bumps its epoch and resends all
//! unacknowledged batches of every partition, which duplicates those that were stored. On a retriable error, it resends
//! them in order under the same epoch.
//!
//! If the overtaken batch is the producer's first, accepting the later one would lose it. The log cannot tell that case
//! from a producer whose state has expired, so it asks for a single retry, which every idempotent producer allows.

use strandline_common::ids::{Offset, ProducerId};

use super::{BATCHES, ProducerBatch, ProducerStates};

/// How many gaps are retriable between two appends. The limit lets a producer recover from a permanent gap, such as one
/// left by an unclean election.
const MAX_RETRIABLE_GAPS: usize = BATCHES;
/// How many unknown producers can await their retry. Further ones are accepted immediately.
const MAX_DEFERRED_PRODUCERS: usize = 1024;

impl ProducerStates {
    /// Returns whether a batch may have overtaken its producer's first one, and has not been retried yet.
    pub(crate) fn may_skip_first_batch(&self, batch: &ProducerBatch) -> bool {
        batch.leader_epoch > 0
            && batch.first_sequence > 0
            && !self.producers.contains_key(&batch.producer_id)
            && !self.deferred_producers.contains(&batch.producer_id)
            && self.deferred_producers.len() < MAX_DEFERRED_PRODUCERS
    }

    /// Records that an unknown producer was asked to retry.
    pub(crate) fn defer_producer(&mut self, producer_id: ProducerId) {
        self.deferred_producers.insert(producer_id);
    }

    /// Records that a batch had `sequence` instead of `expected`, and returns whether the producer should retry it.
    /// `leader_epoch_start` is the first offset of the current leader epoch.
    pub(crate) fn allow_gap_retry(
        &mut self,
        producer_id: ProducerId,
        sequence: i32,
        expected: i32,
        leader_epoch_start: Offset,
    ) -> bool {
        let Some(entry) = self.producers.get_mut(&producer_id) else { return false };

        // Sequences wrap from `i32::MAX` to 0.
        let is_ahead = (sequence.wrapping_sub(expected) & i32::MAX) <= i32::MAX / 2;
        // Once this leader has appended a whole window, no batch can still be in flight to the previous one.
        let spans_leader_change = entry.batches.front().is_some_and(|oldest| oldest.last_offset < leader_epoch_start);

        let is_retriable = is_ahead && spans_leader_change && entry.retriable_gaps < MAX_RETRIABLE_GAPS;
        entry.retriable_gaps += usize::from(is_retriable);
        is_retriable
    }
}
