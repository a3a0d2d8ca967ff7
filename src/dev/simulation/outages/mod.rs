//! Three complete brokers with default settings, on a network whose outages outlast each of their timeouts.
//!
//! The other simulations call state machines directly, and imitate the code that connects them. Here everything is real
//! except the disks, the network ([`wires`]) and time, which advances only while all tasks are idle. This simulation
//! therefore finds bugs in fetch sessions, wake-ups, and the ordering of a connection's requests.
//!
//! | check | meaning |
//! |---|---|
//! | current metadata | within 5 s after an outage, each broker has all metadata committed by then, and reports its metadata as fresh |
//! | recovery | within a minute after an outage, each ISR is full without any new traffic. Each partition then accepts a write |
//! | monotonic reads | no response has a lower end offset than the previous response on its connection ([`clients`]) |
//! | one acting leader | a replaced leader rejects writes and redirects its clients, but leaders keep serving without a controller ([`replaced_leaders`]) |
//! | exactly once | without an election for a failed node, producers without idempotence neither lose, duplicate nor reorder records ([`exactly_once`]) |
//! | no lost acknowledgements | a record that was acknowledged with any `acks` survives the isolation of its leader ([`exactly_once`]) |
//! | one leader per epoch | no two Metadata responses name different leaders for one leader epoch ([`clients`]) |
//! | silent nodes | a silent broker is fenced within 2.5 s, but a shorter pause fences nobody ([`silent_nodes`]) |
//! | client refresh | only a fencing for silence closes connections: those of librdkafka, eight times, without duplicating a record ([`client_refresh`]) |
//! | slow nodes | a slow broker stops delaying writes within seconds, without breaking the minimum ISR or flapping ([`slow_nodes`]) |
//! | overload | voters on an overloaded host elect a controller that can commit changes ([`overload`]) |
//! | no extra network requirements | DNS faults, firewalls and changed addresses only delay a node ([`pod_networks`]) |
//!
//! Brokers open their logs on other threads and draw their own random numbers, so a seed reproduces the faults but not
//! every event. `STRANDLINE_OUTAGES` is the number of seeds.

mod addressing;
mod client_refresh;
mod clients;
mod exactly_once;
mod overload;
mod pauses;
mod pod_networks;
mod replaced_leaders;
mod silent_nodes;
mod slow_nodes;
mod wires;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use strandline_cluster::{BrokerSettings, RunningBroker};
use strandline_common::ids::NodeId;
use strandline_log::fs::memory::MemoryFs;
use strandline_metadata::image::PartitionImage;
use strandline_protocol::ErrorCode;

use self::clients::Client;
use self::wires::{Link, Wires, client_port, controller_port, pass};
use crate::{MIN_IN_SYNC, REPLICAS, TOPIC};

const PARTITIONS: i32 = 6;
/// Outage lengths, in milliseconds. For comparison, a broker session expires after 2 s and a request after 30 s. A
/// follower may lag for 30 s, which its leader checks every 15 s.
const OUTAGES: [usize; 6] = [1_000, 12_000, 33_000, 50_000, 50_000, 80_000];
/// How long a cluster may take to heal, in seconds.
const HEALING: usize = 60;
/// How long a broker may take to get the current metadata, in milliseconds.
const CATCHING_UP: usize = 5_000;
/// How long a leader may take to retry a failed ISR request, in milliseconds.
const NEXT_CHECK: usize = 16_000;

/// The names and values of a node's extra settings.
type NodeConfig = &'static [(&'static str, &'static str)];

/// Lets a leader acknowledge `acks=1` writes that its followers lack.
const WRITE_CACHING: NodeConfig = &[("log.write.caching", "true")];

fn simulate(scenario: impl Future<Output = Cluster>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async { join_all(scenario.await.brokers.into_iter().map(RunningBroker::kill)).await });
}

/// Returns the settings that a Kafka node would have. The nodes in `REPLICAS` are brokers.
fn node_settings(wires: &Arc<Wires>, id: NodeId, voter_ids: &[NodeId]) -> BrokerSettings {
    let mut roles = Vec::new();
    let mut listeners = Vec::new();
    if REPLICAS.contains(&id) {
        roles.push("broker");
        listeners.push(format!("PLAINTEXT://node-{id}:{}", client_port(id)));
    }
    if voter_ids.contains(&id) {
        roles.push("controller");
        listeners.push(format!("CONTROLLER://node-{id}:{}", controller_port(id)));
    }
    let voters: Vec<_> = voter_ids.iter().map(|id| format!("{id}@node-{id}:{}", controller_port(*id))).collect();

    let settings = BrokerSettings::new().in_cluster("outages").with_transport(wires.transport_for(id));
    let settings = settings.with_clock(wires.paused.clock_for(id));
    let mut settings = settings.with_file_system(Arc::new(MemoryFs::new()));
    settings.set("process.roles", &roles.join(","));
    settings.set("listeners", &listeners.join(","));
    settings.set("controller.listener.names", "CONTROLLER");
    settings.set("controller.quorum.voters", &voters.join(","));
    settings.set("node.id", &id.to_string());
    settings.set("log.dirs", "/data");
    settings.set("min.insync.replicas", &MIN_IN_SYNC.to_string());
    settings
}

struct Cluster {
    wires: Arc<Wires>,
    brokers: Vec<RunningBroker>,
}

impl Cluster {
    async fn start(seed: u64, voter_ids: &[NodeId]) -> Cluster {
        Cluster::start_on(Wires::new(seed), voter_ids).await
    }

    async fn start_on(wires: Arc<Wires>, voter_ids: &[NodeId]) -> Cluster {
        Cluster::start_with(wires, voter_ids, |_| &[]).await
    }

    /// Starts the brokers, and a dedicated controller for each other voter. `config` returns a node's extra settings.
    async fn start_with(wires: Arc<Wires>, voter_ids: &[NodeId], config: impl Fn(NodeId) -> NodeConfig) -> Cluster {
        let ids: BTreeSet<NodeId> = REPLICAS.iter().chain(voter_ids).copied().collect();
        let start = |id| {
            let mut settings = node_settings(&wires, id, voter_ids);
            for (name, value) in config(id) {
                settings.set(name, value);
            }
            Box::pin(RunningBroker::start(settings))
        };
        let brokers = join_all(ids.into_iter().map(start)).await.into_iter().map(Result::unwrap).collect();
        Client::connect(&wires, 0).await.create_topic(PARTITIONS).await;
        Cluster { wires, brokers }
    }

    /// Returns the partitions in the metadata of each broker.
    fn views(&self) -> Vec<Vec<PartitionImage>> {
        let view = |running: &RunningBroker| {
            running.broker().controller().read(|image| image.topic(TOPIC).map(|topic| topic.partitions.to_vec()))
        };
        self.brokers.iter().map(|running| view(running).unwrap_or_default()).collect()
    }

    /// Returns the active controller and its term.
    fn active_controller(&self) -> (NodeId, i32) {
        let mut views = self.brokers.iter().map(|node| node.broker().controller().leader().borrow().clone());
        let active = views.find(|view| view.is_us).expect("there is no active controller");
        (active.leader.unwrap().id, active.epoch)
    }

    /// Returns a partition in the metadata of one node.
    fn partition_at(&self, node: NodeId, index: usize) -> PartitionImage {
        self.views()[node as usize][index].clone()
    }

    /// Waits until all brokers agree that each ISR is full. Returns the leader of each partition.
    async fn until_healed(&self, after: &str) -> Vec<NodeId> {
        for _ in 0..HEALING {
            pass(1_000).await;
            let views = self.views();
            let is_full = |partition: &PartitionImage| partition.isr.len() == REPLICAS.len();
            if !views[0].is_empty() && views[0].iter().all(is_full) && views.iter().all(|view| *view == views[0]) {
                return views[0].iter().map(|partition| partition.leader).collect();
            }
        }
        let isrs: Vec<_> = self.views()[0].iter().map(|partition| (partition.leader, partition.isr.clone())).collect();
        panic!("it does not heal after {after}: the leaders and ISRs are {isrs:?}");
    }

    /// Checks that every broker soon catches up to the newest metadata that any broker has now.
    async fn check_catches_up(&self, after: &str) {
        let applied = |running: &RunningBroker| running.broker().controller().last_applied();
        let newest = self.brokers.iter().map(applied).max().unwrap();
        pass(CATCHING_UP).await;
        for running in &self.brokers {
            let health = running.broker().health();
            assert!(applied(running) >= newest && health.metadata_age_ms < 1_000, "outdated after {after}: {health:?}");
        }
    }

    /// Writes a record to each partition, and checks that it is acknowledged.
    async fn write(&self, leaders: &[NodeId], acks: i16) {
        for (partition, leader) in (0..).zip(leaders) {
            let code = Client::connect(&self.wires, *leader).await.produce(partition, acks).await;
            assert_eq!(code, ErrorCode::NONE, "partition {partition} takes no write");
        }
    }

    /// Reads a partition's end offset while records are being written to it. Returns how often the offset increased.
    async fn read_while_written(&self, leaders: &[NodeId]) -> usize {
        let mut reader = Client::connect(&self.wires, leaders[0]).await;
        let mut writer = Client::connect(&self.wires, leaders[0]).await;
        let writing = async {
            for _ in 0..10 {
                pass(self.wires.one_of(300)).await;
                writer.produce(0, -1).await;
            }
        };
        tokio::join!(reader.watch_end_offset(0, 10), writing).0
    }

    /// Chooses the links to cut in an outage: all links, the links of one broker, or a random subset.
    fn links(&self) -> BTreeSet<Link> {
        let all = REPLICAS.into_iter().flat_map(|from| REPLICAS.map(|to| (from, to))).filter(|(from, to)| from != to);
        let kind = self.wires.one_of(4);
        let one = REPLICAS[self.wires.one_of(REPLICAS.len())];
        let is_cut = |(from, to): &Link| match kind {
            0 => *from == one || *to == one,
            1 => self.wires.one_of(2) == 0,
            _ => true,
        };
        all.filter(is_cut).collect()
    }
}

/// Runs one seed. Returns how often a reader saw the end offset grow.
async fn run(seed: u64) -> usize {
    let cluster = Cluster::start_with(Wires::new(seed), &REPLICAS, |_| WRITE_CACHING).await;
    let mut leaders = cluster.until_healed("the start").await;
    let mut grown = 0;
    for _ in 0..3 {
        grown += cluster.read_while_written(&leaders).await;
        let links = cluster.links();
        let length = OUTAGES[cluster.wires.one_of(OUTAGES.len())];
        let outage = format!("{links:?} were cut for {length} ms, with seed {seed}");

        cluster.wires.cut(links);
        cluster.write(&leaders, 1).await;
        pass(length).await;
        cluster.wires.cut(BTreeSet::new());

        cluster.check_catches_up(&outage).await;
        // An ISR request sent during the outage may still succeed.
        pass(NEXT_CHECK).await;
        leaders = cluster.until_healed(&outage).await;
        cluster.write(&leaders, -1).await;
    }
    join_all(cluster.brokers.into_iter().map(RunningBroker::kill)).await;
    grown
}

#[test]
fn cluster_recovers_from_outages_with_monotonic_reads() {
    for seed in strandline_common::soak::seed_range("STRANDLINE_OUTAGES", 4) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        assert!(runtime.block_on(run(seed)) >= 3, "no reader saw records arrive, so seed {seed} proves nothing");
    }
}
