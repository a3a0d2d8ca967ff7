//! Lets the system write a growing file to the disk in small steps, and forget pages that are written.
//!
//! Linux begins by itself when a tenth of the memory waits to be written, and then writes all of it at once. Meanwhile
//! appends wait: at 150 MB/s for up to 1.3 s, with small steps for 0.04 s. No cost in throughput was measured.
//!
//! Rules
//!   - The steps stay one step behind the appends. The system locks the pages that it is handing to the disk, for as long as the
//!     disk is busy, and both the next append and the fetch of a follower need the last pages.
//!   - The disk's own cache is flushed in small parts too. A virtual disk may cache gigabytes, and serves no other request while
//!     a sync flushes them: a thread that needs one page of its program waits for a second.
//!   - Recovery trusts none of this. Only a sync of the file moves the recovery point, and only that sync reports errors.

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

/// How much is written at a time.
const CHUNK_BYTES: u64 = 4 << 20;
/// After how many bytes the cache of the disk is flushed.
const DISK_FLUSH_INTERVAL_BYTES: u64 = 8 * CHUNK_BYTES;
/// How many steps may wait for the disk. Later ones are left to the system.
const QUEUE_CAPACITY: usize = 128;
/// After how many further ranges a range is dropped again. On overlayfs only the first attempt makes the system write it.
const EVICTION_RETRY_AGES: [usize; 2] = [2, 16];

static CHUNKS_WRITTEN: AtomicU64 = AtomicU64::new(0);

/// Returns how many steps the disks of this process have taken. A disk that hangs takes a few, and then holds up all.
pub(super) fn steps_taken() -> u64 {
    CHUNKS_WRITTEN.load(Ordering::Relaxed)
}

/// How far a file was handed to the disk.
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

    /// Starts to write what was appended, if it is enough for a step. Does not wait for the disk.
    pub(super) fn appended(&self, file: &Arc<fs::File>, end: u64) {
        // Elsewhere a step would only keep the file open.
        if cfg!(target_os = "linux")
            && let Some(chunk) = self.next(end)
        {
            self.submit(file, chunk, queue());
        }
    }

    /// Queues a step. If the queue is full, the next append retries it.
    fn submit(&self, file: &Arc<fs::File>, chunk: Range<u64>, queue: Option<&SyncSender<WritebackTask>>) {
        let start = chunk.start;
        let write = WritebackTask::Write(file.clone(), self.path.clone(), chunk);
        if queue.is_none_or(|queue| queue.try_send(write).is_err()) {
            self.submitted_bytes.store(start, Ordering::Relaxed);
        }
    }

    /// Returns the next step of a file that ends at `end`.
    fn next(&self, end: u64) -> Option<Range<u64>> {
        let start = self.submitted_bytes.load(Ordering::Relaxed);
        let end = (end / CHUNK_BYTES * CHUNK_BYTES).saturating_sub(CHUNK_BYTES);
        (end > start).then(|| {
            self.submitted_bytes.store(end, Ordering::Relaxed);
            start..end
        })
    }
}

/// Drops the cached pages of a range after the steps that wait already. If too many wait, the pages stay.
pub(super) fn drop_pages(path: PathBuf, bytes: Range<u64>) {
    if cfg!(target_os = "linux")
        && let Some(queue) = queue()
    {
        let _ = queue.try_send(WritebackTask::Drop(path, bytes));
    }
}

/// Returns the queue of the thread that waits for the disk; `None` if the thread cannot be started.
fn queue() -> Option<&'static SyncSender<WritebackTask>> {
    static QUEUE: OnceLock<Option<SyncSender<WritebackTask>>> = OnceLock::new();
    let start = || {
        let (sender, tasks) = sync_channel::<WritebackTask>(QUEUE_CAPACITY);
        let run = move || {
            // The latest ranges that were dropped, the newest first.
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
        // The thread serves the whole process, and the kernel takes over its work, so a panic stops no broker.
        Supervisor::default().spawn_thread("writeback", run).ok().map(|_| sender)
    };
    QUEUE.get_or_init(start).as_ref()
}

/// Flushes the cache of a file's disk by syncing its folder. A sync of the file would take the disk's errors away from the next one.
fn flush_disk_cache(path: &Path) {
    // The folder may be renamed or deleted. Then the next flush has more to write.
    let _ = path.parent().map(sync_dir);
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[allow(unsafe_code)]
fn start_writeback(file: &fs::File, chunk: &Range<u64>) {
    use std::os::fd::AsRawFd;
    let (Ok(start), Ok(len)) = (i64::try_from(chunk.start), i64::try_from(chunk.end - chunk.start)) else { return };
    // SAFETY: the file is open during the call, which uses no memory of this process.
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), start, len, libc::SYNC_FILE_RANGE_WRITE) };
    // A file system without this call writes the pages later. Errors of the disk are reported when the file is synced.
    let _ = result;
}

/// Does not wait for pages that are still being written: that wait would take the disk's errors away from the next sync.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn drop_cached_pages(path: &Path, bytes: &Range<u64>) {
    // The segment may be deleted, and then its pages are free already.
    if let (Ok(file), len @ Some(_)) = (fs::File::open(path), std::num::NonZeroU64::new(bytes.end - bytes.start)) {
        let _ = rustix::fs::fadvise(&file, bytes.start, len, rustix::fs::Advice::DontNeed);
    }
}

#[cfg(any(not(target_os = "linux"), feature = "portable"))]
fn drop_cached_pages(_path: &Path, _bytes: &Range<u64>) {}

/// Other systems have no such call.
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
fn start_writeback(_file: &fs::File, _step: &Range<u64>) {}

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
        // After a truncation, the file must grow beyond what was written.
        assert_eq!(writeback.next(5), None);
    }
}
