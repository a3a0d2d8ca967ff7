//! Keeps delayed file deletions attached to the log that scheduled them.
//!
//! A path can belong to another file by the time its deletion is due. A recreated topic or a replaced replica reuses
//! the directory name, and a truncated log reuses the offsets in its file names. Deletions therefore follow the log's
//! directory when it is renamed, and a truncation completes them first.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use strandline_common::ids::Offset;

use super::error::StorageError;
use super::fs::{FileSystem, remove_if_exists};
use super::producer_snapshot;
use super::segment::{self, Segment, TXN_INDEX};

/// The state that a log shares with its [`RemovedSegments`](super::RemovedSegments).
#[derive(Debug, Clone)]
pub(super) struct PendingDeletions {
    /// The log's current directory. Locked during each deletion, so that it cannot be renamed and reused meanwhile.
    dir: Arc<Mutex<PathBuf>>,
    /// The base offsets of removed segments whose producer snapshots and transaction indexes still exist.
    base_offsets: Arc<Mutex<BTreeSet<Offset>>>,
}

impl PendingDeletions {
    pub(super) fn new(dir: &Path) -> PendingDeletions {
        PendingDeletions { dir: Arc::new(Mutex::new(dir.to_owned())), base_offsets: Arc::default() }
    }

    /// Records that the log has no segment at `base_offset` any more.
    pub(super) fn add(&self, base_offset: Offset) {
        self.base_offsets.lock().insert(base_offset);
    }

    /// Returns the directory in which files are deleted. Hold it while the directory is renamed, and then update it.
    pub(super) fn lock_dir(&self) -> MutexGuard<'_, PathBuf> {
        self.dir.lock()
    }

    /// Unlinks a removed segment, and the other files at its base offset unless a live segment uses them.
    pub(super) fn delete(&self, fs: &dyn FileSystem, segment: &Segment) -> Result<(), StorageError> {
        let dir = self.dir.lock();
        segment.set_dir(&dir);
        segment.remove().map_err(StorageError::io("removing", &segment.path()))?;
        self.delete_state_files(fs, &dir, segment.base_offset())
    }

    /// Unlinks the producer snapshots and transaction indexes of all removed segments, so that their names are free.
    pub(super) fn free_names(&self, fs: &dyn FileSystem) -> Result<(), StorageError> {
        let dir = self.dir.lock();
        let base_offsets = self.base_offsets.lock().clone();
        base_offsets.into_iter().try_for_each(|base_offset| self.delete_state_files(fs, &dir, base_offset))
    }

    fn delete_state_files(&self, fs: &dyn FileSystem, dir: &Path, base_offset: Offset) -> Result<(), StorageError> {
        if !self.base_offsets.lock().contains(&base_offset) {
            return Ok(());
        }

        let transaction_index = segment::path(dir, base_offset, TXN_INDEX);
        for path in producer_snapshot::files(dir, base_offset).into_iter().chain([transaction_index]) {
            remove_if_exists(fs, &path).map_err(StorageError::io("removing", &path))?;
        }
        self.base_offsets.lock().remove(&base_offset);
        Ok(())
    }
}
