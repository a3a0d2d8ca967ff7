//! A file system wrapper that reports disk failures to a callback, and times writes and syncs for the disk monitor.
//!
//! Callers handle the errors for their own files, but a failed disk affects the whole broker, whether the error occurs
//! in a partition's log, the metadata log or a checkpoint. This module detects disk failures in one place. Errors that
//! do not indicate a disk failure, such as a missing file or too many open files, are not reported.
//!
//! With a [`DiskSpace`] tracker, running out of space is only reported as a failure during a sync. Otherwise, the
//! tracker is notified and decides whether the write may use the reserve.

use std::fmt;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use strandline_common::disk_health::DiskMonitor;
use strandline_common::os;

use super::{
    DirEntry, File, FileLock, FileStat, FileSystem, MappedFile, OpenMode, RemoteFs, SharedFs, VolumeSpace, WeakMmapRef,
};
use crate::disk_space::{DiskSpace, ReserveUse, is_bulk, is_out_of_space};

/// The callback for failures.
type IoFailureCallback = dyn Fn(&Path, &io::Error) + Send + Sync;

/// A file system whose failures are reported.
pub struct ErrorReportingFs {
    inner: SharedFs,
    on_failure: Arc<IoFailureCallback>,
    disk_space: Option<Arc<DiskSpace>>,
    monitor: Option<Arc<DiskMonitor>>,
}

impl ErrorReportingFs {
    /// Calls `on_failure` for each error from `inner` that indicates a disk failure.
    pub fn wrap(inner: SharedFs, on_failure: impl Fn(&Path, &io::Error) + Send + Sync + 'static) -> SharedFs {
        Arc::new(ErrorReportingFs { inner, on_failure: Arc::new(on_failure), disk_space: None, monitor: None })
    }

    /// Like [`ErrorReportingFs::wrap`], but also enforces the reserve of `disk_space`, and reports to `monitor`.
    pub fn with_disk_space(
        inner: SharedFs,
        disk_space: Arc<DiskSpace>,
        monitor: Arc<DiskMonitor>,
        on_failure: impl Fn(&Path, &io::Error) + Send + Sync + 'static,
    ) -> SharedFs {
        Arc::new(ErrorReportingFs {
            inner,
            on_failure: Arc::new(on_failure),
            disk_space: Some(disk_space),
            monitor: Some(monitor),
        })
    }

    /// Runs an operation that may need space for a directory entry.
    fn grow<T>(&self, path: &Path, work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let _timer = self.monitor.as_deref().map(|monitor| monitor.time_write(0));
        grow(self.disk_space.as_deref(), ReserveUse::Allowed, &*self.on_failure, path, work)
    }

    fn watch<T>(&self, path: &Path, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| report(&*self.on_failure, path, error))
    }
}

impl fmt::Debug for ErrorReportingFs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ErrorReportingFs").field(&self.inner).finish()
    }
}

fn report(on_failure: &IoFailureCallback, path: &Path, error: &io::Error) {
    let is_disk_failure = matches!(
        error.kind(),
        io::ErrorKind::StorageFull
            | io::ErrorKind::ReadOnlyFilesystem
            | io::ErrorKind::QuotaExceeded
            | io::ErrorKind::WriteZero
    );
    if is_disk_failure || error.raw_os_error().is_some_and(|number| os::DISK_FAILED.contains(&number)) {
        on_failure(path, error);
    }
}

/// Runs an operation that needs space, and reports its failure.
fn grow<T>(
    disk_space: Option<&DiskSpace>,
    reserve_use: ReserveUse,
    on_failure: &IoFailureCallback,
    path: &Path,
    mut work: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let Some(disk_space) = disk_space else { return work().inspect_err(|error| report(on_failure, path, error)) };
    disk_space.run_with_space(reserve_use, work).inspect_err(|error| {
        if !is_out_of_space(error) {
            report(on_failure, path, error);
        }
    })
}

impl FileSystem for ErrorReportingFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        // A read that waits behind a large replay says nothing about writes, so it is not timed.
        let inner = match mode {
            OpenMode::Read => self.watch(path, self.inner.open(path, mode))?,
            OpenMode::Create | OpenMode::Fresh => self.grow(path, || self.inner.open(path, mode))?,
        };
        Ok(Arc::new(ErrorReportingFile {
            inner,
            path: path.into(),
            on_failure: self.on_failure.clone(),
            disk_space: self.disk_space.clone(),
            monitor: self.monitor.clone(),
            unsynced_bytes: AtomicU64::new(0),
            is_bulk: is_bulk(path),
        }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.watch(dir, self.inner.list(dir))
    }

    fn stat(&self, path: &Path) -> io::Result<Option<FileStat>> {
        self.watch(path, self.inner.stat(path))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.grow(dir, || self.inner.create_dir_all(dir))
    }

    fn set_access(&self, path: &Path, like: Option<&Path>) -> io::Result<()> {
        self.inner.set_access(path, like)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.grow(from, || self.inner.rename(from, to))
    }

    fn reflink(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.grow(name, || self.inner.reflink(file, name))
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.grow(name, || self.inner.link(file, name))
    }

    fn reserve(&self, path: &Path, len: u64) {
        self.inner.reserve(path, len);
    }

    fn progress(&self) -> u64 {
        self.inner.progress()
    }

    fn uncached_ranges(&self, path: &Path, bytes: Range<u64>) -> Vec<Range<u64>> {
        self.inner.uncached_ranges(path, bytes)
    }

    fn drop_pages(&self, path: std::path::PathBuf, bytes: Range<u64>) {
        self.inner.drop_pages(path, bytes);
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.watch(path, self.inner.remove_file(path))
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.watch(dir, self.inner.remove_dir_all(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let _timer = self.monitor.as_deref().map(|monitor| monitor.time_sync(0));
        self.watch(dir, self.inner.sync_dir(dir))
    }

    fn read_link(&self, path: &Path) -> io::Result<Option<std::path::PathBuf>> {
        self.inner.read_link(path)
    }

    fn volume(&self, dir: &Path) -> io::Result<VolumeSpace> {
        self.inner.volume(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let inner = self.grow(path, || self.inner.lock(path))?;
        let on_failure = self.on_failure.clone();
        let disk_space = self.disk_space.clone();
        Ok(Box::new(ErrorReportingFileLock { inner, path: path.into(), on_failure, disk_space }))
    }

    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>> {
        self.inner.lock_holder(path)
    }

    fn remote(&self) -> Option<&dyn RemoteFs> {
        self.inner.remote()
    }
}

struct ErrorReportingFile {
    inner: Arc<dyn File>,
    path: Arc<Path>,
    on_failure: Arc<IoFailureCallback>,
    disk_space: Option<Arc<DiskSpace>>,
    monitor: Option<Arc<DiskMonitor>>,
    /// The bytes written through this handle since its last sync.
    unsynced_bytes: AtomicU64,
    is_bulk: bool,
}

impl ErrorReportingFile {
    #[inline]
    fn watch<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| report(&*self.on_failure, &self.path, error))
    }
}

impl fmt::Debug for ErrorReportingFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ErrorReportingFile").field(&self.inner).finish()
    }
}

impl File for ErrorReportingFile {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        let len = parts.iter().map(|part| part.len() as u64).sum();
        self.unsynced_bytes.fetch_add(len, Ordering::Relaxed);
        let _timer = self.monitor.as_deref().map(|monitor| monitor.time_write(len));

        let disk_space = self.disk_space.as_deref();
        let on_failure = &*self.on_failure;
        if !self.is_bulk || disk_space.is_some_and(DiskSpace::is_restoring) {
            // Copy `parts`, because a write consumes the slices and may be retried.
            return grow(disk_space, ReserveUse::Allowed, on_failure, &self.path, || {
                self.inner.write_at(position, &mut parts.to_vec())
            });
        }

        // Bulk files contain user records. They may use only half of the reserve, and never shrink the reserve file.
        if let Some(disk_space) = disk_space {
            disk_space.account_for_write(len)?;
        }
        grow(disk_space, ReserveUse::Forbidden, on_failure, &self.path, || self.inner.write_at(position, parts))
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.watch(self.inner.read_at(position, buffer))
    }

    fn prefetch(&self, bytes: Range<u64>) -> io::Result<()> {
        self.inner.prefetch(bytes)
    }

    fn evict_from(&self, position: u64) {
        self.inner.evict_from(position);
    }

    fn len(&self) -> io::Result<u64> {
        self.watch(self.inner.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        grow(self.disk_space.as_deref(), ReserveUse::Allowed, &*self.on_failure, &self.path, || self.inner.set_len(len))
    }

    fn reserve(&self, len: u64) {
        self.inner.reserve(len);
    }

    fn sync(&self) -> io::Result<()> {
        let bytes = self.unsynced_bytes.swap(0, Ordering::Relaxed);
        let _timer = self.monitor.as_deref().map(|monitor| monitor.time_sync(bytes));
        self.watch(self.inner.sync())
    }

    fn map(&self, len: u64) -> io::Result<Arc<dyn MappedFile>> {
        let inner = self.watch(self.inner.map(len))?;
        Ok(Arc::new(ErrorReportingMappedFile { inner, path: self.path.clone(), on_failure: self.on_failure.clone() }))
    }
}

struct ErrorReportingMappedFile {
    inner: Arc<dyn MappedFile>,
    path: Arc<Path>,
    on_failure: Arc<IoFailureCallback>,
}

impl fmt::Debug for ErrorReportingMappedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ErrorReportingMappedFile").field(&self.inner).finish()
    }
}

#[allow(unsafe_code)]
impl MappedFile for ErrorReportingMappedFile {
    fn len(&self) -> u64 {
        self.inner.len()
    }

    fn is_cached(&self, position: u64) -> bool {
        self.inner.is_cached(position)
    }

    // SAFETY: the caller upholds the contract of `MappedFile::slice` for the same bytes.
    unsafe fn slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        unsafe { self.inner.slice(start, len) }.inspect_err(|error| report(&*self.on_failure, &self.path, error))
    }

    // SAFETY: the caller upholds the contract of `MappedFile::slice` for the same bytes.
    unsafe fn sparse_slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        unsafe { self.inner.sparse_slice(start, len) }.inspect_err(|error| report(&*self.on_failure, &self.path, error))
    }

    fn weak_ref(&self) -> Option<WeakMmapRef> {
        self.inner.weak_ref()
    }
}

struct ErrorReportingFileLock {
    inner: Box<dyn FileLock>,
    path: Box<Path>,
    on_failure: Arc<IoFailureCallback>,
    disk_space: Option<Arc<DiskSpace>>,
}

impl fmt::Debug for ErrorReportingFileLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ErrorReportingFileLock").field(&self.inner).finish()
    }
}

impl FileLock for ErrorReportingFileLock {
    fn set_holder(&self, text: &str) -> io::Result<()> {
        match &self.disk_space {
            Some(disk_space) => disk_space.run_with_space(ReserveUse::Allowed, || self.inner.set_holder(text)),
            None => self.inner.set_holder(text),
        }
    }

    fn sync_volume(&self) -> io::Result<()> {
        self.inner.sync_volume().inspect_err(|error| report(&*self.on_failure, &self.path, error))
    }
}
