//! Collects a consumer's [metrics](crate::metrics::CONSUMER).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::NetworkClient;

use super::FetchedBatch;
use super::subscription::{Assignment, ConsumerPosition};
use crate::Result;
use crate::metrics::{ConsumedRecords, ConsumerCounters, ConsumerSnapshot};

/// Records that a consumer has returned from its polls, but that have not reached the application yet.
#[derive(Debug, Default)]
pub struct ReadAhead {
    /// For each partition, the offset from which no record has reached the application.
    pub first_offsets: HashMap<TopicPartition, Offset>,
    /// For each partition, the number of earlier records that have not reached it either.
    pub earlier_record_counts: HashMap<TopicPartition, Offset>,
}

/// A consumer's metrics, which any thread can read while the consumer polls.
#[derive(Debug)]
pub struct ConsumerMetrics {
    counters: Mutex<ConsumerCounters>,
    assignment: Arc<Mutex<Assignment>>,
    network: Arc<NetworkClient>,
    read_committed: bool,
}

impl ConsumerMetrics {
    pub(super) fn new(
        assignment: Arc<Mutex<Assignment>>,
        network: Arc<NetworkClient>,
        read_committed: bool,
    ) -> ConsumerMetrics {
        ConsumerMetrics { counters: Mutex::default(), assignment, network, read_committed }
    }

    /// Returns the `client.id`, which identifies the consumer in dashboards.
    pub fn client_id(&self) -> &str {
        &self.network.config().client_id
    }

    fn now(&self) -> Duration {
        self.network.connector().clock.monotonic()
    }

    pub(super) fn record_fetch(&self, sent_at: Duration, throttle_time_ms: i32) {
        let now = self.now();
        let mut counters = self.counters.lock();
        counters.fetches += 1;
        counters.fetch_latency.record_latency(now, sent_at);
        counters.throttle_time.record(now, f64::from(throttle_time_ms.max(0)));
    }

    pub(super) fn record_poll(&self) {
        self.counters.lock().polled_at = Some(self.now());
    }

    /// Samples the lag that remains in the partitions of a poll's batches.
    pub(super) fn record_lag(&self, assignment: &Assignment, batches: &[FetchedBatch]) {
        let partitions = batches.chunk_by(|batch, next| Arc::ptr_eq(batch.partition(), next.partition()));
        let lags = partitions.filter_map(|batches| assignment.get(batches[0].partition())?.lag(self.read_committed));
        if let Some(lag) = lags.max() {
            self.counters.lock().lag.record(self.now(), lag as f64);
        }
    }

    /// Records a commit, if a broker responded to it.
    pub(super) fn record_commit(&self, started_at: Duration, result: &Result<()>) {
        if result.as_ref().err().is_none_or(|error| error.code().is_some()) {
            let mut counters = self.counters.lock();
            counters.commits += 1;
            counters.commit_latency.record_latency(self.now(), started_at);
        }
    }

    pub(super) fn record_rebalance(&self) {
        self.counters.lock().rebalances += 1;
    }

    /// Returns the current values. The caller may buffer polled records, so it reports which records the application
    /// has received.
    pub fn snapshot(&self, consumed: ConsumedRecords, read_ahead: &ReadAhead) -> ConsumerSnapshot {
        let mut assigned_partitions = 0;
        let mut lag = HashMap::new();
        for partition in self.assignment.lock().iter() {
            assigned_partitions += 1;
            let ConsumerPosition::At(position) = partition.position else { continue };
            let Some(unpolled) = partition.lag(self.read_committed) else { continue };
            let buffered = read_ahead.first_offsets.get(&*partition.name).map_or(0, |first| (position - first).max(0));
            let waiting = read_ahead.earlier_record_counts.get(&*partition.name).copied().unwrap_or(0);
            lag.insert(TopicPartition::clone(&partition.name), unpolled + buffered + waiting);
        }

        let now = self.now();
        let mut counters = self.counters.lock();
        // Polls alone would miss the lag that grows while the application is stuck.
        if let Some(largest) = lag.values().max() {
            counters.lag.record(now, *largest as f64);
        }

        let traffic = self.network.config().traffic.snapshot();
        ConsumerSnapshot { now, counters: *counters, traffic, consumed, assigned_partitions, lag }
    }
}
