//! Plans the repair of corrupt replicas, which brokers report in each heartbeat.
//!
//! ```text
//! no healthy replica is in sync    do nothing, because the corrupt replica may be the last copy
//! the ISR would become too small   a healthy replica leads, and the corrupt one keeps following so writes continue
//! otherwise                        the corrupt replica also leaves the ISR and the ELR, and its broker replaces it
//! ```
//! A broker may discard a log only if no earlier fetch can still add the replica to the ISR. The broker therefore
//! promises not to fetch after a given leader epoch, and the replacement is approved only for a later epoch.
//!
//! Reports are not persisted. A new controller treats a replica as healthy only after its broker's next heartbeat.

use std::collections::HashMap;

use strandline_common::ids::{LeaderEpoch, NodeId, Offset, TopicIdPartition, Uuid};

use super::failover::{change_of, first_ready};
use super::min_isr::min_in_sync;
use crate::image::{MetadataImage, PartitionImage, TopicImage};
use crate::records::{MetadataRecord, PartitionChangeRecord};

/// A broker's report of a damaged replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CorruptReplicaReport {
    /// The id of the topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The last leader epoch in which the replica may fetch until the controller has made a decision.
    pub max_fetch_epoch: LeaderEpoch,
    /// Whether the broker is able to fetch a new copy.
    pub can_replace: bool,
    /// The first surviving offset, if the only damage is that the oldest segments are missing.
    pub missing_before: Option<Offset>,
}

/// What a broker must do with a damaged replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaRepairAction {
    /// Keep the log, and keep replicating.
    Keep,
    /// Set the log aside and refetch it, once the partition has reached this leader epoch.
    Replace(LeaderEpoch),
    /// Accept the loss of the oldest segments, because no replica has them.
    AcceptMissingStart,
}

/// The latest damage reports of all brokers.
#[derive(Debug, Default)]
pub struct CorruptReplicaReports {
    by_broker: HashMap<NodeId, HashMap<TopicIdPartition, CorruptReplicaReport>>,
}

impl CorruptReplicaReports {
    /// Replaces a broker's reports.
    pub fn update(&mut self, broker: NodeId, reports: &[CorruptReplicaReport]) {
        let by_partition = reports
            .iter()
            .map(|report| (TopicIdPartition { topic_id: report.topic_id, partition: report.partition }, *report));
        self.by_broker.insert(broker, by_partition.collect());
    }

    /// Returns an action for each of a broker's reports, and the records that must be committed before the actions are
    /// sent.
    pub fn plan(
        &self,
        image: &MetadataImage,
        broker: NodeId,
        reports: &[CorruptReplicaReport],
    ) -> (Vec<ReplicaRepairAction>, Vec<MetadataRecord>) {
        let mut actions = Vec::new();
        let mut records = Vec::new();
        for report in reports {
            let decision = self.decide(image, broker, report);
            let (action, change) = decision.unwrap_or((ReplicaRepairAction::Keep, None));
            actions.push(action);
            records.extend(change.map(MetadataRecord::PartitionChange));
        }
        (actions, records)
    }

    /// Decides how `broker` repairs a corrupt replica. Returns `None` if no repair is possible yet.
    fn decide(
        &self,
        image: &MetadataImage,
        broker: NodeId,
        report: &CorruptReplicaReport,
    ) -> Option<(ReplicaRepairAction, Option<PartitionChangeRecord>)> {
        let topic = image.topic_by_id(report.topic_id)?;
        let index = usize::try_from(report.partition).ok()?;
        let partition = topic.partitions.get(index).filter(|partition| partition.replicas.contains(&broker))?;
        let key = TopicIdPartition { topic_id: report.topic_id, partition: report.partition };

        let missing_before = |node: &NodeId| self.by_broker.get(node)?.get(&key)?.missing_before;
        // If every replica lacks these leading segments, there is no copy to restore them from.
        if report.missing_before.is_some()
            && partition.replicas.iter().all(|node| missing_before(node) >= report.missing_before)
        {
            return Some((ReplicaRepairAction::AcceptMissingStart, None));
        }

        let is_healthy = |node: &NodeId| self.by_broker.get(node).is_some_and(|reports| !reports.contains_key(&key));
        let healthy: Vec<NodeId> = partition.isr.iter().copied().filter(is_healthy).collect();
        let leader = match partition.leader {
            leader if leader == broker => first_ready(image, &partition.replicas, &healthy)?,
            leader if healthy.contains(&leader) => leader,
            _ => return None,
        };

        // Setting `leader` bumps the leader epoch, even if the leader is unchanged.
        let mut change = PartitionChangeRecord { leader, ..change_of(topic, index) };
        if !report.can_replace || !may_leave(image, topic, partition, broker) {
            return Some((ReplicaRepairAction::Keep, (leader != partition.leader).then_some(change)));
        }

        // The broker must leave the ISR and the eligible replicas before it discards its log, or it could be elected.
        let without = |nodes: &[NodeId]| {
            nodes.contains(&broker).then(|| nodes.iter().copied().filter(|node| *node != broker).collect())
        };
        change.isr = without(&partition.isr);
        change.eligible_leader_replicas = without(&partition.eligible);

        // Approve the replacement only for a leader epoch in which the old replica can no longer fetch, so that an
        // earlier fetch cannot add it to the ISR again.
        let has_left = change.isr.is_none() && change.eligible_leader_replicas.is_none();
        if has_left && partition.leader_epoch > report.max_fetch_epoch {
            return Some((ReplicaRepairAction::Replace(partition.leader_epoch), None));
        }
        Some((ReplicaRepairAction::Replace(partition.leader_epoch + 1), Some(change)))
    }
}

/// Returns whether the ISR stays large enough without `broker`. The minimum is capped at the number of other replicas.
fn may_leave(image: &MetadataImage, topic: &TopicImage, partition: &PartitionImage, broker: NodeId) -> bool {
    let needed =
        min_in_sync(image, &topic.name, &partition.replicas, &partition.adding).min(partition.replicas.len() - 1);
    !partition.isr.contains(&broker) || partition.isr.len() > needed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::change::tests::keep;
    use crate::plan::failover::tests::{apply, cluster};

    struct Controller {
        image: MetadataImage,
        reports: CorruptReplicaReports,
    }

    impl Controller {
        /// Creates a partition on brokers 1 to 3 with `min.insync.replicas=2`. The `healthy` brokers have sent a
        /// heartbeat.
        fn new(healthy: &[NodeId]) -> Controller {
            let mut controller =
                Controller { image: cluster(&[&[1, 2, 3]]), reports: CorruptReplicaReports::default() };
            keep(&mut controller.image);
            healthy.iter().for_each(|broker| controller.reports.update(*broker, &[]));
            controller
        }

        fn report(&mut self, broker: NodeId, missing_before: Option<Offset>) -> ReplicaRepairAction {
            let topic_id = self.image.topic("t").unwrap().id;
            let reports = [CorruptReplicaReport {
                topic_id,
                partition: 0,
                max_fetch_epoch: 0,
                can_replace: true,
                missing_before,
            }];
            self.reports.update(broker, &reports);

            let (actions, records) = self.reports.plan(&self.image, broker, &reports);
            apply(&mut self.image, records);
            actions[0]
        }

        fn state(&self) -> (NodeId, LeaderEpoch, &[NodeId]) {
            let partition = self.image.partition("t", 0).unwrap();
            (partition.leader, partition.leader_epoch, &partition.isr)
        }
    }

    #[test]
    fn two_damaged_replicas_are_replaced_one_at_a_time() {
        let mut controller = Controller::new(&[2, 3]);
        assert_eq!(controller.report(1, None), ReplicaRepairAction::Replace(1));
        assert_eq!(controller.report(2, None), ReplicaRepairAction::Keep);
        assert_eq!(controller.state(), (3, 2, &[2, 3][..]));
    }

    #[test]
    fn replacing_a_follower_starts_one_new_leader_epoch() {
        let mut controller = Controller::new(&[1, 2]);
        for _ in 0..2 {
            assert_eq!(controller.report(3, None), ReplicaRepairAction::Replace(1));
            assert_eq!(controller.state(), (1, 1, &[1, 2][..]));
        }
    }

    #[test]
    fn nothing_is_replaced_without_a_known_healthy_replica() {
        let mut controller = Controller::new(&[]);
        for broker in [1, 2, 3, 1] {
            assert_eq!(controller.report(broker, None), ReplicaRepairAction::Keep);
        }
        assert_eq!(controller.state(), (1, 0, &[1, 2, 3][..]));
    }

    #[test]
    fn missing_segments_are_accepted_only_if_no_replica_has_them() {
        let mut controller = Controller::new(&[]);
        for (broker, start) in [(1, 10), (2, 20), (3, 30)] {
            assert_eq!(controller.report(broker, Some(start)), ReplicaRepairAction::Keep);
        }
        assert_eq!(controller.report(1, Some(10)), ReplicaRepairAction::AcceptMissingStart);
    }
}
