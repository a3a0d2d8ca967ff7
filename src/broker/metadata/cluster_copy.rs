//! Builds the metadata for a copy of a cluster: the same topics, configs, users and ACLs, but no registered brokers.
//!
//! In a copy, all replicas of a partition are identical, so all are in sync. Pending reassignments are completed.

use std::collections::HashSet;

use strandline_common::ids::{LeaderEpoch, NodeId, ProducerId, Uuid};
use strandline_config::broker::CORDONED_LOG_DIRS;
use strandline_config::tiered::TopicOrigin;
use strandline_config::topic as key;
use strandline_protocol::Str;

use super::ResourceType;
use super::image::{MetadataImage, MetadataImageError};
use super::records::{ConfigRecord, MetadataRecord, PartitionRecord, ProducerIdsRecord};

/// Returns the replica assignment for a topic name and partition index.
type ReplicaAssignmentFn<'a> = &'a dyn Fn(&str, i32) -> Vec<NodeId>;

impl MetadataImage {
    /// Returns the metadata for a copy that contains the topics accepted by `is_copied`. Replica assignments are kept
    /// unless `replicas` overrides them. `epoch` returns the latest leader epoch in a partition's log, if any.
    ///
    /// # Errors
    /// Fails if the records contradict each other, which cannot happen with a valid image.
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
                    if config.resource_type == ResourceType::Topic as i8
                        && self.topic(&config.resource_name).is_some_and(|topic| excluded.contains(&topic.id)) =>
                {
                    continue;
                }
                // Drop cordons when partitions are reassigned: the target brokers are different nodes that may reuse
                // the same IDs.
                MetadataRecord::Config(config) if replicas.is_some() && *config.name == *CORDONED_LOG_DIRS.name() => {
                    continue;
                }
                MetadataRecord::Partition(partition) if excluded.contains(&partition.topic_id) => continue,
                MetadataRecord::Partition(partition) => {
                    let known = self.topic_by_id(partition.topic_id);
                    let latest_epoch = known.and_then(|topic| epoch(&topic.name, partition.partition_id));
                    let assignment =
                        replicas.zip(known).map(|(replicas, topic)| replicas(&topic.name, partition.partition_id));
                    reset_partition(partition, assignment, latest_epoch);
                }
                _ => {}
            }

            copy.apply(&record)?;
        }

        for topic_id in excluded {
            copy.remove_provenance(topic_id);
        }
        Ok(copy)
    }

    /// Sets a config without validating it, or deletes it if `value` is `None`.
    ///
    /// # Errors
    /// Never fails for a config record.
    pub fn set_config(
        &mut self,
        kind: ResourceType,
        resource: &str,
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

    /// Returns a topic's explicit override for a config, ignoring broker defaults.
    pub fn topic_config(&self, topic: &str, name: &str) -> Option<&str> {
        self.configs(ResourceType::Topic, topic)?.get(name).map(String::as_str)
    }

    /// Returns the topic incarnation that `topic` was forked or restored from, if any.
    pub fn origin_of(&self, topic: &str) -> Option<TopicOrigin> {
        TopicOrigin::parse(self.topic_config(topic, key::REMOTE_LOG_RESTORE_FROM.name())?)
    }

    /// Advances the next unassigned producer ID to `next_producer_id`. Never lowers it.
    ///
    /// # Errors
    /// Never fails for a producer ID record.
    pub fn set_next_producer_id(&mut self, next_producer_id: ProducerId) -> Result<(), MetadataImageError> {
        let ids = ProducerIdsRecord { broker_id: -1, broker_epoch: -1, next_producer_id };
        if next_producer_id > self.next_producer_id() { self.apply(&MetadataRecord::ProducerIds(ids)) } else { Ok(()) }
    }
}

/// Completes any reassignment, puts all replicas in the ISR, and ensures that the partition has a leader.
fn reset_partition(
    partition: &mut PartitionRecord,
    assignment: Option<Vec<NodeId>>,
    latest_epoch: Option<LeaderEpoch>,
) {
    match assignment {
        Some(assignment) => partition.replicas = assignment,
        None => partition.replicas.retain(|id| !partition.removing_replicas.contains(id)),
    }

    partition.isr.clone_from(&partition.replicas);
    if !partition.replicas.contains(&partition.leader) {
        partition.leader = partition.replicas.first().copied().unwrap_or(-1);
    }
    partition.leader_epoch = partition.leader_epoch.max(latest_epoch.unwrap_or(0));

    partition.directories = vec![Uuid::ZERO; partition.replicas.len()];
    partition.new_replicas.clear();
    partition.adding_replicas.clear();
    partition.removing_replicas.clear();
    partition.leader_recovery_state = 0;
    partition.eligible_leader_replicas = None;
    partition.last_known_elr = None;
}
