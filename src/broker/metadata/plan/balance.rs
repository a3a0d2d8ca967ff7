//! Preferred leader election: moves each partition's leadership back to its first replica when possible
//! (`auto.leader.rebalance.enable`).
//!
//! A broker that was offline leads no partitions when it returns, which leaves the load unbalanced. The controller
//! periodically moves leadership to preferred leaders that are in sync and available. It limits the number of
//! partitions per round, because clients must discover each new leader.

use super::failover::{change_partitions, first_ready};
use crate::image::{MetadataImage, PartitionImage};
use crate::records::MetadataRecord;

/// Returns the records that move leadership to the preferred replica, for up to `max_partitions` partitions.
pub fn prefer_leaders(image: &MetadataImage, max_partitions: usize) -> Vec<MetadataRecord> {
    let preferred = |partition: &PartitionImage| {
        let first = partition.replicas.first().filter(|first| **first != partition.leader)?;
        first_ready(image, &[*first], &partition.isr)
    };
    let is_affected = |partition: &PartitionImage| preferred(partition).is_some();
    let change = change_partitions(image, is_affected, |record, partition| {
        if let Some(leader) = preferred(partition) {
            record.leader = leader;
        }
    });
    change.take(max_partitions).collect()
}
