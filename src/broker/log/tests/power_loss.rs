//! Cuts the power at every disk operation of a random history, and again during the recovery. No stored record may be
//! lost, and no truncated record may return.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use strandline_common::ids::{Offset, TopicPartition, Uuid};
use strandline_record::{BatchBuilder, BatchOptions};

use super::{NOW, records};
use crate::fs::memory::{MemoryFs, choices};
use crate::journal::RoundEntry;
use crate::{FileCache, Log, LogConfig, LogDir, LogReader, ReadOnlyDataDir, StoredRecords};

const ROOT: &str = "/data";
const TOPIC: &str = "flights";
const TOPIC_ID: Uuid = Uuid([7; 16]);
const STEPS: usize = 150;
/// Partition 0 has retention, and partition 1 is compacted.
const PARTITIONS: [i32; 2] = [0, 1];

type Records = BTreeMap<Offset, String>;

/// What one log contains between two steps.
#[derive(Debug, Clone)]
struct LogState {
    records: Records,
    stored_end: Offset,
    log_end: Offset,
}

/// The state of all logs between two steps.
struct Snapshot {
    operations: usize,
    logs: Vec<LogState>,
    truncated_values: BTreeSet<String>,
}

/// How often the risky events occurred.
#[derive(Debug, Default)]
struct RunStats {
    journaled: usize,
    preparations: usize,
    truncations: usize,
    compactions: usize,
    expiries: usize,
    restarts: usize,
}

struct World {
    choose: Box<dyn FnMut(usize) -> usize>,
    fs: MemoryFs,
    dir: Option<LogDir>,
    logs: Vec<Log>,
    /// The finished round or sync of each log that has not been completed yet.
    in_flight: Vec<Option<StoredRecords>>,
    leader_epoch: i32,
    value_count: usize,
    truncated_values: BTreeSet<String>,
    snapshots: Vec<Snapshot>,
    stats: RunStats,
}

fn config(partition: i32) -> LogConfig {
    LogConfig {
        write_caching: false,
        segment_bytes: 900,
        index_interval_bytes: 200,
        retention_ms: Some(1),
        delete: partition == 0,
        compact: partition == 1,
        min_cleanable_dirty_ratio: 0.0,
        ..LogConfig::default()
    }
}

/// Opens the data directory and its logs as a broker does, which stores whatever recovery has found.
fn open(fs: &MemoryFs) -> (LogDir, Vec<Log>) {
    let dir = LogDir::open(FileCache::new(Arc::new(fs.clone()), 64), Path::new(ROOT), "test").unwrap();
    let dir = dir.with_journal_file_bytes(1_200);

    let open_log = |partition| {
        let id = TopicPartition::new(TOPIC, partition);
        let mut log = match dir.topic_id(&id).unwrap() {
            Some(_) => dir.open_log(id, config(partition), NOW).unwrap().0,
            None => dir.create_log(id, TOPIC_ID, config(partition), NOW).unwrap(),
        };
        log.enable_manifest(TOPIC_ID);
        if let Some(job) = log.sync_job() {
            log.complete_store(job.run()).unwrap();
        }
        log
    };
    let logs = PARTITIONS.map(open_log).into();
    (dir, logs)
}

fn read(reader: &LogReader) -> Records {
    let mut found = Records::new();
    let mut batches = reader.batches(reader.log_start_offset()..Offset::MAX);
    while let Some(batch) = batches.next_batch().unwrap() {
        found.extend(records(batch.as_bytes()));
    }
    found
}

impl World {
    fn new(seed: u64, stats: RunStats) -> World {
        let fs = MemoryFs::new();
        let (dir, logs) = open(&fs);
        dir.claim(None, 1).unwrap();

        let mut world = World {
            choose: Box::new(choices(seed)),
            fs,
            dir: Some(dir),
            logs,
            in_flight: vec![None; PARTITIONS.len()],
            leader_epoch: 0,
            value_count: 0,
            truncated_values: BTreeSet::new(),
            snapshots: Vec::new(),
            stats,
        };
        world.take_snapshot();
        world
    }

    fn take_snapshot(&mut self) {
        let state = |log: &Log| LogState {
            records: read(&log.reader()),
            stored_end: log.stored_end(),
            log_end: log.log_end_offset(),
        };
        self.snapshots.push(Snapshot {
            operations: self.fs.operations(),
            logs: self.logs.iter().map(state).collect(),
            truncated_values: self.truncated_values.clone(),
        });
    }

    fn step(&mut self) {
        let index = (self.choose)(PARTITIONS.len());
        match (self.choose)(100) {
            0..40 => self.append(index),
            40..62 => self.store(),
            62..82 => self.complete_stores(),
            82..88 => self.prepare_journal(),
            88..91 => self.truncate(index),
            91..93 => self.compact(),
            93..95 => self.expire(),
            95..96 => self.logs[index].roll(NOW).unwrap(),
            96..98 => self.logs[index].flush().and_then(|()| self.logs[index].save_manifest()).unwrap(),
            _ => self.restart(),
        }
        self.take_snapshot();
    }

    fn append(&mut self, index: usize) {
        self.value_count += 1;
        let key = (self.choose)(4).to_string();
        let value = format!("{}{}", self.value_count, "x".repeat((self.choose)(30)));

        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(NOW, Some(key.as_bytes()), Some(value.as_bytes()), std::iter::empty());
        self.logs[index].append_as_leader(builder.build().unwrap(), self.leader_epoch, NOW).unwrap();
    }

    /// Runs a round, and the syncs of the logs that it rejects. Other steps may occur before they are completed.
    fn store(&mut self) {
        let mut round = self.dir.as_ref().unwrap().journal().begin_round();
        for (log, in_flight) in self.logs.iter_mut().zip(&mut self.in_flight).filter(|(_, stored)| stored.is_none()) {
            *in_flight = match round.add(log) {
                RoundEntry::Added(records) => {
                    self.stats.journaled += 1;
                    Some(records)
                }
                RoundEntry::NeedsSync => log.sync_job().map(|job| job.run().unwrap()),
                RoundEntry::NextRound => None,
            };
        }
        round.commit().unwrap();
    }

    fn complete_stores(&mut self) {
        for (log, in_flight) in self.logs.iter_mut().zip(&mut self.in_flight) {
            if let Some(records) = in_flight.take() {
                log.complete_store(Ok(records)).unwrap();
            }
        }
    }

    fn prepare_journal(&mut self) {
        let dir = self.dir.as_ref().unwrap();
        if let Some(preparation) = dir.journal().due_preparation() {
            dir.prepare_journal(preparation, &|| false).unwrap();
            self.stats.preparations += 1;
        }
    }

    fn truncate(&mut self, index: usize) {
        let log = &mut self.logs[index];
        let end = (log.log_end_offset() - 1 - (self.choose)(4) as Offset).max(log.cleaned_to());
        self.truncated_values.extend(read(&log.reader()).split_off(&end).into_values());
        self.stats.truncations += usize::from(log.truncate_to(end, NOW).unwrap());
        self.leader_epoch += 1;
    }

    fn compact(&mut self) {
        if let Some((removed, _)) = self.logs[1].compact(NOW, 1 << 12).unwrap() {
            removed.iter().for_each(|segments| segments.delete().unwrap());
            self.stats.compactions += 1;
        }
    }

    fn expire(&mut self) {
        let high_watermark = self.logs[0].stored_end();
        let removed = self.logs[0].enforce_retention(NOW + 10, high_watermark).unwrap();
        removed.delete().unwrap();
        self.stats.expiries += removed.len();
    }

    /// Restarts the broker after a clean shutdown, or after killing it.
    fn restart(&mut self) {
        let dir = self.dir.take().unwrap();
        if (self.choose)(2) == 0 {
            self.logs.iter_mut().for_each(|log| log.close().unwrap());
            dir.remove_journal().and_then(|()| dir.mark_clean(1)).unwrap();
        }
        self.logs.clear();
        self.in_flight.fill(None);
        drop(dir);

        let (dir, logs) = open(&self.fs);
        self.dir = Some(dir);
        self.logs = logs;
        self.stats.restarts += 1;
    }

    /// Cuts the power after each disk operation of each step.
    fn check_power_losses(&mut self) {
        for (before, after) in self.snapshots.iter().zip(&self.snapshots[1..]) {
            // The step's last operation is covered as the start of the next step.
            for at in before.operations..after.operations {
                let mut disk = self.fs.crash(at, &mut self.choose);
                if at % 2 == 0 {
                    super::remove_deleted_files(&disk, Path::new(ROOT));
                }
                let read_only = ReadOnlyDataDir::open(Arc::new(disk.clone()), Path::new(ROOT)).unwrap();
                assert_eq!(read_only.journal_damage().unwrap(), [""; 0], "after operation {at}");
                let unrecovered_logs = read_only.open_topic(TOPIC).unwrap();
                for (index, partition) in PARTITIONS.iter().enumerate() {
                    let found = unrecovered_logs.get(partition).map(|log| read(&log.reader)).unwrap_or_default();
                    check_records(&found, before, after, index, at);
                }

                if (self.choose)(2) == 0 {
                    let start = disk.operations();
                    drop(open(&disk));
                    disk = disk.crash(start + (self.choose)(disk.operations() - start + 1), &mut self.choose);
                }
                for (index, log) in open(&disk).1.iter().enumerate() {
                    check_records(&read(&log.reader()), before, after, index, at);
                    let expected_end = before.logs[index].stored_end.min(after.logs[index].log_end);
                    assert!(log.log_end_offset() >= expected_end, "offsets are reused after operation {at}");
                }
            }
        }
    }
}

/// Checks the records of a log that has lost power at operation `at`, during the step from `before` to `after`.
fn check_records(found: &Records, before: &Snapshot, after: &Snapshot, index: usize, at: usize) {
    let LogState { records, stored_end, .. } = &before.logs[index];
    for (offset, value) in records.range(..stored_end) {
        let is_kept = after.logs[index].records.get(offset) == Some(value);
        assert!(!is_kept || found.get(offset) == Some(value), "log {index} lost offset {offset} after operation {at}");
    }

    let returned = found.values().find(|value| before.truncated_values.contains(*value));
    assert_eq!(returned, None, "a truncated record of log {index} returned after operation {at}");
}

#[test]
fn a_power_loss_loses_no_stored_record_and_restores_no_truncated_one() {
    let seeds = strandline_common::soak::seed_range("STRANDLINE_SEEDS", 8);
    let mut stats = RunStats::default();

    // A short run continues until every kind of event has occurred several times.
    for seed in seeds.start..seeds.end + 30 {
        println!("seed {seed}");
        let mut world = World::new(seed, stats);
        (0..STEPS).for_each(|_| world.step());
        world.check_power_losses();
        stats = world.stats;

        let RunStats { journaled, preparations, truncations, compactions, expiries, restarts } = stats;
        let counts = [journaled, preparations, truncations, compactions, expiries, restarts];
        if seed + 1 >= seeds.end && counts.into_iter().all(|count| count >= 5) {
            return;
        }
    }
    panic!("an event is too rare: {stats:?}");
}
