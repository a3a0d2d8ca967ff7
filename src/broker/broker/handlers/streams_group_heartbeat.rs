//! StreamsGroupHeartbeat (key 88): lets Kafka Streams threads join a group, report their state and leave (KIP-1071).
//!
//! Versions 0-1 are served.
//!   1  a 64-bit recovery lag, and a flag that requests a topology description (never set by this broker)
//!
//! Rules
//!   names             STREAMS_INVALID_TOPOLOGY for Kafka's internal topics, and for invalid names
//!   topics            TOPIC_AUTHORIZATION_FAILED if the client may not describe a topic in its topology
//!   internal topics   are created in the background, if the client may create them. The status in each response
//!                     reports topics that are still missing, and any creation failure
//!   other rules       in the coordinator: `coordinator/groups/streams/heartbeat.rs`

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use strandline_common::address::HostPort;
use strandline_config::broker as key;
use strandline_coordinator::groups::consumer::heartbeat::{HeartbeatError, not_written};
use strandline_coordinator::groups::streams::heartbeat::{
    StreamsHeartbeat, StreamsHeartbeatReply, StreamsHeartbeatResult,
};
use strandline_coordinator::groups::streams::tasks::{StreamsTaskAssignment, StreamsTaskId, StreamsTaskSet};
use strandline_coordinator::groups::streams::{records, topology};
use strandline_metadata::plan::CreateTopic;
use strandline_metadata::topic_name;
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::streams_group_heartbeat::{
    Status, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, TaskOffset, Topology,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: StreamsGroupHeartbeatRequest,
) -> ApiHandlerOutcome<StreamsGroupHeartbeatResponse> {
    let protocols = groups.metadata.node.values().get(key::GROUP_COORDINATOR_REBALANCE_PROTOCOLS);
    if !protocols.iter().any(|name| name == "streams") {
        let reason = "group.coordinator.rebalance.protocols does not name streams: set group.protocol=classic";
        return ApiHandlerOutcome::Reply(error_response(HeartbeatError::new(ErrorCode::UNSUPPORTED_VERSION, reason)));
    }
    if let Some(refusal) = request.topology.as_ref().and_then(|topology| check_names(topology, context)) {
        return ApiHandlerOutcome::Reply(error_response(refusal));
    }

    let group_id = request.group_id.clone();
    let member_id = request.member_id.clone();
    let heartbeat = match read(request, context) {
        Ok(heartbeat) => heartbeat,
        Err(refusal) => return ApiHandlerOutcome::Reply(error_response(refusal)),
    };

    let pending = groups.send_request(&group_id, |shard, token, now| {
        groups.metadata.read(|image| shard.streams_heartbeat(token, &heartbeat, image, now))
    });
    let StreamsHeartbeatResult(result) =
        pending.await.unwrap_or_else(|code| StreamsHeartbeatResult(Err(not_written(code))));
    let mut reply = match result {
        Ok(reply) => reply,
        Err(refusal) => return ApiHandlerOutcome::Reply(error_response(refusal)),
    };
    create_missing(groups, context, &mut reply);

    let saturating_i32 = |value: i64| i32::try_from(value).unwrap_or(i32::MAX);
    let (active_tasks, standby_tasks, warmup_tasks) = match &reply.tasks {
        Some(tasks) => (Some(tasks.active.ids()), Some(tasks.standby.ids()), Some(tasks.warmup.ids())),
        None => (None, None, None),
    };
    let status = |condition: topology::TopologyStatus| Status {
        status_code: condition.code,
        status_detail: Str::from(condition.text),
    };

    ApiHandlerOutcome::Reply(StreamsGroupHeartbeatResponse {
        member_id,
        member_epoch: reply.epoch,
        heartbeat_interval_ms: saturating_i32(reply.interval_ms),
        acceptable_recovery_lag_legacy: saturating_i32(reply.recovery_lag),
        acceptable_recovery_lag: reply.recovery_lag,
        task_offset_interval_ms: saturating_i32(reply.offset_interval_ms),
        status: Some(reply.statuses.into_iter().map(status).collect()),
        active_tasks,
        standby_tasks,
        warmup_tasks,
        endpoint_information_epoch: reply.endpoint_epoch,
        partitions_by_user_endpoint: reply.endpoints,
        ..Default::default()
    })
}

fn error_response(HeartbeatError { code, reason }: HeartbeatError) -> StreamsGroupHeartbeatResponse {
    StreamsGroupHeartbeatResponse {
        error_code: code,
        error_message: Some(Str::from(reason)),
        status: Some(Vec::new()),
        ..Default::default()
    }
}

/// Checks that a topology's topic names are valid, and that the client may describe the topics.
fn check_names(requested_topology: &Topology, context: &RequestContext) -> Option<HeartbeatError> {
    let names = topology::topics(requested_topology);
    let invalid = |reason: String| Some(HeartbeatError::new(ErrorCode::STREAMS_INVALID_TOPOLOGY, reason));

    let internal: Vec<&str> = names.iter().copied().filter(|name| topic_name::is_internal(name)).collect();
    if !internal.is_empty() {
        return invalid(format!(
            "Use of Kafka internal topics {} in a Kafka Streams topology is prohibited.",
            internal.join(",")
        ));
    }

    let malformed: Vec<&str> = names.iter().copied().filter(|name| topic_name::validate(name).is_err()).collect();
    if !malformed.is_empty() {
        return invalid(format!("Topic names {} are not valid topic names.", malformed.join(",")));
    }

    let may_describe = |name: &&str| context.authorize(Operation::Describe, AuthorizerResource::topic(name));
    (!names.iter().all(may_describe)).then(|| {
        let reason = "The client is not authorized to describe all topics of its topology.";
        HeartbeatError::new(ErrorCode::TOPIC_AUTHORIZATION_FAILED, reason)
    })
}

fn read(request: StreamsGroupHeartbeatRequest, context: &RequestContext) -> Result<StreamsHeartbeat, HeartbeatError> {
    let owned_tasks = match (&request.active_tasks, &request.standby_tasks, &request.warmup_tasks) {
        (None, None, None) => None,
        (Some(active), Some(standby), Some(warmup)) => Some(StreamsTaskAssignment {
            active: StreamsTaskSet::from_ids(active),
            standby: StreamsTaskSet::from_ids(standby),
            warmup: StreamsTaskSet::from_ids(warmup),
        }),
        _ => {
            let reason = "If one task-type is non-null, all must be non-null.";
            return Err(HeartbeatError::new(ErrorCode::INVALID_REQUEST, reason));
        }
    };

    let offsets = |offsets: Vec<TaskOffset>| -> BTreeMap<StreamsTaskId, i64> {
        let task = |offset: TaskOffset| {
            let subtopology: Arc<str> = (*offset.subtopology_id).into();
            (StreamsTaskId { subtopology, partition: offset.partition }, offset.offset)
        };
        offsets.into_iter().map(task).collect()
    };

    Ok(StreamsHeartbeat {
        group_id: request.group_id.into(),
        member_id: request.member_id.into(),
        epoch: request.member_epoch,
        endpoint_epoch: request.endpoint_information_epoch,
        instance_id: request.instance_id.map(String::from),
        rack_id: request.rack_id.map(String::from),
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        topology: request.topology,
        owned_tasks,
        process_id: request.process_id.map(String::from),
        endpoint: request.user_endpoint.map(|endpoint| HostPort::new(endpoint.host, endpoint.port)),
        tags: request.client_tags.map(records::from_key_values),
        offsets: request.task_offsets.map(offsets),
        end_offsets: request.task_end_offsets.map(offsets),
        requests_shutdown: request.shutdown_application,
        knows_tags: context.version >= 1,
        client_id: context.client_id(),
        client_host: context.client_host(),
    })
}

/// Starts creating the topology's missing internal topics, or adds the reason why they cannot be created to the reply.
fn create_missing(groups: &GroupCoordinator, context: &RequestContext, reply: &mut StreamsHeartbeatReply) {
    if reply.missing_topics.is_empty() {
        return;
    }

    let may_create_any = context.may(Operation::Create, AuthorizerResource::CLUSTER);
    let names = reply.missing_topics.iter().map(|topic| &*topic.name);
    let denied: BTreeSet<&str> = names
        .filter(|name| !may_create_any && !context.authorize(Operation::Create, AuthorizerResource::topic(name)))
        .collect();
    let mut configs = reply.missing_topics.iter().flat_map(|topic| &topic.topic_configs);
    let authorized = configs
        .try_for_each(|config| super::config_references::authorize_new_topic(context, &config.key, &config.value));

    let detail = if let Err(error) = authorized {
        format!("; Creation failed: {}.", error.message)
    } else if denied.is_empty() {
        let topics = std::mem::take(&mut reply.missing_topics).into_iter().map(|topic| CreateTopic {
            name: topic.name.into(),
            partitions: topic.partitions,
            // The broker's default is 0 in a topology, but -1 in CreateTopics.
            replication_factor: if topic.replication_factor == 0 { -1 } else { topic.replication_factor },
            configs: records::from_key_values(topic.topic_configs).into_iter().collect(),
            ..CreateTopic::default()
        });

        // The backoff has a lower bound, because the heartbeat interval is short while the group waits for its topics.
        let backoff =
            Duration::from_millis(u64::try_from(reply.interval_ms).unwrap_or(0)).max(Duration::from_secs(5)) * 2;
        let failures = groups.streams_topic_creator.create(topics.collect(), backoff);
        let failures: Vec<String> =
            failures.iter().map(|failure| format!("{} ({})", failure.topic, failure.reason)).collect();
        if failures.is_empty() {
            return;
        }
        format!("; Creation failed: {}.", topology::summarize_names(failures.iter().map(String::as_str)))
    } else {
        format!("; Unauthorized to CREATE on topics {}.", denied.into_iter().collect::<Vec<_>>().join(", "))
    };

    let mut conditions = reply.statuses.iter_mut();
    if let Some(condition) = conditions.find(|condition| condition.code == topology::MISSING_INTERNAL_TOPICS) {
        condition.text.push_str(&detail);
    }
}
