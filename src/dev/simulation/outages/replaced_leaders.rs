//! A leader that may have been replaced redirects its clients, while a leader that cannot have been replaced keeps
//! serving.

use std::collections::BTreeSet;

use strandline_common::ids::NodeId;
use strandline_protocol::ErrorCode;

use super::clients::Client;
use super::wires::{Link, Wires, controller_port, pass};
use super::{Cluster, NodeConfig, WRITE_CACHING, simulate};
use crate::REPLICAS;

const NOT_LEADER: ErrorCode = ErrorCode::NOT_LEADER_OR_FOLLOWER;

/// Short timers, and `write.caching`, with which only the lease keeps a replaced leader from acknowledging `acks=1`.
const LEASE_ONLY: NodeConfig =
    &[("broker.session.timeout.ms", "2000"), ("broker.heartbeat.interval.ms", "250"), ("log.write.caching", "true")];

fn links_of(node: NodeId) -> BTreeSet<Link> {
    REPLICAS.into_iter().filter(|other| *other != node).flat_map(|other| [(node, other), (other, node)]).collect()
}

/// Checks how a replaced leader sends its clients elsewhere. The partition must have exactly one committed record.
async fn check_refers_clients(cluster: &Cluster, old: NodeId, partition: i32) {
    for acks in [1, -1] {
        let mut producer = Client::connect(&cluster.wires, old).await;
        assert_eq!(producer.produce(partition, acks).await, NOT_LEADER);
        assert_eq!(producer.leader(partition).await, Some(old), "new connections stay open");
        pass(3_000).await;
        assert_eq!(producer.produce(partition, acks).await, NOT_LEADER);
        assert_eq!(producer.leader(partition).await, None);
    }

    let mut consumer = Client::connect(&cluster.wires, old).await;
    assert_eq!(consumer.leader(partition).await, Some(old), "it may be the last survivor");
    assert_eq!(consumer.fetch(partition, 0).await, ErrorCode::NONE);
    assert_eq!(consumer.fetch(partition, 1).await, ErrorCode::NONE);
    assert_eq!(consumer.leader(partition).await, Some(old));
    pass(3_000).await;
    assert_eq!(consumer.fetch(partition, 1).await, NOT_LEADER);
    assert_eq!(consumer.leader(partition).await, None);

    let mut consumer = Client::connect(&cluster.wires, old).await;
    assert_eq!(consumer.fetch(partition, 99).await, NOT_LEADER, "the new leader may have this offset");
}

#[test]
fn isolated_leader_redirects_clients_until_it_rejoins() {
    for seed in strandline_common::soak::seed_range("STRANDLINE_OUTAGES", 3) {
        simulate(async {
            let cluster = Cluster::start(seed, &REPLICAS).await;
            let leaders = cluster.until_healed("the start").await;
            cluster.write(&leaders, -1).await;
            let old = REPLICAS[seed as usize % REPLICAS.len()];
            let partition = leaders.iter().position(|leader| *leader == old).unwrap() as i32;

            cluster.wires.cut(links_of(old));
            let mut idempotent = Client::connect(&cluster.wires, old).await;
            let mut plain = Client::connect(&cluster.wires, old).await;
            let codes = tokio::join!(idempotent.produce_idempotently(partition, 0), plain.produce(partition, -1));
            assert_eq!(codes.0, NOT_LEADER, "the session ends before the request times out");
            assert_eq!(codes.1, ErrorCode::REQUEST_TIMED_OUT, "an earlier retry could duplicate the batch");
            check_refers_clients(&cluster, old, partition).await;

            cluster.wires.cut(BTreeSet::new());
            cluster.write(&cluster.until_healed("the isolation").await, -1).await;
            cluster
        });
    }
}

#[test]
fn a_leader_that_loses_only_the_controller_steps_down_after_its_followers_leave() {
    simulate(async {
        let cluster = Cluster::start(0, &[0]).await;
        let leaders = cluster.until_healed("the start").await;
        cluster.write(&leaders, -1).await;

        cluster.wires.cut(BTreeSet::from([(0, 1), (1, 0)]));
        pass(15_000).await;
        check_refers_clients(&cluster, 1, leaders.iter().position(|leader| *leader == 1).unwrap() as i32).await;
        cluster
    });
}

#[test]
fn leaders_with_followers_keep_serving_without_a_controller() {
    simulate(async {
        let cluster = Cluster::start_with(Wires::new(0), &[0], |_| WRITE_CACHING).await;
        let leaders = cluster.until_healed("the start").await;

        cluster.wires.cut(links_of(0));
        for _ in 0..3 {
            pass(15_000).await;
            for (partition, leader) in (0..).zip(&leaders).filter(|(_, leader)| **leader != 0) {
                let mut client = Client::connect(&cluster.wires, *leader).await;
                assert_eq!(client.produce(partition, 1).await, ErrorCode::NONE);
                assert_eq!(client.leader(partition).await, Some(*leader));
            }
        }
        cluster
    });
}

#[test]
fn a_leader_that_resumes_after_the_election_of_its_successor_acknowledges_nothing() {
    for seed in strandline_common::soak::seed_range("STRANDLINE_OUTAGES", 4) {
        simulate(async {
            let cluster = Cluster::start_with(Wires::new(seed), &REPLICAS, |_| LEASE_ONLY).await;
            for old in REPLICAS {
                let leaders = cluster.until_healed("a pause").await;
                cluster.write(&leaders, -1).await;
                let partition = leaders.iter().position(|leader| *leader == old).unwrap();
                let mut producer = Client::connect(&cluster.wires, old).await;
                pass(2_000 + cluster.wires.one_of(500)).await;

                cluster.wires.paused.set(&[old]);
                let resume_after_election = async {
                    while cluster.partition_at((old + 1) % 3, partition).leader == old {
                        pass(10).await;
                    }
                    cluster.wires.paused.set(&[]);
                };
                let (code, ()) = tokio::join!(producer.produce(partition as i32, 1), resume_after_election);
                assert_eq!(code, NOT_LEADER, "broker {old} with seed {seed}");
            }
            cluster
        });
    }
}

#[test]
fn a_replaced_leader_that_is_unfenced_before_it_learns_of_its_successor_acknowledges_nothing() {
    for seed in strandline_common::soak::seed_range("STRANDLINE_OUTAGES", 4) {
        simulate(async {
            let cluster = Cluster::start_with(Wires::new(seed), &REPLICAS, |_| LEASE_ONLY).await;
            let leaders = cluster.until_healed("the start").await;
            cluster.write(&leaders, -1).await;
            let (controller, _) = cluster.active_controller();
            let old = (controller + 1) % 3;
            let partition = leaders.iter().position(|leader| *leader == old).unwrap() as i32;

            // The controller's queued requests make the metadata look fresh, but its later ones do not arrive.
            cluster.wires.paused.set(&[old]);
            pass(500).await;
            cluster.wires.addressing().firewall.insert((controller, controller_port(old)));
            pass(2_500).await;
            cluster.wires.paused.set(&[]);

            let mut producer = Client::connect(&cluster.wires, old).await;
            for _ in 0..50 {
                assert_eq!(producer.produce(partition, 1).await, NOT_LEADER, "with seed {seed}");
                pass(20).await;
            }
            cluster
        });
    }
}

#[test]
fn idle_followers_with_a_long_fetch_wait_keep_their_leader_serving_without_a_controller() {
    simulate(async {
        let config = &[
            ("broker.session.timeout.ms", "2000"),
            ("broker.heartbeat.interval.ms", "250"),
            ("replica.fetch.wait.max.ms", "10000"),
        ];
        let cluster = Cluster::start_with(Wires::new(0), &[3], |_| config).await;
        let leaders = cluster.until_healed("the start").await;

        cluster.wires.paused.set(&[3]);
        for _ in 0..3 {
            pass(4_000).await;
            cluster.write(&leaders, -1).await;
        }
        cluster.wires.paused.set(&[]);
        cluster
    });
}
