//! AlterShareGroupOffsets (key 91): sets the offsets at which an empty share group resumes (KIP-932).
//!
//! Version 0 is served.
//!
//! Rules
//!   NON_EMPTY_GROUP if the group has members, GROUP_ID_NOT_FOUND if it is not a share group
//!   a missing group is created
//!   UNKNOWN_TOPIC_OR_PARTITION for each partition that does not exist

use std::collections::BTreeMap;

use strandline_common::ids::{TopicIdPartition, Uuid};
use strandline_coordinator::{ShareOffsetsChangeResult, SharePartitionOffsetReset};
use strandline_protocol::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, AlterShareGroupOffsetsResponsePartition,
    AlterShareGroupOffsetsResponseTopic,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    _context: &RequestContext,
    request: AlterShareGroupOffsetsRequest,
) -> ApiHandlerOutcome<AlterShareGroupOffsetsResponse> {
    let group_id = request.group_id;
    let mut new_offsets = Vec::new();
    let mut topics = BTreeMap::<Str, (Uuid, Vec<(i32, ErrorCode)>)>::new();
    for topic in request.topics {
        let known = groups
            .metadata
            .read(|image| image.topic(&topic.topic_name).map(|found| (found.id, found.partitions.len())));
        let (id, partition_count) = known.unwrap_or_default();
        let (_, results) = topics.entry(topic.topic_name.clone()).or_insert((id, Vec::new()));

        for partition in topic.partitions {
            let is_known = usize::try_from(partition.partition_index).is_ok_and(|index| index < partition_count);
            let code = if !is_known {
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            } else if partition.start_offset < 0 {
                ErrorCode::INVALID_REQUEST
            } else {
                ErrorCode::NONE
            };
            results.push((partition.partition_index, code));
            if code.is_none() {
                new_offsets.push(SharePartitionOffsetReset {
                    id: TopicIdPartition { topic_id: id, partition: partition.partition_index },
                    topic_name: topic.topic_name.to_string(),
                    start_offset: partition.start_offset,
                });
            }
        }
    }

    if !new_offsets.is_empty() {
        let altering = groups
            .send_request(&group_id, |shard, token, now| shard.move_share_group(token, &group_id, new_offsets, now));
        if let Err(error_code) = altering.await.and_then(|ShareOffsetsChangeResult(result)| result) {
            let error_message = Some(Str::from(error_code.message()));
            return ApiHandlerOutcome::Reply(AlterShareGroupOffsetsResponse {
                error_code,
                error_message,
                ..Default::default()
            });
        }
    }

    let mut responses = Vec::with_capacity(topics.len());
    for (topic_name, (topic_id, results)) in topics {
        let partitions =
            results.into_iter().map(|(partition_index, error_code)| AlterShareGroupOffsetsResponsePartition {
                partition_index,
                error_code,
                error_message: (error_code != ErrorCode::NONE).then(|| Str::from(error_code.message())),
            });
        responses.push(AlterShareGroupOffsetsResponseTopic { topic_name, topic_id, partitions: partitions.collect() });
    }
    ApiHandlerOutcome::Reply(AlterShareGroupOffsetsResponse { responses, ..Default::default() })
}
