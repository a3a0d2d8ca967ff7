//! A test fixture for a multi-voter quorum.

use super::*;

/// Several voters on one in-memory network, each with its own disk.
pub(super) struct Quorum {
    pub(super) net: Arc<Net>,
    pub(super) clock: Arc<ManualClock>,
    pub(super) ids: Vec<NodeId>,
    pub(super) disks: HashMap<NodeId, MemoryFs>,
    pub(super) nodes: HashMap<NodeId, Arc<Controller>>,
    pub(super) limits: SnapshotThresholds,
    /// The sync latency of each node's disk.
    syncs: HashMap<NodeId, Duration>,
}

impl Quorum {
    pub(super) async fn start(count: NodeId, limits: SnapshotThresholds) -> Quorum {
        let ids: Vec<NodeId> = (1..=count).collect();
        let disks = ids.iter().map(|id| (*id, MemoryFs::new())).collect();
        let mut quorum = Quorum {
            net: Arc::default(),
            clock: ManualClock::new(NOW),
            ids: ids.clone(),
            disks,
            nodes: HashMap::new(),
            limits,
            syncs: HashMap::new(),
        };
        for id in ids {
            quorum.run(id).await;
        }
        quorum
    }

    pub(super) async fn run(&mut self, id: NodeId) {
        let ids = self.ids.clone();
        let node = start(&self.disks[&id], &self.clock, self.limits, (&self.net, id, &ids)).await.unwrap();
        *node.core.store.sync_delay.lock() = self.syncs.get(&id).copied().unwrap_or_default();
        self.nodes.insert(id, node);
    }

    /// Sets the sync latency of a node's disk. The setting survives restarts.
    pub(super) fn slow_down(&mut self, id: NodeId, sync: Duration) {
        self.syncs.insert(id, sync);
        if let Some(node) = self.nodes.get(&id) {
            *node.core.store.sync_delay.lock() = sync;
        }
    }

    pub(super) async fn kill(&mut self, id: NodeId) {
        self.nodes.remove(&id).unwrap().kill().await;
        self.net.nodes.lock().remove(&id);
    }

    pub(super) fn others(&self, id: NodeId) -> Vec<NodeId> {
        self.ids.iter().copied().filter(|other| *other != id).collect()
    }

    pub(super) async fn leader(&self, among: &[NodeId]) -> NodeId {
        let nodes: Vec<_> = among.iter().map(|id| &self.nodes[id]).collect();
        soon(leader(&nodes)).await.core.node.id
    }

    pub(super) async fn wait_for_topic(&self, name: &str) {
        for node in self.nodes.values() {
            soon(wait_for_topic(node, name)).await;
        }
    }

    /// Creates a topic, and waits until every running node has it.
    pub(super) async fn commit(&self, name: &str) {
        let running: Vec<NodeId> = self.ids.iter().copied().filter(|id| self.nodes.contains_key(id)).collect();
        soon(create_topic(&self.nodes[&self.leader(&running).await], name)).await.unwrap();
        self.wait_for_topic(name).await;
    }

    pub(super) async fn stop(self) {
        for node in self.nodes.values() {
            node.close().await.unwrap();
        }
    }
}
