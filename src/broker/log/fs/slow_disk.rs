//! A disk with a simulated page cache, for tests that count the bytes that readers and the prefetcher load.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::memory::MemoryFs;
use super::{DirEntry, File, FileLock, FileStat, FileSystem, MappedFile, OpenMode, VolumeSpace};

pub(crate) const PAGE_BYTES: u64 = 4 << 10;
/// A longer slice, such as a whole segment, is accessed gradually, which a map cannot observe.
const MAX_FAULTED_SLICE_BYTES: usize = 4 << 20;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PageKey {
    path: Arc<Path>,
    number: u64,
}

/// What has been loaded since the cache was last emptied.
#[derive(Debug, Default)]
pub(crate) struct PageCache {
    pages: BTreeSet<PageKey>,
    /// The bytes that readers loaded, and so had to wait for.
    pub(crate) faulted_bytes: u64,
    /// The total size of the prefetch requests, whether or not their pages were cached.
    pub(crate) prefetched_bytes: u64,
    pub(crate) requests_started: usize,
}

impl PageCache {
    /// Caches a range, and returns how many bytes were missing.
    pub(crate) fn load(&mut self, path: &Arc<Path>, bytes: Range<u64>) -> u64 {
        let pages = bytes.start / PAGE_BYTES..bytes.end.div_ceil(PAGE_BYTES);
        pages.filter(|page| self.pages.insert(PageKey { path: path.clone(), number: *page })).count() as u64
            * PAGE_BYTES
    }

    pub(crate) fn loaded(&self) -> u64 {
        self.pages.len() as u64 * PAGE_BYTES
    }
}

/// A file system whose segment files are read through a [`PageCache`].
#[derive(Debug, Clone, Default)]
pub(crate) struct SlowDisk {
    inner: MemoryFs,
    pub(crate) cache: Arc<Mutex<PageCache>>,
    /// Prefetch requests hang while this is locked for writing.
    pub(crate) stall: Arc<RwLock<()>>,
}

macro_rules! forward {
    ($($name:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $kind),*) -> io::Result<$result> { self.inner.$name($($argument),*) })*
    };
}

impl FileSystem for SlowDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let inner = self.inner.open(path, mode)?;
        if path.extension().is_none_or(|extension| extension != "log") {
            return Ok(inner);
        }
        Ok(Arc::new(SlowFile { inner, path: path.into(), disk: self.clone() }))
    }

    forward! {
        list(dir: &Path) -> Vec<DirEntry>;
        stat(path: &Path) -> Option<FileStat>;
        create_dir_all(dir: &Path) -> ();
        set_access(path: &Path, like: Option<&Path>) -> ();
        rename(from: &Path, to: &Path) -> ();
        reflink(file: &Path, name: &Path) -> ();
        link(file: &Path, name: &Path) -> ();
        remove_file(path: &Path) -> ();
        remove_dir_all(dir: &Path) -> ();
        sync_dir(dir: &Path) -> ();
        volume(dir: &Path) -> VolumeSpace;
        lock(path: &Path) -> Box<dyn FileLock>;
        lock_holder(path: &Path) -> Option<String>;
    }
}

#[derive(Debug, Clone)]
struct SlowFile {
    inner: Arc<dyn File>,
    path: Arc<Path>,
    disk: SlowDisk,
}

impl SlowFile {
    fn fault_in(&self, start: u64, len: usize) {
        let mut cache = self.disk.cache.lock();
        cache.faulted_bytes += cache.load(&self.path, start..start + len as u64);
    }
}

impl File for SlowFile {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.inner.read_at(position, buffer)?;
        self.fault_in(position, len);
        Ok(len)
    }

    fn prefetch(&self, bytes: Range<u64>) -> io::Result<()> {
        self.disk.cache.lock().requests_started += 1;
        drop(self.disk.stall.read());

        let mut cache = self.disk.cache.lock();
        cache.prefetched_bytes += bytes.end - bytes.start;
        cache.load(&self.path, bytes);
        Ok(())
    }

    fn map(&self, len: u64) -> io::Result<Arc<dyn MappedFile>> {
        Ok(Arc::new(SlowMap { inner: self.inner.map(len)?, file: self.clone() }))
    }

    forward! {
        write_at(position: u64, parts: &mut [IoSlice<'_>]) -> ();
        len() -> u64;
        set_len(len: u64) -> ();
        sync() -> ();
    }
}

#[derive(Debug)]
struct SlowMap {
    inner: Arc<dyn MappedFile>,
    file: SlowFile,
}

#[allow(unsafe_code)]
impl MappedFile for SlowMap {
    fn len(&self) -> u64 {
        self.inner.len()
    }

    fn is_cached(&self, position: u64) -> bool {
        self.file
            .disk
            .cache
            .lock()
            .pages
            .contains(&PageKey { path: self.file.path.clone(), number: position / PAGE_BYTES })
    }

    // SAFETY: the caller upholds the contract of `MappedFile::slice` for the same bytes.
    unsafe fn slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        if len <= MAX_FAULTED_SLICE_BYTES {
            self.file.fault_in(start, len);
        }

        // SAFETY: the caller's guarantee covers the same range of the underlying map.
        unsafe { self.inner.slice(start, len) }
    }

    // SAFETY: the caller upholds the contract of `MappedFile::slice` for the same bytes.
    unsafe fn sparse_slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        self.file.fault_in(start, len.min(PAGE_BYTES as usize));
        unsafe { self.inner.slice(start, len) }
    }
}
