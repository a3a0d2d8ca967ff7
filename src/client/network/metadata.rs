//! The client's view of the cluster: its brokers, and the leaders of the topics that were requested.
//!
//! A [`MetadataSnapshot`] is immutable; each response is merged into a new snapshot. If two responses disagree about a
//! partition's leader, the higher leader epoch wins (KIP-320), unless the topic was recreated with a new topic id. A
//! response with an older leader epoch neither adds nor removes brokers.

use std::collections::HashMap;
use std::sync::Arc;

use strandline_common::address::HostPort;
use strandline_common::ids::{LeaderEpoch, NodeId, TopicPartition, Uuid};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::metadata::{MetadataResponse, MetadataResponsePartition, MetadataResponseTopic};

/// A broker and its address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedBrokerMetadata {
    /// `node.id`
    pub id: NodeId,
    /// The advertised host.
    pub host: String,
    /// The advertised port.
    pub port: u16,
    /// `broker.rack`
    pub rack: Option<String>,
}

impl CachedBrokerMetadata {
    /// Returns the broker's advertised address.
    pub fn address(&self) -> HostPort {
        HostPort::new(&self.host, self.port)
    }

    pub(crate) fn is_at(&self, address: &HostPort) -> bool {
        self.host == address.host && self.port == address.port
    }
}

/// The cached metadata of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedPartitionMetadata {
    /// The leader, if there is one.
    pub leader: Option<NodeId>,
    /// The leader epoch; -1 if the broker did not return it.
    pub leader_epoch: LeaderEpoch,
    /// The replicas, starting with the preferred leader.
    pub replicas: Vec<NodeId>,
    /// The in-sync replicas.
    pub isr: Vec<NodeId>,
    /// The offline replicas.
    pub offline: Vec<NodeId>,
}

/// The cached metadata of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedTopicMetadata {
    /// The topic name.
    pub name: Arc<str>,
    /// The topic id; [`Uuid::ZERO`] if the broker did not return one.
    pub id: Uuid,
    /// Whether this is one of Kafka's internal topics.
    pub internal: bool,
    /// The partitions, by index.
    pub partitions: Vec<CachedPartitionMetadata>,
}

/// A snapshot of the cluster's metadata.
#[derive(Debug, Clone, Default)]
pub struct MetadataSnapshot {
    /// The cluster id.
    pub cluster_id: Option<String>,
    /// The broker for admin requests.
    pub controller: Option<NodeId>,
    /// The brokers, by node id.
    pub brokers: HashMap<NodeId, CachedBrokerMetadata>,
    /// The topics that were requested and exist.
    pub topics: HashMap<Arc<str>, Arc<CachedTopicMetadata>>,
    /// The errors of topics that were requested.
    pub errors: HashMap<Arc<str>, ErrorCode>,
}

/// A partition of a metadata response that is also in a snapshot.
struct KnownPartition<'a> {
    topic: &'a str,
    cached_epoch: LeaderEpoch,
    reported: &'a MetadataResponsePartition,
}

impl MetadataSnapshot {
    /// Returns the leader of a partition, and its epoch.
    pub fn leader(&self, topic: &str, partition: i32) -> Option<(NodeId, LeaderEpoch)> {
        let partition = self.partition(topic, partition)?;
        Some((partition.leader?, partition.leader_epoch))
    }

    /// Returns the leader of a partition and its epoch, or the error that explains why there is none.
    pub fn leader_or_error(&self, partition: &TopicPartition) -> Result<(NodeId, LeaderEpoch), ErrorCode> {
        let topic = partition.topic.as_str();
        self.leader(topic, partition.partition).ok_or_else(|| {
            let exists = self.topics.contains_key(topic);
            let code = if exists { ErrorCode::LEADER_NOT_AVAILABLE } else { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION };
            self.errors.get(topic).copied().unwrap_or(code)
        })
    }

    /// Returns a partition.
    pub fn partition(&self, topic: &str, partition: i32) -> Option<&CachedPartitionMetadata> {
        self.topics.get(topic)?.partitions.get(usize::try_from(partition).ok()?)
    }

    /// Returns the id of a topic; [`Uuid::ZERO`] if it is not known.
    pub fn topic_id(&self, topic: &str) -> Uuid {
        self.topics.get(topic).map_or(Uuid::ZERO, |topic| topic.id)
    }

    /// Returns the name of the topic with this id.
    pub fn topic_name(&self, id: Uuid) -> Option<&Arc<str>> {
        self.topics.values().find(|topic| topic.id == id).map(|topic| &topic.name)
    }

    /// Returns a snapshot with `response` merged in. If the response covers `all` topics, topics missing from it are
    /// removed.
    pub fn merged_with(&self, response: &MetadataResponse, all: bool) -> MetadataSnapshot {
        let mut topics = if all { HashMap::new() } else { self.topics.clone() };
        let mut errors = if all { HashMap::new() } else { self.errors.clone() };
        for topic in &response.topics {
            let Some(name) = topic.name.as_deref() else { continue };
            let known = self.topics.get(name);
            let name: Arc<str> = known.map_or_else(|| name.into(), |known| known.name.clone());
            match topic.error_code {
                ErrorCode::NONE => {
                    errors.remove(&name);
                    topics.insert(name.clone(), Arc::new(topic_view(name, topic, known)));
                }
                code => {
                    // A deleted topic is removed. Other errors may be temporary, so cached metadata is kept unless
                    // `all` is set.
                    if matches!(code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID) {
                        topics.remove(&name);
                    }
                    errors.insert(name, code);
                }
            }
        }

        let mut brokers = broker_views(response);
        // The response comes from a broker with stale metadata, so it may update addresses but not add or remove
        // brokers.
        if self.is_newer_than(response) {
            let known = self.brokers.iter().map(|(id, known)| (*id, brokers.get(id).unwrap_or(known).clone()));
            brokers = known.collect();
        }

        MetadataSnapshot {
            cluster_id: response.cluster_id.as_ref().map(ToString::to_string).or_else(|| self.cluster_id.clone()),
            controller: (response.controller_id >= 0).then_some(response.controller_id),
            brokers,
            topics,
            errors,
        }
    }

    /// Returns the partitions that a broker leads.
    pub(crate) fn led_by(&self, node: NodeId) -> impl Iterator<Item = &CachedPartitionMetadata> {
        let partitions = self.topics.values().flat_map(|topic| &topic.partitions);
        partitions.filter(move |partition| partition.leader == Some(node))
    }

    /// Returns whether `response` has an older leader epoch for any partition.
    pub(crate) fn is_newer_than(&self, response: &MetadataResponse) -> bool {
        self.known_partitions(response).any(|known| (0..known.cached_epoch).contains(&known.reported.leader_epoch))
    }

    /// Returns a snapshot that takes from `response` only the partitions with a higher leader epoch, and their leaders'
    /// addresses.
    pub(crate) fn with_newer_leaders(&self, response: &MetadataResponse) -> MetadataSnapshot {
        let mut view = self.clone();
        let mut brokers = broker_views(response);
        for KnownPartition { topic: name, cached_epoch, reported: partition } in self.known_partitions(response) {
            if partition.leader_epoch > cached_epoch
                && let Some(topic) = view.topics.get_mut(name)
            {
                Arc::make_mut(topic).partitions[partition.partition_index as usize] = partition_view(partition);
                view.brokers.extend(brokers.remove_entry(&partition.leader_id));
            }
        }
        view
    }

    /// Returns the partitions of `response` that are also in this snapshot.
    fn known_partitions<'a>(&'a self, response: &'a MetadataResponse) -> impl Iterator<Item = KnownPartition<'a>> {
        response.topics.iter().flat_map(move |topic| {
            let name = topic.name.as_deref().filter(|name| self.topic_id(name) == topic.topic_id);
            topic.partitions.iter().filter_map(move |partition| {
                let known = self.partition(name?, partition.partition_index)?;
                Some(KnownPartition { topic: name?, cached_epoch: known.leader_epoch, reported: partition })
            })
        })
    }

    /// Returns a snapshot updated with a leader hint from a response (KIP-951), or `None` if the hint is not newer, or
    /// its partition or the leader's address is unknown.
    pub fn with_leader(
        &self,
        topic: &str,
        partition: i32,
        leader: NodeId,
        epoch: LeaderEpoch,
        endpoint: Option<CachedBrokerMetadata>,
    ) -> Option<MetadataSnapshot> {
        let known = self.partition(topic, partition)?;
        if leader < 0 || epoch <= known.leader_epoch || (endpoint.is_none() && !self.brokers.contains_key(&leader)) {
            return None;
        }

        let mut view = self.clone();
        let topic = view.topics.get_mut(topic)?;
        let partition = Arc::make_mut(topic).partitions.get_mut(partition as usize)?;
        partition.leader = Some(leader);
        partition.leader_epoch = epoch;
        if let Some(endpoint) = endpoint {
            view.brokers.insert(leader, endpoint);
        }
        Some(view)
    }
}

fn broker_views(response: &MetadataResponse) -> HashMap<NodeId, CachedBrokerMetadata> {
    let brokers = response.brokers.iter().filter_map(|broker| {
        let view = CachedBrokerMetadata {
            id: broker.node_id,
            host: broker.host.to_string(),
            port: u16::try_from(broker.port).ok()?,
            rack: broker.rack.as_ref().map(ToString::to_string),
        };
        Some((broker.node_id, view))
    });
    brokers.collect()
}

fn partition_view(partition: &MetadataResponsePartition) -> CachedPartitionMetadata {
    CachedPartitionMetadata {
        leader: (partition.leader_id >= 0).then_some(partition.leader_id),
        leader_epoch: partition.leader_epoch,
        replicas: partition.replica_nodes.clone(),
        isr: partition.isr_nodes.clone(),
        offline: partition.offline_replicas.clone(),
    }
}

fn topic_view(
    name: Arc<str>,
    topic: &MetadataResponseTopic,
    known: Option<&Arc<CachedTopicMetadata>>,
) -> CachedTopicMetadata {
    // Ignore the cached metadata if the topic was recreated.
    let known = known.filter(|known| known.id == topic.topic_id);

    let count = topic.partitions.len();
    let empty = CachedPartitionMetadata {
        leader: None,
        leader_epoch: -1,
        replicas: Vec::new(),
        isr: Vec::new(),
        offline: Vec::new(),
    };
    let mut partitions = vec![empty; count];

    for partition in &topic.partitions {
        let Some(index) = usize::try_from(partition.partition_index).ok().filter(|index| *index < count) else {
            continue;
        };
        let cached = known.and_then(|known| known.partitions.get(index));
        // A lagging broker must not roll back a leader that is already known with a higher epoch.
        let newer = cached.filter(|cached| partition.leader_epoch >= 0 && cached.leader_epoch > partition.leader_epoch);
        partitions[index] = newer.cloned().unwrap_or_else(|| partition_view(partition));
    }
    CachedTopicMetadata { name, id: topic.topic_id, internal: topic.is_internal, partitions }
}

#[cfg(test)]
mod tests {
    use strandline_protocol::messages::metadata::MetadataResponseBroker;

    use super::*;

    fn response(id: Uuid, leader: NodeId, epoch: LeaderEpoch) -> MetadataResponse {
        let partition = MetadataResponsePartition {
            leader_id: leader,
            leader_epoch: epoch,
            ..MetadataResponsePartition::default()
        };
        let topic = MetadataResponseTopic {
            name: Some("t".into()),
            topic_id: id,
            partitions: vec![partition],
            ..MetadataResponseTopic::default()
        };
        let broker = MetadataResponseBroker { node_id: 1, host: "a".into(), port: 9092, rack: None };
        MetadataResponse { brokers: vec![broker], topics: vec![topic], ..MetadataResponse::default() }
    }

    #[test]
    fn the_leader_with_the_higher_epoch_wins() {
        let id = Uuid([1; 16]);
        let view = MetadataSnapshot::default().merged_with(&response(id, 1, 5), false);
        assert_eq!(view.leader("t", 0), Some((1, 5)));
        assert_eq!(view.merged_with(&response(id, 2, 4), false).leader("t", 0), Some((1, 5)));
        assert_eq!(view.merged_with(&response(id, 2, 6), false).leader("t", 0), Some((2, 6)));
        // A recreated topic's leader epochs restart at 0.
        assert_eq!(view.merged_with(&response(Uuid([2; 16]), 2, 0), false).leader("t", 0), Some((2, 0)));
    }

    #[test]
    fn a_stale_response_changes_neither_leaders_nor_brokers() {
        let id = Uuid([1; 16]);
        let view = MetadataSnapshot::default().merged_with(&response(id, 1, 5), false);
        let mut stale = response(id, 2, 4);
        stale.brokers[0].node_id = 2;
        for after in [view.merged_with(&stale, false), view.with_newer_leaders(&stale)] {
            assert_eq!(after.leader("t", 0), Some((1, 5)));
            assert_eq!(after.brokers, view.brokers);
        }
    }

    #[test]
    fn a_deleted_topic_is_forgotten() {
        let view = MetadataSnapshot::default().merged_with(&response(Uuid([1; 16]), 1, 5), false);
        let mut gone = response(Uuid::ZERO, -1, -1);
        gone.topics[0].error_code = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
        gone.topics[0].partitions.clear();
        let after = view.merged_with(&gone, false);
        assert!(after.topics.is_empty());
        assert_eq!(after.errors.get("t"), Some(&ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        gone.topics[0].error_code = ErrorCode::LEADER_NOT_AVAILABLE;
        assert_eq!(view.merged_with(&gone, false).leader("t", 0), Some((1, 5)));
        assert!(view.merged_with(&MetadataResponse::default(), true).topics.is_empty());
    }

    #[test]
    fn a_leader_hint_needs_a_newer_epoch_and_a_known_address() {
        let view = MetadataSnapshot::default().merged_with(&response(Uuid([1; 16]), 1, 5), false);
        let endpoint = CachedBrokerMetadata { id: 2, host: "b".into(), port: 9092, rack: None };
        assert!(view.with_leader("t", 0, 2, 6, None).is_none());
        assert!(view.with_leader("t", 0, 2, 5, Some(endpoint.clone())).is_none());
        let after = view.with_leader("t", 0, 2, 6, Some(endpoint)).unwrap();
        assert_eq!((after.leader("t", 0), after.brokers.len()), (Some((2, 6)), 2));
    }
}
