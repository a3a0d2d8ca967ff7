//! A wrapper that gives the file system of Windows the behaviour that [`FileSystem`] describes.
//!
//! | Windows refuses | this wrapper |
//! |---|---|
//! | to map more than a file has, or to shrink a mapped file | maps nothing: a slice is read from the file |
//! | to replace an open file, to rename or remove its folder | closes the file first; its next use opens it again |
//! | to free the name of a deleted file that is open | gives the file another name, until its last handle is dropped |
//! | to sync a file that is open for reading | opens it for writing |
//! | any change while another program, such as a virus scanner, has the file open | tries again for some seconds |
//!
//! Crash: a file that must stay readable gets its other name, `.strandline-<random id>.deleted`, before the change. The
//! change itself is the one that the caller asked for, so a replacement is still one atomic rename. A leftover name is
//! removed when a log in its folder is opened, or a lock in its folder is taken.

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
    DirEntry, File, FileLock, FileStat, FileSystem, MappedFile, OpenMode, RealFs, SharedFs, VolumeSpace, copy_file,
};

/// The start and the end of the name of a deleted file that is still open.
const TEMP_NAME_AFFIXES: (&str, &str) = (".strandline-", ".deleted");
/// How often a refused operation is tried again, and the pause before the first time. Each pause is twice as long as
/// the one before, which makes five seconds in all.
const RETRIES: u32 = 10;
const FIRST_PAUSE: Duration = Duration::from_millis(5);

/// Returns the machine's file system. On Windows the whole process shares one wrapper, which knows all open files.
pub(super) fn machine() -> SharedFs {
    static WRAPPED: LazyLock<SharedFs> = LazyLock::new(|| WindowsFs::over(Arc::new(RealFs), FIRST_PAUSE));
    if cfg!(windows) { WRAPPED.clone() } else { Arc::new(RealFs) }
}

/// The wrapper; see the module. Clones know the same open files.
#[derive(Debug, Clone)]
pub struct WindowsFs {
    under: SharedFs,
    first_pause: Duration,
    /// Locked while a file is opened or closed, or a name changes. Lock this before a [`ClosableFileHandle`], never after it.
    state: Arc<Mutex<WindowsFsState>>,
}

/// The handle of a file; `None` while it is closed. Reads and writes hold the read lock.
type ClosableFileHandle = RwLock<Option<Arc<dyn File>>>;
/// A lock; `None` after its folder was removed.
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
    id: (u64, u64),
    is_writable: bool,
    slot: Arc<ClosableFileHandle>,
}

impl WindowsFsState {
    fn is_open(&self, path: &Path) -> bool {
        self.files.values().any(|file| file.path == path)
    }

    /// Records that a file or a folder has another name.
    fn moved(&mut self, from: &Path, to: &Path) {
        for file in self.files.values_mut() {
            if let Ok(rest) = file.path.strip_prefix(from) {
                file.path = if rest.as_os_str().is_empty() { to.to_owned() } else { to.join(rest) };
            }
        }
    }
}

/// Returns a path that stays valid if the working directory changes. That of a disk in memory gets no drive letter.
fn absolute(path: &Path) -> io::Result<PathBuf> {
    if path.starts_with("/") { Ok(path.to_owned()) } else { std::path::absolute(path) }
}

fn is_temp_name(name: &str) -> bool {
    name.starts_with(TEMP_NAME_AFFIXES.0) && name.ends_with(TEMP_NAME_AFFIXES.1)
}

/// Returns a new name for a deleted file, in the folder that contains `path`.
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

/// Returns whether a rename or a removal may have failed because another program has a file open.
fn may_be_in_use(error: &io::Error) -> bool {
    is_in_use(error) || matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::DirectoryNotEmpty)
}

impl WindowsFs {
    /// Wraps `under`. `first_pause` is the time before a refused operation is first tried again.
    pub fn over(under: SharedFs, first_pause: Duration) -> SharedFs {
        Arc::new(WindowsFs { under, first_pause, state: Arc::default() })
    }

    /// Runs `attempt` until it ends without an error that `is_transient`. Other files can be used during the pauses.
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

    /// Closes the files at or below `path`, also if they were opened by another of their names.
    fn close(&self, state: &WindowsFsState, path: &Path) -> io::Result<()> {
        let mut linked = BTreeSet::new();
        self.find_linked(path, &mut linked)?;
        let is_affected = |file: &&WindowsOpenFile| file.path.starts_with(path) || linked.contains(&file.id);
        state.files.values().filter(is_affected).for_each(|file| *file.slot.write() = None);
        Ok(())
    }

    /// Adds the ids of the files at or below `path` that have several names.
    fn find_linked(&self, path: &Path, linked: &mut BTreeSet<(u64, u64)>) -> io::Result<()> {
        match self.under.stat(path)? {
            Some(FileStat { is_linked: true, id, .. }) => _ = linked.insert(id),
            // A file cannot be listed.
            Some(_) if self.under.read_link(path)?.is_none() => {
                for entry in self.under.list(path).unwrap_or_default() {
                    self.find_linked(&path.join(entry.name), linked)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Removes the name of a closed file. Those who still use the file find it beside `beside`.
    fn remove_name(&self, state: &mut WindowsFsState, path: &Path, beside: &Path) -> io::Result<()> {
        if !state.is_open(path) {
            return self.under.remove_file(path);
        }
        let kept = temp_name_beside(beside);
        // A removal is safe when its own folder is synced, which is not certain of a rename into another folder.
        match self.under.link(path, &kept) {
            Ok(()) => self.under.remove_file(path).inspect_err(|_| drop(self.under.remove_file(&kept)))?,
            Err(_) => self.under.rename(path, &kept)?,
        }
        state.moved(path, &kept);
        Ok(())
    }

    /// Renames a closed file over another one that is still used.
    fn replace(&self, state: &mut WindowsFsState, from: &Path, to: &Path, len: u64) -> io::Result<()> {
        let kept = temp_name_beside(to);
        let is_temp_name = self.under.link(to, &kept).or_else(|_| copy_file(self.under.as_ref(), to, &kept, len));
        is_temp_name.and_then(|()| self.under.rename(from, to)).inspect_err(|_| drop(self.under.remove_file(&kept)))?;
        state.moved(to, &kept);
        Ok(())
    }
}

impl FileSystem for WindowsFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let (path, is_writable) = (absolute(path)?, mode != OpenMode::Read);
        self.with_retries(is_in_use, |state| {
            let slot = Arc::new(RwLock::new(Some(self.under.open(&path, mode)?)));
            let id = self.under.stat(&path)?.ok_or(io::ErrorKind::NotFound)?.id;
            let number = state.next_number;
            state.next_number += 1;
            state.files.insert(number, WindowsOpenFile { path: path.clone(), id, is_writable, slot: slot.clone() });
            let handle = Arc::new(FileHandle { fs: self.clone(), number, slot });
            Ok(Arc::new(WindowsFile { handle, is_writable }) as Arc<dyn File>)
        })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = self.under.list(dir)?;
        if entries.iter().any(|entry| is_temp_name(&entry.name)) {
            let (dir, state) = (absolute(dir)?, self.state.lock());
            // One of them may have been removed since.
            entries = self.under.list(&dir)?;
            entries.retain(|entry| !(is_temp_name(&entry.name) && state.is_open(&dir.join(&entry.name))));
        }
        Ok(entries)
    }

    fn stat(&self, path: &Path) -> io::Result<Option<FileStat>> {
        // The file system opens the file for this, which would make a change fail.
        let _state = self.state.lock();
        self.under.stat(path)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.under.create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (absolute(from)?, absolute(to)?);
        self.with_retries(may_be_in_use, |state| {
            self.close(state, &from)?;
            self.close(state, &to)?;
            match if from != to && state.is_open(&to) { self.under.stat(&to)? } else { None } {
                Some(old) => self.replace(state, &from, &to, old.len)?,
                None => self.under.rename(&from, &to)?,
            }
            state.moved(&from, &to);
            Ok(())
        })
    }

    fn reflink(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.under.reflink(file, name)
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.with_retries(is_in_use, |_| self.under.link(file, name))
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
            let locks = state.locks.iter().filter(|(path, _)| path.starts_with(&dir));
            locks.filter_map(|(_, lock)| lock.upgrade()).for_each(|lock| *lock.write() = None);
            self.under.remove_dir_all(&dir)
        })
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.under.sync_dir(dir)
    }

    fn volume(&self, dir: &Path) -> io::Result<VolumeSpace> {
        self.under.volume(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let path = absolute(path)?;
        let lock = Arc::new(RwLock::new(Some(self.under.lock(&path)?)));
        let dir = path.parent().unwrap_or(&path);
        for entry in self.list(dir).unwrap_or_default().iter().filter(|entry| is_temp_name(&entry.name)) {
            // A file that remains only takes space until the next start.
            let _ = self.remove_file(&dir.join(&entry.name));
        }
        let locks = &mut self.state.lock().locks;
        locks.retain(|(_, lock)| lock.strong_count() > 0);
        locks.push((path, Arc::downgrade(&lock)));
        Ok(Box::new(WindowsFileLock(lock)))
    }

    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>> {
        self.under.lock_holder(path)
    }

    fn read_link(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        self.under.read_link(path)
    }

    fn set_access(&self, path: &Path, like: Option<&Path>) -> io::Result<()> {
        self.under.set_access(path, like)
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
    /// Runs `f` on the file, and opens it first if it was closed.
    fn with<T>(&self, f: impl FnOnce(&dyn File) -> io::Result<T>) -> io::Result<T> {
        loop {
            if let Some(file) = &*self.slot.read() {
                return f(file.as_ref());
            }
            self.reopen(false)?;
        }
    }

    /// Opens the file by its current path, unless it is open as required.
    fn reopen(&self, for_writing: bool) -> io::Result<()> {
        self.fs.with_retries(is_in_use, |state| {
            let file = state.files.get_mut(&self.number).ok_or(io::ErrorKind::NotFound)?;
            let is_writable = file.is_writable || for_writing;
            if is_writable == file.is_writable && self.slot.read().is_some() {
                return Ok(());
            }
            // A file that another program has deleted must not be created again.
            file.id = self.fs.under.stat(&file.path)?.ok_or(io::ErrorKind::NotFound)?.id;
            let opened = self.fs.under.open(&file.path, if is_writable { OpenMode::Create } else { OpenMode::Read })?;
            (*self.slot.write(), file.is_writable) = (Some(opened), is_writable);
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
            // A file that remains only takes space until the next start.
            let _ = self.fs.close(&state, &path).and_then(|()| self.fs.under.remove_file(&path));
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
        self.handle.with(|file| file.write_at(position, parts))
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.handle.with(|file| file.read_at(position, buffer))
    }

    fn len(&self) -> io::Result<u64> {
        self.handle.with(|file| file.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.handle.with(|file| file.set_len(len))
    }

    fn sync(&self) -> io::Result<()> {
        if !self.is_writable {
            self.handle.reopen(true)?;
        }
        self.handle.with(|file| file.sync())
    }

    fn map(&self, len: u64) -> io::Result<Arc<dyn MappedFile>> {
        Ok(Arc::new(EmulatedMappedFile { file: Arc::new(self.clone()), len }))
    }
}
