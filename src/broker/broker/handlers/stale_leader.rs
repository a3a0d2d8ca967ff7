//! How a broker responds for partitions whose [leadership](crate::leadership) is in doubt.
//!
//! | request | fenced | isolated |
//! |---|---|---|
//! | Produce, ShareFetch | NOT_LEADER_OR_FOLLOWER | the same |
//! | a consumer's Fetch | NOT_LEADER_OR_FOLLOWER | served until the consumer has read all committed records |
//! | ListOffsets, OffsetForLeaderEpoch | NOT_LEADER_OR_FOLLOWER | served |
//! | a write to a coordinator | NOT_COORDINATOR | the same |
//! | Metadata, FindCoordinator | name a successor | name a successor to clients that were just rejected |

use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{NodeId, Offset, TopicIdPartition, Uuid};
use strandline_coordinator::partition_for;
use strandline_metadata::image::PartitionImage;
use strandline_protocol::fields::{FieldValueMut, VisitMessageFields};
use strandline_protocol::{AnyMessage, ApiKey, ErrorCode, Str};
use strandline_replica::Partition;

use super::{DynApiHandlerOutcome, RequestContext, permissions};
use crate::LocalNode;
use crate::coordinators::topics::{CoordinatorAddress, InternalTopic, OFFSETS, TRANSACTIONS};
use crate::leadership::{LeaderLeaseLossReason, RedirectedClientKey};
use crate::metadata::{AdvertisedEndpoint, ClusterMetadata, TopicRef};
use crate::partitions::LocalPartitions;

/// How long a consumer gets empty responses before it is redirected, so that it can detect the end of the partition.
const END_OF_PARTITION_GRACE: Duration = Duration::from_millis(1500);

/// Returns the topic id of a partition whose leadership is in doubt, and the reason.
pub(crate) fn find_lease_loss(
    metadata: &ClusterMetadata,
    topic: TopicRef<'_>,
    index: i32,
) -> Option<(Uuid, LeaderLeaseLossReason)> {
    without_lease(metadata, topic, index, |partition, now| metadata.node.lease.loss_reason(partition, now))
}

/// Like [`find_lease_loss`], for a write. The image can name a new leader while this broker's replica still accepts
/// appends.
pub(super) fn find_lease_loss_for_write(metadata: &ClusterMetadata, topic: TopicRef<'_>, index: i32) -> Option<Uuid> {
    let node = &metadata.node;
    let is_in_doubt = |partition: &PartitionImage, now| {
        let has_other_leader = partition.leader >= 0 && partition.leader != node.id;
        (has_other_leader || node.lease.loss_reason(partition, now).is_some()).then_some(())
    };
    without_lease(metadata, topic, index, is_in_doubt).map(|(topic_id, ())| topic_id)
}

/// If this broker has no lease, calls `check` with a partition and the time. Returns the topic id with the result.
fn without_lease<T>(
    metadata: &ClusterMetadata,
    topic: TopicRef<'_>,
    index: i32,
    check: impl FnOnce(&PartitionImage, Duration) -> Option<T>,
) -> Option<(Uuid, T)> {
    let node = &metadata.node;
    if node.has_lease() {
        return None;
    }

    metadata.read(|image| {
        let topic = match topic {
            TopicRef::Id(id) => image.topic_by_id(id)?,
            TopicRef::Name(name) => image.topic(name)?,
        };
        let partition = topic.partitions.get(usize::try_from(index).ok()?)?;
        Some((topic.id, check(partition, node.socket_clock.monotonic())?))
    })
}

/// Finds a partition for an offset lookup. The lookup takes the partition's lock, which a hung append may hold.
pub(crate) async fn find_unless_fenced(
    partitions: &LocalPartitions,
    topic: &str,
    index: i32,
) -> Result<Arc<Partition>, ErrorCode> {
    if let Some((_, LeaderLeaseLossReason::Fenced)) =
        find_lease_loss(&partitions.metadata, TopicRef::Name(topic), index)
    {
        return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }
    partitions.find(topic, index).await
}

/// Records a follower's fetch, which shows that the follower knows of no other leader.
pub(super) fn note_follower(node: &LocalNode, follower: NodeId, presence: Duration) {
    node.lease.note_follower(follower, presence, node.socket_clock.monotonic());
}

/// The connection on which a client looks up the leader after an error.
#[derive(Debug, Clone, Copy)]
pub(super) enum NextLookup {
    SameConnection,
    OtherConnection,
}

/// Returns whether a write must be rejected, and if so redirects the client.
pub(super) fn rejects_write(
    context: &RequestContext,
    topic: TopicRef<'_>,
    index: i32,
    next_lookup: NextLookup,
) -> bool {
    let Some(topic_id) = find_lease_loss_for_write(context.component(), topic, index) else { return false };
    let client = match next_lookup {
        NextLookup::SameConnection => client_key_by_connection(context),
        NextLookup::OtherConnection => client_key_by_name(context),
    };
    start_redirect(context.component(), client, TopicIdPartition { topic_id, partition: index }, Duration::ZERO);
    true
}

/// Returns whether a consumer's fetch at `offset` must be rejected, and if so redirects the consumer.
pub(super) fn rejects_fetch(
    context: &RequestContext,
    partition: &Partition,
    offset: Offset,
    read_committed: bool,
) -> bool {
    let index = partition.id().partition;
    let Some((topic_id, reason)) = find_lease_loss(context.component(), TopicRef::Id(partition.topic_id()), index)
    else {
        return false;
    };
    if reason == LeaderLeaseLossReason::Fenced {
        return true;
    }

    let end = if read_committed { partition.last_stable_offset() } else { partition.high_watermark() };
    // Committed records are safe to serve even if this broker has been replaced.
    if offset < end {
        return false;
    }
    // A consumer beyond the end has read from the next leader. OFFSET_OUT_OF_RANGE would reset its position.
    start_redirect(
        context.component(),
        client_key_by_connection(context),
        TopicIdPartition { topic_id, partition: index },
        END_OF_PARTITION_GRACE,
    ) || offset > end
}

/// Rejects a request that must write to a coordinator's partition, if that partition's leadership is in doubt.
/// Heartbeats and reads are still served, so that groups keep consuming from the last surviving broker.
pub(super) fn check_coordinator(
    context: &RequestContext,
    api: ApiKey,
    request: &mut dyn AnyMessage,
) -> Result<(), DynApiHandlerOutcome> {
    let (topic, field) = match api {
        ApiKey::JoinGroup | ApiKey::SyncGroup | ApiKey::OffsetCommit | ApiKey::TxnOffsetCommit => {
            (&OFFSETS, "group_id")
        }
        ApiKey::InitProducerId | ApiKey::AddOffsetsToTxn | ApiKey::EndTxn => (&TRANSACTIONS, "transactional_id"),
        ApiKey::AddPartitionsToTxn => (&TRANSACTIONS, "v3_and_below_transactional_id"),
        _ => return Ok(()),
    };
    if context.component::<LocalNode>().has_lease() {
        return Ok(());
    }

    let key = text_field(request, context.version, field);
    let index = key.and_then(|key| coordinator_partition(context.component(), topic, &key));
    if index.is_some_and(|index| rejects_write(context, TopicRef::Name(topic.name), index, NextLookup::OtherConnection))
    {
        return Err(permissions::refuse(context, api, request, ErrorCode::NOT_COORDINATOR));
    }
    Ok(())
}

/// Returns the replica that this client should be redirected to, if any.
pub(super) fn redirect_leader(
    context: &RequestContext,
    id: TopicIdPartition,
    partition: &PartitionImage,
) -> Option<NodeId> {
    let node: &LocalNode = context.component();
    if partition.leader != node.id {
        return None;
    }

    let now = node.socket_clock.monotonic();
    let reason = node.lease.loss_reason(partition, now)?;
    let successors = node.lease.successors(partition);
    let redirects = node.leader_redirects.lock();
    // An earlier rejection may have recorded the redirect under the client's connection or under its name.
    let clients = [client_key_by_connection(context), client_key_by_name(context)];
    let target = clients.into_iter().find_map(|client| redirects.target(client, id, &successors, now));
    // A fenced broker redirects every client, even one for which it has recorded no redirect.
    if target.is_none() && reason == LeaderLeaseLossReason::Fenced {
        return successors.first().copied();
    }
    target
}

/// Like [`redirect_leader`], for the coordinator of `key`. Also returns the replica's host and port.
pub(super) fn redirect_coordinator(
    context: &RequestContext,
    topic: &InternalTopic,
    key: &str,
) -> Option<CoordinatorAddress> {
    let metadata: &ClusterMetadata = context.component();
    let index = coordinator_partition(metadata, topic, key)?;
    let successor = metadata.read(|image| {
        let topic_id = image.topic(topic.name)?.id;
        redirect_leader(context, TopicIdPartition { topic_id, partition: index }, image.partition(topic.name, index)?)
    })?;
    let AdvertisedEndpoint { host, port, .. } = metadata.endpoint_of(successor, context.listener())?;
    Some(CoordinatorAddress { node_id: successor, host, port })
}

fn start_redirect(node: &LocalNode, client: RedirectedClientKey, partition: TopicIdPartition, delay: Duration) -> bool {
    let mut referrals = node.leader_redirects.lock();
    if referrals.is_empty() {
        tracing::warn!(
            "broker {} may have been replaced, because it is fenced, is slow, or has lost both the quorum and its \
             followers: rejecting writes to replicated partitions and referring clients to other replicas",
            node.id
        );
    }
    referrals.start_redirect(client, partition, delay, node.socket_clock.monotonic())
}

fn client_key_by_connection(context: &RequestContext) -> RedirectedClientKey {
    RedirectedClientKey::Connection(context.connection.id)
}

fn client_key_by_name(context: &RequestContext) -> RedirectedClientKey {
    RedirectedClientKey::Named(
        context.connection.peer.ip(),
        context.client_id.as_deref().unwrap_or_default().to_owned(),
    )
}

fn coordinator_partition(metadata: &ClusterMetadata, topic: &InternalTopic, key: &str) -> Option<i32> {
    let count = metadata.read(|image| i32::try_from(image.topic(topic.name)?.partitions.len()).ok())?;
    Some(partition_for(key, count))
}

fn text_field(request: &mut dyn VisitMessageFields, version: i16, name: &str) -> Option<Str> {
    let mut found = None;
    request.each_field(version, &mut |field| match field.value {
        FieldValueMut::Text(text) if field.name == name => found = Some(text.clone()),
        FieldValueMut::NullableText(text) if field.name == name => found.clone_from(text),
        _ => {}
    });
    found
}
