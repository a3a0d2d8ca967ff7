//! Offsets that were committed in open transactions.
//!
//! Rules
//! - When the transaction commits, its offsets become the group's committed offsets, regardless of any later changes to
//!   the group.
//! - When the transaction aborts, its offsets are discarded.
//! - A non-transactional commit of the same partition that is later in the log supersedes the pending offset. The
//!   partition still counts as unstable until the transaction ends.
//! - Deleting an offset also removes its pending offsets.

use std::collections::BTreeMap;

use strandline_common::ids::ProducerId;
use strandline_metadata::MetadataImage;

use super::offsets::CommittedOffset;
use crate::records::GroupRecord;

/// A group, a topic and a partition.
pub(super) type GroupTopicPartition = (String, String, i32);

/// Pending offsets by producer. `None` marks an offset that a later commit has superseded.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct PendingTxnOffsets {
    producers: BTreeMap<ProducerId, BTreeMap<GroupTopicPartition, Option<CommittedOffset>>>,
}

pub(super) fn offset_key(group_id: &str, topic: &str, partition: i32) -> GroupTopicPartition {
    (group_id.to_owned(), topic.to_owned(), partition)
}

impl PendingTxnOffsets {
    /// Adds an offset to a producer's open transaction.
    pub(crate) fn add(
        &mut self,
        producer_id: ProducerId,
        group_id: &str,
        topic: &str,
        partition: i32,
        offset: CommittedOffset,
    ) {
        let offsets = self.producers.entry(producer_id).or_default();
        offsets.insert(offset_key(group_id, topic, partition), Some(offset));
    }

    /// Supersedes a partition's pending offsets after a non-transactional commit (`replaced`), or removes them after a
    /// deletion.
    pub(crate) fn supersede(&mut self, group_id: &str, topic: &str, partition: i32, replaced: bool) {
        if self.producers.is_empty() {
            return;
        }

        let key = offset_key(group_id, topic, partition);
        self.producers.retain(|_, offsets| {
            if !replaced {
                offsets.remove(&key);
            } else if let Some(offset) = offsets.get_mut(&key) {
                // Keep the entry but drop its value, so that committing the transaction cannot overwrite the newer
                // offset.
                *offset = None;
            }
            !offsets.is_empty()
        });
    }

    /// Ends a producer's transaction. Returns the offset records to apply, which are none after an abort.
    pub(crate) fn end(&mut self, producer_id: ProducerId, committed: bool) -> Vec<GroupRecord> {
        let offsets = self.producers.remove(&producer_id).unwrap_or_default();
        if !committed {
            return Vec::new();
        }

        let record = |((group_id, topic, partition), value): (GroupTopicPartition, Option<CommittedOffset>)| {
            value.map(|value| GroupRecord::Offset { group_id, topic, partition, value: Some(value) })
        };
        offsets.into_iter().filter_map(record).collect()
    }

    /// Returns tombstones for the pending offsets of topics that `image` does not contain.
    pub(crate) fn delete_topics(&mut self, image: &MetadataImage) -> Vec<GroupRecord> {
        let mut tombstones = Vec::new();
        for ((group_id, topic, partition), offset) in self.producers.values_mut().flatten() {
            if offset.as_mut().is_some_and(|offset| !offset.resolve_topic(topic, image)) {
                tombstones.push(GroupRecord::offset(group_id, topic, *partition, None));
            }
        }
        tombstones
    }

    /// Returns whether an open transaction has committed an offset for this group and partition.
    pub(crate) fn contains(&self, group_id: &str, topic: &str, partition: i32) -> bool {
        if self.producers.is_empty() {
            return false;
        }
        let place = offset_key(group_id, topic, partition);
        self.producers.values().any(|offsets| offsets.contains_key(&place))
    }

    /// Returns the partitions for which a group has pending offsets.
    pub(crate) fn of_group(&self, group_id: &str) -> impl Iterator<Item = (&str, i32)> {
        let keys = self.producers.values().flat_map(BTreeMap::keys);
        let keys = keys.filter(move |(group, ..)| group == group_id);
        keys.map(|(_, topic, partition)| (topic.as_str(), *partition))
    }
}
