//! LeaveGroup: members leave voluntarily, or an administrator removes them. A static member can be identified by its
//! `group.instance.id` alone.

use strandline_protocol::ErrorCode;

use super::ClassicGroupContext;
use super::group::{ClassicGroup, ClassicGroupState};
use super::rebalance::{complete_if_all_joined, prepare_rebalance, remove_member};
use crate::machine::TypedPendingRequestId;

/// A LeaveGroup request.
#[derive(Debug, Clone)]
pub struct ClassicLeaveRequest {
    /// The group ID.
    pub group_id: String,
    /// The members to remove. Before version 3, there is exactly one.
    pub members: Vec<LeavingMember>,
}

/// A member in a LeaveGroup request.
#[derive(Debug, Clone, PartialEq)]
pub struct LeavingMember {
    /// The member ID, or empty if a static member is identified only by its `group.instance.id`.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
    /// The client's reason for leaving, for logging only.
    pub reason: Option<String>,
}

/// The response to LeaveGroup.
#[derive(Debug, Clone, PartialEq)]
pub struct LeaveGroupReply {
    /// The top-level error, if any.
    pub error: ErrorCode,
    /// The result for each member, in request order.
    pub members: Vec<LeaveGroupMemberResult>,
}

/// The result for one member.
#[derive(Debug, Clone, PartialEq)]
pub struct LeaveGroupMemberResult {
    /// The member ID from the request.
    pub member_id: String,
    /// The `group.instance.id` from the request.
    pub group_instance_id: Option<String>,
    /// The error, if any.
    pub error: ErrorCode,
}

impl LeaveGroupReply {
    /// Creates a response with the same result for all members.
    pub(crate) fn all(members: Vec<LeavingMember>, error: ErrorCode) -> LeaveGroupReply {
        let left = |member: LeavingMember| LeaveGroupMemberResult {
            member_id: member.member_id,
            group_instance_id: member.group_instance_id,
            error,
        };
        LeaveGroupReply { error: ErrorCode::NONE, members: members.into_iter().map(left).collect() }
    }
}

/// Handles a LeaveGroup request.
pub(crate) fn leave(
    group: &mut ClassicGroup,
    cx: &mut ClassicGroupContext<'_>,
    token: TypedPendingRequestId<LeaveGroupReply>,
    request: ClassicLeaveRequest,
) {
    if group.state == ClassicGroupState::Dead {
        let reply = LeaveGroupReply { error: ErrorCode::COORDINATOR_NOT_AVAILABLE, members: Vec::new() };
        return cx.reply(token, reply);
    }

    let mut members = Vec::with_capacity(request.members.len());
    for member in request.members {
        let error = leave_one(group, cx, &member).err().unwrap_or(ErrorCode::NONE);
        members.push(LeaveGroupMemberResult {
            member_id: member.member_id,
            group_instance_id: member.group_instance_id,
            error,
        });
    }

    let has_any_left = members.iter().any(|member| member.error == ErrorCode::NONE);
    cx.reply(token, LeaveGroupReply { error: ErrorCode::NONE, members });
    if has_any_left {
        match group.state {
            ClassicGroupState::Stable | ClassicGroupState::CompletingRebalance => prepare_rebalance(group, cx),
            ClassicGroupState::PreparingRebalance => complete_if_all_joined(group, cx),
            ClassicGroupState::Empty | ClassicGroupState::Dead => {}
        }
    }
}

fn leave_one(
    group: &mut ClassicGroup,
    cx: &mut ClassicGroupContext<'_>,
    member: &LeavingMember,
) -> Result<(), ErrorCode> {
    let instance = member.group_instance_id.as_deref();
    // An administrator may identify a static member by its instance ID alone.
    if member.member_id.is_empty() {
        let member_id = instance.and_then(|instance| group.static_members.get(instance)).cloned();
        remove_member(group, cx, &member_id.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?);
        return Ok(());
    }

    // A pending member has been given an ID but is not in the group yet, so it would fail the check.
    if !group.pending_join.contains(&member.member_id) {
        group.check_member(&member.member_id, instance)?;
    }
    remove_member(group, cx, &member.member_id);
    Ok(())
}
