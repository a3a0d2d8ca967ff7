//! Envelope (key 58): carries a client's request that another broker has forwarded to the controller.
//!
//! Version 0 is served, on a controller's listener.
//!
//! Rules
//!   NOT_CONTROLLER    if this node is not the active controller: the broker retries with the next controller
//!   INVALID_REQUEST   if brokers do not forward this API
//!   permissions       the request is authorized with the client principal and address in the envelope

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use strandline_common::principal::Principal;
use strandline_protocol::messages::envelope::{EnvelopeRequest, EnvelopeResponse, PrincipalData};
use strandline_protocol::{ErrorCode, Message, Str};

use super::{ApiHandlerOutcome, RequestContext, forwarding};
use crate::{Broker, ResponseAction};

/// The length of the size field before a frame, in bytes.
const SIZE_FIELD_BYTES: usize = 4;

pub(super) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: EnvelopeRequest,
) -> ApiHandlerOutcome<EnvelopeResponse> {
    let refuse = |code| ApiHandlerOutcome::Reply(EnvelopeResponse { response_data: None, error_code: code });
    if !super::is_forwarded_frame(&request.request_data) {
        return refuse(ErrorCode::INVALID_REQUEST);
    }

    let address: IpAddr = match request.client_host_address.as_ref() {
        [a, b, c, d] => [*a, *b, *c, *d].into(),
        bytes => match <[u8; 16]>::try_from(bytes) {
            Ok(octets) => octets.into(),
            Err(_) => return refuse(ErrorCode::INVALID_REQUEST),
        },
    };

    // The request runs on a stand-in connection with the original client's address and principal, so that ACLs and
    // quotas apply to that client.
    let client = broker.connect(SocketAddr::new(address, 0), crate::Listener::Client, Str::default());
    if let Some(principal) = request.request_principal {
        match PrincipalData::from_bytes_with_version(principal) {
            Ok((_, data)) => {
                client.authenticate(Principal { kind: data.kind.into(), name: data.name.into() });
                client.set_delegated(data.token_authenticated);
            }
            Err(_) => return refuse(ErrorCode::PRINCIPAL_DESERIALIZATION_FAILURE),
        }
    }

    let Some(reply) = forwarding::answer_as_controller(broker, &client, request.request_data).await else {
        return refuse(ErrorCode::NOT_CONTROLLER);
    };
    match reply {
        ResponseAction::Send(frame) | ResponseAction::Mute(Some(frame), _) => {
            let response_data = Some(frame.into_bytes().slice(SIZE_FIELD_BYTES..));
            ApiHandlerOutcome::Reply(EnvelopeResponse { response_data, error_code: ErrorCode::NONE })
        }
        ResponseAction::NotController => refuse(ErrorCode::NOT_CONTROLLER),
        // None of these actions can be returned in an envelope. The forwarding broker then closes the client's
        // connection.
        ResponseAction::Nothing
        | ResponseAction::Mute(None, _)
        | ResponseAction::Close(_)
        | ResponseAction::Last(..) => refuse(ErrorCode::INVALID_REQUEST),
    }
}
