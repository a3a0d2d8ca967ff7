//! An LRU cache that limits the number of open files and memory maps.
//!
//! A broker can have more segments than the process's open file limit. Each segment therefore holds a [`CachedFile`],
//! which is opened and mapped on demand, and closed by the cache when too many files are open. Closing is safe: slices
//! keep their map alive, written data is already in the kernel, and the next access reopens the file. Accessing a file
//! that is already open takes no cache-wide lock.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::blocking::DiskMutex;

use super::real::open_files_limit;
use super::{File, MappedFile, OpenMode, SharedFs, WeakMmapRef};
use crate::column_cache::ColumnCache;
use crate::page_cache::PageCacheBudget;
use crate::prefetch::Prefetcher;
use crate::trust::LogIntegrityMonitor;

/// The cache size for tools that read a data directory, which use few files at a time.
pub const DEFAULT_LIMIT: usize = 512;
/// The maximum number of cached files per process, regardless of the open file limit. Each file may be mapped, so this
/// is about half of Linux's default `vm.max_map_count`.
pub const PROCESS_LIMIT: usize = 32_000;
/// The number of closed files that a nearly empty cache tolerates in its file list before pruning the list.
const MAX_STALE_ENTRIES: usize = 64;
/// How long a cache waits to lock [`PROCESS_CACHES`]. In a forked child, the lock may be held by a thread that no
/// longer exists.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);

/// The caches that share the process's open file limit.
static PROCESS_CACHES: Mutex<Vec<Weak<FileCacheInner>>> = Mutex::new(Vec::new());

/// What a cache's limit on open files applies to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LimitScope {
    Cache,
    Process,
}

/// A cache of open files that closes the least recently used files first. Clones share the same cache.
#[derive(Debug, Clone)]
pub struct FileCache {
    pool: Arc<FileCacheInner>,
}

#[derive(Debug)]
struct FileCacheInner {
    fs: SharedFs,
    limit: usize,
    /// Whether this cache is registered in [`PROCESS_CACHES`].
    shares_process_limit: bool,
    open_files: AtomicUsize,
    tick: AtomicU64,
    /// All open files, without duplicates. Closed and dropped files stay listed until the next eviction.
    tracked_files: Mutex<Vec<Weak<CachedFile>>>,
    unlinked_files: Mutex<Vec<UnlinkedFile>>,
    budget: Mutex<PageCacheBudget>,
    prefetcher: Arc<Prefetcher>,
    integrity: LogIntegrityMonitor,
    column_cache: Mutex<Arc<ColumnCache>>,
}

/// A file that was unlinked while slices of its maps were in use.
#[derive(Debug)]
struct UnlinkedFile {
    maps: Vec<WeakMmapRef>,
    len: u64,
}

impl UnlinkedFile {
    fn is_held(&self) -> bool {
        self.maps.iter().any(|map| map.strong_count() > 0)
    }
}

impl FileCache {
    /// Creates a cache over `fs` that keeps about `limit` files open.
    pub fn new(fs: SharedFs, limit: usize) -> FileCache {
        FileCache::create(fs, limit, LimitScope::Cache)
    }

    /// Like [`FileCache::new`], but all caches created this way together use at most half of the process's open file
    /// limit. The other half is left for sockets and the application.
    pub fn of_process(fs: SharedFs, limit: usize) -> FileCache {
        let file_cache = FileCache::create(fs, limit, LimitScope::Process);
        if let Some(mut pools) = PROCESS_CACHES.try_lock_for(LOCK_TIMEOUT) {
            pools.retain(|pool| pool.strong_count() > 0);
            pools.push(Arc::downgrade(&file_cache.pool));
        }
        file_cache
    }

    fn create(fs: SharedFs, limit: usize, scope: LimitScope) -> FileCache {
        let tracked_files = Mutex::new(Vec::new());
        let unlinked_files = Mutex::new(Vec::new());
        let open_files = AtomicUsize::new(0);
        let tick = AtomicU64::new(0);
        FileCache {
            pool: Arc::new(FileCacheInner {
                column_cache: Mutex::new(ColumnCache::new(fs.clone(), None)),
                fs,
                limit,
                shares_process_limit: scope == LimitScope::Process,
                open_files,
                tick,
                tracked_files,
                unlinked_files,
                budget: Mutex::default(),
                prefetcher: Arc::default(),
                integrity: LogIntegrityMonitor::default(),
            }),
        }
    }

    /// Limits how many bytes appended to this cache's logs stay in the page cache. `None` means no limit.
    #[must_use]
    pub fn with_cache_budget(self, bytes: Option<u64>) -> FileCache {
        self.pool.budget.lock().limit = bytes;
        self
    }

    /// Lets scans cache the columns of the logs that are opened from now on. By default, those logs remove their cached
    /// columns.
    #[must_use]
    pub fn with_column_cache(self, column_cache: Arc<ColumnCache>) -> FileCache {
        *self.pool.column_cache.lock() = column_cache;
        self
    }

    pub(crate) fn column_cache(&self) -> Arc<ColumnCache> {
        self.pool.column_cache.lock().clone()
    }

    pub(crate) fn budget(&self) -> &Mutex<PageCacheBudget> {
        &self.pool.budget
    }

    pub(crate) fn prefetcher(&self) -> &Arc<Prefetcher> {
        &self.pool.prefetcher
    }

    /// The verification state of the logs that use this cache.
    pub fn integrity(&self) -> &LogIntegrityMonitor {
        &self.pool.integrity
    }

    /// The underlying file system.
    pub fn fs(&self) -> &SharedFs {
        &self.pool.fs
    }

    /// Returns how many files are open.
    pub fn open_count(&self) -> usize {
        self.pool.open_files.load(Ordering::Relaxed)
    }

    /// Returns the total size of the files that were unlinked (see [`CachedFile::close_removed`]) while slices of them
    /// are still in use. The disk space is freed when the last slice is dropped.
    pub fn held_bytes(&self) -> u64 {
        let mut removed = self.pool.unlinked_files.lock();
        removed.retain(UnlinkedFile::is_held);
        removed.iter().map(|file| file.len).sum()
    }

    /// Returns a handle for the file at `path`, without opening it.
    pub fn handle(&self, path: PathBuf) -> Arc<CachedFile> {
        let state = DiskMutex::new(CachedFileState { path, handle: None, maps: Vec::new(), is_listed: false });
        Arc::new(CachedFile { pool: Arc::clone(&self.pool), last_used_tick: AtomicU64::new(0), state })
    }
}

impl FileCacheInner {
    /// Records that `handle` was opened. If the limit is exceeded, closes the least recently used quarter of the files.
    fn record_open(&self, handle: &Arc<CachedFile>, is_listed: bool) {
        let mut known = self.tracked_files.lock();
        if !is_listed {
            known.push(Arc::downgrade(handle));
        }

        let open = self.open_files.fetch_add(1, Ordering::Relaxed) + 1;
        if open > self.limit {
            self.evict(&mut known, self.limit - self.limit / 4);
        } else if known.len() > 2 * open + MAX_STALE_ENTRIES {
            // The limit is not exceeded, so this only prunes the entries of files that are already closed.
            self.evict(&mut known, self.limit);
        }
        drop(known);

        if self.shares_process_limit {
            FileCacheInner::enforce_process_limit();
        }
    }

    /// Evicts from the fullest cache if all caches together exceed half of the process's file limit.
    fn enforce_process_limit() {
        let Some(registered) = PROCESS_CACHES.try_lock_for(LOCK_TIMEOUT) else { return };
        let caches: Vec<Arc<FileCacheInner>> = registered.iter().filter_map(Weak::upgrade).collect();
        drop(registered);

        let limit = open_files_limit().map_or(PROCESS_LIMIT, |limit| PROCESS_LIMIT.min(limit / 2));
        let open = |cache: &Arc<FileCacheInner>| cache.open_files.load(Ordering::Relaxed);
        if caches.iter().map(open).sum::<usize>() > limit
            && let Some(fullest) = caches.iter().max_by_key(|cache| open(cache))
            // Skip eviction if the lock is contended, because its holder runs the same check afterwards.
            && let Some(mut known) = fullest.tracked_files.try_lock()
        {
            fullest.evict(&mut known, open(fullest) * 3 / 4);
        }
    }

    /// Closes the least recently used files until `target` are open, and removes closed files from `tracked_files`.
    fn evict(&self, known: &mut Vec<Weak<CachedFile>>, target: usize) {
        let mut files: Vec<Arc<CachedFile>> = known.drain(..).filter_map(|file| file.upgrade()).collect();
        // Other threads keep using the files, and a sort panics if its keys change, so each key is read only once.
        files.sort_by_cached_key(|file| file.last_used_tick.load(Ordering::Relaxed));

        for file in files {
            // Files that are in use stay open, including the new one.
            if let Some(mut state) = file.state.try_lock() {
                if self.open_files.load(Ordering::Relaxed) > target {
                    file.close_locked(&mut state);
                }
                if state.handle.is_none() {
                    state.is_listed = false;
                    continue;
                }
            }
            known.push(Arc::downgrade(&file));
        }
    }
}

/// A file that is opened and mapped on use.
#[derive(Debug)]
pub struct CachedFile {
    pool: Arc<FileCacheInner>,
    last_used_tick: AtomicU64,
    state: DiskMutex<CachedFileState>,
}

#[derive(Debug)]
struct CachedFileState {
    path: PathBuf,
    handle: Option<CachedFileHandle>,
    /// Whether the file is in [`FileCacheInner::tracked_files`].
    is_listed: bool,
    /// Weak references to the file's maps, kept as long as the maps or slices of them exist.
    maps: Vec<WeakMmapRef>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileAccess {
    Read,
    Write,
}

#[derive(Debug)]
struct CachedFileHandle {
    file: Arc<dyn File>,
    is_writable: bool,
    map: Option<Arc<dyn MappedFile>>,
}

impl CachedFile {
    /// Returns the file, open for writing. A missing file is created empty.
    pub fn file(self: &Arc<Self>) -> io::Result<Arc<dyn File>> {
        self.with_open(FileAccess::Write, |open, _| Ok(Arc::clone(&open.file)))
    }

    /// Returns the file, open at least for reading. It must exist.
    pub fn reader(self: &Arc<Self>) -> io::Result<Arc<dyn File>> {
        self.with_open(FileAccess::Read, |open, _| Ok(Arc::clone(&open.file)))
    }

    /// Returns a map that covers at least the first `len` bytes, which must exist in the file. `max_len` is the file's
    /// maximum size, and is used as the length of a new map.
    pub fn map(self: &Arc<Self>, len: u64, max_len: u64) -> io::Result<Arc<dyn MappedFile>> {
        self.with_open(FileAccess::Read, |open, maps| match &open.map {
            Some(map) if map.len() >= len => Ok(Arc::clone(map)),
            _ => {
                // The path may refer to another file since it was last opened, because a truncation replaces the file.
                if open.file.len()? < len {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                let map = open.file.map(max_len.max(len))?;
                open.map = Some(Arc::clone(&map));
                // Track the file's maps, which readers may keep alive after the handle is closed.
                maps.retain(|map| map.strong_count() > 0);
                maps.extend(map.weak_ref());
                Ok(map)
            }
        })
    }

    fn touch(&self) {
        self.last_used_tick.store(self.pool.tick.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Runs `f` on the open file and its live maps. Opens the file first if it is closed, or not writable as required.
    fn with_open<T>(
        self: &Arc<Self>,
        access: FileAccess,
        f: impl FnOnce(&mut CachedFileHandle, &mut Vec<WeakMmapRef>) -> io::Result<T>,
    ) -> io::Result<T> {
        let write = access == FileAccess::Write;
        self.touch();
        let mut state = self.state.lock();
        let CachedFileState { path, handle, maps, is_listed } = &mut *state;

        if let Some(handle) = handle
            && (handle.is_writable || !write)
        {
            return f(handle, maps);
        }

        // Only a writer creates a file. A late reader must not recreate a removed file, nor require a writable disk.
        let mode = if write { OpenMode::Create } else { OpenMode::Read };
        let file = self.pool.fs.open(path, mode)?;
        if let Some(handle) = handle {
            // On overlayfs, opening for writing copies the file to the upper layer. The old map still refers to the
            // lower file, where reading appended bytes would raise SIGBUS.
            *handle = CachedFileHandle { file, is_writable: true, map: None };
            return f(handle, maps);
        }

        let result = f(handle.insert(CachedFileHandle { file, is_writable: write, map: None }), maps);
        // The state is still locked, so `record_open` does not close this file.
        self.pool.record_open(self, std::mem::replace(is_listed, true));
        result
    }

    /// Returns the file's path.
    pub fn path(&self) -> PathBuf {
        self.state.lock().path.clone()
    }

    /// Renames the file. Readers are not affected.
    pub fn rename(&self, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        self.pool.fs.rename(&state.path, to)?;
        state.path = to.to_owned();
        Ok(())
    }

    /// Updates the path after the file's directory was renamed.
    pub fn update_path(&self, to: PathBuf) {
        self.state.lock().path = to;
    }

    /// Closes the file and drops the map. Slices of the map stay valid.
    pub fn close(&self) {
        let mut state = self.state.lock();
        self.close_locked(&mut state);
    }

    /// Like [`CachedFile::close`], but for a file of `len` bytes that is being unlinked. The file counts toward
    /// [`FileCache::held_bytes`] while slices of it are in use.
    pub fn close_removed(&self, len: u64) {
        let mut state = self.state.lock();
        self.close_locked(&mut state);
        let removed = UnlinkedFile { maps: std::mem::take(&mut state.maps), len };
        if removed.is_held() {
            let mut all = self.pool.unlinked_files.lock();
            all.retain(UnlinkedFile::is_held);
            all.push(removed);
        }
    }

    fn close_locked(&self, state: &mut CachedFileState) {
        if state.handle.take().is_some() {
            self.pool.open_files.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for CachedFile {
    fn drop(&mut self) {
        if self.state.get_mut().handle.take().is_some() {
            self.pool.open_files.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use super::*;
    use crate::fs::RealFs;

    #[test]
    #[allow(unsafe_code)]
    fn cache_enforces_its_limit_and_reopens_evicted_files() {
        let dir = tempfile::tempdir().unwrap();
        let pool = FileCache::new(RealFs::shared(), 8);
        let all: Vec<_> = (0..40).map(|n| pool.handle(dir.path().join(n.to_string()))).collect();
        let mut slices = Vec::new();
        for handle in &all {
            handle.file().unwrap().write_at(0, &mut [IoSlice::new(b"kept")]).unwrap();
            // SAFETY: these bytes are written, and do not change while the slice is in use.
            slices.push(unsafe { handle.map(4, 100).unwrap().slice(0, 4) }.unwrap());
            assert!(pool.open_count() <= 8);
        }
        for (handle, slice) in all.iter().zip(&slices) {
            let mut bytes = [0; 4];
            handle.file().unwrap().read_at(0, &mut bytes).unwrap();
            assert_eq!((&bytes, &slice[..]), (b"kept", &b"kept"[..]));
        }
        drop(all);
        assert_eq!(pool.open_count(), 0);
    }

    #[test]
    #[allow(unsafe_code)]
    fn unlinked_file_counts_as_held_while_a_slice_exists() {
        let dir = tempfile::tempdir().unwrap();
        let pool = FileCache::new(RealFs::shared(), 8);
        let remove = |handle: &CachedFile| {
            handle.close_removed(100);
            pool.fs().remove_file(&handle.path()).unwrap();
        };
        let [held, twice, free] = ["held", "twice", "free"].map(|name| pool.handle(dir.path().join(name)));
        for handle in [&held, &twice, &free] {
            handle.file().unwrap().write_at(0, &mut [IoSlice::new(b"kept")]).unwrap();
        }
        // SAFETY: these bytes are written, and do not change while the slice is in use.
        let slice = |handle: &Arc<CachedFile>| unsafe { handle.map(4, 100).unwrap().slice(0, 4) }.unwrap();
        let one = slice(&held);
        let two = slice(&twice);
        // Close and remap the file, as happens after an eviction.
        twice.close();
        let three = slice(&twice);
        drop(slice(&free));
        assert_eq!(pool.held_bytes(), 0);
        [held, twice, free].iter().for_each(|handle| remove(handle));
        assert_eq!(pool.held_bytes(), 200);
        drop(three);
        assert_eq!(pool.held_bytes(), 200);
        drop((one, two));
        assert_eq!(pool.held_bytes(), 0);
    }

    #[test]
    fn eviction_tolerates_concurrent_use() {
        // Shorter lists use insertion sort, which does not panic when keys change.
        const LIMIT: usize = 48;
        const THREADS: usize = 4;
        let dir = tempfile::tempdir().unwrap();
        let cache = FileCache::new(RealFs::shared(), LIMIT);
        let files: Vec<_> = (0..4 * LIMIT).map(|n| cache.handle(dir.path().join(n.to_string()))).collect();

        std::thread::scope(|scope| {
            let open_all = || {
                for file in files.iter().cycle().take(10_000) {
                    file.file().unwrap();
                    assert!(cache.open_count() <= LIMIT + THREADS);
                }
            };
            let openers = [(); THREADS - 1].map(|()| scope.spawn(open_all));
            // Changes the sort keys as cache hits do, but without ever waiting for an eviction.
            while !openers.iter().all(|opener| opener.is_finished()) {
                files.iter().for_each(|file| file.touch());
            }
        });
    }

    #[test]
    fn reopening_a_file_does_not_evict_others() {
        let dir = tempfile::tempdir().unwrap();
        let cache = FileCache::new(RealFs::shared(), 8);
        let [kept, reopened] = ["kept", "reopened"].map(|name| cache.handle(dir.path().join(name)));
        kept.file().unwrap();
        for _ in 0..1_000 {
            reopened.file().unwrap();
            reopened.close();
        }
        assert_eq!(cache.open_count(), 1);
        assert_eq!(cache.pool.tracked_files.lock().len(), 2);
    }
}
