//! A scan: fixed offsets of a topic's partitions, which can be read as record batches repeatedly.
//!
//! A [`TopicScan`] is a value with a source, offsets and columns. Its end is fixed when it is created, so each
//! [`ScanReader`](super::ScanReader) returns the same rows, or reports those that are gone. The partitions follow one another, each in
//! the order of its offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_schema::SchemaRef;
use strandline_common::ids::{Offset, Timestamp};
use strandline_common::units;

use super::ScanError;
use super::missing::GapPolicy;
use super::parts::TopicScanSpec;
use super::schema::ScanSchema;
use super::selection::SelectedOffsetsByPartition;
use super::source::{PartitionOffsetRange, SharedScanSource};
use super::time_range::{TimeRange, find_late_records};

/// The default of the largest number of rows in a record batch.
pub const BATCH_ROWS: usize = 1 << 16;
/// The default of about how many records the fields of JSON values are inferred from.
pub const INFERRED_FROM: usize = 1_000;

/// The start or end of a scan in each partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScanBound {
    /// The first available record.
    Earliest,
    /// After the last record.
    Latest,
    /// This offset.
    Offset(Offset),
    /// An offset for each partition; a partition without an entry starts at its first record, or ends after its last.
    Offsets(BTreeMap<i32, Offset>),
    /// This time: the scan has no older record if this is its start, and only older ones if this is its end.
    Time(Timestamp),
}

impl ScanBound {
    pub(super) fn time(&self) -> Option<Timestamp> {
        if let ScanBound::Time(timestamp) = self { Some(*timestamp) } else { None }
    }

    /// Parses a duration back from `now`: "500ms", "90s", "15m", "12h", "7d". Returns `None` for any other text.
    pub fn ago(text: &str, now: Timestamp) -> Option<ScanBound> {
        let millis = units::millis(text)?;
        Some(ScanBound::Time(now.saturating_sub(millis.round() as i64)))
    }
}

/// The options of a scan.
#[derive(Debug, Clone)]
pub struct ScanOptions {
    /// The start.
    pub start: ScanBound,
    /// The end: the record at this position is not included.
    pub end: ScanBound,
    /// The partitions; `None` for all.
    pub partitions: Option<Vec<i32>>,
    /// The columns.
    pub scan_schema: ScanSchema,
    /// The largest number of rows in one record batch.
    pub batch_rows: usize,
    /// The largest number of rows in total.
    pub limit: Option<u64>,
    /// Whether records of open and aborted transactions are left out.
    pub read_committed: bool,
}

impl Default for ScanOptions {
    /// Returns the options for all committed records, and all columns.
    fn default() -> ScanOptions {
        ScanOptions {
            start: ScanBound::Earliest,
            end: ScanBound::Latest,
            partitions: None,
            scan_schema: ScanSchema::default(),
            batch_rows: BATCH_ROWS,
            limit: None,
            read_committed: true,
        }
    }
}

/// Fixed offsets and columns of a topic; see the module.
#[derive(Debug, Clone)]
pub struct TopicScan {
    pub(super) source: SharedScanSource,
    pub(super) ranges: Vec<PartitionOffsetRange>,
    pub(super) scan_schema: ScanSchema,
    pub(super) batch_rows: usize,
    pub(super) limit: Option<u64>,
    pub(super) read_committed: bool,
    pub(super) times: TimeRange,
    /// The only offsets that have rows, if not all do.
    pub(super) selection: Option<SelectedOffsetsByPartition>,
    /// Whether records in its times may follow its last offsets.
    pub(super) may_lack_rows: bool,
    pub(super) gap_policy: GapPolicy,
    /// See [`TopicScan::initial_logs`].
    pub(super) initial_logs: Arc<[PartitionOffsetRange]>,
}

impl TopicScan {
    /// Creates a scan and fixes its offsets.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] for a missing partition and conflicting columns; the errors of the source.
    pub fn new(source: SharedScanSource, options: ScanOptions) -> Result<TopicScan, ScanError> {
        TopicScan::searching(source, options, false)
    }

    /// Like [`TopicScan::new`]. With `to_end`, a scan that ends at a time searches even a remote topic to its end for older
    /// records; otherwise see [`TopicScan::may_lack_rows`].
    ///
    /// # Errors
    /// The errors of [`TopicScan::new`].
    pub fn searching(source: SharedScanSource, options: ScanOptions, to_end: bool) -> Result<TopicScan, ScanError> {
        let ScanOptions { start, end, partitions, scan_schema, batch_rows, limit, read_committed } = options;
        scan_schema.check()?;
        if batch_rows == 0 {
            return Err(ScanError::Invalid("batch_rows is 0: a record batch must have at least 1 row".to_owned()));
        }
        let mut bounds = source.bounds(read_committed)?;
        if let Some(wanted) = &partitions {
            let count = bounds.len();
            if let Some(missing) = wanted.iter().find(|wanted| !bounds.iter().any(|b| b.partition == **wanted)) {
                let topic = source.topic();
                return Err(ScanError::Invalid(format!("topic {topic} has no partition {missing}: it has {count}")));
            }
            bounds.retain(|bound| wanted.contains(&bound.partition));
        }
        let starts = resolve(&source, &bounds, &start, |bound| bound.start)?;
        let ends = resolve(&source, &bounds, &end, |bound| bound.end)?;
        let times = TimeRange { start: start.time(), end: end.time() };

        let mut ranges = Vec::with_capacity(bounds.len());
        let mut rests = Vec::with_capacity(bounds.len());
        for (bound, (start, end)) in bounds.iter().zip(starts.into_iter().zip(ends)) {
            let start = start.clamp(bound.start, bound.end);
            let end = end.clamp(bound.start, bound.end);
            ranges.push(PartitionOffsetRange { partition: bound.partition, start, end });
            rests.push(PartitionOffsetRange { start: start.max(end), ..*bound });
        }

        let mut may_lack_rows = false;
        if times.end.is_some() {
            let late = find_late_records(&source, times, &rests, to_end)?;
            ranges.iter_mut().zip(late.ends).for_each(|(range, end)| range.end = end);
            may_lack_rows = late.is_partial;
        }
        ranges.iter_mut().for_each(|range| range.start = range.start.min(range.end));
        Ok(TopicScan {
            ranges,
            source,
            scan_schema,
            batch_rows,
            limit,
            read_committed,
            times,
            selection: None,
            may_lack_rows,
            gap_policy: GapPolicy::default(),
            initial_logs: bounds.into(),
        })
    }

    /// Returns whether records before its end time may be missing, because a remote topic was not searched to its end.
    pub fn may_lack_rows(&self) -> bool {
        self.may_lack_rows
    }

    /// Returns the topic.
    pub fn topic(&self) -> &str {
        self.source.topic()
    }

    /// Returns the offsets to read.
    pub fn ranges(&self) -> &[PartitionOffsetRange] {
        &self.ranges
    }

    /// Returns the columns.
    pub fn scan_schema(&self) -> &ScanSchema {
        &self.scan_schema
    }

    /// Returns the Arrow schema of its batches.
    pub fn schema(&self) -> SchemaRef {
        self.scan_schema.schema()
    }

    /// Returns the same rows in another shape.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] for conflicting columns.
    pub fn with_shape(&self, scan_schema: ScanSchema) -> Result<TopicScan, ScanError> {
        scan_schema.check()?;
        Ok(TopicScan { scan_schema, ..self.clone() })
    }

    /// Returns the same records with the columns, the size of batches and the limit of these options.
    ///
    /// # Errors
    /// The errors of [`TopicScan::of_parts`].
    pub fn read_with(
        &self,
        ScanOptions { scan_schema, batch_rows, limit, .. }: ScanOptions,
    ) -> Result<TopicScan, ScanError> {
        let parts = TopicScanSpec { scan_schema, batch_rows, limit, ..self.parts() };
        Ok(TopicScan::of_parts(self.source.clone(), parts)?.with_gap_policy(self.gap_policy))
    }

    /// Returns the source of its records.
    pub fn source(&self) -> &SharedScanSource {
        &self.source
    }

    /// Returns the same scan with at most this many rows.
    pub fn with_limit(&self, limit: u64) -> TopicScan {
        TopicScan { limit: Some(self.limit.map_or(limit, |known| known.min(limit))), ..self.clone() }
    }

    /// Returns the same scan with only these offsets; partitions without a range are left out.
    pub fn within(&self, ranges: &[PartitionOffsetRange]) -> TopicScan {
        let narrowed = self.ranges.iter().filter_map(|own| {
            let wanted = ranges.iter().find(|range| range.partition == own.partition)?;
            let end = own.end.min(wanted.end);
            Some(PartitionOffsetRange { partition: own.partition, start: own.start.max(wanted.start).min(end), end })
        });
        TopicScan { ranges: narrowed.collect(), ..self.clone() }
    }

    /// Counts the offsets in the scan's ranges that have no row, because of compaction or transactions.
    ///
    /// # Errors
    /// The errors of [`TopicScan::count`].
    pub fn offsets_without_rows(&self) -> Result<u64, ScanError> {
        let times = TimeRange { start: None, end: None };
        let rows = TopicScan { limit: None, selection: None, times, ..self.clone() }.count()?;
        let offsets: u64 = self.ranges.iter().map(|range| range.end.abs_diff(range.start)).sum();
        Ok(offsets.saturating_sub(rows))
    }

    /// Returns the same scan without the records that are older than `timestamp`.
    ///
    /// # Errors
    /// The errors of the source.
    pub fn since(&self, timestamp: Timestamp) -> Result<TopicScan, ScanError> {
        let partitions: Vec<i32> = self.ranges.iter().map(|range| range.partition).collect();
        let found = self.source.offsets_for_time(&partitions, timestamp)?;
        let later = self.ranges.iter().map(|range| {
            let start = found.get(&range.partition).copied().unwrap_or(range.end);
            PartitionOffsetRange { start: start.clamp(range.start, range.end), ..*range }
        });
        let times = TimeRange { start: self.times.start.max(Some(timestamp)), ..self.times };
        Ok(TopicScan { ranges: later.collect(), times, ..self.clone() })
    }

    /// Returns a scan that has all rows before `timestamp`, and decodes as few others as it can.
    pub fn mostly_before(&self, timestamp: Timestamp) -> TopicScan {
        // A reader counts the rows of a selection, and would miss the later ones.
        if self.selection.is_some() {
            return self.clone();
        }
        let end = Some(self.times.end.map_or(timestamp, |end| end.min(timestamp)));
        TopicScan { times: TimeRange { end, ..self.times }, ..self.clone() }
    }
}

/// Returns the offset of `position` in each partition.
fn resolve(
    source: &SharedScanSource,
    bounds: &[PartitionOffsetRange],
    position: &ScanBound,
    open: impl Fn(&PartitionOffsetRange) -> Offset,
) -> Result<Vec<Offset>, ScanError> {
    let times = match position {
        ScanBound::Time(timestamp) => {
            let partitions: Vec<i32> = bounds.iter().map(|bound| bound.partition).collect();
            source.offsets_for_time(&partitions, *timestamp)?
        }
        _ => BTreeMap::new(),
    };
    if let ScanBound::Offsets(offsets) = position
        && let Some(unknown) = offsets.keys().find(|index| !bounds.iter().any(|bound| bound.partition == **index))
    {
        let message = format!("there is an offset for partition {unknown}, which this scan does not read");
        return Err(ScanError::Invalid(message));
    }
    let offset = |bound: &PartitionOffsetRange| match position {
        ScanBound::Earliest => bound.start,
        ScanBound::Latest => bound.end,
        ScanBound::Offset(offset) => *offset,
        ScanBound::Offsets(offsets) => offsets.get(&bound.partition).copied().unwrap_or_else(|| open(bound)),
        ScanBound::Time(_) => times.get(&bound.partition).copied().unwrap_or(bound.end),
    };
    Ok(bounds.iter().map(offset).collect())
}
