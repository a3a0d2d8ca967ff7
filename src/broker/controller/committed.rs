//! The `committed-offset` file: a lower bound on the committed metadata offset, used to tell corruption from a torn
//! write.
//!
//! ```text
//! 00000000000000001234 0000000003 00000000000000000987 5c1f03aa     end offset, term and index of the last entry, CRC
//! ```
//! Earlier releases write the numbers without padding and without the CRC.
//!
//! Crash: the file is never synced. It only covers synced entries, so every version of it is a valid bound. A torn file
//! is ignored.

use std::io::{self, IoSlice};
use std::path::Path;

use strandline_common::checksum::crc32c;
use strandline_common::ids::Offset;
use strandline_log::fs::{FileSystem, FsyncMode, OpenMode, read_file, replace_file};

use super::types::{LogId, log_id};

pub(super) const FILE: &str = "committed-offset";

/// The position up to which the log is known to be committed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RaftCommitPosition {
    pub(super) end_offset: Offset,
    /// The entry before `end_offset`, if it is known.
    pub(super) last_log_id: Option<LogId>,
}

impl RaftCommitPosition {
    /// Reads the file in `dir`. If it is missing or invalid, nothing is assumed to be committed.
    pub(super) fn read(fs: &dyn FileSystem, dir: &Path) -> RaftCommitPosition {
        let bytes = read_file(fs, &dir.join(FILE), 128).ok().flatten().unwrap_or_default();
        RaftCommitPosition::decode(&String::from_utf8_lossy(&bytes)).unwrap_or_default()
    }

    /// Writes the file. Overwriting `in_place` is cheaper, but is only allowed once this process has created the file.
    pub(super) fn write(self, fs: &dyn FileSystem, dir: &Path, in_place: bool) -> io::Result<()> {
        let path = dir.join(FILE);
        let text = self.encode();
        if in_place {
            return fs.open(&path, OpenMode::Create)?.write_at(0, &mut [IoSlice::new(text.as_bytes())]);
        }
        replace_file(fs, &path, text.as_bytes(), FsyncMode::Lazy)
    }

    fn encode(self) -> String {
        let last = self.last_log_id.unwrap_or_default();
        with_crc(&format!("{:020} {:010} {:020}", self.end_offset, last.leader_id.term, last.index))
    }

    fn decode(text: &str) -> Option<RaftCommitPosition> {
        let has_crc = text.starts_with('0') || text.split_whitespace().count() > 3;
        let text = if has_crc { without_crc(text)? } else { text };

        let mut words = text.split_whitespace();
        let end_offset = words.next()?.parse().ok()?;
        let mut last = || Some(log_id(words.next()?.parse().ok()?, words.next()?.parse().ok()?));
        Some(RaftCommitPosition { end_offset, last_log_id: last() })
    }
}

/// Appends the CRC of `text` as its last word.
pub(super) fn with_crc(text: &str) -> String {
    format!("{text} {:08x}", crc32c(text.as_bytes()))
}

/// Verifies and strips the CRC added by [`with_crc`]. Returns `None` on a mismatch.
pub(super) fn without_crc(text: &str) -> Option<&str> {
    let (content, _) = text.rsplit_once(' ')?;
    (with_crc(content) == text).then_some(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_overwrite_is_ignored() {
        let old = RaftCommitPosition { end_offset: 199, last_log_id: Some(log_id(3, 99)) };
        let new = RaftCommitPosition { end_offset: 200, last_log_id: Some(log_id(3, 100)) };

        for old_text in [old.encode(), "199 3 99".to_owned()] {
            assert_eq!(RaftCommitPosition::decode(&old_text), Some(old));
            for written in 1..new.encode().len() {
                let torn = [&new.encode()[..written], old_text.get(written..).unwrap_or_default()].concat();
                assert!([None, Some(old), Some(new)].contains(&RaftCommitPosition::decode(&torn)), "{torn}");
            }
        }
    }
}
