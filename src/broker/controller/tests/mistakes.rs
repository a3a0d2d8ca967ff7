//! Randomized tests that apply operator mistakes to a three-node quorum.
//!
//! | mistake | |
//! |---|---|
//! | a node is reformatted | with any format option, possibly while it is partitioned |
//! | the voter list changes | in the settings of a node that still has its data |
//! | all nodes restart | in any order, with long pauses |
//! | the cluster is restored | its voters then have no addresses in the log |
//!
//! After each mistake the network heals, and any node that reports a duplicate cluster is reformatted as its error
//! message advises. There must then be exactly one leader, all three nodes must be voters with every acknowledged
//! change, and every stored host must be a name from the settings.

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use strandline_log::fs::FsyncMode;

use super::joining::TestCluster;
use super::*;

const IDS: [NodeId; 3] = [1, 2, 3];
const SERVERS: [&str; 3] = ["host-1:9093", "host-2:9093", "host-3:9093"];

struct Operator {
    cluster: TestCluster,
    random: StdRng,
    /// The number of times the cluster was restored. Each restore assigns a new cluster ID.
    restores: usize,
    acknowledged: Vec<String>,
    /// The number of times a node detected that it leads a duplicate cluster.
    superseded: usize,
}

impl Operator {
    async fn start(seed: u64) -> Operator {
        let mut cluster = TestCluster::default();
        let random = StdRng::seed_from_u64(seed);
        cluster.format(&IDS);
        let mut operator = Operator { cluster, random, restores: 0, acknowledged: Vec::new(), superseded: 0 };
        operator.run_all_in_any_order().await;
        operator
    }

    /// Starts node `id` with `voters` in its settings.
    async fn run(&mut self, id: NodeId, voters: &[NodeId]) {
        let cluster_id = Some(format!("cluster {}", self.restores));
        let voters = voters.iter().map(|id| QuorumNode { directory_id: Uuid::ZERO, ..voter(*id) }).collect();
        let change = |options: &mut ControllerOptions| {
            options.cluster_id = cluster_id;
            options.voters = voters;
            options.wants_vote = true;
        };
        self.cluster.run_with(id, &SERVERS, change).await;
    }

    async fn run_all_in_any_order(&mut self) {
        let mut ids = IDS;
        ids.shuffle(&mut self.random);
        for id in ids {
            self.run(id, &[]).await;
            sleep_secs(self.random.random_range(0..4)).await;
        }
    }

    async fn format_again(&mut self, id: NodeId) {
        self.cluster.kill(id).await;
        self.cluster.lose_disk(id);
        let option = self.random.random_range(0..5);
        let initial_voters = match option {
            0 => vec![self.cluster.node(id)],
            1 => IDS.map(|id| self.cluster.node(id)).to_vec(),
            _ => Vec::new(),
        };
        if !initial_voters.is_empty() {
            format_dir(&self.cluster.disks[&id], Path::new("/data"), &initial_voters, &[], NOW).unwrap();
        }
        let is_cut_off = self.random.random_bool(0.5);
        if is_cut_off {
            self.cluster.net.cut(id, &IDS);
        }
        let voters = match option {
            2 => vec![id],
            3 => IDS.to_vec(),
            _ => Vec::new(),
        };
        self.run(id, &voters).await;
        sleep_secs(3).await;
        let epoch = self.cluster.nodes[&id].leader().borrow().clone();
        assert!(is_cut_off || !epoch.is_us || epoch.epoch > 1, "{id} founds a second cluster with option {option}");
        if is_cut_off && self.random.random_bool(0.5) {
            self.cluster.kill(id).await;
            self.cluster.net.heal();
            self.run(id, &voters).await;
            assert!(!self.cluster.nodes[&id].leader().borrow().is_us, "{id} leads before it has asked the others");
        }
        self.cluster.net.heal();
    }

    async fn restore(&mut self) {
        let image = image(self.cluster.leader(&IDS).await);
        self.restores += 1;
        for id in IDS {
            self.cluster.kill(id).await;
            self.cluster.lose_disk(id);
        }
        let voters = IDS.map(|id| QuorumNode { host: String::new(), port: 0, ..self.cluster.node(id) });
        for disk in self.cluster.disks.values() {
            write_metadata(disk, Path::new("/data"), &image, &voters, FsyncMode::Synced, NOW).unwrap();
        }
        self.run_all_in_any_order().await;
    }

    async fn make_a_mistake(&mut self) {
        let id = IDS[self.random.random_range(0..IDS.len())];
        match self.random.random_range(0..6) {
            0..3 => self.format_again(id).await,
            3 => {
                self.cluster.kill(id).await;
                let voters: Vec<NodeId> = IDS.into_iter().filter(|_| self.random.random_bool(0.5)).collect();
                self.run(id, &voters).await;
            }
            4 => {
                for id in IDS {
                    self.cluster.kill(id).await;
                }
                self.run_all_in_any_order().await;
            }
            _ => self.restore().await,
        }
    }

    async fn check(&mut self) {
        sleep_secs(6).await;
        for id in IDS {
            if let Some(reason) = self.cluster.nodes[&id].wait_until_superseded().now_or_never().flatten() {
                assert!(reason.contains("--no-initial-controllers"), "{reason}");
                self.superseded += 1;
                self.cluster.kill(id).await;
                self.cluster.lose_disk(id);
                self.run(id, &[]).await;
                sleep_secs(6).await;
            }
        }
        let leaders: Vec<NodeId> =
            IDS.into_iter().filter(|id| self.cluster.nodes[id].leader().borrow().is_us).collect();
        assert_eq!(leaders.len(), 1, "{leaders:?} lead");
        let leader = &self.cluster.nodes[&leaders[0]];
        self.acknowledged.push(format!("topic {}", self.acknowledged.len()));
        soon(create_topic(leader, self.acknowledged.last().unwrap())).await.unwrap();
        for (node, name) in
            self.cluster.nodes.values().flat_map(|node| self.acknowledged.iter().map(move |name| (node, name)))
        {
            soon(wait_for_topic(node, name)).await;
        }
        assert_eq!(IDS.map(|id| leader.core.voter(id)), IDS.map(|id| Some(self.cluster.node(id))));
    }
}

#[test]
fn operator_mistakes_cause_no_split_brain_or_lost_changes() {
    let mut superseded = 0;
    for seed in strandline_common::soak::seed_range("STRANDLINE_MISTAKES", 8) {
        println!("seed {seed}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        superseded += runtime.block_on(async {
            let mut operator = Operator::start(seed).await;
            for _ in 0..5 {
                operator.check().await;
                operator.make_a_mistake().await;
            }
            operator.check().await;
            operator.cluster.stop().await;
            operator.superseded
        });
    }
    assert!(superseded > 0, "no node has founded a second cluster, so the test proves little");
}

#[tokio::test(start_paused = true)]
async fn duplicate_cluster_without_configured_peers_is_detected() {
    let mut cluster = TestCluster::default();
    cluster.format(&[1, 2]);
    for id in [1, 2] {
        cluster.run(id, &SERVERS).await;
    }
    cluster.leader(&[1, 2]).await;
    cluster.format(&[3]);
    cluster.run(3, &[]).await;
    assert!(
        soon(cluster.nodes[&3].wait_until_superseded()).await.is_some_and(|reason| reason.contains("2 of the nodes"))
    );
    assert!(!cluster.nodes[&3].leader().borrow().is_us);
    soon(create_topic(cluster.leader(&[1, 2]).await, "tide")).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn wildcard_listener_keeps_the_hostname_from_its_settings() {
    let mut cluster = TestCluster::default();
    cluster.format(&IDS);
    for _ in 0..2 {
        for id in IDS {
            cluster.run_with(id, &SERVERS, |options| options.node.host.clear()).await;
        }
        sleep_secs(3).await;
        let leader = cluster.leader(&IDS).await;
        assert_eq!(IDS.map(|id| leader.core.voter(id)), IDS.map(|id| Some(voter(id))));
        for id in IDS {
            cluster.kill(id).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn voter_does_not_join_a_duplicate_cluster_that_started_first() {
    let mut operator = Operator::start(0).await;
    operator.check().await;
    for id in IDS {
        operator.cluster.kill(id).await;
    }
    operator.cluster.lose_disk(1);
    format_dir(&operator.cluster.disks[&1], Path::new("/data"), &[operator.cluster.node(1)], &[], NOW).unwrap();
    for id in [1, 2] {
        operator.run(id, &[]).await;
        sleep_secs(5).await;
    }
    assert!(operator.cluster.nodes[&1].quorum().observers.is_empty(), "node 2 has joined the second cluster");
    operator.run(3, &[]).await;
    operator.check().await;
}

#[tokio::test(start_paused = true)]
async fn new_node_catches_up_from_a_snapshot_that_predates_the_leaders_directory() {
    let mut operator = Operator::start(0).await;
    operator.check().await;
    // The restored snapshot lists the original directories. Whichever node leads at the end has a newer one.
    operator.restore().await;
    operator.check().await;

    for id in IDS {
        operator.cluster.kill(id).await;
        operator.cluster.lose_disk(id);
        operator.run(id, &[]).await;
        operator.check().await;
    }
}

#[tokio::test(start_paused = true)]
async fn observer_follows_a_leader_whose_disk_was_replaced_while_it_was_down() {
    for fetches in [false, true] {
        let observe = |options: &mut ControllerOptions| {
            options.cluster_id = Some("cluster 0".into());
            options.fetches_log = fetches;
        };
        let mut operator = Operator::start(0).await;
        operator.check().await;
        operator.cluster.run_with(4, &SERVERS, observe).await;
        create_topic(operator.cluster.leader(&IDS).await, "before").await.unwrap();
        soon(wait_for_topic(&operator.cluster.nodes[&4], "before")).await;
        sleep_secs(3).await;
        operator.cluster.kill(4).await;

        for id in IDS {
            operator.cluster.kill(id).await;
            operator.cluster.lose_disk(id);
            operator.run(id, &[]).await;
            operator.check().await;
        }
        create_topic(operator.cluster.leader(&IDS).await, "after").await.unwrap();

        operator.cluster.run_with(4, &SERVERS, observe).await;
        soon(wait_for_topic(&operator.cluster.nodes[&4], "after")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn observer_does_not_follow_a_reformatted_voter_that_leads_a_second_cluster() {
    let mut cluster = TestCluster::default();
    cluster.format(&IDS);
    for id in [1, 2, 3, 4] {
        cluster.run(id, &SERVERS).await;
    }
    create_topic(cluster.leader(&IDS).await, "real").await.unwrap();
    soon(wait_for_topic(&cluster.nodes[&4], "real")).await;
    sleep_secs(3).await;
    for id in [1, 2, 3, 4] {
        cluster.kill(id).await;
    }

    // Each restart raises the term, so the second cluster ends up with a higher term and a longer log.
    cluster.lose_disk(1);
    format_dir(&cluster.disks[&1], Path::new("/data"), &[cluster.node(1)], &[], NOW).unwrap();
    for index in 0..10 {
        cluster.run(1, &[]).await;
        create_topic(cluster.leader(&[1]).await, &format!("second-{index}")).await.unwrap();
        cluster.kill(1).await;
    }
    cluster.run(1, &[]).await;
    cluster.run(4, &SERVERS).await;
    sleep_secs(30).await;

    assert!(cluster.nodes[&4].core.last_rejections.lock().contains_key(&1));
    assert!(!has_topic(&cluster.nodes[&4], "second-0"));
}

#[tokio::test(start_paused = true)]
async fn leader_removed_from_voters_hands_over_and_rejects_member_changes() {
    let mut operator = Operator::start(0).await;
    operator.check().await;
    let leader = operator.cluster.leader(&IDS).await;
    let (removed, added) =
        tokio::join!(leader.remove_voter(leader.core.node.id, Uuid::ZERO), leader.add_observer(voter(4)));
    assert_eq!((removed, added.map_err(|refusal| refusal.code)), (Ok(()), Err(ErrorCode::NOT_CONTROLLER)));
    sleep_secs(5).await;
    let leaders: Vec<NodeId> =
        IDS.into_iter().filter(|id| operator.cluster.nodes[id].leader().borrow().is_us).collect();
    assert!(leaders.len() == 1 && leaders[0] != leader.core.node.id, "{leaders:?} lead");
}
