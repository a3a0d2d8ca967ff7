//! FindCoordinator (key 10): returns the broker that coordinates a group.
//!
//! Versions 0-6 are served.
//!   1  key types     3  flexible     4  batched keys     5, 6  new errors, new key types
//!
//! Rules
//!   coordinator the leader of the key's partition in the key type's internal topic. The first request creates that
//!               topic. COORDINATOR_NOT_AVAILABLE while the partition has no leader
//!   key types   0 a group, 1 a transactional id, 2 a share partition as GROUP:TOPIC_ID:PARTITION. Any other type, or
//!               a malformed key, gets INVALID_REQUEST
//!   permission  Describe on the group or the transactional id; ClusterAction for other key types. If all keys are
//!               denied, the topic is not created

use strandline_coordinator::share::SharePartitionKey;
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::find_coordinator::{Coordinator, FindCoordinatorRequest, FindCoordinatorResponse};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext, stale_leader};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::GroupCoordinator;
use crate::coordinators::topics::{CoordinatorAddress, InternalTopic, OFFSETS, SHARE_STATE};
use crate::peers::controller_channel::ControllerChannel;

pub(super) async fn handle(
    controller_channel: &ControllerChannel,
    context: &RequestContext,
    request: FindCoordinatorRequest,
) -> ApiHandlerOutcome<FindCoordinatorResponse> {
    let keys = if context.version >= 4 { request.coordinator_keys } else { vec![request.key] };
    let keys: Vec<_> = keys.into_iter().map(|key| (authorize(context, request.key_type, &key).err(), key)).collect();
    let are_all_denied = keys.iter().all(|(refusal, _)| refusal.is_some());

    let topic = match InternalTopic::with_key_type(request.key_type) {
        // An unauthorized client must not cause the internal topic to be created.
        Some(topic) if are_all_denied => Ok(topic),
        Some(topic) => controller_channel.ensure_internal_topic(topic).await.map(|()| topic).map_err(with_message),
        None => {
            let message = format!("there are no coordinators for key type {}", request.key_type);
            Err((ErrorCode::INVALID_REQUEST, Str::from(message)))
        }
    };

    let coordinators = keys.into_iter().map(|(refusal, key)| {
        if let Some((error_code, message)) = refusal {
            return Coordinator { key, error_code, error_message: Some(message), ..Default::default() };
        }
        if request.key_type == SHARE_STATE.key_type && SharePartitionKey::parse(&key).is_none() {
            let message = Str::from_static("The key of a share partition must be GROUP:TOPIC_ID:PARTITION.");
            return no_coordinator(key, ErrorCode::INVALID_REQUEST, message);
        }

        if request.key_type == OFFSETS.key_type {
            // A forming group briefly waits for the clients that have looked up its coordinator.
            context.component::<GroupCoordinator>().note_lookup(&key, context.connection.id);
        }

        // If this broker may have been replaced as the coordinator, it names another replica instead.
        let find = |topic| match stale_leader::redirect_coordinator(context, topic, &key) {
            Some(successor) => Ok(successor),
            None => controller_channel.metadata.coordinator_of(topic, &key, context.listener()).map_err(with_message),
        };
        match topic.clone().and_then(find) {
            Ok(CoordinatorAddress { node_id, host, port }) => {
                Coordinator { key, node_id, host, port, ..Default::default() }
            }
            Err((error_code, message)) => no_coordinator(key, error_code, message),
        }
    });

    let mut coordinators: Vec<Coordinator> = coordinators.collect();
    let response = if context.version >= 4 {
        FindCoordinatorResponse { coordinators, ..Default::default() }
    } else {
        let Coordinator { error_code, error_message, node_id, host, port, .. } = coordinators.pop().unwrap_or_default();
        let error_message = if context.version >= 1 { error_message } else { None };
        FindCoordinatorResponse { error_code, error_message, node_id, host, port, ..Default::default() }
    };
    ApiHandlerOutcome::Reply(response)
}

fn no_coordinator(key: Str, error_code: ErrorCode, message: Str) -> Coordinator {
    Coordinator { key, node_id: -1, port: -1, error_code, error_message: Some(message), ..Default::default() }
}

/// Checks that the client may look up the coordinator of `key`.
fn authorize(context: &RequestContext, key_type: i8, key: &str) -> Result<(), (ErrorCode, Str)> {
    let (operation, resource, code) = match key_type {
        0 => (Operation::Describe, AuthorizerResource::group(key), ErrorCode::GROUP_AUTHORIZATION_FAILED),
        1 => {
            let code = ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED;
            (Operation::Describe, AuthorizerResource::transactional_id(key), code)
        }
        _ => (Operation::ClusterAction, AuthorizerResource::CLUSTER, ErrorCode::CLUSTER_AUTHORIZATION_FAILED),
    };

    if context.authorize(operation, resource) { Ok(()) } else { Err(with_message(code)) }
}

/// Returns an error code with its default message.
fn with_message(code: ErrorCode) -> (ErrorCode, Str) {
    (code, Str::from(code.message()))
}
