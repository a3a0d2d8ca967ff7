//! The batches that a producer may have had in flight when the partition's leader changed.
//!
//! The Java producer limits in-flight requests per connection, not per partition. While five batches are pending on an
//! unresponsive leader, it can send any number of newer batches to the next leader, and only then retries the five
//! (KAFKA-9199). The batches that precede a producer's first append in a leader epoch are therefore retained after they
//! leave the deduplication window.

use std::collections::VecDeque;

use strandline_common::ids::{LeaderEpoch, Offset};

use super::{BATCHES, BatchMetadata, ProducerBatch};

/// The maximum number of retained batches, which covers eight leader changes.
pub(super) const CAPACITY: usize = 8 * BATCHES;
/// Sequence numbers wrap around, so a batch is dropped at this distance, long before a new batch can reuse its
/// sequence.
const MAX_SEQUENCE_DISTANCE: i32 = 1 << 30;

/// One producer's batches from before leader changes that have left the deduplication window.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PreFailoverProducerBatches {
    batches: VecDeque<BatchMetadata>,
    /// The leader epoch of the producer's last batch. It is not persisted, so restoring the state counts as a leader
    /// change.
    leader_epoch: Option<LeaderEpoch>,
    /// The producer's first offset in that leader epoch.
    epoch_start: Offset,
}

impl PreFailoverProducerBatches {
    /// Returns the batches, oldest first.
    pub(super) fn batches(&self) -> impl Iterator<Item = &BatchMetadata> {
        self.batches.iter()
    }

    /// Records an append, and the batch that it evicted from the deduplication window.
    pub(super) fn update(&mut self, appended: &ProducerBatch, evicted: Option<BatchMetadata>) {
        if self.leader_epoch != Some(appended.leader_epoch) {
            self.leader_epoch = (appended.leader_epoch >= 0).then_some(appended.leader_epoch);
            self.epoch_start = appended.first_offset;
        }
        // Retain only batches from earlier leader epochs, which the producer may resend after a failover.
        if let Some(evicted) = evicted.filter(|evicted| evicted.last_offset < self.epoch_start) {
            self.batches.push_back(evicted);
        }

        // The mask accounts for sequence numbers that wrap from `i32::MAX` to 0.
        let is_distant = |batch: &BatchMetadata| {
            (appended.last_sequence.wrapping_sub(batch.first_sequence()) & i32::MAX) > MAX_SEQUENCE_DISTANCE
        };
        while self.batches.len() > CAPACITY || self.batches.front().is_some_and(is_distant) {
            self.batches.pop_front();
        }
    }
}
