//! LeaveGroup: members leave by themselves, or an administrator removes them (static members by name alone).

use strandline_protocol::ErrorCode;

use super::TransitionContext;
use super::group::{ClassicGroup, GroupState};
use super::rebalance::{complete_if_all_joined, prepare, remove_member};
use crate::machine::TypedReplyToken;

/// A LeaveGroup request.
#[derive(Debug, Clone)]
pub struct LeaveRequest {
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
pub struct LeaveReply {
    /// The error of the whole request, if any.
    pub error: ErrorCode,
    /// The result for each member, in the order of the request.
    pub members: Vec<LeftMember>,
}

/// The result for one member.
#[derive(Debug, Clone, PartialEq)]
pub struct LeftMember {
    /// Its id, as in the request.
    pub member_id: String,
    /// Its `group.instance.id`, as in the request.
    pub group_instance_id: Option<String>,
    /// The error, if any.
    pub error: ErrorCode,
}

impl LeaveReply {
    /// Creates a response with the same result for all members.
    pub(crate) fn all(members: Vec<LeavingMember>, error: ErrorCode) -> LeaveReply {
        let left = |member: LeavingMember| LeftMember {
            member_id: member.member_id,
            group_instance_id: member.group_instance_id,
            error,
        };
        LeaveReply { error: ErrorCode::NONE, members: members.into_iter().map(left).collect() }
    }
}

/// Handles a LeaveGroup request.
pub(crate) fn leave(
    group: &mut ClassicGroup,
    cx: &mut TransitionContext<'_>,
    token: TypedReplyToken<LeaveReply>,
    request: LeaveRequest,
) {
    if group.state == GroupState::Dead {
        let reply = LeaveReply { error: ErrorCode::COORDINATOR_NOT_AVAILABLE, members: Vec::new() };
        return cx.reply(token, reply);
    }
    let mut members = Vec::with_capacity(request.members.len());
    for member in request.members {
        let error = match leave_one(group, cx, &member) {
            Ok(()) => ErrorCode::NONE,
            Err(error) => error,
        };
        members.push(LeftMember { member_id: member.member_id, group_instance_id: member.group_instance_id, error });
    }
    let somebody_left = members.iter().any(|member| member.error == ErrorCode::NONE);
    cx.reply(token, LeaveReply { error: ErrorCode::NONE, members });
    if somebody_left {
        match group.state {
            GroupState::Stable | GroupState::CompletingRebalance => prepare(group, cx),
            GroupState::PreparingRebalance => complete_if_all_joined(group, cx),
            GroupState::Empty | GroupState::Dead => {}
        }
    }
}

fn leave_one(
    group: &mut ClassicGroup,
    cx: &mut TransitionContext<'_>,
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
