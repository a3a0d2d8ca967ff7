//! A wrapper that provides the semantics of [`FileSystem`] on Windows.
//!
//! | Windows does not allow | workaround |
//! |---|---|
//! | mapping past the end of a file, or shrinking a mapped file | read slices from the file instead of mapping it |
//! | replacing an open file, or renaming or removing its directory | close the file first, and reopen it on next use |
//! | reusing the name of a deleted file that is open | give the file a temporary name until its last handle is dropped |
//! | syncing a file opened read-only | reopen it for writing |
//! | changing a file that another process, such as a virus scanner, has open | retry for a few seconds |
//!
//! Crash: a file that must stay readable is linked to its temporary name, `.strandline-<random id>.deleted`, before the
//! requested operation runs. The operation itself is unchanged, so a replacement is still one atomic rename. Leftover
//! temporary names are removed when a log in that directory is opened, or a lock in it is acquired.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use strandline_common::blocking::in_place;
use strandline_common::ids::Uuid;

use super::copying_map::EmulatedMappedFile;
use super::{
    DirEntry, File, FileIdentity, FileLock, FileStat, FileSystem, MappedFile, OpenMode, RealFs, SharedFs, VolumeSpace,
    copy_file,
};

/// The prefix and suffix of the temporary name for a deleted file that is still open.
const TEMP_NAME_AFFIXES: (&str, &str) = (".strandline-", ".deleted");
/// The maximum number of retries. The delay starts at [`FIRST_PAUSE`] and doubles each time, for a total of five
/// seconds.
const RETRIES: u32 = 10;
const FIRST_PAUSE: Duration = Duration::from_millis(5);

/// Returns the local file system. On Windows, the whole process shares one wrapper, which tracks all open files.
pub(super) fn local_fs() -> SharedFs {
    static WRAPPED: LazyLock<SharedFs> = LazyLock::new(|| WindowsFs::over(Arc::new(RealFs), FIRST_PAUSE));
    if cfg!(windows) { WRAPPED.clone() } else { Arc::new(RealFs) }
}

/// A file system wrapper that works around Windows restrictions. Clones share the set of open files.
#[derive(Debug, Clone)]
pub struct WindowsFs {
    inner: SharedFs,
    first_pause: Duration,
    /// Held while opening, closing, renaming or removing a file. Lock order: this lock first, then any
    /// [`ClosableFileHandle`].
    state: Arc<Mutex<WindowsFsState>>,
}

/// A file handle, or `None` while the file is closed. Reads and writes hold the read lock.
type ClosableFileHandle = RwLock<Option<Arc<dyn File>>>;
/// A file lock, or `None` after its directory has been removed.
type ReleasableFileLock = RwLock<Option<Box<dyn FileLock>>>;

#[derive(Debug, Default)]
struct WindowsFsState {
    next_number: u64,
    files: BTreeMap<u64, WindowsOpenFile>,
    locks: Vec<(PathBuf, Weak<ReleasableFileLock>)>,
}

#[derive(Debug)]
struct WindowsOpenFile {
    /// The current, absolute path.
    path: PathBuf,
    /// [`FileStat::id`] when the handle was opened.
    id: FileIdentity,
    is_writable: bool,
    slot: Arc<ClosableFileHandle>,
}

impl WindowsFsState {
    fn is_open(&self, path: &Path) -> bool {
        self.files.values().any(|file| file.path == path)
    }

    /// Updates the paths of open files after a file or directory is renamed.
    fn update_paths(&mut self, from: &Path, to: &Path) {
        for file in self.files.values_mut() {
            if let Ok(rest) = file.path.strip_prefix(from) {
                file.path = if rest.as_os_str().is_empty() { to.to_owned() } else { to.join(rest) };
            }
        }
    }
}

/// Returns a path that stays valid if the working directory changes. Paths on an in-memory disk start with `/` and get
/// no drive letter.
fn absolute(path: &Path) -> io::Result<PathBuf> {
    if path.starts_with("/") { Ok(path.to_owned()) } else { std::path::absolute(path) }
}

fn is_temp_name(name: &str) -> bool {
    name.starts_with(TEMP_NAME_AFFIXES.0) && name.ends_with(TEMP_NAME_AFFIXES.1)
}

/// Returns a unique temporary name for a deleted file, in the directory that contains `path`.
fn temp_name_beside(path: &Path) -> PathBuf {
    path.with_file_name(format!(
        "{}{:032x}{}",
        TEMP_NAME_AFFIXES.0,
        u128::from_be_bytes(Uuid::random().0),
        TEMP_NAME_AFFIXES.1
    ))
}

/// Returns whether an error is `ERROR_SHARING_VIOLATION`, `ERROR_LOCK_VIOLATION` or `ERROR_USER_MAPPED_FILE`.
fn is_in_use(error: &io::Error) -> bool {
    cfg!(windows) && matches!(error.raw_os_error(), Some(32 | 33 | 1224))
}

/// Returns whether a rename or removal may have failed because another process has a file open.
fn may_be_in_use(error: &io::Error) -> bool {
    is_in_use(error) || matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::DirectoryNotEmpty)
}

impl WindowsFs {
    /// Wraps `inner`. `first_pause` is the delay before the first retry.
    pub fn over(inner: SharedFs, first_pause: Duration) -> SharedFs {
        Arc::new(WindowsFs { inner, first_pause, state: Arc::default() })
    }

    /// Runs `attempt`, retrying transient errors with exponential backoff. The state is unlocked between attempts.
    fn with_retries<T>(
        &self,
        is_transient: fn(&io::Error) -> bool,
        mut attempt: impl FnMut(&mut WindowsFsState) -> io::Result<T>,
    ) -> io::Result<T> {
        for retry in 0..RETRIES {
            let result = attempt(&mut self.state.lock());
            match result {
                Err(error) if is_transient(&error) => in_place(|| std::thread::sleep(self.first_pause * (1 << retry))),
                result => return result,
            }
        }
        attempt(&mut self.state.lock())
    }

    /// Closes the files at or below `path`, including those opened through another hard link.
    fn close(&self, state: &WindowsFsState, path: &Path) -> io::Result<()> {
        let mut linked = BTreeSet::new();
        self.find_linked(path, &mut linked)?;
        let is_affected = |file: &&WindowsOpenFile| file.path.starts_with(path) || linked.contains(&file.id);
        state.files.values().filter(is_affected).for_each(|file| *file.slot.write() = None);
        Ok(())
    }

    /// Adds the ids of the files at or below `path` that have multiple hard links.
    fn find_linked(&self, path: &Path, linked: &mut BTreeSet<FileIdentity>) -> io::Result<()> {
        match self.inner.stat(path)? {
            Some(FileStat { is_linked: true, id, .. }) => _ = linked.insert(id),
            // Listing fails for a regular file, which then has no entries to visit.
            Some(_) if self.inner.read_link(path)?.is_none() => {
                for entry in self.inner.list(path).unwrap_or_default() {
                    self.find_linked(&path.join(entry.name), linked)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Unlinks a file whose OS handles are closed. If the file is still in use, it gets a temporary name next to
    /// `beside`.
    fn remove_name(&self, state: &mut WindowsFsState, path: &Path, beside: &Path) -> io::Result<()> {
        if !state.is_open(path) {
            return self.inner.remove_file(path);
        }
        let temp_path = temp_name_beside(beside);
        // Prefer link and unlink. An unlink is durable once its directory is synced, which is not guaranteed for a
        // cross-directory rename.
        match self.inner.link(path, &temp_path) {
            Ok(()) => self.inner.remove_file(path).inspect_err(|_| drop(self.inner.remove_file(&temp_path)))?,
            Err(_) => self.inner.rename(path, &temp_path)?,
        }
        state.update_paths(path, &temp_path);
        Ok(())
    }

    /// Renames `from` over `to`, keeping the old `to` under a temporary name because it is still in use.
    fn replace(&self, state: &mut WindowsFsState, from: &Path, to: &Path, len: u64) -> io::Result<()> {
        let temp_path = temp_name_beside(to);
        let preserved =
            self.inner.link(to, &temp_path).or_else(|_| copy_file(self.inner.as_ref(), to, &temp_path, len));
        preserved
            .and_then(|()| self.inner.rename(from, to))
            .inspect_err(|_| drop(self.inner.remove_file(&temp_path)))?;
        state.update_paths(to, &temp_path);
        Ok(())
    }
}

impl FileSystem for WindowsFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let path = absolute(path)?;
        let is_writable = mode != OpenMode::Read;
        self.with_retries(is_in_use, |state| {
            let slot = Arc::new(RwLock::new(Some(self.inner.open(&path, mode)?)));
            let id = self.inner.stat(&path)?.ok_or(io::ErrorKind::NotFound)?.id;

            let number = state.next_number;
            state.next_number += 1;
            state.files.insert(number, WindowsOpenFile { path: path.clone(), id, is_writable, slot: slot.clone() });
            let handle = Arc::new(FileHandle { fs: self.clone(), number, slot });
            Ok(Arc::new(WindowsFile { handle, is_writable }) as Arc<dyn File>)
        })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = self.inner.list(dir)?;
        if entries.iter().any(|entry| is_temp_name(&entry.name)) {
            let dir = absolute(dir)?;
            let state = self.state.lock();
            // List again under the lock, because a temporary name may have been removed since the first listing.
            entries = self.inner.list(&dir)?;
            entries.retain(|entry| !(is_temp_name(&entry.name) && state.is_open(&dir.join(&entry.name))));
        }
        Ok(entries)
    }

    fn stat(&self, path: &Path) -> io::Result<Option<FileStat>> {
        // Hold the lock, because `stat` opens the file, which would make a concurrent rename or removal fail.
        let _state = self.state.lock();
        self.inner.stat(path)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.inner.create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let from = absolute(from)?;
        let to = absolute(to)?;
        self.with_retries(may_be_in_use, |state| {
            self.close(state, &from)?;
            self.close(state, &to)?;

            // If handles to the old `to` remain, `replace` keeps it under a temporary name so that they can reopen it.
            let replaced = if from != to && state.is_open(&to) { self.inner.stat(&to)? } else { None };
            match replaced {
                Some(old) => self.replace(state, &from, &to, old.len)?,
                None => self.inner.rename(&from, &to)?,
            }
            state.update_paths(&from, &to);
            Ok(())
        })
    }

    fn reflink(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.inner.reflink(file, name)
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.with_retries(is_in_use, |_| self.inner.link(file, name))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let path = absolute(path)?;
        self.with_retries(may_be_in_use, |state| {
            self.close(state, &path)?;
            self.remove_name(state, &path, &path)
        })
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        let dir = absolute(dir)?;
        self.with_retries(may_be_in_use, |state| {
            self.close(state, &dir)?;

            let paths = state.files.values().map(|file| &file.path);
            for path in paths.filter(|path| path.starts_with(&dir)).cloned().collect::<BTreeSet<_>>() {
                match self.remove_name(state, &path, &dir) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    removed => removed?,
                }
            }

            // Release any locks inside the directory, because their open handles would prevent its removal.
            let locks = state.locks.iter().filter(|(path, _)| path.starts_with(&dir));
            locks.filter_map(|(_, lock)| lock.upgrade()).for_each(|lock| *lock.write() = None);
            self.inner.remove_dir_all(&dir)
        })
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }

    fn volume(&self, dir: &Path) -> io::Result<VolumeSpace> {
        self.inner.volume(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let path = absolute(path)?;
        let lock = Arc::new(RwLock::new(Some(self.inner.lock(&path)?)));

        // Holding the lock makes it safe to remove the temporary files that an earlier process left behind.
        let dir = path.parent().unwrap_or(&path);
        for entry in self.list(dir).unwrap_or_default().iter().filter(|entry| is_temp_name(&entry.name)) {
            // On failure, the file only wastes space until the next startup.
            let _ = self.remove_file(&dir.join(&entry.name));
        }

        let locks = &mut self.state.lock().locks;
        locks.retain(|(_, lock)| lock.strong_count() > 0);
        locks.push((path, Arc::downgrade(&lock)));
        Ok(Box::new(WindowsFileLock(lock)))
    }

    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>> {
        self.inner.lock_holder(path)
    }

    fn read_link(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        self.inner.read_link(path)
    }

    fn set_access(&self, path: &Path, like: Option<&Path>) -> io::Result<()> {
        self.inner.set_access(path, like)
    }
}

#[derive(Debug)]
struct WindowsFileLock(Arc<ReleasableFileLock>);

impl FileLock for WindowsFileLock {
    fn set_holder(&self, text: &str) -> io::Result<()> {
        self.0.read().as_ref().ok_or(io::ErrorKind::NotFound)?.set_holder(text)
    }

    fn sync_volume(&self) -> io::Result<()> {
        self.0.read().as_ref().ok_or(io::ErrorKind::NotFound)?.sync_volume()
    }
}

/// One entry of [`WindowsFsState::files`], shared by a file and its maps.
struct FileHandle {
    fs: WindowsFs,
    number: u64,
    slot: Arc<ClosableFileHandle>,
}

impl std::fmt::Debug for FileHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("FileHandle").field(&self.number).finish()
    }
}

impl FileHandle {
    /// Runs `f` on the file, reopening the file first if it was closed.
    fn with_file<T>(&self, f: impl FnOnce(&dyn File) -> io::Result<T>) -> io::Result<T> {
        loop {
            if let Some(file) = &*self.slot.read() {
                return f(file.as_ref());
            }
            self.reopen(OpenMode::Read)?;
        }
    }

    /// Reopens the file at its current path, unless it is already open in the required mode.
    fn reopen(&self, required_mode: OpenMode) -> io::Result<()> {
        self.fs.with_retries(is_in_use, |state| {
            let file = state.files.get_mut(&self.number).ok_or(io::ErrorKind::NotFound)?;
            let is_writable = file.is_writable || required_mode != OpenMode::Read;
            if is_writable == file.is_writable && self.slot.read().is_some() {
                return Ok(());
            }

            // Check that the file exists, so that a file deleted by another process is not recreated.
            file.id = self.fs.inner.stat(&file.path)?.ok_or(io::ErrorKind::NotFound)?.id;
            let mode = if is_writable { OpenMode::Create } else { OpenMode::Read };
            let opened = self.fs.inner.open(&file.path, mode)?;
            *self.slot.write() = Some(opened);
            file.is_writable = is_writable;
            Ok(())
        })
    }
}

impl Drop for FileHandle {
    fn drop(&mut self) {
        let mut state = self.fs.state.lock();
        *self.slot.write() = None;
        let Some(WindowsOpenFile { path, .. }) = state.files.remove(&self.number) else { return };
        if path.file_name().and_then(|name| name.to_str()).is_some_and(is_temp_name) && !state.is_open(&path) {
            // On failure, the file only wastes space until the next startup.
            let _ = self.fs.close(&state, &path).and_then(|()| self.fs.inner.remove_file(&path));
        }
    }
}

#[derive(Debug, Clone)]
struct WindowsFile {
    handle: Arc<FileHandle>,
    is_writable: bool,
}

impl File for WindowsFile {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.handle.with_file(|file| file.write_at(position, parts))
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.handle.with_file(|file| file.read_at(position, buffer))
    }

    fn len(&self) -> io::Result<u64> {
        self.handle.with_file(|file| file.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.handle.with_file(|file| file.set_len(len))
    }

    fn sync(&self) -> io::Result<()> {
        if !self.is_writable {
            self.handle.reopen(OpenMode::Create)?;
        }
        self.handle.with_file(|file| file.sync())
    }

    fn map(&self, len: u64) -> io::Result<Arc<dyn MappedFile>> {
        Ok(Arc::new(EmulatedMappedFile { file: Arc::new(self.clone()), len }))
    }
}
