//! A slow broker stops delaying writes within seconds, without breaking the minimum ISR or flapping.

use std::collections::BTreeSet;
use std::time::Duration;

use strandline_common::clock::SystemClock;
use strandline_common::ids::NodeId;
use strandline_protocol::ErrorCode;

use super::clients::Client;
use super::wires::{Link, Wires, pass};
use super::{Cluster, NodeConfig, WRITE_CACHING, simulate};
use crate::{MIN_IN_SYNC, REPLICAS};

const FAST_WRITE: Duration = Duration::from_millis(100);

/// The outcome of a series of writes to one partition.
#[derive(Debug, Default)]
struct WriteHistory {
    /// For each write that failed or was slow, the time from the start of the series until its response.
    delayed_until: Vec<Duration>,
    isr_shrinks: usize,
    leader_changes: usize,
}

impl Cluster {
    /// Writes to a partition with acks=all for `seconds`, and checks that no partition loses its leader or minimum ISR.
    async fn keep_writing(&self, index: usize, seconds: u64) -> WriteHistory {
        let clock = SystemClock::shared();
        let began = clock.monotonic();
        let mut history = WriteHistory::default();
        let mut previous = self.partition_at(0, index);

        while clock.monotonic() - began < Duration::from_secs(seconds) {
            let mut producer = Client::connect(&self.wires, previous.leader).await;
            let sent_at = clock.monotonic();
            if producer.produce(index as i32, -1).await != ErrorCode::NONE || clock.monotonic() - sent_at > FAST_WRITE {
                history.delayed_until.push(clock.monotonic() - began);
            }
            pass(500).await;

            for partition in self.views().concat() {
                assert!(partition.leader >= 0 && partition.isr.len() >= MIN_IN_SYNC as usize, "{partition:?}");
            }
            let current = self.partition_at(0, index);
            history.isr_shrinks += usize::from(current.isr.len() < previous.isr.len());
            history.leader_changes += usize::from(current.leader != previous.leader);
            previous = current;
        }
        history
    }

    /// Returns what a broker reports about slow brokers.
    fn slowness_report(&self, node: NodeId) -> String {
        let problems = self.brokers[node as usize].broker().health().problems;
        problems.iter().filter(|problem| &*problem.cause == "broker-slow").map(|problem| &*problem.text).collect()
    }
}

/// Starts a cluster, and returns it with the leader of partition 0.
async fn start(voter_ids: &[NodeId], config: NodeConfig) -> (Cluster, NodeId) {
    let cluster = Cluster::start_with(Wires::new(0), voter_ids, |_| config).await;
    let leaders = cluster.until_healed("the start").await;
    cluster.write(&leaders, -1).await;
    (cluster, leaders[0])
}

fn next(node: NodeId) -> NodeId {
    (node + 1) % 3
}

fn links_to(node: NodeId) -> BTreeSet<Link> {
    REPLICAS.into_iter().map(|other| (other, node)).collect()
}

#[test]
fn a_slow_follower_leaves_the_isr_and_stays_out_longer_after_each_relapse() {
    simulate(async {
        let (cluster, leader) = start(&REPLICAS, &[]).await;
        let slow = next(leader);
        cluster.wires.slow_down(links_to(slow));

        let history = cluster.keep_writing(0, 6).await;
        assert_eq!(history.delayed_until.len(), 1, "{history:?}");
        assert_eq!(history.leader_changes, 0);
        assert!(history.delayed_until[0] < Duration::from_secs(2), "{history:?}");
        assert!(cluster.slowness_report(leader).starts_with(&format!("broker {slow} replicates too slowly")));

        // The follower catches up whenever the traffic pauses, so it rejoins after each probation.
        for probation_secs in [20, 40] {
            while !cluster.partition_at(leader, 0).isr.contains(&slow) {
                pass(100).await;
            }
            let history = cluster.keep_writing(0, 2).await;
            assert_eq!(history.isr_shrinks, 1, "{history:?}");

            pass((probation_secs - 2) * 1_000).await;
            assert!(!cluster.partition_at(leader, 0).isr.contains(&slow));
        }
        cluster
    });
}

#[test]
fn a_follower_on_probation_rejoins_when_the_isr_needs_it() {
    simulate(async {
        let (mut cluster, leader) = start(&[3], &[]).await;
        let slow = next(leader);
        cluster.wires.slow_down(links_to(slow));
        cluster.keep_writing(0, 2).await;
        cluster.wires.slow_down(BTreeSet::new());
        pass(3_000).await;
        assert!(!cluster.partition_at(leader, 0).isr.contains(&slow));

        cluster.brokers.remove(next(slow) as usize).kill().await;
        pass(2_000).await;
        assert_eq!(cluster.partition_at(0, 0).isr, [leader, slow]);
        cluster
    });
}

#[test]
fn explicit_settings_keep_a_slow_follower_in_the_isr() {
    let configs: [NodeConfig; 2] =
        [&[("replica.lag.time.max.ms", "60000")], &[("slow.broker.detection.enable", "false")]];
    for config in configs {
        simulate(async {
            let (cluster, leader) = start(&REPLICAS, config).await;
            cluster.wires.slow_down(links_to(next(leader)));
            let history = cluster.keep_writing(0, 10).await;
            assert_eq!(history.isr_shrinks, 0);
            assert!(history.delayed_until.len() > 1, "{history:?}");
            cluster
        });
    }
}

fn links_from(node: NodeId) -> BTreeSet<Link> {
    REPLICAS.into_iter().map(|other| (node, other)).collect()
}

#[test]
fn a_replication_backlog_moves_no_leader() {
    for acks in [1, -1] {
        simulate(async {
            let (cluster, leader) = start(&REPLICAS, WRITE_CACHING).await;
            cluster.wires.slow_down(links_from(leader));

            let mut producer = Client::connect(&cluster.wires, leader).await;
            for _ in 0..20 {
                assert_eq!(producer.produce(0, acks).await, ErrorCode::NONE);
                pass(500).await;
            }
            assert_eq!(cluster.partition_at(leader, 0).leader_epoch, 0);
            cluster
        });
    }
}

#[test]
fn a_leader_keeps_its_partitions_if_its_followers_lag_because_they_are_frozen() {
    simulate(async {
        let (cluster, leader) = start(&[3], &[("broker.session.timeout.ms", "9000")]).await;
        cluster.wires.paused.set(&[next(leader), next(next(leader))]);
        assert_ne!(Client::connect(&cluster.wires, leader).await.produce(0, -1).await, ErrorCode::NONE);
        assert_eq!(cluster.partition_at(3, 0).leader, leader);
        cluster.wires.paused.set(&[]);
        cluster
    });
}
