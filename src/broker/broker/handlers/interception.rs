//! Test hooks between a client and the handlers: the request log, injected faults, and emulation of older API versions.
//!
//! Rules
//!   overhead    four relaxed atomic loads per request when no hook is in use
//!   order       a request never overtakes a held or delayed request on the same connection
//!   disconnect  a client that closes its connection drops its held requests, so they are never executed
//!   brokers     are not affected. They also use the client listeners, and are recognized by their `client.id`

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use bytes::Bytes;
use strandline_protocol::messages::api_versions::ApiVersionsRequest;
use strandline_protocol::{
    AnyMessage, ApiKey, DecodedResponse, RequestHeader, decode_any_response, decode_request_header, decode_response,
    encode_response,
};

use super::parts::without_size;
use super::{api_versions, decode_any, execute, to_response_action};
use crate::request_faults::TriggeredFault;
use crate::request_log::RequestLogEntryId;
use crate::{
    Broker, Connection, KafkaRelease, Listener, RequestLogEntry, ResponseAction, ResponseActionFuture, TransportFault,
};

/// Handles a client's request if a test hook is active. Returns `None` if the request is not intercepted.
#[inline]
pub(super) fn try_intercept(
    broker: &Arc<Broker>,
    connection: &Arc<Connection>,
    frame: &Bytes,
) -> Option<ResponseActionFuture> {
    let is_used = broker.request_faults().has_faults()
        || broker.request_log().is_recording()
        || broker.advertised_release().get().is_some()
        || connection.was_held.load(Ordering::Relaxed);
    if is_used && connection.listener == Listener::Client { intercept(broker, connection, frame) } else { None }
}

/// Logs a client's request and applies any injected transport fault. Returns `None` for a request that takes the normal
/// path: one from another broker, or one that cannot be decoded.
fn intercept(broker: &Arc<Broker>, connection: &Arc<Connection>, frame: &Bytes) -> Option<ResponseActionFuture> {
    let (header, body) = decode_request_header(frame.clone()).ok()?;
    let api = header.api_key;
    let version = header.api_version;
    let client_id = header.client_id.as_deref().unwrap_or_default();
    if is_broker_client_id(client_id) || !api.spec().served.contains(version) {
        return None;
    }

    let requested = to_log_entry(broker, &mut *decode_any(&header, body).ok()?, version);
    let fault = broker.request_faults().interrupt(api, client_id, &requested.parts);
    let entry = broker.request_log().add(RequestLogEntry {
        time: broker.node.socket_clock.now(),
        connection: connection.id,
        client_id: client_id.to_owned(),
        api: api as i16,
        fault: fault.map(|fault| fault.effect.name().to_owned()),
        ..requested
    });

    if let Some(TriggeredFault { id, effect: TransportFault::HoldRequest | TransportFault::DelayRequest(_) }) = fault {
        connection.was_held.store(true, Ordering::Relaxed);
        broker.request_faults().mark_applied(id);
    }

    let broker = broker.clone();
    let connection = connection.clone();
    let request = InterceptedRequest { broker, connection, header, entry, fault };
    Some(Box::pin(request.answer(frame.clone())))
}

/// Returns whether a `client.id` is one that brokers use: `broker-1`, `broker-1-fetcher-2` or `tables-1`.
fn is_broker_client_id(client_id: &str) -> bool {
    let ids = client_id.strip_prefix("broker-").or_else(|| client_id.strip_prefix("tables-"));
    ids.is_some_and(|ids| ids.split("-fetcher-").all(|id| id.parse::<i32>().is_ok()))
}

fn to_log_entry(broker: &Broker, message: &mut dyn AnyMessage, version: i16) -> RequestLogEntry {
    let names = |id| broker.controller().read(|image| image.topic_by_id(id).map(|topic| topic.name.clone()));
    RequestLogEntry::from_message(message, version, &names)
}

/// An intercepted request that has not been answered yet.
struct InterceptedRequest {
    broker: Arc<Broker>,
    connection: Arc<Connection>,
    header: RequestHeader,
    entry: Option<RequestLogEntryId>,
    /// The fault to inject. Taken once the request has been executed.
    fault: Option<TriggeredFault<TransportFault>>,
}

impl InterceptedRequest {
    /// Executes the request once no injected fault holds it, and then applies any fault to the response.
    async fn answer(mut self, frame: Bytes) -> ResponseAction {
        let broker = self.broker.clone();
        let connection = self.connection.clone();
        let stopping = || ResponseAction::Close("the broker stops while a fault holds a request".to_owned());

        // Once a request on this connection has been held, later requests queue on a lock so that none overtakes it.
        let order_guard =
            if connection.was_held.load(Ordering::Relaxed) { Some(connection.hold_lock.lock().await) } else { None };
        if order_guard.is_some() && broker.node.shutdown.unless_begun(self.until_released()).await.is_none() {
            return stopping();
        }

        let mut executing = self.begin(frame);
        // The first poll reserves the request's position in its connection's append order.
        let first_poll = std::future::poll_fn(|context| Poll::Ready(executing.as_mut().poll(context))).await;
        drop(order_guard);
        let reply = match first_poll {
            Poll::Ready(reply) => reply,
            Poll::Pending => executing.await,
        };

        self.record(&reply);
        match self.take_fault() {
            Some(TriggeredFault { effect: TransportFault::LoseResponse, .. }) => {
                ResponseAction::Close(format!("an injected fault loses the response to {}", self.header.api_key))
            }
            Some(TriggeredFault { id, effect: TransportFault::HoldResponse }) => {
                let ended = broker.node.shutdown.unless_begun(broker.request_faults().until_ended(id)).await;
                ended.map_or_else(stopping, |()| reply)
            }
            _ => reply,
        }
    }

    /// Waits until the request may be executed.
    async fn until_released(&self) {
        let faults = self.broker.request_faults();
        match self.fault {
            Some(TriggeredFault { id, effect: TransportFault::HoldRequest }) => faults.until_ended(id).await,
            Some(TriggeredFault { id, effect: TransportFault::DelayRequest(delay) }) => tokio::select! {
                () = faults.until_ended(id) => {}
                () = self.broker.node.socket_clock.sleep(delay) => {}
            },
            _ => {}
        }
    }

    /// Starts executing the request, emulating the advertised Kafka release.
    fn begin(&self, frame: Bytes) -> ResponseActionFuture {
        let RequestHeader { api_key: api, api_version: version, correlation_id, .. } = self.header;
        let Some(release) = self.broker.advertised_release().get() else {
            return execute(&self.broker, &self.connection, frame);
        };

        let is_known = release.highest(api).is_some_and(|highest| version <= highest);
        let reply = match (api, is_known) {
            (ApiKey::ApiVersions, true) => {
                let executing = execute(&self.broker, &self.connection, frame);
                return Box::pin(async move { limit_to_release(executing.await, version, release) });
            }
            (_, true) => return execute(&self.broker, &self.connection, frame),
            (ApiKey::ApiVersions, false) => {
                let mut response = api_versions::unsupported_version_response(Listener::Client);
                release.limit(&mut response);
                to_response_action(encode_response::<ApiVersionsRequest>(&response, 0, correlation_id))
            }
            (_, false) => ResponseAction::Close(format!("{api} version {version} is not supported by Kafka {release}")),
        };
        Box::pin(std::future::ready(reply))
    }

    /// Completes the request's entry in the request log.
    fn record(&self, reply: &ResponseAction) {
        let Some(entry) = self.entry else { return };
        let api = self.header.api_key;
        let version = self.header.api_version;

        let response = match reply {
            ResponseAction::Send(frame) | ResponseAction::Mute(Some(frame), _) | ResponseAction::Last(frame, _) => {
                decode_any_response(api, without_size(frame.clone()), version).ok()
            }
            _ => None,
        };
        let response = response.map(|mut response| to_log_entry(&self.broker, &mut *response.message, version));
        self.broker.request_log().finish(entry, response);
    }

    /// Takes the fault. A fault that holds or drops the response is marked as applied by this call.
    fn take_fault(&mut self) -> Option<TriggeredFault<TransportFault>> {
        let fault = self.fault.take();
        if let Some(TriggeredFault { id, effect: TransportFault::HoldResponse | TransportFault::LoseResponse }) = fault
        {
            self.broker.request_faults().mark_applied(id);
        }
        fault
    }
}

impl Drop for InterceptedRequest {
    fn drop(&mut self) {
        self.take_fault();
    }
}

/// Removes everything that `release` does not support from an ApiVersions response.
fn limit_to_release(reply: ResponseAction, version: i16, release: KafkaRelease) -> ResponseAction {
    let ResponseAction::Send(frame) = reply else { return reply };
    match decode_response::<ApiVersionsRequest>(without_size(frame), version) {
        Ok(DecodedResponse { correlation_id, message: mut response }) => {
            release.limit(&mut response);
            to_response_action(encode_response::<ApiVersionsRequest>(&response, version, correlation_id))
        }
        Err(error) => ResponseAction::Close(format!("could not decode the response: {error}")),
    }
}
