//! Broker metrics: the counters, the table of all metrics, and their text formats.
//!
//! | file | content |
//! |---|---|
//! | [`table`] | every metric's name, type, labels and description |
//! | [`samples`] | a snapshot of all metric values |
//! | [`text`] | the text formats that Prometheus reads |
//! | [`requests`], [`traffic`], [`connections`] | the counters of requests, topics and listeners |
//! | [`groups`] | the committed offsets and the lag of a consumer group |
//! | [`histogram`] | the distribution of durations |
//!
//! The code that starts a broker passes it a [`Metrics`], as it does the clock. The default `Metrics` records nothing.
//! Only events are counted: values that derive from the broker's state are computed when the metrics are read.

pub mod connections;
pub mod groups;
pub mod histogram;
pub mod requests;
pub mod samples;
pub mod table;
pub mod text;
pub mod traffic;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use connections::ConnectionMetrics;
use requests::RequestMetrics;
use traffic::TopicMetrics;

/// A handle to one broker's event counters. The default records nothing.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    counters: Option<Arc<BrokerCounters>>,
}

impl Metrics {
    /// Returns enabled metrics, with all counters at zero.
    pub fn counting() -> Metrics {
        Metrics { counters: Some(Arc::default()) }
    }

    /// Returns the counters, or `None` if metrics are disabled.
    pub fn counters(&self) -> Option<&BrokerCounters> {
        self.counters.as_deref()
    }
}

/// The counters of one broker.
#[derive(Debug, Default)]
pub struct BrokerCounters {
    /// The requests, by API.
    pub requests: RequestMetrics,
    /// The records and bytes, by topic.
    pub topics: TopicMetrics,
    /// The connections, by listener.
    pub connections: ConnectionMetrics,
    /// How often a replica left the ISR of a partition that this broker leads.
    pub isr_shrinks: MonotonicCounter,
    /// How often a replica joined the ISR of a partition that this broker leads.
    pub isr_expands: MonotonicCounter,
    /// The appends that took longer than [`STALL`](strandline_common::disk_health::STALL).
    pub append_stalls: MonotonicCounter,
    /// How often a request blocked its thread for longer than [`STALL`](strandline_common::disk_health::STALL).
    pub request_stalls: MonotonicCounter,
    /// Partition leader elections while this node was the active controller.
    pub elections: MonotonicCounter,
    /// Unclean elections, in which the new leader may be missing acknowledged records.
    pub unclean_elections: MonotonicCounter,
    /// The bytes that the log cleaner has read.
    pub cleaner_read: MonotonicCounter,
    /// The bytes that the log cleaner has retained.
    pub cleaner_written: MonotonicCounter,
}

/// A number that only increases.
#[derive(Debug, Default)]
pub struct MonotonicCounter(AtomicU64);

impl MonotonicCounter {
    /// Increases the counter by `number`.
    pub fn add(&self, number: u64) {
        self.0.fetch_add(number, Ordering::Relaxed);
    }

    /// Returns the current count.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
