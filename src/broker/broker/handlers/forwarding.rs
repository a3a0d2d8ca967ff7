//! Forwards client requests that only the active controller can handle.
//!
//! A node that believes it is the active controller may discover otherwise while it handles a client's request. The
//! handler then returns [`NotController`](crate::metadata::NotController), and the request is forwarded to the next
//! controller. As in Apache Kafka, this error appears only in the envelope response.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strandline_protocol::messages::envelope::{EnvelopeRequest, PrincipalData};
use strandline_protocol::{ErrorCode, Frame, Message, Str};

use super::retried_deletion::PendingDeletion;
use super::{handle_locally, throttled};
use crate::{Broker, Connection, ResponseAction};

/// Handles a controller request locally if this node is the active controller, and forwards it otherwise.
pub(super) async fn answer_on_controller(
    broker: &Arc<Broker>,
    connection: &Arc<Connection>,
    frame: Bytes,
) -> ResponseAction {
    let deletion = PendingDeletion::of(&broker.metadata, &frame);

    // Handling the request locally counts as an attempt only on the active controller.
    let mut attempts = u32::from(broker.metadata.is_active_controller());
    if let Some(reply) = answer_as_controller(broker, connection, frame.clone()).await {
        return reply;
    }

    let reply = forward(broker, connection, frame, &mut attempts).await;
    match deletion {
        // An earlier attempt may have deleted the topics, which the retry then reports as unknown.
        Some(deletion) if attempts > 1 => deletion.correct(reply),
        _ => reply,
    }
}

/// Handles a client's request as the active controller. Returns `None` if this node is not, or stops being, the active
/// controller.
pub(super) async fn answer_as_controller(
    broker: &Arc<Broker>,
    connection: &Arc<Connection>,
    frame: Bytes,
) -> Option<ResponseAction> {
    if !broker.metadata.is_active_controller() {
        return None;
    }
    match handle_locally(broker, connection, frame).await {
        ResponseAction::NotController => None,
        reply => Some(reply),
    }
}

/// Forwards a client's request to the active controller, and returns the response unchanged. If the response has a
/// throttle time, the connection is muted. Adds each attempt to `attempts`.
pub(super) async fn forward(
    broker: &Arc<Broker>,
    connection: &Arc<Connection>,
    frame: Bytes,
    attempts: &mut u32,
) -> ResponseAction {
    let timeout = broker.node.request_timeout();
    let envelope = envelope_for(connection, frame.clone());

    let forwarding = async {
        loop {
            *attempts += u32::from(broker.metadata.is_active_controller());
            if let Some(reply) = answer_as_controller(broker, connection, frame.clone()).await {
                return reply;
            }

            *attempts += 1;
            match broker.controller_channel.try_once(&envelope, timeout).await {
                Ok(response) => match (response.error_code, response.response_data) {
                    (ErrorCode::NONE, Some(reply)) => {
                        // The controller charges the client's quota, but only this broker can mute the connection.
                        let pause =
                            if broker.access.has_quotas() { throttled::read(&frame, &reply) } else { Duration::ZERO };
                        return match pause {
                            Duration::ZERO => ResponseAction::Send(Frame::sized(reply)),
                            pause => ResponseAction::Mute(Some(Frame::sized(reply)), pause),
                        };
                    }
                    (ErrorCode::NOT_CONTROLLER, _) => {}
                    (code, _) => return ResponseAction::Close(format!("the controller rejected a request: {code}")),
                },
                Err(reason) => tracing::debug!(%reason, "the controller did not respond to a forwarded request"),
            }
            broker.controller_channel.back_off().await;
        }
    };

    tokio::select! {
        reply = forwarding => reply,
        () = broker.node.socket_clock.sleep(timeout) => {
            ResponseAction::Close("no controller responded within request.timeout.ms".into())
        }
        () = broker.node.shutdown.begun() => ResponseAction::Close("the broker is stopping".to_owned()),
    }
}

/// Wraps a client's request together with the client's address and principal.
fn envelope_for(connection: &Connection, frame: Bytes) -> EnvelopeRequest {
    let address = match connection.peer.ip() {
        std::net::IpAddr::V4(address) => Bytes::copy_from_slice(&address.octets()),
        std::net::IpAddr::V6(address) => Bytes::copy_from_slice(&address.octets()),
    };

    let principal = connection.principal();
    let principal = PrincipalData {
        kind: Str::from(principal.kind.as_str()),
        name: Str::from(principal.name.as_str()),
        token_authenticated: connection.is_delegated(),
    };

    EnvelopeRequest {
        request_data: frame,
        request_principal: principal.to_bytes_with_version(0).ok(),
        client_host_address: address,
    }
}
