//! The names of the column cache's files.
//!
//! ```text
//! 00000000000000065536-0006553601.index.part.deleted   first offset, number of offsets (8 digits), slot (2 digits)
//! 00000000000000000007.index.tmp.deleted               a file that is being written
//! ```
//! Apache Kafka and earlier Strandline releases take both for leftovers, which they remove when they open or delete the
//! log. Software that does not maintain the files therefore cannot leave stale ones behind.

use std::ops::Range;

use strandline_common::ids::Offset;

use crate::ownership::is_number;

pub(crate) const SUFFIX: &str = ".index.part.deleted";
/// The largest number of offsets that a name can express.
pub(super) const MAX_OFFSETS: Offset = 99_999_999;

/// Identifies one of a chunk's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChunkFileName {
    pub(super) offsets: Range<Offset>,
    pub(super) slot: u8,
}

impl ChunkFileName {
    /// Returns `None` unless `name` names a complete file.
    pub(crate) fn parse(name: &str) -> Option<ChunkFileName> {
        let (start, rest) = name.strip_suffix(SUFFIX)?.split_once('-')?;
        if start.len() != 20 || rest.len() != 10 || !is_number(start) || !is_number(rest) {
            return None;
        }

        let start: Offset = start.parse().ok()?;
        let (count, slot) = rest.split_at(8);
        let offsets = start..start.checked_add(count.parse().ok()?)?;
        (!offsets.is_empty()).then_some(ChunkFileName { offsets, slot: slot.parse().ok()? })
    }

    pub(super) fn text(&self) -> String {
        let Range { start, end } = self.offsets;
        debug_assert!(end - start <= MAX_OFFSETS && self.slot < 100, "the name has room for the numbers");
        format!("{start:020}-{:08}{:02}{SUFFIX}", end - start, self.slot)
    }
}

pub(super) fn temporary(number: u64) -> String {
    format!("{number:020}.index.tmp.deleted")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::DirEntry;
    use crate::ownership::is_log_file;

    #[test]
    fn names_belong_to_the_log_and_only_complete_files_parse() {
        let name = ChunkFileName { offsets: 7..7 + MAX_OFFSETS, slot: 15 };
        assert_eq!(ChunkFileName::parse(&name.text()), Some(name.clone()));
        assert_eq!(ChunkFileName::parse(&temporary(3)), None);

        for name in [name.text(), temporary(3)] {
            assert!(is_log_file(&DirEntry { name, is_dir: false, is_link: false }));
        }
    }
}
