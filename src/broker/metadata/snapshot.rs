//! Converts the image to the minimal list of records that rebuilds it, which is the content of a snapshot.

use strandline_common::ids::NodeId;
use strandline_protocol::Str;

use super::acls;
use super::image::{BrokerImage, MetadataImage, PartitionImage, RECOVERING, TopicImage};
use super::plan::credential_record;
use super::records::{
    BrokerEndpoint, BrokerFeature, ConfigRecord, FeatureLevelRecord, MetadataRecord, NewReplica, PartitionRecord,
    ProducerIdsRecord, RegisterBrokerRecord, TopicRecord,
};

/// The feature that versions the record format. Its level must be the first record.
const METADATA_VERSION: &str = "metadata.version";

impl MetadataImage {
    /// Returns the records that rebuild this image from an empty one, in the order Kafka uses.
    pub fn records(&self) -> Vec<MetadataRecord> {
        let (version, others): (Vec<_>, Vec<_>) =
            self.features().iter().partition(|(name, _)| *name == METADATA_VERSION);
        let mut records: Vec<MetadataRecord> =
            version.into_iter().chain(others).map(|(name, level)| feature(name, *level)).collect();
        records.extend(self.disabled_features.iter().map(|name| feature(name, 0)));
        records.extend(self.brokers().map(broker));

        let mut topics: Vec<&TopicImage> = self.topics().collect();
        topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        for topic in topics {
            let record = TopicRecord { name: Str::from(topic.name.as_str()), topic_id: topic.id };
            records.push(MetadataRecord::Topic(record));
            records.extend(
                (0..).zip(&topic.partitions).map(|(index, partition_image)| partition(topic, index, partition_image)),
            );
        }

        let mut configs: Vec<_> = self.configs.iter().collect();
        configs.sort_unstable();
        for ((kind, name), values) in configs {
            records.extend(values.iter().map(|(key, value)| {
                MetadataRecord::Config(ConfigRecord {
                    resource_type: *kind as i8,
                    resource_name: Str::from(name.as_str()),
                    name: Str::from(key.as_str()),
                    value: Some(Str::from(value.as_str())),
                })
            }));
        }

        let users = self.scram_users();
        records.extend(users.map(|user| credential_record(user.name, user.mechanism, user.credential)));
        records.extend(self.delegation_tokens().iter().map(|token| MetadataRecord::DelegationToken(token.record())));
        records.extend(self.counters_record());
        records.extend(self.acls().entries().map(|(id, acl)| acls::record(acl, id)));
        records.extend(self.quotas().records());
        let foreign = self.unknown_records.iter();
        records.extend(foreign.map(|other| MetadataRecord::Other { key: other.key, value: other.value.clone() }));
        records
    }

    /// Returns the record that preserves the next producer ID and the highest broker epoch, if either needs one. An
    /// UnregisterBrokerRecord cannot carry the epoch, because Kafka rejects that record for an unknown broker.
    fn counters_record(&self) -> Option<MetadataRecord> {
        let registered_epoch = self.brokers().map(|broker| broker.epoch).max().unwrap_or(0);
        let broker_epoch = if self.broker_epoch > registered_epoch { self.broker_epoch } else { -1 };
        let next_producer_id = self.next_producer_id();

        let record = ProducerIdsRecord { broker_id: -1, broker_epoch, next_producer_id };
        (next_producer_id > 0 || broker_epoch > 0).then_some(MetadataRecord::ProducerIds(record))
    }
}

fn feature(name: &str, level: i16) -> MetadataRecord {
    MetadataRecord::FeatureLevel(FeatureLevelRecord { name: Str::from(name), feature_level: level })
}

fn broker(broker: &BrokerImage) -> MetadataRecord {
    let endpoints = broker.endpoints.iter().map(|endpoint| BrokerEndpoint {
        name: Str::from(endpoint.listener.as_str()),
        host: Str::from(endpoint.host.as_str()),
        port: endpoint.port,
        security_protocol: endpoint.security_protocol,
    });
    let features = broker.features.iter().map(|feature| BrokerFeature {
        name: Str::from(feature.name.as_str()),
        min_supported_version: feature.min_level,
        max_supported_version: feature.max_level,
    });

    MetadataRecord::RegisterBroker(RegisterBrokerRecord {
        broker_id: broker.id,
        incarnation_id: broker.incarnation_id,
        broker_epoch: broker.epoch,
        end_points: endpoints.collect(),
        features: features.collect(),
        rack: broker.rack.as_deref().map(Str::from),
        fenced: broker.fenced,
        is_cordoned: broker.starts_cordoned,
        is_full: broker.is_full,
        session_timeout_ms: broker.session_timeout_ms,
        in_controlled_shutdown: broker.in_controlled_shutdown,
        log_dirs: broker.log_dirs.clone(),
        ..Default::default()
    })
}

fn partition(topic: &TopicImage, index: i32, partition: &PartitionImage) -> MetadataRecord {
    let new_replica = |(&broker_id, &assignment_epoch)| NewReplica { broker_id, assignment_epoch };
    MetadataRecord::Partition(PartitionRecord {
        partition_id: index,
        topic_id: topic.id,
        replicas: partition.replicas.clone(),
        isr: partition.isr.clone(),
        leader: partition.leader,
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
        directories: partition.directories.clone(),
        adding_replicas: partition.adding.clone(),
        removing_replicas: partition.removing.clone(),
        leader_recovery_state: if partition.is_leader_recovering { RECOVERING } else { 0 },
        eligible_leader_replicas: non_empty(&partition.eligible),
        last_known_elr: non_empty(&partition.last_known_eligible),
        new_replicas: partition.assignment_epochs.iter().map(new_replica).collect(),
    })
}

/// Returns `None` for an empty list, because Kafka omits the field in that case.
fn non_empty(nodes: &[NodeId]) -> Option<Vec<NodeId>> {
    (!nodes.is_empty()).then(|| nodes.to_vec())
}
