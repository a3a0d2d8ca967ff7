//! Counts the connections of each listener.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::MonotonicCounter;

/// Connection counters for all listeners.
#[derive(Debug, Default)]
pub struct ConnectionMetrics {
    listeners: Mutex<BTreeMap<String, Arc<ListenerCounters>>>,
}

/// A snapshot of one listener's connection counters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerConnectionCounts {
    /// The listener's name.
    pub listener: String,
    /// The number of connections that have ever been opened.
    pub total_opened: u64,
    /// The number of connections that are still open.
    pub currently_open: u64,
}

#[derive(Debug, Default)]
struct ListenerCounters {
    opened: MonotonicCounter,
    closed: MonotonicCounter,
}

/// A guard that counts as one open connection until it is dropped.
#[derive(Debug)]
pub struct ConnectionCountGuard {
    listener: Arc<ListenerCounters>,
}

impl ConnectionMetrics {
    /// Counts a new connection to the listener with this name.
    pub fn open(&self, listener: &str) -> ConnectionCountGuard {
        let mut listeners = self.listeners.lock();
        let listener = match listeners.get(listener) {
            Some(known) => known.clone(),
            None => listeners.entry(listener.to_owned()).or_default().clone(),
        };
        listener.opened.add(1);
        ConnectionCountGuard { listener }
    }

    /// Returns the connection counts of each listener.
    pub fn all(&self) -> Vec<ListenerConnectionCounts> {
        let listeners = self.listeners.lock();
        let read = |(name, listener): (&String, &Arc<ListenerCounters>)| {
            // Read `closed` first, so that it can never exceed `opened`.
            let closed = listener.closed.get();
            let opened = listener.opened.get();
            ListenerConnectionCounts { listener: name.clone(), total_opened: opened, currently_open: opened - closed }
        };
        listeners.iter().map(read).collect()
    }
}

impl Drop for ConnectionCountGuard {
    fn drop(&mut self) {
        self.listener.closed.add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_open_until_it_is_dropped() {
        let connections = ConnectionMetrics::default();
        let first = connections.open("PLAINTEXT");
        let _second = connections.open("PLAINTEXT");
        let _other = connections.open("SSL");
        drop(first);
        let counts: Vec<_> = connections
            .all()
            .into_iter()
            .map(|counts| (counts.listener, counts.total_opened, counts.currently_open))
            .collect();
        assert_eq!(counts, [("PLAINTEXT".to_owned(), 2, 1), ("SSL".to_owned(), 1, 1)]);
    }
}
