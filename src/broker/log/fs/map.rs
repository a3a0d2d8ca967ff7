//! Memory maps of files, for reading: the only module of the log with memory that Rust does not own.
//!
//! A segment is mapped once, at its maximum size. Pages past the end of the file are addresses without bytes. So no
//! slice of the whole map is ever created: each reader gets a slice of exactly the range that was published to it.
//! Windows has no such maps.
#![cfg(unix)]

use std::any::Any;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use memmap2::{MmapOptions, MmapRaw};

use super::{Kept, Map, resident};

/// A read-only, shared map of a file.
#[derive(Debug)]
pub(super) struct FileMap {
    raw: Arc<MmapRaw>,
}

impl FileMap {
    /// Maps the first `len` bytes of `file`, which may have fewer.
    pub(super) fn new(file: &std::fs::File, len: u64) -> io::Result<FileMap> {
        let len = usize::try_from(len).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
        let raw = MmapOptions::new().len(len.max(1)).map_raw_read_only(file)?;
        Ok(FileMap { raw: Arc::new(raw) })
    }
}

impl Map for FileMap {
    fn len(&self) -> u64 {
        self.raw.len() as u64
    }

    fn slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        self.slice_range(start, len, true)
    }

    fn sparse_slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        self.slice_range(start, len, false)
    }

    fn weak_ref(&self) -> Option<Kept> {
        let raw: Arc<dyn Any + Send + Sync> = self.raw.clone();
        Some(Arc::downgrade(&raw))
    }
}

impl FileMap {
    fn slice_range(&self, start: u64, len: usize, is_fully_read: bool) -> io::Result<Bytes> {
        let end = start.checked_add(len as u64).filter(|end| *end <= self.len());
        match end {
            Some(_) if len == 0 => Ok(Bytes::new()),
            Some(_) => {
                Ok(Bytes::from_owner(Slice { raw: Arc::clone(&self.raw), start: start as usize, len, is_fully_read }))
            }
            None => Err(io::Error::new(io::ErrorKind::InvalidInput, "a slice past the end of a map")),
        }
    }
}

/// A published range; keeps the map alive.
struct Slice {
    raw: Arc<MmapRaw>,
    start: usize,
    len: usize,
    /// Whether the reader reads all of it, not only a few bytes.
    is_fully_read: bool,
}

impl Drop for Slice {
    fn drop(&mut self) {
        if self.is_fully_read {
            resident::left(&self.raw, self.start, self.len);
        }
    }
}

impl AsRef<[u8]> for Slice {
    #[allow(unsafe_code)]
    fn as_ref(&self) -> &[u8] {
        // SAFETY: `start + len` is within the map (`FileMap::slice` checked it) and the map lives as long as `self`.
        // The bytes do not change and do not go away: the caller of `slice` promises that the range was written, the
        // log writes a byte once and never again, and it never shrinks a file below what it published (a truncation
        // makes a new file, a deletion unlinks).
        unsafe { std::slice::from_raw_parts(self.raw.as_ptr().add(self.start), self.len) }
    }
}
