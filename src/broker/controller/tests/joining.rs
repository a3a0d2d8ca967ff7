//! Tests of joining a quorum: from a formatted log dir, through a bootstrap server, and after losing a disk.

use strandline_common::address::HostPort;

use super::*;

/// A cluster of controllers that find each other only through bootstrap servers. Each has its own disk.
#[derive(Default)]
pub(super) struct TestCluster {
    pub(super) net: Arc<Net>,
    pub(super) disks: HashMap<NodeId, MemoryFs>,
    pub(super) nodes: HashMap<NodeId, Arc<Controller>>,
    /// The number of times each node's directory ID has changed. A missing key means 0.
    dirs: HashMap<NodeId, u8>,
}

impl TestCluster {
    pub(super) fn node(&self, id: NodeId) -> QuorumNode {
        let nth = self.dirs.get(&id).copied().unwrap_or(0);
        QuorumNode { directory_id: Uuid([id as u8 + 4 * nth; 16]), ..voter(id) }
    }

    /// Creates formatted disks for `ids`, with those nodes as the initial voters.
    pub(super) fn format(&mut self, ids: &[NodeId]) {
        let voters: Vec<QuorumNode> = ids.iter().map(|id| self.node(*id)).collect();
        let user =
            UserScramCredentialRecord { name: "alice".into(), mechanism: 1, iterations: 4096, ..Default::default() };
        for id in ids {
            let disk = MemoryFs::new();
            let records = [MetadataRecord::UserScram(user.clone())];
            format_dir(&disk, Path::new("/data"), &voters, &records, NOW).unwrap();
            self.disks.insert(*id, disk);
        }
    }

    /// Replaces a node's disk with an empty one.
    pub(super) fn lose_disk(&mut self, id: NodeId) {
        self.disks.insert(id, MemoryFs::new());
        *self.dirs.entry(id).or_default() += 1;
    }

    pub(super) async fn run(&mut self, id: NodeId, servers: &[&str]) {
        self.run_with(id, servers, |_| ()).await;
    }

    pub(super) async fn run_with(&mut self, id: NodeId, servers: &[&str], change: impl FnOnce(&mut ControllerOptions)) {
        let disk = self.disks.entry(id).or_default().clone();
        let bootstrap_servers = servers.iter().map(|text| HostPort::parse(text).unwrap()).collect();
        let mut options = ControllerOptions { bootstrap_servers, ..options(&self.net, self.node(id)) };
        change(&mut options);
        let node = start_with(&disk, &self.net, options).await.unwrap();
        self.nodes.insert(id, node);
    }

    pub(super) async fn kill(&mut self, id: NodeId) {
        self.nodes.remove(&id).unwrap().kill().await;
        self.net.nodes.lock().remove(&id);
    }

    pub(super) async fn leader(&self, among: &[NodeId]) -> &Arc<Controller> {
        let nodes: Vec<_> = among.iter().map(|id| &self.nodes[id]).collect();
        soon(leader(&nodes)).await
    }

    /// Waits until the leader has exactly these voters and observers, and the membership is committed.
    async fn wait_for_members(&self, lead: &Controller, voters: &[NodeId], observers: &[NodeId]) {
        let ids =
            |replicas: &[QuorumReplicaStatus]| replicas.iter().map(|replica| replica.voter.id).collect::<Vec<_>>();
        let mut metrics = lead.core.raft().server_metrics();
        let mut applied = lead.core.state.last_applied.subscribe();
        let converged = async {
            loop {
                let view = lead.quorum();
                let (is_uniform, membership_log_id) = {
                    let membership = &metrics.borrow_and_update().membership_config;
                    (membership.membership().get_joint_config().len() == 1, *membership.log_id())
                };
                let is_done = is_uniform && *applied.borrow_and_update() >= membership_log_id;
                if is_done && (ids(&view.voters), ids(&view.observers)) == (voters.to_vec(), observers.to_vec()) {
                    return;
                }
                tokio::select! {
                    changed = metrics.changed() => changed.unwrap(),
                    changed = applied.changed() => changed.unwrap(),
                }
            }
        };
        soon(converged).await;
    }

    pub(super) async fn stop(self) {
        for node in self.nodes.values() {
            node.close().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_join_a_single_node_cluster_through_a_bootstrap_address() {
    let mut cluster = TestCluster::default();
    cluster.format(&[1]);
    cluster.run(1, &["host-1:9093", "host-2:9093"]).await;
    let lead = cluster.leader(&[1]).await.clone();
    create_topic(&lead, "before").await.unwrap();
    for id in [2, 3] {
        // The third node only knows the second one, which is not the leader.
        cluster.run(id, &[if id == 2 { "host-1:9093" } else { "host-2:9093" }]).await;
        soon(wait_for_topic(&cluster.nodes[&id], "before")).await;
    }
    cluster.wait_for_members(&lead, &[1], &[2, 3]).await;
    assert_eq!(create_topic(&cluster.nodes[&2], "ebb").await.unwrap_err().code, ErrorCode::NOT_CONTROLLER);
    for id in [2, 3] {
        soon(lead.add_voter(cluster.node(id), Duration::from_secs(5))).await.unwrap();
    }
    cluster.wait_for_members(&lead, &[1, 2, 3], &[]).await;
    cluster.kill(1).await;
    let next = cluster.leader(&[2, 3]).await;
    create_topic(next, "after").await.unwrap();
    // Node 1 restarts with its old log and finds the new leader.
    cluster.run(1, &["host-1:9093"]).await;
    soon(wait_for_topic(&cluster.nodes[&1], "after")).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn three_voters_that_were_formatted_together_form_one_cluster() {
    let mut cluster = TestCluster::default();
    cluster.format(&[1, 2, 3]);
    for id in [1, 2, 3] {
        cluster.run(id, &["host-1:9093"]).await;
    }
    let lead = cluster.leader(&[1, 2, 3]).await;
    create_topic(lead, "tide").await.unwrap();
    cluster.wait_for_members(lead, &[1, 2, 3], &[]).await;
    for id in [1, 2, 3] {
        soon(wait_for_topic(&cluster.nodes[&id], "tide")).await;
        cluster.kill(id).await;
        let disk = &cluster.disks[&id];
        let left = disk.crash(disk.operations(), &mut |_| 0);
        cluster.disks.insert(id, left);
    }
    for id in [1, 2, 3] {
        cluster.run(id, &["host-1:9093"]).await;
    }
    let lead = cluster.leader(&[1, 2, 3]).await;
    assert!(has_topic(lead, "tide"));
    assert_eq!(
        files(&cluster.disks[&1], ".checkpoint"),
        ["00000000000000000000-0000000000.checkpoint"],
        "until the next one"
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_minority_of_the_formatted_voters_does_not_start_a_cluster() {
    let mut cluster = TestCluster::default();
    cluster.format(&[1, 2, 3]);
    cluster.run(1, &["host-1:9093"]).await;
    SystemClock::shared().sleep(Duration::from_secs(60)).await;
    assert!(cluster.nodes[&1].leader().borrow().leader.is_none());
    cluster.run(3, &["host-1:9093"]).await;
    let lead = cluster.leader(&[1, 3]).await;
    create_topic(lead, "tide").await.unwrap();
    let users = lead.read(|image| image.scram_users().map(|user| user.name.to_owned()).collect::<Vec<_>>());
    assert_eq!(users, ["alice"], "format stored a first user");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn voter_with_lost_disk_rejoins_instead_of_creating_a_cluster() {
    let mut cluster = TestCluster::default();
    cluster.format(&[1, 2, 3]);
    for id in [1, 2, 3] {
        cluster.run(id, &["host-1:9093", "host-2:9093", "host-3:9093"]).await;
    }
    create_topic(cluster.leader(&[1, 2, 3]).await, "tide").await.unwrap();
    // Pick the node with the lowest ID, because it is the one that would create a new cluster.
    cluster.kill(1).await;
    let old = cluster.node(1);
    cluster.lose_disk(1);
    let voters: Vec<QuorumNode> = [1, 2, 3].iter().map(|id| cluster.node(*id)).collect();
    format_dir(&cluster.disks[&1], Path::new("/data"), &voters, &[], NOW).unwrap();
    let lead = cluster.leader(&[2, 3]).await.clone();
    // No operator is involved: the node itself requests promotion, once.
    cluster.run(1, &["host-2:9093", "host-3:9093"]).await;
    cluster.wait_for_members(&lead, &[1, 2, 3], &[]).await;
    soon(wait_for_topic(&cluster.nodes[&1], "tide")).await;
    cluster.wait_for_members(&lead, &[1, 2, 3], &[]).await;
    let view = lead.quorum();
    assert_ne!(view.voters[0].voter.directory_id, old.directory_id, "its old vote went before it got a new one");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_on_a_new_disk_joins_after_its_old_vote_was_removed() {
    let mut cluster = TestCluster::default();
    cluster.format(&[1, 2, 3]);
    let all = ["host-1:9093", "host-2:9093", "host-3:9093"];
    for id in [1, 2, 3] {
        cluster.run(id, &all).await;
    }
    create_topic(cluster.leader(&[1, 2, 3]).await, "tide").await.unwrap();
    cluster.kill(3).await;
    let old = cluster.node(3);
    cluster.lose_disk(3);
    cluster.run(3, &all).await;
    let lead = cluster.leader(&[1, 2]).await.clone();
    SystemClock::shared().sleep(Duration::from_secs(30)).await;
    assert!(!has_topic(&cluster.nodes[&3], "tide"), "it is not let in");
    assert!(cluster.nodes[&3].leader().borrow().leader.is_some(), "and yet it knows who leads");
    soon(lead.remove_voter(3, old.directory_id)).await.unwrap();
    soon(wait_for_topic(&cluster.nodes[&3], "tide")).await;
    cluster.wait_for_members(&lead, &[1, 2], &[3]).await;
    soon(lead.add_voter(cluster.node(3), Duration::from_secs(5))).await.unwrap();
    cluster.wait_for_members(&lead, &[1, 2, 3], &[]).await;
    cluster.kill(lead.core.node.id).await;
    let left: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    assert!(has_topic(cluster.leader(&left).await, "tide"));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_controller_with_auto_join_becomes_a_voter() {
    let mut cluster = TestCluster::default();
    cluster.format(&[1]);
    cluster.run(1, &["host-1:9093"]).await;
    let lead = cluster.leader(&[1]).await.clone();
    create_topic(&lead, "tide").await.unwrap();
    for id in [2, 3] {
        cluster.run_with(id, &["host-1:9093"], |options| options.wants_vote = true).await;
    }
    cluster.wait_for_members(&lead, &[1, 2, 3], &[]).await;
    // Auto-join also works after the node's disk is replaced.
    cluster.kill(2).await;
    cluster.lose_disk(2);
    cluster.run_with(2, &["host-1:9093"], |options| options.wants_vote = true).await;
    soon(wait_for_topic(&cluster.nodes[&2], "tide")).await;
    let new_directory_id = cluster.node(2).directory_id;
    let mut metrics = lead.core.raft().server_metrics();
    let promoted = async {
        while !lead.quorum().voters.iter().any(|replica| replica.voter.directory_id == new_directory_id) {
            metrics.changed().await.unwrap();
        }
    };
    soon(promoted).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_of_another_cluster_is_rejected() {
    let mut cluster = TestCluster::default();
    cluster.format(&[1]);
    cluster.run_with(1, &["host-1:9093"], |options| options.cluster_id = Some("ours".into())).await;
    let lead = cluster.leader(&[1]).await.clone();
    create_topic(&lead, "tide").await.unwrap();
    cluster.run_with(2, &["host-1:9093"], |options| options.cluster_id = Some("theirs".into())).await;
    SystemClock::shared().sleep(Duration::from_secs(30)).await;
    assert!(lead.quorum().observers.is_empty() && !has_topic(&cluster.nodes[&2], "tide"));
    cluster.stop().await;
}
