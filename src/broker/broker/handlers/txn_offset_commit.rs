//! TxnOffsetCommit (key 28): stores the offsets up to which a group has read, as part of a transaction. They take
//! effect when the transaction is committed.
//!
//! Versions 0-6 are served.
//!   2  leader epochs     3  flexible, members   4  TRANSACTION_ABORTABLE   5  joins the transaction   6  topic ids
//!
//! Rules
//!   unknown topics       UNKNOWN_TOPIC_OR_PARTITION or UNKNOWN_TOPIC_ID for those topics only; the rest is committed
//!   unknown group        ILLEGAL_GENERATION for a member's commit; GROUP_ID_NOT_FOUND since version 6
//!   stale member epoch   ILLEGAL_GENERATION; STALE_MEMBER_EPOCH since version 6
//!   the transaction      must include the group's `__consumer_offsets` partition: `coordinators/txn_verification.rs`
//!   other rules          in the coordinator: `coordinator/groups/offsets.rs`

use std::collections::HashMap;

use strandline_common::ids::Uuid;
use strandline_coordinator::ProducerIdAndEpoch;
use strandline_coordinator::groups::offsets::{
    CommitOffsetsReply, CommitOffsetsRequest, PartitionOffsetCommit, TopicOffsetCommit,
};
use strandline_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::topics::OFFSETS;
use crate::coordinators::txn_verification::TxnVerificationMode;
use crate::coordinators::{GroupCoordinator, TransactionCoordinator};
use crate::metadata::ClusterMetadata;
use crate::partitions::LocalPartitions;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    mut request: TxnOffsetCommitRequest,
) -> ApiHandlerOutcome<TxnOffsetCommitResponse> {
    // Commits on one connection must be appended in request order.
    let _append_guard = context.connection.append_lock.lock().await;
    let requested = std::mem::take(&mut request.topics);
    let mut topics = Vec::with_capacity(requested.len());
    let mut response_topics = Vec::with_capacity(requested.len());
    for topic in requested {
        let (committed, response_topic) = known_partitions(&groups.metadata, topic, context.version >= 6);
        topics.push(committed);
        response_topics.push(response_topic);
    }

    if topics.iter().any(|topic| !topic.partitions.is_empty()) {
        let names: Vec<String> = topics.iter().map(|topic| topic.name.clone()).collect();
        let committed = commit(groups, context, request, topics).await;
        let mut codes: HashMap<(String, i32), ErrorCode> = HashMap::new();
        if let Ok(reply) = &committed {
            for (name, partitions) in &reply.topics {
                codes.extend(partitions.iter().map(|(partition, code)| ((name.clone(), *partition), *code)));
            }
        }
        let default_code = committed.err().unwrap_or(ErrorCode::NONE);

        for (name, response_topic) in names.into_iter().zip(&mut response_topics) {
            for partition in response_topic.partitions.iter_mut().filter(|partition| partition.error_code.is_none()) {
                let code = codes.get(&(name.clone(), partition.partition_index)).copied().unwrap_or(default_code);
                partition.error_code = code_for_version(context.version, code);
            }
        }
    }
    ApiHandlerOutcome::Reply(TxnOffsetCommitResponse { topics: response_topics, ..Default::default() })
}

/// Verifies that the group's `__consumer_offsets` partition is part of the transaction, or since version 5 adds it
/// (KIP-890), and then commits the offsets.
async fn commit(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: TxnOffsetCommitRequest,
    topics: Vec<TopicOffsetCommit>,
) -> Result<CommitOffsetsReply, ErrorCode> {
    let producer = ProducerIdAndEpoch { id: request.producer_id, epoch: request.producer_epoch };
    let mode = match context.version {
        5.. => TxnVerificationMode::Added,
        4 => TxnVerificationMode::Verified,
        _ => TxnVerificationMode::VerifiedInOldTerms,
    };

    let index = groups.partition_of(&request.group_id).await?;
    let partition = context
        .component::<LocalPartitions>()
        .find(OFFSETS.name, index)
        .await
        .map_err(|_| ErrorCode::NOT_COORDINATOR)?;
    if !partition.is_leader() {
        return Err(ErrorCode::NOT_COORDINATOR);
    }

    let guard = context
        .component::<TransactionCoordinator>()
        .verify_offset_commit(&request.transactional_id, mode, partition, producer)
        .await?;

    let group_id = request.group_id.to_string();
    let commit = CommitOffsetsRequest {
        group_id: group_id.clone(),
        generation_id: request.generation_id_or_member_epoch,
        member_id: request.member_id.to_string(),
        group_instance_id: request.group_instance_id.map(String::from),
        knows_member_epochs: true,
        retention_time_ms: -1,
        topics,
    };

    let commit = |shard: &mut strandline_coordinator::GroupCoordinatorShard, token, now| {
        shard.commit_in_transaction(token, commit, producer, guard, now)
    };
    groups.send_request(&group_id, commit).await
}

/// Returns the commit for a topic's existing partitions, and a response with errors for the unknown partitions.
fn known_partitions(
    metadata: &ClusterMetadata,
    topic: TxnOffsetCommitRequestTopic,
    by_id: bool,
) -> (TopicOffsetCommit, TxnOffsetCommitResponseTopic) {
    let found = metadata.read(|image| {
        let found = if by_id { image.topic_by_id(topic.topic_id) } else { image.topic(&topic.name) };
        found.map(|found| (found.name.clone(), found.id))
    });
    let missing_code = if by_id { ErrorCode::UNKNOWN_TOPIC_ID } else { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION };
    let is_missing = found.is_none();
    let (name, topic_id) = found.unwrap_or_else(|| (topic.name.to_string(), Uuid::ZERO));

    let mut committed = TopicOffsetCommit { name, topic_id, partitions: Vec::new() };
    let mut partitions = Vec::with_capacity(topic.partitions.len());
    for partition in topic.partitions {
        let index = partition.partition_index;
        let error_code = if is_missing {
            missing_code
        } else if !metadata.has_partition(&committed.name, index) {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        } else {
            ErrorCode::NONE
        };

        partitions.push(TxnOffsetCommitResponsePartition { partition_index: index, error_code });
        if error_code.is_none() {
            committed.partitions.push(PartitionOffsetCommit {
                partition: index,
                offset: partition.committed_offset,
                leader_epoch: partition.committed_leader_epoch,
                metadata: partition.committed_metadata.as_ref().map(Str::to_string),
            });
        }
    }
    (committed, TxnOffsetCommitResponseTopic { name: topic.name, topic_id: topic.topic_id, partitions })
}

/// Maps an error code to one that clients of this version understand.
fn code_for_version(version: i16, code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::GROUP_ID_NOT_FOUND | ErrorCode::STALE_MEMBER_EPOCH if version < 6 => ErrorCode::ILLEGAL_GENERATION,
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS if version < 2 => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        code => code,
    }
}
