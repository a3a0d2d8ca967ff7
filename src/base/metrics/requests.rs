//! Request counts, errors and latencies for each request type.
//!
//! The caller assigns each request type an index (`kind`). A type's counters are allocated on its first request.

use std::array;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;

use super::MonotonicCounter;
use super::histogram::{Histogram, HistogramSnapshot};

/// The maximum number of request types.
pub const KINDS: usize = 128;
/// The number of API versions that are counted separately. Higher versions share the last counter.
const VERSIONS: usize = 32;

/// Metrics for all request types.
#[derive(Debug)]
pub struct RequestMetrics {
    kinds: [OnceLock<Box<ApiMetrics>>; KINDS],
}

impl Default for RequestMetrics {
    fn default() -> RequestMetrics {
        RequestMetrics { kinds: array::from_fn(|_| OnceLock::new()) }
    }
}

#[derive(Debug)]
struct ApiMetrics {
    versions: [MonotonicCounter; VERSIONS],
    /// Error counts by Kafka error code. Only failed requests take this lock.
    errors: Mutex<BTreeMap<i16, u64>>,
    queued: Histogram,
    local: Histogram,
    remote: Histogram,
    throttled: Histogram,
    total: Histogram,
}

/// The latency breakdown of one request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestDurations {
    /// Time spent queued behind earlier requests.
    pub queued: Duration,
    /// Time spent processing the request.
    pub local: Duration,
    /// Time spent waiting, for example for followers, new records or the disk.
    pub remote: Duration,
    /// How long the connection is muted after the request.
    pub throttled: Duration,
}

/// A snapshot of the metrics for one request type.
#[derive(Debug, Clone, Default)]
pub struct RequestCounts {
    /// Request counts by API version. Unused versions are omitted.
    pub versions: Vec<(usize, u64)>,
    /// The number of errors by Kafka's error code.
    pub errors: BTreeMap<i16, u64>,
    /// One histogram for each field of [`RequestDurations`], in declaration order.
    pub parts: [HistogramSnapshot; 4],
    /// The histogram of total latency: `queued + local + remote`.
    pub total: HistogramSnapshot,
}

impl RequestMetrics {
    /// Counts a request.
    pub fn record(&self, kind: usize, version: i16, durations: RequestDurations) {
        let Some(kind) = self.kind(kind) else { return };
        let version = usize::try_from(version).unwrap_or(0).min(VERSIONS - 1);
        kind.versions[version].add(1);
        let RequestDurations { queued, local, remote, throttled } = durations;
        kind.queued.record(queued);
        kind.local.record(local);
        kind.remote.record(remote);
        kind.throttled.record(throttled);
        kind.total.record(queued + local + remote);
    }

    /// Counts an error in a response.
    pub fn record_error(&self, kind: usize, code: i16) {
        if let Some(kind) = self.kind(kind) {
            *kind.errors.lock().entry(code).or_default() += 1;
        }
    }

    fn kind(&self, kind: usize) -> Option<&ApiMetrics> {
        let new = || {
            Box::new(ApiMetrics {
                versions: array::from_fn(|_| MonotonicCounter::default()),
                errors: Mutex::default(),
                queued: Histogram::default(),
                local: Histogram::default(),
                remote: Histogram::default(),
                throttled: Histogram::default(),
                total: Histogram::default(),
            })
        };
        self.kinds.get(kind).map(|slot| &**slot.get_or_init(new))
    }

    /// Returns a snapshot for a request type, or `None` if nothing was recorded for it. `now` comes from a monotonic
    /// clock.
    pub fn read(&self, kind: usize, now: Duration) -> Option<RequestCounts> {
        let kind = self.kinds.get(kind)?.get()?;
        let versions = kind.versions.iter().map(MonotonicCounter::get).enumerate().filter(|(_, count)| *count > 0);
        Some(RequestCounts {
            versions: versions.collect(),
            errors: kind.errors.lock().clone(),
            parts: [&kind.queued, &kind.local, &kind.remote, &kind.throttled].map(|histogram| histogram.read(now)),
            total: kind.total.read(now),
        })
    }
}

impl RequestCounts {
    /// Merges the counts of another request type into this one.
    pub fn add(&mut self, other: &RequestCounts) {
        let mut versions: BTreeMap<usize, u64> = self.versions.drain(..).collect();
        other.versions.iter().for_each(|(version, count)| *versions.entry(*version).or_default() += count);
        self.versions = versions.into_iter().collect();
        other.errors.iter().for_each(|(code, count)| *self.errors.entry(*code).or_default() += count);
        self.parts.iter_mut().zip(&other.parts).for_each(|(part, other)| part.add(other));
        self.total.add(&other.total);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_counts_of_two_types_can_be_merged() {
        let requests = RequestMetrics::default();
        let local = Duration::from_millis(2);
        requests.record(1, 17, RequestDurations { local, ..RequestDurations::default() });
        requests.record(2, 17, RequestDurations { local, ..RequestDurations::default() });
        requests.record(2, 18, RequestDurations { local, ..RequestDurations::default() });
        requests.record_error(2, 3);
        assert!(requests.read(0, Duration::ZERO).is_none());
        let mut sum = requests.read(1, Duration::ZERO).unwrap();
        sum.add(&requests.read(2, Duration::ZERO).unwrap());
        assert_eq!((sum.versions, sum.errors), (vec![(17, 2), (18, 1)], BTreeMap::from([(3, 1)])));
        assert_eq!((sum.total.count(), sum.total.sum()), (3, 3 * local));
    }
}
