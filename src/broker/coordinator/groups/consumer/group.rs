//! The state of a consumer group, as built from its records, and changes that are not yet in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use strandline_common::ids::{Timestamp, TopicIdPartition, Uuid};

use super::PartitionsByTopic;
use super::records::{
    ConsumerGroupRecord, ConsumerMemberAssignment, ConsumerMemberMetadata, MemberReconciliationState,
    ResolvedTopicRegex,
};
use crate::CoordinatorWriteId;
use crate::groups::encoding::{GroupEpoch, TargetEpoch};

/// The epoch with which a static member leaves temporarily.
pub const STATIC_MEMBER_LEAVE_EPOCH: i32 = -2;

/// A member of a consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConsumerGroupMember {
    /// The member's client details and subscription.
    pub subscription: ConsumerMemberMetadata,
    /// The member's current assignment.
    pub current: ConsumerMemberAssignment,
}

/// A topic that the group subscribes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubscribedTopic {
    /// The topic ID.
    pub id: Uuid,
    /// The partition count.
    pub partitions: i32,
}

/// A consumer group.
#[derive(Debug, Clone, Default)]
pub struct ConsumerGroup {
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
    pub members: BTreeMap<String, Arc<ConsumerGroupMember>>,
    /// The target assignment by member.
    pub target_assignment: BTreeMap<String, Arc<PartitionsByTopic>>,
    /// The subscribed regular expressions, with the topics that match.
    pub resolved_regexes: BTreeMap<String, Arc<ResolvedTopicRegex>>,
    /// The member that holds each partition, either assigned or pending revocation.
    partition_owners: BTreeMap<TopicIdPartition, String>,
    /// The subscribed topics as of the last heartbeat. Not persisted in the log.
    pub topics: Arc<BTreeMap<String, SubscribedTopic>>,
    /// When the epoch last changed on this broker.
    pub changed_at: Timestamp,
    /// The last write to this group that had to wait for replication.
    pub changed_by: Option<CoordinatorWriteId>,
}

impl ConsumerGroup {
    /// Creates a group without members.
    pub fn new(group_id: &str) -> ConsumerGroup {
        // As in Apache Kafka, the first record has epoch 2.
        ConsumerGroup { group_id: group_id.to_owned(), epoch: 1, ..ConsumerGroup::default() }
    }

    /// Applies a record. After compaction, a member's records may appear in any order.
    pub fn apply(&mut self, record: &ConsumerGroupRecord) {
        match record {
            ConsumerGroupRecord::Group(value) => {
                let value = value.unwrap_or_default();
                self.epoch = value.epoch;
                self.metadata_hash = value.metadata_hash;
            }
            ConsumerGroupRecord::Target(value) => {
                let target = value.unwrap_or_default();
                self.assignment_epoch = target.epoch;
                self.assigned_at = target.assigned_at;
            }
            ConsumerGroupRecord::Member(id, Some(subscription)) => {
                Arc::make_mut(self.members.entry(id.clone()).or_default()).subscription = subscription.clone();
            }
            ConsumerGroupRecord::Member(id, None) => {
                self.release(id);
                self.members.remove(id);
            }
            ConsumerGroupRecord::TargetMember(id, Some(partitions)) => {
                self.target_assignment.insert(id.clone(), Arc::new(partitions.clone()));
            }
            ConsumerGroupRecord::TargetMember(id, None) => {
                self.target_assignment.remove(id);
            }
            ConsumerGroupRecord::Current(id, value) => {
                self.release(id);
                if let Some(current) = value {
                    for partition in current.assigned.keys().chain(current.revoked.keys()) {
                        self.partition_owners.insert(*partition, id.clone());
                    }
                    Arc::make_mut(self.members.entry(id.clone()).or_default()).current = current.clone();
                } else if let Some(member) = self.members.get_mut(id) {
                    Arc::make_mut(member).current = ConsumerMemberAssignment::default();
                }
            }
            ConsumerGroupRecord::Expression(expression, Some(matches)) => {
                self.resolved_regexes.insert(expression.clone(), Arc::new(matches.clone()));
            }
            ConsumerGroupRecord::Expression(expression, None) => {
                self.resolved_regexes.remove(expression);
            }
        }
    }

    /// Releases all partitions that a member holds.
    fn release(&mut self, id: &str) {
        let Some(member) = self.members.get(id) else { return };
        for partition in member.current.assigned.keys().chain(member.current.revoked.keys()) {
            // Another member may already hold the partition.
            if self.partition_owners.get(partition).is_some_and(|holder| holder == id) {
                self.partition_owners.remove(partition);
            }
        }
    }

    /// Returns the member that holds a partition.
    pub fn partition_owner(&self, partition: TopicIdPartition) -> Option<&str> {
        self.partition_owners.get(&partition).map(String::as_str)
    }

    /// Returns the member ID and the state of the static member with this `group.instance.id`.
    pub fn static_member(&self, instance_id: &str) -> Option<(&String, &Arc<ConsumerGroupMember>)> {
        self.members.iter().find(|(_, member)| member.subscription.instance_id.as_deref() == Some(instance_id))
    }

    /// Returns Kafka's name for the group's state.
    pub fn state_name(&self) -> &'static str {
        if self.members.is_empty() {
            "Empty"
        } else if self.epoch > self.assignment_epoch {
            "Assigning"
        } else if self.members.values().all(|member| self.is_settled(member)) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    /// Returns whether a member has reached its target assignment, or is a static member that has left temporarily.
    pub fn is_settled(&self, member: &ConsumerGroupMember) -> bool {
        let ConsumerMemberAssignment { epoch, state, .. } = &member.current;
        *epoch == STATIC_MEMBER_LEAVE_EPOCH
            || (*epoch == self.assignment_epoch && *state == MemberReconciliationState::Stable)
    }

    /// Returns the topics that a member subscribes to, by name or by a regular expression.
    pub fn subscribed_topics<'a>(&'a self, subscription: &'a ConsumerMemberMetadata) -> impl Iterator<Item = &'a str> {
        let matches = subscription.topic_regex.as_ref().and_then(|expression| self.resolved_regexes.get(expression));
        let matches = matches.into_iter().flat_map(|matches| &matches.topics);
        subscription.topics.iter().chain(matches).map(String::as_str)
    }

    /// Returns the topics that any member subscribes to.
    pub fn all_subscribed_topics(&self) -> BTreeSet<&str> {
        self.members.values().flat_map(|member| self.subscribed_topics(&member.subscription)).collect()
    }

    /// Returns the records that delete the group. Apache Kafka requires this order.
    pub fn tombstones(&self) -> Vec<ConsumerGroupRecord> {
        let mut records = Vec::new();
        records.extend(self.members.keys().map(|id| ConsumerGroupRecord::Current(id.clone(), None)));
        records.extend(self.target_assignment.keys().map(|id| ConsumerGroupRecord::TargetMember(id.clone(), None)));
        records.push(ConsumerGroupRecord::Target(None));
        records.extend(self.members.keys().map(|id| ConsumerGroupRecord::Member(id.clone(), None)));
        records.extend(
            self.resolved_regexes.keys().map(|expression| ConsumerGroupRecord::Expression(expression.clone(), None)),
        );
        records.push(ConsumerGroupRecord::Group(None));
        records
    }
}

/// A modified copy of a group, with the records that describe the modifications.
#[derive(Debug)]
pub struct ConsumerGroupChange {
    /// The group with all changes applied.
    pub group: ConsumerGroup,
    /// The records to write.
    pub records: Vec<ConsumerGroupRecord>,
}

impl ConsumerGroupChange {
    /// Starts a change from the group's current state.
    pub fn new(group: &ConsumerGroup) -> ConsumerGroupChange {
        ConsumerGroupChange { group: group.clone(), records: Vec::new() }
    }

    /// Applies a record to the copy, and queues it for writing.
    pub fn write(&mut self, record: ConsumerGroupRecord) {
        self.group.apply(&record);
        self.records.push(record);
    }

    /// Bumps the group epoch.
    pub fn begin_epoch(&mut self, metadata_hash: i64, now: Timestamp) {
        self.write(ConsumerGroupRecord::Group(Some(GroupEpoch { epoch: self.group.epoch + 1, metadata_hash })));
        self.group.changed_at = now;
    }

    /// Deletes a member's records, which releases its partitions immediately.
    pub fn delete(&mut self, member_id: &str) {
        self.write(ConsumerGroupRecord::Current(member_id.to_owned(), None));
        self.write(ConsumerGroupRecord::TargetMember(member_id.to_owned(), None));
        self.write(ConsumerGroupRecord::Member(member_id.to_owned(), None));
    }

    /// Deletes the regular expressions that no member uses any more.
    pub fn delete_unused_expressions(&mut self) {
        let is_used = |expression: &String| {
            self.group.members.values().any(|member| member.subscription.topic_regex.as_ref() == Some(expression))
        };
        let unused: Vec<String> = self.group.resolved_regexes.keys().filter(|known| !is_used(known)).cloned().collect();
        for expression in unused {
            self.write(ConsumerGroupRecord::Expression(expression, None));
        }
    }

    /// Removes a member that left or was fenced.
    pub fn remove(&mut self, member_id: &str, now: Timestamp) {
        self.delete(member_id);
        self.delete_unused_expressions();
        self.begin_epoch(self.group.metadata_hash, now);
        if self.group.members.is_empty() {
            self.write(ConsumerGroupRecord::Target(Some(TargetEpoch { epoch: self.group.epoch, assigned_at: 0 })));
        }
    }
}
