//! ConsumerGroupHeartbeat (key 68): lets members join a consumer group, report changes and leave (KIP-848).
//!
//! Versions 0-1 are served.
//!   1  regular expressions; the client chooses its own member id
//!
//! Rules
//!   disabled       UNSUPPORTED_VERSION if `group.coordinator.rebalance.protocols` does not include `consumer`
//!   topics         TOPIC_AUTHORIZATION_FAILED if the client may not describe a topic that it subscribes to. Regular
//!                  expressions match only topics that the client may describe
//!   other rules    in the coordinator: `coordinator/groups/consumer/heartbeat.rs`

use strandline_common::ids::{TopicIdPartition, Uuid};
use strandline_config::broker as key;
use strandline_coordinator::groups::consumer::heartbeat::{
    ConsumerHeartbeat, ConsumerHeartbeatResult, HeartbeatError, TopicResolver, not_written,
};
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: ConsumerGroupHeartbeatRequest,
) -> ApiHandlerOutcome<ConsumerGroupHeartbeatResponse> {
    let protocols = groups.metadata.node.values().get(key::GROUP_COORDINATOR_REBALANCE_PROTOCOLS);
    if !protocols.iter().any(|name| name == "consumer") {
        let reason = "group.coordinator.rebalance.protocols lacks consumer: set group.protocol=classic";
        return ApiHandlerOutcome::Reply(error_response(HeartbeatError::new(ErrorCode::UNSUPPORTED_VERSION, reason)));
    }

    let names = request.subscribed_topic_names.iter().flatten();
    if !names.map(|name| AuthorizerResource::topic(name)).all(|topic| context.authorize(Operation::Describe, topic)) {
        let reason = "The client is not authorized to describe all topics that it subscribes to.";
        let error = HeartbeatError::new(ErrorCode::TOPIC_AUTHORIZATION_FAILED, reason);
        return ApiHandlerOutcome::Reply(error_response(error));
    }

    let heartbeat =
        to_coordinator(request, context.version, context.client_id(), context.client_host(), Uuid::random());
    let group_id = heartbeat.group_id.clone();
    let member_id = Str::from(heartbeat.member_id.as_str());

    let reply = groups.send_request(&group_id, |shard, token, now| {
        groups.metadata.read(|image| {
            let may_describe = |name: &str| context.may_in(image, Operation::Describe, AuthorizerResource::topic(name));
            shard.consumer_heartbeat(token, &heartbeat, TopicResolver { image, may_describe: &may_describe }, now)
        })
    });
    let result = reply.await.unwrap_or_else(|code| Err(not_written(code)));
    ApiHandlerOutcome::Reply(to_client(result, member_id))
}

/// Converts the request to the coordinator's heartbeat type. `fresh_id` is a random id, used if the broker must choose
/// the member id.
pub fn to_coordinator(
    request: ConsumerGroupHeartbeatRequest,
    version: i16,
    client_id: String,
    client_host: String,
    fresh_id: Uuid,
) -> ConsumerHeartbeat {
    let member_id = match &*request.member_id {
        // Version 0 clients may let the broker choose their member id.
        "" if version == 0 && request.member_epoch == 0 => fresh_id.to_string(),
        id => id.to_owned(),
    };
    let partitions = |topic: TopicPartitions| {
        topic.partitions.into_iter().map(move |index| TopicIdPartition { topic_id: topic.topic_id, partition: index })
    };

    ConsumerHeartbeat {
        group_id: request.group_id.to_string(),
        member_id,
        epoch: request.member_epoch,
        instance_id: request.instance_id.map(String::from),
        rack_id: request.rack_id.map(String::from),
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        topics: request.subscribed_topic_names.map(|names| names.into_iter().map(String::from).collect()),
        topic_regex: request.subscribed_topic_regex.map(String::from),
        assignor: request.server_assignor.map(String::from),
        owned_partitions: request.topic_partitions.map(|topics| topics.into_iter().flat_map(partitions).collect()),
        client_id,
        client_host,
        classic: None,
    }
}

/// Converts the coordinator's result to the response.
pub fn to_client(result: ConsumerHeartbeatResult, member_id: Str) -> ConsumerGroupHeartbeatResponse {
    let reply = match result {
        Ok(reply) => reply,
        Err(reason) => return error_response(reason),
    };

    let assignment = reply.assignment.map(|topics| {
        let topics = topics
            .into_iter()
            .map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions: partitions.into_iter().collect() });
        Assignment { topic_partitions: topics.collect() }
    });
    ConsumerGroupHeartbeatResponse {
        member_id: Some(member_id),
        member_epoch: reply.epoch,
        heartbeat_interval_ms: i32::try_from(reply.interval_ms).unwrap_or(i32::MAX),
        assignment,
        ..Default::default()
    }
}

fn error_response(HeartbeatError { code, reason }: HeartbeatError) -> ConsumerGroupHeartbeatResponse {
    ConsumerGroupHeartbeatResponse { error_code: code, error_message: Some(Str::from(reason)), ..Default::default() }
}
