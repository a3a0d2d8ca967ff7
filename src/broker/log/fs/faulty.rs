//! A file system wrapper that injects faults.
//!
//! [`DiskFaults`] defines which operations fail. A test keeps a clone to break and repair the disk. When no fault is
//! set, the overhead is one relaxed atomic load per call.
//!
//! | | write fault | read fault | disk full |
//! |---|---|---|---|
//! | error | EIO | EIO | ENOSPC |
//! | writes to files | fail after writing half of the data | succeed | fail after writing half of the data |
//! | creating files and directories | fails | succeeds | fails |
//! | syncs, renames, removals | fail | succeed | succeed |
//! | truncation | fails | succeeds | succeeds |
//! | opening for reading, reads, new slices of a map | succeed | fail | succeed |
//! | listings, lengths, maps, existing slices | succeed | succeed | succeed |
//!
//! If a real disk cannot read a mapped page, the process that accesses it is killed by SIGBUS. This module does not
//! simulate that: taking the slice fails instead, with the error that a read would return.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use strandline_common::os;

use super::{DirEntry, File, FileLock, FileStat, FileSystem, MappedFile, OpenMode, SharedFs, VolumeSpace, WeakMmapRef};
use crate::disk_space::is_bulk;

/// The kind of failure to inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskFaultKind {
    /// Writes fail.
    Writes,
    /// Reads fail.
    Reads,
    /// Both reads and writes fail.
    All,
    /// The disk is full: operations that need space fail.
    Full,
    /// The disk is full except for the broker's reserve: it reports no free space and rejects writes of user records.
    Filled,
}

impl DiskFaultKind {
    fn affects(self, operation: DiskOperation) -> bool {
        match self {
            DiskFaultKind::Writes => operation != DiskOperation::Reads,
            DiskFaultKind::Reads => operation == DiskOperation::Reads,
            DiskFaultKind::All => true,
            DiskFaultKind::Full => matches!(operation, DiskOperation::Grows | DiskOperation::Appends),
            DiskFaultKind::Filled => operation == DiskOperation::Appends,
        }
    }
}

/// A fault to inject into a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFault {
    /// The kind of failure.
    pub breakage: DiskFaultKind,
    /// A glob that selects the affected files, where `*` matches any string and `?` matches one character. The glob
    /// must match a suffix of the path that starts at a component boundary, as in `*.log` or `flights-0/*`. `None`
    /// matches all files.
    pub names: Option<String>,
    /// The number of calls that fail before the fault clears. `None` means that it never clears.
    pub times: Option<u64>,
}

impl DiskFault {
    fn matches_path(&self, path: &Path) -> bool {
        let Some(names) = &self.names else { return true };
        let path = os::with_slashes(path);
        let starts = path.match_indices('/').map(|(at, _)| at + 1);
        std::iter::once(0).chain(starts).any(|start| matches(names.as_bytes(), &path.as_bytes()[start..]))
    }

    fn error(&self) -> io::Error {
        match self.breakage {
            DiskFaultKind::Full | DiskFaultKind::Filled => io::Error::from_raw_os_error(os::DISK_FULL),
            DiskFaultKind::Writes | DiskFaultKind::Reads | DiskFaultKind::All => {
                io::Error::from_raw_os_error(os::DISK_FAILED[0])
            }
        }
    }
}

/// Returns whether `pattern` matches all of `name`.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    match (pattern.split_first(), name.split_first()) {
        (None, None) => true,
        (Some((b'*', rest)), _) => (0..=name.len()).any(|skipped| matches(rest, &name[skipped..])),
        (Some((b'?', rest)), Some((_, after))) => matches(rest, after),
        (Some((wanted, rest)), Some((found, after))) => wanted == found && matches(rest, after),
        (None, Some(_)) | (Some(_), None) => false,
    }
}

/// The active faults of a disk. Clones share the same faults.
///
/// ```
/// use std::{path::Path, sync::Arc};
/// use strandline_log::fs::faulty::{DiskFaultKind, DiskFault, DiskFaults};
/// use strandline_log::fs::{FileSystem, OpenMode, memory::MemoryFs};
/// let faults = DiskFaults::default();
/// let disk = faults.wrap(Arc::new(MemoryFs::new()));
/// faults.set(vec![DiskFault { breakage: DiskFaultKind::Full, names: Some("*.log".to_owned()), times: Some(1) }]);
/// assert!(disk.open(Path::new("/a/b.log"), OpenMode::Create).is_err());
/// assert!(disk.open(Path::new("/a/b.log"), OpenMode::Create).is_ok());
/// ```
#[derive(Debug, Clone, Default)]
pub struct DiskFaults(Arc<DiskFaultState>);

#[derive(Debug, Default)]
struct DiskFaultState {
    has_faults: AtomicBool,
    faults: Mutex<Vec<DiskFault>>,
}

/// Classifies a file system call, to decide which faults affect it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DiskOperation {
    /// A write that needs space.
    Grows,
    /// A write of user records, which needs space.
    Appends,
    /// A write that needs no space.
    Keeps,
    /// A read.
    Reads,
}

impl DiskFaults {
    /// Wraps the file system `inner` so that it fails with these faults.
    pub fn wrap(&self, inner: SharedFs) -> SharedFs {
        Arc::new(FaultyFs { inner, faults: self.clone() })
    }

    /// Replaces all faults.
    pub fn set(&self, faults: Vec<DiskFault>) {
        let mut current = self.0.faults.lock();
        self.0.has_faults.store(!faults.is_empty(), Ordering::Relaxed);
        *current = faults;
    }

    /// Adds a fault.
    pub fn add(&self, fault: DiskFault) {
        let mut current = self.0.faults.lock();
        self.0.has_faults.store(true, Ordering::Relaxed);
        current.push(fault);
    }

    #[inline]
    fn check(&self, path: &Path, operation: DiskOperation) -> io::Result<()> {
        if self.0.has_faults.load(Ordering::Relaxed) { self.fail(path, operation) } else { Ok(()) }
    }

    /// Returns the error of the first injected fault that matches, and removes the fault once it has fired often
    /// enough.
    #[cold]
    fn fail(&self, path: &Path, operation: DiskOperation) -> io::Result<()> {
        let mut faults = self.0.faults.lock();
        let found = faults.iter().position(|fault| fault.breakage.affects(operation) && fault.matches_path(path));
        let Some(index) = found else { return Ok(()) };

        let error = faults[index].error();
        if let Some(times) = &mut faults[index].times {
            *times = times.saturating_sub(1);
            if *times == 0 {
                faults.remove(index);
                self.0.has_faults.store(!faults.is_empty(), Ordering::Relaxed);
            }
        }
        Err(error)
    }
}

#[derive(Debug)]
struct FaultyFs {
    inner: SharedFs,
    faults: DiskFaults,
}

impl FileSystem for FaultyFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        match mode {
            OpenMode::Read => self.faults.check(path, DiskOperation::Reads)?,
            // Opening an existing file needs no space.
            OpenMode::Create
                if self.faults.0.has_faults.load(Ordering::Relaxed) && self.inner.stat(path)?.is_some() =>
            {
                self.faults.check(path, DiskOperation::Keeps)?;
            }
            OpenMode::Create | OpenMode::Fresh => self.faults.check(path, DiskOperation::Grows)?,
        }
        let inner = self.inner.open(path, mode)?;
        Ok(Arc::new(FaultyFile { inner, path: path.into(), faults: self.faults.clone(), is_bulk: is_bulk(path) }))
    }

    fn read_link(&self, path: &Path) -> io::Result<Option<std::path::PathBuf>> {
        self.inner.read_link(path)
    }

    fn set_access(&self, path: &Path, like: Option<&Path>) -> io::Result<()> {
        self.inner.set_access(path, like)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.inner.list(dir)
    }

    fn stat(&self, path: &Path) -> io::Result<Option<FileStat>> {
        self.inner.stat(path)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.faults.check(dir, DiskOperation::Grows)?;
        self.inner.create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.faults.check(from, DiskOperation::Keeps)?;
        self.inner.rename(from, to)
    }

    fn reflink(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.faults.check(name, DiskOperation::Grows)?;
        self.inner.reflink(file, name)
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.faults.check(name, DiskOperation::Grows)?;
        self.inner.link(file, name)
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
        self.faults.check(path, DiskOperation::Keeps)?;
        self.inner.remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.faults.check(dir, DiskOperation::Keeps)?;
        self.inner.remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.faults.check(dir, DiskOperation::Keeps)?;
        self.inner.sync_dir(dir)
    }

    fn volume(&self, dir: &Path) -> io::Result<VolumeSpace> {
        let is_filled = self.faults.0.faults.lock().iter().any(|fault| fault.breakage == DiskFaultKind::Filled);
        let volume = self.inner.volume(dir)?;
        Ok(if is_filled { VolumeSpace { usable: 0, preallocates: false, ..volume } } else { volume })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let inner = self.inner.lock(path)?;
        Ok(Box::new(FaultyFileLock { inner, path: path.into(), faults: self.faults.clone() }))
    }

    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>> {
        self.inner.lock_holder(path)
    }
}

#[derive(Debug)]
struct FaultyFile {
    inner: Arc<dyn File>,
    path: Arc<Path>,
    faults: DiskFaults,
    is_bulk: bool,
}

impl FaultyFile {
    /// Writes the first half of `parts`.
    fn tear(&self, position: u64, parts: &[IoSlice<'_>]) {
        let mut left = parts.iter().map(|part| part.len()).sum::<usize>() / 2;
        let mut torn = Vec::new();
        for part in parts {
            let taken = part.len().min(left);
            torn.push(IoSlice::new(&part[..taken]));
            left -= taken;
        }
        // Ignore the result, because the caller returns an error anyway.
        let _ = self.inner.write_at(position, &mut torn);
    }
}

impl File for FaultyFile {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        let operation = if self.is_bulk { DiskOperation::Appends } else { DiskOperation::Grows };
        if let Err(error) = self.faults.check(&self.path, operation) {
            self.tear(position, parts);
            return Err(error);
        }
        self.inner.write_at(position, parts)
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.faults.check(&self.path, DiskOperation::Reads)?;
        self.inner.read_at(position, buffer)
    }

    fn prefetch(&self, bytes: Range<u64>) -> io::Result<()> {
        self.inner.prefetch(bytes)
    }

    fn evict_from(&self, position: u64) {
        self.inner.evict_from(position);
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        if self.faults.0.has_faults.load(Ordering::Relaxed) {
            let operation = if len > self.inner.len()? { DiskOperation::Grows } else { DiskOperation::Keeps };
            self.faults.check(&self.path, operation)?;
        }
        self.inner.set_len(len)
    }

    fn reserve(&self, len: u64) {
        self.inner.reserve(len);
    }

    fn sync(&self) -> io::Result<()> {
        self.faults.check(&self.path, DiskOperation::Keeps)?;
        self.inner.sync()
    }

    fn map(&self, len: u64) -> io::Result<Arc<dyn MappedFile>> {
        let inner = self.inner.map(len)?;
        Ok(Arc::new(FaultyMappedFile { inner, path: self.path.clone(), faults: self.faults.clone() }))
    }
}

#[derive(Debug)]
struct FaultyMappedFile {
    inner: Arc<dyn MappedFile>,
    path: Arc<Path>,
    faults: DiskFaults,
}

#[allow(unsafe_code)]
impl MappedFile for FaultyMappedFile {
    fn len(&self) -> u64 {
        self.inner.len()
    }

    fn is_cached(&self, position: u64) -> bool {
        self.inner.is_cached(position)
    }

    // SAFETY: the caller upholds the contract of `MappedFile::slice` for the same bytes.
    unsafe fn slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        self.faults.check(&self.path, DiskOperation::Reads)?;
        unsafe { self.inner.slice(start, len) }
    }

    // SAFETY: the caller upholds the contract of `MappedFile::slice` for the same bytes.
    unsafe fn sparse_slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        self.faults.check(&self.path, DiskOperation::Reads)?;
        unsafe { self.inner.sparse_slice(start, len) }
    }

    fn weak_ref(&self) -> Option<WeakMmapRef> {
        self.inner.weak_ref()
    }
}

#[derive(Debug)]
struct FaultyFileLock {
    inner: Box<dyn FileLock>,
    path: Box<Path>,
    faults: DiskFaults,
}

impl FileLock for FaultyFileLock {
    fn set_holder(&self, text: &str) -> io::Result<()> {
        self.faults.check(&self.path, DiskOperation::Grows)?;
        self.inner.set_holder(text)
    }

    fn sync_volume(&self) -> io::Result<()> {
        self.faults.check(&self.path, DiskOperation::Keeps)?;
        self.inner.sync_volume()
    }
}

#[cfg(test)]
mod tests {
    use super::super::memory::MemoryFs;
    use super::*;

    const PATH: &str = "/data/flights-0/0.log";

    fn disk() -> (DiskFaults, SharedFs, Arc<dyn File>) {
        let faults = DiskFaults::default();
        let disk = faults.wrap(Arc::new(MemoryFs::new()));
        disk.create_dir_all(Path::new("/data/flights-0")).unwrap();
        let file = disk.open(Path::new(PATH), OpenMode::Create).unwrap();
        file.write_at(0, &mut [IoSlice::new(b"good")]).unwrap();
        (faults, disk, file)
    }

    fn fault(breakage: DiskFaultKind, names: Option<&str>, times: Option<u64>) -> DiskFault {
        DiskFault { breakage, names: names.map(str::to_owned), times }
    }

    #[test]
    fn write_fault_tears_writes_and_allows_reads() {
        let (faults, disk, file) = disk();
        faults.set(vec![fault(DiskFaultKind::Writes, None, None)]);
        let error = file.write_at(4, &mut [IoSlice::new(b"ab"), IoSlice::new(b"cdef")]).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(os::DISK_FAILED[0]));
        let mut bytes = [0; 16];
        assert_eq!(file.read_at(0, &mut bytes).unwrap(), 7);
        assert_eq!(&bytes[..7], b"goodabc");
        assert!(file.sync().is_err() && file.set_len(4).is_err());
        assert!(disk.rename(Path::new(PATH), Path::new("/data/flights-0/1.log")).is_err());
        assert!(disk.open(Path::new("/data/new"), OpenMode::Fresh).is_err());
        faults.set(Vec::new());
        file.set_len(4).unwrap();
        file.sync().unwrap();
    }

    #[test]
    fn full_disk_rejects_writes_and_allows_truncation() {
        let (faults, disk, file) = disk();
        faults.set(vec![fault(DiskFaultKind::Full, None, None)]);
        assert_eq!(file.write_at(4, &mut [IoSlice::new(b"ab")]).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(file.set_len(100).is_err());
        file.set_len(4).unwrap();
        file.sync().unwrap();
        assert!(disk.open(Path::new(PATH), OpenMode::Create).is_ok(), "it is there already");
        assert!(disk.open(Path::new("/data/new"), OpenMode::Create).is_err());
        disk.remove_file(Path::new(PATH)).unwrap();
    }

    #[test]
    #[allow(unsafe_code)]
    fn read_fault_allows_writes_and_keeps_slices_valid() {
        let (faults, disk, file) = disk();
        let map = file.map(8).unwrap();
        // SAFETY: these bytes are written, and do not change while the slice is in use.
        let taken = unsafe { map.slice(0, 4) }.unwrap();
        faults.set(vec![fault(DiskFaultKind::Reads, None, None)]);
        assert!(disk.open(Path::new(PATH), OpenMode::Read).is_err());
        assert!(file.read_at(0, &mut [0; 4]).is_err());
        // SAFETY: the call fails, so no bytes are read.
        assert_eq!(unsafe { map.slice(0, 4) }.unwrap_err().raw_os_error(), Some(os::DISK_FAILED[0]));
        assert_eq!(&taken[..], b"good");
        file.write_at(4, &mut [IoSlice::new(b"ab")]).unwrap();
        file.sync().unwrap();
        assert_eq!((file.len().unwrap(), disk.list(Path::new("/data/flights-0")).unwrap().len()), (6, 1));
        faults.set(vec![fault(DiskFaultKind::All, Some("*.log"), Some(2))]);
        assert!(file.sync().is_err() && file.read_at(0, &mut [0; 4]).is_err());
        // SAFETY: these bytes are written, and do not change while the slice is in use.
        assert_eq!(&unsafe { map.slice(4, 2) }.unwrap()[..], b"ab");
    }

    #[test]
    fn fault_is_limited_by_path_pattern_and_call_count() {
        let (faults, disk, file) = disk();
        faults.set(vec![
            fault(DiskFaultKind::Writes, Some("*.index"), None),
            fault(DiskFaultKind::Writes, Some("flights-?/*"), Some(2)),
        ]);
        assert!(file.sync().is_err() && file.sync().is_err());
        file.sync().unwrap();
        assert!(disk.open(Path::new("/data/flights-0/0.index"), OpenMode::Create).is_err());
        assert!(disk.open(Path::new("/data/flights-0/0.timeindex"), OpenMode::Create).is_ok());
    }

    #[test]
    fn a_pattern_matches_whole_path_components() {
        for (pattern, path, expected) in [
            ("*.log", "/data/a-0/0.log", true),
            ("a-0/*", "/data/a-0/0.log", true),
            ("0.log", "/data/a-0/0.log", true),
            ("0.log", "/data/a-0/00.log", false),
            ("a-?/*.log", "/data/a-1/0.log", true),
            ("-0/*", "/data/a-0/0.log", false),
            ("*", "/data", true),
        ] {
            assert_eq!(
                fault(DiskFaultKind::Writes, Some(pattern), None).matches_path(Path::new(path)),
                expected,
                "{pattern} {path}"
            );
        }
    }
}
