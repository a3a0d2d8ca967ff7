//! Where a setting came from, in the cases where Kafka's records cannot tell a default from a user's choice.
//!
//! ```text
//! default.replicas.<topic id>   the topic took the default replication factor, and has this many replicas so far
//! from.kafka.<topic id>         the topic was taken over from Apache Kafka, whose default retention it keeps
//! explicit.min.insync.replicas  a user set the cluster-wide min.insync.replicas
//! ```
//! These entries are stored as the configs of a broker that cannot exist. Apache Kafka and earlier releases therefore
//! preserve and ignore them, and no request can read or change them.

use strandline_common::ids::Uuid;

use crate::image::{MetadataImage, MetadataImageError, ResourceType};
use crate::plan::config_record;
use crate::records::{ConfigRecord, MetadataRecord};
use crate::topic_name::is_internal;

/// The name of the broker resource that stores the entries.
pub const PROVENANCE_RESOURCE: &str = "strandline.provenance";

const DEFAULT_REPLICAS: &str = "default.replicas.";
const FROM_KAFKA: &str = "from.kafka.";
const EXPLICIT_MIN_IN_SYNC: &str = "explicit.min.insync.replicas";

fn entry_record(key: &str, value: Option<&str>) -> MetadataRecord {
    config_record(ResourceType::Broker, PROVENANCE_RESOURCE, key, value)
}

/// Returns the record that lets a topic with `count` replicas gain more. `None` ends that growth.
pub(crate) fn default_replicas_record(topic_id: Uuid, count: Option<usize>) -> MetadataRecord {
    entry_record(&format!("{DEFAULT_REPLICAS}{topic_id}"), count.map(|count| count.to_string()).as_deref())
}

/// Returns the record that marks the cluster-wide `min.insync.replicas` as a user's choice.
pub(crate) fn explicit_min_in_sync_record() -> MetadataRecord {
    entry_record(EXPLICIT_MIN_IN_SYNC, Some("true"))
}

impl ConfigRecord {
    /// Returns whether this record changes a provenance entry rather than a config.
    pub fn is_provenance(&self) -> bool {
        self.resource_type == ResourceType::Broker as i8 && *self.resource_name == *PROVENANCE_RESOURCE
    }
}

impl MetadataImage {
    fn provenance(&self, key: &str) -> Option<&str> {
        self.configs(ResourceType::Broker, PROVENANCE_RESOURCE)?.get(key).map(String::as_str)
    }

    /// Returns how many replicas a topic was given by default, if it is still waiting for more brokers.
    pub fn default_replicas(&self, topic_id: Uuid) -> Option<usize> {
        self.provenance(&format!("{DEFAULT_REPLICAS}{topic_id}"))?.parse().ok()
    }

    /// Lets a topic gain replicas as brokers join, up to the default replication factor. Internal topics already do.
    ///
    /// # Errors
    /// Never fails for a config record.
    pub fn await_replicas(&mut self, topic: &str) -> Result<(), MetadataImageError> {
        let Some(topic) = self.topic(topic).filter(|topic| !is_internal(&topic.name)) else { return Ok(()) };
        let count = topic.partitions.iter().map(|partition| partition.replicas.len()).min();
        self.apply(&default_replicas_record(topic.id, count))
    }

    /// Returns whether a user is known to have set the cluster-wide `min.insync.replicas`.
    pub(crate) fn has_explicit_min_in_sync(&self) -> bool {
        self.provenance(EXPLICIT_MIN_IN_SYNC).is_some()
    }

    /// Returns whether a topic was taken over from Apache Kafka.
    pub(crate) fn is_from_kafka(&self, topic: &str) -> bool {
        self.topic(topic).is_some_and(|topic| self.provenance(&format!("{FROM_KAFKA}{}", topic.id)).is_some())
    }

    /// Marks every topic as taken over from Apache Kafka.
    pub fn mark_topics_from_kafka(&mut self) {
        let keys: Vec<String> = self.topics().map(|topic| format!("{FROM_KAFKA}{}", topic.id)).collect();
        for key in keys {
            let entries = self.configs.entry((ResourceType::Broker, PROVENANCE_RESOURCE.to_owned())).or_default();
            entries.insert(key, "true".to_owned());
        }
    }

    /// Removes the entries of a topic.
    pub(crate) fn remove_provenance(&mut self, topic_id: Uuid) {
        let resource = (ResourceType::Broker, PROVENANCE_RESOURCE.to_owned());
        let Some(entries) = self.configs.get_mut(&resource) else { return };
        for prefix in [DEFAULT_REPLICAS, FROM_KAFKA] {
            entries.remove(&format!("{prefix}{topic_id}"));
        }
        if entries.is_empty() {
            self.configs.remove(&resource);
        }
    }
}
