//! Splits scans, and converts them to plain data, from which another process can read the same rows.
//!
//! A [`TopicScan`] is plain data except for its source, which has logs or connections of this process. [`TopicScanSpec`] is
//! everything else. Another process opens the topic itself and combines both with [`TopicScan::of_parts`]. The topic's id is
//! included, so that a topic that was deleted and created again is not mistaken for the one that was scanned.

use std::sync::Arc;

use strandline_common::ids::Uuid;

use super::ScanError;
use super::missing::GapPolicy;
use super::scan::TopicScan;
use super::schema::{ScanColumn, ScanSchema};
use super::selection::SelectedOffsetsByPartition;
use super::source::{PartitionOffsetRange, SharedScanSource};
use super::time_range::TimeRange;

/// A scan without its source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicScanSpec {
    /// The topic's name.
    pub topic: String,
    /// Its id; [`Uuid::ZERO`] if it is not known.
    pub topic_id: Uuid,
    /// The offsets to read.
    pub ranges: Vec<PartitionOffsetRange>,
    /// The columns.
    pub scan_schema: ScanSchema,
    /// The largest number of rows in one record batch.
    pub batch_rows: usize,
    /// The largest number of rows in total.
    pub limit: Option<u64>,
    /// Whether records of open and aborted transactions are left out.
    pub read_committed: bool,
    /// The timestamps of the rows.
    pub times: TimeRange,
    /// The only offsets that have rows, if not all do.
    pub selection: Option<SelectedOffsetsByPartition>,
}

impl TopicScan {
    /// Returns the scan without its source.
    pub fn parts(&self) -> TopicScanSpec {
        TopicScanSpec {
            topic: self.source.topic().to_owned(),
            topic_id: self.source.topic_id(),
            ranges: self.ranges.clone(),
            scan_schema: self.scan_schema.clone(),
            batch_rows: self.batch_rows,
            limit: self.limit,
            read_committed: self.read_committed,
            times: self.times,
            selection: self.selection.clone(),
        }
    }

    /// Creates a scan from these parts and `source`; sends no request to the source.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] for conflicting columns, batches without rows, and ranges that end before they begin.
    pub fn of_parts(source: SharedScanSource, parts: TopicScanSpec) -> Result<TopicScan, ScanError> {
        let TopicScanSpec {
            topic: _,
            topic_id: _,
            ranges,
            scan_schema,
            batch_rows,
            limit,
            read_committed,
            times,
            selection,
        } = parts;
        scan_schema.check()?;
        if batch_rows == 0 {
            return Err(ScanError::Invalid("batch_rows is 0: a record batch must have at least 1 row".to_owned()));
        }
        let fields = scan_schema.json.as_ref().map_or(0, |json| json.fields().len());
        if let Some((name, _)) =
            scan_schema.columns.iter().find(|(_, shown)| matches!(shown, ScanColumn::Field(index) if *index >= fields))
        {
            return Err(ScanError::Invalid(format!(
                "column {name:?} refers to a field that is missing from the value"
            )));
        }
        if let Some(range) = ranges.iter().find(|range| range.start < 0 || range.end < range.start) {
            let PartitionOffsetRange { partition, start, end } = range;
            return Err(ScanError::Invalid(format!(
                "the offsets of partition {partition} are {start} to {end}: they must be non-negative and ascending"
            )));
        }
        Ok(TopicScan {
            source,
            ranges,
            scan_schema,
            batch_rows,
            limit,
            read_committed,
            times,
            selection,
            may_lack_rows: false,
            gap_policy: GapPolicy::default(),
            initial_logs: Arc::default(),
        })
    }

    /// Splits the scan into `count` scans with about the same number of offsets each, which together have its rows;
    /// into fewer if there are fewer offsets.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] if `count` is 0, and for a scan with a limit, because its parts could not count each
    /// other's rows.
    pub fn splits(&self, count: usize) -> Result<Vec<TopicScan>, ScanError> {
        if count == 0 {
            return Err(ScanError::Invalid("the number of parts is 0: it must be at least 1".to_owned()));
        }
        if self.limit.is_some() {
            return Err(ScanError::Invalid(
                "a scan with a limit cannot be split: remove the limit, or set it for each part".to_owned(),
            ));
        }
        let total: u64 = self.ranges.iter().map(|range| (range.end - range.start).max(0) as u64).sum();
        let count = (count as u64).min(total).max(1);
        // The end of the current part, as a position in all ranges one after the other.
        let end_of = |part: u64| (u128::from(total) * u128::from(part) / u128::from(count)) as u64;
        let mut parts = Vec::new();
        let mut part = Vec::new();
        let mut at = 0u64;
        for range in &self.ranges {
            let mut start = range.start;
            while start < range.end {
                let room = end_of(parts.len() as u64 + 1) - at;
                let taken = room.min((range.end - start) as u64);
                let end = start + taken as i64;
                part.push(PartitionOffsetRange { partition: range.partition, start, end });
                (start, at) = (end, at + taken);
                if taken == room {
                    parts.push(std::mem::take(&mut part));
                }
            }
        }
        if parts.is_empty() {
            parts.push(Vec::new());
        }
        Ok(parts.into_iter().map(|ranges| TopicScan { ranges, ..self.clone() }).collect())
    }
}
