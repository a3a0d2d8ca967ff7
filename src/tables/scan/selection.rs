//! Restricts a scan to selected offsets, such as the latest record of each key. Only the selected records are decoded.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use strandline_common::ids::{Offset, Timestamp};

use super::kept_records::KeptRecords;
use super::scan::TopicScan;
use super::source::PartitionOffsetRange;
use super::time_range::TimeRange;

/// Selected offsets by partition, in ascending order. Each offset held a row when it was selected, so a reader treats a
/// missing row as an error, unless its gap policy skips deleted offsets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SelectedOffsetsByPartition {
    offsets: Arc<BTreeMap<i32, Vec<Offset>>>,
    /// The selected records, if they are in memory. A scan then reads nothing from its source.
    pub(super) records: Option<Arc<KeptRecords>>,
}

impl SelectedOffsetsByPartition {
    /// Creates a selection, sorting and deduplicating the offsets.
    pub fn new(mut offsets: BTreeMap<i32, Vec<Offset>>) -> SelectedOffsetsByPartition {
        for offsets in offsets.values_mut() {
            offsets.sort_unstable();
            offsets.dedup();
        }
        SelectedOffsetsByPartition { offsets: Arc::new(offsets), records: None }
    }

    /// Returns the selected offsets of `partition` that fall within `range`.
    pub fn within(&self, partition: i32, range: &Range<Offset>) -> &[Offset] {
        let all = self.offsets.get(&partition).map_or(&[][..], Vec::as_slice);
        let rest = &all[all.partition_point(|offset| *offset < range.start)..];
        &rest[..rest.partition_point(|offset| *offset < range.end)]
    }
}

impl TopicScan {
    /// Returns a copy of the scan that reads only the offsets in `selection`. `before` is the time cutoff that was used
    /// to make the selection, if any.
    pub fn with_selection(&self, selection: SelectedOffsetsByPartition, before: Option<Timestamp>) -> TopicScan {
        // The selected records already match the time range and the keys. The end is kept to record that later records were
        // excluded.
        let times = TimeRange { start: None, end: before.or(self.times.end) };
        TopicScan { selection: Some(selection), times, keys: None, ..self.clone() }
    }

    /// Returns the scan's row count, ignoring its limit, if the selection alone determines that count.
    pub(super) fn selected_rows(&self) -> Option<u64> {
        if self.times.start.is_some() || self.keys.is_some() {
            return None;
        }
        let selection = self.selection.as_ref()?;
        Some(
            self.ranges
                .iter()
                .map(|range| selection.within(range.partition, &(range.start..range.end)).len() as u64)
                .sum(),
        )
    }

    /// Returns ranges that cover about `rows` selected rows from the start, middle and end of `range`. Returns `None`
    /// if the scan has no selection.
    pub(super) fn selected_samples(
        &self,
        range: PartitionOffsetRange,
        rows: usize,
    ) -> Option<Vec<PartitionOffsetRange>> {
        let offsets = self.selection.as_ref()?.within(range.partition, &(range.start..range.end));
        let third = rows / 3;
        let count = offsets.len();
        let parts = if count <= rows {
            vec![offsets]
        } else {
            [0, (count - third) / 2, count - third].map(|at| &offsets[at..at + third]).into()
        };
        let around =
            |part: &[Offset]| Some(PartitionOffsetRange { start: *part.first()?, end: part.last()? + 1, ..range });
        Some(parts.into_iter().filter_map(around).collect())
    }
}
