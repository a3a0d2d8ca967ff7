//! Decides what happens to a request whose partitions are being drained, or whose leadership is in doubt.
//!
//! | state of a partition | the request | reason |
//! |---|---|---|
//! | draining | waits | a rejection can name the next leader only once the handover is complete |
//! | in doubt, briefly | waits | most outages are short, and change no leader |
//! | the same, if the request is idempotent | is appended | its replication proves the leadership sooner than a new lease, and it can still be failed |
//! | in doubt, behind an unanswered batch without a producer ID | waits | its rejection would be queued behind that batch's response, while later batches could overtake it |
//! | otherwise in doubt, or lost | is rejected | the client must find the next leader |

use std::sync::atomic::Ordering;
use std::time::Duration;

use strandline_protocol::messages::produce::ProduceRequest;
use strandline_record::batches;

use super::resolve_topic;
use crate::handlers::RequestContext;
use crate::handlers::stale_leader::{self, LeadershipStatus};
use crate::metadata::TopicRef;
use crate::partitions::LocalPartitions;

/// How often a waiting request checks a drain, which normally ends within milliseconds.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Whether a request's batches are appended to a partition whose leadership is in doubt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DoubtPolicy {
    Append,
    Reject,
}

impl DoubtPolicy {
    /// Returns whether a batch must be rejected, because another broker may lead its partition.
    pub(super) fn rejects(self, partitions: &LocalPartitions, topic: TopicRef<'_>, index: i32) -> bool {
        match stale_leader::leadership_status(&partitions.metadata, topic, index) {
            LeadershipStatus::Held => false,
            LeadershipStatus::InDoubt => self == DoubtPolicy::Reject,
            LeadershipStatus::Lost => true,
        }
    }
}

/// Waits until each of a request's batches can be appended or must be rejected, for at most `timeout`.
pub(super) async fn admit(
    partitions: &LocalPartitions,
    context: &RequestContext,
    request: &ProduceRequest,
    timeout: Duration,
) -> DoubtPolicy {
    if partitions.node.has_lease() && !partitions.replicas.has_drains() {
        return DoubtPolicy::Reject;
    }
    // Boxed, so that this rare path does not enlarge every request's future.
    Box::pin(wait_for_admission(partitions, context, request, timeout)).await
}

async fn wait_for_admission(
    partitions: &LocalPartitions,
    context: &RequestContext,
    request: &ProduceRequest,
    timeout: Duration,
) -> DoubtPolicy {
    let node = &partitions.node;
    let deadline = node.socket_clock.monotonic() + timeout;
    let is_idempotent = is_idempotent(request);
    // Decide this once. The earlier batch can be committed shortly before the lease is renewed.
    let follows_unrepeatable_batch = context.connection.unrepeatable_requests.load(Ordering::Relaxed) > 0;

    loop {
        let is_delayed = stale_leader::delays_producer(node, &context.connection);
        let policy = if is_delayed && is_idempotent { DoubtPolicy::Append } else { DoubtPolicy::Reject };
        let waits_for_lease = follows_unrepeatable_batch || is_delayed && !is_idempotent;

        let check_interval = |topic, index| match stale_leader::leadership_status(&partitions.metadata, topic, index) {
            LeadershipStatus::Held => is_draining(partitions, topic, index).then_some(DRAIN_CHECK_INTERVAL),
            LeadershipStatus::InDoubt => waits_for_lease.then_some(LEASE_CHECK_INTERVAL),
            LeadershipStatus::Lost => None,
        };
        let interval = request.topic_data.iter().find_map(|topic| {
            let topic_ref = resolve_topic(context, &topic.name, topic.topic_id);
            topic.partition_data.iter().find_map(|data| check_interval(topic_ref, data.index))
        });

        let Some(interval) = interval else { return policy };
        let has_timed_out = node.socket_clock.monotonic() >= deadline;
        if has_timed_out || node.shutdown.unless_begun(node.socket_clock.sleep(interval)).await.is_none() {
            return policy;
        }
    }
}

/// Returns whether all batches have a producer ID, and need no transaction coordinator, which may be unreachable too.
fn is_idempotent(request: &ProduceRequest) -> bool {
    let mut partition_data = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    request.transactional_id.is_none()
        && partition_data.all(|data| {
            let first_batch = data.records.as_ref().and_then(|records| batches(records).next()?.ok());
            first_batch.is_some_and(|batch| batch.has_producer_id())
        })
}

/// Returns whether this broker is draining a partition, and its metadata names no successor yet.
fn is_draining(partitions: &LocalPartitions, topic: TopicRef<'_>, index: i32) -> bool {
    let is_draining = partitions.metadata.read_partition(topic, index, |id, partition| {
        let may_hand_over = partition.leader == partitions.node.id && partition.replicas.len() > 1;
        may_hand_over && partitions.replicas.is_draining(id, partition.leader_epoch)
    });
    is_draining.unwrap_or(false)
}
