//! Reads remote records from a directory-backed store. This bypasses the on-disk cache, because the page cache already
//! holds the data.
//!
//! The bytes stay in memory until their response is sent, so all reads share one memory budget. Reads beyond the budget
//! go through the on-disk cache. The cache also takes over a read whose caller timed out, because the directory may be
//! on a slow network file system.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use strandline_tiered::{RemoteSegment, RemoteStorageError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{CHUNK_BYTES, RemoteSegmentCache, RemoteSegmentCacheInner};

/// The memory budget, in bytes.
const MAX_MEMORY_BYTES: usize = 64 << 20;
/// The maximum size of one read. Buffers of this size are reused.
const MAX_READ_BYTES: u64 = 8 << 20;

/// Limits the memory used by records read from a directory-backed store.
#[derive(Debug)]
pub(super) struct RemoteReadMemoryBudget {
    available_bytes: Arc<Semaphore>,
}

impl Default for RemoteReadMemoryBudget {
    fn default() -> RemoteReadMemoryBudget {
        RemoteReadMemoryBudget { available_bytes: Arc::new(Semaphore::new(MAX_MEMORY_BYTES)) }
    }
}

impl RemoteReadMemoryBudget {
    /// Reserves `len` bytes, or returns `None` if the budget is exhausted.
    fn try_reserve(&self, len: u64) -> Option<OwnedSemaphorePermit> {
        self.available_bytes.clone().try_acquire_many_owned(u32::try_from(len).ok()?).ok()
    }
}

/// Bytes that hold their share of the memory budget until dropped.
struct BytesWithMemoryPermit {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for BytesWithMemoryPermit {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A guard that hands a read over to the on-disk cache if the read is dropped before it completes.
struct ResumableRemoteRead<'a> {
    cache: &'a RemoteSegmentCache,
    segment: &'a RemoteSegment,
    position: u64,
    is_done: bool,
}

impl Drop for ResumableRemoteRead<'_> {
    fn drop(&mut self) {
        if !self.is_done {
            self.cache.load_around(self.segment, self.position);
        }
    }
}

impl RemoteSegmentCache {
    /// Returns a prefix of the range, or `None` if it must be read through the on-disk cache.
    pub(super) async fn read_directory(
        &self,
        segment: &RemoteSegment,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, RemoteStorageError> {
        let len = MAX_READ_BYTES.min(range.end - range.start);
        let mut guard = ResumableRemoteRead { cache: self, segment, position: range.start, is_done: false };

        let prefetched = match self.shared.prefetcher.claim(&segment.object, range.start) {
            // If the prefetch failed, the read is retried below.
            Some(result) => result.await.ok(),
            None => None,
        };

        let read = match prefetched {
            Some(mut bytes) => {
                bytes.truncate(len as usize);
                Ok(Some(bytes))
            }
            None => self.shared.read_to_memory(&segment.object, range.start, len).await,
        };

        guard.is_done = true;
        read
    }

    /// Starts prefetching the next data for a sequential reader.
    pub(super) fn read_ahead(&self, segment: &RemoteSegment, position: u64, max_bytes: usize) {
        let len = MAX_READ_BYTES.min(max_bytes as u64).min(segment.bytes - position);
        // A consumer whose limit is 0 bytes gets single batches, so skip the prefetch. Also skip data that is already
        // cached.
        if len == 0 || self.has(&segment.object, position - position % CHUNK_BYTES) {
            return;
        }

        let Some(sender) = self.shared.prefetcher.register(&segment.object, position, len) else { return };
        let shared = self.shared.clone();
        let object = segment.object.clone();
        self.shared.shutdown.spawn(async move {
            let read = tokio::select! {
                read = shared.read_to_memory(&object, position, len) => read,
                () = shared.shutdown.begun() => return,
            };
            if let Ok(Some(bytes)) = read {
                // The reader may have moved on.
                let _ = sender.send(bytes);
            }
        });
    }
}

impl RemoteSegmentCacheInner {
    /// Reads part of an object into memory. Returns `None` if the memory budget is exhausted.
    async fn read_to_memory(&self, object: &str, position: u64, len: u64) -> Result<Option<Bytes>, RemoteStorageError> {
        let Some(permit) = self.memory_budget.try_reserve(len) else { return Ok(None) };
        let bytes = self.request(object, position..position + len).await?;
        Ok(Some(Bytes::from_owner(BytesWithMemoryPermit { bytes, _permit: permit })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_is_released_when_last_slice_is_dropped() {
        let memory = RemoteReadMemoryBudget::default();
        let bytes = Bytes::from_static(b"records");
        let held = Bytes::from_owner(BytesWithMemoryPermit {
            bytes,
            _permit: memory.try_reserve(MAX_MEMORY_BYTES as u64).unwrap(),
        });
        let slice = held.slice(3..);
        drop(held);
        assert!(memory.try_reserve(1).is_none());
        drop(slice);
        assert!(memory.try_reserve(1).is_some());
    }

    #[test]
    fn concurrent_readers_cannot_exceed_the_memory_budget() {
        let memory = RemoteReadMemoryBudget::default();
        let permits = std::thread::scope(|scope| {
            let readers = [(); 4].map(|()| scope.spawn(|| memory.try_reserve(MAX_MEMORY_BYTES as u64 / 2)));
            readers.map(|reader| reader.join().unwrap())
        });
        assert_eq!(permits.iter().flatten().count(), 2);

        drop(permits);
        assert_eq!(memory.available_bytes.available_permits(), MAX_MEMORY_BYTES);
    }
}
