//! Preferred leader election: the first replica of each partition becomes the leader again when it can
//! (`auto.leader.rebalance.enable`).
//!
//! A broker that was offline leads no partitions when it comes back, and the others do its work. The controller
//! regularly looks for partitions whose preferred leader is in sync and available, and makes it the leader. It changes
//! only some partitions at a time, because clients must learn of each new leader.

use super::failover::{each, first_ready};
use crate::image::{MetadataImage, PartitionImage};
use crate::records::MetadataRecord;

/// Returns the records that make preferred replicas leaders, for at most `max_partitions` partitions.
pub fn prefer_leaders(image: &MetadataImage, max_partitions: usize) -> Vec<MetadataRecord> {
    let preferred = |partition: &PartitionImage| {
        let first = partition.replicas.first().filter(|first| **first != partition.leader)?;
        first_ready(image, &[*first], &partition.isr)
    };
    let is_affected = |partition: &PartitionImage| preferred(partition).is_some();
    let change = each(image, is_affected, |record, partition| {
        if let Some(leader) = preferred(partition) {
            record.leader = leader;
        }
    });
    change.take(max_partitions).collect()
}
