//! Moves partitions away from brokers whose disks are full.
//!
//! ```text
//! at least min.insync.replicas in-sync replicas have space   full replicas leave the ISR until they have space
//! otherwise                                                  full replicas stay in the ISR and acks=all is rejected;
//!                                                            a replica with space leads, if there is one
//! ```
//! Internal topics are exempt, because each broker reserves disk space for them.

use strandline_common::ids::NodeId;

use super::failover::partition_indexes;
use super::handover::hand_over;
use super::min_isr::min_in_sync;
use crate::image::{MetadataImage, PartitionImage, TopicImage};
use crate::records::{BrokerRegistrationChangeRecord, MetadataRecord, PartitionChangeRecord};
use crate::topic_name::is_internal;

/// The replicas of a partition whose disks are full.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskFullReplicas {
    /// The brokers with a full disk. Never empty.
    pub full_brokers: Vec<NodeId>,
    /// Whether at least `min.insync.replicas` other replicas are in sync.
    pub has_enough: bool,
}

/// Returns a partition's replicas on full disks, or `None` if there are none or the topic is internal.
pub fn shortage(image: &MetadataImage, topic: &str, index: i32) -> Option<DiskFullReplicas> {
    shortage_of(image, topic, image.partition(topic, index)?)
}

fn shortage_of(image: &MetadataImage, topic: &str, partition: &PartitionImage) -> Option<DiskFullReplicas> {
    let is_full = |id: &NodeId| image.broker(*id).is_some_and(|broker| broker.is_full && !broker.fenced);
    let full_brokers: Vec<NodeId> = partition.replicas.iter().copied().filter(is_full).collect();
    if full_brokers.is_empty() || is_internal(topic) {
        return None;
    }

    let needed = min_in_sync(image, topic, &partition.replicas, &partition.adding).min(partition.replicas.len()).max(1);
    let healthy_count = partition.isr.iter().filter(|id| !full_brokers.contains(id)).count();
    Some(DiskFullReplicas { full_brokers, has_enough: healthy_count >= needed })
}

/// Returns the record that adds a broker's disk state to its registration, if the state has changed. A cluster's only
/// broker is never marked full, because no other broker can take over.
pub fn report_disk_state(image: &MetadataImage, id: NodeId, is_full: bool) -> Option<MetadataRecord> {
    let is_full = is_full && image.brokers().nth(1).is_some();
    let broker = image.broker(id).filter(|broker| broker.is_full != is_full)?;
    Some(MetadataRecord::BrokerRegistrationChange(BrokerRegistrationChangeRecord {
        broker_id: id,
        broker_epoch: broker.epoch,
        is_full: if is_full { 1 } else { -1 },
        ..Default::default()
    }))
}

/// Returns the records that move partitions away from a broker, if its disk is full.
pub fn leave_full_disk(image: &MetadataImage, id: NodeId) -> Vec<MetadataRecord> {
    if !image.broker(id).is_some_and(|broker| broker.is_full) {
        return Vec::new();
    }

    let partitions = image.topics().flat_map(partition_indexes);
    let in_sync = partitions.filter(|(topic, index)| topic.partitions[*index].isr.contains(&id));
    let changes = in_sync.filter_map(|(topic, index)| leave_partition(image, topic, index));
    changes.map(MetadataRecord::PartitionChange).collect()
}

/// Removes brokers with full disks from the ISR if enough other replicas remain. Otherwise, only moves the leadership
/// away from a full broker.
fn leave_partition(image: &MetadataImage, topic: &TopicImage, index: usize) -> Option<PartitionChangeRecord> {
    let partition = &topic.partitions[index];
    let DiskFullReplicas { full_brokers, has_enough } = shortage_of(image, &topic.name, partition)?;

    let leaving_isr = if has_enough { full_brokers } else { Vec::new() };
    // The current leader comes first, so that it stays if its disk has space.
    let candidates = [&[partition.leader], &partition.replicas[..]].concat();
    hand_over(image, topic, index, &candidates, &leaving_isr)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ResourceType;
    use crate::plan::failover::tests::{apply, cluster};

    /// Reports this disk state, and returns the resulting leader and ISR.
    fn report(image: &mut MetadataImage, id: NodeId, is_full: bool) -> (NodeId, Vec<NodeId>) {
        apply(image, report_disk_state(image, id, is_full));
        apply(image, leave_full_disk(image, id));
        assert!(report_disk_state(image, id, is_full).is_none());
        assert!(leave_full_disk(image, id).is_empty());
        let partition = image.partition("t", 0).unwrap();
        (partition.leader, partition.isr.clone())
    }

    #[test]
    fn full_replicas_leave_the_isr_only_while_enough_others_have_room() {
        let mut image = cluster(&[&[1, 2, 3]]);
        image.set_config(ResourceType::Topic, "t", "min.insync.replicas", Some("2")).unwrap();
        assert_eq!(report(&mut image, 1, true), (2, vec![2, 3]));
        assert_eq!(shortage(&image, "t", 0), Some(DiskFullReplicas { full_brokers: vec![1], has_enough: true }));
        assert_eq!(report(&mut image, 2, true), (3, vec![2, 3]));
        assert_eq!(report(&mut image, 3, true), (3, vec![2, 3]));
        assert_eq!(shortage(&image, "t", 0), Some(DiskFullReplicas { full_brokers: vec![1, 2, 3], has_enough: false }));
        let mut restored = MetadataImage::default();
        apply(&mut restored, image.records());
        assert_eq!(shortage(&restored, "t", 0), shortage(&image, "t", 0));
        [1, 2, 3].into_iter().for_each(|id| drop(report(&mut image, id, false)));
        assert_eq!(shortage(&image, "t", 0), None);
    }
}
