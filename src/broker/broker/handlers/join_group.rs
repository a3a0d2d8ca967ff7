//! JoinGroup (key 11): adds a member to its group, and waits until all members have joined.
//!
//! Versions 0-9 are served.
//!   1  rebalance timeout     4  a new member must first get its id (KIP-394)    5  static members     6  flexible
//!   7  protocol type         8  a reason                                        9  skip_assignment for the leader
//!
//! The rules are in the coordinator: `coordinator/groups/classic/join.rs`. The request does not wait for members
//! that have died: `broker/coordinators/disconnected_members.rs`.

use bytes::Bytes;
use strandline_common::ids::Uuid;
use strandline_coordinator::groups::classic::join::{ClassicJoinRequest, JoinGroupReply};
use strandline_coordinator::groups::classic::member::ClassicMemberProtocol;
use strandline_protocol::Str;
use strandline_protocol::messages::join_group::{JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember};

use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: JoinGroupRequest,
) -> ApiHandlerOutcome<JoinGroupResponse> {
    let group_id = request.group_id.to_string();
    let member_id = request.member_id.to_string();
    let join = to_coordinator(request, context.version, context.client_id(), context.client_host(), Uuid::random());

    groups.note_member_request(&context.connection, &group_id, &member_id);
    let pending = groups
        .send_request(&group_id, |shard, token, now| groups.metadata.read(|image| shard.join(token, join, image, now)));
    let reply = tokio::select! {
        biased;
        reply = pending => reply.unwrap_or_else(|code| JoinGroupReply::error(&member_id, code)),
        never = groups.remove_disconnected_members(&group_id) => match never {},
    };
    ApiHandlerOutcome::Reply(to_client(reply, context.version))
}

/// Converts the request to the coordinator's type. `new_member_id` is a random id for a new member.
pub fn to_coordinator(
    request: JoinGroupRequest,
    version: i16,
    client_id: String,
    client_host: String,
    new_member_id: Uuid,
) -> ClassicJoinRequest {
    let protocols = request.protocols.into_iter().map(|protocol| ClassicMemberProtocol {
        name: protocol.name.to_string(),
        // Copy the metadata: it lives as long as the member, and a slice would keep the whole frame alive.
        metadata: Bytes::copy_from_slice(&protocol.metadata),
    });

    ClassicJoinRequest {
        group_id: request.group_id.to_string(),
        member_id: request.member_id.to_string(),
        group_instance_id: request.group_instance_id.map(String::from),
        client_id,
        client_host,
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        protocol_type: request.protocol_type.to_string(),
        protocols: protocols.collect(),
        reason: request.reason.map(String::from),
        new_member_id,
        requires_known_member_id: version >= 4,
        supports_skipping_assignment: version >= 9,
    }
}

/// Converts the coordinator's reply to the response.
pub fn to_client(reply: JoinGroupReply, version: i16) -> JoinGroupResponse {
    // Before version 7 the name cannot be null.
    let protocol_name = match (reply.protocol_name, version) {
        (None, ..7) => Some(Str::default()),
        (name, _) => name.map(Str::from),
    };
    let members = reply.members.into_iter().map(|member| JoinGroupResponseMember {
        member_id: Str::from(member.member_id),
        group_instance_id: member.group_instance_id.map(Str::from),
        metadata: member.metadata,
    });

    JoinGroupResponse {
        error_code: reply.error,
        generation_id: reply.generation_id,
        protocol_type: reply.protocol_type.map(Str::from),
        protocol_name,
        leader: Str::from(reply.leader),
        skip_assignment: reply.skip_assignment,
        member_id: Str::from(reply.member_id),
        members: members.collect(),
        ..Default::default()
    }
}
