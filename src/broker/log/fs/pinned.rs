//! A wrapper that rejects every path in a directory once that directory has been moved, replaced or deleted.
//!
//! Otherwise a broker would recreate the directory, write to its replacement, or mistake intact segments for missing
//! ones. The directory is identified by its lock file, which stays open, so that its inode number cannot be reused.
//!
//! Each path-based operation costs one extra `stat`. Open files are not wrapped, because they follow the directory when
//! it moves, so appends have no overhead.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use strandline_common::ids::Timestamp;

use super::{
    DirEntry, File, FileIdentity, FileLock, FileStat, FileSystem, OpenMode, RemoteFs, SharedFs, VolumeSpace, read_file,
};

/// A substring of every [`DirectoryLost`] message, used to recognize the error in a broker's log output.
pub const DIRECTORY_LOST: &str = "was moved, replaced or deleted while in use";

/// An error indicating that a path no longer refers to the data directory that was opened there.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DirectoryLost {
    /// The whole directory is gone.
    #[error("the data directory {} {DIRECTORY_LOST}: open it again at its current location", .0.display())]
    Moved(PathBuf),
    /// The directory's files were overwritten by a copy.
    #[error(
        "the content of {} {DIRECTORY_LOST}: restore the backup again, into an empty directory",
        .0.display()
    )]
    Overwritten(PathBuf),
    /// The directory of an open partition is gone.
    #[error(
        "the partition directory {} {DIRECTORY_LOST}: put it back if you can, and restart the broker",
        .0.display()
    )]
    Partition(PathBuf),
}

/// The lock file as its holder wrote it.
#[derive(Debug)]
struct LockFileStamp {
    modified: Timestamp,
    content: Vec<u8>,
}

/// The [`FileStat::id`] of a directory and of its lock file.
#[derive(Debug, Clone, Copy)]
struct DirectoryIdentity {
    root: FileIdentity,
    lock_file: FileIdentity,
}

/// A file system that is tied to one directory. Paths outside that directory are not checked.
#[derive(Debug)]
pub struct PinnedDirFs {
    inner: SharedFs,
    root: PathBuf,
    lock_file: PathBuf,
    identity: OnceLock<DirectoryIdentity>,
    lock_stamp: OnceLock<LockFileStamp>,
    loss: OnceLock<DirectoryLost>,
    is_released: Arc<AtomicBool>,
}

/// A wrapper for the directory's lock that sets `is_released` when dropped.
#[derive(Debug)]
struct PinnedDirLock {
    inner: Box<dyn FileLock>,
    is_released: Arc<AtomicBool>,
}

impl FileLock for PinnedDirLock {
    fn set_holder(&self, text: &str) -> io::Result<()> {
        self.inner.set_holder(text)
    }

    fn sync_volume(&self) -> io::Result<()> {
        self.inner.sync_volume()
    }
}

impl Drop for PinnedDirLock {
    fn drop(&mut self) {
        self.is_released.store(true, Ordering::Release);
    }
}

impl PinnedDirFs {
    /// Wraps `inner`. Checking starts when the file `lock_name` in `root` is locked, or when [`PinnedDirFs::pin`] is
    /// called.
    pub fn new(inner: SharedFs, root: &Path, lock_name: &str) -> Arc<PinnedDirFs> {
        Arc::new(PinnedDirFs {
            inner,
            root: root.to_owned(),
            lock_file: root.join(lock_name),
            identity: OnceLock::new(),
            lock_stamp: OnceLock::new(),
            loss: OnceLock::new(),
            is_released: Arc::default(),
        })
    }

    /// Records the directory's identity, and returns the ID of its lock file. The caller must keep that file open.
    ///
    /// # Errors
    /// File system errors.
    pub fn pin(&self) -> io::Result<FileIdentity> {
        let id_of = |path: &Path| io::Result::Ok(self.inner.stat(path)?.ok_or(io::ErrorKind::NotFound)?.id);
        let identity = DirectoryIdentity { root: id_of(&self.root)?, lock_file: id_of(&self.lock_file)? };
        Ok(self.identity.get_or_init(|| identity).lock_file)
    }

    /// Checks that the directory is still at its path.
    ///
    /// # Errors
    /// The failure is permanent, even if the directory returns, because operations may have failed halfway.
    pub fn check(&self) -> Result<(), DirectoryLost> {
        if let Some(loss) = self.loss.get() {
            return Err(loss.clone());
        }
        let Some(identity) = self.identity.get() else { return Ok(()) };

        match self.detect_loss(identity) {
            Ok(Some(loss)) => Err(self.fail(loss)),
            Err(error) if proves_loss(&error) => Err(self.fail(DirectoryLost::Moved(self.root.clone()))),
            Ok(None) | Err(_) => Ok(()),
        }
    }

    /// Rejects all further operations. Returns the first loss that was recorded.
    pub fn fail(&self, loss: DirectoryLost) -> DirectoryLost {
        self.loss.get_or_init(|| loss).clone()
    }

    /// Starts detecting in-place overwrites of the directory, which preserve inode numbers. Call this after the holder
    /// has been written to the lock file. Has no effect if that file is unreadable, as for a directory in an object
    /// store.
    pub fn watch_for_overwrite(&self) {
        if let Ok(Some(stat)) = self.inner.stat(&self.lock_file)
            && let Ok(Some(content)) = self.read_lock_file()
        {
            self.lock_stamp.get_or_init(|| LockFileStamp { modified: stat.modified, content });
        }
    }

    /// Detects whether the directory has been moved, replaced or overwritten since `identity` was recorded.
    fn detect_loss(&self, identity: &DirectoryIdentity) -> io::Result<Option<DirectoryLost>> {
        let moved = || Ok(Some(DirectoryLost::Moved(self.root.clone())));
        let Some(lock) = self.inner.stat(&self.lock_file)?.filter(|lock| lock.id == identity.lock_file) else {
            return moved();
        };
        // A copy made with hard links shares the lock file's inode, so check the directory's inode too.
        if lock.is_linked && self.inner.stat(&self.root)?.is_none_or(|root| root.id != identity.root) {
            return moved();
        }

        let is_overwritten = match self.lock_stamp.get() {
            // Once the lock is released, the next broker may legitimately rewrite the lock file.
            _ if self.is_released.load(Ordering::Acquire) => false,
            // A newer modification time may just come from `touch`, so compare the contents.
            Some(stamp) if lock.modified > stamp.modified => self.read_lock_file()?.as_ref() != Some(&stamp.content),
            // An older modification time means that an earlier copy was restored over the file.
            Some(stamp) => lock.modified < stamp.modified,
            None => false,
        };
        Ok(is_overwritten.then(|| DirectoryLost::Overwritten(self.root.clone())))
    }

    fn read_lock_file(&self) -> io::Result<Option<Vec<u8>>> {
        read_file(&*self.inner, &self.lock_file, 4096)
    }

    fn check_path(&self, path: &Path) -> io::Result<()> {
        if path.starts_with(&self.root) { self.check().map_err(io::Error::other) } else { Ok(()) }
    }

    /// Checks the directory after a read, so that a result from a different directory is never returned.
    fn checked_read<T>(&self, path: &Path, result: io::Result<T>) -> io::Result<T> {
        // Readers can outlive the broker, whose directory may then be deleted normally.
        let is_missing = result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        if is_missing && self.is_released.load(Ordering::Acquire) && self.loss.get().is_none() {
            return result;
        }
        self.check_path(path).and(result)
    }

    /// Checks the directory before a write, and again if the write fails, because the directory may have moved in
    /// between.
    fn checked_change<T>(&self, path: &Path, change: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.check_path(path)?;
        change().or_else(|error| self.checked_read(path, Err(error)))
    }
}

/// Distinguishes a lost directory from a failing disk, which may recover.
fn proves_loss(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotADirectory | io::ErrorKind::StaleNetworkFileHandle)
        || error.get_ref().is_some_and(|cause| cause.is::<DirectoryLost>())
}

impl FileSystem for PinnedDirFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        match mode {
            OpenMode::Read => self.checked_read(path, self.inner.open(path, mode)),
            OpenMode::Create | OpenMode::Fresh => self.checked_change(path, || self.inner.open(path, mode)),
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.checked_read(dir, self.inner.list(dir))
    }

    fn stat(&self, path: &Path) -> io::Result<Option<FileStat>> {
        self.checked_read(path, self.inner.stat(path))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.checked_change(dir, || self.inner.create_dir_all(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.checked_change(from, || self.inner.rename(from, to))
    }

    fn reflink(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.checked_change(file, || self.inner.reflink(file, name))
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.checked_change(file, || self.inner.link(file, name))
    }

    fn reserve(&self, path: &Path, len: u64) {
        if self.check_path(path).is_ok() {
            self.inner.reserve(path, len);
        }
    }

    fn uncached_ranges(&self, path: &Path, bytes: Range<u64>) -> Vec<Range<u64>> {
        self.inner.uncached_ranges(path, bytes)
    }

    fn drop_pages(&self, path: PathBuf, bytes: Range<u64>) {
        self.inner.drop_pages(path, bytes);
    }

    fn progress(&self) -> u64 {
        self.inner.progress()
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.checked_change(path, || self.inner.remove_file(path))
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.checked_change(dir, || self.inner.remove_dir_all(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.checked_read(dir, self.inner.sync_dir(dir))
    }

    fn volume(&self, dir: &Path) -> io::Result<VolumeSpace> {
        self.checked_read(dir, self.inner.volume(dir))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let lock = self.checked_change(path, || self.inner.lock(path))?;
        if path == self.lock_file && self.identity.get().is_none() {
            self.pin()?;
            return Ok(Box::new(PinnedDirLock { inner: lock, is_released: self.is_released.clone() }));
        }
        Ok(lock)
    }

    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>> {
        self.checked_read(path, self.inner.lock_holder(path))
    }

    fn read_link(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        self.checked_read(path, self.inner.read_link(path))
    }

    fn set_access(&self, path: &Path, like: Option<&Path>) -> io::Result<()> {
        self.checked_change(path, || self.inner.set_access(path, like))
    }

    fn remote(&self) -> Option<&dyn RemoteFs> {
        self.inner.remote()
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::fs;

    use super::*;
    use crate::dir::LOCK;
    use crate::fs::RealFs;

    /// Pins a directory with one segment, and then renames it to `moved`.
    fn pin_and_move(parent: &Path) -> (Arc<PinnedDirFs>, Box<dyn FileLock>) {
        let root = parent.join("data");
        let pinned = PinnedDirFs::new(RealFs::shared(), &root, LOCK);
        pinned.create_dir_all(&root).unwrap();
        let lock = pinned.lock(&root.join(LOCK)).unwrap();
        pinned.open(&root.join("0.log"), OpenMode::Create).unwrap();

        fs::rename(&root, parent.join("moved")).unwrap();
        (pinned, lock)
    }

    #[test]
    fn operations_on_a_moved_directory_fail_without_recreating_it() {
        let operations: [fn(&PinnedDirFs, &Path) -> io::Result<()>; 7] = [
            |fs, path| fs.open(path, OpenMode::Read).map(drop),
            |fs, path| fs.open(path, OpenMode::Fresh).map(drop),
            |fs, path| fs.stat(path).map(drop),
            |fs, path| fs.list(path).map(drop),
            |fs, path| fs.create_dir_all(path),
            |fs, path| fs.remove_file(path),
            |fs, path| fs.rename(path, &path.with_extension("deleted")),
        ];
        for operation in operations {
            let parent = tempfile::tempdir().unwrap();
            let (pinned, _lock) = pin_and_move(parent.path());

            let error = operation(&pinned, &pinned.root.join("0.log")).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::Other);
            assert!(error.to_string().contains(DIRECTORY_LOST), "{error}");
            assert!(!pinned.root.exists());
        }
    }

    #[test]
    fn hard_linked_replacement_directory_is_not_modified() {
        let parent = tempfile::tempdir().unwrap();
        let (pinned, _lock) = pin_and_move(parent.path());
        fs::create_dir(&pinned.root).unwrap();
        for name in [LOCK, "0.log"] {
            fs::hard_link(parent.path().join("moved").join(name), pinned.root.join(name)).unwrap();
        }

        pinned.remove_file(&pinned.root.join("0.log")).unwrap_err();
        assert!(pinned.root.join("0.log").exists());
    }

    #[test]
    fn a_detected_loss_is_permanent_and_limited_to_the_directory() {
        let parent = tempfile::tempdir().unwrap();
        let (pinned, _lock) = pin_and_move(parent.path());
        pinned.check().unwrap_err();

        fs::rename(parent.path().join("moved"), &pinned.root).unwrap();
        pinned.check().unwrap_err();
        pinned.create_dir_all(&parent.path().join("data-copy")).unwrap();
    }
}
