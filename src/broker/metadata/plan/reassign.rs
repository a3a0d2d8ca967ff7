//! Partition reassignment: moves a partition's replicas to other brokers while clients use it (KIP-455).
//!
//! ```text
//! replicas 1,2,3   target 1,4,5      replicas 1,4,5,2,3   adding 4,5   removing 2,3
//!                  4 and 5 fetch, and join the ISR one by one
//!                  4,5 in sync       replicas 1,4,5       in the same change in which the last of them joins the ISR
//!                  cancelled         replicas 1,2,3       the added replicas are removed again
//! ```
//! The old replicas stay in the ISR until the reassignment completes, so durability never drops. If the target replicas
//! are already in sync (a subset or a reordering), the reassignment completes immediately. A second target replaces the
//! first, and replicas that were being added only for the first are removed.
//!
//! The rules follow Kafka's controller, with two exceptions. A replica that was being removed is kept if the new target
//! includes it. A reassignment that removes a running leader completes in a separate step, [`complete_reassignments`],
//! so that the leader can be drained first.

use strandline_common::ids::NodeId;
use strandline_protocol::ErrorCode;

use super::change::PartitionChangeBuilder;
use super::failover::partition_indexes;
use super::handover::hand_over;
use super::topics::check_replicas;
use super::{ApiError, MetadataRecordsResult};
use crate::image::{MetadataImage, PartitionImage};
use crate::records::MetadataRecord;

/// The target of a partition's reassignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReassignmentTarget {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The target replicas, the preferred leader first; `None` cancels the current reassignment.
    pub target: Option<Vec<NodeId>>,
    /// Whether the replication factor may change.
    pub may_change_factor: bool,
}

/// Starts, changes or cancels the reassignment of a partition. Returns no records if the partition is already at its
/// target.
///
/// # Errors
/// As Kafka's controller: UNKNOWN_TOPIC_OR_PARTITION, INVALID_REPLICA_ASSIGNMENT, INVALID_REPLICATION_FACTOR,
/// NO_REASSIGNMENT_IN_PROGRESS.
pub fn reassign(image: &MetadataImage, request: &ReassignmentTarget) -> MetadataRecordsResult {
    let name = format!("{}-{}", request.topic, request.partition);
    let unknown = || ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, format!("there is no partition {name}"));
    let topic = image.topic(&request.topic).ok_or_else(unknown)?;
    let index = usize::try_from(request.partition).map_err(|_| unknown())?;
    let partition = topic.partitions.get(index).ok_or_else(unknown)?;
    let mut change = PartitionChangeBuilder::new(image, topic, index).ok_or_else(unknown)?;

    match &request.target {
        Some(target) => {
            check_replicas(image, target, &partition.replicas)?;
            if !request.may_change_factor {
                check_factor(&name, partition, target)?;
            }
            begin_reassignment(&mut change, partition, target);
        }
        None => revert(&mut change, partition, &name)?,
    }

    Ok(change.finish().map(MetadataRecord::PartitionChange).into_iter().collect())
}

/// Returns the records that complete the reassignments which only wait for the handover of their leader.
pub fn complete_reassignments(image: &MetadataImage) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    for (topic, index) in image.topics().flat_map(partition_indexes) {
        let partition = &topic.partitions[index];
        if !partition.removing.contains(&partition.leader) {
            continue;
        }

        let mut target = partition.replicas.clone();
        target.retain(|node| !partition.removing.contains(node));
        // The replica set changes only if the target is in sync. Until then, the leader stays.
        let completion = hand_over(image, topic, index, &target, &[]).filter(|change| change.replicas.is_some());
        records.extend(completion.map(MetadataRecord::PartitionChange));
    }
    records
}

fn begin_reassignment(change: &mut PartitionChangeBuilder<'_>, partition: &PartitionImage, target: &[NodeId]) {
    let mut removing: Vec<NodeId> = partition.replicas.iter().copied().filter(|node| !target.contains(node)).collect();
    removing.sort_unstable();
    let mut adding: Vec<NodeId> = target.iter().copied().filter(|node| !partition.replicas.contains(node)).collect();
    adding.sort_unstable();

    change.replicas = target.iter().chain(&removing).copied().collect();
    change.removing = removing;
    // If the target introduces no new replicas, keep the existing `adding` list.
    if !adding.is_empty() {
        change.adding = adding;
    }
}

/// Reverts a reassignment: added replicas are removed, and the old ones stay.
fn revert(change: &mut PartitionChangeBuilder<'_>, partition: &PartitionImage, name: &str) -> Result<(), ApiError> {
    if !partition.is_reassigning() {
        let message = format!("{name} is not being reassigned");
        return Err(ApiError::new(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS, message));
    }

    let stays = |node: &NodeId| !partition.adding.contains(node);
    change.replicas.retain(stays);
    change.isr.retain(stays);
    if change.isr.is_empty() {
        let message = format!(
            "the reassignment of {name} cannot be cancelled: only the new replicas {:?} are in sync, so records would \
             be lost",
            partition.isr
        );
        return Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
    }

    change.adding.clear();
    change.removing.clear();
    Ok(())
}

/// Checks that `target` keeps the replication factor, not counting replicas that are being removed.
fn check_factor(name: &str, partition: &PartitionImage, target: &[NodeId]) -> Result<(), ApiError> {
    let factor = partition.replicas.iter().filter(|node| !partition.removing.contains(node)).count();
    if factor == target.len() {
        return Ok(());
    }
    let message = format!(
        "the replication factor of {name} is {factor}, and this request may not change it: {target:?} has {} replicas",
        target.len()
    );
    Err(ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message))
}

#[cfg(test)]
mod tests;
