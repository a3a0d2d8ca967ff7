//! The brokers and their controller. Metadata reaches every running broker immediately.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use strandline_common::clock::Clock;
use strandline_common::ids::{NodeId, Offset, TopicPartition, Uuid};
use strandline_log::fs::memory::MemoryFs;
use strandline_log::leader_epoch::LeaderEpochEnd;
use strandline_log::{FileCache, LogConfig, LogDir, ReadError, checkpoint};
use strandline_metadata::MetadataRecord;
use strandline_metadata::plan::{self, AlterIsr, CreateTopic, IsrMember, NewBrokerRegistration};
use strandline_replica::{
    FetchError, FetchRequestReplicaState, FetchResult, IsrChangeRequest, IsrState, LeaderFetchData, Partition,
    PartitionReadParams, PartitionSpec, ReplicaManager,
};
use tokio::sync::mpsc::UnboundedReceiver;

use super::model::Entry;
use super::{InjectedBug, World};
use crate::TOPIC;
use crate::brokers::{DATA, spec};

/// A machine. Its disk outlives its broker.
#[derive(Default)]
pub(super) struct Node {
    fs: Arc<MemoryFs>,
    pub(super) process: Option<Process>,
    /// What the replica's log would contain without compaction.
    pub(super) history: Vec<Entry>,
    /// The last state that the broker applied. A restart begins with this stale state.
    last_spec: Option<PartitionSpec>,
    /// The cleaner's checkpoint before the last truncation, until the cleaner writes a new one.
    pub(super) cleaned_before_truncation: Option<Offset>,
}

/// A running broker.
pub(super) struct Process {
    pub(super) manager: ReplicaManager,
    isr_requests: UnboundedReceiver<IsrChangeRequest>,
}

/// Returns the settings of a topic whose tombstones, markers and producers expire quickly.
fn log_config() -> LogConfig {
    LogConfig {
        compact: true,
        delete: false,
        segment_bytes: 400,
        min_cleanable_dirty_ratio: 0.0,
        delete_retention_ms: 100,
        producer_id_expiration_ms: 100,
        file_delete_delay_ms: 3_000,
        ..LogConfig::default()
    }
}

impl World {
    pub(super) fn manager(&self, id: NodeId) -> Option<&ReplicaManager> {
        self.nodes[&id].process.as_ref().map(|process| &process.manager)
    }

    pub(super) fn replica(&self, id: NodeId) -> Option<Arc<Partition>> {
        self.manager(id)?.get(TOPIC, 0)
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        Some(self.image.partition(TOPIC, 0)?.leader).filter(|leader| *leader >= 0)
    }

    pub(super) fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    fn broker_epoch(&self, id: NodeId) -> i64 {
        self.image.broker(id).unwrap().epoch
    }

    /// Starts a broker, which applies its stale metadata before it registers.
    pub(super) fn start(&mut self, id: NodeId) {
        let node = &self.nodes[&id];
        if let Some(cleaned_to) = node.cleaned_before_truncation
            && self.bug == InjectedBug::KeepsCleanerOffset
        {
            let offsets = [(TopicPartition::new(TOPIC, 0), cleaned_to)].into();
            checkpoint::write(node.fs.as_ref(), Path::new(DATA), checkpoint::CLEANER, &offsets).unwrap();
        }

        let dir = LogDir::open(FileCache::new(node.fs.clone(), 64), Path::new(DATA), "test").unwrap();
        let previous_epoch = dir.previous_broker_epoch().unwrap_or(-1);
        let mut manager = ReplicaManager::new(dir, self.clock.clone()).unwrap();
        manager.begin_deferring();
        manager.apply(node.last_spec.iter().filter(|spec| spec.replicas.contains(&id)).cloned().collect());

        let log_dir = Uuid([u8::try_from(id).unwrap() + 1; 16]);
        let registration =
            NewBrokerRegistration { previous_epoch, ..NewBrokerRegistration::new(id, "localhost", 9092, log_dir) };
        self.commit(plan::register_broker(&self.image, &registration, false).unwrap());
        manager.set_broker_epoch(self.broker_epoch(id));
        manager.end_deferring();

        let isr_requests = manager.isr_requests().unwrap();
        self.node(id).process = Some(Process { manager, isr_requests });
        self.commit(plan::unfence_broker(&self.image, id));
    }

    /// Stops a broker, or kills it.
    pub(super) fn stop(&mut self, id: NodeId, is_clean: bool) {
        let Some(process) = self.node(id).process.take() else { return };
        if is_clean {
            process.manager.close().unwrap();
        }
        drop(process);
        self.commit(plan::fence_broker(&self.image, id));
    }

    /// Deletes the topic if it exists, and creates a new one with its name.
    pub(super) fn create_topic(&mut self, replicas: Vec<NodeId>) {
        let deletion = self.image.topic(TOPIC).map(plan::delete_topic).unwrap_or_default();
        self.commit(deletion);
        self.written.clear();
        self.anchored_epoch = None;

        let assignments = BTreeMap::from([(0, replicas)]);
        let topic = CreateTopic {
            name: TOPIC.into(),
            partitions: -1,
            replication_factor: -1,
            assignments,
            ..Default::default()
        };
        let no_settings: [(&str, &str); 0] = [];
        let values = Arc::new(strandline_config::ConfigValues::broker(no_settings).unwrap().0);
        self.commit(plan::create_topic(&self.image, &topic, &values).unwrap());
    }

    /// Applies records to the image and to the running brokers.
    pub(super) fn commit(&mut self, records: Vec<MetadataRecord>) {
        records.iter().for_each(|record| self.image.apply(record).unwrap());
        super::NODES.into_iter().for_each(|id| self.publish(id));
    }

    fn publish(&mut self, id: NodeId) {
        let mut current = spec(&self.image, id, 1, log_config());
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(Process { manager, .. }) = &node.process else { return };

        let topic_id = current.as_ref().map(|spec| spec.topic_id);
        if let Some(deleted) = node.last_spec.take().filter(|last| Some(last.topic_id) != topic_id) {
            manager.remove(vec![deleted]).unwrap();
            node.cleaned_before_truncation = None;
        }
        if let Some(spec) = &mut current {
            spec.assignment_epoch.take_if(|_| self.bug == InjectedBug::ResumesRemovedReplica);
            if spec.replicas.contains(&id) {
                manager.open_blocking(spec.clone()).unwrap();
            }
            manager.apply(vec![spec.clone()]);
        }

        let end = manager.get(TOPIC, 0).map_or(0, |replica| replica.log_end_offset());
        node.history.truncate(usize::try_from(end).unwrap());
        node.last_spec = current;
    }

    /// Sends one fetch from a follower to the leader, and applies the response.
    pub(super) fn fetch(&mut self, id: NodeId) {
        let Some(leader_id) = self.leader().filter(|leader| *leader != id) else { return };
        let Some(follower) = self.replica(id) else { return };
        let now = self.clock.now();

        let position = follower.begin_following(now).unwrap();
        let params = PartitionReadParams {
            offset: position.offset,
            current_leader_epoch: position.leader_epoch,
            last_fetched_epoch: position.last_fetched_epoch,
            max_bytes: 1 << 20,
            min_one: true,
            read_committed: false,
        };
        let broker_epoch = self.broker_epoch(id);
        let state = FetchRequestReplicaState { node: id, broker_epoch, log_start_offset: position.log_start_offset };
        let leader = self.replica(leader_id).unwrap();
        let cleaned_to = follower.with_log(|log| log.cleaned_to());

        let next = match leader.fetch_as_replica(state, params, self.clock.monotonic()) {
            Ok(FetchResult { diverging_epoch: Some(LeaderEpochEnd { epoch, end_offset: leader_end }), .. }) => {
                follower.truncate_diverging(&position, epoch, leader_end, now)
            }
            Ok(FetchResult { records, high_watermark, log_start_offset, .. }) => {
                follower.append_fetched(&position, LeaderFetchData { records, high_watermark, log_start_offset }, now)
            }
            Err(FetchError::Read(ReadError::OffsetOutOfRange { .. })) => {
                follower.handle_offset_out_of_range(&position, leader.log_start_offset()..leader.log_end_offset(), now)
            }
            Err(error) => panic!("{leader_id} rejects a fetch of {id}: {error}"),
        };
        let end = next.unwrap().offset;

        let length = usize::try_from(end).unwrap();
        if end > position.offset {
            self.node(id).history = self.nodes[&leader_id].history[..length].to_vec();
        } else {
            self.node(id).history.truncate(length);
        }
        if end < cleaned_to {
            self.node(id).cleaned_before_truncation = Some(cleaned_to);
            self.stats.truncated_compacted += 1;
        }
        self.decide_isr_requests(leader_id);
    }

    fn decide_isr_requests(&mut self, leader: NodeId) {
        while let Ok(request) = self.node(leader).process.as_mut().unwrap().isr_requests.try_recv() {
            let alteration = AlterIsr {
                leader,
                broker_epoch: self.broker_epoch(leader),
                topic_id: request.topic_id,
                partition: 0,
                leader_epoch: request.leader_epoch,
                partition_epoch: request.partition_epoch,
                isr: request
                    .isr
                    .iter()
                    .map(|member| IsrMember { broker_epoch: self.broker_epoch(member.id), ..*member })
                    .collect(),
            };
            let response = plan::alter_isr(&self.image, &alteration).map_err(|error| error.code).map(|records| {
                self.commit(records);
                let partition = self.image.partition(TOPIC, 0).unwrap();
                IsrState {
                    leader_epoch: partition.leader_epoch,
                    partition_epoch: partition.partition_epoch,
                    isr: partition.isr.clone(),
                }
            });
            self.manager(leader).unwrap().handle_isr_response(&request.id, request.topic_id, response);
        }
        self.complete_reassignment();
    }
}
