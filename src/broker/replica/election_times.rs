//! When this broker was elected for partitions that are not open yet. A leader opens a partition on first use, which can be
//! long after the leader change.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use strandline_common::ids::{LeaderEpoch, Timestamp, TopicPartition};

use super::PartitionSpec;

/// The leader epoch of each unopened partition, and when this broker learned of it.
#[derive(Debug, Default)]
pub(super) struct ElectionTimes(Mutex<BTreeMap<TopicPartition, (LeaderEpoch, Timestamp)>>);

impl ElectionTimes {
    /// Records that this broker leads an unopened partition. The first leader of a partition is not a leader change.
    pub(super) fn record(&self, spec: &PartitionSpec, now: Timestamp) {
        let mut times = self.0.lock();
        let known_epoch = times.get(&spec.id).map_or(0, |(epoch, _)| *epoch);
        if spec.leader_epoch > known_epoch {
            times.insert(spec.id.clone(), (spec.leader_epoch, now));
        }
    }

    /// Forgets a partition. Returns when its current leader epoch began, if that was recorded.
    pub(super) fn take(&self, spec: &PartitionSpec) -> Option<Timestamp> {
        let (epoch, time) = self.0.lock().remove(&spec.id)?;
        (epoch == spec.leader_epoch).then_some(time)
    }
}
