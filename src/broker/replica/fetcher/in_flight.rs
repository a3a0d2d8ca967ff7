//! Pipelined fetch requests. Responses are returned in request order, because a fetch session is incremental.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;

use strandline_protocol::messages::fetch::FetchResponse;

use super::{LeaderRequestError, LeaderResponseFuture};

/// The maximum number of in-flight requests per fetcher task.
pub(super) const MAX_IN_FLIGHT: usize = 4;

/// A request in flight.
pub(super) struct InFlightFetch<'a> {
    pub(super) sequence: u64,
    /// Whether the request includes lagging partitions, for which the leader already has records.
    pub(super) has_lagging_partitions: bool,
    pub(super) future: LeaderResponseFuture<'a, FetchResponse>,
    pub(super) result: Option<Result<FetchResponse, LeaderRequestError>>,
}

pub(super) struct CompletedFetch {
    pub(super) sequence: u64,
    pub(super) result: Result<FetchResponse, LeaderRequestError>,
}

/// Polls all requests in flight, in order, until the first one has its response.
pub(super) async fn next_response(in_flight: &mut VecDeque<InFlightFetch<'_>>) -> Option<CompletedFetch> {
    poll_fn(|context| {
        for fetch in in_flight.iter_mut().filter(|fetch| fetch.result.is_none()) {
            if let Poll::Ready(result) = fetch.future.as_mut().poll(context) {
                fetch.result = Some(result);
            }
        }
        match in_flight.front() {
            Some(fetch) if fetch.result.is_none() => Poll::Pending,
            _ => Poll::Ready(()),
        }
    })
    .await;

    let fetch = in_flight.pop_front()?;
    fetch.result.map(|result| CompletedFetch { sequence: fetch.sequence, result })
}
