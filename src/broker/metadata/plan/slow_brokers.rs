//! Moves partitions away from a slow broker, including those of internal topics.
//!
//! ```text
//! no other in-sync replica is ready to lead         nothing changes
//! at least max(2, min.insync.replicas) are ready    the slow broker leaves the ISR
//! otherwise                                         it stays in the ISR, and another replica leads
//! ```

use strandline_common::ids::NodeId;
use strandline_protocol::ErrorCode;

use super::ApiError;
use super::change::MIN_IN_SYNC;
use super::failover::{AlterIsr, first_ready};
use super::handover::hand_over;
use super::min_isr::stored_min_in_sync;
use crate::image::{MetadataImage, TopicImage};
use crate::records::{MetadataRecord, PartitionChangeRecord};

/// The partitions that a slow broker hands over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandoverScope {
    /// Those that it leads.
    Leaderships,
    /// Those that it leads, and those that it follows.
    Replicas,
}

/// Returns the records that take a slow broker out of the write path. `default_min_isr` is the brokers'
/// `min.insync.replicas`, which the metadata does not always contain.
pub fn step_aside(
    image: &MetadataImage,
    id: NodeId,
    scope: HandoverScope,
    default_min_isr: usize,
) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    for topic in image.topics() {
        for (index, partition) in topic.partitions.iter().enumerate() {
            if partition.leader == id || scope == HandoverScope::Replicas && partition.isr.contains(&id) {
                let floor = isr_floor(image, &topic.name, default_min_isr);
                records.extend(leave_partition(image, topic, index, id, floor).map(MetadataRecord::PartitionChange));
            }
        }
    }
    records
}

/// Rejects a request that adds the slow broker `id` to an ISR that does not need it. Leaders learn of a handover from
/// their next heartbeat, and would undo it until then.
///
/// # Errors
/// INELIGIBLE_REPLICA.
pub fn check_stays_aside(
    image: &MetadataImage,
    request: &AlterIsr,
    id: NodeId,
    default_min_isr: usize,
) -> Result<(), ApiError> {
    let Some(topic) = image.topic_by_id(request.topic_id) else { return Ok(()) };
    let Some(partition) = image.partition(&topic.name, request.partition) else { return Ok(()) };

    let joins = !partition.isr.contains(&id) && request.isr.iter().any(|member| member.id == id);
    if joins && partition.isr.len() >= isr_floor(image, &topic.name, default_min_isr) {
        let message =
            format!("the requested ISR of {}-{} has broker {id}, which is slow", topic.name, request.partition);
        return Err(ApiError::new(ErrorCode::INELIGIBLE_REPLICA, message));
    }
    Ok(())
}

fn isr_floor(image: &MetadataImage, topic: &str, default_min_isr: usize) -> usize {
    let fallback = if image.topic_config(topic, MIN_IN_SYNC).is_some() { 0 } else { default_min_isr };
    stored_min_in_sync(image, topic).unwrap_or(0).max(fallback).max(2)
}

/// Moves the leadership away from the slow broker `id`, and removes the broker from the ISR if at least `floor` other
/// in-sync replicas are ready.
fn leave_partition(
    image: &MetadataImage,
    topic: &TopicImage,
    index: usize,
    id: NodeId,
    floor: usize,
) -> Option<PartitionChangeRecord> {
    let partition = &topic.partitions[index];
    let others: Vec<NodeId> = partition.isr.iter().copied().filter(|node| *node != id).collect();
    let ready_count = others.iter().filter(|node| first_ready(image, &[**node], &others).is_some()).count();

    let leaving_isr: &[NodeId] = if ready_count >= floor { &[id] } else { &[] };
    let candidates = if partition.leader == id { others } else { vec![partition.leader] };
    hand_over(image, topic, index, &candidates, leaving_isr)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::plan::failover::tests::{apply, cluster, fence};

    proptest! {
        #[test]
        fn no_partition_loses_its_leader_or_its_minimum_isr(
            fenced in prop::collection::vec(1..=3, 0..3),
            slow in prop::collection::vec(1..=3, 1..4),
            min_isr in 1..4usize,
        ) {
            let mut image = cluster(&[&[1, 2, 3], &[2, 3, 1], &[1, 2], &[3]]);
            fenced.into_iter().for_each(|id| fence(&mut image, id));

            for id in slow {
                let before = image.topic("t").unwrap().partitions.clone();
                let records = step_aside(&image, id, HandoverScope::Replicas, min_isr);
                apply(&mut image, records);
                prop_assert!(step_aside(&image, id, HandoverScope::Replicas, min_isr).is_empty());

                for (old, new) in before.iter().zip(&image.topic("t").unwrap().partitions) {
                    let has_spare = old.isr.len() > min_isr.max(2);
                    prop_assert_eq!(new.isr.contains(&id), old.isr.contains(&id) && !has_spare);
                    prop_assert!(new.isr == old.isr || new.isr.len() >= min_isr.max(2));
                    prop_assert_eq!(new.leader != old.leader, old.leader == id && old.isr.len() > 1);
                    prop_assert!(new.leader == old.leader || new.isr.contains(&new.leader));
                }
            }
        }
    }
}
