//! A simulated cluster under random failures. It has one partition with replicas on some of four brokers, real logs on
//! in-memory disks, Kafka's election rules, and a network, clocks, disks and machines that fail at random.
//!
//! ```text
//!   controllers: one metadata log      --- each broker at its own pace ------------------->  broker: its image
//!   broker: fetch, heartbeat, ISR      --- a message, late or lost ----------------------->  leader, active controller
//!   clients: batches, some repeated    --- to any broker that considers itself leader ---->  broker
//!   a group: commits                   --- to any broker that considers itself leader ---->  broker: its coordinator
//! ```
//! Everything runs in one thread with one stream of random numbers, so a failing seed fails again in the same way.
//! Acknowledged records are remembered, and compared with the replicas' logs after each step and at the end:
//!
//! | always | |
//! |---|---|
//! | one leader per epoch | whatever brokers believe |
//! | agreement | replicas are equal below both their high watermarks, and offsets have no gap |
//! | sequences | each record of an idempotent producer is in every log once and in order, and the next one is accepted |
//! | monotonic high watermark | a leader's high watermark never decreases within its epoch |
//! | no acknowledged record is lost | what was acknowledged with acks=all is at its offset, on each broker that leads or may lead according to the image, unless it was deleted |
//! | commits | an acknowledged commit of the group, or a later one, is on the leader when it is asked |
//! | no visible record is lost | the same holds for records below a high watermark, because readers have seen them |
//! | recovery | when all failures are over, the replicas are on their assigned brokers, in sync and equal |
//!
//! Half of the seeds use eligible leader replicas (KIP-966): replicas that leave the ISR stay eligible. The other half
//! do not. [`promise`] describes what each guarantees, and so which failures may happen.
//!
//! These events happen meanwhile:
//!
//! | | |
//! |---|---|
//! | a log has many segments, or one | depending on the seed; it is synced, and old records are deleted ([`housekeeping`]) |
//! | replicas are reassigned | to other brokers, more or fewer, or back: see [`moves`] |
//! | a broker is killed | what it wrote is still there when it starts again |
//! | it loses power | what it had not synced is lost or torn ([`World::may_fall`] decides when this may happen) |
//! | it is stopped | with or without a controlled shutdown. Power may be lost during the stop, or after it, which loses nothing |
//! | it loses its disk | and starts with an empty one |
//! | all brokers end at once | stopped or killed, and one may lose power or its disk |
//! | its disk is full | from the middle of some write on. The broker stops, and has free space when it starts again |
//! | its disk corrupts a segment | in runs of their own: see [`corruption`]. No other run may report damage |
//! | it is slow | it performs a tenth of its work, and is removed from the ISR for it |
//! | its clock jumps | forward by seconds, or the wall clock by hours and back |
//! | links are cut | in one direction or both, including those to the controller. Messages are lost, late, and out of order |
//! | the controller crashes | its proposal is committed or lost, without a response. Another one takes over, from a snapshot and the log |
//!
//! Transactions, which need several partitions, are in a simulation of their own: [`transactions`]. So are share groups
//! ([`shares`]), remote segments in an object store ([`tiers`]), and long outages between whole brokers ([`outages`]).
//!
//! If a rule is broken on purpose ([`Wrong`]), some seed must fail.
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
mod moves;
mod outages;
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

const NOW: Timestamp = 1_700_000_000_000;
const TOPIC: &str = "flights";
const NODES: [NodeId; 4] = [0, 1, 2, 3];
/// The initial replicas of the partition.
const REPLICAS: [NodeId; 3] = [0, 1, 2];
const CONTROLLER: NodeId = -1;
const STEPS: usize = 5_000;
/// After how many steps the network and the slow brokers change.
const WEATHER: usize = 100;
/// How much a broker's clock advances between its turns.
const TURN: Duration = Duration::from_millis(60);
/// The number of steps without failures after which everything must have recovered.
const HEALING: usize = 3_000;
const MIN_IN_SYNC: i32 = 2;

struct World {
    choose: Box<dyn FnMut(usize) -> usize>,
    controllers: Controllers,
    nodes: BTreeMap<NodeId, Node>,
    producers: Vec<Producer>,
    committer: Committer,
    /// Links that are cut, as pairs of sender and receiver.
    cut: BTreeSet<(NodeId, NodeId)>,
    messages: VecDeque<Message>,
    acknowledged: BTreeMap<Offset, String>,
    /// The values that were below some high watermark, from the first record on.
    readable: Vec<String>,
    /// The offset up to which some leader has deleted records.
    deleted: Offset,
    led: BTreeMap<i32, NodeId>,
    /// The log settings of the topic.
    log: LogConfig,
    /// Whether replicas that leave the ISR stay eligible.
    keeps_eligible: bool,
    /// Brokers that lost power but may still count as in sync or eligible, with their broker epochs at that time.
    damaged: BTreeMap<NodeId, i64>,
    /// Brokers whose corrupted log has not been set aside yet.
    corrupted: BTreeSet<NodeId>,
    /// The rule that is broken on purpose.
    wrong: Wrong,
    seen: Seen,
    story: Vec<String>,
}

/// A rule that is broken on purpose. The checks must notice it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wrong {
    Nothing,
    /// A broker that fell reports a clean stop, and so stays eligible.
    HidesItsFall,
    /// Leaders acknowledge records that no follower has, although the controller relies on `min.insync.replicas`.
    AcknowledgesAlone,
    /// A follower whose log ends before its leader's begins continues at the end of the leader's log.
    BeginsAtTheEnd,
    /// Brokers write checkpoints for records that they have not synced.
    TrustsWhatIsNotSynced,
    /// Controllers treat new replicas as in sync before they have caught up.
    MovesTooSoon,
    /// Coordinators are loaded only up to the high watermark.
    LoadsWhatIsShown,
    /// A restarted broker knows only the last batch of each producer.
    ForgetsBatchesInFlight,
    /// If no replica is known to have all records, the last leader leads again, even with an empty disk.
    ElectsTheLastLeader,
    /// A follower refuses a batch that begins before its log's end, although its log is empty.
    RefusesAnEarlierBatch,
}

/// Counts of events that could have lost records.
#[derive(Debug, Clone, Copy, Default)]
struct Seen {
    acknowledged: usize,
    committed: usize,
    lost_power: usize,
    lost_disks: usize,
    ended_all: usize,
    stopped: usize,
    deleted: usize,
    /// How often the partition got other replicas, and how often a reassignment was cancelled.
    moved: usize,
    cancelled: usize,
    /// How often an eligible replica outside the ISR became the leader, and how often the longest log did because no
    /// replica was eligible.
    eligible_led: usize,
    longest_led: usize,
    repaired: usize,
    corrupted_two: usize,
    interrupted_repairs: usize,
}

impl std::ops::AddAssign for Seen {
    fn add_assign(&mut self, more: Seen) {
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
    }
}

impl World {
    fn new(seed: u64, wrong: Wrong) -> World {
        let mut choose = choices(seed);
        let keeps_eligible = choose(2) == 1;
        let log = World::log_config(&mut choose);
        let mut world = World {
            choose: Box::new(choose),
            controllers: Controllers::default(),
            nodes: NODES.iter().map(|id| (*id, Node::new())).collect(),
            producers: [-1, 0, 1].map(Producer::new).into_iter().collect(),
            committer: Committer::default(),
            cut: BTreeSet::new(),
            messages: VecDeque::new(),
            acknowledged: BTreeMap::new(),
            readable: Vec::new(),
            deleted: 0,
            led: BTreeMap::new(),
            log,
            keeps_eligible,
            damaged: BTreeMap::new(),
            corrupted: BTreeSet::new(),
            wrong,
            seen: Seen::default(),
            story: Vec::new(),
        };
        if keeps_eligible {
            world.commit(plan::bootstrap(MIN_IN_SYNC));
        }
        for id in NODES {
            world.start(id);
        }
        while !NODES.iter().all(|id| world.controllers.image.broker(*id).is_some_and(|broker| broker.is_active())) {
            for id in NODES {
                world.beat(id);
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
        if self.story.capacity() > 0 {
            self.story.push(what());
        }
    }

    fn one_of(&mut self, count: usize) -> usize {
        (self.choose)(count)
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.one_of(100) < percent
    }

    fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        !self.cut.contains(&(from, to))
    }

    /// Changes which brokers are slow, and sometimes repairs the links. Returns whether the next steps are calm.
    fn turn(&mut self) -> bool {
        let calm = self.chance(50);
        if calm && self.chance(70) {
            self.cut.clear();
        }
        for id in NODES {
            let slow = !calm && self.chance(15);
            self.nodes.get_mut(&id).unwrap().slow = slow;
        }
        let slow: Vec<_> = NODES.into_iter().filter(|id| self.nodes[id].slow).collect();
        self.trace(|| format!("calm {calm}, slow {slow:?}"));
        calm
    }

    /// Runs one event and all checks that follow each step.
    fn live(&mut self, calm: bool) {
        self.mend();
        let calm = calm || !self.keeps_eligible && !self.damaged.is_empty();
        let id = NODES[self.one_of(NODES.len())];
        self.nodes[&id].clock.advance(TURN);
        self.controllers.now += TURN / 4;
        // Calm steps use only the first of these events.
        let dice = if calm { self.one_of(975) } else { self.one_of(1_016) };
        match dice {
            0..=169 => self.produce(),
            170..=189 => self.commit_offset(),
            190..=199 => self.echo(),
            200..=909 if self.is_slow(id) => {}
            200..=439 => self.fetch(id),
            440..=779 => self.deliver(),
            780..=879 => self.receive_metadata(id),
            880..=909 => self.beat(id),
            910..=919 => self.agree(),
            920..=929 => self.fence(id),
            930..=949 if !self.is_up(id) => self.start(id),
            950..=954 => self.take_over(),
            955..=956 => self.snapshot(),
            957..=959 => self.prefer_leader(),
            960..=961 => self.ask_to_stop(id),
            962..=969 => self.keep_house(id),
            970..=974 | 989..=991 | 1_013 if !self.corrupted.is_empty() => {}
            970..=971 => self.delete_records(),
            972..=974 => self.reassign(),
            975..=982 => self.leap(id),
            983..=988 => {
                let power = self.chance(30) && self.may_fall(id, true);
                if power || self.may_fall(id, false) {
                    self.kill(id, power);
                }
            }
            989..=991 => self.fill(id),
            992..=994 => self.crash_controller(),
            995..=1_001 => {
                let other = [CONTROLLER, 0, 1, 2, 3][self.one_of(NODES.len() + 1)];
                if other != id {
                    self.trace(|| format!("{id} and {other} are cut off"));
                    self.cut.insert((id, other));
                    if self.chance(70) {
                        self.cut.insert((other, id));
                    }
                }
            }
            1_002..=1_009 => self.cut.clear(),
            1_010..=1_011 => self.lose_messages(),
            1_012 if self.may_fall(id, true) => self.lose_disk(id),
            1_013 => self.end_all(),
            _ => {}
        }
        self.ask_controller(id);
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

    /// Ends all failures: every broker runs, and all links work.
    fn heal(&mut self) {
        self.cut.clear();
        self.nodes.values_mut().for_each(|node| node.slow = false);
        for step in 0..HEALING {
            self.take_over();
            for id in NODES {
                if !self.is_up(id) {
                    self.start(id);
                }
                self.receive_metadata(id);
                self.beat(id);
                self.agree();
                self.fetch(id);
                self.ask_controller(id);
            }
            for _ in 0..self.messages.len().min(20) {
                self.deliver();
            }
            if step % 50 == 0 {
                self.pass();
            }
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

/// Returns the number in an environment variable.
fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}
