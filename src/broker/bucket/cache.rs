//! The local copies of files. A file is whole on the local disk or absent, and is loaded when its bytes are first used.
//!
//! ```text
//! bucket.cache.dir/strandline-bucket-<random>/
//!   .lock      locked while the data dir is open, with the id of its process
//!   1, 2, ...  the copies. Their names are only in memory, so it does not matter which names the local disk allows
//! ```
//! Crash: the folder stays. The next start on this machine finds its lock free, and removes it in the background, because a
//! file system needs seconds to free gigabytes.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::thread::JoinHandle;

use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use strandline_common::blocking::{DiskMutex, in_place};
use strandline_common::ids::{Timestamp, Uuid};
use strandline_log::dir::LOCK;
use strandline_log::fs::{File, FileLock, FileSystem, Map, OpenMode, SharedFs};

use crate::bucket::Shared;
use crate::error::Cause;
use crate::protocol;
use crate::table::{Chunk, FileId, StoredFile};

const PREFIX: &str = "strandline-bucket-";
/// How many chunks of one file are requested at once.
const LOADED_AT_ONCE: usize = 32;

/// The folder with the copies.
#[derive(Debug)]
pub(crate) struct Cache {
    pub(crate) fs: SharedFs,
    pub(crate) dir: PathBuf,
    lock: Mutex<Option<Box<dyn FileLock>>>,
    /// The thread that removes the folders of killed processes.
    tidying: Mutex<Option<JoinHandle<()>>>,
    /// The size of all copies.
    pub(crate) bytes: AtomicU64,
    copies: AtomicU64,
    process: u32,
}

impl Cache {
    /// Creates a folder in `parent`, and begins to remove those of processes that were killed.
    pub(crate) fn create(fs: SharedFs, parent: &Path) -> io::Result<Cache> {
        let dir = parent.join(format!("{PREFIX}{:032x}", u128::from_be_bytes(Uuid::random().0)));
        fs.create_dir_all(&dir)?;
        fs.set_access(&dir, None)?;
        let lock = fs.lock(&dir.join(LOCK))?;
        let process = std::process::id();
        lock.set_holder(&process.to_string())?;
        let mut abandoned = abandoned_folders(fs.as_ref(), parent)?;
        abandoned.retain(|other| *other != dir);
        let tidying = remove_in_background(fs.clone(), abandoned).into();
        Ok(Cache { fs, dir, lock: Mutex::new(Some(lock)), tidying, bytes: 0.into(), copies: 0.into(), process })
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
                tracing::warn!(dir = %self.dir.display(), %error, "could not remove the cache of a data dir");
            }
            _ => {}
        }
        if let Some(tidying) = self.tidying.lock().take() {
            let _ = tidying.join();
        }
    }
}

/// Returns the folders in `parent` whose processes were killed.
fn abandoned_folders(fs: &dyn FileSystem, parent: &Path) -> io::Result<Vec<PathBuf>> {
    let is_abandoned = |folder: &PathBuf| {
        let lock = folder.join(LOCK);
        // A lock file is empty until it was locked.
        let was_locked = fs.stat(&lock).is_ok_and(|stat| stat.is_some_and(|stat| stat.len > 0));
        was_locked && matches!(fs.lock_holder(&lock), Ok(None))
    };
    let caches = fs.list(parent)?.into_iter().filter(|entry| entry.is_dir && entry.name.starts_with(PREFIX));
    Ok(caches.map(|entry| parent.join(entry.name)).filter(is_abandoned).collect())
}

/// Starts a thread that removes folders, if there are any. Without a thread, they are left to the next start.
fn remove_in_background(fs: SharedFs, folders: Vec<PathBuf>) -> Option<JoinHandle<()>> {
    if folders.is_empty() {
        return None;
    }
    let remove = move || {
        for folder in folders {
            // The folder may belong to another user.
            let _ = fs.remove_dir_all(&folder);
        }
    };
    std::thread::Builder::new().name("bucket-tidying".to_owned()).spawn(remove).ok()
}

/// A file. Its numbers change only under the lock of [`Files`](crate::files::Files).
#[derive(Debug)]
pub(crate) struct Inode {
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
    pub(crate) copy: DiskMutex<Option<LocalCopy>>,
    cache: Arc<Cache>,
}

/// The copy of a file. Dropping it removes it from the disk; slices of its map stay valid.
#[derive(Debug)]
pub(crate) struct LocalCopy {
    path: PathBuf,
    len: u64,
    /// They are closed while the file has no users.
    file: Option<Arc<dyn File>>,
    map: Option<Arc<dyn Map>>,
    cache: Arc<Cache>,
}

impl Inode {
    /// Returns a new, empty file without a name.
    pub(crate) fn empty(cache: &Arc<Cache>, id: FileId, modified: Timestamp) -> Arc<Inode> {
        Arc::new(Inode {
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
            cache: cache.clone(),
        })
    }

    /// Returns a file that is only in the store.
    pub(crate) fn stored(cache: &Arc<Cache>, id: FileId, file: &StoredFile) -> Arc<Inode> {
        let inode = Inode::empty(cache, id, file.modified);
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
            copy.file = None;
            copy.map = None;
        }
    }
}

impl LocalCopy {
    fn create(cache: &Arc<Cache>) -> io::Result<LocalCopy> {
        let path = cache.dir.join(cache.copies.fetch_add(1, Relaxed).to_string());
        let file = cache.fs.open(&path, OpenMode::Fresh)?;
        Ok(LocalCopy { path, len: 0, file: Some(file), map: None, cache: cache.clone() })
    }

    /// Returns the file, open for reading and writing.
    pub(crate) fn file(&mut self) -> io::Result<&Arc<dyn File>> {
        let file = match self.file.take() {
            Some(file) => file,
            None => {
                let file = self.cache.fs.open(&self.path, OpenMode::Create)?;
                if file.len()? < self.len {
                    return Err(io::Error::new(
                        io::ErrorKind::NotFound,
                        format!("{} was removed", self.path.display()),
                    ));
                }
                file
            }
        };
        Ok(self.file.insert(file))
    }

    /// Returns a map of at least `len` bytes.
    pub(crate) fn map(&mut self, len: u64) -> io::Result<&Arc<dyn Map>> {
        let map = match self.map.take().filter(|map| map.len() >= len) {
            Some(map) => map,
            None => self.file()?.map(len)?,
        };
        Ok(self.map.insert(map))
    }

    /// Records its new length.
    pub(crate) fn resized(&mut self, len: u64) {
        self.cache.bytes.fetch_add(len, Relaxed);
        self.cache.bytes.fetch_sub(self.len, Relaxed);
        self.len = len;
    }
}

impl Drop for LocalCopy {
    fn drop(&mut self) {
        self.resized(0);
        self.file = None;
        self.map = None;
        if !self.cache.is_inherited() {
            // It is removed with the folder at the latest.
            let _ = self.cache.fs.remove_file(&self.path);
        }
    }
}

impl Shared {
    /// Runs `work` on the copy of the file `name`, which is loaded if it is absent.
    pub(crate) fn with_copy<T>(
        self: &Arc<Self>,
        inode: &Inode,
        name: &str,
        work: impl FnOnce(&mut LocalCopy) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut slot = inode.copy.lock();
        let is_absent = slot.is_none();
        if !inode.was_used.swap(true, Relaxed) && inode.stored_len.load(Relaxed) > 0 {
            self.read_ahead(name);
        }
        let done = self.load(inode, name, &mut slot).and_then(work);
        drop(slot);
        inode.close_if_unused();
        if is_absent && inode.stored_len.load(Relaxed) > 0 {
            self.evict();
        }
        done.map_err(|error| self.cache_error(error))
    }

    /// Returns the copy in the locked `slot` of a file, and loads it first if it is absent.
    pub(crate) fn load<'a>(
        self: &Arc<Self>,
        inode: &Inode,
        name: &str,
        slot: &'a mut Option<LocalCopy>,
    ) -> io::Result<&'a mut LocalCopy> {
        if let Some(Err(error)) = slot.as_mut().map(LocalCopy::file) {
            // Some systems remove old files from the temporary folder.
            if error.kind() != io::ErrorKind::NotFound || !inode.is_stored() {
                return Err(error);
            }
            *slot = None;
        }
        let copy = match slot.take() {
            Some(copy) => copy,
            None => self.download(inode, name).inspect_err(|_| inode.is_cached.store(false, Relaxed))?,
        };
        inode.is_cached.store(true, Relaxed);
        inode.used_at.store(self.clock.monotonic().as_micros() as u64, Relaxed);
        Ok(slot.insert(copy))
    }

    /// Creates a copy with the bytes in the store.
    fn download(self: &Arc<Self>, inode: &Inode, name: &str) -> io::Result<LocalCopy> {
        self.check_open()?;
        let mut copy = LocalCopy::create(&inode.cache)?;
        if inode.len() == 0 {
            return Ok(copy);
        }
        let Some(stored) = self.table.lock().files.get(&inode.id()).cloned() else {
            return Err(io::Error::other(format!("{name} was deleted from {} while it was read", self.url)));
        };
        let file = copy.file()?.clone();
        if !stored.chunks.is_empty() {
            self.wait(self.clone().download_chunks(stored.chunks, file.clone(), name.to_owned()))??;
        }
        file.write_at(stored.chunked, &mut [IoSlice::new(&stored.tail.concat())])?;
        copy.resized(stored.len);
        Ok(copy)
    }

    async fn download_chunks(self: Arc<Self>, chunks: Vec<Chunk>, file: Arc<dyn File>, name: String) -> io::Result<()> {
        let mut position = 0;
        let downloads = chunks.into_iter().map(|chunk| {
            let start = position;
            position += u64::from(chunk.len);
            self.download_chunk(chunk, start, file.as_ref(), &name)
        });
        let downloads: Vec<_> = downloads.collect();
        stream::iter(downloads).buffer_unordered(LOADED_AT_ONCE).try_collect().await
    }

    async fn download_chunk(&self, chunk: Chunk, position: u64, file: &dyn File, name: &str) -> io::Result<()> {
        let bytes = protocol::read_chunk(&self.brief, chunk, name).await.map_err(|cause| self.error(cause))?;
        in_place(|| file.write_at(position, &mut [IoSlice::new(&bytes)]))
    }

    /// Converts an error of the local disk. A missing copy must not look like a missing file.
    fn cache_error(&self, error: io::Error) -> io::Error {
        match error.kind() {
            io::ErrorKind::NotFound => self.error(Cause::Cache(error.to_string())).into(),
            _ => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use strandline_log::fs::faulty::{Breakage, DiskFault, Faults};
    use strandline_log::fs::memory::MemoryFs;
    use strandline_log::fs::watched::WatchedFs;

    use super::*;

    const PARENT: &str = "/cache";

    /// Returns the folder of a cache whose process was killed.
    fn abandoned(fs: &SharedFs) -> PathBuf {
        Cache::create(fs.clone(), Path::new(PARENT)).unwrap().dir
    }

    #[test]
    fn the_folder_of_a_killed_process_is_removed_and_that_of_a_running_one_stays() {
        let fs: SharedFs = Arc::new(MemoryFs::new());
        let running = Cache::create(fs.clone(), Path::new(PARENT)).unwrap();
        abandoned(&fs);
        Cache::create(fs.clone(), Path::new(PARENT)).unwrap().remove();
        let entries = fs.list(Path::new(PARENT)).unwrap();
        let left: Vec<_> = entries.iter().map(|entry| Path::new(PARENT).join(&entry.name)).collect();
        assert_eq!(left, [running.dir]);
    }

    #[test]
    fn a_start_leaves_that_removal_to_another_thread() {
        let (faults, (sender, removals)) = (Faults::default(), std::sync::mpsc::channel());
        let note_thread = move |_: &Path, _: &io::Error| sender.send(std::thread::current().id()).unwrap();
        let fs = WatchedFs::of(faults.of(Arc::new(MemoryFs::new())), note_thread);
        let names = abandoned(&fs).file_name().map(|name| name.to_string_lossy().into_owned());
        faults.set(vec![DiskFault { breakage: Breakage::Writes, names, times: None }]);
        Cache::create(fs, Path::new(PARENT)).unwrap().remove();
        assert_ne!(removals.try_recv().unwrap(), std::thread::current().id());
    }
}
