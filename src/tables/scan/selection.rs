//! A scan of chosen offsets, such as those of the last record of each key. Only their records are decoded.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use strandline_common::ids::{Offset, Timestamp};

use super::scan::TopicScan;
use super::source::PartitionOffsetRange;
use super::time_range::TimeRange;

/// Offsets by partition, in ascending order. Each has had a row, so a reader that finds none reports an error.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SelectedOffsetsByPartition(Arc<BTreeMap<i32, Vec<Offset>>>);

impl SelectedOffsetsByPartition {
    /// Creates it from offsets in any order.
    pub fn new(mut offsets: BTreeMap<i32, Vec<Offset>>) -> SelectedOffsetsByPartition {
        for offsets in offsets.values_mut() {
            offsets.sort_unstable();
            offsets.dedup();
        }
        SelectedOffsetsByPartition(Arc::new(offsets))
    }

    /// Returns its offsets in this range of a partition.
    pub fn within(&self, partition: i32, range: &Range<Offset>) -> &[Offset] {
        let all = self.0.get(&partition).map_or(&[][..], Vec::as_slice);
        let rest = &all[all.partition_point(|offset| *offset < range.start)..];
        &rest[..rest.partition_point(|offset| *offset < range.end)]
    }
}

impl TopicScan {
    /// Returns the same scan with only these of its rows, which were selected among those `before` a time, if there is one.
    pub fn with_selection(&self, selection: SelectedOffsetsByPartition, before: Option<Timestamp>) -> TopicScan {
        // The selected records are in its times. The end stays, because it says that later records are left out.
        let times = TimeRange { start: None, end: before.or(self.times.end) };
        TopicScan { selection: Some(selection), times, ..self.clone() }
    }

    /// Returns its number of rows without its limit, if a selection decides it.
    pub(super) fn selected_rows(&self) -> Option<u64> {
        let selection = self.selection.as_ref().filter(|_| self.times.start.is_none())?;
        Some(
            self.ranges
                .iter()
                .map(|range| selection.within(range.partition, &(range.start..range.end)).len() as u64)
                .sum(),
        )
    }

    /// Returns the offsets of about `rows` rows at the beginning, the end and between of a range, if it has a selection.
    pub(super) fn selected_samples(
        &self,
        range: PartitionOffsetRange,
        rows: usize,
    ) -> Option<Vec<PartitionOffsetRange>> {
        let offsets = self.selection.as_ref()?.within(range.partition, &(range.start..range.end));
        let third = rows / 3;
        let count = offsets.len();
        let parts = match count <= rows {
            true => vec![offsets],
            false => [0, (count - third) / 2, count - third].map(|at| &offsets[at..at + third]).into(),
        };
        let around =
            |part: &[Offset]| Some(PartitionOffsetRange { start: *part.first()?, end: part.last()? + 1, ..range });
        Some(parts.into_iter().filter_map(around).collect())
    }
}
