//! Simulated replica lifecycles on a compacted, transactional topic. Logs are truncated after unclean elections, moved
//! off stopped brokers and back, and deleted with a topic that is then recreated. Brokers stop or crash throughout.
//!
//! The logs, the cleaner and the controller's decisions are the real code. The network is reliable and no disk fails:
//! the parent [simulation](super) covers those faults, but allows no unclean election.
//!
//! | invariant | meaning |
//! |---|---|
//! | same table | every replica that has caught up returns the latest committed value of each key, and no deleted key |
//! | no hanging transaction | once all markers are replicated, the last stable offset equals the high watermark |
//! | recovery | once all brokers run, every replica joins the ISR |
//!
//! [`model`] is the oracle. `STRANDLINE_SEEDS` and `STRANDLINE_FIRST_SEED` select the seeds.

mod brokers;
mod model;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strandline_common::clock::{Clock, ManualClock};
use strandline_common::ids::{LeaderEpoch, NodeId, ProducerId};
use strandline_log::fs::memory::choices;
use strandline_log::{AppendOptions, AppendOrigin, TxnVerificationGuard};
use strandline_metadata::MetadataImage;
use strandline_metadata::plan::{self, ReassignmentTarget};
use strandline_record::{BatchBuilder, BatchOptions, BatchProducerFields, EndTxnMarker};
use strandline_replica::RequiredAcks;

use self::brokers::Node;
use self::model::{Entry, EntryKind, Expectation, open_transactions};
use super::{NOW, TOPIC};

const NODES: [NodeId; 3] = [0, 1, 2];
const STEPS: usize = 400;
/// The number of keys. Most are written rarely, so that a wrong value is not overwritten before it is checked.
const KEYS: usize = 12;
/// Enough fetches for a follower to copy any log of the simulation.
const CATCH_UP_FETCHES: usize = 500;

/// A deliberately injected bug, which the oracle must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InjectedBug {
    None,
    /// A truncation does not lower the cleaner's checkpoint.
    KeepsCleanerOffset,
    /// A replica that is assigned back to a stopped broker resumes its old log.
    ResumesRemovedReplica,
}

/// How often the risky events occurred.
#[derive(Debug, Default)]
struct RunStats {
    unclean_elections: usize,
    truncated_compacted: usize,
    assigned_to_stopped: usize,
    recreated: usize,
    checked: usize,
}

struct World {
    choose: Box<dyn FnMut(usize) -> usize>,
    clock: Arc<ManualClock>,
    image: MetadataImage,
    nodes: BTreeMap<NodeId, Node>,
    /// Every entry that a leader of the current topic has written.
    written: Vec<Entry>,
    /// The latest leader epoch of the current topic that has a record.
    anchored_epoch: Option<LeaderEpoch>,
    /// Makes each value and each producer ID unique, even across topics.
    next_id: ProducerId,
    bug: InjectedBug,
    stats: RunStats,
    event_log: Vec<String>,
}

impl World {
    fn new(seed: u64, bug: InjectedBug, stats: RunStats) -> World {
        let mut world = World {
            choose: Box::new(choices(seed)),
            clock: ManualClock::new(NOW),
            image: MetadataImage::default(),
            nodes: NODES.map(|id| (id, Node::default())).into(),
            written: Vec::new(),
            anchored_epoch: None,
            next_id: 0,
            bug,
            stats,
            event_log: Vec::new(),
        };
        NODES.into_iter().for_each(|id| world.start(id));
        world.create_topic(NODES.to_vec());
        world
    }

    fn one_of(&mut self, count: usize) -> usize {
        (self.choose)(count)
    }

    fn run(&mut self) {
        for _ in 0..STEPS {
            self.step();
            self.elect_unclean();
            self.trace();
            self.check();
        }
        self.heal();
    }

    /// Records the state of the partition and of its replicas, if it has changed.
    fn trace(&mut self) {
        let partition = self.image.partition(TOPIC, 0).unwrap();
        let mut line =
            format!("{} leads in epoch {}, ISR {:?}", partition.leader, partition.leader_epoch, partition.isr);
        for id in NODES {
            let Some(replica) = self.replica(id) else { continue };
            let offsets = replica.log_start_offset()..replica.log_end_offset();
            let stable = replica.last_stable_offset();
            let cleaned_to = replica.with_log(|log| log.cleaned_to());
            line += &format!("; {id} has {offsets:?}, stable to {stable}, cleaned to {cleaned_to}");
        }
        if self.event_log.last() != Some(&line) {
            self.event_log.push(line);
        }
    }

    fn step(&mut self) {
        self.clock.advance(Duration::from_millis(60));
        let id = NODES[self.one_of(NODES.len())];
        let is_running = self.manager(id).is_some();

        match self.one_of(200) {
            0..50 => (0..4).for_each(|_| self.write()),
            50..70 => self.end_transactions(),
            70..100 => self.catch_up(),
            100..110 => self.fetch(id),
            110..140 => NODES.into_iter().for_each(|id| self.maintain(id)),
            140..160 if !is_running => self.start(id),
            160..184 if is_running => {
                let is_clean = self.one_of(2) == 0;
                self.stop(id, is_clean);
                if self.one_of(2) == 0 {
                    self.start(id);
                }
            }
            184..199 => self.toggle_replica(id),
            199 if is_running => {
                self.stats.recreated += 1;
                self.create_topic(NODES.to_vec());
            }
            _ => {}
        }
    }

    /// Writes a value or a tombstone, sometimes in a new transaction.
    fn write(&mut self) {
        self.next_id += 1;
        let key = if self.one_of(3) == 0 { self.one_of(KEYS) } else { 0 }.to_string();
        let value = (self.one_of(2) == 0).then(|| self.next_id.to_string());
        let transaction = (self.one_of(8) == 0).then_some(self.next_id);

        let mut options = BatchOptions::default();
        if let Some(id) = transaction {
            options.producer = BatchProducerFields { id, epoch: 0, base_sequence: 0 };
            options.transactional = true;
        }
        let mut builder = BatchBuilder::new(options);
        builder.append(self.clock.now(), Some(key.as_bytes()), value.as_deref().map(str::as_bytes), std::iter::empty());
        self.append(builder.build().unwrap(), key, EntryKind::Record { value, transaction });
    }

    /// Commits or aborts each transaction that is open in the leader's log.
    fn end_transactions(&mut self) {
        let Some(leader) = self.leader() else { return };
        for (transaction, key) in open_transactions(&self.nodes[&leader].history) {
            // A coordinator never reverses its decision, even if the first marker was lost.
            let committed = transaction % 3 > 0;
            let marker = EndTxnMarker { committed, coordinator_epoch: 0 }.build(self.clock.now(), transaction, 0);
            self.append(marker.unwrap(), key, EntryKind::Marker { transaction, committed });
        }
    }

    /// Begins each leader epoch with a record that compaction keeps. As in Kafka, a follower learns where epochs start
    /// only from the batches that it copies, and as leader it would otherwise miss some diverging records.
    fn anchor_leader_epoch(&mut self) {
        let epoch = self.image.partition(TOPIC, 0).unwrap().leader_epoch;
        if self.anchored_epoch.replace(epoch) == Some(epoch) {
            return;
        }

        let key = format!("epoch {epoch}");
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(self.clock.now(), Some(key.as_bytes()), Some(b""), std::iter::empty());
        self.append(builder.build().unwrap(), key, EntryKind::Record { value: Some(String::new()), transaction: None });
    }

    fn append(&mut self, batch: Bytes, key: String, kind: EntryKind) {
        let Some(leader) = self.leader() else { return };
        self.anchor_leader_epoch();

        let is_marker = matches!(kind, EntryKind::Marker { .. });
        let origin = if is_marker { AppendOrigin::Coordinator } else { AppendOrigin::Client };
        let options = AppendOptions { origin, guard: TxnVerificationGuard::Unchecked, transaction_version: 0 };
        let replica = self.replica(leader).unwrap();
        let (appended, _) = replica.append_as_leader(batch, options, self.clock.now(), RequiredAcks::Leader).unwrap();

        let entry = Entry { number: self.written.len(), key, kind };
        self.event_log.push(format!("{leader} writes {entry:?} at {}", appended.first_offset));
        self.written.push(entry.clone());
        let history = &mut self.node(leader).history;
        assert_eq!(appended.first_offset, history.len() as i64, "{leader} is stale: it has records of another log");
        history.push(entry);
    }

    /// Lets the running followers fetch until they have the leader's log and high watermark.
    fn catch_up(&mut self) {
        for _ in 0..CATCH_UP_FETCHES {
            let before = self.progress();
            NODES.into_iter().for_each(|id| self.fetch(id));
            if self.progress() == before {
                return;
            }
        }
        panic!("the followers never catch up: {:?}", self.progress());
    }

    /// Returns each replica's log end offset and high watermark.
    fn progress(&self) -> [Option<(i64, i64)>; NODES.len()] {
        NODES.map(|id| self.replica(id).map(|replica| (replica.log_end_offset(), replica.high_watermark())))
    }

    /// Runs a broker's periodic jobs.
    fn maintain(&mut self, id: NodeId) {
        let Some(manager) = self.manager(id) else { return };
        let now = self.clock.now();
        let cleaned_to = || self.replica(id).map(|replica| replica.with_log(|log| log.cleaned_to()));
        let previously_cleaned_to = cleaned_to();

        manager.enforce_retention(now);
        manager.clean(1 << 16, &|| false, |_| None);
        manager.empty_trash(now);
        manager.finish_repairs().unwrap();
        manager.checkpoint().unwrap();

        if cleaned_to() != previously_cleaned_to {
            self.node(id).cleaned_before_truncation = None;
        }
    }

    /// Removes a broker's replica, or adds one if it has none.
    fn toggle_replica(&mut self, id: NodeId) {
        let mut target = self.image.partition(TOPIC, 0).unwrap().replicas.clone();
        if target.contains(&id) {
            target.retain(|other| *other != id);
        } else {
            target.push(id);
            self.stats.assigned_to_stopped += usize::from(self.manager(id).is_none());
        }
        self.reassign(target);
    }

    fn reassign(&mut self, target: Vec<NodeId>) {
        let request =
            ReassignmentTarget { topic: TOPIC.into(), partition: 0, target: Some(target), may_change_factor: true };
        // An empty target is rejected.
        self.commit(plan::reassign(&self.image, &request).unwrap_or_default());
        self.complete_reassignment();
    }

    fn complete_reassignment(&mut self) {
        let records = plan::complete_reassignments(&self.image);
        if !records.is_empty() {
            self.commit(records);
        }
    }

    fn elect_unclean(&mut self) {
        let records = plan::elect_unclean(&self.image, |_| true, 1);
        if !records.is_empty() {
            self.stats.unclean_elections += 1;
            self.commit(records);
        }
    }

    /// Compares each replica that has caught up with the model.
    fn check(&mut self) {
        let Some(leader) = self.leader() else { return };
        let history = &self.nodes[&leader].history;
        if !open_transactions(history).is_empty() {
            return;
        }

        let expectation = Expectation::new(history, &self.written);
        let last_number = |history: &[Entry]| history.last().map(|entry| entry.number);
        for id in &self.image.partition(TOPIC, 0).unwrap().isr {
            let Some(replica) = self.replica(*id) else { continue };
            let is_committed = replica.high_watermark() == history.len() as i64;
            if is_committed && last_number(&self.nodes[id].history) == last_number(history) {
                expectation.check(&format!("replica {id}"), &replica);
                self.stats.checked += 1;
            }
        }
    }

    /// Starts all brokers, and checks their replicas before and after everything has expired.
    fn heal(&mut self) {
        for id in NODES {
            if self.manager(id).is_none() {
                self.start(id);
            }
        }
        self.elect_unclean();
        self.reassign(NODES.to_vec());

        for _ in 0..3 {
            self.clock.advance(Duration::from_secs(1));
            (0..8).for_each(|_| self.write());
            self.end_transactions();
            self.catch_up();
            NODES.into_iter().for_each(|id| self.maintain(id));
            self.check();
        }

        let partition = self.image.partition(TOPIC, 0).unwrap();
        assert_eq!(partition.isr.len(), NODES.len(), "it does not heal: {partition:?}");
    }
}

#[test]
fn replicas_keep_no_state_of_truncated_moved_or_deleted_logs() {
    let mut stats = RunStats::default();
    for seed in strandline_common::soak::seed_range("STRANDLINE_SEEDS", 20) {
        let mut world = World::new(seed, InjectedBug::None, stats);
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| world.run())) {
            println!("seed {seed} fails after these events:\n{}", world.event_log.join("\n"));
            resume_unwind(panic);
        }
        stats = world.stats;
    }

    println!("{stats:?}");
    let counts =
        [stats.unclean_elections, stats.truncated_compacted, stats.assigned_to_stopped, stats.recreated, stats.checked];
    assert!(counts.into_iter().all(|count| count >= 5), "an event is too rare: {stats:?}");
}

/// Checks that the oracle finds a stale replica in some seed, starting at `first_seed`. To keep the test fast, pass the
/// seed that it prints.
fn assert_detected(bug: InjectedBug, first_seed: u64) {
    let run = |seed| catch_unwind(|| World::new(seed, bug, RunStats::default()).run()).err().map(|panic| (seed, panic));
    let (seed, panic) = (first_seed..first_seed + 500).find_map(run).expect("no seed detects the bug");

    println!("{bug:?} is detected by seed {seed}");
    let message = panic.downcast_ref::<String>().unwrap();
    assert!(message.contains("is stale"), "{bug:?} is detected for another reason: {message}");
}

#[test]
fn a_cleaner_offset_from_before_a_truncation_restores_deleted_keys() {
    assert_detected(InjectedBug::KeepsCleanerOffset, 85);
}

#[test]
fn a_log_from_an_earlier_assignment_restores_deleted_keys() {
    assert_detected(InjectedBug::ResumesRemovedReplica, 3);
}
