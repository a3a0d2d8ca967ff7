//! Tracks the FindCoordinator requests that are queued on a connection, so that an idle fetch can yield to them.
//!
//! After losing its coordinator connection, librdkafka sends the lookup on a connection that it also fetches from. If
//! the response takes longer than `retry.backoff.ms`, applying it fails the pending offset commit, which triggers
//! another lookup. Behind consecutive long polls, that cycle can repeat indefinitely.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use strandline_protocol::ApiKey;
use tokio::sync::Notify;

use crate::Connection;

/// A connection's coordinator lookups that have arrived but not yet started.
#[derive(Debug, Default)]
pub(crate) struct QueuedLookups {
    count: AtomicUsize,
    arrived: Notify,
}

impl QueuedLookups {
    /// Waits until at least one lookup is queued. Only one fetch per connection waits at a time.
    pub(crate) async fn wait_for_any(&self) {
        while self.count.load(Ordering::Relaxed) == 0 {
            self.arrived.notified().await;
        }
    }
}

/// Counts a lookup as queued until this guard is dropped.
pub(crate) struct QueuedLookupGuard(Arc<Connection>);

impl QueuedLookupGuard {
    /// Returns a guard if `frame` is a FindCoordinator request.
    pub(crate) fn for_request(connection: &Arc<Connection>, frame: &[u8]) -> Option<QueuedLookupGuard> {
        let key = ApiKey::from_i16(i16::from_be_bytes(*frame.first_chunk()?))?;
        if key != ApiKey::FindCoordinator {
            return None;
        }

        connection.queued_lookups.count.fetch_add(1, Ordering::Relaxed);
        connection.queued_lookups.arrived.notify_one();
        Some(QueuedLookupGuard(connection.clone()))
    }
}

impl Drop for QueuedLookupGuard {
    fn drop(&mut self) {
        self.0.queued_lookups.count.fetch_sub(1, Ordering::Relaxed);
    }
}
