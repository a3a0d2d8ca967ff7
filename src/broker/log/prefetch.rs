//! Loads segments into the page cache ahead of sequential readers.
//!
//! A reader of a memory map waits for one small disk request at a time, which uses a fraction of a network volume's
//! throughput. Readers therefore report their reads here, and a few background threads load the bytes that follow in
//! large, concurrent requests. `prefetch/streams.rs` decides what to load.
//!
//! Prefetching is only a hint. A reader never waits for these threads: it faults in whatever is still missing.

mod streams;

use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use strandline_common::supervisor::Supervisor;

use self::streams::PrefetchStreams;
pub(crate) use self::streams::{CHUNK_BYTES, ReportedRead, StreamFile};
use crate::fs::file_cache::CachedFile;

/// The number of threads, each of which loads one chunk at a time. This bounds the disk queue: a volume with 125 MB/s
/// serves three chunks in 13 ms.
pub(crate) const THREADS: usize = 3;
/// How long a thread waits for work before it ends.
const IDLE_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a reader waits for the lock. In a forked child, the lock may be held by a thread that no longer exists.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);

/// The reference is weak, so that a pending chunk does not keep a deleted segment open.
pub(crate) type PrefetchedFile = Weak<CachedFile>;

/// The prefetcher for all logs that share a file cache.
#[derive(Debug, Default)]
pub(crate) struct Prefetcher {
    state: Mutex<PrefetcherState>,
    chunks_added: Condvar,
}

#[derive(Debug, Default)]
struct PrefetcherState {
    streams: PrefetchStreams<PrefetchedFile>,
    threads: usize,
    waiting_threads: usize,
}

impl Prefetcher {
    /// Reports a read that is about to start, and returns whether its reader has missed the page cache, in this read or
    /// an earlier one. `following` lists the files after the one that is read.
    pub(crate) fn report(
        self: &Arc<Self>,
        read: ReportedRead<PrefetchedFile>,
        following: impl Iterator<Item = StreamFile<PrefetchedFile>>,
    ) -> bool {
        let Some(mut state) = self.state.try_lock_for(LOCK_TIMEOUT) else { return read.is_cache_miss };

        let is_cold = state.streams.report(read, following);
        if is_cold && state.streams.has_pending_chunks() {
            self.wake_threads(state);
        }
        is_cold
    }

    fn wake_threads(self: &Arc<Self>, mut state: MutexGuard<'_, PrefetcherState>) {
        let missing_threads = THREADS - state.threads;
        let has_waiting_threads = state.waiting_threads > 0;
        state.threads = THREADS;
        drop(state);

        if has_waiting_threads {
            self.chunks_added.notify_all();
        }
        for _ in 0..missing_threads {
            self.start_thread();
        }
    }

    fn start_thread(self: &Arc<Self>) {
        let prefetcher = Arc::clone(self);
        if let Err(error) = Supervisor::default().spawn_thread("prefetch", move || prefetcher.load_chunks()) {
            tracing::warn!(%error, "could not start a prefetch thread, so uncached reads are slower");
            self.state.lock().threads -= 1;
        }
    }

    /// Loads chunks until none has arrived for [`IDLE_TIMEOUT`].
    fn load_chunks(&self) {
        let mut state = self.state.lock();
        let mut is_idle = false;

        loop {
            if let Some(chunk) = state.streams.next_chunk() {
                MutexGuard::unlocked(&mut state, || load(&chunk.file, chunk.bytes));
                is_idle = false;
            } else if is_idle {
                state.threads -= 1;
                return;
            } else {
                state.waiting_threads += 1;
                is_idle = self.chunks_added.wait_for(&mut state, IDLE_TIMEOUT).timed_out();
                state.waiting_threads -= 1;
            }
        }
    }

    /// Returns whether every planned chunk has been loaded.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        state.waiting_threads == state.threads && !state.streams.has_pending_chunks()
    }
}

/// Loads a byte range, unless its segment has been deleted.
fn load(file: &PrefetchedFile, bytes: Range<u64>) {
    let Some(file) = file.upgrade() else { return };

    let position = bytes.start;
    if let Err(error) = file.reader().and_then(|reader| reader.prefetch(bytes))
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %file.path().display(), position, %error, "could not prefetch a segment");
    }
}
