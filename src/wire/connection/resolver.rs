//! Resolves the host names of a node's peers, so that slow or failing DNS only delays connections.
//!
//! Each name has at most one lookup in flight, which outlives the request that started it. While lookups are slow or
//! fail, the last known addresses stay in use. They may be stale, so `node_dialer` verifies each peer.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::ConnectionFactory;

/// How long a successful lookup is reused.
const CACHE_TTL: Duration = Duration::from_secs(1);
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(2);
/// How long a lookup may take before callers use the previous result.
const REFRESH_WAIT: Duration = Duration::from_millis(100);
/// A lookup that takes this long is logged.
const SLOW_LOOKUP: Duration = Duration::from_secs(1);

/// The addresses of a host, or the error message from its lookup.
type LookupResult = Result<Vec<String>, String>;

/// The DNS lookup state of one host name. Times are on the monotonic clock.
#[derive(Debug, Default)]
struct HostLookupState {
    /// The last known addresses, or the last error if there never were any.
    result: Option<LookupResult>,
    in_flight_since: Option<Duration>,
    next_lookup_at: Duration,
    /// Zero unless the last lookup failed.
    backoff: Duration,
    was_slow: bool,
}

impl HostLookupState {
    /// Marks a lookup as in flight if one is due, and returns whether the caller must start it.
    fn try_begin_lookup(&mut self, now: Duration) -> bool {
        let is_due = self.in_flight_since.is_none() && now >= self.next_lookup_at;
        if is_due {
            self.in_flight_since = Some(now);
        }
        is_due
    }

    fn finish(&mut self, result: LookupResult, now: Duration) {
        self.was_slow = self.in_flight_since.take().is_some_and(|since| now >= since + SLOW_LOOKUP);
        if result.is_ok() {
            self.backoff = Duration::ZERO;
            self.next_lookup_at = now + CACHE_TTL;
        } else {
            self.backoff = (self.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
            self.next_lookup_at = now + self.backoff;
        }

        if result.is_ok() || !matches!(self.result, Some(Ok(_))) {
            self.result = Some(result);
        }
    }
}

/// A node's DNS cache.
#[derive(Debug, Default)]
pub(super) struct HostResolver {
    hosts: Mutex<HashMap<String, watch::Sender<HostLookupState>>>,
}

impl HostResolver {
    /// Returns the addresses of `host`. Only the first lookup of a name is awaited in full.
    pub(super) async fn resolve(&self, connector: &ConnectionFactory, host: &str) -> LookupResult {
        if host.is_empty() {
            return Err("its address is not known yet".to_owned());
        }
        if host.parse::<IpAddr>().is_ok() {
            return Ok(vec![host.to_owned()]);
        }

        let state = self.hosts.lock().entry(host.to_owned()).or_default().clone();
        if state.send_if_modified(|state| state.try_begin_lookup(connector.clock.monotonic())) {
            connector.spawn(look_up(connector.clone(), host.to_owned(), state.clone()));
        }

        let mut updates = state.subscribe();
        // Wait only briefly for a refresh, so that a slow name server cannot delay connections to a known host.
        let in_flight_since = state.borrow().in_flight_since;
        if let Some(since) = in_flight_since {
            let has_result = state.borrow().result.is_some();
            tokio::select! {
                biased;
                _ = updates.changed() => {}
                () = connector.clock.sleep_until(since + REFRESH_WAIT), if has_result => {}
            }
        }
        let result = state.borrow().result.clone();
        result.unwrap_or_else(|| Err("the DNS lookup has not finished".to_owned()))
    }
}

/// Runs one lookup. A persistent problem is logged once.
async fn look_up(connector: ConnectionFactory, host: String, state: watch::Sender<HostLookupState>) {
    let was_slow = state.borrow().was_slow;
    let was_failing = !state.borrow().backoff.is_zero();

    let mut lookup = connector.transport.resolve(&host);
    let result = tokio::select! {
        biased;
        result = &mut lookup => result,
        () = connector.clock.sleep(SLOW_LOOKUP), if !was_slow => {
            tracing::warn!(%host, "a DNS lookup is taking over {SLOW_LOOKUP:?}: check this machine's name servers");
            lookup.await
        }
    };

    match &result {
        Err(error) if !was_failing => {
            tracing::warn!(%host, %error, "cannot resolve a node's host name: retrying. Check its spelling and DNS record");
        }
        Ok(_) if was_failing => tracing::info!(%host, "resolved a node's host name"),
        _ => {}
    }
    let result = result.map_err(|error| error.to_string());
    state.send_modify(|state| state.finish(result, connector.clock.monotonic()));
}
