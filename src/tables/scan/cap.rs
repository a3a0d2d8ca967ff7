//! Caps a scan at a number of rows, divided fairly among its partitions.
//!
//! A limit takes rows in partition order, so repeated runs would never reach the later partitions of a busy topic. A
//! cap gives every partition an equal share instead, and shortens the ranges so that the next run can resume from their
//! end offsets.

use std::collections::BTreeMap;

use strandline_common::ids::Offset;

use crate::ScanError;
use crate::scan::TopicScan;
use crate::source::PartitionOffsetRange;

/// The result of [`TopicScan::capped`].
#[derive(Debug)]
pub struct CappedScan {
    /// A scan without a limit, whose ranges contain at most the requested number of rows.
    pub scan: TopicScan,
    /// The `first_partition` for the next run.
    pub next_partition: i32,
}

/// The part of a range that the cap has not included yet.
struct Backlog {
    offsets: PartitionOffsetRange,
    /// The number of rows that the partition may still contribute in this round.
    quota: u64,
}

impl Backlog {
    fn has_offsets(&self) -> bool {
        self.offsets.start < self.offsets.end
    }
}

impl TopicScan {
    /// Returns a scan of `rows` rows, or of all rows if there are fewer. If the rows do not divide evenly, the
    /// remainder is assigned to the partitions round-robin, starting at `first_partition`.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`](crate::ScanReader::next_batch).
    pub fn capped(&self, rows: u64, first_partition: i32) -> Result<CappedScan, ScanError> {
        let mut scan = TopicScan { limit: None, ..self.clone() };
        if scan.offsets() <= rows {
            return Ok(CappedScan { scan, next_partition: first_partition });
        }

        let mut backlogs: BTreeMap<i32, Backlog> =
            self.ranges.iter().map(|range| (range.partition, Backlog { offsets: *range, quota: 0 })).collect();
        let mut next_partition = first_partition;
        let mut rows_left = rows;
        while rows_left > 0 {
            let mut waiting: Vec<_> = backlogs.values_mut().filter(|backlog| backlog.has_offsets()).collect();
            if waiting.is_empty() {
                break;
            }
            // Rotate the order so that `next_partition` comes first: `false` sorts before `true`.
            waiting.sort_by_key(|backlog| backlog.offsets.partition < next_partition);

            let share = rows_left / waiting.len() as u64;
            let remainder = rows_left % waiting.len() as u64;
            for (turn, backlog) in (0..).zip(waiting) {
                backlog.quota = share;
                if turn < remainder {
                    backlog.quota += 1;
                    next_partition = backlog.offsets.partition + 1;
                }
            }
            // A partition may run out of rows before its quota is met. The next round redistributes the shortfall.
            rows_left -= scan.fill_quotas(&mut backlogs)?;
        }

        for (range, backlog) in scan.ranges.iter_mut().zip(backlogs.values()) {
            debug_assert_eq!(range.partition, backlog.offsets.partition, "ranges are sorted by partition");
            range.end = backlog.offsets.start;
        }
        Ok(CappedScan { scan, next_partition })
    }

    /// Advances every backlog past its quota of rows, or to its end, and returns the number of rows consumed. Not every
    /// offset holds a row, so the partitions are read together in windows of growing size.
    fn fill_quotas(&self, backlogs: &mut BTreeMap<i32, Backlog>) -> Result<u64, ScanError> {
        let mut rows = 0;
        let mut growth: u64 = 1;
        loop {
            let mut windows = Vec::new();
            for backlog in backlogs.values_mut().filter(|backlog| backlog.quota > 0 && backlog.has_offsets()) {
                let length = Offset::try_from(backlog.quota.saturating_mul(growth)).unwrap_or(Offset::MAX);
                let end = backlog.offsets.start.saturating_add(length).min(backlog.offsets.end);
                windows.push(PartitionOffsetRange { end, ..backlog.offsets });
                backlog.offsets.start = end;
            }
            if windows.is_empty() {
                return Ok(rows);
            }

            TopicScan { ranges: windows, ..self.clone() }.for_each_row(&mut |partition, offset| {
                let Some(backlog) = backlogs.get_mut(&partition).filter(|backlog| backlog.quota > 0) else { return };
                rows += 1;
                backlog.quota -= 1;
                if backlog.quota == 0 {
                    // The window may extend past this row, so move the backlog back to the first unconsumed offset.
                    backlog.offsets.start = offset + 1;
                }
            })?;
            growth = growth.saturating_mul(4);
        }
    }
}
