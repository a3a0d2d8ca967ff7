//! Tests of compaction with transactions: markers are removed once they are unneeded, and aborted records never
//! reappear.

use std::collections::BTreeMap;
use std::sync::Arc;

use strandline_common::ids::{ProducerEpoch, ProducerId};
use strandline_record::EndTxnMarker;

use super::*;
use crate::AppendOrigin;
use crate::fs::memory::{MemoryFs, choices};
use crate::testing::committed;

fn config() -> LogConfig {
    LogConfig { compact: true, delete: false, min_cleanable_dirty_ratio: 0.01, delete_retention_ms: 1000, ..small() }
}

/// Appends a record of a producer's transaction.
fn write(log: &mut Log, id: ProducerId, epoch: ProducerEpoch, sequence: i32, key: &str, value: &str) {
    let producer = BatchProducerFields { id, epoch, base_sequence: sequence };
    let mut builder = BatchBuilder::new(BatchOptions { producer, transactional: true, ..BatchOptions::default() });
    builder.append(NOW, Some(key.as_bytes()), Some(value.as_bytes()), std::iter::empty());
    log.append_as_leader(builder.build().unwrap(), 0, NOW).unwrap();
}

/// Appends a marker with a bumped epoch, as `transaction.version` 2 does.
fn end(log: &mut Log, id: ProducerId, epoch: ProducerEpoch, committed: bool) {
    let marker = EndTxnMarker { committed, coordinator_epoch: 0 }.build(NOW, id, epoch + 1).unwrap();
    log.append(marker, 0, AppendOrigin::Coordinator, NOW).unwrap();
}

/// Appends a non-transactional record and rolls the log.
fn close_segment(log: &mut Log, key: &str) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(NOW, Some(key.as_bytes()), Some(b"plain"), std::iter::empty());
    log.append_as_leader(builder.build().unwrap(), 0, NOW).unwrap();
    log.roll(NOW).unwrap();
}

fn compact(log: &mut Log, now: Timestamp) {
    let (removed, _) = log.compact(now, 1 << 20).unwrap().unwrap();
    removed.iter().for_each(|removed| removed.delete().unwrap());
}

/// A consumer's view of a log: the last committed value of each key, and the offsets of the markers.
#[derive(Debug, PartialEq, Clone)]
struct CommittedView {
    values: BTreeMap<String, String>,
    markers: Vec<Offset>,
}

/// Reads a log as a consumer with `isolation.level=read_committed`.
fn read_committed(log: &Log) -> CommittedView {
    let reader = log.reader();
    let mut offset = log.log_start_offset();
    let mut seen = CommittedView { values: BTreeMap::new(), markers: Vec::new() };
    loop {
        let read = reader.read(offset, 1000, log.last_stable_offset(), true).unwrap();
        let found = committed(&read.records, read.aborted_transactions());
        assert!(found.records.iter().all(|(_, value)| value != "never"), "an aborted record before {:?}", found.next);
        seen.values.extend(found.records);
        seen.markers.extend(found.markers);
        let Some(next) = found.next else { return seen };
        offset = next;
    }
}

/// Reads an aborted and a committed record, calls `remove`, and only then filters the records, as a slow fetch does.
fn assert_aborted_record_stays_hidden(config: LogConfig, remove: impl FnOnce(&mut Log)) {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, config);
    write(&mut log, 7, 0, 0, "a", "never");
    end(&mut log, 7, 0, false);
    close_segment(&mut log, "b");
    let read = log.reader().read(0, 1000, log.last_stable_offset(), true).unwrap();

    remove(&mut log);

    assert_eq!(log.reader().aborted_transactions(0, Offset::MAX), []);
    let found = committed(&read.records, read.aborted_transactions());
    assert_eq!(found.records, [("b".to_owned(), "plain".to_owned())]);
}

#[test]
fn retention_during_a_read_does_not_expose_aborted_records() {
    assert_aborted_record_stays_hidden(LogConfig { retention_ms: Some(1), ..small() }, |log| {
        log.enforce_retention(NOW + 1000, log.log_end_offset()).unwrap().delete().unwrap();
    });
}

#[test]
fn deleting_records_during_a_read_does_not_expose_aborted_records() {
    assert_aborted_record_stays_hidden(small(), |log| assert!(log.delete_records(2)));
}

#[test]
fn compaction_during_a_read_does_not_expose_aborted_records() {
    assert_aborted_record_stays_hidden(config(), |log| {
        // The first run removes the record, and the second removes the transaction's entry.
        compact(log, NOW);
        close_segment(log, "b");
        compact(log, NOW + 1);
    });
}

#[test]
fn marker_is_removed_delete_retention_ms_after_its_records() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, config());
    for epoch in [0, 2] {
        write(&mut log, 7, epoch, 0, "a", &epoch.to_string());
        end(&mut log, 7, epoch, true);
        write(&mut log, 8, epoch, 0, "b", &epoch.to_string());
        end(&mut log, 8, epoch, epoch == 2);
    }
    close_segment(&mut log, "c");
    let values = read_committed(&log).values;
    assert_eq!(values, BTreeMap::from([("a", "2"), ("b", "2"), ("c", "plain")].map(|(k, v)| (k.into(), v.into()))));
    // The first run removes the records. The second run finds none, and sets the delete horizon to 1000 ms later.
    for (now, markers, aborted) in [
        (NOW, vec![1, 3, 5, 7], 1),
        (NOW + 1, vec![1, 3, 5, 7], 0),
        (NOW + 1000, vec![1, 3, 5, 7], 0),
        (NOW + 1001, vec![5, 7], 0),
    ] {
        compact(&mut log, now);
        assert_eq!(read_committed(&log), CommittedView { values: values.clone(), markers }, "at {}", now - NOW);
        assert_eq!(log.reader().aborted_transactions(0, Offset::MAX).len(), aborted);
        close_segment(&mut log, "c");
    }
    let (log, _) = open(&fs, config());
    assert_eq!((read_committed(&log).values, log.last_stable_offset()), (values, log.log_end_offset()));
}

#[test]
fn the_last_marker_of_a_producer_stays_until_the_producer_expires() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, config());
    write(&mut log, 7, 0, 0, "a", "1");
    end(&mut log, 7, 0, true);
    for now in [NOW, NOW + 1, NOW + 5000] {
        close_segment(&mut log, "a");
        compact(&mut log, now);
        assert_eq!(read_committed(&log).markers, [1]);
    }
    log.expire_producers(NOW + log.config().producer_id_expiration_ms);
    close_segment(&mut log, "a");
    compact(&mut log, NOW + 5001);
    assert!(read_committed(&log).markers.is_empty());
}

/// Appends transactions from three producers in turn, and aborts some of them.
fn fill(log: &mut Log, epochs: &mut [ProducerEpoch; 3], count: usize) {
    for n in 0..count {
        let id = (n % 3) as ProducerId;
        let epoch = epochs[n % 3];
        let committed = (n / 9 + n) % 4 > 0;
        let value = if committed { format!("{epoch} {}", "v".repeat(n % 40)) } else { "never".to_owned() };
        let other = 1000 * (1 + ProducerId::from(epochs[0])) + n as ProducerId;
        for sequence in 0..2 {
            write(log, id, epoch, sequence, &format!("key {}", (n * 7 + sequence as usize * 5) % 17), &value);
            // Interleave another producer's transaction.
            if sequence == 0 && n % 5 == 0 {
                write(log, other, 0, 0, &format!("key {}", n % 17), "never");
            }
        }
        end(log, id, epoch, committed);
        epochs[n % 3] += 1;
        if n % 5 == 0 {
            end(log, other, 0, false);
        }
        // Create small segments, so that compaction merges them.
        if n % 6 == 5 {
            log.roll(NOW).unwrap();
        }
    }
}

#[test]
fn power_loss_during_compaction_exposes_no_aborted_records() {
    let fs = MemoryFs::new();
    let shared: SharedFs = Arc::new(fs.clone());
    let (mut log, _) = open(&shared, config());
    let mut epochs = [0; 3];
    let mut now = NOW;
    let mut runs = 0;
    for _ in 0..3 {
        fill(&mut log, &mut epochs, 60);
        log.roll(now).unwrap();
        log.flush().unwrap();
        log.expire_producers(now);
        let before = read_committed(&log).values;
        let begin = fs.operations();
        // The key map is too small for all keys, so each run stops in the middle of a segment.
        while let Some((removed, _)) = log.compact(now, 320).unwrap() {
            removed.iter().for_each(|removed| removed.delete().unwrap());
            assert_eq!(read_committed(&log).values, before, "run {runs}");
            now += 600;
            runs += 1;
        }
        for at in begin..=fs.operations() {
            let image: SharedFs = Arc::new(fs.crash(at, &mut choices(at as u64)));
            let recovery_point = log.recovery_point();
            let (log, _) = Log::open(LogOptions { recovery_point, ..options(&image, "/flights-0", config()) }).unwrap();
            assert_eq!(read_committed(&log).values, before, "power lost at {at}");
            assert_eq!(log.last_stable_offset(), log.log_end_offset(), "power lost at {at}");
        }
    }
    assert!(runs > 6, "{runs}");
}
