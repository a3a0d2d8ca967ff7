//! A wrapper that skips every fsync, for data directories that are deleted when their broker stops.
//!
//! Crash: the page cache outlives a killed broker, so a restart loses nothing. There are no guarantees after a power
//! failure.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{DirEntry, File, FileLock, FileStat, FileSystem, MappedFile, OpenMode, RemoteFs, SharedFs, VolumeSpace};

/// A file system whose syncs succeed immediately.
#[derive(Debug)]
pub struct NoFsyncFs(SharedFs);

impl NoFsyncFs {
    /// Forwards everything except syncs to `under`.
    pub fn over(under: SharedFs) -> SharedFs {
        Arc::new(NoFsyncFs(under))
    }
}

impl FileSystem for NoFsyncFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(NoFsyncFile(self.0.open(path, mode)?)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.0.list(dir)
    }

    fn stat(&self, path: &Path) -> io::Result<Option<FileStat>> {
        self.0.stat(path)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn reflink(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.0.reflink(file, name)
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.0.link(file, name)
    }

    fn reserve(&self, path: &Path, len: u64) {
        self.0.reserve(path, len);
    }

    fn uncached_ranges(&self, path: &Path, bytes: Range<u64>) -> Vec<Range<u64>> {
        self.0.uncached_ranges(path, bytes)
    }

    fn drop_pages(&self, path: PathBuf, bytes: Range<u64>) {
        self.0.drop_pages(path, bytes);
    }

    fn progress(&self) -> u64 {
        self.0.progress()
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.remove_dir_all(dir)
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn volume(&self, dir: &Path) -> io::Result<VolumeSpace> {
        self.0.volume(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        Ok(Box::new(NoFsyncFileLock(self.0.lock(path)?)))
    }

    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>> {
        self.0.lock_holder(path)
    }

    fn read_link(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        self.0.read_link(path)
    }

    fn set_access(&self, path: &Path, like: Option<&Path>) -> io::Result<()> {
        self.0.set_access(path, like)
    }

    fn remote(&self) -> Option<&dyn RemoteFs> {
        self.0.remote()
    }
}

#[derive(Debug)]
struct NoFsyncFile(Arc<dyn File>);

impl File for NoFsyncFile {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.0.write_at(position, parts)
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(position, buffer)
    }

    fn prefetch(&self, bytes: Range<u64>) -> io::Result<()> {
        self.0.prefetch(bytes)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn reserve(&self, len: u64) {
        self.0.reserve(len);
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn map(&self, len: u64) -> io::Result<Arc<dyn MappedFile>> {
        self.0.map(len)
    }
}

#[derive(Debug)]
struct NoFsyncFileLock(Box<dyn FileLock>);

impl FileLock for NoFsyncFileLock {
    fn set_holder(&self, text: &str) -> io::Result<()> {
        self.0.set_holder(text)
    }

    fn sync_volume(&self) -> io::Result<()> {
        Ok(())
    }
}
