//! Heartbeat: keeps a member's session alive, and tells the member when the group is rebalancing.

use strandline_protocol::ErrorCode;

use super::ClassicGroupContext;
use super::group::{ClassicGroup, ClassicGroupState};

/// A Heartbeat request.
#[derive(Debug, Clone)]
pub struct HeartbeatRequest {
    /// The group ID.
    pub group_id: String,
    /// The member's current generation.
    pub generation_id: i32,
    /// The member ID.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
}

/// Handles a Heartbeat request, and returns the response's error code.
pub(crate) fn heartbeat(
    group: &ClassicGroup,
    cx: &mut ClassicGroupContext<'_>,
    request: &HeartbeatRequest,
) -> ErrorCode {
    if group.state == ClassicGroupState::Dead {
        return ErrorCode::COORDINATOR_NOT_AVAILABLE;
    }
    if let Err(error) = group.check_member(&request.member_id, request.group_instance_id.as_deref()) {
        return error;
    }
    if request.generation_id != group.generation_id {
        return ErrorCode::ILLEGAL_GENERATION;
    }

    match group.state {
        ClassicGroupState::Empty | ClassicGroupState::Dead => ErrorCode::UNKNOWN_MEMBER_ID,
        ClassicGroupState::PreparingRebalance => {
            cx.restart_session_timer(group, &request.member_id);
            ErrorCode::REBALANCE_IN_PROGRESS
        }
        ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable => {
            cx.restart_session_timer(group, &request.member_id);
            ErrorCode::NONE
        }
    }
}
