//! How a broker responds for partitions whose [leadership](crate::leadership) is in doubt.
//!
//! | request | fenced | isolated |
//! |---|---|---|
//! | Produce | NOT_LEADER_OR_FOLLOWER | the same, after a [`SHORT_OUTAGE`] |
//! | ShareFetch | NOT_LEADER_OR_FOLLOWER | the same |
//! | a consumer's Fetch | NOT_LEADER_OR_FOLLOWER | served until the consumer has read all committed records |
//! | ListOffsets, OffsetForLeaderEpoch | NOT_LEADER_OR_FOLLOWER | served |
//! | a write to a coordinator | NOT_COORDINATOR | the same |
//! | Metadata | closes a connection on which it has just rejected a request | the same, after a [`SHORT_OUTAGE`] |
//! | FindCoordinator | names a successor | names a successor to clients that were just rejected |
//!
//! A rejected client usually asks the same broker for metadata, and that broker knows of no newer leader. Closing the
//! connection makes the client ask another broker. The broker must not name another leader, or none, in the same leader
//! epoch: librdkafka can then stay on the wrong broker permanently.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use strandline_common::ids::{NodeId, Offset, TopicIdPartition};
use strandline_coordinator::partition_for;
use strandline_metadata::image::PartitionImage;
use strandline_protocol::fields::{FieldValueMut, VisitMessageFields};
use strandline_protocol::{AnyMessage, ApiKey, ErrorCode, Str};
use strandline_replica::Partition;

use super::{DynApiHandlerOutcome, RequestContext, permissions};
use crate::coordinators::topics::{CoordinatorAddress, InternalTopic, OFFSETS, TRANSACTIONS};
use crate::leadership::{LeaderLeaseLossReason, RedirectedClientKey};
use crate::metadata::{AdvertisedEndpoint, ClusterMetadata, TopicRef};
use crate::partitions::LocalPartitions;
use crate::{Connection, LocalNode};

/// How long a consumer gets empty responses before it is redirected, so that it can detect the end of the partition.
const END_OF_PARTITION_GRACE: Duration = Duration::from_millis(1500);
/// For how long after its lease has expired an isolated broker expects a short outage, and only delays its clients.
/// Errors would make librdkafka's idempotent producers spin, and disconnects would make librdkafka back off.
const SHORT_OUTAGE: Duration = Duration::from_secs(3);

/// What this broker knows about its leadership of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeadershipStatus {
    /// Nothing suggests that the local replica's role is outdated.
    Held,
    /// This broker is isolated, so it may have been replaced.
    InDoubt,
    /// This broker has been replaced, although its replica may not have applied that yet.
    Lost,
}

/// Returns why another broker may lead a partition.
pub(crate) fn find_lease_loss(
    metadata: &ClusterMetadata,
    topic: TopicRef<'_>,
    index: i32,
) -> Option<LeaderLeaseLossReason> {
    let node = &metadata.node;
    if node.has_lease() {
        return None;
    }
    metadata
        .read_partition(topic, index, |_, partition| node.lease.loss_reason(partition, node.socket_clock.monotonic()))?
}

/// Like [`find_lease_loss`], for a write. The image can name a new leader while this broker's replica still accepts
/// appends.
pub(super) fn leadership_status(metadata: &ClusterMetadata, topic: TopicRef<'_>, index: i32) -> LeadershipStatus {
    let node = &metadata.node;
    if node.has_lease() {
        return LeadershipStatus::Held;
    }

    let status = metadata.read_partition(topic, index, |_, partition| {
        if partition.leader >= 0 && partition.leader != node.id {
            return LeadershipStatus::Lost;
        }
        match node.lease.loss_reason(partition, node.socket_clock.monotonic()) {
            Some(LeaderLeaseLossReason::Fenced) => LeadershipStatus::Lost,
            Some(LeaderLeaseLossReason::Isolated) => LeadershipStatus::InDoubt,
            None => LeadershipStatus::Held,
        }
    });
    status.unwrap_or(LeadershipStatus::Held)
}

/// Finds a partition for an offset lookup. The lookup takes the partition's lock, which a hung append may hold.
pub(crate) async fn find_unless_fenced(
    partitions: &LocalPartitions,
    topic: &str,
    index: i32,
) -> Result<Arc<Partition>, ErrorCode> {
    if find_lease_loss(&partitions.metadata, TopicRef::Name(topic), index) == Some(LeaderLeaseLossReason::Fenced) {
        return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }
    partitions.find(topic, index).await
}

/// Records a follower's fetch, which shows that the follower knows of no other leader.
pub(super) fn note_follower(node: &LocalNode, follower: NodeId, presence: Duration) {
    node.lease.note_follower(follower, presence, node.socket_clock.monotonic());
}

/// Makes the client of a rejected request ask another broker for metadata, if this broker's may be outdated.
pub(super) fn refer_unless_leased(context: &RequestContext) {
    let node: &LocalNode = context.component();
    if !node.has_lease() {
        log_first_rejection(node);
        context.connection.must_ask_elsewhere.store(true, Ordering::Relaxed);
    }
}

/// Returns whether a Metadata request must close its connection.
pub(super) fn rejects_metadata(context: &RequestContext) -> bool {
    let connection = &context.connection;
    if !connection.must_ask_elsewhere.swap(false, Ordering::Relaxed) {
        return false;
    }

    let node: &LocalNode = context.component();
    let is_new_connection = node.socket_clock.monotonic() < connection.opened_at + SHORT_OUTAGE;
    node.lease.is_withdrawn() || !is_outage_short(node) && !is_new_connection
}

/// Returns whether a producer's batch waits although its leadership is in doubt. Strandline's client gains from a
/// rejection, because it asks another broker immediately.
pub(super) fn delays_producer(node: &LocalNode, connection: &Connection) -> bool {
    is_outage_short(node) && !connection.is_strandline_client()
}

fn is_outage_short(node: &LocalNode) -> bool {
    node.lease.is_unexpired(node.socket_clock.monotonic().saturating_sub(SHORT_OUTAGE))
}

/// Returns whether a write must be rejected, and if so refers the client elsewhere.
pub(super) fn rejects_write(context: &RequestContext, topic: TopicRef<'_>, index: i32) -> bool {
    let is_rejected = leadership_status(context.component(), topic, index) != LeadershipStatus::Held;
    if is_rejected {
        refer_unless_leased(context);
    }
    is_rejected
}

/// Returns whether a consumer's fetch at `offset` must be rejected, and if so refers the consumer elsewhere.
pub(super) fn rejects_fetch(
    context: &RequestContext,
    partition: &Partition,
    offset: Offset,
    read_committed: bool,
) -> bool {
    let id = TopicIdPartition { topic_id: partition.topic_id(), partition: partition.id().partition };
    let end = if read_committed { partition.last_stable_offset() } else { partition.high_watermark() };

    let is_rejected = match find_lease_loss(context.component(), TopicRef::Id(id.topic_id), id.partition) {
        None => false,
        Some(LeaderLeaseLossReason::Fenced) => true,
        // Committed records are safe to serve even if this broker has been replaced.
        Some(LeaderLeaseLossReason::Isolated) if offset < end => false,
        // A consumer beyond the end has read from the next leader. OFFSET_OUT_OF_RANGE would reset its position.
        Some(LeaderLeaseLossReason::Isolated) => {
            let client = RedirectedClientKey::Connection(context.connection.id);
            start_redirect(context.component(), client, id, END_OF_PARTITION_GRACE) || offset > end
        }
    };
    if is_rejected {
        refer_unless_leased(context);
    }
    is_rejected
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
    let metadata: &ClusterMetadata = context.component();
    let Some(id) = key.and_then(|key| coordinator_partition(metadata, topic, &key)) else { return Ok(()) };
    if leadership_status(metadata, TopicRef::Id(id.topic_id), id.partition) == LeadershipStatus::Held {
        return Ok(());
    }

    log_first_rejection(&metadata.node);
    start_redirect(&metadata.node, client_key_by_name(context), id, Duration::ZERO);
    Err(permissions::refuse(context, api, request, ErrorCode::NOT_COORDINATOR))
}

/// Returns the replica that this client should ask for the coordinator of `key`, if this broker may have been replaced.
pub(super) fn redirect_coordinator(
    context: &RequestContext,
    topic: &InternalTopic,
    key: &str,
) -> Option<CoordinatorAddress> {
    let metadata: &ClusterMetadata = context.component();
    let id = coordinator_partition(metadata, topic, key)?;
    let find_successor = |_, partition: &PartitionImage| redirect_target(context, id, partition);
    let successor = metadata.read_partition(TopicRef::Id(id.topic_id), id.partition, find_successor)??;
    let AdvertisedEndpoint { host, port, .. } = metadata.endpoint_of(successor, context.listener())?;
    Some(CoordinatorAddress { node_id: successor, host, port })
}

fn redirect_target(context: &RequestContext, id: TopicIdPartition, partition: &PartitionImage) -> Option<NodeId> {
    let node: &LocalNode = context.component();
    if partition.leader != node.id {
        return None;
    }

    let now = node.socket_clock.monotonic();
    let reason = node.lease.loss_reason(partition, now)?;
    let successors = node.lease.successors(partition);
    let target = node.leader_redirects.lock().target(client_key_by_name(context), id, &successors, now);
    // A fenced broker redirects every client, even one for which it has recorded no redirect.
    if target.is_none() && reason == LeaderLeaseLossReason::Fenced {
        return successors.first().copied();
    }
    target
}

fn start_redirect(node: &LocalNode, client: RedirectedClientKey, partition: TopicIdPartition, delay: Duration) -> bool {
    node.leader_redirects.lock().start_redirect(client, partition, delay, node.socket_clock.monotonic())
}

fn log_first_rejection(node: &LocalNode) {
    if !std::mem::replace(&mut node.leader_redirects.lock().is_logged, true) {
        tracing::warn!(
            "broker {} may have been replaced, because it is fenced, is slow, or has lost both the quorum and its \
             followers: rejecting writes to replicated partitions and referring clients to other replicas",
            node.id
        );
    }
}

fn client_key_by_name(context: &RequestContext) -> RedirectedClientKey {
    RedirectedClientKey::Named(
        context.connection.peer.ip(),
        context.client_id.as_deref().unwrap_or_default().to_owned(),
    )
}

fn coordinator_partition(metadata: &ClusterMetadata, topic: &InternalTopic, key: &str) -> Option<TopicIdPartition> {
    metadata.read(|image| {
        let topic = image.topic(topic.name)?;
        let count = i32::try_from(topic.partitions.len()).ok()?;
        Some(TopicIdPartition { topic_id: topic.id, partition: partition_for(key, count) })
    })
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
