//! A simulated partition whose segments are copied to an object store, while the store and the brokers may fail at any
//! step. The log, the [`RemoteLogManager`] and the storage format are the real code.
//!
//! ```text
//! leader ---- one request at a time ---------> object store (errors, lost responses, hangs, hour-long outages)
//! former leaders ---- stale requests --------^
//! ```
//! | invariant | meaning |
//! |---|---|
//! | no loss | each acknowledged record is on the leader's disk or in the store, unless it was deleted |
//! | once and in order | a reader that starts at the first offset receives each record exactly once |
//! | no orphans | once all faults have stopped, the store contains only segments that the state references |
//!
//! The leader may change at any time, and the new leader has only the records that it fetched as a follower. A broker
//! may be killed between two store requests, or while a request hangs.
//!
//! `STRANDLINE_SEEDS` and `STRANDLINE_FIRST_SEED` select the seeds, as in the main simulation.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use object_store::memory::InMemory;
use strandline_broker::tiered::{apply_to_log, collect_log_state};
use strandline_common::clock::{Clock, ManualClock};
use strandline_common::ids::{LeaderEpoch, Offset};
use strandline_log::fs::memory::choices;
use strandline_log::{LogConfig, TieringConfig};
use strandline_record::{BatchBuilder, BatchOptions, batches};
use strandline_replica::Partition;
use strandline_store::Store;
use strandline_store::faulty::{FaultyStore, InjectedStoreFault};
use strandline_tiered::object::SegmentUploadPayload;
use strandline_tiered::state::RemoteTopicMetadata;
use strandline_tiered::{
    RemoteLog, RemoteLogManager, RemoteLogState, RemotePartitionDir, RemoteSegmentStore, TieringTask,
    TieringTaskOutcome,
};

use super::NOW;
use super::cluster::{Broker, topic_id};

const TOPIC: &str = "flights";
/// Sized so that a segment holds about five records, and its upload has several parts.
const SEGMENT: u64 = 1_000;
const PART: usize = 300;
/// The number of steps between two fault-free recovery phases.
const STEPS: usize = 600;

/// The object store's current health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StoreHealth {
    Fine,
    /// Some requests fail, hang, or lose their response.
    Rough,
    /// Every request fails.
    Away,
}

struct Simulation {
    choose: Box<dyn FnMut(usize) -> usize>,
    clock: Arc<ManualClock>,
    broker: Broker,
    manager: RemoteLogManager,
    /// Deposed leaders that do not yet know that they have been replaced.
    former_leaders: Vec<(Arc<Partition>, RemoteLogManager)>,
    store: FaultyStore,
    files: RemoteSegmentStore,
    store_health: StoreHealth,
    /// The serial number stored in each record, by offset.
    sent: BTreeMap<Offset, u64>,
    acknowledged: BTreeMap<Offset, u64>,
    /// The offset below which records were deleted by a DeleteRecords request.
    deleted_to: Offset,
    next_serial: u64,
    copied: usize,
    /// Injected bug: a local segment may be deleted before the state in the store lists its copy.
    forgets_the_state: bool,
    event_log: Vec<String>,
}

fn name() -> RemotePartitionDir {
    RemotePartitionDir { cluster_id: "c".into(), topic: TOPIC.into(), topic_id: topic_id(TOPIC), partition: 0 }
}

/// Executes a tiering task, as a broker would.
async fn execute_task(
    files: &RemoteSegmentStore,
    partition: &Partition,
    epoch: LeaderEpoch,
    task: &TieringTask,
) -> TieringTaskOutcome {
    let name = name();
    match task {
        TieringTask::Load => {
            files.newest_state(&name).await.map_or(TieringTaskOutcome::Failed(None), TieringTaskOutcome::Loaded)
        }
        TieringTask::Write { number, state } => match files.create_state(&name, *number, state).await {
            Ok(true) => TieringTaskOutcome::Written,
            Ok(false) => TieringTaskOutcome::Rejected,
            Err(_) => TieringTaskOutcome::Failed(None),
        },
        TieringTask::Sweep => {
            files.list(&name.to_string()).await.map_or(TieringTaskOutcome::Failed(None), TieringTaskOutcome::Swept)
        }
        TieringTask::Delete(objects) => files
            .delete(objects.clone())
            .await
            .map_or(TieringTaskOutcome::Failed(None), |()| TieringTaskOutcome::Deleted),
        TieringTask::Copy(from) => {
            let Some(job) = partition.with_log(|log| log.copy_job(*from)) else {
                return TieringTaskOutcome::Failed(None);
            };
            let closed = job.read().unwrap();
            let object = SegmentUploadPayload::new(name.segment(closed.start, closed.end, epoch), &closed).unwrap();
            let copied = async {
                files.upload(&object, |_| ready(())).await?;
                files.compare(&object).await
            };
            match copied.await {
                Ok(()) => TieringTaskOutcome::Copied(object.segment),
                Err(_) => TieringTaskOutcome::Failed(Some(object.segment.object)),
            }
        }
    }
}

impl Simulation {
    fn new(seed: u64, forgets_the_state: bool) -> Simulation {
        let store = FaultyStore::over(Arc::new(InMemory::new()));
        let objects = Store::over(Arc::new(store.clone()), Default::default(), "faulty");
        let tiering = TieringConfig { local_bytes: Some(1), copy_lag_ms: Some(0), ..TieringConfig::default() };
        let config = LogConfig {
            segment_bytes: SEGMENT,
            index_interval_bytes: 100,
            delete: true,
            retention_ms: None,
            tiered: Some(tiering),
            ..LogConfig::default()
        };

        let mut simulation = Simulation {
            choose: Box::new(choices(seed)),
            clock: ManualClock::new(NOW),
            broker: Broker::replicated(TOPIC, 0).with_config(config),
            manager: RemoteLogManager::new(0),
            former_leaders: Vec::new(),
            store,
            files: RemoteSegmentStore::new(objects).in_parts_of(PART),
            store_health: StoreHealth::Fine,
            sent: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            deleted_to: 0,
            next_serial: 0,
            copied: 0,
            forgets_the_state,
            event_log: Vec::new(),
        };
        simulation.start();
        simulation
    }

    fn one_of(&mut self, count: usize) -> usize {
        (self.choose)(count)
    }

    fn partition(&self) -> Arc<Partition> {
        self.broker.partition().unwrap()
    }

    /// Starts the leader in its next epoch.
    fn start(&mut self) {
        let partition = self.broker.start(&self.clock);
        self.manager = RemoteLogManager::new(self.broker.epoch());
        let end = partition.log_end_offset();
        self.sent.retain(|offset, _| *offset < end);
        let ends = (partition.local_log_start_offset(), partition.log_end_offset());
        self.event_log.push(format!("the leader of epoch {} starts with {ends:?}", self.broker.epoch()));
    }

    /// Kills the leader, and then either restarts it or fails over to its follower.
    fn replace(&mut self) {
        if self.one_of(2) == 0 {
            self.broker.kill();
        } else {
            let manager = std::mem::replace(&mut self.manager, RemoteLogManager::new(0));
            if self.one_of(2) == 0 {
                self.former_leaders.push((self.partition(), manager));
            }
            self.broker.fail_over();
        }
        self.start();
    }

    fn produce(&mut self) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let value = format!("{:<150}", self.next_serial);
        builder.append(self.clock.now(), None, Some(value.as_bytes()), std::iter::empty());
        let appended = self.partition().append(builder.build().unwrap(), self.clock.now()).unwrap();
        self.sent.insert(appended.first_offset, self.next_serial);
        self.next_serial += 1;
    }

    /// Lets the follower fetch, which acknowledges all records.
    fn replicate(&mut self) {
        self.broker.replicate(self.clock.monotonic());
        let end = self.partition().high_watermark();
        self.acknowledged.extend(self.sent.range(..end).map(|(offset, value)| (*offset, *value)));
    }

    /// Chooses the faults for the next task's store requests.
    fn choose_store_faults(&mut self) {
        let faults = [InjectedStoreFault::Refused, InjectedStoreFault::AnswerLost, InjectedStoreFault::Hangs];
        let fault = faults[self.one_of(faults.len())];
        let at = self.one_of(8);
        let ends = self.one_of(2) == 0;
        let store_health = self.store_health;
        let mut count = 0;
        self.store.set(move |_, _| {
            count += 1;
            match store_health {
                StoreHealth::Fine => InjectedStoreFault::Works,
                StoreHealth::Away => InjectedStoreFault::Refused,
                StoreHealth::Rough if count - 1 == at => fault,
                // The connection is broken, so all later requests fail too.
                StoreHealth::Rough if count > at && ends => InjectedStoreFault::Refused,
                StoreHealth::Rough => InjectedStoreFault::Works,
            }
        });
    }

    /// Executes the leader's next tiering task. Returns whether there was one.
    fn work(&mut self) -> bool {
        let partition = self.partition();
        let now = self.clock.now();
        let local =
            collect_log_state(&partition, RemoteTopicMetadata::default(), self.manager.stored_end(), now).unwrap();
        assert_eq!(self.manager.missing_offsets(&local), None, "{:#?}", self.event_log);
        let Some(task) = self.manager.next(&local, now) else { return false };

        self.choose_store_faults();
        let done = execute_task(&self.files, &partition, self.manager.epoch(), &task).now_or_never();
        self.event_log.push(format!("{task:?}: {done:?}"));
        let Some(outcome) = done else {
            // The request hangs, and the broker is killed while it waits.
            self.replace();
            return true;
        };

        if let TieringTaskOutcome::Copied(segment) = &outcome {
            self.copied += 1;
            if self.forgets_the_state {
                partition.with_log(|log| log.set_copied_to(segment.end));
                self.broker.manager().unwrap().enforce_retention(now);
            }
        }

        self.manager.apply_outcome(&task, outcome);
        assert!(task != TieringTask::Load || self.manager.check(&local), "{:#?}", self.event_log);
        apply_to_log(&partition, &self.manager);
        true
    }

    /// Lets a deposed leader execute one more task.
    fn work_late(&mut self) {
        let Some((partition, mut manager)) = self.former_leaders.pop() else { return };
        let local =
            collect_log_state(&partition, RemoteTopicMetadata::default(), manager.stored_end(), self.clock.now())
                .unwrap();
        let Some(task) = manager.next(&local, self.clock.now()) else { return };
        self.choose_store_faults();
        let done = execute_task(&self.files, &partition, manager.epoch(), &task).now_or_never();
        self.event_log.push(format!("late, in epoch {}: {task:?}: {done:?}", manager.epoch()));
        if let Some(outcome) = done {
            manager.apply_outcome(&task, outcome);
            self.former_leaders.push((partition, manager));
        }
    }

    fn run_step(&mut self) {
        match self.one_of(200) {
            0..60 => self.produce(),
            60..100 => self.replicate(),
            100..160 => _ = self.work(),
            160..170 => self.work_late(),
            170..185 => self.broker.manager().unwrap().enforce_retention(self.clock.now()),
            185..190 => self.replace(),
            190..192 => {
                let start = self.partition().log_start_offset();
                let end = self.partition().high_watermark();
                let to = start + self.one_of(usize::try_from(end - start).unwrap_or(0) / 8 + 1) as Offset;
                self.partition().delete_records(to).unwrap();
                self.deleted_to = self.deleted_to.max(to);
                self.event_log.push(format!("the records before {to} are deleted"));
            }
            _ => {
                self.store_health =
                    [StoreHealth::Fine, StoreHealth::Rough, StoreHealth::Rough, StoreHealth::Away][self.one_of(4)];
                self.clock.advance(Duration::from_secs(if self.store_health == StoreHealth::Away { 3600 } else { 30 }));
                self.event_log.push(format!("the store is {:?}", self.store_health));
            }
        }
    }

    /// Returns the newest state in the store.
    fn state(&self) -> RemoteLogState {
        self.store.set(|_, _| InjectedStoreFault::Works);
        let newest = self.files.newest_state(&name()).now_or_never().unwrap().unwrap();
        newest.map(|(_, state)| state).unwrap_or_default()
    }

    /// Reads all records like a consumer, and compares them with the acknowledged records. A killed leader may have
    /// lost a deletion, so some deleted records may reappear.
    fn read(&self) {
        let partition = self.partition();
        let state = self.state();
        let log = RemoteLog { state: &state, reader: &self.files };
        // A leader that has just started only learns the remote log start offset later, from the store.
        let start = partition.log_start_offset().max(state.log_start);
        let end = partition.log_end_offset();

        let mut at = start;
        let mut seen = BTreeMap::new();
        while at < end {
            let bytes = if partition.is_remote(at) {
                log.read(at, 500, true).now_or_never().unwrap().unwrap().unwrap_or_default()
            } else {
                partition.log_reader().read(at, 500, end, true).unwrap().records
            };

            let from = at;
            for batch in batches(&bytes) {
                let batch = batch.unwrap();
                let was_deleted = batch.base_offset() <= self.deleted_to;
                assert!(
                    batch.base_offset() == at || was_deleted,
                    "a reader at {at} gets offset {}",
                    batch.base_offset()
                );
                at = batch.base_offset();
                let record = batch.records(batch.body_bytes()).next().unwrap().unwrap();
                seen.insert(at, std::str::from_utf8(record.value.unwrap()).unwrap().trim().parse().unwrap());
                at = batch.next_offset();
            }

            if at == from && at < self.deleted_to {
                at += 1;
            }
            assert!(at > from, "no segment has the record at offset {at}, of {start} to {end}");
        }

        for (offset, value) in self.acknowledged.range(start.max(self.deleted_to)..) {
            assert_eq!(seen.get(offset), Some(value), "the acknowledged record at offset {offset}");
        }
    }

    /// Stops all faults, and checks that the store contains exactly the segments that are needed.
    fn settle(&mut self) {
        self.former_leaders.clear();
        self.store_health = StoreHealth::Fine;
        // An earlier leader may have left objects after the last sweep. The next leader finds them.
        self.broker.kill();
        self.start();
        self.replicate();

        for round in 0.. {
            assert!(round < 10_000, "the leader never rests");
            if !self.work() {
                break;
            }
        }

        self.broker.manager().unwrap().enforce_retention(self.clock.now());
        self.read();
        let state = self.state();
        if state.leader_epoch != self.broker.epoch() {
            // There is nothing to read or to copy, so the store was not swept.
            return;
        }

        let objects = self.files.list(&name().to_string()).now_or_never().unwrap().unwrap();
        let segments: Vec<_> = objects.iter().filter(|object| !object.contains("/state/")).collect();
        assert_eq!(segments, state.segments.iter().map(|segment| &segment.object).collect::<Vec<_>>());
    }
}

/// Runs a seed, and returns how many segments were copied.
fn run(seed: u64, forgets_the_state: bool) -> usize {
    let mut simulation = Simulation::new(seed, forgets_the_state);
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        for _ in 0..3 {
            for step in 0..STEPS {
                simulation.run_step();
                if step % 20 == 0 {
                    simulation.read();
                }
            }
            simulation.settle();
        }
        simulation.copied
    }));
    result.unwrap_or_else(|panic| {
        if !forgets_the_state {
            println!("{}\nseed {seed} fails: STRANDLINE_FIRST_SEED={seed}", simulation.event_log.join("\n"));
        }
        std::panic::resume_unwind(panic)
    })
}

#[test]
fn tiering_never_loses_acknowledged_records() {
    let first = strandline_common::soak::first_seed();
    let seeds = strandline_common::soak::seeds("STRANDLINE_SEEDS", 25);
    let copied: usize = (first..first + seeds).map(|seed| run(seed, false)).sum();
    assert!(copied as u64 >= seeds * 20, "only {copied} segments were copied in {seeds} seeds");
}

#[test]
fn detects_local_segment_deleted_before_state_lists_its_copy() {
    assert!((0..50).any(|seed| std::panic::catch_unwind(|| run(seed, true)).is_err()));
}
