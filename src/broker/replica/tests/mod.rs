//! Replication tests, using in-memory disks and direct function calls instead of sockets.

mod durability;
mod fetching;
mod follow;
mod invalidation;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use strandline_common::clock::{Clock, ManualClock};
use strandline_common::ids::{NodeId, Offset, TopicPartition, Uuid};
use strandline_common::shutdown::Shutdown;
use strandline_log::fs::memory::MemoryFs;
use strandline_log::{FileCache, LogConfig, LogDir};
use strandline_protocol::messages::fetch::{
    EpochEndOffset, FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData,
};
use strandline_protocol::messages::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use strandline_protocol::{ErrorCode, Records};
use strandline_record::{BatchBuilder, BatchOptions, batches};

use super::fetcher::{FetcherConfig, LeaderClient, LeaderConnector, LeaderRequestError, LeaderResponseFuture};
use super::session::FetchLimits;
use super::{
    FetchRequestReplicaState, IsrChangeRequest, IsrState, Partition, PartitionReadParams, PartitionSpec,
    PartitionWaiter, PendingProduceAck, ReplicaManager, ThrottledReplicaRoles,
};

pub(super) const NOW: i64 = 1_700_000_000_000;
const TOPIC: &str = "flights";
const TOPIC_ID: Uuid = Uuid([7; 16]);

/// Brokers 1, 2 and 3, and a partition with a replica on each.
struct Trio {
    clock: Arc<ManualClock>,
    brokers: BTreeMap<NodeId, Broker>,
    net: Arc<Net>,
    /// The state at the controller.
    leader: NodeId,
    leader_epoch: i32,
    partition_epoch: i32,
    isr: Vec<NodeId>,
    config: LogConfig,
    min_in_sync_replicas: i32,
    throttled: ThrottledReplicaRoles,
}

struct Broker {
    manager: Arc<ReplicaManager>,
    fs: Arc<MemoryFs>,
    shutdown: Shutdown,
    isr_requests: tokio::sync::mpsc::UnboundedReceiver<IsrChangeRequest>,
}

/// The simulated network between the brokers.
#[derive(Debug, Default)]
struct Net {
    brokers: Mutex<BTreeMap<NodeId, Arc<ReplicaManager>>>,
    /// The brokers that are cut off from all others.
    cut: Mutex<BTreeSet<NodeId>>,
    clock: Mutex<Option<Arc<ManualClock>>>,
}

#[derive(Debug)]
struct InMemoryConnector {
    net: Arc<Net>,
    from: NodeId,
}

#[derive(Debug)]
struct InMemoryLeaderClient {
    net: Arc<Net>,
    from: NodeId,
    to: NodeId,
}

impl LeaderConnector for InMemoryConnector {
    fn link(&self, to: NodeId) -> Arc<dyn LeaderClient> {
        Arc::new(InMemoryLeaderClient { net: self.net.clone(), from: self.from, to })
    }
}

impl InMemoryLeaderClient {
    fn leader(&self) -> Result<Arc<ReplicaManager>, LeaderRequestError> {
        let cut = self.net.cut.lock();
        if cut.contains(&self.from) || cut.contains(&self.to) {
            return Err(LeaderRequestError(format!("{} cannot reach {}", self.from, self.to)));
        }
        self.net.brokers.lock().get(&self.to).cloned().ok_or_else(|| LeaderRequestError(format!("{} is down", self.to)))
    }
}

impl LeaderClient for InMemoryLeaderClient {
    fn fetch(&self, request: FetchRequest) -> LeaderResponseFuture<'_, FetchResponse> {
        Box::pin(async move {
            let leader = self.leader()?;
            let requested = &request.topics[0].partitions[0];
            let error_response = |error_code| PartitionData { error_code, ..Default::default() };
            let data = match leader.get(TOPIC, 0) {
                None => error_response(ErrorCode::NOT_LEADER_OR_FOLLOWER),
                Some(partition) => {
                    let from = PartitionReadParams {
                        offset: requested.fetch_offset,
                        current_leader_epoch: requested.current_leader_epoch,
                        last_fetched_epoch: requested.last_fetched_epoch,
                        max_bytes: requested.partition_max_bytes as usize,
                        min_one: true,
                        read_committed: false,
                    };
                    let replica = FetchRequestReplicaState {
                        node: request.replica_state.replica_id,
                        broker_epoch: request.replica_state.replica_epoch,
                        log_start_offset: requested.log_start_offset,
                    };
                    let now = self.net.clock.lock().as_ref().unwrap().monotonic();
                    let mut fetched = partition.fetch_as_replica(replica, from, now);
                    let waiter = PartitionWaiter::new();
                    loop {
                        partition.wait_as_replica(&waiter);
                        match fetched {
                            Ok(found) if found.records.is_empty() && found.diverging_epoch.is_none() => {
                                let has_new_offsets = found.high_watermark > requested.high_watermark
                                    || found.log_start_offset > requested.log_start_offset;
                                fetched = partition.fetch_again_as_replica(replica.node, from);
                                let empty = fetched.as_ref().is_ok_and(|fetched| fetched.records.is_empty());
                                if has_new_offsets || !empty {
                                    break;
                                }
                            }
                            _ => break,
                        }
                        waiter.woken().await;
                        fetched = partition.fetch_again_as_replica(replica.node, from);
                    }
                    // A broker that was cut off in the meantime gets no response.
                    self.leader()?;
                    match fetched {
                        Err(error) => error_response(error.code()),
                        Ok(fetched) => PartitionData {
                            high_watermark: fetched.high_watermark,
                            log_start_offset: fetched.log_start_offset,
                            records: Some(Records(fetched.records)),
                            diverging_epoch: fetched.diverging_epoch.map_or_else(EpochEndOffset::default, |end| {
                                EpochEndOffset { epoch: end.epoch, end_offset: end.end_offset }
                            }),
                            ..Default::default()
                        },
                    }
                }
            };
            let topic = FetchableTopicResponse { topic_id: TOPIC_ID, partitions: vec![data], ..Default::default() };
            Ok(FetchResponse { responses: vec![topic], ..Default::default() })
        })
    }

    fn list_offsets(&self, request: ListOffsetsRequest) -> LeaderResponseFuture<'_, ListOffsetsResponse> {
        Box::pin(async move {
            let leader = self.leader()?.get(TOPIC, 0).unwrap();
            assert_eq!(request.replica_id, self.from);
            let requested = &request.topics[0].partitions[0];
            let offset = if requested.timestamp == -1 { leader.log_end_offset() } else { leader.log_start_offset() };
            let partition = ListOffsetsPartitionResponse { offset, ..Default::default() };
            let name = request.topics[0].name.clone();
            let topic = ListOffsetsTopicResponse { name, partitions: vec![partition] };
            Ok(ListOffsetsResponse { topics: vec![topic], ..Default::default() })
        })
    }
}

impl Trio {
    /// Starts three brokers. The first is the leader, the others follow.
    fn start() -> Trio {
        Trio::with(LogConfig { delete: true, ..LogConfig::default() }, 1)
    }

    fn with(config: LogConfig, min_in_sync_replicas: i32) -> Trio {
        let clock = ManualClock::new(NOW);
        let net = Arc::new(Net::default());
        *net.clock.lock() = Some(clock.clone());
        let mut trio = Trio {
            clock,
            brokers: BTreeMap::new(),
            net,
            leader: 1,
            leader_epoch: 0,
            partition_epoch: 0,
            isr: vec![1, 2, 3],
            config,
            min_in_sync_replicas,
            throttled: ThrottledReplicaRoles::default(),
        };
        for node in 1..=3 {
            trio.boot(node, Arc::new(MemoryFs::new()));
        }
        trio.update_all();
        trio
    }

    fn boot(&mut self, node: NodeId, fs: Arc<MemoryFs>) {
        let dir = LogDir::open(FileCache::new(fs.clone(), 64), Path::new("/data"), "test").unwrap();
        let manager = Arc::new(ReplicaManager::new(dir, self.clock.clone()).unwrap());
        let way = InMemoryConnector { net: self.net.clone(), from: node };
        let rules = self.rules(node, &manager, Arc::new(way));
        let shutdown = rules.shutdown.clone();
        manager.start_fetchers_over(rules);
        self.net.brokers.lock().insert(node, manager.clone());
        let isr_requests = manager.isr_requests().unwrap();
        self.brokers.insert(node, Broker { manager, fs, shutdown, isr_requests });
    }

    fn rules(
        &self,
        node: NodeId,
        manager: &ReplicaManager,
        leader_connector: Arc<dyn LeaderConnector>,
    ) -> FetcherConfig {
        FetcherConfig {
            manager: std::sync::Weak::new(),
            remote_log_source: None,
            local_id: node,
            broker_epoch: Arc::new(|| 0),
            leader_connector,
            clock: self.clock.clone(),
            socket_clock: self.clock.clone(),
            throttles: manager.shared_state.throttles.clone(),
            shutdown: Shutdown::new(),
            fetcher_count: 1,
            limits: FetchLimits::default(),
        }
    }

    /// Stops a broker cleanly, and returns its disk.
    async fn stop(&mut self, node: NodeId) -> Arc<MemoryFs> {
        let broker = self.brokers.remove(&node).unwrap();
        self.net.brokers.lock().remove(&node);
        broker.shutdown.finish().await;
        broker.manager.close().unwrap();
        broker.fs
    }

    fn spec(&self, local_id: NodeId) -> PartitionSpec {
        PartitionSpec {
            id: TopicPartition::new(TOPIC, 0),
            topic_id: TOPIC_ID,
            local_id,
            leader: self.leader,
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            replicas: vec![1, 2, 3],
            isr: self.isr.clone(),
            assignment_epoch: None,
            config: self.config.clone(),
            min_in_sync_replicas: self.min_in_sync_replicas,
            throttled: self.throttled,
        }
    }

    /// Applies the current image on a broker. If it is the leader, also opens its partition.
    fn update(&self, node: NodeId) {
        let manager = &self.brokers[&node].manager;
        manager.apply(vec![self.spec(node)]);
        if self.leader == node {
            manager.open_blocking(self.spec(node)).unwrap();
        }
    }

    fn update_all(&self) {
        // Update the leader first. Otherwise a follower might fetch from it too early and back off.
        self.update(self.leader);
        self.brokers.keys().filter(|node| **node != self.leader).for_each(|node| self.update(*node));
    }

    /// Makes another broker the leader, with this ISR, as the controller would.
    fn elect(&mut self, leader: NodeId, isr: &[NodeId]) {
        self.leader = leader;
        self.isr = isr.to_vec();
        self.leader_epoch += 1;
        self.partition_epoch += 1;
    }

    fn partition(&self, node: NodeId) -> Arc<Partition> {
        self.brokers[&node].manager.get(TOPIC, 0).unwrap()
    }

    fn leader(&self) -> Arc<Partition> {
        self.partition(self.leader)
    }

    /// Appends one record to the leader's log, with acks=all.
    fn append(&self, value: &str) -> Option<PendingProduceAck> {
        self.leader().append_acks_all(batch(value), NOW).unwrap().1
    }

    /// Accepts the leader's next ISR change request, and returns the new ISR.
    async fn grant(&mut self) -> Vec<NodeId> {
        let broker = self.brokers.get_mut(&self.leader).unwrap();
        let request = broker.isr_requests.recv().await.unwrap();
        assert_eq!((request.leader_epoch, request.partition_epoch), (self.leader_epoch, self.partition_epoch));
        self.isr = request.isr.iter().map(|member| member.id).collect();
        self.partition_epoch += 1;
        let leader_epoch = self.leader_epoch;
        let partition_epoch = self.partition_epoch;
        let state = IsrState { leader_epoch, partition_epoch, isr: self.isr.clone() };
        broker.manager.handle_isr_response(&request.id, request.topic_id, Ok(state));
        self.isr.clone()
    }

    /// Advances time past `replica.lag.time.max.ms`, and removes the lagging followers from the ISR. Assumes that
    /// broker 1 leads.
    async fn evict_lagging_followers(&mut self) {
        self.clock.advance(Duration::from_secs(31));
        self.brokers[&1].manager.shrink_isrs(self.clock.monotonic());
        self.grant().await;
    }

    /// Waits until `node` has all records up to `end`, and a high watermark of `end`.
    async fn until_committed(&self, node: NodeId, end: Offset) {
        let what = || {
            let partition = self.partition(node);
            (partition.log_end_offset(), partition.high_watermark())
        };
        until(|| what() == (end, end), || format!("{node} is at {:?}, not at {end}", what())).await;
    }

    async fn all_until_committed(&self, end: Offset) {
        for node in self.brokers.keys() {
            self.until_committed(*node, end).await;
        }
    }

    /// Advances time past the fetch backoff, so that followers retry.
    async fn skip_backoff(&self) {
        self.clock.advance(Duration::from_secs(1));
        tokio::task::yield_now().await;
    }

    /// Checks that all replicas have the same bytes.
    fn assert_same(&self) {
        let all: Vec<_> = self.brokers.keys().map(|node| (*node, stored(&self.partition(*node)))).collect();
        for (node, stored) in &all {
            assert!(*stored == all[0].1, "{node} and {} hold not the same", all[0].0);
        }
    }
}

/// Yields until `done` returns `true`, without using a clock. Panics with `what()` if it never does.
async fn until(done: impl Fn() -> bool, what: impl Fn() -> String) {
    for _ in 0..200_000 {
        if done() {
            return;
        }
        tokio::task::yield_now().await;
    }
    panic!("{}", what());
}

pub(super) fn batch(value: &str) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(NOW, Some(b"k"), Some(value.as_bytes()), std::iter::empty());
    builder.build().unwrap()
}

/// Returns all bytes of a partition's log, from its start.
fn stored(partition: &Partition) -> Vec<u8> {
    let reader = partition.log_reader();
    let mut offset = reader.log_start_offset();
    let mut all = Vec::new();
    loop {
        // The log may be truncated in the meantime.
        let Ok(read) = reader.read(offset, 1 << 20, Offset::MAX, true) else { return all };
        let records = read.records;
        let Some(last) = batches(&records).last() else { return all };
        offset = last.unwrap().next_offset();
        all.extend_from_slice(&records);
    }
}

/// Returns the values of a partition's records.
fn values(partition: &Partition) -> Vec<String> {
    let stored = stored(partition);
    let mut values = Vec::new();
    for batch in batches(&stored) {
        let body = batch.unwrap().body(1 << 20).unwrap();
        values.extend(body.iter().map(|record| String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap()));
    }
    values
}
