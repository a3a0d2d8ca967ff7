//! Counts the requests and connections of one client, for its metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::ConnectionState;

/// The counters that all connections of a client update. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct TrafficCounters(Arc<SharedCounters>);

#[derive(Debug, Default)]
struct SharedCounters {
    requests: AtomicU64,
    request_bytes: AtomicU64,
    connections: Mutex<Vec<Weak<ConnectionState>>>,
}

/// A client's traffic at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct TrafficSnapshot {
    /// The number of requests sent, excluding SASL exchanges.
    pub requests: u64,
    /// The size of those requests, including their length prefixes and headers.
    pub request_bytes: u64,
    /// The number of requests awaiting a response.
    pub requests_in_flight: u64,
    /// The number of open connections that have completed their handshakes.
    pub connections: u64,
}

impl TrafficCounters {
    pub(crate) fn record_request(&self, bytes: usize) {
        self.0.requests.fetch_add(1, Ordering::Relaxed);
        self.0.request_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn add_connection(&self, connection: &Arc<ConnectionState>) {
        let mut connections = self.0.connections.lock();
        connections.retain(|known| known.strong_count() > 0);
        connections.push(Arc::downgrade(connection));
    }

    /// Returns the current values.
    pub fn snapshot(&self) -> TrafficSnapshot {
        let mut snapshot = TrafficSnapshot {
            requests: self.0.requests.load(Ordering::Relaxed),
            request_bytes: self.0.request_bytes.load(Ordering::Relaxed),
            ..TrafficSnapshot::default()
        };

        for connection in self.0.connections.lock().iter().filter_map(Weak::upgrade) {
            if !connection.is_closed.load(Ordering::Acquire) {
                snapshot.connections += 1;
                snapshot.requests_in_flight += connection.in_flight.load(Ordering::Relaxed) as u64;
            }
        }
        snapshot
    }
}
