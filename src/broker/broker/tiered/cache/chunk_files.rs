//! The cache's files: one memory-mapped file per chunk.
//!
//! A file is deleted when the last reader drops its bytes. It is never overwritten, because after `sendfile`, a socket
//! can still reference its pages when all readers are gone.
//!
//! Crash: the next startup deletes all files.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use strandline_log::fs::{DirEntry, MappedFile, OpenMode, SharedFs};
use strandline_log::ownership::is_number;

/// The file name prefix of all chunk files.
const PREFIX: &str = "object-store-cache.";

/// The chunk files in one directory.
pub(super) struct SegmentChunkFiles {
    fs: SharedFs,
    dir: PathBuf,
    next_number: AtomicU64,
}

/// A file that is deleted on drop.
struct SegmentChunkFile {
    fs: SharedFs,
    path: PathBuf,
}

impl Drop for SegmentChunkFile {
    fn drop(&mut self) {
        // If removal fails, the file only wastes space until the next startup.
        let _ = self.fs.remove_file(&self.path);
    }
}

/// A chunk stored in a memory-mapped file.
pub(super) struct OnDiskSegmentChunk {
    map: Arc<dyn MappedFile>,
    _file: SegmentChunkFile,
}

impl OnDiskSegmentChunk {
    /// Returns a byte range, truncated to the end of the chunk. Each reader gets its own slice of the mapping, because
    /// pages count towards this process's memory until their slice is dropped.
    #[allow(unsafe_code)]
    pub(super) fn read(self: Arc<Self>, range: Range<u64>) -> io::Result<Bytes> {
        let len = range.end.min(self.map.len()).saturating_sub(range.start);
        // SAFETY: the map covers exactly the written chunk, which never changes.
        let bytes = unsafe { self.map.slice(range.start, len as usize) }?;
        Ok(Bytes::from_owner(PinnedSegmentCacheBytes { bytes, _chunk: self }))
    }
}

/// Bytes that keep their file from being deleted.
struct PinnedSegmentCacheBytes {
    bytes: Bytes,
    _chunk: Arc<OnDiskSegmentChunk>,
}

impl AsRef<[u8]> for PinnedSegmentCacheBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl SegmentChunkFiles {
    /// Opens the cache directory, and deletes any chunk files left by a crash.
    pub(super) fn new(fs: SharedFs, dir: PathBuf) -> SegmentChunkFiles {
        let is_chunk = |entry: &&DirEntry| !entry.is_link && entry.name.strip_prefix(PREFIX).is_some_and(is_number);
        for entry in fs.list(&dir).unwrap_or_default().iter().filter(is_chunk) {
            drop(SegmentChunkFile { fs: fs.clone(), path: dir.join(&entry.name) });
        }
        SegmentChunkFiles { fs, dir, next_number: AtomicU64::new(0) }
    }

    /// Writes bytes to a new chunk file. Blocks on disk I/O.
    pub(super) fn store(&self, bytes: &[u8]) -> io::Result<Arc<OnDiskSegmentChunk>> {
        let name = format!("{PREFIX}{}", self.next_number.fetch_add(1, Ordering::Relaxed));
        let file = SegmentChunkFile { fs: self.fs.clone(), path: self.dir.join(name) };
        let opened = self.fs.open(&file.path, OpenMode::Fresh)?;
        opened.write_at(0, &mut [IoSlice::new(bytes)])?;
        let map = opened.map(bytes.len() as u64)?;
        Ok(Arc::new(OnDiskSegmentChunk { map, _file: file }))
    }
}

#[cfg(test)]
mod tests {
    use strandline_log::fs::RealFs;

    use super::super::CHUNK_BYTES;
    use super::*;

    #[test]
    fn chunk_file_is_deleted_after_its_last_reader() {
        let dir = tempfile::tempdir().unwrap();
        let count = || std::fs::read_dir(dir.path()).unwrap().count();
        std::fs::write(dir.path().join(format!("{PREFIX}0")), "left by a crash").unwrap();
        let files = SegmentChunkFiles::new(Arc::new(RealFs), dir.path().to_owned());
        let full = |byte| files.store(&vec![byte; CHUNK_BYTES as usize]).unwrap();
        let first = full(1).read(0..2).unwrap();
        drop(full(2));
        let third = full(3).read(0..CHUNK_BYTES).unwrap();
        assert_eq!((&first[..], third[0], third[CHUNK_BYTES as usize - 1], count()), (&[1, 1][..], 3, 3, 2));
        assert_eq!(files.store(b"tail").unwrap().read(1..9).unwrap(), "ail");
        drop((first, files));
        assert_eq!(count(), 1);
        drop(third);
        assert_eq!(count(), 0);
    }

    #[test]
    fn released_chunk_file_is_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let files = SegmentChunkFiles::new(Arc::new(RealFs), dir.path().to_owned());
        let first = files.store(&vec![1; CHUNK_BYTES as usize]).unwrap();
        let link = dir.path().join("link");
        std::fs::hard_link(dir.path().join(format!("{PREFIX}0")), &link).unwrap();
        drop(first);

        files.store(&vec![2; CHUNK_BYTES as usize]).unwrap();
        assert_eq!(std::fs::read(link).unwrap()[0], 1);
    }
}
