//! ShareFetch (key 78): applies acknowledgements, and then acquires records for the member and returns them (KIP-932).
//!
//! Versions 1-2 are served.
//!   2  a strict record limit, lock renewal
//!
//! Rules
//!   sessions     see `broker/shares/sessions.rs`. SHARE_SESSION_LIMIT_REACHED is returned only after max.wait
//!   renewal      a lock renewal must set all limits to zero (otherwise INVALID_REQUEST), and gets no records
//!   wait         until a record is available to the member, for at most max.wait; not at all if min.bytes is 0
//!   records      whole log batches are returned, but the member acquires only the offsets in `AcquiredRecords`. If
//!                those are a small part of one large batch, only that part is returned
//!   permissions  Read on the group and on each topic
//!   quotas       a member over its `consumer_byte_rate` acquires nothing, and is throttled
//!   epoch 0      opens a session; the response lists each of the session's partitions
//!   epoch -1     closes the session and releases the member's records

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{TopicIdPartition, Uuid};
use strandline_coordinator::share::SharePartitionKey;
use strandline_coordinator::share::partition::acknowledge::AcknowledgeType;
use strandline_coordinator::share::partition::acquire::{AcquiredOffsetRange, ShareAcquireLimit};
use strandline_metadata::quotas::CONSUMER_BYTE_RATE;
use strandline_metrics::traffic::TopicCounterKind;
use strandline_protocol::messages::share_fetch::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchRequest, ShareFetchResponse,
    ShareFetchableTopicResponse,
};
use strandline_protocol::{ErrorCode, Records, Str};

use super::share_requests::{self as shared, ShareAcknowledgeResult};
use super::{ApiHandlerOutcome, RequestContext, stale_leader};
use crate::metadata::{AdvertisedEndpoint, TopicRef};
use crate::shares::sessions::ShareSessionChanges;
use crate::shares::{ShareFetch, ShareFetchPartitionResult, SharePartitionManager};

/// How long a broker that may have been replaced delays its rejection.
const REJECTION_DELAY: Duration = Duration::from_millis(200);

pub(super) async fn handle(
    shares: &Arc<SharePartitionManager>,
    context: &RequestContext,
    request: ShareFetchRequest,
) -> ApiHandlerOutcome<ShareFetchResponse> {
    let shared::ShareMemberIds { group_id, member_id } =
        match shared::check(context, request.group_id.as_ref(), request.member_id.as_ref()) {
            Ok(ids) => ids,
            Err((code, reason)) => return refuse(code, reason),
        };

    let limits = [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms];
    if request.is_renew_ack && limits != [0; 4] {
        let reason = "maxBytes, minBytes, maxRecords and maxWaitMs must be 0 if isRenewAck is true.";
        return refuse(ErrorCode::INVALID_REQUEST, reason);
    }

    let epoch = request.share_session_epoch;
    let changes = session_changes(&request);
    let max_wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let max_sessions = shares.max_sessions();
    let session =
        match shares.sessions.fetch(&group_id, &member_id, epoch, changes, context.connection.id, max_sessions) {
            Ok(session) => session,
            Err(code) => {
                // Delay the error, so that the client does not retry in a tight loop.
                if code == ErrorCode::SHARE_SESSION_LIMIT_REACHED {
                    shares.node.socket_clock.sleep(max_wait).await;
                }
                return refuse(code, code.message());
            }
        };

    let acknowledgements = acknowledgements(&request);
    let acknowledge =
        shared::acknowledge(shares, context, &group_id, &member_id, request.is_renew_ack, acknowledgements);

    let quota = context.limit(CONSUMER_BYTE_RATE);
    // Charging zero bytes tests whether the client is already over its quota. If so, it acquires no records.
    let throttle_time = quota.as_ref().and_then(|quota| context.allow_bytes(quota, 0).err());
    let fetch = ShareFetch {
        group_id: &group_id,
        member: session.member.clone(),
        epoch,
        partitions: if request.is_renew_ack || throttle_time.is_some() { &[] } else { &session.partitions },
        acquire_limit: acquire_limit(&request),
        min_bytes: usize::try_from(request.min_bytes).unwrap_or(0),
        max_bytes: usize::try_from(request.max_bytes.min(shares.partitions.fetch_max_bytes())).unwrap_or(0),
        max_wait,
    };

    let readable = |partition: &TopicIdPartition| shared::may_read(shares, context, partition.topic_id);
    let (allowed, denied): (Vec<_>, Vec<_>) = fetch.partitions.iter().copied().partition(readable);
    // Acquiring records changes the share state, so this is rejected like a write if this broker may have been
    // replaced.
    let is_stale = |TopicIdPartition { topic_id: topic, partition: index }: &TopicIdPartition| {
        stale_leader::rejects_write(context, TopicRef::Id(*topic), *index)
    };
    let (stale, allowed): (Vec<_>, Vec<_>) = allowed.into_iter().partition(is_stale);
    if allowed.is_empty() && !stale.is_empty() {
        // Share consumers fetch again immediately after an error.
        shares.node.socket_clock.sleep(max_wait.min(REJECTION_DELAY)).await;
    }

    let fetch = ShareFetch { partitions: &allowed, ..fetch };
    // Apply the acknowledgements first, so that this request can acquire the records that they release.
    let acknowledged = acknowledge.await;
    let mut deliveries = shares.fetch(&fetch).await;
    for partition in denied {
        deliveries.push(ShareFetchPartitionResult { partition, result: Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED) });
    }
    for partition in stale {
        deliveries.push(ShareFetchPartitionResult { partition, result: Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) });
    }

    // This ends the session only if `epoch` marks the member's final request.
    shares.close(&group_id, &member_id, epoch);
    if let Some(throttle_time) = throttle_time {
        context.mute(throttle_time);
    }

    let acquired = deliveries.iter().filter_map(|delivery| delivery.result.as_ref().ok());
    let bytes: usize = acquired.map(|batches| batches.records.len()).sum();
    if bytes > 0 {
        context.count_bytes(CONSUMER_BYTE_RATE, bytes);
    }

    // The first response of a session lists all of its partitions.
    let opened = if epoch == 0 { session.partitions.as_slice() } else { &[] };
    let response = respond(shares, context, &group_id, opened, deliveries, acknowledged);
    ApiHandlerOutcome::Reply(ShareFetchResponse { keeps_last_deliveries: request.dead_letter_delivery > 0, ..response })
}

fn acquire_limit(request: &ShareFetchRequest) -> ShareAcquireLimit {
    ShareAcquireLimit {
        max_records: request.max_records.into(),
        is_strict: request.share_acquire_mode == 1,
        target_range_len: i64::from(request.batch_size).max(1),
        dead_letter_delivery: request.dead_letter_delivery,
    }
}

/// Returns the partitions that a request adds to its session and removes from it.
fn session_changes(request: &ShareFetchRequest) -> ShareSessionChanges {
    let mut added = Vec::new();
    let mut has_acknowledgements = false;
    for topic in &request.topics {
        for partition in &topic.partitions {
            added.push(TopicIdPartition { topic_id: topic.topic_id, partition: partition.partition_index });
            has_acknowledgements |= !partition.acknowledgement_batches.is_empty();
        }
    }

    let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
        topic.partitions.iter().map(|index| TopicIdPartition { topic_id: topic.topic_id, partition: *index })
    });
    ShareSessionChanges { added, forgotten: forgotten.collect(), has_acknowledgements }
}

/// Returns the acknowledged offset ranges of each partition that has any.
fn acknowledgements(request: &ShareFetchRequest) -> Vec<(TopicIdPartition, shared::AcknowledgedRanges)> {
    let mut by_partition = Vec::new();
    for topic in &request.topics {
        for partition in topic.partitions.iter().filter(|partition| !partition.acknowledgement_batches.is_empty()) {
            let ranges = partition.acknowledgement_batches.iter().map(|batch| {
                let decisions = batch.acknowledge_types.iter().copied().map(AcknowledgeType::from_code);
                (batch.first_offset, batch.last_offset, decisions.collect())
            });
            by_partition.push((
                TopicIdPartition { topic_id: topic.topic_id, partition: partition.partition_index },
                ranges.collect(),
            ));
        }
    }
    by_partition
}

fn refuse(error_code: ErrorCode, reason: impl Into<String>) -> ApiHandlerOutcome<ShareFetchResponse> {
    ApiHandlerOutcome::Reply(ShareFetchResponse {
        error_code,
        error_message: Some(Str::from(reason.into())),
        ..Default::default()
    })
}

/// Builds the response. A partition is included if it has records, an error or acknowledgements, or if it is in
/// `opened`.
fn respond(
    shares: &SharePartitionManager,
    context: &RequestContext,
    group_id: &str,
    opened: &[TopicIdPartition],
    deliveries: Vec<ShareFetchPartitionResult>,
    acknowledged: Vec<ShareAcknowledgeResult>,
) -> ShareFetchResponse {
    let mut topics: BTreeMap<Uuid, BTreeMap<i32, PartitionData>> = BTreeMap::new();
    let mut endpoints: Vec<NodeEndpoint> = Vec::new();

    let mut leader_hint = |TopicIdPartition { topic_id: topic, partition: index }: TopicIdPartition, code| {
        let (leader, endpoint) = shared::leader(shares, context, topic, index, code)?;
        if let Some(AdvertisedEndpoint { host, port, rack }) = endpoint
            && endpoints.iter().all(|known| known.node_id != leader.leader_id)
        {
            endpoints.push(NodeEndpoint { node_id: leader.leader_id, host, port, rack });
        }
        Some(LeaderIdAndEpoch { leader_id: leader.leader_id, leader_epoch: leader.leader_epoch })
    };

    for TopicIdPartition { topic_id: topic, partition: index } in opened {
        topics.entry(*topic).or_default().entry(*index).or_default().partition_index = *index;
    }

    let mut lock_ms = None;
    for ShareFetchPartitionResult { partition, result: found } in deliveries {
        let TopicIdPartition { topic_id, partition: index } = partition;
        let data = topics.entry(topic_id).or_default().entry(index).or_default();
        data.partition_index = index;
        match found {
            Ok(acquired) => {
                let key = SharePartitionKey { group_id: group_id.to_owned(), topic_id, partition: index };
                if let Some(share_partition) = shares.get_if_loaded(&key) {
                    lock_ms = Some(share_partition.lock_ms());
                    if context.metrics_recorder.is_some()
                        && let Some(traffic) = share_partition.partition.traffic()
                    {
                        traffic.add(TopicCounterKind::Fetches, 1);
                        traffic.add(TopicCounterKind::BytesOut, acquired.records.len() as u64);
                    }
                }

                let range = |range: &AcquiredOffsetRange| AcquiredRecords {
                    first_offset: range.first,
                    last_offset: range.last,
                    delivery_count: range.delivery_count,
                };
                data.acquired_records = acquired.ranges.iter().map(range).collect();
                data.records = Records::from(acquired.records);
            }
            Err(code) => {
                data.error_code = code;
                data.error_message = Some(Str::from(code.message()));
                data.current_leader = leader_hint(partition, code).unwrap_or_default();
            }
        }
    }

    for ShareAcknowledgeResult { partition: TopicIdPartition { topic_id, partition: index }, result } in acknowledged {
        let data = topics.entry(topic_id).or_default().entry(index).or_default();
        data.partition_index = index;
        if let Err(code) = result {
            data.acknowledge_error_code = code;
            data.acknowledge_error_message = Some(Str::from(code.message()));
        }
    }

    let responses = topics.into_iter().map(|(topic_id, partitions)| ShareFetchableTopicResponse {
        topic_id,
        partitions: partitions.into_values().collect(),
    });
    let lock_ms = lock_ms.unwrap_or_else(|| shares.lock_ms(group_id));
    ShareFetchResponse {
        acquisition_lock_timeout_ms: i32::try_from(lock_ms).unwrap_or(i32::MAX),
        responses: responses.collect(),
        node_endpoints: endpoints,
        ..Default::default()
    }
}
