//! OffsetCommit (key 8): stores the offsets up to which a group has read.
//!
//! Versions 2-10 are served.
//!   5  without retention time         6  leader epochs     7  static members     8  flexible     10  topic ids
//!
//! Rules
//!   unknown topics   UNKNOWN_TOPIC_OR_PARTITION or UNKNOWN_TOPIC_ID for those topics only; the others are committed
//!   unknown group    GROUP_ID_NOT_FOUND for a member's commit; before version 9 ILLEGAL_GENERATION
//!   other rules      in the coordinator: `coordinator/groups/offsets.rs`

use std::collections::HashMap;

use strandline_common::ids::Uuid;
use strandline_coordinator::groups::offsets::{CommitOffsetsRequest, PartitionOffsetCommit, TopicOffsetCommit};
use strandline_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestTopic, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: OffsetCommitRequest,
) -> ApiHandlerOutcome<OffsetCommitResponse> {
    let append_guard = context.connection.append_lock.lock().await;
    let by_id = context.version >= 10;

    // The response topics, in request order. The coordinator's results are filled in later.
    let mut response_topics: Vec<OffsetCommitResponseTopic> = Vec::with_capacity(request.topics.len());
    let mut topics = Vec::new();
    let mut positions: HashMap<(String, i32), (usize, usize)> = HashMap::new();
    for topic in &request.topics {
        let (name, id, missing) = resolve(groups, topic, by_id);
        let mut committed = TopicOffsetCommit { name: name.clone(), topic_id: id, partitions: Vec::new() };
        let mut response_topic = OffsetCommitResponseTopic {
            name: topic.name.clone(),
            topic_id: topic.topic_id,
            partitions: Vec::with_capacity(topic.partitions.len()),
        };

        for partition in &topic.partitions {
            let index = partition.partition_index;
            let is_known = missing.is_none() && groups.metadata.has_partition(&name, index);
            let error_code = match (is_known, missing) {
                (true, _) => ErrorCode::NONE,
                (false, Some(code)) => code,
                (false, None) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            };

            if is_known {
                positions.insert((name.clone(), index), (response_topics.len(), response_topic.partitions.len()));
                committed.partitions.push(PartitionOffsetCommit {
                    partition: index,
                    offset: partition.committed_offset,
                    leader_epoch: partition.committed_leader_epoch,
                    metadata: partition.committed_metadata.as_ref().map(Str::to_string),
                });
            }
            response_topic.partitions.push(OffsetCommitResponsePartition { partition_index: index, error_code });
        }

        response_topics.push(response_topic);
        topics.push(committed);
    }

    let group_id = request.group_id.to_string();
    let commit = CommitOffsetsRequest {
        group_id: group_id.clone(),
        generation_id: request.generation_id_or_member_epoch,
        member_id: request.member_id.to_string(),
        group_instance_id: request.group_instance_id.map(String::from),
        knows_member_epochs: context.version >= 9,
        retention_time_ms: request.retention_time_ms,
        topics,
    };

    let committing = groups.ask(&group_id, |shard, token, now| {
        // Safe to release: the coordinator stays locked until this commit is appended, so the next commit cannot
        // overtake it.
        drop(append_guard);
        shard.commit(token, commit, now)
    });
    let reply = committing.await;

    let code_for_version = |code| match code {
        ErrorCode::GROUP_ID_NOT_FOUND if context.version < 9 => ErrorCode::ILLEGAL_GENERATION,
        code => code,
    };
    match reply {
        Ok(reply) => {
            for (name, partitions) in reply.topics {
                for (partition, code) in partitions {
                    if let Some((topic, position)) = positions.get(&(name.clone(), partition)) {
                        response_topics[*topic].partitions[*position].error_code = code_for_version(code);
                    }
                }
            }
        }
        Err(code) => {
            for (topic, position) in positions.into_values() {
                response_topics[topic].partitions[position].error_code = code;
            }
        }
    }
    ApiHandlerOutcome::Reply(OffsetCommitResponse { topics: response_topics, ..Default::default() })
}

/// Returns the name and id of a topic, and the error if there is no such topic.
fn resolve(
    groups: &GroupCoordinator,
    topic: &OffsetCommitRequestTopic,
    by_id: bool,
) -> (String, Uuid, Option<ErrorCode>) {
    groups.metadata.read(|image| {
        if by_id {
            return match image.topic_by_id(topic.topic_id) {
                Some(found) => (found.name.clone(), found.id, None),
                None => (String::new(), topic.topic_id, Some(ErrorCode::UNKNOWN_TOPIC_ID)),
            };
        }
        let id = image.topic(&topic.name).map_or(Uuid::ZERO, |found| found.id);
        (topic.name.to_string(), id, None)
    })
}
