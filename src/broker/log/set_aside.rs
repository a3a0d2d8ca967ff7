//! Preserves the records that recovery removes from a log, in `*.log.set-aside` files beside its segments.
//!
//! Crash: a copy is synced before the original is truncated. If recovery is repeated, it makes a second copy.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use strandline_common::ids::Offset;
use strandline_record::Batch;

use super::digest::peek_base_offset;
use super::fs::{FileSystem, OpenMode, with_suffix};

/// Returns whether the bytes after a segment's last valid batch contain a complete batch, rather than just a torn
/// write.
pub(super) fn contains_records(tail: &[u8], next_offset: Offset) -> bool {
    let plausible_offsets = next_offset..next_offset.saturating_add(i32::MAX.into());
    let starts_with_valid_batch = |bytes: &[u8]| {
        let is_plausible = peek_base_offset(bytes).is_some_and(|offset| plausible_offsets.contains(&offset));
        is_plausible && Batch::parse(bytes).is_ok_and(|batch| batch.verify_crc().is_ok())
    };

    // A complete batch counts even with a bad CRC, because most of its records are probably intact.
    Batch::parse(tail).is_ok() || (1..tail.len()).any(|position| starts_with_valid_batch(&tail[position..]))
}

/// Writes the tail of the segment at `segment_path` to a new file, and returns that file's path.
pub(super) fn copy_tail(fs: &dyn FileSystem, segment_path: &Path, tail: &[u8]) -> io::Result<PathBuf> {
    let path = unused_path(fs, segment_path)?;
    let temporary = with_suffix(&path, ".tmp");
    let file = fs.open(&temporary, OpenMode::Fresh)?;
    file.write_at(0, &mut [IoSlice::new(tail)])?;
    file.sync()?;
    drop(file);

    fs.rename(&temporary, &path)?;
    fs.sync_dir(path.parent().unwrap_or(Path::new(".")))?;
    Ok(path)
}

/// Sets a whole segment aside by renaming it, and returns its new path.
pub(super) fn move_segment(fs: &dyn FileSystem, segment_path: &Path) -> io::Result<PathBuf> {
    let path = unused_path(fs, segment_path)?;
    fs.rename(segment_path, &path)?;
    Ok(path)
}

fn unused_path(fs: &dyn FileSystem, segment_path: &Path) -> io::Result<PathBuf> {
    let mut path = with_suffix(segment_path, ".set-aside");
    let mut number = 1;
    while fs.stat(&path)?.is_some() {
        number += 1;
        path = with_suffix(segment_path, &format!(".{number}.set-aside"));
    }
    Ok(path)
}
