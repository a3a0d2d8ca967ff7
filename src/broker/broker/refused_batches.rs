//! The batches of idempotent producers that were just refused on a connection.
//!
//! A producer has up to five batches of a partition in flight. If the first one is refused with an error that may pass,
//! such as NOT_LEADER_OR_FOLLOWER, the cause may be gone when the second one arrives. That one would then be out of
//! order: librdkafka raises its epoch for all partitions, and writes their batches in flight twice. If the log does not
//! know the producer yet, the second batch would even be appended before the first one. So the batches that follow a
//! refused one get the same error, until the producer sends one of them again.

use std::collections::HashMap;

use strandline_common::ids::{ProducerEpoch, ProducerId, Uuid};
use strandline_protocol::{ErrorCode, Str};
use strandline_record::Batch;

/// How many partitions are remembered. A client that names more has no use for it.
const MAX_PARTITIONS: usize = 16_384;

/// A partition as a request names it: by the name or the id of its topic.
pub(super) type RequestedPartition = (Str, Uuid, i32);

/// The position of a batch among those of its producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sequence {
    producer: (ProducerId, ProducerEpoch),
    first: i32,
    last: i32,
}

impl Sequence {
    /// Returns the sequence of a batch; `None` if its producer is not idempotent.
    pub(super) fn from_batch(batch: &Batch<'_>) -> Option<Sequence> {
        let producer = (batch.producer_id(), batch.producer_epoch());
        (producer.0 >= 0).then(|| Sequence { producer, first: batch.base_sequence(), last: batch.last_sequence() })
    }
}

/// The last refused batch of each partition, with its error.
#[derive(Debug, Default)]
pub(super) struct RefusedBatches(HashMap<RequestedPartition, (Sequence, ErrorCode)>);

impl RefusedBatches {
    /// Returns the error for a batch that follows a refused one.
    pub(super) fn take_inherited_error(
        &mut self,
        partition: &RequestedPartition,
        batch: Sequence,
    ) -> Option<ErrorCode> {
        if self.0.is_empty() {
            return None;
        }
        let (refused, code) = self.0.remove(partition)?;
        let is_successor = refused.producer == batch.producer && refused.last.wrapping_add(1) & i32::MAX == batch.first;
        is_successor.then_some(code)
    }

    /// Returns whether a refused batch of this partition is remembered.
    pub(super) fn contains(&self, partition: &RequestedPartition) -> bool {
        self.0.contains_key(partition)
    }

    /// Records the result of a batch.
    pub(super) fn record_result(&mut self, partition: RequestedPartition, batch: Sequence, code: ErrorCode) {
        if code.retriable() && self.0.len() < MAX_PARTITIONS {
            // The name is copied, because it would keep its whole request in memory.
            let (topic_name, topic_id, index) = partition;
            self.0.insert((Str::from(topic_name.to_string()), topic_id, index), (batch, code));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOT_LEADER: ErrorCode = ErrorCode::NOT_LEADER_OR_FOLLOWER;

    /// Returns the error of a batch with one record. The log would answer it with `code`.
    fn send(refused: &mut RefusedBatches, index: i32, (epoch, first): (i16, i32), code: ErrorCode) -> ErrorCode {
        let partition = (Str::from("flights"), Uuid::ZERO, index);
        let batch = Sequence { producer: (7, epoch), first, last: first };
        let code = refused.take_inherited_error(&partition, batch).unwrap_or(code);
        refused.record_result(partition, batch, code);
        code
    }

    #[test]
    fn batches_after_a_refused_one_get_its_error_until_one_is_sent_again() {
        for retried in [i32::MAX, 0, 1] {
            let refused = &mut RefusedBatches::default();
            assert_eq!(send(refused, 0, (0, i32::MAX), NOT_LEADER), NOT_LEADER);
            assert_eq!([0, 1].map(|first| send(refused, 0, (0, first), ErrorCode::NONE)), [NOT_LEADER; 2]);
            assert_eq!(send(refused, 1, (0, 2), ErrorCode::NONE), ErrorCode::NONE, "another partition");
            assert_eq!([retried, 2].map(|first| send(refused, 0, (0, first), ErrorCode::NONE)), [ErrorCode::NONE; 2]);
        }
    }

    #[test]
    fn a_final_error_or_a_new_epoch_refuses_no_other_batch() {
        let refused = &mut RefusedBatches::default();
        send(refused, 0, (0, 0), ErrorCode::MESSAGE_TOO_LARGE);
        assert_eq!(send(refused, 0, (0, 1), ErrorCode::NONE), ErrorCode::NONE);
        send(refused, 0, (0, 2), NOT_LEADER);
        assert_eq!(send(refused, 0, (1, 3), ErrorCode::NONE), ErrorCode::NONE);
    }
}
