//! The rows of a scan between two times.
//!
//! A log is not sorted by time. The time index finds the first record at or after a time, so no row is before the
//! offset of the start. But an older record may follow the offset of the end anywhere, and the header of a batch has only
//! its largest timestamp. So the rest of the log is searched once, when the scan is created, and the scan ends after the
//! last record that is in its times. Readers leave out the other records between its offsets.

use std::ops::Range;

use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_log::DECOMPRESSED_LIMIT;
use strandline_record::{Batch, BatchError, TimestampType, batches};

use super::ScanError;
use super::source::{PartitionOffsetRange, SharedScanSource};

/// How many bytes of a remote topic are searched by default: about two fetches.
const REMOTE_BYTES: usize = 16 << 20;

/// The timestamps of the rows of a scan. With a bound, records without a timestamp are left out.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TimeRange {
    /// The first timestamp.
    pub start: Option<Timestamp>,
    /// The timestamp after the last.
    pub end: Option<Timestamp>,
}

impl TimeRange {
    /// Returns whether there is no bound.
    pub fn is_all(&self) -> bool {
        self.start.is_none() && self.end.is_none()
    }

    #[inline]
    pub(super) fn contains(&self, timestamp: Timestamp) -> bool {
        self.is_all()
            || (timestamp != -1
                && self.start.is_none_or(|start| start <= timestamp)
                && self.end.is_none_or(|end| timestamp < end))
    }

    /// Returns whether the header of a batch shows that none of its records is in these times.
    pub(super) fn excludes(&self, batch: &Batch<'_>) -> bool {
        match batch.timestamp_type() {
            TimestampType::LogAppendTime => !self.contains(batch.max_timestamp()),
            TimestampType::CreateTime => self.start.is_some_and(|start| batch.max_timestamp() < start),
        }
    }

    /// Returns the number of records of a batch in these times and offsets, and the offset of the last one.
    pub(super) fn find(&self, batch: &Batch<'_>, range: &Range<Offset>) -> Result<(u64, Option<Offset>), BatchError> {
        let (mut count, mut last) = (0, None);
        if batch.is_control() || self.excludes(batch) {
            return Ok((count, last));
        }
        for record in batch.body(DECOMPRESSED_LIMIT)?.iter() {
            let record = record?;
            if range.contains(&record.offset) && self.contains(record.timestamp) {
                (count, last) = (count + 1, Some(record.offset));
            }
        }
        Ok((count, last))
    }
}

/// Searches the records after the end of a scan for those that are in its times.
pub(super) struct OutOfOrderRecordFinder<'a> {
    source: &'a SharedScanSource,
    times: TimeRange,
    /// How many more bytes may be read.
    left: usize,
    /// Whether records were not searched because of that limit.
    pub(super) is_partial: bool,
}

impl<'a> OutOfOrderRecordFinder<'a> {
    /// Creates a search; with `to_end` it has no limit.
    pub(super) fn new(source: &'a SharedScanSource, times: TimeRange, to_end: bool) -> OutOfOrderRecordFinder<'a> {
        let left = if to_end || source.is_local() { usize::MAX } else { REMOTE_BYTES };
        OutOfOrderRecordFinder { source, times, left, is_partial: false }
    }

    /// Returns the offset after the last record of `rest` that is in the times; the start of `rest` if there is none.
    pub(super) fn end_in(&mut self, rest: PartitionOffsetRange) -> Result<Offset, ScanError> {
        let partition = || TopicPartition::new(self.source.topic(), rest.partition);
        let wrong = |source| ScanError::Batch { partition: partition(), source };
        let (mut end, mut at) = (rest.start, rest.start);
        if at >= rest.end {
            return Ok(end);
        }
        let mut cursor = self.source.open(rest, false)?;
        while at < rest.end {
            if self.left == 0 {
                self.is_partial = true;
                break;
            }
            let Some(chunk) = cursor.next()? else { break };
            self.left = self.left.saturating_sub(chunk.batches.len());
            for batch in batches(&chunk.batches) {
                let batch = batch.map_err(wrong)?;
                let (_, last) = self.times.find(&batch, &(rest.start..rest.end)).map_err(wrong)?;
                (end, at) = (last.map_or(end, |last| last + 1), batch.next_offset());
            }
        }
        Ok(end)
    }
}
