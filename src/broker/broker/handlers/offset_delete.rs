//! OffsetDelete (key 47): deletes a group's committed offsets for the given partitions.
//!
//! Version 0 is served.
//!
//! The rules are in the coordinator: `coordinator/groups/offsets.rs`. Offsets cannot be deleted for a topic that a
//! member subscribes to.

use strandline_protocol::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    _context: &RequestContext,
    request: OffsetDeleteRequest,
) -> ApiHandlerOutcome<OffsetDeleteResponse> {
    let mut to_delete = Vec::new();
    let mut topics = Vec::new();
    for topic in request.topics {
        let indexes = topic.partitions.iter().map(|partition| partition.partition_index);
        let (existing, missing): (Vec<i32>, Vec<i32>) =
            indexes.partition(|index| groups.metadata.has_partition(&topic.name, *index));
        if !missing.is_empty() {
            let refused = missing.into_iter().map(|index| (index, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)).collect();
            topics.push((topic.name.to_string(), refused));
        }
        if !existing.is_empty() {
            to_delete.push((topic.name.to_string(), existing));
        }
    }

    let group_id = request.group_id.to_string();
    let result =
        groups.send_request(&group_id, |shard, token, _| shard.delete_offsets(token, &group_id, &to_delete)).await;
    let error_code = match result {
        Ok(reply) => {
            topics.extend(reply.topics);
            reply.error
        }
        Err(code) => code,
    };
    // A group-level error has no per-partition results.
    if error_code != ErrorCode::NONE {
        topics.clear();
    }

    let topics = topics.into_iter().map(|(name, results): (String, Vec<(i32, ErrorCode)>)| {
        let partitions = results
            .into_iter()
            .map(|(partition_index, error_code)| OffsetDeleteResponsePartition { partition_index, error_code });
        OffsetDeleteResponseTopic { name: Str::from(name), partitions: partitions.collect() }
    });
    ApiHandlerOutcome::Reply(OffsetDeleteResponse { error_code, topics: topics.collect(), ..Default::default() })
}
