//! Deterministic simulation of a cluster under random faults. It has one partition with replicas on some of four
//! brokers, real logs on in-memory disks, Kafka's election rules, and a network, clocks, disks and machines that fail
//! at random.
//!
//! ```text
//!   controllers: one metadata log      --- each broker at its own pace ------------------->  broker: its image
//!   broker: fetch, heartbeat, ISR      --- a message, late or lost ----------------------->  leader, active controller
//!   clients: batches, some repeated    --- to any broker that considers itself leader ---->  broker
//!   a group: commits                   --- to any broker that considers itself leader ---->  broker: its coordinator
//! ```
//! Everything runs on one thread with one stream of random numbers, so a failing seed fails again in the same way.
//! Acknowledged records are remembered, and compared with the replicas' logs during the run and at the end:
//!
//! | invariant | meaning |
//! |---|---|
//! | one leader per epoch | no two brokers ever act as leader in the same epoch |
//! | agreement | any two replicas are equal below the lower of their high watermarks, and offsets have no gaps |
//! | sequences | each record of an idempotent producer is in every log once and in order, and the next one is accepted |
//! | monotonic high watermark | a leader's high watermark never decreases within its epoch |
//! | no acknowledged record is lost | unless deleted, a record acknowledged with acks=all is at its offset on each broker that leads or may lead according to the image |
//! | commits | the leader returns the group's last acknowledged commit, or a later one |
//! | no visible record is lost | records below a high watermark are as durable as acknowledged records, because readers have seen them |
//! | recovery | once all faults have stopped, the replicas are on their assigned brokers, in sync and equal |
//!
//! Half of the seeds use eligible leader replicas (KIP-966), so that replicas that leave the ISR stay eligible.
//! A topic either has `write.caching`, or stores records before it acknowledges them ([`power_cuts`]).
//! [`promise`] describes the guarantees in each mode, and hence which faults may be injected.
//!
//! These events occur during a run:
//!
//! | event | details |
//! |---|---|
//! | log maintenance | logs are synced, and old records are deleted ([`housekeeping`]). The seed determines the segment size |
//! | replicas are reassigned | to other brokers, to more or fewer brokers, or back: see [`moves`] |
//! | a broker is killed | all its writes are still on disk when it restarts |
//! | a broker loses power | unsynced writes are lost or torn ([`World::may_fall`] decides when this may happen) |
//! | a broker is stopped | with or without a controlled shutdown. Power may be lost during the stop, or afterwards, which loses nothing |
//! | a broker loses its disk | it restarts with an empty disk |
//! | all brokers go down together | they are stopped or killed, and one may lose power or its disk |
//! | a disk fills up | starting in the middle of some write. The broker stops, and has free space when it restarts |
//! | a disk corrupts a segment | only in dedicated runs: see [`corruption`]. No other run may report damage |
//! | a broker is slow | it performs a tenth of its work, and is therefore removed from the ISR |
//! | a clock jumps | the monotonic clock jumps forward by seconds, or the wall clock by hours in either direction |
//! | links are cut | in one direction or both, including links to the controller. Messages are lost, delayed and reordered |
//! | the controller crashes | its proposal is committed or lost, without a response. Another controller takes over from a snapshot and the log |
//!
//! There are separate simulations for transactions, which need several partitions ([`transactions`]), share groups
//! ([`shares`]), remote segments in an object store ([`tiers`]), long network outages between complete brokers
//! ([`outages`]), and unclean elections, reassignment and topic recreation on a compacted topic ([`lifecycles`]).
//!
//! If a bug is injected deliberately ([`InjectedBug`]), some seed must fail.
//!
//! `STRANDLINE_SEEDS=100000 cargo test --release --lib -- simulation` runs that many seeds, beginning with
//! `STRANDLINE_FIRST_SEED` (0). `STRANDLINE_SEED=7` runs only that seed and prints its events.
#![cfg(test)]

mod applications;
mod brokers;
mod checks;
mod clients;
mod cluster;
mod commits;
mod controllers;
mod corruption;
mod failures;
mod housekeeping;
mod lifecycles;
mod moves;
mod outages;
mod power_cuts;
mod promise;
mod runs;
mod shares;
mod tiers;
mod transactions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{NodeId, Offset, Timestamp};
use strandline_log::LogConfig;
use strandline_log::fs::memory::choices;
use strandline_metadata::MetadataImage;
use strandline_metadata::plan::{self, CreateTopic, ElectionType, ReportedReplicaLogEnds};

use self::brokers::{Message, Node};
use self::clients::Producer;
use self::commits::Committer;
use self::controllers::Controllers;
use crate::failures::Crash;

const NOW: Timestamp = 1_700_000_000_000;
const TOPIC: &str = "flights";
const NODES: [NodeId; 4] = [0, 1, 2, 3];
/// The initial replicas of the partition.
const REPLICAS: [NodeId; 3] = [0, 1, 2];
const CONTROLLER: NodeId = -1;
const STEPS: usize = 5_000;
/// The number of steps between changes to the network conditions and the set of slow brokers.
const STEPS_PER_PHASE: usize = 100;
/// How much a broker's clock advances between its turns.
const TURN: Duration = Duration::from_millis(60);
/// The number of fault-free steps within which the cluster must have recovered.
const HEALING: usize = 3_000;
const MIN_IN_SYNC: i32 = 2;

struct World {
    choose: Box<dyn FnMut(usize) -> usize>,
    controllers: Controllers,
    nodes: BTreeMap<NodeId, Node>,
    producers: Vec<Producer>,
    committer: Committer,
    cut_links: BTreeSet<(NodeId, NodeId)>,
    messages: VecDeque<Message>,
    acknowledged: BTreeMap<Offset, String>,
    /// The values of all records that have been below some high watermark, indexed by offset.
    readable: Vec<String>,
    /// The offset up to which some leader has deleted records.
    deleted_to: Offset,
    leaders_by_epoch: BTreeMap<i32, NodeId>,
    /// The log settings of the topic.
    log: LogConfig,
    /// Whether replicas that leave the ISR stay eligible.
    keeps_eligible: bool,
    /// Brokers that lost power but may still count as in sync or eligible, with their broker epochs at that time.
    power_loss_epochs: BTreeMap<NodeId, i64>,
    /// Brokers whose corrupted log has not been set aside yet.
    corrupted: BTreeSet<NodeId>,
    /// The injected bug, if any.
    injected_bug: InjectedBug,
    stats: RunStats,
    event_log: Vec<String>,
}

/// A deliberately injected bug, which the checks must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InjectedBug {
    None,
    /// A broker reports a clean shutdown after an unclean one, and so stays eligible.
    HidesItsFall,
    /// Leaders acknowledge records that no follower has, although the controller relies on `min.insync.replicas`.
    AcknowledgesAlone,
    /// A follower whose log ends before the leader's log start resumes at the leader's log end.
    BeginsAtTheEnd,
    /// Brokers write checkpoints for records that they have not synced.
    TrustsWhatIsNotSynced,
    /// Controllers treat new replicas as in sync before they have caught up.
    MovesTooSoon,
    /// Coordinators are loaded only up to the high watermark.
    LoadsWhatIsShown,
    /// A restarted broker knows only the last batch of each producer.
    ForgetsBatchesInFlight,
    /// If no replica is known to have all records, the previous leader is re-elected, even with an empty disk.
    ElectsTheLastLeader,
    /// A follower rejects a batch that starts before its log end offset, even though its log is empty.
    RefusesAnEarlierBatch,
    /// A follower fetches again before it has stored the previous response.
    FetchesBeforeStoring,
    /// A leader advances the high watermark before it has stored the records.
    CommitsBeforeStoring,
}

/// Statistics about a run, which show that the risky events actually occurred.
#[derive(Debug, Clone, Copy, Default)]
struct RunStats {
    acknowledged: usize,
    committed: usize,
    lost_power: usize,
    lost_disks: usize,
    ended_all: usize,
    stopped: usize,
    deleted: usize,
    /// How often a replica moved off a broker. `cancelled` counts cancelled reassignments.
    moved: usize,
    cancelled: usize,
    /// How often an eligible replica outside the ISR was elected. `longest_led` counts elections of the replica with
    /// the longest log, when no replica was eligible.
    eligible_led: usize,
    longest_led: usize,
    repaired: usize,
    corrupted_two: usize,
    interrupted_repairs: usize,
    rounds: usize,
    /// How often a broker without `write.caching` lost power, and how often that interrupted its recovery.
    power_cuts: usize,
    interrupted_recoveries: usize,
}

impl std::ops::AddAssign for RunStats {
    fn add_assign(&mut self, more: RunStats) {
        self.acknowledged += more.acknowledged;
        self.committed += more.committed;
        self.lost_power += more.lost_power;
        self.lost_disks += more.lost_disks;
        self.ended_all += more.ended_all;
        self.stopped += more.stopped;
        self.deleted += more.deleted;
        self.moved += more.moved;
        self.cancelled += more.cancelled;
        self.eligible_led += more.eligible_led;
        self.longest_led += more.longest_led;
        self.repaired += more.repaired;
        self.corrupted_two += more.corrupted_two;
        self.interrupted_repairs += more.interrupted_repairs;
        self.rounds += more.rounds;
        self.power_cuts += more.power_cuts;
        self.interrupted_recoveries += more.interrupted_recoveries;
    }
}

impl World {
    fn new(seed: u64, injected_bug: InjectedBug) -> World {
        let mut choose = choices(seed);
        let keeps_eligible = choose(2) == 1;
        let log = World::log_config(&mut choose);
        let mut world = World {
            choose: Box::new(choose),
            controllers: Controllers::default(),
            nodes: NODES.iter().map(|id| (*id, Node::new())).collect(),
            producers: [-1, 0, 1].map(Producer::new).into_iter().collect(),
            committer: Committer::default(),
            cut_links: BTreeSet::new(),
            messages: VecDeque::new(),
            acknowledged: BTreeMap::new(),
            readable: Vec::new(),
            deleted_to: 0,
            leaders_by_epoch: BTreeMap::new(),
            log,
            keeps_eligible,
            power_loss_epochs: BTreeMap::new(),
            corrupted: BTreeSet::new(),
            injected_bug,
            stats: RunStats::default(),
            event_log: Vec::new(),
        };

        if keeps_eligible {
            let min_in_sync = strandline_metadata::MetadataRecord::Config(strandline_metadata::records::ConfigRecord {
                resource_type: strandline_metadata::ResourceType::Broker as i8,
                resource_name: "".into(),
                name: "min.insync.replicas".into(),
                value: Some(MIN_IN_SYNC.to_string().into()),
            });
            world.commit([plan::bootstrap(), vec![min_in_sync]].concat());
        }
        for id in NODES {
            world.start(id);
        }

        while !NODES.iter().all(|id| world.controllers.image.broker(*id).is_some_and(|broker| broker.is_active())) {
            for id in NODES {
                world.heartbeat(id);
                world.agree();
                world.receive_metadata(id);
            }
        }

        let assignments = BTreeMap::from([(0, REPLICAS.to_vec())]);
        let new_topic = CreateTopic {
            name: TOPIC.into(),
            partitions: -1,
            replication_factor: -1,
            assignments,
            ..Default::default()
        };

        let none: [(&str, &str); 0] = [];
        let values = Arc::new(strandline_config::ConfigValues::broker(none).unwrap().0);
        let records = plan::create_topic(&world.controllers.image, &new_topic, &values).unwrap();
        world.commit(records);
        world
    }

    fn trace(&mut self, what: impl FnOnce() -> String) {
        if self.event_log.capacity() > 0 {
            self.event_log.push(what());
        }
    }

    fn one_of(&mut self, count: usize) -> usize {
        (self.choose)(count)
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.one_of(100) < percent
    }

    fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        !self.cut_links.contains(&(from, to))
    }

    /// Starts a new phase: picks the slow brokers, and sometimes repairs the links. Returns whether the phase is calm,
    /// meaning that no new faults are injected.
    fn turn(&mut self) -> bool {
        let calm = self.chance(50);
        if calm && self.chance(70) {
            self.cut_links.clear();
        }

        for id in NODES {
            let slow = !calm && self.chance(15);
            self.nodes.get_mut(&id).unwrap().is_disk_slow = slow;
        }
        let slow: Vec<_> = NODES.into_iter().filter(|id| self.nodes[id].is_disk_slow).collect();
        self.trace(|| format!("calm {calm}, slow {slow:?}"));
        calm
    }

    /// Runs one step: a random event, followed by the per-step checks.
    fn run_step(&mut self, calm: bool) {
        self.clear_recovered_brokers();
        let calm = calm || !self.keeps_eligible && !self.power_loss_epochs.is_empty();

        let id = NODES[self.one_of(NODES.len())];
        self.nodes[&id].clock.advance(TURN);
        self.controllers.now += TURN / 4;

        // Calm steps exclude the faults at the end of this range.
        let dice = if calm { self.one_of(975) } else { self.one_of(1_016) };
        match dice {
            0..=169 => self.produce(),
            170..=189 => self.commit_offset(),
            190..=199 => self.echo(),
            200..=909 if self.is_slow(id) => {}
            200..=439 => self.fetch(id),
            440..=779 => self.deliver(),
            780..=879 => self.receive_metadata(id),
            880..=909 => self.heartbeat(id),
            910..=919 => self.agree(),
            920..=929 => self.fence(id),
            930..=949 if !self.is_up(id) => self.start(id),
            950..=954 => self.take_over(),
            955..=956 => self.snapshot(),
            957..=959 => self.prefer_leader(),
            960..=961 => self.ask_to_stop(id),
            962..=969 => self.run_maintenance(id),
            970..=974 | 989..=991 | 1_013 if !self.corrupted.is_empty() => {}
            970..=971 => self.delete_records(),
            972..=974 => self.reassign(),
            975..=982 => self.jump_clock(id),
            983..=988 => {
                let power = self.chance(30) && self.may_fall(id, Crash::PowerLoss);
                if power || self.may_fall(id, Crash::Process) {
                    self.kill(id, if power { Crash::PowerLoss } else { Crash::Process });
                }
            }
            989..=991 => self.fill_disk(id),
            992..=994 => self.crash_controller(),
            995..=1_001 => {
                let other = [CONTROLLER, 0, 1, 2, 3][self.one_of(NODES.len() + 1)];
                if other != id {
                    self.trace(|| format!("{id} and {other} are cut off"));
                    self.cut_links.insert((id, other));
                    if self.chance(70) {
                        self.cut_links.insert((other, id));
                    }
                }
            }
            1_002..=1_009 => self.cut_links.clear(),
            1_010..=1_011 => self.lose_messages(),
            1_012 if self.may_fall(id, Crash::PowerLoss) => self.lose_disk(id),
            1_013 => self.end_all(),
            _ => {}
        }

        self.store(id);
        self.ask_controller(id);
        self.complete_reassignment();
        self.settle();
        self.settle_commits();
        self.stop_on_failures();
        self.check();
    }

    /// Elects the preferred leader if it is in sync.
    fn prefer_leader(&mut self) {
        let preferred = |image: &MetadataImage| {
            plan::elect_leader(image, TOPIC, 0, ElectionType::Preferred, &ReportedReplicaLogEnds::default())
        };
        self.decide(None, |image| preferred(image).map_err(|refusal| refusal.code));
    }

    /// Fences a broker that cannot reach the controller.
    fn fence(&mut self, id: NodeId) {
        if (!self.is_up(id) || !self.reaches(id, CONTROLLER))
            && self.decide(None, |image| Ok(plan::fence_broker(image, id)))
        {
            self.trace(|| format!("{id} is fenced"));
        }
    }

    /// Stops all faults, and runs the cluster until it has fully recovered. Panics if it does not.
    fn heal(&mut self) {
        self.cut_links.clear();
        self.nodes.values_mut().for_each(|node| node.is_disk_slow = false);
        for step in 0..HEALING {
            self.take_over();
            for id in NODES {
                if !self.is_up(id) {
                    self.start(id);
                }
                self.receive_metadata(id);
                self.heartbeat(id);
                self.agree();
                self.store(id);
                self.fetch(id);
                self.ask_controller(id);
            }

            for _ in 0..self.messages.len().min(20) {
                self.deliver();
            }
            if step % 50 == 0 {
                self.pass();
            }

            self.complete_reassignment();
            self.settle();
            self.settle_commits();
            self.stop_on_failures();
            self.check();
            if self.is_well() {
                return;
            }
        }

        let partition = self.controllers.image.partition(TOPIC, 0).cloned();
        let ends: Vec<_> = NODES
            .iter()
            .map(|id| self.partition(*id).map(|replica| (replica.log_end_offset(), replica.high_watermark())))
            .collect();
        panic!("it does not heal: {partition:?}, ends and high watermarks {ends:?}");
    }
}

/// Reads an integer from an environment variable.
fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}
