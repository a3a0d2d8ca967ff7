//! Object store access for tiered storage: reading and writing state files and segments, and listing topics.
//!
//! All names are relative to the store's root. The store's client retries failed requests. A write whose response was
//! lost is reported as failed, and the caller then reloads the state.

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

/// The part size for multipart uploads. Object stores allow up to 10,000 parts of at least 5 MiB each.
const PART_BYTES: usize = 16 << 20;
/// The maximum total size of idle pooled buffers, which covers one reader's in-flight requests.
const BUFFER_POOL_BYTES: usize = 32 << 20;
/// The maximum length of a local directory name. A longer name is split into two nested directories, and the first ends
/// in [`SPLIT_MARKER`].
const MAX_NAME_LEN: usize = 255;
/// Marks the first half of a split directory name. This character never occurs in a topic name or id.
pub(super) const SPLIT_MARKER: char = '+';
/// The number of state files to retain, so that a stale leader finds its next state number already taken.
const KEPT_STATES: u64 = 8;

/// An error from tiered storage.
#[derive(Debug, thiserror::Error)]
pub enum RemoteStorageError {
    /// A request failed.
    #[error("{0}")]
    Request(#[from] Error),
    /// The local disk cache failed.
    #[error("the cache of the object store: {0}")]
    Disk(#[from] std::io::Error),
    /// The failure of a request that was shared by several callers.
    #[error("{0}")]
    Shared(Arc<RemoteStorageError>),
    /// An object's contents differ from what was written.
    #[error("{0}")]
    Damaged(#[from] CorruptSegment),
    /// A batch has an invalid CRC or offset.
    #[error("{object} is damaged at offset {offset}: {reason}")]
    CorruptBatch {
        /// The name of the segment's object.
        object: String,
        /// The offset that was requested.
        offset: i64,
        /// A description of the corruption.
        reason: String,
    },
    /// The store is missing data that it previously contained, so it must be a different store or an older copy.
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

/// A client for the remote segments in an object store. Clones share the underlying store.
#[derive(Debug, Clone)]
pub struct RemoteSegmentStore {
    store: Store,
    part_bytes: usize,
    buffers: BufferPool,
}

impl RemoteSegmentStore {
    /// Creates a client for `store`.
    pub fn new(store: Store) -> RemoteSegmentStore {
        RemoteSegmentStore { store, part_bytes: PART_BYTES, buffers: BufferPool::new(BUFFER_POOL_BYTES) }
    }

    /// Returns a clone with its own buffer pool, which retains up to `kept` idle bytes.
    pub fn with_buffers(&self, kept: usize) -> RemoteSegmentStore {
        RemoteSegmentStore { buffers: BufferPool::new(kept), ..self.clone() }
    }

    /// Sets the upload part size, so that tests can split small segments into several parts.
    #[cfg(any(test, feature = "test-util"))]
    pub fn in_parts_of(self, part_bytes: usize) -> RemoteSegmentStore {
        RemoteSegmentStore { part_bytes, ..self }
    }

    /// Returns the URL of the store.
    pub fn url(&self) -> String {
        self.store.url.clone()
    }

    /// Returns whether the store is a local directory.
    pub fn is_local_dir(&self) -> bool {
        self.store.is_local_dir()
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
        let mut path = self.root();
        for part in name.split('/') {
            let is_too_long = part.len() > MAX_NAME_LEN && self.is_local_dir();
            path = match part.split_at_checked(MAX_NAME_LEN - 1) {
                Some((first, second)) if is_too_long => path.join(format!("{first}{SPLIT_MARKER}")).join(second),
                _ => path.join(part),
            };
        }
        path
    }

    /// Converts a path in the store to an object name relative to the root, rejoining any component that was split into
    /// two directories at `SPLIT_MARKER`.
    fn name(&self, path: &Path) -> String {
        let parts = path.parts().skip(self.root().parts().count());
        let mut name = String::new();
        let mut needs_separator = false;
        for part in parts {
            if needs_separator {
                name.push('/');
            }

            let is_split = self.is_first_half(part.as_ref());
            name.push_str(if is_split { part.as_ref().trim_end_matches(SPLIT_MARKER) } else { part.as_ref() });
            needs_separator = !is_split;
        }
        name
    }

    /// Returns whether a directory name is the first half of a split name.
    fn is_first_half(&self, dir_name: &str) -> bool {
        self.is_local_dir() && dir_name.len() == MAX_NAME_LEN && dir_name.ends_with(SPLIT_MARKER)
    }

    /// Removes the empty directories under a prefix, if the store is a local directory.
    pub(super) async fn remove_empty_dirs(&self, prefix: &str) {
        self.store.remove_empty_dirs(&self.path(prefix)).await;
    }

    /// Returns the sorted names of all objects under a prefix.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<String>, RemoteStorageError>> {
        Box::pin(async move {
            let path = self.path(prefix);
            let found = self.objects().list(Some(&path)).map_ok(|meta| self.name(&meta.location));
            let mut names: Vec<String> = match found.try_collect().await {
                // Listing a local directory fails if a file is deleted concurrently, so retry once.
                Err(Error::NotFound { .. }) => {
                    self.objects().list(Some(&path)).map_ok(|meta| self.name(&meta.location)).try_collect().await?
                }
                found => found?,
            };

            names.sort_unstable();
            Ok(names)
        })
    }

    /// Returns the subdirectories of a prefix, or of the root if the prefix is `None`.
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

    /// Returns a partition's latest state and its state number, if any.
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
                    // The file was superseded and deleted after the listing.
                    Err(Error::NotFound { .. }) => continue,
                    found => found?.bytes().await?,
                };

                let state = RemoteLogState::decode(&bytes).map_err(|text| CorruptSegment(format!("{name}: {text}")))?;
                return Ok(Some((number, state)));
            }
        })
    }

    /// Creates state file `number`. Returns `true` only if the file was created and directly follows the previous
    /// latest state.
    ///
    /// # Errors
    /// [`RemoteStorageError`]. The file may have been created anyway.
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

            // Check that this is the latest state, because a newer leader may have already used this number and deleted
            // the file.
            let numbers = self.state_numbers(partition).await?;
            if numbers.iter().max() != Some(&number) {
                return Ok(false);
            }
            if number > 1 && !numbers.contains(&(number - 1)) {
                // The previous state is missing, so either the store's volume is gone or the topic was deleted.
                self.delete(vec![partition.state(number)]).await?;
                return Ok(false);
            }

            let old = numbers.into_iter().filter(|old| old + KEPT_STATES <= number);
            // If this fails, the next write deletes the remaining files.
            let _ = self.delete(old.map(|old| partition.state(old)).collect()).await;
            Ok(true)
        })
    }

    /// Deletes objects. Succeeds if they do not exist.
    ///
    /// # Errors
    /// [`RemoteStorageError`]. Some of the objects may remain.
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
    /// [`RemoteStorageError`]. Uploaded parts are cleaned up, but the object may have been created.
    pub async fn upload<F: Future<Output = ()>>(
        &self,
        object: &SegmentUploadPayload,
        pace: impl Fn(usize) -> F,
    ) -> Result<(), RemoteStorageError> {
        let parts = parts([object.batches.clone(), object.tail.clone()], self.part_bytes);
        Ok(self.store.upload(&self.path(&object.segment.object), parts, pace).await?)
    }

    /// Reads an uploaded segment back and verifies its checksum and size.
    ///
    /// # Errors
    /// [`RemoteStorageError::Damaged`] on a mismatch, and other [`RemoteStorageError`]s if a request fails.
    pub fn compare<'a>(&'a self, object: &'a SegmentUploadPayload) -> BoxFuture<'a, Result<(), RemoteStorageError>> {
        Box::pin(async move { self.check(&object.segment).await })
    }

    /// Reads a segment and verifies it against the checksum in its footer.
    ///
    /// # Errors
    /// [`RemoteStorageError::Damaged`] on a mismatch, and other [`RemoteStorageError`]s if a request fails.
    pub fn check<'a>(&'a self, segment: &'a RemoteSegment) -> BoxFuture<'a, Result<(), RemoteStorageError>> {
        Box::pin(async move {
            let crc = self.store.checksum(&self.path(&segment.object), segment.bytes, &self.buffers).await?;
            let tail = self.tail(segment).await?;

            let is_intact = tail.crc == crc && self.size(&segment.object).await? == segment.bytes + segment.tail;
            if !is_intact {
                let message = format!("{} differs from the segment that was uploaded", segment.object);
                return Err(CorruptSegment(message).into());
            }
            Ok(())
        })
    }

    async fn size(&self, object: &str) -> Result<u64, RemoteStorageError> {
        Ok(self.objects().head(&self.path(object)).await?.size)
    }

    /// Reads a byte range of an object.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub fn read<'a>(&'a self, object: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, RemoteStorageError>> {
        Box::pin(async move {
            let expected = range.end - range.start;
            let bytes = store::read(&*self.objects(), &self.path(object), range, &self.buffers).await?;

            if bytes.len() as u64 != expected {
                let message = format!("{object} has {} bytes: it must have {expected}", bytes.len());
                return Err(CorruptSegment(message).into());
            }
            Ok(bytes)
        })
    }

    /// Reads and parses the indexes and metadata that follow a segment's batches.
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

    /// Returns the partitions of a topic that have a directory. The partition index in `topic_dir` is ignored.
    pub(super) async fn partition_indexes(
        &self,
        topic_dir: &RemotePartitionDir,
    ) -> Result<Vec<i32>, RemoteStorageError> {
        let dirs = self.list_dirs(Some(&topic_dir.topic_prefix())).await?;
        Ok(dirs.iter().filter_map(|dir| dir.rsplit('/').next()?.parse().ok()).collect())
    }

    /// Returns the latest state of the first partition of a topic that has a state file, if any.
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

    /// Returns the latest state of each partition of a topic. The partition index in `topic_dir` is ignored.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub async fn partitions(
        &self,
        topic_dir: &RemotePartitionDir,
    ) -> Result<BTreeMap<i32, VersionedRemoteLogState>, RemoteStorageError> {
        let indexes = self.partition_indexes(topic_dir).await?.into_iter();
        let names: Vec<_> = indexes.map(|partition| RemotePartitionDir { partition, ..topic_dir.clone() }).collect();

        // Use a loop, because a closure that borrows its argument would prevent the future from being `Send`.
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

/// Splits an object into parts of exactly `size` bytes, except that the last may be smaller. Cloudflare R2 requires
/// this.
fn parts(pieces: [Bytes; 2], size: usize) -> Vec<PutPayload> {
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut free = size;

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
