//! Logs failed records whose errors the application has not observed.
//!
//! The application has [`OBSERVATION_WINDOW`] to check a delivery. After that, the sender logs the failure, at most
//! once per [`LOG_INTERVAL`], with one line per topic and error code. No record is reported twice.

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
/// The maximum number of bulk send summaries logged per `SUMMARY_WINDOW`.
const MAX_SUMMARIES: usize = 5;
const SUMMARY_WINDOW: Duration = Duration::from_secs(60);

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
    batches: Vec<FailedBatch>,
    not_before: Duration,
    /// When recent summaries were logged.
    summary_times: Vec<Duration>,
}

impl UnreportedSendFailures {
    pub(super) fn push(&mut self, now: Duration, batch: Arc<BatchDeliveryHandle>) {
        self.batches.push(FailedBatch { failed_at: now, delivery: batch });
    }

    /// Returns whether there is nothing left to report.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Returns when the next periodic report is due.
    pub(super) fn due_at(&self) -> Option<Duration> {
        let failed_at = self.batches.first()?.failed_at;
        Some(self.not_before.max(failed_at + OBSERVATION_WINDOW + BURST))
    }

    /// Takes the periodic report, which is empty unless it is due.
    pub(super) fn take_due(&mut self, now: Duration) -> Vec<TopicSendFailureSummary> {
        if self.due_at().is_none_or(|due| now < due) {
            return Vec::new();
        }
        self.not_before = now + LOG_INTERVAL;
        self.take(|failed_at, _| failed_at + OBSERVATION_WINDOW <= now)
    }

    /// Returns whether a bulk send may log a summary. Otherwise it must leave its failures to the periodic report.
    pub fn allow_summary(&mut self, now: Duration) -> bool {
        self.summary_times.retain(|logged_at| now < *logged_at + SUMMARY_WINDOW);
        let is_allowed = self.summary_times.len() < MAX_SUMMARIES;
        if is_allowed {
            self.summary_times.push(now);
        }
        is_allowed
    }

    /// Takes all unobserved failures.
    pub fn take_all(&mut self) -> Vec<TopicSendFailureSummary> {
        self.take(|_, _| true)
    }

    /// Takes the failures that the application can never observe, because it has dropped their delivery futures.
    pub fn take_abandoned(&mut self) -> Vec<TopicSendFailureSummary> {
        self.take(|_, batch| Arc::strong_count(batch) == 1)
    }

    /// Removes the failed batches that `select` accepts, and counts the errors that the application has not observed,
    /// by topic and kind.
    fn take(&mut self, select: impl Fn(Duration, &Arc<BatchDeliveryHandle>) -> bool) -> Vec<TopicSendFailureSummary> {
        let mut by_topic: BTreeMap<Arc<str>, Vec<TopicSendFailureSummary>> = BTreeMap::new();
        // A batch is pushed just before its result is set, so it may not be done yet.
        let selected =
            self.batches.extract_if(.., |batch| select(batch.failed_at, &batch.delivery) && batch.delivery.is_done());
        for batch in selected {
            batch.delivery.for_each_unobserved(|topic, error| {
                let error = error.root_cause();
                let groups = by_topic.entry(topic.clone()).or_default();
                match groups.iter_mut().find(|group| is_same_kind(&group.error, error)) {
                    Some(group) => group.count += 1,
                    None => {
                        groups.push(TopicSendFailureSummary { topic: topic.clone(), count: 1, error: error.clone() })
                    }
                }
            });
        }
        by_topic.into_values().flatten().collect()
    }
}

impl Drop for UnreportedSendFailures {
    fn drop(&mut self) {
        log(self.take_all());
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
        assert!(failures.take_abandoned().is_empty());
        assert_eq!(counts(&failures.take_all()), [("a", 4)]);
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
