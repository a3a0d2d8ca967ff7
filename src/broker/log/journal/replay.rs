//! Restores the journaled bytes of segments after a crash: in their files for a broker, or in memory for a reader.
//!
//! Crash: the journal is removed only after the segments have been synced, so an interrupted replay starts over.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use strandline_common::ids::Offset;

use super::{MAX_FILE_BYTES, MAX_INDIVIDUAL_SYNCS, format, list_files};
use crate::dir::is_marked_clean;
use crate::durability::key_path;
use crate::error::StorageError;
use crate::fs::patched::{FilePatch, FilePatches};
use crate::fs::{FileLock, FileSystem, OpenMode, read_file, remove_if_exists, with_suffix};
use crate::segment::{self, LOG};

/// The suffix under which a damaged journal file is kept.
pub(crate) const DAMAGED_SUFFIX: &str = ".damaged";

/// What the journal of a stopped broker adds to its segments.
#[derive(Debug, Default)]
pub(crate) struct JournalReplay {
    /// Every journaled segment, with the bytes that its file does not contain.
    pub(crate) patches: FilePatches,
    /// The damaged journal files, each with the position of the damage.
    damaged_files: Vec<(PathBuf, usize)>,
}

/// The positions and bytes of one segment's entries.
type SegmentEntries = Vec<(u64, Bytes)>;

impl JournalReplay {
    /// Reads the journal `files` of the data directory `root`. After a clean shutdown, they are older than the logs and
    /// are ignored.
    pub(crate) fn read(
        fs: &dyn FileSystem,
        root: &Path,
        files: &[(u64, PathBuf)],
    ) -> Result<JournalReplay, StorageError> {
        let mut replay = JournalReplay::default();
        if files.is_empty() || is_marked_clean(fs, root)? {
            return Ok(replay);
        }

        let mut segments: BTreeMap<(String, u64, Offset), SegmentEntries> = BTreeMap::new();
        for (file_id, path) in files {
            let bytes = read_file(fs, path, MAX_FILE_BYTES as usize).map_err(StorageError::io("reading", path))?;
            let contents = format::decode(&bytes.unwrap_or_default().into(), *file_id);
            replay.damaged_files.extend(contents.damaged_at.map(|position| (path.clone(), position)));

            for (target, bytes) in contents.entries {
                let entries = segments.entry((target.dir_name, target.key, target.base_offset)).or_default();
                entries.push((target.position.into(), bytes));
            }
        }

        for ((dir_name, key, base_offset), entries) in segments {
            let dir = root.join(dir_name);
            let path = segment::path(&dir, base_offset, LOG);
            // Without the key, the log has been truncated, compacted, replaced, or opened by other software. Without
            // the segment, retention has deleted it.
            if exists(fs, &key_path(&dir, key))? && exists(fs, &path)? {
                let patches = missing_bytes(fs, &path, entries).map_err(StorageError::io("reading", &path))?;
                replay.patches.entry(path).or_default().extend(patches);
            }
        }
        Ok(replay)
    }

    /// Returns a message for each damaged journal file.
    pub(crate) fn damage(&self) -> Vec<String> {
        let describe = |(path, position): &(PathBuf, usize)| {
            format!(
                "the journal {} is damaged at byte {position}: if the host lost power, this broker may have lost \
                 acknowledged records",
                path.display()
            )
        };
        self.damaged_files.iter().map(describe).collect()
    }
}

/// Writes the journaled bytes into their segments, syncs those, and removes the journal. `lock` is the lock of the data
/// directory `root`.
///
/// # Errors
/// File system errors. The journal is then kept.
pub fn replay_journal(fs: &dyn FileSystem, root: &Path, lock: &dyn FileLock) -> Result<(), StorageError> {
    let files = list_files(fs, root)?;
    if files.is_empty() {
        return Ok(());
    }

    let replay = JournalReplay::read(fs, root, &files)?;
    let syncs_whole_volume = replay.patches.len() > MAX_INDIVIDUAL_SYNCS;
    for (path, patches) in &replay.patches {
        let restore = || {
            let file = fs.open(path, OpenMode::Create)?;
            for patch in patches {
                file.write_at(patch.position, &mut [IoSlice::new(&patch.bytes)])?;
            }
            if syncs_whole_volume { Ok(()) } else { file.sync() }
        };
        restore().map_err(StorageError::io("restoring journaled records in", path))?;
    }
    if syncs_whole_volume {
        lock.sync_volume().map_err(|source| StorageError::SyncFailed { path: root.to_owned(), source })?;
    }

    for ((path, _), message) in replay.damaged_files.iter().zip(replay.damage()) {
        let kept = with_suffix(path, DAMAGED_SUFFIX);
        fs.rename(path, &kept).map_err(StorageError::io("renaming", path))?;
        tracing::error!("{message}. It is kept as {}: delete that file if it is not needed", kept.display());
    }
    for (_, path) in &files {
        remove_if_exists(fs, path).map_err(StorageError::io("removing", path))?;
    }
    // Recovery removes journal keys lazily, and may then rewrite the segments.
    fs.sync_dir(root).map_err(StorageError::io("syncing", root))
}

fn exists(fs: &dyn FileSystem, path: &Path) -> Result<bool, StorageError> {
    match fs.stat(path) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(false),
        stat => Ok(stat.map_err(StorageError::io("reading", path))?.is_some()),
    }
}

/// Merges a segment's adjacent entries, and returns those that differ from its file. Skipping the others lets a killed
/// broker restart on a full disk.
fn missing_bytes(fs: &dyn FileSystem, path: &Path, mut entries: SegmentEntries) -> io::Result<Vec<FilePatch>> {
    entries.sort_by_key(|(position, _)| *position);
    let mut merged: Vec<FilePatch> = Vec::new();
    for (position, bytes) in entries {
        match merged.last_mut() {
            Some(last) if last.end() == position => last.bytes.extend_from_slice(&bytes),
            _ => merged.push(FilePatch { position, bytes: bytes.to_vec() }),
        }
    }

    let file = fs.open(path, OpenMode::Read)?;
    if let Some(first) = merged.first() {
        file.evict_from(first.position);
    }

    let mut missing = Vec::new();
    for patch in merged {
        let mut stored = vec![0; patch.bytes.len()];
        let stored_len = file.read_at(patch.position, &mut stored)?;
        if stored[..stored_len] != patch.bytes {
            missing.push(patch);
        }
    }
    Ok(missing)
}
