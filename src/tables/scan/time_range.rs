//! Filters a scan's rows by timestamp.
//!
//! A log is not sorted by time. The time index finds the first record at or after a given time, so no matching row
//! precedes the start offset. However, an out-of-order record can appear anywhere after the end offset, and a batch
//! header stores only the maximum timestamp. The rest of the log is therefore searched once, when the scan is created,
//! and the scan is extended to the last record in the time range. For a remote topic, that search has a byte limit by
//! default. Readers filter out the records that fall outside the time range.

use std::ops::Range;

use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_log::DECOMPRESSED_LIMIT;
use strandline_network::scheduler::FetchDemand;
use strandline_record::{Batch, BatchError, TimestampType, batches};

use super::ScanError;
use super::ranges::open_ranges;
use super::source::{PartitionOffsetRange, RangeReadOptions, SharedScanSource};

/// The default byte limit when searching a remote topic for out-of-order records.
const REMOTE_BYTES: usize = 16 << 20;
/// The extra bytes allowed for finishing the partition in which `REMOTE_BYTES` is reached.
const GRACE_BYTES: usize = 8 << 20;

/// A half-open range of record timestamps. If either bound is set, records without a timestamp are excluded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TimeRange {
    /// The start time (inclusive).
    pub start: Option<Timestamp>,
    /// The end time (exclusive).
    pub end: Option<Timestamp>,
}

impl TimeRange {
    /// Returns whether the range is unbounded.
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

    /// Returns whether the batch header alone proves that none of the batch's records is in the time range.
    pub(super) fn excludes(&self, batch: &Batch<'_>) -> bool {
        match batch.timestamp_type() {
            TimestampType::LogAppendTime => !self.contains(batch.max_timestamp()),
            TimestampType::CreateTime => self.start.is_some_and(|start| batch.max_timestamp() < start),
        }
    }

    /// Counts the batch's records that are in both the time range and the offset `range`. Also returns the offset of
    /// the last match.
    pub(super) fn find_matches(&self, batch: &Batch<'_>, range: &Range<Offset>) -> Result<MatchingRecords, BatchError> {
        let mut count = 0;
        let mut last = None;
        if batch.is_control() || self.excludes(batch) {
            return Ok(MatchingRecords { count, last_offset: last });
        }

        for record in batch.body(DECOMPRESSED_LIMIT)?.iter() {
            let record = record?;
            if range.contains(&record.offset) && self.contains(record.timestamp) {
                count += 1;
                last = Some(record.offset);
            }
        }
        Ok(MatchingRecords { count, last_offset: last })
    }
}

/// The records of a batch that are in a time range.
pub(super) struct MatchingRecords {
    pub(super) count: u64,
    last_offset: Option<Offset>,
}

/// The result of a search for out-of-order records.
pub(super) struct LateRecords {
    /// For each searched range, the offset after its last record in the time range, or the range's start if there is
    /// none.
    pub(super) ends: Vec<Offset>,
    /// Whether the byte limit left records unsearched.
    pub(super) is_partial: bool,
}

/// Searches `later_ranges`, the offset ranges after a scan's end, for records within `times`. With `to_end`, a remote
/// search has no byte limit.
pub(super) fn find_late_records(
    source: &SharedScanSource,
    times: TimeRange,
    later_ranges: &[PartitionOffsetRange],
    to_end: bool,
) -> Result<LateRecords, ScanError> {
    let limit = if to_end || source.is_local() { usize::MAX } else { REMOTE_BYTES };
    // For each range, the offset after its last match. It stays at the start of a range without matches.
    let mut ends: Vec<Offset> = later_ranges.iter().map(|range| range.start).collect();
    let unsearched: Vec<_> = later_ranges.iter().copied().filter(|range| range.start < range.end).collect();
    let options = RangeReadOptions { demand: FetchDemand::Bytes(limit), ..RangeReadOptions::default() };
    let mut cursor = open_ranges(source, &unsearched, options)?;

    let mut bytes = 0;
    for (index, range) in later_ranges.iter().enumerate().filter(|(_, range)| range.start < range.end) {
        if bytes >= limit {
            return Ok(LateRecords { ends, is_partial: true });
        }
        let corrupt =
            |cause| ScanError::Batch { partition: TopicPartition::new(source.topic(), range.partition), source: cause };
        while let Some(chunk) = cursor.next()? {
            for batch in batches(&chunk.batches) {
                let batch = batch.map_err(corrupt)?;
                if let Some(last) = times.find_matches(&batch, &(range.start..range.end)).map_err(corrupt)?.last_offset
                {
                    ends[index] = last + 1;
                }
                // Counting by batch makes the result independent of the fetch sizes.
                bytes += batch.size_in_bytes();
                if bytes >= limit.saturating_add(GRACE_BYTES) && batch.next_offset() < range.end {
                    return Ok(LateRecords { ends, is_partial: true });
                }
            }
        }
    }
    Ok(LateRecords { ends, is_partial: false })
}
