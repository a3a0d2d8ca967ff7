//! Simulates a power loss at each write, and a disk failure at each write.

use std::io;
use std::path::Path;
use std::sync::Arc;

use strandline_record::EndTxnMarker;

use super::*;
use crate::fs::OpenMode;
use crate::fs::memory::{MemoryFs, MemoryFsFault, choices};
use crate::{AppendError, AppendOrigin};

/// A log on a simulated disk, along with its expected records and the history of its recovery point.
struct CrashFixture {
    fs: MemoryFs,
    log: Log,
    expected: Vec<(Offset, String)>,
    /// Pairs of a disk operation count and the recovery point after that many operations.
    safe: Vec<(usize, Offset)>,
}

impl CrashFixture {
    fn new() -> CrashFixture {
        let fs = MemoryFs::new();
        let shared: SharedFs = Arc::new(fs.clone());
        // Create the root, which always exists for a real log directory.
        shared.create_dir_all(Path::new("/")).unwrap();
        let (log, _) = open(&shared, small());
        CrashFixture { fs, log, expected: Vec::new(), safe: vec![(0, 0)] }
    }

    fn append(&mut self, n: i64) {
        let first = format!("first {n}");
        let second = "x".repeat((n * 37 % 300) as usize);
        let sequence = BatchProducerFields { id: 7, epoch: 0, base_sequence: self.log.log_end_offset() as i32 };
        let bytes = build(NOW + n * 10, &[&first, &second], Compression::NONE, sequence);
        let info = self.log.append_as_leader(bytes, (n / 20) as i32, NOW).unwrap();
        self.expected.extend([(info.first_offset, first), (info.last_offset, second)]);
    }

    fn flush(&mut self) {
        self.log.flush().unwrap();
        self.safe.push((self.fs.operations(), self.log.recovery_point()));
    }

    fn flush_closed(&mut self) {
        if let Some(job) = self.log.flush_closed_job() {
            self.log.complete_flush(job.run()).unwrap();
        }
        self.safe.push((self.fs.operations(), self.log.recovery_point()));
    }

    /// Simulates a crash after `at` operations and recovers the log. Also returns the recovery point at the time of the
    /// crash.
    fn crash(&self, at: usize, seed: u64) -> (Log, RecoveryReport, Offset) {
        let image: SharedFs = Arc::new(self.fs.crash(at, &mut choices(seed)));
        let recovery_point = self.safe.iter().rev().find(|(operations, _)| *operations <= at).map_or(0, |safe| safe.1);
        let options = LogOptions { recovery_point, ..options(&image, "/flights-0", small()) };
        let (log, report) = Log::open(options).unwrap();
        (log, report, recovery_point)
    }
}

/// Checks that a recovered log is usable: index lookups agree with a full scan, and appends succeed.
fn assert_usable(mut log: Log, context: &str) {
    let found = all(&log);
    let reader = log.reader();
    for (offset, value) in found.iter().step_by(7) {
        let read = reader.read(*offset, 1, Offset::MAX, true).unwrap();
        assert!(records(&read.records).contains(&(*offset, value.clone())), "{context}");
    }
    for timestamp in (NOW..NOW + 800).step_by(95) {
        let slow = found.iter().enumerate().find(|(index, _)| {
            let batch = *index as i64 / 2;
            NOW + batch * 10 + *index as i64 % 2 >= timestamp
        });
        let fast = reader.offset_for_timestamp(timestamp).unwrap();
        assert_eq!(fast.map(|found| found.offset), slow.map(|(_, (offset, _))| *offset), "{context}");
    }
    let next = log.log_end_offset();
    let sequence = BatchProducerFields { id: 7, epoch: 0, base_sequence: next as i32 };
    let again = build(NOW + 10_000, &["again"], Compression::NONE, sequence);
    assert_eq!(log.append_as_leader(again, 9, NOW).unwrap().first_offset, next, "{context}");
}

#[test]
fn crash_at_any_write_leaves_a_prefix_with_all_flushed_records() {
    let mut fixture = CrashFixture::new();
    for n in 0..80 {
        fixture.append(n);
        match n % 18 {
            4 => fixture.flush(),
            13 => fixture.flush_closed(),
            _ => {}
        }
    }
    assert!(fixture.log.segment_count() > 4);
    let mut cut = 0;
    let mut lost = 0;
    for at in 0..=fixture.fs.operations() {
        for seed in 0..3 {
            let context = format!("crash after {at} operations, seed {seed}");
            let (log, report, safe) = fixture.crash(at, seed * 1000 + at as u64);
            let found = all(&log);
            assert!(log.log_end_offset() >= safe, "{context}: ends at {}, {safe} was safe", log.log_end_offset());
            assert_eq!(found, fixture.expected[..found.len()], "{context}");
            assert_eq!(log.log_end_offset() as usize, found.len(), "{context}");
            cut += usize::from(report.truncated_at.is_some());
            lost += usize::from(found.len() < fixture.expected.len());
            assert_usable(log, &context);
        }
    }
    assert!(cut > 20 && lost > 100, "the crashes hurt: {cut} cuts, {lost} losses");
}

#[test]
fn only_the_last_segment_is_scanned_if_the_others_were_synced() {
    let mut fixture = CrashFixture::new();
    for n in 0..80 {
        fixture.append(n);
    }
    assert!(fixture.log.segment_count() > 4 && fixture.log.recovery_point() == 0);
    fixture.flush_closed();
    assert!((100..160).contains(&fixture.log.recovery_point()), "{}", fixture.log.recovery_point());
    assert!(fixture.log.flush_closed_job().is_none() && fixture.log.flush_job().is_some());
    for seed in 0..20 {
        let (log, report, safe) = fixture.crash(fixture.fs.operations(), seed);
        assert!(report.segments_scanned <= 1 && log.log_end_offset() >= safe, "seed {seed}: {report:?}");
        assert_eq!(all(&log), fixture.expected[..log.log_end_offset() as usize], "seed {seed}");
    }
}

#[test]
fn records_truncated_during_a_sync_do_not_count_as_synced() {
    let mut fixture = CrashFixture::new();
    for n in 0..80 {
        fixture.append(n);
    }
    let ran = fixture.log.flush_closed_job().unwrap().run();
    fixture.log.truncate_to(20, NOW).unwrap();
    for n in 100..170 {
        fixture.append(n);
    }
    fixture.log.complete_flush(ran).unwrap();
    assert!(fixture.log.recovery_point() <= 20);
}

#[test]
fn a_crash_during_a_truncation_leaves_the_old_or_the_new_log() {
    let mut fixture = CrashFixture::new();
    for n in 0..60 {
        fixture.append(n);
    }
    fixture.flush();
    let old = fixture.expected.clone();
    let begin = fixture.fs.operations();
    fixture.log.truncate_to(52, NOW).unwrap();
    fixture.safe.push((begin, 52));
    fixture.expected.truncate(52);
    for n in 26..40 {
        fixture.append(n + 1000);
    }
    fixture.flush();
    for at in begin..=fixture.fs.operations() {
        for seed in 0..6 {
            let (log, _, safe) = fixture.crash(at, seed * 1000 + at as u64);
            let found = all(&log);
            let prefix_of = |whole: &[(Offset, String)]| whole.starts_with(&found);
            assert!(prefix_of(&old) || prefix_of(&fixture.expected), "at {at}, seed {seed}");
            assert!(found.len() as i64 >= safe.min(52));
        }
    }
}

#[test]
fn a_cleanly_closed_log_needs_no_scan_after_a_later_crash() {
    let mut fixture = CrashFixture::new();
    for n in 0..70 {
        fixture.append(n);
    }
    fixture.log.close().unwrap();
    for seed in 0..50 {
        let image: SharedFs = Arc::new(fixture.fs.crash(fixture.fs.operations(), &mut choices(seed)));
        let options = LogOptions { was_clean: true, ..options(&image, "/flights-0", small()) };
        let (log, report) = Log::open(options).unwrap();
        assert_eq!((all(&log), report.segments_scanned), (fixture.expected.clone(), 0));
        assert_usable(log, &format!("seed {seed}"));
    }
}

#[test]
fn expired_segments_stay_deleted_after_clean_close_and_crash() {
    let config = LogConfig { retention_ms: Some(1_000), ..small() };
    let fs = MemoryFs::new();
    let shared: SharedFs = Arc::new(fs.clone());
    shared.create_dir_all(Path::new("/")).unwrap();
    let (mut log, _) = open(&shared, config.clone());
    log.append_as_leader(batch(&["never synced"]), 0, NOW).unwrap();
    // Keep the removed segments, so that their files are not unlinked yet.
    let _removed = log.enforce_retention(NOW + 10_000, log.log_end_offset()).unwrap();
    assert_eq!(all(&log), []);
    log.close().unwrap();
    for seed in 0..50 {
        let image: SharedFs = Arc::new(fs.crash(fs.operations(), &mut choices(seed)));
        let options = LogOptions { was_clean: true, ..options(&image, "/flights-0", config.clone()) };
        let log = Log::open(options).unwrap().0;
        assert_eq!((log.log_start_offset(), log.log_end_offset(), all(&log)), (1, 1, Vec::new()), "seed {seed}");
    }
}

#[test]
fn segments_removed_before_a_kill_stay_removed_after_clean_close() {
    let mut emptied = 0;
    for step in 0..12 {
        let mut fixture = CrashFixture::new();
        fixture.append(1);
        let at = fixture.fs.operations() + step;
        fixture.fs.fail_at(Some(MemoryFsFault {
            at,
            kind: io::ErrorKind::StorageFull,
            is_permanent: true,
            partial_write_bytes: 0,
        }));
        let _ = fixture.log.truncate_fully_and_start_at(0, NOW);
        fixture.fs.fail_at(None);
        let shared: SharedFs = Arc::new(fixture.fs.clone());
        let (mut log, _) = open(&shared, small());
        let left = all(&log);
        emptied += usize::from(left.is_empty());
        log.close().unwrap();
        for seed in 0..50 {
            let image: SharedFs = Arc::new(fixture.fs.crash(fixture.fs.operations(), &mut choices(seed)));
            let options = LogOptions { was_clean: true, ..options(&image, "/flights-0", small()) };
            assert_eq!(all(&Log::open(options).unwrap().0), left, "step {step}, seed {seed}");
        }
    }
    assert!(emptied > 0);
}

#[test]
fn records_truncated_before_a_kill_stay_gone_after_clean_close() {
    let mut cut_before = 0;
    for step in 0..20 {
        let mut fixture = CrashFixture::new();
        for n in 0..70 {
            fixture.append(n);
        }
        fixture.flush_closed();
        let base = fixture.log.recovery_point();
        let shared: SharedFs = Arc::new(fixture.fs.clone());
        let last = shared.open(Path::new(&format!("/flights-0/{base:020}.log")), OpenMode::Create).unwrap();
        last.write_at(40, &mut [io::IoSlice::new(b"damaged")]).unwrap();
        last.sync().unwrap();
        let opening = || LogOptions { recovery_point: base, ..options(&shared, "/flights-0", small()) };
        let at = fixture.fs.operations() + step;
        fixture.fs.fail_at(Some(MemoryFsFault {
            at,
            kind: io::ErrorKind::StorageFull,
            is_permanent: true,
            partial_write_bytes: 0,
        }));
        let failed = Log::open(opening()).is_err();
        fixture.fs.fail_at(None);
        let (mut log, report) = Log::open(opening()).unwrap();
        cut_before += usize::from(failed && report.truncated_at.is_none());
        assert_eq!(log.log_end_offset(), base);
        let left = all(&log);
        log.close().unwrap();
        for seed in 0..50 {
            let image: SharedFs = Arc::new(fixture.fs.crash(fixture.fs.operations(), &mut choices(seed)));
            let log = Log::open(LogOptions { was_clean: true, ..options(&image, "/flights-0", small()) }).unwrap().0;
            assert_eq!((log.log_end_offset(), all(&log)), (base, left.clone()), "step {step}, seed {seed}");
        }
    }
    assert!(cut_before > 0);
}

#[test]
fn epochs_and_producers_of_a_closed_log_survive_a_later_crash() {
    for killed_before in [false, true] {
        let mut fixture = CrashFixture::new();
        for n in 0..70 {
            fixture.append(n);
        }
        if killed_before {
            // Simulate a killed broker. The next broker sees all written data, whether or not it was synced.
            let fs: SharedFs = Arc::new(fixture.fs.clone());
            fixture.log = open(&fs, small()).0;
        }
        fixture.log.close().unwrap();
        let content = |log: &Log| {
            let producer = log.producers().get(7).map(|entry| entry.last_sequence());
            (log.leader_epochs().entries().to_vec(), producer)
        };
        let before = content(&fixture.log);
        assert_eq!((before.0.len(), before.1), (4, Some(139)));
        for seed in 0..50 {
            let image: SharedFs = Arc::new(fixture.fs.crash(fixture.fs.operations(), &mut choices(seed)));
            let options = LogOptions { was_clean: true, ..options(&image, "/flights-0", small()) };
            let (log, _) = Log::open(options).unwrap();
            assert_eq!(content(&log), before, "killed before: {killed_before}, seed {seed}");
        }
    }
}

#[test]
fn aborted_transactions_of_a_closed_log_survive_a_later_crash() {
    for killed_before in [false, true] {
        let mut fixture = CrashFixture::new();
        let producer = BatchProducerFields { id: 9, epoch: 0, base_sequence: 0 };
        let mut builder = BatchBuilder::new(BatchOptions { producer, transactional: true, ..BatchOptions::default() });
        builder.append(NOW, None, Some(b"never"), std::iter::empty());
        fixture.log.append_as_leader(builder.build().unwrap(), 0, NOW).unwrap();
        let marker = EndTxnMarker { committed: false, coordinator_epoch: 0 }.build(NOW, 9, 0).unwrap();
        fixture.log.append(marker, 0, AppendOrigin::Coordinator, NOW).unwrap();
        if killed_before {
            let fs: SharedFs = Arc::new(fixture.fs.clone());
            fixture.log = open(&fs, small()).0;
        }
        fixture.log.close().unwrap();
        for seed in 0..50 {
            let image: SharedFs = Arc::new(fixture.fs.crash(fixture.fs.operations(), &mut choices(seed)));
            let options = LogOptions { was_clean: true, ..options(&image, "/flights-0", small()) };
            let (log, _) = Log::open(options).unwrap();
            let aborted = log.reader().aborted_transactions(0, Offset::MAX);
            assert_eq!(aborted.len(), 1, "killed before: {killed_before}, seed {seed}");
        }
    }
}

#[test]
fn truncated_epochs_stay_removed_if_the_checkpoint_write_fails() {
    let mut fixture = CrashFixture::new();
    for epoch in [0, 0, 1] {
        fixture.log.append_as_leader(batch(&["a", "b"]), epoch, NOW).unwrap();
    }
    fixture.log.truncate_to(4, NOW).unwrap();
    // The disk fills up right after the new leader's batch is written.
    let at = fixture.fs.operations() + 1;
    fixture.fs.fail_at(Some(MemoryFsFault {
        at,
        kind: io::ErrorKind::StorageFull,
        is_permanent: true,
        partial_write_bytes: 0,
    }));
    fixture.log.append_as_leader(batch(&["c", "d"]), 0, NOW).unwrap();
    fixture.fs.fail_at(None);
    let fs: SharedFs = Arc::new(fixture.fs.clone());
    let (log, _) = open(&fs, small());
    let entries: Vec<_> = log.leader_epochs().entries().iter().map(|entry| (entry.epoch, entry.start_offset)).collect();
    assert_eq!((entries, log.log_end_offset()), (vec![(0, 0)], 6));
}

#[test]
fn epochs_of_flushed_records_survive_a_crash() {
    let mut fixture = CrashFixture::new();
    for n in 0..70 {
        fixture.append(n);
    }
    fixture.flush();
    let entries = fixture.log.leader_epochs().entries().to_vec();
    for seed in 0..50 {
        let (log, ..) = fixture.crash(fixture.fs.operations(), seed);
        assert_eq!(log.leader_epochs().entries(), entries, "seed {seed}");
    }
}

#[test]
fn torn_tail_does_not_reappear_after_clean_close_and_crash() {
    for written in [1, 30, 60, 90] {
        let mut fixture = CrashFixture::new();
        fixture.append(0);
        fixture.flush();
        let kind = io::ErrorKind::StorageFull;
        fixture.fs.fail_at(Some(MemoryFsFault {
            at: fixture.fs.operations(),
            kind,
            is_permanent: false,
            partial_write_bytes: written,
        }));
        assert!(fixture.log.append_as_leader(batch(&["a", "b"]), 0, NOW).is_err());
        fixture.log.close().unwrap();
        for seed in 0..50 {
            let image: SharedFs = Arc::new(fixture.fs.crash(fixture.fs.operations(), &mut choices(seed)));
            let log = Log::open(LogOptions { was_clean: true, ..options(&image, "/flights-0", small()) }).unwrap().0;
            assert_eq!(
                (log.log_end_offset(), all(&log)),
                (2, fixture.expected.clone()),
                "{written} bytes, seed {seed}"
            );
        }
    }
}

#[test]
fn partial_write_is_rolled_back_and_the_log_stays_writable() {
    for partial_write_bytes in [0, 1, 60, 100] {
        let mut fixture = CrashFixture::new();
        fixture.append(0);
        let kind = io::ErrorKind::StorageFull;
        fixture.fs.fail_at(Some(MemoryFsFault {
            at: fixture.fs.operations(),
            kind,
            is_permanent: false,
            partial_write_bytes,
        }));
        let error = fixture.log.append_as_leader(batch(&["lost"]), 0, NOW).unwrap_err();
        assert!(matches!(error, AppendError::Storage(_)), "{error}");
        assert_eq!(all(&fixture.log), fixture.expected);
        fixture.append(1);
        assert_eq!(all(&fixture.log), fixture.expected);
    }
}

#[test]
fn log_on_a_failed_disk_rejects_writes_but_serves_reads() {
    let mut fixture = CrashFixture::new();
    for n in 0..30 {
        fixture.append(n);
    }
    let kind = io::ErrorKind::ReadOnlyFilesystem;
    fixture.fs.fail_at(Some(MemoryFsFault {
        at: fixture.fs.operations(),
        kind,
        is_permanent: true,
        partial_write_bytes: 0,
    }));
    for _ in 0..3 {
        assert!(matches!(fixture.log.append_as_leader(batch(&["lost"]), 0, NOW), Err(AppendError::Storage(_))));
        assert_eq!(all(&fixture.log), fixture.expected);
    }
    assert!(fixture.log.has_failed() && fixture.log.flush().is_err() && fixture.log.close().is_err());
    fixture.fs.fail_at(None);
    let shared: SharedFs = Arc::new(fixture.fs.clone());
    let (log, _) = open(&shared, small());
    assert_eq!(all(&log), fixture.expected);
}

#[test]
fn failed_sync_blocks_writes_and_keeps_the_recovery_point() {
    let mut fixture = CrashFixture::new();
    fixture.append(0);
    fixture.flush();
    fixture.append(1);
    let kind = io::ErrorKind::Other;
    fixture.fs.fail_at(Some(MemoryFsFault {
        at: fixture.fs.operations(),
        kind,
        is_permanent: false,
        partial_write_bytes: 0,
    }));
    let error = fixture.log.flush().unwrap_err();
    assert!(error.to_string().contains("may be lost"), "{error}");
    assert_eq!((fixture.log.recovery_point(), fixture.log.has_failed()), (2, true));
    assert!(fixture.log.append_as_leader(batch(&["no"]), 0, NOW).is_err() && fixture.log.close().is_err());
    // A second fsync would succeed, but the flush must still fail.
    assert!(fixture.log.flush().is_err());
    assert_eq!(fixture.log.recovery_point(), 2);
    assert_eq!(all(&fixture.log), fixture.expected);
}

#[test]
fn acknowledged_records_survive_the_failure_of_any_operation() {
    let count = {
        let mut fixture = CrashFixture::new();
        run(&mut fixture);
        fixture.fs.operations()
    };
    for at in 2..count {
        let mut fixture = CrashFixture::new();
        fixture.fs.fail_at(Some(MemoryFsFault {
            at,
            kind: io::ErrorKind::Other,
            is_permanent: false,
            partial_write_bytes: at % 50,
        }));
        run(&mut fixture);
        assert_eq!(all(&fixture.log), fixture.expected, "operation {at} failed");
        fixture.fs.fail_at(None);
        let shared: SharedFs = Arc::new(fixture.fs.clone());
        let (log, _) = open(&shared, small());
        assert_eq!(all(&log), fixture.expected, "operation {at} failed, opened again");
    }
}

/// Appends, rolls and flushes. Records of failed appends are not expected in the log.
fn run(fixture: &mut CrashFixture) {
    for n in 0..60 {
        let value = format!("{n} {}", "y".repeat(100));
        if let Ok(info) = fixture.log.append_as_leader(batch(&[&value]), n / 10, NOW) {
            fixture.expected.push((info.first_offset, value));
        }
        if n % 13 == 7 {
            let _ = fixture.log.flush();
        }
    }
}

#[test]
fn a_damaged_or_missing_index_is_rebuilt() {
    let mut fixture = CrashFixture::new();
    for n in 0..80 {
        fixture.append(n);
    }
    fixture.log.close().unwrap();
    let shared: SharedFs = Arc::new(fixture.fs.clone());
    let dir = std::path::Path::new("/flights-0");
    for (index, entry) in shared.list(dir).unwrap().into_iter().enumerate() {
        let path = dir.join(&entry.name);
        match index % 2 {
            _ if !entry.name.ends_with("index") => {}
            0 => shared.remove_file(&path).unwrap(),
            _ => {
                fixture.fs.damage(&path, 0);
                fixture.fs.damage(&path, 4);
            }
        }
    }
    let options = LogOptions { was_clean: true, ..options(&shared, "/flights-0", small()) };
    let (log, _) = Log::open(options).unwrap();
    assert_eq!(all(&log), fixture.expected);
    assert_usable(log, "indexes gone");
}
