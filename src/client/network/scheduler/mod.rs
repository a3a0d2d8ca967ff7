//! Reads many offset ranges with multi-partition fetches to all leaders concurrently.
//!
//! | file | contents |
//! |---|---|
//! | this one | [`FetchScheduler`] sends the requests, and backs off after failures |
//! | `planner` | which ranges to request next, and the buffered responses |
//! | `sizing` | the size of each fetch and of the read-ahead window |
//! | `options` | ranges, options and chunks |
//!
//! Requests start only within [`FetchScheduler::next`], so the download stops when the reader does.

mod options;
mod planner;
mod sizing;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use strandline_common::ids::TopicPartition;
use strandline_connection::{ClientError, Result};
use strandline_protocol::ErrorCode;
use tokio::task::JoinHandle;

pub use self::options::{FetchDemand, FetchMode, FetchOptions, FetchRange, FetchedChunk};
use self::planner::{FetchPlanner, PlannedRequest, RequestOutcome};
pub use self::sizing::FetchEstimates;
use crate::connection_errors::{self, EARLY};
use crate::leader_fetch::{FetchedBatches, LeaderFetch, PartitionFetch};
use crate::network::{MetadataRequestScope, NetworkClient};

/// The minimum timeout for a range's last attempt, even if less of its overall timeout remains.
const MIN_ATTEMPT: Duration = Duration::from_secs(1);

/// Reads a set of offset ranges, fetching from all of their leaders concurrently.
#[derive(Debug)]
pub struct FetchScheduler {
    network: Arc<NetworkClient>,
    options: FetchOptions,
    planner: FetchPlanner,
    in_flight: FuturesUnordered<JoinHandle<RequestOutcome>>,
    has_warned: bool,
}

impl FetchScheduler {
    /// Creates a scheduler without sending a request. Empty ranges produce no chunk.
    pub fn new(network: Arc<NetworkClient>, ranges: Vec<FetchRange>, options: FetchOptions) -> FetchScheduler {
        let planner = FetchPlanner::new(ranges, options);
        FetchScheduler { network, options, planner, in_flight: FuturesUnordered::new(), has_warned: false }
    }

    /// Returns the current estimates of batch sizes and the read-ahead window.
    pub fn estimates(&self) -> FetchEstimates {
        self.planner.estimates()
    }

    /// Returns the index of a range with its next chunk, or with the error that ends that range. Returns `None` after
    /// the last range. Cancel safe.
    ///
    /// # Errors
    /// [`ClientError::Closed`] if the runtime has shut down.
    #[allow(clippy::should_implement_trait, reason = "it is asynchronous")]
    pub fn next(&mut self) -> BoxFuture<'_, Result<Option<RangeResult>>> {
        let closed = |_| ClientError::Closed("client");
        Box::pin(async move {
            loop {
                while let Some(Some(outcome)) = self.in_flight.next().now_or_never() {
                    self.complete(outcome.map_err(closed)?);
                }

                // Start new requests before returning a chunk, so that they run while the caller processes it.
                let ready = self.planner.pop();
                self.start_requests(ready.is_none());
                if ready.is_some() {
                    return Ok(ready);
                }

                let Some(outcome) = self.in_flight.next().await else { return Ok(None) };
                self.complete(outcome.map_err(closed)?);
            }
        })
    }

    fn start_requests(&mut self, is_waiting: bool) {
        let view = self.network.view();
        let leader_of = |partition: &TopicPartition| Some(view.leader(&partition.topic, partition.partition)?.0);
        for request in self.planner.plan(is_waiting, &leader_of) {
            self.in_flight.push(self.network.spawn(execute(self.network.clone(), request, self.options)));
        }
    }

    fn complete(&mut self, outcome: RequestOutcome) {
        // Connection failures have no code, and are logged separately.
        let mut errors = outcome.results.iter().filter_map(|result| result.as_ref().err());
        if !self.has_warned
            && outcome.request.stalled_for >= EARLY
            && let Some(error) = errors.find(|error| error.retriable() && error.code().is_some())
        {
            connection_errors::warn(error);
            self.has_warned = true;
        }
        self.planner.complete(outcome);
    }
}

/// The index of a range, with its next chunk or the error that ends it.
pub type RangeResult = (usize, Result<FetchedChunk>);

impl Drop for FetchScheduler {
    fn drop(&mut self) {
        self.in_flight.iter().for_each(JoinHandle::abort);
    }
}

/// Sends a request. After a retriable failure, also backs off and refreshes the metadata, so that the retry can start
/// immediately.
async fn execute(network: Arc<NetworkClient>, request: PlannedRequest, options: FetchOptions) -> RequestOutcome {
    let clock = &network.connector().clock;
    let timeout = options.timeout.saturating_sub(request.stalled_for).max(MIN_ATTEMPT.min(options.timeout));

    let sent_at = clock.monotonic();
    let mut results = send(&network, &request, options, timeout).await;
    let answered_at = clock.monotonic();
    let latency = answered_at.saturating_sub(sent_at);

    // Only a timeout counts in full against the retry budget, so that a long transfer that breaks off is still retried.
    let mut lost_time = latency.min(options.timeout / 4);
    let mut stale_topics: BTreeSet<Arc<str>> = BTreeSet::new();
    for (fetch, result) in request.partitions.iter().zip(&results) {
        if let Err(ClientError::Timeout { after, .. }) = result {
            lost_time = lost_time.max(*after);
        }
        if result.as_ref().is_err_and(ClientError::retriable) {
            stale_topics.insert(fetch.partition.topic.as_str().into());
        }
        // The broker may have been replaced without knowing its successor.
        if let (Some(leader), Err(error)) = (request.leader, result)
            && error.code() == Some(ErrorCode::NOT_LEADER_OR_FOLLOWER)
        {
            network.deprioritize(leader);
        }
    }

    if !stale_topics.is_empty() && lost_time < timeout {
        let recovering = async {
            // Skip the backoff if the topic's metadata simply has not been loaded yet.
            if request.leader.is_some() || request.failures > 0 {
                clock.sleep(network.config().retry.after(request.failures + 1)).await;
            }
            network.refresh(MetadataRequestScope::Topics(&Vec::from_iter(stale_topics))).await
        };
        let failure = tokio::select! {
            refreshed = recovering => refreshed.err(),
            () = clock.sleep(timeout - lost_time) => None,
        };
        if let Some(failure) = failure {
            let retried = results.iter_mut().filter(|result| result.as_ref().is_err_and(ClientError::retriable));
            for result in retried {
                *result = Err(failure.clone());
            }
        }
        lost_time += clock.monotonic().saturating_sub(answered_at);
    }
    RequestOutcome { request, results, latency, lost_time }
}

/// Returns one result per partition of `request`. If the leader is unknown, fails them all without sending anything.
async fn send(
    network: &NetworkClient,
    request: &PlannedRequest,
    options: FetchOptions,
    timeout: Duration,
) -> Vec<Result<FetchedBatches>> {
    let partitions = &request.partitions;
    let Some(leader) = request.leader else {
        let view = network.view();
        let no_leader = |fetch: &PartitionFetch| {
            // A cached error may be outdated, so it counts only after a refresh.
            let code = if request.failures > 0 { view.leader_or_error(&fetch.partition).err() } else { None };
            Err(ClientError::fetch_failed(code.unwrap_or(ErrorCode::LEADER_NOT_AVAILABLE), &fetch.partition, None))
        };
        return partitions.iter().map(no_leader).collect();
    };

    let FetchOptions { read_committed, check_crcs, .. } = options;
    let fetch = LeaderFetch { leader, partitions, read_committed, check_crcs, timeout };
    fetch.send(network).await.unwrap_or_else(|error| vec![Err(error); partitions.len()])
}
