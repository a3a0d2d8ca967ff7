//! The state of a share group, as built from its records, and changes that are not yet in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use strandline_common::ids::{Timestamp, Uuid};
use strandline_protocol::ErrorCode;

use super::assignor::{self, ShareAssignorMember};
use super::records::{ShareGroupRecord, ShareMemberAssignment, ShareMemberMetadata, ShareStatePartitionMetadata};
use crate::CoordinatorWriteId;
use crate::groups::consumer::PartitionsByTopic;
use crate::groups::consumer::group::SubscribedTopic;
use crate::groups::consumer::target::metadata_hash;
use crate::groups::encoding::{GroupEpoch, TargetEpoch};
use crate::groups::kind::{GroupOperations, OffsetExpirationCondition};
use crate::groups::offsets::CommitOffsetsRequest;
use crate::records::GroupRecord;

/// A member of a share group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShareMember {
    /// The member's client details and subscription.
    pub metadata: ShareMemberMetadata,
    /// The member's current assignment.
    pub current: ShareMemberAssignment,
}

/// A share group.
#[derive(Debug, Clone, Default)]
pub struct ShareGroup {
    /// The group ID.
    pub group_id: String,
    /// The group epoch, which increases with every change that affects the assignment.
    pub epoch: i32,
    /// A hash of the subscribed topics and their partition counts, as of `epoch`.
    pub metadata_hash: i64,
    /// The group epoch for which the target assignment was computed.
    pub assignment_epoch: i32,
    /// When the target assignment was computed.
    pub assigned_at: Timestamp,
    /// The members by id.
    pub members: BTreeMap<String, Arc<ShareMember>>,
    /// The target assignment by member.
    pub target_assignment: BTreeMap<String, Arc<PartitionsByTopic>>,
    /// The partitions that have state in the share coordinator.
    pub state_partitions: Arc<ShareStatePartitionMetadata>,
    /// The subscribed topics as of the last heartbeat. Not persisted in the log.
    pub topics: Arc<BTreeMap<String, SubscribedTopic>>,
    /// The last write to this group that had to wait for replication.
    pub changed_by: Option<CoordinatorWriteId>,
}

impl ShareGroup {
    /// Creates a group without members.
    pub fn new(group_id: &str) -> ShareGroup {
        ShareGroup { group_id: group_id.to_owned(), ..ShareGroup::default() }
    }

    /// Applies a record. After compaction, a member's records may appear in any order.
    pub fn apply(&mut self, record: &ShareGroupRecord) {
        match record {
            ShareGroupRecord::Group(value) => {
                let value = value.unwrap_or_default();
                self.epoch = value.epoch;
                self.metadata_hash = value.metadata_hash;
            }
            ShareGroupRecord::Target(value) => {
                let target = value.unwrap_or_default();
                self.assignment_epoch = target.epoch;
                self.assigned_at = target.assigned_at;
            }
            ShareGroupRecord::Member(id, Some(subscriber)) => {
                Arc::make_mut(self.members.entry(id.clone()).or_default()).metadata = subscriber.clone();
            }
            ShareGroupRecord::Member(id, None) => drop(self.members.remove(id)),
            ShareGroupRecord::TargetMember(id, Some(partitions)) => {
                self.target_assignment.insert(id.clone(), Arc::new(partitions.clone()));
            }
            ShareGroupRecord::TargetMember(id, None) => drop(self.target_assignment.remove(id)),
            ShareGroupRecord::Current(id, Some(current)) => {
                Arc::make_mut(self.members.entry(id.clone()).or_default()).current = current.clone();
            }
            ShareGroupRecord::Current(id, None) => {
                if let Some(member) = self.members.get_mut(id) {
                    Arc::make_mut(member).current = ShareMemberAssignment::default();
                }
            }
            ShareGroupRecord::States(value) => self.state_partitions = Arc::new(value.clone().unwrap_or_default()),
        }
    }

    /// Returns the topics that any member subscribes to.
    pub fn subscribed_topics(&self) -> BTreeSet<&str> {
        self.members.values().flat_map(|member| &member.metadata.topics).map(String::as_str).collect()
    }

    /// Returns the ids of the topics that a member subscribes to.
    fn topics_of(&self, member: &ShareMember) -> BTreeSet<Uuid> {
        let names = member.metadata.topics.iter();
        names.filter_map(|name| self.topics.get(name)).map(|topic| topic.id).collect()
    }

    /// Returns whether share state is being initialized or deleted for any topic that the member subscribes to.
    pub fn awaits_share_state(&self, member_id: &str) -> bool {
        let Some(member) = self.members.get(member_id) else { return false };
        let topics = self.topics_of(member);
        topics.iter().any(|topic| {
            self.state_partitions.initializing.contains_key(topic) || self.state_partitions.deleting.contains_key(topic)
        })
    }

    /// Returns when the next target assignment is due, or `None` if the target is current or the group is empty.
    pub fn assignment_due_at(&self, interval_ms: i64) -> Option<Timestamp> {
        let is_behind = self.assignment_epoch < self.epoch && !self.members.is_empty();
        // Skip the interval for a member without partitions, because no other member has to revoke anything.
        let has_none = |id: &String| self.target_assignment.get(id).is_none_or(|partitions| partitions.is_empty());
        let is_urgent = is_behind && self.members.keys().any(has_none);
        is_behind.then(|| if is_urgent { Timestamp::MIN } else { self.assigned_at.saturating_add(interval_ms) })
    }
}

impl GroupOperations for ShareGroup {
    fn id(&self) -> &str {
        &self.group_id
    }

    fn type_name(&self) -> &'static str {
        "share"
    }

    fn state_name(&self) -> &'static str {
        if self.members.is_empty() { "Empty" } else { "Stable" }
    }

    fn protocol_type_name(&self) -> &str {
        "share"
    }

    /// A share group has no committed offsets.
    fn check_commit(&self, _: &CommitOffsetsRequest, _: bool) -> Result<(), ErrorCode> {
        Err(ErrorCode::GROUP_ID_NOT_FOUND)
    }

    fn check_fetch(&self, _: &str, _: i32) -> Result<(), ErrorCode> {
        Err(ErrorCode::GROUP_ID_NOT_FOUND)
    }

    fn check_delete_offsets(&self) -> Result<(), ErrorCode> {
        Err(ErrorCode::GROUP_ID_NOT_FOUND)
    }

    fn check_delete(&self) -> Result<(), ErrorCode> {
        if self.members.is_empty() { Ok(()) } else { Err(ErrorCode::NON_EMPTY_GROUP) }
    }

    fn subscribes_to(&self, topic: &str) -> bool {
        self.members.values().any(|member| member.metadata.topics.contains(topic))
    }

    fn expiry(&self) -> OffsetExpirationCondition {
        OffsetExpirationCondition::Never
    }

    fn member_count(&self) -> usize {
        self.members.len()
    }

    /// A share group is kept even without members, because its share state records what has been processed.
    fn is_empty(&self) -> bool {
        false
    }

    fn tombstones(&self) -> Vec<GroupRecord> {
        let mut records = Vec::new();
        records.extend(self.members.keys().map(|id| ShareGroupRecord::Current(id.clone(), None)));
        records.extend(self.target_assignment.keys().map(|id| ShareGroupRecord::TargetMember(id.clone(), None)));
        records.push(ShareGroupRecord::Target(None));
        records.extend(self.members.keys().map(|id| ShareGroupRecord::Member(id.clone(), None)));
        records.push(ShareGroupRecord::States(None));
        records.push(ShareGroupRecord::Group(None));
        records.into_iter().map(|record| GroupRecord::Share { group_id: self.group_id.clone(), record }).collect()
    }
}

/// A modified copy of a group, with the records that describe the modifications.
#[derive(Debug)]
pub struct ShareGroupChange {
    /// The group with all changes applied.
    pub group: ShareGroup,
    /// The records to write.
    pub records: Vec<ShareGroupRecord>,
}

impl ShareGroupChange {
    /// Starts a change from the group's current state.
    pub fn new(group: &ShareGroup) -> ShareGroupChange {
        ShareGroupChange { group: group.clone(), records: Vec::new() }
    }

    /// Applies a record to the copy, and queues it for writing.
    pub fn write(&mut self, record: ShareGroupRecord) {
        self.group.apply(&record);
        self.records.push(record);
    }

    /// Bumps the group epoch.
    pub fn begin_epoch(&mut self) {
        let hash = metadata_hash(&self.group.topics);
        self.write(ShareGroupRecord::Group(Some(GroupEpoch { epoch: self.group.epoch + 1, metadata_hash: hash })));
    }

    /// Removes a member.
    pub fn remove(&mut self, member_id: &str) {
        self.write(ShareGroupRecord::Current(member_id.to_owned(), None));
        self.write(ShareGroupRecord::TargetMember(member_id.to_owned(), None));
        self.write(ShareGroupRecord::Member(member_id.to_owned(), None));
        self.begin_epoch();
        if self.group.members.is_empty() {
            self.write(ShareGroupRecord::Target(Some(TargetEpoch { epoch: self.group.epoch, assigned_at: 0 })));
        }
    }

    /// Computes the target assignment for the group's epoch, if it is due.
    pub fn assign(&mut self, interval_ms: i64, now: Timestamp) {
        if self.group.assignment_due_at(interval_ms).is_none_or(|due| due > now) {
            return;
        }

        let reader = |(id, member): (&String, &Arc<ShareMember>)| {
            let previous_assignment =
                self.group.target_assignment.get(id).map(|target| PartitionsByTopic::clone(target)).unwrap_or_default();
            (id.clone(), ShareAssignorMember { topics: self.group.topics_of(member), previous_assignment })
        };
        let readers: BTreeMap<String, ShareAssignorMember> = self.group.members.iter().map(reader).collect();

        // A partition can only be assigned once the share coordinator has initialized its state.
        let states = &self.group.state_partitions;
        let with_state = states.initialized.iter().filter(|(topic, _)| !states.deleting.contains_key(topic));
        let partitions = with_state.map(|(topic, (_, partitions))| (*topic, partitions.clone())).collect();

        for (id, partitions) in assignor::assign(&readers, &partitions) {
            if self.group.target_assignment.get(&id).is_none_or(|target| **target != partitions) {
                self.write(ShareGroupRecord::TargetMember(id, Some(partitions)));
            }
        }
        self.write(ShareGroupRecord::Target(Some(TargetEpoch { epoch: self.group.epoch, assigned_at: now })));
    }

    /// Moves one member to its target assignment. Other members are unaffected.
    pub fn reconcile_member(&mut self, member_id: &str) {
        let Some(member) = self.group.members.get(member_id) else { return };
        let epoch = self.group.assignment_epoch;
        let previous = &member.current;

        let mut assigned = self
            .group
            .target_assignment
            .get(member_id)
            .map(|target| PartitionsByTopic::clone(target))
            .unwrap_or_default();
        if epoch != self.group.epoch {
            // The next target is delayed by the assignment interval, but unsubscribed topics are removed immediately.
            let names = member.metadata.topics.iter();
            let subscribed: Vec<_> =
                names.filter_map(|name| self.group.topics.get(name)).map(|topic| topic.id).collect();
            assigned.retain(|topic, _| subscribed.contains(topic));
        }

        if previous.epoch != epoch || previous.assigned != assigned {
            let previous_epoch = if previous.epoch == epoch { previous.previous_epoch } else { previous.epoch };
            let current = ShareMemberAssignment { epoch, previous_epoch, assigned };
            self.write(ShareGroupRecord::Current(member_id.to_owned(), Some(current)));
        }
    }
}
