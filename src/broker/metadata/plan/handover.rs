//! Planned handovers: leader changes that replace a leader which is still running.
//!
//! Such a leader may have acknowledged records that no follower has yet. The caller must therefore drain each
//! [replaced leader](replaced_leader) before it commits the record that replaces it.

use strandline_common::ids::{LeaderEpoch, NodeId, TopicIdPartition};

use super::change::PartitionChangeBuilder;
use super::failover::{NO_LEADER, first_ready};
use crate::image::{MetadataImage, TopicImage};
use crate::records::{MetadataRecord, PartitionChangeRecord};

/// A broker's leadership of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leadership {
    /// The partition.
    pub partition: TopicIdPartition,
    /// The leader.
    pub leader: NodeId,
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
}

/// Returns the running leader that `record` would replace, if any.
pub fn replaced_leader(image: &MetadataImage, record: &MetadataRecord) -> Option<Leadership> {
    let MetadataRecord::PartitionChange(change) = record else { return None };
    let topic = image.topic_by_id(change.topic_id)?;
    let current = image.partition(&topic.name, change.partition_id)?;

    let keeps_leader = change.leader < NO_LEADER || change.leader == current.leader;
    if keeps_leader || current.leader == NO_LEADER {
        return None;
    }
    let partition = TopicIdPartition { topic_id: topic.id, partition: change.partition_id };
    Some(Leadership { partition, leader: current.leader, leader_epoch: current.leader_epoch })
}

/// Makes the first of `candidates` that is in sync and ready the leader, and removes `leaving_isr` from the ISR.
/// Returns `None` if no candidate is ready, or nothing changes.
pub(super) fn hand_over(
    image: &MetadataImage,
    topic: &TopicImage,
    index: usize,
    candidates: &[NodeId],
    leaving_isr: &[NodeId],
) -> Option<PartitionChangeRecord> {
    let mut change = PartitionChangeBuilder::new(image, topic, index)?;
    change.isr.retain(|node| !leaving_isr.contains(node));
    change.successor = Some(first_ready(image, candidates, &change.isr)?);
    change.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::failover::tests::{apply, cluster, fence};

    fn planned(image: &MetadataImage, candidates: &[NodeId], leaving_isr: &[NodeId]) -> Option<MetadataRecord> {
        hand_over(image, image.topic("t").unwrap(), 0, candidates, leaving_isr).map(MetadataRecord::PartitionChange)
    }

    #[test]
    fn the_first_ready_candidate_replaces_the_leader() {
        let mut image = cluster(&[&[1, 2, 3]]);
        fence(&mut image, 2);
        assert_eq!(planned(&image, &[2], &[]), None);

        let record = planned(&image, &[2, 3], &[]).unwrap();
        let replaced = replaced_leader(&image, &record).unwrap();
        assert_eq!((replaced.leader, replaced.leader_epoch), (1, 0));

        apply(&mut image, [record]);
        let partition = image.partition("t", 0).unwrap();
        assert_eq!((partition.leader, &partition.isr[..]), (3, &[1, 3][..]));
    }

    #[test]
    fn removing_a_follower_replaces_no_leader() {
        let image = cluster(&[&[1, 2, 3]]);
        let record = planned(&image, &[1, 2, 3], &[3]).unwrap();
        assert_eq!(replaced_leader(&image, &record), None);
    }
}
