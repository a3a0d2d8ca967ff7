//! Point-in-time truncation, which removes everything written to a log after a given time.
//!
//! Clients set record timestamps, but brokers set the timestamps of transaction markers. A record with a timestamp
//! after the target time is therefore kept if it is followed by a marker from before that time. Otherwise, a
//! transaction that had already committed would lose records.

use strandline_common::ids::{Offset, Timestamp};
use strandline_record::{Batch, BatchBuilder, BatchError, BatchOptions, RecordView};

use super::append::DECOMPRESSED_LIMIT;
use super::error::AppendError;
use super::log::{Log, LogReader};

/// An error from point-in-time truncation.
#[derive(Debug, thiserror::Error)]
pub enum TruncateToTimeError {
    /// The log cannot be read.
    #[error(transparent)]
    Read(#[from] super::ReadError),
    /// A batch cannot be read.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The log cannot be truncated.
    #[error(transparent)]
    Storage(#[from] super::StorageError),
    /// The retained part of a split batch cannot be appended.
    #[error(transparent)]
    Append(#[from] AppendError),
}

impl LogReader {
    /// Returns the offset of the first record written at or after `timestamp`, if any.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn end_at(&self, timestamp: Timestamp) -> Result<Option<Offset>, TruncateToTimeError> {
        let Some(first) = self.offset_for_timestamp(timestamp)? else { return Ok(None) };

        let mut found = Some(first.offset);
        let mut batches = self.batches(first.offset..Offset::MAX);
        while let Some(batch) = batches.next_batch()? {
            // A marker's timestamp comes from the broker's clock. If it is earlier than `timestamp`, so was the write
            // of every record before it, whatever timestamps the producers set.
            if batch.is_control() && batch.max_timestamp() < timestamp {
                found = None;
            } else if found.is_none() && batch.max_timestamp() >= timestamp {
                let body = batch.body(DECOMPRESSED_LIMIT)?;
                let is_older = |record: &RecordView<'_>| record.timestamp < timestamp;
                let later = body.iter().find(|record| !record.as_ref().is_ok_and(is_older));
                found = Some(later.transpose()?.map_or(batch.base_offset(), |record| record.offset));
            }
        }
        Ok(found)
    }
}

impl Log {
    /// Removes all records at or after offset `end`, splitting a batch if necessary.
    ///
    /// # Errors
    /// After an error, the log must be reopened.
    pub fn cut_to(&mut self, end: Offset, now: Timestamp) -> Result<(), TruncateToTimeError> {
        let at_least_one_batch = true;
        let records = self.reader().read(end, 1, Offset::MAX, at_least_one_batch)?.records;
        let batch = Batch::parse(&records)?;
        // If `end` falls inside a batch, keep the records before it.
        let kept = if batch.base_offset() < end {
            batch.retaining(DECOMPRESSED_LIMIT, None, |record| record.offset < end)?
        } else {
            None
        };

        self.truncate_to(end, now)?;
        if let Some(kept) = kept {
            self.append_as_follower(kept, now)?;
        }
        Ok(())
    }

    /// Advances the log end offset to `end` by appending an empty batch, like those that compaction leaves, so that the
    /// skipped offsets are never reused.
    ///
    /// # Errors
    /// After an error, the log must be reopened.
    pub fn skip_to(&mut self, end: Offset, timestamp: Timestamp, now: Timestamp) -> Result<(), TruncateToTimeError> {
        if self.log_end_offset() >= end {
            return Ok(());
        }

        let leader_epoch = self.leader_epochs().latest().unwrap_or(0);
        let mut builder =
            BatchBuilder::new(BatchOptions { base_offset: end - 1, leader_epoch, ..BatchOptions::default() });
        builder.append(timestamp, None, None, std::iter::empty());
        self.append_as_follower(Batch::parse(&builder.build()?)?.emptied(), now)?;
        Ok(())
    }
}
