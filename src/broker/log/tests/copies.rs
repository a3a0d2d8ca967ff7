//! Tests of the operations behind log copies: non-blocking rolls, shared segments and point-in-time truncation.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use strandline_common::ids::Uuid;
use strandline_record::EndTxnMarker;

use super::*;
use crate::fs::memory::{FileLinkSupport, MemoryFs};
use crate::fs::read_file;
use crate::{AppendOrigin, copy_log, shared_offsets};

const PRODUCER: BatchProducerFields = BatchProducerFields { id: 7, epoch: 0, base_sequence: 0 };

/// Appends one transactional record.
fn write(log: &mut Log, timestamp: Timestamp, sequence: i32) {
    let producer = BatchProducerFields { base_sequence: sequence, ..PRODUCER };
    let mut builder = BatchBuilder::new(BatchOptions { producer, transactional: true, ..BatchOptions::default() });
    builder.append(timestamp, None, Some(b"value"), std::iter::empty());
    log.append_as_leader(builder.build().unwrap(), 0, NOW).unwrap();
}

fn end(log: &mut Log, timestamp: Timestamp, committed: bool) {
    let marker = EndTxnMarker { committed, coordinator_epoch: 0 }.build(timestamp, PRODUCER.id, PRODUCER.epoch);
    log.append(marker.unwrap(), 0, AppendOrigin::Coordinator, NOW).unwrap();
}

#[test]
fn roll_prepared_does_not_sync() {
    for compact in [false, true] {
        let memory = MemoryFs::new();
        let fs: SharedFs = Arc::new(memory.clone());
        let (mut log, _) = open(&fs, LogConfig { compact, ..small() });
        log.append_as_leader(batch(&["one"]), 0, NOW).unwrap();
        assert!(log.prepare_roll(1 << 20).unwrap().is_none(), "the segment is small");
        let roll = |log: &mut Log, appends: bool| {
            let ran = log.prepare_roll(10).unwrap().unwrap().run();
            if appends {
                log.append_as_leader(batch(&["two"]), 0, NOW).unwrap();
            }
            let syncs = memory.syncs();
            let is_closed = log.roll_prepared(ran, NOW).unwrap();
            assert_eq!(memory.syncs(), syncs, "compact: {compact}, appends: {appends}");
            is_closed
        };
        assert_eq!(roll(&mut log, true), !compact, "a compacted log would have to be synced first");
        if compact {
            assert!(roll(&mut log, false));
        }
        assert_eq!((log.reader().segment_count(), all(&log).len()), (2, 2));
    }
}

#[test]
fn closed_segments_are_shared_unless_a_transaction_ended_differently() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let here = Path::new("/flights-0");
    let there = Path::new("/copy");
    let (mut log, _) = open(&fs, small());
    for _ in 0..2 {
        log.append_as_leader(batch(&["a", "b"]), 0, NOW).unwrap();
        log.roll(NOW).unwrap();
    }
    write(&mut log, NOW, 0);
    log.roll(NOW).unwrap();
    log.take_cut().write(fs.as_ref(), there, Uuid::random(), None).unwrap();
    let shared = || -> Vec<_> {
        let ranges = shared_offsets(&fs, here, there).unwrap();
        ranges.into_iter().map(|range| (range.start, range.end)).collect()
    };
    assert_eq!(shared(), [(0, 2), (2, 4), (4, 5)]);
    end(&mut log, NOW, false);
    assert_eq!(shared(), [(0, 2), (2, 4)]);
    log.truncate_to(3, NOW).unwrap();
    assert_eq!(shared(), [(0, 2)]);
}

#[test]
fn point_in_time_truncation_keeps_earlier_committed_transactions() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let (mut log, _) = open(&fs, small());
    log.append_as_leader(batch_at(NOW, &["0", "1", "2"]), 0, NOW).unwrap();
    // The client's clock is ahead.
    write(&mut log, NOW + 50, 0);
    end(&mut log, NOW + 10, true);
    log.append_as_leader(batch_at(NOW + 11, &["5", "6", "7"]), 0, NOW).unwrap();
    write(&mut log, NOW + 20, 1);
    end(&mut log, NOW + 21, true);
    let at = |elapsed_ms| log.reader().end_at(NOW + elapsed_ms).unwrap();
    assert_eq!([at(0), at(1), at(10)], [Some(0), Some(1), Some(3)]);
    assert_eq!([at(11), at(12), at(20), at(21), at(22)], [Some(5), Some(6), Some(8), Some(9), None]);
    log.cut_to(6, NOW).unwrap();
    assert_eq!(log.last_stable_offset(), log.log_end_offset());
    let left = log.reader().read(5, 1000, Offset::MAX, true).unwrap();
    assert_eq!(records(&left.records), [(5, "5".to_owned())]);
}

#[test]
fn truncating_a_copy_never_modifies_the_original() {
    for offset in (0..9).rev() {
        let memory = MemoryFs::new();
        memory.set_sharing(FileLinkSupport::Names);
        let fs: SharedFs = Arc::new(memory);
        let config = LogConfig { index_interval_bytes: 0, ..small() };
        let (mut log, _) = Log::open(options(&fs, "/origin", config.clone())).unwrap();
        // Compaction has left a gap at the start, so that a truncation can leave the first segment empty.
        let mut late = batch_at(NOW + 50, &["first"]).to_vec();
        late[..8].copy_from_slice(&2_i64.to_be_bytes());
        log.append_as_follower(late.into(), NOW).unwrap();
        for sequence in 0..2 {
            write(&mut log, NOW + 60, sequence);
            end(&mut log, NOW + 60, false);
            log.append_as_leader(batch_at(NOW + 70, &["plain"]), 0, NOW).unwrap();
            log.roll(NOW).unwrap();
        }
        log.close().unwrap();
        let files = || -> BTreeMap<_, _> {
            let read = |name: &str| read_file(fs.as_ref(), &Path::new("/origin").join(name), 1 << 20).unwrap();
            fs.list(Path::new("/origin"))
                .unwrap()
                .into_iter()
                .map(|entry| (entry.name.clone(), read(&entry.name)))
                .collect()
        };
        let before = files();
        copy_log(fs.as_ref(), Path::new("/origin"), Path::new("/copy")).unwrap();
        let reopen = || Log::open(LogOptions { was_clean: true, ..options(&fs, "/copy", config.clone()) }).unwrap().0;
        let mut copy = reopen();
        copy.truncate_to(offset, NOW).unwrap();
        copy.close().unwrap();

        let mut copy = reopen();
        let first = copy.log_end_offset();
        let is_empty = copy.reader().size() == 0;
        for _ in 0..2 {
            copy.append_as_leader(batch_at(NOW + 5, &["new"]), 0, NOW).unwrap();
        }
        let producer = BatchProducerFields { id: 8, ..PRODUCER };
        let mut builder = BatchBuilder::new(BatchOptions { producer, transactional: true, ..BatchOptions::default() });
        builder.append(NOW, None, Some(b"value"), std::iter::empty());
        copy.append_as_leader(builder.build().unwrap(), 0, NOW).unwrap();
        let marker = EndTxnMarker { committed: false, coordinator_epoch: 0 }.build(NOW, producer.id, producer.epoch);
        copy.append(marker.unwrap(), 0, AppendOrigin::Coordinator, NOW).unwrap();
        copy.close().unwrap();
        assert_eq!(files(), before, "truncated to {offset}");
        if is_empty {
            let newest = reopen().reader().max_timestamp_offset().unwrap().map(|found| (found.timestamp, found.offset));
            assert_eq!(newest, Some((NOW + 5, first)), "truncated to {offset}");
        }
    }
}
