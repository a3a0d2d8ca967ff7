//! Reading: returns complete batches as slices of the mapped segment, without waiting for the writer.
//!
//! A reader copies the view and works on the copy. The index gives the position to start from, and the batch headers
//! give the end. The records themselves are not read.

use std::io;

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_record::{Batch, batches};

use super::append::DECOMPRESSED_LIMIT;
use super::error::{ReadError, StorageError};
use super::log::{LogReader, LogView};
use super::segment::Segment;
use super::transaction_index::AbortedTxn;

/// The result of a read.
#[derive(Debug, Clone)]
pub struct LogReadResult {
    /// Complete batches, beginning with the one that contains the requested offset; empty if there is none yet. A slice
    /// of the map.
    pub records: Bytes,
    /// Whether more batches can be read. They did not fit, or are in the next segment.
    pub has_more: bool,
    /// The log start offset at the time of the read.
    pub log_start_offset: Offset,
    /// The log end offset at the time of the read.
    pub log_end_offset: Offset,
    /// The last stable offset at the time of the read.
    pub last_stable_offset: Offset,
}

/// A record found by its timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampAndOffset {
    /// Its timestamp.
    pub timestamp: Timestamp,
    /// Its offset.
    pub offset: Offset,
    /// The epoch of the leader that appended it.
    pub leader_epoch: LeaderEpoch,
}

impl LogReader {
    fn view(&self) -> LogView {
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

    /// The offset of the next record.
    pub fn log_end_offset(&self) -> Offset {
        self.shared.view.read().log_end
    }

    /// Returns the start of the first open transaction, or the log end offset.
    pub fn last_stable_offset(&self) -> Offset {
        self.shared.view.read().last_stable
    }

    /// Returns the last stable offset: every transaction that begins before it has a marker below `high_watermark`.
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

    /// Returns batches of one segment, at most `max_bytes` of them, beginning with the one that contains `offset`.
    /// Batches that reach `upper_bound` are left out. With `min_one`, the first batch is returned even if it is larger
    /// than `max_bytes`.
    ///
    /// # Errors
    /// [`ReadError::OffsetOutOfRange`] if the offset is before the log's start or after its end.
    pub fn read(
        &self,
        offset: Offset,
        max_bytes: usize,
        upper_bound: Offset,
        min_one: bool,
    ) -> Result<LogReadResult, ReadError> {
        match self.try_read(offset, max_bytes, upper_bound, min_one) {
            // The segment was removed after the view was copied and before its file was opened: retry with a new view.
            Err(ReadError::Storage(StorageError::Io { source, .. })) if is_gone(&source) => {
                self.try_read(offset, max_bytes, upper_bound, min_one)
            }
            result => result,
        }
    }

    fn try_read(
        &self,
        offset: Offset,
        max_bytes: usize,
        upper: Offset,
        min_one: bool,
    ) -> Result<LogReadResult, ReadError> {
        let view = self.view();
        if offset < view.local_log_start || offset > view.log_end {
            let (log_start_offset, log_end_offset) = (view.log_start, view.log_end);
            return Err(ReadError::OffsetOutOfRange { offset, log_start_offset, log_end_offset });
        }
        self.shared.readers.read_at(offset);
        let found = |(records, has_more)| LogReadResult {
            records,
            has_more,
            log_start_offset: view.log_start,
            log_end_offset: view.log_end,
            last_stable_offset: view.last_stable,
        };
        let upper = upper.min(view.log_end);
        if offset >= upper {
            return Ok(found((Bytes::new(), false)));
        }
        let first = view.segments.partition_point(|segment| segment.base_offset() <= offset).saturating_sub(1);
        for index in first..view.segments.len() {
            let segment = &view.segments[index];
            let end = if index + 1 == view.segments.len() { view.active_size } else { segment.size() };
            let records = read_segment(segment, end, offset, max_bytes, upper, view.log_end, min_one)
                .map_err(|error| failed(segment, offset, error))?;
            // Compaction may have removed all batches from `offset` to the segment's end.
            if let Some((records, has_more)) = records {
                let continues = view.segments.get(index + 1).is_some_and(|next| next.base_offset() < upper);
                return Ok(found((records, has_more || continues)));
            }
        }
        Ok(found((Bytes::new(), false)))
    }

    /// Returns the first record at or after `timestamp`, or `None` if there is none.
    ///
    /// # Errors
    /// [`ReadError::Storage`] and [`ReadError::Corrupt`].
    pub fn offset_for_timestamp(&self, timestamp: Timestamp) -> Result<Option<TimestampAndOffset>, ReadError> {
        let view = self.view();
        for segment in view.segments.iter() {
            let error = |error| failed(segment, segment.base_offset(), error);
            if segment.max_timestamp().map_err(error)?.is_none_or(|max| max.timestamp < timestamp) {
                continue;
            }
            let mut from = view.local_log_start.max(segment.base_offset());
            while let Some(info) = segment.find_timestamp(timestamp, from).map_err(error)? {
                let bytes = segment.slice(info.position.into(), info.end()).map_err(error)?;
                let wanted = |record: &TimestampAndOffset| record.timestamp >= timestamp && record.offset >= from;
                let found = first_record(&bytes, wanted).map_err(|text| corrupt(info.base_offset, text))?;
                if let Some(found) = found {
                    return Ok((found.offset < view.log_end).then_some(found));
                }
                from = info.last_offset + 1;
            }
        }
        Ok(None)
    }

    /// Returns the first record with the log's largest timestamp, or `None` if the log is empty.
    ///
    /// # Errors
    /// As [`LogReader::offset_for_timestamp`].
    pub fn max_timestamp_offset(&self) -> Result<Option<TimestampAndOffset>, ReadError> {
        let view = self.view();
        let mut greatest: Option<(Timestamp, Offset, &Segment)> = None;
        for segment in view.segments.iter() {
            let max = segment.max_timestamp().map_err(|error| failed(segment, segment.base_offset(), error))?;
            // As in Apache Kafka, this includes deleted records whose segment still exists.
            if let Some(max) = max
                && greatest.is_none_or(|greatest| max.timestamp > greatest.0)
            {
                greatest = Some((max.timestamp, max.offset, segment));
            }
        }
        let Some((timestamp, offset, segment)) = greatest else { return Ok(None) };
        let error = |error| failed(segment, offset, error);
        let Some(info) = segment.find(offset).map_err(error)? else { return Ok(None) };
        let bytes = segment.slice(info.position.into(), info.end()).map_err(error)?;
        first_record(&bytes, |record| record.timestamp >= timestamp).map_err(|text| corrupt(offset, text))
    }

    /// Returns the aborted transactions with records in `from..to`. Consumers with read_committed must drop these
    /// records.
    pub fn aborted_transactions(&self, from: Offset, to: Offset) -> Vec<AbortedTxn> {
        let aborted = self.shared.aborted.read();
        let first = aborted.partition_point(|txn| txn.last_offset < from);
        let mut found = Vec::new();
        for txn in &aborted[first..] {
            if txn.first_offset < to {
                found.push(*txn);
            }
            // All later ones were open when this one ended, or began after it.
            if txn.last_stable_offset >= to {
                break;
            }
        }
        found
    }

    /// Returns the aborted transactions that a consumer must know to read `records`, which were read from `offset`.
    pub fn aborted_in(&self, offset: Offset, records: &[u8]) -> Vec<AbortedTxn> {
        if self.shared.aborted.read().last().is_none_or(|last| last.last_offset < offset) {
            return Vec::new();
        }
        match batches(records).filter_map(Result::ok).last() {
            Some(last) => self.aborted_transactions(offset, last.next_offset()),
            None => Vec::new(),
        }
    }
}

/// Returns the batches of one segment, or `None` if it has none at or after `offset`. `end` is its published size.
fn read_segment(
    segment: &Segment,
    end: u64,
    offset: Offset,
    max_bytes: usize,
    upper: Offset,
    log_end: Offset,
    min_one: bool,
) -> io::Result<Option<(Bytes, bool)>> {
    let Some(first) = segment.find(offset)? else { return Ok(None) };
    if first.last_offset >= upper {
        return Ok(Some((Bytes::new(), false)));
    }
    let start = u64::from(first.position);
    // If all batches of a segment are below the bound, no second look-up is needed.
    let end = match upper < log_end {
        true => segment.find(upper)?.map_or(end, |info| end.min(info.position.into())),
        false => end,
    };
    let limit = start.saturating_add(max_bytes as u64);
    let cut = if end <= limit { end } else { last_whole_batch(segment, start, limit)? };
    let cut = if cut <= start && min_one { first.end() } else { cut };
    Ok(Some((segment.slice_in_order(start, cut.max(start))?, cut < end)))
}

/// Returns the end of the last batch that ends at or before `limit`, or `start` if the first one does not fit.
fn last_whole_batch(segment: &Segment, start: u64, limit: u64) -> io::Result<u64> {
    let known = u64::from(segment.floor_position(limit.min(u32::MAX.into()) as u32)?);
    let mut end = start.max(known);
    segment.walk(end as u32, |info| {
        let fits = info.end() <= limit;
        if fits {
            end = info.end();
        }
        fits
    })?;
    Ok(end)
}

/// Returns the first record of the batch in `bytes` for which `wanted` is true.
pub fn first_record(
    bytes: &[u8],
    wanted: impl Fn(&TimestampAndOffset) -> bool,
) -> Result<Option<TimestampAndOffset>, String> {
    let batch = Batch::parse(bytes).map_err(|error| error.to_string())?;
    let body = batch.body(DECOMPRESSED_LIMIT).map_err(|error| error.to_string())?;
    for record in body.iter() {
        let record = record.map_err(|error| error.to_string())?;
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

fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
}

fn failed(segment: &Segment, offset: Offset, error: io::Error) -> ReadError {
    match error.kind() {
        io::ErrorKind::InvalidData => corrupt(offset, error.to_string()),
        _ => ReadError::Storage(StorageError::io("reading", &segment.path())(error)),
    }
}
