//! Heartbeat (key 12): keeps a member's session alive, and returns whether its group is rebalancing.
//!
//! Versions 0-4 are served.
//!   3  static members     4  flexible
//!
//! The rules are in the coordinator: `coordinator/groups/classic/heartbeat.rs`.

use strandline_coordinator::groups::classic::heartbeat::HeartbeatRequest as Beat;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};

use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: HeartbeatRequest,
) -> ApiHandlerOutcome<HeartbeatResponse> {
    groups.note_member_request(&context.connection, &request.group_id, &request.member_id);
    let beat = Beat {
        group_id: request.group_id.to_string(),
        generation_id: request.generation_id,
        member_id: request.member_id.to_string(),
        group_instance_id: request.group_instance_id.map(String::from),
    };
    let answer: Result<ErrorCode, ErrorCode> =
        groups.send_request(&request.group_id, |shard, token, now| shard.heartbeat(token, &beat, now)).await;
    let (Ok(error_code) | Err(error_code)) = answer;
    ApiHandlerOutcome::Reply(HeartbeatResponse { error_code, ..Default::default() })
}
