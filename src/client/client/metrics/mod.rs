//! The metrics of producers, consumers and queues.
//!
//! Each metric is declared once, in [`PRODUCER`], [`CONSUMER`], [`QUEUE`] or [`HANDLER`]. Python's `metrics()`, the
//! exporters and the reference page derive from these tables. The first three use the Java client's names, with its
//! meanings: `tests/peers/clients/test_java_metrics.py` compares each of them.

mod handlers;
mod window;

use std::collections::HashMap;
use std::time::Duration;

use strandline_common::ids::{Offset, TopicPartition};
use strandline_connection::TrafficSnapshot;

use MetricValue::{ByPartition, Count, Measure};
pub use handlers::{HandlerCounters, HandlerSnapshot};
use window::MeasurementWindow;

/// The value of a metric.
#[derive(Debug, Clone, PartialEq)]
pub enum MetricValue {
    /// A whole number.
    Count(u64),
    /// A time, an average or a maximum. The last two are NaN if there is nothing to measure.
    Measure(f64),
    /// A number for each partition.
    ByPartition(HashMap<TopicPartition, Offset>),
}

/// The definition of a metric whose value derives from a snapshot of type `S`.
#[derive(Debug)]
pub struct ClientMetric<S> {
    /// The Java client's metric group, or an empty string for a metric that only Strandline has.
    pub group: &'static str,
    /// The name. Counters end with `-total`.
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
    pub(crate) batch_size: MeasurementWindow,
    pub(crate) latency: MeasurementWindow,
    pub(crate) throttle_time: MeasurementWindow,
}

/// A producer's state at one moment.
#[derive(Debug)]
pub struct ProducerSnapshot {
    pub(crate) now: Duration,
    pub(crate) counters: ProducerCounters,
    pub(crate) traffic: TrafficSnapshot,
    pub(crate) buffer_limit: u64,
    pub(crate) buffer_used: u64,
}

/// What a consumer counts.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ConsumerCounters {
    pub(crate) fetches: u64,
    pub(crate) commits: u64,
    pub(crate) rebalances: u64,
    pub(crate) fetch_latency: MeasurementWindow,
    pub(crate) throttle_time: MeasurementWindow,
    pub(crate) commit_latency: MeasurementWindow,
    pub(crate) lag: MeasurementWindow,
    /// When the consumer last polled, on the monotonic clock.
    pub(crate) polled_at: Option<Duration>,
}

/// The records that an application has received.
#[derive(Debug, Clone, Copy, Default)]
pub struct ConsumedRecords {
    /// The number of records.
    pub count: u64,
    /// Their encoded size, after decompression and without batch headers.
    pub bytes: u64,
}

impl ConsumedRecords {
    /// Counts one record.
    #[inline]
    pub fn add(&mut self, bytes: u32) {
        self.count += 1;
        self.bytes += u64::from(bytes);
    }
}

/// A consumer's state at one moment.
#[derive(Debug)]
pub struct ConsumerSnapshot {
    pub(crate) now: Duration,
    pub(crate) counters: ConsumerCounters,
    pub(crate) traffic: TrafficSnapshot,
    pub(crate) consumed: ConsumedRecords,
    pub(crate) assigned_partitions: u64,
    pub(crate) lag: HashMap<TopicPartition, Offset>,
}

/// A queue's state at one moment.
#[derive(Debug)]
pub struct QueueSnapshot {
    pub(crate) now: Duration,
    pub(crate) traffic: TrafficSnapshot,
    pub(crate) polled_at: Option<Duration>,
}

/// Returns the whole seconds since the last poll, or -1 if there was none, as the Java client does.
fn seconds_since_poll(now: Duration, polled_at: Option<Duration>) -> MetricValue {
    Measure(polled_at.map_or(-1.0, |polled_at| now.saturating_sub(polled_at).as_secs() as f64))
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
        "outgoing-byte-total" "Bytes of all requests sent, including their headers."
            => Count(producer.traffic.request_bytes);
        "batch-size-avg" "Average size of a record batch, in bytes."
            => Measure(producer.counters.batch_size.average(producer.now));
        "buffer-total-bytes" "Size of the buffer for unsent records (buffer.memory)."
            => Count(producer.buffer_limit);
        "buffer-available-bytes" "Bytes of the buffer that are not in use."
            => Count(producer.buffer_limit.saturating_sub(producer.buffer_used));
        "request-total" "Requests sent, of any type."
            => Count(producer.traffic.requests);
        "requests-in-flight" "Requests awaiting a response."
            => Count(producer.traffic.requests_in_flight);
        "connection-count" "Open connections to brokers."
            => Count(producer.traffic.connections);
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
        "records-consumed-total" "Records returned to the application or passed to a handler."
            => Count(consumer.consumed.count);
        "bytes-consumed-total" "Size of the consumed records, after decompression."
            => Count(consumer.consumed.bytes);
        "records-lag" "Records in each partition that the application has not received."
            => ByPartition(consumer.lag.clone());
        "records-lag-max" "Maximum recent lag of any partition."
            => Measure(consumer.counters.lag.max(consumer.now));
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
        "commit-total" "Offset commits that a broker accepted or rejected."
            => Count(consumer.counters.commits);
        "commit-latency-avg" "Average latency of an offset commit, in milliseconds."
            => Measure(consumer.counters.commit_latency.average(consumer.now));
    }
    "consumer-metrics" {
        "connection-count" "Open connections to brokers."
            => Count(consumer.traffic.connections);
        "last-poll-seconds-ago" "Seconds since the last poll, or -1 before the first."
            => seconds_since_poll(consumer.now, consumer.counters.polled_at);
    }
};

/// The metrics of a queue.
pub const QUEUE: &[ClientMetric<QueueSnapshot>] = table! {
    |queue|
    "consumer-share-metrics" {
        "connection-count" "Open connections to brokers."
            => Count(queue.traffic.connections);
        "last-poll-seconds-ago" "Seconds since a message was last requested, or -1 before the first request."
            => seconds_since_poll(queue.now, queue.polled_at);
    }
};

/// The metrics of the handlers that `process` runs for a consumer or queue.
pub const HANDLER: &[ClientMetric<HandlerSnapshot>] = table! {
    |handlers|
    "" {
        "handler-call-total" "Handler calls that have ended, including retries."
            => Count(handlers.totals.calls);
        "handler-error-total" "Handler calls that raised an exception."
            => Count(handlers.totals.errors);
        "handler-retry-total" "Handler calls that retried a failed call or part of its batch."
            => Count(handlers.totals.retries);
        "handler-seconds-total" "Total duration of the handler calls that have ended, in seconds."
            => Measure(handlers.totals.duration.as_secs_f64());
        "handler-latency-avg" "Average duration of a handler call, in milliseconds."
            => Measure(handlers.totals.latency.average(handlers.now));
        "handler-latency-max" "Maximum duration of a handler call, in milliseconds."
            => Measure(handlers.totals.latency.max(handlers.now));
        "handlers-running" "Handler calls in progress."
            => Count(handlers.running);
        "handler-running-seconds" "Age of the oldest handler call in progress, or 0 if there is none."
            => Measure(handlers.longest_running.as_secs_f64());
        "handler-paused-seconds" "Time since an outage paused the workers, or 0 if they are not paused."
            => Measure(handlers.paused_for.as_secs_f64());
        "dead-letter-total" "Messages written to the dead-letter topic."
            => Count(handlers.totals.dead_letters);
    }
};
