//! The share coordinator: the states of share partitions in one partition of `__share_group_state`.
//!
//! ```text
//! Initialize   creates a state, or replaces one of an earlier group epoch. A repeated request changes nothing
//! Read         returns a state to the leader of the partition. From then on, earlier leaders can neither read nor write
//! Write        adds changes. The start offset never moves back
//! ```
//! The log is not compacted. When it has become long, the coordinator writes all states again and deletes what was before
//! them. `runtime_hooks` handles the log and the time.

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
    /// To InitializeShareGroupState, WriteShareGroupState and DeleteShareGroupState.
    Change(ShareStateChangeResult),
    /// To ReadShareGroupState.
    Read(ShareStateReadResult),
}

/// The result of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareStateChangeResult(pub Result<(), ErrorCode>);

/// A state, or the reason why the leader does not get it.
#[derive(Debug, Clone, PartialEq)]
pub struct ShareStateReadResult(pub Result<StoredShareState, ErrorCode>);

/// What the coordinator asks of its log. Both name one of its share partitions, which determines the log.
#[derive(Debug, Clone, PartialEq)]
pub enum ShareStateLogRequest {
    /// Where does the log end?
    End(SharePartitionKey),
    /// Delete the log before this offset.
    Cut(SharePartitionKey, Offset),
}

/// The answer to a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareStateLogResponse {
    /// The end of the log; `None` if it cannot be read now.
    End(Option<Offset>),
    /// The log was cut, or cannot be cut now.
    Cut,
}

/// The request that a write belongs to.
#[derive(Debug)]
enum ShareStatePostWriteActions {
    Change(Option<PendingRequestId>, Vec<ShareStateRecord>),
    /// The reader gets the state as of this write.
    Read(TypedPendingRequestId<ShareStateReadResult>, ShareStateRecord),
}

/// The work of shortening the log.
#[derive(Debug, Default)]
enum ShareStatePruningPhase {
    #[default]
    Idle,
    /// Waits for the end of the log.
    Requested,
    /// These states have no record after `end` yet.
    Writing { end: Offset, missing: BTreeSet<SharePartitionKey> },
    /// Waits until the log is cut.
    Cutting,
}

/// The states of one partition of `__share_group_state`.
#[derive(Debug)]
pub struct ShareCoordinatorShard {
    /// `share.coordinator.snapshot.update.records.per.snapshot`
    updates_per_snapshot: i32,
    states: BTreeMap<SharePartitionKey, StoredShareState>,
    /// The highest leader epoch and state epoch of each share partition, also from records that are being written.
    fences: BTreeMap<SharePartitionKey, (LeaderEpoch, i32)>,
    writes: BTreeMap<CoordinatorWriteId, ShareStatePostWriteActions>,
    next_write: u64,
    /// How many records each share partition has that are being written.
    pending: BTreeMap<SharePartitionKey, usize>,
    /// The records of the log since it was last cut.
    records: usize,
    cleaning: ShareStatePruningPhase,
}

impl ShareCoordinatorShard {
    /// Creates a shard without states.
    pub fn new(updates_per_snapshot: i32) -> ShareCoordinatorShard {
        ShareCoordinatorShard {
            updates_per_snapshot,
            states: BTreeMap::new(),
            fences: BTreeMap::new(),
            writes: BTreeMap::new(),
            next_write: 0,
            pending: BTreeMap::new(),
            records: 0,
            cleaning: ShareStatePruningPhase::Idle,
        }
    }

    /// Handles InitializeShareGroupState for one share partition. `start` is -1 if the leader decides about it.
    pub fn initialize(
        &mut self,
        token: TypedPendingRequestId<ShareStateChangeResult>,
        key: SharePartitionKey,
        (state_epoch, start): (i32, Offset),
        now: Timestamp,
    ) -> ShareCoordinatorResult {
        let mut step = ShareCoordinatorResult::default();
        let known = self.states.get(&key);
        let (leader_epoch, newest) = self.fences.get(&key).copied().unwrap_or((-1, -1));
        if state_epoch < newest {
            step.reply(token, ShareStateChangeResult(Err(ErrorCode::FENCED_STATE_EPOCH)));
            return step;
        }
        if known.is_some_and(|known| known.state_epoch == state_epoch && known.created_start == start) {
            // The response to the first request was lost.
            step.reply(token, ShareStateChangeResult(Ok(())));
            return step;
        }
        let update = ShareUpdate { leader_epoch, start, done: if start < 0 { -1 } else { 0 }, batches: Vec::new() };
        let epoch = known.map_or(0, |known| known.snapshot_epoch + 1);
        let snapshot = ShareSnapshot { epoch, state_epoch, created_at: now, written_at: now, update };
        self.fences.insert(key.clone(), (leader_epoch, state_epoch));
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
        let fence = self.fences.entry(key.clone()).or_insert((-1, state.state_epoch));
        if leader_epoch < fence.0 {
            step.reply(token, ShareStateReadResult(Err(ErrorCode::FENCED_LEADER_EPOCH)));
            return step;
        }
        if leader_epoch == state.leader_epoch && !self.pending.contains_key(&key) {
            step.reply(token, ShareStateReadResult(Ok(state.clone())));
            return step;
        }
        // Earlier leaders are locked out from here on. Their last writes come before this record, and so are in the reply.
        fence.0 = leader_epoch;
        let update = ShareUpdate { leader_epoch, start: state.start, done: state.done, batches: Vec::new() };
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
        let fence = self.fences.entry(key.clone()).or_insert((state.leader_epoch, state.state_epoch));
        let fencing_error = match (update.leader_epoch < fence.0, state_epoch < fence.1) {
            (true, _) => Some(ErrorCode::FENCED_LEADER_EPOCH),
            (_, true) => Some(ErrorCode::FENCED_STATE_EPOCH),
            _ => None,
        };
        if let Some(code) = fencing_error {
            step.reply(token, ShareStateChangeResult(Err(code)));
            return step;
        }
        fence.0 = update.leader_epoch;
        // A whole state must contain all earlier changes, so none of them may still be under way.
        let value = match state.updates >= self.updates_per_snapshot && !self.pending.contains_key(&key) {
            true => {
                let mut next = state.clone();
                next.apply(&update);
                ShareStateRecordValue::Snapshot(next.snapshot(now))
            }
            false => ShareStateRecordValue::Update(state.snapshot_epoch, update),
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
        if !self.states.contains_key(&key) && !self.pending.contains_key(&key) {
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
        after: ShareStatePostWriteActions,
    ) {
        let id = CoordinatorWriteId(self.next_write);
        self.next_write += 1;
        for record in &records {
            *self.pending.entry(record.key.clone()).or_default() += 1;
        }
        self.records += records.len();
        self.writes.insert(id, after);
        step.writes.push(CoordinatorWrite::of(id, records));
    }

    fn apply(&mut self, record: &ShareStateRecord) {
        let ShareStateRecord { key, value } = record;
        match value {
            ShareStateRecordValue::Deleted => {
                self.states.remove(key);
                self.fences.remove(key);
            }
            ShareStateRecordValue::Snapshot(snapshot) => {
                self.states.insert(key.clone(), StoredShareState::of(snapshot));
            }
            ShareStateRecordValue::Update(_, update) => self.states.entry(key.clone()).or_default().apply(update),
        }
        if let (
            ShareStatePruningPhase::Writing { missing, .. },
            ShareStateRecordValue::Snapshot(_) | ShareStateRecordValue::Deleted,
        ) = (&mut self.cleaning, value)
        {
            missing.remove(key);
        }
    }
}
