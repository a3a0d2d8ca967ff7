//! Incremental writeback and page cache eviction for append-only files.
//!
//! Linux starts writeback when a tenth of memory is dirty, and then writes everything in one burst, which stalls
//! appends. At 150 MB/s, stalls reach 1.3 s, compared with 0.04 s when writing back in small chunks. No throughput cost
//! was measured.
//!
//! Design notes:
//! - Each broker has one [`Writeback`], whose [`budget`] decides what to write. One thread per process does the I/O,
//!   and only an append wakes it.
//! - The budget refers to files weakly, so it keeps no file open. A file that was closed is reopened for one call.
//! - The disk's write cache is also flushed incrementally. A virtual disk may cache gigabytes, and serves no other
//!   requests while a sync flushes them, so a thread that faults on a code page can stall for a second.
//! - Recovery relies on none of this. Only an fsync of the file advances the recovery point and reports errors.

mod budget;

use std::collections::VecDeque;
use std::fs;
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, LazyLock, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::os::sync_dir;
use strandline_common::supervisor::Supervisor;

use self::budget::{DirtyBudget, DirtyRange, writable_range};

/// The granularity of writeback. The last one to two blocks of each file are left to the kernel.
const BLOCK_BYTES: u64 = 32 << 10;
/// The granularity in a temporary data directory, whose small files are usually deleted before the kernel writes them.
const TEMPORARY_BLOCK_BYTES: u64 = 4 << 20;
/// The number of bytes written between flushes of the disk's write cache.
const DISK_FLUSH_INTERVAL_BYTES: u64 = 32 << 20;
/// The capacity of the thread's queue. While it is full, evictions are skipped, and the next append retries writeback.
const QUEUE_CAPACITY: usize = 128;
/// How long an append waits to lock a budget. In a forked child, the lock may be held by a thread that no longer
/// exists.
const LOCK_TIMEOUT: Duration = Duration::from_millis(10);
/// Eviction of a range is repeated after this many later ranges. On overlayfs, the first attempt only starts writeback.
const EVICTION_RETRY_AGES: [usize; 2] = [2, 16];

/// The writeback of files that belong to no broker, such as snapshots.
pub(super) static PROCESS_WRITEBACK: LazyLock<Arc<Writeback>> = LazyLock::new(|| Writeback::new(false));

/// A dirty budget, and the state of its writeback.
#[derive(Debug)]
pub(super) struct Writeback {
    budget: Mutex<DirtyBudget<WritebackFile>>,
    block_bytes: u64,
    /// Whether a step is queued or running.
    is_scheduled: AtomicBool,
    steps_written: AtomicU64,
}

/// Identifies a file without keeping it open.
#[derive(Debug, Clone)]
pub(super) struct WritebackFile {
    file: Weak<fs::File>,
    /// The path at which the file was opened.
    path: Arc<Path>,
}

enum WritebackTask {
    Step(Weak<Writeback>),
    Drop(PathBuf, Range<u64>),
}

impl Writeback {
    /// Creates an empty budget. `is_temporary` means that the files are deleted when their broker stops.
    pub(super) fn new(is_temporary: bool) -> Arc<Writeback> {
        Arc::new(Writeback {
            budget: Mutex::new(DirtyBudget::new()),
            block_bytes: if is_temporary { TEMPORARY_BLOCK_BYTES } else { BLOCK_BYTES },
            is_scheduled: AtomicBool::new(false),
            steps_written: AtomicU64::new(0),
        })
    }

    /// Returns the number of steps that were submitted to the disk. A stalled disk accepts a few steps, and then blocks
    /// the thread.
    pub(super) fn steps_written(&self) -> u64 {
        self.steps_written.load(Ordering::Relaxed)
    }

    /// Records an append, and schedules a step if one is due. Does not wait for the disk.
    pub(super) fn appended(self: &Arc<Self>, file: &WritebackFile, appended: Range<u64>) {
        // Other platforms have no incremental writeback.
        if cfg!(target_os = "linux") && self.add(file, appended) {
            self.schedule(queue());
        }
    }

    /// Adds an append to the budget, and returns whether a step is due. Locks only if the append completed a block.
    fn add(&self, file: &WritebackFile, appended: Range<u64>) -> bool {
        let bytes = writable_range(appended, self.block_bytes);
        if bytes.is_empty() {
            return false;
        }

        // Without the lock, this range is left to the kernel.
        let Some(mut budget) = self.budget.try_lock_for(LOCK_TIMEOUT) else { return false };
        budget.add(file, bytes);
        budget.is_exceeded()
    }

    /// Queues a step, unless one is already scheduled. If the queue is full, the next append retries.
    fn schedule(self: &Arc<Self>, queue: Option<&SyncSender<WritebackTask>>) {
        if self.is_scheduled.swap(true, Ordering::AcqRel) {
            return;
        }
        if queue.is_none_or(|queue| queue.try_send(WritebackTask::Step(Arc::downgrade(self))).is_err()) {
            self.is_scheduled.store(false, Ordering::Release);
        }
    }

    /// Passes the ranges of one step to `write`. A further step goes to the back of the queue, so that brokers take
    /// turns.
    fn step(self: &Arc<Self>, queue: Option<&SyncSender<WritebackTask>>, write: impl FnMut(DirtyRange<WritebackFile>)) {
        let ranges = self.budget.lock().take_step();
        ranges.into_iter().for_each(write);
        self.steps_written.fetch_add(1, Ordering::Relaxed);

        // Clear the flag first, so that either this check or a concurrent append schedules the next step.
        self.is_scheduled.store(false, Ordering::Release);
        let is_exceeded = self.budget.lock().is_exceeded();
        if is_exceeded {
            self.schedule(queue);
        }
    }
}

impl WritebackFile {
    pub(super) fn new(file: &Arc<fs::File>, path: &Path) -> WritebackFile {
        WritebackFile { file: Arc::downgrade(file), path: path.into() }
    }

    /// Returns the file, reopening it if it was closed, or `None` if it was deleted or cannot be opened.
    fn open(&self) -> Option<Arc<fs::File>> {
        self.file.upgrade().or_else(|| fs::File::open(&self.path).ok().map(Arc::new))
    }
}

impl PartialEq for WritebackFile {
    fn eq(&self, other: &WritebackFile) -> bool {
        self.file.ptr_eq(&other.file)
    }
}

impl Eq for WritebackFile {}

impl Hash for WritebackFile {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.file.as_ptr().hash(state);
    }
}

/// Queues the eviction of a range from the page cache. Does nothing if the queue is full.
pub(super) fn drop_pages(path: PathBuf, bytes: Range<u64>) {
    if cfg!(target_os = "linux")
        && let Some(queue) = queue()
    {
        let _ = queue.try_send(WritebackTask::Drop(path, bytes));
    }
}

/// Returns the writeback thread's queue, or `None` if the thread cannot be started.
fn queue() -> Option<&'static SyncSender<WritebackTask>> {
    static QUEUE: OnceLock<Option<SyncSender<WritebackTask>>> = OnceLock::new();
    let start = || {
        let (sender, tasks) = sync_channel::<WritebackTask>(QUEUE_CAPACITY);
        let run = move || run_tasks(tasks);
        // This thread is shared by the whole process, and the kernel takes over if it dies, so a panic must not stop
        // any broker.
        Supervisor::default().spawn_thread("writeback", run).ok().map(|_| sender)
    };
    QUEUE.get_or_init(start).as_ref()
}

/// The main loop of the writeback thread.
fn run_tasks(tasks: Receiver<WritebackTask>) {
    // The most recently evicted ranges, newest first.
    let mut evicted = VecDeque::new();
    let mut unflushed_bytes = 0;

    for task in tasks {
        match task {
            WritebackTask::Step(writeback) => {
                if let Some(writeback) = writeback.upgrade() {
                    writeback.step(queue(), |range| write_range(&range, &mut unflushed_bytes));
                }
            }
            WritebackTask::Drop(path, bytes) => {
                // On overlayfs, the first attempt only starts writeback, so also retry the ranges that were requested
                // `EVICTION_RETRY_AGES` evictions ago.
                evicted.truncate(EVICTION_RETRY_AGES[1]);
                evicted.push_front((path, bytes));

                let due = [0].iter().chain(&EVICTION_RETRY_AGES).filter_map(|age| evicted.get(*age));
                due.for_each(|(path, bytes)| drop_cached_pages(path, bytes));
            }
        }
    }
}

/// Starts the writeback of a range. `unflushed` counts the bytes written since the disk's write cache was flushed.
fn write_range(range: &DirtyRange<WritebackFile>, unflushed: &mut u64) {
    if *unflushed >= DISK_FLUSH_INTERVAL_BYTES {
        flush_disk_cache(&range.file.path);
        *unflushed = 0;
    }
    if let Some(file) = range.file.open() {
        start_writeback(&file, &range.bytes);
        *unflushed += range.size();
    }
}

/// Flushes the disk's write cache by syncing the file's directory. Syncing the file itself would consume I/O errors
/// that the next real fsync must report.
fn flush_disk_cache(path: &Path) {
    // This fails if the directory was renamed or deleted, which only leaves more data for the next flush.
    let _ = path.parent().map(sync_dir);
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[allow(unsafe_code)]
fn start_writeback(file: &fs::File, chunk: &Range<u64>) {
    use std::os::fd::AsRawFd;
    let (Ok(start), Ok(len)) = (i64::try_from(chunk.start), i64::try_from(chunk.end - chunk.start)) else { return };
    // SAFETY: the file is open during the call, which uses no memory of this process.
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), start, len, libc::SYNC_FILE_RANGE_WRITE) };
    // If the file system does not support this call, the kernel writes the pages later. The next fsync reports any disk
    // errors.
    let _ = result;
}

/// Evicts a range from the page cache. Does not wait for pages under writeback, because waiting would consume I/O
/// errors that the next fsync must report.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn drop_cached_pages(path: &Path, bytes: &Range<u64>) {
    // If the segment has been deleted, its pages are already free.
    if let (Ok(file), len @ Some(_)) = (fs::File::open(path), std::num::NonZeroU64::new(bytes.end - bytes.start)) {
        let _ = rustix::fs::fadvise(&file, bytes.start, len, rustix::fs::Advice::DontNeed);
    }
}

#[cfg(any(not(target_os = "linux"), feature = "portable"))]
fn drop_cached_pages(_path: &Path, _bytes: &Range<u64>) {}

/// Does nothing, because `sync_file_range` is specific to Linux.
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
fn start_writeback(_file: &fs::File, _chunk: &Range<u64>) {}

#[cfg(test)]
mod tests {
    use super::budget::BUDGET_BYTES;
    use super::*;

    /// Returns a budget that is exceeded by `excess_bytes`.
    fn exceeded(file: &WritebackFile, excess_bytes: u64) -> Arc<Writeback> {
        let writeback = Writeback::new(false);
        assert!(writeback.add(file, 0..BLOCK_BYTES + BUDGET_BYTES + excess_bytes));
        writeback
    }

    fn closed_file() -> WritebackFile {
        WritebackFile { file: Weak::new(), path: Path::new("0.log").into() }
    }

    #[test]
    fn a_step_rejected_by_a_full_queue_is_retried_by_the_next_append() {
        let (sender, tasks) = sync_channel(1);
        let first = exceeded(&closed_file(), BLOCK_BYTES);
        let second = exceeded(&closed_file(), BLOCK_BYTES);
        let is_next = |expected: &Arc<Writeback>| match tasks.try_recv() {
            Ok(WritebackTask::Step(writeback)) => writeback.as_ptr() == Arc::as_ptr(expected),
            _ => false,
        };

        first.schedule(Some(&sender));
        second.schedule(Some(&sender));
        assert!(is_next(&first));

        // The first budget's step has not run yet, so it is not queued again.
        first.schedule(Some(&sender));
        second.schedule(Some(&sender));
        assert!(is_next(&second));
    }

    #[test]
    fn steps_continue_without_appends_until_the_budget_is_met() {
        let (sender, tasks) = sync_channel(1);
        let writeback = exceeded(&closed_file(), 10 << 20);
        let mut written_bytes = 0;

        writeback.schedule(Some(&sender));
        while tasks.try_recv().is_ok() {
            writeback.step(Some(&sender), |range| written_bytes += range.size());
        }

        assert_eq!(written_bytes, 10 << 20);
    }

    #[test]
    fn a_dirty_range_does_not_keep_its_file_open() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let file = Arc::new(fs::File::create(&path).unwrap());
        let writeback = exceeded(&WritebackFile::new(&file, &path), BLOCK_BYTES);
        drop(Arc::into_inner(file).unwrap());

        let range = writeback.budget.lock().take_step().remove(0);
        assert!(range.file.open().is_some());

        fs::remove_file(&path).unwrap();
        assert!(range.file.open().is_none());
    }
}
