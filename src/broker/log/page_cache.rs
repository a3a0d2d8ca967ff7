//! Limits how much of a broker's written data stays in the page cache.
//!
//! The kernel keeps written pages cached until memory runs low, so each append allocates new pages. In a virtual
//! machine, new pages come from the host and cost several times as much as the append itself. Evicting old pages lets
//! the kernel reuse them.
//!
//! The most recently written bytes stay cached, up to the budget. Older bytes are evicted once their log's readers,
//! including followers, have passed them. A reader is considered active until the broker has written a quarter to a
//! half of the budget since its last read.
//!
//! A follower's log with no readers keeps only its last [`FOLLOWER_WINDOW`] bytes cached. If the follower becomes the
//! leader, caught-up consumers find their records there.
//!
//! Eviction is only a hint to the kernel, which keeps pages that are mapped or dirty. It runs on a background thread
//! and never changes file contents.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use strandline_common::ids::Offset;

use super::log::Log;
use super::segment::Segment;

/// The granularity of accounting and eviction. It is a multiple of the largest page size.
const CHUNK_BYTES: u64 = 4 << 20;
/// The minimum length of a reader tracking period, in bytes written, so that readers stay active even with a small
/// budget.
const MIN_PERIOD: u64 = 16 * CHUNK_BYTES;
/// How many bytes of a follower's log stay cached while it has no reader.
const FOLLOWER_WINDOW: u64 = 8 * CHUNK_BYTES;
/// The number of ranges waiting for a reader that are rechecked each time a chunk is added.
const RECHECK_COUNT: usize = 16;

#[derive(Debug)]
struct PreviousPeriod {
    /// The number of the period that followed it.
    current_period: u64,
    lowest_offset: Offset,
}

/// Tracks the position of a log's slowest reader.
#[derive(Debug)]
pub(crate) struct LogReaderPositions {
    /// The lowest offset that was read in the current period.
    lowest_offset: AtomicI64,

    previous_period: Mutex<PreviousPeriod>,
}

impl Default for LogReaderPositions {
    fn default() -> LogReaderPositions {
        LogReaderPositions {
            lowest_offset: AtomicI64::new(Offset::MAX),
            previous_period: Mutex::new(PreviousPeriod { current_period: 0, lowest_offset: Offset::MAX }),
        }
    }
}

impl LogReaderPositions {
    /// Records a read that starts at `offset`.
    pub(crate) fn read_at(&self, offset: Offset) {
        self.lowest_offset.fetch_min(offset, Ordering::Relaxed);
    }

    /// Returns the offset of the slowest reader that is still active in `period`.
    fn slowest_offset(&self, period: u64) -> Offset {
        let mut previous = self.previous_period.lock();
        if previous.current_period != period {
            previous.current_period = period;
            previous.lowest_offset = self.lowest_offset.swap(Offset::MAX, Ordering::Relaxed);
        }
        previous.lowest_offset.min(self.lowest_offset.load(Ordering::Relaxed))
    }
}

/// A written byte range of a segment.
#[derive(Debug)]
struct PageCacheSegmentRange {
    path: PathBuf,
    bytes: Range<u64>,
    /// An exclusive upper bound on the offsets in the range.
    end_offset: Offset,
    readers: Arc<LogReaderPositions>,
}

impl PageCacheSegmentRange {
    fn size(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }
}

/// Decides which written ranges to evict. Performs no I/O.
#[derive(Debug, Default)]
pub(crate) struct PageCacheBudget {
    /// The number of bytes to keep cached, or `None` for no limit.
    pub(crate) limit: Option<u64>,
    /// The total number of bytes added so far.
    added_bytes: u64,
    /// The ranges within the budget, oldest first. Their total size is `cached_bytes`.
    cached_ranges: VecDeque<PageCacheSegmentRange>,
    cached_bytes: u64,
    /// Ranges beyond the budget that a reader has not passed yet.
    unread_ranges: VecDeque<PageCacheSegmentRange>,
}

impl PageCacheBudget {
    /// Adds a written range, and returns the ranges to evict.
    fn add(&mut self, part: PageCacheSegmentRange) -> Vec<PageCacheSegmentRange> {
        let Some(limit) = self.limit else { return Vec::new() };
        let size = part.size();
        self.added_bytes += size;
        self.cached_bytes += size;
        self.cached_ranges.push_back(part);

        // Recheck a few of the ranges whose eviction was postponed.
        let mut due: Vec<PageCacheSegmentRange> =
            self.unread_ranges.drain(..self.unread_ranges.len().min(RECHECK_COUNT)).collect();
        while self.cached_bytes > limit
            && let Some(oldest) = self.cached_ranges.pop_front()
        {
            self.cached_bytes -= oldest.size();
            due.push(oldest);
        }

        // Postpone evicting the ranges that an active reader has not finished yet.
        let period = self.period(limit);
        self.unread_ranges.extend(due.extract_if(.., |part| part.readers.slowest_offset(period) < part.end_offset));
        due
    }

    /// Returns ranges to evict so that a follower's log shrinks toward [`FOLLOWER_WINDOW`]. Returns none if the log has
    /// an active reader.
    fn trim_follower(&mut self, log: &Arc<LogReaderPositions>) -> Vec<PageCacheSegmentRange> {
        if self.limit.is_none_or(|limit| log.slowest_offset(self.period(limit)) < Offset::MAX) {
            return Vec::new();
        }

        let belongs_to_log = |part: &PageCacheSegmentRange| Arc::ptr_eq(&part.readers, log);
        let mut cached_bytes: u64 =
            self.cached_ranges.iter().filter(|part| belongs_to_log(part)).map(PageCacheSegmentRange::size).sum();
        let mut due = Vec::new();
        // Evict only a few ranges at a time, because the eviction thread's queue is short.
        while cached_bytes > FOLLOWER_WINDOW
            && due.len() < RECHECK_COUNT
            && let Some(oldest) =
                self.cached_ranges.iter().position(belongs_to_log).and_then(|at| self.cached_ranges.remove(at))
        {
            cached_bytes -= oldest.size();
            self.cached_bytes -= oldest.size();
            due.push(oldest);
        }
        due
    }

    fn period(&self, limit: u64) -> u64 {
        self.added_bytes / MIN_PERIOD.max(limit / 4)
    }
}

impl Log {
    /// Adds the chunks completed by an append to the budget. `start` is the append's position in `segment`.
    pub(super) fn count_appended(&self, segment: &Segment, start: u64) {
        self.count(segment, start / CHUNK_BYTES * CHUNK_BYTES..segment.size() / CHUNK_BYTES * CHUNK_BYTES);
    }

    /// Adds the final, partial chunk of a closed segment to the budget.
    pub(super) fn count_final_chunk(&self, segment: &Segment) {
        self.count(segment, segment.size() / CHUNK_BYTES * CHUNK_BYTES..segment.size());
    }

    /// Evicts a follower's pages beyond [`FOLLOWER_WINDOW`], if the last append, of `size` bytes, completed a chunk.
    pub(super) fn trim_follower_page_cache(&self, size: usize) {
        if self.active_segment().size() % CHUNK_BYTES < size as u64 {
            let due = self.file_cache.budget().lock().trim_follower(&self.shared.readers);
            self.drop_pages(due);
        }
    }

    fn count(&self, segment: &Segment, bytes: Range<u64>) {
        if bytes.is_empty() {
            return;
        }
        let part = PageCacheSegmentRange {
            path: segment.path(),
            bytes,
            end_offset: self.log_end,
            readers: Arc::clone(&self.shared.readers),
        };
        let due = self.file_cache.budget().lock().add(part);
        self.drop_pages(due);
    }

    fn drop_pages(&self, due: Vec<PageCacheSegmentRange>) {
        due.into_iter().for_each(|part| self.file_cache.fs().drop_pages(part.path, part.bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 64 * CHUNK_BYTES;

    /// A fake log in which chunk `n` contains only offset `n`.
    #[derive(Default)]
    struct Writer {
        readers: Arc<LogReaderPositions>,
        end_offset: Offset,
    }

    impl Writer {
        /// Writes a chunk, and returns the evicted offsets.
        fn write(&mut self, budget: &mut PageCacheBudget) -> Vec<Offset> {
            self.end_offset += 1;
            let part = PageCacheSegmentRange {
                path: PathBuf::new(),
                bytes: 0..CHUNK_BYTES,
                end_offset: self.end_offset,
                readers: self.readers.clone(),
            };
            budget.add(part).iter().map(|part| part.end_offset - 1).collect()
        }

        /// Writes a chunk as a follower, and returns the evicted offsets.
        fn follow(&mut self, budget: &mut PageCacheBudget) -> Vec<Offset> {
            let mut dropped = self.write(budget);
            dropped.extend(budget.trim_follower(&self.readers).iter().map(|part| part.end_offset - 1));
            dropped
        }
    }

    fn limited() -> PageCacheBudget {
        PageCacheBudget { limit: Some(LIMIT), ..PageCacheBudget::default() }
    }

    #[test]
    fn caught_up_reader_does_not_prevent_eviction() {
        let mut budget = limited();
        let mut log = Writer::default();
        let mut dropped = Vec::new();
        for _ in 0..1000 {
            log.readers.read_at(log.end_offset);
            dropped.extend(log.write(&mut budget));
        }
        dropped.sort_unstable();
        assert_eq!(dropped, (0..1000 - 64).collect::<Vec<_>>());
    }

    #[test]
    fn eviction_waits_until_a_slow_reader_passes_or_goes_idle() {
        let mut budget = limited();
        let mut log = Writer::default();
        let mut dropped = Vec::new();
        for step in 0..1000 {
            log.readers.read_at(step / 2);
            dropped.extend(log.write(&mut budget));
            assert!(dropped.iter().all(|offset| *offset < step / 2), "{step}: {dropped:?}");
        }
        assert!(dropped.len() > 400, "{}", dropped.len());
        (0..200).for_each(|_| dropped.extend(log.write(&mut budget)));
        assert_eq!(dropped.len(), 1200 - 64);
    }

    #[test]
    fn slow_reader_does_not_use_the_budget_of_other_logs() {
        let mut budget = limited();
        let mut read = Writer::default();
        let mut other = Writer::default();
        for _ in 0..500 {
            read.readers.read_at(0);
            let dropped = [read.write(&mut budget), other.write(&mut budget)].concat();
            assert!(dropped.iter().all(|offset| other.end_offset - offset > 31), "{dropped:?} at {}", other.end_offset);
        }
        assert_eq!((budget.cached_ranges.len(), budget.unread_ranges.len()), (64, 500 - 32));
    }

    #[test]
    fn follower_caches_only_its_window() {
        let mut budget = limited();
        let mut follower = Writer::default();
        let mut leader = Writer::default();
        assert!((0..50).all(|_| leader.write(&mut budget).is_empty()));
        let dropped: Vec<_> = (0..1000).flat_map(|_| follower.follow(&mut budget)).collect();
        assert_eq!(dropped, (0..1000 - 8).collect::<Vec<_>>());
        assert_eq!(budget.cached_bytes, (50 + 8) * CHUNK_BYTES);
    }

    #[test]
    fn follower_uses_the_full_budget_until_its_consumer_goes_idle() {
        let mut budget = limited();
        let mut log = Writer::default();
        for _ in 0..200 {
            log.readers.read_at(log.end_offset);
            log.follow(&mut budget);
        }
        assert_eq!(budget.cached_ranges.len(), 64);
        assert!((0..40).all(|_| log.follow(&mut budget).len() <= 1 + RECHECK_COUNT));
        assert_eq!((budget.cached_ranges.len(), budget.unread_ranges.len()), (8, 0));
    }

    #[test]
    fn window_applies_only_to_follower_appends() {
        let fs: crate::fs::SharedFs = Arc::new(crate::fs::memory::MemoryFs::new());
        let open = |dir| {
            let mut options = crate::tests::options(&fs, dir, crate::LogConfig::default());
            options.file_cache = options.file_cache.with_cache_budget(Some(LIMIT));
            Log::open(options).unwrap().0
        };
        let mut leader = open("/1/flights-0");
        let mut follower = open("/2/flights-0");
        let batch = crate::tests::batch(&[&"x".repeat(1_000_000)]);
        for offset in 0..43 {
            leader.append_as_leader(batch.clone(), 0, crate::tests::NOW).unwrap();
            let copy = [&Offset::to_be_bytes(offset), &batch[8..]].concat();
            follower.append_as_follower(copy.into(), crate::tests::NOW).unwrap();
        }
        assert_eq!(
            [leader, follower].map(|log| log.file_cache.budget().lock().cached_bytes),
            [10 * CHUNK_BYTES, FOLLOWER_WINDOW]
        );
    }

    #[test]
    fn unlimited_budget_evicts_and_tracks_nothing() {
        let mut budget = PageCacheBudget::default();
        let mut log = Writer::default();
        assert!((0..1000).all(|_| log.follow(&mut budget).is_empty()));
        assert!(budget.cached_ranges.is_empty());
    }
}
