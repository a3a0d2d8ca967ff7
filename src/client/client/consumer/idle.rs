//! Diagnoses idle consumers. If a consumer receives nothing for a while, it examines the cluster once and logs the
//! likely reason.
//!
//! A consumer that has reached the end of its partitions is just waiting for new records, so it runs no diagnosis.

use std::time::Duration;

use strandline_admin::doctor::{
    DiagnosisScope, DiagnosticCode, DiagnosticFinding, DiagnosticSeverity, IdleConsumer, examine,
};
use strandline_common::ids::TopicPartition;
use strandline_network::config::OffsetResetStrategy;
use tokio::task::JoinHandle;

use super::Consumer;
use super::subscription::{AssignedPartition, ConsumerPosition};

/// How long a consumer polls without a record before the cluster is examined.
const IDLE_THRESHOLD: Duration = Duration::from_secs(10);

/// The findings that explain why a consumer receives nothing. Others, such as replicas that are not in sync, do not.
const PROBLEMS: [DiagnosticCode; 13] = [
    DiagnosticCode::BootstrapUnreachable,
    DiagnosticCode::TlsFailed,
    DiagnosticCode::LoginFailed,
    DiagnosticCode::NoMetadata,
    DiagnosticCode::AdvertisedUnreachable,
    DiagnosticCode::TopicMissing,
    DiagnosticCode::TopicDenied,
    DiagnosticCode::NoLeader,
    DiagnosticCode::GroupDenied,
    DiagnosticCode::NoCoordinator,
    DiagnosticCode::Rebalancing,
    DiagnosticCode::NotSubscribed,
    DiagnosticCode::OffsetBeyondEnd,
];

/// The maximum idle time counted between two checks. A poll checks at least once a second, so a longer gap means that
/// the caller was busy elsewhere.
const MAX_CHECK_GAP: Duration = Duration::from_secs(1);

/// How long a consumer has polled without a record.
#[derive(Debug, Default)]
pub(super) struct ConsumerIdleTracker {
    /// The time spent in polls since the last record.
    idle_time: Duration,
    /// The monotonic time of the last check.
    checked_at: Option<Duration>,
    /// Whether the consumer has received a record.
    has_received_record: bool,
    /// The diagnosis task, which runs at most once per consumer.
    diagnosis_task: Option<JoinHandle<()>>,
}

impl ConsumerIdleTracker {
    /// Resets the idle time when a record arrives.
    pub(super) fn on_record(&mut self) {
        self.idle_time = Duration::ZERO;
        self.checked_at = None;
        self.has_received_record = true;
    }

    /// Accounts for an empty poll at monotonic time `now`. Returns whether a diagnosis is due.
    fn on_empty_poll(&mut self, now: Duration) -> bool {
        let since = self.checked_at.replace(now).unwrap_or(now);
        self.idle_time += now.saturating_sub(since).min(MAX_CHECK_GAP);
        let is_long = self.idle_time >= IDLE_THRESHOLD && self.diagnosis_task.is_none();
        if is_long {
            self.idle_time = Duration::ZERO;
        }
        is_long
    }
}

impl Drop for ConsumerIdleTracker {
    fn drop(&mut self) {
        if let Some(examination) = &self.diagnosis_task {
            examination.abort();
        }
    }
}

impl Consumer {
    /// Handles an empty poll at monotonic time `now`, and starts a diagnosis if one is due.
    pub(super) fn handle_empty_poll(&mut self, now: Duration) {
        if self.idle_tracker.on_empty_poll(now) && !self.awaits_new_records() {
            self.idle_tracker.diagnosis_task = Some(self.spawn_diagnosis());
        }
    }

    /// Returns whether the consumer has caught up on all of its topics, according to its cached state.
    fn awaits_new_records(&self) -> bool {
        let view = self.network.view();
        let is_missing = |topic: &String| !view.topics.contains_key(topic.as_str());
        if self.missing_topics().next().is_some() || self.subscription().iter().any(is_missing) {
            return false;
        }
        let assignment = self.assignment.lock();
        assignment.iter().next().is_some() && assignment.iter().all(|partition| self.has_read(partition))
    }

    /// Returns whether a partition is expected to be idle, because the consumer had caught up as of the last response.
    fn has_read(&self, partition: &AssignedPartition) -> bool {
        if partition.is_skipped() {
            // Once the consumer has received records, assume that a pause is intentional.
            return self.idle_tracker.has_received_record;
        }
        let has_records = partition.watermarks.log_start < partition.watermarks.high_watermark;
        partition.lag(self.config.read_committed) == Some(0) && !(has_records && self.has_skipped(partition))
    }

    /// Returns whether the consumer has never received a record and started at the end of `partition` because
    /// `auto.offset.reset` is not set.
    fn has_skipped(&self, partition: &AssignedPartition) -> bool {
        let began_at_end =
            self.config.offset_reset_is_default && partition.reset_strategy == Some(OffsetResetStrategy::Latest);
        began_at_end && !self.idle_tracker.has_received_record
    }

    /// Returns the partitions that started at their end because `auto.offset.reset` is not set, unless the consumer
    /// has received a record.
    pub fn skipped_partitions(&self) -> Vec<TopicPartition> {
        let assignment = self.assignment.lock();
        let skipped = assignment.iter().filter(|partition| self.has_skipped(partition));
        skipped.map(|partition| (*partition.name).clone()).collect()
    }

    /// Returns a snapshot of the consumer's state for the diagnosis.
    fn diagnosis_snapshot(&self) -> IdleConsumer {
        let assignment = self.assignment.lock();
        let names = |predicate: &dyn Fn(&AssignedPartition) -> bool| {
            assignment
                .iter()
                .filter(|partition| predicate(partition))
                .map(|partition| (*partition.name).clone())
                .collect()
        };
        let position = |partition: &AssignedPartition| {
            if let ConsumerPosition::At(offset) = partition.position { Some(offset) } else { None }
        };

        IdleConsumer {
            positions: assignment.iter().map(|partition| ((*partition.name).clone(), position(partition))).collect(),
            paused: names(&|partition| partition.is_paused && !self.idle_tracker.has_received_record),
            began_at_end: names(&|partition| self.has_skipped(partition)),
        }
    }

    /// Examines the cluster in the background and logs the findings that explain why the consumer is idle.
    fn spawn_diagnosis(&self) -> JoinHandle<()> {
        let reader = self.diagnosis_snapshot();
        let mut topics: Vec<String> = self.subscription().into_iter().collect();
        topics.extend(reader.positions.keys().map(|partition| partition.topic.clone()));
        topics.extend(self.missing_topics().map(|topic| topic.to_string()));
        topics.sort();
        topics.dedup();

        let group = if self.subscription.is_shared() { self.config.group_id.clone() } else { None };
        let connector = self.network.connector().clone();
        let config = self.network.config().clone();

        self.network.spawn(async move {
            let scope = DiagnosisScope { topics, group, idle_consumer: Some(reader.clone()) };
            let report = examine(&connector, &config, &scope).await;

            let reasons: Vec<_> =
                report.findings.iter().filter(|finding| explains_idleness(finding, &reader)).collect();
            if !reasons.is_empty() {
                let texts: Vec<&str> = reasons.iter().map(|finding| finding.text.as_str()).collect();
                tracing::warn!(
                    "this consumer has received nothing for {} s. {}",
                    IDLE_THRESHOLD.as_secs(),
                    texts.join(" ")
                );
            }
        })
    }
}

/// Returns whether a finding explains why the consumer receives nothing.
fn explains_idleness(finding: &DiagnosticFinding, reader: &IdleConsumer) -> bool {
    match finding.code {
        DiagnosticCode::Paused | DiagnosticCode::BeganAtEnd => true,
        DiagnosticCode::IdleMembers => reader.positions.is_empty(),
        code => finding.severity == DiagnosticSeverity::Problem && PROBLEMS.contains(&code),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use strandline_common::clock::ManualClock;
    use strandline_config::ConfigScope;
    use strandline_connection::testing::{
        FakeBroker, ScriptedResponse, all_versions, connector, values, while_time_passes,
    };
    use strandline_protocol::ApiKey;
    use strandline_protocol::messages::api_versions::ApiVersionsRequest;

    use super::super::tests::{logs, name, serve};
    use super::*;
    use strandline_network::notices::WarningLogSubscriber;

    static LOGGED: Mutex<Vec<String>> = Mutex::new(Vec::new());

    /// A poll timeout that is long enough for a diagnosis to finish.
    const LONG: Duration = Duration::from_secs(60);

    /// Returns a consumer assigned to partition 0, which contains eight records, and the consumer's clock.
    fn consumer(configs: &[(&str, &str)]) -> (Consumer, Arc<ManualClock>) {
        let broker = FakeBroker::new(1);
        serve(&broker, logs(&[(0, 8)]));
        broker.on(|_: ApiVersionsRequest, _| {
            let known = [ApiKey::Metadata, ApiKey::ListOffsets, ApiKey::Fetch].map(|api| api as i16);
            let mut versions = all_versions();
            versions.api_keys.retain(|api| known.contains(&api.api_key));
            ScriptedResponse::Reply(versions)
        });
        let (connector, clock) = connector(&broker);
        let mut consumer = Consumer::new(connector, &values(ConfigScope::Consumer, configs)).unwrap();
        consumer.assign([name(0)]).unwrap();
        (consumer, clock)
    }

    #[tokio::test]
    async fn idle_consumer_logs_the_reason_once() {
        // With a single subscriber, `tracing` disables an event for all threads if a thread without one logs it first.
        let _second = tracing::Dispatch::new(WarningLogSubscriber(|_, _| ()));
        let _logs = tracing::subscriber::set_default(WarningLogSubscriber(|_, message| LOGGED.lock().push(message)));
        let (mut late, clock) = consumer(&[]);
        for _ in 0..2 {
            assert!(while_time_passes(&clock, late.poll(None, LONG)).await.unwrap().batches.is_empty());
        }
        let logged = LOGGED.lock().clone();
        assert!(logged.len() == 1 && logged[0].contains("started after the last record of t-0"), "{logged:?}");
    }

    #[tokio::test]
    async fn caught_up_consumer_is_not_diagnosed() {
        let (mut reader, clock) = consumer(&[("auto.offset.reset", "earliest")]);
        while !while_time_passes(&clock, reader.poll(None, LONG)).await.unwrap().batches.is_empty() {}
        assert!(reader.idle_tracker.diagnosis_task.is_none());
        // Pausing after receiving records does not trigger a diagnosis either.
        reader.pause(&[name(0)]).unwrap();
        while_time_passes(&clock, reader.poll(None, LONG)).await.unwrap();
        assert!(reader.idle_tracker.diagnosis_task.is_none());
    }

    #[tokio::test]
    async fn explicit_latest_offset_reset_is_not_diagnosed() {
        let (mut follower, clock) = consumer(&[("auto.offset.reset", "latest")]);
        while_time_passes(&clock, follower.poll(None, LONG)).await.unwrap();
        assert!(follower.idle_tracker.diagnosis_task.is_none());
        follower.pause(&[name(0)]).unwrap();
        while_time_passes(&clock, follower.poll(None, LONG)).await.unwrap();
        assert!(follower.idle_tracker.diagnosis_task.is_some(), "it has never received a record");
    }

    #[tokio::test]
    async fn close_aborts_running_diagnosis() {
        let (mut reader, _) = consumer(&[]);
        let endless = tokio::spawn(std::future::pending());
        let handle = endless.abort_handle();
        reader.idle_tracker.diagnosis_task = Some(endless);
        reader.close(Duration::ZERO).await;
        tokio::task::yield_now().await;
        assert!(handle.is_finished());
    }

    #[test]
    fn idle_time_counts_only_time_spent_polling() {
        let mut silence = ConsumerIdleTracker::default();
        let minutes = (0..9).map(|minute| Duration::from_secs(60 * minute));
        assert!(!minutes.into_iter().any(|now| silence.on_empty_poll(now)), "each poll was short");
        silence.on_record();
        let seconds = (1000..).map(Duration::from_secs);
        assert_eq!(
            seconds.into_iter().position(|now| silence.on_empty_poll(now)),
            Some(IDLE_THRESHOLD.as_secs() as usize)
        );
    }
}
