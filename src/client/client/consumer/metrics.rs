//! Collects a consumer's [metrics](crate::metrics::CONSUMER).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::NetworkClient;

use super::subscription::{Assignment, ConsumerPosition};
use crate::Result;
use crate::metrics::{ConsumerCounters, ConsumerSnapshot};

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

    pub(super) fn record_fetch(&self, sent_at: Duration, bytes: usize, throttle_time_ms: i32) {
        let now = self.now();
        let mut counters = self.counters.lock();
        counters.fetches += 1;
        counters.bytes_fetched += bytes as u64;
        counters.fetch_latency.record_latency(now, sent_at);
        counters.throttle_time.record(now, f64::from(throttle_time_ms.max(0)));
    }

    /// Records a commit, if it succeeded.
    pub(super) fn record_commit(&self, started_at: Duration, result: &Result<()>) {
        if result.is_ok() {
            let mut counters = self.counters.lock();
            counters.commits += 1;
            counters.commit_latency.record_latency(self.now(), started_at);
        }
    }

    pub(super) fn record_rebalance(&self) {
        self.counters.lock().rebalances += 1;
    }

    /// Returns the current values. The caller may buffer polled records, so it reports how many records the
    /// application has received, and the offset of the first buffered record in each partition.
    pub fn snapshot(&self, records_consumed: u64, buffered: &HashMap<TopicPartition, Offset>) -> ConsumerSnapshot {
        let counters = *self.counters.lock();
        let mut assigned_partitions = 0;
        let mut lag = HashMap::new();
        for partition in self.assignment.lock().iter() {
            assigned_partitions += 1;
            let ConsumerPosition::At(position) = partition.place else { continue };
            let Some(unpolled) = partition.lag(self.read_committed) else { continue };
            let unread = buffered.get(&*partition.name).map_or(0, |first| (position - first).max(0));
            lag.insert(TopicPartition::clone(&partition.name), unpolled + unread);
        }
        ConsumerSnapshot { now: self.now(), counters, records_consumed, assigned_partitions, lag }
    }
}
