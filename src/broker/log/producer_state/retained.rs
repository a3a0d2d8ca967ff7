//! The batches that a producer may have had in flight when the partition's leader changed.
//!
//! The Java producer limits its requests per connection, not per partition. While five batches wait for a silent leader,
//! it sends any number of newer ones to the next leader, and retries the five only afterwards (KAFKA-9199). So the batches
//! that precede a producer's first append in a leader epoch are retained when they leave the deduplication window.

use std::collections::VecDeque;

use strandline_common::ids::{LeaderEpoch, Offset};

use super::{BATCHES, BatchMetadata, ProducerBatch};

/// Room for eight leader changes.
pub(super) const CAPACITY: usize = 8 * BATCHES;
/// Sequences wrap, so a batch must be forgotten long before a new one can have its sequence.
const MAX_SEQUENCE_DISTANCE: i32 = 1 << 30;

/// One producer's batches from before leader changes that have left the deduplication window.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PreFailoverProducerBatches {
    batches: VecDeque<BatchMetadata>,
    /// The leader epoch of the producer's last batch. It is not stored, so a restore counts as a leader change.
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
        if let Some(evicted) = evicted.filter(|evicted| evicted.last_offset < self.epoch_start) {
            self.batches.push_back(evicted);
        }

        let is_distant = |batch: &BatchMetadata| {
            (appended.last_sequence.wrapping_sub(batch.first_sequence()) & i32::MAX) > MAX_SEQUENCE_DISTANCE
        };
        while self.batches.len() > CAPACITY || self.batches.front().is_some_and(is_distant) {
            self.batches.pop_front();
        }
    }
}
