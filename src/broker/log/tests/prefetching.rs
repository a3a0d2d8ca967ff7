//! Counts the bytes that each kind of reader loads from a disk with a simulated page cache.

use std::ops::Range;
use std::sync::Arc;

use super::*;
use crate::fs::slow_disk::{PAGE_BYTES, PageCache, SlowDisk};
use crate::prefetch::THREADS;
use crate::{LogReader, LogScrubber};

const MIB: u64 = 1 << 20;
const RECORD_BYTES: usize = 50_000;
const RECORD_COUNT: Offset = 400;
const SEGMENT_BYTES: u64 = 6 * MIB;

/// A log of several segments, none of which is cached. Record `n` has the timestamp `NOW + n`.
struct ColdLog {
    log: Log,
    disk: SlowDisk,
    file_cache: FileCache,
}

impl ColdLog {
    fn new(config: LogConfig, record_bytes: usize, record_count: Offset) -> ColdLog {
        let disk = SlowDisk::default();
        let mut cold = ColdLog::open(disk, config);

        let value = "x".repeat(record_bytes);
        for offset in 0..record_count {
            cold.log.append_as_leader(batch_at(NOW + offset, &[&value]), 0, NOW).unwrap();
        }

        cold.take_cache();
        cold
    }

    fn open(disk: SlowDisk, config: LogConfig) -> ColdLog {
        let fs: SharedFs = Arc::new(disk.clone());
        let options = options(&fs, "/cold-0", config);
        let file_cache = options.file_cache.clone();
        let (log, _) = Log::open(options).unwrap();
        ColdLog { log, disk, file_cache }
    }

    fn wait_for_prefetcher(&self) {
        while !self.file_cache.prefetcher().is_idle() {
            std::thread::yield_now();
        }
    }

    /// Empties the page cache, and returns what it contained.
    fn take_cache(&self) -> PageCache {
        self.wait_for_prefetcher();
        std::mem::take(&mut *self.disk.cache.lock())
    }

    /// Reads `offsets` as a consumer does, letting the disk keep up.
    fn fetch(&self, reader: &LogReader, offsets: Range<Offset>) {
        let mut offset = offsets.start;
        while offset < offsets.end {
            offset = fetch_once(reader, offset);
            self.wait_for_prefetcher();
        }
    }
}

fn config() -> LogConfig {
    LogConfig { segment_bytes: SEGMENT_BYTES as _, ..LogConfig::default() }
}

fn cold_log() -> ColdLog {
    ColdLog::new(config(), RECORD_BYTES, RECORD_COUNT)
}

/// Reads one megabyte, and returns the next offset.
fn fetch_once(reader: &LogReader, offset: Offset) -> Offset {
    let read = reader.read(offset, MIB as usize, Offset::MAX, true).unwrap();
    batches(&read.records).last().unwrap().unwrap().next_offset()
}

#[test]
fn replay_loads_each_byte_once_and_ahead_of_the_reader() {
    let cold = cold_log();
    let reader = cold.log.reader();
    assert!(reader.segment_count() >= 4);

    cold.fetch(&reader, 0..RECORD_COUNT / 2);
    let faulted_in_first_half = cold.disk.cache.lock().faulted_bytes;
    cold.fetch(&reader, RECORD_COUNT / 2..RECORD_COUNT);

    let cache = cold.take_cache();
    // Opening a segment's index checks its last entries against the file.
    let faulted_in_second_half = cache.faulted_bytes - faulted_in_first_half;
    assert!(faulted_in_second_half < RECORD_BYTES as u64, "the reader waits for no record, even in a new segment");
    assert!(cache.prefetched_bytes <= reader.size(), "{} of {} bytes", cache.prefetched_bytes, reader.size());
}

#[test]
fn small_segments_are_prefetched_although_their_ends_are_cached() {
    let config = LogConfig { segment_bytes: MIB as _, ..config() };
    let cold = ColdLog::new(config, RECORD_BYTES, RECORD_COUNT / 4);
    let reader = cold.log.reader();
    for segment in reader.view().segments.iter() {
        let last_pages = segment.size() - 16 * PAGE_BYTES..segment.size();
        cold.disk.cache.lock().load(&segment.path().into(), last_pages);
    }

    cold.fetch(&reader, 0..RECORD_COUNT / 4);

    assert_eq!(cold.take_cache().prefetched_bytes, reader.size());
}

#[test]
fn cached_replay_prefetches_nothing() {
    let cold = cold_log();
    let reader = cold.log.reader();
    cold.fetch(&reader, 0..RECORD_COUNT);
    let requests = cold.disk.cache.lock().requests_started;

    cold.fetch(&reader, 0..RECORD_COUNT);

    assert_eq!(cold.take_cache().requests_started, requests);
}

#[test]
fn head_tail_and_seek_load_only_what_they_read() {
    let cold = cold_log();
    let reader = cold.log.reader();

    for offset in [0, RECORD_COUNT - 5, RECORD_COUNT / 2] {
        let stall = cold.disk.stall.write();
        fetch_once(&reader, offset);
        let loaded_by_the_reader = cold.disk.cache.lock().loaded();
        drop(stall);

        assert_eq!(cold.take_cache().loaded(), loaded_by_the_reader, "offset {offset}");
    }
}

#[test]
fn time_lookup_prefetches_nothing() {
    let cold = cold_log();

    let found = cold.log.reader().offset_for_timestamp(NOW + RECORD_COUNT / 2).unwrap().unwrap();

    assert_eq!(found.offset, RECORD_COUNT / 2);
    assert_eq!(cold.take_cache().prefetched_bytes, 0);
}

#[test]
fn bounded_reader_prefetches_only_its_range() {
    let cold = cold_log();
    let end = RECORD_COUNT * 3 / 4;

    cold.fetch(&cold.log.reader().stopping_at(end), 0..end);

    // The last read may extend past the range.
    let range_bytes = cold.log.reader().size() * 3 / 4;
    let cache = cold.take_cache();
    assert!(cache.prefetched_bytes > range_bytes / 2);
    assert!(cache.loaded() <= range_bytes + MIB, "{} bytes for {range_bytes}", cache.loaded());
}

#[test]
fn large_records_are_not_prefetched_without_crc_checks() {
    let cold = ColdLog::new(config(), 500_000, 20);

    cold.fetch(&cold.log.reader().without_crc_checks(), 0..20);

    assert_eq!(cold.take_cache().prefetched_bytes, 0);
}

#[test]
fn stalled_disk_neither_blocks_the_reader_nor_queues_more_requests() {
    let cold = cold_log();
    let reader = cold.log.reader();

    let stall = cold.disk.stall.write();
    let mut offset = 0;
    while offset < RECORD_COUNT {
        offset = fetch_once(&reader, offset);
    }

    assert!(cold.disk.cache.lock().requests_started <= THREADS);
    drop(stall);
    assert!(cold.take_cache().prefetched_bytes > 0);
}

#[test]
fn scrub_prefetches_nothing() {
    let cold = cold_log();

    let mut scrubber = LogScrubber::new(cold.log.reader(), 0);
    while scrubber.step(MIB).unwrap().is_some() {}

    let cache = cold.take_cache();
    assert_eq!(cache.prefetched_bytes, 0);
    assert!(cache.faulted_bytes >= cold.log.reader().size());
}

#[test]
fn snapshot_verification_prefetches() {
    let cold = cold_log();

    cold.log.take_cut().verify().unwrap();

    assert!(cold.take_cache().prefetched_bytes > 0);
}

#[test]
fn compaction_prefetches() {
    let config = LogConfig { compact: true, delete: false, ..config() };
    let mut cold = ColdLog::new(config, RECORD_BYTES, RECORD_COUNT);

    let _replaced_segments = cold.log.compact(NOW + RECORD_COUNT, MIB as usize).unwrap().unwrap();

    assert!(cold.take_cache().prefetched_bytes > 0);
}

#[test]
fn recovery_prefetches() {
    let ColdLog { log, disk, .. } = cold_log();
    drop(log);

    let recovered = ColdLog::open(disk, config());

    assert_eq!(recovered.log.log_end_offset(), RECORD_COUNT);
    assert!(recovered.take_cache().prefetched_bytes > 0);
}
