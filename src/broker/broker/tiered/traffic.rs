//! Counts and limits what a broker copies to the object store and reads from it.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::quota::{ByteRateQuota, QuotaWindows};
use strandline_config::{ConfigValues, broker as key};
use strandline_tiered::names;

/// What is done with the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemoteTransferDirection {
    /// Segments are copied to it.
    Copy,
    /// Records are read from it.
    Read,
    /// Objects are deleted.
    Delete,
}

/// What was transferred for a topic in one direction.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct RemoteTransferCounts {
    pub(crate) bytes: u64,
    pub(crate) requests: u64,
    pub(crate) errors: u64,
}

impl RemoteTransferCounts {
    pub(crate) fn add(&mut self, other: &RemoteTransferCounts) {
        self.bytes += other.bytes;
        self.requests += other.requests;
        self.errors += other.errors;
    }
}

/// The traffic between this broker and the store.
#[derive(Debug, Default)]
pub(crate) struct RemoteStorageTraffic {
    quotas: [Mutex<ByteRateQuota>; 3],
    /// By topic.
    counts: Mutex<BTreeMap<String, [RemoteTransferCounts; 3]>>,
}

impl RemoteStorageTraffic {
    fn quota(&self, direction: RemoteTransferDirection) -> &Mutex<ByteRateQuota> {
        &self.quotas[direction as usize]
    }

    /// Applies the configured limits.
    pub(super) fn configure(&self, values: &ConfigValues) {
        let windows = |number: i32, seconds: i32| QuotaWindows {
            number: u32::try_from(number).unwrap_or(1),
            length: Duration::from_secs(u64::try_from(seconds).unwrap_or(1)),
        };
        let limits = [
            (
                RemoteTransferDirection::Copy,
                values.get(key::REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND),
                windows(
                    values.get(key::REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_NUM),
                    values.get(key::REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_SIZE_SECONDS),
                ),
            ),
            (
                RemoteTransferDirection::Read,
                values.get(key::REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND),
                windows(
                    values.get(key::REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_NUM),
                    values.get(key::REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_SIZE_SECONDS),
                ),
            ),
        ];
        for (direction, rate, windows) in limits {
            let mut quota = self.quota(direction).lock();
            quota.set_rate(u64::try_from(rate).unwrap_or(u64::MAX));
            quota.set_windows(windows);
        }
    }

    /// Counts a request with its bytes, or a failed one. The topic is that in the name of an object or a folder.
    pub(super) fn count(&self, object: &str, direction: RemoteTransferDirection, result: Result<usize, ()>) {
        let topic = object.split('/').nth(1).and_then(names::topic_of).map_or("", |(topic, _)| topic);
        let mut counts = self.counts.lock();
        let counts = &mut counts.entry(topic.to_owned()).or_default()[direction as usize];
        counts.requests += 1;
        match result {
            Ok(bytes) => counts.bytes += bytes as u64,
            Err(()) => counts.errors += 1,
        }
    }

    /// Adds bytes to the quota.
    pub(super) fn record(&self, direction: RemoteTransferDirection, bytes: usize, now: Duration) {
        self.quota(direction).lock().record(bytes as u64, now);
    }

    /// Returns when the quota allows more, or `None` if it does now.
    pub(super) fn free_at(&self, direction: RemoteTransferDirection, now: Duration) -> Option<Duration> {
        self.quota(direction).lock().free_at(now)
    }

    /// Returns what was transferred for each topic so far, by direction.
    pub(crate) fn counts(&self) -> BTreeMap<String, [RemoteTransferCounts; 3]> {
        self.counts.lock().clone()
    }
}
