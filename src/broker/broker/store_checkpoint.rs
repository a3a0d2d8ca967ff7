//! Records what this broker has seen in the object store, to detect a store that is missing data: an unmounted volume,
//! a wrong URL, or an older copy. Such a store is treated as unavailable.
//!
//! A partition's state files and a table's versions have increasing numbers. The file `object-store-checkpoint` in the
//! log directory stores the highest number for each store directory, with the most recently changed directory last:
//!
//! ```text
//! MkU3OEVBNTcwNTJENDM2Qg 17 c/flights-MkU3OEVBNTcwNTJENDM2Qg/0/state      topic id, number, directory
//! ```
//! Any older copy of the store is missing the latest change, so that directory is checked before any other is used.
//!
//! Crash: the file is replaced atomically, within a second of a change. An outdated checkpoint accepts more stores, but
//! never rejects the correct store.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_common::ids::Uuid;
use strandline_log::fs::{FsyncMode, SharedFs, read_file, replace_file};
use strandline_store::Store;
use strandline_tiered::names::STORE_CHECKPOINT;
use strandline_tiered::{RemoteSegmentStore, RemoteStorageError};

use crate::metadata::ClusterMetadata;

const MAX_LEN: usize = 256 << 20;

/// The highest file numbers that this broker has seen in the object store, used to detect missing data.
#[derive(Debug)]
pub struct ObjectStoreCheckpoint {
    fs: SharedFs,
    path: PathBuf,
    files: RemoteSegmentStore,
    metadata: Arc<ClusterMetadata>,
    tracker: Mutex<RemoteDirChangeTracker>,
    /// The change count at the last save. Locked while the file is written.
    saved_change_count: Mutex<u64>,
    /// Whether the store was verified to contain the latest change, with no missing data detected since.
    is_confirmed: AtomicBool,
}

#[derive(Debug, Default)]
struct RemoteDirChangeTracker {
    directories: HashMap<String, LatestRemoteFileVersion>,
    change_count: u64,
}

/// The newest file in a store directory.
#[derive(Debug, Clone, Copy)]
struct LatestRemoteFileVersion {
    topic_id: Uuid,
    file_number: u64,
    /// The tracker's change count when the file was seen.
    seen_at_change: u64,
}

impl RemoteDirChangeTracker {
    fn record_file(&mut self, topic_id: Uuid, directory: &str, file_number: u64) {
        if self.directories.get(directory).is_none_or(|known| known.file_number < file_number) {
            self.change_count += 1;
            self.directories.insert(
                directory.to_owned(),
                LatestRemoteFileVersion { topic_id, file_number, seen_at_change: self.change_count },
            );
        }
    }
}

struct CheckpointLine<'a> {
    topic_id: Uuid,
    directory: &'a str,
    file_number: u64,
}

fn parse_line(line: &str) -> Option<CheckpointLine<'_>> {
    let (topic_id, rest) = line.split_once(' ')?;
    let (number, directory) = rest.split_once(' ')?;
    Some(CheckpointLine { topic_id: topic_id.parse().ok()?, directory, file_number: number.parse().ok()? })
}

/// Parses the number of a state file or table version. Returns `None` for other objects.
fn parse_file_number(object: &str) -> Option<u64> {
    let name = object.rsplit('/').next()?;
    name.strip_prefix('v').and_then(|name| name.strip_suffix(".metadata.json")).unwrap_or(name).parse().ok()
}

impl ObjectStoreCheckpoint {
    /// Loads the checkpoint from the log directory `root`.
    pub(crate) fn read(
        fs: SharedFs,
        root: &Path,
        store: Store,
        metadata: Arc<ClusterMetadata>,
    ) -> ObjectStoreCheckpoint {
        let path = root.join(STORE_CHECKPOINT);
        let text = read_file(fs.as_ref(), &path, MAX_LEN).unwrap_or_else(|error| {
            tracing::warn!(
                path = %path.display(),
                %error,
                "could not read what this broker has seen in the object store"
            );
            None
        });

        let mut tracker = RemoteDirChangeTracker::default();
        let text = text.unwrap_or_default();
        for line in String::from_utf8_lossy(&text).lines().filter_map(parse_line) {
            tracker.record_file(line.topic_id, line.directory, line.file_number);
        }

        let saved_change_count = Mutex::new(tracker.change_count);
        let tracker = Mutex::new(tracker);
        ObjectStoreCheckpoint {
            fs,
            path,
            files: RemoteSegmentStore::new(store),
            metadata,
            tracker,
            saved_change_count,
            is_confirmed: AtomicBool::new(false),
        }
    }

    /// Records that a topic's directory contains a file with this number.
    pub fn record_file(&self, topic_id: Uuid, directory: &str, number: u64) {
        self.tracker.lock().record_file(topic_id, directory, number);
    }

    /// Runs `read`, which returns a directory's newest file and its number. Validates that number against the
    /// checkpoint, and records it.
    ///
    /// # Errors
    /// Any error from `read`, or [`RemoteStorageError::Behind`] if the store is missing data that this broker has seen.
    pub async fn read_validated<T, E: From<RemoteStorageError>>(
        &self,
        topic_id: Uuid,
        directory: &str,
        read: impl Future<Output = Result<Option<(u64, T)>, E>>,
    ) -> Result<Option<(u64, T)>, E> {
        // Look up the known number first, because a number recorded during the read may be higher than the result.
        let known = self.tracker.lock().directories.get(directory).map(|known| known.file_number);
        let found = read.await?;

        let number = found.as_ref().map(|(number, _)| *number);
        if let Some(known) = known {
            self.compare(directory, known, number)?;
        }
        // The store may be the wrong one if this directory is empty or nothing has confirmed it yet. Any older copy
        // lacks the latest change, so check the most recently changed directory too.
        if number.is_none() || !self.is_confirmed.load(Ordering::Relaxed) {
            self.confirm_except(Some(directory)).await?;
        }

        if let Some(number) = number {
            self.record_file(topic_id, directory, number);
        }
        Ok(found)
    }

    /// Checks that the store contains the latest change that this broker has seen for any existing topic.
    ///
    /// # Errors
    /// [`RemoteStorageError::Behind`] if that change is missing, or any error from listing the store.
    pub fn confirm(&self) -> BoxFuture<'_, Result<(), RemoteStorageError>> {
        self.confirm_except(None)
    }

    /// Like [`ObjectStoreCheckpoint::confirm`], but skips the request if it would list the directory that was just
    /// `compared`.
    fn confirm_except<'a>(&'a self, compared: Option<&'a str>) -> BoxFuture<'a, Result<(), RemoteStorageError>> {
        Box::pin(async move {
            let latest = self.metadata.read(|image| {
                let seen = self.tracker.lock();
                let existing =
                    seen.directories.iter().filter(|(_, known_dir)| image.topic_by_id(known_dir.topic_id).is_some());
                existing
                    .max_by_key(|(_, known_dir)| known_dir.seen_at_change)
                    .map(|(directory, known_dir)| (directory.clone(), known_dir.file_number))
            });

            if let Some((directory, known_number)) =
                latest.filter(|(directory, _)| Some(directory.as_str()) != compared)
            {
                let objects = self.files.list(&directory).await?;
                let newest = objects.iter().filter_map(|object| parse_file_number(object)).max();
                self.compare(&directory, known_number, newest)?;
            }

            self.is_confirmed.store(true, Ordering::Relaxed);
            Ok(())
        })
    }

    fn compare(&self, directory: &str, known: u64, found: Option<u64>) -> Result<(), RemoteStorageError> {
        if found >= Some(known) {
            return Ok(());
        }
        self.is_confirmed.store(false, Ordering::Relaxed);
        Err(RemoteStorageError::Behind(format!(
            "{} is missing data that this broker has seen there, because {directory} lacks its file number \
             {known}: mount the store's volume, or correct object.store.url. If the rest is permanently lost, stop \
             the broker and remove {}",
            self.files.url(),
            self.path.display()
        )))
    }

    /// Writes the checkpoint if it has changed, omitting the directories of deleted topics. Blocks on disk I/O.
    pub(crate) fn save(&self) {
        let mut saved = self.saved_change_count.lock();
        if self.tracker.lock().change_count == *saved {
            return;
        }

        let (changes, mut directories) = self.metadata.read(|image| {
            let mut seen = self.tracker.lock();
            seen.directories.retain(|_, known| image.topic_by_id(known.topic_id).is_some());
            (seen.change_count, seen.directories.clone().into_iter().collect::<Vec<_>>())
        });
        // The file does not store change counts, so the order of its lines shows which directory changed last.
        directories.sort_unstable_by_key(|(_, known)| known.seen_at_change);
        let line = |(directory, known): &(String, LatestRemoteFileVersion)| {
            format!("{} {} {directory}\n", known.topic_id, known.file_number)
        };
        let text: String = directories.iter().map(line).collect();

        match replace_file(self.fs.as_ref(), &self.path, text.as_bytes(), FsyncMode::Synced) {
            Ok(()) => *saved = changes,
            Err(error) => tracing::warn!(path = %self.path.display(), %error, "could not write a checkpoint"),
        }
    }
}
