//! A wrapper that rejects every path in a directory once that directory has been moved, replaced or deleted.
//!
//! Otherwise a broker would recreate the directory, write to its replacement, or mistake intact segments for missing
//! ones. The directory is identified by its lock file, which stays open, so that its inode number cannot be reused.
//!
//! Each operation on a path costs one extra `stat`. Open files are not wrapped, so appends cost nothing extra: they
//! follow the directory when it moves.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use super::{DirEntry, File, FileLock, FileStat, FileSystem, OpenMode, RemoteFs, SharedFs, VolumeSpace};

/// Part of every [`DirectoryLost`] message, by which it is recognized in the log of a broker process.
pub const DIRECTORY_LOST: &str = "was moved, replaced or deleted while in use";

/// A path has stopped referring to the data directory that was opened there.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the data directory {} {DIRECTORY_LOST}: open it again at its current location", .0.display())]
pub struct DirectoryLost(PathBuf);

/// The [`FileStat::id`] of a directory and of its lock file.
#[derive(Debug, Clone, Copy)]
struct DirectoryIdentity {
    root: (u64, u64),
    lock_file: (u64, u64),
}

/// A file system that is tied to one directory. Paths outside that directory are not checked.
#[derive(Debug)]
pub struct PinnedDirFs {
    under: SharedFs,
    root: PathBuf,
    lock_file: PathBuf,
    identity: OnceLock<DirectoryIdentity>,
    loss: OnceLock<DirectoryLost>,
}

impl PinnedDirFs {
    /// Wraps `under`. Checks begin when the file `lock_name` in `root` is locked, or with [`PinnedDirFs::pin`].
    pub fn new(under: SharedFs, root: &Path, lock_name: &str) -> Arc<PinnedDirFs> {
        Arc::new(PinnedDirFs {
            under,
            root: root.to_owned(),
            lock_file: root.join(lock_name),
            identity: OnceLock::new(),
            loss: OnceLock::new(),
        })
    }

    /// Records the directory's identity, and returns the ID of its lock file. The caller must keep that file open.
    ///
    /// # Errors
    /// File system errors.
    pub fn pin(&self) -> io::Result<(u64, u64)> {
        let id_of = |path: &Path| io::Result::Ok(self.under.stat(path)?.ok_or(io::ErrorKind::NotFound)?.id);
        let identity = DirectoryIdentity { root: id_of(&self.root)?, lock_file: id_of(&self.lock_file)? };
        Ok(self.identity.get_or_init(|| identity).lock_file)
    }

    /// Checks that the directory is still at its path.
    ///
    /// # Errors
    /// The failure is permanent, even if the directory returns, because operations may have failed halfway.
    pub fn check(&self) -> Result<(), DirectoryLost> {
        if self.loss.get().is_none() && self.identity.get().is_none_or(|identity| self.is_in_place(identity)) {
            return Ok(());
        }
        Err(self.loss.get_or_init(|| DirectoryLost(self.root.clone())).clone())
    }

    fn is_in_place(&self, identity: &DirectoryIdentity) -> bool {
        let found = match self.under.stat(&self.lock_file) {
            // A copy that is made of hard links shares the lock file.
            Ok(Some(stat)) if stat.id == identity.lock_file && stat.is_linked => {
                self.under.stat(&self.root).map(|stat| stat.is_some_and(|stat| stat.id == identity.root))
            }
            result => result.map(|stat| stat.is_some_and(|stat| stat.id == identity.lock_file)),
        };
        found.unwrap_or_else(|error| !proves_loss(&error))
    }

    fn check_path(&self, path: &Path) -> io::Result<()> {
        if path.starts_with(&self.root) { self.check().map_err(io::Error::other) } else { Ok(()) }
    }

    /// Checks after a read, so that a result from another directory is never returned.
    fn checked_read<T>(&self, path: &Path, result: io::Result<T>) -> io::Result<T> {
        self.check_path(path).and(result)
    }

    /// Checks before a change, and again if it fails, because the directory may have moved in between.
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
            OpenMode::Read => self.checked_read(path, self.under.open(path, mode)),
            OpenMode::Create | OpenMode::Fresh => self.checked_change(path, || self.under.open(path, mode)),
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.checked_read(dir, self.under.list(dir))
    }

    fn stat(&self, path: &Path) -> io::Result<Option<FileStat>> {
        self.checked_read(path, self.under.stat(path))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.checked_change(dir, || self.under.create_dir_all(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.checked_change(from, || self.under.rename(from, to))
    }

    fn reflink(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.checked_change(file, || self.under.reflink(file, name))
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.checked_change(file, || self.under.link(file, name))
    }

    fn reserve(&self, path: &Path, len: u64) {
        if self.check_path(path).is_ok() {
            self.under.reserve(path, len);
        }
    }

    fn drop_pages(&self, path: PathBuf, bytes: Range<u64>) {
        self.under.drop_pages(path, bytes);
    }

    fn progress(&self) -> u64 {
        self.under.progress()
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.checked_change(path, || self.under.remove_file(path))
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.checked_change(dir, || self.under.remove_dir_all(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.checked_read(dir, self.under.sync_dir(dir))
    }

    fn volume(&self, dir: &Path) -> io::Result<VolumeSpace> {
        self.checked_read(dir, self.under.volume(dir))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let lock = self.checked_change(path, || self.under.lock(path))?;
        if path == self.lock_file && self.identity.get().is_none() {
            self.pin()?;
        }
        Ok(lock)
    }

    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>> {
        self.checked_read(path, self.under.lock_holder(path))
    }

    fn read_link(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        self.checked_read(path, self.under.read_link(path))
    }

    fn set_access(&self, path: &Path, like: Option<&Path>) -> io::Result<()> {
        self.checked_change(path, || self.under.set_access(path, like))
    }

    fn remote(&self) -> Option<&dyn RemoteFs> {
        self.under.remote()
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
    fn moved_away(parent: &Path) -> (Arc<PinnedDirFs>, Box<dyn FileLock>) {
        let root = parent.join("data");
        let pinned = PinnedDirFs::new(RealFs::shared(), &root, LOCK);
        pinned.create_dir_all(&root).unwrap();
        let lock = pinned.lock(&root.join(LOCK)).unwrap();
        pinned.open(&root.join("0.log"), OpenMode::Create).unwrap();

        fs::rename(&root, parent.join("moved")).unwrap();
        (pinned, lock)
    }

    #[test]
    fn no_operation_recreates_the_directory_or_reports_a_missing_file() {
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
            let (pinned, _lock) = moved_away(parent.path());

            let error = operation(&pinned, &pinned.root.join("0.log")).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::Other);
            assert!(error.to_string().contains(DIRECTORY_LOST), "{error}");
            assert!(!pinned.root.exists());
        }
    }

    #[test]
    fn a_replacement_made_of_hard_links_is_left_alone() {
        let parent = tempfile::tempdir().unwrap();
        let (pinned, _lock) = moved_away(parent.path());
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
        let (pinned, _lock) = moved_away(parent.path());
        pinned.check().unwrap_err();

        fs::rename(parent.path().join("moved"), &pinned.root).unwrap();
        pinned.check().unwrap_err();
        pinned.create_dir_all(&parent.path().join("data-copy")).unwrap();
    }
}
