//! The cluster state derived from the metadata records: topics, partitions, configs, brokers, features, producer IDs
//! and ACLs.
//!
//! The image only changes through [`MetadataImage::apply`], one record at a time. A broker that replays the log, a
//! follower that receives records incrementally, and the controller that wrote them therefore all have the same image.
//! A record that contradicts the image (such as a partition of an unknown topic) is an error, because the log is
//! corrupt or belongs to another cluster.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use strandline_common::ids::{LeaderEpoch, NodeId, ProducerId, Uuid};
use strandline_security::sasl::scram::{ScramHashAlgorithm, StoredScramCredential};

use super::acls::Acls;
use super::delegation_tokens::DelegationTokens;
use super::quotas::ClientQuotasImage;
use super::records::{
    BrokerEndpoint, BrokerFeature, BrokerRegistrationChangeRecord, ConfigRecord, MetadataRecord, PartitionChangeRecord,
    PartitionRecord, RegisterBrokerRecord, TopicRecord,
};

/// The type of a configurable resource. The discriminants are Kafka's type codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(i8)]
pub enum ResourceType {
    /// A topic. The resource name is the topic name.
    Topic = 2,
    /// A broker. The resource name is the node ID, or empty for the cluster-wide default.
    Broker = 4,
    /// A client metrics subscription.
    ClientMetrics = 16,
    /// A group. The resource name is the group ID.
    Group = 32,
}

impl ResourceType {
    /// Returns the type with the number `code`, if this cluster stores configs for it.
    pub fn from_code(code: i8) -> Option<ResourceType> {
        match code {
            2 => Some(ResourceType::Topic),
            4 => Some(ResourceType::Broker),
            16 => Some(ResourceType::ClientMetrics),
            32 => Some(ResourceType::Group),
            _ => None,
        }
    }
}

/// The explicit configs of one resource: name to value.
pub type ResourceConfigMap = BTreeMap<String, String>;

/// One topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicImage {
    /// The topic name.
    pub name: String,
    /// The topic ID. A recreated topic gets a new ID.
    pub id: Uuid,
    /// The partitions, in index order.
    pub partitions: Vec<PartitionImage>,
}

/// One partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionImage {
    /// The brokers with a replica, the preferred leader first.
    pub replicas: Vec<NodeId>,
    /// The in-sync replicas.
    pub isr: Vec<NodeId>,
    /// The leader's broker id, -1 if there is none.
    pub leader: NodeId,
    /// Incremented by each change record that sets the leader, even to the same broker (as when a replica is removed).
    pub leader_epoch: LeaderEpoch,
    /// Incremented on each change to the partition.
    pub partition_epoch: i32,
    /// The log dir of each replica; zero if unknown.
    pub directories: Vec<Uuid>,
    /// The replicas that a reassignment adds.
    pub adding: Vec<NodeId>,
    /// The replicas that are removed when a reassignment is complete.
    pub removing: Vec<NodeId>,
    /// Whether the leader was elected uncleanly (it may be missing acknowledged records) and has not yet finished
    /// recovery.
    pub is_leader_recovering: bool,
    /// The eligible leader replicas (ELR, KIP-966): outside the ISR, but known to have every acknowledged record.
    pub eligible: Vec<NodeId>,
    /// The last known leader, recorded when the ISR becomes empty. With ELR enabled, the next election clears it.
    pub last_known_eligible: Vec<NodeId>,
    /// The replicas that have not been in sync since a reassignment added them, each with the partition epoch that
    /// added it. The cluster does not rely on any record that such a replica stores.
    pub assignment_epochs: BTreeMap<NodeId, i32>,
}

impl PartitionImage {
    /// Returns whether a reassignment is in progress.
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Returns the number of replicas, excluding those that a reassignment is still adding.
    pub fn established_replica_count(&self) -> usize {
        self.replicas.len().saturating_sub(self.adding.len())
    }
}

/// The address of one of a broker's listeners.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointImage {
    /// The listener's name.
    pub listener: String,
    /// The advertised host.
    pub host: String,
    /// The advertised port.
    pub port: u16,
    /// Kafka's numeric code for the security protocol.
    pub security_protocol: i16,
}

impl From<&BrokerEndpoint> for EndpointImage {
    fn from(endpoint: &BrokerEndpoint) -> EndpointImage {
        EndpointImage {
            listener: endpoint.name.to_string(),
            host: endpoint.host.to_string(),
            port: endpoint.port,
            security_protocol: endpoint.security_protocol,
        }
    }
}

/// The levels of a feature that a broker supports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SupportedFeature {
    /// The feature's name.
    pub name: String,
    /// The lowest supported level.
    pub min_level: i16,
    /// The highest supported level.
    pub max_level: i16,
}

impl From<&BrokerFeature> for SupportedFeature {
    fn from(feature: &BrokerFeature) -> SupportedFeature {
        SupportedFeature {
            name: feature.name.to_string(),
            min_level: feature.min_supported_version,
            max_level: feature.max_supported_version,
        }
    }
}

/// A registered broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerImage {
    /// The broker's node ID.
    pub id: NodeId,
    /// The broker epoch assigned at registration.
    pub epoch: i64,
    /// Whether the broker is fenced. A fenced broker cannot lead partitions and is hidden from clients.
    pub fenced: bool,
    /// Whether the broker is in controlled shutdown. It keeps its replicas, but cannot become a leader or join an ISR.
    pub in_controlled_shutdown: bool,
    /// The broker's rack, if configured.
    pub rack: Option<String>,
    /// The advertised address of each listener.
    pub endpoints: Vec<EndpointImage>,
    /// An ID that changes each time the broker process starts.
    pub incarnation_id: Uuid,
    /// The IDs of the broker's log dirs.
    pub log_dirs: Vec<Uuid>,
    /// The supported features.
    pub features: Vec<SupportedFeature>,
    /// Whether the broker's static config sets `cordoned.log.dirs`. [`MetadataImage::is_cordoned`] also checks the
    /// dynamic config.
    pub starts_cordoned: bool,
    /// Whether the broker's disk is full.
    pub is_full: bool,
    /// The session timeout that the broker uses, or 0 if it has registered none.
    pub session_timeout_ms: i32,
}

impl BrokerImage {
    /// Returns whether the broker may lead a partition or join an ISR.
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.in_controlled_shutdown
    }

    /// Returns the broker's endpoint for `listener`, to advertise to clients that connected through a listener of that
    /// name. An empty name, which never comes from an external client, selects the first endpoint.
    pub fn endpoint(&self, listener: &str) -> Option<&EndpointImage> {
        self.endpoints.iter().find(|endpoint| listener.is_empty() || endpoint.listener == listener)
    }
}

/// An error for a record that contradicts the image.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MetadataImageError {
    /// The topic does not exist.
    #[error("{record} has topic id {id}, which does not exist")]
    UnknownTopic {
        /// The record's kind.
        record: &'static str,
        /// The topic id in the record.
        id: Uuid,
    },
    /// The partition does not exist, or is out of order.
    #[error("{record} has partition {partition} of topic {topic:?}, which has {partitions} partitions")]
    Partition {
        /// The record's kind.
        record: &'static str,
        /// The topic's name.
        topic: String,
        /// The partition index in the record.
        partition: i32,
        /// The number of partitions of the topic.
        partitions: usize,
    },
    /// Two topics have the same name.
    #[error("topic {0:?} already exists")]
    TopicExists(String),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ScramKey {
    pub(super) user: String,
    /// Kafka's mechanism code.
    pub(super) mechanism: i8,
}

/// A user's SCRAM credential for one mechanism.
#[derive(Debug, Clone, Copy)]
pub struct ScramUser<'a> {
    /// The user's name.
    pub name: &'a str,
    /// Kafka's mechanism code.
    pub mechanism: i8,
    /// The credential.
    pub credential: &'a StoredScramCredential,
}

/// The state of the whole cluster, built by applying metadata records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MetadataImage {
    topics: HashMap<String, TopicImage>,
    topic_names: HashMap<Uuid, String>,
    pub(super) configs: HashMap<(ResourceType, String), ResourceConfigMap>,
    brokers: BTreeMap<NodeId, BrokerImage>,
    /// The highest broker epoch in the applied records. The next registration gets a higher epoch.
    pub(super) broker_epoch: i64,
    features: BTreeMap<String, i16>,
    /// The features explicitly set to level 0, as opposed to those that were never set.
    pub(super) disabled_features: BTreeSet<String>,
    next_producer_id: ProducerId,
    partition_count: usize,
    acls: Acls,
    quotas: ClientQuotasImage,
    pub(super) scram: BTreeMap<ScramKey, StoredScramCredential>,
    delegation_tokens: DelegationTokens,
    /// Records from Apache Kafka that this cluster does not use, in order. A snapshot keeps them.
    pub(super) unknown_records: Vec<OpaqueMetadataRecord>,
}

/// Returns the hash algorithm for one of Kafka's SCRAM mechanism codes.
pub fn scram_hash(code: i8) -> Option<ScramHashAlgorithm> {
    [ScramHashAlgorithm::Sha256, ScramHashAlgorithm::Sha512].into_iter().find(|hash| scram_code(*hash) == code)
}

/// Returns Kafka's SCRAM mechanism code for a hash algorithm.
pub fn scram_code(hash: ScramHashAlgorithm) -> i8 {
    match hash {
        ScramHashAlgorithm::Sha256 => 1,
        ScramHashAlgorithm::Sha512 => 2,
    }
}

/// Kafka's leader recovery state for a partition whose leader may be missing acknowledged records.
pub(super) const RECOVERING: i8 = 1;

/// A record that Strandline does not interpret, preserved byte for byte.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OpaqueMetadataRecord {
    pub(super) key: i16,
    pub(super) value: bytes::Bytes,
}

/// The Kafka record types that snapshots omit: the legacy fence and unfence records (7 and 8), and NoOpRecord (20),
/// which an idle Kafka controller writes twice a second.
const DISCARDED_RECORD_TYPES: [i16; 3] = [7, 8, 20];

impl MetadataImage {
    /// Returns the topic with this name.
    pub fn topic(&self, name: &str) -> Option<&TopicImage> {
        self.topics.get(name)
    }

    /// Returns the topic with this id.
    pub fn topic_by_id(&self, id: Uuid) -> Option<&TopicImage> {
        self.topics.get(self.topic_names.get(&id)?)
    }

    /// Returns a partition of a topic.
    pub fn partition(&self, topic: &str, partition: i32) -> Option<&PartitionImage> {
        self.topics.get(topic)?.partitions.get(usize::try_from(partition).ok()?)
    }

    /// Iterates over all topics, in no particular order.
    pub fn topics(&self) -> impl ExactSizeIterator<Item = &TopicImage> {
        self.topics.values()
    }

    /// Returns the total number of partitions across all topics.
    pub fn partitions(&self) -> usize {
        self.partition_count
    }

    /// Returns the explicit configs of a resource, if it has any.
    pub fn configs(&self, kind: ResourceType, name: &str) -> Option<&ResourceConfigMap> {
        // The key is a pair of owned values; an allocation here is cheaper than a second map.
        self.configs.get(&(kind, name.to_owned()))
    }

    /// Iterates over the resources of this type that have explicit configs.
    pub fn resources_with_configs(&self, kind: ResourceType) -> impl Iterator<Item = &str> {
        self.configs.keys().filter(move |(resource_type, _)| *resource_type == kind).map(|(_, name)| name.as_str())
    }

    /// Iterates over all registered brokers, by broker id.
    pub fn brokers(&self) -> impl Iterator<Item = &BrokerImage> {
        self.brokers.values()
    }

    /// Returns the broker with this id, if it is registered.
    pub fn broker(&self, id: NodeId) -> Option<&BrokerImage> {
        self.brokers.get(&id)
    }

    /// Returns whether a broker is excluded from new replica assignments, because its only log dir is in
    /// `cordoned.log.dirs` (KIP-1066).
    pub fn is_cordoned(&self, id: NodeId) -> bool {
        self.dynamic_cordon(id).unwrap_or_else(|| self.broker(id).is_some_and(|broker| broker.starts_cordoned))
    }

    /// Returns whether a broker was cordoned through its dynamic config, as a drain does.
    pub fn is_drained(&self, id: NodeId) -> bool {
        self.dynamic_cordon(id) == Some(true)
    }

    fn dynamic_cordon(&self, id: NodeId) -> Option<bool> {
        let key = strandline_config::broker::CORDONED_LOG_DIRS.name();
        let dirs = self.configs(ResourceType::Broker, &id.to_string())?.get(key)?;
        Some(!strandline_config::split_list(dirs).is_empty())
    }

    /// Iterates over the brokers that are not fenced. Clients see only these.
    pub fn live_brokers(&self) -> impl Iterator<Item = &BrokerImage> {
        self.brokers().filter(|broker| !broker.fenced)
    }

    /// Returns the epoch for the next registration.
    pub fn next_broker_epoch(&self) -> i64 {
        self.broker_epoch + 1
    }

    /// Returns the finalized features and their levels.
    pub fn features(&self) -> &BTreeMap<String, i16> {
        &self.features
    }

    /// Returns a user's SCRAM credential for the given hash algorithm.
    pub fn scram(&self, hash: ScramHashAlgorithm, user: &str) -> Option<&StoredScramCredential> {
        self.scram.get(&ScramKey { user: user.to_owned(), mechanism: scram_code(hash) })
    }

    /// Iterates over all SCRAM credentials.
    pub fn scram_users(&self) -> impl Iterator<Item = ScramUser<'_>> {
        self.scram.iter().map(|(key, credential)| ScramUser { name: &key.user, mechanism: key.mechanism, credential })
    }

    /// Returns the delegation tokens.
    pub fn delegation_tokens(&self) -> &DelegationTokens {
        &self.delegation_tokens
    }

    /// Returns the first producer ID that has not been allocated to a broker.
    pub fn next_producer_id(&self) -> ProducerId {
        self.next_producer_id
    }

    /// Returns the access control lists.
    pub fn acls(&self) -> &Acls {
        &self.acls
    }

    /// Returns the client quotas.
    pub fn quotas(&self) -> &ClientQuotasImage {
        &self.quotas
    }

    /// Applies `record` to the image.
    pub fn apply(&mut self, record: &MetadataRecord) -> Result<(), MetadataImageError> {
        match record {
            MetadataRecord::Topic(topic) => self.apply_topic(topic)?,
            MetadataRecord::RemoveTopic(removed) => self.remove_topic(removed.topic_id)?,
            MetadataRecord::Partition(partition) => self.apply_partition(partition)?,
            MetadataRecord::PartitionChange(change) => self.apply_partition_change(change)?,
            MetadataRecord::Config(config) => self.apply_config(config),
            MetadataRecord::RegisterBroker(broker) => self.apply_broker(broker),
            MetadataRecord::BrokerRegistrationChange(change) => self.apply_broker_change(change),
            MetadataRecord::FeatureLevel(feature) => self.set_feature_level(&feature.name, feature.feature_level),
            MetadataRecord::ProducerIds(ids) => {
                self.next_producer_id = ids.next_producer_id;
                // A snapshot uses a record without a broker to preserve the highest broker epoch.
                if ids.broker_id < 0 {
                    self.broker_epoch = self.broker_epoch.max(ids.broker_epoch);
                }
            }
            MetadataRecord::UnregisterBroker(broker) => {
                self.brokers.remove(&broker.broker_id);
                self.broker_epoch = self.broker_epoch.max(broker.broker_epoch);
            }
            MetadataRecord::ClientQuota(quota) => self.quotas.apply(quota),
            MetadataRecord::AccessControlEntry(entry) => {
                // Preserve an entry that only a later version can interpret.
                if !self.acls.add(entry)
                    && let Ok(value) = record.encode()
                {
                    let acl_record_type = 18;
                    self.unknown_records.push(OpaqueMetadataRecord { key: acl_record_type, value });
                }
            }
            MetadataRecord::RemoveAccessControlEntry(entry) => {
                if !self.acls.remove(entry.id) {
                    self.unknown_records.retain(|other| !is_entry(other, entry.id));
                }
            }
            MetadataRecord::UserScram(user) => {
                let credential = StoredScramCredential {
                    salt: user.salt.to_vec(),
                    iterations: u32::try_from(user.iterations).unwrap_or(0),
                    stored_key: user.stored_key.to_vec(),
                    server_key: user.server_key.to_vec(),
                };
                self.scram.insert(ScramKey { user: user.name.to_string(), mechanism: user.mechanism }, credential);
            }
            MetadataRecord::RemoveUserScram(user) => {
                self.scram.remove(&ScramKey { user: user.name.to_string(), mechanism: user.mechanism });
            }
            MetadataRecord::DelegationToken(token) => {
                // Preserve a token whose principals only a later version can parse.
                if !self.delegation_tokens.set(token)
                    && let Ok(value) = record.encode()
                {
                    let token_record_type = 10;
                    self.unknown_records.push(OpaqueMetadataRecord { key: token_record_type, value });
                }
            }
            MetadataRecord::RemoveDelegationToken(token) => {
                self.delegation_tokens.remove(&token.token_id);
                self.unknown_records.retain(|other| !is_token(other, &token.token_id));
            }
            MetadataRecord::Other { key, value } if !DISCARDED_RECORD_TYPES.contains(key) => {
                self.unknown_records.push(OpaqueMetadataRecord { key: *key, value: value.clone() });
            }
            MetadataRecord::Other { .. } => {}
        }
        Ok(())
    }

    fn apply_topic(&mut self, record: &TopicRecord) -> Result<(), MetadataImageError> {
        let name = record.name.to_string();
        if self.topics.contains_key(&name) {
            return Err(MetadataImageError::TopicExists(name));
        }

        let topic = TopicImage { name: name.clone(), id: record.topic_id, partitions: Vec::new() };
        self.topic_names.insert(record.topic_id, name.clone());
        self.topics.insert(name, topic);
        Ok(())
    }

    fn remove_topic(&mut self, id: Uuid) -> Result<(), MetadataImageError> {
        let unknown = MetadataImageError::UnknownTopic { record: "RemoveTopicRecord", id };
        let name = self.topic_names.remove(&id).ok_or(unknown)?;

        if let Some(topic) = self.topics.remove(&name) {
            self.partition_count -= topic.partitions.len();
        }
        self.configs.remove(&(ResourceType::Topic, name));
        self.remove_provenance(id);
        Ok(())
    }

    fn set_feature_level(&mut self, name: &str, level: i16) {
        if level == 0 {
            self.features.remove(name);
            self.disabled_features.insert(name.to_owned());
        } else {
            self.disabled_features.remove(name);
            self.features.insert(name.to_owned(), level);
        }
    }

    fn topic_of(&mut self, record: &'static str, id: Uuid) -> Result<&mut TopicImage, MetadataImageError> {
        let unknown = MetadataImageError::UnknownTopic { record, id };
        let Some(name) = self.topic_names.get(&id) else { return Err(unknown) };
        self.topics.get_mut(name).ok_or(unknown)
    }

    fn apply_partition(&mut self, record: &PartitionRecord) -> Result<(), MetadataImageError> {
        let topic = self.topic_of("PartitionRecord", record.topic_id)?;
        let image = PartitionImage {
            replicas: record.replicas.clone(),
            isr: record.isr.clone(),
            leader: record.leader,
            leader_epoch: record.leader_epoch,
            partition_epoch: record.partition_epoch,
            directories: record.directories.clone(),
            adding: record.adding_replicas.clone(),
            removing: record.removing_replicas.clone(),
            is_leader_recovering: record.leader_recovery_state == RECOVERING,
            eligible: record.eligible_leader_replicas.clone().unwrap_or_default(),
            last_known_eligible: record.last_known_elr.clone().unwrap_or_default(),
            assignment_epochs: record.new_replicas.iter().map(|new| (new.broker_id, new.assignment_epoch)).collect(),
        };

        // A record for an existing partition replaces it. New partitions must arrive in index order.
        match usize::try_from(record.partition_id) {
            Ok(index) if index == topic.partitions.len() => {
                topic.partitions.push(image);
                self.partition_count += 1;
                Ok(())
            }
            Ok(index) if index < topic.partitions.len() => {
                topic.partitions[index] = image;
                Ok(())
            }
            _ => Err(no_partition("PartitionRecord", topic, record.partition_id)),
        }
    }

    fn apply_partition_change(&mut self, record: &PartitionChangeRecord) -> Result<(), MetadataImageError> {
        let topic = self.topic_of("PartitionChangeRecord", record.topic_id)?;
        let index = usize::try_from(record.partition_id).unwrap_or(usize::MAX);
        let missing = no_partition("PartitionChangeRecord", topic, record.partition_id);
        let partition = topic.partitions.get_mut(index).ok_or(missing)?;

        if let Some(isr) = &record.isr {
            partition.isr = isr.clone();
        }
        if let Some(replicas) = &record.replicas {
            // `assignment_epochs` records when each new replica was assigned, until that replica joins the ISR.
            for added in replicas.iter().filter(|node| !partition.replicas.contains(node)) {
                partition.assignment_epochs.insert(*added, partition.partition_epoch + 1);
            }
            partition.replicas = replicas.clone();
        }

        partition
            .assignment_epochs
            .retain(|node, _| partition.replicas.contains(node) && !partition.isr.contains(node));

        if let Some(directories) = &record.directories {
            partition.directories = directories.clone();
        }
        if let Some(adding) = &record.adding_replicas {
            partition.adding = adding.clone();
        }
        if let Some(removing) = &record.removing_replicas {
            partition.removing = removing.clone();
        }
        if let Some(eligible) = &record.eligible_leader_replicas {
            partition.eligible = eligible.clone();
        }
        if let Some(last) = &record.last_known_elr {
            partition.last_known_eligible = last.clone();
        }

        if record.leader_recovery_state != -1 {
            partition.is_leader_recovering = record.leader_recovery_state == RECOVERING;
        }

        // -2 means "unchanged".
        if record.leader != -2 {
            partition.leader = record.leader;
            partition.leader_epoch += 1;
        }
        partition.partition_epoch += 1;
        Ok(())
    }

    fn apply_config(&mut self, record: &ConfigRecord) {
        // Preserve configs of unknown resource types without interpreting them.
        let Some(kind) = ResourceType::from_code(record.resource_type) else {
            if let Ok(value) = MetadataRecord::Config(record.clone()).encode() {
                let config_record_type = 4;
                self.unknown_records.push(OpaqueMetadataRecord { key: config_record_type, value });
            }
            return;
        };

        let key = (kind, record.resource_name.to_string());
        match &record.value {
            Some(value) => {
                self.configs.entry(key).or_default().insert(record.name.to_string(), value.to_string());
            }
            None => {
                if let Some(configs) = self.configs.get_mut(&key) {
                    configs.remove(record.name.as_ref() as &str);
                    if configs.is_empty() {
                        self.configs.remove(&key);
                    }
                }
            }
        }
    }

    fn apply_broker(&mut self, record: &RegisterBrokerRecord) {
        let image = BrokerImage {
            id: record.broker_id,
            epoch: record.broker_epoch,
            fenced: record.fenced,
            in_controlled_shutdown: record.in_controlled_shutdown,
            rack: record.rack.as_ref().map(|rack| rack.to_string()),
            endpoints: record.end_points.iter().map(EndpointImage::from).collect(),
            incarnation_id: record.incarnation_id,
            log_dirs: record.log_dirs.clone(),
            starts_cordoned: record.is_cordoned,
            is_full: record.is_full,
            session_timeout_ms: record.session_timeout_ms,
            features: record.features.iter().map(SupportedFeature::from).collect(),
        };

        self.broker_epoch = self.broker_epoch.max(record.broker_epoch);
        self.brokers.insert(record.broker_id, image);
    }

    fn apply_broker_change(&mut self, record: &BrokerRegistrationChangeRecord) {
        if let Some(broker) = self.brokers.get_mut(&record.broker_id) {
            // In the flag fields, 1 sets the flag and 0 leaves it unchanged. -1 clears it.
            match record.fenced {
                1 => broker.fenced = true,
                -1 => broker.fenced = false,
                _ => {}
            }
            if record.in_controlled_shutdown != 0 {
                broker.in_controlled_shutdown = record.in_controlled_shutdown == 1;
            }
            if record.is_full != 0 {
                broker.is_full = record.is_full == 1;
            }
            if record.session_timeout_ms >= 0 {
                broker.session_timeout_ms = record.session_timeout_ms;
            }
            if !record.log_dirs.is_empty() {
                broker.log_dirs = record.log_dirs.clone();
            }
        }
    }
}

/// Returns whether a preserved record is the ACL entry with this ID.
fn is_entry(other: &OpaqueMetadataRecord, id: Uuid) -> bool {
    let record = (other.key == 18).then(|| MetadataRecord::decode(other.value.clone()));
    matches!(record, Some(Ok(MetadataRecord::AccessControlEntry(entry))) if entry.id == id)
}

/// Returns whether a preserved record is the delegation token with this ID.
fn is_token(other: &OpaqueMetadataRecord, id: &str) -> bool {
    let record = (other.key == 10).then(|| MetadataRecord::decode(other.value.clone()));
    matches!(record, Some(Ok(MetadataRecord::DelegationToken(token))) if &*token.token_id == id)
}

fn no_partition(record: &'static str, topic: &TopicImage, partition: i32) -> MetadataImageError {
    MetadataImageError::Partition { record, topic: topic.name.clone(), partition, partitions: topic.partitions.len() }
}
