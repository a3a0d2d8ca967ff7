//! Tracks failures that keep a client from reaching its cluster, so that they are logged early and included in the
//! final error.
//!
//! Clients retry for a minute or two, because most failures are temporary. A failure that lasts longer than `EARLY` is
//! logged once, so that a misspelt topic or an unreachable address is visible within two seconds.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use strandline_connection::ClientError;

/// How long a failure may last before it is logged.
pub const EARLY: Duration = Duration::from_millis(500);
/// How long after its last occurrence a failure is still reported as the cause of a timeout.
const RECENT: Duration = Duration::from_secs(15);

/// How long to wait for a missing topic that no other application is expected to create. This allows a new topic's
/// metadata to reach all brokers.
pub const MISSING: Duration = Duration::from_secs(1);

/// Logs a failure after which the client retries.
pub fn warn(error: &ClientError) {
    tracing::warn!("{}; trying again", error.to_string().trim_end_matches('.'));
}

/// The current failures, by subject: an address, a topic, a group.
#[derive(Debug, Default)]
pub struct ConnectionErrors(Mutex<HashMap<String, OngoingConnectionError>>);

#[derive(Debug)]
struct OngoingConnectionError {
    /// The monotonic time of the first failure. `last_failed_at` is the time of the most recent one.
    first_failed_at: Duration,
    last_failed_at: Duration,
    error: ClientError,
    is_logged: bool,
}

impl ConnectionErrors {
    /// Records a failure of the subject `what` at monotonic time `now`, and logs it once it has lasted long enough.
    pub fn record_failure(&self, what: &str, now: Duration, error: &ClientError) {
        self.record_failure_since(what, now, now, error);
    }

    /// Like [`ConnectionErrors::record_failure`], for a failure that started at `since`.
    pub fn record_failure_since(&self, what: &str, since: Duration, now: Duration, error: &ClientError) {
        let mut errors = self.0.lock();
        let first_failure = || OngoingConnectionError {
            first_failed_at: since,
            last_failed_at: now,
            error: error.clone(),
            is_logged: false,
        };
        let ongoing = errors.entry(what.to_owned()).or_insert_with(first_failure);
        ongoing.last_failed_at = now;
        ongoing.error = error.clone();

        let should_log = !ongoing.is_logged && now.saturating_sub(ongoing.first_failed_at.min(since)) >= EARLY;
        ongoing.is_logged |= should_log;
        drop(errors);

        if should_log {
            warn(error);
        }
    }

    /// Records that the subject `what` has recovered.
    pub fn record_recovery(&self, what: &str) {
        let mut errors = self.0.lock();
        if !errors.is_empty() && errors.remove(what).is_some_and(|ongoing| ongoing.is_logged) {
            drop(errors);
            tracing::info!("{what} works again");
        }
    }

    /// Returns the latest failure, if it is recent.
    pub fn latest(&self, now: Duration) -> Option<ClientError> {
        let errors = self.0.lock();
        let recent = errors.values().filter(|ongoing| now.saturating_sub(ongoing.last_failed_at) <= RECENT);
        recent.max_by_key(|ongoing| ongoing.last_failed_at).map(|ongoing| ongoing.error.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn persistent_failure_is_logged_once() {
        let troubles = ConnectionErrors::default();
        let error = ClientError::Closed("client");
        let logged = |troubles: &ConnectionErrors| troubles.0.lock().get("a").map(|trouble| trouble.is_logged);
        troubles.record_failure("a", Duration::from_secs(10), &error);
        assert_eq!(logged(&troubles), Some(false));
        troubles.record_failure("a", Duration::from_secs(11), &error);
        assert_eq!(logged(&troubles), Some(true));
        assert!(troubles.latest(Duration::from_secs(12)).is_some());
        assert!(troubles.latest(Duration::from_secs(60)).is_none());
        troubles.record_recovery("a");
        assert_eq!(logged(&troubles), None);
    }
}
