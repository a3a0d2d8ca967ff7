//! Broker metrics: counters, and gauges derived from the broker's state.
//!
//! | file | content |
//! |---|---|
//! | [`meter`] | measures each request |
//! | [`partitions`] | partitions and logs |
//! | [`groups`], [`lag`] | consumer groups and their lag |
//! | [`cluster`] | brokers, topics and elections |
//! | [`tiered`] | remote segments in the object store |
//! | [`process`] | the CPU time and memory of the process |
//!
//! Each value is reported by exactly one broker, so that cluster-wide sums are correct. A partition's leader reports
//! its metrics, a group's coordinator reports the group's, and the active controller reports the cluster's. A node with
//! stale metadata omits the leader and in-sync replica metrics.

mod cluster;
mod groups;
mod lag;
mod meter;
mod partitions;
mod process;
mod tiered;
mod unread;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use strandline_common::disk_health::DiskHealth;
use strandline_config::broker as key;
use strandline_metrics::BrokerCounters;
use strandline_metrics::requests::RequestCounts;
use strandline_metrics::samples::{MetricSamples, Value};
use strandline_metrics::table::Metric;
use strandline_metrics::traffic::{TopicCounterKind, TopicTrafficCounters};
use strandline_protocol::messages::describe_cluster::NodeHealth;
use strandline_protocol::{ApiKey, ErrorCode};

use super::{Broker, LocalNode};
use lag::GroupLagCalculator;
pub(crate) use lag::GroupLags;
pub(crate) use meter::RequestMetricsRecorder;

/// How long a scrape waits for a disk write.
const DISK_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Maps each per-topic counter to its metric.
const TOPIC_COUNTER_METRICS: [(TopicCounterKind, Metric); TopicCounterKind::ALL.len()] = [
    (TopicCounterKind::RecordsIn, Metric::MessagesIn),
    (TopicCounterKind::BytesIn, Metric::BytesIn),
    (TopicCounterKind::BytesOut, Metric::BytesOut),
    (TopicCounterKind::ReplicationIn, Metric::ReplicationBytesIn),
    (TopicCounterKind::ReplicationOut, Metric::ReplicationBytesOut),
    (TopicCounterKind::Produces, Metric::ProduceRequests),
    (TopicCounterKind::FailedProduces, Metric::FailedProduceRequests),
    (TopicCounterKind::Fetches, Metric::FetchRequests),
    (TopicCounterKind::FailedFetches, Metric::FailedFetchRequests),
];

impl Broker {
    /// Returns the values of all metrics. Counters are omitted if the broker was started without
    /// [`BrokerOptions::metrics`](super::BrokerOptions::metrics).
    pub fn metrics(&self) -> BoxFuture<'_, MetricSamples> {
        Box::pin(async move {
            // Allow only one caller at a time, because collecting a large cluster's metrics uses a lot of memory.
            let mut previous_lags = self.group_lags.lock().await;

            let coordinator = self.coordinators.groups.clone();
            let mut groups = self.node.shutdown.blocking(move || coordinator.progress()).await.unwrap_or_default();
            let totals = groups::remove_abandoned(&mut groups, self.node.clock.now());
            let complete_counts = self.add_share_offsets(&mut groups).await;

            let calculator = GroupLagCalculator { partitions: &self.partitions, broker_channel: &self.broker_channel };
            let lags = Arc::new(calculator.find(&groups, &previous_lags).await);
            *previous_lags = lags.clone();

            let partitions = self.partitions.clone();
            let telemetry = self.telemetry.clone();
            let tables = self.tables.clone();
            let shares = self.shares.clone();
            let health = self.health();
            let collecting = self.node.shutdown.blocking(move || {
                let mut samples = MetricSamples::default();
                add_node(&partitions.node, &health, &mut samples);
                partitions.add_metrics(health.is_current, &mut samples);
                partitions.add_log_dir(&mut samples);
                tiered::add(&partitions, &mut samples);
                partitions.metadata.add_metrics(&mut samples);
                if let Some(tables) = tables {
                    tables.add_metrics(&mut samples);
                }

                let per_partition = partitions.node.values().get(key::METRICS_GROUP_PARTITIONS_ENABLE);
                groups::add(&groups, totals, &lags, &complete_counts, per_partition, &mut samples);
                shares.add_metrics(&mut samples);
                telemetry.add_metrics(&mut samples);
                samples
            });

            // Return no samples if the broker is shutting down.
            collecting.await.unwrap_or_default()
        })
    }

    /// Waits until the disk stalls, and returns the metrics that do not depend on it. A scrape races this against
    /// [`Broker::metrics`], which reads logs and takes locks that are held during writes.
    pub async fn metrics_once_disk_stalls(&self) -> MetricSamples {
        let clock = &self.node.socket_clock;
        let stalled = async {
            clock.sleep(DISK_WAIT_TIMEOUT).await;
            while self.node.disk.longest_wait() < DISK_WAIT_TIMEOUT {
                clock.sleep(DISK_WAIT_TIMEOUT / 4).await;
            }
        };

        // Only writes and syncs are timed, and the scrape may be waiting for some other disk operation.
        let probing = async {
            clock.sleep(DISK_WAIT_TIMEOUT).await;
            if let Some(probe) = &self.disk_probe {
                probe.probe().await;
            }
            std::future::pending::<()>().await;
        };

        if self.node.disk_health() != DiskHealth::Hung {
            tokio::select! {
                biased;
                () = stalled => {}
                () = probing => {}
            }
        }

        tracing::warn!("the disk has stalled, so this scrape omits the metrics of partitions and groups");
        let mut samples = MetricSamples::default();
        add_node(&self.node, &self.health(), &mut samples);
        self.metadata.add_metrics(&mut samples);
        samples
    }

    /// Returns the metrics that clients push to this broker.
    pub fn client_metrics(&self) -> MetricSamples {
        let mut samples = MetricSamples::default();
        self.telemetry.add_metrics(&mut samples);
        samples
    }
}

/// Adds the node's counters and health, without waiting for the disk.
fn add_node(node: &LocalNode, health: &NodeHealth, samples: &mut MetricSamples) {
    if let Some(counters) = node.metrics.counters() {
        add_requests(counters, node.socket_clock.monotonic(), samples);
        add_counters(counters, samples);
        samples.add(Metric::SyncStalls, &[], node.disk.stalled_sync_count());
        samples.add(Metric::RequestPanics, &[], node.shutdown.supervisor().request_panics());
    }

    crate::health::add_metrics(health, samples);
    samples.add(Metric::ClockSkew, &[], node.clock_skew_ms() as f64 / 1e3);
    process::add(samples);
}

fn add_requests(counters: &BrokerCounters, now: Duration, samples: &mut MetricSamples) {
    let read = |kind| counters.requests.read(kind, now);
    for (kind, api) in ApiKey::ALL.iter().enumerate() {
        let Some(mut counts) = read(kind) else { continue };
        if *api == ApiKey::Fetch {
            add_requests_of("FetchConsumer", &counts, samples);
            if let Some(followers) = read(meter::FOLLOWER_FETCH) {
                add_requests_of("FetchFollower", &followers, samples);
                counts.add(&followers);
            }
        }
        add_requests_of(api.name(), &counts, samples);
    }
}

fn add_requests_of(name: &str, counts: &RequestCounts, samples: &mut MetricSamples) {
    for (version, count) in &counts.versions {
        samples.add(Metric::Requests, &[name, &version.to_string()], *count);
    }
    for (code, count) in &counts.errors {
        samples.add(Metric::RequestErrors, &[name, ErrorCode::from_code(*code).name()], *count);
    }

    // These are in the order of `counts.parts`.
    let parts =
        [Metric::RequestQueueTime, Metric::RequestLocalTime, Metric::RequestRemoteTime, Metric::RequestThrottleTime];
    for (metric, part) in parts.into_iter().zip(&counts.parts) {
        samples.add(metric, &[name], Value::summary(part));
    }
    samples.add(Metric::RequestTime, &[name], Value::summary(&counts.total));
    samples.add(Metric::RequestDuration, &[name], Value::histogram(&counts.total));
}

fn add_counters(counters: &BrokerCounters, samples: &mut MetricSamples) {
    let report = counters.topics.all();
    let topics: BTreeMap<&str, &TopicTrafficCounters> =
        report.open_topics.iter().map(|(topic, traffic)| (topic.as_str(), &**traffic)).collect();
    for (flow, metric) in TOPIC_COUNTER_METRICS {
        // The total has an empty topic label.
        samples.add(metric, &[""], report.total.get(flow));
        for (topic, traffic) in &topics {
            samples.add(metric, &[topic], traffic.get(flow));
        }
    }

    for counts in counters.connections.all() {
        samples.add(Metric::Connections, &[&counts.listener], counts.currently_open);
        samples.add(Metric::ConnectionsCreated, &[&counts.listener], counts.total_opened);
    }

    samples.add(Metric::IsrShrinks, &[], counters.isr_shrinks.get());
    samples.add(Metric::IsrExpands, &[], counters.isr_expands.get());
    samples.add(Metric::AppendStalls, &[], counters.append_stalls.get());
    samples.add(Metric::RequestStalls, &[], counters.request_stalls.get());
    samples.add(Metric::CleanerRead, &[], counters.cleaner_read.get());
    samples.add(Metric::CleanerWritten, &[], counters.cleaner_written.get());
    samples.add(Metric::Elections, &[], Value::count(counters.elections.get()));
    samples.add(Metric::UncleanElections, &[], counters.unclean_elections.get());
}
