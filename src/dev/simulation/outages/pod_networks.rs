//! DNS faults, firewalls and changed addresses only delay a node, and never get a healthy broker fenced.

use std::collections::BTreeSet;

use strandline_common::ids::NodeId;
use strandline_common::soak::seed_range;

use super::addressing::DnsFault;
use super::wires::{Wires, client_port, controller_port, pass};
use super::{Cluster, simulate};
use crate::REPLICAS;

/// Dedicated controllers.
const CONTROLLERS: [NodeId; 3] = [3, 4, 5];
/// An address at which no node listens.
const VACANT: NodeId = 50;
/// Longer than a broker's session, in milliseconds.
const PAST_SESSION: usize = 12_000;

impl Cluster {
    async fn check_serves(&self, after: &str) {
        self.check_catches_up(after).await;
        self.write(&self.until_healed(after).await, -1).await;
    }

    /// Waits longer than a session timeout, and checks that no broker was fenced, which would have changed the
    /// partition metadata.
    async fn check_nobody_is_fenced(&self) {
        let before = self.views();
        pass(PAST_SESSION).await;
        assert_eq!(self.views(), before);
    }

    fn block_brokers_from(&self, controller: NodeId) {
        self.wires.addressing().firewall.extend(REPLICAS.map(|broker| (broker, controller_port(controller))));
    }
}

#[test]
fn brokers_follow_a_failover_without_accepting_connections_from_controllers() {
    simulate(async {
        let wires = Wires::new(0);
        for controller in CONTROLLERS {
            wires.addressing().firewall.extend(REPLICAS.map(|broker| (controller, client_port(broker))));
        }
        let cluster = Cluster::start_on(wires, &CONTROLLERS).await;
        cluster.until_healed("the start").await;

        let (old, _) = cluster.active_controller();
        cluster.wires.cut((0..6).flat_map(|other| [(old, other), (other, old)]).collect());
        pass(1_800).await;
        let (new, _) = cluster.active_controller();
        for node in &cluster.brokers[..REPLICAS.len()] {
            assert_eq!(node.broker().controller().leader().borrow().leader.as_ref().unwrap().id, new);
        }
        cluster.check_nobody_is_fenced().await;

        let configured = REPLICAS.map(client_port).into_iter().chain(CONTROLLERS.map(controller_port));
        assert_eq!(cluster.wires.bound_ports(), BTreeSet::from_iter(configured));
        cluster
    });
}

#[test]
fn nodes_reconnect_after_an_address_change_leaves_their_connections_half_open() {
    simulate(async {
        let cluster = Cluster::start(0, &[3]).await;
        cluster.until_healed("the start").await;
        for node in [3, 1] {
            cluster.wires.addressing().move_node(node);
            tokio::join!(cluster.check_catches_up("a move"), cluster.check_nobody_is_fenced());
        }
        cluster
    });
}

#[test]
fn cluster_forms_when_dns_lookups_outlast_connect_timeouts() {
    for voters in [&REPLICAS[..], &[3]] {
        simulate(async {
            let wires = Wires::new(0);
            wires.addressing().dns_faults.extend((0..4).map(|node| (node, DnsFault::Slow(6_000))));
            let cluster = Cluster::start_on(wires, voters).await;
            cluster.check_serves("slow lookups").await;
            cluster
        });
    }
}

#[test]
fn failed_lookups_back_off_and_known_addresses_stay_in_use() {
    simulate(async {
        let wires = Wires::new(0);
        let failures = REPLICAS.map(|node| (node, DnsFault::Failing));
        wires.addressing().dns_faults.extend(failures);
        let repair = async {
            pass(20_000).await;
            let lookups = wires.addressing().lookups[&0];
            assert!((10..=30).contains(&lookups), "two nodes made {lookups} lookups in 20 s");
            wires.addressing().dns_faults.clear();
        };
        let (cluster, ()) = tokio::join!(Cluster::start_on(wires.clone(), &REPLICAS), repair);
        cluster.check_serves("failed lookups").await;

        wires.addressing().dns_faults.extend(failures);
        wires.cut(BTreeSet::from([(0, 1), (1, 2), (2, 0)]));
        pass(5_000).await;
        wires.cut(BTreeSet::new());
        cluster.check_catches_up("an outage without DNS").await;
        cluster
    });
}

#[test]
fn cluster_recovers_from_stale_dns_records() {
    for seed in seed_range("STRANDLINE_OUTAGES", 2) {
        simulate(async {
            let wires = Wires::new(seed);
            let voters = if seed % 2 == 0 { REPLICAS } else { CONTROLLERS };
            for (nodes, shift) in [(REPLICAS, 1 + wires.one_of(2)), (CONTROLLERS, 1 + wires.one_of(2))] {
                let faults = (0..3).map(|index| (nodes[index], DnsFault::Stale(nodes[(index + shift) % 3])));
                wires.addressing().dns_faults.extend(faults);
            }
            let repair = async {
                pass(5_000).await;
                wires.addressing().dns_faults.retain(|node, _| !voters.contains(node));
            };
            let (cluster, ()) = tokio::join!(Cluster::start_on(wires.clone(), &voters), repair);

            // With dedicated controllers, each follower is still connecting to the wrong broker.
            pass(3_000).await;
            wires.addressing().dns_faults.clear();
            cluster.check_serves("stale names").await;
            cluster
        });
    }
}

#[test]
fn a_closed_port_behind_a_stale_name_does_not_fence_a_broker() {
    simulate(async {
        let mut cluster = Cluster::start(0, &CONTROLLERS).await;
        cluster.until_healed("the start").await;

        cluster.wires.addressing().dns_faults.insert(1, DnsFault::Stale(VACANT));
        let (old, _) = cluster.active_controller();
        cluster.brokers.remove(old as usize).kill().await;
        cluster.check_nobody_is_fenced().await;
        cluster
    });
}

#[test]
fn a_controller_that_no_broker_can_reach_resigns() {
    for seed in seed_range("STRANDLINE_OUTAGES", 2) {
        simulate(async {
            let cluster = Cluster::start(seed, if seed % 2 == 0 { &REPLICAS } else { &CONTROLLERS }).await;
            let leaders = cluster.until_healed("the start").await;
            pass(cluster.wires.one_of(2_000)).await;

            let (old, _) = cluster.active_controller();
            cluster.block_brokers_from(old);
            cluster.check_nobody_is_fenced().await;
            let successor = cluster.active_controller();
            assert_ne!(successor.0, old);

            cluster.check_nobody_is_fenced().await;
            assert_eq!(cluster.active_controller(), successor);
            cluster.write(&leaders, -1).await;
            cluster
        });
    }
}

#[test]
fn all_brokers_unreachable_are_fenced_without_controller_election() {
    simulate(async {
        let cluster = Cluster::start(0, &CONTROLLERS).await;
        cluster.until_healed("the start").await;

        let active = cluster.active_controller();
        for controller in CONTROLLERS {
            cluster.block_brokers_from(controller);
        }
        pass(PAST_SESSION).await;
        assert_eq!(cluster.brokers[3].broker().controller().read(|image| image.live_brokers().count()), 0);

        cluster.wires.addressing().firewall.clear();
        cluster.check_serves("the brokers returned").await;
        assert_eq!(cluster.active_controller(), active);
        cluster
    });
}
