//! What this broker has seen in the object store, so that it notices a store that has less: a volume that is not mounted, a
//! wrong URL, or an older copy. Such a store counts as away.
//!
//! The state files of a partition and the versions of a table have numbers that only rise. The file `object-store-checkpoint`
//! in the log dir has the highest number of each folder. The folder that changed last is in the last line:
//!
//! ```text
//! MkU3OEVBNTcwNTJENDM2Qg 17 c/flights-MkU3OEVBNTcwNTJENDM2Qg/0/state      topic id, number, folder
//! ```
//! An older store lacks the latest change, whatever else it has. So that folder is checked before any other is used.
//!
//! Crash: the file is replaced as a whole, within a second of a change. With earlier numbers it accepts more stores, and
//! refuses no right one.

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

/// The checkpoint; see the module.
#[derive(Debug)]
pub struct ObjectStoreCheckpoint {
    fs: SharedFs,
    path: PathBuf,
    files: RemoteSegmentStore,
    metadata: Arc<ClusterMetadata>,
    seen: Mutex<RemoteDirChangeTracker>,
    /// The count of changes that the file has. It is locked while the file is written.
    saved: Mutex<u64>,
    /// Whether the store had the latest change, and has lacked nothing since.
    is_confirmed: AtomicBool,
}

#[derive(Debug, Default)]
struct RemoteDirChangeTracker {
    folders: HashMap<String, LatestRemoteFileVersion>,
    changes: u64,
}

/// The newest file of a folder.
#[derive(Debug, Clone, Copy)]
struct LatestRemoteFileVersion {
    topic_id: Uuid,
    number: u64,
    /// The count of changes when it was seen.
    change: u64,
}

impl RemoteDirChangeTracker {
    fn note(&mut self, topic_id: Uuid, directory: &str, number: u64) {
        if self.folders.get(directory).is_none_or(|known| known.number < number) {
            self.changes += 1;
            self.folders
                .insert(directory.to_owned(), LatestRemoteFileVersion { topic_id, number, change: self.changes });
        }
    }
}

fn parse_line(line: &str) -> Option<(Uuid, &str, u64)> {
    let (topic_id, rest) = line.split_once(' ')?;
    let (number, directory) = rest.split_once(' ')?;
    Some((topic_id.parse().ok()?, directory, number.parse().ok()?))
}

/// Returns the number of a state file, or of a table's version; `None` for other objects.
fn parse_file_number(object: &str) -> Option<u64> {
    let name = object.rsplit('/').next()?;
    name.strip_prefix('v').and_then(|name| name.strip_suffix(".metadata.json")).unwrap_or(name).parse().ok()
}

impl ObjectStoreCheckpoint {
    /// Reads the file in the log dir `root`.
    pub(crate) fn read(
        fs: SharedFs,
        root: &Path,
        store: Store,
        metadata: Arc<ClusterMetadata>,
    ) -> ObjectStoreCheckpoint {
        let (path, mut seen) = (root.join(STORE_CHECKPOINT), RemoteDirChangeTracker::default());
        let text = read_file(fs.as_ref(), &path, MAX_LEN).unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "could not read what this broker has seen in the object store");
            None
        });
        for (topic_id, directory, number) in
            String::from_utf8_lossy(&text.unwrap_or_default()).lines().filter_map(parse_line)
        {
            seen.note(topic_id, directory, number);
        }
        let (saved, seen) = (Mutex::new(seen.changes), Mutex::new(seen));
        ObjectStoreCheckpoint {
            fs,
            path,
            files: RemoteSegmentStore::new(store),
            metadata,
            seen,
            saved,
            is_confirmed: AtomicBool::new(false),
        }
    }

    /// Notes that a folder of a topic has a file with this number.
    pub fn note(&self, topic_id: Uuid, directory: &str, number: u64) {
        self.seen.lock().note(topic_id, directory, number);
    }

    /// Returns the result of `read`, which finds the newest file of a folder with its number, and notes that number.
    ///
    /// # Errors
    /// Those of `read`; [`RemoteStorageError::Behind`] if the store has less than this broker has seen.
    pub async fn checked<T, E: From<RemoteStorageError>>(
        &self,
        topic_id: Uuid,
        directory: &str,
        read: impl Future<Output = Result<Option<(u64, T)>, E>>,
    ) -> Result<Option<(u64, T)>, E> {
        // A number that is noted during the read may be higher than the result.
        let known = self.seen.lock().folders.get(directory).map(|known| known.number);
        let found = read.await?;
        let number = found.as_ref().map(|(number, _)| *number);
        known.map_or(Ok(()), |known| self.compare(directory, known, number))?;
        if number.is_none() || !self.is_confirmed.load(Ordering::Relaxed) {
            self.confirm_besides(Some(directory)).await?;
        }
        number.into_iter().for_each(|number| self.note(topic_id, directory, number));
        Ok(found)
    }

    /// Checks that the store has the latest change that this broker has seen of an existing topic.
    ///
    /// # Errors
    /// [`RemoteStorageError`]: [`RemoteStorageError::Behind`] if it lacks that change.
    pub fn confirm(&self) -> BoxFuture<'_, Result<(), RemoteStorageError>> {
        self.confirm_besides(None)
    }

    /// Like [`ObjectStoreCheckpoint::confirm`], without a request for a folder that was just compared.
    fn confirm_besides<'a>(&'a self, compared: Option<&'a str>) -> BoxFuture<'a, Result<(), RemoteStorageError>> {
        Box::pin(async move {
            let latest = self.metadata.read(|image| {
                let seen = self.seen.lock();
                let existing = seen.folders.iter().filter(|(_, known)| image.topic_by_id(known.topic_id).is_some());
                existing
                    .max_by_key(|(_, known)| known.change)
                    .map(|(directory, known)| (directory.clone(), known.number))
            });
            if let Some((directory, known)) = latest.filter(|(directory, _)| Some(directory.as_str()) != compared) {
                let objects = self.files.list(&directory).await?;
                self.compare(&directory, known, objects.iter().filter_map(|object| parse_file_number(object)).max())?;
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
            "{} is missing data that this broker has seen there, because {directory} lacks its file number {known}: mount the \
             store's volume, or correct object.store.url. If the rest is permanently lost, stop the broker and remove {}",
            self.files.url(),
            self.path.display()
        )))
    }

    /// Writes the file if a number has changed, without the folders of deleted topics. Blocks on the disk.
    pub(crate) fn save(&self) {
        let mut saved = self.saved.lock();
        if self.seen.lock().changes == *saved {
            return;
        }
        let (changes, mut directories) = self.metadata.read(|image| {
            let mut seen = self.seen.lock();
            seen.folders.retain(|_, known| image.topic_by_id(known.topic_id).is_some());
            (seen.changes, seen.folders.clone().into_iter().collect::<Vec<_>>())
        });
        directories.sort_unstable_by_key(|(_, known)| known.change);
        let line = |(directory, known): &(String, LatestRemoteFileVersion)| {
            format!("{} {} {directory}\n", known.topic_id, known.number)
        };
        let text: String = directories.iter().map(line).collect();
        match replace_file(self.fs.as_ref(), &self.path, text.as_bytes(), FsyncMode::Synced) {
            Ok(()) => *saved = changes,
            Err(error) => tracing::warn!(path = %self.path.display(), %error, "could not write a checkpoint"),
        }
    }
}
