//! Compares the records of a partition in two clusters.
//!
//! Both sides are scanned in lockstep, as Arrow batches. Equal runs are skipped in the largest possible steps, so only
//! differing records are examined individually. Records that both clusters store in the same files are not read at all.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use strandline_admin::Admin;
use strandline_common::ids::Offset;
use strandline_scan::source::PartitionOffsetRange;
use strandline_scan::{Binary, KafkaFetchSource, ScanError, ScanOptions, ScanReader, ScanSchema, TopicScan};

use super::record::{OFFSET, Record};
use super::{DiffError, DiffOptions, Difference};

/// Adds the differing records of a partition to `differences`, up to the limit. `shared` are the offset ranges that
/// both clusters store in the same files.
pub(super) fn compare(
    here: &Admin,
    there: &Admin,
    topic: &str,
    partition: i32,
    shared: &[Range<Offset>],
    options: &DiffOptions,
    differences: &mut Vec<Difference>,
) -> Result<(), DiffError> {
    let is_by_offset = !options.ignores("offset");
    let scans = || Ok([scan(here, topic, Some(partition))?, scan(there, topic, Some(partition))?]);
    retry_on_deletion(scans, is_by_offset, differences, |[ours, theirs], differences| {
        for offsets in unshared(bounds(ours), bounds(theirs), shared) {
            let range = [PartitionOffsetRange { partition, start: offsets.start, end: offsets.end }];
            compare_rows(Rows::new(&ours.within(&range))?, Rows::new(&theirs.within(&range))?, options, differences)?;
        }
        Ok(())
    })
}

/// Calls `compare` with a scan of each cluster, and retries on the remaining records whenever some are deleted before
/// they are read. The end offsets stay fixed, so the retries terminate. If `is_by_offset` is set, the scans cover one
/// partition, and both restart at the later of the two start offsets.
fn retry_on_deletion(
    new_scans: impl Fn() -> Result<[TopicScan; 2], DiffError>,
    is_by_offset: bool,
    differences: &mut Vec<Difference>,
    compare: impl Fn(&[TopicScan; 2], &mut Vec<Difference>) -> Result<(), DiffError>,
) -> Result<(), DiffError> {
    let count_before = differences.len();
    let mut scans = new_scans()?;
    loop {
        match compare(&scans, differences) {
            Err(DiffError::Scan(ScanError::Gone { .. })) => differences.truncate(count_before),
            compared => return compared,
        }

        let remaining = new_scans()?;
        let later_start = remaining.iter().map(|scan| bounds(scan).start).max().unwrap_or(0);
        for (scan, remaining) in scans.iter_mut().zip(&remaining) {
            let mut ranges = remaining.ranges().to_vec();
            for range in &mut ranges {
                // `within` intersects the ranges, so this keeps the original end offset.
                range.end = Offset::MAX;
                if is_by_offset {
                    range.start = later_start;
                }
            }
            *scan = scan.within(&ranges);
        }
    }
}

/// Adds the differing records of a topic to `differences`, up to the limit, matching each key's records in order. The
/// second cluster's records are held in memory.
pub(super) fn compare_by_key(
    here: &Admin,
    there: &Admin,
    topic: &str,
    options: &DiffOptions,
    differences: &mut Vec<Difference>,
) -> Result<(), DiffError> {
    let scans = || Ok([scan(here, topic, None)?, scan(there, topic, None)?]);
    let is_by_offset = false;
    retry_on_deletion(scans, is_by_offset, differences, |[ours, theirs], differences| {
        compare_keys(Rows::new(ours)?, Rows::new(theirs)?, options, differences)
    })
}

/// Pairs the records of each key in order, and adds those that differ or have no counterpart to `differences`.
fn compare_keys(
    mut ours: Rows,
    mut theirs: Rows,
    options: &DiffOptions,
    differences: &mut Vec<Difference>,
) -> Result<(), DiffError> {
    let mut by_key: HashMap<Option<Vec<u8>>, VecDeque<Record>> = HashMap::new();
    while let Some(record) = theirs.next()? {
        by_key.entry(record.key.clone()).or_default().push_back(record);
    }

    while differences.len() < options.limit
        && let Some(record) = ours.next()?
    {
        let other = by_key.get_mut(&record.key).and_then(VecDeque::pop_front);
        differences.extend(options.compare(Some(&record), other.as_ref()));
    }

    let mut unmatched: Vec<Record> = by_key.into_values().flatten().collect();
    unmatched.sort_unstable_by_key(|record| (record.partition, record.offset));
    let remaining = options.limit.saturating_sub(differences.len());
    differences.extend(unmatched.iter().take(remaining).filter_map(|record| options.compare(None, Some(record))));
    Ok(())
}

/// Returns a scan of the committed records of one partition, or of all partitions.
fn scan(admin: &Admin, topic: &str, partition: Option<i32>) -> Result<TopicScan, DiffError> {
    let source = KafkaFetchSource::new(admin.network().clone(), topic, admin.timeout());
    let scan_schema = ScanSchema { binary: Binary::Large, ..ScanSchema::default() };
    let options = ScanOptions { partitions: partition.map(|index| vec![index]), scan_schema, ..ScanOptions::default() };
    Ok(TopicScan::new(Arc::new(source), options)?)
}

/// Returns the readable offsets of a scan of one partition.
fn bounds(scan: &TopicScan) -> Range<Offset> {
    scan.ranges().first().map_or(0..0, |range| range.start..range.end)
}

/// Returns the offset ranges to read: everything in either cluster, except the shared ranges that are equally visible
/// in both.
fn unshared(ours: Range<Offset>, theirs: Range<Offset>, shared: &[Range<Offset>]) -> Vec<Range<Offset>> {
    let is_visible = |range: &&Range<Offset>| {
        let begins_equally = ours.start == theirs.start || range.start >= ours.start.max(theirs.start);
        begins_equally && range.end <= ours.end.min(theirs.end)
    };

    let mut from = ours.start.min(theirs.start);
    let mut unshared = Vec::new();
    for range in shared.iter().filter(is_visible) {
        unshared.push(from..range.start);
        from = from.max(range.end);
    }

    unshared.push(from..ours.end.max(theirs.end));
    unshared.retain(|range| !range.is_empty());
    unshared
}

fn compare_rows(
    mut ours: Rows,
    mut theirs: Rows,
    options: &DiffOptions,
    differences: &mut Vec<Difference>,
) -> Result<(), DiffError> {
    while differences.len() < options.limit {
        // If any part is ignored, most rows probably differ in that part, so skip the bulk comparison.
        let mut step = if options.ignore.is_empty() { ours.remaining_rows().min(theirs.remaining_rows()) } else { 0 };
        // Skip a run of equal rows in bulk, halving its length until both sides match.
        while step > 0 && ours.slice(step) != theirs.slice(step) {
            step /= 2;
        }
        if step > 0 {
            ours.take(step)?;
            theirs.take(step)?;
            continue;
        }

        let our = ours.offset();
        let their = theirs.offset();
        // Compaction and transactions leave gaps, so the offset may be missing on one side.
        let (reads_ours, reads_theirs) = match (our, their) {
            (None, None) => return Ok(()),
            (Some(our), Some(their)) if !options.ignores("offset") => (our <= their, their <= our),
            (our, their) => (our.is_some(), their.is_some()),
        };

        let our = if reads_ours { ours.next()? } else { None };
        let their = if reads_theirs { theirs.next()? } else { None };
        differences.extend(options.compare(our.as_ref(), their.as_ref()));
    }
    Ok(())
}

/// A row-by-row cursor over a scan.
struct Rows {
    reader: ScanReader,
    batch: Option<RecordBatch>,
    row_index: usize,
}

impl Rows {
    fn new(scan: &TopicScan) -> Result<Rows, DiffError> {
        let mut rows = Rows { reader: scan.reader(), batch: None, row_index: 0 };
        rows.fill()?;
        Ok(rows)
    }

    /// Reads the next batch if the current batch is exhausted.
    fn fill(&mut self) -> Result<(), DiffError> {
        while self.batch.as_ref().is_none_or(|batch| self.row_index >= batch.num_rows()) {
            self.batch = self.reader.next_batch()?;
            self.row_index = 0;
            if self.batch.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn take(&mut self, count: usize) -> Result<(), DiffError> {
        self.row_index += count;
        self.fill()
    }

    /// Returns the next `count` rows.
    fn slice(&self, count: usize) -> Option<RecordBatch> {
        self.batch.as_ref().map(|batch| batch.slice(self.row_index, count))
    }

    fn remaining_rows(&self) -> usize {
        self.batch.as_ref().map_or(0, |batch| batch.num_rows() - self.row_index)
    }

    fn offset(&self) -> Option<Offset> {
        Some(self.batch.as_ref()?.column(OFFSET).as_primitive::<Int64Type>().value(self.row_index))
    }

    /// Returns the next record.
    fn next(&mut self) -> Result<Option<Record>, DiffError> {
        let Some(record) = self.batch.as_ref().map(|batch| Record::from_row(batch, self.row_index)) else {
            return Ok(None);
        };
        self.take(1).map(|()| Some(record))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_records_are_read_only_if_one_side_hides_them() {
        let unshared = |ours: Range<Offset>, theirs: Range<Offset>| -> Vec<_> {
            let ranges = unshared(ours, theirs, &[0..10, 10..20, 40..50]);
            ranges.into_iter().map(|range| (range.start, range.end)).collect()
        };
        assert_eq!(unshared(0..60, 0..55), [(20, 40), (50, 60)]);
        assert_eq!(unshared(0..50, 0..50), [(20, 40)]);
        assert_eq!(unshared(5..50, 5..50), [(20, 40)], "both begin in the first segment");
        assert_eq!(unshared(0..60, 5..60), [(0, 10), (20, 40), (50, 60)], "one side has deleted records");
        assert_eq!(unshared(0..60, 0..45), [(20, 60)], "a transaction is open on one side");
        assert_eq!(unshared(0..5, 0..5), [(0, 5)]);
        assert!(unshared(7..7, 7..7).is_empty());
    }
}
