//! ListOffsets (key 2): returns the offset for a timestamp, or for one of the special timestamps.
//!
//! Versions 1-11 are served.
//!   2  isolation level     4  leader epochs     7  -3, the greatest timestamp     8  -4     9  -5     11  -6
//!
//! Rules
//!   -1  latest: the high watermark, or the last stable offset for read_committed
//!   -2  earliest: the log start offset
//!   -3  the greatest timestamp and its offset. Unlike in Apache Kafka, this includes records in the object store
//!   -4  earliest local: the first offset on the leader's disk
//!   -5  latest tiered: the last offset in the object store; -1 if there is none
//!   -6  earliest pending upload: the offset after the latest tiered offset; -1 if the topic is not tiered
//!   t   the first record whose timestamp is t or later, remote or local; -1 if there is none
//!
//! Only the leader responds, and other brokers return NOT_LEADER_OR_FOLLOWER. When a follower asks, the latest offset
//! is the log end offset. Other clients see only records below the high watermark. A new leader that does not know the
//! current high watermark yet returns OFFSET_NOT_AVAILABLE (LEADER_NOT_AVAILABLE before version 5), because otherwise
//! the offset could go backwards.
//!
//! Any replica responds to replica id -2, Kafka's debugging id, and treats the request like a follower's. This lets a
//! client read the log end offset of each replica.
//!
//! Object store lookups are limited by the request's timeout (since version 10), or otherwise by
//! `remote.list.offsets.request.timeout.ms`. Partitions whose lookup is still pending then get REQUEST_TIMED_OUT.

use std::time::Duration;

use futures_util::future::join_all;
use strandline_config::broker as key;
use strandline_log::TimestampAndOffset;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse,
};
use strandline_replica::Partition;

use super::{ApiHandlerOutcome, RequestContext, read_error_code, stale_leader};
use crate::partitions::LocalPartitions;
use crate::tiered::RemoteSegments;

/// The replica id of debugging requests, which any replica answers.
const DEBUGGING: i32 = -2;
/// The number of partitions that are looked up concurrently when there is an object store, whose requests are slow.
const MAX_CONCURRENT_LOOKUPS: usize = 16;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

pub(super) async fn handle(
    partitions: &LocalPartitions,
    context: &RequestContext,
    request: ListOffsetsRequest,
) -> ApiHandlerOutcome<ListOffsetsResponse> {
    let reader = match request.replica_id {
        0.. => ListOffsetsIsolation::Replica,
        DEBUGGING => ListOffsetsIsolation::Anyone,
        _ if request.isolation_level == 1 => ListOffsetsIsolation::Committed,
        _ => ListOffsetsIsolation::Uncommitted,
    };
    let timeout = match request.timeout_ms {
        1.. => request.timeout_ms.into(),
        _ => partitions.node.values().get(key::REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS),
    };
    let deadline = partitions.node.socket_clock.monotonic() + Duration::from_millis(timeout.unsigned_abs());
    let concurrency = if partitions.remote_segments.is_some() { MAX_CONCURRENT_LOOKUPS } else { 1 };
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut results = Vec::with_capacity(topic.partitions.len());
        for group in topic.partitions.chunks(concurrency) {
            let look_up_partition = |requested| look_up(partitions, context, &topic.name, requested, reader, deadline);
            let answers = join_all(group.iter().map(look_up_partition)).await;
            results.extend(group.iter().zip(answers).map(|(requested, answer)| {
                let partition_index = requested.partition_index;
                match answer {
                    Ok(found) => ListOffsetsPartitionResponse {
                        partition_index,
                        timestamp: found.timestamp,
                        offset: found.offset,
                        // The response has no leader epoch field before version 4.
                        leader_epoch: if context.version >= 4 { found.leader_epoch } else { -1 },
                        ..Default::default()
                    },
                    Err(error_code) => {
                        ListOffsetsPartitionResponse { partition_index, error_code, ..Default::default() }
                    }
                }
            }));
        }
        topics.push(ListOffsetsTopicResponse { name: topic.name, partitions: results });
    }
    ApiHandlerOutcome::Reply(ListOffsetsResponse { topics, ..Default::default() })
}

/// The upper bound of the offsets that a requester may see.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ListOffsetsIsolation {
    /// The log end offset, on any replica.
    Anyone,
    /// The log end offset.
    Replica,
    /// The high watermark.
    Uncommitted,
    /// The last stable offset.
    Committed,
}

async fn look_up(
    partitions: &LocalPartitions,
    context: &RequestContext,
    topic: &str,
    requested: &ListOffsetsPartition,
    reader: ListOffsetsIsolation,
    deadline: Duration,
) -> Result<TimestampAndOffset, ErrorCode> {
    let none = TimestampAndOffset { timestamp: -1, offset: -1, leader_epoch: -1 };
    // Each special timestamp requires a minimum request version.
    let min_version = match requested.timestamp {
        MAX_TIMESTAMP => 7,
        EARLIEST_LOCAL => 8,
        LATEST_TIERED => 9,
        EARLIEST_PENDING_UPLOAD => 11,
        t if t < EARLIEST_PENDING_UPLOAD => return Err(ErrorCode::UNSUPPORTED_VERSION),
        _ => 1,
    };
    if context.version < min_version {
        return Err(ErrorCode::UNSUPPORTED_VERSION);
    }
    let partition = stale_leader::find_unless_fenced(partitions, topic, requested.partition_index).await?;
    partition.check_leader_epoch(requested.current_leader_epoch).map_err(|error| error.code())?;
    if reader != ListOffsetsIsolation::Anyone {
        partition.check_leader().map_err(|error| error.code())?;
    }
    let last = match reader {
        ListOffsetsIsolation::Anyone | ListOffsetsIsolation::Replica => partition.log_end_offset(),
        ListOffsetsIsolation::Uncommitted => partition.high_watermark(),
        ListOffsetsIsolation::Committed => partition.last_stable_offset(),
    };
    let unknown = match context.version {
        5.. => ErrorCode::OFFSET_NOT_AVAILABLE,
        _ => ErrorCode::LEADER_NOT_AVAILABLE,
    };
    let is_catching_up = matches!(reader, ListOffsetsIsolation::Uncommitted | ListOffsetsIsolation::Committed)
        && partition.is_catching_up();
    let at = |offset| TimestampAndOffset { timestamp: -1, offset, leader_epoch: partition.epoch_of(offset) };
    // Records that are not committed yet are treated as missing.
    let if_visible = |found: Option<TimestampAndOffset>| match found {
        Some(found) if found.offset < last => Ok(found),
        _ if is_catching_up => Err(unknown),
        _ => Ok(none),
    };
    match requested.timestamp {
        LATEST if is_catching_up => Err(unknown),
        LATEST => Ok(TimestampAndOffset { timestamp: -1, offset: last, leader_epoch: partition.leader_epoch() }),
        EARLIEST => Ok(at(partition.log_start_offset())),
        EARLIEST_LOCAL => Ok(at(partition.local_log_start_offset())),
        LATEST_TIERED | EARLIEST_PENDING_UPLOAD => {
            let is_tiered = partition.with_log(|log| log.config().tiered.is_some());
            let Some(remote_segments) = partitions.remote_segments.as_ref().filter(|_| is_tiered) else {
                return Ok(none);
            };
            let copied = remote_segments.copied_to(&partition, deadline).await?;
            Ok(match (requested.timestamp, copied) {
                (LATEST_TIERED, Some((end, leader_epoch))) => {
                    TimestampAndOffset { timestamp: -1, offset: end - 1, leader_epoch }
                }
                (LATEST_TIERED, None) => none,
                (_, copied) => at(copied.map_or(0, |(end, _)| end).max(partition.log_start_offset())),
            })
        }
        MAX_TIMESTAMP => {
            let here = partition.offset_of_max_timestamp().map_err(read_error_code)?;
            let old = match remote(partitions, &partition) {
                Some(remote_segments) => remote_segments.largest_timestamp(&partition, deadline).await?,
                None => None,
            };
            // On a tie, the remote record wins because it comes first.
            if_visible(
                old.into_iter().chain(here).reduce(|old, here| if here.timestamp > old.timestamp { here } else { old }),
            )
        }
        timestamp => {
            let old = match remote(partitions, &partition) {
                Some(remote_segments) => remote_segments.find_time(&partition, timestamp, deadline).await?,
                None => None,
            };
            match old {
                Some(found) => if_visible(Some(found)),
                None => if_visible(partition.offset_for_timestamp(timestamp).map_err(read_error_code)?),
            }
        }
    }
}

/// Returns the remote segments if the partition's first records exist only in the object store.
fn remote<'a>(partitions: &'a LocalPartitions, partition: &Partition) -> Option<&'a RemoteSegments> {
    partitions.remote_segments.as_deref().filter(|_| partition.is_remote(partition.log_start_offset()))
}
