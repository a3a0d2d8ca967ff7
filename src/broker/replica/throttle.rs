//! Replication throttling (KIP-73). Throttled partitions share two quotas: one for the bytes that this broker sends to
//! followers, and one for the bytes that it fetches from leaders.
//!
//! | side | throttled partitions | when over quota | exempt |
//! |---|---|---|---|
//! | leader | `leader.replication.throttled.replicas` | followers receive no records | replicas in the ISR |
//! | follower | `follower.replication.throttled.replicas` | fetching pauses | caught up at the last fetch |
//!
//! Traffic from exempt replicas still counts against the quota, to keep the total within the limit as far as possible.
//! The limits are `leader.replication.throttled.rate` and `follower.replication.throttled.rate`.

use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::quota::{ByteRateQuota, QuotaWindows};

/// The roles in which this broker throttles a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ThrottledReplicaRoles {
    /// Whether the partition is throttled when this broker leads it.
    pub as_leader: bool,
    /// Whether the partition is throttled when this broker follows it.
    pub as_follower: bool,
}

/// A broker's replication rate limits, in bytes per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicationThrottleRates {
    /// `leader.replication.throttled.rate`
    pub leader: u64,
    /// `follower.replication.throttled.rate`
    pub follower: u64,
}

/// A broker's leader-side and follower-side throttles.
#[derive(Debug, Default)]
pub(super) struct ReplicationThrottles {
    pub(super) leader: ReplicationThrottle,
    pub(super) follower: ReplicationThrottle,
}

impl ReplicationThrottles {
    pub(super) fn set_rates(&self, rates: ReplicationThrottleRates) {
        self.leader.quota.lock().set_rate(rates.leader);
        self.follower.quota.lock().set_rate(rates.follower);
    }

    pub(super) fn set_windows(&self, windows: QuotaWindows) {
        self.leader.quota.lock().set_windows(windows);
        self.follower.quota.lock().set_windows(windows);
    }
}

/// The quota that all throttled partitions share on one side (leader or follower).
#[derive(Debug, Default)]
pub(super) struct ReplicationThrottle {
    quota: Mutex<ByteRateQuota>,
}

impl ReplicationThrottle {
    /// Returns when the quota next allows a transfer, or `None` if it allows one now.
    pub(super) fn free_at(&self, now: Duration) -> Option<Duration> {
        self.quota.lock().free_at(now)
    }

    /// Counts transferred bytes.
    pub(super) fn record(&self, bytes: usize, now: Duration) {
        self.quota.lock().record(bytes as u64, now);
    }
}
