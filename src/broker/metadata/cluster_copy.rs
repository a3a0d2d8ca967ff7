//! The metadata of a copy of a cluster: the same topics, configs, users and permissions, on brokers that have never registered.
//!
//! All replicas of a partition are equal in a copy, so all of them are in sync. Reassignments are complete.

use std::collections::HashSet;

use strandline_common::ids::{LeaderEpoch, NodeId, ProducerId, Uuid};
use strandline_config::broker::CORDONED_LOG_DIRS;
use strandline_config::tiered::TopicOrigin;
use strandline_config::topic as key;
use strandline_protocol::Str;

use super::ResourceType;
use super::image::{MetadataImage, MetadataImageError};
use super::records::{ConfigRecord, MetadataRecord, PartitionRecord, ProducerIdsRecord};

/// Returns the brokers with a replica of a partition.
type ReplicaAssignmentFn<'a> = &'a dyn Fn(&str, i32) -> Vec<NodeId>;

impl MetadataImage {
    /// Returns the metadata of a copy with the topics for which `is_copied` returns `true`. By default their replicas stay
    /// where they are. `epoch` returns the latest leader epoch in a partition's log, if it has one.
    ///
    /// # Errors
    /// A record contradicts another one, which no valid image contains.
    pub fn copy(
        &self,
        is_copied: impl Fn(&str) -> bool,
        replicas: Option<ReplicaAssignmentFn<'_>>,
        epoch: impl Fn(&str, i32) -> Option<LeaderEpoch>,
    ) -> Result<MetadataImage, MetadataImageError> {
        let mut copy = MetadataImage::default();
        let mut excluded: HashSet<Uuid> = HashSet::new();
        for mut record in self.records() {
            match &mut record {
                MetadataRecord::RegisterBroker(_) => continue,
                MetadataRecord::Topic(topic) if !is_copied(&topic.name) => {
                    excluded.insert(topic.topic_id);
                    continue;
                }
                MetadataRecord::Config(config)
                    if config.resource_type == 2
                        && self.topic(&config.resource_name).is_some_and(|topic| excluded.contains(&topic.id)) =>
                {
                    continue;
                }
                // The partitions move to other brokers, which only happen to have the same ids.
                MetadataRecord::Config(config) if replicas.is_some() && *config.name == *CORDONED_LOG_DIRS.name() => {
                    continue;
                }
                MetadataRecord::Partition(partition) if excluded.contains(&partition.topic_id) => continue,
                MetadataRecord::Partition(partition) => {
                    let known = self.topic_by_id(partition.topic_id);
                    let latest = known.and_then(|topic| epoch(&topic.name, partition.partition_id));
                    let placed =
                        replicas.zip(known).map(|(replicas, topic)| replicas(&topic.name, partition.partition_id));
                    reset_partition(partition, placed, latest);
                }
                _ => {}
            }
            copy.apply(&record)?;
        }
        Ok(copy)
    }

    /// Sets a config without a check, or deletes it.
    ///
    /// # Errors
    /// None for this record.
    pub fn set_config(
        &mut self,
        (kind, resource): (ResourceType, &str),
        name: &str,
        value: Option<&str>,
    ) -> Result<(), MetadataImageError> {
        self.apply(&MetadataRecord::Config(ConfigRecord {
            resource_type: kind as i8,
            resource_name: Str::from(resource),
            name: Str::from(name),
            value: value.map(Str::from),
        }))
    }

    /// Returns the value of a config that is set on a topic itself.
    pub fn topic_config(&self, topic: &str, name: &str) -> Option<&str> {
        self.configs(ResourceType::Topic, topic)?.get(name).map(String::as_str)
    }

    /// Returns the life that a topic continues, if it was forked or restored.
    pub fn origin_of(&self, topic: &str) -> Option<TopicOrigin> {
        TopicOrigin::parse(self.topic_config(topic, key::REMOTE_LOG_RESTORE_FROM.name())?)
    }

    /// Sets the first producer id that was not assigned yet.
    ///
    /// # Errors
    /// None for this record.
    pub fn set_next_producer_id(&mut self, next_producer_id: ProducerId) -> Result<(), MetadataImageError> {
        let ids = ProducerIdsRecord { broker_id: -1, broker_epoch: -1, next_producer_id };
        if next_producer_id > self.next_producer_id() { self.apply(&MetadataRecord::ProducerIds(ids)) } else { Ok(()) }
    }
}

/// Makes all replicas in sync, with a leader.
fn reset_partition(partition: &mut PartitionRecord, placed: Option<Vec<NodeId>>, latest: Option<LeaderEpoch>) {
    match placed {
        Some(placed) => partition.replicas = placed,
        None => partition.replicas.retain(|id| !partition.removing_replicas.contains(id)),
    }
    partition.isr.clone_from(&partition.replicas);
    if !partition.replicas.contains(&partition.leader) {
        partition.leader = partition.replicas.first().copied().unwrap_or(-1);
    }
    partition.leader_epoch = partition.leader_epoch.max(latest.unwrap_or(0));
    partition.directories = vec![Uuid::ZERO; partition.replicas.len()];
    partition.adding_replicas.clear();
    partition.removing_replicas.clear();
    partition.leader_recovery_state = 0;
    partition.eligible_leader_replicas = None;
    partition.last_known_elr = None;
}
