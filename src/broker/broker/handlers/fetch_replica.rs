//! The fast path for follower fetch sessions that use topic ids: only changed partitions are examined.
//!
//! The rules are the same as in [`fetch`](super::fetch). The session tracks which partitions need to be examined
//! ([`follower_sessions`]). The follower's position is recorded the first time that a request examines a partition.
//! Partitions that change while the request waits are examined and read again.
//!
//! [`follower_sessions`]: crate::fetching::follower_sessions

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use ahash::RandomState;
use strandline_common::ids::{NodeId, TopicIdPartition};
use strandline_metrics::traffic::{TopicCounterKind, TopicTrafficCounters};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::fetch::{FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData};
use strandline_replica::{FetchRequestReplicaState, PartitionReadParams};

use super::fetch::{add_leader_hint, partition_data, refuse, response_offsets};
use super::{ApiHandlerOutcome, RequestContext};
use crate::fetching::config::FetchConfig;
use crate::fetching::fetch_session::{FetchTopicKey, PartitionFetchTarget};
use crate::fetching::follower_sessions::{
    ExaminedPartition, FollowerFetchContext, FollowerFetchPartitions, FollowerFetchSessions, FollowerSessionPartition,
    PartitionFetchPriority,
};
use crate::fetching::long_poll::{self, DelayedFetch};
use crate::fetching::throttling::FetchThrottle;
use crate::partitions::LocalPartitions;

/// Handles a follower's fetch that has a session or can open one. Returns `None` if the request must be handled without
/// a follower session. Reading starts only once `read_lock` is acquired.
pub(super) async fn handle(
    partitions: &LocalPartitions,
    context: &RequestContext,
    request: &FetchRequest,
    config: FetchConfig,
    node: NodeId,
    broker_epoch: i64,
    read_lock: impl Future<Output = ()>,
) -> Option<ApiHandlerOutcome<FetchResponse>> {
    let sessions: &FollowerFetchSessions = context.component();
    let session_id = request.session_id;
    let epoch = request.session_epoch;
    let is_known = session_id != 0 && sessions.has(session_id);
    // A negative epoch closes the session (KIP-227), 0 opens a new one, and a positive epoch continues it.
    if epoch < 0 || (epoch > 0 && !is_known) {
        if is_known {
            sessions.end(session_id);
        }
        return None;
    }

    let requested = find_listed_partitions(partitions, request).await;
    let now = partitions.node.clock.monotonic();
    let fetch_context = if epoch == 0 {
        sessions.end(session_id);
        sessions.open(requested, now)?
    } else {
        let forgotten = request.forgotten_topics_data.iter();
        let forgotten: Vec<TopicIdPartition> = forgotten
            .flat_map(|topic| {
                topic.partitions.iter().map(|index| TopicIdPartition { topic_id: topic.topic_id, partition: *index })
            })
            .collect();
        match sessions.next_context(session_id, epoch, requested, &forgotten, now) {
            Ok(fetch_context) => fetch_context,
            Err(error_code) => {
                return Some(ApiHandlerOutcome::Reply(FetchResponse { error_code, ..Default::default() }));
            }
        }
    };

    read_lock.await;
    let mut read_params = FollowerReadParams {
        partitions,
        fetch_context: &fetch_context,
        node,
        broker_epoch,
        now,
        max_bytes: request.max_bytes.clamp(0, config.max_bytes) as usize,
        recorded_positions: HashSet::default(),
        results: FollowerReadResults::default(),
    };
    read_params.examine_partitions();
    long_poll::wait(&partitions.node, context.timer(), &mut read_params, request.min_bytes, request.max_wait_ms).await;

    let found = read_params.results;
    Some(ApiHandlerOutcome::Reply(respond(partitions, context, &fetch_context, found)))
}

/// Looks up the partitions that a request lists.
async fn find_listed_partitions(partitions: &LocalPartitions, request: &FetchRequest) -> FollowerFetchPartitions {
    let mut requested = Vec::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let target = PartitionFetchTarget {
                topic: FetchTopicKey::Id(topic.topic_id),
                partition: partition.partition,
                current_leader_epoch: partition.current_leader_epoch,
                fetch_offset: partition.fetch_offset,
                last_fetched_epoch: partition.last_fetched_epoch,
                max_bytes: partition.partition_max_bytes,
                end_offset: None,
                log_start_offset: partition.log_start_offset,
                high_watermark: partition.high_watermark,
                last_sent: None,
            };
            let found = partitions.find_by_id(topic.topic_id, partition.partition).await;
            requested.push((
                TopicIdPartition { topic_id: topic.topic_id, partition: partition.partition },
                target,
                found,
            ));
        }
    }
    requested
}

/// The bytes read from one partition, and its topic's counters.
struct ReplicatedBytes {
    counters: Arc<TopicTrafficCounters>,
    bytes: usize,
}

/// The result of one pass over the partitions that need to be examined.
#[derive(Default)]
struct FollowerReadResults {
    /// The partitions to include in the response.
    replies: Vec<(PartitionFetchTarget, PartitionData)>,
    examined: HashMap<TopicIdPartition, ExaminedPartition, RandomState>,
    bytes: usize,
    /// Whether the response must be sent now, even if it is smaller than `min_bytes`.
    is_due: bool,
    /// Whether there is a new high watermark or log start offset.
    has_updates: bool,
    throttling: FetchThrottle,
    /// Empty unless the broker has metrics enabled.
    traffic: Vec<ReplicatedBytes>,
}

impl long_poll::DelayedFetchProgress for FollowerReadResults {
    fn bytes(&self) -> usize {
        self.bytes
    }

    fn is_due(&self) -> bool {
        self.is_due
    }

    fn has_update(&self) -> bool {
        self.has_updates
    }

    fn throttling(&self) -> &FetchThrottle {
        &self.throttling
    }
}

/// The state of a follower fetch while it reads partitions.
struct FollowerReadParams<'a> {
    partitions: &'a LocalPartitions,
    fetch_context: &'a FollowerFetchContext,
    node: NodeId,
    broker_epoch: i64,
    now: Duration,
    max_bytes: usize,
    /// The partitions for which this request has already recorded the follower's position.
    recorded_positions: HashSet<TopicIdPartition, RandomState>,
    results: FollowerReadResults,
}

impl FollowerReadParams<'_> {
    fn examine_partitions(&mut self) {
        let mut found = FollowerReadResults::default();
        let recorded_positions = &mut self.recorded_positions;
        let replica =
            FetchRequestReplicaState { node: self.node, broker_epoch: self.broker_epoch, log_start_offset: -1 };
        let requested_at = self.now;
        let now = self.partitions.node.clock.monotonic();

        self.fetch_context.examine_partitions(|entry| {
            examine_partition(entry, replica, requested_at, now, self.max_bytes, recorded_positions, &mut found)
        });
        self.results = found;
    }
}

impl DelayedFetch for FollowerReadParams<'_> {
    type Found = FollowerReadResults;

    fn found(&self) -> &FollowerReadResults {
        &self.results
    }

    fn watch(&mut self) {
        // Nothing to do: the session already watches its partitions.
    }

    fn reread_partitions(&mut self) {
        self.examine_partitions();
    }

    async fn changed(&self) {
        self.fetch_context.changed_partitions.woken().await;
    }

    fn is_superseded(&self) -> bool {
        let is_superseded = self.fetch_context.is_superseded();
        if is_superseded {
            // The wake-up may have been meant for the next request.
            self.fetch_context.changed_partitions.wake();
        }
        is_superseded
    }
}

/// Reads one partition of a follower's session into `results`, and decides whether the next request must reread it.
/// Only a request's first read of a partition records the follower's position.
fn examine_partition(
    entry: &FollowerSessionPartition,
    replica: FetchRequestReplicaState,
    requested_at: Duration,
    now: Duration,
    max_response_bytes: usize,
    recorded_positions: &mut HashSet<TopicIdPartition, RandomState>,
    results: &mut FollowerReadResults,
) {
    entry.begin();
    let target = &entry.target;
    let partition = match &entry.partition {
        Ok(partition) => partition,
        Err(code) => {
            results.is_due = true;
            results
                .examined
                .insert(entry.key, ExaminedPartition { sent_offsets: None, priority: PartitionFetchPriority::Due });
            let data = PartitionData { aborted_transactions: Some(Vec::new()), ..refuse(target, *code) };
            return results.replies.push((target.clone(), data));
        }
    };

    let remaining_bytes = max_response_bytes.saturating_sub(results.bytes);
    let read_params = PartitionReadParams {
        offset: target.fetch_offset,
        current_leader_epoch: target.current_leader_epoch,
        last_fetched_epoch: target.last_fetched_epoch,
        max_bytes: (target.max_bytes.max(0) as usize).min(remaining_bytes),
        min_one: results.bytes == 0,
        read_committed: false,
    };

    let is_first_read = recorded_positions.insert(entry.key);
    let fetched = if is_first_read {
        let replica = FetchRequestReplicaState { log_start_offset: target.log_start_offset, ..replica };
        partition.fetch_as_replica(replica, read_params, requested_at)
    } else {
        partition.fetch_again_as_replica(replica.node, read_params)
    };

    let is_in_sync = fetched.as_ref().is_ok_and(|fetched| fetched.is_in_sync);
    let has_more = fetched.as_ref().is_ok_and(|fetched| fetched.has_more);
    let mut data = partition_data(target, fetched);
    let is_withheld = results.throttling.withhold_if_over_quota(partition, replica.node, &mut data, now);
    let bytes = data.records.as_ref().map_or(0, |records| records.len());
    let has_failed = data.error_code != ErrorCode::NONE || data.diverging_epoch.end_offset >= 0;
    let current_offsets = response_offsets(data.high_watermark, data.log_start_offset);

    results.bytes += bytes;
    if bytes > 0
        && let Some(traffic) = partition.traffic()
    {
        results.traffic.push(ReplicatedBytes { counters: traffic.clone(), bytes });
    }
    results.is_due |= has_failed || (has_more && !is_withheld);
    // A new high watermark alone is no reason to respond to a throttled follower.
    results.has_updates |= !has_failed && !is_withheld && target.is_behind(current_offsets);

    // Examine a partition again if its records were sent, in case the response is lost, or if its records did not fit.
    let priority = match bytes {
        0 if has_failed || has_more || remaining_bytes == 0 || !is_in_sync || is_withheld => {
            PartitionFetchPriority::Due
        }
        0 => PartitionFetchPriority::Idle,
        _ => PartitionFetchPriority::DueLast,
    };
    results
        .examined
        .insert(entry.key, ExaminedPartition { sent_offsets: (!has_failed).then_some(current_offsets), priority });
    if has_failed || bytes > 0 || target.last_sent != Some(current_offsets) {
        results.replies.push((target.clone(), data));
    }
}

fn respond(
    partitions: &LocalPartitions,
    context: &RequestContext,
    fetch_context: &FollowerFetchContext,
    results: FollowerReadResults,
) -> FetchResponse {
    fetch_context.record_response(&results.examined);
    results.throttling.charge_quota(partitions);
    for ReplicatedBytes { counters, bytes } in &results.traffic {
        counters.add(TopicCounterKind::ReplicationOut, *bytes as u64);
    }

    let mut responses: Vec<FetchableTopicResponse> = Vec::new();
    let mut node_endpoints = Vec::new();
    for (target, mut data) in results.replies {
        let FetchTopicKey::Id(topic_id) = target.topic else { continue };
        if context.version >= 16 {
            add_leader_hint(&partitions.metadata, context, &target, &mut data, &mut node_endpoints);
        }
        match responses.last_mut() {
            Some(topic) if topic.topic_id == topic_id => topic.partitions.push(data),
            _ => {
                responses.push(FetchableTopicResponse { topic_id, partitions: vec![data], ..Default::default() });
            }
        }
    }
    FetchResponse { session_id: fetch_context.session_id, responses, node_endpoints, ..Default::default() }
}
