//! Limits the number of connections, and chooses which ones to close when a limit is lowered.
//!
//! | limit | effect |
//! |---|---|
//! | `max.connections` | at this number, the listener accepts no more connections: new ones wait in the system's backlog |
//! | `max.connections.per.ip`, `max.connections.per.ip.overrides` | a further connection from the same address is accepted and closed at once |
//!
//! They may change while the broker runs. If `max.connections` is set below the current number, the connections that
//! were idle longest are closed. Apache Kafka does the same. Nothing in this module reads a socket or a clock.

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
    here: Mutex<OpenConnections>,
    left: Notify,
}

#[derive(Debug, Default)]
struct OpenConnections {
    next: u64,
    members: HashMap<u64, Arc<TrackedConnection>>,
    by_address: HashMap<IpAddr, usize>,
}

#[derive(Debug)]
struct TrackedConnection {
    address: IpAddr,
    /// The last activity, in nanoseconds of the broker's clock.
    active_at: AtomicU64,
    must_close: Notify,
    closer: OnceLock<StreamHandle>,
}

/// A connection's slot, which is released when this is dropped.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    id: u64,
    member: Arc<TrackedConnection>,
    gate: ConnectionLimiter,
}

impl ConnectionLimiter {
    /// Returns the number of connections.
    pub(super) fn count(&self) -> usize {
        self.inner.here.lock().members.len()
    }

    /// Returns a slot for a connection from `address`, which may have at most `most`. Otherwise returns its number of
    /// connections.
    pub(super) fn enter(&self, address: IpAddr, most: usize, now: Duration) -> Result<ConnectionPermit, usize> {
        let mut here = self.inner.here.lock();
        let count = here.by_address.get(&address).copied().unwrap_or(0);
        if count >= most {
            return Err(count);
        }
        here.by_address.insert(address, count + 1);
        let member = Arc::new(TrackedConnection {
            address,
            active_at: AtomicU64::new(nanos(now)),
            must_close: Notify::new(),
            closer: OnceLock::new(),
        });
        let id = here.next;
        here.next += 1;
        here.members.insert(id, member.clone());
        Ok(ConnectionPermit { id, member, gate: self.clone() })
    }

    /// Closes the connections that were idle longest until at most `most` are left.
    pub(super) fn shrink(&self, most: usize) {
        let here = self.inner.here.lock();
        let excess = here.members.len().saturating_sub(most);
        if excess == 0 {
            return;
        }
        let mut members: Vec<&Arc<TrackedConnection>> = here.members.values().collect();
        members.sort_unstable_by_key(|member| member.active_at.load(Ordering::Relaxed));
        members[..excess].iter().for_each(|member| member.must_close.notify_one());
    }

    /// Closes the connections without activity since `since`, even if their tasks are blocked. Returns their number.
    pub(super) fn close_inactive(&self, since: Duration) -> usize {
        let mut count = 0;
        for member in self.inner.here.lock().members.values() {
            let is_inactive = member.active_at.load(Ordering::Relaxed) < nanos(since);
            if is_inactive && member.closer.get().is_some_and(StreamHandle::close) {
                member.must_close.notify_one();
                count += 1;
            }
        }
        count
    }

    /// Waits until a connection has ended since the last call.
    pub(super) async fn left(&self) {
        self.inner.left.notified().await;
    }
}

impl ConnectionPermit {
    /// Lets [`ConnectionLimiter::close_inactive`] close the connection's stream.
    pub(super) fn set_closer(&self, closer: StreamHandle) {
        self.member.closer.get_or_init(|| closer);
    }

    /// Records activity on the connection.
    pub(super) fn touch(&self, now: Duration) {
        self.member.active_at.store(nanos(now), Ordering::Relaxed);
    }

    /// Waits until the connection must be closed.
    pub(super) async fn must_close(&self) {
        self.member.must_close.notified().await;
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut here = self.gate.inner.here.lock();
        here.members.remove(&self.id);
        if let Some(count) = here.by_address.get_mut(&self.member.address) {
            *count -= 1;
            if *count == 0 {
                here.by_address.remove(&self.member.address);
            }
        }
        drop(here);
        self.gate.inner.left.notify_one();
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const HOME: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
    const AWAY: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
    const NOW: Duration = Duration::from_secs(1);

    #[test]
    fn each_address_has_places_of_its_own_and_gets_them_back() {
        let gate = ConnectionLimiter::default();
        let first = gate.enter(HOME, 2, NOW).unwrap();
        let _second = gate.enter(HOME, 2, NOW).unwrap();
        assert_eq!(gate.enter(HOME, 2, NOW).unwrap_err(), 2);
        let away = gate.enter(AWAY, 2, NOW).unwrap();
        assert_eq!((gate.count(), gate.left().now_or_never()), (3, None));
        drop(first);
        assert_eq!((gate.count(), gate.left().now_or_never()), (2, Some(())));
        gate.enter(HOME, 2, NOW).unwrap();
        drop(away);
        assert!(!gate.inner.here.lock().by_address.contains_key(&AWAY));
    }

    #[test]
    fn the_longest_silent_leave_first() {
        let gate = ConnectionLimiter::default();
        let places: Vec<ConnectionPermit> = (0..4).map(|_| gate.enter(HOME, 9, NOW).unwrap()).collect();
        for (place, seconds) in places.iter().zip([40, 10, 30, 20]) {
            place.touch(Duration::from_secs(seconds));
        }
        gate.shrink(4);
        let closed = |places: &[ConnectionPermit]| -> Vec<bool> {
            places.iter().map(|place| place.must_close().now_or_never().is_some()).collect()
        };
        assert_eq!(closed(&places), [false; 4]);
        gate.shrink(2);
        assert_eq!(closed(&places), [false, true, false, true]);
    }
}
