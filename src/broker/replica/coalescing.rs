//! Appends the batches of several requests with one write.

use bytes::Bytes;
use strandline_common::ids::Timestamp;
use strandline_log::{AppendError, AppendInfo};
use strandline_record::Batch;

use super::error::PartitionAppendError;
use super::partition::{NON_TRANSACTIONAL, Partition, PendingProduceAck};

impl Partition {
    /// Appends single batches of producers without transactions, and returns for each what
    /// [`Partition::append_as_leader`] would. If one of them is refused or a duplicate, it appends nothing and returns no
    /// results: then each must be appended alone.
    ///
    /// # Errors
    /// The disk has failed, for all of them.
    pub fn append_coalesced(
        &self,
        batches: &[Bytes],
        now: Timestamp,
        all: bool,
    ) -> Result<Vec<(AppendInfo, Option<PendingProduceAck>)>, PartitionAppendError> {
        let appended = self.append_with(NON_TRANSACTIONAL, all, |log| {
            log.append_coalesced(batches, self.leader_epoch(), NON_TRANSACTIONAL, now)
        });
        let (whole, replication) = match appended {
            Ok((whole, replication)) if !whole.duplicate => (whole, replication),
            // They may be in the log although its sync has failed, so they must not be appended again.
            Err(error @ PartitionAppendError::Log(AppendError::Storage(_))) => return Err(error),
            _ => return Ok(Vec::new()),
        };
        let mut next = whole.first_offset;
        let part = |batch: Batch<'_>| {
            let first_offset = next;
            next += i64::from(batch.last_offset_delta()) + 1;
            let appended = AppendInfo { first_offset, last_offset: next - 1, size: batch.size_in_bytes(), ..whole };
            (appended, replication.map(|replication| PendingProduceAck { offset: next, ..replication }))
        };
        // The log has parsed each of them.
        Ok(batches.iter().filter_map(|frame| Batch::parse(frame).ok()).map(part).collect())
    }
}
