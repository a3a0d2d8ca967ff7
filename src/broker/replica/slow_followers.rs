//! Removes slow followers from the ISRs that this broker leads, and keeps them out for a [`Probation`].
//!
//! Each partition finds its own slow followers (`isr/slowness.rs`). A probation applies to the follower's broker, so
//! that one fault causes one decision, however many partitions it affects. A broker on probation neither joins an ISR
//! nor holds back a high watermark, unless that ISR is below its floor. The same applies to the broker that the
//! controller has asked to step aside.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::RwLock;
use strandline_common::ids::{NodeId, TopicPartition};

use super::partition::ReplicaRole;
use super::probation::Probation;
use super::{Partition, ReplicaManager};

/// The brokers that this leader has found to be slow.
#[derive(Debug, Default)]
pub(super) struct SlowFollowers(RwLock<SlowFollowersState>);

#[derive(Debug, Default)]
struct SlowFollowersState {
    probations: BTreeMap<NodeId, Probation>,
    /// The brokers whose probation was active at the last check.
    excluded: BTreeSet<NodeId>,
    /// The broker that has stepped aside, according to the last heartbeat response.
    stepped_aside: Option<NodeId>,
}

impl SlowFollowers {
    pub(super) fn is_excluded(&self, node: NodeId) -> bool {
        let state = self.0.read();
        state.excluded.contains(&node) || state.stepped_aside == Some(node)
    }

    /// Puts a broker on probation, unless it is on probation already.
    fn exclude(&self, node: NodeId, partition: &TopicPartition, now: Duration) {
        let mut state = self.0.write();
        if !state.excluded.insert(node) {
            return;
        }
        let probation = state.probations.entry(node).or_default().begin(now);
        drop(state);

        tracing::warn!(
            broker = node,
            %partition,
            ?probation,
            "removing a slow follower from the in-sync replicas: it has delayed writes for 1.5 s"
        );
    }

    /// Ends the probations that have expired. A broker that is not active was silent or stopped rather than slow, so it
    /// may rejoin as soon as it returns.
    fn release(&self, is_active: impl Fn(NodeId) -> bool, now: Duration) {
        // Call `is_active` without the lock, because it reads the metadata.
        let mut inactive: Vec<NodeId> = self.0.read().probations.keys().copied().collect();
        inactive.retain(|node| !is_active(*node));

        let state = &mut *self.0.write();
        state.probations.retain(|node, _| !inactive.contains(node));
        state.excluded.retain(|node| state.probations.get(node).is_some_and(|probation| probation.is_active(now)));
    }
}

impl ReplicaManager {
    /// Removes slow followers from the ISRs. Call it every [`SLOWNESS_CHECK_INTERVAL`](super::SLOWNESS_CHECK_INTERVAL),
    /// with the socket clock's monotonic time. Never waits for the disk.
    pub fn evict_slow_followers(&self, now: Duration) {
        // End the expired probations. Broker epoch -1 means that the epoch is unknown.
        self.shared_state.slow_followers.release(|node| self.shared_state.is_eligible(node, -1), now);

        for partition in self.all_open() {
            if partition.is_leader() && partition.high_watermark() < partition.log_end_offset() {
                partition.evict_slow_followers(now);
            }
        }
    }

    /// Ends the probation of every slow follower, and forgets their relapses.
    pub fn end_probations(&self) {
        let mut state = self.shared_state.slow_followers.0.write();
        state.probations.clear();
        state.excluded.clear();
    }

    /// Sets the broker that the controller has asked to step aside.
    pub fn set_stepped_aside(&self, node: Option<NodeId>) {
        self.shared_state.slow_followers.0.write().stepped_aside = node;
    }

    /// Returns the broker that the controller has asked to step aside.
    pub fn stepped_aside(&self) -> Option<NodeId> {
        self.shared_state.slow_followers.0.read().stepped_aside
    }

    /// Returns the brokers that this broker has put on probation as slow followers.
    pub fn slow_followers(&self) -> Vec<NodeId> {
        self.shared_state.slow_followers.0.read().excluded.iter().copied().collect()
    }
}

impl Partition {
    fn evict_slow_followers(&self, now: Duration) {
        // While an append holds the lock, followers cannot fetch either, so that time must not count against them.
        let Some(mut inner) = self.inner.try_lock() else { return };
        let ReplicaRole::Leading(leadership) = &mut inner.role else { return };

        leadership.count_lag(&self.isr_eligibility());
        for node in leadership.slow_followers() {
            self.shared_state.slow_followers.exclude(node, &self.id, now);
        }
        let effects = leadership.evict_slow_followers(self.shared_state.now(), &self.isr_eligibility());
        self.publish_leader_state(&inner);
        drop(inner);

        self.apply_effects(effects);
    }
}
