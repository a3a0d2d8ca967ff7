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
    // Commits on one connection must be appended in request order.
    let append_guard = context.connection.append_lock.lock().await;
    let by_id = context.version >= 10;

    // The response topics, in request order. The coordinator's results are filled in later.
    let mut response_topics: Vec<OffsetCommitResponseTopic> = Vec::with_capacity(request.topics.len());
    let mut topics = Vec::new();
    // Maps each accepted partition to its topic index and partition index in `response_topics`.
    let mut positions: HashMap<(String, i32), (usize, usize)> = HashMap::new();
    for topic in &request.topics {
        let (committed, response_topic) = known_partitions(groups, topic, by_id);
        for (position, partition) in response_topic.partitions.iter().enumerate() {
            if partition.error_code.is_none() {
                positions
                    .insert((committed.name.clone(), partition.partition_index), (response_topics.len(), position));
            }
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

    let committing = groups.send_request(&group_id, |shard, token, now| {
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

/// Returns the offsets of a topic's existing partitions, and a response that rejects the other partitions.
fn known_partitions(
    groups: &GroupCoordinator,
    topic: &OffsetCommitRequestTopic,
    by_id: bool,
) -> (TopicOffsetCommit, OffsetCommitResponseTopic) {
    let ResolvedTopic { name, topic_id, error: topic_error } = resolve(groups, topic, by_id);
    let mut committed = TopicOffsetCommit { name, topic_id, partitions: Vec::new() };
    let mut partitions = Vec::with_capacity(topic.partitions.len());

    for partition in &topic.partitions {
        let index = partition.partition_index;
        let error_code = match topic_error {
            Some(code) => code,
            None if groups.metadata.has_partition(&committed.name, index) => ErrorCode::NONE,
            None => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        };

        partitions.push(OffsetCommitResponsePartition { partition_index: index, error_code });
        if error_code.is_none() {
            committed.partitions.push(PartitionOffsetCommit {
                partition: index,
                offset: partition.committed_offset,
                leader_epoch: partition.committed_leader_epoch,
                metadata: partition.committed_metadata.as_ref().map(Str::to_string),
            });
        }
    }
    (committed, OffsetCommitResponseTopic { name: topic.name.clone(), topic_id: topic.topic_id, partitions })
}

struct ResolvedTopic {
    name: String,
    topic_id: Uuid,
    /// Set if the topic was requested by an unknown ID.
    error: Option<ErrorCode>,
}

/// Looks up the name or the ID of a topic, whichever the request lacks.
fn resolve(groups: &GroupCoordinator, topic: &OffsetCommitRequestTopic, by_id: bool) -> ResolvedTopic {
    groups.metadata.read(|image| {
        if by_id {
            return match image.topic_by_id(topic.topic_id) {
                Some(found) => ResolvedTopic { name: found.name.clone(), topic_id: found.id, error: None },
                None => ResolvedTopic {
                    name: String::new(),
                    topic_id: topic.topic_id,
                    error: Some(ErrorCode::UNKNOWN_TOPIC_ID),
                },
            };
        }
        let id = image.topic(&topic.name).map_or(Uuid::ZERO, |found| found.id);
        ResolvedTopic { name: topic.name.to_string(), topic_id: id, error: None }
    })
}
