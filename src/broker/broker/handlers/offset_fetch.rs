//! OffsetFetch (key 9): returns the committed offsets of groups.
//!
//! Versions 1-10 are served.
//!   2  null topics mean all        3  throttle time     5  leader epochs     6  flexible     7  require_stable
//!   8  several groups              9  member and epoch of a consumer group   10  topic ids
//!
//! Rules
//!   nothing committed   offset -1 and no error, even for an unknown group
//!   a recreated topic   has no offsets, even before the old topic's offsets are removed
//!   require stable      UNSTABLE_OFFSET_COMMIT for a partition whose offset is part of an open transaction
//!   an unknown id       UNKNOWN_TOPIC_ID for its partitions
//!   a member's epoch    must be current in a consumer group, otherwise UNKNOWN_MEMBER_ID or STALE_MEMBER_EPOCH
//!   permissions         Describe on the group, and on each topic (otherwise TOPIC_AUTHORIZATION_FAILED). A request
//!                       for all topics omits unauthorized topics

use strandline_common::ids::Uuid;
use strandline_coordinator::GroupCoordinatorShard;
use strandline_coordinator::groups::offsets::{CommittedOffset, FetchedTopicOffsets, OffsetFetchSelection};
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchResponse,
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions, OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
};
use strandline_protocol::{ErrorCode, Str, error_response};

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: OffsetFetchRequest,
) -> ApiHandlerOutcome<OffsetFetchResponse> {
    if context.version < 8 {
        return ApiHandlerOutcome::Reply(one_group(groups, context, request).await);
    }
    let mut results = Vec::with_capacity(request.groups.len());
    for group in request.groups {
        results.push(fetch_group(groups, context, group, request.require_stable).await);
    }
    ApiHandlerOutcome::Reply(OffsetFetchResponse { groups: results, ..Default::default() })
}

/// Handles versions 0-7, with one group and topics by name.
async fn one_group(
    groups: &GroupCoordinator,
    context: &RequestContext,
    mut request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    if !context.authorize(Operation::Describe, AuthorizerResource::group(&request.group_id)) {
        let code = ErrorCode::GROUP_AUTHORIZATION_FAILED;
        return error_response::refuse(&mut request, context.version, code).unwrap_or_default();
    }

    let may_describe = |name: &str| context.may(Operation::Describe, AuthorizerResource::topic(name));
    let is_for_all = request.topics.is_none();
    let requested = request.topics.take().unwrap_or_default();
    let (allowed, denied): (Vec<_>, Vec<_>) = requested.into_iter().partition(|topic| may_describe(&topic.name));
    let selection = if is_for_all {
        OffsetFetchSelection::All
    } else {
        let topics = allowed.into_iter().map(|topic| (topic.name.to_string(), topic.partition_indexes));
        OffsetFetchSelection::Named(topics.collect())
    };

    let group_id = &request.group_id;
    let require_stable = request.require_stable;
    let fetched = match groups.read(group_id, |shard| fetch(groups, shard, group_id, &selection, require_stable)).await
    {
        Ok(fetched) => fetched,
        Err(error_code) => return OffsetFetchResponse { error_code, ..Default::default() },
    };

    let visible = fetched.into_iter().filter(|(name, _)| may_describe(name));
    let topics = visible.map(legacy_response_topic).chain(denied.into_iter().map(legacy_denied_topic));
    OffsetFetchResponse { topics: topics.collect(), ..Default::default() }
}

/// Converts a topic's offsets for a request that names a single group.
fn legacy_response_topic(offsets: StableTopicOffsets) -> OffsetFetchResponseTopic {
    let (name, partitions) = offsets;
    let partitions = partitions.into_iter().map(|(partition_index, offset)| {
        let ResponseFields { committed_offset, committed_leader_epoch, metadata, error_code } = response_fields(offset);
        OffsetFetchResponsePartition { partition_index, committed_offset, committed_leader_epoch, metadata, error_code }
    });
    OffsetFetchResponseTopic { name: Str::from(name), partitions: partitions.collect() }
}

/// Rejects a topic that the client may not describe, in a request that names a single group.
fn legacy_denied_topic(topic: OffsetFetchRequestTopic) -> OffsetFetchResponseTopic {
    let partitions = topic.partition_indexes.into_iter().map(|partition_index| OffsetFetchResponsePartition {
        partition_index,
        metadata: Some(Str::default()),
        error_code: ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        ..Default::default()
    });
    OffsetFetchResponseTopic { name: topic.name, partitions: partitions.collect() }
}

async fn fetch_group(
    groups: &GroupCoordinator,
    context: &RequestContext,
    group: OffsetFetchRequestGroup,
    require_stable: bool,
) -> OffsetFetchResponseGroup {
    if !context.authorize(Operation::Describe, AuthorizerResource::group(&group.group_id)) {
        let error_code = ErrorCode::GROUP_AUTHORIZATION_FAILED;
        return OffsetFetchResponseGroup { group_id: group.group_id, error_code, ..Default::default() };
    }

    let by_id = context.version >= 10;
    let may_describe = |name: &str| context.may(Operation::Describe, AuthorizerResource::topic(name));
    // The rejected topics, with their error codes.
    let mut refused = Vec::new();
    let topics = match group.topics {
        None => OffsetFetchSelection::All,
        Some(topics) => {
            let mut named = Vec::with_capacity(topics.len());
            for topic in topics {
                let found = if by_id {
                    groups.metadata.read(|image| image.topic_by_id(topic.topic_id).map(|found| found.name.clone()))
                } else {
                    Some(topic.name.to_string())
                };
                match found {
                    None => refused.push((topic, ErrorCode::UNKNOWN_TOPIC_ID)),
                    Some(name) if !may_describe(&name) => {
                        refused.push((topic, ErrorCode::TOPIC_AUTHORIZATION_FAILED));
                    }
                    Some(name) => named.push((name, topic.partition_indexes)),
                }
            }
            OffsetFetchSelection::Named(named)
        }
    };

    let member = group.member_id.as_deref().map(|id| (id, group.member_epoch));
    let fetch = |shard: &GroupCoordinatorShard| {
        shard.check_fetch(&group.group_id, member)?;
        Ok(fetch(groups, shard, &group.group_id, &topics, require_stable))
    };
    let fetched = groups.read(&group.group_id, fetch).await.flatten();

    let mut response = OffsetFetchResponseGroup { group_id: group.group_id, ..Default::default() };
    let fetched = match fetched {
        Ok(fetched) => fetched,
        Err(error_code) => return OffsetFetchResponseGroup { error_code, ..response },
    };

    let visible = fetched.into_iter().filter(|(name, _)| may_describe(name));
    response.topics = visible.filter_map(|topic| response_topic(groups, topic, by_id)).collect();
    for (topic, error_code) in refused {
        let partitions = topic.partition_indexes.into_iter().map(|partition_index| OffsetFetchResponsePartitions {
            partition_index,
            committed_offset: -1,
            metadata: Some(Str::default()),
            error_code,
            ..Default::default()
        });
        response.topics.push(OffsetFetchResponseTopics {
            name: topic.name,
            topic_id: topic.topic_id,
            partitions: partitions.collect(),
        });
    }
    response
}

/// Builds a topic's response entry. Returns `None` if the response needs a topic id but the topic was deleted.
fn response_topic(
    groups: &GroupCoordinator,
    offsets: StableTopicOffsets,
    by_id: bool,
) -> Option<OffsetFetchResponseTopics> {
    let (name, partitions) = offsets;
    let id = groups.metadata.read(|image| image.topic(&name).map(|topic| topic.id));
    let topic_id = match (by_id, id) {
        (true, None) => return None,
        (_, id) => id.unwrap_or(Uuid::ZERO),
    };

    let partitions = partitions.into_iter().map(|(partition_index, offset)| {
        let ResponseFields { committed_offset, committed_leader_epoch, metadata, error_code } = response_fields(offset);
        OffsetFetchResponsePartitions {
            partition_index,
            committed_offset,
            committed_leader_epoch,
            metadata,
            error_code,
        }
    });
    Some(OffsetFetchResponseTopics { name: Str::from(name), topic_id, partitions: partitions.collect() })
}

/// A committed offset, or the error if it is part of an open transaction.
type StableCommittedOffset = Result<Option<CommittedOffset>, ErrorCode>;

/// The offsets of a topic by partition.
type StableTopicOffsets = (String, Vec<(i32, StableCommittedOffset)>);

fn fetch(
    groups: &GroupCoordinator,
    shard: &GroupCoordinatorShard,
    group_id: &str,
    topics: &OffsetFetchSelection,
    require_stable: bool,
) -> Vec<StableTopicOffsets> {
    let stable = |(name, partitions): FetchedTopicOffsets| {
        let partitions = partitions.into_iter().map(|(index, offset)| {
            let is_unstable = require_stable && shard.is_unstable(group_id, &name, index);
            (index, if is_unstable { Err(ErrorCode::UNSTABLE_OFFSET_COMMIT) } else { Ok(offset) })
        });
        let partitions = partitions.collect();
        (name, partitions)
    };

    let fetched = groups.metadata.read(|image| shard.fetch_offsets(group_id, topics, image));
    fetched.into_iter().map(stable).collect()
}

/// The fields of a partition that all response versions share.
struct ResponseFields {
    committed_offset: i64,
    committed_leader_epoch: i32,
    metadata: Option<Str>,
    error_code: ErrorCode,
}

fn response_fields(offset: StableCommittedOffset) -> ResponseFields {
    let without_offset = |error_code| ResponseFields {
        committed_offset: -1,
        committed_leader_epoch: -1,
        metadata: Some(Str::default()),
        error_code,
    };
    match offset {
        Ok(Some(offset)) => ResponseFields {
            committed_offset: offset.offset,
            committed_leader_epoch: offset.leader_epoch,
            metadata: Some(Str::from(offset.metadata)),
            error_code: ErrorCode::NONE,
        },
        Ok(None) => without_offset(ErrorCode::NONE),
        Err(code) => without_offset(code),
    }
}
