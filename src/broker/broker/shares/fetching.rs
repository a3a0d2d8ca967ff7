//! ShareFetch: acquires records from a session's partitions, waiting if none are available.

use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::TopicIdPartition;
use strandline_coordinator::share::SharePartitionKey;
use strandline_coordinator::share::partition::MemberId;
use strandline_coordinator::share::partition::acquire::ShareAcquireLimit;
use strandline_protocol::ErrorCode;
use strandline_replica::PartitionWaiter;

use super::leader::{AcquiredBatches, SharePartitionLeader};
use super::{SharePartitionManager, sessions};
use crate::tiered::WAIT_WITH_OTHERS;

/// The parameters of a ShareFetch.
#[derive(Debug)]
pub(crate) struct ShareFetch<'a> {
    pub(crate) group_id: &'a str,
    pub(crate) member: MemberId,
    /// The request's session epoch.
    pub(crate) epoch: i32,
    /// The partitions to read, in this order.
    pub(crate) partitions: &'a [TopicIdPartition],
    pub(crate) acquire_limit: ShareAcquireLimit,
    pub(crate) min_bytes: usize,
    pub(crate) max_bytes: usize,
    pub(crate) max_wait: Duration,
}

/// The acquired records or the error for one partition.
#[derive(Debug)]
pub(crate) struct ShareFetchPartitionResult {
    pub(crate) partition: TopicIdPartition,
    pub(crate) result: Result<AcquiredBatches, ErrorCode>,
}

/// A fetch's registration in the wait queues of several partitions. Dropping it leaves the queues.
struct QueuedShareFetch {
    waiter: Arc<PartitionWaiter>,
    queues: Vec<Arc<SharePartitionLeader>>,
}

impl Drop for QueuedShareFetch {
    fn drop(&mut self) {
        self.queues.iter().for_each(|leader| leader.dequeue_waiter(&self.waiter));
    }
}

impl SharePartitionManager {
    /// Acquires records for a member, waiting if none are available. Returns only the partitions that have records or
    /// an error.
    pub(crate) async fn fetch(self: &Arc<Self>, fetch: &ShareFetch<'_>) -> Vec<ShareFetchPartitionResult> {
        let mut timeout = self.node.socket_clock.sleep(fetch.max_wait);
        if fetch.partitions.is_empty() || fetch.acquire_limit.max_records <= 0 || fetch.max_bytes == 0 {
            return Vec::new();
        }

        if !self.is_member(fetch.group_id, &fetch.member).await {
            // The group has removed the member, which will find out from its next heartbeat.
            self.release(fetch.group_id, &fetch.member);
            tokio::select! {
                () = &mut timeout => {}
                () = self.node.shutdown.begun() => {}
            }
            return Vec::new();
        }

        // Epoch 0 is the first request of a session.
        if fetch.epoch == 0 {
            self.end_stale_sessions(fetch.group_id, &fetch.member).await;
        }

        let mut queued = QueuedShareFetch { waiter: PartitionWaiter::new(), queues: Vec::new() };
        let mut has_timed_out = fetch.max_wait.is_zero() || fetch.min_bytes == 0;
        loop {
            let min_bytes = if has_timed_out { 0 } else { fetch.min_bytes };
            let (deliveries, leaders) = self.try_acquire(fetch, min_bytes).await;
            if !deliveries.is_empty() && !self.sessions.has(fetch.group_id, &fetch.member) {
                // The session ended during the fetch. Its release ran before these records were acquired, so release
                // again.
                self.release(fetch.group_id, &fetch.member);
                return Vec::new();
            }
            if !deliveries.is_empty() || has_timed_out {
                return deliveries;
            }

            let has_joined_queues = queued.queues.is_empty() && !leaders.is_empty();
            for leader in &leaders {
                leader.enqueue_waiter(&queued.waiter);
            }
            queued.queues = leaders;
            if has_joined_queues {
                // A record may have arrived before the fetch joined the queues.
                continue;
            }

            if self.sessions.is_superseded(fetch.group_id, &fetch.member, fetch.epoch, &queued.waiter) {
                return Vec::new();
            }
            tokio::select! {
                () = queued.waiter.woken() => {}
                () = &mut timeout => has_timed_out = true,
                () = self.node.shutdown.begun() => return Vec::new(),
            }
        }
    }

    /// Tries once to acquire records from each partition. Also returns the partitions that the fetch can wait on.
    async fn try_acquire(
        self: &Arc<Self>,
        fetch: &ShareFetch<'_>,
        min_bytes: usize,
    ) -> (Vec<ShareFetchPartitionResult>, Vec<Arc<SharePartitionLeader>>) {
        let mut deliveries = Vec::new();
        let mut leaders = Vec::with_capacity(fetch.partitions.len());
        let mut records_left = fetch.acquire_limit.max_records;
        let mut bytes_left = fetch.max_bytes;
        let clock = &self.node.socket_clock;
        let deadline = clock.monotonic() + WAIT_WITH_OTHERS;

        for partition in fetch.partitions {
            let key = SharePartitionKey {
                group_id: fetch.group_id.to_owned(),
                topic_id: partition.topic_id,
                partition: partition.partition,
            };
            let leader = match self.get_or_load(&key).await {
                Ok(leader) => leader,
                Err(code) => {
                    deliveries.extend(error_result(*partition, code));
                    continue;
                }
            };

            if records_left > 0 && bytes_left > 0 {
                let limit = ShareAcquireLimit { max_records: records_left, ..fetch.acquire_limit };
                let remote = match &self.partitions.remote_segments {
                    Some(remote_segments) => tokio::select! {
                        biased;
                        remote = leader.read_remote(remote_segments, bytes_left) => remote,
                        // A slow store must not block the other partitions.
                        () = clock.sleep_until(deadline), if fetch.partitions.len() > 1 => Ok(None),
                    },
                    None => Ok(None),
                };

                match remote.and_then(|remote| leader.acquire(&fetch.member, limit, min_bytes, bytes_left, remote)) {
                    Ok(None) => {}
                    Ok(Some(acquired)) => {
                        records_left -= acquired.ranges.iter().map(|range| range.last - range.first + 1).sum::<i64>();
                        bytes_left = bytes_left.saturating_sub(acquired.records.len());
                        deliveries.push(ShareFetchPartitionResult { partition: *partition, result: Ok(acquired) });
                    }
                    Err(code) => deliveries.extend(error_result(*partition, code)),
                }
            }
            leaders.push(leader);
        }
        (deliveries, leaders)
    }

    /// Closes a member's session if this is its final request.
    pub(crate) fn close(&self, group_id: &str, member_id: &str, epoch: i32) {
        if epoch == sessions::LAST {
            self.sessions.end(group_id, member_id);
            self.release(group_id, member_id);
        }
    }
}

/// Returns the result for a failed partition, or `None` to hide an error that a later attempt may not hit. The Java
/// client throws an exception on any error that it does not expect.
fn error_result(partition: TopicIdPartition, code: ErrorCode) -> Option<ShareFetchPartitionResult> {
    let is_known = matches!(
        code,
        ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::FENCED_LEADER_EPOCH
            | ErrorCode::KAFKA_STORAGE_ERROR
            | ErrorCode::CORRUPT_MESSAGE
            | ErrorCode::UNKNOWN_TOPIC_ID
            | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            | ErrorCode::TOPIC_AUTHORIZATION_FAILED
    );
    is_known.then_some(ShareFetchPartitionResult { partition, result: Err(code) })
}
