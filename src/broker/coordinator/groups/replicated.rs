//! The offsets that readers see while a later change is not on all in-sync replicas.
//!
//! A change takes effect in the coordinator as soon as it is in the log, so that expiry and deletion respect it. If the
//! leader fails, the change may be lost. So readers get the offset before it until all in-sync replicas have the change.

use std::collections::BTreeMap;

use super::offsets::CommittedOffset;
use super::pending::{GroupTopicPartition, place};
use crate::CoordinatorWriteId;

/// The offsets with a change that is not replicated yet.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct LastReplicatedOffsetCommits {
    offsets: BTreeMap<GroupTopicPartition, LastReplicatedOffsetCommit>,
}

#[derive(Debug, Clone, PartialEq)]
struct LastReplicatedOffsetCommit {
    /// The last replicated value; `None` if there is no offset.
    offset: Option<CommittedOffset>,
    /// The last change.
    changed_by: CoordinatorWriteId,
}

impl LastReplicatedOffsetCommits {
    /// Keeps the value of an offset that a write changes.
    pub(crate) fn keep(
        &mut self,
        (group_id, topic, partition): (&str, &str, i32),
        offset: Option<&CommittedOffset>,
        changed_by: CoordinatorWriteId,
    ) {
        let value = self.offsets.entry(place(group_id, topic, partition));
        value.or_insert_with(|| LastReplicatedOffsetCommit { offset: offset.cloned(), changed_by }).changed_by =
            changed_by;
    }

    /// Handles a change that all in-sync replicas have.
    pub(crate) fn advance(
        &mut self,
        (group_id, topic, partition): (&str, &str, i32),
        offset: Option<&CommittedOffset>,
        changed_by: CoordinatorWriteId,
    ) {
        if self.offsets.is_empty() {
            return;
        }
        let place = place(group_id, topic, partition);
        if let Some(value) = self.offsets.get_mut(&place) {
            value.offset = offset.cloned();
            if value.changed_by == changed_by {
                self.offsets.remove(&place);
            }
        }
    }

    /// Returns the replicated value of an offset whose last change is not replicated yet.
    pub(crate) fn get(&self, group_id: &str, topic: &str, partition: i32) -> Option<Option<&CommittedOffset>> {
        if self.offsets.is_empty() {
            return None;
        }
        self.offsets.get(&place(group_id, topic, partition)).map(|value| value.offset.as_ref())
    }

    /// Returns these values of a group, by topic and partition.
    pub(crate) fn of_group(&self, group_id: &str) -> impl Iterator<Item = (&str, i32, Option<&CommittedOffset>)> {
        let entries = self.offsets.range(place(group_id, "", i32::MIN)..);
        let entries = entries.take_while(move |((group, ..), _)| group == group_id);
        entries.map(|((_, topic, partition), value)| (topic.as_str(), *partition, value.offset.as_ref()))
    }
}
