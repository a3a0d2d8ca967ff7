//! Restores the journaled bytes of segments after a crash: in their files for a broker, or in memory for a reader.
//!
//! | an entry's journal key | the entry |
//! |---|---|
//! | is revoked | is skipped |
//! | has its file (`durability.rs`) | is replayed |
//! | has lost its file | is replayed, unless other software has since written different records to the log |
//!
//! Crash: the journal is removed only after the segments have been synced, so an interrupted replay starts over.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use strandline_common::ids::Offset;
use strandline_record::{Batch, LOG_OVERHEAD, batches};

use super::{MAX_FILE_BYTES, MAX_INDIVIDUAL_SYNCS, format, list_files};
use crate::dir::is_marked_clean;
use crate::durability::key_path;
use crate::error::StorageError;
use crate::fs::patched::{FilePatch, FilePatches};
use crate::fs::{File, FileLock, FileSystem, OpenMode, read_file, remove_if_exists, with_suffix};
use crate::ownership::segment_base;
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
    /// The segments that lack journaled records, but have been changed by other software.
    superseded_segments: Vec<PathBuf>,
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
        let mut revoked_keys = BTreeSet::new();
        let mut records_revocations = false;
        for (file_id, path) in files {
            let bytes = read_file(fs, path, MAX_FILE_BYTES as usize).map_err(StorageError::io("reading", path))?;
            let contents = format::decode(&bytes.unwrap_or_default().into(), *file_id);
            replay.damaged_files.extend(contents.damaged_at.map(|position| (path.clone(), position)));
            revoked_keys.extend(contents.revoked_keys);
            records_revocations |= contents.records_revocations;

            for (target, bytes) in contents.entries {
                let entries = segments.entry((target.dir_name, target.key, target.base_offset)).or_default();
                entries.push((target.position.into(), bytes));
            }
        }

        for ((dir_name, key, base_offset), entries) in segments {
            let dir = root.join(dir_name);
            let path = segment::path(&dir, base_offset, LOG);
            let has_key_file = exists(fs, &key_path(&dir, key))?;
            let is_revoked = revoked_keys.contains(&key) || !records_revocations && !has_key_file;
            // Without the segment, retention or the topic's deletion has removed the records.
            if is_revoked || !exists(fs, &path)? {
                continue;
            }

            let patches = missing_bytes(fs, &path, entries).map_err(StorageError::io("reading", &path))?;
            if !has_key_file
                && is_superseded(fs, &dir, base_offset, &patches).map_err(StorageError::io("reading", &path))?
            {
                replay.superseded_segments.push(path);
            } else {
                replay.patches.entry(path).or_default().extend(patches);
            }
        }
        Ok(replay)
    }

    /// Returns a message for each damaged journal file, and for each segment that cannot be restored.
    pub(crate) fn damage(&self) -> Vec<String> {
        let describe_file = |(path, position): &(PathBuf, usize)| {
            format!(
                "the journal {} is damaged at byte {position}: if the host lost power, this broker may have lost \
                 acknowledged records",
                path.display()
            )
        };
        let describe_segment = |path: &PathBuf| {
            format!(
                "the journal contains acknowledged records that {} lacks, but they cannot be restored, because other \
                 software has changed that log since the crash",
                path.display()
            )
        };
        self.damaged_files
            .iter()
            .map(describe_file)
            .chain(self.superseded_segments.iter().map(describe_segment))
            .collect()
    }

    /// Returns whether the journal file `path` may hold the only copy of records that are not replayed.
    fn must_keep(&self, path: &Path) -> bool {
        !self.superseded_segments.is_empty() || self.damaged_files.iter().any(|(damaged, _)| damaged == path)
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

    for message in replay.damage() {
        tracing::error!(
            "{message}. The journal is kept with the suffix {DAMAGED_SUFFIX}: delete it if it is not needed"
        );
    }
    for (_, path) in &files {
        if replay.must_keep(path) {
            fs.rename(path, &with_suffix(path, DAMAGED_SUFFIX)).map_err(StorageError::io("renaming", path))?;
        } else {
            remove_if_exists(fs, path).map_err(StorageError::io("removing", path))?;
        }
        // A file must not outlive the revocations in the next one, or the segments that recovery may rewrite.
        fs.sync_dir(root).map_err(StorageError::io("syncing", root))?;
    }
    Ok(())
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

/// Returns whether a segment's log has changed in a way that a power loss cannot explain, so that `patches` would
/// overwrite newer records or leave a gap.
fn is_superseded(fs: &dyn FileSystem, dir: &Path, base_offset: Offset, patches: &[FilePatch]) -> io::Result<bool> {
    let Some(first_patch) = patches.first() else { return Ok(false) };
    let file = fs.open(&segment::path(dir, base_offset, LOG), OpenMode::Read)?;
    let file_len = file.len()?;
    // The bytes before an entry were synced, unless they are in the journal too.
    if first_patch.position > file_len {
        return Ok(true);
    }

    let entries = fs.list(dir)?;
    let base_offsets = entries.iter().filter_map(|entry| segment_base(&entry.name));
    let next_base_offset = base_offsets.filter(|other| *other > base_offset).min().unwrap_or(Offset::MAX);

    for patch in patches {
        let mut position = patch.position;
        for batch in batches(&patch.bytes).map_while(Result::ok) {
            let stored_crc = intact_batch_crc(file.as_ref(), position, file_len)?;
            if batch.next_offset() > next_base_offset || stored_crc.is_some_and(|crc| crc != batch.crc()) {
                return Ok(true);
            }
            position += batch.size_in_bytes() as u64;
        }
    }
    Ok(false)
}

/// Returns the CRC of the batch at `position`, or `None` if no intact batch starts there.
fn intact_batch_crc(file: &dyn File, position: u64, file_len: u64) -> io::Result<Option<u32>> {
    let mut prefix = [0; LOG_OVERHEAD];
    file.read_at(position, &mut prefix)?;
    let [.., a, b, c, d] = prefix;
    let len = LOG_OVERHEAD as u64 + u64::from(u32::from_be_bytes([a, b, c, d]));
    if position + len > file_len {
        return Ok(None);
    }

    let mut bytes = vec![0; len as usize];
    file.read_at(position, &mut bytes)?;
    Ok(Batch::parse(&bytes).ok().filter(|batch| batch.verify_crc().is_ok()).map(|batch| batch.crc()))
}
