//! The request handlers, one file per API. Each file opens with a summary of the API's versions and rules.
//!
//! The API table ([`api`](strandline_protocol::api)) declares the modules and dispatches requests to their `handle`
//! functions. Each handler receives the broker component that its signature names ([`context`]) and the decoded
//! request, and returns an [`ApiHandlerOutcome`]. No handler uses frames, sockets or other handlers.

mod busy_time;
mod config_references;
mod context;
mod features;
mod fetch_replica;
mod forwarding;
mod found_groups;
mod interception;
mod own_configs;
mod parts;
mod permissions;
mod refusals;
mod retried_deletion;
mod share_requests;
mod share_states;
mod stale_leader;
mod throttled;

pub(crate) use stale_leader::{find_lease_loss as leadership_doubt, find_unless_fenced};

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strandline_log::ReadError;
use strandline_metadata::ApiError;
use strandline_protocol::each_api;
use strandline_protocol::fields::VisitMessageFields;
use strandline_protocol::messages::api_versions::ApiVersionsRequest;
use strandline_protocol::{
    AnyMessage, ApiKey, Decoder, EncodeError, ErrorCode, Frame, Message, Request, RequestHeader, Str,
    decode_request_header, encode_any_response, encode_response, messages,
};

use super::metadata::NotController;
use super::metrics::RequestMetricsRecorder;
use super::node::LocalNode;
use super::{Broker, Connection, Listener, ResponseAction, ResponseActionFuture};
use busy_time::RequestQuotaTimer;
use context::RequestContext;

pub use refusals::{can_be_refused, can_be_refused_for_a_topic};

macro_rules! handlers {
    ($($key:literal $api:ident $file:ident $spec:tt;)+) => {
        $(pub mod $file;)+

        fn dispatch(context: RequestContext, header: RequestHeader, body: Decoder) -> ResponseActionFuture {
            match header.api_key {
                $(ApiKey::$api => Box::pin(async move {
                    let mut request = match decode::<messages::$file::ApiRequest>(&header, body) {
                        Ok(request) => request,
                        Err(reply) => return reply,
                    };
                    let (outcome, denied) = match check_request(&context, header.api_key, &mut request) {
                        Ok(denied) => {
                            (any_outcome($file::handle(context.component(), &context, request).await), denied)
                        }
                        Err(outcome) => (outcome, None),
                    };
                    reply(&context, &header, outcome, denied)
                }),)+
            }
        }
    };
}

each_api!(handlers);

/// Checks a request's required feature, coordinator and permissions. Returns the error response for any items that were
/// denied and removed from the request.
fn check_request(
    context: &RequestContext,
    api: ApiKey,
    request: &mut dyn AnyMessage,
) -> Result<Option<Box<dyn AnyMessage>>, DynApiHandlerOutcome> {
    features::check(context, api, request)?;
    stale_leader::check_coordinator(context, api, request)?;
    permissions::check(context, api, request)
}

/// The result of a handler.
#[derive(Debug)]
enum ApiHandlerOutcome<R> {
    /// Sends this response.
    Reply(R),
    /// Sends no response (a produce request with acks=0).
    Nothing,
    /// Closes the connection, with a reason for the broker's log.
    Close(String),
    /// Sends this response, and then closes the connection, with a reason for the broker's log.
    Last(R, String),
    /// Forwards the request, because this node is not the active controller.
    NotController,
}

/// A type-erased outcome, for code that is shared by all APIs.
type DynApiHandlerOutcome = ApiHandlerOutcome<Box<dyn AnyMessage>>;

/// The result of a handler that changes cluster metadata on behalf of a client.
type ControllerHandlerResult<R> = Result<ApiHandlerOutcome<R>, NotController>;

impl<R> From<ControllerHandlerResult<R>> for ApiHandlerOutcome<R> {
    fn from(result: ControllerHandlerResult<R>) -> ApiHandlerOutcome<R> {
        result.unwrap_or(ApiHandlerOutcome::NotController)
    }
}

impl DynApiHandlerOutcome {
    /// Returns the response, if there is one.
    fn response(&mut self) -> Option<&mut dyn VisitMessageFields> {
        match self {
            ApiHandlerOutcome::Reply(response) | ApiHandlerOutcome::Last(response, _) => Some(&mut **response),
            ApiHandlerOutcome::Nothing | ApiHandlerOutcome::Close(_) | ApiHandlerOutcome::NotController => None,
        }
    }
}

/// Erases the response type of a handler's outcome.
fn any_outcome<M: Message>(outcome: impl Into<ApiHandlerOutcome<M>>) -> DynApiHandlerOutcome {
    match outcome.into() {
        ApiHandlerOutcome::Reply(response) => ApiHandlerOutcome::Reply(Box::new(response)),
        ApiHandlerOutcome::Last(response, reason) => ApiHandlerOutcome::Last(Box::new(response), reason),
        ApiHandlerOutcome::Nothing => ApiHandlerOutcome::Nothing,
        ApiHandlerOutcome::Close(reason) => ApiHandlerOutcome::Close(reason),
        ApiHandlerOutcome::NotController => ApiHandlerOutcome::NotController,
    }
}

/// Handles the request in `frame`, applying any faults that a test has injected.
pub(super) fn handle(broker: &Arc<Broker>, connection: &Arc<Connection>, frame: Bytes) -> ResponseActionFuture {
    match interception::try_intercept(broker, connection, &frame) {
        Some(intercepted) => intercepted,
        None => execute(broker, connection, frame),
    }
}

/// Handles the request in `frame`, locally or on the active controller. If an error was injected for the request,
/// responds with that error instead.
fn execute(broker: &Arc<Broker>, connection: &Arc<Connection>, frame: Bytes) -> ResponseActionFuture {
    match refusals::fault_response(broker, connection, &frame) {
        Some(refused) => refused,
        None => route(broker, connection, frame),
    }
}

/// Routes the request in `frame` to this node or to the active controller.
fn route(broker: &Arc<Broker>, connection: &Arc<Connection>, frame: Bytes) -> ResponseActionFuture {
    if is_forwarded_frame(&frame) {
        let broker = broker.clone();
        let connection = connection.clone();
        return Box::pin(async move { own_configs::apply_local_configs_first(&broker, &connection, frame).await });
    }
    handle_locally(broker, connection, frame)
}

/// Returns whether `frame` is a request that only the active controller can answer.
fn is_forwarded_frame(frame: &Bytes) -> bool {
    let key = frame.first_chunk().map(|key| i16::from_be_bytes(*key));
    key.and_then(ApiKey::from_i16).is_some_and(|key| key.spec().on_controller)
}

/// Handles the request in `frame` on this node.
pub(super) fn handle_locally(broker: &Arc<Broker>, connection: &Arc<Connection>, frame: Bytes) -> ResponseActionFuture {
    let (header, body) = match decode_request_header(frame) {
        Ok(parts) => parts,
        Err(error) => return close(error.to_string()),
    };

    let key = header.api_key;
    let version = header.api_version;
    if key.spec().is_internal && connection.listener == Listener::Client {
        return close(format!(
            "{key} is a request between the nodes of a cluster: it must use a controller's listener"
        ));
    }
    if !key.spec().served.contains(version) {
        // A version 0 response with the supported range lets a newer client retry.
        if key == ApiKey::ApiVersions {
            let response = api_versions::unsupported_version_response(connection.listener);
            let reply = encode_response::<ApiVersionsRequest>(&response, 0, header.correlation_id);
            return Box::pin(std::future::ready(to_response_action(reply)));
        }
        return close(format!("{key} version {version} is not supported"));
    }
    if connection.listener == Listener::Controller && !is_for_controllers(key) {
        return close(format!("{key} must be sent to a broker: this is a controller's listener"));
    }

    let metrics_recorder = RequestMetricsRecorder::new(&broker.node, connection, key, version);
    let quota_timer = RequestQuotaTimer::new(&broker.access, connection, key, header.client_id.as_deref());
    let context = RequestContext::new(broker, connection, &header, metrics_recorder.clone(), quota_timer.clone());

    let action = dispatch(context, header, body);
    let action = match quota_timer {
        Some(quota_timer) => quota_timer.measure(action),
        None => action,
    };
    match metrics_recorder {
        Some(metrics_recorder) => metrics_recorder.measure(action),
        None => action,
    }
}

/// Returns whether `key` is served on a controller's listener: requests between nodes, and requests that an admin
/// client may send to controllers.
fn is_for_controllers(key: ApiKey) -> bool {
    let is_also_served = matches!(
        key,
        ApiKey::ApiVersions
            | ApiKey::DescribeCluster
            | ApiKey::DescribeConfigs
            | ApiKey::DescribeAcls
            | ApiKey::SaslHandshake
            | ApiKey::SaslAuthenticate
    );
    key.spec().is_internal || key.spec().on_controller || is_also_served
}

fn close(reason: String) -> ResponseActionFuture {
    Box::pin(std::future::ready(ResponseAction::Close(reason)))
}

/// Decodes a request body. A malformed body closes the connection.
fn decode<R: Request>(header: &RequestHeader, mut body: Decoder) -> Result<R, ResponseAction> {
    R::decode(&mut body, header.api_version).map_err(|error| ResponseAction::Close(error.to_string()))
}

/// Like [`decode`], but returns a type-erased request.
fn decode_any(header: &RequestHeader, mut body: Decoder) -> Result<Box<dyn AnyMessage>, ResponseAction> {
    let mut request = messages::new_request(header.api_key);
    let decoded = request.decode_any(&mut body, header.api_version);
    decoded.map(|()| request).map_err(|error| ResponseAction::Close(error.to_string()))
}

/// Merges the errors for denied items into the outcome, records metrics and quota usage, and encodes the response.
fn reply(
    context: &RequestContext,
    header: &RequestHeader,
    mut outcome: DynApiHandlerOutcome,
    denied: Option<Box<dyn AnyMessage>>,
) -> ResponseAction {
    if let Some(denied) = denied {
        outcome = permissions::add(outcome, header.api_version, denied);
    }
    context.count(&mut outcome);
    match context.muted_ms() {
        0 => encode(header, outcome),
        mute_ms => encode_muted(header, outcome, mute_ms),
    }
}

fn encode(header: &RequestHeader, outcome: DynApiHandlerOutcome) -> ResponseAction {
    match outcome {
        ApiHandlerOutcome::Reply(response) => encode_reply(header, &*response),
        ApiHandlerOutcome::Nothing => ResponseAction::Nothing,
        ApiHandlerOutcome::Close(reason) => ResponseAction::Close(reason),
        ApiHandlerOutcome::NotController => ResponseAction::NotController,
        ApiHandlerOutcome::Last(response, reason) => match encode_reply(header, &*response) {
            ResponseAction::Send(frame) => ResponseAction::Last(frame, reason),
            other => other,
        },
    }
}

/// Like [`encode`], for a client that exceeds its quota: sets the response's throttle time and mutes the connection.
fn encode_muted(header: &RequestHeader, mut outcome: DynApiHandlerOutcome, mute_ms: u32) -> ResponseAction {
    if let ApiHandlerOutcome::Reply(response) = &mut outcome {
        throttled::set(&mut **response, header.api_version, mute_ms);
    }
    let mute = Duration::from_millis(mute_ms.into());
    match encode(header, outcome) {
        ResponseAction::Send(frame) => ResponseAction::Mute(Some(frame), mute),
        ResponseAction::Nothing => ResponseAction::Mute(None, mute),
        other => other,
    }
}

/// Encodes the response to the request that `header` belongs to.
fn encode_reply(header: &RequestHeader, response: &dyn AnyMessage) -> ResponseAction {
    to_response_action(encode_any_response(header.api_key, response, header.api_version, header.correlation_id))
}

fn to_response_action(reply: Result<Frame, EncodeError>) -> ResponseAction {
    match reply {
        Ok(frame) => ResponseAction::Send(frame),
        Err(error) => ResponseAction::Close(format!("could not encode the response: {error}")),
    }
}

/// Logs a log read error, and returns its error code.
fn read_error_code(error: ReadError) -> ErrorCode {
    tracing::error!(%error, "could not read a log");
    ErrorCode::KAFKA_STORAGE_ERROR
}

/// Rejects a request that is meant for another cluster.
fn check_cluster(node: &LocalNode, cluster_id: Option<&Str>) -> Result<(), ApiError> {
    let ours = &node.cluster_id;
    match cluster_id.filter(|cluster_id| *cluster_id != ours) {
        Some(other) => {
            let message = format!("the request is for cluster {other}, and this is cluster {ours}");
            Err(ApiError::new(ErrorCode::INCONSISTENT_CLUSTER_ID, message))
        }
        None => Ok(()),
    }
}
