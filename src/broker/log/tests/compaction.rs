//! Tests that compaction preserves the latest record for each key, even across crashes.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;

use strandline_record::Codec;

use super::*;
use crate::fs::memory::{MemoryFs, MemoryFsFault, choices};

/// A key map size that fits all the keys in these tests.
const MAX_MAP_BYTES: usize = 1 << 20;

type Keyed = BTreeMap<String, (Offset, String)>;

fn config() -> LogConfig {
    LogConfig { compact: true, delete: false, min_cleanable_dirty_ratio: 0.01, delete_retention_ms: 1000, ..small() }
}

/// Builds a batch from key-value pairs. An empty value becomes a tombstone.
fn keyed(pairs: &[(&str, &str)], compression: Compression) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions { compression, ..BatchOptions::default() });
    for (key, value) in pairs {
        let value = Some(value.as_bytes()).filter(|value| !value.is_empty());
        builder.append(NOW, Some(key.as_bytes()), value, std::iter::empty());
    }
    builder.build().unwrap()
}

/// Returns each key's last record, and all offsets.
fn latest(log: &Log) -> (Keyed, Vec<Offset>) {
    let mut keys = Keyed::new();
    let mut offsets = Vec::new();
    let mut offset = log.log_start_offset();
    loop {
        let read = log.reader().read(offset, 1000, Offset::MAX, true).unwrap();
        if read.records.is_empty() {
            return (keys, offsets);
        }
        for batch in batches(&read.records) {
            let batch = batch.unwrap();
            batch.verify_crc().unwrap();
            for record in batch.body(1 << 20).unwrap().iter() {
                let record = record.unwrap();
                let text = |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or(b"")).into_owned();
                keys.insert(text(record.key), (record.offset, text(record.value)));
                offsets.push(record.offset);
            }
            offset = batch.next_offset();
        }
    }
}

fn fill(log: &mut Log, count: usize) {
    for n in 0..count {
        let a = format!("key {}", n % 13);
        let b = format!("key {}", n * 7 % 29);
        let value = "v".repeat(n % 50 + 1);
        let compression = Compression::new(if n % 9 == 0 { Codec::Lz4 } else { Codec::None });
        let value = if n % 11 == 3 { "" } else { &value };
        log.append_as_leader(keyed(&[(&a, value), (&b, "b")], compression), 0, NOW).unwrap();
    }
}

#[test]
fn compaction_keeps_the_latest_record_per_key_at_its_offset() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, config());
    fill(&mut log, 400);
    let (before, offsets) = latest(&log);
    let held = log.reader().read(0, 3000, Offset::MAX, true).unwrap().records;
    let (removed, report) = log.compact(NOW, MAX_MAP_BYTES).unwrap().unwrap();
    assert!(report.bytes_after * 3 < report.bytes_before && !removed.is_empty());
    assert_eq!(records(&held)[0].0, 0, "a reader in the middle goes on");
    removed.iter().for_each(|removed| removed.delete().unwrap());
    let (after, kept) = latest(&log);
    assert_eq!(after, before);
    assert!(kept.len() < offsets.len() / 3 && kept.is_sorted());
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (0, 800));
    assert!(log.compact(NOW, MAX_MAP_BYTES).unwrap().is_none(), "nothing is dirty");
    fill(&mut log, 100);
    let (before, _) = latest(&log);
    compact_and_delete(&mut log, NOW);
    assert_eq!(latest(&log).0, before);
    let (log, report) = open(&fs, config());
    assert_eq!((report.is_clean(), latest(&log).0), (true, before));
}

fn compact_and_delete(log: &mut Log, now: Timestamp) {
    let (removed, _) = log.compact(now, MAX_MAP_BYTES).unwrap().unwrap();
    removed.iter().for_each(|removed| removed.delete().unwrap());
}

#[test]
fn a_tombstone_is_removed_after_delete_retention_ms() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, config());
    let append_and_roll = |log: &mut Log| {
        log.append_as_leader(keyed(&[("other", "x")], Compression::NONE), 0, NOW).unwrap();
        log.roll(NOW).unwrap();
    };
    log.append_as_leader(keyed(&[("gone", "value"), ("stays", "value")], Compression::NONE), 0, NOW).unwrap();
    log.append_as_leader(keyed(&[("gone", "")], Compression::NONE), 0, NOW).unwrap();
    append_and_roll(&mut log);
    compact_and_delete(&mut log, NOW);
    assert_eq!(latest(&log).0["gone"], (2, String::new()));
    append_and_roll(&mut log);
    compact_and_delete(&mut log, NOW + 999);
    assert!(latest(&log).0.contains_key("gone"));
    append_and_roll(&mut log);
    compact_and_delete(&mut log, NOW + 1000);
    let (keys, _) = latest(&log);
    assert!(!keys.contains_key("gone") && keys["stays"] == (1, "value".to_owned()));
}

#[test]
fn log_compacted_to_empty_keeps_its_end_offset() {
    let fs = MemoryFs::new();
    let shared: SharedFs = Arc::new(fs.clone());
    let (mut log, _) = open(&shared, config());
    // Compaction removes records without a key, such as those written before compaction was enabled.
    let mut keyless = BatchBuilder::new(BatchOptions::default());
    keyless.append(NOW, None, Some(b"no key"), std::iter::empty());
    log.append_as_follower(keyless.build().unwrap(), NOW).unwrap();
    log.flush().unwrap();
    // Let the log roll, but make the append to the new segment fail.
    let big = keyed(&[("big", &"v".repeat(4000))], Compression::NONE);
    for operations in 0..20 {
        if log.segment_count() == 2 {
            break;
        }
        let at = fs.operations() + operations;
        fs.fail_at(Some(MemoryFsFault {
            at,
            kind: ErrorKind::StorageFull,
            is_permanent: false,
            partial_write_bytes: 0,
        }));
        assert!(log.append_as_leader(big.clone(), 0, NOW).is_err());
    }
    fs.fail_at(None);
    assert_eq!((log.segment_count(), log.log_end_offset()), (2, 1));
    compact_and_delete(&mut log, NOW);
    assert_eq!((latest(&log).0.len(), log.log_end_offset()), (0, 1));
    assert_eq!(open(&shared, config()).0.log_end_offset(), 1);
}

/// Replicates a log's batches into a new log, as a new follower would.
fn copy_of(log: &Log) -> Log {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut copy, _) = open(&fs, config());
    loop {
        let read = log.reader().read(copy.log_end_offset(), 1000, Offset::MAX, true).unwrap();
        if read.records.is_empty() {
            return copy;
        }
        copy.append_as_follower(read.records, NOW).unwrap();
    }
}

#[test]
fn replica_built_from_a_compacted_log_has_the_producer_state() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, config());
    let batch = |id, base_sequence, key: &str| {
        let producer = BatchProducerFields { id, epoch: 3, base_sequence };
        let mut builder = BatchBuilder::new(BatchOptions { producer, ..BatchOptions::default() });
        builder.append(NOW, Some(key.as_bytes()), Some(b"value"), std::iter::empty());
        builder.build().unwrap()
    };
    for sequence in 0..5 {
        log.append_as_leader(batch(7, sequence, "key"), 0, NOW).unwrap();
    }
    // A second producer supersedes the first producer's only remaining record.
    log.append_as_leader(batch(8, 0, "key"), 0, NOW).unwrap();
    log.roll(NOW).unwrap();
    compact_and_delete(&mut log, NOW);
    let (keys, offsets) = latest(&log);
    assert_eq!((keys["key"].0, offsets), (5, vec![5]));
    let mut copy = copy_of(&log);
    assert_eq!(copy.producers().get(7).unwrap().last_sequence(), 4);
    assert!(copy.append_as_leader(batch(7, 4, "key"), 0, NOW).unwrap().is_duplicate);
    // Once the producer has expired, its empty batch is removed too.
    log.expire_producers(i64::MAX);
    log.append_as_leader(batch(8, 1, "other"), 0, NOW).unwrap();
    log.roll(NOW).unwrap();
    compact_and_delete(&mut log, NOW);
    assert!(copy_of(&log).producers().get(7).is_none());
}

#[test]
fn replica_reaches_log_end_after_last_records_are_compacted_away() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, config());
    log.append_as_leader(keyed(&[("stays", "value")], Compression::NONE), 0, NOW).unwrap();
    let mut keyless = BatchBuilder::new(BatchOptions { base_offset: 1, ..BatchOptions::default() });
    keyless.append(NOW, None, Some(b"no key"), std::iter::empty());
    log.append_as_follower(keyless.build().unwrap(), NOW).unwrap();
    log.roll(NOW).unwrap();
    compact_and_delete(&mut log, NOW);
    assert_eq!(latest(&log).1, [0]);
    assert_eq!((copy_of(&log).log_end_offset(), log.log_end_offset()), (2, 2));
}

#[test]
fn records_younger_than_the_minimum_lag_are_not_compacted() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, LogConfig { min_compaction_lag_ms: 1000, ..config() });
    fill(&mut log, 100);
    assert!(log.compaction(NOW + 500, 400).unwrap().is_none());
    assert!(log.compaction(NOW + 2000, 400).unwrap().is_some());
}

#[test]
fn power_loss_during_compaction_loses_no_keys() {
    let fs = MemoryFs::new();
    let shared: SharedFs = Arc::new(fs.clone());
    let (mut log, _) = open(&shared, config());
    fill(&mut log, 200);
    log.flush().unwrap();
    let (before, _) = latest(&log);
    let begin = fs.operations();
    compact_and_delete(&mut log, NOW);
    assert!(fs.operations() > begin + 10);
    for at in begin..=fs.operations() {
        for seed in 0..2 {
            let image: SharedFs = Arc::new(fs.crash(at, &mut choices(seed + at as u64 * 100)));
            let options =
                LogOptions { recovery_point: log.recovery_point(), ..options(&image, "/flights-0", config()) };
            let (mut log, _) = Log::open(options).unwrap();
            assert_eq!((latest(&log).0, log.log_end_offset()), (before.clone(), 400), "at {at}, seed {seed}");
            if at % 8 == 0 {
                fill(&mut log, 30);
                let (before, _) = latest(&log);
                compact_and_delete(&mut log, NOW);
                assert_eq!(latest(&log).0, before);
            }
        }
    }
}

#[test]
fn segments_deleted_during_compaction_stay_deleted() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, config());
    fill(&mut log, 200);
    let compaction = log.compaction(NOW, 400).unwrap().unwrap();
    let mut rewrite = compaction.read(MAX_MAP_BYTES, &|| false).unwrap();
    log.delete_records(200);
    let _ = log.enforce_retention(NOW, 400).unwrap();
    let (before, _) = latest(&log);
    let mut replaced = Vec::new();
    while let Some(cleaned) = rewrite.next(&|| false).unwrap() {
        replaced.push(log.install(cleaned).unwrap().is_some());
    }
    assert!(!replaced[0] && replaced[replaced.len() - 1], "{replaced:?}");
    assert_eq!(latest(&log).0, before);
    assert_eq!(log.log_start_offset(), 200);
}

#[test]
fn recovery_accepts_gaps_from_earlier_compaction() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, config());
    fill(&mut log, 200);
    compact_and_delete(&mut log, NOW);
    let (before, _) = latest(&log);
    let cleaned_to = log.cleaned_to();
    drop(log);
    // Compaction has been disabled for the topic, and no recovery point was saved.
    let options = LogOptions { cleaned_to, ..options(&fs, "/flights-0", small()) };
    let (log, report) = Log::open(options).unwrap();
    assert_eq!((report.truncated_at, latest(&log).0), (None, before));
}

#[test]
fn a_closed_log_is_not_compacted() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, config());
    fill(&mut log, 200);
    let compaction = log.compaction(NOW, 400).unwrap().unwrap();
    let mut rewrite = compaction.read(MAX_MAP_BYTES, &|| false).unwrap();
    let cleaned = rewrite.next(&|| false).unwrap().unwrap();
    log.close().unwrap();
    assert!(log.install(cleaned).unwrap().is_none());
    assert!(log.compaction(NOW, 400).unwrap().is_none());
    assert!(!fs.list(std::path::Path::new("/flights-0")).unwrap().iter().any(|entry| entry.name.ends_with(".cleaned")));
}

#[test]
fn a_cancelled_compaction_leaves_no_files() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, config());
    fill(&mut log, 200);
    let calls = std::cell::Cell::new(0);
    let stop = || {
        calls.set(calls.get() + 1);
        calls.get() > 250
    };
    let mut rewrite = log.compaction(NOW, 400).unwrap().unwrap().read(MAX_MAP_BYTES, &stop).unwrap();
    let error = loop {
        match rewrite.next(&stop) {
            Ok(cleaned) => drop(log.install(cleaned.expect("it is stopped before its end")).unwrap()),
            Err(error) => break error,
        }
    };
    assert!(error.to_string().contains("interrupted"), "{error}");
    let left = fs.list(std::path::Path::new("/flights-0")).unwrap();
    assert_eq!(left.iter().filter(|entry| entry.name.ends_with(".cleaned")).count(), 0);
    assert!(log.compaction(NOW, 400).unwrap().is_some(), "it starts again");
}

#[test]
fn compaction_takes_several_runs_when_keys_exceed_the_map_size() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, config());
    fill(&mut log, 400);
    let (before, _) = latest(&log);
    let mut runs = 0;
    let mut reached = 0;
    while let Some((removed, report)) = log.compact(NOW, 500).unwrap() {
        removed.iter().for_each(|removed| removed.delete().unwrap());
        assert!(report.cleaned_to > reached);
        runs += 1;
        reached = report.cleaned_to;
    }
    assert!(runs > 2, "{runs}");
    assert_eq!(latest(&log).0, before);
}

#[test]
fn map_capacity_is_independent_of_the_key_length() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, config());
    for number in 0..200 {
        let key = format!("{:500}", number % 100);
        log.append_as_leader(keyed(&[(&key, "value")], Compression::NONE), 0, NOW).unwrap();
    }
    log.roll(NOW).unwrap();

    // Kafka needs 24 bytes per key, at a load factor of 0.9.
    log.compact(NOW, 100 * 24 * 10 / 9).unwrap().unwrap();

    assert_eq!(latest(&log).1, Vec::from_iter(100..200));
}

#[test]
fn batches_that_exceed_the_map_are_compacted_one_per_run() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, LogConfig { delete_retention_ms: 0, ..config() });
    let batches = [[("a", "1"), ("b", "1")], [("a", ""), ("c", "2")], [("c", "3"), ("b", "3")]];
    for pairs in batches {
        log.append_as_leader(keyed(&pairs, Compression::NONE), 0, NOW).unwrap();
    }
    log.roll(NOW).unwrap();

    // The first run also maps the tombstone from the second batch, but must not expire it.
    let expected = [(2, vec![1, 2, 3, 4, 5]), (4, vec![1, 2, 4, 5]), (6, vec![4, 5])];
    for (cleaned_to, offsets) in expected {
        let (_, report) = log.compact(NOW, 0).unwrap().unwrap();
        assert_eq!((report.cleaned_to, latest(&log).1), (cleaned_to, offsets));
    }
}

#[test]
fn a_record_older_than_the_maximum_lag_triggers_compaction() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let lag = LogConfig { min_cleanable_dirty_ratio: 1.0, max_compaction_lag_ms: 1000, ..config() };
    let (mut log, _) = open(&fs, lag);
    fill(&mut log, 100);
    assert!(log.compaction(NOW + 1000, 200).unwrap().is_none());
    assert!(log.compaction(NOW + 1001, 200).unwrap().is_some());
}

#[test]
fn compaction_fails_on_a_corrupt_batch() {
    let fs = MemoryFs::new();
    let shared: SharedFs = Arc::new(fs.clone());
    let (mut log, _) = open(&shared, config());
    fill(&mut log, 200);
    fs.damage(std::path::Path::new("/flights-0/00000000000000000000.log"), 300);
    let error = log.compact(NOW, MAX_MAP_BYTES).unwrap_err();
    assert!(error.to_string().contains("CRC"), "{error}");
}
