//! Replica reassignment. Concurrently with all other events, an administrator moves the partition to other brokers,
//! changes its replication factor, or modifies or cancels a reassignment in progress.
//!
//! The real planner decides what the controllers do. This module only skips requests that would void Kafka's
//! guarantees: see [`World::may_change`].

use strandline_common::ids::{NodeId, Uuid};
use strandline_metadata::MetadataRecord;
use strandline_metadata::image::BrokerImage;
use strandline_metadata::plan::{self, ReassignmentTarget};
use strandline_metadata::records::PartitionChangeRecord;

use super::{InjectedBug, NODES, TOPIC, World};

/// The replication factors to choose from, none below `min.insync.replicas`.
const FACTORS: [usize; 4] = [2, 3, 3, 4];

impl World {
    /// Reassigns the partition to other brokers, or cancels the current reassignment.
    pub(super) fn reassign(&mut self) {
        let is_moving = self.controllers.image.partition(TOPIC, 0).unwrap().is_reassigning();
        let target = if is_moving && self.chance(40) { None } else { Some(self.some_nodes()) };
        let reassignment = ReassignmentTarget { topic: TOPIC.into(), partition: 0, target, may_change_factor: true };

        let records = match &reassignment.target {
            Some(target) if self.injected_bug == InjectedBug::MovesTooSoon => self.moved_already(target),
            _ => plan::reassign(&self.controllers.image, &reassignment).unwrap_or_default(),
        };

        if records.is_empty() || !self.may_change(&records) {
            return;
        }
        if self.decide(None, |_| Ok(records)) {
            self.stats.cancelled += usize::from(reassignment.target.is_none());
            self.trace(|| format!("the replicas are to be {:?}", reassignment.target));
        }
    }

    /// Completes a reassignment that removes the leader, once the target replicas are in sync.
    pub(super) fn complete_reassignment(&mut self) {
        let records = plan::complete_reassignments(&self.controllers.image);
        if !records.is_empty() && self.may_change(&records) {
            self.decide(None, |_| Ok(records));
        }
    }

    /// Returns a random subset of the brokers, in random order.
    fn some_nodes(&mut self) -> Vec<NodeId> {
        let mut left = NODES.to_vec();
        let count = FACTORS[self.one_of(FACTORS.len())];
        (0..count).map(|_| left.remove(self.one_of(left.len()))).collect()
    }

    /// Returns the records that a buggy controller would write to complete a reassignment before the new replicas are
    /// in sync.
    fn moved_already(&self, target: &[NodeId]) -> Vec<MetadataRecord> {
        let image = &self.controllers.image;
        let topic = image.topic(TOPIC).unwrap();
        let is_there = |node: &&NodeId| image.broker(**node).is_some_and(BrokerImage::is_active);
        let Some(leader) = target.iter().find(is_there) else { return Vec::new() };

        let none = || Some(Vec::new());
        vec![MetadataRecord::PartitionChange(PartitionChangeRecord {
            partition_id: 0,
            topic_id: topic.id,
            leader: *leader,
            isr: Some(target.to_vec()),
            replicas: Some(target.to_vec()),
            adding_replicas: none(),
            removing_replicas: none(),
            eligible_leader_replicas: none(),
            last_known_elr: none(),
            directories: Some(vec![Uuid::ZERO; target.len()]),
            ..Default::default()
        })]
    }
}
