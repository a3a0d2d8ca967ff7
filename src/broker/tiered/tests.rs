//! Simulation tests of brokers that upload one partition to a store. Tasks fail before or after taking effect, brokers
//! restart at any step, and a deposed leader keeps running.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use strandline_common::ids::{LeaderEpoch, Offset, Uuid};
use strandline_log::leader_epoch::LeaderEpochEntry;
use strandline_log::{SegmentInfo, TieringConfig};

use super::manager::{LocalLogState, RemoteLogManager, TieringTask, TieringTaskOutcome};
use super::names::RemotePartitionDir;
use super::state::{RemoteLogState, RemoteSegment, RemoteTopicMetadata};

const NOW: i64 = 1_000_000;

/// A fake object store that supports create-if-absent.
#[derive(Default)]
struct Store {
    states: BTreeMap<u64, RemoteLogState>,
    objects: BTreeSet<String>,
}

impl Store {
    fn create(&mut self, number: u64, state: &RemoteLogState) -> bool {
        if self.states.contains_key(&number) {
            return false;
        }
        self.states.insert(number, state.clone());
        if self.states.keys().max() != Some(&number) {
            return false;
        }
        self.states.retain(|old, _| old + 3 > number);
        true
    }

    fn newest(&self) -> Option<(u64, RemoteLogState)> {
        self.states.last_key_value().map(|(number, state)| (*number, state.clone()))
    }
}

struct Broker {
    manager: RemoteLogManager,
    log_start: Offset,
    /// The start offset of the first local segment. `ends` contains the end offsets of the closed segments.
    start: Offset,
    ends: Vec<Offset>,
}

struct Simulation {
    name: RemotePartitionDir,
    store: Store,
    brokers: Vec<Broker>,
    leader: usize,
    epochs: Vec<LeaderEpochEntry>,
    end: Offset,
    retention: Option<u64>,
}

impl Simulation {
    fn new(retention: Option<u64>) -> Simulation {
        let topic_id = Uuid([7; 16]);
        let name = RemotePartitionDir { cluster_id: "c".into(), topic: "flights".into(), topic_id, partition: 0 };
        // The second broker was the leader before any records were written, and still considers itself the leader.
        let broker = |epoch| Broker { manager: RemoteLogManager::new(epoch), log_start: 0, start: 0, ends: Vec::new() };
        let epochs = vec![LeaderEpochEntry { epoch: 1, start_offset: 0 }];
        let brokers = [1, 0].map(broker).into();
        Simulation { name, store: Store::default(), brokers, leader: 0, epochs, end: 0, retention }
    }

    fn epoch(&self) -> LeaderEpoch {
        self.epochs.last().unwrap().epoch
    }

    fn local(&self, broker: usize) -> LocalLogState {
        let broker = &self.brokers[broker];
        let mut start = broker.start;
        let mut segments: Vec<SegmentInfo> = Vec::new();
        for end in broker.ends.iter().chain([&self.end]).filter(|end| **end > broker.start) {
            if *end > start {
                let bytes = (end - start) as u64;
                let is_closed = *end < self.end;
                segments.push(SegmentInfo { start, end: *end, bytes, max_timestamp: NOW, is_closed });
                start = *end;
            }
        }
        LocalLogState {
            log_start: broker.log_start,
            local_start: broker.start.max(broker.log_start),
            log_end: self.end,
            last_stable: self.end,
            epochs: self.epochs.clone(),
            segments,
            tiering: Some(TieringConfig { copy_lag_ms: Some(0), ..TieringConfig::default() }),
            retention_ms: None,
            expirable_to: Offset::MAX,
            retention_bytes: self.retention,
            topic: RemoteTopicMetadata::default(),
        }
    }

    /// Runs a broker's next task. `fault` is 0 for success, 1 to fail before the task takes effect, or 2 to lose the
    /// response.
    fn step(&mut self, index: usize, fault: u8) -> bool {
        let local = self.local(index);
        let Some(task) = self.brokers[index].manager.next(&local, NOW) else { return false };
        let outcome = match &task {
            _ if fault == 1 => TieringTaskOutcome::Failed(None),
            TieringTask::Load => TieringTaskOutcome::Loaded(self.store.newest()),
            TieringTask::Write { number, state } => {
                let is_created = self.store.create(*number, state);
                if is_created { TieringTaskOutcome::Written } else { TieringTaskOutcome::Rejected }
            }
            TieringTask::Sweep => TieringTaskOutcome::Swept(self.store.objects.iter().cloned().collect()),
            TieringTask::Delete(objects) => {
                self.store.objects.retain(|object| !objects.contains(object));
                TieringTaskOutcome::Deleted
            }
            TieringTask::Copy(from) => {
                let segment = local.segments.iter().find(|segment| segment.end > *from).unwrap();
                let epoch = self.brokers[index].manager.epoch();
                let object = self.name.segment(*from, segment.end, epoch);
                self.store.objects.insert(object.clone());
                let bytes = (segment.end - from) as u64;
                let first = self.epochs.iter().rfind(|entry| entry.start_offset <= *from).unwrap();
                let inside = self.epochs.iter().filter(|entry| (from + 1..segment.end).contains(&entry.start_offset));
                let epochs = [(first.epoch, *from)].into_iter().chain(inside.map(|e| (e.epoch, e.start_offset)));
                TieringTaskOutcome::Copied(RemoteSegment {
                    object,
                    start: *from,
                    end: segment.end,
                    bytes,
                    tail: 1,
                    max_timestamp: NOW,
                    min_timestamp: None,
                    aborted_from: None,
                    epochs: epochs.collect(),
                })
            }
        };
        let outcome = match outcome {
            TieringTaskOutcome::Copied(segment) if fault == 2 => TieringTaskOutcome::Failed(Some(segment.object)),
            _ if fault == 2 => TieringTaskOutcome::Failed(None),
            outcome => outcome,
        };
        let has_failed = matches!(outcome, TieringTaskOutcome::Failed(_) | TieringTaskOutcome::Rejected);
        let broker = &mut self.brokers[index];
        broker.manager.apply_outcome(&task, outcome);
        if let (Some(copied), Some(state)) = (broker.manager.copied_to(), broker.manager.state()) {
            broker.log_start = broker.log_start.max(state.log_start);
            // Delete uploaded segments from the local disk immediately.
            let gone = broker.ends.iter().copied().filter(|end| *end <= copied.max(broker.log_start)).max();
            broker.start = broker.start.max(gone.unwrap_or(0));
        }
        !has_failed
    }

    fn elect(&mut self, broker: usize) {
        self.leader = broker;
        let epoch = self.epoch() + 1;
        self.epochs.retain(|entry| entry.start_offset < self.end);
        self.epochs.push(LeaderEpochEntry { epoch, start_offset: self.end });
        self.brokers[broker].manager = RemoteLogManager::new(epoch);
    }

    fn check(&self) {
        let Some((_, state)) = self.store.newest() else {
            return assert!(self.brokers.iter().all(|broker| broker.start == 0));
        };
        for segment in &state.segments {
            assert!(self.store.objects.contains(&segment.object), "{} is missing", segment.object);
        }
        let mut at = state.log_start;
        for segment in &state.segments {
            assert!(segment.start <= at && segment.end > at, "records from {at} on are missing in {state:?}");
            at = segment.end;
        }
        for broker in &self.brokers {
            assert!(broker.start <= at.max(state.log_start), "{} is neither here nor there", broker.start - 1);
        }
    }
}

proptest! {
    #[test]
    fn faults_lose_no_records_and_leak_no_objects(
        steps in proptest::collection::vec((0u8..12, 0u8..3, 0usize..2), 0..250),
        retention in proptest::option::of(5u64..60),
    ) {
        let mut sim = Simulation::new(retention);
        for (action, fault, broker) in steps {
            match action {
                0 | 1 => sim.end += 1 + i64::from(fault) * 4,
                // Replicas roll their segments at different offsets.
                2 | 3 => {
                    let end = sim.end;
                    sim.brokers[broker].ends.push(end);
                }
                4 if fault == 0 => sim.elect(broker),
                // A restart within the same epoch.
                5 if fault == 0 => {
                    let epoch = sim.brokers[broker].manager.epoch();
                    sim.brokers[broker].manager = RemoteLogManager::new(epoch);
                }
                // The other broker may still consider itself leader.
                _ => _ = sim.step(broker, fault),
            }
            sim.check();
        }
        // A deposed leader may have orphaned an object after the current leader's sweep, so start a new epoch to sweep
        // again.
        let leader = sim.leader;
        sim.elect(leader);
        for _ in 0..400 {
            if !sim.step(leader, 0) && sim.brokers[leader].manager.next(&sim.local(leader), NOW).is_none() {
                break;
            }
        }
        sim.check();
        prop_assert_eq!(sim.brokers[leader].manager.next(&sim.local(leader), NOW), None);
        if let Some((_, state)) = sim.store.newest().filter(|(_, state)| state.leader_epoch == sim.epoch()) {
            let named: BTreeSet<String> = state.segments.into_iter().map(|segment| segment.object).collect();
            prop_assert_eq!(&sim.store.objects, &named);
        }
    }
}

#[test]
fn unclean_election_truncates_the_remote_log() {
    let mut sim = Simulation::new(None);
    sim.end = 10;
    sim.brokers[0].ends = vec![4, 8];
    while sim.step(0, 0) {}
    assert_eq!(sim.store.newest().unwrap().1.end(), Some(8));
    // The new leader has only the first six records, and writes different records after them.
    sim.epochs.push(LeaderEpochEntry { epoch: 2, start_offset: 6 });
    sim.brokers[1].ends = vec![9];
    sim.brokers[1].manager = RemoteLogManager::new(2);
    while sim.step(1, 0) {}
    let (_, state) = sim.store.newest().unwrap();
    let ranges: Vec<_> = state.segments.iter().map(|segment| (segment.start, segment.end)).collect();
    assert_eq!(ranges, [(0, 4), (4, 6), (6, 9)]);
    assert_eq!([state.epoch_of(5), state.epoch_of(6)], [1, 2]);
    // The old leader detects that it has been fenced.
    sim.brokers[0].ends.push(10);
    sim.end = 12;
    while sim.step(0, 0) {}
    assert_eq!(sim.store.newest().unwrap().1, state);
}

#[test]
fn disabling_tiering_deletes_the_remote_objects() {
    let mut sim = Simulation::new(None);
    sim.end = 10;
    sim.brokers[0].ends = vec![4, 8];
    while sim.step(0, 0) {}
    assert_eq!(sim.store.objects.len(), 2);
    let local = LocalLogState { tiering: None, log_start: 8, ..sim.local(0) };
    let manager = &mut sim.brokers[0].manager;
    let Some(TieringTask::Write { number, state }) = manager.next(&local, NOW) else { panic!("it writes first") };
    assert!(state.segments.is_empty() && state.garbage.len() == 2);
    let task = TieringTask::Write { number, state: state.clone() };
    manager.apply_outcome(&task, TieringTaskOutcome::Written);
    assert_eq!(manager.next(&local, NOW), Some(TieringTask::Delete(state.garbage.clone())));
    manager.apply_outcome(&TieringTask::Delete(state.garbage), TieringTaskOutcome::Deleted);
    assert_eq!(manager.next(&local, NOW), None);
}

#[test]
fn gap_between_remote_and_local_logs_stops_all_tasks() {
    let mut sim = Simulation::new(None);
    sim.end = 14;
    sim.brokers[0].ends = vec![4];
    while sim.step(0, 0) {}
    let older = sim.store.newest();
    sim.brokers[0].ends.push(8);
    while sim.step(0, 0) {}
    sim.brokers[0].ends.push(12);
    for (found, lacking) in [(None, 0..8), (older, 4..8)] {
        let mut manager = RemoteLogManager::new(2);
        let local = sim.local(0);
        manager.apply_outcome(&TieringTask::Load, TieringTaskOutcome::Loaded(found));
        assert_eq!((manager.missing_offsets(&local), manager.next(&local, NOW)), (Some(lacking), None));
        assert!(manager.next(&LocalLogState { log_start: 8, ..local }, NOW).is_some(), "DeleteRecords gives them up");
    }
}

#[test]
fn expirable_to_limits_time_retention_but_not_size_retention() {
    let mut sim = Simulation::new(None);
    sim.end = 10;
    sim.brokers[0].ends = vec![4, 8];
    while sim.step(0, 0) {}
    for (retention_bytes, expected) in [(None, 4), (Some(1), 8)] {
        let local = LocalLogState { retention_ms: Some(1), expirable_to: 7, retention_bytes, ..sim.local(0) };
        let Some(TieringTask::Write { state, .. }) = sim.brokers[0].manager.next(&local, NOW + 2) else {
            panic!("no write")
        };
        assert_eq!(state.log_start, expected);
    }
}

#[test]
fn a_changed_config_is_written_without_a_new_segment() {
    let mut sim = Simulation::new(None);
    sim.end = 10;
    sim.brokers[0].ends = vec![4, 8];
    while sim.step(0, 0) {}
    let topic = RemoteTopicMetadata {
        configs: [("retention.ms".to_owned(), "-1".to_owned())].into(),
        ..RemoteTopicMetadata::default()
    };
    let local = LocalLogState { topic: topic.clone(), ..sim.local(0) };
    let Some(TieringTask::Write { state, .. }) = sim.brokers[0].manager.next(&local, NOW) else { panic!("no write") };
    assert_eq!((state.topic, state.configured_at), (topic, NOW));
}
