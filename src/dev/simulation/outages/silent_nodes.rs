//! A silent broker is fenced as soon as its own session ends, but a shorter pause fences nobody.

use std::time::Duration;

use strandline_common::clock::SystemClock;
use strandline_common::ids::NodeId;
use strandline_common::soak::seed_range;

use super::wires::{Wires, pass};
use super::{Cluster, NodeConfig, simulate};
use crate::REPLICAS;

/// The settings of a node with a 2 s session.
const SHORT_SESSION: NodeConfig = &[];
/// The timers of Apache Kafka and of earlier releases.
const LONG_SESSION: NodeConfig = &[("broker.session.timeout.ms", "9000"), ("broker.heartbeat.interval.ms", "2000")];

impl Cluster {
    /// Pauses a node, and returns the time until another broker has elected new leaders for all its partitions.
    async fn time_failover(&self, silent: NodeId) -> Duration {
        let clock = SystemClock::shared();
        let began = clock.monotonic();
        self.wires.paused.set(&[silent]);
        let witness = (silent as usize + 1) % 3;
        while self.views()[witness].iter().any(|partition| partition.isr.contains(&silent)) {
            pass(10).await;
        }
        self.wires.paused.set(&[]);
        clock.monotonic() - began
    }

    /// Pauses nodes, and checks that no broker is fenced, which would change the partition metadata.
    async fn check_pause_fences_nobody(&self, nodes: &[NodeId], millis: usize) {
        pass(self.wires.one_of(250)).await;
        let before = self.views();
        self.wires.paused.pause_for(nodes, millis).await;
        pass(4_000).await;
        assert_eq!(self.views(), before, "after {nodes:?} paused for {millis} ms");
    }
}

#[test]
fn a_silent_node_is_fenced_within_two_and_a_half_seconds() {
    for seed in seed_range("STRANDLINE_OUTAGES", 4) {
        simulate(async {
            let cluster = Cluster::start_with(Wires::new(seed), &REPLICAS, |_| SHORT_SESSION).await;
            for offset in [0, 1] {
                cluster.until_healed("a pause").await;
                pass(2_000 + cluster.wires.one_of(250)).await;
                let (controller, _) = cluster.active_controller();
                let elapsed = cluster.time_failover((controller + offset) % 3).await;
                assert!(elapsed <= Duration::from_millis(2_500), "{elapsed:?} with seed {seed}");
            }
            cluster
        });
    }
}

#[test]
fn a_brief_pause_of_one_node_or_a_long_pause_of_all_nodes_fences_nobody() {
    for seed in seed_range("STRANDLINE_OUTAGES", 4) {
        simulate(async {
            let cluster = Cluster::start_with(Wires::new(seed), &REPLICAS, |_| SHORT_SESSION).await;
            let leaders = cluster.until_healed("the start").await;
            for node in REPLICAS {
                cluster.check_pause_fences_nobody(&[node], 1_500).await;
            }
            for millis in [1_900, 2_500, 3_600_000] {
                cluster.check_pause_fences_nobody(&REPLICAS, millis).await;
            }
            cluster.write(&leaders, -1).await;
            cluster
        });
    }
}

#[test]
fn a_new_controller_applies_the_session_that_each_broker_has_registered() {
    simulate(async {
        let config = |node| match node {
            0 => SHORT_SESSION,
            1 | 2 => LONG_SESSION,
            _ => &[],
        };
        let mut cluster = Cluster::start_with(Wires::new(0), &[3, 4, 5], config).await;
        cluster.until_healed("the start").await;
        cluster.check_pause_fences_nobody(&[1], 6_000).await;

        let (old, _) = cluster.active_controller();
        let controller = cluster.brokers.remove(old as usize);
        let (elapsed, ()) = tokio::join!(cluster.time_failover(0), controller.kill());
        assert!(elapsed < Duration::from_secs(4), "{elapsed:?}");
        assert_eq!(cluster.partition_at(1, 0).isr.len(), 2);
        cluster
    });
}
