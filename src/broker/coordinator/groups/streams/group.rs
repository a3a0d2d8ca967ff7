//! The state of a streams group, as built from its records, and changes that are not yet in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use strandline_common::ids::Timestamp;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::streams_group_heartbeat::Topology;

use super::records::{
    GroupEpochMetadata, StreamsGroupRecord, StreamsMemberAssignment, StreamsMemberMetadata, StreamsMemberState,
};
use super::tasks::{StreamsTaskAssignment, StreamsTaskId};
use super::topology::{self, ConfiguredTopology, TopologyStatus};
use crate::CoordinatorWriteId;
use crate::groups::consumer::group::STATIC_MEMBER_LEAVE_EPOCH;
use crate::groups::encoding::TargetEpoch;
use crate::groups::kind::{GroupOperations, OffsetExpirationCondition};
use crate::groups::offsets::CommitOffsetsRequest;
use crate::records::GroupRecord;

/// A member of a streams group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamsMember {
    /// The member's client and process details.
    pub metadata: StreamsMemberMetadata,
    /// The member's current assignment.
    pub current: StreamsMemberAssignment,
}

/// A member's progress in restoring task state, as sums of changelog offsets per task.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskRestoreProgress {
    /// The offsets restored so far.
    pub offsets: BTreeMap<StreamsTaskId, i64>,
    /// The end offsets of the changelogs.
    pub end_offsets: BTreeMap<StreamsTaskId, i64>,
}

/// A streams group.
#[derive(Debug, Clone, Default)]
pub struct StreamsGroup {
    /// The group ID.
    pub group_id: String,
    /// The current group epoch and its metadata.
    pub epoch: GroupEpochMetadata,
    /// The group epoch for which the target assignment was computed.
    pub assignment_epoch: i32,
    /// When the target assignment was computed.
    pub assigned_at: Timestamp,
    /// The members by id.
    pub members: BTreeMap<String, Arc<StreamsMember>>,
    /// The target assignment by member.
    pub target_assignment: BTreeMap<String, Arc<StreamsTaskAssignment>>,
    /// The topology. It is kept even after all members have left.
    pub topology: Option<Arc<Topology>>,
    /// The state that is not persisted in the log.
    pub soft_state: StreamsGroupSoftState,
}

/// The in-memory part of a group's state. After a coordinator failover, it is rebuilt from the next heartbeats.
#[derive(Debug, Clone, Default)]
pub struct StreamsGroupSoftState {
    /// The topology's tasks, or the reason why it cannot run. `None` until the topic metadata is known.
    pub layout: Option<Arc<Result<ConfiguredTopology, TopologyStatus>>>,
    /// The restore progress that each member has reported.
    pub restore_progress: BTreeMap<String, Arc<TaskRestoreProgress>>,
    /// Increases when a member's endpoint changes, a member with an endpoint gets different tasks, or a member is
    /// removed.
    pub endpoint_epoch: i32,
    /// The member that requested a shutdown of the whole application.
    pub shutdown_requested_by: Option<String>,
    /// When the initial rebalance delay ends, and the first target assignment is computed.
    pub first_assignment_at: Option<Timestamp>,
    /// When the epoch last changed on this broker.
    pub changed_at: Timestamp,
    /// The last write to this group that had to wait for replication.
    pub changed_by: Option<CoordinatorWriteId>,
}

impl StreamsGroup {
    /// Creates a group without members.
    pub fn new(group_id: &str) -> StreamsGroup {
        // A member's epoch is never 0 after it has joined, even before the first assignment.
        let epoch = GroupEpochMetadata { number: 1, ..GroupEpochMetadata::default() };
        StreamsGroup { group_id: group_id.to_owned(), epoch, assignment_epoch: 1, ..StreamsGroup::default() }
    }

    /// Applies a record. After compaction, a member's records may appear in any order.
    pub fn apply(&mut self, record: &StreamsGroupRecord) {
        match record {
            StreamsGroupRecord::Group(value) => self.epoch = value.clone().unwrap_or_default(),
            StreamsGroupRecord::Target(value) => {
                let target = value.unwrap_or_default();
                self.assignment_epoch = target.epoch;
                self.assigned_at = target.assigned_at;
            }
            StreamsGroupRecord::Member(id, Some(thread)) => {
                Arc::make_mut(self.members.entry(id.clone()).or_default()).metadata = thread.clone();
            }
            StreamsGroupRecord::Member(id, None) => {
                self.members.remove(id);
                self.soft_state.restore_progress.remove(id);
            }
            StreamsGroupRecord::TargetMember(id, Some(tasks)) => {
                self.target_assignment.insert(id.clone(), Arc::new(tasks.clone()));
            }
            StreamsGroupRecord::TargetMember(id, None) => drop(self.target_assignment.remove(id)),
            StreamsGroupRecord::Current(id, Some(current)) => {
                Arc::make_mut(self.members.entry(id.clone()).or_default()).current = current.clone();
            }
            StreamsGroupRecord::Current(id, None) => {
                if let Some(member) = self.members.get_mut(id) {
                    Arc::make_mut(member).current = StreamsMemberAssignment::default();
                }
            }
            StreamsGroupRecord::Topology(value) => self.topology = value.clone().map(Arc::new),
        }
    }

    /// Returns the member ID and the state of the static member with this `group.instance.id`.
    pub fn static_member(&self, instance_id: &str) -> Option<(&String, &Arc<StreamsMember>)> {
        self.members.iter().find(|(_, member)| member.metadata.instance_id.as_deref() == Some(instance_id))
    }

    /// Returns whether a member has reached its target assignment, or is a static member that has left temporarily.
    pub fn is_settled(&self, member: &StreamsMember) -> bool {
        let StreamsMemberAssignment { epoch, state, .. } = &member.current;
        *epoch == STATIC_MEMBER_LEAVE_EPOCH || (*epoch == self.assignment_epoch && *state == StreamsMemberState::Stable)
    }

    /// Returns Kafka's name for the group's state.
    pub fn state_name(&self) -> &'static str {
        if self.members.is_empty() {
            "Empty"
        } else if self.epoch.validated_topology < 0 {
            "NotReady"
        } else if self.epoch.number > self.assignment_epoch {
            "Assigning"
        } else if self.members.values().all(|member| self.is_settled(member)) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    /// Returns the configured topology, if all its topics exist and have valid partition counts.
    pub fn layout(&self) -> Option<&ConfiguredTopology> {
        let layout = self.soft_state.layout.as_deref()?.as_ref().ok()?;
        layout.missing_topics.is_empty().then_some(layout)
    }

    /// Returns when the next target assignment is due, or `None` if the target is current or the group is empty.
    pub fn assignment_due_at(&self, interval_ms: i64) -> Option<Timestamp> {
        let is_behind = self.assignment_epoch < self.epoch.number && !self.members.is_empty();
        let due = self.soft_state.first_assignment_at.unwrap_or_else(|| self.assigned_at.saturating_add(interval_ms));
        is_behind.then_some(due)
    }

    /// Returns whether the member has held the active task that reads this partition since `epoch`. If so, it may
    /// commit the partition with that older epoch.
    fn has_run(&self, member: &StreamsMember, topic: &str, partition: i32, epoch: i32) -> bool {
        let parts = self.topology.iter().flat_map(|topology| &topology.subtopologies);
        let mut readers = parts.filter(|part| topology::sources(part).any(|source| source == topic));
        let Some(part) = readers.next() else { return false };
        let task = StreamsTaskId { subtopology: (*part.subtopology_id).into(), partition };
        let current = &member.current;
        let since = current.assigned.active.get(&task).or(current.revoked.active.get(&task));
        since.is_some_and(|since| *since <= epoch)
    }
}

impl GroupOperations for StreamsGroup {
    fn id(&self) -> &str {
        &self.group_id
    }

    fn type_name(&self) -> &'static str {
        "streams"
    }

    fn state_name(&self) -> &'static str {
        StreamsGroup::state_name(self)
    }

    fn protocol_type_name(&self) -> &str {
        "streams"
    }

    /// A member normally commits with its current epoch. An older epoch is accepted for partitions whose tasks the
    /// member has run since that epoch.
    fn check_commit(&self, request: &CommitOffsetsRequest, is_transactional: bool) -> Result<(), ErrorCode> {
        let is_anonymous = request.member_id.is_empty() && request.group_instance_id.is_none();
        // A commit without an epoch comes from a non-member, or from a transactional producer that sends no group
        // metadata.
        if request.generation_id < 0 && (self.members.is_empty() || (is_transactional && is_anonymous)) {
            return Ok(());
        }

        let member = self.members.get(&request.member_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if !request.knows_member_epochs {
            return Err(ErrorCode::UNSUPPORTED_VERSION);
        }

        let epoch = request.generation_id;
        let has_run_all = || {
            request.topics.iter().all(|topic| {
                topic.partitions.iter().all(|partition| self.has_run(member, &topic.name, partition.partition, epoch))
            })
        };
        if epoch == member.current.epoch || ((0..member.current.epoch).contains(&epoch) && has_run_all()) {
            return Ok(());
        }
        Err(ErrorCode::STALE_MEMBER_EPOCH)
    }

    fn check_fetch(&self, member_id: &str, epoch: i32) -> Result<(), ErrorCode> {
        let member = self.members.get(member_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if epoch == member.current.epoch { Ok(()) } else { Err(ErrorCode::STALE_MEMBER_EPOCH) }
    }

    fn check_delete_offsets(&self) -> Result<(), ErrorCode> {
        Ok(())
    }

    fn check_delete(&self) -> Result<(), ErrorCode> {
        if self.members.is_empty() { Ok(()) } else { Err(ErrorCode::NON_EMPTY_GROUP) }
    }

    /// A non-empty group subscribes to every source topic of its topology.
    fn subscribes_to(&self, topic: &str) -> bool {
        let parts = self.topology.iter().flat_map(|topology| &topology.subtopologies);
        !self.members.is_empty() && parts.flat_map(topology::sources).any(|source| source == topic)
    }

    fn expiry(&self) -> OffsetExpirationCondition {
        OffsetExpirationCondition::SinceCommit
    }

    fn member_count(&self) -> usize {
        self.members.len()
    }

    fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    fn tombstones(&self) -> Vec<GroupRecord> {
        let mut records = Vec::new();
        records.extend(self.members.keys().map(|id| StreamsGroupRecord::Current(id.clone(), None)));
        records.extend(self.target_assignment.keys().map(|id| StreamsGroupRecord::TargetMember(id.clone(), None)));
        records.push(StreamsGroupRecord::Target(None));
        records.extend(self.members.keys().map(|id| StreamsGroupRecord::Member(id.clone(), None)));
        records.push(StreamsGroupRecord::Group(None));
        records.push(StreamsGroupRecord::Topology(None));
        records.into_iter().map(|record| GroupRecord::Streams { group_id: self.group_id.clone(), record }).collect()
    }
}

/// A modified copy of a group, with the records that describe the modifications.
#[derive(Debug)]
pub struct StreamsGroupChange {
    /// The group with all changes applied.
    pub group: StreamsGroup,
    /// The records to write.
    pub records: Vec<StreamsGroupRecord>,
}

impl StreamsGroupChange {
    /// Starts a change from the group's current state.
    pub fn new(group: &StreamsGroup) -> StreamsGroupChange {
        StreamsGroupChange { group: group.clone(), records: Vec::new() }
    }

    /// Applies a record to the copy, and queues it for writing.
    pub fn write(&mut self, record: StreamsGroupRecord) {
        self.group.apply(&record);
        self.records.push(record);
    }

    /// Bumps the group epoch. `change` can update the rest of the epoch's metadata.
    pub fn begin_epoch(&mut self, now: Timestamp, change: impl FnOnce(&mut GroupEpochMetadata)) {
        let mut epoch = self.group.epoch.clone();
        epoch.number += 1;
        change(&mut epoch);
        self.write(StreamsGroupRecord::Group(Some(epoch)));
        self.group.soft_state.changed_at = now;
    }

    /// Deletes the records of a member.
    pub fn delete(&mut self, member_id: &str) {
        self.write(StreamsGroupRecord::Current(member_id.to_owned(), None));
        self.write(StreamsGroupRecord::TargetMember(member_id.to_owned(), None));
        self.write(StreamsGroupRecord::Member(member_id.to_owned(), None));
    }

    /// Removes a member that left or was fenced.
    pub fn remove(&mut self, member_id: &str, now: Timestamp) {
        self.delete(member_id);
        self.begin_epoch(now, |_| {});
        self.group.soft_state.endpoint_epoch += 1;
        if self.group.members.is_empty() {
            self.group.soft_state.first_assignment_at = None;
            self.group.soft_state.shutdown_requested_by = None;
            self.write(StreamsGroupRecord::Target(Some(TargetEpoch {
                epoch: self.group.epoch.number,
                assigned_at: 0,
            })));
        }
    }

    /// Computes the target assignment for the group epoch. If the topology cannot run, no tasks are assigned.
    pub fn assign(&mut self, standbys: usize, now: Timestamp) {
        let mut members = BTreeMap::new();
        for (id, member) in &self.group.members {
            let process_id = member.metadata.process_id.clone();
            let previous_assignment = self
                .group
                .target_assignment
                .get(id)
                .map(|target| StreamsTaskAssignment::clone(target))
                .unwrap_or_default();
            let restored_offsets = self
                .group
                .soft_state
                .restore_progress
                .get(id)
                .map(|restored_offsets| restored_offsets.offsets.clone())
                .unwrap_or_default();
            members.insert(
                id.clone(),
                super::assignor::StreamsAssignorMember { process_id, previous_assignment, restored_offsets },
            );
        }

        let empty_layout = ConfiguredTopology::default();
        let layout = self.group.layout().unwrap_or(&empty_layout);
        for (id, tasks) in
            super::assignor::assign(&members, &layout.task_counts, &layout.stateful_subtopologies, standbys)
        {
            if self.group.target_assignment.get(&id).is_none_or(|target| **target != tasks) {
                self.write(StreamsGroupRecord::TargetMember(id, Some(tasks)));
            }
        }

        self.group.soft_state.first_assignment_at = None;
        self.write(StreamsGroupRecord::Target(Some(TargetEpoch { epoch: self.group.epoch.number, assigned_at: now })));
    }

    /// Returns the names of all topics in the topology.
    pub fn topics(&self) -> BTreeSet<String> {
        let topology = self.group.topology.as_deref();
        topology.map(topology::topics).into_iter().flatten().map(str::to_owned).collect()
    }
}
