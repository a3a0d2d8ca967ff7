//! Preferred leader election: moves each partition's leadership back to its first replica when possible
//! (`auto.leader.rebalance.enable`).
//!
//! A broker that was offline leads no partitions when it returns, which leaves the load unbalanced. The controller
//! periodically moves leadership to preferred leaders that are in sync and available. It limits the number of
//! partitions per round, because clients must discover each new leader.

use super::failover::partition_indexes;
use super::handover::hand_over;
use crate::image::MetadataImage;
use crate::records::MetadataRecord;

/// Returns the records that move leadership to the preferred replica, for up to `max_partitions` partitions.
pub fn prefer_leaders(image: &MetadataImage, max_partitions: usize) -> Vec<MetadataRecord> {
    let changes = image.topics().flat_map(partition_indexes).filter_map(|(topic, index)| {
        let partition = &topic.partitions[index];
        let preferred = *partition.replicas.first().filter(|first| **first != partition.leader)?;
        hand_over(image, topic, index, &[preferred], &[])
    });
    changes.take(max_partitions).map(MetadataRecord::PartitionChange).collect()
}
