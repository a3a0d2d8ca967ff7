//! Records when this broker became leader of partitions that are not open yet. A leader opens a partition on first use,
//! which can be long after the leader change.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use strandline_common::ids::{LeaderEpoch, Timestamp, TopicPartition};

use super::{PartitionSpec, ReplicaManager};

/// The leader epoch of each unopened partition, and when this broker learned of it.
#[derive(Debug, Default)]
pub(super) struct ElectionTimes(Mutex<BTreeMap<TopicPartition, (LeaderEpoch, Timestamp)>>);

impl ReplicaManager {
    /// Records that this broker became leader of an unopened partition. Epoch 0 is ignored, because it is not a leader
    /// change.
    pub fn record_election(&self, partition: TopicPartition, leader_epoch: LeaderEpoch) {
        let mut times = self.shared_state.election_times.0.lock();
        let known_epoch = times.get(&partition).map_or(0, |(epoch, _)| *epoch);
        if leader_epoch > known_epoch {
            times.insert(partition, (leader_epoch, self.clock.now()));
        }
    }
}

impl ElectionTimes {
    pub(super) fn forget(&self, partition: &TopicPartition) {
        self.0.lock().remove(partition);
    }

    /// Removes a partition's entry, and returns when its current leader epoch started, if that was recorded.
    pub(super) fn take(&self, spec: &PartitionSpec) -> Option<Timestamp> {
        let (epoch, time) = self.0.lock().remove(&spec.id)?;
        (epoch == spec.leader_epoch).then_some(time)
    }
}
