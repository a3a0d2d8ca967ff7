//! The files of one cluster in a store: state files, segments, and the topics that have any.
//!
//! All names are relative to the store's folder. A request that fails is repeated by the store's client. A write whose
//! answer was lost counts as failed here; the caller reads the state again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload};
use strandline_common::buffer::BufferPool;
use strandline_common::ids::Uuid;
use strandline_log::ownership::is_system_entry;
use strandline_store::{self as store, Store, TABLES};

use super::incarnations::VersionedRemoteLogState;
use super::names::{self, RemotePartitionDir};
use super::object::{CorruptSegment, SegmentFooter, SegmentUploadPayload};
use super::state::{RemoteLogState, RemoteSegment};

/// How many bytes of a segment are uploaded at once. Stores allow 10,000 parts of at least 5 MiB.
const PART_BYTES: usize = 16 << 20;
/// How many bytes of unused buffers are kept: enough for the requests that one reader has in flight.
const BUFFER_POOL_BYTES: usize = 32 << 20;
/// The longest name of a folder on a disk. A topic's folder with a longer name is two, of which the first ends in [`MORE`].
const MAX_NAME_LEN: usize = 255;
/// Neither a topic's name nor its id has this letter.
pub(super) const MORE: char = '+';
/// How many old state files are kept. A late leader then finds its number taken.
const KEPT_STATES: u64 = 8;

/// Why the store could not be used.
#[derive(Debug, thiserror::Error)]
pub enum RemoteStorageError {
    /// A request failed.
    #[error("{0}")]
    Request(#[from] Error),
    /// The disk that caches the store failed.
    #[error("the cache of the object store: {0}")]
    Disk(#[from] std::io::Error),
    /// A request that others waited for too failed.
    #[error("{0}")]
    Shared(Arc<RemoteStorageError>),
    /// An object has other bytes than were written.
    #[error("{0}")]
    Damaged(#[from] CorruptSegment),
    /// A batch has a wrong CRC or offset.
    #[error("{object} is damaged at offset {offset}: {reason}")]
    CorruptBatch {
        /// The segment's object.
        object: String,
        /// The offset that was requested.
        offset: i64,
        /// What is wrong.
        reason: String,
    },
    /// The store lacks what it had: it is another store, or an older copy.
    #[error("{0}")]
    Behind(String),
}

impl RemoteStorageError {
    /// Returns whether the object does not exist.
    pub fn is_missing(&self) -> bool {
        match self {
            RemoteStorageError::Request(error) => matches!(error, Error::NotFound { .. }),
            RemoteStorageError::Shared(error) => error.is_missing(),
            RemoteStorageError::Disk(_)
            | RemoteStorageError::Damaged(_)
            | RemoteStorageError::CorruptBatch { .. }
            | RemoteStorageError::Behind(_) => false,
        }
    }
}

/// Accesses the files of remote segments in a store. Clones share it.
#[derive(Debug, Clone)]
pub struct RemoteSegmentStore {
    store: Store,
    part: usize,
    buffers: BufferPool,
}

impl RemoteSegmentStore {
    /// Creates the access to a store.
    pub fn new(store: Store) -> RemoteSegmentStore {
        RemoteSegmentStore { store, part: PART_BYTES, buffers: BufferPool::new(BUFFER_POOL_BYTES) }
    }

    /// Returns the same access with buffers of its own, of which it keeps this many unused bytes.
    pub fn with_buffers(&self, kept: usize) -> RemoteSegmentStore {
        RemoteSegmentStore { buffers: BufferPool::new(kept), ..self.clone() }
    }

    /// Returns the same access with parts of this size, so that small segments have several.
    #[cfg(any(test, feature = "test-util"))]
    pub fn in_parts_of(self, part: usize) -> RemoteSegmentStore {
        RemoteSegmentStore { part, ..self }
    }

    /// Returns the URL of the store.
    pub fn url(&self) -> String {
        self.store.url.clone()
    }

    /// Returns whether the store is a folder.
    pub fn is_folder(&self) -> bool {
        self.store.is_folder()
    }

    /// Returns the store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    fn root(&self) -> Path {
        self.store.root.clone()
    }

    fn objects(&self) -> Arc<dyn ObjectStore> {
        self.store.objects()
    }

    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.root(), |path, part| {
            match part.split_at_checked(MAX_NAME_LEN - 1).filter(|_| part.len() > MAX_NAME_LEN && self.is_folder()) {
                Some((first, rest)) => path.join(format!("{first}{MORE}")).join(rest),
                None => path.join(part),
            }
        })
    }

    fn name(&self, path: &Path) -> String {
        let parts = path.parts().skip(self.root().parts().count());
        let mut name = String::new();
        let mut is_split = true;
        for part in parts {
            name.push_str(if is_split { "" } else { "/" });
            is_split = self.is_first_half(part.as_ref());
            name.push_str(if is_split { part.as_ref().trim_end_matches(MORE) } else { part.as_ref() });
        }
        name
    }

    /// Returns whether a folder has only the first half of a long name.
    fn is_first_half(&self, dir_name: &str) -> bool {
        self.is_folder() && dir_name.len() == MAX_NAME_LEN && dir_name.ends_with(MORE)
    }

    /// Removes what is left of a folder without objects, if the store is on a disk.
    pub(super) async fn remove_empty_folders(&self, prefix: &str) {
        self.store.remove_empty_folders(&self.path(prefix)).await;
    }

    /// Returns the names of all objects in a folder, in order.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<String>, RemoteStorageError>> {
        Box::pin(async move {
            let path = self.path(prefix);
            let found = self.objects().list(Some(&path)).map_ok(|meta| self.name(&meta.location));
            let mut names: Vec<String> = match found.try_collect().await {
                // A folder on a disk may lose a file while it is listed.
                Err(Error::NotFound { .. }) => {
                    self.objects().list(Some(&path)).map_ok(|meta| self.name(&meta.location)).try_collect().await?
                }
                found => found?,
            };
            names.sort_unstable();
            Ok(names)
        })
    }

    /// Returns the folders in a folder.
    async fn list_dirs(&self, prefix: Option<&str>) -> Result<Vec<String>, RemoteStorageError> {
        let path = prefix.map_or_else(|| self.root(), |prefix| self.path(prefix));
        let found = self.objects().list_with_delimiter(Some(&path)).await?;
        let mut names = Vec::new();
        for path in found.common_prefixes {
            if path.filename().is_some_and(|name| self.is_first_half(name)) {
                let inside = self.objects().list_with_delimiter(Some(&path)).await?;
                names.extend(inside.common_prefixes.iter().map(|path| self.name(path)));
            } else {
                names.push(self.name(&path));
            }
        }
        Ok(names)
    }

    async fn state_numbers(&self, partition: &RemotePartitionDir) -> Result<Vec<u64>, RemoteStorageError> {
        let names = self.list(&partition.states()).await?;
        let states = names.iter().filter(|name| names::is_state(name));
        Ok(states.filter_map(|name| name.rsplit('/').next()?.parse().ok()).collect())
    }

    /// Returns the newest state of a partition with its number; `None` if there is none.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub fn newest_state<'a>(
        &'a self,
        partition: &'a RemotePartitionDir,
    ) -> BoxFuture<'a, Result<Option<(u64, RemoteLogState)>, RemoteStorageError>> {
        Box::pin(async move {
            loop {
                let Some(number) = self.state_numbers(partition).await?.into_iter().max() else { return Ok(None) };
                let name = partition.state(number);
                let bytes = match self.objects().get(&self.path(&name)).await {
                    // It was replaced by a newer one in the meantime.
                    Err(Error::NotFound { .. }) => continue,
                    found => found?.bytes().await?,
                };
                let state = RemoteLogState::decode(&bytes).map_err(|text| CorruptSegment(format!("{name}: {text}")))?;
                return Ok(Some((number, state)));
            }
        })
    }

    /// Creates a state file. Returns whether it did, and the file follows the one that had the highest number.
    ///
    /// # Errors
    /// [`RemoteStorageError`]. The file may exist.
    pub fn create_state<'a>(
        &'a self,
        partition: &'a RemotePartitionDir,
        number: u64,
        state: &'a RemoteLogState,
    ) -> BoxFuture<'a, Result<bool, RemoteStorageError>> {
        Box::pin(async move {
            let options = PutOptions { mode: PutMode::Create, ..PutOptions::default() };
            let payload = PutPayload::from(state.encode());
            match self.objects().put_opts(&self.path(&partition.state(number)), payload, options).await {
                Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => return Ok(false),
                created => created?,
            };
            // A later leader may have written this number, and deleted the file since.
            let numbers = self.state_numbers(partition).await?;
            if numbers.iter().max() != Some(&number) {
                return Ok(false);
            }
            if number > 1 && !numbers.contains(&(number - 1)) {
                // The volume of the store is gone, or the topic was deleted.
                return self.delete(vec![partition.state(number)]).await.map(|()| false);
            }
            let old = numbers.into_iter().filter(|old| old + KEPT_STATES <= number);
            // What remains is deleted after the next write.
            let _ = self.delete(old.map(|old| partition.state(old)).collect()).await;
            Ok(true)
        })
    }

    /// Deletes objects. Succeeds if they do not exist.
    ///
    /// # Errors
    /// [`RemoteStorageError`]. Some may remain.
    pub fn delete(&self, names: Vec<String>) -> BoxFuture<'_, Result<(), RemoteStorageError>> {
        Box::pin(async move {
            let paths: Vec<Path> = names.iter().map(|name| self.path(name)).collect();
            let mut deleted = self.objects().delete_stream(futures_util::stream::iter(paths).map(Ok).boxed());
            while let Some(result) = deleted.next().await {
                match result {
                    Ok(_) | Err(Error::NotFound { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(())
        })
    }

    /// Uploads a segment in parts. `pace` is called before each part with its size.
    ///
    /// # Errors
    /// [`RemoteStorageError`]. The parts are removed, but the object may exist.
    pub async fn upload<F: Future<Output = ()>>(
        &self,
        object: &SegmentUploadPayload,
        pace: impl Fn(usize) -> F,
    ) -> Result<(), RemoteStorageError> {
        let parts = parts([object.batches.clone(), object.tail.clone()], self.part);
        Ok(self.store.upload(&self.path(&object.segment.object), parts, pace).await?)
    }

    /// Reads a segment back, and compares it with what was uploaded.
    ///
    /// # Errors
    /// [`RemoteStorageError`]: [`RemoteStorageError::Damaged`] if they differ.
    pub fn compare<'a>(&'a self, object: &'a SegmentUploadPayload) -> BoxFuture<'a, Result<(), RemoteStorageError>> {
        Box::pin(async move { self.check(&object.segment).await })
    }

    /// Reads a segment, and compares it with the checksum in its footer.
    ///
    /// # Errors
    /// [`RemoteStorageError`]: [`RemoteStorageError::Damaged`] if they differ.
    pub fn check<'a>(&'a self, segment: &'a RemoteSegment) -> BoxFuture<'a, Result<(), RemoteStorageError>> {
        Box::pin(async move {
            let crc = self.store.checksum(&self.path(&segment.object), segment.bytes, &self.buffers).await?;
            let tail = self.tail(segment).await?;
            match tail.crc == crc && self.size(&segment.object).await? == segment.bytes + segment.tail {
                true => Ok(()),
                false => {
                    Err(CorruptSegment(format!("{} differs from the segment that was uploaded", segment.object)).into())
                }
            }
        })
    }

    async fn size(&self, object: &str) -> Result<u64, RemoteStorageError> {
        Ok(self.objects().head(&self.path(object)).await?.size)
    }

    /// Reads bytes of an object.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub fn read<'a>(&'a self, object: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, RemoteStorageError>> {
        Box::pin(async move {
            let expected = range.end - range.start;
            let bytes = store::read(&*self.objects(), &self.path(object), range, &self.buffers).await?;
            match bytes.len() as u64 == expected {
                true => Ok(bytes),
                false => {
                    Err(CorruptSegment(format!("{object} has {} bytes: it must have {expected}", bytes.len())).into())
                }
            }
        })
    }

    /// Reads the part of a segment's object after the batches.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub fn tail<'a>(&'a self, segment: &'a RemoteSegment) -> BoxFuture<'a, Result<SegmentFooter, RemoteStorageError>> {
        Box::pin(async move {
            let bytes = self.read(&segment.object, segment.bytes..segment.bytes + segment.tail).await?;
            Ok(SegmentFooter::parse(segment, &bytes)?)
        })
    }

    /// Returns the ids of the clusters that have segments in the store.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub async fn clusters(&self) -> Result<Vec<String>, RemoteStorageError> {
        let mut dirs = self.list_dirs(None).await?;
        dirs.retain(|dir| dir != TABLES && !is_system_entry(dir));
        Ok(dirs)
    }

    /// Returns the topics of a cluster with their ids.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub async fn topics(&self, cluster_id: &str) -> Result<Vec<(String, Uuid)>, RemoteStorageError> {
        let dirs = self.list_dirs(Some(cluster_id)).await?;
        let known = dirs.iter().filter_map(|dir| names::topic_of(dir.strip_prefix(cluster_id)?.strip_prefix('/')?));
        Ok(known.map(|(topic, id)| (topic.to_owned(), id)).collect())
    }

    /// Returns the partitions that have a folder in the topic of `topic_dir`.
    pub(super) async fn partition_indexes(
        &self,
        topic_dir: &RemotePartitionDir,
    ) -> Result<Vec<i32>, RemoteStorageError> {
        let dirs = self.list_dirs(Some(&topic_dir.topic_folder())).await?;
        Ok(dirs.iter().filter_map(|dir| dir.rsplit('/').next()?.parse().ok()).collect())
    }

    /// Returns the newest state of one partition in the topic of `topic_dir`; `None` if none has a state.
    pub(super) async fn any_state(
        &self,
        topic_dir: &RemotePartitionDir,
    ) -> Result<Option<RemoteLogState>, RemoteStorageError> {
        for partition in self.partition_indexes(topic_dir).await? {
            if let Some((_, state)) = self.newest_state(&RemotePartitionDir { partition, ..topic_dir.clone() }).await? {
                return Ok(Some(state));
            }
        }
        Ok(None)
    }

    /// Returns the newest state of each partition in the topic of `topic_dir`.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub async fn partitions(
        &self,
        topic_dir: &RemotePartitionDir,
    ) -> Result<BTreeMap<i32, VersionedRemoteLogState>, RemoteStorageError> {
        let indexes = self.partition_indexes(topic_dir).await?.into_iter();
        let names: Vec<_> = indexes.map(|partition| RemotePartitionDir { partition, ..topic_dir.clone() }).collect();
        // A closure that borrows its argument would make the future useless for other threads.
        let mut reading = FuturesUnordered::new();
        for name in names {
            let files = self.clone();
            reading.push(async move { (name.partition, files.newest_state(&name).await) });
        }
        let mut states = BTreeMap::new();
        while let Some((index, state)) = reading.next().await {
            states.extend(state?.map(|state| (index, state)));
        }
        Ok(states)
    }
}

/// Splits an object into parts of `size` bytes, and a last one that is not larger. Cloudflare's R2 requires that.
fn parts(pieces: [Bytes; 2], size: usize) -> Vec<PutPayload> {
    let (mut parts, mut part, mut free) = (Vec::new(), Vec::new(), size);
    for mut piece in pieces {
        while !piece.is_empty() {
            if free == 0 {
                parts.push(PutPayload::from_iter(std::mem::take(&mut part)));
                free = size;
            }
            let taken = piece.split_to(free.min(piece.len()));
            free -= taken.len();
            part.push(taken);
        }
    }
    parts.push(PutPayload::from_iter(part));
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_have_equal_size_except_the_last() {
        for (batches, tail) in [(0, 3), (7, 3), (9, 3), (20, 3), (19, 25)] {
            let whole: Bytes = (0..batches + tail).collect::<Vec<u8>>().into();
            let parts = parts([whole.slice(..batches as usize), whole.slice(batches as usize..)], 10);
            let parts: Vec<Bytes> = parts.into_iter().map(Bytes::from).collect();
            assert_eq!(parts, whole.chunks(10).collect::<Vec<_>>());
        }
    }
}
