//! Reusable page-aligned buffers.
//!
//! A one-megabyte request needs a megabyte of memory for a few hundred microseconds. A fresh allocation costs a page
//! fault per 4 KiB. It also starts 16 bytes past a page boundary, which makes copying from the kernel nearly three
//! times slower. Large buffers are therefore anonymous memory maps, which are page-aligned and cached in a
//! [`BufferPool`]. A filled buffer becomes [`Bytes`], and returns to its pool when its last slice is dropped. Small
//! buffers come from the allocator.

use std::io;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use memmap2::MmapMut;
use parking_lot::Mutex;

/// Buffers of at least this size are pooled memory maps.
const POOLED_FROM: usize = 64 << 10;
/// The largest buffer that a pool keeps by default. A larger one is unmapped after use.
const POOLED_UP_TO: usize = 8 << 20;
/// The usual huge page size. Linux aligns a memory map to this boundary if the map's length is a multiple of it.
const HUGE_PAGE: usize = 2 << 20;

/// A writable buffer from a [`BufferPool`].
#[derive(Debug)]
pub struct PoolableBytesMut {
    memory: PoolableBytesStorage,
    len: usize,
}

#[derive(Debug)]
enum PoolableBytesStorage {
    Small(Vec<u8>),
    Pooled(PooledBuffer),
}

impl PoolableBytesMut {
    /// Returns the buffer's length in bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the buffer's length is 0.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the whole buffer. Bytes that have not been written yet have arbitrary values.
    #[inline]
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        match &mut self.memory {
            PoolableBytesStorage::Small(vec) => vec,
            PoolableBytesStorage::Pooled(pooled) => pooled.map.as_mut().map_or(&mut [], |map| &mut map[..self.len]),
        }
    }

    /// Makes a new buffer cheaper to fill completely, which otherwise costs a page fault for every 4 KiB. Huge pages
    /// cover as much of the buffer as possible, and the rest is allocated in a single call.
    ///
    /// This commits memory before it is written, so do not use it for a size that a client has only announced.
    pub fn prepare_to_fill(&self) {
        #[cfg(target_os = "linux")]
        if let PoolableBytesStorage::Pooled(PooledBuffer { map: Some(map), is_new: true, .. }) = &self.memory {
            // The last huge page may be up to an eighth empty.
            let huge_len = (self.len + HUGE_PAGE / 8).min(map.len()) / HUGE_PAGE * HUGE_PAGE;
            // A kernel that does not support an advice rejects it, and the map still works.
            if huge_len > 0 {
                let _ = map.advise_range(memmap2::Advice::HugePage, 0, huge_len);
            }
            if huge_len < self.len {
                let _ = map.advise_range(memmap2::Advice::PopulateWrite, huge_len, self.len - huge_len);
            }
        }
    }

    /// Returns the filled buffer as shared bytes. Its memory returns to the pool when the last slice is dropped.
    pub fn freeze(self) -> Bytes {
        match self.memory {
            PoolableBytesStorage::Small(vec) => Bytes::from(vec),
            PoolableBytesStorage::Pooled(pooled) => Bytes::from_owner(pooled).slice(..self.len),
        }
    }
}

/// A memory map that returns to its pool when dropped.
#[derive(Debug)]
struct PooledBuffer {
    map: Option<MmapMut>,
    /// Whether the map has never been used, so that it has no pages yet.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    is_new: bool,
    free_lists: Weak<Mutex<BufferFreeLists>>,
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        self.map.as_deref().unwrap_or(&[])
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        if let (Some(map), Some(home)) = (self.map.take(), self.free_lists.upgrade()) {
            let evicted = home.lock().put(map);
            // Unmap outside the lock.
            drop(evicted);
        }
    }
}

/// Unused memory maps by size class: `classes[i]` contains maps of `POOLED_FROM << i` bytes.
#[derive(Debug)]
struct BufferFreeLists {
    classes: Vec<Vec<MmapMut>>,
    pooled_bytes: usize,
    max_pooled_bytes: usize,
}

impl BufferFreeLists {
    /// Adds a map, and returns the maps that exceed the limit. Other sizes are evicted first, so that a size that has
    /// fallen out of use cannot occupy the pool permanently.
    fn put(&mut self, map: MmapMut) -> Vec<MmapMut> {
        let len = map.len();
        let class = class_of(len);
        if self.classes.get(class).is_none_or(|unused| (unused.len() + 1) * len > self.max_pooled_bytes) {
            return vec![map];
        }
        self.pooled_bytes += len;
        self.classes[class].push(map);

        let mut evicted = Vec::new();
        for other in (0..self.classes.len()).rev().filter(|other| *other != class) {
            while self.pooled_bytes > self.max_pooled_bytes
                && let Some(unused) = self.take(other)
            {
                evicted.push(unused);
            }
        }
        evicted
    }

    fn take(&mut self, class: usize) -> Option<MmapMut> {
        let map = self.classes[class].pop()?;
        self.pooled_bytes -= map.len();
        Some(map)
    }
}

/// Returns the size class for `len` bytes.
fn class_of(len: usize) -> usize {
    len.div_ceil(POOLED_FROM).next_power_of_two().trailing_zeros() as usize
}

/// A pool of large buffers. Clones share it.
#[derive(Debug, Clone)]
pub struct BufferPool {
    free_lists: Arc<Mutex<BufferFreeLists>>,
    max_buffer: usize,
}

impl BufferPool {
    /// Creates a pool that keeps at most `limit` unused bytes.
    pub fn new(limit: usize) -> BufferPool {
        BufferPool::with_max_buffer(limit, POOLED_UP_TO)
    }

    /// Like [`BufferPool::new`], but keeps buffers of up to `max_buffer` bytes, which must be a power of two.
    pub fn with_max_buffer(max_pooled_bytes: usize, max_buffer: usize) -> BufferPool {
        debug_assert!(max_buffer.is_power_of_two());
        let classes = (0..=class_of(max_buffer)).map(|_| Vec::new()).collect();
        let shelf = BufferFreeLists { classes, pooled_bytes: 0, max_pooled_bytes };
        BufferPool { free_lists: Arc::new(Mutex::new(shelf)), max_buffer }
    }

    /// Returns a buffer of `len` bytes. Fails if the memory cannot be mapped.
    pub fn take(&self, len: usize) -> io::Result<PoolableBytesMut> {
        if len < POOLED_FROM {
            return Ok(PoolableBytesMut { memory: PoolableBytesStorage::Small(vec![0; len]), len });
        }

        let (unused, capacity) = if len <= self.max_buffer {
            let class = class_of(len);
            (self.free_lists.lock().take(class), POOLED_FROM << class)
        } else {
            (None, len.next_multiple_of(HUGE_PAGE))
        };
        let is_new = unused.is_none();
        let map = unused.map_or_else(|| MmapMut::map_anon(capacity), Ok)?;
        let pooled = PooledBuffer { map: Some(map), is_new, free_lists: Arc::downgrade(&self.free_lists) };
        Ok(PoolableBytesMut { memory: PoolableBytesStorage::Pooled(pooled), len })
    }

    /// Returns the number of unused bytes in the pool.
    pub fn pooled_bytes(&self) -> usize {
        self.free_lists.lock().pooled_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_returns_to_its_pool_with_its_last_slice() {
        let pool = BufferPool::new(1 << 20);
        let mut buffer = pool.take(100_000).unwrap();
        buffer.bytes_mut()[99_999] = 7;
        assert_eq!(buffer.bytes_mut().as_ptr() as usize % 4096, 0);
        let bytes = buffer.freeze();
        let slice = bytes.slice(99_999..);
        drop(bytes);
        assert_eq!((slice[0], pool.pooled_bytes()), (7, 0));
        drop(slice);
        assert_eq!(pool.pooled_bytes(), 128 << 10);
        drop(pool.take(70_000).unwrap());
        assert_eq!(pool.pooled_bytes(), 128 << 10, "the same map served again");
    }

    #[test]
    fn buffers_above_the_limit_are_not_kept() {
        let pool = BufferPool::new(100 << 10);
        drop(pool.take(128 << 10).unwrap());
        drop(pool.take(64 << 20).unwrap());
        drop(pool.take(10).unwrap());
        assert_eq!(pool.pooled_bytes(), 0);
        drop(pool.take(64 << 10).unwrap());
        assert_eq!(pool.pooled_bytes(), 64 << 10);
    }

    #[test]
    fn bytes_outlive_their_pool() {
        let pool = BufferPool::new(1 << 20);
        let bytes = pool.take(1 << 17).unwrap().freeze();
        drop(pool);
        assert_eq!(bytes.len(), 1 << 17);
    }

    #[test]
    fn a_full_pool_evicts_buffers_of_other_sizes() {
        let pool = BufferPool::new(1 << 20);
        drop(pool.take(1 << 20).unwrap());
        assert_eq!(pool.pooled_bytes(), 1 << 20);
        drop(pool.take(POOLED_FROM).unwrap());
        assert_eq!(pool.pooled_bytes(), POOLED_FROM);
    }

    #[test]
    fn concurrent_users_beyond_the_limit_never_share_a_buffer() {
        const LIMIT: usize = 4 * POOLED_FROM;
        let pool = &BufferPool::new(LIMIT);
        std::thread::scope(|scope| {
            for user in 0..4_u8 {
                scope.spawn(move || {
                    for _ in 0..50 {
                        let held = [1_usize, 2, 4].map(|factor| {
                            let mut buffer = pool.take(factor * POOLED_FROM).unwrap();
                            buffer.bytes_mut()[0] = user;
                            buffer.freeze()
                        });
                        for bytes in held {
                            assert_eq!(bytes[0], user);
                            assert!(pool.pooled_bytes() <= LIMIT);
                        }
                    }
                });
            }
        });

        let pooled: usize = pool.free_lists.lock().classes.iter().flatten().map(|map| map.len()).sum();
        assert_eq!(pool.pooled_bytes(), pooled);
    }
}
