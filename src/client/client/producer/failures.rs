//! Tracks failed records whose errors the application has not observed.
//!
//! The application has [`OBSERVATION_WINDOW`] to check a delivery. After that, the sender logs the failure, at most
//! once per [`LOG_INTERVAL`], with one line per topic and error code. No record is logged twice. A logged
//! failure is kept until the application observes it, or until [`UnreportedSendFailures::take_all`] returns it.

use std::collections::BTreeMap;
use std::fmt;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use super::delivery::BatchDeliveryHandle;
use crate::ClientError;

/// How long the application has to observe an error before it is logged.
pub const OBSERVATION_WINDOW: Duration = Duration::from_secs(1);
/// An extra delay before a report, so that a burst of failures is logged as one line.
const BURST: Duration = Duration::from_millis(500);
/// The minimum time between two periodic reports.
const LOG_INTERVAL: Duration = Duration::from_secs(2);

/// Records of one topic that failed with the same kind of error.
#[derive(Debug, Clone)]
pub struct TopicSendFailureSummary {
    /// The topic.
    pub topic: Arc<str>,
    /// The number of records.
    pub count: u64,
    /// The root cause of the first failure.
    pub error: ClientError,
}

impl fmt::Display for TopicSendFailureSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TopicSendFailureSummary { topic, count, error } = self;
        match count {
            1 => write!(f, "topic {topic:?}: 1 record was not written: {error}"),
            _ => write!(f, "topic {topic:?}: {count} records were not written; the first: {error}"),
        }
    }
}

#[derive(Debug)]
struct FailedBatch {
    failed_at: Duration,
    delivery: Arc<BatchDeliveryHandle>,
}

/// The failed batches that have not been reported yet. All times are on the monotonic clock.
#[derive(Debug, Default)]
pub struct UnreportedSendFailures {
    /// Oldest first.
    unlogged: Vec<FailedBatch>,
    /// The logged batches whose errors the application can still observe.
    logged: Vec<Arc<BatchDeliveryHandle>>,
    /// The logged failures whose delivery futures were all dropped. Only their counts are kept, to bound the memory.
    abandoned: FailureCounts,
    not_before: Duration,
}

/// The numbers of unobserved failures, by topic and kind of error.
#[derive(Debug, Default)]
struct FailureCounts(BTreeMap<Arc<str>, Vec<TopicSendFailureSummary>>);

impl FailureCounts {
    fn add(&mut self, batch: &BatchDeliveryHandle) {
        batch.for_each_unobserved(|topic, error| {
            let error = error.root_cause();
            let groups = self.0.entry(topic.clone()).or_default();
            match groups.iter_mut().find(|group| is_same_kind(&group.error, error)) {
                Some(group) => group.count += 1,
                None => groups.push(TopicSendFailureSummary { topic: topic.clone(), count: 1, error: error.clone() }),
            }
        });
    }

    fn into_summaries(self) -> Vec<TopicSendFailureSummary> {
        self.0.into_values().flatten().collect()
    }
}

impl UnreportedSendFailures {
    pub(super) fn push(&mut self, now: Duration, batch: Arc<BatchDeliveryHandle>) {
        self.unlogged.push(FailedBatch { failed_at: now, delivery: batch });
    }

    /// Returns whether there is nothing left to report.
    pub fn is_empty(&self) -> bool {
        self.unlogged.is_empty() && self.logged.is_empty() && self.abandoned.0.is_empty()
    }

    /// Returns when the next periodic report is due.
    pub(super) fn due_at(&self) -> Option<Duration> {
        let failed_at = self.unlogged.first()?.failed_at;
        Some(self.not_before.max(failed_at + OBSERVATION_WINDOW + BURST))
    }

    /// Takes the periodic report, which is empty unless it is due.
    pub(super) fn take_due(&mut self, now: Duration) -> Vec<TopicSendFailureSummary> {
        if self.due_at().is_none_or(|due| now < due) {
            return Vec::new();
        }
        self.not_before = now + LOG_INTERVAL;
        self.mark_logged(|failed_at| failed_at + OBSERVATION_WINDOW <= now)
    }

    /// Returns the unobserved failures that have not been logged, for the caller to log.
    pub fn take_unlogged(&mut self) -> Vec<TopicSendFailureSummary> {
        self.mark_logged(|_| true)
    }

    /// Takes all unobserved failures, including those that were logged.
    pub fn take_all(&mut self) -> Vec<TopicSendFailureSummary> {
        self.take_unlogged();
        let mut counts = std::mem::take(&mut self.abandoned);
        for batch in self.logged.drain(..) {
            counts.add(&batch);
        }
        counts.into_summaries()
    }

    /// Marks the batches whose time of failure `select` accepts as logged, and returns their unobserved failures.
    fn mark_logged(&mut self, select: impl Fn(Duration) -> bool) -> Vec<TopicSendFailureSummary> {
        let mut counts = FailureCounts::default();
        // A batch is pushed just before its result is set, so it may not be done yet.
        for batch in self.unlogged.extract_if(.., |batch| select(batch.failed_at) && batch.delivery.is_done()) {
            counts.add(&batch.delivery);
            self.logged.push(batch.delivery);
        }

        for batch in self.logged.extract_if(.., |batch| Arc::strong_count(batch) == 1) {
            self.abandoned.add(&batch);
        }
        counts.into_summaries()
    }
}

impl Drop for UnreportedSendFailures {
    fn drop(&mut self) {
        log(self.take_unlogged());
    }
}

pub(super) fn log(report: Vec<TopicSendFailureSummary>) {
    for failed in report {
        tracing::error!("{failed}");
    }
}

pub(super) fn is_same_kind(left: &ClientError, right: &ClientError) -> bool {
    discriminant(left) == discriminant(right) && left.code() == right.code()
}

#[cfg(test)]
mod tests {
    use strandline_protocol::ErrorCode;

    use super::super::delivery::BatchDeliveryOutcome;
    use super::*;

    fn failed_batch(topic: &str, records: u32, code: ErrorCode) -> Arc<BatchDeliveryHandle> {
        let batch = BatchDeliveryHandle::new(topic.into(), 0);
        batch.set_records(records);
        batch.complete(BatchDeliveryOutcome::failed(ClientError::kafka(code, "produce")));
        batch
    }

    fn counts(report: &[TopicSendFailureSummary]) -> Vec<(&str, u64)> {
        report.iter().map(|failed| (&*failed.topic, failed.count)).collect()
    }

    #[test]
    fn observing_one_record_does_not_hide_the_rest_of_its_batch() {
        let mut failures = UnreportedSendFailures::default();
        let batch = failed_batch("a", 5, ErrorCode::INVALID_RECORD);
        failures.push(Duration::ZERO, batch.clone());
        batch.delivery(1, 0).result();
        batch.delivery(1, 0).result();
        batch.delivery(2, 0).peek();
        assert_eq!(counts(&failures.take_all()), [("a", 4)]);
        assert!(failures.is_empty());
    }

    #[test]
    fn logged_failure_is_kept_until_it_is_observed_or_taken() {
        let mut failures = UnreportedSendFailures::default();
        let held = failed_batch("a", 2, ErrorCode::INVALID_RECORD);
        failures.push(Duration::ZERO, held.clone());
        failures.push(Duration::ZERO, failed_batch("b", 3, ErrorCode::INVALID_RECORD));
        assert_eq!(counts(&failures.take_unlogged()), [("a", 2), ("b", 3)]);
        assert!(failures.take_unlogged().is_empty());

        held.delivery(0, 0).result();
        assert_eq!(counts(&failures.take_all()), [("a", 1), ("b", 3)]);
        assert!(failures.is_empty());
    }

    #[test]
    fn failures_are_grouped_by_topic_and_error_code() {
        let mut failures = UnreportedSendFailures::default();
        failures.push(Duration::ZERO, failed_batch("a", 1, ErrorCode::INVALID_RECORD));
        failures.push(Duration::ZERO, failed_batch("b", 2, ErrorCode::INVALID_RECORD));
        failures.push(Duration::ZERO, failed_batch("a", 4, ErrorCode::MESSAGE_TOO_LARGE));
        failures.push(Duration::ZERO, failed_batch("a", 8, ErrorCode::INVALID_RECORD));
        assert_eq!(counts(&failures.take_all()), [("a", 9), ("a", 4), ("b", 2)]);
    }

    #[test]
    fn continuous_failures_are_rate_limited_and_all_counted() {
        let mut failures = UnreportedSendFailures::default();
        let mut lines = Vec::new();
        for millis in (0..10_000).step_by(100) {
            let now = Duration::from_millis(millis);
            if millis < 5_000 {
                failures.push(now, failed_batch("a", 1, ErrorCode::INVALID_RECORD));
            }
            lines.extend(failures.take_due(now).iter().map(|failed| (millis, failed.count)));
        }
        assert_eq!(lines, [(1_500, 6), (3_500, 20), (5_500, 20), (7_500, 4)]);
    }
}
