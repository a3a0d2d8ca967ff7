//! The local cache directory, and the in-memory state of each file.
//!
//! ```text
//! bucket.cache.dir/strandline-bucket-<random>/
//!   .lock      locked while the data directory is open; contains the owner's process ID
//!   1, 2, ...  the local copies, numbered so that the local file system's naming rules do not matter
//! ```
//!
//! Crash: the directory is left behind. The next startup on this machine finds it unlocked, and removes it in the
//! background, because freeing gigabytes can take the file system several seconds.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::thread::JoinHandle;

use parking_lot::Mutex;
use strandline_common::blocking::DiskMutex;
use strandline_common::ids::{Timestamp, Uuid};
use strandline_common::supervisor::Supervisor;
use strandline_log::dir::LOCK;
use strandline_log::fs::{FileLock, FileSystem, SharedFs};

use crate::copy::DiskCacheFile;
use crate::table::{FileId, UploadedFile};

const PREFIX: &str = "strandline-bucket-";

/// The directory that holds the local copies.
#[derive(Debug)]
pub(crate) struct CacheDirectory {
    pub(crate) fs: SharedFs,
    pub(crate) dir: PathBuf,
    lock: Mutex<Option<Box<dyn FileLock>>>,
    /// The thread that removes cache directories left by killed processes.
    cleanup_thread: Mutex<Option<JoinHandle<()>>>,
    /// The total size of the local copies.
    pub(crate) bytes: AtomicU64,
    pub(crate) copies: AtomicU64,
    /// Whether the disk was low on space when it was last measured.
    pub(crate) is_disk_small: AtomicBool,
    process_id: u32,
}

impl CacheDirectory {
    /// Creates a cache directory in `parent`, and starts removing the caches left by killed processes.
    pub(crate) fn create(fs: SharedFs, parent: &Path) -> io::Result<CacheDirectory> {
        let dir = parent.join(format!("{PREFIX}{:032x}", u128::from_be_bytes(Uuid::random().0)));
        fs.create_dir_all(&dir)?;
        // Restrict access to the owner, because `parent` may be a shared temporary directory.
        fs.set_access(&dir, None)?;

        let lock = fs.lock(&dir.join(LOCK))?;
        let process_id = std::process::id();
        lock.set_holder(&process_id.to_string())?;

        let mut abandoned = abandoned_dirs(fs.as_ref(), parent)?;
        abandoned.retain(|other| *other != dir);
        let cleanup_thread = remove_in_background(fs.clone(), abandoned).into();

        Ok(CacheDirectory {
            fs,
            dir,
            lock: Mutex::new(Some(lock)),
            cleanup_thread,
            bytes: 0.into(),
            copies: 0.into(),
            is_disk_small: false.into(),
            process_id,
        })
    }

    /// Returns whether this process is a forked child of the process that owns the directory.
    pub(crate) fn is_inherited(&self) -> bool {
        self.process_id != std::process::id()
    }

    /// Removes the directory, and waits for the background removal of abandoned caches.
    pub(crate) fn remove(&self) {
        let Some(lock) = self.lock.lock().take() else { return };
        drop(lock);
        if let Err(error) = self.fs.remove_dir_all(&self.dir)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(dir = %self.dir.display(), %error, "could not remove the data directory cache");
        }

        if let Some(tidying) = self.cleanup_thread.lock().take() {
            let _ = tidying.join();
        }
    }
}

fn is_cache_name(name: &str) -> bool {
    name.strip_prefix(PREFIX).is_some_and(|id| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Returns the cache directories in `parent` that were left by killed processes.
fn abandoned_dirs(fs: &dyn FileSystem, parent: &Path) -> io::Result<Vec<PathBuf>> {
    let is_abandoned = |dir: &PathBuf| {
        let lock = dir.join(LOCK);
        // An empty lock file belongs to a process that has created the file but not yet locked it.
        let was_locked = fs.stat(&lock).is_ok_and(|stat| stat.is_some_and(|stat| stat.len > 0));
        was_locked && matches!(fs.lock_holder(&lock), Ok(None))
    };

    let caches = fs.list(parent)?.into_iter().filter(|entry| entry.is_dir && is_cache_name(&entry.name));
    Ok(caches.map(|entry| parent.join(entry.name)).filter(is_abandoned).collect())
}

/// Removes `dirs` on a background thread. If the thread cannot be spawned, the next startup removes them.
fn remove_in_background(fs: SharedFs, dirs: Vec<PathBuf>) -> Option<JoinHandle<()>> {
    if dirs.is_empty() {
        return None;
    }
    let remove = move || {
        for dir in dirs {
            // The directory may belong to another user.
            let _ = fs.remove_dir_all(&dir);
        }
    };
    Supervisor::default().spawn_thread("bucket-tidying", remove).ok()
}

/// The in-memory state of a file. Its ID and lengths change only under the
/// [`DataDirInodeTable`](crate::files::DataDirInodeTable) lock.
#[derive(Debug)]
pub(crate) struct CachedInode {
    pub(crate) id: AtomicU64,
    pub(crate) len: AtomicU64,
    /// The file's length as of the last confirmed round.
    pub(crate) stored_len: AtomicU64,
    pub(crate) modified: AtomicI64,
    pub(crate) has_uploadable_name: AtomicBool,
    /// Whether the file's existing bytes have been added to the upload backlog.
    pub(crate) is_counted: AtomicBool,
    /// Whether a local copy exists or is about to be prefetched.
    pub(crate) is_cached: AtomicBool,
    /// Whether the copy was used since it was loaded.
    pub(crate) was_used: AtomicBool,
    /// When the copy was last loaded or used, in microseconds of the monotonic clock.
    pub(crate) used_at: AtomicU64,
    /// The number of open handles and memory maps.
    pub(crate) open_count: AtomicUsize,
    /// The local copy. Locked while it is being loaded, written or evicted.
    pub(crate) local_copy: DiskMutex<Option<DiskCacheFile>>,
}

impl CachedInode {
    /// Returns a new, empty file without a name.
    pub(crate) fn empty(id: FileId, modified: Timestamp) -> Arc<CachedInode> {
        Arc::new(CachedInode {
            id: id.into(),
            len: 0.into(),
            stored_len: 0.into(),
            modified: modified.into(),
            has_uploadable_name: false.into(),
            is_counted: false.into(),
            is_cached: false.into(),
            was_used: false.into(),
            used_at: 0.into(),
            open_count: 0.into(),
            local_copy: DiskMutex::new(None),
        })
    }

    /// Returns the inode of an uploaded file that has no local copy.
    pub(crate) fn uploaded(id: FileId, file: &UploadedFile) -> Arc<CachedInode> {
        let inode = CachedInode::empty(id, file.modified);
        inode.len.store(file.len, Relaxed);
        inode.stored_len.store(file.len, Relaxed);
        inode.has_uploadable_name.store(true, Relaxed);
        inode.is_counted.store(true, Relaxed);
        inode
    }

    pub(crate) fn id(&self) -> FileId {
        self.id.load(Relaxed)
    }

    pub(crate) fn len(&self) -> u64 {
        self.len.load(Relaxed)
    }

    pub(crate) fn modified(&self) -> Timestamp {
        self.modified.load(Relaxed)
    }

    /// Returns whether the whole file has been uploaded.
    pub(crate) fn is_fully_uploaded(&self) -> bool {
        self.stored_len.load(Relaxed) == self.len()
    }

    /// Closes the local copy if no handle or map uses it. If another thread holds the lock, that thread closes the copy
    /// after unlocking.
    pub(crate) fn close_if_unused(&self) {
        if self.open_count.load(Relaxed) == 0
            && let Some(copy) = self.local_copy.try_lock().as_deref_mut().and_then(Option::as_mut)
        {
            copy.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use strandline_log::fs::faulty::{DiskFault, DiskFaultKind, DiskFaults};
    use strandline_log::fs::memory::MemoryFs;
    use strandline_log::fs::watched::ErrorReportingFs;

    use super::*;

    const PARENT: &str = "/cache";

    /// Creates a cache directory that looks as if its process was killed, and returns the path.
    fn abandoned(fs: &SharedFs) -> PathBuf {
        CacheDirectory::create(fs.clone(), Path::new(PARENT)).unwrap().dir
    }

    #[test]
    fn create_removes_abandoned_caches_and_keeps_live_ones() {
        let fs: SharedFs = Arc::new(MemoryFs::new());
        let running = CacheDirectory::create(fs.clone(), Path::new(PARENT)).unwrap();
        abandoned(&fs);
        CacheDirectory::create(fs.clone(), Path::new(PARENT)).unwrap().remove();
        let entries = fs.list(Path::new(PARENT)).unwrap();
        let left: Vec<_> = entries.iter().map(|entry| Path::new(PARENT).join(&entry.name)).collect();
        assert_eq!(left, [running.dir]);
    }

    #[test]
    fn abandoned_caches_are_removed_on_a_background_thread() {
        let faults = DiskFaults::default();
        let (sender, removals) = std::sync::mpsc::channel();
        let note_thread = move |_: &Path, _: &io::Error| sender.send(std::thread::current().id()).unwrap();
        let fs = ErrorReportingFs::wrap(faults.wrap(Arc::new(MemoryFs::new())), note_thread);
        let names = abandoned(&fs).file_name().map(|name| name.to_string_lossy().into_owned());
        faults.set(vec![DiskFault { breakage: DiskFaultKind::Writes, names, times: None }]);
        CacheDirectory::create(fs, Path::new(PARENT)).unwrap().remove();
        assert_ne!(removals.try_recv().unwrap(), std::thread::current().id());
    }
}
