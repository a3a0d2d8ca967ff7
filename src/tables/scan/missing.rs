//! Rows that a scan would have returned, but that retention or DeleteRecords has deleted.
//!
//! Deleted offsets are known exactly, but the timestamps of deleted records are not. Once a partition has lost records,
//! a time range therefore counts as complete only if the log still contains a record from before the range, or if
//! `retention.ms` explains the deletion and has not reached the range yet. Timestamps can be out of order, so the
//! leader must also know of no deleted record in the range.

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;

use strandline_admin::Admin;
use strandline_admin::retention::TopicRetention;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_network::offsets::{IsolationLevel, list_offsets};
use strandline_record::batches;

use crate::ScanError;
use crate::ranges::open_ranges;
use crate::scan::TopicScan;
use crate::source::{PartitionOffsetRange, RangeReadOptions};
use crate::time_range::TimeRange;

/// What a reader does when it reaches offsets that were deleted after its scan was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum GapPolicy {
    /// Fail with [`ScanError::Gone`].
    #[default]
    Fail,
    /// Start a partition at its oldest retained record, but fail at a gap between rows. The caller must report
    /// [`ScanReader::take_lost`](crate::ScanReader::take_lost).
    Skip,
}

/// Offsets that were deleted before they were read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostRange {
    /// The partition.
    pub partition: TopicPartition,
    /// The deleted offsets.
    pub offsets: Range<Offset>,
}

impl fmt::Display for LostRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "retention or DeleteRecords deleted records {} to {} of {} before they were read: the scan continues \
             after them; increase retention.ms to keep records longer",
            self.offsets.start, self.offsets.end, self.partition
        )
    }
}

/// A partition whose deleted records may belong to a scan's time range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpiredTimeRange {
    /// The partition.
    pub partition: TopicPartition,
    /// Whether the deleted records appear to precede the range. Only the leader can disprove that.
    pub seems_complete: bool,
    log: PartitionOffsetRange,
    start_time: Timestamp,
}

impl ExpiredTimeRange {
    fn is_within(&self, retention: &TopicRetention, now: Timestamp) -> bool {
        retention.max_age_ms != i64::MAX && self.start_time >= now.saturating_sub(retention.max_age_ms)
    }

    fn is_log_empty(&self) -> bool {
        self.log.start == self.log.end
    }
}

/// Drops the partitions of one topic whose deleted records precede the time range.
///
/// `retention.ms` cannot delete a record that is younger than its limit, but `retention.bytes` and DeleteRecords can.
/// A partition with records is therefore kept if its topic has a size limit, or its leader reports a deleted match.
///
/// # Errors
/// Fails if the offset lookup fails.
pub async fn without_old_expiries(
    mut expired: Vec<ExpiredTimeRange>,
    admin: &Admin,
    now: Timestamp,
) -> Result<Vec<ExpiredTimeRange>, ScanError> {
    if let Some(suspect) = expired.iter().find(|range| !range.seems_complete) {
        let retention = admin.topic_retention(&suspect.partition.topic).await;
        if let Some(retention) = retention.filter(|retention| suspect.is_within(retention, now)) {
            expired.retain(|range| !range.is_log_empty());
            expired.iter_mut().for_each(|range| range.seems_complete |= !retention.has_size_limit);
        }
    }

    let doubtful = expired.iter().filter(|range| range.seems_complete);
    let lookups: HashMap<_, _> = doubtful.map(|range| (range.partition.clone(), range.start_time)).collect();
    if lookups.is_empty() {
        return Ok(expired);
    }
    let found = list_offsets(admin.network(), &lookups, IsolationLevel::ReadUncommitted, admin.timeout()).await?;
    expired.retain(|range| found.get(&range.partition).is_none_or(|found| found.has_deleted_match));
    Ok(expired)
}

impl fmt::Display for ExpiredTimeRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "retention or DeleteRecords deleted records 0 to {} of {}, which may be newer than the start time, so \
             rows of the time range may be missing: start at 'earliest' to read what remains",
            self.log.start, self.partition
        )
    }
}

impl TopicScan {
    /// Sets the policy for deleted offsets.
    pub fn with_gap_policy(self, gap_policy: GapPolicy) -> TopicScan {
        TopicScan { gap_policy, ..self }
    }

    /// Returns the policy for deleted offsets.
    pub fn gap_policy(&self) -> GapPolicy {
        self.gap_policy
    }

    /// Returns the partitions' offset ranges at the time the scan was created. Empty for a scan rebuilt from a spec.
    pub fn initial_logs(&self) -> &[PartitionOffsetRange] {
        &self.initial_logs
    }

    /// Returns the partitions among `logs` that may have lost records at or after the scan's start time.
    ///
    /// # Errors
    /// Fails if reading from the source fails.
    pub fn expired_time_ranges(&self, logs: &[PartitionOffsetRange]) -> Result<Vec<ExpiredTimeRange>, ScanError> {
        let Some(start_time) = self.times.start else { return Ok(Vec::new()) };
        let is_empty = self.times.end.is_some_and(|end_time| end_time <= start_time);
        // A log that starts at offset 0 has never lost records.
        let trimmed: Vec<_> = logs.iter().filter(|log| log.start > 0).collect();
        if is_empty || trimmed.is_empty() {
            return Ok(Vec::new());
        }

        // The first record can follow the log start offset, because of compaction or transaction markers.
        let partitions: Vec<i32> = trimmed.iter().map(|log| log.partition).collect();
        let first_records = self.source.offsets_for_time(&partitions, 0)?;
        let first_record = |log: &PartitionOffsetRange| {
            first_records.get(&log.partition).map_or(log.end, |offset| log.end.min(*offset))
        };
        let starts_at_first_record = |log: &&PartitionOffsetRange| {
            self.ranges.iter().any(|range| range.partition == log.partition && range.start <= first_record(log))
        };

        // An end offset may have moved a range's start back, so look up the offset of the start time again.
        let time_offsets = if trimmed.iter().any(starts_at_first_record) {
            self.source.offsets_for_time(&partitions, start_time)?
        } else {
            Default::default()
        };
        let mut expired = Vec::new();
        for log in trimmed.iter().filter(|log| self.ranges.iter().any(|range| range.partition == log.partition)) {
            let has_older_record = !starts_at_first_record(log)
                || time_offsets.get(&log.partition).copied().unwrap_or(log.end) > first_record(log);
            let seems_complete = has_older_record || self.deleted_records_are_older(**log, start_time)?;
            let partition = TopicPartition::new(self.topic(), log.partition);
            expired.push(ExpiredTimeRange { partition, seems_complete, log: **log, start_time });
        }
        Ok(expired)
    }

    /// Drops the partitions whose only deleted records are those that a pipeline's reset has cleared. Blocks.
    pub fn without_cleared(&self, mut expired: Vec<ExpiredTimeRange>, admin: &Admin) -> Vec<ExpiredTimeRange> {
        if !expired.is_empty() {
            let cleared = self.cleared_offsets(admin);
            expired.retain(|range| cleared.get(&range.log.partition).is_none_or(|offset| *offset < range.log.start));
        }
        expired
    }

    /// Like [`TopicScan::since`], but keeps the deleted prefix of a range unless a surviving record is older than
    /// `timestamp`. A reader then reaches the gap and applies its gap policy.
    ///
    /// # Errors
    /// Fails if reading from the source fails.
    pub fn since_keeping_gaps(&self, timestamp: Timestamp) -> Result<TopicScan, ScanError> {
        let mut recent = self.since(timestamp)?;
        if recent.ranges == self.ranges {
            return Ok(recent);
        }
        let read_committed = false;
        let logs = self.source.bounds(read_committed)?;
        for (narrowed, original) in recent.ranges.iter_mut().zip(&self.ranges) {
            if logs.iter().any(|log| log.partition == narrowed.partition && narrowed.start <= log.start) {
                narrowed.start = original.start;
            }
        }
        Ok(recent)
    }

    /// Returns whether the log's first batch still contains deleted records, and all of them precede `start_time`.
    fn deleted_records_are_older(&self, log: PartitionOffsetRange, start_time: Timestamp) -> Result<bool, ScanError> {
        if log.start == log.end {
            return Ok(false);
        }
        let first_offset = PartitionOffsetRange { end: log.start + 1, ..log };
        let options = RangeReadOptions { read_committed: self.read_committed, is_sample: true, ..Default::default() };
        let chunk = match open_ranges(&self.source, &[first_offset], options)?.next() {
            Ok(Some(chunk)) => chunk,
            Ok(None) | Err(ScanError::Gone { .. }) => return Ok(false),
            Err(error) => return Err(error),
        };

        let corrupt = |source| ScanError::Batch { partition: TopicPartition::new(self.topic(), log.partition), source };
        let Some(batch) = batches(&chunk.batches).next().transpose().map_err(corrupt)? else { return Ok(false) };
        let deleted = batch.base_offset()..log.start;
        let since_start = TimeRange { start: Some(start_time), end: None };
        let newer_records = since_start.find_matches(&batch, &deleted).map_err(corrupt)?.count;
        Ok(!deleted.is_empty() && newer_records == 0)
    }
}
