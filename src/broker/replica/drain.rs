//! Drains partitions before a planned handover: the leader rejects producers until its followers have caught up.
//!
//! An append checks for a drain while it holds the partition's lock, and [`Partition::is_drained`] takes the same lock.
//! No producer's batch can therefore be appended after a partition was found to be drained. Coordinators still append,
//! because they acknowledge only committed records, and their retries are harmless.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use strandline_common::blocking::in_place;
use strandline_common::clock::SharedClock;
use strandline_common::ids::{LeaderEpoch, NodeId, TopicIdPartition};

use super::partition::ReplicaRole;
use super::{Partition, ReplicaManager};

/// The partitions to drain, each with the last leader epoch in which it rejects producers.
pub type DrainEpochs = BTreeMap<TopicIdPartition, LeaderEpoch>;

/// The partitions that reject producers.
#[derive(Debug)]
pub(super) struct DrainingPartitions {
    socket_clock: SharedClock,
    /// Spares appends the lock while nothing is being drained.
    is_active: AtomicBool,
    scope: RwLock<DrainScope>,
}

#[derive(Debug)]
enum DrainScope {
    Partitions {
        epochs: DrainEpochs,
        expires_at: Duration,
    },
    /// The broker is stopping.
    All,
}

impl DrainingPartitions {
    pub(super) fn new(socket_clock: SharedClock) -> DrainingPartitions {
        let scope = DrainScope::Partitions { epochs: DrainEpochs::new(), expires_at: Duration::ZERO };
        DrainingPartitions { socket_clock, is_active: AtomicBool::new(false), scope: RwLock::new(scope) }
    }

    pub(super) fn contains(&self, partition: TopicIdPartition, leader_epoch: LeaderEpoch) -> bool {
        if !self.is_active.load(Ordering::Acquire) {
            return false;
        }
        match &*self.scope.read() {
            DrainScope::Partitions { epochs, expires_at } => {
                let is_listed = epochs.get(&partition).is_some_and(|last_epoch| leader_epoch <= *last_epoch);
                is_listed && self.socket_clock.monotonic() < *expires_at
            }
            DrainScope::All => true,
        }
    }

    fn set(&self, new_scope: DrainScope) {
        let mut scope = self.scope.write();
        if matches!(*scope, DrainScope::All) {
            return;
        }

        let is_empty = matches!(&new_scope, DrainScope::Partitions { epochs, .. } if epochs.is_empty());
        self.is_active.store(!is_empty, Ordering::Release);
        *scope = new_scope;
    }
}

impl ReplicaManager {
    /// Drains exactly these partitions, until the socket clock's monotonic time reaches `expires_at`.
    pub fn drain(&self, epochs: DrainEpochs, expires_at: Duration) {
        self.shared_state.draining.set(DrainScope::Partitions { epochs, expires_at });
    }

    /// Permanently drains every partition that has another replica.
    pub fn drain_all(&self) {
        self.shared_state.draining.set(DrainScope::All);
    }

    /// Returns whether any partition may be draining.
    pub fn has_drains(&self) -> bool {
        self.shared_state.draining.is_active.load(Ordering::Acquire)
    }

    /// Returns whether a partition that this broker leads waits for the disk: it has records to store, or a write keeps
    /// it locked for `time`. Blocks for that long.
    pub fn has_blocked_leader(&self, time: Duration) -> bool {
        let is_blocked = |partition: &Partition| {
            let inner = partition.inner.try_lock_for(time);
            inner.is_none_or(|inner| inner.log.committable_end() < inner.log.log_end_offset())
        };
        in_place(|| self.all_open().iter().any(|partition| partition.is_leader() && is_blocked(partition)))
    }

    /// Returns whether a partition that has another replica rejects producers in this leader epoch.
    pub fn is_draining(&self, partition: TopicIdPartition, leader_epoch: LeaderEpoch) -> bool {
        self.shared_state.draining.contains(partition, leader_epoch)
    }
}

impl Partition {
    /// Returns whether any of `successors` could take over without losing or duplicating a producer's record. Never
    /// waits for the disk: a partition with an append in progress is not drained.
    pub fn is_drained(&self, successors: &[NodeId]) -> bool {
        let Some(inner) = self.inner.try_lock() else { return false };
        match &inner.role {
            ReplicaRole::Leading(leadership) => leadership.has_replicated(inner.produced_end, successors),
            ReplicaRole::Following => true,
        }
    }
}
