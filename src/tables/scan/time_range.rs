//! Filters a scan's rows by timestamp.
//!
//! A log is not sorted by time. The time index finds the first record at or after a given time, so no matching row
//! precedes the start offset. However, an out-of-order record can appear anywhere after the end offset. The rest of the
//! log is therefore searched once, when the scan is created, and the scan is extended to the last record in the time
//! range. Readers filter out the records that fall outside the time range.
//!
//! Both the search and the readers skip the offsets that the log's time bounds rule out. Apache Kafka keeps no such
//! bounds, so its log is read to the end.

use std::collections::BTreeMap;
use std::ops::Range;

use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_log::DECOMPRESSED_LIMIT;
use strandline_record::{Batch, BatchError, TimestampType, batches};

use super::ScanError;
use super::ranges::open_ranges;
use super::source::{PartitionOffsetRange, RangeReadOptions, SharedScanSource};

/// For each partition, ascending offset ranges that are known to have no record in a time range.
pub type SkippableOffsets = BTreeMap<i32, Vec<Range<Offset>>>;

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
        let is_outside = batch.next_offset() <= range.start || batch.base_offset() >= range.end;
        if is_outside || batch.is_control() || self.excludes(batch) {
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

/// Asks the source which offsets of `ranges` have no record in `times`.
///
/// Without an end time, nothing is skippable: the time index and the batch headers already rule out earlier records.
pub(super) fn find_skippable(
    source: &SharedScanSource,
    ranges: &[PartitionOffsetRange],
    times: TimeRange,
) -> Result<SkippableOffsets, ScanError> {
    let non_empty: Vec<_> = ranges.iter().copied().filter(|range| range.start < range.end).collect();
    match times.end {
        Some(end) if !non_empty.is_empty() => {
            source.skippable_offsets(&non_empty, &(times.start.unwrap_or(Timestamp::MIN)..end))
        }
        _ => Ok(SkippableOffsets::new()),
    }
}

/// Returns the non-empty parts of `ranges` that are not skippable, in order.
pub(super) fn without_skippable(
    ranges: &[PartitionOffsetRange],
    skippable: &SkippableOffsets,
) -> Vec<PartitionOffsetRange> {
    let mut parts = Vec::new();
    for range in ranges {
        let mut start = range.start;
        for skipped in skippable.get(&range.partition).into_iter().flatten().filter(|skipped| !skipped.is_empty()) {
            let end = skipped.start.min(range.end);
            if start < end {
                parts.push(PartitionOffsetRange { start, end, ..*range });
            }
            start = start.max(skipped.end);
        }

        if start < range.end {
            parts.push(PartitionOffsetRange { start, ..*range });
        }
    }
    parts
}

/// Searches `ranges`, and returns the offset after each partition's last record within `times`.
pub(super) fn find_late_records(
    source: &SharedScanSource,
    times: TimeRange,
    ranges: &[PartitionOffsetRange],
) -> Result<BTreeMap<i32, Offset>, ScanError> {
    let mut ends = BTreeMap::new();
    let mut cursor = open_ranges(source, ranges, RangeReadOptions::default())?;

    for range in ranges {
        let corrupt =
            |cause| ScanError::Batch { partition: TopicPartition::new(source.topic(), range.partition), source: cause };
        while let Some(chunk) = cursor.next()? {
            for batch in batches(&chunk.batches) {
                let matches =
                    times.find_matches(&batch.map_err(corrupt)?, &(range.start..range.end)).map_err(corrupt)?;
                ends.extend(matches.last_offset.map(|last| (range.partition, last + 1)));
            }
        }
    }
    Ok(ends)
}
