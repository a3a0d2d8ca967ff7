//! The broker settings that every fetch needs. Each connection caches them, because a lookup by name is slow.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_config::{ConfigValues, broker as key};

use crate::health;
use crate::timers::BrokerTimers;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FetchConfig {
    /// `fetch.max.bytes`
    pub(crate) max_bytes: i32,
    /// How long a follower counts as present after its fetch has timed out.
    follower_grace: Duration,
    max_follower_presence: Duration,
    /// The limit for a follower's `replica.fetch.wait.max.ms`.
    pub(crate) max_follower_wait_ms: i32,
}

impl FetchConfig {
    /// Returns how long a follower counts as present after a fetch that waits for up to `max_wait_ms`.
    pub(crate) fn follower_presence(&self, max_wait_ms: i32) -> Duration {
        let max_wait = Duration::from_millis(u64::try_from(max_wait_ms).unwrap_or(0));
        self.max_follower_presence.min(max_wait + self.follower_grace)
    }
}

/// A cached [`FetchConfig`], with a weak reference to the configuration it was read from.
#[derive(Debug, Default)]
pub(crate) struct FetchConfigCache(Mutex<(Weak<ConfigValues>, FetchConfig)>);

impl FetchConfigCache {
    /// Returns the settings in `values`. A dynamic config change replaces `values`, which invalidates the cache.
    pub(crate) fn get(&self, values: &Arc<ConfigValues>) -> FetchConfig {
        let mut cached = self.0.lock();
        let (source, config) = &mut *cached;
        if !std::ptr::eq(source.as_ptr(), Arc::as_ptr(values)) {
            *source = Arc::downgrade(values);
            config.max_bytes = i32::try_from(values.get(key::FETCH_MAX_BYTES)).unwrap_or(i32::MAX);
            config.follower_grace = health::max_age(values);

            let timers = BrokerTimers::from_config(values);
            config.max_follower_presence = timers.max_follower_presence();
            config.max_follower_wait_ms = i32::try_from(timers.max_follower_wait().as_millis()).unwrap_or(i32::MAX);
        }
        *config
    }
}
