//! The local file system. Platform-specific code is in `unix` and `windows`.

mod beyond_end;
mod budgeted;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::fs;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use strandline_common::blocking::in_place;
use strandline_common::os::{CloseOnFork, FileExt, sync_data, sync_dir};
#[cfg(unix)]
use unix as system;
#[cfg(windows)]
use windows as system;

pub(crate) use self::beyond_end::preallocated_bytes;
use self::budgeted::BudgetedFs;
use super::writeback::{self, PROCESS_WRITEBACK, Writeback, WritebackFile};
use super::{
    DirEntry, File, FileLock, FileStat, FileSystem, MappedFile, OpenMode, SharedFs, VolumeSpace, read_lock_holder,
};

/// Returns the process's current limit on open files and sockets, or `None` if it is unlimited.
pub(super) fn open_files_limit() -> Option<usize> {
    system::open_files_limit().and_then(|limit| usize::try_from(limit).ok())
}

/// Raises the process's soft limit on open files to its hard limit, as the JVM does.
///
/// # Errors
/// The operating system rejects the new limit.
pub fn raise_open_files_limit() -> io::Result<()> {
    system::raise_open_files_limit()
}

/// The local file system.
#[derive(Debug, Default, Clone, Copy)]
pub struct RealFs;

impl RealFs {
    /// Returns the local file system as a [`SharedFs`].
    pub fn shared() -> SharedFs {
        super::windows::local_fs()
    }

    /// Returns whether two existing paths are on the same volume, which hard links require.
    pub fn is_same_volume(one: &Path, other: &Path) -> bool {
        let volume = |path: &Path| system::stat(path).map(|stat| stat.id.device).ok();
        volume(one).is_some_and(|one| volume(other) == Some(one))
    }
}

impl FileSystem for RealFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        RealFile::open(path, mode, &PROCESS_WRITEBACK)
    }

    fn with_dirty_budget(&self, is_temporary: bool) -> Option<SharedFs> {
        Some(Arc::new(BudgetedFs::new(is_temporary)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let file_type = entry.file_type()?;
            entries.push(DirEntry { name, is_dir: file_type.is_dir(), is_link: file_type.is_symlink() });
        }
        Ok(entries)
    }

    fn stat(&self, path: &Path) -> io::Result<Option<FileStat>> {
        match system::stat(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            stat => stat.map(Some),
        }
    }

    fn read_link(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        if path.is_symlink() { fs::read_link(path).map(Some) } else { Ok(None) }
    }

    fn set_access(&self, path: &Path, like: Option<&Path>) -> io::Result<()> {
        system::set_access(path, like)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn reflink(&self, file: &Path, name: &Path) -> io::Result<()> {
        system::reflink(file, name)
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        system::link(file, name)
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn reserve(&self, path: &Path, len: u64) {
        let path = path.to_owned();
        // If the thread cannot be spawned, the file's space is simply allocated as it grows.
        let supervisor = strandline_common::supervisor::Supervisor::default();
        let _ = supervisor.spawn_thread("reserve", move || system::reserve(&path, len));
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn uncached_ranges(&self, path: &Path, bytes: Range<u64>) -> Vec<Range<u64>> {
        // After a failure, the caller evicts nothing. Its own reads report any problem with the file.
        super::uncached::uncached_ranges(path, bytes).unwrap_or_default()
    }

    fn drop_pages(&self, path: PathBuf, bytes: Range<u64>) {
        writeback::drop_pages(path, bytes);
    }

    fn progress(&self) -> u64 {
        PROCESS_WRITEBACK.steps_written()
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        in_place(|| sync_dir(dir))
    }

    fn volume(&self, dir: &Path) -> io::Result<VolumeSpace> {
        system::volume(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let file = fs::OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let close_on_fork = CloseOnFork::file(&file);
        system::lock(&file)?;
        let dir = path.parent().unwrap_or(Path::new(".")).to_owned();
        Ok(Box::new(RealFileLock { _close_on_fork: close_on_fork, file, process: std::process::id(), dir }))
    }

    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>> {
        let file = match fs::File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        system::lock_holder(&file, || read_lock_holder(self, path))
    }
}

#[derive(Debug)]
struct RealFileLock {
    _close_on_fork: CloseOnFork,
    file: fs::File,
    /// The process that took the lock.
    process: u32,
    /// The directory to sync where `syncfs` is unavailable.
    dir: PathBuf,
}

impl Drop for RealFileLock {
    fn drop(&mut self) {
        // Unlock explicitly, because closing the file does not release a lock that a forked child shares. Only the
        // locking process may unlock.
        if self.process == std::process::id() {
            system::unlock(&self.file);
        }
    }
}

impl FileLock for RealFileLock {
    fn set_holder(&self, text: &str) -> io::Result<()> {
        self.file.set_len(0)?;
        self.file.write_all_at(text.as_bytes(), 0)
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn sync_volume(&self) -> io::Result<()> {
        // The kernel does not pass `syncfs` on to a FUSE server.
        const FUSE_SUPER_MAGIC: i128 = 0x6573_5546;
        if i128::from(rustix::fs::fstatfs(&self.file)?.f_type) == FUSE_SUPER_MAGIC {
            return in_place(|| sync_all(&self.dir));
        }

        // `syncfs` reports write errors since the file was opened, and the lock file stays open for the broker's
        // lifetime.
        Ok(in_place(|| rustix::fs::syncfs(&self.file))?)
    }

    #[cfg(any(not(target_os = "linux"), feature = "portable"))]
    fn sync_volume(&self) -> io::Result<()> {
        in_place(|| sync_all(&self.dir))
    }
}

/// Recursively syncs every file and directory in `dir`, where `syncfs` is unavailable. Syncing a clean file is cheap.
fn sync_all(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        let synced = match entry.file_type()? {
            kind if kind.is_dir() => sync_all(&path),
            kind if kind.is_file() => system::sync_file(&path),
            _ => Ok(()),
        };
        match synced {
            // Retention may delete files concurrently.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            synced => synced?,
        }
    }
    sync_dir(dir)
}

#[derive(Debug)]
struct RealFile {
    file: Arc<fs::File>,
    writeback: Arc<Writeback>,
    writeback_file: WritebackFile,
}

impl RealFile {
    /// Opens a file whose appends count toward the budget of `writeback`.
    fn open(path: &Path, mode: OpenMode, writeback: &Arc<Writeback>) -> io::Result<Arc<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => {}
            OpenMode::Create => {
                options.write(true).create(true).truncate(false);
            }
            OpenMode::Fresh => {
                options.write(true).create(true).truncate(true);
                system::reject_links(&mut options);
            }
        }

        let file = Arc::new(options.open(path)?);
        let writeback_file = WritebackFile::new(&file, path);
        Ok(Arc::new(RealFile { file, writeback: Arc::clone(writeback), writeback_file }))
    }
}

impl File for RealFile {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        let end = system::write_at(&self.file, position, parts)?;
        self.writeback.appended(&self.writeback_file, position..end);
        Ok(())
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut read = 0;
        while read < buffer.len() {
            match self.file.read_at(&mut buffer[read..], position + read as u64) {
                Ok(0) => break,
                Ok(bytes) => read += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(read)
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn prefetch(&self, bytes: Range<u64>) -> io::Result<()> {
        super::page_loading::load(&self.file, bytes)
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn evict_from(&self, position: u64) {
        /// The kernel keeps a page that starts before the range, and this is the size of its largest pages.
        const MAX_PAGE_BYTES: u64 = 2 << 20;

        // This fails only for files that have no page cache.
        let _ =
            rustix::fs::fadvise(&self.file, position - position % MAX_PAGE_BYTES, None, rustix::fs::Advice::DontNeed);
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn reserve(&self, len: u64) {
        // On failure, the file's space is simply allocated as it grows.
        let _ = system::reserve_in(&self.file, len);
    }

    fn sync(&self) -> io::Result<()> {
        in_place(|| sync_data(&self.file))
    }

    fn map(&self, len: u64) -> io::Result<Arc<dyn MappedFile>> {
        system::map(&self.file, len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::{FsyncMode, read_file, replace_file};

    #[test]
    #[cfg(unix)]
    #[allow(unsafe_code)]
    fn a_map_sees_later_writes() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealFs.open(&dir.path().join("a"), OpenMode::Create).unwrap();
        let map = file.map(1 << 30).unwrap();
        file.write_at(0, &mut [IoSlice::new(b"one"), IoSlice::new(b""), IoSlice::new(b"two")]).unwrap();
        // SAFETY: these bytes are written, and do not change while the slice is in use.
        let slice = unsafe { map.slice(1, 4) }.unwrap();
        drop(map);
        RealFs.remove_file(&dir.path().join("a")).unwrap();
        assert_eq!(&slice[..], b"netw");
        // SAFETY: the call fails, so no bytes are read.
        assert!(unsafe { file.map(10).unwrap().slice(5, 6) }.is_err());
    }

    #[test]
    fn write_at_handles_more_parts_than_iov_max() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealFs.open(&dir.path().join("a"), OpenMode::Create).unwrap();
        let mut parts: Vec<_> = (0..5000).map(|_| IoSlice::new(b"ab")).collect();
        file.write_at(3, &mut parts).unwrap();
        assert_eq!(file.len().unwrap(), 10_003);
        let mut bytes = [0; 8];
        assert_eq!(file.read_at(9_999, &mut bytes).unwrap(), 4);
        assert_eq!(&bytes[..4], b"abab");
    }

    #[test]
    fn second_lock_fails_until_the_first_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(".lock");
        let first = RealFs.lock(&path).unwrap();
        first.set_holder("7").unwrap();
        assert_eq!(RealFs.lock(&path).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert_eq!(read_file(&RealFs, &path, 100).unwrap().unwrap(), b"7");
        drop(first);
        RealFs.lock(&path).unwrap();
    }

    #[test]
    fn lock_holder_reports_the_holder_without_locking() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(".lock");
        assert_eq!(RealFs.lock_holder(&path).unwrap(), None);
        assert!(!path.exists());
        let lock = RealFs.lock(&path).unwrap();
        lock.set_holder("7").unwrap();
        assert_eq!(RealFs.lock_holder(&path).unwrap().as_deref(), Some("7"));
        drop(lock);
        assert_eq!(RealFs.lock_holder(&path).unwrap(), None);
        RealFs.lock(&path).unwrap();
    }

    #[test]
    fn sync_all_syncs_a_directory_tree() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("flights-0");
        fs::create_dir(&log).unwrap();
        fs::write(log.join("0.log"), "records").unwrap();
        #[cfg(unix)]
        std::os::unix::fs::symlink("nowhere", dir.path().join("link")).unwrap();
        sync_all(dir.path()).unwrap();
        assert_eq!(sync_all(&dir.path().join("none")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn a_volume_reports_its_free_space() {
        let dir = tempfile::tempdir().unwrap();
        let volume = RealFs.volume(dir.path()).unwrap();
        assert!(volume.total > 0 && volume.usable <= volume.total, "{volume:?}");
        assert!(RealFs.volume(&dir.path().join("none")).is_err());
    }

    #[test]
    fn replace_file_replaces_the_entire_contents() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("checkpoint");
        assert_eq!(read_file(&RealFs, &path, 10).unwrap(), None);
        replace_file(&RealFs, &path, b"old and long", FsyncMode::Synced).unwrap();
        replace_file(&RealFs, &path, b"new", FsyncMode::Lazy).unwrap();
        assert_eq!(read_file(&RealFs, &path, 10).unwrap().unwrap(), b"new");
        assert_eq!(RealFs.list(dir.path()).unwrap().len(), 1);
        assert!(read_file(&RealFs, &path, 2).unwrap_err().to_string().contains("3 bytes"));
    }
}
