//! Appends the batches of several requests with one write.

use bytes::Bytes;
use strandline_common::ids::Timestamp;
use strandline_log::{AppendError, AppendInfo};
use strandline_record::Batch;

use super::durability::StoreTiming;
use super::error::PartitionAppendError;
use super::partition::{NON_TRANSACTIONAL, Partition, PendingProduceAck, RequiredAcks};

impl Partition {
    /// Appends several non-transactional batches with one write, and returns what [`Partition::append_as_leader`] would
    /// return for each. If any batch is rejected or is a duplicate, appends nothing and returns an empty list, and the
    /// caller must append the batches individually.
    ///
    /// # Errors
    /// A storage error, which applies to all of the batches.
    pub fn append_coalesced(
        &self,
        batches: &[Bytes],
        now: Timestamp,
        acks: RequiredAcks,
    ) -> Result<Vec<(AppendInfo, Option<PendingProduceAck>)>, PartitionAppendError> {
        let appended = self.append_with(NON_TRANSACTIONAL, acks, StoreTiming::Immediate, |log| {
            log.append_coalesced(batches, self.leader_epoch(), NON_TRANSACTIONAL, now)
        });
        let (coalesced, replication) = match appended {
            Ok((coalesced, replication)) if !coalesced.is_duplicate => (coalesced, replication),
            // The batches may be in the log despite the error, so they must not be appended again.
            Err(error @ PartitionAppendError::Log(AppendError::Storage(_))) => return Err(error),
            _ => return Ok(Vec::new()),
        };

        let mut next_offset = coalesced.first_offset;
        let batch_result = |batch: Batch<'_>| {
            let first_offset = next_offset;
            next_offset += i64::from(batch.last_offset_delta()) + 1;
            let appended =
                AppendInfo { first_offset, last_offset: next_offset - 1, size: batch.size_in_bytes(), ..coalesced };
            (appended, replication.map(|replication| PendingProduceAck { offset: next_offset, ..replication }))
        };
        // Parsing cannot fail, because the log has already parsed every batch.
        Ok(batches.iter().filter_map(|frame| Batch::parse(frame).ok()).map(batch_result).collect())
    }
}
