//! Counts the records, bytes and requests of each topic.
//!
//! An open partition holds a reference to its topic's counters, so that requests need not look them up. Once a topic's
//! last partition is closed, the topic is no longer reported, but the all-topics total still includes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::MonotonicCounter;

/// The counters that each topic has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicCounterKind {
    /// Records that were appended by the leader.
    RecordsIn,
    /// Bytes that were appended by the leader.
    BytesIn,
    /// Bytes that consumers have fetched.
    BytesOut,
    /// Bytes that this broker has fetched as a follower.
    ReplicationIn,
    /// Bytes that followers have fetched from this broker.
    ReplicationOut,
    /// Produce requests for a partition.
    Produces,
    /// Failed produce requests for a partition.
    FailedProduces,
    /// Fetches of a partition by consumers.
    Fetches,
    /// Failed fetches of a partition by consumers.
    FailedFetches,
}

impl TopicCounterKind {
    /// All kinds, in discriminant order.
    pub const ALL: [TopicCounterKind; 9] = [
        TopicCounterKind::RecordsIn,
        TopicCounterKind::BytesIn,
        TopicCounterKind::BytesOut,
        TopicCounterKind::ReplicationIn,
        TopicCounterKind::ReplicationOut,
        TopicCounterKind::Produces,
        TopicCounterKind::FailedProduces,
        TopicCounterKind::Fetches,
        TopicCounterKind::FailedFetches,
    ];
}

/// The counters of one topic.
#[derive(Debug, Default)]
pub struct TopicTrafficCounters {
    counts: [MonotonicCounter; TopicCounterKind::ALL.len()],
}

impl TopicTrafficCounters {
    /// Increases a counter by `number`.
    pub fn add(&self, flow: TopicCounterKind, number: u64) {
        self.counts[flow as usize].add(number);
    }

    /// Returns a counter's current value.
    pub fn get(&self, flow: TopicCounterKind) -> u64 {
        self.counts[flow as usize].get()
    }

    fn add_all(&self, other: &TopicTrafficCounters) {
        TopicCounterKind::ALL.into_iter().for_each(|flow| self.add(flow, other.get(flow)));
    }
}

/// The traffic counters to report.
#[derive(Debug)]
pub struct TrafficReport {
    /// The counters of each topic with an open partition, by topic name.
    pub open_topics: Vec<(String, Arc<TopicTrafficCounters>)>,
    /// The sum of all topics, including closed ones.
    pub total: TopicTrafficCounters,
}

/// The counters of all topics.
#[derive(Debug, Default)]
pub struct TopicMetrics {
    by_topic: Mutex<BTreeMap<String, Arc<TopicTrafficCounters>>>,
    /// The accumulated counts of topics that are no longer reported.
    closed_totals: TopicTrafficCounters,
    /// The size of `by_topic` that triggers the next sweep of closed topics.
    sweep_at: AtomicUsize,
}

impl TopicMetrics {
    /// Returns the counters of a topic.
    pub fn for_topic(&self, topic: &str) -> Arc<TopicTrafficCounters> {
        let mut open = self.by_topic.lock();
        // Without this sweep, deleted topics would accumulate until the metrics are read. The amortized cost per new
        // topic is constant.
        if open.len() >= self.sweep_at.load(Ordering::Relaxed) {
            self.remove_closed(&mut open);
            self.sweep_at.store(2 * open.len() + 1, Ordering::Relaxed);
        }
        open.entry(topic.to_owned()).or_default().clone()
    }

    /// Removes the topics that have no open partition, and adds their counts to `closed_totals`.
    fn remove_closed(&self, open: &mut BTreeMap<String, Arc<TopicTrafficCounters>>) {
        open.retain(|_, traffic| {
            // New references are only made under this lock.
            let is_open = Arc::strong_count(traffic) > 1;
            if !is_open {
                self.closed_totals.add_all(traffic);
            }
            is_open
        });
    }

    /// Returns the topics with an open partition, and the sum of all topics.
    pub fn all(&self) -> TrafficReport {
        let mut open = self.by_topic.lock();
        self.remove_closed(&mut open);
        let sum = TopicTrafficCounters::default();
        sum.add_all(&self.closed_totals);
        open.values().for_each(|traffic| sum.add_all(traffic));
        let open_topics = open.iter().map(|(topic, traffic)| (topic.clone(), traffic.clone())).collect();
        TrafficReport { open_topics, total: sum }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_still_includes_a_topic_without_open_partitions() {
        let topics = TopicMetrics::default();
        let kept = topics.for_topic("kept");
        let deleted = topics.for_topic("deleted");
        assert!(Arc::ptr_eq(&kept, &topics.for_topic("kept")));
        kept.add(TopicCounterKind::BytesIn, 5);
        deleted.add(TopicCounterKind::BytesIn, 7);
        assert_eq!(topics.all().open_topics.len(), 2);
        drop(deleted);
        for _ in 0..2 {
            let TrafficReport { open_topics: open, total: sum } = topics.all();
            assert_eq!(open.iter().map(|(topic, _)| topic.as_str()).collect::<Vec<_>>(), ["kept"]);
            assert_eq!((sum.get(TopicCounterKind::BytesIn), sum.get(TopicCounterKind::BytesOut)), (12, 0));
        }
    }

    #[test]
    fn deleted_topics_are_swept_even_if_metrics_are_never_read() {
        let topics = TopicMetrics::default();
        (0..1_000).for_each(|number| topics.for_topic(&number.to_string()).add(TopicCounterKind::BytesIn, 1));
        assert!(topics.by_topic.lock().len() < 3);
        assert_eq!(topics.all().total.get(TopicCounterKind::BytesIn), 1_000);
    }

    #[test]
    fn counter_kinds_are_listed_in_discriminant_order() {
        assert!(TopicCounterKind::ALL.into_iter().enumerate().all(|(number, flow)| flow as usize == number));
    }
}
