//! The journal's cost, and its behavior with failed disks, damage and other software.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use strandline_common::ids::{TopicPartition, Uuid};

use super::{NOW, all, batch, remove_deleted_files};
use crate::fs::faulty::{DiskFault, DiskFaultKind, DiskFaults};
use crate::fs::memory::{MemoryFs, MemoryFsFault};
use crate::fs::{FileSystem, SharedFs};
use crate::journal::{RoundEntry, list_files};
use crate::{FileCache, Log, LogConfig, LogDir, ReadOnlyDataDir, StorageError};

const ROOT: &str = "/data";

fn config() -> LogConfig {
    LogConfig { write_caching: false, ..LogConfig::default() }
}

fn open_dir(fs: &MemoryFs) -> LogDir {
    LogDir::open(FileCache::new(Arc::new(fs.clone()), 512), Path::new(ROOT), "test").unwrap()
}

/// Returns a directory with a journal, and logs that have each synced the record "first".
fn start(fs: &MemoryFs, log_count: i32) -> (LogDir, Vec<Log>) {
    let dir = open_dir(fs).with_journal_file_bytes(300 * log_count as u64 + 1_900);
    let mut logs = Vec::new();
    for partition in 0..log_count {
        let mut log = dir.create_log(TopicPartition::new("flights", partition), Uuid([7; 16]), config(), NOW).unwrap();
        log.append_as_leader(batch(&["first"]), 0, NOW).unwrap();
        sync(&mut log).unwrap();
        logs.push(log);
    }

    logs[0].append_as_leader(batch(&["second"]), 0, NOW).unwrap();
    assert!(matches!(dir.journal().begin_round().add(&logs[0]), RoundEntry::NeedsSync), "there is no file yet");
    prepare(&dir).unwrap();
    (dir, logs)
}

fn sync(log: &mut Log) -> Result<(), StorageError> {
    let job = log.sync_job().unwrap();
    log.complete_store(job.run())
}

fn prepare(dir: &LogDir) -> Result<(), StorageError> {
    dir.prepare_journal(dir.journal().due_preparation().unwrap(), &|| false)
}

/// Appends `value` to each log, and stores them in one round.
fn journal(dir: &LogDir, logs: &mut [Log], value: &str) -> Result<(), StorageError> {
    let mut round = dir.journal().begin_round();
    let mut added = Vec::new();
    for log in logs.iter_mut() {
        log.append_as_leader(batch(&[value]), 0, NOW).unwrap();
        let RoundEntry::Added(records) = round.add(log) else { panic!("{} was not added", log.partition()) };
        added.push(records);
    }

    round.commit()?;
    logs.iter_mut().zip(added).try_for_each(|(log, records)| log.complete_store(Ok(records)))
}

fn lose_unsynced_data(fs: &MemoryFs) -> MemoryFs {
    fs.crash(fs.operations(), &mut |_| 0)
}

fn recovered_values(fs: &MemoryFs) -> Vec<String> {
    let (log, _) = open_dir(fs).open_log(TopicPartition::new("flights", 0), config(), NOW).unwrap();
    all(&log).into_iter().map(|(_, value)| value).collect()
}

fn journal_files(fs: &MemoryFs) -> Vec<PathBuf> {
    list_files(fs, Path::new(ROOT)).unwrap().into_iter().map(|(_, path)| path).collect()
}

/// Makes the operation fail that follows the next `skipped` ones.
fn fail_once(fs: &MemoryFs, skipped: usize) {
    let at = fs.operations() + skipped;
    fs.fail_at(Some(MemoryFsFault { at, kind: io::ErrorKind::Other, is_permanent: false, partial_write_bytes: 0 }));
}

#[test]
fn one_sync_stores_all_logs() {
    let fs = MemoryFs::new();
    let (dir, mut logs) = start(&fs, 5);
    let syncs = fs.syncs();
    journal(&dir, &mut logs, "third").unwrap();

    assert_eq!(fs.syncs() - syncs, 1);
    assert!(logs.iter().all(|log| log.stored_end() == log.log_end_offset()));
    assert_eq!(recovered_values(&lose_unsynced_data(&fs)), ["first", "second", "third"]);
}

#[test]
fn a_large_append_is_written_once() {
    let fs = MemoryFs::new();
    let (dir, mut logs) = start(&fs, 1);
    logs[0].append_as_leader(batch(&[&"x".repeat(300_000)]), 0, NOW).unwrap();
    assert_eq!(logs[0].journal_bytes(), None);

    let operations = fs.operations();
    sync(&mut logs[0]).unwrap();
    assert_eq!(fs.operations() - operations, 1, "neither an index nor a directory is synced");

    journal(&dir, &mut logs, "last").unwrap();
    assert_eq!(recovered_values(&lose_unsynced_data(&fs)).len(), 4);
}

#[test]
fn a_full_journal_leaves_appends_to_their_segments_until_the_next_file_is_ready() {
    let fs = MemoryFs::new();
    let (dir, mut logs) = start(&fs, 1);
    let value = "x".repeat(600);
    journal(&dir, &mut logs, &value).unwrap();

    logs[0].append_as_leader(batch(&[&value]), 0, NOW).unwrap();
    assert!(matches!(dir.journal().begin_round().add(&logs[0]), RoundEntry::NeedsSync));
    sync(&mut logs[0]).unwrap();

    prepare(&dir).unwrap();
    journal(&dir, &mut logs, &value).unwrap();
    assert_eq!(recovered_values(&lose_unsynced_data(&fs)).len(), 5);
}

#[test]
fn a_failed_round_stores_nothing_and_its_file_is_never_written_again() {
    // The round's operations are the append, the write and the sync.
    for skipped in [1, 2] {
        let fs = MemoryFs::new();
        let (dir, mut logs) = start(&fs, 1);
        fail_once(&fs, skipped);
        assert!(journal(&dir, &mut logs, "third").is_err());
        assert_eq!(logs[0].stored_end(), 1);
        assert!(matches!(dir.journal().begin_round().add(&logs[0]), RoundEntry::NeedsSync));

        prepare(&dir).unwrap();
        journal(&dir, &mut logs, "fourth").unwrap();
        assert_eq!(recovered_values(&lose_unsynced_data(&fs)), ["first", "second", "third", "fourth"]);
    }
}

#[test]
fn a_failed_segment_sync_is_never_retried_and_keeps_the_journal() {
    let fs = MemoryFs::new();
    let (dir, mut logs) = start(&fs, 1);
    journal(&dir, &mut logs, &"x".repeat(700)).unwrap();
    prepare(&dir).unwrap();
    journal(&dir, &mut logs, &"y".repeat(700)).unwrap();

    fail_once(&fs, 0);
    for _ in 0..2 {
        assert!(matches!(prepare(&dir), Err(StorageError::SyncFailed { .. })));
    }

    logs[0].append_as_leader(batch(&["unacknowledged"]), 0, NOW).unwrap();
    assert!(matches!(sync(&mut logs[0]), Err(StorageError::SyncFailed { .. })));
    assert!(logs[0].sync_job().is_none() && logs[0].stored_end() == 4);
    assert_eq!(recovered_values(&lose_unsynced_data(&fs)).len(), 4);
}

#[test]
fn hundreds_of_segments_are_synced_together_for_replay_and_for_reuse() {
    let last_log_end = |fs: &MemoryFs| {
        let dir = open_dir(&lose_unsynced_data(fs));
        dir.open_log(TopicPartition::new("flights", 299), config(), NOW).unwrap().0.log_end_offset()
    };
    let fs = MemoryFs::new();
    let (dir, mut logs) = start(&fs, 300);
    journal(&dir, &mut logs, "third").unwrap();

    let image = lose_unsynced_data(&fs);
    let syncs = image.syncs();
    drop(open_dir(&image));
    assert!(image.syncs() - syncs < 10);
    assert_eq!(last_log_end(&image), 2);

    // This record does not fit into the first file, and makes the reuse of that file due.
    prepare(&dir).unwrap();
    journal(&dir, &mut logs[..1], &"x".repeat(30_000)).unwrap();
    let syncs = fs.syncs();
    prepare(&dir).unwrap();
    assert!(fs.syncs() - syncs < 10);
    assert_eq!(last_log_end(&fs), 2);
}

#[test]
fn damage_before_a_valid_round_is_reported_and_the_later_records_are_set_aside() {
    let fs = MemoryFs::new();
    let (dir, mut logs) = start(&fs, 1);
    journal(&dir, &mut logs, "third").unwrap();
    journal(&dir, &mut logs, "fourth").unwrap();

    let image = lose_unsynced_data(&fs);
    image.damage(&journal_files(&image)[0], 100);
    let read_only = ReadOnlyDataDir::open(Arc::new(image.clone()), Path::new(ROOT)).unwrap();
    assert!(read_only.journal_damage().unwrap()[0].contains("is damaged at byte 16"));

    assert_eq!(recovered_values(&image), ["first"]);
    let has_file =
        |dir: &str, suffix| image.list(Path::new(dir)).unwrap().iter().any(|file| file.name.ends_with(suffix));
    assert!(has_file(ROOT, ".damaged") && has_file("/data/flights-0", ".set-aside"));
}

#[test]
fn a_journal_that_is_older_than_its_log_is_ignored() {
    let fs = MemoryFs::new();
    let (dir, mut logs) = start(&fs, 1);
    journal(&dir, &mut logs, "third").unwrap();

    // Like Apache Kafka and earlier releases, this opens the log without replaying the journal.
    let image = lose_unsynced_data(&fs);
    let shared: SharedFs = Arc::new(image.clone());
    let (mut log, _) = Log::open(super::options(&shared, "/data/flights-0", config())).unwrap();
    log.append_as_leader(batch(&["newer"]), 1, NOW).unwrap();
    drop(log);

    let read_only = ReadOnlyDataDir::open(shared, Path::new(ROOT)).unwrap();
    assert!(read_only.journal_damage().unwrap()[0].contains("other software has changed that log"));
    assert_eq!(recovered_values(&image), ["first", "newer"]);
    assert_eq!(journal_files(&image), Vec::<PathBuf>::new());
}

#[test]
fn a_missing_key_file_cancels_no_record() {
    let fs = MemoryFs::new();
    let (dir, mut logs) = start(&fs, 1);
    journal(&dir, &mut logs, "third").unwrap();

    let image = lose_unsynced_data(&fs);
    remove_deleted_files(&image, Path::new(ROOT));
    assert_eq!(recovered_values(&image), ["first", "second", "third"]);
}

#[test]
fn truncated_records_stay_removed_even_if_the_journal_cannot_be_written() {
    for has_journal_failed in [false, true] {
        let fs = MemoryFs::new();
        let (dir, mut logs) = start(&fs, 2);
        journal(&dir, &mut logs, "third").unwrap();
        if has_journal_failed {
            fail_once(&fs, 1);
            assert!(journal(&dir, &mut logs[..1], "unacknowledged").is_err());
        }
        logs[0].truncate_to(1, NOW).unwrap();

        let image = lose_unsynced_data(&fs);
        assert_eq!(recovered_values(&image), ["first"]);
        let (other_log, _) = open_dir(&image).open_log(TopicPartition::new("flights", 1), config(), NOW).unwrap();
        assert_eq!(other_log.log_end_offset(), 2);
    }
}

#[test]
fn the_records_of_a_deleted_log_are_not_replayed_into_its_successor() {
    let fs = MemoryFs::new();
    let (dir, mut logs) = start(&fs, 1);
    journal(&dir, &mut logs, "third").unwrap();
    dir.delete_log(&mut logs[0]).unwrap().delete().unwrap();

    let mut log = dir.create_log(TopicPartition::new("flights", 0), Uuid([8; 16]), config(), NOW).unwrap();
    log.append_as_leader(batch(&["first"]), 0, NOW).unwrap();
    sync(&mut log).unwrap();
    assert_eq!(recovered_values(&lose_unsynced_data(&fs)), ["first"]);
}

#[test]
fn records_that_a_reopened_log_has_truncated_stay_removed() {
    let fs = MemoryFs::new();
    let (dir, mut logs) = start(&fs, 1);
    journal(&dir, &mut logs, "third").unwrap();
    drop(logs);

    let (mut log, _) = dir.open_log(TopicPartition::new("flights", 0), config(), NOW).unwrap();
    log.truncate_to(1, NOW).unwrap();
    assert_eq!(recovered_values(&lose_unsynced_data(&fs)), ["first"]);
}

#[test]
fn a_killed_broker_restarts_without_writing_to_its_segments() {
    let fs = MemoryFs::new();
    let (dir, mut logs) = start(&fs, 1);
    journal(&dir, &mut logs, "third").unwrap();
    drop((logs, dir));

    let faults = DiskFaults::default();
    faults.add(DiskFault { breakage: DiskFaultKind::Filled, names: None, times: None });
    LogDir::open(FileCache::new(faults.wrap(Arc::new(fs.clone())), 8), Path::new(ROOT), "test").unwrap();
    assert_eq!(recovered_values(&lose_unsynced_data(&fs)), ["first", "second", "third"]);
}
