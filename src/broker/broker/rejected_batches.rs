//! Preserves the order of an idempotent producer's batches after a retriable error.
//!
//! A producer has up to five batches in flight per partition. If the first is rejected with a retriable error, such as
//! NOT_LEADER_OR_FOLLOWER, the cause may have cleared when the second arrives. The second is then out of sequence:
//! librdkafka bumps its epoch for all partitions and duplicates their in-flight batches. If the log has no state for
//! the producer, the second batch is even appended before the first. The successors of a rejected batch therefore
//! inherit its error until the producer retries.

use std::collections::HashMap;

use strandline_common::ids::{ProducerEpoch, ProducerId, Uuid};
use strandline_protocol::{ErrorCode, Str};
use strandline_record::Batch;

/// The maximum number of tracked partitions, which bounds the memory used per connection.
const MAX_PARTITIONS: usize = 16_384;

/// A partition as identified in a request.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct ProducePartitionKey {
    pub(super) topic_name: Str,
    pub(super) topic_id: Uuid,
    pub(super) index: i32,
}

/// A batch's producer and inclusive range of sequence numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProducerSequenceRange {
    producer_id: ProducerId,
    producer_epoch: ProducerEpoch,
    first_sequence: i32,
    last_sequence: i32,
}

impl ProducerSequenceRange {
    /// Returns the sequence of a batch; `None` if its producer is not idempotent.
    pub(super) fn from_batch(batch: &Batch<'_>) -> Option<ProducerSequenceRange> {
        (batch.producer_id() >= 0).then(|| ProducerSequenceRange {
            producer_id: batch.producer_id(),
            producer_epoch: batch.producer_epoch(),
            first_sequence: batch.base_sequence(),
            last_sequence: batch.last_sequence(),
        })
    }
}

/// The last rejected batch of each partition, with its error.
#[derive(Debug, Default)]
pub(super) struct RejectedProduceBatches(HashMap<ProducePartitionKey, (ProducerSequenceRange, ErrorCode)>);

impl RejectedProduceBatches {
    /// Clears the partition's entry, and returns its error if `batch` directly follows the rejected batch.
    pub(super) fn take_inherited_error(
        &mut self,
        partition: &ProducePartitionKey,
        batch: ProducerSequenceRange,
    ) -> Option<ErrorCode> {
        // Avoid hashing the topic name in the common case.
        if self.0.is_empty() {
            return None;
        }

        let (refused, code) = self.0.remove(partition)?;
        // Sequence numbers wrap from `i32::MAX` to 0.
        let next_sequence = refused.last_sequence.wrapping_add(1) & i32::MAX;
        let is_same_producer =
            refused.producer_id == batch.producer_id && refused.producer_epoch == batch.producer_epoch;
        let is_successor = is_same_producer && next_sequence == batch.first_sequence;
        is_successor.then_some(code)
    }

    /// Returns whether a rejected batch is tracked for this partition.
    pub(super) fn contains(&self, partition: &ProducePartitionKey) -> bool {
        self.0.contains_key(partition)
    }

    /// Tracks a batch if it failed with a retriable error.
    pub(super) fn record_result(
        &mut self,
        partition: ProducePartitionKey,
        batch: ProducerSequenceRange,
        code: ErrorCode,
    ) {
        if code.retriable() && self.0.len() < MAX_PARTITIONS {
            // Copy the name: it is a slice of the request frame and would keep the whole frame alive.
            let topic_name = Str::from(partition.topic_name.to_string());
            self.0.insert(ProducePartitionKey { topic_name, ..partition }, (batch, code));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOT_LEADER: ErrorCode = ErrorCode::NOT_LEADER_OR_FOLLOWER;

    /// Simulates sending a one-record batch for which the log would return `code`. Returns the resulting error.
    fn send(
        refused: &mut RejectedProduceBatches,
        index: i32,
        (epoch, first_sequence): (i16, i32),
        code: ErrorCode,
    ) -> ErrorCode {
        let partition = ProducePartitionKey { topic_name: Str::from("flights"), topic_id: Uuid::ZERO, index };
        let batch = ProducerSequenceRange {
            producer_id: 7,
            producer_epoch: epoch,
            first_sequence,
            last_sequence: first_sequence,
        };
        let code = refused.take_inherited_error(&partition, batch).unwrap_or(code);
        refused.record_result(partition, batch, code);
        code
    }

    #[test]
    fn successors_inherit_retriable_error_until_a_retry() {
        for retried in [i32::MAX, 0, 1] {
            let refused = &mut RejectedProduceBatches::default();
            assert_eq!(send(refused, 0, (0, i32::MAX), NOT_LEADER), NOT_LEADER);
            assert_eq!([0, 1].map(|first| send(refused, 0, (0, first), ErrorCode::NONE)), [NOT_LEADER; 2]);
            assert_eq!(send(refused, 1, (0, 2), ErrorCode::NONE), ErrorCode::NONE, "another partition");
            assert_eq!([retried, 2].map(|first| send(refused, 0, (0, first), ErrorCode::NONE)), [ErrorCode::NONE; 2]);
        }
    }

    #[test]
    fn fatal_error_or_new_epoch_is_not_inherited() {
        let refused = &mut RejectedProduceBatches::default();
        send(refused, 0, (0, 0), ErrorCode::MESSAGE_TOO_LARGE);
        assert_eq!(send(refused, 0, (0, 1), ErrorCode::NONE), ErrorCode::NONE);
        send(refused, 0, (0, 2), NOT_LEADER);
        assert_eq!(send(refused, 0, (1, 3), ErrorCode::NONE), ErrorCode::NONE);
    }

    #[test]
    fn partitions_beyond_the_limit_are_tracked_once_a_retry_frees_an_entry() {
        let rejected = &mut RejectedProduceBatches::default();
        let extra = MAX_PARTITIONS as i32;
        for index in 0..=extra {
            send(rejected, index, (0, 0), NOT_LEADER);
        }
        assert_eq!(send(rejected, extra, (0, 1), ErrorCode::NONE), ErrorCode::NONE);
        assert_eq!(send(rejected, 0, (0, 1), ErrorCode::NONE), NOT_LEADER);
        assert_eq!(rejected.0.len(), MAX_PARTITIONS);

        send(rejected, 0, (0, 0), ErrorCode::NONE);
        send(rejected, extra, (0, 2), NOT_LEADER);
        assert_eq!(send(rejected, extra, (0, 3), ErrorCode::NONE), NOT_LEADER);
    }
}
