//! A scan: a fixed set of offset ranges in a topic, which can be read repeatedly as record batches.
//!
//! A [`TopicScan`] consists of a source, offset ranges and columns. Its end offsets are fixed at creation, so every
//! [`ScanReader`](super::ScanReader) covers the same offsets. A reader reports rows that retention or DeleteRecords has
//! deleted since, but notices rows removed by compaction only if the scan has a selection. Partitions are read one
//! after another, each in offset order.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_schema::SchemaRef;
use strandline_common::ids::{Offset, Timestamp};
use strandline_common::units;

use super::ScanError;
use super::keys::KeyFilter;
use super::missing::GapPolicy;
use super::parts::TopicScanSpec;
use super::schema::ScanSchema;
use super::selection::SelectedOffsetsByPartition;
use super::source::{PartitionOffsetRange, SharedScanSource};
use super::time_range::{SkippableOffsets, TimeRange, find_late_records, find_skippable, without_skippable};

/// The default maximum number of rows per record batch.
pub const BATCH_ROWS: usize = 1 << 16;
/// The default sample size for schema inference, in records.
pub const INFERRED_FROM: usize = 1_000;

/// The start or end of a scan in each partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScanBound {
    /// The first available record.
    Earliest,
    /// After the last record.
    Latest,
    /// The same offset in every partition.
    Offset(Offset),
    /// An offset for each partition. A partition without an entry starts at its first record, or ends after its last
    /// record.
    Offsets(BTreeMap<i32, Offset>),
    /// A timestamp, which is inclusive as a start bound and exclusive as an end bound.
    Time(Timestamp),
}

impl ScanBound {
    pub(super) fn time(&self) -> Option<Timestamp> {
        if let ScanBound::Time(timestamp) = self { Some(*timestamp) } else { None }
    }

    /// Parses a duration such as "500ms", "90s", "15m", "12h" or "7d", and returns the time that long before `now`.
    /// Returns `None` if `text` is not a duration.
    pub fn ago(text: &str, now: Timestamp) -> Option<ScanBound> {
        let millis = units::millis(text)?;
        Some(ScanBound::Time(now.saturating_sub(millis.round() as i64)))
    }
}

/// The options of a scan.
#[derive(Debug, Clone)]
pub struct ScanOptions {
    /// The start position (inclusive).
    pub start: ScanBound,
    /// The end position (exclusive).
    pub end: ScanBound,
    /// The partitions to read, or `None` for all partitions.
    pub partitions: Option<Vec<i32>>,
    /// The columns.
    pub scan_schema: ScanSchema,
    /// The maximum number of rows per record batch.
    pub batch_rows: usize,
    /// The maximum number of rows in total.
    pub limit: Option<u64>,
    /// Whether records in open and aborted transactions are excluded.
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

/// A bounded snapshot of a topic, with fixed offset ranges and columns.
#[derive(Debug, Clone)]
pub struct TopicScan {
    pub(super) source: SharedScanSource,
    pub(super) ranges: Vec<PartitionOffsetRange>,
    pub(super) scan_schema: ScanSchema,
    pub(super) batch_rows: usize,
    pub(super) limit: Option<u64>,
    pub(super) read_committed: bool,
    pub(super) times: TimeRange,
    /// If set, only these offsets are read.
    pub(super) selection: Option<SelectedOffsetsByPartition>,
    /// Offsets that have no record in `times`, and that readers therefore skip.
    pub(super) skippable: Arc<SkippableOffsets>,
    /// If set, only records with these keys are read.
    pub(super) keys: Option<KeyFilter>,
    pub(super) gap_policy: GapPolicy,
    /// See [`TopicScan::initial_logs`].
    pub(super) initial_logs: Arc<[PartitionOffsetRange]>,
}

impl TopicScan {
    /// Creates a scan and resolves its offset ranges.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] if a partition does not exist or the columns conflict. Also fails if reading from the
    /// source fails.
    pub fn new(source: SharedScanSource, options: ScanOptions) -> Result<TopicScan, ScanError> {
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

        let from_start = ranges.iter().zip(&bounds).map(|(range, log)| PartitionOffsetRange { end: log.end, ..*range });
        let skippable = find_skippable(&source, &from_start.collect::<Vec<_>>(), times)?;
        if times.end.is_some() {
            let late_ends = find_late_records(&source, times, &without_skippable(&rests, &skippable))?;
            for (range, rest) in ranges.iter_mut().zip(&rests) {
                range.end = late_ends.get(&range.partition).copied().unwrap_or(rest.start);
            }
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
            skippable: Arc::new(skippable),
            keys: None,
            gap_policy: GapPolicy::default(),
            initial_logs: bounds.into(),
        })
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

    /// Returns the Arrow schema of the scan's record batches.
    pub fn schema(&self) -> SchemaRef {
        self.scan_schema.schema()
    }

    /// Returns a scan of the same rows with different columns.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] for conflicting columns.
    pub fn with_shape(&self, scan_schema: ScanSchema) -> Result<TopicScan, ScanError> {
        scan_schema.check()?;
        Ok(TopicScan { scan_schema, ..self.clone() })
    }

    /// Returns a scan of the same records that uses the columns, batch size and limit from the given options.
    ///
    /// # Errors
    /// The errors of [`TopicScan::from_parts`].
    pub fn read_with(
        &self,
        ScanOptions { scan_schema, batch_rows, limit, .. }: ScanOptions,
    ) -> Result<TopicScan, ScanError> {
        let parts = TopicScanSpec { scan_schema, batch_rows, limit, ..self.parts() };
        Ok(TopicScan::from_parts(self.source.clone(), parts)?.with_gap_policy(self.gap_policy))
    }

    /// Returns the scan's source.
    pub fn source(&self) -> &SharedScanSource {
        &self.source
    }

    /// Returns a copy of the scan that is limited to at most `limit` rows.
    pub fn with_limit(&self, limit: u64) -> TopicScan {
        TopicScan { limit: Some(self.limit.map_or(limit, |known| known.min(limit))), ..self.clone() }
    }

    /// Returns a copy of the scan restricted to `ranges`. Partitions that are not in `ranges` are dropped.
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
        let rows =
            TopicScan { limit: None, selection: None, times, skippable: Arc::default(), keys: None, ..self.clone() }
                .count()?;
        let offsets: u64 = self.ranges.iter().map(|range| range.end.abs_diff(range.start)).sum();
        Ok(offsets.saturating_sub(rows))
    }

    /// Returns a copy of the scan that excludes records older than `timestamp`.
    ///
    /// # Errors
    /// Fails if the source's timestamp lookup fails.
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

    /// Returns a scan that includes all rows before `timestamp`, and skips later rows where possible.
    ///
    /// # Errors
    /// Fails if the source's lookup of time bounds fails.
    pub fn mostly_before(&self, timestamp: Timestamp) -> Result<TopicScan, ScanError> {
        // A reader expects every selected row, and would report the filtered rows as missing.
        if self.selection.is_some() || self.times.end.is_some_and(|end| end <= timestamp) {
            return Ok(self.clone());
        }
        let times = TimeRange { end: Some(timestamp), ..self.times };
        let skippable = Arc::new(find_skippable(&self.source, &self.ranges, times)?);
        Ok(TopicScan { times, skippable, ..self.clone() })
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
