//! The broker settings that every fetch needs. Each connection caches them, because a lookup by name is slow.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_config::{ConfigValues, broker as key};

use crate::health;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FetchConfig {
    /// `fetch.max.bytes`
    pub(crate) max_bytes: i32,
    /// How long a follower counts as present after its fetch has timed out.
    pub(crate) follower_grace: Duration,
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
        }
        *config
    }
}
