//! Crash recovery from a checkpoint inside a segment. The oracle is a scan of the whole log.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use strandline_record::EndTxnMarker;

use super::*;
use crate::AppendOrigin;
use crate::fs::memory::{MemoryFs, choices};
use crate::fs::{FileSystem, OpenMode};

/// Appends a transaction with one batch. Every third one is aborted, and timestamps are out of order.
fn append_transaction(log: &mut Log, number: i64) {
    let producer = BatchProducerFields { id: number, epoch: 0, base_sequence: 0 };
    let mut builder = BatchBuilder::new(BatchOptions { producer, transactional: true, ..BatchOptions::default() });
    builder.append(NOW + number * 37 % 101, None, Some(&[b'x'; 100]), std::iter::empty());
    log.append_as_leader(builder.build().unwrap(), (number / 10) as i32, NOW).unwrap();

    // End the previous transaction instead of this one, so that a transaction is open at every checkpoint.
    if number > 0 {
        let marker = EndTxnMarker { committed: number % 3 != 0, coordinator_epoch: 0 };
        log.append(marker.build(NOW, number - 1, 1).unwrap(), (number / 10) as i32, AppendOrigin::Coordinator, NOW)
            .unwrap();
    }
}

fn checkpoint(log: &mut Log) {
    if let Some(job) = log.checkpoint_job().unwrap() {
        log.complete_flush(job.run()).unwrap();
    }
}

fn recover(fs: MemoryFs, recovery_point: Offset) -> (Log, RecoveryReport) {
    let fs: SharedFs = Arc::new(fs);
    Log::open(LogOptions { recovery_point, ..options(&fs, "/flights-0", small()) }).unwrap()
}

/// Returns everything that clients can observe.
fn observe(log: &Log) -> impl PartialEq + std::fmt::Debug + use<> {
    let reader = log.reader();
    let by_time: Vec<_> = (0..110).step_by(9).map(|ms| reader.offset_for_timestamp(NOW + ms).unwrap()).collect();
    (
        all(log),
        by_time,
        reader.max_timestamp_offset().unwrap(),
        reader.aborted_transactions(0, Offset::MAX),
        log.last_stable_offset(),
        crate::producer_snapshot::decode(&crate::producer_snapshot::encode(log.producers())).unwrap(),
        log.leader_epochs().entries().to_vec(),
    )
}

fn checkpointed_log() -> (MemoryFs, Log) {
    let fs = MemoryFs::new();
    let (mut log, _) = recover(fs.clone(), 0);
    (0..12).for_each(|number| append_transaction(&mut log, number));
    checkpoint(&mut log);
    (fs, log)
}

#[test]
fn resuming_from_checkpoint_matches_a_full_scan_after_any_crash() {
    let fs = MemoryFs::new();
    let (mut log, _) = recover(fs.clone(), 0);
    let mut recovery_points = vec![(0, 0)];
    for number in 0..36 {
        append_transaction(&mut log, number);
        if number % 5 == 4 {
            checkpoint(&mut log);
            recovery_points.push((fs.operations(), log.recovery_point()));
        }
        if number == 26 {
            let offset = log.recovery_point() - 4;
            recovery_points.push((fs.operations(), offset));
            log.truncate_to(offset, NOW).unwrap();
        }
    }

    let mut resumed_count = 0;
    for at in 0..=fs.operations() {
        let recovery_point = recovery_points.iter().rfind(|(operations, _)| *operations <= at).unwrap().1;
        for seed in [at as u64, 1_000 + at as u64] {
            let (resumed, report) = recover(fs.crash(at, &mut choices(seed)), recovery_point);

            let image = fs.crash(at, &mut choices(seed));
            crate::fs::remove_if_exists(&image, Path::new("/flights-0/segment-checkpoint")).unwrap();
            let (scanned, full_report) = recover(image, recovery_point);

            assert!(resumed.log_end_offset() >= recovery_point, "power lost at {at}, seed {seed}");
            assert_eq!(observe(&resumed), observe(&scanned), "power lost at {at}, seed {seed}");
            resumed_count += usize::from(report.bytes_scanned < full_report.bytes_scanned);
        }
    }
    assert!(resumed_count > 20, "only {resumed_count} recoveries used a checkpoint");
}

#[test]
fn only_the_bytes_after_the_checkpoint_are_scanned() {
    let (fs, mut log) = checkpointed_log();
    let synced_size = log.size();
    append_transaction(&mut log, 12);

    for _kill in 0..2 {
        let (recovered, report) = recover(fs.clone(), log.recovery_point());
        assert_eq!(report.bytes_scanned, log.size() - synced_size);
        assert_eq!(observe(&recovered), observe(&log));
    }
}

#[test]
fn recovery_after_a_clean_restart_and_crash_scans_nothing() {
    let fs = MemoryFs::new();
    let (mut log, _) = recover(fs.clone(), 0);
    (0..12).for_each(|number| append_transaction(&mut log, number));
    log.close().unwrap();
    log.checkpoint_closed().unwrap();

    let (recovered, report) = recover(fs, log.recovery_point());
    assert_eq!(report.bytes_scanned, 0);
    assert_eq!(observe(&recovered), observe(&log));
}

#[test]
fn a_missing_or_damaged_file_causes_a_full_scan() {
    let indexes = ["index", "timeindex", "txnindex"].map(|suffix| format!("{:020}.{suffix}", 0));
    for name in indexes.iter().map(String::as_str).chain(["segment-checkpoint", "leader-epoch-checkpoint"]) {
        for is_removed in [false, true] {
            let (fs, log) = checkpointed_log();
            let expected = observe(&log);
            let path = Path::new("/flights-0").join(name);
            if is_removed {
                fs.remove_file(&path).unwrap();
            } else {
                fs.open(&path, OpenMode::Create).unwrap().write_at(1, &mut [IoSlice::new(b"??")]).unwrap();
            }

            let (recovered, report) = recover(fs, log.recovery_point());
            assert_eq!(report.bytes_scanned, log.size(), "{name}");
            assert_eq!(observe(&recovered), expected, "{name}");
        }
    }
}
