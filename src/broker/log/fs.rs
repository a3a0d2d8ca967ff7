//! The file system abstraction. All of the log's disk access goes through this module.
//!
//! [`FileSystem`] and [`File`] define the operations that the log needs, at a granularity of one call per batch. They
//! are implemented by the local file system ([`RealFs`]), by a simulated disk for tests that loses unsynced data, tears
//! writes and injects errors (`memory::MemoryFs`), and by wrappers that inject faults ([`faulty`]), report failures
//! ([`watched`]) or detect a moved data directory ([`pinned`]). On Windows, [`windows`] wraps the local file system,
//! and [`strict`] emulates Windows semantics for tests. All calls block, so async code must make them from a separate
//! thread.
//!
//! Callers may rely on these crash guarantees:
//! - A file's contents are durable once [`File::sync`] returns. Until then, any prefix of the writes may be on disk,
//!   and the last write may be torn or zeroed.
//! - Directory changes (creations, renames and removals) are durable once [`FileSystem::sync_dir`] returns for that
//!   directory. Until then, they are applied in order, and the most recent changes may be lost.
//!
//! This module deals only in paths and bytes, and is independent of the segment format.

mod copying_map;
pub mod faulty;
pub mod file_cache;
mod map;
#[cfg(any(test, feature = "test-util"))]
pub mod memory;
pub mod names;
mod page_loading;
pub(crate) mod patched;
pub mod pinned;
mod read_only;
mod real;
mod resident;
pub mod sendfile;
#[cfg(test)]
pub(crate) mod slow_disk;
#[cfg(any(test, feature = "test-util"))]
pub mod strict;
mod uncached;
mod unsynced;
pub mod watched;
pub mod windows;
mod writeback;

use std::any::Any;
use std::fmt;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use strandline_common::ids::Timestamp;

pub use read_only::ReadOnlyFs;
pub(crate) use real::preallocated_bytes;
pub use real::{RealFs, raise_open_files_limit};
pub use unsynced::NoFsyncFs;

/// The mode in which [`FileSystem::open`] opens a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// For reading only; the file must exist.
    Read,
    /// For reading and writing; a missing file is created empty.
    Create,
    /// For reading and writing; the file is emptied or created. On Unix, fails instead of following a symbolic link.
    Fresh,
}

/// A directory entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The name without its directory. Invalid UTF-8 is replaced, so such a name never matches one of ours.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// Whether it is a symbolic link. A link to a directory does not count as a directory.
    pub is_link: bool,
}

/// Identifies a file, whatever its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileIdentity {
    /// The number of the device or volume.
    pub device: u64,
    /// The file's number on that device.
    pub inode: u64,
}

/// The metadata of a file, read without opening it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileStat {
    /// Its length in bytes.
    pub len: u64,
    /// When it was last written.
    pub modified: Timestamp,
    /// Whether the file has another hard link ([`FileSystem::link`]), so that a write would be visible through both
    /// names.
    pub is_linked: bool,
    /// Two paths with the same id refer to the same file.
    pub id: FileIdentity,
}

/// A volume's capacity and free space, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeSpace {
    /// The total space.
    pub total: u64,
    /// The space available for writing.
    pub usable: u64,
    /// Whether `usable` excludes blocks that the file system sets aside behind growing files, and takes back on demand.
    pub preallocates: bool,
}

/// File and directory operations. Paths are used as given.
pub trait FileSystem: fmt::Debug + Send + Sync + 'static {
    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;
    /// Returns the same file system with a separate budget of dirty pages, for one broker, or `None` where unsupported.
    /// If the broker's files are temporary, only large files are written back.
    fn with_dirty_budget(&self, _is_temporary: bool) -> Option<SharedFs> {
        None
    }
    /// Returns the names in a directory, in no particular order.
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>>;
    /// Returns a file's metadata, or `None` if it does not exist.
    fn stat(&self, path: &Path) -> io::Result<Option<FileStat>>;
    /// Creates a directory and its parents. Succeeds if it already exists.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Renames a file or a directory atomically. An existing file with the new name is replaced.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Creates `name` as a copy-on-write clone of `file`. Fails if `name` exists or is on another volume, or if the
    /// file system does not support reflinks.
    fn reflink(&self, file: &Path, name: &Path) -> io::Result<()>;
    /// Creates the hard link `name`. Call [`unshare`] before modifying the file through either name. Fails if `name`
    /// exists or is on another volume, or if the file system does not support hard links.
    fn link(&self, file: &Path, name: &Path) -> io::Result<()>;
    /// Preallocates a new file of `len` bytes in the background, where supported. The file appears at `path` only once
    /// the allocation has succeeded.
    fn reserve(&self, _path: &Path, _len: u64) {}
    /// Returns the parts of a range that are not in the page cache, in order. Returns none if that is unknown.
    fn uncached_ranges(&self, _path: &Path, _bytes: Range<u64>) -> Vec<Range<u64>> {
        Vec::new()
    }
    /// Evicts a range's clean, unmapped pages from the page cache in the background, where supported.
    fn drop_pages(&self, _path: PathBuf, _bytes: Range<u64>) {}
    /// Returns a counter that advances while background writeback makes progress, or 0 where unsupported.
    fn progress(&self) -> u64 {
        0
    }
    /// Unlinks a file. Handles and maps of the file stay valid.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Recursively removes a directory.
    fn remove_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Fsyncs a directory's entries.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Returns the capacity and free space of the volume that contains `dir`.
    fn volume(&self, dir: &Path) -> io::Result<VolumeSpace>;
    /// Takes a lock that is held until the guard is dropped or the process ends. Fails with `WouldBlock` if another
    /// process holds it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>>;
    /// Returns the holder of the lock at `path`, or `None` if the lock is free. Does not create or modify the lock
    /// file, and does not keep the lock.
    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>>;
    /// Returns the target of a symbolic link, or `None` if `path` is not a link.
    fn read_link(&self, _path: &Path) -> io::Result<Option<PathBuf>> {
        Ok(None)
    }
    /// Copies the permissions of `like` to a file or directory, along with the owner and group if this process is
    /// allowed to. If `like` is `None`, restricts access to the owner.
    fn set_access(&self, _path: &Path, _like: Option<&Path>) -> io::Result<()> {
        Ok(())
    }
    /// Returns the upload interface if an object store backs this file system, or `None` for a local disk.
    fn remote(&self) -> Option<&dyn RemoteFs> {
        None
    }
}

/// A file system that uploads its changes to an object store in rounds, and whose syncs are no-ops. A crash restores
/// all files to their state at the start of the last confirmed round, so only a log's last segment can be incomplete.
pub trait RemoteFs: Send + Sync {
    /// Schedules the next round early, because a request is waiting for it.
    fn request_round(&self);
    /// Waits until all changes made before this call are uploaded. Fails if they can no longer be uploaded.
    fn stored(&self) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send>>;
    /// Sets the function that is called before each round.
    fn before_each_round(&self, before: PreUploadHook);
    /// Returns whether the upload backlog is so large that produce requests must be rejected.
    fn is_behind(&self) -> bool;
}

/// A hook that runs before each upload round captures the files, and must not block. It returns a callback that runs
/// when the round is confirmed.
pub type PreUploadHook = Box<dyn Fn() -> Box<dyn FnOnce() + Send> + Send + Sync>;

/// A file system that several modules share.
pub type SharedFs = Arc<dyn FileSystem>;

/// Holds a lock until it is dropped.
pub trait FileLock: fmt::Debug + Send + Sync {
    /// Writes the holder's name into the lock file, so that other processes can report it.
    fn set_holder(&self, text: &str) -> io::Result<()>;
    /// Syncs the whole volume that contains the lock file, which replaces thousands of individual fsyncs. Fails if any
    /// writeback has failed since the lock was acquired.
    fn sync_volume(&self) -> io::Result<()>;
}

/// An open file with positional I/O and no cursor.
#[allow(clippy::len_without_is_empty)]
pub trait File: fmt::Debug + Send + Sync {
    /// Writes all of `parts` contiguously, starting at `position`. After an error, any prefix of the data may have been
    /// written.
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()>;
    /// Reads into `buffer`, starting at `position`, until the buffer is full or the file ends. Returns the number of
    /// bytes read.
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize>;
    /// Loads a range into the page cache and waits for it, where supported.
    fn prefetch(&self, _bytes: Range<u64>) -> io::Result<()> {
        Ok(())
    }
    /// Evicts the clean pages at and after `position` from the page cache, where supported, so that reads return what
    /// is on the disk.
    fn evict_from(&self, _position: u64) {}
    /// Returns the length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Truncates or zero-extends the file to `len`. The caller must not truncate bytes that a mapped slice refers to.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Preallocates `len` bytes without changing the file's length, where supported and unless disk space is low.
    /// [`File::set_len`] releases the unused space.
    fn reserve(&self, _len: u64) {}
    /// Fsyncs the file's contents and length.
    fn sync(&self) -> io::Result<()>;
    /// Maps the first `len` bytes for reading. `len` may be more than the file's current length.
    fn map(&self, len: u64) -> io::Result<Arc<dyn MappedFile>>;
}

/// A mapped file. It stays valid after the file is closed or unlinked.
#[allow(clippy::len_without_is_empty, unsafe_code)]
pub trait MappedFile: fmt::Debug + Send + Sync {
    /// Returns the length of the map, which may exceed the file's current length.
    fn len(&self) -> u64;
    /// Returns the bytes `start..start + len`, zero-copy where possible. A range outside the map is an error.
    ///
    /// # Safety
    /// A range inside the map must already exist in the file, and must not be overwritten or truncated while the
    /// returned bytes or their clones are in use. Reading past the end of a mapped file raises SIGBUS.
    // SAFETY: a map cannot detect changes to its file, so only the caller can rule them out.
    unsafe fn slice(&self, start: u64, len: usize) -> io::Result<Bytes>;
    /// Like [`MappedFile::slice`], but for a reader that touches only a few bytes of a long range.
    ///
    /// # Safety
    /// Same as [`MappedFile::slice`].
    // SAFETY: the caller upholds the contract of `MappedFile::slice` for the same bytes.
    unsafe fn sparse_slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        unsafe { self.slice(start, len) }
    }
    /// Returns whether the byte at `position` is in the page cache, without loading it. Returns `true` where
    /// [`File::prefetch`] is unsupported.
    fn is_cached(&self, _position: u64) -> bool {
        true
    }
    /// Returns a weak reference that is valid as long as the map or a slice of it exists, or `None` if slices are
    /// copies.
    fn weak_ref(&self) -> Option<WeakMmapRef> {
        None
    }
}

/// A weak reference that shows whether a map is still in use.
pub type WeakMmapRef = Weak<dyn Any + Send + Sync>;

/// Reads an entire small file, or returns `None` if it does not exist. Fails if the file is larger than `limit` bytes.
pub fn read_file(fs: &dyn FileSystem, path: &Path, limit: usize) -> io::Result<Option<Vec<u8>>> {
    let file = match fs.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };

    let len = file.len()?;
    if len > limit as u64 {
        let message = format!("{} has {len} bytes: at most {limit} are expected", path.display());
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }

    let mut bytes = vec![0; len as usize];
    let bytes_read = file.read_at(0, &mut bytes)?;
    bytes.truncate(bytes_read);
    Ok(Some(bytes))
}

/// The buffer size of [`copy_file`].
const COPY_BUFFER_BYTES: usize = 1 << 20;

/// Copies the first `len` bytes of a file to a new file. Fails if the source is shorter than `len`.
pub fn copy_file(fs: &dyn FileSystem, from: &Path, to: &Path, len: u64) -> io::Result<()> {
    let source = fs.open(from, OpenMode::Read)?;
    let target = fs.open(to, OpenMode::Fresh)?;

    let mut buffer = vec![0; COPY_BUFFER_BYTES.min(usize::try_from(len).unwrap_or(COPY_BUFFER_BYTES))];
    let mut position = 0;
    while position < len {
        let chunk_len = usize::try_from(len - position).unwrap_or(buffer.len()).min(buffer.len());
        let bytes_read = source.read_at(position, &mut buffer[..chunk_len])?;
        if bytes_read == 0 {
            let message = format!("{} ends at byte {position}: it must have {len}", from.display());
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, message));
        }

        target.write_at(position, &mut [IoSlice::new(&buffer[..bytes_read])])?;
        position += bytes_read as u64;
    }
    Ok(())
}

/// The number of bytes that [`is_same_segment`] compares at each end of the files.
const COMPARED_BYTES: u64 = 4096;

/// Duplicates a closed file without using more space. Prefers a reflink, which needs no [`unshare`] before a write.
fn reflink_or_link(fs: &dyn FileSystem, from: &Path, to: &Path) -> io::Result<()> {
    fs.reflink(from, to).or_else(|_| fs.link(from, to))
}

/// Duplicates the closed file `from` as `to`. Shares storage with `from` if possible, then with `existing_copy` if its
/// content matches, and otherwise copies the file. Returns the number of bytes copied.
pub fn share_or_copy(fs: &dyn FileSystem, from: &Path, to: &Path, existing_copy: Option<&Path>) -> io::Result<u64> {
    match reflink_or_link(fs, from, to) {
        Ok(()) => Ok(0),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) => Err(error),
        Err(_) => {
            let len = fs.stat(from)?.ok_or(io::ErrorKind::NotFound)?.len;
            if let Some(existing_copy) = existing_copy
                && is_same_segment(fs, from, existing_copy, len).unwrap_or(false)
                && reflink_or_link(fs, existing_copy, to).is_ok()
            {
                return Ok(0);
            }
            copy_file(fs, from, to, len).map(|()| len)
        }
    }
}

/// Returns whether two segment files with the same name are identical. Comparing the size and both ends is enough,
/// because compaction changes at least one of these.
fn is_same_segment(fs: &dyn FileSystem, left: &Path, right: &Path, len: u64) -> io::Result<bool> {
    if fs.stat(right)?.is_none_or(|stat| stat.len != len) {
        return Ok(false);
    }

    let left = fs.open(left, OpenMode::Read)?;
    let right = fs.open(right, OpenMode::Read)?;
    let mut left_bytes = vec![0; COMPARED_BYTES as usize];
    let mut right_bytes = vec![0; COMPARED_BYTES as usize];
    for position in [0, len.saturating_sub(COMPARED_BYTES)] {
        let left_len = left.read_at(position, &mut left_bytes)?;
        let right_len = right.read_at(position, &mut right_bytes)?;
        if left_len != right_len || left_bytes != right_bytes {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Replaces a hard-linked file with a private copy, so that writes do not affect its other names.
///
/// Crash: the copy replaces the original only after it is complete and fsynced.
pub fn unshare(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    let Some(FileStat { len, is_linked: true, .. }) = fs.stat(path)? else { return Ok(()) };

    let temp_path = with_suffix(path, ".tmp");
    remove_if_exists(fs, &temp_path)?;
    fs.reflink(path, &temp_path).or_else(|_| copy_file(fs, path, &temp_path, len))?;
    fs.open(&temp_path, OpenMode::Create)?.sync()?;

    fs.rename(&temp_path, path)
}

/// Returns the holder's name in a lock file.
pub(super) fn read_lock_holder(fs: &dyn FileSystem, path: &Path) -> String {
    let text = read_file(fs, path, 4096).ok().flatten().unwrap_or_default();
    match String::from_utf8_lossy(&text).trim() {
        "" => "(unknown)".to_owned(),
        holder => holder.to_owned(),
    }
}

/// Whether a small file is synced before the call returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FsyncMode {
    /// The file's contents and directory entry are fsynced.
    Synced,
    /// The replacement is atomic for readers, but a crash may lose the file or leave it empty.
    Lazy,
}

/// Replaces a small file atomically: writes it as `name.tmp` and renames it.
pub fn replace_file(fs: &dyn FileSystem, path: &Path, bytes: &[u8], durability: FsyncMode) -> io::Result<()> {
    let temp_path = with_suffix(path, ".tmp");
    let file = fs.open(&temp_path, OpenMode::Fresh)?;
    file.write_at(0, &mut [IoSlice::new(bytes)])?;
    if durability == FsyncMode::Synced {
        file.sync()?;
    }
    drop(file);

    fs.rename(&temp_path, path)?;
    match (durability, path.parent()) {
        (FsyncMode::Synced, Some(dir)) => fs.sync_dir(dir),
        _ => Ok(()),
    }
}

/// Returns the path with `suffix` appended to its name.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// Removes a file. Succeeds if it does not exist.
pub fn remove_if_exists(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    match fs.remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::memory::{FileLinkSupport, MemoryFs};
    use super::*;

    const ORIGINAL: &str = "/a.log";
    const COPY: &str = "/b.log";

    fn write(fs: &dyn FileSystem, path: &str, bytes: &[u8]) {
        fs.open(Path::new(path), OpenMode::Create).unwrap().write_at(0, &mut [IoSlice::new(bytes)]).unwrap();
    }

    fn copied(sharing: FileLinkSupport) -> (u64, FileStat, MemoryFs) {
        let fs = MemoryFs::new();
        fs.set_sharing(sharing);
        write(&fs, ORIGINAL, b"records");
        let bytes = share_or_copy(&fs, Path::new(ORIGINAL), Path::new(COPY), None).unwrap();
        assert_eq!(read_file(&fs, Path::new(COPY), 100).unwrap().unwrap(), b"records");
        let missing = share_or_copy(&fs, Path::new("/none"), Path::new("/c.log"), None).unwrap_err();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
        (bytes, fs.stat(Path::new(COPY)).unwrap().unwrap(), fs)
    }

    #[test]
    fn share_or_copy_prefers_reflink_then_hard_link_then_copy() {
        for (sharing, bytes, is_linked) in [
            (FileLinkSupport::Blocks, 0, false),
            (FileLinkSupport::Names, 0, true),
            (FileLinkSupport::Nothing, 7, false),
        ] {
            let (copied, stat, fs) = copied(sharing);
            assert_eq!((copied, stat.is_linked), (bytes, is_linked), "{sharing:?}");
            unshare(&fs, Path::new(COPY)).unwrap();
            write(&fs, COPY, b"changed");
            assert_eq!(read_file(&fs, Path::new(ORIGINAL), 100).unwrap().unwrap(), b"records", "{sharing:?}");
        }
    }

    #[test]
    fn real_fs_shares_and_unshares_files() {
        let dir = tempfile::tempdir().unwrap();
        let [one, two] = ["a", "b"].map(|name| dir.path().join(name));
        write(&RealFs, one.to_str().unwrap(), b"records");
        assert_eq!(share_or_copy(&RealFs, &one, &two, None).unwrap(), 0);
        unshare(&RealFs, &two).unwrap();
        write(&RealFs, two.to_str().unwrap(), b"changed");
        assert_eq!(std::fs::read(&one).unwrap(), b"records");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2, "nothing else is left");
    }
}
