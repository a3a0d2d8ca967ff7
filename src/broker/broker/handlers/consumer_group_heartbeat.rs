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

use strandline_common::ids::Uuid;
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
    if !groups
        .metadata
        .node
        .values()
        .get(key::GROUP_COORDINATOR_REBALANCE_PROTOCOLS)
        .iter()
        .any(|name| name == "consumer")
    {
        let reason = "group.coordinator.rebalance.protocols lacks consumer: set group.protocol=classic";
        return ApiHandlerOutcome::Reply(error_response(HeartbeatError::new(ErrorCode::UNSUPPORTED_VERSION, reason)));
    }

    let names = request.subscribed_topic_names.iter().flatten();
    if !names.map(|name| AuthorizerResource::topic(name)).all(|topic| context.authorize(Operation::Describe, topic)) {
        let reason = "The client is not authorized to describe all topics that it subscribes to.";
        return ApiHandlerOutcome::Reply(error_response(HeartbeatError::new(
            ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            reason,
        )));
    }

    let client = (context.client_id(), context.client_host());
    let heartbeat = to_coordinator(request, context.version, client, Uuid::random());
    let group_id = heartbeat.group_id.clone();
    let member_id = Str::from(heartbeat.member_id.as_str());

    let reply = groups.ask(&group_id, |shard, token, now| {
        groups.metadata.read(|image| {
            let may_describe = |name: &str| context.may_in(image, Operation::Describe, AuthorizerResource::topic(name));
            shard.consumer_heartbeat(token, &heartbeat, TopicResolver { image, may_describe: &may_describe }, now)
        })
    });
    ApiHandlerOutcome::Reply(to_client(reply.await.unwrap_or_else(|code| Err(not_written(code))), member_id))
}

/// Converts the request to the coordinator's heartbeat type. `fresh_id` is a random id, used if the broker must choose
/// the member id.
pub fn to_coordinator(
    request: ConsumerGroupHeartbeatRequest,
    version: i16,
    (client_id, client_host): (String, String),
    fresh_id: Uuid,
) -> ConsumerHeartbeat {
    let text = |text: Option<Str>| text.map(String::from);
    let partitions = |topic: TopicPartitions| topic.partitions.into_iter().map(move |index| (topic.topic_id, index));
    ConsumerHeartbeat {
        group_id: request.group_id.to_string(),
        member_id: match &*request.member_id {
            // Version 0 clients may let the broker choose their member id.
            "" if version == 0 && request.member_epoch == 0 => fresh_id.to_string(),
            id => id.to_owned(),
        },
        epoch: request.member_epoch,
        instance_id: text(request.instance_id),
        rack_id: text(request.rack_id),
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        topics: request.subscribed_topic_names.map(|names| names.into_iter().map(String::from).collect()),
        expression: text(request.subscribed_topic_regex),
        assignor: text(request.server_assignor),
        owned: request.topic_partitions.map(|topics| topics.into_iter().flat_map(partitions).collect()),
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

    let topic = |(topic_id, partitions): (Uuid, std::collections::BTreeSet<i32>)| TopicPartitions {
        topic_id,
        partitions: partitions.into_iter().collect(),
    };
    ConsumerGroupHeartbeatResponse {
        member_id: Some(member_id),
        member_epoch: reply.epoch,
        heartbeat_interval_ms: i32::try_from(reply.interval_ms).unwrap_or(i32::MAX),
        assignment: reply
            .assignment
            .map(|partitions| Assignment { topic_partitions: partitions.into_iter().map(topic).collect() }),
        ..Default::default()
    }
}

fn error_response(HeartbeatError { code, reason }: HeartbeatError) -> ConsumerGroupHeartbeatResponse {
    ConsumerGroupHeartbeatResponse { error_code: code, error_message: Some(Str::from(reason)), ..Default::default() }
}
