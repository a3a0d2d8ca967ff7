//! Cutting a log at a moment: what was written later is removed.
//!
//! Clients choose the timestamps of their records, and brokers those of the markers that end transactions. So a record with a
//! later timestamp stays if a marker that is older than the moment follows it. Otherwise a transaction that was committed by
//! then would lose records.

use strandline_common::ids::{Offset, Timestamp};
use strandline_record::{Batch, BatchBuilder, BatchError, BatchOptions, RecordView};

use super::append::DECOMPRESSED_LIMIT;
use super::error::AppendError;
use super::log::{Log, LogReader};

/// Why a log cannot be cut.
#[derive(Debug, thiserror::Error)]
pub enum TruncateToTimeError {
    /// Its records cannot be read.
    #[error(transparent)]
    Read(#[from] super::ReadError),
    /// A batch cannot be read.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The log cannot be truncated.
    #[error(transparent)]
    Storage(#[from] super::StorageError),
    /// What is left of a batch cannot be written.
    #[error(transparent)]
    Append(#[from] AppendError),
}

impl LogReader {
    /// Returns the offset of the first record that was written at `timestamp` or later; `None` if there is none.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn end_at(&self, timestamp: Timestamp) -> Result<Option<Offset>, TruncateToTimeError> {
        let Some(first) = self.offset_for_timestamp(timestamp)? else { return Ok(None) };
        let mut found = Some(first.offset);
        let mut batches = self.batches(first.offset..Offset::MAX);
        while let Some(batch) = batches.next_batch()? {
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
    /// Removes the record at `end` and all that follow it.
    ///
    /// # Errors
    /// The log must be opened again.
    pub fn cut_to(&mut self, end: Offset, now: Timestamp) -> Result<(), TruncateToTimeError> {
        let records = self.reader().read(end, 1, Offset::MAX, true)?.records;
        let batch = Batch::parse(&records)?;
        // The first records of the batch may be older.
        let kept = match batch.base_offset() < end {
            true => batch.retaining(DECOMPRESSED_LIMIT, None, |record| record.offset < end)?,
            false => None,
        };
        self.truncate_to(end, now)?;
        if let Some(kept) = kept {
            self.append_as_follower(kept, now)?;
        }
        Ok(())
    }

    /// Moves the log end offset up to `end` with a batch without records, as compaction leaves them. The offsets before it
    /// are then not assigned again.
    ///
    /// # Errors
    /// The log must be opened again.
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
