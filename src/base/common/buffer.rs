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
/// The largest buffer that the pool keeps. A larger one is unmapped after use.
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
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the buffer's length is 0.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the whole buffer. Bytes that have not been written yet have arbitrary values.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        match &mut self.memory {
            PoolableBytesStorage::Small(vec) => vec,
            PoolableBytesStorage::Pooled(pooled) => pooled.map.as_mut().map_or(&mut [], |map| &mut map[..self.len]),
        }
    }

    /// Requests huge pages for the part of the buffer that fills them completely: one page fault instead of 512.
    ///
    /// Writing a single byte then allocates a whole huge page, so do not use this for a size that a client has only
    /// announced.
    pub fn prefer_huge_pages(&self) {
        #[cfg(target_os = "linux")]
        if let PoolableBytesStorage::Pooled(PooledBuffer { map: Some(map), .. }) = &self.memory
            && self.len >= HUGE_PAGE
        {
            // A kernel without huge pages rejects the advice, and the map still works.
            let _ = map.advise_range(memmap2::Advice::HugePage, 0, self.len / HUGE_PAGE * HUGE_PAGE);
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
    home: Weak<Mutex<BufferFreeLists>>,
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        self.map.as_deref().unwrap_or(&[])
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        if let (Some(map), Some(home)) = (self.map.take(), self.home.upgrade()) {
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
    kept: usize,
    limit: usize,
}

impl BufferFreeLists {
    /// Adds a map, and returns the maps that exceed the limit. Other sizes are evicted first, so that a size that has
    /// fallen out of use cannot occupy the pool permanently.
    fn put(&mut self, map: MmapMut) -> Vec<MmapMut> {
        let len = map.len();
        let class = class_of(len).filter(|class| (self.classes[*class].len() + 1) * len <= self.limit);
        let Some(class) = class else { return vec![map] };
        self.kept += len;
        self.classes[class].push(map);

        let mut evicted = Vec::new();
        for other in (0..self.classes.len()).rev().filter(|other| *other != class) {
            while self.kept > self.limit
                && let Some(unused) = self.take(other)
            {
                evicted.push(unused);
            }
        }
        evicted
    }

    fn take(&mut self, class: usize) -> Option<MmapMut> {
        let map = self.classes[class].pop()?;
        self.kept -= map.len();
        Some(map)
    }
}

/// Returns the size class for `len` bytes, or `None` if that size is too large to pool.
fn class_of(len: usize) -> Option<usize> {
    let class = len.div_ceil(POOLED_FROM).next_power_of_two().trailing_zeros() as usize;
    (POOLED_FROM << class <= POOLED_UP_TO).then_some(class)
}

/// A pool of large buffers. Clones share it.
#[derive(Debug, Clone)]
pub struct BufferPool {
    shelf: Arc<Mutex<BufferFreeLists>>,
}

impl BufferPool {
    /// Creates a pool that keeps at most `limit` unused bytes.
    pub fn new(limit: usize) -> BufferPool {
        let classes = class_of(POOLED_UP_TO).map_or(0, |last| last + 1);
        let shelf = BufferFreeLists { classes: (0..classes).map(|_| Vec::new()).collect(), kept: 0, limit };
        BufferPool { shelf: Arc::new(Mutex::new(shelf)) }
    }

    /// Returns a buffer of `len` bytes. Fails if the memory cannot be mapped.
    pub fn take(&self, len: usize) -> io::Result<PoolableBytesMut> {
        if len < POOLED_FROM {
            return Ok(PoolableBytesMut { memory: PoolableBytesStorage::Small(vec![0; len]), len });
        }
        let map = match class_of(len) {
            Some(class) => {
                let unused = self.shelf.lock().take(class);
                match unused {
                    Some(map) => map,
                    None => MmapMut::map_anon(POOLED_FROM << class)?,
                }
            }
            None => MmapMut::map_anon(len.next_multiple_of(HUGE_PAGE))?,
        };
        let pooled = PooledBuffer { map: Some(map), home: Arc::downgrade(&self.shelf) };
        Ok(PoolableBytesMut { memory: PoolableBytesStorage::Pooled(pooled), len })
    }

    /// Returns the number of unused bytes in the pool.
    pub fn kept(&self) -> usize {
        self.shelf.lock().kept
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
        assert_eq!((slice[0], pool.kept()), (7, 0));
        drop(slice);
        assert_eq!(pool.kept(), 128 << 10);
        drop(pool.take(70_000).unwrap());
        assert_eq!(pool.kept(), 128 << 10, "the same map served again");
    }

    #[test]
    fn buffers_above_the_limit_are_not_kept() {
        let pool = BufferPool::new(100 << 10);
        drop(pool.take(128 << 10).unwrap());
        drop(pool.take(64 << 20).unwrap());
        drop(pool.take(10).unwrap());
        assert_eq!(pool.kept(), 0);
        drop(pool.take(64 << 10).unwrap());
        assert_eq!(pool.kept(), 64 << 10);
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
        assert_eq!(pool.kept(), 1 << 20);
        drop(pool.take(POOLED_FROM).unwrap());
        assert_eq!(pool.kept(), POOLED_FROM);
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
                            assert!(pool.kept() <= LIMIT);
                        }
                    }
                });
            }
        });

        let pooled: usize = pool.shelf.lock().classes.iter().flatten().map(|map| map.len()).sum();
        assert_eq!(pool.kept(), pooled);
    }
}
