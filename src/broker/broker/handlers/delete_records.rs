//! DeleteRecords (key 21): increases the log start offset of partitions, so that earlier records can no longer be read.
//!
//! Versions 0-2 are served; 2 is flexible.
//!
//! Rules
//!   -1             means the high watermark
//!   out of range   OFFSET_OUT_OF_RANGE above the high watermark; an offset below the log start offset is a no-op
//!   compacted      POLICY_VIOLATION if cleanup.policy is only compact, because each key's latest value must be kept;
//!                  allowed if cleanup.policy is empty
//!   replicas       the response waits until all live replicas have the new log start offset. After timeout_ms it is
//!                  REQUEST_TIMED_OUT, and the replicas still catch up later
//!   durability     each replica persists the new log start offset before acknowledging it
//!   object store   the response also waits until the object store has the new log start offset

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::Offset;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::delete_records::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use strandline_replica::{Partition, PartitionWaiter};

use super::{ApiHandlerOutcome, RequestContext};
use crate::partitions::LocalPartitions;

/// A partition's final result, or the log start offset that its replicas must still reach.
enum DeleteRecordsOutcome {
    Known(Result<Offset, ErrorCode>),
    Waits(Arc<Partition>, Offset),
}

pub(super) async fn handle(
    partitions: &LocalPartitions,
    _context: &RequestContext,
    request: DeleteRecordsRequest,
) -> ApiHandlerOutcome<DeleteRecordsResponse> {
    // Start all deletions before waiting for any of them.
    let mut pending = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut results = Vec::with_capacity(topic.partitions.len());
        for requested in topic.partitions {
            let outcome = match partitions.find(&topic.name, requested.partition_index).await {
                Err(code) => DeleteRecordsOutcome::Known(Err(code)),
                Ok(partition) => match partition.delete_records(requested.offset) {
                    Err(code) => DeleteRecordsOutcome::Known(Err(code)),
                    Ok(start) => DeleteRecordsOutcome::Waits(partition, start),
                },
            };
            results.push((requested.partition_index, outcome));
        }
        pending.push((topic.name, results));
    }

    let wait = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let mut timeout = pin!(partitions.node.socket_clock.sleep(wait));
    // Persist the new log start offsets before acknowledging them, so that a crash cannot bring the records back.
    let stored = tokio::select! {
        biased;
        stored = partitions.replicas.store_log_starts() => stored.map_err(|_| ErrorCode::KAFKA_STORAGE_ERROR),
        () = &mut timeout => Err(ErrorCode::REQUEST_TIMED_OUT),
    };

    let mut has_timed_out = false;
    let mut topics = Vec::with_capacity(pending.len());
    for (name, pending) in pending {
        let mut results = Vec::with_capacity(pending.len());
        for (partition_index, outcome) in pending {
            let outcome = match outcome {
                DeleteRecordsOutcome::Known(outcome) => outcome,
                // The new log start offset could not be persisted, so this returns the error in `stored`.
                DeleteRecordsOutcome::Waits(_, start) if stored.is_err() => stored.map(|()| start),
                // Wait until every live replica has the new log start offset. The waiter is registered before the
                // check, so that no change is missed.
                DeleteRecordsOutcome::Waits(partition, start) => loop {
                    let waiter = PartitionWaiter::new();
                    partition.wait_for_low_watermark(&waiter);
                    match partition.low_watermark() {
                        Ok(low) if low < start && has_timed_out => break Err(ErrorCode::REQUEST_TIMED_OUT),
                        Ok(low) if low < start => {}
                        known => break known,
                    }
                    tokio::select! {
                        () = waiter.woken() => {}
                        () = &mut timeout => has_timed_out = true,
                        () = partitions.node.shutdown.begun() => break Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
                    }
                },
            };

            let (low_watermark, error_code) = outcome.map_or_else(|code| (-1, code), |low| (low, ErrorCode::NONE));
            results.push(DeleteRecordsPartitionResult { partition_index, low_watermark, error_code });
        }
        topics.push(DeleteRecordsTopicResult { name, partitions: results });
    }
    ApiHandlerOutcome::Reply(DeleteRecordsResponse { topics, ..Default::default() })
}
