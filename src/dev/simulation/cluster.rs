//! A simulated cluster for testing clients. Each broker leads one partition, and the last two host the group and
//! transaction coordinators. The logs, the coordinators and coordinator loading are the real code.
//!
//! A partition created with [`Broker::replicated`] has a follower. The follower is modeled as the state of the leader's
//! disk at the follower's last fetch. If it becomes the leader, all later records are lost.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use strandline_broker::coordinators::loading::load;
use strandline_broker::coordinators::shard::{CoordinatorShard, CoordinatorShardChannels, marker as marker_batch};
use strandline_common::clock::{Clock, ManualClock};
use strandline_common::ids::{LeaderEpoch, NodeId, ProducerId, TopicPartition, Uuid};
use strandline_config::ConfigValues;
use strandline_coordinator::groups::offsets::OffsetFetchSelection;
use strandline_coordinator::transactions::{TxnCoordinatorRpc, TxnCoordinatorRpcResult, TxnMarker};
use strandline_coordinator::{
    Coordinator, CoordinatorEndTxnMarker, CoordinatorResultOf, GroupCoordinatorShard, PendingRequestId,
    TxnCoordinatorShard, TxnMarkerWriteResult,
};
use strandline_log::fs::SharedFs;
use strandline_log::fs::memory::{MemoryFs, choices};
use strandline_log::fs::strict::SimulatedWindowsFs;
use strandline_log::{AppendOptions, AppendOrigin, FileCache, LogConfig, LogDir, TxnVerificationGuard};
use strandline_metadata::records::{FeatureLevelRecord, PartitionRecord, TopicRecord};
use strandline_metadata::{MetadataImage, MetadataRecord};
use strandline_protocol::ErrorCode;
use strandline_replica::{
    FetchRequestReplicaState, Partition, PartitionReadParams, PartitionSpec, ReplicaManager, RequiredAcks,
    ThrottledReplicaRoles,
};
use tokio::sync::oneshot;

use super::NOW;

const LEADER: NodeId = 1;
const FOLLOWER: NodeId = 2;

/// A machine. Its disk outlives its broker.
pub(super) struct Broker {
    id: TopicPartition,
    fs: Arc<MemoryFs>,
    epoch: LeaderEpoch,
    config: LogConfig,
    up: Option<(Arc<ReplicaManager>, Arc<Partition>)>,
    /// The number of disk operations that the follower has replicated, or `None` if there is no follower.
    replicated_operations: Option<usize>,
}

/// A coordinator, and its requests to other brokers.
pub(super) type Running<C> = (Arc<CoordinatorShard<C>>, CoordinatorShardChannels<C>);

impl Broker {
    pub(super) fn new(topic: &str, partition: i32) -> Broker {
        let id = TopicPartition::new(topic, partition);
        let config = LogConfig { segment_bytes: 4096, ..LogConfig::default() };
        Broker { id, fs: Arc::new(MemoryFs::new()), epoch: 0, config, up: None, replicated_operations: None }
    }

    /// Sets the broker's log configuration.
    pub(super) fn with_config(self, config: LogConfig) -> Broker {
        Broker { config, ..self }
    }

    /// Creates a broker whose partition has a follower.
    pub(super) fn replicated(topic: &str, partition: i32) -> Broker {
        Broker { replicated_operations: Some(0), ..Broker::new(topic, partition) }
    }

    pub(super) fn id(&self) -> &TopicPartition {
        &self.id
    }

    /// Returns the replica manager, if the broker is running.
    pub(super) fn manager(&self) -> Option<Arc<ReplicaManager>> {
        self.up.as_ref().map(|(manager, _)| manager.clone())
    }

    /// Returns the broker's file system.
    pub(super) fn disk(&self) -> Arc<MemoryFs> {
        self.fs.clone()
    }

    /// Returns the leader epoch of the last start.
    pub(super) fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Returns the partition, if the broker is running.
    pub(super) fn partition(&self) -> Option<Arc<Partition>> {
        self.up.as_ref().map(|(_, partition)| partition.clone())
    }

    pub(super) fn start(&mut self, clock: &Arc<ManualClock>) -> Arc<Partition> {
        self.epoch += 1;

        // Every eighth start uses a simulated Windows file system.
        let fs: SharedFs =
            if self.epoch % 8 == 2 { SimulatedWindowsFs::as_on_windows(self.fs.clone()) } else { self.fs.clone() };
        let dir = LogDir::open(FileCache::new(fs, 64), Path::new("/data"), "test").unwrap();
        let manager = ReplicaManager::new(dir, clock.clone()).unwrap();
        let replicas = if self.replicated_operations.is_some() { vec![LEADER, FOLLOWER] } else { vec![LEADER] };

        let spec = PartitionSpec {
            id: self.id.clone(),
            topic_id: topic_id(&self.id.topic),
            local_id: LEADER,
            leader: LEADER,
            leader_epoch: self.epoch,
            partition_epoch: self.epoch,
            isr: replicas.clone(),
            replicas,
            assignment_epoch: None,
            config: self.config.clone(),
            min_in_sync_replicas: 1,
            throttled: ThrottledReplicaRoles::default(),
        };

        let partition = manager.open_blocking(spec).unwrap();
        self.up = Some((Arc::new(manager), partition.clone()));
        partition
    }

    /// Kills the broker process. All its writes remain on disk.
    pub(super) fn kill(&mut self) {
        self.up = None;
    }

    /// Brings the follower, if any, up to the leader's log end.
    pub(super) fn replicate(&mut self, now: Duration) {
        let (Some((_, partition)), Some(copied)) = (&self.up, &mut self.replicated_operations) else { return };

        let from = PartitionReadParams {
            offset: partition.log_end_offset(),
            current_leader_epoch: -1,
            last_fetched_epoch: -1,
            max_bytes: 1,
            min_one: false,
            read_committed: false,
        };
        let follower = FetchRequestReplicaState { node: FOLLOWER, broker_epoch: -1, log_start_offset: 0 };
        partition.fetch_as_replica(follower, from, now).unwrap();
        *copied = self.fs.operations();
    }

    /// Promotes the follower to leader. The caller must start the broker next.
    pub(super) fn fail_over(&mut self) {
        self.up = None;
        if let Some(copied) = &mut self.replicated_operations {
            // Always picking the last choice keeps every operation up to `copied`.
            self.fs = Arc::new(self.fs.crash(*copied, &mut |count| count - 1));
            *copied = self.fs.operations();
        }
    }
}

/// Returns the id of a topic.
pub(super) fn topic_id(topic: &str) -> Uuid {
    Uuid([topic.bytes().fold(7, u8::wrapping_add); 16])
}

/// Returns whether a coordinator can be loaded from its partition.
fn can_load<C: Coordinator>(partition: &Partition) -> bool {
    let none: [(&str, &str); 0] = [];
    load(partition, partition.leader_epoch(), &mut C::configured(&ConfigValues::broker(none).unwrap().0)).is_ok()
}

/// Loads a coordinator from its partition.
pub(super) fn coordinator<C: Coordinator>(
    partition: Arc<Partition>,
    clock: &Arc<ManualClock>,
    image: &MetadataImage,
) -> Running<C> {
    let none: [(&str, &str); 0] = [];
    let mut machine = C::configured(&ConfigValues::broker(none).unwrap().0);
    let epoch = partition.leader_epoch();
    load(&partition, epoch, &mut machine).unwrap();
    let (shard, inbox) = CoordinatorShard::new(machine, partition, clock.clone());
    shard.step(clock.now(), |machine, now| machine.on_metadata(image, now));
    shard.step(clock.now(), |machine, now| machine.on_loaded(epoch, now));
    (shard, inbox)
}

/// Runs a coordinator's expired timers.
fn run_due_timers<C: Coordinator>(running: Option<&Running<C>>, now: i64) {
    let Some((shard, _)) = running else { return };
    while shard.read(Coordinator::next_deadline).unwrap().is_some_and(|deadline| deadline <= now) {
        shard.step(now, C::on_time);
    }
}

/// The brokers, their clock, and the random choices of a simulation.
pub(super) struct Cluster {
    choose: Box<dyn FnMut(usize) -> usize>,
    pub(super) clock: Arc<ManualClock>,
    pub(super) brokers: Vec<Broker>,
    pub(super) image: Arc<MetadataImage>,
    transactions: Option<Running<TxnCoordinatorShard>>,
    groups: Option<Running<GroupCoordinatorShard>>,
    /// Transaction markers in flight to their partitions.
    markers: Vec<TxnMarker>,
    /// Transactional ids for which the coordinator is backing off before it retries writing the transaction's end.
    backing_off: Vec<String>,
    next_id: ProducerId,
    next_token: u64,
    /// A trace of the events so far.
    pub(super) event_log: Vec<String>,
}

impl Cluster {
    /// Starts the brokers in `data`, plus two for the coordinators. `level` is `transaction.version`.
    pub(super) fn new(seed: u64, data: Vec<Broker>, level: i16) -> Cluster {
        let mut cluster = Cluster {
            choose: Box::new(choices(seed)),
            clock: ManualClock::new(NOW),
            image: Arc::new(image(&data, level)),
            brokers: data,
            transactions: None,
            groups: None,
            markers: Vec::new(),
            backing_off: Vec::new(),
            next_id: 100,
            next_token: 0,
            event_log: Vec::new(),
        };

        let internal = ["__consumer_offsets", "__transaction_state"];
        cluster.brokers.extend(internal.map(|topic| Broker::new(topic, 0)));
        cluster.start_all();
        cluster
    }

    /// Returns the index of the broker that hosts the group coordinator.
    pub(super) fn group_coordinator(&self) -> usize {
        self.brokers.len() - 2
    }

    /// Returns the index of the broker that hosts the transaction coordinator.
    pub(super) fn transaction_coordinator(&self) -> usize {
        self.brokers.len() - 1
    }

    pub(super) fn one_of(&mut self, count: usize) -> usize {
        (self.choose)(count)
    }

    pub(super) fn chance(&mut self, percent: usize) -> bool {
        self.one_of(100) < percent
    }

    pub(super) fn trace(&mut self, event: String) {
        self.event_log.push(event);
    }

    pub(super) fn now(&self) -> i64 {
        self.clock.now()
    }

    pub(super) fn start_all(&mut self) {
        for broker in 0..self.brokers.len() {
            if self.brokers[broker].partition().is_none() {
                self.start(broker);
            }
        }
    }

    pub(super) fn start(&mut self, broker: usize) {
        let partition = self.brokers[broker].start(&self.clock);
        let ends = (partition.high_watermark(), partition.log_end_offset());
        self.trace(format!("broker {broker} starts, with high watermark and end {ends:?}"));
        if broker == self.group_coordinator() {
            self.groups = Some(coordinator(partition, &self.clock, &self.image));
        } else if broker == self.transaction_coordinator() {
            self.transactions = Some(coordinator(partition, &self.clock, &self.image));
        }
        self.take_calls();
    }

    /// Kills a broker process. All its writes remain on disk.
    pub(super) fn kill(&mut self, broker: usize) {
        self.trace(format!("broker {broker} is killed"));
        self.brokers[broker].kill();
        if broker == self.group_coordinator() {
            self.groups = None;
        } else if broker == self.transaction_coordinator() {
            self.transactions = None;
            self.backing_off.clear();
            // Markers sent by the killed coordinator may still arrive.
            let mut markers = std::mem::take(&mut self.markers);
            markers.retain(|_| self.chance(50));
            self.markers = markers;
        }
    }

    /// Corrupts a byte in a copy of `__transaction_state`, and checks that this replica reports the damage instead of loading
    /// a coordinator. The intact replica must be started next.
    pub(super) fn corrupt_transaction_state(&mut self) {
        let index = self.transaction_coordinator();
        let Some(partition) = self.brokers[index].partition().filter(|partition| partition.size() > 0) else { return };
        let now = self.now();
        partition.with_log(|log| log.flush().and_then(|()| log.save_manifest())).unwrap();
        let segments = partition.with_log(|log| log.segment_infos(now)).unwrap();
        let segment = segments[self.one_of(segments.len())];
        let position = self.one_of(segment.bytes as usize);

        let intact = &self.brokers[index];
        let fs = Arc::new(intact.fs.crash(intact.fs.operations(), &mut |count| count - 1));
        fs.damage(Path::new(&format!("/data/{}/{:020}.log", intact.id, segment.start)), position);
        let mut damaged = Broker { fs, epoch: intact.epoch, ..Broker::new(&intact.id.topic, 0) };
        assert!(
            !can_load::<TxnCoordinatorShard>(&damaged.start(&self.clock)),
            "byte {position} of {segment:?} was ignored"
        );
        assert_eq!(damaged.manager().unwrap().damaged().len(), 1);
        self.kill(index);
    }

    fn token(&mut self) -> PendingRequestId {
        self.next_token += 1;
        PendingRequestId(self.next_token)
    }

    /// Sends a request to the group coordinator.
    ///
    /// # Errors
    /// NOT_COORDINATOR if the coordinator is not running.
    pub(super) fn ask_groups(
        &mut self,
        ask: impl FnOnce(&mut GroupCoordinatorShard, PendingRequestId, i64) -> CoordinatorResultOf<GroupCoordinatorShard>,
    ) -> Result<oneshot::Receiver<<GroupCoordinatorShard as Coordinator>::Reply>, ErrorCode> {
        let token = self.token();
        let (shard, _) = self.groups.as_ref().ok_or(ErrorCode::NOT_COORDINATOR)?;
        Ok(shard.send_request(token, ask))
    }

    /// Sends a request to the transaction coordinator.
    ///
    /// # Errors
    /// NOT_COORDINATOR if the coordinator is not running.
    pub(super) fn ask_transactions(
        &mut self,
        ask: impl FnOnce(&mut TxnCoordinatorShard, PendingRequestId, i64) -> CoordinatorResultOf<TxnCoordinatorShard>,
    ) -> Result<oneshot::Receiver<<TxnCoordinatorShard as Coordinator>::Reply>, ErrorCode> {
        let token = self.token();
        let (shard, _) = self.transactions.as_ref().ok_or(ErrorCode::NOT_COORDINATOR)?;
        let reply = shard.send_request(token, ask);
        self.take_calls();
        Ok(reply)
    }

    /// Inspects the group coordinator's state, if it is running.
    pub(super) fn look_at_groups<R>(&self, inspect: impl FnOnce(&GroupCoordinatorShard) -> R) -> Option<R> {
        self.groups.as_ref().map(|(groups, _)| groups.read(inspect).unwrap())
    }

    /// Inspects the transaction coordinator's state, if it is running.
    pub(super) fn look_at_transactions<R>(&self, inspect: impl FnOnce(&TxnCoordinatorShard) -> R) -> Option<R> {
        self.transactions.as_ref().map(|(transactions, _)| transactions.read(inspect).unwrap())
    }

    /// Returns a new producer id.
    pub(super) fn new_producer_id(&mut self) -> ProducerId {
        self.next_id += 1;
        self.next_id
    }

    /// Drains the transaction coordinator's outgoing requests.
    fn take_calls(&mut self) {
        while let Some((shard, inbox)) = &mut self.transactions
            && let Ok(call) = inbox.calls.try_recv()
        {
            match call {
                TxnCoordinatorRpc::WriteMarker(marker) => self.markers.push(marker),
                TxnCoordinatorRpc::Rest(id) => self.backing_off.push(id),
                TxnCoordinatorRpc::AllocateProducerId => {
                    self.next_id += 1;
                    let answer = TxnCoordinatorRpcResult::ProducerId(Ok(self.next_id));
                    shard.step(self.clock.now(), |machine, now| machine.on_answer(answer, now));
                }
            }
        }
    }

    fn answer(&mut self, answer: TxnCoordinatorRpcResult) {
        if let Some((shard, _)) = &self.transactions {
            shard.step(self.now(), |machine, now| machine.on_answer(answer, now));
        }
        self.take_calls();
    }

    /// Returns whether there are markers that were not written yet.
    pub(super) fn has_markers(&self) -> bool {
        !self.markers.is_empty() || !self.backing_off.is_empty()
    }

    /// Delivers one of the markers. It is sent again if it cannot be written, or if the response is lost.
    pub(super) fn deliver_marker(&mut self) {
        if let Some(id) = self.backing_off.pop() {
            self.answer(TxnCoordinatorRpcResult::Rested(id));
        }
        if self.markers.is_empty() {
            return;
        }

        let at = self.one_of(self.markers.len());
        let marker = self.markers[at].clone();
        let code = self.write_marker(&marker);
        self.trace(format!("{marker:?}: {code}"));

        let is_done = matches!(
            code,
            ErrorCode::NONE | ErrorCode::INVALID_PRODUCER_EPOCH | ErrorCode::TRANSACTION_COORDINATOR_FENCED
        );
        if is_done && self.chance(90) {
            self.markers.swap_remove(at);
            // A response to an earlier coordinator is lost.
            if marker.coordinator_epoch == self.brokers[self.transaction_coordinator()].epoch {
                self.answer(TxnCoordinatorRpcResult::Marked(marker));
            }
        }
    }

    fn write_marker(&mut self, marker: &TxnMarker) -> ErrorCode {
        let TxnMarker { partition, producer, committed, coordinator_epoch, version, .. } = marker.clone();
        let end = CoordinatorEndTxnMarker { producer, committed, coordinator_epoch, version };
        if partition == self.brokers[self.group_coordinator()].id {
            let pending = self.ask_groups(|groups, token, _| groups.end_transaction(token.into(), end));
            let Ok(mut reply) = pending else { return ErrorCode::NOT_COORDINATOR };
            let TxnMarkerWriteResult(code) = reply.try_recv().unwrap().try_into().unwrap();
            return code;
        }

        let now = self.now();
        let broker = self.brokers.iter_mut().find(|broker| broker.id == partition).unwrap();
        let Some(found) = broker.partition() else { return ErrorCode::NOT_LEADER_OR_FOLLOWER };
        let append_options = AppendOptions {
            origin: AppendOrigin::Coordinator,
            guard: TxnVerificationGuard::Open,
            transaction_version: version,
        };
        let appended = found.append_as_leader(marker_batch(&end, now).unwrap(), append_options, now, RequiredAcks::All);
        broker.replicate(self.clock.monotonic());
        appended.map_or_else(|error| error.code(), |_| ErrorCode::NONE)
    }

    /// Delivers markers until there are none.
    pub(super) fn deliver_all(&mut self) {
        while self.has_markers() {
            self.deliver_marker();
        }
    }

    /// Advances the clock, and runs the coordinators' expired timers.
    pub(super) fn pass(&mut self, time: Duration) {
        self.clock.advance(time);
        let now = self.now();
        run_due_timers(self.transactions.as_ref(), now);
        run_due_timers(self.groups.as_ref(), now);
        self.take_calls();
    }

    /// Returns when a coordinator has work to do, on the monotonic clock.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        let groups = self.look_at_groups(Coordinator::next_deadline).flatten();
        let transactions = self.look_at_transactions(Coordinator::next_deadline).flatten();
        let next = groups.into_iter().chain(transactions).min()?;
        Some(Duration::from_millis(u64::try_from(next - NOW).unwrap_or(0)))
    }

    /// Returns the offset that a group has committed, or `None` while a transaction may change it.
    pub(super) fn stable_offset(&self, group: &str, topic: &str, partition: i32) -> Option<i64> {
        let read = |groups: &GroupCoordinatorShard| {
            let topics = OffsetFetchSelection::Named(vec![(topic.to_owned(), vec![partition])]);
            let fetched = groups.fetch_offsets(group, &topics, &self.image);
            let offset = fetched.first().and_then(|(_, found)| found[0].1.as_ref()).map_or(-1, |found| found.offset);
            (!groups.is_unstable(group, topic, partition)).then_some(offset)
        };
        self.look_at_groups(read).flatten()
    }
}

/// Builds the cluster's metadata image: its `transaction.version` level and its topics.
pub(super) fn image(data: &[Broker], level: i16) -> MetadataImage {
    let mut image = MetadataImage::default();
    if level > 0 {
        let level = FeatureLevelRecord { name: "transaction.version".into(), feature_level: level };
        image.apply(&MetadataRecord::FeatureLevel(level)).unwrap();
    }

    for TopicPartition { topic, partition } in data.iter().map(Broker::id) {
        let id = topic_id(topic);
        if *partition == 0 {
            image.apply(&MetadataRecord::Topic(TopicRecord { name: topic.as_str().into(), topic_id: id })).unwrap();
        }
        let record = PartitionRecord { partition_id: *partition, topic_id: id, leader: LEADER, ..Default::default() };
        image.apply(&MetadataRecord::Partition(record)).unwrap();
    }
    image
}
