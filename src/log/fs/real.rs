//! The machine's file system.

use std::fs;
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::FlockOperation;
use rustix::io::Errno;
use rustix::process::{Flock, FlockType};
use strandline_common::blocking::in_place;

use super::map::FileMap;
use super::writeback::Writeback;
use super::{Entry, File, FileLock, FileSystem, Map, OpenMode, SharedFs, Stat, Volume, holder_text};

/// The maximum number of parts in one vectored write (Linux's `IOV_MAX`).
const MOST_PARTS: usize = 1024;

/// The machine's file system.
#[derive(Debug, Default, Clone, Copy)]
pub struct RealFs;

impl RealFs {
    /// Returns the machine's file system as a shared one.
    pub fn shared() -> SharedFs {
        super::windows::machine()
    }

    /// Returns whether two existing paths are on the same volume, so that files can be linked from one to the other.
    pub fn is_same_volume(one: &Path, other: &Path) -> bool {
        let volume = |path: &Path| fs::metadata(path).map(|data| data.dev()).ok();
        volume(one).is_some_and(|one| volume(other) == Some(one))
    }
}

impl FileSystem for RealFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => {}
            OpenMode::Create => {
                options.write(true).create(true).truncate(false);
            }
            OpenMode::Fresh => {
                options.write(true).create(true).truncate(true);
            }
        }
        Ok(Arc::new(RealFile { file: Arc::new(options.open(path)?), writeback: Writeback::default() }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if let Ok(name) = entry.file_name().into_string() {
                entries.push(Entry { name, is_dir: entry.file_type()?.is_dir() });
            }
        }
        Ok(entries)
    }

    fn stat(&self, path: &Path) -> io::Result<Option<Stat>> {
        match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
            Ok(data) => {
                let modified = data.mtime().saturating_mul(1000).saturating_add(data.mtime_nsec() / 1_000_000);
                let is_linked = data.is_file() && data.nlink() > 1;
                Ok(Some(Stat { len: data.len(), modified, is_linked, id: (data.dev(), data.ino()) }))
            }
        }
    }

    fn read_link(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        path.is_symlink().then(|| fs::read_link(path)).transpose()
    }

    fn set_access(&self, path: &Path, like: Option<&Path>) -> io::Result<()> {
        let own = fs::metadata(path)?;
        let mode = match like.map(fs::metadata).transpose()? {
            None => own.mode() & !0o077,
            Some(like) => {
                let has_group = like.gid() == own.gid() || chown(path, None, Some(like.gid())).is_ok();
                // Only root may give a file away.
                let _ = chown(path, Some(like.uid()), None);
                if has_group { like.mode() } else { like.mode() & !0o070 }
            }
        };
        match mode == own.mode() {
            true => Ok(()),
            false => fs::set_permissions(path, fs::Permissions::from_mode(mode & 0o7777)),
        }
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn reflink(&self, file: &Path, name: &Path) -> io::Result<()> {
        /// The last volume without shared blocks. Trying costs as much as a link.
        static WITHOUT: AtomicU64 = AtomicU64::new(u64::MAX);
        let source = fs::File::open(file)?;
        let volume = source.metadata()?.dev();
        if WITHOUT.load(Ordering::Relaxed) == volume {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let target = fs::OpenOptions::new().write(true).create_new(true).open(name)?;
        rustix::fs::ioctl_ficlone(&target, &source).map_err(|error| {
            if matches!(error, Errno::OPNOTSUPP | Errno::NOTTY | Errno::NOSYS) {
                WITHOUT.store(volume, Ordering::Relaxed);
            }
            // The caller shares or copies the file in another way, which needs the name.
            match fs::remove_file(name) {
                Ok(()) => error.into(),
                Err(removing) => removing,
            }
        })
    }

    #[cfg(any(not(target_os = "linux"), feature = "portable"))]
    fn reflink(&self, _file: &Path, _name: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        fs::hard_link(file, name)
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn reserve(&self, path: &Path, len: u64) {
        let path = path.to_owned();
        // Without a thread, the file gets its space while it grows.
        let _ = std::thread::Builder::new().name("reserve".to_owned()).spawn(move || reserve(&path, len));
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        in_place(|| fs::File::open(dir)?.sync_all())
    }

    fn volume(&self, dir: &Path) -> io::Result<Volume> {
        let volume = rustix::fs::statvfs(dir)?;
        let bytes = |blocks: u64| blocks.saturating_mul(volume.f_frsize);
        Ok(Volume { total: bytes(volume.f_blocks), usable: bytes(volume.f_bavail) })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let file = fs::OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        let dir = path.parent().unwrap_or(Path::new(".")).to_owned();
        Ok(Box::new(RealLock { file, dir }))
    }

    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>> {
        let file = match fs::File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        // A JVM takes a lock that belongs to a process, and the kernel names that process. The query takes no lock.
        if let Some(lock) = rustix::process::fcntl_getlk(&file, &Flock::from(FlockType::WriteLock))? {
            return Ok(Some(lock.pid.map_or_else(|| "(unknown)".to_owned(), |pid| pid.to_string())));
        }
        // Our own lock can only be tested by trying to take it. A shared lock is used, and closing the file releases
        // it.
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockShared) {
            Ok(()) => Ok(None),
            Err(Errno::WOULDBLOCK) => Ok(Some(holder_text(self, path))),
            Err(error) => Err(error.into()),
        }
    }
}

/// Other files need space too, so a reserved one takes at most this part of what is free.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
const MOST_OF_FREE_SPACE: u64 = 8;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn reserve(path: &Path, len: u64) {
    let beside = super::with_suffix(path, ".tmp");
    let make = || {
        let free = RealFs.volume(path.parent().unwrap_or(Path::new(".")))?.usable;
        if len > free / MOST_OF_FREE_SPACE {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = fs::File::create(&beside)?;
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, len)?;
        fs::rename(&beside, path)
    };
    let made: io::Result<()> = make();
    if made.is_err() {
        // The log may have moved or be deleted meanwhile. What stays is removed when it is opened.
        let _ = fs::remove_file(&beside);
    }
}

#[derive(Debug)]
struct RealLock {
    file: fs::File,
    /// What is synced if the system has no `syncfs`.
    #[cfg_attr(all(target_os = "linux", not(feature = "portable")), allow(dead_code))]
    dir: PathBuf,
}

impl FileLock for RealLock {
    fn set_holder(&self, text: &str) -> io::Result<()> {
        self.file.set_len(0)?;
        self.file.write_all_at(text.as_bytes(), 0)
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn sync_volume(&self) -> io::Result<()> {
        // The kernel reports write errors since a file was opened. This file is open as long as the broker runs.
        Ok(in_place(|| rustix::fs::syncfs(&self.file))?)
    }

    #[cfg(any(not(target_os = "linux"), feature = "portable"))]
    fn sync_volume(&self) -> io::Result<()> {
        in_place(|| sync_all(&self.dir))
    }
}

/// Syncs each file and folder in `dir`, for systems without `syncfs`. Files that were synced before cost little.
#[cfg_attr(all(target_os = "linux", not(feature = "portable")), allow(dead_code))]
fn sync_all(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        let synced = match entry.file_type()? {
            kind if kind.is_dir() => sync_all(&path),
            kind if kind.is_file() => fs::File::open(&path).and_then(|file| file.sync_all()),
            _ => Ok(()),
        };
        match synced {
            // Retention may delete files meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            synced => synced?,
        }
    }
    fs::File::open(dir)?.sync_all()
}

#[derive(Debug)]
struct RealFile {
    file: Arc<fs::File>,
    writeback: Writeback,
}

impl File for RealFile {
    fn write_at(&self, mut position: u64, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        while !parts.is_empty() {
            let most = parts.len().min(MOST_PARTS);
            match rustix::io::pwritev(&*self.file, &parts[..most], position) {
                Ok(0) if parts.iter().all(|part| part.is_empty()) => break,
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    position += written as u64;
                    IoSlice::advance_slices(&mut parts, written);
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.writeback.appended(&self.file, position);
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

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        in_place(|| self.file.sync_data())
    }

    fn map(&self, len: u64) -> io::Result<Arc<dyn Map>> {
        Ok(Arc::new(FileMap::new(&self.file, len)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::{Durability, read_file, replace_file};

    #[test]
    fn a_map_sees_later_writes() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealFs.open(&dir.path().join("a"), OpenMode::Create).unwrap();
        let map = file.map(1 << 30).unwrap();
        file.write_at(0, &mut [IoSlice::new(b"one"), IoSlice::new(b""), IoSlice::new(b"two")]).unwrap();
        let slice = map.slice(1, 4).unwrap();
        drop(map);
        RealFs.remove_file(&dir.path().join("a")).unwrap();
        assert_eq!(&slice[..], b"netw");
        assert!(file.map(10).unwrap().slice(5, 6).is_err());
    }

    #[test]
    fn a_write_with_many_parts_uses_several_calls() {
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
    fn a_second_lock_is_refused_until_the_first_is_dropped() {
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
    fn the_holder_of_a_lock_is_read_without_taking_it() {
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
    fn a_data_dir_is_synced_without_syncfs() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("flights-0");
        fs::create_dir(&log).unwrap();
        fs::write(log.join("0.log"), "records").unwrap();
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
    fn a_file_is_replaced_whole() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("checkpoint");
        assert_eq!(read_file(&RealFs, &path, 10).unwrap(), None);
        replace_file(&RealFs, &path, b"old and long", Durability::Synced).unwrap();
        replace_file(&RealFs, &path, b"new", Durability::Lazy).unwrap();
        assert_eq!(read_file(&RealFs, &path, 10).unwrap().unwrap(), b"new");
        assert_eq!(RealFs.list(dir.path()).unwrap().len(), 1);
        assert!(read_file(&RealFs, &path, 2).unwrap_err().to_string().contains("3 bytes"));
    }
}
