//! Voters on an overloaded host elect a controller that can commit changes.

use std::collections::BTreeSet;

use strandline_common::soak::seed_range;

use super::wires::pass;
use super::{Cluster, NEXT_CHECK, simulate};
use crate::REPLICAS;

/// The longest time for which a task waits for a CPU, in milliseconds.
const MAX_SCHEDULING_DELAY: usize = 2_000;
/// How long an election may take under that load, in milliseconds.
const ELECTION_TIME: usize = 20_000;

#[test]
fn an_overloaded_quorum_elects_a_controller_after_an_outage() {
    for seed in seed_range("STRANDLINE_OUTAGES", 2) {
        simulate(async {
            let cluster = Cluster::start(seed, &REPLICAS).await;
            cluster.until_healed("the start").await;
            let (old, _) = cluster.active_controller();
            let others = REPLICAS.into_iter().filter(|node| *node != old);

            cluster.wires.paused.overload(MAX_SCHEDULING_DELAY, seed);
            cluster.wires.cut(others.flat_map(|node| [(node, old), (old, node)]).collect());
            pass(3_000).await;
            cluster.wires.cut(BTreeSet::new());
            pass(ELECTION_TIME).await;

            // Brokers' heartbeats are late too, so a controller can still resign as unreachable.
            let mut seconds_with_controller = 0;
            for _ in 0..60 {
                pass(1_000).await;
                let has_controller =
                    cluster.brokers.iter().any(|node| node.broker().controller().leader().borrow().is_us);
                seconds_with_controller += usize::from(has_controller);
            }
            assert!(seconds_with_controller >= 30, "{seconds_with_controller} s of 60 with seed {seed}");

            cluster.wires.paused.end_overload();
            pass(NEXT_CHECK).await;
            cluster.write(&cluster.until_healed("the overload").await, -1).await;
            cluster
        });
    }
}
