//! The methods that the runtime calls: the log, the time, and the cluster's metadata.

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, Timestamp};
use strandline_config::{Values, share};
use strandline_metadata::Image;
use strandline_protocol::{EncodeError, ErrorCode};

use super::{After, Answer, Call, Changed, Cleaning, ReadState, Reply, ShareShard, Step};
use crate::machine::{Coordinator, Producer, WriteId};
use crate::records::RecordError;
use crate::share::ShareKey;
use crate::share::records::{Record, StateRecord};

/// The log is shortened when it has this many records, and [`LONG`] times as many as there are states.
const SHORT: usize = 1_000;
const LONG: usize = 8;
/// The maximum number of whole states in one write.
const MOST: usize = 100;

impl Coordinator for ShareShard {
    type Record = Record;
    type Reply = Reply;
    type Call = Call;
    type Answer = Answer;

    fn configured(values: &Values) -> ShareShard {
        ShareShard::new(values.get(share::UPDATES_PER_SNAPSHOT))
    }

    fn encode(record: &Record) -> Result<(Bytes, Option<Bytes>), EncodeError> {
        record.encode()
    }

    fn replay(&mut self, key: Bytes, value: Option<Bytes>, _: Option<Producer>) -> Result<(), RecordError> {
        self.records += 1;
        if let Some(record) = Record::decode(key, value)? {
            self.apply(&record);
        }
        Ok(())
    }

    fn replay_marker(&mut self, _: Producer, _: bool) {}

    fn on_loaded(&mut self, _: LeaderEpoch, _: Timestamp) -> Step {
        let fence =
            |(key, state): (&ShareKey, &super::StoredState)| (key.clone(), (state.leader_epoch, state.state_epoch));
        self.fences = self.states.iter().map(fence).collect();
        Step::default()
    }

    /// Deletes the states of deleted topics.
    fn on_metadata(&mut self, image: &Image, _: &[&str], _: Timestamp) -> Step {
        let mut step = Step::default();
        let gone = self.states.keys().filter(|key| image.topic_by_id(key.topic_id).is_none());
        let records: Vec<Record> = gone.map(|key| Record { key: key.clone(), value: StateRecord::Deleted }).collect();
        for part in records.chunks(MOST) {
            self.write(&mut step, part.to_vec(), After::Change(None, part.to_vec()));
        }
        step
    }

    fn on_late(&mut self, id: WriteId, error: ErrorCode, _: Timestamp) -> Step {
        let mut step = Step::default();
        let Some(after) = self.writes.get_mut(&id) else { return step };
        // The change may still take effect, but no request waits for it.
        match std::mem::replace(after, After::Change(None, Vec::new())) {
            After::Change(token, records) => {
                step.replies.extend(token.map(|token| (token, Changed(Err(retriable(error))).into())));
                *after = After::Change(None, records);
            }
            After::Read(token, record) => {
                step.reply(token, ReadState(Err(retriable(error))));
                *after = After::Change(None, vec![record]);
            }
        }
        step
    }

    fn on_written(&mut self, id: WriteId, result: Result<(), ErrorCode>, now: Timestamp) -> Step {
        let mut step = Step::default();
        let Some(after) = self.writes.remove(&id) else { return step };
        let records = match &after {
            After::Change(_, records) => records.as_slice(),
            After::Read(_, record) => std::slice::from_ref(record),
        };
        for record in records {
            if let Some(count) = self.pending.get_mut(&record.key) {
                *count -= 1;
                if *count == 0 {
                    self.pending.remove(&record.key);
                }
            }
            if result.is_ok() {
                self.apply(record);
            }
        }
        if result.is_err() && matches!(self.cleaning, Cleaning::Writing { .. }) {
            // The log is shortened when it has grown further.
            self.cleaning = Cleaning::Idle;
        }
        match after {
            After::Change(None, _) => {}
            After::Change(Some(token), _) => step.replies.push((token, Changed(result.map_err(retriable)).into())),
            After::Read(token, record) => {
                // The state may have been deleted meanwhile.
                let state = self.states.get(&record.key).cloned().ok_or(ErrorCode::INVALID_REQUEST);
                step.reply(token, ReadState(result.map_err(retriable).and(state)));
            }
        }
        self.clean(&mut step, now);
        step
    }

    fn on_answer(&mut self, answer: Answer, now: Timestamp) -> Step {
        let mut step = Step::default();
        // A new attempt follows when the log has grown further.
        self.records = 0;
        self.cleaning = match (answer, &self.cleaning) {
            (Answer::End(Some(end)), Cleaning::Requested) => {
                Cleaning::Writing { end, missing: self.states.keys().cloned().collect() }
            }
            _ => Cleaning::Idle,
        };
        self.clean(&mut step, now);
        step
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        None
    }

    fn on_time(&mut self, _: Timestamp) -> Step {
        Step::default()
    }

    fn unload(&mut self, _: Timestamp) -> Step {
        let mut step = Step::default();
        for after in std::mem::take(&mut self.writes).into_values() {
            match after {
                After::Change(None, _) => {}
                After::Change(Some(token), _) => {
                    step.replies.push((token, Changed(Err(ErrorCode::NOT_COORDINATOR)).into()));
                }
                After::Read(token, _) => step.reply(token, ReadState(Err(ErrorCode::NOT_COORDINATOR))),
            }
        }
        *self = ShareShard::new(self.updates_per_snapshot);
        step
    }
}

impl ShareShard {
    /// Does the next step of shortening the log.
    fn clean(&mut self, step: &mut Step, now: Timestamp) {
        let Some(any) = self.states.keys().next().cloned() else { return };
        match &self.cleaning {
            Cleaning::Idle if self.records > SHORT.max(LONG * self.states.len()) => {
                self.cleaning = Cleaning::Requested;
                step.calls.push(Call::End(any));
            }
            Cleaning::Writing { end, missing } if missing.is_empty() => {
                step.calls.push(Call::Cut(any, *end));
                self.cleaning = Cleaning::Cutting;
            }
            Cleaning::Writing { .. } => self.write_states(step, now),
            _ => {}
        }
    }

    /// Writes the whole states that are missing. One with a change under way follows when that is in the log.
    fn write_states(&mut self, step: &mut Step, now: Timestamp) {
        let Cleaning::Writing { missing, .. } = &self.cleaning else { return };
        let is_settled = |key: &&ShareKey| !self.pending.contains_key(*key);
        let snapshot = |key: &ShareKey| {
            let value = StateRecord::Snapshot(self.states.get(key)?.snapshot(now));
            Some(Record { key: key.clone(), value })
        };
        let records: Vec<Record> = missing.iter().filter(is_settled).take(MOST).filter_map(snapshot).collect();
        if !records.is_empty() {
            self.write(step, records.clone(), After::Change(None, records));
        }
    }
}

/// Returns the error for the leader of a partition, which tries again.
fn retriable(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::KAFKA_STORAGE_ERROR => ErrorCode::NOT_COORDINATOR,
        ErrorCode::UNKNOWN_SERVER_ERROR => ErrorCode::UNKNOWN_SERVER_ERROR,
        _ => ErrorCode::COORDINATOR_NOT_AVAILABLE,
    }
}
