//! Waits until appended batches can be acknowledged.
//!
//! An error makes the producer send the batch again. So if this broker only suspects that it was replaced, it fails
//! just the batches that the next leader can deduplicate, and only after a short outage would have ended. The others
//! wait until their fate is known.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use strandline_protocol::ErrorCode;
use strandline_protocol::messages::produce::TopicProduceResponse;
use strandline_replica::{Partition, PartitionWaiter, PendingProduceAck, RequiredAcks};

use super::error_response;
use crate::Connection;
use crate::handlers::RequestContext;
use crate::handlers::stale_leader::{self, LeadershipStatus};
use crate::metadata::{ClusterMetadata, TopicRef};
use crate::request_timer::WaitEnd;

/// How often a request that waits for replicas checks whether this broker may have been replaced.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// An appended batch that is not committed yet, and the position of its result in the response.
pub(super) struct UncommittedBatch {
    pub(super) topic_position: usize,
    pub(super) partition_position: usize,
    pub(super) partition: Arc<Partition>,
    pub(super) replication: PendingProduceAck,
    pub(super) required_acks: RequiredAcks,
    /// Whether a retry would be deduplicated.
    pub(super) is_repeatable: bool,
}

impl UncommittedBatch {
    /// Returns whether the batch cannot be acknowledged yet. A leader that may have been replaced acknowledges only
    /// committed records, whatever the producer requires.
    pub(super) fn must_wait(&self, metadata: &ClusterMetadata) -> bool {
        self.required_acks == RequiredAcks::All
            || !self.partition.satisfies_acks_one(self.replication)
            || self.leadership(metadata) != LeadershipStatus::Held
    }

    /// Returns the outcome of the batch's replication, or `None` while it is pending.
    fn replication_result(&self) -> Option<Result<(), ErrorCode>> {
        match self.partition.replication_result(self.replication)? {
            Err(ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND) if self.required_acks == RequiredAcks::Leader => {
                Some(Ok(()))
            }
            result => Some(result),
        }
    }

    fn leadership(&self, metadata: &ClusterMetadata) -> LeadershipStatus {
        let topic = TopicRef::Id(self.partition.topic_id());
        stale_leader::leadership_status(metadata, topic, self.partition.id().partition)
    }

    /// Returns the result that this broker's leadership implies, or `None` if the batch must keep waiting.
    fn leadership_result(&self, metadata: &ClusterMetadata, connection: &Connection) -> Option<Result<(), ErrorCode>> {
        match self.leadership(metadata) {
            LeadershipStatus::Held => None,
            LeadershipStatus::InDoubt
                if !self.is_repeatable || stale_leader::delays_producer(&metadata.node, connection) =>
            {
                None
            }
            LeadershipStatus::InDoubt | LeadershipStatus::Lost => Some(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)),
        }
    }

    /// Replaces the batch's successful response with an error.
    fn fail(&self, code: ErrorCode, responses: &mut [TopicProduceResponse]) {
        let response = &mut responses[self.topic_position].partition_responses[self.partition_position];
        debug_assert!(response.error_code.is_none(), "only successful appends await replication");
        *response = error_response(response.index, code, None);
    }
}

/// Counts a request in [`Connection::unrepeatable_requests`] until it is dropped.
struct UnrepeatableRequest<'a>(&'a Connection);

impl UnrepeatableRequest<'_> {
    fn new(connection: &Connection) -> UnrepeatableRequest<'_> {
        connection.unrepeatable_requests.fetch_add(1, Ordering::Relaxed);
        UnrepeatableRequest(connection)
    }
}

impl Drop for UnrepeatableRequest<'_> {
    fn drop(&mut self) {
        self.0.unrepeatable_requests.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Waits until each batch has a result. Failures are written into the responses.
pub(super) async fn wait_for_replicas(
    context: &RequestContext,
    batches: Vec<UncommittedBatch>,
    timeout: Duration,
    responses: &mut [TopicProduceResponse],
) {
    let is_unrepeatable = batches.iter().any(|batch| !batch.is_repeatable);
    let _count_guard = is_unrepeatable.then(|| UnrepeatableRequest::new(&context.connection));

    let metadata: &ClusterMetadata = context.component();
    let clock = &metadata.node.socket_clock;
    let mut timer = context.timer();
    let waiter = PartitionWaiter::new();
    let began_at = clock.monotonic();
    let deadline = began_at + timeout;
    let mut next_check_at = deadline.min(began_at + LEASE_CHECK_INTERVAL);
    let mut has_checked_lease = false;
    let mut interruption = None;

    // Waiting sequentially adds no latency, because the response needs every result.
    for (index, batch) in batches.iter().enumerate() {
        let result = loop {
            batch.partition.wait_for_replication(&waiter, batch.replication);
            if batch.required_acks == RequiredAcks::Leader {
                batch.partition.wait_for_storage(&waiter, batch.replication);
            }

            if !batch.must_wait(metadata) {
                break Ok(());
            }
            if let Some(result) = batch.replication_result() {
                break result;
            }
            // Most batches are committed before the first check, so they never read the lease.
            if has_checked_lease && let Some(result) = batch.leadership_result(metadata, &context.connection) {
                break result;
            }
            if let Some(code) = interruption {
                break Err(code);
            }

            let wait_end = tokio::select! {
                biased;
                () = waiter.woken() => continue,
                wait_end = timer.wait_until(next_check_at) => wait_end,
            };
            let now = clock.monotonic();
            next_check_at = deadline.min(now + LEASE_CHECK_INTERVAL);
            has_checked_lease = true;
            if wait_end == WaitEnd::Shutdown {
                // Storing continues during a shutdown. An error would make the producer duplicate a stored batch.
                for batch in &batches[index..] {
                    batch.partition.await_storage(batch.replication).await;
                }
                interruption = Some(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            } else if now >= deadline {
                interruption = Some(ErrorCode::REQUEST_TIMED_OUT);
            }
        };

        if let Err(code) = result {
            batch.fail(code, responses);
        }
    }
}
