//! Finds the offsets of a scan's first and last rows. Transaction markers, aborted records and compaction leave offsets
//! that hold no row.

use std::collections::HashMap;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type};
use strandline_common::ids::Offset;

use crate::ScanError;
use crate::scan::TopicScan;
use crate::schema::{ScanColumn, ScanSchema};
use crate::source::PartitionOffsetRange;

impl TopicScan {
    /// Returns the scan's ranges, truncated at the last row within the scan's limit.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`](crate::ScanReader::next_batch).
    pub fn ranges_within_limit(&self) -> Result<Vec<PartitionOffsetRange>, ScanError> {
        let mut ranges = self.ranges.clone();
        let (Some(limit), Some(first)) = (self.limit, self.ranges.first()) else { return Ok(ranges) };

        let mut rows = 0;
        let mut last_partition = first.partition;
        let mut end = first.start;
        self.for_each_row(&mut |partition, offset| {
            rows += 1;
            last_partition = partition;
            end = offset + 1;
        })?;

        // With fewer rows than the limit, the scan covers its ranges completely.
        if rows == limit
            && let Some(index) = ranges.iter().position(|range| range.partition == last_partition)
        {
            ranges.truncate(index + 1);
            ranges[index].end = end;
        }
        Ok(ranges)
    }

    /// Returns the range of the last `rows` rows in each partition. All partitions are searched backwards together, in
    /// windows of growing size.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`](crate::ScanReader::next_batch).
    pub fn tail_ranges(&self, rows: usize) -> Result<Vec<PartitionOffsetRange>, ScanError> {
        let ranges = self.ranges_within_limit()?;
        let mut tails = Vec::new();
        let mut rows_needed = Vec::new();
        for range in &ranges {
            // A range with at most `rows` offsets is returned whole. Other tails start empty and grow backwards.
            let is_short = range.end.abs_diff(range.start) <= rows as u64;
            tails.push(PartitionOffsetRange { start: if is_short { range.start } else { range.end }, ..*range });
            rows_needed.push(rows);
        }

        let mut window_size = Offset::try_from(rows).unwrap_or(Offset::MAX);
        loop {
            let mut windows = Vec::new();
            for ((tail, range), rows_needed) in tails.iter_mut().zip(&ranges).zip(&rows_needed) {
                if *rows_needed > 0 && range.start < tail.start {
                    let end = tail.start;
                    tail.start = end.saturating_sub(window_size).max(range.start);
                    windows.push(PartitionOffsetRange { end, ..*tail });
                }
            }
            if windows.is_empty() {
                return Ok(tails);
            }

            let mut found: HashMap<i32, Vec<Offset>> = HashMap::new();
            let scan = TopicScan { ranges: windows, limit: None, ..self.clone() };
            scan.for_each_row(&mut |partition, offset| found.entry(partition).or_default().push(offset))?;
            for (tail, rows_needed) in tails.iter_mut().zip(&mut rows_needed) {
                let Some(offsets) = found.get(&tail.partition) else { continue };
                // The window has enough rows, so start the tail at the earliest row that is needed.
                if offsets.len() >= *rows_needed {
                    tail.start = offsets[offsets.len() - *rows_needed];
                }
                *rows_needed = rows_needed.saturating_sub(offsets.len());
            }
            window_size = window_size.saturating_mul(4);
        }
    }

    /// Passes the partition and offset of each row to `visit`.
    pub(crate) fn for_each_row(&self, visit: &mut dyn FnMut(i32, Offset)) -> Result<(), ScanError> {
        let mut reader = self
            .with_shape(ScanSchema::from_columns(&[ScanColumn::Partition, ScanColumn::Offset]))?
            .reader()
            .sampling();
        while let Some(batch) = reader.next_batch()? {
            let partitions = batch.column(0).as_primitive::<Int32Type>().values();
            let offsets = batch.column(1).as_primitive::<Int64Type>().values();
            partitions.iter().zip(offsets).for_each(|(partition, offset)| visit(*partition, *offset));
        }
        Ok(())
    }
}
