//! The [`Coordinator`] callbacks through which the runtime reports log and metadata events, and log pruning.

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, Timestamp};
use strandline_config::{ConfigValues, share};
use strandline_metadata::MetadataImage;
use strandline_protocol::{EncodeError, ErrorCode};

use super::{
    FencingEpochs, Reply, ShareCoordinatorResult, ShareCoordinatorShard, ShareStateChangeResult, ShareStateLogRequest,
    ShareStateLogResponse, ShareStatePostWriteActions, ShareStatePruningPhase, ShareStateReadResult,
};
use crate::machine::{Coordinator, CoordinatorWriteId, EncodedRecord, ProducerIdAndEpoch};
use crate::records::CoordinatorRecordError;
use crate::share::SharePartitionKey;
use crate::share::records::{ShareStateRecord, ShareStateRecordValue};

/// The log is pruned once it exceeds both this many records and [`PRUNE_RECORDS_PER_STATE`] records per state.
const PRUNE_MIN_RECORDS: usize = 1_000;
const PRUNE_RECORDS_PER_STATE: usize = 8;
/// The maximum number of snapshots or tombstones in one write.
const MAX_RECORDS_PER_WRITE: usize = 100;

impl Coordinator for ShareCoordinatorShard {
    type Record = ShareStateRecord;
    type Reply = Reply;
    type Call = ShareStateLogRequest;
    type Answer = ShareStateLogResponse;

    fn configured(values: &ConfigValues) -> ShareCoordinatorShard {
        ShareCoordinatorShard::new(values.get(share::UPDATES_PER_SNAPSHOT))
    }

    fn encode(record: &ShareStateRecord) -> Result<EncodedRecord, EncodeError> {
        record.encode()
    }

    fn replay(
        &mut self,
        key: Bytes,
        value: Option<Bytes>,
        _: Option<ProducerIdAndEpoch>,
    ) -> Result<(), CoordinatorRecordError> {
        self.records_since_pruning += 1;
        if let Some(record) = ShareStateRecord::decode(key, value)? {
            self.apply(&record);
        }
        Ok(())
    }

    fn replay_marker(&mut self, _: ProducerIdAndEpoch, _: bool) {}

    fn on_loaded(&mut self, _: LeaderEpoch, _: Timestamp) -> ShareCoordinatorResult {
        let fence = |(key, state): (&SharePartitionKey, &super::StoredShareState)| {
            (key.clone(), FencingEpochs { leader_epoch: state.leader_epoch, state_epoch: state.state_epoch })
        };
        self.fencing_epochs = self.states.iter().map(fence).collect();
        ShareCoordinatorResult::default()
    }

    /// Deletes the states of deleted topics.
    fn on_metadata(&mut self, image: &MetadataImage, _: Timestamp) -> ShareCoordinatorResult {
        let mut step = ShareCoordinatorResult::default();
        let deleted_keys = self.states.keys().filter(|key| image.topic_by_id(key.topic_id).is_none());
        let records: Vec<ShareStateRecord> = deleted_keys
            .map(|key| ShareStateRecord { key: key.clone(), value: ShareStateRecordValue::Deleted })
            .collect();

        for chunk in records.chunks(MAX_RECORDS_PER_WRITE) {
            self.write(&mut step, chunk.to_vec(), ShareStatePostWriteActions::Change(None, chunk.to_vec()));
        }
        step
    }

    fn on_late(&mut self, id: CoordinatorWriteId, error: ErrorCode, _: Timestamp) -> ShareCoordinatorResult {
        let mut step = ShareCoordinatorResult::default();
        let Some(action) = self.writes.get_mut(&id) else { return step };

        // Fail the request, but keep the records, because the write may still succeed.
        match std::mem::replace(action, ShareStatePostWriteActions::Change(None, Vec::new())) {
            ShareStatePostWriteActions::Change(token, records) => {
                step.replies.extend(token.map(|token| (token, ShareStateChangeResult(Err(retriable(error))).into())));
                *action = ShareStatePostWriteActions::Change(None, records);
            }
            ShareStatePostWriteActions::Read(token, record) => {
                step.reply(token, ShareStateReadResult(Err(retriable(error))));
                *action = ShareStatePostWriteActions::Change(None, vec![record]);
            }
        }
        step
    }

    fn on_written(
        &mut self,
        id: CoordinatorWriteId,
        result: Result<(), ErrorCode>,
        now: Timestamp,
    ) -> ShareCoordinatorResult {
        let mut step = ShareCoordinatorResult::default();
        let Some(action) = self.writes.remove(&id) else { return step };

        let records = match &action {
            ShareStatePostWriteActions::Change(_, records) => records.as_slice(),
            ShareStatePostWriteActions::Read(_, record) => std::slice::from_ref(record),
        };
        for record in records {
            if let Some(count) = self.in_flight_counts.get_mut(&record.key) {
                *count -= 1;
                if *count == 0 {
                    self.in_flight_counts.remove(&record.key);
                }
            }
            if result.is_ok() {
                self.apply(record);
            }
        }

        if result.is_err() && matches!(self.pruning_phase, ShareStatePruningPhase::Writing { .. }) {
            // Abandon this pruning attempt. The next one starts when the log has grown again.
            self.pruning_phase = ShareStatePruningPhase::Idle;
        }

        match action {
            ShareStatePostWriteActions::Change(None, _) => {}
            ShareStatePostWriteActions::Change(Some(token), _) => {
                step.replies.push((token, ShareStateChangeResult(result.map_err(retriable)).into()))
            }
            ShareStatePostWriteActions::Read(token, record) => {
                // The state may have been deleted while the write was in flight.
                let state = self.states.get(&record.key).cloned().ok_or(ErrorCode::INVALID_REQUEST);
                step.reply(token, ShareStateReadResult(result.map_err(retriable).and(state)));
            }
        }

        self.advance_pruning(&mut step, now);
        step
    }

    fn on_answer(&mut self, answer: ShareStateLogResponse, now: Timestamp) -> ShareCoordinatorResult {
        let mut step = ShareCoordinatorResult::default();
        // Reset the count, so that the next pruning attempt waits until the log has grown again.
        self.records_since_pruning = 0;
        self.pruning_phase = match (answer, &self.pruning_phase) {
            (ShareStateLogResponse::End(Some(end)), ShareStatePruningPhase::Requested) => {
                ShareStatePruningPhase::Writing { end, missing: self.states.keys().cloned().collect() }
            }
            _ => ShareStatePruningPhase::Idle,
        };
        self.advance_pruning(&mut step, now);
        step
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        None
    }

    fn on_time(&mut self, _: Timestamp) -> ShareCoordinatorResult {
        ShareCoordinatorResult::default()
    }

    fn unload(&mut self, _: Timestamp) -> ShareCoordinatorResult {
        let mut step = ShareCoordinatorResult::default();
        for after in std::mem::take(&mut self.writes).into_values() {
            match after {
                ShareStatePostWriteActions::Change(None, _) => {}
                ShareStatePostWriteActions::Change(Some(token), _) => {
                    step.replies.push((token, ShareStateChangeResult(Err(ErrorCode::NOT_COORDINATOR)).into()));
                }
                ShareStatePostWriteActions::Read(token, _) => {
                    step.reply(token, ShareStateReadResult(Err(ErrorCode::NOT_COORDINATOR)))
                }
            }
        }
        *self = ShareCoordinatorShard::new(self.updates_per_snapshot);
        step
    }
}

impl ShareCoordinatorShard {
    /// Advances log pruning to its next phase, if possible.
    ///
    /// Pruning fetches the log end offset (`End`), writes a new snapshot of every state, and then deletes the log
    /// before that offset (`Cut`).
    fn advance_pruning(&mut self, step: &mut ShareCoordinatorResult, now: Timestamp) {
        let Some(any_key) = self.states.keys().next().cloned() else { return };
        match &self.pruning_phase {
            ShareStatePruningPhase::Idle
                if self.records_since_pruning > PRUNE_MIN_RECORDS.max(PRUNE_RECORDS_PER_STATE * self.states.len()) =>
            {
                self.pruning_phase = ShareStatePruningPhase::Requested;
                step.calls.push(ShareStateLogRequest::End(any_key));
            }
            ShareStatePruningPhase::Writing { end, missing } if missing.is_empty() => {
                step.calls.push(ShareStateLogRequest::Cut(any_key, *end));
                self.pruning_phase = ShareStatePruningPhase::Cutting;
            }
            ShareStatePruningPhase::Writing { .. } => self.write_states(step, now),
            _ => {}
        }
    }

    /// Writes the snapshots that pruning still needs. A state with a write in flight is snapshotted after that write
    /// completes.
    fn write_states(&mut self, step: &mut ShareCoordinatorResult, now: Timestamp) {
        let ShareStatePruningPhase::Writing { missing, .. } = &self.pruning_phase else { return };
        let is_settled = |key: &&SharePartitionKey| !self.in_flight_counts.contains_key(*key);
        let snapshot = |key: &SharePartitionKey| {
            let value = ShareStateRecordValue::Snapshot(self.states.get(key)?.snapshot(now));
            Some(ShareStateRecord { key: key.clone(), value })
        };

        let records: Vec<ShareStateRecord> =
            missing.iter().filter(is_settled).take(MAX_RECORDS_PER_WRITE).filter_map(snapshot).collect();
        if !records.is_empty() {
            self.write(step, records.clone(), ShareStatePostWriteActions::Change(None, records));
        }
    }
}

/// Maps a write error to the coordinator error that the partition leader expects, which is usually retriable.
fn retriable(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::KAFKA_STORAGE_ERROR => ErrorCode::NOT_COORDINATOR,
        ErrorCode::UNKNOWN_SERVER_ERROR => ErrorCode::UNKNOWN_SERVER_ERROR,
        _ => ErrorCode::COORDINATOR_NOT_AVAILABLE,
    }
}
