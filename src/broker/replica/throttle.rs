//! Throttled replication (KIP-73) with two quotas for the throttled partitions: one for the bytes that this broker
//! sends to followers, and one for the bytes that it fetches from leaders.
//!
//! | side | a partition is throttled by | over the quota | never held back |
//! |---|---|---|---|
//! | leader | `leader.replication.throttled.replicas` | a follower gets no records of it | a replica in the ISR |
//! | follower | `follower.replication.throttled.replicas` | it is not fetched | one caught up at its last fetch |
//!
//! The traffic of in-sync replicas counts too, so that all replication of throttled partitions stays within the limit
//! as far as possible. The limits are `leader.replication.throttled.rate` and `follower.replication.throttled.rate`.

use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::quota::{ByteRateQuota, QuotaWindows};

/// The roles in which this broker throttles a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ThrottledReplicaRoles {
    /// As leader.
    pub as_leader: bool,
    /// As follower.
    pub as_follower: bool,
}

/// The limits of a broker, in bytes per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicationThrottleRates {
    /// `leader.replication.throttled.rate`
    pub leader: u64,
    /// `follower.replication.throttled.rate`
    pub follower: u64,
}

/// The throttles of both sides of a broker.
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

/// One side: a quota that all throttled partitions share.
#[derive(Debug, Default)]
pub(super) struct ReplicationThrottle {
    quota: Mutex<ByteRateQuota>,
}

impl ReplicationThrottle {
    /// Returns when bytes may be transferred again, or `None` if they may now.
    pub(super) fn free_at(&self, now: Duration) -> Option<Duration> {
        self.quota.lock().free_at(now)
    }

    /// Counts transferred bytes.
    pub(super) fn record(&self, bytes: usize, now: Duration) {
        self.quota.lock().record(bytes as u64, now);
    }
}
