//! SyncGroup (key 14): the group leader sends the assignment, and every member receives its own part.
//!
//! Versions 0-5 are served.
//!   3  static members     4  flexible     5  protocol type and name, which must match
//!
//! The rules are in the coordinator: `coordinator/groups/classic/sync.rs`. A group's first assignment is delayed
//! briefly: `broker/coordinators/initial_rebalance.rs`.

use bytes::Bytes;
use strandline_coordinator::groups::classic::sync::{ClassicSyncRequest, SyncGroupReply};
use strandline_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: SyncGroupRequest,
) -> ApiHandlerOutcome<SyncGroupResponse> {
    let group_id = request.group_id.to_string();
    let sync = match to_coordinator(request, context.version) {
        Ok(sync) => sync,
        Err(code) => return ApiHandlerOutcome::Reply(to_client(SyncGroupReply::error(code))),
    };

    // Only the group leader sends assignments. Delaying them lets more members join a forming group.
    if !sync.assignments.is_empty() {
        groups.gather_members(&group_id).await;
    }

    let pending = groups
        .send_request(&group_id, |shard, token, now| groups.metadata.read(|image| shard.sync(token, sync, image, now)));
    ApiHandlerOutcome::Reply(to_client(pending.await.unwrap_or_else(SyncGroupReply::error)))
}

/// Converts the request to the coordinator's type.
///
/// # Errors
/// INCONSISTENT_GROUP_PROTOCOL if the protocol is missing.
pub fn to_coordinator(request: SyncGroupRequest, version: i16) -> Result<ClassicSyncRequest, ErrorCode> {
    // Since version 5, the request must contain the protocol type and name.
    if version >= 5 && (request.protocol_type.is_none() || request.protocol_name.is_none()) {
        return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    }

    Ok(ClassicSyncRequest {
        group_id: request.group_id.to_string(),
        generation_id: request.generation_id,
        member_id: request.member_id.to_string(),
        group_instance_id: request.group_instance_id.map(String::from),
        protocol_type: request.protocol_type.map(String::from),
        protocol_name: request.protocol_name.map(String::from),
        // Copy the assignments: they live as long as the generation, and a slice would keep the whole frame alive.
        assignments: request
            .assignments
            .into_iter()
            .map(|member| (member.member_id.to_string(), Bytes::copy_from_slice(&member.assignment)))
            .collect(),
    })
}

/// Converts the coordinator's reply to the response.
pub fn to_client(reply: SyncGroupReply) -> SyncGroupResponse {
    SyncGroupResponse {
        error_code: reply.error,
        protocol_type: reply.protocol_type.map(Str::from),
        protocol_name: reply.protocol_name.map(Str::from),
        assignment: reply.assignment,
        ..Default::default()
    }
}
