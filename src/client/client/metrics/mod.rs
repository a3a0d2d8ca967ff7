//! The metrics of producers and consumers, under the Java client's names.
//!
//! Each metric is declared once, in [`PRODUCER`] or [`CONSUMER`]. Python's `metrics()`, the Prometheus collector and
//! the reference page derive from these tables. Counters are updated per batch or request, never per record.

mod window;

use std::collections::HashMap;
use std::time::Duration;

use strandline_common::ids::{Offset, TopicPartition};

use MetricValue::{ByPartition, Count, Measure};
use window::MeasurementWindow;

/// The value of a metric.
#[derive(Debug, Clone, PartialEq)]
pub enum MetricValue {
    /// A whole number.
    Count(u64),
    /// An average or a maximum, which is NaN if there is nothing to measure.
    Measure(f64),
    /// A number for each partition.
    ByPartition(HashMap<TopicPartition, Offset>),
}

/// The definition of a metric whose value derives from a snapshot of type `S`.
#[derive(Debug)]
pub struct ClientMetric<S> {
    /// The Java client's metric group.
    pub group: &'static str,
    /// The Java client's name. Counters end with `-total`.
    pub name: &'static str,
    /// The help text.
    pub description: &'static str,
    /// Returns the value.
    pub read: fn(&S) -> MetricValue,
}

/// What a producer counts.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ProducerCounters {
    pub(crate) records_sent: u64,
    pub(crate) records_retried: u64,
    pub(crate) records_failed: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) requests: u64,
    pub(crate) requests_in_flight: u64,
    pub(crate) batch_size: MeasurementWindow,
    pub(crate) latency: MeasurementWindow,
    pub(crate) throttle_time: MeasurementWindow,
}

/// A producer's state at one moment.
#[derive(Debug)]
pub struct ProducerSnapshot {
    pub(crate) now: Duration,
    pub(crate) counters: ProducerCounters,
    pub(crate) buffer_limit: u64,
    pub(crate) buffer_used: u64,
}

/// What a consumer counts.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ConsumerCounters {
    pub(crate) fetches: u64,
    pub(crate) bytes_fetched: u64,
    pub(crate) commits: u64,
    pub(crate) rebalances: u64,
    pub(crate) fetch_latency: MeasurementWindow,
    pub(crate) throttle_time: MeasurementWindow,
    pub(crate) commit_latency: MeasurementWindow,
}

/// A consumer's state at one moment.
#[derive(Debug)]
pub struct ConsumerSnapshot {
    pub(crate) now: Duration,
    pub(crate) counters: ConsumerCounters,
    pub(crate) records_consumed: u64,
    pub(crate) assigned_partitions: u64,
    pub(crate) lag: HashMap<TopicPartition, Offset>,
}

macro_rules! table {
    (|$snapshot:ident| $($group:literal { $($name:literal $description:literal => $value:expr;)+ })+) => {
        &[$($(ClientMetric { group: $group, name: $name, description: $description, read: |$snapshot| $value },)+)+]
    };
}

/// The metrics of a producer.
pub const PRODUCER: &[ClientMetric<ProducerSnapshot>] = table! {
    |producer|
    "producer-metrics" {
        "record-send-total" "Records sent to brokers, including retries."
            => Count(producer.counters.records_sent);
        "record-retry-total" "Records sent again after a failed attempt."
            => Count(producer.counters.records_retried);
        "record-error-total" "Records that failed permanently."
            => Count(producer.counters.records_failed);
        "outgoing-byte-total" "Bytes of record batches sent, after compression."
            => Count(producer.counters.bytes_sent);
        "batch-size-avg" "Average size of a record batch, in bytes."
            => Measure(producer.counters.batch_size.average(producer.now));
        "buffer-total-bytes" "Size of the buffer for unsent records (buffer.memory)."
            => Count(producer.buffer_limit);
        "buffer-available-bytes" "Bytes of the buffer that are not in use."
            => Count(producer.buffer_limit.saturating_sub(producer.buffer_used));
        "request-total" "Produce requests sent."
            => Count(producer.counters.requests);
        "requests-in-flight" "Produce requests awaiting a response."
            => Count(producer.counters.requests_in_flight);
        "request-latency-avg" "Average latency of a produce request, in milliseconds."
            => Measure(producer.counters.latency.average(producer.now));
        "request-latency-max" "Maximum latency of a produce request, in milliseconds."
            => Measure(producer.counters.latency.max(producer.now));
        "produce-throttle-time-avg" "Average time that a quota throttled a produce request, in milliseconds."
            => Measure(producer.counters.throttle_time.average(producer.now));
        "produce-throttle-time-max" "Maximum time that a quota throttled a produce request, in milliseconds."
            => Measure(producer.counters.throttle_time.max(producer.now));
    }
};

/// The metrics of a consumer.
pub const CONSUMER: &[ClientMetric<ConsumerSnapshot>] = table! {
    |consumer|
    "consumer-fetch-manager-metrics" {
        "records-consumed-total" "Records returned to the application."
            => Count(consumer.records_consumed);
        "bytes-consumed-total" "Bytes of record batches fetched, before decompression."
            => Count(consumer.counters.bytes_fetched);
        "records-lag" "Offsets between the position and the end of each partition, as of its last fetch."
            => ByPartition(consumer.lag.clone());
        "records-lag-max" "Current lag of the partition that is furthest behind."
            => Measure(consumer.lag.values().max().map_or(f64::NAN, |lag| *lag as f64));
        "fetch-total" "Fetch requests completed."
            => Count(consumer.counters.fetches);
        "fetch-latency-avg" "Average latency of a fetch request, in milliseconds."
            => Measure(consumer.counters.fetch_latency.average(consumer.now));
        "fetch-latency-max" "Maximum latency of a fetch request, in milliseconds."
            => Measure(consumer.counters.fetch_latency.max(consumer.now));
        "fetch-throttle-time-avg" "Average time that a quota throttled a fetch request, in milliseconds."
            => Measure(consumer.counters.throttle_time.average(consumer.now));
        "fetch-throttle-time-max" "Maximum time that a quota throttled a fetch request, in milliseconds."
            => Measure(consumer.counters.throttle_time.max(consumer.now));
    }
    "consumer-coordinator-metrics" {
        "assigned-partitions" "Partitions currently assigned."
            => Count(consumer.assigned_partitions);
        "rebalance-total" "Assignments received from the consumer group."
            => Count(consumer.counters.rebalances);
        "commit-total" "Successful offset commits."
            => Count(consumer.counters.commits);
        "commit-latency-avg" "Average latency of an offset commit, in milliseconds."
            => Measure(consumer.counters.commit_latency.average(consumer.now));
    }
};
