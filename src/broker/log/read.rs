//! The read path, which returns complete batches as slices of the mapped segment without waiting for the writer.
//!
//! A reader works on its own copy of the view. It finds the start position in the index and the end position from the
//! batch headers. A read fails instead of skipping damaged records. The header of every returned batch is checked, and
//! so is its CRC, unless the batch was recently appended or verified (`trust.rs`) or the reader has disabled CRC
//! checks.

use std::io;

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_record::{Batch, batches};

use super::aborted_txns::AbortedTxnList;
use super::append::DECOMPRESSED_LIMIT;
use super::error::{ReadError, StorageError};
use super::log::{LogReadSnapshot, LogReader};
use super::segment::{Segment, SegmentBatches, SegmentReadParams};
use super::transaction_index::AbortedTxn;

/// The result of a read.
#[derive(Debug, Clone)]
pub struct LogReadResult {
    /// Complete batches, starting with the batch that contains the requested offset, as a slice of the map. Empty if no
    /// such batch exists yet.
    pub records: Bytes,
    /// Whether more batches are available, either beyond the size limit or in the next segment.
    pub has_more: bool,
    /// The log start offset at the time of the read.
    pub log_start_offset: Offset,
    /// The log end offset at the time of the read.
    pub log_end_offset: Offset,
    /// The last stable offset at the time of the read.
    pub last_stable_offset: Offset,
    /// The requested offset.
    offset: Offset,
    aborted: AbortedTxnList,
}

impl LogReadResult {
    /// Returns the aborted transactions that a `read_committed` consumer must drop from the records.
    pub fn aborted_transactions(&self) -> Vec<AbortedTxn> {
        if !self.aborted.has_marker_from(self.offset) {
            return Vec::new();
        }
        match batches(&self.records).filter_map(Result::ok).last() {
            Some(last) => self.aborted.overlapping(self.offset, last.next_offset()),
            None => Vec::new(),
        }
    }
}

/// The result of a timestamp lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampAndOffset {
    /// The record's timestamp.
    pub timestamp: Timestamp,
    /// The record's offset.
    pub offset: Offset,
    /// The epoch of the leader that appended the record.
    pub leader_epoch: LeaderEpoch,
}

impl LogReader {
    /// Returns a reader that checks only batch headers, and so does not touch the pages of large records.
    #[must_use]
    pub fn without_crc_checks(self) -> LogReader {
        LogReader { check_crcs: false, ..self }
    }

    /// Returns a reader for a caller that will stop at `end`. Reads and prefetching end with the batch that reaches it.
    #[must_use]
    pub fn stopping_at(self, end: Offset) -> LogReader {
        LogReader { stop_offset: end, ..self }
    }

    pub(super) fn view(&self) -> LogReadSnapshot {
        self.shared.view.read().clone()
    }

    /// The first offset that can be read.
    pub fn log_start_offset(&self) -> Offset {
        self.shared.view.read().log_start
    }

    /// The first offset on this disk. Earlier records can only be in tiered storage.
    pub fn local_log_start_offset(&self) -> Offset {
        self.shared.view.read().local_log_start
    }

    /// Returns whether the first records are in tiered storage only.
    pub fn has_remote_records(&self) -> bool {
        let view = self.shared.view.read();
        view.log_start < view.local_log_start
    }

    /// The offset of the next record.
    pub fn log_end_offset(&self) -> Offset {
        self.shared.view.read().log_end
    }

    /// Returns the start of the first open transaction, or the log end offset.
    pub fn last_stable_offset(&self) -> Offset {
        self.shared.view.read().last_stable
    }

    /// Returns the last stable offset: every transaction that starts before it has a marker below `high_watermark`.
    pub fn last_stable_below(&self, high_watermark: Offset) -> Offset {
        self.shared.view.read().last_stable_below(high_watermark)
    }

    /// Returns the size of all batches in bytes.
    pub fn size(&self) -> u64 {
        self.view().segments.iter().map(|segment| segment.size()).sum()
    }

    /// Returns the number of segments.
    pub fn segment_count(&self) -> usize {
        self.shared.view.read().segments.len()
    }

    /// Reads up to `max_bytes` of batches from a single segment, starting with the batch that contains `offset`.
    /// Batches with offsets at or above `upper_bound` are excluded. With `min_one`, the first batch is returned even if
    /// it exceeds `max_bytes`.
    ///
    /// # Errors
    /// [`ReadError::OffsetOutOfRange`] if the offset is before the log's start or after its end. [`ReadError::Corrupt`]
    /// if the first batch is damaged.
    pub fn read(
        &self,
        offset: Offset,
        max_bytes: usize,
        upper_bound: Offset,
        min_one: bool,
    ) -> Result<LogReadResult, ReadError> {
        match self.try_read(offset, max_bytes, upper_bound, min_one) {
            // The segment was removed after the view was copied and before its file was opened: retry with a new view.
            Err(ReadError::Storage(StorageError::Io { source, .. })) if is_missing_or_truncated(&source) => {
                self.try_read(offset, max_bytes, upper_bound, min_one)
            }
            result => result,
        }
    }

    fn try_read(
        &self,
        offset: Offset,
        max_bytes: usize,
        upper_bound: Offset,
        min_one: bool,
    ) -> Result<LogReadResult, ReadError> {
        let view = self.view();
        if offset < view.local_log_start || offset > view.log_end {
            let log_start_offset = view.log_start;
            let log_end_offset = view.log_end;
            return Err(ReadError::OffsetOutOfRange { offset, log_start_offset, log_end_offset });
        }

        self.shared.readers.read_at(offset);
        let empty_result = LogReadResult {
            records: Bytes::new(),
            has_more: false,
            log_start_offset: view.log_start,
            log_end_offset: view.log_end,
            last_stable_offset: view.last_stable,
            offset,
            aborted: view.aborted_txns,
        };
        let upper_bound = upper_bound.min(view.log_end);
        if offset >= upper_bound {
            return Ok(empty_result);
        }

        let first = view.segments.partition_point(|segment| segment.base_offset() <= offset).saturating_sub(1);
        for (index, segment) in view.segments.iter().enumerate().skip(first) {
            let params = SegmentReadParams {
                offset,
                upper_bound,
                max_bytes,
                min_one,
                check_crcs: self.check_crcs,
                stop_offset: self.stop_offset,
                next_segments: &view.segments[index + 1..],
            };
            let records = segment.read(params).map_err(|error| read_error(segment, offset, error))?;

            // Compaction may have removed all batches from `offset` to the segment's end.
            if let Some(SegmentBatches { records, has_more }) = records {
                let continues = view.segments.get(index + 1).is_some_and(|next| next.base_offset() < upper_bound);
                return Ok(LogReadResult { records, has_more: has_more || continues, ..empty_result });
            }
        }
        Ok(empty_result)
    }

    /// Returns the first record at or after `timestamp`, or `None` if there is none.
    ///
    /// # Errors
    /// [`ReadError::Storage`] and [`ReadError::Corrupt`].
    pub fn offset_for_timestamp(&self, timestamp: Timestamp) -> Result<Option<TimestampAndOffset>, ReadError> {
        let view = self.view();
        for segment in view.segments.iter() {
            let found = find_timestamp(segment, timestamp, view.local_log_start);
            if let Some(found) = found.map_err(|error| read_error(segment, segment.base_offset(), error))? {
                return Ok((found.offset < view.log_end).then_some(found));
            }
        }
        Ok(None)
    }

    /// Returns whether a record at or after `timestamp` is still on disk below the log start offset. Retention removes
    /// whole segments, so DeleteRecords must have deleted it. A segment that cannot be read may contain such a record.
    pub fn has_deleted_record_since(&self, timestamp: Timestamp) -> bool {
        let view = self.view();
        let mut trimmed = view.segments.iter().take_while(|segment| segment.base_offset() < view.log_start);
        trimmed.any(|segment| match find_timestamp(segment, timestamp, 0) {
            Ok(found) => found.is_some_and(|found| found.offset < view.log_start),
            Err(_) => true,
        })
    }

    /// Returns the first record with the log's largest timestamp, or `None` if the log is empty.
    ///
    /// # Errors
    /// Same as [`LogReader::offset_for_timestamp`].
    pub fn max_timestamp_offset(&self) -> Result<Option<TimestampAndOffset>, ReadError> {
        let view = self.view();
        let mut greatest: Option<(Timestamp, &Segment)> = None;
        for segment in view.segments.iter() {
            let max = segment.max_timestamp().map_err(|error| read_error(segment, segment.base_offset(), error))?;
            // As in Apache Kafka, this includes deleted records whose segment still exists.
            if let Some(max) = max
                && greatest.is_none_or(|greatest| max.timestamp > greatest.0)
            {
                greatest = Some((max.timestamp, segment));
            }
        }
        // The largest timestamp could be in a damaged range, so any result might be wrong.
        if let Some(damage) = self.damage().first() {
            return Err(corrupt(damage.offsets.start, damage.with_advice()));
        }

        let Some((timestamp, segment)) = greatest else { return Ok(None) };
        find_timestamp(segment, timestamp, 0).map_err(|error| read_error(segment, segment.base_offset(), error))
    }

    /// Returns the aborted transactions that currently have records in `from..to`. To filter the records of an earlier
    /// read, use [`LogReadResult::aborted_transactions`], because the log may have removed them since.
    pub fn aborted_transactions(&self, from: Offset, to: Offset) -> Vec<AbortedTxn> {
        self.view().aborted_txns.overlapping(from, to)
    }
}

/// Returns a segment's first record at or after both `timestamp` and offset `from`.
fn find_timestamp(segment: &Segment, timestamp: Timestamp, from: Offset) -> io::Result<Option<TimestampAndOffset>> {
    // The digest covers every batch that was written. Without it, damage may hide a later timestamp.
    let is_earlier = match segment.summary().digest {
        Some(digest) => digest.max_timestamp < timestamp,
        None => segment.max_timestamp()?.is_none_or(|max| max.timestamp < timestamp) && !segment.is_damaged(),
    };
    if is_earlier {
        return Ok(None);
    }

    let wanted = |record: &TimestampAndOffset| record.timestamp >= timestamp && record.offset >= from;
    let mut found = Ok(None);
    segment.visit(segment.offset_before(timestamp)?.max(from), |batch| {
        if batch.max_timestamp() >= timestamp {
            found = first_record(batch.as_bytes(), wanted);
        }
        matches!(found, Ok(None))
    })?;
    found.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// A stored batch cannot be parsed or decompressed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnreadableBatch(pub String);

/// Returns the first record of the batch in `bytes` for which `wanted` is true.
pub fn first_record(
    bytes: &[u8],
    wanted: impl Fn(&TimestampAndOffset) -> bool,
) -> Result<Option<TimestampAndOffset>, UnreadableBatch> {
    let batch = Batch::parse(bytes).map_err(|error| UnreadableBatch(error.to_string()))?;
    let body = batch.body(DECOMPRESSED_LIMIT).map_err(|error| UnreadableBatch(error.to_string()))?;
    for record in body.iter() {
        let record = record.map_err(|error| UnreadableBatch(error.to_string()))?;
        let leader_epoch = batch.partition_leader_epoch();
        let found = TimestampAndOffset { timestamp: record.timestamp, offset: record.offset, leader_epoch };
        if wanted(&found) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

fn corrupt(offset: Offset, text: String) -> ReadError {
    ReadError::Corrupt { offset, text }
}

fn is_missing_or_truncated(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
}

fn read_error(segment: &Segment, offset: Offset, error: io::Error) -> ReadError {
    match error.kind() {
        io::ErrorKind::InvalidData => corrupt(offset, error.to_string()),
        _ => ReadError::Storage(StorageError::io("reading", &segment.path())(error)),
    }
}
