//! Read-only memory maps of files (Unix only).
//!
//! A segment is mapped once, at its maximum size, so that appends need no remapping. Accessing a page past the end of
//! the file raises SIGBUS, so no reference to the whole map is ever created: each reader gets exactly its published
//! range.
#![cfg(unix)]

use std::any::Any;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use memmap2::{MmapOptions, MmapRaw};

use super::{MappedFile, WeakMmapRef, resident};

/// How much of a slice its user reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SliceAccess {
    Full,
    Sparse,
}

/// A read-only, shared map of a file.
#[derive(Debug)]
pub(super) struct ReadOnlyMmap {
    raw: Arc<MmapRaw>,
    /// Whether `mincore` tells the truth. For another user's file, it may report every page as cached.
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    is_cache_visible: bool,
}

impl ReadOnlyMmap {
    /// Maps the first `len` bytes of `file`, which may still be shorter.
    pub(super) fn new(file: &std::fs::File, len: u64) -> io::Result<ReadOnlyMmap> {
        let len = usize::try_from(len).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
        let raw = MmapOptions::new().len(len.max(1)).map_raw_read_only(file)?;
        Ok(ReadOnlyMmap {
            raw: Arc::new(raw),
            #[cfg(all(target_os = "linux", not(feature = "portable")))]
            is_cache_visible: super::page_loading::is_cache_visible(file)?,
        })
    }

    /// Allows slices to be sent directly from `file`, the mapped file, while it is open.
    #[cfg(target_os = "linux")]
    pub(super) fn enable_sendfile(&self, file: &Arc<std::fs::File>) {
        super::sendfile::register(&self.raw, file);
    }
}

#[cfg(target_os = "linux")]
impl Drop for ReadOnlyMmap {
    fn drop(&mut self) {
        super::sendfile::unregister(&self.raw);
    }
}

#[allow(unsafe_code)]
impl MappedFile for ReadOnlyMmap {
    fn len(&self) -> u64 {
        self.raw.len() as u64
    }

    // SAFETY: the caller upholds the contract of `MappedFile::slice` for the same bytes.
    unsafe fn slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        unsafe { self.slice_range(start, len, SliceAccess::Full) }
    }

    // SAFETY: the caller upholds the contract of `MappedFile::slice` for the same bytes.
    unsafe fn sparse_slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        unsafe { self.slice_range(start, len, SliceAccess::Sparse) }
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn is_cached(&self, position: u64) -> bool {
        self.is_cache_visible && super::page_loading::is_page_cached(&self.raw, position)
    }

    fn weak_ref(&self) -> Option<WeakMmapRef> {
        let raw: Arc<dyn Any + Send + Sync> = self.raw.clone();
        Some(Arc::downgrade(&raw))
    }
}

impl ReadOnlyMmap {
    /// Checks a range against the bounds of the map and returns its bytes.
    // SAFETY: callers must uphold the contract of `MappedFile::slice`.
    #[allow(unsafe_code)]
    unsafe fn slice_range(&self, start: u64, len: usize, access: SliceAccess) -> io::Result<Bytes> {
        if start.checked_add(len as u64).is_none_or(|end| end > self.len()) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "a slice past the end of a map"));
        }
        if len == 0 {
            return Ok(Bytes::new());
        }

        let is_fully_read = access == SliceAccess::Full;
        Ok(Bytes::from_owner(MappedSlice { raw: Arc::clone(&self.raw), start: start as usize, len, is_fully_read }))
    }
}

/// A published byte range that keeps its map alive.
struct MappedSlice {
    raw: Arc<MmapRaw>,
    start: usize,
    len: usize,
    /// Whether the reader touches the whole range, so that its pages count as resident.
    is_fully_read: bool,
}

impl Drop for MappedSlice {
    fn drop(&mut self) {
        if self.is_fully_read {
            resident::release_range(&self.raw, self.start, self.len);
        }
    }
}

impl AsRef<[u8]> for MappedSlice {
    #[allow(unsafe_code)]
    fn as_ref(&self) -> &[u8] {
        debug_assert!(self.start + self.len <= self.raw.len(), "a slice lies within its map");

        // SAFETY: `ReadOnlyMmap::slice_range` checked the bounds, and `self.raw` keeps the map alive. The caller of
        // `MappedFile::slice` guarantees that the bytes exist in the file and do not change while they are in use.
        unsafe { std::slice::from_raw_parts(self.raw.as_ptr().add(self.start), self.len) }
    }
}
