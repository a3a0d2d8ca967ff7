//! Simulates applications that use our own client against the brokers.
//!
//! ```text
//! writer, billing ---- orders ----> reader, reader        group "audit": commits manually, automatically or on close
//!                        |
//!                        +--------> worker, worker -----> invoices: one for each order, in a transaction with its offset
//! ```
//! The client's state machines are real: group membership, the producer's partitions, and transactions. So are the
//! brokers' logs and coordinators ([`cluster`](super::cluster)). Time, the [`network`] and the glue around the state
//! machines ([`consumer`], [`producer`]) are simulated.
//!
//! Each seed selects a Kafka release ([`releases`]) and a group protocol. A run starts with a chaos phase. After that
//! all faults stop, and only group members still come and go. The chaos phase injects these faults:
//!
//! | target | fault |
//! |---|---|
//! | requests and responses | are delayed, lost, or handled after the client has timed out ([`network`]) |
//! | a broker | stalls, is killed, or rejects a batch. Other brokers take over its partitions, and unreplicated records are lost |
//! | an application | is killed, is closed at any point, or is busy for longer than `max.poll.interval.ms` |
//!
//! | invariant | meaning |
//! |---|---|
//! | idempotence | each record of an idempotent producer is in the log at most once, and in send order |
//! | durability | an acknowledged record is in the log |
//! | atomicity | a committed transaction has all its records and offsets, and an aborted one has none |
//! | exactly once | in the end each order has one invoice |
//! | offsets | a group's offset never moves backwards, except through a member's own late commit, as in Kafka |
//! | no gap | a member resumes at or before the offset up to which its group has read |
//! | liveness | without faults, each partition is soon read again: see [`Simulation::check_readers`] |
//! | no error | a poll never fails, and nothing hangs once all faults have stopped |
//!
//! If a bug is injected deliberately ([`InjectedBug`]), some seed must fail.
//!
//! `STRANDLINE_SEEDS`, `STRANDLINE_FIRST_SEED` and `STRANDLINE_SEED` select the seeds, as in the parent
//! [simulation](super): `STRANDLINE_SEED=7 cargo test --lib -- simulation::applications --nocapture`.

mod appends;
mod checks;
mod consumer;
mod network;
mod producer;
mod programs;
mod releases;
mod servers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::clock::Clock;
use strandline_common::ids::NodeId;
use strandline_network::metadata::{
    CachedBrokerMetadata, CachedPartitionMetadata, CachedTopicMetadata, MetadataSnapshot,
};
use strandline_protocol::{ApiKey, ErrorCode};

use self::checks::{Groups, RunStats};
use self::consumer::Consumer;
use self::network::Network;
use self::producer::Producer;
use self::programs::Programs;
use self::releases::{RELEASES, Release};
use super::cluster::{Broker, Cluster, topic_id};
use super::number;

/// The topic that the writer and billing applications produce to, and that all groups read.
const ORDERS: &str = "orders";
/// The topic that the workers produce to.
const INVOICES: &str = "invoices";
const PARTITIONS: [(&str, i32); 5] = [(ORDERS, 0), (ORDERS, 1), (ORDERS, 2), (INVOICES, 0), (INVOICES, 1)];
const NODES: usize = 3;
/// The length of the chaos phase.
const CHAOS: Duration = Duration::from_secs(90);

/// A scheduled event.
type Event = Box<dyn FnOnce(&mut Simulation)>;

/// A deliberately injected client bug, which the checks must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InjectedBug {
    None,
    /// A member that was removed from its group commits without its member identity.
    ForgetsWhoItWas,
    /// A member keeps reading partitions that it has lost.
    ReadsLostPartitions,
    /// A consumer that is closed while joining does not leave the group.
    LeavesSilently,
    /// A producer assumes that a batch without a response was not written.
    TrustsSilence,
    /// A transaction is committed although one of its records has failed.
    ForgetsFailedRecords,
    /// A producer assumes that a transaction request without a response will never arrive.
    ForgetsStrays,
}

/// A machine that runs a broker.
#[derive(Debug, Clone, Copy)]
struct Node {
    is_up: bool,
    /// The node handles no requests until this time.
    stalls_until: Duration,
}

/// The placement of a partition.
#[derive(Debug, Clone, Copy, Default)]
struct Location {
    node: usize,
    /// The partition's coordinator, if it hosts one, is loading until this time.
    loads_until: Duration,
    /// Whether a follower fetch is already scheduled.
    is_followed: bool,
}

struct Simulation {
    cluster: Cluster,
    release: Release,
    /// The assignor of classic groups; `None` for consumer groups.
    assignor: Option<&'static str>,
    nodes: [Node; NODES],
    /// The placement of each partition, in the same order as `cluster.brokers`.
    placements: Vec<Location>,
    network: Network,
    metadata: Arc<MetadataSnapshot>,
    events: BTreeMap<(Duration, u64), Event>,
    next_event: u64,
    next_member: u128,
    next_lookup: u64,
    has_marker_event: bool,
    /// Whether the client has already abandoned the request that is being handled.
    is_late: bool,
    /// By transactional id, when the transaction coordinator last handled an abandoned request.
    abandoned_requests: BTreeMap<String, Duration>,
    /// Whether fault injection is off.
    is_calm: bool,
    consumers: BTreeMap<usize, Consumer>,
    producers: BTreeMap<usize, Producer>,
    programs: Programs,
    progress: Groups,
    stats: RunStats,
    injected_bug: InjectedBug,
    is_narrated: bool,
}

impl Simulation {
    fn new(seed: u64, injected_bug: InjectedBug, is_narrated: bool) -> Simulation {
        let release = RELEASES[(seed % RELEASES.len() as u64) as usize];
        let data = PARTITIONS.map(|(topic, partition)| Broker::replicated(topic, partition));
        let mut cluster = Cluster::new(seed, data.into(), release.transaction_version);

        let assignor = match cluster.one_of(if release.has_consumer_groups { 4 } else { 2 }) {
            0 => Some("range"),
            1 => Some("cooperative-sticky"),
            _ => None,
        };

        let places = (0..cluster.brokers.len()).map(|index| Location { node: index % NODES, ..Location::default() });
        let mut simulation = Simulation {
            release,
            assignor,
            nodes: [Node { is_up: true, stalls_until: Duration::ZERO }; NODES],
            placements: places.collect(),
            network: Network::default(),
            metadata: Arc::default(),
            events: BTreeMap::new(),
            next_event: 0,
            next_member: 0,
            next_lookup: 0,
            has_marker_event: false,
            is_late: false,
            abandoned_requests: BTreeMap::new(),
            is_calm: true,
            consumers: BTreeMap::new(),
            producers: BTreeMap::new(),
            programs: Programs::default(),
            progress: Groups::new(),
            stats: RunStats::default(),
            injected_bug,
            is_narrated,
            cluster,
        };

        simulation.narrate(|| format!("Kafka {}, assignor {assignor:?}", release.name));
        simulation.publish();
        (0..PARTITIONS.len()).for_each(|partition| simulation.replicate_later(partition));
        simulation
    }

    fn now(&self) -> Duration {
        self.cluster.clock.monotonic()
    }

    fn at(&mut self, time: Duration, event: impl FnOnce(&mut Simulation) + 'static) {
        self.next_event += 1;
        self.events.insert((time, self.next_event), Box::new(event));
    }

    fn after(&mut self, ms: usize, event: impl FnOnce(&mut Simulation) + 'static) {
        self.at(self.now() + Duration::from_millis(ms as u64), event);
    }

    fn narrate(&self, what: impl FnOnce() -> String) {
        if self.is_narrated {
            println!("{:>9.3} {}", self.now().as_secs_f64(), what());
        }
    }

    /// Advances the simulation by `time`, running all events that become due.
    fn pass(&mut self, time: Duration) {
        let end = self.now() + time;
        loop {
            let next = self.events.first_key_value().map_or(end, |((time, _), _)| *time).min(end);
            let next = self.cluster.next_deadline().map_or(next, |deadline| deadline.min(next)).max(self.now());

            self.cluster.pass(next - self.now());
            self.respond_all();

            if let Some(event) = self.events.first_entry().filter(|event| event.key().0 <= next) {
                event.remove()(self);
                self.respond_all();
            } else if next == end {
                return;
            }

            if self.cluster.has_markers() && !std::mem::replace(&mut self.has_marker_event, true) {
                let latency = self.latency();
                self.at(self.now() + latency, |simulation| {
                    simulation.has_marker_event = false;
                    simulation.cluster.deliver_marker();
                    simulation.check_offsets(None);
                });
            }
        }
    }

    /// Returns the number of partitions of a topic.
    fn count(&self, topic: &str) -> usize {
        PARTITIONS.iter().filter(|(name, _)| *name == topic).count()
    }

    /// Returns whether a broker leads a partition.
    fn leads(&self, node: usize, partition: usize) -> bool {
        self.placements[partition].node == node && self.cluster.brokers[partition].partition().is_some()
    }

    /// Publishes the current leaders.
    fn publish(&mut self) {
        let mut topics: BTreeMap<&str, Vec<CachedPartitionMetadata>> = BTreeMap::new();
        for (index, (topic, _)) in PARTITIONS.iter().enumerate() {
            let is_led = self.cluster.brokers[index].partition().is_some();
            topics.entry(topic).or_default().push(CachedPartitionMetadata {
                leader: is_led.then_some(self.placements[index].node as NodeId),
                leader_epoch: self.cluster.brokers[index].epoch(),
                replicas: Vec::new(),
                isr: Vec::new(),
                offline: Vec::new(),
            });
        }

        let topics = topics.into_iter().map(|(topic, partitions)| {
            let name: Arc<str> = topic.into();
            (name.clone(), Arc::new(CachedTopicMetadata { name, id: topic_id(topic), internal: false, partitions }))
        });
        let broker =
            |id: usize| CachedBrokerMetadata { id: id as NodeId, host: format!("broker{id}"), port: 9092, rack: None };
        self.metadata = Arc::new(MetadataSnapshot {
            brokers: (0..NODES).map(|id| (id as NodeId, broker(id))).collect(),
            topics: topics.collect(),
            ..MetadataSnapshot::default()
        });
    }

    /// Schedules a fetch by the partition's follower.
    fn replicate_later(&mut self, partition: usize) {
        if !std::mem::replace(&mut self.placements[partition].is_followed, true) {
            let latency = self.latency();
            self.at(self.now() + latency, move |simulation| {
                simulation.placements[partition].is_followed = false;
                let now = simulation.now();
                simulation.cluster.brokers[partition].replicate(now);
            });
        }
    }

    /// Occasionally returns an error for the leader to reject a batch with.
    fn refusal(&mut self) -> Option<ErrorCode> {
        if self.is_calm {
            return None;
        }
        match self.cluster.one_of(400) {
            0..4 => Some(ErrorCode::NOT_ENOUGH_REPLICAS),
            4 => Some(ErrorCode::INVALID_RECORD),
            5 => Some(ErrorCode::MESSAGE_TOO_LARGE),
            _ => None,
        }
    }

    /// Injects a random fault and schedules the next one, until the chaos phase ends.
    fn inject_fault(&mut self) {
        if self.is_calm {
            return;
        }

        let node = self.cluster.one_of(NODES);
        let now = self.now();
        match self.cluster.one_of(12) {
            0 => self.kill(node),
            1..4 => {
                let ms = self.cluster.one_of(9_000) as u64;
                self.narrate(|| format!("broker {node} stalls for {ms} ms"));
                self.nodes[node].stalls_until = now + Duration::from_millis(ms);
            }
            4..6 => {
                let partition = self.cluster.one_of(self.placements.len());
                self.cluster.kill(partition);
                self.elect(partition, true);
            }
            6..9 => self.disconnect_one(),
            _ => self.kill_program(),
        }

        let next = self.cluster.one_of(2_500);
        self.after(next, Simulation::inject_fault);
    }

    /// Kills a broker and schedules its restart. Until then, other brokers may take over its partitions.
    fn kill(&mut self, node: usize) {
        if !self.nodes[node].is_up {
            return;
        }

        self.narrate(|| format!("broker {node} is killed"));
        self.nodes[node].is_up = false;
        self.disconnect(node);

        for partition in
            (0..self.placements.len()).filter(|partition| self.placements[*partition].node == node).collect::<Vec<_>>()
        {
            if self.cluster.brokers[partition].partition().is_some() {
                self.cluster.kill(partition);
            }

            let ms = 200 + self.cluster.one_of(4_000);
            self.after(ms, move |simulation| simulation.elect(partition, false));
        }

        self.publish();
        let ms = 500 + self.cluster.one_of(8_000);
        self.after(ms, move |simulation| simulation.nodes[node].is_up = true);
    }

    /// Elects a leader for a leaderless partition. The previous leader is kept if its node is up, unless `moves` forces
    /// a failover.
    fn elect(&mut self, partition: usize, moves: bool) {
        if self.cluster.brokers[partition].partition().is_some() {
            return;
        }

        let last = self.placements[partition].node;
        if moves || !self.nodes[last].is_up {
            let others: Vec<usize> = (0..NODES).filter(|node| *node != last && self.nodes[*node].is_up).collect();
            if others.is_empty() {
                return self.after(500, move |simulation| simulation.elect(partition, moves));
            }
            self.placements[partition].node = others[self.cluster.one_of(others.len())];
            self.cluster.brokers[partition].fail_over();
        }

        self.cluster.start(partition);
        let loading = if self.is_calm { 0 } else { self.cluster.one_of(1_500) };
        self.placements[partition].loads_until = self.now() + Duration::from_millis(loading as u64);

        let node = self.placements[partition].node;
        self.narrate(|| format!("broker {node} leads partition {partition}"));
        self.publish();
        self.replicate_later(partition);
    }

    /// Stops injecting faults, and restores all nodes and partitions.
    fn heal(&mut self) {
        self.narrate(|| "all failures are over".into());
        self.is_calm = true;
        for node in 0..NODES {
            self.nodes[node] = Node { is_up: true, stalls_until: self.now() };
        }
        (0..self.placements.len()).for_each(|partition| self.elect(partition, false));
    }
}

/// Runs one seed and returns its statistics.
fn run(seed: u64, wrong: InjectedBug, is_narrated: bool) -> RunStats {
    let result = std::panic::catch_unwind(|| {
        let mut simulation = Simulation::new(seed, wrong, is_narrated);
        simulation.start_programs();
        simulation.is_calm = false;
        simulation.inject_fault();
        simulation.pass(CHAOS);
        simulation.heal();
        simulation.settle();
        simulation.stats
    });
    result.unwrap_or_else(|panic| {
        if wrong == InjectedBug::None {
            println!("seed {seed} fails: STRANDLINE_SEED={seed} shows its events");
        }
        std::panic::resume_unwind(panic)
    })
}

#[test]
fn client_guarantees_hold_under_random_faults() {
    if let Some(seed) = number("STRANDLINE_SEED") {
        println!("seed {seed}: {:?}", run(seed, InjectedBug::None, true));
        return;
    }

    let first = strandline_common::soak::first_seed();
    let seeds = strandline_common::soak::seeds("STRANDLINE_SEEDS", 6);
    let mut seen = RunStats::default();
    (first..first + seeds).for_each(|seed| seen += run(seed, InjectedBug::None, false));
    println!("{seeds} seeds from {first} on: {seen:?}");
}

#[test]
fn invalid_records_fail_individually_and_preserve_guarantees() {
    for seed in strandline_common::soak::seed_range("STRANDLINE_SEEDS", 4) {
        println!("seed {seed}");
        let mut simulation = Simulation::new(seed, InjectedBug::None, false);
        simulation.programs.sends_invalid = true;
        simulation.start_programs();
        simulation.pass(Duration::from_secs(15));

        // Older responses do not identify the invalid records, so the whole batch fails.
        let identifies_records = simulation.release.version(ApiKey::Produce, i16::MAX) >= 8;
        let mut rejected = 0;
        for sent in simulation.programs.sent.iter().filter(|sent| sent.transaction.is_none()) {
            if let Some(Err(error)) = sent.delivery.result() {
                let may_fail = sent.value.ends_with(programs::INVALID) || !identifies_records;
                assert!(may_fail, "{} is valid, but failed: {error}", sent.value);
                rejected += 1;
            }
        }
        assert!(rejected > 0);

        simulation.is_calm = false;
        simulation.inject_fault();
        simulation.pass(CHAOS);
        simulation.heal();
        simulation.settle();
    }
}

/// Checks that some seed, starting at `first`, fails with the injected bug and passes without it.
fn some_seed_notices(wrong: InjectedBug, first: u64) {
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed, wrong, false)).is_err();
    let seed = (first..first + 40).find(fails).unwrap_or_else(|| panic!("no seed notices that the client {wrong:?}"));
    println!("{wrong:?} is noticed by seed {seed}");

    // If the unmodified code fails too, this seed has found a real bug.
    run(seed, InjectedBug::None, false);
}

#[test]
fn detects_removed_member_committing_without_identity() {
    some_seed_notices(InjectedBug::ForgetsWhoItWas, 3);
}

#[test]
fn detects_member_reading_lost_partitions() {
    some_seed_notices(InjectedBug::ReadsLostPartitions, 3);
}

#[test]
fn detects_joining_member_closing_without_leaving() {
    some_seed_notices(InjectedBug::LeavesSilently, 0);
}

#[test]
fn detects_batch_renumbered_after_missing_response() {
    some_seed_notices(InjectedBug::TrustsSilence, 25);
}

#[test]
fn detects_transaction_committed_despite_failed_record() {
    some_seed_notices(InjectedBug::ForgetsFailedRecords, 2);
}

#[test]
fn detects_late_request_outliving_its_transaction() {
    some_seed_notices(InjectedBug::ForgetsStrays, 66);
}
