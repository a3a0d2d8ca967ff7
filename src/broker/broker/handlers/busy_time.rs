//! Measures how long a request keeps the broker's threads busy, for the `request_percentage` quota.
//!
//! Only time spent polling the request's future counts, not time spent waiting for records, other brokers or the disk.
//! Requests are measured only if their client has this quota.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::clock::SharedClock;
use strandline_metadata::quotas::REQUEST_PERCENTAGE;
use strandline_protocol::ApiKey;

use crate::access::AccessControl;
use crate::access::client_quotas::ClientQuotaLimit;
use crate::{Connection, Listener, ResponseActionFuture};

/// APIs that are exempt from the quota: inter-broker requests, and requests whose responses cannot throttle a client.
const EXEMPT: [ApiKey; 3] = [ApiKey::WriteTxnMarkers, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];

/// Measures one request.
#[derive(Debug)]
pub(super) struct RequestQuotaTimer {
    clock: SharedClock,
    /// `None` if the request turns out to be exempt.
    limit: Mutex<Option<ClientQuotaLimit>>,
    times: Mutex<RequestQuotaTimerState>,
}

#[derive(Debug, Default)]
struct RequestQuotaTimerState {
    /// The total duration of all earlier polls.
    earlier_polls: Duration,
    /// When the current poll started.
    poll_started_at: Duration,
}

impl RequestQuotaTimer {
    /// Starts a timer for a new request. Returns `None` if the request is exempt or its client has no such quota.
    pub(super) fn new(
        access: &AccessControl,
        connection: &Connection,
        api: ApiKey,
        client_id: Option<&str>,
    ) -> Option<Arc<RequestQuotaTimer>> {
        if connection.listener == Listener::Controller || EXEMPT.contains(&api) {
            return None;
        }
        let limit = access.client_limit(REQUEST_PERCENTAGE, connection, client_id.unwrap_or_default())?;
        Some(Arc::new(RequestQuotaTimer::with_limit(access.node.socket_clock.clone(), Some(limit))))
    }

    fn with_limit(clock: SharedClock, limit: Option<ClientQuotaLimit>) -> RequestQuotaTimer {
        RequestQuotaTimer { clock, limit: Mutex::new(limit), times: Mutex::default() }
    }

    /// Exempts the request from the quota, because a follower sent it.
    pub(super) fn exempt(&self) {
        *self.limit.lock() = None;
    }

    /// Measures the polls of `reply`.
    pub(super) fn measure(self: Arc<RequestQuotaTimer>, mut reply: ResponseActionFuture) -> ResponseActionFuture {
        Box::pin(poll_fn(move |context| {
            self.times.lock().poll_started_at = self.clock.monotonic();
            let polled = reply.as_mut().poll(context);
            let elapsed = self.elapsed();
            self.times.lock().earlier_polls = elapsed;
            polled
        }))
    }

    /// Charges the busy time so far to the quota, and returns the client's throttle time. Must be called from within
    /// the request's own future.
    pub(super) fn count(&self, access: &AccessControl) -> Duration {
        let limit = self.limit.lock().take();
        limit.map(|limit| access.count_time(&limit, self.elapsed())).unwrap_or_default()
    }

    /// Returns the request's total busy time. Only valid during a poll.
    fn elapsed(&self) -> Duration {
        let times = self.times.lock();
        times.earlier_polls + self.clock.monotonic().saturating_sub(times.poll_started_at)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use strandline_common::clock::ManualClock;

    use super::*;
    use crate::ResponseAction;

    #[test]
    fn only_time_spent_polling_is_measured() {
        let clock = ManualClock::new(0);
        let busy = Arc::new(RequestQuotaTimer::with_limit(clock.clone(), None));
        let own = busy.clone();
        let working = clock.clone();
        let mut is_first = true;
        let reply: ResponseActionFuture = Box::pin(poll_fn(move |_| {
            working.advance(Duration::from_millis(3));
            if std::mem::take(&mut is_first) {
                return std::task::Poll::Pending;
            }
            assert_eq!(own.elapsed(), Duration::from_millis(6));
            std::task::Poll::Ready(ResponseAction::Nothing)
        }));
        let mut measured = busy.measure(reply);
        assert!((&mut measured).now_or_never().is_none());
        clock.advance(Duration::from_secs(5));
        assert!((&mut measured).now_or_never().is_some());
    }
}
