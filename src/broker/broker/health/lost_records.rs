//! Finds and describes partitions that have lost committed records.

use strandline_common::ids::{NodeId, TopicPartition};
use strandline_replica::RecordLoss;

use crate::partitions::LocalPartitions;

impl LocalPartitions {
    /// After startup with a new data directory, reports partitions for which no other replica is known to be complete.
    ///
    /// Call this once the image contains this broker's registration, and before a heartbeat triggers elections for
    /// those partitions.
    pub(crate) fn detect_lost_records(&self) {
        if self.metadata.has_joined() || !self.metadata.controller.started_empty() || !self.replicas.has_lost_logs() {
            return;
        }

        self.metadata.read(|image| {
            for topic in image.topics() {
                for (index, partition) in (0..).zip(&topic.partitions) {
                    // A partition in its first epoch was created after this broker registered.
                    let was_assigned = partition.replicas.contains(&self.node.id) && partition.leader_epoch > 0;
                    if was_assigned && (partition.replicas.len() == 1 || partition.needs_recovery()) {
                        self.replicas.report_no_complete_replica(&TopicPartition::new(topic.name.as_str(), index));
                    }
                }
            }
        });
    }
}

/// Describes the most informative loss, preferring losses with known offsets, and then user topics.
pub(super) fn describe(node: NodeId, losses: &[(TopicPartition, RecordLoss)]) -> Option<String> {
    let (partition, loss) = losses
        .iter()
        .min_by_key(|(partition, loss)| (*loss == RecordLoss::NoCompleteReplica, partition.topic.starts_with('_')))?;

    let finding = match loss {
        RecordLoss::Offsets(offsets) => format!(
            "has lost committed records, including offsets {} to {}, because a replica without them became the leader",
            offsets.start,
            offsets.end - 1
        ),
        RecordLoss::NoCompleteReplica => format!(
            "may have lost committed records, because node {node} started with an empty data directory while no other \
             replica was in sync"
        ),
    };
    Some(format!(
        "partition {partition} {finding} (affected partitions: {}): restore a backup, or restart node {node} to \
         accept the loss",
        losses.len()
    ))
}
