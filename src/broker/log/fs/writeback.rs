//! Incremental writeback and page cache eviction for append-only files.
//!
//! Linux starts writeback when a tenth of memory is dirty, and then writes everything in one burst, which stalls
//! appends. At 150 MB/s, stalls reach 1.3 s, compared with 0.04 s when writing back in small chunks. No throughput cost
//! was measured.
//!
//! Design notes:
//! - Writeback stays one chunk behind the appends. The kernel locks pages under writeback for as long as the disk is
//!   busy, and both the next append and follower fetches need the last pages.
//! - The disk's write cache is also flushed incrementally. A virtual disk may cache gigabytes, and serves no other
//!   requests while a sync flushes them, so a thread that faults on a code page can stall for a second.
//! - Recovery relies on none of this. Only an fsync of the file advances the recovery point and reports errors.

use std::collections::VecDeque;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};

use strandline_common::os::sync_dir;
use strandline_common::supervisor::Supervisor;

/// The size of a writeback chunk.
const CHUNK_BYTES: u64 = 4 << 20;
/// The number of bytes written between flushes of the disk's write cache.
const DISK_FLUSH_INTERVAL_BYTES: u64 = 8 * CHUNK_BYTES;
/// The capacity of the writeback queue. While it is full, the kernel writes data back on its own schedule.
const QUEUE_CAPACITY: usize = 128;
/// Eviction of a range is repeated after this many later ranges. On overlayfs, the first attempt only starts writeback.
const EVICTION_RETRY_AGES: [usize; 2] = [2, 16];

static CHUNKS_WRITTEN: AtomicU64 = AtomicU64::new(0);

/// Returns the number of chunks that this process has submitted to its disks. A stalled disk accepts a few chunks, and
/// then blocks the shared queue.
pub(super) fn chunks_written() -> u64 {
    CHUNKS_WRITTEN.load(Ordering::Relaxed)
}

/// Tracks how much of a file has been submitted for writeback.
#[derive(Debug)]
pub(super) struct FileWritebackState {
    submitted_bytes: AtomicU64,
    /// The path at which the file was opened.
    path: PathBuf,
}

enum WritebackTask {
    Write(Arc<fs::File>, PathBuf, Range<u64>),
    Drop(PathBuf, Range<u64>),
}

impl FileWritebackState {
    pub(super) fn new(path: &Path) -> FileWritebackState {
        FileWritebackState { submitted_bytes: AtomicU64::new(0), path: path.to_owned() }
    }

    /// Schedules writeback of appended data once a full chunk is due. Does not block.
    pub(super) fn appended(&self, file: &Arc<fs::File>, end: u64) {
        // Other platforms have no incremental writeback, so queuing a chunk would only keep the file open.
        if cfg!(target_os = "linux")
            && let Some(chunk) = self.next(end)
        {
            self.submit(file, chunk, queue());
        }
    }

    /// Queues a chunk for writeback. If the queue is full, the next append retries.
    fn submit(&self, file: &Arc<fs::File>, chunk: Range<u64>, queue: Option<&SyncSender<WritebackTask>>) {
        let start = chunk.start;
        let write = WritebackTask::Write(file.clone(), self.path.clone(), chunk);
        if queue.is_none_or(|queue| queue.try_send(write).is_err()) {
            self.submitted_bytes.store(start, Ordering::Relaxed);
        }
    }

    /// Returns the next range to write back, if any, for a file of length `end`.
    fn next(&self, end: u64) -> Option<Range<u64>> {
        let start = self.submitted_bytes.load(Ordering::Relaxed);
        let end = (end / CHUNK_BYTES * CHUNK_BYTES).saturating_sub(CHUNK_BYTES);
        (end > start).then(|| {
            self.submitted_bytes.store(end, Ordering::Relaxed);
            start..end
        })
    }
}

/// Queues the eviction of a range from the page cache, behind any pending writeback. Does nothing if the queue is full.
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
        let run = move || {
            // The most recently evicted ranges, newest first.
            let mut dropped = VecDeque::new();
            let mut unflushed = 0;
            for task in tasks {
                match task {
                    WritebackTask::Write(file, path, bytes) => {
                        if unflushed >= DISK_FLUSH_INTERVAL_BYTES {
                            flush_disk_cache(&path);
                            unflushed = 0;
                        }
                        start_writeback(&file, &bytes);
                        unflushed += bytes.end - bytes.start;
                        CHUNKS_WRITTEN.fetch_add(1, Ordering::Relaxed);
                    }
                    WritebackTask::Drop(path, bytes) => {
                        dropped.truncate(EVICTION_RETRY_AGES[1]);
                        dropped.push_front((path, bytes));
                        let due = [0].iter().chain(&EVICTION_RETRY_AGES).filter_map(|age| dropped.get(*age));
                        due.for_each(|(path, bytes)| drop_cached_pages(path, bytes));
                    }
                }
            }
        };
        // This thread is shared by the whole process, and the kernel takes over if it dies, so a panic must not stop
        // any broker.
        Supervisor::default().spawn_thread("writeback", run).ok().map(|_| sender)
    };
    QUEUE.get_or_init(start).as_ref()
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
    use super::*;

    #[test]
    fn a_range_rejected_by_a_full_queue_is_retried_by_the_next_append() {
        // The tasks never run, so any open file works.
        let file = Arc::new(fs::File::open(std::env::current_exe().unwrap()).unwrap());
        let (sender, tasks) = sync_channel(1);
        let append = |log: &FileWritebackState, end| log.submit(&file, log.next(end).unwrap(), Some(&sender));
        let next_write = || match tasks.try_recv() {
            Ok(WritebackTask::Write(_, path, bytes)) => Some((path, bytes)),
            _ => None,
        };
        let first = FileWritebackState::new(Path::new("0.log"));
        let second = FileWritebackState::new(Path::new("1.log"));

        append(&first, 2 * CHUNK_BYTES);
        append(&second, 2 * CHUNK_BYTES);
        assert_eq!(next_write(), Some((first.path.clone(), 0..CHUNK_BYTES)));

        append(&second, 3 * CHUNK_BYTES);
        append(&first, 3 * CHUNK_BYTES);
        assert_eq!(next_write(), Some((second.path.clone(), 0..2 * CHUNK_BYTES)));

        append(&first, 4 * CHUNK_BYTES);
        assert_eq!(next_write(), Some((first.path.clone(), CHUNK_BYTES..3 * CHUNK_BYTES)));
    }

    #[test]
    fn writeback_covers_each_byte_once_and_lags_one_chunk_behind() {
        let writeback = FileWritebackState::new(Path::new("0.log"));
        let mut chunks = Vec::new();
        for end in (1..=1500).map(|n| n * 10_000) {
            let chunk = writeback.next(end);
            assert!(chunk.as_ref().is_none_or(|chunk| chunk.end + CHUNK_BYTES <= end), "{chunk:?} at {end}");
            chunks.extend(chunk);
        }
        assert_eq!(chunks, [0..CHUNK_BYTES, CHUNK_BYTES..2 * CHUNK_BYTES]);
        // After a truncation, writeback resumes only once the file grows past the range already submitted.
        assert_eq!(writeback.next(5), None);
    }
}
