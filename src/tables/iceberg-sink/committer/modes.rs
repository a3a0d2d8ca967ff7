//! In which `iceberg.mode` a table has read which offsets. A table keeps this in a property, so that the table of a fork or a
//! restored topic does not inherit rows that its origin has read in another mode.

use std::collections::BTreeMap;

use strandline_common::ids::Offset;
use strandline_iceberg::metadata::TableMetadata;

/// The table's property: the JSON of [`Modes`].
const MODES: &str = "strandline.modes";

/// The modes of a table, the latest one last, each with the offsets at which it began. A partition without one began at 0.
/// The mode of earlier rows is not known.
#[derive(Debug, Default)]
pub(super) struct Modes(Vec<(String, BTreeMap<i32, Offset>)>);

impl Modes {
    pub(super) fn of(table: &TableMetadata) -> Modes {
        Modes(table.properties.get(MODES).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default())
    }

    pub(super) fn store(&self, table: &mut TableMetadata) {
        // Texts, numbers and lists are always valid JSON.
        table.properties.insert(MODES.to_owned(), serde_json::to_string(&self.0).unwrap_or_default());
    }

    /// Notes that the records from these offsets on are read in `mode`.
    pub(super) fn continue_in(&mut self, mode: &str, offsets: BTreeMap<i32, Offset>) {
        if self.0.last().is_none_or(|(last, _)| last != mode) {
            self.0.push((mode.to_owned(), offsets));
        }
    }

    /// Returns the offset after the last row before `end` that was read in `mode`, or in an unknown one.
    pub(super) fn end_in(&self, mode: &str, partition: i32, mut end: Offset) -> Offset {
        for (other, starts) in self.0.iter().rev() {
            let start = starts.get(&partition).copied().unwrap_or(0);
            if other == mode && start < end {
                break;
            }
            end = end.min(start);
        }
        end
    }

    /// Returns the modes of the rows before these offsets.
    pub(super) fn before(mut self, ends: &BTreeMap<i32, Offset>) -> Modes {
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
            modes.continue_in(mode, [(0, start)].into());
        }
        assert_eq!([3, 8, 12, 25].map(|end| modes.end_in("key_value", 0, end)), [3, 5, 12, 20]);
        assert_eq!([3, 8, 20, 25].map(|end| modes.end_in("json", 0, end)), [3, 8, 10, 25]);
        assert_eq!(modes.end_in("key_value", 1, 7), 0);
    }
}
