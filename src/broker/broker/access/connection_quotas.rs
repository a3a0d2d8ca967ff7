//! Limits how fast clients open connections.
//!
//! | limit | effect |
//! |---|---|
//! | `max.connection.creation.rate` | the listener pauses before it accepts the next connection |
//! | `connection_creation_rate` of an address | further connections from the address are held unserved, then closed |
//!
//! Each pause is at most [`MAX_CONNECTION_DELAY`], as in Apache Kafka. Listeners for other nodes are exempt.

use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::token_bucket::TokenBucket;
use strandline_config::broker as key;

use crate::access::AccessControl;
use crate::access::quota_buckets::QuotaBuckets;

/// The maximum time for which a connection quota delays a listener or a connection.
const MAX_CONNECTION_DELAY: Duration = Duration::from_secs(1);

/// Token buckets for the broker-wide and per-address connection rates.
#[derive(Debug, Default)]
pub(crate) struct ConnectionQuotas {
    broker_wide: Mutex<Option<TokenBucket>>,
    by_address: Mutex<QuotaBuckets<IpAddr>>,
}

impl AccessControl {
    /// Counts a new client connection. Returns how long the listener must pause before accepting the next connection.
    pub fn count_connection(&self) -> Duration {
        let rate = self.node.values().get(key::MAX_CONNECTION_CREATION_RATE);
        if rate == i32::MAX {
            return Duration::ZERO;
        }

        let rate = f64::from(rate);
        let now = self.node.socket_clock.monotonic();
        let mut shared_bucket = self.connection_quotas.broker_wide.lock();
        let bucket = shared_bucket.get_or_insert_with(|| TokenBucket::new(rate, self.burst_windows.traffic, now));
        bucket.set_rate(rate, now);
        bucket.spend(1.0, now).min(MAX_CONNECTION_DELAY)
    }

    /// Counts a new connection from `address`. If the address is over its quota, returns how long to hold the
    /// connection before closing it.
    pub fn refuse_connection(&self, address: IpAddr) -> Option<Duration> {
        let rate = self.metadata.read(|image| image.quotas().connection_rate(address))?;
        let now = self.node.socket_clock.monotonic();
        let mut by_address = self.connection_quotas.by_address.lock();
        let bucket = by_address.bucket(address, rate, self.burst_windows.traffic, now);
        bucket.try_spend(1.0, now).err().map(|wait| wait.min(MAX_CONNECTION_DELAY))
    }
}
