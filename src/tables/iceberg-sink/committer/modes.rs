//! Tracks which `iceberg.mode` was used for which offsets. The history is stored in a table property, so that a forked
//! or restored topic does not inherit rows that its origin read in a different mode.

use std::collections::BTreeMap;

use strandline_common::ids::Offset;
use strandline_iceberg::metadata::TableMetadata;

/// The table property that stores [`Modes`] as JSON.
const MODES: &str = "strandline.modes";

/// A table's mode history, oldest first, with the offsets at which each mode took effect. A missing partition means
/// offset 0. The mode of rows before the first entry is unknown.
#[derive(Debug, Default)]
pub(super) struct Modes(Vec<(String, BTreeMap<i32, Offset>)>);

impl Modes {
    pub(super) fn load(table: &TableMetadata) -> Modes {
        Modes(table.properties.get(MODES).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default())
    }

    pub(super) fn store(&self, table: &mut TableMetadata) {
        // Serializing strings, numbers and lists cannot fail.
        table.properties.insert(MODES.to_owned(), serde_json::to_string(&self.0).unwrap_or_default());
    }

    /// Records that `mode` applies starting at `offsets`.
    pub(super) fn start_mode_at(&mut self, mode: &str, offsets: BTreeMap<i32, Offset>) {
        if self.0.last().is_none_or(|(last, _)| last != mode) {
            self.0.push((mode.to_owned(), offsets));
        }
    }

    /// Returns the offset after the last row before `end` that was read in `mode` or in an unknown mode.
    pub(super) fn end_offset_in_mode(&self, mode: &str, partition: i32, mut end: Offset) -> Offset {
        for (other, starts) in self.0.iter().rev() {
            let start = starts.get(&partition).copied().unwrap_or(0);
            if other == mode && start < end {
                break;
            }
            end = end.min(start);
        }
        end
    }

    /// Truncates the history to the rows before `ends`.
    pub(super) fn truncated_to(mut self, ends: &BTreeMap<i32, Offset>) -> Modes {
        for (index, start) in self.0.iter_mut().flat_map(|(_, starts)| starts) {
            *start = ends.get(index).map_or(0, |end| *end.min(start));
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_in_excludes_only_trailing_rows_in_other_modes() {
        let mut modes = Modes::default();
        for (mode, start) in [("json", 5), ("key_value", 10), ("key_value", 15), ("json", 20)] {
            modes.start_mode_at(mode, [(0, start)].into());
        }
        assert_eq!([3, 8, 12, 25].map(|end| modes.end_offset_in_mode("key_value", 0, end)), [3, 5, 12, 20]);
        assert_eq!([3, 8, 20, 25].map(|end| modes.end_offset_in_mode("json", 0, end)), [3, 8, 10, 25]);
        assert_eq!(modes.end_offset_in_mode("key_value", 1, 7), 0);
    }
}
