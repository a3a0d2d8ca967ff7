//! Per-request metrics: queue time, processing time and response errors.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use strandline_common::clock::SharedClock;
use strandline_common::disk_health::STALL;
use strandline_metrics::requests::{RequestDurations, RequestMetrics};
use strandline_metrics::{BrokerCounters, Metrics};
use strandline_protocol::ApiKey;
use strandline_protocol::fields::{FieldValueMut, VisitMessageFields};

use crate::{Connection, LocalNode, ResponseAction, ResponseActionFuture};

/// The request kind index for follower fetches. Lower indexes are positions in `ApiKey::ALL`.
pub(super) const FOLLOWER_FETCH: usize = ApiKey::ALL.len();

/// Records the metrics of one request.
#[derive(Debug)]
pub(crate) struct RequestMetricsRecorder {
    metrics: Metrics,
    clock: SharedClock,
    api: ApiKey,
    version: i16,
    queue_time: Duration,
    is_from_follower: AtomicBool,
}

impl RequestMetricsRecorder {
    /// Creates a recorder for a request that starts now. Returns `None` if metrics are disabled or the broker sent the
    /// request to itself.
    pub(crate) fn new(
        node: &LocalNode,
        connection: &Connection,
        api: ApiKey,
        version: i16,
    ) -> Option<Arc<RequestMetricsRecorder>> {
        if node.metrics.counters().is_none() || connection.is_from_self {
            return None;
        }
        Some(Arc::new(RequestMetricsRecorder {
            metrics: node.metrics.clone(),
            clock: node.socket_clock.clone(),
            api,
            version,
            queue_time: Duration::from_micros(connection.queue_time_micros.load(Ordering::Relaxed)),
            is_from_follower: AtomicBool::new(false),
        }))
    }

    /// Classifies the request as a follower fetch.
    pub(crate) fn is_from_follower(&self) {
        self.is_from_follower.store(true, Ordering::Relaxed);
    }

    /// Counts the errors in the response.
    pub(crate) fn count_errors(&self, response: &mut dyn VisitMessageFields) {
        if let Some(BrokerCounters { requests, .. }) = self.metrics.counters() {
            response.each_field(self.version, &mut |field| self.count_field_errors(field.value, requests));
        }
    }

    fn count_field_errors(&self, value: FieldValueMut<'_>, requests: &RequestMetrics) {
        match value {
            FieldValueMut::Error(code) if !code.is_none() => requests.record_error(self.kind(), code.code()),
            FieldValueMut::Struct(inner) => {
                inner.each_field(self.version, &mut |field| self.count_field_errors(field.value, requests));
            }
            FieldValueMut::List(items) => items.each_item(&mut |item| self.count_field_errors(item, requests)),
            _ => {}
        }
    }

    /// Records the request once its reply is ready. Time spent polling `reply` counts as local processing time.
    pub(crate) fn measure(self: Arc<RequestMetricsRecorder>, mut reply: ResponseActionFuture) -> ResponseActionFuture {
        Box::pin(async move {
            let mut started_at = None;
            let mut ended_at = Duration::ZERO;
            let mut local = Duration::ZERO;

            let reply = poll_fn(|context| {
                let resumed_at = self.clock.monotonic();
                started_at.get_or_insert(resumed_at);
                let polled = reply.as_mut().poll(context);
                ended_at = self.clock.monotonic();

                let poll_time = ended_at.saturating_sub(resumed_at);
                local += poll_time;
                if poll_time > STALL {
                    self.record_stall(poll_time);
                }
                polled
            })
            .await;

            if let ResponseAction::NotController = &reply {
                // The node that the request is forwarded to will count it.
                return reply;
            }

            let throttled = if let ResponseAction::Mute(_, time) = &reply { *time } else { Duration::ZERO };
            let remote = ended_at.saturating_sub(started_at.unwrap_or(ended_at) + local);
            if let Some(BrokerCounters { requests, .. }) = self.metrics.counters() {
                let durations = RequestDurations { queued: self.queue_time, local, remote, throttled };
                requests.record(self.kind(), self.version, durations);
            }
            reply
        })
    }

    #[cold]
    fn record_stall(&self, turn: Duration) {
        if let Some(counters) = self.metrics.counters() {
            counters.request_stalls.add(1);
        }
        tracing::info!(api = %self.api, ms = turn.as_millis(), "a request stalled its thread");
    }

    fn kind(&self) -> usize {
        if self.is_from_follower.load(Ordering::Relaxed) {
            return FOLLOWER_FETCH;
        }
        // `ApiKey::ALL` is sorted by key.
        ApiKey::ALL.binary_search(&self.api).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use futures_util::FutureExt;
    use strandline_common::clock::ManualClock;

    use super::*;

    #[test]
    fn slow_poll_counts_as_stall_but_waiting_does_not() {
        let clock = ManualClock::new(0);
        let metrics = Metrics::counting();
        let meter = RequestMetricsRecorder {
            metrics: metrics.clone(),
            clock: clock.clone(),
            api: ApiKey::Produce,
            version: 9,
            queue_time: Duration::ZERO,
            is_from_follower: AtomicBool::new(false),
        };
        let working = clock.clone();
        let mut turns = [50, 51, 1].into_iter();
        let mut measured = Arc::new(meter).measure(Box::pin(poll_fn(move |_| {
            working.advance(Duration::from_millis(turns.next().unwrap()));
            Poll::Pending
        })));
        for stalls in [0, 1, 1] {
            assert!((&mut measured).now_or_never().is_none());
            assert_eq!(metrics.counters().unwrap().request_stalls.get(), stalls);
            clock.advance(Duration::from_secs(1));
        }
    }
}
