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
//!
//! Extension: for a `time_range_scan`, the response also lists offsets that the scan can skip. The list is never wrong,
//! but it is incomplete if the time bounds cannot be read or rebuilt within half of the timeout.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::future::join_all;
use strandline_common::ids::{LeaderEpoch, Offset};
use strandline_config::broker as key;
use strandline_log::{SkipSearch, TimestampAndOffset};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse, SkippableOffsets, TimeRangeScan,
};
use strandline_replica::Partition;

use super::{ApiHandlerOutcome, RequestContext, read_error_code, stale_leader};
use crate::partitions::LocalPartitions;
use crate::{FetchIsolation, OffsetLookupError, PartitionOffsets, TimestampLookup};

/// The replica id of debugging requests, which any replica answers.
const DEBUGGING: i32 = -2;
/// The number of partitions that are looked up concurrently when there is an object store, whose requests are slow.
const MAX_CONCURRENT_LOOKUPS: usize = 16;
/// The maximum number of skippable ranges per partition. The longest are kept.
const MAX_SKIPPABLE_RANGES: usize = 1024;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// The parameters that all lookups of one request share.
#[derive(Clone, Copy)]
struct LookupParams {
    version: i16,
    isolation: FetchIsolation,
    requires_leader: bool,
    deadline: Duration,
    /// The deadline for finding skippable offsets, which leaves time to respond before the client gives up.
    skip_deadline: Duration,
}

pub(super) async fn handle(
    partitions: &LocalPartitions,
    context: &RequestContext,
    request: ListOffsetsRequest,
) -> ApiHandlerOutcome<ListOffsetsResponse> {
    let isolation = match request.replica_id {
        // Followers and debugging clients also see records above the high watermark.
        0.. | DEBUGGING => FetchIsolation::LogEnd,
        _ => FetchIsolation::for_consumer(request.isolation_level == 1),
    };
    let timeout_ms = match request.timeout_ms {
        1.. => request.timeout_ms.into(),
        _ => partitions.node.values().get(key::REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS),
    };
    let timeout = Duration::from_millis(timeout_ms.unsigned_abs());
    let now = partitions.node.socket_clock.monotonic();
    let params = LookupParams {
        version: context.version,
        isolation,
        requires_leader: request.replica_id != DEBUGGING,
        deadline: now + timeout,
        skip_deadline: now + timeout / 2,
    };

    // Only object store lookups are slow enough to benefit from concurrency.
    let concurrency = if partitions.remote_segments.is_some() { MAX_CONCURRENT_LOOKUPS } else { 1 };
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut results = Vec::with_capacity(topic.partitions.len());
        for group in topic.partitions.chunks(concurrency) {
            let lookups = group.iter().map(|requested| answer(partitions, &topic.name, requested, params));
            results.extend(join_all(lookups).await);
        }
        if results.iter().any(|result| result.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER) {
            stale_leader::refer_unless_leased(context);
        }
        topics.push(ListOffsetsTopicResponse { name: topic.name, partitions: results });
    }

    ApiHandlerOutcome::Reply(ListOffsetsResponse { topics, ..Default::default() })
}

async fn answer(
    partitions: &LocalPartitions,
    topic: &str,
    requested: &ListOffsetsPartition,
    params: LookupParams,
) -> ListOffsetsPartitionResponse {
    let mut response =
        ListOffsetsPartitionResponse { partition_index: requested.partition_index, ..Default::default() };
    match look_up(partitions, topic, requested, params).await {
        Ok(TimestampLookup { record, has_deleted_match }) => {
            response.has_deleted_match = has_deleted_match;
            if let Some(record) = record {
                response.timestamp = record.timestamp;
                response.offset = record.offset;
                // The response has no leader epoch field before version 4.
                response.leader_epoch = if params.version >= 4 { record.leader_epoch } else { -1 };
            }
        }
        Err(OffsetLookupError::Unavailable(ErrorCode::OFFSET_NOT_AVAILABLE)) if params.version < 5 => {
            response.error_code = ErrorCode::LEADER_NOT_AVAILABLE;
        }
        Err(OffsetLookupError::Unavailable(code)) => response.error_code = code,
        Err(OffsetLookupError::Read(error)) => response.error_code = read_error_code(error),
    }

    if response.error_code == ErrorCode::NONE {
        response.skippable = skippable(partitions, topic, requested, params.skip_deadline).await;
    }
    response
}

/// Returns the offsets that the request's `time_range_scan` can skip.
async fn skippable(
    partitions: &LocalPartitions,
    topic: &str,
    requested: &ListOffsetsPartition,
    deadline: Duration,
) -> Vec<SkippableOffsets> {
    let TimeRangeScan { start_offset, end_offset, start_timestamp, end_timestamp } = requested.time_range_scan;
    if start_offset >= end_offset {
        return Vec::new();
    }
    let Ok(leader) = PartitionOffsets::of_leader(partitions, topic, requested.partition_index).await else {
        return Vec::new();
    };

    let search = SkipSearch::new(start_offset..end_offset, start_timestamp..end_timestamp);
    let mut ranges = leader.skippable_offsets(search, deadline).await;
    ranges.sort_by_key(|range| Reverse(range.end - range.start));
    ranges.truncate(MAX_SKIPPABLE_RANGES);
    ranges.sort_by_key(|range| range.start);
    ranges.into_iter().map(|range| SkippableOffsets { start_offset: range.start, end_offset: range.end }).collect()
}

async fn look_up(
    partitions: &LocalPartitions,
    topic: &str,
    requested: &ListOffsetsPartition,
    params: LookupParams,
) -> Result<TimestampLookup, OffsetLookupError> {
    let LookupParams { version, isolation, requires_leader, deadline, .. } = params;
    if min_version(requested.timestamp).is_none_or(|min_version| version < min_version) {
        return Err(ErrorCode::UNSUPPORTED_VERSION.into());
    }

    let partition = stale_leader::find_unless_fenced(partitions, topic, requested.partition_index).await?;
    partition.check_leader_epoch(requested.current_leader_epoch).map_err(|error| error.code())?;
    if requires_leader {
        partition.check_leader().map_err(|error| error.code())?;
    }

    let offsets = PartitionOffsets::new(partitions, &partition);
    let record = match requested.timestamp {
        LATEST => Some(position(offsets.end_offset(isolation)?, partition.leader_epoch())),
        EARLIEST => Some(position_in(&partition, partition.log_start_offset())),
        EARLIEST_LOCAL => Some(position_in(&partition, partition.local_log_start_offset())),
        LATEST_TIERED | EARLIEST_PENDING_UPLOAD => {
            upload_position(partitions, &partition, requested.timestamp, deadline).await?
        }
        MAX_TIMESTAMP => offsets.offset_of_max_timestamp(isolation, deadline).await?,
        timestamp => return offsets.offset_for_timestamp(timestamp, isolation, deadline).await,
    };
    Ok(TimestampLookup { record, has_deleted_match: false })
}

/// Returns the first request version that supports a timestamp, or `None` for an unknown special timestamp.
fn min_version(timestamp: i64) -> Option<i16> {
    match timestamp {
        MAX_TIMESTAMP => Some(7),
        EARLIEST_LOCAL => Some(8),
        LATEST_TIERED => Some(9),
        EARLIEST_PENDING_UPLOAD => Some(11),
        ..EARLIEST_PENDING_UPLOAD => None,
        _ => Some(1),
    }
}

/// Looks up [`LATEST_TIERED`] or [`EARLIEST_PENDING_UPLOAD`].
async fn upload_position(
    partitions: &LocalPartitions,
    partition: &Partition,
    timestamp: i64,
    deadline: Duration,
) -> Result<Option<TimestampAndOffset>, ErrorCode> {
    let is_tiered = partition.with_log(|log| log.config().tiered.is_some());
    if !is_tiered {
        return Ok(None);
    }
    let Some(remote_segments) = &partitions.remote_segments else { return Ok(None) };

    let copied = remote_segments.copied_to(partition, deadline).await?;
    if timestamp == LATEST_TIERED {
        return Ok(copied.map(|end| position(end.end_offset - 1, end.last_leader_epoch)));
    }

    let pending = copied.map_or(0, |end| end.end_offset).max(partition.log_start_offset());
    Ok(Some(position_in(partition, pending)))
}

fn position(offset: Offset, leader_epoch: LeaderEpoch) -> TimestampAndOffset {
    TimestampAndOffset { timestamp: -1, offset, leader_epoch }
}

fn position_in(partition: &Partition, offset: Offset) -> TimestampAndOffset {
    position(offset, partition.epoch_of(offset))
}
