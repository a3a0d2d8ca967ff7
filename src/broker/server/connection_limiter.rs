//! Limits the number of connections, and chooses which to close when a limit is lowered.
//!
//! | limit | effect |
//! |---|---|
//! | `max.connections` | at the limit, the listener stops accepting, and new connections wait in the kernel's backlog |
//! | `max.connections.per.ip`, `max.connections.per.ip.overrides` | further connections from the same address are accepted and closed immediately |
//!
//! The limits can change at run time. If `max.connections` drops below the current count, the least recently used
//! connections are closed, as in Apache Kafka. Nothing in this module reads a socket or a clock.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::closable_stream::StreamHandle;

/// Counts the connections of a listener. Clones share the count.
#[derive(Debug, Clone, Default)]
pub(super) struct ConnectionLimiter {
    inner: Arc<ConnectionLimiterInner>,
}

#[derive(Debug, Default)]
struct ConnectionLimiterInner {
    open_connections: Mutex<OpenConnections>,
    connection_closed: Notify,
}

#[derive(Debug, Default)]
struct OpenConnections {
    next_id: u64,
    connections: HashMap<u64, Arc<TrackedConnection>>,
    by_address: HashMap<IpAddr, usize>,
}

#[derive(Debug)]
struct TrackedConnection {
    address: IpAddr,
    /// The time of the last activity, in nanoseconds on the broker's clock.
    active_at: AtomicU64,
    must_close: Notify,
    closer: OnceLock<StreamHandle>,
}

/// A connection's slot, which is released on drop.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    id: u64,
    connection: Arc<TrackedConnection>,
    limiter: ConnectionLimiter,
}

impl ConnectionLimiter {
    /// Returns the number of connections.
    pub(super) fn count(&self) -> usize {
        self.inner.open_connections.lock().connections.len()
    }

    /// Admits a connection from `address`. If the address already has `limit` connections, returns its connection count
    /// as the error.
    pub(super) fn admit(&self, address: IpAddr, limit: usize, now: Duration) -> Result<ConnectionPermit, usize> {
        let mut connections = self.inner.open_connections.lock();
        let count = connections.by_address.get(&address).copied().unwrap_or(0);
        if count >= limit {
            return Err(count);
        }

        connections.by_address.insert(address, count + 1);
        let connection = Arc::new(TrackedConnection {
            address,
            active_at: AtomicU64::new(nanos(now)),
            must_close: Notify::new(),
            closer: OnceLock::new(),
        });

        let id = connections.next_id;
        connections.next_id += 1;
        connections.connections.insert(id, connection.clone());
        Ok(ConnectionPermit { id, connection, limiter: self.clone() })
    }

    /// Closes the least recently used connections until at most `limit` remain.
    pub(super) fn shrink(&self, limit: usize) {
        let connections = self.inner.open_connections.lock();
        let excess = connections.connections.len().saturating_sub(limit);
        if excess == 0 {
            return;
        }

        let mut members: Vec<&Arc<TrackedConnection>> = connections.connections.values().collect();
        members.sort_unstable_by_key(|member| member.active_at.load(Ordering::Relaxed));
        for member in &members[..excess] {
            member.must_close.notify_one();
        }
    }

    /// Closes the connections that have been inactive since `since`, even if their tasks are blocked. Returns how many
    /// were closed.
    pub(super) fn close_inactive(&self, since: Duration) -> usize {
        let mut count = 0;
        for member in self.inner.open_connections.lock().connections.values() {
            let is_inactive = member.active_at.load(Ordering::Relaxed) < nanos(since);
            if is_inactive && member.closer.get().is_some_and(StreamHandle::close) {
                member.must_close.notify_one();
                count += 1;
            }
        }
        count
    }

    /// Waits until a connection has closed since the last call.
    pub(super) async fn wait_for_close(&self) {
        self.inner.connection_closed.notified().await;
    }
}

impl ConnectionPermit {
    /// Lets [`ConnectionLimiter::close_inactive`] close the connection's stream.
    pub(super) fn set_closer(&self, closer: StreamHandle) {
        self.connection.closer.get_or_init(|| closer);
    }

    /// Records activity on the connection.
    pub(super) fn touch(&self, now: Duration) {
        self.connection.active_at.store(nanos(now), Ordering::Relaxed);
    }

    /// Waits until the connection must be closed.
    pub(super) async fn must_close(&self) {
        self.connection.must_close.notified().await;
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut connections = self.limiter.inner.open_connections.lock();
        connections.connections.remove(&self.id);
        if let Some(count) = connections.by_address.get_mut(&self.connection.address) {
            *count -= 1;
            if *count == 0 {
                connections.by_address.remove(&self.connection.address);
            }
        }
        drop(connections);
        self.limiter.inner.connection_closed.notify_one();
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const LOCAL_ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
    const REMOTE_ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
    const NOW: Duration = Duration::from_secs(1);

    #[test]
    fn per_address_slots_are_independent_and_released_on_drop() {
        let limiter = ConnectionLimiter::default();
        let first = limiter.admit(LOCAL_ADDRESS, 2, NOW).unwrap();
        let _second = limiter.admit(LOCAL_ADDRESS, 2, NOW).unwrap();
        assert_eq!(limiter.admit(LOCAL_ADDRESS, 2, NOW).unwrap_err(), 2);
        let remote = limiter.admit(REMOTE_ADDRESS, 2, NOW).unwrap();
        assert_eq!((limiter.count(), limiter.wait_for_close().now_or_never()), (3, None));
        drop(first);
        assert_eq!((limiter.count(), limiter.wait_for_close().now_or_never()), (2, Some(())));
        limiter.admit(LOCAL_ADDRESS, 2, NOW).unwrap();
        drop(remote);
        assert!(!limiter.inner.open_connections.lock().by_address.contains_key(&REMOTE_ADDRESS));
    }

    #[test]
    fn shrink_closes_least_recently_used_connections() {
        let limiter = ConnectionLimiter::default();
        let permits: Vec<ConnectionPermit> = (0..4).map(|_| limiter.admit(LOCAL_ADDRESS, 9, NOW).unwrap()).collect();
        for (permit, seconds) in permits.iter().zip([40, 10, 30, 20]) {
            permit.touch(Duration::from_secs(seconds));
        }
        limiter.shrink(4);
        let closed = |permits: &[ConnectionPermit]| -> Vec<bool> {
            permits.iter().map(|permit| permit.must_close().now_or_never().is_some()).collect()
        };
        assert_eq!(closed(&permits), [false; 4]);
        limiter.shrink(2);
        assert_eq!(closed(&permits), [false, true, false, true]);
    }
}
