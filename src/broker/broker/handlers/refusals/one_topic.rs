//! Injects an error for one topic of a request, while the rest of the request is handled normally.
//!
//! ```text
//! split     the topic's part is removed from the request and rejected. The rest is handled normally, and the two
//!           responses are merged
//! altered   the whole request is handled, and the error replaces the topic's part of the response. This is for
//!           requests that can refer to topics without listing them (all topics, or a fetch session's topics). These
//!           requests are read-only
//! ```
//! A request is split if its API has per-topic errors ([`error_response::has_topic_errors`]). An API that is neither
//! split nor altered has no per-topic results.

use std::sync::Arc;

use bytes::Bytes;
use strandline_protocol::error_response::{self, TopicNameAndId};
use strandline_protocol::{ApiKey, ErrorCode, Frame, RequestHeader, decode_any_response, decode_request_header};

use super::super::parts::{frame_of, merged, without_size};
use super::super::{decode_any, encode_reply, execute, route};
use super::{is_from_replica, refuse_decoded};
use crate::request_faults::DueTopicError;
use crate::{Broker, Connection, ResponseAction, ResponseActionFuture};

/// The APIs whose responses are altered.
const APIS_WITH_ALTERED_RESPONSE: &[ApiKey] = &[ApiKey::Fetch, ApiKey::Metadata, ApiKey::OffsetFetch];

/// Returns whether errors can be injected into `api` for a single topic.
pub fn can_be_refused_for_a_topic(api: ApiKey) -> bool {
    APIS_WITH_ALTERED_RESPONSE.contains(&api) || (!api.is_internal() && error_response::has_topic_errors(api))
}

/// Returns the response to a client's request if a fault applies to one of its topics.
pub(super) fn fault_response(
    broker: &Arc<Broker>,
    connection: &Arc<Connection>,
    header: &RequestHeader,
    frame: &Bytes,
) -> Option<ResponseActionFuture> {
    let client_id = header.client_id.as_deref().unwrap_or_default();
    let faults = broker.request_faults().due_topic_errors(header.api_key, client_id);
    if faults.is_empty() {
        return None;
    }

    let faults = faults.into_iter().map(|DueTopicError { fault_id, topic: name, code }| {
        let id = broker.controller().read(|image| image.topic(&name).map(|topic| topic.id));
        InjectedTopicFault { fault_id, code, topic: TopicNameAndId { name, id } }
    });
    let faults: Vec<InjectedTopicFault> = faults.collect();

    // For these APIs, errors are injected into the normal response. Other requests are split by topic.
    if APIS_WITH_ALTERED_RESPONSE.contains(&header.api_key) {
        let (_, body) = decode_request_header(frame.clone()).ok()?;
        if decode_any(header, body).is_ok_and(|mut request| is_from_replica(&mut *request, header.api_version)) {
            return None;
        }
        return Some(Box::pin(handle_then_inject_errors(
            broker.clone(),
            connection.clone(),
            header.clone(),
            frame.clone(),
            faults,
        )));
    }
    faults.into_iter().find_map(|fault| handle_split(broker, connection, frame, &fault))
}

/// A fault that applies to a topic.
struct InjectedTopicFault {
    fault_id: u64,
    code: ErrorCode,
    topic: TopicNameAndId,
}

/// Splits the topic off the request, rejects that part and handles the rest. Returns `None` if the request does not
/// contain the topic.
fn handle_split(
    broker: &Arc<Broker>,
    connection: &Arc<Connection>,
    frame: &Bytes,
    fault: &InjectedTopicFault,
) -> Option<ResponseActionFuture> {
    let (header, body) = decode_request_header(frame.clone()).ok()?;
    let request = decode_any(&header, body).ok()?;
    let (mut refused_part, rest) = error_response::split(&*request, header.api_version, &fault.topic)?;
    let refused_part = refuse_decoded(&header, &mut *refused_part, fault.code)?;

    let rest = match rest {
        Some(rest) => Some(frame_of(&*rest, &header)?),
        None => None,
    };

    if !broker.request_faults().take_one(fault.fault_id) {
        return None;
    }

    let rest = rest.map(|rest| execute(broker, connection, rest));
    Some(Box::pin(async move {
        let rest = match rest {
            Some(rest) => rest.await,
            None => return refused_part,
        };
        merged(&header, refused_part, rest)
    }))
}

/// Handles a request normally, and then replaces the faulty topics' results with errors.
async fn handle_then_inject_errors(
    broker: Arc<Broker>,
    connection: Arc<Connection>,
    header: RequestHeader,
    frame: Bytes,
    faults: Vec<InjectedTopicFault>,
) -> ResponseAction {
    let mut reply = route(&broker, &connection, frame).await;
    for fault in faults {
        let ResponseAction::Send(answer) = &reply else { return reply };
        if let Some(altered) = inject_errors(&header, answer.clone(), &fault)
            && broker.request_faults().take_one(fault.fault_id)
        {
            reply = altered;
        }
    }
    reply
}

/// Sets the topic's error in a response. Returns `None` if the response does not contain the topic.
fn inject_errors(header: &RequestHeader, answer: Frame, due: &InjectedTopicFault) -> Option<ResponseAction> {
    let mut answer = decode_any_response(header.api_key, without_size(answer), header.api_version).ok()?.message;
    let is_refused = error_response::refuse_topics(&mut *answer, header.api_version, Some(&due.topic), due.code);
    is_refused.then(|| encode_reply(header, &*answer))
}
