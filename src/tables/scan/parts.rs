//! Splits scans, and converts them to plain data so that another process can read the same rows.
//!
//! A [`TopicScan`] is plain data except for its source, which holds this process's logs or connections. A
//! [`TopicScanSpec`] contains everything else. Another process opens the topic itself and rebuilds the scan with
//! [`TopicScan::from_parts`]. The spec includes the topic ID, so that a recreated topic is not mistaken for the
//! original.

use std::sync::Arc;

use strandline_common::ids::Uuid;

use super::ScanError;
use super::keys::KeyFilter;
use super::missing::GapPolicy;
use super::scan::TopicScan;
use super::schema::{ScanColumn, ScanSchema};
use super::selection::SelectedOffsetsByPartition;
use super::source::{PartitionOffsetRange, SharedScanSource};
use super::time_range::{SkippableOffsets, TimeRange};

/// A scan without its source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicScanSpec {
    /// The topic's name.
    pub topic: String,
    /// The topic ID, or [`Uuid::ZERO`] if it is unknown.
    pub topic_id: Uuid,
    /// The offsets to read.
    pub ranges: Vec<PartitionOffsetRange>,
    /// The columns.
    pub scan_schema: ScanSchema,
    /// The maximum number of rows per record batch.
    pub batch_rows: usize,
    /// The maximum number of rows in total.
    pub limit: Option<u64>,
    /// Whether records in open and aborted transactions are excluded.
    pub read_committed: bool,
    /// The time range to read.
    pub times: TimeRange,
    /// If set, only these offsets are read.
    pub selection: Option<SelectedOffsetsByPartition>,
    /// Offsets that have no record in `times`.
    pub skippable: Arc<SkippableOffsets>,
    /// If set, only records with these keys are read.
    pub keys: Option<KeyFilter>,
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
            skippable: self.skippable.clone(),
            keys: self.keys.clone(),
        }
    }

    /// Rebuilds a scan from a spec and a source, without sending any requests.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] if the columns are inconsistent, `batch_rows` is 0, or a range is negative or reversed.
    pub fn from_parts(source: SharedScanSource, parts: TopicScanSpec) -> Result<TopicScan, ScanError> {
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
            skippable,
            keys,
        } = parts;

        scan_schema.check()?;
        if batch_rows == 0 {
            return Err(ScanError::Invalid("batch_rows is 0: a record batch must have at least 1 row".to_owned()));
        }

        let field_count = scan_schema.json.as_ref().map_or(0, |json| json.fields().len());
        let is_missing = |column: &ScanColumn| matches!(column, ScanColumn::Field(index) if *index >= field_count);
        if let Some((name, _)) = scan_schema.columns.iter().find(|(_, column)| is_missing(column)) {
            let message = format!("column {name:?} refers to a field that is missing from the value");
            return Err(ScanError::Invalid(message));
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
            skippable,
            keys,
            gap_policy: GapPolicy::default(),
            initial_logs: Arc::default(),
        })
    }

    /// Splits the scan into `count` scans of roughly equal offset counts, which together cover the same rows. Returns
    /// fewer scans if there are fewer than `count` offsets.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] if `count` is 0, or if the scan has a limit, which independent parts could not enforce
    /// together.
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
        // The end of part number `part` (counting from 1), as a position in the concatenated ranges.
        let end_of = |part: u64| (u128::from(total) * u128::from(part) / u128::from(count)) as u64;

        let mut parts = Vec::new();
        let mut part = Vec::new();
        let mut position = 0u64;
        for range in &self.ranges {
            let mut start = range.start;
            while start < range.end {
                let capacity = end_of(parts.len() as u64 + 1) - position;
                let taken = capacity.min((range.end - start) as u64);
                let end = start + taken as i64;
                part.push(PartitionOffsetRange { partition: range.partition, start, end });
                start = end;
                position += taken;
                if taken == capacity {
                    parts.push(std::mem::take(&mut part));
                }
            }
        }

        // A scan without offsets still yields one empty part.
        if parts.is_empty() {
            parts.push(Vec::new());
        }
        Ok(parts.into_iter().map(|ranges| TopicScan { ranges, ..self.clone() }).collect())
    }
}
