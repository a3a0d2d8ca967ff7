//! An on-disk cache of remote segment data: chunks of batches, and segment footers.
//!
//! Concurrent readers share one download per chunk. The download continues even if they all time out, so that a slow
//! store does not receive the same request repeatedly. Failed reads are not cached. Chunks are memory-mapped files, so
//! the operating system manages their memory. The least recently used chunks are evicted when the cache is full.
//!
//! Sequential reads also prefetch the following chunks, because object store requests have high latency.
//!
//! A store in a local directory normally bypasses the chunks, because its files are in the page cache: see `directory`.

mod chunk_files;
mod directory;
mod positions;
mod read_ahead;

use std::collections::HashMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_common::ids::Offset;
use strandline_common::shutdown::Shutdown;
use strandline_log::fs::SharedFs;
use strandline_tiered::object::SegmentFooter;
use strandline_tiered::{RemoteSegment, RemoteSegmentStore, RemoteStorageError, SegmentReader};
use tokio::sync::Semaphore;

use super::loading::{self, SharedRemoteReadFuture};
use super::traffic::{RemoteStorageTraffic, RemoteTransferDirection};
use chunk_files::{OnDiskSegmentChunk, SegmentChunkFiles};
use directory::RemoteReadMemoryBudget;
use positions::RemoteReadPositionCache;
use read_ahead::RemoteSegmentPrefetcher;

/// The size of a chunk, in bytes.
const CHUNK_BYTES: u64 = 8 << 20;
/// How many chunks are prefetched.
const PREFETCH_CHUNKS: u64 = 3;
/// The next segment is prefetched when a reader is this many reads from the end of the current segment.
const NEXT_SEGMENT_PREFETCH_READS: Offset = 8;

/// A shared handle to the on-disk cache of remote segment data.
#[derive(Clone)]
pub(super) struct RemoteSegmentCache {
    shared: Arc<RemoteSegmentCacheInner>,
}

struct RemoteSegmentCacheInner {
    files: RemoteSegmentStore,
    chunk_files: SegmentChunkFiles,
    max_bytes: u64,
    permits: Semaphore,
    shutdown: Shutdown,
    traffic: Arc<RemoteStorageTraffic>,
    cached_chunks: Mutex<CachedSegmentChunks>,
    positions: RemoteReadPositionCache,
    memory_budget: RemoteReadMemoryBudget,
    prefetcher: RemoteSegmentPrefetcher,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct ChunkKey {
    object: String,
    position: u64,
}

#[derive(Default)]
struct CachedSegmentChunks {
    chunks: HashMap<ChunkKey, CachedSegmentChunk>,
    bytes: u64,
    tick: u64,
}

struct CachedSegmentChunk {
    loading: SharedRemoteReadFuture<Arc<OnDiskSegmentChunk>>,
    bytes: u64,
    last_used: u64,
}

impl CachedSegmentChunks {
    /// Evicts the least recently used chunks until the cache is within `limit`. Reads in progress can still finish.
    fn evict_to_fit(&mut self, limit: u64) {
        while self.bytes > limit && self.chunks.len() > 1 {
            let oldest = self.chunks.iter().min_by_key(|(_, chunk)| chunk.last_used).map(|(key, _)| key.clone());
            let Some(chunk) = oldest.and_then(|key| self.chunks.remove(&key)) else { return };
            self.bytes -= chunk.bytes;
        }
    }
}

impl RemoteSegmentCache {
    /// Creates an empty cache in a directory, and removes any files left by a crash.
    pub(super) fn new(
        files: RemoteSegmentStore,
        fs: SharedFs,
        dir: PathBuf,
        max_bytes: u64,
        readers: usize,
        shutdown: Shutdown,
        traffic: Arc<RemoteStorageTraffic>,
    ) -> RemoteSegmentCache {
        RemoteSegmentCache {
            shared: Arc::new(RemoteSegmentCacheInner {
                files,
                chunk_files: SegmentChunkFiles::new(fs, dir),
                max_bytes,
                permits: Semaphore::new(readers),
                shutdown,
                traffic,
                cached_chunks: Mutex::default(),
                positions: RemoteReadPositionCache::default(),
                memory_budget: RemoteReadMemoryBudget::default(),
                prefetcher: RemoteSegmentPrefetcher::default(),
            }),
        }
    }

    /// Returns a byte range of an object, from the cache or from the store.
    fn load(&self, object: &str, range: Range<u64>) -> SharedRemoteReadFuture<Arc<OnDiskSegmentChunk>> {
        let key = ChunkKey { object: object.to_owned(), position: range.start };
        let mut cached = self.shared.cached_chunks.lock();
        cached.tick += 1;
        let now = cached.tick;
        if let Some(chunk) = cached.chunks.get_mut(&key) {
            chunk.last_used = now;
            return chunk.loading.clone();
        }

        let shared = self.shared.clone();
        let bytes = range.end - range.start;
        let task_key = key.clone();
        let loading = loading::spawn(&self.shared.shutdown, async move {
            let loaded = shared.fetch(&task_key.object, range).await;
            // Failures are not cached, so that the next reader retries.
            if loaded.is_err() {
                let mut cached = shared.cached_chunks.lock();
                if let Some(chunk) = cached.chunks.remove(&task_key) {
                    cached.bytes -= chunk.bytes;
                }
            }
            loaded
        });

        cached.chunks.insert(key, CachedSegmentChunk { loading: loading.clone(), bytes, last_used: now });
        cached.bytes += bytes;
        cached.evict_to_fit(self.shared.max_bytes);
        loading
    }

    /// Prefetches the next data for a sequential reader. `segments` starts with the segment being read, and `read` is
    /// the range of offsets that the reader just received.
    pub(super) fn prepare_next(&self, segments: &[RemoteSegment], read: Range<Offset>, max_bytes: usize) {
        let [segment, later @ ..] = segments else { return };
        // A local directory is read ahead by one read. For any other store, the next segment is loaded when the reader
        // is a few reads away from it.
        if self.shared.files.is_local_dir() {
            let is_sequential = read.start == segment.start || self.position(segment, read.start).is_some();
            if !is_sequential {
                return;
            }

            match (self.position(segment, read.end), later.first()) {
                (Some(position), _) if position < segment.bytes => self.read_ahead(segment, position, max_bytes),
                (_, Some(next)) if read.end == segment.end => self.read_ahead(next, 0, max_bytes),
                _ => {}
            }
        } else if let Some(next) = later.first()
            && segment.end - read.end <= NEXT_SEGMENT_PREFETCH_READS * (read.end - read.start)
        {
            self.load_around(next, 0);
        }
    }

    /// Starts loading the chunk that contains `position`, unless it is cached.
    fn load_around(&self, segment: &RemoteSegment, position: u64) {
        let start = position - position % CHUNK_BYTES;
        drop(self.load(&segment.object, start..segment.bytes.min(start + CHUNK_BYTES)));
    }

    /// Drops the cached chunks of an object.
    pub(super) fn evict(&self, object: &str) {
        let mut kept = self.shared.cached_chunks.lock();
        kept.chunks.retain(|key, _| key.object != object);
        kept.bytes = kept.chunks.values().map(|chunk| chunk.bytes).sum();
    }

    fn has(&self, object: &str, position: u64) -> bool {
        self.shared.cached_chunks.lock().chunks.contains_key(&ChunkKey { object: object.to_owned(), position })
    }
}

impl RemoteSegmentCacheInner {
    async fn request(&self, object: &str, range: Range<u64>) -> Result<Bytes, RemoteStorageError> {
        // The semaphore is never closed.
        let _permit = self.permits.acquire().await;
        let read = self.files.read(object, range).await;
        self.traffic.count(object, RemoteTransferDirection::Read, read.as_ref().map(Bytes::len).map_err(drop));
        read
    }

    async fn fetch(
        self: &Arc<Self>,
        object: &str,
        range: Range<u64>,
    ) -> Result<Arc<OnDiskSegmentChunk>, RemoteStorageError> {
        let read = self.request(object, range).await?;
        let shared = self.clone();
        let stored = self.shutdown.blocking(move || shared.chunk_files.store(&read)).await;
        Ok(stored.unwrap_or_else(|| Err(loading::shutdown_error()))?)
    }
}

impl SegmentReader for RemoteSegmentCache {
    fn bytes<'a>(
        &'a self,
        segment: &'a RemoteSegment,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Bytes, RemoteStorageError>> {
        Box::pin(async move {
            let object = &segment.object;
            let start = range.start - range.start % CHUNK_BYTES;
            // A local directory's files are in the page cache, so they are normally read without caching a chunk.
            if self.shared.files.is_local_dir()
                && !self.has(object, start)
                && let Some(bytes) = self.read_directory(segment, range.clone()).await?
            {
                return Ok(bytes);
            }

            let chunk_at = |position: u64| position..segment.bytes.min(position + CHUNK_BYTES);
            // A reader that is well into this chunk, or whose previous chunk is cached, probably needs the next ones.
            let is_sequential =
                range.start - start > CHUNK_BYTES / 4 || (start > 0 && self.has(object, start - CHUNK_BYTES));
            let loading = self.load(object, chunk_at(start));

            if is_sequential {
                let next_starts = (1..=PREFETCH_CHUNKS).map(|index| start + index * CHUNK_BYTES);
                for position in next_starts.take_while(|position| *position < segment.bytes) {
                    // The download continues in its own task.
                    drop(self.load(object, chunk_at(position)));
                }
            }

            let chunk = loading.await.map_err(RemoteStorageError::Shared)?;
            Ok(chunk.read(range.start - start..range.end - start)?)
        })
    }

    fn tail<'a>(&'a self, segment: &'a RemoteSegment) -> BoxFuture<'a, Result<Arc<SegmentFooter>, RemoteStorageError>> {
        Box::pin(async move {
            let range = segment.bytes..segment.bytes + segment.tail;
            let chunk = self.load(&segment.object, range).await.map_err(RemoteStorageError::Shared)?;
            let bytes = chunk.read(0..segment.tail)?;
            Ok(Arc::new(SegmentFooter::parse(segment, &bytes)?))
        })
    }

    fn position(&self, segment: &RemoteSegment, offset: Offset) -> Option<u64> {
        self.shared.positions.find(&segment.object, offset)
    }

    fn stopped(&self, segment: &RemoteSegment, offset: Offset, position: u64) {
        self.shared.positions.add(&segment.object, offset, position);
    }
}

#[cfg(test)]
mod tests {
    use strandline_log::fs::RealFs;
    use strandline_store::{ObjectStoreOptions, Store};

    use super::*;

    #[tokio::test]
    async fn concurrent_loads_beyond_the_limits_complete_despite_eviction() {
        let remote = tempfile::tempdir().unwrap();
        let local = tempfile::tempdir().unwrap();
        let content: Vec<u8> = (0..16).collect();
        std::fs::write(remote.path().join("segment"), content).unwrap();
        let store = Store::open(remote.path().to_str().unwrap(), &ObjectStoreOptions::default()).unwrap();
        let disk: SharedFs = Arc::new(RealFs);
        let files = RemoteSegmentStore::new(store);
        let cache =
            RemoteSegmentCache::new(files, disk, local.path().to_owned(), 4, 2, Shutdown::new(), Arc::default());

        let mut loads = Vec::new();
        for position in (0..16_u64).chain(0..16) {
            loads.push((position, cache.load("segment", position..position + 1)));
        }
        for (position, load) in loads {
            let bytes = load.await.unwrap().read(0..1).unwrap();
            assert_eq!(u64::from(bytes[0]), position);
        }

        assert_eq!(cache.shared.cached_chunks.lock().bytes, 4);
        assert_eq!(cache.shared.cached_chunks.lock().chunks.len(), 4);
        assert_eq!(cache.shared.permits.available_permits(), 2);
    }
}
