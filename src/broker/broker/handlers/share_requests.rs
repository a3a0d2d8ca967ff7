//! Helpers shared by ShareFetch and ShareAcknowledge: id validation, acknowledgements and leader hints.

use std::sync::Arc;

use futures_util::future::join_all;
use strandline_common::ids::{Offset, TopicIdPartition, Uuid};
use strandline_coordinator::share::SharePartitionKey;
use strandline_coordinator::share::partition::acknowledge::{AcknowledgeType, ShareAcknowledgement, is_well_formed};
use strandline_protocol::acl::Operation;
use strandline_protocol::{ErrorCode, Str};
use strandline_replica::LeaderHint;

use super::RequestContext;
use crate::access::authorizer::AuthorizerResource;
use crate::metadata::{AdvertisedEndpoint, TopicRef};
use crate::shares::SharePartitionManager;

/// The maximum length of a member id.
const MAX_MEMBER_ID_LEN: usize = 36;

/// Offset ranges as (first, last, acknowledge types). `None` is an unknown acknowledge type.
pub(super) type AcknowledgedRanges = Vec<(Offset, Offset, Vec<Option<AcknowledgeType>>)>;

/// The result of the acknowledgements for one partition.
#[derive(Debug)]
pub(super) struct ShareAcknowledgeResult {
    pub(super) partition: TopicIdPartition,
    pub(super) result: Result<(), ErrorCode>,
}

/// The validated IDs in a share request.
pub(super) struct ShareMemberIds {
    pub(super) group_id: String,
    pub(super) member_id: String,
}

/// Validates a request's group id and member id, and returns them.
///
/// # Errors
/// An id is missing or invalid, or the client may not read the group.
pub(super) fn check(
    context: &RequestContext,
    group_id: Option<&Str>,
    member_id: Option<&Str>,
) -> Result<ShareMemberIds, (ErrorCode, &'static str)> {
    let group_id =
        group_id.filter(|id| !id.is_empty()).ok_or((ErrorCode::INVALID_REQUEST, "Invalid group id in the request."))?;
    if !context.authorize(Operation::Read, AuthorizerResource::group(group_id)) {
        return Err((ErrorCode::GROUP_AUTHORIZATION_FAILED, ErrorCode::GROUP_AUTHORIZATION_FAILED.message()));
    }

    let member_id = member_id.filter(|id| (1..=MAX_MEMBER_ID_LEN).contains(&id.len()));
    let member_id = member_id.ok_or((ErrorCode::INVALID_REQUEST, "Invalid member id in the request."))?;
    Ok(ShareMemberIds { group_id: group_id.to_string(), member_id: member_id.to_string() })
}

/// Returns whether the client may read a topic. An unknown topic id passes, because it gets its own error.
pub(super) fn may_read(shares: &SharePartitionManager, context: &RequestContext, topic_id: Uuid) -> bool {
    if context.allows_all() {
        return true;
    }
    let name = shares.partitions.metadata.read(|image| image.topic_by_id(topic_id).map(|topic| topic.name.clone()));
    name.is_none_or(|name| context.authorize(Operation::Read, AuthorizerResource::topic(&name)))
}

/// Applies a request's acknowledgements to all partitions concurrently.
pub(super) async fn acknowledge(
    shares: &Arc<SharePartitionManager>,
    context: &RequestContext,
    group_id: &str,
    member_id: &str,
    may_renew: bool,
    partitions: Vec<(TopicIdPartition, AcknowledgedRanges)>,
) -> Vec<ShareAcknowledgeResult> {
    let results = partitions.into_iter().map(|(partition, batches)| async move {
        let result = async {
            let key = SharePartitionKey {
                group_id: group_id.to_owned(),
                topic_id: partition.topic_id,
                partition: partition.partition,
            };

            if !may_read(shares, context, partition.topic_id) {
                return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
            }
            shares.partition(&key).await?;
            let batches = validate_acknowledgements(batches, may_renew).ok_or(ErrorCode::INVALID_REQUEST)?;

            match shares.get_if_loaded(&key) {
                // The share partition is not loaded, so the member cannot hold any records.
                None => Err(ErrorCode::INVALID_RECORD_STATE),
                Some(_) if batches.is_empty() => Ok(()),
                Some(share_partition) => share_partition.acknowledge(member_id, &batches).await,
            }
        };
        ShareAcknowledgeResult { partition, result: result.await }
    });
    join_all(results).await
}

/// Validates a partition's acknowledgements. Returns `None` if they are malformed.
fn validate_acknowledgements(batches: AcknowledgedRanges, may_renew: bool) -> Option<Vec<ShareAcknowledgement>> {
    let allowed = |decision: Option<AcknowledgeType>| {
        decision.filter(|decision| may_renew || *decision != AcknowledgeType::Renew)
    };
    let batch = |(first, last, decisions): (Offset, Offset, Vec<Option<AcknowledgeType>>)| {
        let decisions = decisions.into_iter().map(allowed).collect::<Option<Vec<AcknowledgeType>>>()?;
        Some(ShareAcknowledgement { first, last, decisions })
    };

    let batches: Vec<ShareAcknowledgement> = batches.into_iter().map(batch).collect::<Option<_>>()?;
    is_well_formed(&batches).then_some(batches)
}

/// Returns a partition's leader and its address, if `code` is a leadership error.
pub(super) fn leader(
    shares: &SharePartitionManager,
    context: &RequestContext,
    topic: Uuid,
    index: i32,
    code: ErrorCode,
) -> Option<(LeaderHint, Option<AdvertisedEndpoint>)> {
    if ![ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::FENCED_LEADER_EPOCH].contains(&code) {
        return None;
    }
    let metadata = &shares.partitions.metadata;
    let leader = metadata.leader_of(TopicRef::Id(topic), index);
    let endpoint = metadata.endpoint_of(leader.leader_id, context.listener());
    Some((leader, endpoint))
}
