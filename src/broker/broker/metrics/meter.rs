//! Measures one request: how long it waited, how long the broker worked on it, and the errors in its response.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use strandline_common::clock::SharedClock;
use strandline_metrics::requests::{Durations, Requests};
use strandline_metrics::{Counters, Metrics};
use strandline_protocol::ApiKey;
use strandline_protocol::fields::{Fields, Value};

use crate::{Connection, Node, Reply, ReplyFuture};

/// The number of the fetches of followers among the kinds of requests. The other kinds are the APIs, in their order.
pub(super) const FOLLOWER_FETCH: usize = ApiKey::ALL.len();

/// Measures one request.
#[derive(Debug)]
pub(crate) struct Meter {
    metrics: Metrics,
    clock: SharedClock,
    api: ApiKey,
    version: i16,
    queued: Duration,
    is_of_follower: AtomicBool,
}

impl Meter {
    /// Returns the meter of a request that begins now; `None` if the broker has no metrics, or sends the request to
    /// itself.
    pub(crate) fn new(node: &Node, connection: &Connection, api: ApiKey, version: i16) -> Option<Arc<Meter>> {
        if node.metrics.counters().is_none() || connection.is_own {
            return None;
        }
        Some(Arc::new(Meter {
            metrics: node.metrics.clone(),
            clock: node.socket_clock.clone(),
            api,
            version,
            queued: Duration::from_micros(connection.waited.load(Ordering::Relaxed)),
            is_of_follower: AtomicBool::new(false),
        }))
    }

    /// Counts the request as a fetch of a follower.
    pub(crate) fn is_of_follower(&self) {
        self.is_of_follower.store(true, Ordering::Relaxed);
    }

    /// Counts the errors in the response.
    pub(crate) fn count_errors(&self, response: &mut dyn Fields) {
        if let Some(Counters { requests, .. }) = self.metrics.counters() {
            response.each_field(self.version, &mut |field| self.look_at(field.value, requests));
        }
    }

    fn look_at(&self, value: Value<'_>, requests: &Requests) {
        match value {
            Value::Error(code) if !code.is_none() => requests.record_error(self.kind(), code.code()),
            Value::Struct(inner) => {
                inner.each_field(self.version, &mut |field| self.look_at(field.value, requests));
            }
            Value::List(items) => items.each_item(&mut |item| self.look_at(item, requests)),
            _ => {}
        }
    }

    /// Counts the request when its reply is ready. The time in which `reply` works is the broker's own.
    pub(crate) fn measure(self: Arc<Meter>, mut reply: ReplyFuture) -> ReplyFuture {
        Box::pin(async move {
            let (begun, mut local) = (self.clock.monotonic(), Duration::ZERO);
            let reply = poll_fn(|context| {
                let resumed = self.clock.monotonic();
                let polled = reply.as_mut().poll(context);
                local += self.clock.monotonic().saturating_sub(resumed);
                polled
            })
            .await;
            if let Reply::NotController = &reply {
                // Another node answers the request, and counts it.
                return reply;
            }
            let throttled = if let Reply::Mute(_, time) = &reply { *time } else { Duration::ZERO };
            let remote = self.clock.monotonic().saturating_sub(begun + local);
            if let Some(Counters { requests, .. }) = self.metrics.counters() {
                let durations = Durations { queued: self.queued, local, remote, throttled };
                requests.record(self.kind(), self.version, durations);
            }
            reply
        })
    }

    fn kind(&self) -> usize {
        match self.is_of_follower.load(Ordering::Relaxed) {
            true => FOLLOWER_FETCH,
            // The table is in the order of the keys.
            false => ApiKey::ALL.binary_search(&self.api).unwrap_or(usize::MAX),
        }
    }
}
