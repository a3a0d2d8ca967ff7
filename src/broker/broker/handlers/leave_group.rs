//! LeaveGroup (key 13): removes members from a group, and immediately rebalances the remaining members.
//!
//! Versions 0-5 are served.
//!   3  several members in one request     4  flexible     5  a reason
//!
//! The rules are in the coordinator: `coordinator/groups/classic/leave.rs`.

use strandline_coordinator::groups::classic::leave::{ClassicLeaveRequest, LeaveGroupReply, LeavingMember};
use strandline_protocol::Str;
use strandline_protocol::messages::leave_group::{
    LeaveGroupRequest, LeaveGroupResponse, MemberIdentity, MemberResponse,
};

use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: LeaveGroupRequest,
) -> ApiHandlerOutcome<LeaveGroupResponse> {
    let leave = to_coordinator(request, context.version);
    let group_id = leave.group_id.clone();
    let reply = groups.send_request(&group_id, |shard, token, now| shard.leave(token, leave, now)).await;
    let reply = reply.unwrap_or_else(|error| LeaveGroupReply { error, members: Vec::new() });
    ApiHandlerOutcome::Reply(to_client(reply, context.version))
}

/// Converts the request to the coordinator's type.
pub fn to_coordinator(request: LeaveGroupRequest, version: i16) -> ClassicLeaveRequest {
    let leaving = |member: MemberIdentity| LeavingMember {
        member_id: member.member_id.to_string(),
        group_instance_id: member.group_instance_id.map(String::from),
        reason: member.reason.map(String::from),
    };
    let single_member = || MemberIdentity { member_id: request.member_id.clone(), ..Default::default() };
    let members = if version >= 3 { request.members } else { vec![single_member()] };
    ClassicLeaveRequest { group_id: request.group_id.to_string(), members: members.into_iter().map(leaving).collect() }
}

/// Converts the coordinator's reply to the response.
pub fn to_client(reply: LeaveGroupReply, version: i16) -> LeaveGroupResponse {
    if version < 3 {
        // Older versions have a single member, whose error becomes the top-level error.
        let error_code = reply.members.first().map_or(reply.error, |member| member.error);
        return LeaveGroupResponse { error_code, ..Default::default() };
    }
    let left = reply.members.into_iter().map(|member| MemberResponse {
        member_id: Str::from(member.member_id),
        group_instance_id: member.group_instance_id.map(Str::from),
        error_code: member.error,
    });
    LeaveGroupResponse { error_code: reply.error, members: left.collect(), ..Default::default() }
}
