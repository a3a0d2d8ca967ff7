//! Benchmarks of the log on the real file system: appends, reads, lookups, and recovery after a crash.

use std::path::Path;
use std::sync::Arc;

use divan::counter::{BytesCount, ItemsCount};
use divan::{Bencher, black_box};
use strandline_common::ids::TopicPartition;
use strandline_log::fs::RealFs;
use strandline_log::{AppendOrigin, FileCache, Log, LogConfig, LogOptions};
use strandline_record::Codec;
use tempfile::TempDir;

use crate::record::batch;
use crate::{LARGE, SMALL};

pub(crate) const NOW: i64 = 1_700_000_000_000;
/// The number of 16 KiB batches in the log used by the read benchmarks.
const BATCHES: usize = 4096;

pub(crate) fn open(dir: &Path) -> Log {
    let options = LogOptions {
        partition: TopicPartition::new("flights", 0),
        dir: dir.join("flights-0"),
        config: LogConfig { max_message_bytes: 2 * LARGE, ..LogConfig::default() },
        file_cache: FileCache::new(Arc::new(RealFs), 64),
        recovery_point: 0,
        log_start_offset: 0,
        cleaned_to: 0,
        was_clean: false,
        now: NOW,
    };
    Log::open(options).unwrap().0
}

/// Returns a log of 64 MiB in one segment.
fn filled_log() -> (TempDir, Log) {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path());
    let batch = batch(SMALL, Codec::None);
    for _ in 0..BATCHES {
        log.append(batch.clone(), 0, AppendOrigin::Client, NOW).unwrap();
    }
    (dir, log)
}

#[divan::bench(args = [SMALL, LARGE])]
fn append(bencher: Bencher, size: usize) {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path());
    let batch = batch(size, Codec::None);
    bencher
        .counter(BytesCount::new(batch.len()))
        .bench_local(|| log.append(batch.clone(), 0, AppendOrigin::Client, NOW).unwrap());
}

/// Reads 1 MiB from the middle of the log, as a consumer fetch does: an index lookup and a slice of the memory map.
#[divan::bench]
fn read(bencher: Bencher) {
    let (_dir, log) = filled_log();
    let reader = log.reader();
    let middle = reader.log_end_offset() / 2;
    bencher.bench(|| reader.read(black_box(middle), LARGE, i64::MAX, true).unwrap());
}

/// Looks up offsets in the whole log. This measures mostly the offset index, because only one batch header is read.
#[divan::bench]
fn look_up_an_offset(bencher: Bencher) {
    let (_dir, log) = filled_log();
    let reader = log.reader();
    let end = reader.log_end_offset();
    let offsets: Vec<i64> = (0..1000).map(|at| at * 7919 % end).collect();
    bencher.counter(ItemsCount::new(offsets.len())).bench(|| {
        offsets.iter().map(|offset| reader.read(*offset, 1, i64::MAX, true).unwrap().records.len()).sum::<usize>()
    });
}

#[divan::bench]
fn look_up_a_timestamp(bencher: Bencher) {
    let (_dir, log) = filled_log();
    let reader = log.reader();
    bencher.bench(|| reader.offset_for_timestamp(black_box(NOW + 50)).unwrap());
}

/// Opens the log after a crash: all batches of the segment are read, their CRCs are checked, and the indexes are
/// rebuilt.
#[divan::bench(sample_count = 10)]
fn recover_a_segment(bencher: Bencher) {
    let (dir, log) = filled_log();
    let size = log.size();
    drop(log);
    bencher.counter(BytesCount::new(size)).bench_local(|| open(dir.path()).log_end_offset());
}

/// Fills a 64 MiB segment with incremental writeback, with and without preallocation. Only Linux preallocates.
#[cfg(target_os = "linux")]
#[divan::bench(args = [true, false], sample_count = 20)]
fn fill_a_segment(bencher: Bencher, preallocate: bool) {
    use std::io::IoSlice;
    use std::time::Duration;

    use strandline_log::fs::{FileSystem, OpenMode};

    /// The size of the segment in MiB.
    const SEGMENT: usize = 64;
    let value = vec![7; LARGE];
    let new_file = || {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        if preallocate {
            RealFs.reserve(&path, (SEGMENT * LARGE) as u64);
            let is_reserved = (0..1000).any(|_| {
                std::thread::sleep(Duration::from_millis(5));
                path.exists()
            });
            assert!(is_reserved, "no space was reserved: the disk needs 512 MiB of free space");
        }
        (RealFs.open(&path, OpenMode::Create).unwrap(), dir)
    };
    bencher.with_inputs(new_file).counter(BytesCount::new(SEGMENT * LARGE)).bench_local_refs(|(file, _)| {
        for n in 0..SEGMENT {
            file.write_at((n * LARGE) as u64, &mut [IoSlice::new(&value)]).unwrap();
        }
    });
}
