//! The cache directory, and the state of each file in it.
//!
//! ```text
//! bucket.cache.dir/strandline-bucket-<random>/
//!   .lock      locked while the data dir is open, with the id of its process
//!   1, 2, ...  the copies. Their names are only in memory, so it does not matter which names the local disk allows
//! ```
//! Crash: the folder stays. The next start on this machine finds its lock free, and removes it in the background, because a
//! file system needs seconds to free gigabytes.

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

/// The folder with the copies.
#[derive(Debug)]
pub(crate) struct CacheDirectory {
    pub(crate) fs: SharedFs,
    pub(crate) dir: PathBuf,
    lock: Mutex<Option<Box<dyn FileLock>>>,
    /// The thread that removes the folders of killed processes.
    tidying: Mutex<Option<JoinHandle<()>>>,
    /// The size of all copies.
    pub(crate) bytes: AtomicU64,
    pub(crate) copies: AtomicU64,
    /// Whether the disk had little space at the last measurement.
    pub(crate) is_disk_small: AtomicBool,
    process: u32,
}

impl CacheDirectory {
    /// Creates a folder in `parent`, and begins to remove those of processes that were killed.
    pub(crate) fn create(fs: SharedFs, parent: &Path) -> io::Result<CacheDirectory> {
        let dir = parent.join(format!("{PREFIX}{:032x}", u128::from_be_bytes(Uuid::random().0)));
        fs.create_dir_all(&dir)?;
        fs.set_access(&dir, None)?;
        let lock = fs.lock(&dir.join(LOCK))?;
        let process = std::process::id();
        lock.set_holder(&process.to_string())?;
        let mut abandoned = abandoned_dirs(fs.as_ref(), parent)?;
        abandoned.retain(|other| *other != dir);
        let tidying = remove_in_background(fs.clone(), abandoned).into();
        Ok(CacheDirectory {
            fs,
            dir,
            lock: Mutex::new(Some(lock)),
            tidying,
            bytes: 0.into(),
            copies: 0.into(),
            is_disk_small: false.into(),
            process,
        })
    }

    /// Returns whether this is a forked child of the process that has the folder.
    pub(crate) fn is_inherited(&self) -> bool {
        self.process != std::process::id()
    }

    /// Removes the folder, and waits until those of killed processes are removed too.
    pub(crate) fn remove(&self) {
        let Some(lock) = self.lock.lock().take() else { return };
        drop(lock);
        match self.fs.remove_dir_all(&self.dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(dir = %self.dir.display(), %error, "could not remove the data directory cache");
            }
            _ => {}
        }
        if let Some(tidying) = self.tidying.lock().take() {
            let _ = tidying.join();
        }
    }
}

/// Returns the folders in `parent` whose processes were killed.
fn abandoned_dirs(fs: &dyn FileSystem, parent: &Path) -> io::Result<Vec<PathBuf>> {
    let is_abandoned = |dir: &PathBuf| {
        let lock = dir.join(LOCK);
        // A lock file is empty until it was locked.
        let was_locked = fs.stat(&lock).is_ok_and(|stat| stat.is_some_and(|stat| stat.len > 0));
        was_locked && matches!(fs.lock_holder(&lock), Ok(None))
    };
    let caches = fs.list(parent)?.into_iter().filter(|entry| entry.is_dir && entry.name.starts_with(PREFIX));
    Ok(caches.map(|entry| parent.join(entry.name)).filter(is_abandoned).collect())
}

/// Starts a thread that removes folders, if there are any. Without a thread, they are left to the next start.
fn remove_in_background(fs: SharedFs, dirs: Vec<PathBuf>) -> Option<JoinHandle<()>> {
    if dirs.is_empty() {
        return None;
    }
    let remove = move || {
        for dir in dirs {
            // The folder may belong to another user.
            let _ = fs.remove_dir_all(&dir);
        }
    };
    Supervisor::default().spawn_thread("bucket-tidying", remove).ok()
}

/// A file. Its numbers change only under the lock of [`DataDirInodeTable`](crate::files::DataDirInodeTable).
#[derive(Debug)]
pub(crate) struct CachedInode {
    pub(crate) id: AtomicU64,
    pub(crate) len: AtomicU64,
    /// How many of its bytes are in the last confirmed round.
    pub(crate) stored_len: AtomicU64,
    pub(crate) modified: AtomicI64,
    pub(crate) has_stored_name: AtomicBool,
    /// Whether its bytes were counted for a round.
    pub(crate) is_counted: AtomicBool,
    /// Whether it has a copy, or is about to get one in advance.
    pub(crate) is_cached: AtomicBool,
    /// Whether the copy was used since it was loaded.
    pub(crate) was_used: AtomicBool,
    /// When the copy was last loaded or used, in microseconds of the monotonic clock.
    pub(crate) used_at: AtomicU64,
    /// How many handles and maps there are.
    pub(crate) users: AtomicUsize,
    /// Locked while the copy is loaded, written or dropped.
    pub(crate) copy: DiskMutex<Option<DiskCacheFile>>,
}

impl CachedInode {
    /// Returns a new, empty file without a name.
    pub(crate) fn empty(id: FileId, modified: Timestamp) -> Arc<CachedInode> {
        Arc::new(CachedInode {
            id: id.into(),
            len: 0.into(),
            stored_len: 0.into(),
            modified: modified.into(),
            has_stored_name: false.into(),
            is_counted: false.into(),
            is_cached: false.into(),
            was_used: false.into(),
            used_at: 0.into(),
            users: 0.into(),
            copy: DiskMutex::new(None),
        })
    }

    /// Returns a file that is only in the store.
    pub(crate) fn stored(id: FileId, file: &UploadedFile) -> Arc<CachedInode> {
        let inode = CachedInode::empty(id, file.modified);
        inode.len.store(file.len, Relaxed);
        inode.stored_len.store(file.len, Relaxed);
        inode.has_stored_name.store(true, Relaxed);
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

    /// Returns whether the store has all of its bytes.
    pub(crate) fn is_stored(&self) -> bool {
        self.stored_len.load(Relaxed) == self.len()
    }

    /// Closes the copy if the file has no users. A thread that has the lock does that itself afterwards.
    pub(crate) fn close_if_unused(&self) {
        if self.users.load(Relaxed) == 0
            && let Some(copy) = self.copy.try_lock().as_deref_mut().and_then(Option::as_mut)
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

    /// Returns the folder of a cache whose process was killed.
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
        let (faults, (sender, removals)) = (DiskFaults::default(), std::sync::mpsc::channel());
        let note_thread = move |_: &Path, _: &io::Error| sender.send(std::thread::current().id()).unwrap();
        let fs = ErrorReportingFs::of(faults.of(Arc::new(MemoryFs::new())), note_thread);
        let names = abandoned(&fs).file_name().map(|name| name.to_string_lossy().into_owned());
        faults.set(vec![DiskFault { breakage: DiskFaultKind::Writes, names, times: None }]);
        CacheDirectory::create(fs, Path::new(PARENT)).unwrap().remove();
        assert_ne!(removals.try_recv().unwrap(), std::thread::current().id());
    }
}
