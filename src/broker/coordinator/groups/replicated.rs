//! The offset values that readers see until a newer commit reaches all in-sync replicas.
//!
//! The coordinator applies a change as soon as it is in the log, so that expiry and deletion take it into account. The
//! change could still be lost if the leader fails, so readers see the previous value until all in-sync replicas have
//! the change.

use std::collections::BTreeMap;

use super::offsets::CommittedOffset;
use super::pending::{GroupTopicPartition, offset_key};
use crate::CoordinatorWriteId;

/// The last replicated value of a group's offset for one partition.
pub(crate) struct ReplicatedOffset<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: i32,
    pub(crate) offset: Option<&'a CommittedOffset>,
}

/// The last replicated value of each offset that has an unreplicated change.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct LastReplicatedOffsetCommits {
    offsets: BTreeMap<GroupTopicPartition, LastReplicatedOffsetCommit>,
}

#[derive(Debug, Clone, PartialEq)]
struct LastReplicatedOffsetCommit {
    /// The last replicated value, or `None` if the offset did not exist.
    offset: Option<CommittedOffset>,
    /// The most recent write to this offset.
    changed_by: CoordinatorWriteId,
}

impl LastReplicatedOffsetCommits {
    /// Saves an offset's current value before the write `changed_by` changes it, unless an earlier value is already
    /// saved.
    pub(crate) fn save_previous(
        &mut self,
        group_id: &str,
        topic: &str,
        partition: i32,
        offset: Option<&CommittedOffset>,
        changed_by: CoordinatorWriteId,
    ) {
        let entry = self.offsets.entry(offset_key(group_id, topic, partition));
        let commit = entry.or_insert_with(|| LastReplicatedOffsetCommit { offset: offset.cloned(), changed_by });
        commit.changed_by = changed_by;
    }

    /// Records that the write `changed_by` has reached all in-sync replicas.
    pub(crate) fn mark_replicated(
        &mut self,
        group_id: &str,
        topic: &str,
        partition: i32,
        offset: Option<&CommittedOffset>,
        changed_by: CoordinatorWriteId,
    ) {
        if self.offsets.is_empty() {
            return;
        }
        let key = offset_key(group_id, topic, partition);
        if let Some(value) = self.offsets.get_mut(&key) {
            value.offset = offset.cloned();
            // After the latest change is replicated, the current offset is the replicated one and needs no entry here.
            if value.changed_by == changed_by {
                self.offsets.remove(&key);
            }
        }
    }

    /// Returns an offset's last replicated value, or `None` if it has no unreplicated change.
    pub(crate) fn get(&self, group_id: &str, topic: &str, partition: i32) -> Option<Option<&CommittedOffset>> {
        if self.offsets.is_empty() {
            return None;
        }
        self.offsets.get(&offset_key(group_id, topic, partition)).map(|value| value.offset.as_ref())
    }

    /// Returns the last replicated values of a group's offsets that have unreplicated changes.
    pub(crate) fn of_group(&self, group_id: &str) -> impl Iterator<Item = ReplicatedOffset<'_>> {
        let entries = self.offsets.range(offset_key(group_id, "", i32::MIN)..);
        let entries = entries.take_while(move |((group, ..), _)| group == group_id);
        entries.map(|((_, topic, partition), value)| ReplicatedOffset {
            topic,
            partition: *partition,
            offset: value.offset.as_ref(),
        })
    }
}
