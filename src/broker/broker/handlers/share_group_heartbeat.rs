//! ShareGroupHeartbeat (key 76): lets members join a share group, report changes and leave (KIP-932).
//!
//! Version 1 is served.
//!
//! Rules
//!   topics        TOPIC_AUTHORIZATION_FAILED if the client may not describe a topic that it subscribes to
//!   other rules   in the coordinator: `coordinator/groups/share/heartbeat.rs`

use strandline_coordinator::groups::consumer::heartbeat::{HeartbeatError, not_written};
use strandline_coordinator::groups::share::heartbeat::{ShareHeartbeat, ShareHeartbeatResult};
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::share_group_heartbeat::{
    Assignment, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, TopicPartitions,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: ShareGroupHeartbeatRequest,
) -> ApiHandlerOutcome<ShareGroupHeartbeatResponse> {
    let names = request.subscribed_topic_names.iter().flatten();
    if !names.map(|name| AuthorizerResource::topic(name)).all(|topic| context.authorize(Operation::Describe, topic)) {
        let reason = "The client is not authorized to describe all topics that it subscribes to.";
        let error = HeartbeatError::new(ErrorCode::TOPIC_AUTHORIZATION_FAILED, reason);
        return ApiHandlerOutcome::Reply(error_response(error));
    }

    let heartbeat = ShareHeartbeat {
        group_id: request.group_id.to_string(),
        member_id: request.member_id.to_string(),
        epoch: request.member_epoch,
        rack_id: request.rack_id.map(String::from),
        topics: request.subscribed_topic_names.map(|names| names.into_iter().map(String::from).collect()),
        client_id: context.client_id(),
        client_host: context.client_host(),
    };

    let pending = groups.send_request(&request.group_id, |shard, token, now| {
        groups.metadata.read(|image| shard.share_heartbeat(token, heartbeat, image, now))
    });
    let ShareHeartbeatResult(result) =
        pending.await.unwrap_or_else(|code| ShareHeartbeatResult(Err(not_written(code))));
    let reply = match result {
        Ok(reply) => reply,
        Err(reason) => return ApiHandlerOutcome::Reply(error_response(reason)),
    };

    let assignment = reply.assignment.map(|topics| {
        let topics = topics
            .into_iter()
            .map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions: partitions.into_iter().collect() });
        Assignment { topic_partitions: topics.collect() }
    });
    ApiHandlerOutcome::Reply(ShareGroupHeartbeatResponse {
        member_id: Some(request.member_id),
        member_epoch: reply.epoch,
        heartbeat_interval_ms: i32::try_from(reply.interval_ms).unwrap_or(i32::MAX),
        assignment,
        ..Default::default()
    })
}

fn error_response(HeartbeatError { code, reason }: HeartbeatError) -> ShareGroupHeartbeatResponse {
    ShareGroupHeartbeatResponse { error_code: code, error_message: Some(Str::from(reason)), ..Default::default() }
}
