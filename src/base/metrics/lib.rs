//! Metrics: what a broker counts, the table of all metrics, and their text format.
//!
//! | file | content |
//! |---|---|
//! | [`table`] | every metric: its name, type, labels and text |
//! | [`samples`] | the values of all metrics at one moment |
//! | [`text`] | the text formats that Prometheus reads |
//! | [`requests`], [`traffic`], [`connections`] | the counters of requests, topics and listeners |
//! | [`groups`] | the committed offsets and the lag of a consumer group |
//! | [`histogram`] | the distribution of durations |
//!
//! The code that starts a broker gives it a [`Metrics`], like its clock. The default counts nothing. Only events are
//! counted: a value that follows from the state of the broker is computed when the metrics are read.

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
use std::time::Duration;

use connections::ConnectionMetrics;
use requests::RequestMetrics;
use traffic::TopicMetrics;

/// An append or a request that keeps its thread for longer than this has stalled.
pub const STALL: Duration = Duration::from_millis(50);

/// Counts the events of one broker. The default counts nothing.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    counters: Option<Arc<BrokerCounters>>,
}

impl Metrics {
    /// Returns metrics that count from zero.
    pub fn counting() -> Metrics {
        Metrics { counters: Some(Arc::default()) }
    }

    /// Returns the counters; `None` if nothing is counted.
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
    /// How often a replica joined the ISR of such a partition.
    pub isr_expands: MonotonicCounter,
    /// The appends that took longer than [`STALL`].
    pub append_stalls: MonotonicCounter,
    /// The syncs of segments that took longer than [`STALL`].
    pub sync_stalls: MonotonicCounter,
    /// How often a request kept its thread for longer than [`STALL`].
    pub request_stalls: MonotonicCounter,
    /// The elections of partition leaders, while this node was the active controller.
    pub elections: MonotonicCounter,
    /// The elections among them of a leader that may lack acknowledged records.
    pub unclean_elections: MonotonicCounter,
    /// The bytes that the log cleaner has read.
    pub cleaner_read: MonotonicCounter,
    /// The bytes that it has kept.
    pub cleaner_written: MonotonicCounter,
}

/// A number that only increases.
#[derive(Debug, Default)]
pub struct MonotonicCounter(AtomicU64);

impl MonotonicCounter {
    /// Adds a number.
    pub fn add(&self, number: u64) {
        self.0.fetch_add(number, Ordering::Relaxed);
    }

    /// Returns the sum of all additions.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
