//! The state of one share partition.

use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};

use crate::share::records::{ShareSnapshot, ShareUpdate};
use crate::share::states::DeliveryStatesByOffset;

/// The stored state of a share partition.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredShareState {
    /// The group epoch at which the state was created.
    pub state_epoch: i32,
    /// The epoch of the last partition leader that read or wrote the state.
    pub leader_epoch: LeaderEpoch,
    /// The first offset that is not done, or -1 if it has not been chosen yet.
    pub start_offset: Offset,
    /// The number of records at or after the start offset that are done, or -1 if unknown.
    pub completed_count: i32,
    /// The delivery states of the records at or after the start offset.
    pub states: DeliveryStatesByOffset,
    /// The initial start offset, which is used to detect a retried Initialize request.
    pub(super) initial_start_offset: Offset,
    pub(super) snapshot_epoch: i32,
    /// The number of updates since the last snapshot.
    pub(super) updates_since_snapshot: i32,
    created_at: Timestamp,
}

impl Default for StoredShareState {
    fn default() -> StoredShareState {
        StoredShareState {
            state_epoch: 0,
            leader_epoch: -1,
            start_offset: -1,
            completed_count: -1,
            states: DeliveryStatesByOffset::default(),
            initial_start_offset: Offset::MIN,
            snapshot_epoch: 0,
            updates_since_snapshot: 0,
            created_at: 0,
        }
    }
}

impl StoredShareState {
    /// Builds the state from a snapshot.
    pub(super) fn from_snapshot(snapshot: &ShareSnapshot) -> StoredShareState {
        let mut state = StoredShareState {
            state_epoch: snapshot.state_epoch,
            snapshot_epoch: snapshot.epoch,
            created_at: snapshot.created_at,
            ..StoredShareState::default()
        };
        state.apply(&snapshot.update);
        state.updates_since_snapshot = 0;

        // Only a state's initial snapshot is written at its creation time.
        if snapshot.created_at == snapshot.written_at && snapshot.update.batches.is_empty() {
            state.initial_start_offset = snapshot.update.start_offset;
        }
        state
    }

    /// Applies an update.
    pub(super) fn apply(&mut self, update: &ShareUpdate) {
        self.leader_epoch = self.leader_epoch.max(update.leader_epoch);
        if update.start_offset > self.start_offset {
            self.start_offset = update.start_offset;
            self.completed_count = update.completed_count;
        } else if update.start_offset == self.start_offset || update.start_offset < 0 {
            self.completed_count = self.completed_count.max(update.completed_count);
        }
        self.states.merge(update.batches.iter().copied());
        self.states.remove_before(self.start_offset);
        self.updates_since_snapshot = self.updates_since_snapshot.saturating_add(1);
    }

    /// Returns whether the state records progress for any offset at or after `end`.
    pub fn reaches_beyond(&self, end: Offset) -> bool {
        self.start_offset > end || self.states.batches().last().is_some_and(|batch| batch.last >= end)
    }

    /// Returns a snapshot that replaces this state with `other`, truncated to the offsets before `end`.
    pub fn replaced_by(&self, other: &StoredShareState, end: Offset, now: Timestamp) -> ShareSnapshot {
        let mut batches = other.states.batches();
        batches.retain(|batch| batch.first < end);
        batches.iter_mut().for_each(|batch| batch.last = batch.last.min(end - 1));
        let completed_count =
            batches.iter().filter(|batch| batch.value.state.is_done()).map(|batch| batch.last - batch.first + 1);
        let completed_count =
            if other.start_offset < 0 { -1 } else { i32::try_from(completed_count.sum::<i64>()).unwrap_or(i32::MAX) };
        let update = ShareUpdate {
            leader_epoch: self.leader_epoch,
            start_offset: other.start_offset.min(end),
            completed_count,
            batches,
        };
        ShareSnapshot { state_epoch: other.state_epoch, update, ..self.snapshot(now) }
    }

    /// Returns the next snapshot of this state.
    pub(super) fn snapshot(&self, now: Timestamp) -> ShareSnapshot {
        ShareSnapshot {
            epoch: self.snapshot_epoch + 1,
            state_epoch: self.state_epoch,
            created_at: self.created_at,
            written_at: now,
            update: ShareUpdate {
                leader_epoch: self.leader_epoch,
                start_offset: self.start_offset,
                completed_count: self.completed_count,
                batches: self.states.batches(),
            },
        }
    }
}
