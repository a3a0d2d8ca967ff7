//! Corrects the response to a DeleteTopics request that this broker had to retry.
//!
//! A controller may commit a deletion and then fail before it responds. The broker retries with the next controller,
//! which reports an unknown topic. If the topic existed when the request arrived, the client is told that it was
//! deleted instead.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use strandline_common::ids::Uuid;
use strandline_protocol::messages::delete_topics::DeleteTopicsRequest;
use strandline_protocol::{ApiKey, ErrorCode, Frame, RequestHeader, decode_request_header, decode_response};

use super::parts::without_size;
use super::{decode, encode_reply};
use crate::ResponseAction;
use crate::metadata::ClusterMetadata;

/// A DeleteTopics request, before its first attempt.
pub(super) struct PendingDeletion {
    header: RequestHeader,
    /// The id of each requested topic that exists, by name.
    existing_topic_ids: HashMap<String, Uuid>,
}

impl PendingDeletion {
    /// Looks up the topics of a request. Returns `None` if it is not a valid DeleteTopics request.
    pub(super) fn of(metadata: &ClusterMetadata, frame: &Bytes) -> Option<PendingDeletion> {
        let (header, body) = decode_request_header(frame.clone()).ok()?;
        if header.api_key != ApiKey::DeleteTopics || !header.api_key.spec().served.contains(header.api_version) {
            return None;
        }
        let request = decode::<DeleteTopicsRequest>(&header, body).ok()?;

        let existing_topic_ids = metadata.read(|image| {
            let by_name = request.topic_names.iter().map(|name| image.topic(name));
            let by_state = request.topics.iter().map(|requested| match &requested.name {
                Some(name) => image.topic(name),
                None => image.topic_by_id(requested.topic_id),
            });
            by_name.chain(by_state).flatten().map(|topic| (topic.name.clone(), topic.id)).collect()
        });
        Some(PendingDeletion { header, existing_topic_ids })
    }

    /// Corrects the response to a retry.
    pub(super) fn correct(&self, reply: ResponseAction) -> ResponseAction {
        match reply {
            ResponseAction::Send(frame) => self.correct_frame(frame),
            ResponseAction::Mute(Some(frame), pause) => match self.correct_frame(frame) {
                ResponseAction::Send(frame) => ResponseAction::Mute(Some(frame), pause),
                other => other,
            },
            other => other,
        }
    }

    /// Reports an unknown topic as deleted if it existed when the request arrived: an earlier attempt may have deleted
    /// it.
    fn correct_frame(&self, frame: Frame) -> ResponseAction {
        let mut response = match decode_response::<DeleteTopicsRequest>(without_size(frame), self.header.api_version) {
            Ok(decoded) => decoded.message,
            Err(error) => return ResponseAction::Close(format!("could not decode the response: {error}")),
        };

        let ids: HashSet<&Uuid> = self.existing_topic_ids.values().collect();
        for result in &mut response.responses {
            let deleted_id = match result.error_code {
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {
                    result.name.as_deref().and_then(|name| self.existing_topic_ids.get(name))
                }
                ErrorCode::UNKNOWN_TOPIC_ID => ids.get(&result.topic_id).copied(),
                _ => None,
            };
            if let Some(topic_id) = deleted_id {
                result.topic_id = *topic_id;
                result.error_code = ErrorCode::NONE;
                result.error_message = None;
            }
        }
        encode_reply(&self.header, &response)
    }
}
