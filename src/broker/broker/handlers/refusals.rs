//! The error responses for injected faults ([`RequestFaults`](crate::RequestFaults)).
//!
//! [`error_response`] builds the responses from the message tables, so that an error can be injected into every client
//! API. A request whose response would have no error field (a fetch without partitions, before version 7) is handled
//! normally. So are requests from replicas, because faults target clients. `one_topic` injects errors for a single
//! topic.

mod one_topic;

use std::sync::Arc;

use bytes::Bytes;
use strandline_protocol::fields::VisitMessageFields;
use strandline_protocol::messages::metadata::MetadataRequest;
use strandline_protocol::{
    AnyMessage, ApiKey, DecodedResponse, Decoder, ErrorCode, RequestHeader, decode_request_header, decode_response,
    encode_response, error_response,
};

use super::parts::without_size;
use super::{decode_any, encode_reply, permissions, route, to_response_action};
use crate::request_faults::TriggeredFault;
use crate::{Broker, Connection, Listener, ResponseAction, ResponseActionFuture};

pub use one_topic::can_be_refused_for_a_topic;

/// Returns the error response to a client's request if a fault applies to it.
pub(super) fn fault_response(
    broker: &Arc<Broker>,
    connection: &Arc<Connection>,
    frame: &Bytes,
) -> Option<ResponseActionFuture> {
    if !broker.request_faults().has_faults() || connection.listener != Listener::Client {
        return None;
    }

    let (header, body) = decode_request_header(frame.clone()).ok()?;
    if !header.api_key.spec().served.contains(header.api_version) {
        return None;
    }

    let client_id = header.client_id.as_deref().unwrap_or_default();
    let Some(TriggeredFault { id, effect: code }) =
        broker.request_faults().take_request_error(header.api_key, client_id)
    else {
        return one_topic::fault_response(broker, connection, &header, frame);
    };

    if header.api_key == ApiKey::Metadata {
        return Some(Box::pin(metadata(broker.clone(), connection.clone(), header.api_version, frame.clone(), code)));
    }
    match refuse(&header, body, code) {
        Some(reply) => Some(Box::pin(std::future::ready(reply))),
        None => {
            // No error response could be built, so this request does not use up the fault.
            broker.request_faults().undo_count(id);
            None
        }
    }
}

/// Returns whether errors can be injected into `api`. This is true for all APIs except those between nodes.
pub fn can_be_refused(api: ApiKey) -> bool {
    !api.is_internal()
}

/// Builds the error response to a request. Returns `None` if the response has no error field, or if a replica sent the
/// request.
fn refuse(header: &RequestHeader, body: Decoder, code: ErrorCode) -> Option<ResponseAction> {
    match decode_any(header, body) {
        Ok(mut request) => refuse_decoded(header, &mut *request, code),
        Err(reply) => Some(reply),
    }
}

fn refuse_decoded(header: &RequestHeader, request: &mut dyn AnyMessage, code: ErrorCode) -> Option<ResponseAction> {
    if is_from_replica(request, header.api_version) {
        return None;
    }
    if permissions::has_no_response(header.api_key, request, header.api_version) {
        return Some(ResponseAction::Close(format!("a Produce request with acks=0 was rejected: {code}")));
    }
    let response = error_response::refuse_any(header.api_key, request, header.api_version, code)?;
    Some(encode_reply(header, &*response))
}

/// Returns whether a replica, rather than a client, sent this request.
fn is_from_replica(request: &mut dyn VisitMessageFields, version: i16) -> bool {
    error_response::int(request, version, "replica_id").is_some_and(|id| id >= 0)
}

/// Returns the normal Metadata response with the error set on each topic. The broker list is kept, because a client
/// that knows no brokers could not retry.
async fn metadata(
    broker: Arc<Broker>,
    connection: Arc<Connection>,
    version: i16,
    frame: Bytes,
    code: ErrorCode,
) -> ResponseAction {
    let reply = route(&broker, &connection, frame).await;
    let ResponseAction::Send(answer) = &reply else { return reply };
    let Ok(DecodedResponse { correlation_id, message: mut response }) =
        decode_response::<MetadataRequest>(without_size(answer.clone()), version)
    else {
        return reply;
    };

    // Without topics, fall back to the top-level error field, which exists since version 13.
    if !error_response::refuse_topics(&mut response, version, None, code) && version >= 13 {
        response.error_code = code;
    }
    to_response_action(encode_response::<MetadataRequest>(&response, version, correlation_id))
}

#[cfg(test)]
mod tests {
    use strandline_protocol::messages::{ForRequest, for_api};
    use strandline_protocol::primitives::SeededRng;
    use strandline_protocol::{Request, encode_request};

    use super::*;

    /// Injects an error into sample requests of one version. Returns whether any of them got an error response.
    struct RefuseSamples(i16);

    impl ForRequest for RefuseSamples {
        type Output = bool;

        fn run<R: Request>(self) -> bool {
            let mut is_refused = false;
            for seed in 0..20 {
                let request = R::sample(&mut SeededRng(seed), R::version(self.0));
                let frame = without_size(encode_request(&request, self.0, 7, None).unwrap());
                let (header, body) = decode_request_header(frame).unwrap();
                let reply = refuse(&header, body, ErrorCode::REQUEST_TIMED_OUT);
                if let Some(ResponseAction::Send(frame)) = reply {
                    let correlation_id = decode_response::<R>(without_size(frame), self.0).unwrap().correlation_id;
                    assert_eq!(correlation_id, 7, "{} {}", R::KEY, self.0);
                    is_refused = true;
                }
            }
            is_refused
        }
    }

    #[test]
    fn errors_can_be_injected_into_every_client_api_version() {
        for api in ApiKey::ALL.iter().filter(|api| can_be_refused(**api)) {
            for version in api.spec().served.iter() {
                // The DescribeLogDirs response has no error field before version 3.
                let expected = *api != ApiKey::DescribeLogDirs || version >= 3;
                assert_eq!(for_api(*api, RefuseSamples(version)), expected, "{api} {version}");
            }
        }
    }
}
