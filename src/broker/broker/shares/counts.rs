//! Counts of locked and archived records per share partition. Archived records are those that the group has given up
//! on.
//!
//! Kafka's persisted state contains neither count. The leader counts in memory, so the archived count resets when it
//! restarts.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use strandline_coordinator::share::SharePartitionKey;
use strandline_metrics::samples::MetricSamples;
use strandline_metrics::table::Metric;

use super::SharePartitionManager;

/// How many records groups have archived on this broker. The counts are kept even while no member is reading.
#[derive(Debug, Default)]
pub(super) struct ArchivedShareRecordCounts(Mutex<BTreeMap<SharePartitionKey, i64>>);

impl ArchivedShareRecordCounts {
    pub(super) fn add(&self, key: &SharePartitionKey, records: i64) {
        if records > 0 {
            *self.0.lock().entry(key.clone()).or_default() += records;
        }
    }
}

/// The record counts of a share partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShareRecordCounts {
    pub(crate) locked: i64,
    /// The records that were rejected, were dead-lettered or reached the delivery limit.
    pub(crate) given_up: i64,
}

impl SharePartitionManager {
    /// Returns a share partition's counts of locked and given-up records.
    pub(crate) fn counts(&self, key: &SharePartitionKey) -> ShareRecordCounts {
        let locked = self.get_if_loaded(key).map_or(0, |led| led.locked_record_count());
        ShareRecordCounts { locked, given_up: self.given_up.0.lock().get(key).copied().unwrap_or(0) }
    }

    /// Adds the counts of all share partitions to the metrics, and drops the counts of deleted topics.
    pub(crate) fn add_metrics(&self, samples: &mut MetricSamples) {
        let mut keys: BTreeSet<SharePartitionKey> = self.leaders.lock().keys().cloned().collect();
        keys.extend(self.given_up.0.lock().keys().cloned());

        for key in keys {
            let topic = self.partitions.metadata.read(|image| Some(image.topic_by_id(key.topic_id)?.name.clone()));
            let Some(topic) = topic else {
                self.given_up.0.lock().remove(&key);
                continue;
            };

            let ShareRecordCounts { locked, given_up } = self.counts(&key);
            let labels: [&str; 3] = [&key.group_id, &topic, &key.partition.to_string()];
            samples.add(Metric::ShareLocked, &labels, locked);
            samples.add(Metric::ShareGivenUp, &labels, given_up);
        }
    }
}
