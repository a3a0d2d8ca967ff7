//! The settings and replication of internal topics.
//!
//! When a request creates an internal topic, omitted settings come from the definitions below, not from the defaults
//! for ordinary topics. For example, an offsets topic with `cleanup.policy=delete` would lose every group.
//!
//! The topic gets the configured number of replicas if there are enough brokers. While a cluster starts, not all of its
//! brokers have registered yet, so the first request waits for them:
//!
//! | cluster | the first request |
//! |---|---|
//! | one voter | creates the topic immediately, on the registered brokers |
//! | several voters | returns COORDINATOR_NOT_AVAILABLE until enough brokers have registered, for at most [`REGISTRATION_TIMEOUT`] after this broker has joined |
//!
//! If the topic still has fewer replicas than configured, the active controller adds replicas as soon as another broker
//! is available.

use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::NodeId;
use strandline_config::alter::AlterConfigOp;
use strandline_config::{ConfigValues, broker as key, share};
use strandline_coordinator::partition_for;
use strandline_metadata::plan::{self, CreateTopic};
use strandline_metadata::{ApiError, MetadataImage, MetadataRecord, ResourceType};
use strandline_protocol::{ErrorCode, Str};

use crate::metadata::ClusterMetadata;
use crate::peers::controller_channel::ControllerChannel;
use crate::schemas::SCHEMAS;

const MIN_IN_SYNC: &str = "min.insync.replicas";
/// How long to wait for the other brokers to register, measured from when this broker joined.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(10);

/// An internal topic and its settings.
#[derive(Debug)]
pub(crate) struct InternalTopic {
    pub(crate) name: &'static str,
    /// The key type of this topic's coordinators in FindCoordinator requests.
    pub(crate) key_type: i8,
    pub(crate) partitions: fn(&ConfigValues) -> i32,
    pub(crate) replication_factor: fn(&ConfigValues) -> i16,
    pub(crate) min_in_sync: Option<fn(&ConfigValues) -> i32>,
    pub(crate) configs: fn(&ConfigValues) -> Vec<(&'static str, String)>,
    /// How long a write may wait until it is replicated.
    pub(crate) write_timeout: fn(&ConfigValues) -> Duration,
}

/// Returns an internal topic's `segment.bytes`, raised to the minimum for topics. The broker config allows smaller
/// values.
fn segment_bytes(configured: i64) -> String {
    const SMALLEST: i64 = 1 << 20;
    if configured < SMALLEST {
        tracing::warn!(configured, "an internal topic gets the smallest possible segment.bytes, {SMALLEST}");
    }
    configured.max(SMALLEST).to_string()
}

/// The topic that stores groups and their offsets.
pub(crate) const OFFSETS: InternalTopic = InternalTopic {
    name: "__consumer_offsets",
    key_type: 0,
    partitions: |values| values.get(key::OFFSETS_TOPIC_NUM_PARTITIONS),
    replication_factor: |values| values.get(key::OFFSETS_TOPIC_REPLICATION_FACTOR),
    min_in_sync: None,
    configs: |values| {
        vec![
            ("cleanup.policy", "compact".to_owned()),
            ("compression.type", "producer".to_owned()),
            ("segment.bytes", segment_bytes(values.get(key::OFFSETS_TOPIC_SEGMENT_BYTES))),
        ]
    },
    write_timeout: |values| millis(values.get(key::OFFSETS_COMMIT_TIMEOUT_MS)),
};

/// The topic that stores transactions.
pub(crate) const TRANSACTIONS: InternalTopic = InternalTopic {
    name: "__transaction_state",
    key_type: 1,
    partitions: |values| values.get(key::TRANSACTION_STATE_LOG_NUM_PARTITIONS),
    replication_factor: |values| values.get(key::TRANSACTION_STATE_LOG_REPLICATION_FACTOR),
    min_in_sync: Some(|values| values.get(key::TRANSACTION_STATE_LOG_MIN_ISR)),
    configs: |values| {
        vec![
            ("cleanup.policy", "compact".to_owned()),
            ("compression.type", "uncompressed".to_owned()),
            ("segment.bytes", segment_bytes(values.get(key::TRANSACTION_STATE_LOG_SEGMENT_BYTES))),
            ("unclean.leader.election.enable", "false".to_owned()),
        ]
    },
    write_timeout: |values| millis(values.get(key::REQUEST_TIMEOUT_MS)),
};

/// The topic that stores the state of share groups.
pub(crate) const SHARE_STATE: InternalTopic = InternalTopic {
    name: "__share_group_state",
    key_type: 2,
    partitions: |values| values.get(share::STATE_TOPIC_NUM_PARTITIONS),
    replication_factor: |values| values.get(share::STATE_TOPIC_REPLICATION_FACTOR),
    min_in_sync: Some(|values| i32::from(values.get(share::STATE_TOPIC_MIN_ISR))),
    configs: |values| {
        vec![
            ("cleanup.policy", "delete".to_owned()),
            ("compression.type", "producer".to_owned()),
            ("retention.ms", "-1".to_owned()),
            ("segment.bytes", segment_bytes(values.get(share::STATE_TOPIC_SEGMENT_BYTES))),
        ]
    },
    write_timeout: |values| millis(values.get(share::WRITE_TIMEOUT_MS)),
};

pub(crate) const ALL: [&InternalTopic; 3] = [&OFFSETS, &TRANSACTIONS, &SHARE_STATE];

fn millis(millis: i64) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

impl InternalTopic {
    /// Looks up an internal topic by name.
    pub(crate) fn find_by_name(name: &str) -> Option<&'static InternalTopic> {
        ALL.into_iter().find(|topic| topic.name == name)
    }

    /// Returns the internal topic for a key type of FindCoordinator.
    pub(crate) fn with_key_type(key_type: i8) -> Option<&'static InternalTopic> {
        ALL.into_iter().find(|topic| topic.key_type == key_type)
    }

    /// Fills in the settings that a request to create the topic omits. `brokers` is the number of brokers that can host
    /// replicas.
    pub(crate) fn fill_defaults(&self, topic: &mut CreateTopic, values: &ConfigValues, brokers: usize) {
        // Explicit assignments determine both counts. Otherwise, -1 requests the default.
        if topic.assignments.is_empty() {
            if topic.partitions == -1 {
                topic.partitions = (self.partitions)(values);
            }
            if topic.replication_factor == -1 {
                let max_factor = i16::try_from(brokers).unwrap_or(i16::MAX).max(1);
                topic.replication_factor = (self.replication_factor)(values).min(max_factor);
            }
        }

        // While the topic has fewer replicas than this minimum, all of its replicas must be in sync.
        let min_in_sync = self.min_in_sync.map(|min| (MIN_IN_SYNC, min(values).to_string()));
        for (name, value) in (self.configs)(values).into_iter().chain(min_in_sync) {
            topic.configs.entry(name.to_owned()).or_insert(value);
        }
    }

    /// Returns the metadata records that add the topic's missing replicas.
    pub(crate) fn add_replicas(
        &self,
        image: &MetadataImage,
        values: &Arc<ConfigValues>,
    ) -> Result<Vec<MetadataRecord>, ApiError> {
        let factor = usize::try_from((self.replication_factor)(values)).unwrap_or(1);
        let mut records = plan::add_replicas(image, self.name, factor);

        if !records.is_empty()
            && let Some(min_in_sync) = self.raised_min_in_sync(image, values)
        {
            let change = (MIN_IN_SYNC.to_owned(), AlterConfigOp::Set(min_in_sync.to_string()));
            records.extend(plan::alter_configs(image, values, (ResourceType::Topic, self.name), vec![change])?);
        }
        Ok(records)
    }

    /// Returns the configured `min.insync.replicas` if the topic's stored value was capped at its replica count. Data
    /// directories from other releases contain such topics.
    fn raised_min_in_sync(&self, image: &MetadataImage, values: &ConfigValues) -> Option<i32> {
        let configured = (self.min_in_sync?)(values);
        let stored: i32 = image.configs(ResourceType::Topic, self.name)?.get(MIN_IN_SYNC)?.parse().ok()?;
        let replicas = image.topic(self.name)?.partitions.iter().map(|partition| partition.replicas.len()).max()?;
        (stored < configured && usize::try_from(stored) == Ok(replicas)).then_some(configured)
    }
}

/// Returns the number of brokers that can host replicas of a new topic, including brokers that are down.
pub(crate) fn registered_brokers(image: &MetadataImage) -> usize {
    image.brokers().filter(|broker| !image.is_cordoned(broker.id)).count()
}

impl ControllerChannel {
    /// Creates an internal topic if it is missing.
    ///
    /// # Errors
    /// COORDINATOR_NOT_AVAILABLE if it cannot be created now. Clients retry after this error.
    pub(crate) async fn ensure_internal_topic(&self, topic: &InternalTopic) -> Result<(), ErrorCode> {
        if self.metadata.read(|image| image.topic(topic.name).is_some()) {
            return Ok(());
        }

        let values = self.node.values();
        let BrokerCounts { registered, expected } = self.metadata.brokers_for(topic, &values);
        if registered < expected {
            tracing::debug!(
                registered,
                expected,
                "not creating {} yet: waiting for more brokers to register",
                topic.name
            );
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }

        let mut new_topic = CreateTopic {
            name: topic.name.to_owned(),
            partitions: -1,
            replication_factor: -1,
            ..CreateTopic::default()
        };
        topic.fill_defaults(&mut new_topic, &values, registered);
        // A topic that takes the default gains replicas even if the active controller runs no registry.
        if topic.name == SCHEMAS.name && !values.is_set(key::DEFAULT_REPLICATION_FACTOR) {
            new_topic.replication_factor = -1;
        }

        match self.create_topic(new_topic).await {
            Ok(()) => Ok(()),
            Err(refusal) if refusal.code == ErrorCode::TOPIC_ALREADY_EXISTS => Ok(()),
            Err(refusal) => {
                tracing::error!(%refusal, "could not create {}", topic.name);
                Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)
            }
        }
    }
}

/// Where the clients of one listener reach a coordinator.
#[derive(Debug)]
pub(crate) struct CoordinatorAddress {
    pub(crate) node_id: NodeId,
    pub(crate) host: Str,
    pub(crate) port: i32,
}

/// How many brokers have registered, and how many an internal topic waits for.
struct BrokerCounts {
    registered: usize,
    expected: usize,
}

impl ClusterMetadata {
    /// Returns the id, host and port of a key's coordinator on the given listener.
    ///
    /// # Errors
    /// COORDINATOR_NOT_AVAILABLE if no broker leads the key's partition now.
    pub(crate) fn coordinator_of(
        &self,
        topic: &InternalTopic,
        key: &str,
        listener: &str,
    ) -> Result<CoordinatorAddress, ErrorCode> {
        let find = |image: &MetadataImage| {
            let count = i32::try_from(image.topic(topic.name)?.partitions.len()).ok()?;
            let partition = image.partition(topic.name, partition_for(key, count))?;
            let leader = image.broker(partition.leader).filter(|broker| !broker.fenced)?;
            let endpoint = leader.endpoint(listener)?;
            Some(CoordinatorAddress {
                node_id: leader.id,
                host: Str::from(endpoint.host.as_str()),
                port: i32::from(endpoint.port),
            })
        };
        self.read(find).ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)
    }

    /// Returns the number of registered brokers and the number of brokers to wait for.
    fn brokers_for(&self, topic: &InternalTopic, values: &ConfigValues) -> BrokerCounts {
        let registered = self.read(registered_brokers);
        let factor = usize::try_from((topic.replication_factor)(values)).unwrap_or(1);
        if registered >= factor || self.joined_since().is_some_and(|time| time > REGISTRATION_TIMEOUT) {
            return BrokerCounts { registered, expected: registered.min(factor) };
        }
        // Some voters may be controllers only and never register, hence the timeout above.
        BrokerCounts { registered, expected: factor.min(self.controller.quorum().voters.len()) }
    }
}
