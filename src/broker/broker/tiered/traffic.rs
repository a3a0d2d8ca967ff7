//! Counters and quotas for a broker's object store traffic.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::quota::{ByteRateQuota, QuotaWindows};
use strandline_config::{ConfigValues, broker as key};
use strandline_tiered::names;

/// The kind of object store operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemoteTransferDirection {
    /// Uploading segments.
    Copy,
    /// Reading records.
    Read,
    /// Deleting objects.
    Delete,
}

/// A topic's transfer counters for one kind of operation.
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
    /// Keyed by topic name.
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

        let copy_windows = windows(
            values.get(key::REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_NUM),
            values.get(key::REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_SIZE_SECONDS),
        );
        let copy_rate = values.get(key::REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND);
        self.set_quota(RemoteTransferDirection::Copy, copy_rate, copy_windows);

        let fetch_windows = windows(
            values.get(key::REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_NUM),
            values.get(key::REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_SIZE_SECONDS),
        );
        let fetch_rate = values.get(key::REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND);
        self.set_quota(RemoteTransferDirection::Read, fetch_rate, fetch_windows);
    }

    fn set_quota(&self, direction: RemoteTransferDirection, bytes_per_second: i64, windows: QuotaWindows) {
        let mut quota = self.quota(direction).lock();
        quota.set_rate(u64::try_from(bytes_per_second).unwrap_or(u64::MAX));
        quota.set_windows(windows);
    }

    /// Counts one request, with its byte count or as a failure. The topic is parsed from the object or directory name.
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

    /// Charges bytes to the quota.
    pub(super) fn record(&self, direction: RemoteTransferDirection, bytes: usize, now: Duration) {
        self.quota(direction).lock().record(bytes as u64, now);
    }

    /// Returns when the quota will allow more traffic, or `None` if it already does.
    pub(super) fn free_at(&self, direction: RemoteTransferDirection, now: Duration) -> Option<Duration> {
        self.quota(direction).lock().free_at(now)
    }

    /// Returns each topic's transfer counters, indexed by direction.
    pub(crate) fn counts(&self) -> BTreeMap<String, [RemoteTransferCounts; 3]> {
        self.counts.lock().clone()
    }
}
