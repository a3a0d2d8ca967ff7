//! DescribeShareGroupOffsets (key 90): returns the start offsets and lag of share groups (KIP-932).
//!
//! Versions 0-1 are served.
//!   1  the lag
//!
//! Rules
//!   topics       the requested topics, or all topics that the group has read. Unknown topics get
//!                UNKNOWN_TOPIC_OR_PARTITION
//!   offset       -1 without an error if the group never read the partition
//!   lag          the number of unfinished records up to the end of the log; -1 if unknown
//!   leader data  with `is_for_leader`, returns the counts of locked and given-up records for the requested
//!                partitions that this broker leads
//!   permissions  Describe on the group and on each topic. A request for all topics omits unauthorized topics

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use strandline_common::ids::Uuid;
use strandline_coordinator::share::SharePartitionKey;
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsResponse,
    DescribeShareGroupOffsetsResponseGroup, DescribeShareGroupOffsetsResponsePartition,
    DescribeShareGroupOffsetsResponseTopic,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::{GroupCoordinator, ShareStatePersister};
use crate::shares::SharePartitionManager;

/// The special ListOffsets timestamp for the end of a log.
const LATEST: i64 = -1;
/// The special ListOffsets timestamp for the start of a log.
const EARLIEST: i64 = -2;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: DescribeShareGroupOffsetsRequest,
) -> ApiHandlerOutcome<DescribeShareGroupOffsetsResponse> {
    let results = request.groups.into_iter().map(|group| describe(groups, context, group));
    ApiHandlerOutcome::Reply(DescribeShareGroupOffsetsResponse {
        groups: join_all(results).await,
        ..Default::default()
    })
}

async fn describe(
    groups: &GroupCoordinator,
    context: &RequestContext,
    group: DescribeShareGroupOffsetsRequestGroup,
) -> DescribeShareGroupOffsetsResponseGroup {
    // A Strandline extension: the client asks a partition leader for record counts, not the coordinator for offsets.
    if group.is_for_leader {
        return count(context.component(), context, group);
    }

    let group_id = group.group_id;
    let known =
        groups.read(&group_id, |shard| shard.share_group(&group_id).map(|group| group.state_partitions.clone())).await;
    let states = match known.and_then(|states| states.ok_or(ErrorCode::GROUP_ID_NOT_FOUND)) {
        Ok(states) => states,
        Err(error_code) => {
            let error_message = Some(Str::from(error_code.message()));
            return DescribeShareGroupOffsetsResponseGroup {
                group_id,
                error_code,
                error_message,
                ..Default::default()
            };
        }
    };

    let id_of = |name: &str| groups.metadata.read(|image| image.topic(name).map(|topic| topic.id));
    let requested: BTreeMap<Str, (Option<Uuid>, BTreeSet<i32>)> = match group.topics {
        Some(topics) => topics
            .into_iter()
            .map(|topic| {
                let id = id_of(&topic.topic_name);
                (topic.topic_name, (id, topic.partitions.into_iter().collect()))
            })
            .collect(),
        None => states
            .initialized
            .iter()
            .filter(|(_, (name, _))| context.may(Operation::Describe, AuthorizerResource::topic(name)))
            .map(|(id, (name, partitions))| (Str::from(name.as_str()), (Some(*id), partitions.clone())))
            .collect(),
    };

    let topics = requested.into_iter().map(|(topic_name, (id, partitions))| {
        let group_id = &group_id;
        let states = &states;
        async move {
            let is_allowed = context.may(Operation::Describe, AuthorizerResource::topic(&topic_name));
            let topic_id = if is_allowed { id.unwrap_or_default() } else { Uuid::ZERO };
            // The topic's partitions for which the group has share state. The others have no start offset.
            let with_state = states.initialized.get(&topic_id).map(|(_, partitions)| partitions);

            let partitions = partitions.into_iter().map(|partition| async move {
                if !is_allowed {
                    partition_error(partition, ErrorCode::TOPIC_AUTHORIZATION_FAILED)
                } else if id.is_none() {
                    partition_error(partition, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
                } else if with_state.is_some_and(|partitions| partitions.contains(&partition)) {
                    let key = SharePartitionKey { group_id: group_id.to_string(), topic_id, partition };
                    describe_partition(groups, context, key).await
                } else {
                    without_offset(partition)
                }
            });
            let partitions = join_all(partitions).await;
            DescribeShareGroupOffsetsResponseTopic { topic_name, topic_id, partitions }
        }
    });

    let topics = join_all(topics).await;
    DescribeShareGroupOffsetsResponseGroup { topics, group_id, ..Default::default() }
}

async fn describe_partition(
    groups: &GroupCoordinator,
    context: &RequestContext,
    key: SharePartitionKey,
) -> DescribeShareGroupOffsetsResponsePartition {
    match progress(groups, context.component(), &key).await {
        Ok(SharePartitionProgress { start_offset, leader_epoch, lag }) => DescribeShareGroupOffsetsResponsePartition {
            start_offset,
            leader_epoch,
            lag,
            ..without_offset(key.partition)
        },
        Err(code) => partition_error(key.partition, code),
    }
}

fn without_offset(partition_index: i32) -> DescribeShareGroupOffsetsResponsePartition {
    DescribeShareGroupOffsetsResponsePartition { partition_index, start_offset: -1, ..Default::default() }
}

fn partition_error(partition_index: i32, error_code: ErrorCode) -> DescribeShareGroupOffsetsResponsePartition {
    let error_message = Some(Str::from(error_code.message()));
    DescribeShareGroupOffsetsResponsePartition { error_code, error_message, ..without_offset(partition_index) }
}

/// Returns the counts of locked records and of given-up records (rejected, dead-lettered or at the delivery limit).
/// Only a partition's leader knows these counts.
fn count(
    shares: &Arc<SharePartitionManager>,
    context: &RequestContext,
    group: DescribeShareGroupOffsetsRequestGroup,
) -> DescribeShareGroupOffsetsResponseGroup {
    let group_id = group.group_id;
    let metadata = &shares.partitions.metadata;

    let named = group.topics.into_iter().flatten();
    let allowed = named.filter(|topic| context.may(Operation::Describe, AuthorizerResource::topic(&topic.topic_name)));
    let topics = allowed.filter_map(|topic| {
        let topic_id = metadata.read(|image| Some(image.topic(&topic.topic_name)?.id))?;
        let leader = |index: i32| metadata.read(|image| Some(image.partition(&topic.topic_name, index)?.leader));
        let led = topic.partitions.iter().copied().filter(|index| leader(*index) == Some(shares.node.id));

        let partitions = led.map(|partition| {
            let counts = shares.counts(&SharePartitionKey { group_id: group_id.to_string(), topic_id, partition });
            DescribeShareGroupOffsetsResponsePartition {
                partition_index: partition,
                start_offset: -1,
                locked: counts.locked,
                given_up: counts.given_up,
                ..Default::default()
            }
        });
        let partitions = partitions.collect();
        Some(DescribeShareGroupOffsetsResponseTopic { topic_name: topic.topic_name.clone(), topic_id, partitions })
    });
    let topics = topics.collect();
    DescribeShareGroupOffsetsResponseGroup { group_id, topics, ..Default::default() }
}

struct SharePartitionProgress {
    start_offset: i64,
    leader_epoch: i32,
    /// The number of records left to deliver, or -1 if it is unknown.
    lag: i64,
}

async fn progress(
    groups: &GroupCoordinator,
    states: &ShareStatePersister,
    key: &SharePartitionKey,
) -> Result<SharePartitionProgress, ErrorCode> {
    let max_attempts = 5;
    let summary = states.with_retries(max_attempts, || states.summary(key)).await?;
    let end = groups.share_rpcs.offset_at(key.topic_id, key.partition, LATEST).await;
    let log_start = groups.share_rpcs.offset_at(key.topic_id, key.partition, EARLIEST).await.unwrap_or(0);

    let lag = match end {
        // Deleted records are not marked done, but can never be delivered, so they do not count as lag.
        Ok(end) if summary.start_offset >= 0 && summary.completed_count >= 0 => {
            (end - summary.start_offset - i64::from(summary.completed_count)).min(end - log_start).max(0)
        }
        _ => -1,
    };
    Ok(SharePartitionProgress { start_offset: summary.start_offset, leader_epoch: summary.leader_epoch.max(0), lag })
}
