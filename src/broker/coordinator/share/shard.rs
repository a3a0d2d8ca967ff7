//! The share coordinator shard, which stores share partition states in one partition of `__share_group_state`.
//!
//! - Initialize creates a state, or replaces a state from an earlier group epoch. It is idempotent.
//! - Read returns the state to the partition leader, and fences earlier leaders from reading and writing.
//! - Write applies an update. The start offset never decreases.
//!
//! The log is not compacted. When it grows too long, the coordinator prunes it: it snapshots every state, and deletes
//! the log before the snapshots. `runtime_hooks` handles log and metadata events.

mod runtime_hooks;
mod stored;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_protocol::ErrorCode;

use super::SharePartitionKey;
use super::records::{ShareSnapshot, ShareStateRecord, ShareStateRecordValue, ShareUpdate};
use crate::machine::{self, CoordinatorWrite, CoordinatorWriteId, PendingRequestId, TypedPendingRequestId, replies};

pub use stored::StoredShareState;

/// The result of a request to the share coordinator.
pub type ShareCoordinatorResult = machine::CoordinatorResult<ShareStateRecord, Reply, ShareStateLogRequest>;

replies! {
    /// The reply to InitializeShareGroupState, WriteShareGroupState and DeleteShareGroupState.
    Change(ShareStateChangeResult),
    /// The reply to ReadShareGroupState.
    Read(ShareStateReadResult),
}

/// The result of initializing, writing or deleting a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareStateChangeResult(pub Result<(), ErrorCode>);

/// The result of reading a state.
#[derive(Debug, Clone, PartialEq)]
pub struct ShareStateReadResult(pub Result<StoredShareState, ErrorCode>);

/// A pruning request to the coordinator's own log. The key can be any of the shard's share partitions, and only
/// identifies the log.
#[derive(Debug, Clone, PartialEq)]
pub enum ShareStateLogRequest {
    /// Requests the log end offset.
    End(SharePartitionKey),
    /// Deletes the log before this offset.
    Cut(SharePartitionKey, Offset),
}

/// The response to a [`ShareStateLogRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareStateLogResponse {
    /// The log end offset, or `None` if it is currently unavailable.
    End(Option<Offset>),
    /// The deletion has finished, whether or not it succeeded.
    Cut,
}

/// The records to apply and the request to respond to when a write completes.
#[derive(Debug)]
enum ShareStatePostWriteActions {
    Change(Option<PendingRequestId>, Vec<ShareStateRecord>),
    /// The reply contains the state as of this write.
    Read(TypedPendingRequestId<ShareStateReadResult>, ShareStateRecord),
}

/// The progress of pruning the log.
#[derive(Debug, Default)]
enum ShareStatePruningPhase {
    #[default]
    Idle,
    /// Waiting for the log end offset.
    Requested,
    /// Writing snapshots. The states in `missing` have no snapshot after `end` yet.
    Writing { end: Offset, missing: BTreeSet<SharePartitionKey> },
    /// Waiting for the old records to be deleted.
    Cutting,
}

/// The epochs below which requests for a share partition are rejected.
#[derive(Debug, Clone, Copy)]
struct FencingEpochs {
    leader_epoch: LeaderEpoch,
    state_epoch: i32,
}

/// The share partition states stored in one partition of `__share_group_state`.
#[derive(Debug)]
pub struct ShareCoordinatorShard {
    /// `share.coordinator.snapshot.update.records.per.snapshot`
    updates_per_snapshot: i32,
    states: BTreeMap<SharePartitionKey, StoredShareState>,
    /// The highest leader epoch and state epoch of each share partition, including writes in flight.
    fencing_epochs: BTreeMap<SharePartitionKey, FencingEpochs>,
    writes: BTreeMap<CoordinatorWriteId, ShareStatePostWriteActions>,
    next_write: u64,
    /// The number of records in flight for each share partition.
    in_flight_counts: BTreeMap<SharePartitionKey, usize>,
    /// The number of records replayed or written since the last attempt to prune the log.
    records_since_pruning: usize,
    pruning_phase: ShareStatePruningPhase,
}

impl ShareCoordinatorShard {
    /// Creates an empty shard.
    pub fn new(updates_per_snapshot: i32) -> ShareCoordinatorShard {
        ShareCoordinatorShard {
            updates_per_snapshot,
            states: BTreeMap::new(),
            fencing_epochs: BTreeMap::new(),
            writes: BTreeMap::new(),
            next_write: 0,
            in_flight_counts: BTreeMap::new(),
            records_since_pruning: 0,
            pruning_phase: ShareStatePruningPhase::Idle,
        }
    }

    /// Handles InitializeShareGroupState for one share partition. If `start` is -1, the partition leader chooses the
    /// start offset.
    pub fn initialize(
        &mut self,
        token: TypedPendingRequestId<ShareStateChangeResult>,
        key: SharePartitionKey,
        state_epoch: i32,
        start_offset: Offset,
        now: Timestamp,
    ) -> ShareCoordinatorResult {
        let mut step = ShareCoordinatorResult::default();
        let known = self.states.get(&key);
        let FencingEpochs { leader_epoch, state_epoch: newest_state_epoch } =
            self.fencing_epochs.get(&key).copied().unwrap_or(FencingEpochs { leader_epoch: -1, state_epoch: -1 });
        if state_epoch < newest_state_epoch {
            step.reply(token, ShareStateChangeResult(Err(ErrorCode::FENCED_STATE_EPOCH)));
            return step;
        }
        if known.is_some_and(|known| known.state_epoch == state_epoch && known.initial_start_offset == start_offset) {
            // This is a retry, because the first response was lost.
            step.reply(token, ShareStateChangeResult(Ok(())));
            return step;
        }

        let update = ShareUpdate {
            leader_epoch,
            start_offset,
            completed_count: if start_offset < 0 { -1 } else { 0 },
            batches: Vec::new(),
        };
        let epoch = known.map_or(0, |known| known.snapshot_epoch + 1);
        let snapshot = ShareSnapshot { epoch, state_epoch, created_at: now, written_at: now, update };

        self.fencing_epochs.insert(key.clone(), FencingEpochs { leader_epoch, state_epoch });
        let record = ShareStateRecord { key, value: ShareStateRecordValue::Snapshot(snapshot) };
        self.write(&mut step, vec![record.clone()], ShareStatePostWriteActions::Change(Some(token.id()), vec![record]));
        step
    }

    /// Handles ReadShareGroupState for one share partition.
    pub fn read(
        &mut self,
        token: TypedPendingRequestId<ShareStateReadResult>,
        key: SharePartitionKey,
        leader_epoch: LeaderEpoch,
    ) -> ShareCoordinatorResult {
        let mut step = ShareCoordinatorResult::default();
        let Some(state) = self.states.get(&key) else {
            step.reply(token, ShareStateReadResult(Err(ErrorCode::INVALID_REQUEST)));
            return step;
        };

        let initial_fence = FencingEpochs { leader_epoch: -1, state_epoch: state.state_epoch };
        let fence = self.fencing_epochs.entry(key.clone()).or_insert(initial_fence);
        if leader_epoch < fence.leader_epoch {
            step.reply(token, ShareStateReadResult(Err(ErrorCode::FENCED_LEADER_EPOCH)));
            return step;
        }
        // No write is needed if this leader's epoch is already stored and no change is in flight.
        if leader_epoch == state.leader_epoch && !self.in_flight_counts.contains_key(&key) {
            step.reply(token, ShareStateReadResult(Ok(state.clone())));
            return step;
        }

        // Fence earlier leaders. Their last writes precede this record, so the reply includes them.
        fence.leader_epoch = leader_epoch;
        let update = ShareUpdate {
            leader_epoch,
            start_offset: state.start_offset,
            completed_count: state.completed_count,
            batches: Vec::new(),
        };
        let record = ShareStateRecord { key, value: ShareStateRecordValue::Update(state.snapshot_epoch, update) };
        self.write(&mut step, vec![record.clone()], ShareStatePostWriteActions::Read(token, record));
        step
    }

    /// Handles WriteShareGroupState for one share partition.
    pub fn change(
        &mut self,
        token: TypedPendingRequestId<ShareStateChangeResult>,
        key: SharePartitionKey,
        state_epoch: i32,
        update: ShareUpdate,
        now: Timestamp,
    ) -> ShareCoordinatorResult {
        let mut step = ShareCoordinatorResult::default();
        let Some(state) = self.states.get(&key) else {
            step.reply(token, ShareStateChangeResult(Err(ErrorCode::INVALID_REQUEST)));
            return step;
        };

        let initial_fence = FencingEpochs { leader_epoch: state.leader_epoch, state_epoch: state.state_epoch };
        let fence = self.fencing_epochs.entry(key.clone()).or_insert(initial_fence);
        let fencing_error = if update.leader_epoch < fence.leader_epoch {
            Some(ErrorCode::FENCED_LEADER_EPOCH)
        } else if state_epoch < fence.state_epoch {
            Some(ErrorCode::FENCED_STATE_EPOCH)
        } else {
            None
        };
        if let Some(code) = fencing_error {
            step.reply(token, ShareStateChangeResult(Err(code)));
            return step;
        }

        fence.leader_epoch = update.leader_epoch;

        // A snapshot must include all earlier updates, so write one only if none is in flight.
        let is_snapshot_due =
            state.updates_since_snapshot >= self.updates_per_snapshot && !self.in_flight_counts.contains_key(&key);
        let value = if is_snapshot_due {
            let mut next = state.clone();
            next.apply(&update);
            ShareStateRecordValue::Snapshot(next.snapshot(now))
        } else {
            ShareStateRecordValue::Update(state.snapshot_epoch, update)
        };

        let record = ShareStateRecord { key, value };
        self.write(&mut step, vec![record.clone()], ShareStatePostWriteActions::Change(Some(token.id()), vec![record]));
        step
    }

    /// Handles DeleteShareGroupState for one share partition.
    pub fn delete(
        &mut self,
        token: TypedPendingRequestId<ShareStateChangeResult>,
        key: SharePartitionKey,
    ) -> ShareCoordinatorResult {
        let mut step = ShareCoordinatorResult::default();
        if !self.states.contains_key(&key) && !self.in_flight_counts.contains_key(&key) {
            step.reply(token, ShareStateChangeResult(Ok(())));
            return step;
        }

        let record = ShareStateRecord { key, value: ShareStateRecordValue::Deleted };
        self.write(&mut step, vec![record.clone()], ShareStatePostWriteActions::Change(Some(token.id()), vec![record]));
        step
    }

    /// Returns the state of a share partition.
    pub fn state(&self, key: &SharePartitionKey) -> Option<&StoredShareState> {
        self.states.get(key)
    }

    /// Returns the states of all share partitions.
    pub fn states(&self) -> impl Iterator<Item = (&SharePartitionKey, &StoredShareState)> {
        self.states.iter()
    }

    fn write(
        &mut self,
        step: &mut ShareCoordinatorResult,
        records: Vec<ShareStateRecord>,
        action: ShareStatePostWriteActions,
    ) {
        let id = CoordinatorWriteId(self.next_write);
        self.next_write += 1;

        for record in &records {
            *self.in_flight_counts.entry(record.key.clone()).or_default() += 1;
        }
        self.records_since_pruning += records.len();
        self.writes.insert(id, action);
        step.writes.push(CoordinatorWrite::new(id, records));
    }

    fn apply(&mut self, record: &ShareStateRecord) {
        let ShareStateRecord { key, value } = record;
        match value {
            ShareStateRecordValue::Deleted => {
                self.states.remove(key);
                self.fencing_epochs.remove(key);
            }
            ShareStateRecordValue::Snapshot(snapshot) => {
                self.states.insert(key.clone(), StoredShareState::from_snapshot(snapshot));
            }
            ShareStateRecordValue::Update(_, update) => self.states.entry(key.clone()).or_default().apply(update),
        }

        // Pruning deletes the old log only after every state has been rewritten. `missing` lists those that have not.
        let replaces_state = matches!(value, ShareStateRecordValue::Snapshot(_) | ShareStateRecordValue::Deleted);
        if replaces_state && let ShareStatePruningPhase::Writing { missing, .. } = &mut self.pruning_phase {
            missing.remove(key);
        }
    }
}
