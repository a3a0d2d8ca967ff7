//! The group shard's timers. The runtime sleeps until the earliest deadline.

use std::collections::{BTreeSet, HashMap};

use strandline_common::ids::Timestamp;

/// Identifies a timer.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum CoordinatorTimerKey {
    /// The expiry of a member's session, or of a pending member ID.
    Session { group_id: String, member_id: String },
    /// The timeout of a rebalance's join phase.
    Join { group_id: String },
    /// The timeout for members to send SyncGroup.
    Sync { group_id: String },
    /// The timeout for a member to revoke its partitions or tasks, or for a classic member of a consumer group to
    /// rejoin.
    Revocation { group_id: String, member_id: String, epoch: i32 },
    /// The time at which a group's delayed target assignment is computed.
    Assignment { group_id: String },
}

/// Deadlines, one per key.
#[derive(Debug, Default)]
pub(super) struct CoordinatorTimers {
    deadlines: HashMap<CoordinatorTimerKey, Timestamp>,
    by_deadline: BTreeSet<(Timestamp, CoordinatorTimerKey)>,
}

impl CoordinatorTimers {
    /// Sets or replaces a key's deadline.
    pub(super) fn set(&mut self, key: CoordinatorTimerKey, deadline: Timestamp) {
        self.cancel(&key);
        self.by_deadline.insert((deadline, key.clone()));
        self.deadlines.insert(key, deadline);
    }

    /// Sets a key's deadline if it has none.
    pub(super) fn set_once(&mut self, key: CoordinatorTimerKey, deadline: Timestamp) {
        if !self.deadlines.contains_key(&key) {
            self.set(key, deadline);
        }
    }

    /// Removes a key's deadline.
    pub(super) fn cancel(&mut self, key: &CoordinatorTimerKey) {
        if let Some(deadline) = self.deadlines.remove(key) {
            self.by_deadline.remove(&(deadline, key.clone()));
        }
    }

    /// Returns the earliest deadline.
    pub(super) fn next(&self) -> Option<Timestamp> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// Removes and returns the first key whose deadline has passed.
    pub(super) fn take_due(&mut self, now: Timestamp) -> Option<CoordinatorTimerKey> {
        if self.next()? > now {
            return None;
        }
        let (_, key) = self.by_deadline.pop_first()?;
        self.deadlines.remove(&key);
        Some(key)
    }

    /// Moves all deadlines to `now`. Returns whether there are any.
    pub(super) fn make_due(&mut self, now: Timestamp) -> bool {
        self.deadlines.values_mut().for_each(|deadline| *deadline = now);
        self.by_deadline = self.deadlines.keys().map(|key| (now, key.clone())).collect();
        !self.by_deadline.is_empty()
    }

    /// Removes all deadlines of a group.
    pub(super) fn cancel_group(&mut self, group: &str) {
        let belongs_to_group = |key: &CoordinatorTimerKey| match key {
            CoordinatorTimerKey::Session { group_id, .. }
            | CoordinatorTimerKey::Join { group_id }
            | CoordinatorTimerKey::Sync { group_id }
            | CoordinatorTimerKey::Revocation { group_id, .. }
            | CoordinatorTimerKey::Assignment { group_id } => group_id == group,
        };
        self.by_deadline.retain(|(_, key)| !belongs_to_group(key));
        self.deadlines.retain(|key, _| !belongs_to_group(key));
    }
}
