//! DeleteShareGroupOffsets (key 92): deletes an empty share group's offsets for the given topics (KIP-932).
//!
//! Version 0 is served.
//!
//! Rules
//!   NON_EMPTY_GROUP if the group has members, GROUP_ID_NOT_FOUND if there is no such share group
//!   UNKNOWN_TOPIC_OR_PARTITION for each topic that does not exist

use std::collections::BTreeSet;

use strandline_coordinator::ShareOffsetsChangeResult;
use strandline_protocol::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse, DeleteShareGroupOffsetsResponseTopic,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    _context: &RequestContext,
    request: DeleteShareGroupOffsetsRequest,
) -> ApiHandlerOutcome<DeleteShareGroupOffsetsResponse> {
    let group_id = request.group_id;
    let id_of = |name: &str| groups.metadata.read(|image| image.topic(name).map(|topic| topic.id));
    let topics: Vec<_> = request.topics.into_iter().map(|topic| (id_of(&topic.topic_name), topic.topic_name)).collect();
    let topic_ids: BTreeSet<_> = topics.iter().filter_map(|(id, _)| *id).collect();

    let deleting =
        groups.send_request(&group_id, |shard, token, now| shard.forget_share_topics(token, &group_id, topic_ids, now));
    if let Err(error_code) = deleting.await.and_then(|ShareOffsetsChangeResult(result)| result) {
        let error_message = Some(Str::from(error_code.message()));
        return ApiHandlerOutcome::Reply(DeleteShareGroupOffsetsResponse {
            error_code,
            error_message,
            ..Default::default()
        });
    }

    let responses = topics.into_iter().map(|(id, topic_name)| {
        let error_code = if id.is_some() { ErrorCode::NONE } else { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION };
        let error_message = id.is_none().then(|| Str::from(error_code.message()));
        DeleteShareGroupOffsetsResponseTopic { topic_name, topic_id: id.unwrap_or_default(), error_code, error_message }
    });
    ApiHandlerOutcome::Reply(DeleteShareGroupOffsetsResponse { responses: responses.collect(), ..Default::default() })
}
