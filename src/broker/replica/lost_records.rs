//! Evidence that partitions have lost committed records. The health checks report it until the broker restarts or the
//! partition is removed.

use std::collections::BTreeMap;
use std::ops::Range;

use parking_lot::Mutex;
use strandline_common::ids::{Offset, TopicPartition};

use super::ReplicaManager;

/// How a broker knows that a partition has lost committed records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordLoss {
    /// These offsets were below the high watermark, but missing from a newly elected leader.
    Offsets(Range<Offset>),
    /// This broker started with a new data directory, and no other replica was known to be complete.
    NoCompleteReplica,
}

/// The latest loss of each partition.
#[derive(Debug, Default)]
pub(super) struct RecordLosses(Mutex<BTreeMap<TopicPartition, RecordLoss>>);

impl RecordLosses {
    pub(super) fn record(&self, partition: &TopicPartition, loss: RecordLoss) {
        self.0.lock().insert(partition.clone(), loss);
    }

    pub(super) fn forget(&self, partition: &TopicPartition) {
        self.0.lock().remove(partition);
    }
}

impl ReplicaManager {
    /// Returns the partitions that have lost committed records since this broker started. Does not wait for the disk.
    pub fn record_losses(&self) -> Vec<(TopicPartition, RecordLoss)> {
        self.shared_state.record_losses.0.lock().clone().into_iter().collect()
    }

    /// Records that this broker's previous data directory may have stored the last complete replica of a partition.
    pub fn report_no_complete_replica(&self, partition: &TopicPartition) {
        self.shared_state.record_losses.record(partition, RecordLoss::NoCompleteReplica);
    }
}
