//! The assignment of a classic group, which its leader computes between JoinGroup and SyncGroup.

use std::collections::{BTreeMap, BTreeSet};

use strandline_common::ids::TopicPartition;
use strandline_protocol::messages::join_group::JoinGroupResponse;
use strandline_protocol::messages::sync_group::SyncGroupRequestAssignment;

use crate::consumer::assignor::{AssignorMember, PartitionAssignor};
use crate::consumer::protocol::{read_subscription, write_assignment};
use crate::{ClientError, Result};

/// The members of a new generation, to which the leader assigns the partitions.
#[derive(Debug)]
pub struct GroupAssignmentInput {
    assignor: PartitionAssignor,
    members: Vec<AssignorMember>,
    /// Whether the group keeps its current assignment, because the leader is a static member that has rejoined.
    keeps_assignment: bool,
}

/// The assignment computed by [`GroupAssignmentInput::assign`].
#[derive(Debug)]
pub struct GroupAssignmentResult {
    /// The assignment of each member; empty if the group keeps its current assignment.
    pub(super) assignments: Vec<SyncGroupRequestAssignment>,
    /// The number of partitions of each topic.
    pub(super) partition_counts: BTreeMap<String, usize>,
}

impl GroupAssignmentInput {
    /// Reads the members from the response to the leader's JoinGroup.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] if the subscription of a member cannot be decoded.
    pub(super) fn read(
        group: &str,
        assignor: PartitionAssignor,
        response: &JoinGroupResponse,
    ) -> Result<GroupAssignmentInput> {
        let mut members = Vec::with_capacity(response.members.len());
        for member in &response.members {
            let id = &member.member_id;
            let instance_id = member.group_instance_id.as_deref();
            let subscription =
                read_subscription(assignor, id, instance_id, member.metadata.clone()).map_err(|cause| {
                    ClientError::invalid(format!(
                        "could not decode the subscription of member {id} of group {group}: {cause}"
                    ))
                })?;
            members.push(subscription);
        }
        Ok(GroupAssignmentInput { assignor, members, keeps_assignment: response.skip_assignment })
    }

    /// Returns the topics to which the members subscribe.
    pub(crate) fn topics(&self) -> BTreeSet<&str> {
        self.members.iter().flat_map(|member| &member.topics).map(String::as_str).collect()
    }

    /// Returns whether the group keeps its current assignment, so that [`GroupAssignmentInput::keep_assignment`]
    /// applies.
    pub(crate) fn keeps_assignment(&self) -> bool {
        self.keeps_assignment
    }

    /// Keeps the group's assignment, which contains the partitions `assigned`. The leader compares their counts with
    /// the metadata, and so rebalances if topics or partitions were added while it was away.
    pub(crate) fn keep_assignment(&self, assigned: &BTreeSet<TopicPartition>) -> GroupAssignmentResult {
        let mut partition_counts: BTreeMap<_, _> =
            self.topics().into_iter().map(|topic| (topic.to_owned(), 0)).collect();
        for partition in assigned {
            if let Some(count) = partition_counts.get_mut(&partition.topic) {
                *count += 1;
            }
        }
        GroupAssignmentResult { assignments: Vec::new(), partition_counts }
    }

    /// Assigns the partitions. `counts` contains the partition count of each existing topic.
    pub fn assign(&self, counts: BTreeMap<String, usize>) -> GroupAssignmentResult {
        if self.keeps_assignment {
            return GroupAssignmentResult { assignments: Vec::new(), partition_counts: counts };
        }
        let mut shares = self.assignor.assign(&self.members, &counts);
        let assignments = self.members.iter().map(|member| {
            let share = shares.remove(&member.id).unwrap_or_default();
            SyncGroupRequestAssignment { member_id: member.id.as_str().into(), assignment: write_assignment(&share) }
        });
        GroupAssignmentResult { assignments: assignments.collect(), partition_counts: counts }
    }
}
