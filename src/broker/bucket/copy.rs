//! The local copy of a file, which covers the range from `start` to the end of the file.
//!
//! ```text
//! 0                  start                            end
//! |-- only in chunks --|-- on the local disk ---------|
//! ```
//! `start` is always a chunk boundary. So a copy contains every byte that a round may still have to upload, and an
//! append never has to download a chunk.

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use strandline_log::fs::{File, MappedFile, OpenMode, WeakMmapRef};

use crate::cache::CacheDirectory;

const COPY_BUFFER_BYTES: u64 = 1 << 20;

/// A local copy of a file. Dropping the copy deletes it from disk, but slices of its memory map stay valid.
#[derive(Debug)]
pub(crate) struct DiskCacheFile {
    path: PathBuf,
    /// The position in the original file at which [`DiskCacheFile::file`] and [`DiskCacheFile::map`] start.
    pub(crate) start: u64,
    len: u64,
    /// `file` and `map` are closed while no handle or map of the original file is open.
    file: Option<Arc<dyn File>>,
    map: Option<Arc<dyn MappedFile>>,
    cache: Arc<CacheDirectory>,
}

impl DiskCacheFile {
    pub(crate) fn create(cache: &Arc<CacheDirectory>, start: u64) -> io::Result<DiskCacheFile> {
        let path = cache.dir.join(cache.copies.fetch_add(1, Relaxed).to_string());
        let file = cache.fs.open(&path, OpenMode::Fresh)?;
        Ok(DiskCacheFile { path, start, len: 0, file: Some(file), map: None, cache: cache.clone() })
    }

    /// Returns the local file, open for reading and writing.
    pub(crate) fn file(&mut self) -> io::Result<&Arc<dyn File>> {
        let file = match self.file.take() {
            Some(file) => file,
            None => {
                let file = self.cache.fs.open(&self.path, OpenMode::Create)?;
                // Opening recreates a missing file, so a short file means that another process removed the copy.
                if file.len()? < self.len {
                    return Err(io::Error::new(
                        io::ErrorKind::NotFound,
                        format!("{} was removed", self.path.display()),
                    ));
                }
                file
            }
        };
        Ok(self.file.insert(file))
    }

    /// Returns a memory map that extends at least to position `end` of the original file.
    pub(crate) fn map(&mut self, end: u64) -> io::Result<&Arc<dyn MappedFile>> {
        let len = end.saturating_sub(self.start);
        let map = match self.map.take().filter(|map| map.len() >= len) {
            Some(map) => map,
            None => self.file()?.map(len)?,
        };
        Ok(self.map.insert(map))
    }

    pub(crate) fn weak_ref(&self) -> Option<WeakMmapRef> {
        self.map.as_ref()?.weak_ref()
    }

    pub(crate) fn close(&mut self) {
        self.file = None;
        self.map = None;
    }

    /// Records the length of the original file.
    pub(crate) fn set_end(&mut self, end: u64) {
        let len = end - self.start;
        self.cache.bytes.fetch_add(len, Relaxed);
        self.cache.bytes.fetch_sub(self.len, Relaxed);
        self.len = len;
    }

    /// Copies the overlapping range from `other`, which is another copy of the same file.
    pub(crate) fn fill_from(&mut self, other: &mut DiskCacheFile) -> io::Result<()> {
        let source = other.file()?.clone();
        let target = self.file()?.clone();
        let end = other.start + other.len;

        for position in (self.start.max(other.start)..end).step_by(COPY_BUFFER_BYTES as usize) {
            let mut buffer = vec![0; COPY_BUFFER_BYTES.min(end - position) as usize];
            if source.read_at(position - other.start, &mut buffer)? < buffer.len() {
                return Err(io::Error::other(format!("{} was truncated", other.path.display())));
            }
            target.write_at(position - self.start, &mut [IoSlice::new(&buffer)])?;
        }

        self.set_end(end);
        Ok(())
    }
}

impl Drop for DiskCacheFile {
    fn drop(&mut self) {
        self.set_end(self.start);
        self.close();
        if !self.cache.is_inherited() {
            // If this fails, the file is removed later with the cache directory.
            let _ = self.cache.fs.remove_file(&self.path);
        }
    }
}
