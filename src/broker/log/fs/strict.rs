//! A test file system that enforces the restrictions of Windows and Wine, so that violations show up on Linux.
//!
//! - An open file cannot be replaced, and a directory that contains an open file cannot be renamed or removed. A file
//!   counts as open if it is opened, mapped or locked through any of its hard links.
//! - A deleted file keeps its name while it is open. The name cannot be opened, renamed or reused.
//! - A rename cannot replace a directory.
//! - A map cannot be longer than its file, and a mapped file cannot shrink.
//! - A file opened read-only cannot be synced, and a locked file cannot be read.
//! - Names are case-insensitive. Device names and names that contain a colon are rejected.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::names::is_device;
use super::windows::WindowsFs;
use super::{
    DirEntry, File, FileIdentity, FileLock, FileStat, FileSystem, MappedFile, OpenMode, SharedFs, VolumeSpace,
};

/// A wrapper that applies Windows restrictions to an in-memory disk. Clones share the set of open files.
#[derive(Debug, Clone)]
pub struct SimulatedWindowsFs {
    inner: SharedFs,
    state: Arc<Mutex<SimulatedWindowsFsState>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileAccessKind {
    Open,
    Mapped,
    Locked,
}

#[derive(Debug, Default)]
struct SimulatedWindowsFsState {
    next_number: u64,
    open_handles: BTreeMap<u64, (FileIdentity, FileAccessKind)>,
    /// Pending deletions, which take effect when the file is closed.
    pending_deletions: BTreeMap<PathBuf, FileIdentity>,
    /// The number of upcoming renames and removals to reject, to simulate a virus scanner.
    scanner_rejections: usize,
}

impl SimulatedWindowsFsState {
    fn is_open(&self, id: FileIdentity) -> bool {
        self.open_handles.values().any(|(used, _)| *used == id)
    }

    fn has(&self, id: FileIdentity, usage: FileAccessKind) -> bool {
        self.open_handles.values().any(|used| *used == (id, usage))
    }

    fn check_name(&self, path: &Path) -> io::Result<()> {
        deny_if(self.pending_deletions.contains_key(path), path, "is deleted, and still open")
    }

    fn check_scanner(&mut self, path: &Path) -> io::Result<()> {
        let is_scanned = self.scanner_rejections > 0;
        self.scanner_rejections = self.scanner_rejections.saturating_sub(1);
        deny_if(is_scanned, path, "is open in a virus scanner")
    }
}

fn deny_if(is_denied: bool, path: &Path, reason: &str) -> io::Result<()> {
    if is_denied {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, format!("{} {reason}", path.display())));
    }
    Ok(())
}

impl SimulatedWindowsFs {
    /// Wraps a disk. Only files opened through the wrapper count as open, as after a reboot.
    pub fn new(inner: SharedFs) -> SimulatedWindowsFs {
        SimulatedWindowsFs { inner, state: Arc::default() }
    }

    /// Wraps a disk as a broker on Windows sees it: with Windows restrictions, inside a [`WindowsFs`] that retries
    /// without delay.
    pub fn as_on_windows(under: SharedFs) -> SharedFs {
        WindowsFs::over(Arc::new(SimulatedWindowsFs::new(under)), Duration::ZERO)
    }

    /// Rejects the next `count` renames and removals, as if a virus scanner had the file open.
    pub fn scan(&self, count: usize) {
        self.state.lock().scanner_rejections = count;
    }

    /// Resolves a path case-insensitively to its spelling on disk.
    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name().and_then(|name| name.to_str())) else {
            return Ok(path.to_owned());
        };
        if is_device(name) || name.contains(':') {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{name} cannot be the name of a file")));
        }
        if self.inner.stat(path)?.is_some() {
            return Ok(path.to_owned());
        }

        let parent = self.resolve(parent)?;
        let entries = self.inner.list(&parent).unwrap_or_default();
        let found = entries.iter().find(|entry| entry.name.eq_ignore_ascii_case(name));
        Ok(parent.join(found.map_or(name, |entry| &entry.name)))
    }

    fn id(&self, path: &Path) -> io::Result<FileIdentity> {
        Ok(self.inner.stat(path)?.ok_or(io::ErrorKind::NotFound)?.id)
    }

    /// Fails if any file under `dir` is open.
    fn check_closed(&self, state: &SimulatedWindowsFsState, dir: &Path) -> io::Result<()> {
        for entry in self.inner.list(dir).unwrap_or_default() {
            let path = dir.join(entry.name);
            if entry.is_dir {
                self.check_closed(state, &path)?;
            } else {
                deny_if(state.is_open(self.id(&path)?), &path, "is open, and so keeps its folder in place")?;
            }
        }
        Ok(())
    }

    fn track_access(
        &self,
        state: &mut SimulatedWindowsFsState,
        id: FileIdentity,
        usage: FileAccessKind,
    ) -> FileAccessGuard {
        state.next_number += 1;
        state.open_handles.insert(state.next_number, (id, usage));
        FileAccessGuard { fs: self.clone(), number: state.next_number, id }
    }
}

impl FileSystem for SimulatedWindowsFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut state = self.state.lock();
        let path = self.resolve(path)?;
        state.check_name(&path)?;
        let truncates_mapped_file =
            mode == OpenMode::Fresh && self.id(&path).is_ok_and(|id| state.has(id, FileAccessKind::Mapped));
        deny_if(truncates_mapped_file, &path, "is mapped, and so cannot shrink")?;

        let inner = self.inner.open(&path, mode)?;
        let access_guard = self.track_access(&mut state, self.id(&path)?, FileAccessKind::Open);
        Ok(Arc::new(SimulatedWindowsFile { inner, path, mode, access_guard }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.inner.list(&self.resolve(dir)?)
    }

    fn stat(&self, path: &Path) -> io::Result<Option<FileStat>> {
        self.inner.stat(path)?.map_or_else(|| self.inner.stat(&self.resolve(path)?), |stat| Ok(Some(stat)))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let _state = self.state.lock();
        self.inner.create_dir_all(&self.resolve(dir)?)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let from = self.resolve(from)?;
        let to = self.resolve(to)?;

        state.check_scanner(&from)?;
        state.check_name(&from)?;
        self.check_closed(&state, &from)?;
        if let Some(old) = self.inner.stat(&to)? {
            deny_if(self.inner.list(&to).is_ok(), &to, "is a folder, and so cannot be replaced")?;
            deny_if(state.is_open(old.id), &to, "is open, and so cannot be replaced")?;
        }
        self.inner.rename(&from, &to)
    }

    fn reflink(&self, _: &Path, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        let state = self.state.lock();
        let file = self.resolve(file)?;
        state.check_name(&file)?;
        self.inner.link(&file, &self.resolve(name)?)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let path = self.resolve(path)?;
        state.check_scanner(&path)?;
        state.check_name(&path)?;

        let id = self.id(&path)?;
        if !state.is_open(id) {
            return self.inner.remove_file(&path);
        }
        state.pending_deletions.insert(path, id);
        Ok(())
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let dir = self.resolve(dir)?;
        state.check_scanner(&dir)?;
        self.check_closed(&state, &dir)?;
        self.inner.remove_dir_all(&dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_dir(&self.resolve(dir)?)
    }

    fn volume(&self, dir: &Path) -> io::Result<VolumeSpace> {
        self.inner.volume(&self.resolve(dir)?)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let mut state = self.state.lock();
        let path = self.resolve(path)?;
        state.check_name(&path)?;
        let inner = self.inner.lock(&path)?;
        Ok(Box::new(SimulatedWindowsFileLock {
            inner,
            _access_guard: self.track_access(&mut state, self.id(&path)?, FileAccessKind::Locked),
        }))
    }

    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>> {
        self.inner.lock_holder(&self.resolve(path)?)
    }
}

/// Keeps a file open until it is dropped.
#[derive(Debug)]
struct FileAccessGuard {
    fs: SimulatedWindowsFs,
    number: u64,
    id: FileIdentity,
}

impl Drop for FileAccessGuard {
    fn drop(&mut self) {
        let mut state = self.fs.state.lock();
        state.open_handles.remove(&self.number);
        if !state.is_open(self.id) {
            // Ignore errors, because closing a file cannot fail.
            state.pending_deletions.extract_if(.., |_, id| *id == self.id).for_each(|(path, _)| {
                let _ = self.fs.inner.remove_file(&path);
            });
        }
    }
}

#[derive(Debug)]
struct SimulatedWindowsFile {
    inner: Arc<dyn File>,
    path: PathBuf,
    mode: OpenMode,
    access_guard: FileAccessGuard,
}

impl SimulatedWindowsFile {
    fn is(&self, usage: FileAccessKind) -> bool {
        self.access_guard.fs.state.lock().has(self.access_guard.id, usage)
    }

    fn check_writable(&self) -> io::Result<()> {
        deny_if(self.mode == OpenMode::Read, &self.path, "is open for reading only")
    }
}

impl File for SimulatedWindowsFile {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.check_writable()?;
        self.inner.write_at(position, parts)
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        deny_if(self.is(FileAccessKind::Locked), &self.path, "is locked")?;
        self.inner.read_at(position, buffer)
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.check_writable()?;
        deny_if(len < self.len()? && self.is(FileAccessKind::Mapped), &self.path, "is mapped, and so cannot shrink")?;
        self.inner.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.check_writable()?;
        self.inner.sync()
    }

    fn map(&self, len: u64) -> io::Result<Arc<dyn MappedFile>> {
        deny_if(len > self.len()?, &self.path, "is shorter than the map")?;
        let inner = self.inner.map(len)?;
        let fs = &self.access_guard.fs;
        let used = fs.track_access(&mut fs.state.lock(), self.access_guard.id, FileAccessKind::Mapped);
        Ok(Arc::new(SimulatedWindowsMappedFile { inner, access_guard: Arc::new(used) }))
    }
}

#[derive(Debug)]
struct SimulatedWindowsMappedFile {
    inner: Arc<dyn MappedFile>,
    access_guard: Arc<FileAccessGuard>,
}

#[allow(unsafe_code)]
impl MappedFile for SimulatedWindowsMappedFile {
    fn len(&self) -> u64 {
        self.inner.len()
    }

    // SAFETY: the caller upholds the contract of `MappedFile::slice` for the same bytes.
    unsafe fn slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        Ok(Bytes::from_owner(MappedSlice {
            bytes: unsafe { self.inner.slice(start, len) }?,
            _access_guard: self.access_guard.clone(),
        }))
    }
}

/// Bytes that keep their file mapped.
struct MappedSlice {
    bytes: Bytes,
    _access_guard: Arc<FileAccessGuard>,
}

impl AsRef<[u8]> for MappedSlice {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[derive(Debug)]
struct SimulatedWindowsFileLock {
    inner: Box<dyn FileLock>,
    _access_guard: FileAccessGuard,
}

impl FileLock for SimulatedWindowsFileLock {
    fn set_holder(&self, text: &str) -> io::Result<()> {
        self.inner.set_holder(text)
    }

    fn sync_volume(&self) -> io::Result<()> {
        self.inner.sync_volume()
    }
}
