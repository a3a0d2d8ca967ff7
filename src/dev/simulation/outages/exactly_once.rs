//! Without an election for a failed node, every record is stored exactly once, even if its producer is not idempotent.
//! Such an election can duplicate a record, but never loses an acknowledged one.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use strandline_cluster::RunningBroker;
use strandline_common::clock::SystemClock;
use strandline_common::ids::NodeId;
use strandline_common::soak::seed_range;
use strandline_log::fs::memory::MemoryFs;
use strandline_protocol::ErrorCode;
use strandline_record::BatchOptions;

use super::clients::Client;
use super::wires::{Link, Wires, pass};
use super::{Cluster, NodeConfig, WRITE_CACHING, node_settings, simulate};
use crate::REPLICAS;

const ACKS: [i16; 2] = [1, -1];
/// How long a planned handover may delay a record.
const MAX_HANDOVER_STALL: Duration = Duration::from_secs(1);

/// What a producer has written to one partition.
struct Written {
    partition: i32,
    acks: i16,
    count: usize,
    longest_stall: Duration,
}

fn value(acks: i16, number: usize) -> Vec<u8> {
    format!("{acks} {number}").into_bytes()
}

/// Connects to the leader that a random broker names.
async fn connect_to_leader(wires: &Arc<Wires>, partition: i32) -> Option<Client> {
    let mut any_broker = Client::try_connect(wires, REPLICAS[wires.one_of(REPLICAS.len())]).await?;
    let leader = any_broker.leader(partition).await.filter(|leader| *leader >= 0)?;
    Client::try_connect(wires, leader).await
}

/// Writes numbered records until `is_done`, and repeats each one until it is acknowledged.
async fn write(wires: &Arc<Wires>, partition: i32, acks: i16, is_done: &Cell<bool>) -> Written {
    let clock = SystemClock::shared();
    let mut written = Written { partition, acks, count: 0, longest_stall: Duration::ZERO };
    let mut leader: Option<Client> = None;

    while !is_done.get() {
        let began = clock.monotonic();
        loop {
            if let Some(client) = &mut leader {
                client.send_record(partition, acks, BatchOptions::default(), &value(acks, written.count)).await;
                if client.produce_result().await == ErrorCode::NONE {
                    break;
                }
                pass(20).await;
            }
            leader = connect_to_leader(wires, partition).await;
        }
        written.count += 1;
        written.longest_stall = written.longest_stall.max(clock.monotonic() - began);
        pass(wires.one_of(4)).await;
    }
    written
}

impl Cluster {
    /// Runs `events` while producers write to `partitions`, and checks what is stored. Returns the longest stall.
    async fn check_exactly_once(&mut self, partitions: &[i32], events: impl AsyncFnOnce(&mut Cluster)) -> Duration {
        let wires = self.wires.clone();
        let is_done = Cell::new(false);
        let producers =
            partitions.iter().flat_map(|partition| ACKS.map(|acks| write(&wires, *partition, acks, &is_done)));
        let running = async {
            pass(100).await;
            events(self).await;
            pass(100).await;
            is_done.set(true);
        };
        let (all_written, ()) = tokio::join!(join_all(producers), running);

        pass(1_000).await;
        for Written { partition, acks, count, .. } in &all_written {
            let leader = self.views()[0][*partition as usize].leader;
            let mut stored = Client::connect(&wires, leader).await.values(*partition).await;
            stored.retain(|stored_value| stored_value.starts_with(format!("{acks} ").as_bytes()));

            let expected: Vec<_> = (0..*count).map(|number| value(*acks, number)).collect();
            let first_difference = stored.iter().zip(&expected).position(|(stored, expected)| stored != expected);
            assert_eq!(first_difference, None, "partition {partition} with acks={acks}");
            assert_eq!(stored.len(), *count, "partition {partition} with acks={acks}");
        }
        all_written.iter().map(|written| written.longest_stall).max().unwrap()
    }

    /// Waits until every broker knows that a partition has this leader and these replicas, all in sync.
    async fn until_placed(&self, index: usize, leader: Option<NodeId>, replicas: &[NodeId]) {
        for _ in 0..1_000 {
            let mut partitions = self.views().into_iter().map(|mut view| view.swap_remove(index));
            if partitions.all(|partition| {
                partition.replicas == replicas
                    && partition.isr.len() == replicas.len()
                    && leader.is_none_or(|leader| partition.leader == leader)
            }) {
                return;
            }
            pass(20).await;
        }
        panic!("partition {index} is not placed on {replicas:?}: {:?}", self.partition_at(0, index));
    }
}

async fn start(seed: u64, voter_ids: &[NodeId]) -> Cluster {
    let cluster = Cluster::start(seed, voter_ids).await;
    cluster.until_healed("the start").await;
    cluster
}

fn all_links() -> BTreeSet<Link> {
    let links = REPLICAS.into_iter().flat_map(|from| REPLICAS.map(|to| (from, to)));
    links.filter(|(from, to)| from != to).collect()
}

#[test]
fn graceful_restarts_store_every_record_once() {
    for seed in seed_range("STRANDLINE_OUTAGES", 2) {
        simulate(async {
            let wires = Wires::new(seed);
            let disks = REPLICAS.map(|_| Arc::new(MemoryFs::new()));
            let start_broker = async |id: NodeId| {
                let settings = node_settings(&wires, id, &REPLICAS).with_file_system(disks[id as usize].clone());
                Box::pin(RunningBroker::start(settings)).await.unwrap()
            };
            let mut cluster = Cluster { wires: wires.clone(), brokers: join_all(REPLICAS.map(start_broker)).await };
            Client::connect(&wires, 0).await.create_topic(1).await;
            cluster.until_healed("the start").await;

            let replicas = cluster.partition_at(0, 0).replicas;
            let restart_leaders = async |cluster: &mut Cluster| {
                for _ in 0..3 {
                    let id = cluster.partition_at(0, 0).leader;
                    cluster.brokers.remove(id as usize).stop().await.unwrap();
                    cluster.brokers.insert(id as usize, start_broker(id).await);
                    cluster.until_placed(0, None, &replicas).await;
                }
            };

            let stall = cluster.check_exactly_once(&[0], restart_leaders).await;
            assert!(stall < MAX_HANDOVER_STALL, "{stall:?} with seed {seed}");
            cluster
        });
    }
}

#[test]
fn preferred_elections_and_reassignments_store_every_record_once() {
    let voter_sets: [&[NodeId]; 2] = [&REPLICAS, &[3]];
    for seed in seed_range("STRANDLINE_OUTAGES", 2) {
        simulate(async {
            let mut cluster = start(seed, voter_sets[seed as usize % 2]).await;
            let move_leaders = async |cluster: &mut Cluster| {
                for admin_node in REPLICAS {
                    let mut admin = Client::connect(&cluster.wires, admin_node).await;
                    let old = cluster.partition_at(0, 0).leader;
                    let [second, third] = [(old + 1) % 3, (old + 2) % 3];

                    admin.reassign(0, &[second, third, old]).await;
                    cluster.until_placed(0, Some(old), &[second, third, old]).await;
                    assert_eq!(admin.elect_preferred_leaders().await, [ErrorCode::NONE]);
                    cluster.until_placed(0, Some(second), &[second, third, old]).await;

                    admin.reassign(0, &[third, old]).await;
                    cluster.until_placed(0, Some(third), &[third, old]).await;
                    // This reassignment completes only after its new replica has joined the ISR.
                    admin.reassign(0, &[second, old]).await;
                    cluster.until_placed(0, Some(second), &[second, old]).await;
                }
            };

            let stall = cluster.check_exactly_once(&[0], move_leaders).await;
            assert!(stall < MAX_HANDOVER_STALL, "{stall:?} with seed {seed}");
            cluster
        });
    }
}

#[test]
fn a_leader_that_cannot_be_drained_stays_and_resumes() {
    simulate(async {
        let lenient: NodeConfig = &[("slow.broker.detection.enable", "false"), ("log.write.caching", "true")];
        let cluster = Cluster::start_with(Wires::new(0), &[3], |_| lenient).await;
        let old = cluster.until_healed("the start").await[0];
        let preferred = (old + 1) % 3;
        let mut client = Client::connect(&cluster.wires, old).await;
        client.reassign(0, &[preferred, (old + 2) % 3, old]).await;

        cluster.wires.cut(BTreeSet::from([(old, preferred)]));
        assert_eq!(client.produce(0, 1).await, ErrorCode::NONE);
        assert_eq!(client.elect_preferred_leaders().await, [ErrorCode::REQUEST_TIMED_OUT]);
        assert_eq!(client.produce(0, 1).await, ErrorCode::NONE);

        cluster.wires.cut(BTreeSet::new());
        pass(10_000).await;
        assert_eq!(client.elect_preferred_leaders().await, [ErrorCode::NONE]);
        pass(1_000).await;
        assert_eq!(Client::connect(&cluster.wires, preferred).await.values(0).await.len(), 2);
        cluster
    });
}

#[test]
fn an_election_fails_if_its_candidate_leaves_the_isr_during_the_drain() {
    simulate(async {
        let cluster = Cluster::start_with(Wires::new(0), &[3], |_| WRITE_CACHING).await;
        let old = cluster.until_healed("the start").await[0];
        let preferred = (old + 1) % 3;
        let mut client = Client::connect(&cluster.wires, old).await;
        client.reassign(0, &[preferred, (old + 2) % 3, old]).await;

        cluster.wires.cut(BTreeSet::from([(old, preferred)]));
        assert_eq!(client.produce(0, 1).await, ErrorCode::NONE);
        assert_eq!(client.elect_preferred_leaders().await, [ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE]);
        cluster
    });
}

#[test]
fn an_outage_that_changes_no_leader_only_delays_records() {
    for seed in seed_range("STRANDLINE_OUTAGES", 2) {
        simulate(async {
            let mut cluster = start(seed, &REPLICAS).await;
            let interrupt = async |cluster: &mut Cluster| {
                cluster.wires.paused.pause_for(&REPLICAS, 3_000).await;
                pass(2_000).await;
                cluster.wires.cut(all_links());
                pass(3_000).await;
                cluster.wires.cut(BTreeSet::new());
                pass(4_000).await;
            };

            cluster.check_exactly_once(&[0], interrupt).await;
            assert_eq!(cluster.partition_at(0, 0).leader_epoch, 0, "seed {seed} changed a leader");
            cluster
        });
    }
}

#[test]
fn batches_that_queue_up_during_an_outage_keep_their_order() {
    simulate(async {
        let cluster = start(0, &REPLICAS).await;
        let leader = cluster.partition_at(0, 0).leader;
        let mut producer = Client::connect(&cluster.wires, leader).await;

        cluster.wires.cut(all_links());
        for number in 0..60 {
            producer.send_record(0, -1, BatchOptions::default(), &value(-1, number)).await;
            pass(100).await;
            if number == 28 {
                cluster.wires.cut(BTreeSet::new());
            }
        }
        for number in 0..60 {
            assert_eq!(producer.produce_result().await, ErrorCode::NONE, "batch {number}");
        }

        let expected: Vec<_> = (0..60).map(|number| value(-1, number)).collect();
        assert_eq!(producer.values(0).await, expected);
        cluster
    });
}

#[test]
fn records_acknowledged_with_any_acks_survive_the_isolation_of_their_leader() {
    for seed in seed_range("STRANDLINE_OUTAGES", 2) {
        simulate(async {
            let cluster = start(seed, &REPLICAS).await;
            let old = cluster.partition_at(0, 0).leader;
            let is_done = Cell::new(false);
            let isolate = async {
                pass(100).await;
                cluster.wires.cut(all_links().into_iter().filter(|(from, to)| *from == old || *to == old).collect());
                pass(4_000).await;
                cluster.wires.cut(BTreeSet::new());
                pass(1_000).await;
                is_done.set(true);
            };
            let producers = ACKS.map(|acks| write(&cluster.wires, 0, acks, &is_done));
            let (all_written, ()) = tokio::join!(join_all(producers), isolate);

            let leader = cluster.until_healed("the isolation").await[0];
            assert!(cluster.partition_at(0, 0).leader_epoch > 0, "seed {seed} replaced no leader");
            let stored = BTreeSet::from_iter(Client::connect(&cluster.wires, leader).await.values(0).await);
            for Written { acks, count, .. } in all_written {
                let lost = (0..count).find(|number| !stored.contains(&value(acks, *number)));
                assert_eq!(lost, None, "with acks={acks} and seed {seed}");
            }
            cluster
        });
    }
}

#[test]
fn acks_one_waits_for_the_in_sync_replicas_however_few_they_are() {
    simulate(async {
        let cluster = Cluster::start_with(Wires::new(0), &[3], |_| &[("min.insync.replicas", "3")]).await;
        let leader = cluster.until_healed("the start").await[0];
        let mut producer = Client::connect(&cluster.wires, leader).await;

        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        for (paused_count, isr_size) in [(1, 2), (2, 1)] {
            cluster.wires.paused.set(&followers[..paused_count]);
            assert_eq!(producer.produce(0, 1).await, ErrorCode::NONE);
            assert_eq!(cluster.partition_at(leader, 0).isr.len(), isr_size, "the write did not wait for a follower");

            assert_eq!(producer.produce(0, 1).await, ErrorCode::NONE);
            assert_eq!(producer.produce(0, -1).await, ErrorCode::NOT_ENOUGH_REPLICAS);
        }
        cluster.wires.paused.set(&[]);
        cluster
    });
}

#[test]
fn a_stopping_broker_keeps_the_connection_open_after_its_last_response() {
    simulate(async {
        let mut cluster = start(0, &REPLICAS).await;
        let leader = cluster.partition_at(0, 0).leader;
        let mut producer = Client::connect(&cluster.wires, leader).await;
        assert_eq!(producer.produce(0, 1).await, ErrorCode::NONE);

        let check_connection = async {
            pass(300).await;
            assert!(!producer.is_closed());
        };
        let (stopped, ()) = tokio::join!(cluster.brokers.remove(leader as usize).stop_with_all(), check_connection);
        stopped.unwrap();
        pass(10).await;
        assert!(producer.is_closed());
        cluster
    });
}
