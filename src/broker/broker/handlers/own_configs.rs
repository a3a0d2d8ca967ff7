//! Config changes that this node must process before, or instead of, the active controller.
//!
//! ```text
//! this node's loggers   are changed locally, and not persisted
//! this node's configs   may name certificates and keys, which are files on this machine
//! ```
//! Kafka clients send both kinds of change to the broker that they apply to.

use std::sync::Arc;

use bytes::Bytes;
use strandline_common::ids::NodeId;
use strandline_protocol::error_response::{self, RequestedResourceId};
use strandline_protocol::{ApiKey, RequestHeader, decode_request_header};

use super::forwarding::{answer_on_controller, forward};
use super::parts::{frame_of, merged};
use super::{decode_any, handle_locally};
use crate::{Broker, Connection, ResponseAction};

/// The resource types of a broker and of broker loggers.
const BROKER: i64 = 4;
const LOGGERS: i64 = 8;

/// A request that is split into local parts and the remainder.
struct SplitAlterConfigsRequest {
    header: RequestHeader,
    /// The frames that this node processes first.
    local_frames: Vec<Bytes>,
    remaining_frame: Option<Bytes>,
}

/// Handles a controller request, first processing any config changes that apply to this node.
pub(super) async fn apply_local_configs_first(
    broker: &Arc<Broker>,
    connection: &Arc<Connection>,
    frame: Bytes,
) -> ResponseAction {
    let Some(SplitAlterConfigsRequest { header, local_frames, remaining_frame }) = split(broker.node.id, &frame) else {
        return answer_on_controller(broker, connection, frame).await;
    };

    // Each local part is processed here first. A change that must be persisted is then forwarded to the controller.
    let mut replies = Vec::with_capacity(local_frames.len() + 1);
    for part in local_frames {
        replies.push(match handle_locally(broker, connection, part.clone()).await {
            ResponseAction::NotController => {
                let mut attempts = 0;
                forward(broker, connection, part, &mut attempts).await
            }
            reply => reply,
        });
    }
    if let Some(remaining_frame) = remaining_frame {
        replies.push(answer_on_controller(broker, connection, remaining_frame).await);
    }

    // There is at least one part.
    replies.into_iter().reduce(|left, right| merged(&header, left, right)).unwrap_or(ResponseAction::Nothing)
}

/// Splits a request. Returns `None` if none of its resources must be processed by this node.
fn split(node: NodeId, frame: &Bytes) -> Option<SplitAlterConfigsRequest> {
    let key = frame.first_chunk().map(|key| i16::from_be_bytes(*key)).and_then(ApiKey::from_i16);
    if !matches!(key, Some(ApiKey::AlterConfigs | ApiKey::IncrementalAlterConfigs)) {
        return None;
    }

    let (header, body) = decode_request_header(frame.clone()).ok()?;
    if !header.api_key.spec().served.contains(header.api_version) {
        return None;
    }
    let mut request = decode_any(&header, body).ok()?;

    let node = node.to_string();
    let is_logger = |item: &RequestedResourceId| item.kind == Some(LOGGERS);
    let is_this_broker =
        |item: &RequestedResourceId| item.kind == Some(BROKER) && item.name.as_deref() == Some(node.as_str());
    let mut local_frames = Vec::new();
    for is_local in [&is_logger as &dyn Fn(&RequestedResourceId) -> bool, &is_this_broker] {
        // Moves the matching resources out of `request` into a request of their own.
        let part = error_response::remove(&mut *request, header.api_version, "resources", &mut |item| !is_local(item));
        let Some(part) = part else { continue };
        local_frames.push(frame_of(&*part.request, &header)?);
        if part.is_whole_request {
            return Some(SplitAlterConfigsRequest { header, local_frames, remaining_frame: None });
        }
    }

    if local_frames.is_empty() {
        return None;
    }
    let rest = frame_of(&*request, &header)?;
    Some(SplitAlterConfigsRequest { header, local_frames, remaining_frame: Some(rest) })
}

#[cfg(test)]
mod tests {
    use strandline_protocol::encode_request;
    use strandline_protocol::messages::incremental_alter_configs::{
        AlterConfigsResource, IncrementalAlterConfigsRequest,
    };

    use super::super::decode;
    use super::*;

    #[test]
    fn split_separates_local_resources_from_the_rest() {
        let parts = |resources: &[(i8, &str)]| {
            let resource = |(kind, name): &(i8, &str)| AlterConfigsResource {
                resource_type: *kind,
                resource_name: (*name).into(),
                ..Default::default()
            };
            let resources = resources.iter().map(resource).collect();
            let request = IncrementalAlterConfigsRequest { resources, validate_only: true };
            let frame = encode_request(&request, 1, 7, None).unwrap().into_bytes().slice(4..);
            let SplitAlterConfigsRequest { local_frames, remaining_frame, .. } = split(1, &frame)?;
            let named = |frame: Bytes| {
                let (header, body) = decode_request_header(frame).unwrap();
                let request = decode::<IncrementalAlterConfigsRequest>(&header, body).unwrap();
                assert!(request.validate_only && header.correlation_id == 7);
                let names = request
                    .resources
                    .iter()
                    .map(|resource| format!("{} {}", resource.resource_type, resource.resource_name));
                names.collect::<Vec<_>>().join(",")
            };
            Some((local_frames.into_iter().map(named).collect::<Vec<_>>(), remaining_frame.map(named)))
        };
        assert_eq!(parts(&[(2, "flights"), (4, ""), (4, "2")]), None);
        assert_eq!(parts(&[(4, "1")]), Some((vec!["4 1".to_owned()], None)));
        let mixed = parts(&[(8, "1"), (2, "flights"), (4, "1"), (8, "1")]);
        assert_eq!(mixed, Some((vec!["8 1,8 1".to_owned(), "4 1".to_owned()], Some("2 flights".to_owned()))));
    }
}
