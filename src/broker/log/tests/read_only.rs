//! Tests that a read-only data directory returns the same records as a broker would, without modifying any files.

use std::path::Path;
use std::sync::Arc;

use strandline_record::{Codec, EndTxnMarker};

use super::*;
use crate::fs::memory::{MemoryFs, choices};
use crate::fs::{FileSystem, OpenMode};
use crate::{AppendOrigin, LogDir, LogReader, ReadOnlyDataDir, ReadOnlyLog, StorageError};

const ROOT: &str = "/";

fn flights() -> TopicPartition {
    TopicPartition::new("flights", 0)
}

/// Opens the `flights` log read-only, or returns `None` if its directory is missing. Asserts that the disk is not
/// modified.
fn open_read_only(fs: &MemoryFs) -> Option<ReadOnlyLog> {
    let before = fs.operations();
    let dir = ReadOnlyDataDir::open(Arc::new(fs.clone()), Path::new(ROOT));
    let found = match dir {
        Err(StorageError::NoDataDir { .. }) => None,
        // The crash was so early that even the root directory was lost.
        Err(StorageError::Io { .. }) if fs.list(Path::new(ROOT)).is_err() => None,
        dir => dir.unwrap().open_topic("flights").unwrap().remove(&0),
    };
    if let Some(found) = &found {
        // Indexes are built on first use.
        found.reader.offset_for_timestamp(NOW).unwrap();
        read(&found.reader);
    }
    assert_eq!(fs.operations(), before, "something was changed");
    found
}

/// Returns all records from the start of a log to its end.
fn read(reader: &LogReader) -> Vec<(Offset, String)> {
    let mut offset = reader.log_start_offset();
    let mut all = Vec::new();
    while offset < reader.log_end_offset() {
        let read = reader.read(offset, 700, Offset::MAX, true).unwrap();
        let Some(last) = batches(&read.records).last() else { break };
        all.extend(records(&read.records).into_iter().filter(|(found, _)| *found >= offset));
        offset = last.unwrap().next_offset();
    }
    all
}

/// Compares the read-only log with the one that recovery opens from the same disk.
fn compare(image: impl Fn() -> MemoryFs, config: LogConfig, context: &str) -> bool {
    let Some(ReadOnlyLog { reader, report, .. }) = open_read_only(&image()) else { return false };
    let shared: SharedFs = Arc::new(image());
    let (log, recovered) = open(&shared, config);
    let here = read(&reader);
    let there = read(&log.reader());
    if report.notes.iter().any(|note| note.contains("and the next begins at")) {
        // If there is a gap between segments, a broker drops everything after it.
        assert!(here.starts_with(&there), "{context}: {report:?}");
        return true;
    }
    assert_eq!(here, there, "{context}: {report:?}");
    let ends = |reader: &LogReader| (reader.log_start_offset(), reader.log_end_offset(), reader.last_stable_offset());
    assert_eq!(ends(&reader), ends(&log.reader()), "{context}");
    let aborted = |reader: &LogReader| reader.aborted_transactions(0, Offset::MAX);
    assert_eq!(aborted(&reader), aborted(&log.reader()), "{context}");
    for timestamp in (NOW..NOW + 400).step_by(45) {
        let at = |reader: &LogReader| reader.offset_for_timestamp(timestamp).unwrap();
        assert_eq!(at(&reader), at(&log.reader()), "{context}: {timestamp}");
    }
    assert_eq!(report.truncated_at, recovered.truncated_at, "{context}");
    true
}

/// Appends batches of all kinds, including aborted transactions.
fn fill(log: &mut Log, count: i64) {
    for n in 0..count {
        let value = format!("{n} {}", "x".repeat((n * 37 % 200) as usize));
        let time = NOW + n * 5;
        let codec = Compression::new(if n % 5 == 0 { Codec::Zstd } else { Codec::None });
        if n % 7 != 3 {
            log.append_as_leader(build(time, &[&value, "second"], codec, BatchProducerFields::NONE), 0, NOW).unwrap();
            continue;
        }
        let sequence = n as i32 / 7;
        let producer = BatchProducerFields { id: 9, epoch: 0, base_sequence: sequence };
        let mut builder = BatchBuilder::new(BatchOptions { producer, transactional: true, ..BatchOptions::default() });
        builder.append(time, None, Some(value.as_bytes()), std::iter::empty());
        log.append_as_leader(builder.build().unwrap(), 0, NOW).unwrap();
        if n + 7 < count {
            let marker = EndTxnMarker { committed: n % 2 == 0, coordinator_epoch: 0 }.build(time, 9, 0).unwrap();
            log.append(marker, 0, AppendOrigin::Coordinator, NOW).unwrap();
        }
    }
}

#[test]
fn a_read_only_log_after_a_crash_equals_the_recovered_log() {
    let fs = MemoryFs::new();
    let shared: SharedFs = Arc::new(fs.clone());
    shared.create_dir_all(Path::new(ROOT)).unwrap();
    shared.sync_dir(Path::new("")).unwrap();
    let (mut log, _) = open(&shared, small());
    fill(&mut log, 30);
    log.flush().unwrap();
    fill_more(&mut log);
    assert!(log.segment_count() > 3);
    let mut compared = 0;
    for at in 0..=fs.operations() {
        for seed in 0..3 {
            let image = || fs.crash(at, &mut choices(seed * 1000 + at as u64));
            compared += usize::from(compare(image, small(), &format!("crash after {at} operations, seed {seed}")));
        }
    }
    assert!(compared > 200, "{compared}");
}

/// Appends more batches, without an open transaction.
fn fill_more(log: &mut Log) {
    for n in 0..40 {
        log.append_as_leader(batch_at(NOW + n, &["more", &"y".repeat(100)]), 0, NOW).unwrap();
    }
}

#[test]
fn read_only_log_matches_recovery_after_a_compaction_crash() {
    let fs = MemoryFs::new();
    let shared: SharedFs = Arc::new(fs.clone());
    shared.create_dir_all(Path::new(ROOT)).unwrap();
    shared.sync_dir(Path::new("")).unwrap();
    let config = LogConfig { compact: true, delete: false, min_cleanable_dirty_ratio: 0.01, ..small() };
    let (mut log, _) = open(&shared, config.clone());
    fill_keyed(&mut log);
    log.flush().unwrap();
    let begin = fs.operations();
    let (removed, _) = log.compact(NOW, 1 << 20).unwrap().unwrap();
    removed.iter().for_each(|removed| removed.delete().unwrap());
    let mut swapped = 0;
    for at in begin..=fs.operations() {
        for seed in 0..3 {
            let image = || fs.crash(at, &mut choices(seed * 1000 + at as u64));
            let names = image().list(Path::new("/flights-0")).unwrap();
            swapped += usize::from(names.iter().any(|entry| entry.name.ends_with(".log.swap")));
            let found = open_read_only(&image()).unwrap();
            let (recovered, _) = open(&(Arc::new(image()) as SharedFs), config.clone());
            assert_eq!(read(&found.reader), read(&recovered.reader()), "at {at}, seed {seed}");
        }
    }
    assert!(swapped > 2, "no crash fell between the writing and the renaming: {swapped}");
}

fn fill_keyed(log: &mut Log) {
    for n in 0..200 {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let key = format!("key {}", n % 13);
        builder.append(NOW, Some(key.as_bytes()), Some("v".repeat(n % 50).as_bytes()), std::iter::empty());
        log.append_as_leader(builder.build().unwrap(), 0, NOW).unwrap();
    }
}

#[test]
fn read_only_open_trusts_a_clean_dir_and_rejects_a_locked_one() {
    let fs = MemoryFs::new();
    let dir = LogDir::open(FileCache::new(Arc::new(fs.clone()), 64), Path::new(ROOT), "4711").unwrap();
    dir.claim(None, 3).unwrap();
    let mut log = dir.create_log(flights(), strandline_common::ids::Uuid::random(), small(), NOW).unwrap();
    fill(&mut log, 60);
    log.delete_records(11);
    let expected = read(&log.reader());
    let held = ReadOnlyDataDir::open(Arc::new(fs.clone()), Path::new(ROOT)).unwrap_err();
    assert!(held.to_string().contains("in use by the broker of process 4711"), "{held}");
    let starts = [(flights(), log.log_start_offset())].into_iter().collect();
    log.close().unwrap();
    dir.write_checkpoint(crate::checkpoint::LOG_START, &starts).unwrap();
    dir.mark_clean(1).unwrap();
    drop((log, dir));

    let dir = ReadOnlyDataDir::open(Arc::new(fs.clone()), Path::new(ROOT)).unwrap();
    assert_eq!((dir.meta().unwrap().node_id, dir.is_clean().unwrap()), (3, true));
    assert_eq!(dir.partitions().unwrap(), [flights()]);
    let found = open_read_only(&fs).unwrap();
    assert_eq!((found.report.segments_scanned, found.report.is_clean()), (0, true), "{:?}", found.report);
    assert_eq!((read(&found.reader), found.reader.log_start_offset()), (expected, 11));
    // A broker that starts later is detected when the next topic is opened. Existing readers are not affected.
    let _later = LogDir::open(FileCache::new(Arc::new(fs.clone()), 64), Path::new(ROOT), "4712").unwrap();
    assert!(matches!(dir.open_topic("flights"), Err(StorageError::InUse { .. })));
    assert!(!read(&found.reader).is_empty());
}

#[test]
fn a_truncated_copy_is_read_up_to_its_last_complete_batch() {
    let fs = MemoryFs::new();
    let dir = LogDir::open(FileCache::new(Arc::new(fs.clone()), 64), Path::new(ROOT), "1").unwrap();
    let mut log = dir.create_log(flights(), strandline_common::ids::Uuid::random(), small(), NOW).unwrap();
    fill_more(&mut log);
    log.close().unwrap();
    let whole = read(&log.reader());
    dir.mark_clean(1).unwrap();
    drop((log, dir));
    let names = fs.list(Path::new("/flights-0")).unwrap();
    let last = names.iter().filter(|entry| entry.name.ends_with(".log")).map(|entry| &entry.name).max().unwrap();
    let file = fs.open(&Path::new("/flights-0").join(last), OpenMode::Create).unwrap();
    file.set_len(file.len().unwrap() - 3).unwrap();
    let found = open_read_only(&fs).unwrap();
    assert_eq!(read(&found.reader), whole[..whole.len() - 2]);
    assert!(found.report.notes[0].contains("are skipped"), "{:?}", found.report);
    assert_eq!(found.report.truncated_at, Some(found.reader.log_end_offset()));
}

#[test]
fn read_only_open_rejects_a_non_data_directory() {
    let fs = MemoryFs::new();
    let open = |path: &str| ReadOnlyDataDir::open(Arc::new(fs.clone()), Path::new(path));
    assert!(matches!(open("/nowhere"), Err(StorageError::Io { .. })));
    fs.create_dir_all(Path::new("/photos")).unwrap();
    assert!(open("/photos").unwrap_err().to_string().contains("neither meta.properties nor a partition directory"));
    fs.create_dir_all(Path::new("/data/flights-0")).unwrap();
    fs.open(Path::new("/data/flights-0/00000000000000000000.log"), OpenMode::Create).unwrap();
    let error = open("/data/flights-0").unwrap_err().to_string();
    assert!(error.contains("it is a partition directory: specify its parent directory"), "{error}");
    assert!(open("/data").unwrap().open_topic("flights").unwrap()[&0].report.is_clean());
    assert!(open("/data").unwrap().open_topic("trains").unwrap().is_empty());
}
