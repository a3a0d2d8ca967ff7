//! LeaveGroup: members leave by themselves, or an administrator removes them (static members by name alone).

use strandline_protocol::ErrorCode;

use super::ClassicGroupContext;
use super::group::{ClassicGroup, ClassicGroupState};
use super::rebalance::{complete_if_all_joined, prepare, remove_member};
use crate::machine::TypedPendingRequestId;

/// A LeaveGroup request.
#[derive(Debug, Clone)]
pub struct ClassicLeaveRequest {
    /// The group.
    pub group_id: String,
    /// The members that leave; only one before version 3.
    pub members: Vec<LeavingMember>,
}

/// A member that leaves.
#[derive(Debug, Clone, PartialEq)]
pub struct LeavingMember {
    /// Its id; empty if a static member is identified by its name alone.
    pub member_id: String,
    /// Its `group.instance.id`, if it is a static member.
    pub group_instance_id: Option<String>,
    /// Why it leaves, for the log.
    pub reason: Option<String>,
}

/// The response to LeaveGroup.
#[derive(Debug, Clone, PartialEq)]
pub struct LeaveGroupReply {
    /// The error of the whole request, if any.
    pub error: ErrorCode,
    /// The result for each member, in the order of the request.
    pub members: Vec<LeaveGroupMemberResult>,
}

/// The result for one member.
#[derive(Debug, Clone, PartialEq)]
pub struct LeaveGroupMemberResult {
    /// Its id, as in the request.
    pub member_id: String,
    /// Its `group.instance.id`, as in the request.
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
        let error = match leave_one(group, cx, &member) {
            Ok(()) => ErrorCode::NONE,
            Err(error) => error,
        };
        members.push(LeaveGroupMemberResult {
            member_id: member.member_id,
            group_instance_id: member.group_instance_id,
            error,
        });
    }
    let somebody_left = members.iter().any(|member| member.error == ErrorCode::NONE);
    cx.reply(token, LeaveGroupReply { error: ErrorCode::NONE, members });
    if somebody_left {
        match group.state {
            ClassicGroupState::Stable | ClassicGroupState::CompletingRebalance => prepare(group, cx),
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
    if member.member_id.is_empty() {
        let member_id = instance.and_then(|instance| group.static_members.get(instance)).cloned();
        remove_member(group, cx, &member_id.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?);
        return Ok(());
    }
    if !group.pending_join.contains(&member.member_id) {
        group.check_member(&member.member_id, instance)?;
    }
    remove_member(group, cx, &member.member_id);
    Ok(())
}
