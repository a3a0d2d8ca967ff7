//! Decides what is copied to the store and deleted there, for one partition and its leader. A state machine without I/O.
//!
//! [`RemoteLogManager::next`] returns the next [`TieringTask`], and [`RemoteLogManager::done`] takes its [`TieringTaskOutcome`].
//! There is one task at a time:
//!
//! | task | when |
//! |---|---|
//! | load | the newest state file is not known: at first, and whenever a write was not confirmed |
//! | write | the state changes: a segment was copied, the log start offset moved, another leader's records are not in this log, the topic's configs changed |
//! | sweep | once per leader epoch, after the first write: find what earlier leaders left |
//! | delete | a written state has objects that this life of the topic does not need |
//! | copy | a closed segment is stable and old enough |
//!
//! An object is deleted only after a state file without it was written, and this broker deletes a copied segment from its
//! disk only after a state file with it was written ([`RemoteLogManager::copied_to`]). So a store that ends before the disk
//! begins is not the right one, and gets no task ([`RemoteLogManager::lacking`]).
//!
//! Crash: after any step, the next leader loads the newest state file and continues. An object that no state names is
//! found by its sweep.

use std::ops::Range;

use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_log::leader_epoch::LeaderEpochEntry;
use strandline_log::{SegmentInfo, TieringConfig};

use super::names;
use super::state::{RemoteLogState, RemoteSegment, RemoteTopicMetadata};

/// The partition on this broker's disk, and its configuration.
#[derive(Debug, Clone)]
pub struct LocalLogState {
    /// The first offset that can be read.
    pub log_start: Offset,
    /// The first offset on the disk.
    pub local_start: Offset,
    /// The log end offset.
    pub log_end: Offset,
    /// All records before it are committed, and their transactions are complete.
    pub last_stable: Offset,
    /// The leader epochs of the log.
    pub epochs: Vec<LeaderEpochEntry>,
    /// The segments with records, the oldest first.
    pub segments: Vec<SegmentInfo>,
    /// `None` if the topic is no longer tiered: its objects are deleted.
    pub tiering: Option<TieringConfig>,
    /// `retention.ms`, if old records are deleted.
    pub retention_ms: Option<i64>,
    /// Records from this offset on are not deleted by their age.
    pub expirable_to: Offset,
    /// `retention.bytes`, if old records are deleted.
    pub retention_bytes: Option<u64>,
    /// The topic.
    pub topic: RemoteTopicMetadata,
}

/// The next step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TieringTask {
    /// Read the newest state file.
    Load,
    /// Create a state file with this number, if there is none and no higher one.
    Write {
        /// Its number.
        number: u64,
        /// Its content.
        state: RemoteLogState,
    },
    /// List all objects of the partition.
    Sweep,
    /// Delete these objects, except those that another life of the topic uses.
    Delete(Vec<String>),
    /// Copy the closed segment with the records from this offset on.
    Copy(Offset),
}

/// The result of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TieringTaskOutcome {
    /// The newest state file with its number; `None` if there is none.
    Loaded(Option<(u64, RemoteLogState)>),
    /// The state file was created, and its number is the highest.
    Written,
    /// The state file does not follow the newest one in the store.
    Rejected,
    /// The objects of the partition.
    Swept(Vec<String>),
    /// The objects do not exist any more, or another life of the topic uses them.
    Deleted,
    /// The segment is in the store, and was compared.
    Copied(RemoteSegment),
    /// The task failed, or its result is not known. An object with this name may exist.
    Failed(Option<String>),
}

/// The state of one partition for its leader.
#[derive(Debug)]
pub struct RemoteLogManager {
    epoch: LeaderEpoch,
    /// The newest state file with its number; `None` if it is not known.
    known: Option<(u64, RemoteLogState)>,
    /// A segment that is in the store, but not in its state yet.
    uploaded: Option<RemoteSegment>,
    /// Objects of failed uploads.
    left: Vec<String>,
    /// Whether the objects of earlier leaders were looked for.
    has_swept: bool,
    /// Whether a later leader has written.
    is_fenced: bool,
    /// Whether the store has other records than this log.
    has_diverged: bool,
}

impl RemoteLogManager {
    /// Creates the manager for a leader epoch of this broker.
    pub fn new(epoch: LeaderEpoch) -> RemoteLogManager {
        RemoteLogManager {
            epoch,
            known: None,
            uploaded: None,
            left: Vec::new(),
            has_swept: false,
            is_fenced: false,
            has_diverged: false,
        }
    }

    /// The leader epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Returns the newest state in the store; `None` if it is not known.
    pub fn state(&self) -> Option<&RemoteLogState> {
        self.known.as_ref().map(|(_, state)| state)
    }

    /// Returns the offset after the last record in the store; `None` if there is none, or it is not known.
    pub fn stored_end(&self) -> Option<Offset> {
        self.state()?.end()
    }

    /// Returns the offset up to which the records of this log are in the store; `None` if it is not known.
    pub fn copied_to(&self) -> Option<Offset> {
        // A state of an earlier leader may have records that this log lacks.
        let state = self.state().filter(|state| state.leader_epoch == self.epoch && !self.has_diverged)?;
        Some(state.end().unwrap_or(0))
    }

    /// Compares the state that was loaded with the log. Returns `false` if the last segment that was copied in this leader epoch
    /// is not one of this log: the data dir is a copy, and its original has gone on. Then there is no further task, and no
    /// record counts as copied.
    pub fn check(&mut self, local: &LocalLogState) -> bool {
        let last = self.state().and_then(|state| state.segments.last());
        let Some(last) = last.filter(|last| names::epoch_of(&last.object) == Some(self.epoch)) else { return true };
        let is_same = |segment: &SegmentInfo| {
            let has_same_time = last.max_timestamp < 0 || segment.max_timestamp == last.max_timestamp;
            segment.end == last.end && (segment.start != last.start || segment.bytes == last.bytes && has_same_time)
        };
        let first = local.segments.first().map_or(local.log_end, |first| first.start);
        self.has_diverged = local.log_end > 0 && first < last.end && !local.segments.iter().any(is_same);
        !self.has_diverged
    }

    /// Returns the offsets that are neither in the store nor on the disk, although no policy has deleted them.
    pub fn lacking(&self, local: &LocalLogState) -> Option<Range<Offset>> {
        let state = self.state().filter(|_| local.tiering.is_some())?;
        Some(state.reach().max(local.log_start)..local.local_start).filter(|lacking| !lacking.is_empty())
    }

    /// Returns the next task; `None` if there is nothing to do until the log or the time changes.
    pub fn next(&self, local: &LocalLogState, now: Timestamp) -> Option<TieringTask> {
        if self.is_fenced || self.has_diverged || self.lacking(local).is_some() {
            return None;
        }
        let Some((number, state)) = &self.known else { return Some(TieringTask::Load) };
        if local.log_end == 0 && state.end().is_some() {
            // This log never had a record, and will continue after the store.
            return None;
        }
        let wanted = self.desired_state(state, local, now);
        let has_moved = wanted.log_start != state.log_start && !wanted.segments.is_empty();
        let is_new = wanted.segments != state.segments || has_moved;
        let copy = self.next_copy(&wanted, local, now);
        let has_new_garbage = wanted.garbage.len() > state.garbage.len();
        // The first write of a leader epoch ends the writes of earlier leaders.
        let claims = state.leader_epoch != self.epoch && (copy.is_some() || !state.segments.is_empty());
        // A restore takes the configs from the store.
        let is_stored = *number > 0 || state.origin.is_some() || !state.segments.is_empty();
        let is_reconfigured = is_stored && wanted.topic != state.topic;
        if is_new || has_new_garbage || claims || is_reconfigured {
            return Some(TieringTask::Write { number: number + 1, state: wanted });
        }
        if !self.has_swept && state.leader_epoch == self.epoch {
            return Some(TieringTask::Sweep);
        }
        if !state.garbage.is_empty() {
            return Some(TieringTask::Delete(state.garbage.clone()));
        }
        copy.map(TieringTask::Copy)
    }

    /// Applies the outcome of the last task.
    pub fn done(&mut self, task: &TieringTask, outcome: TieringTaskOutcome) {
        match (task, outcome) {
            (TieringTask::Load, TieringTaskOutcome::Loaded(found)) => {
                let (number, state) = found.unwrap_or_else(|| (0, RemoteLogState::none()));
                self.is_fenced = state.leader_epoch > self.epoch;
                // A write may have been made although its answer was lost.
                let has = |object: &str| state.segments.iter().any(|segment| segment.object == object);
                self.uploaded = self.uploaded.take().filter(|uploaded| !has(&uploaded.object));
                self.left.retain(|object| !state.garbage.contains(object));
                self.known = Some((number, state));
            }
            (TieringTask::Write { number, state }, TieringTaskOutcome::Written) => {
                self.uploaded = None;
                self.left.clear();
                self.known = Some((*number, state.clone()));
            }
            // The last upload may have gone to another store. If it is in this one, the next sweep finds it.
            (TieringTask::Write { .. }, TieringTaskOutcome::Rejected) => *self = RemoteLogManager::new(self.epoch),
            // The file may exist: with this content, or with that of another leader.
            (TieringTask::Write { .. }, _) => self.known = None,
            (TieringTask::Sweep, TieringTaskOutcome::Swept(objects)) => {
                self.has_swept = true;
                let Some((_, state)) = &self.known else { return };
                let named = |object: &String| {
                    state.garbage.contains(object) || state.segments.iter().any(|segment| segment.object == *object)
                };
                let is_old = |object: &String| names::epoch_of(object).is_some_and(|epoch| epoch <= self.epoch);
                self.left.extend(objects.into_iter().filter(|object| is_old(object) && !named(object)));
            }
            (TieringTask::Delete(objects), TieringTaskOutcome::Deleted) => {
                if let Some((_, state)) = &mut self.known {
                    // The next state file leaves them out too. Until then, a new leader deletes them again.
                    state.garbage.retain(|object| !objects.contains(object));
                }
            }
            (TieringTask::Copy(_), TieringTaskOutcome::Copied(segment)) => self.uploaded = Some(segment),
            (TieringTask::Copy(_), TieringTaskOutcome::Failed(Some(object))) => self.left.push(object),
            _ => {}
        }
    }

    /// Returns the state as it should be.
    fn desired_state(&self, state: &RemoteLogState, local: &LocalLogState, now: Timestamp) -> RemoteLogState {
        let mut desired = RemoteLogState { leader_epoch: self.epoch, topic: local.topic.clone(), ..state.clone() };
        if desired.topic != state.topic {
            desired.configured_at = now.max(state.configured_at.saturating_add(1));
        }
        let mut garbage = self.left.clone();
        if state.leader_epoch != self.epoch {
            garbage.extend(desired.end_at(agreed_end(state, local)));
        }
        if let Some(uploaded) = &self.uploaded {
            match desired.end().is_none_or(|end| end <= uploaded.start) {
                true => desired.segments.push(uploaded.clone()),
                false => garbage.push(uploaded.object.clone()),
            }
        }
        if local.tiering.is_some() {
            garbage.extend(desired.begin_at(log_start(&desired, local, now)));
        } else {
            garbage.extend(desired.segments.drain(..).map(|segment| segment.object));
            desired.log_start = local.log_start;
        }
        desired.garbage.extend(garbage);
        desired
    }

    /// Returns the offset from which the next segment is copied, if it may be copied now.
    fn next_copy(&self, state: &RemoteLogState, local: &LocalLogState, now: Timestamp) -> Option<Offset> {
        let tiering = local.tiering.filter(|tiering| !tiering.copy_disabled)?;
        let from = state.end().unwrap_or(0).max(local.log_start);
        let index = local.segments.partition_point(|segment| segment.end <= from);
        let (next, newer) = local.segments.get(index..)?.split_first()?;
        let from = from.max(next.start);
        if !next.is_closed || next.end > local.last_stable {
            return None;
        }
        let newer: u64 = newer.iter().map(|segment| segment.bytes).sum();
        // Producers may send timestamps in the future.
        let age = now.saturating_sub(next.max_timestamp).max(0);
        let lag_bytes = tiering.copy_lag_bytes.or(tiering.local_bytes);
        let lag_ms = tiering.copy_lag_ms.or(tiering.local_ms);
        let is_due = lag_bytes.is_some_and(|lag| newer >= lag) || lag_ms.is_some_and(|lag| age >= lag);
        (is_due || (lag_bytes.is_none() && lag_ms.is_none())).then_some(from)
    }
}

/// Returns the log start offset after retention: the oldest segments go while they are too old, or the log is too large.
fn log_start(state: &RemoteLogState, local: &LocalLogState, now: Timestamp) -> Offset {
    let copied = state.end().unwrap_or(0);
    let remote = state.segments.iter().map(|segment| (segment.end, segment.bytes, segment.max_timestamp));
    let only_here = local.segments.iter().filter(|segment| segment.end > copied);
    let only_here = only_here.map(|segment| (segment.end, segment.bytes, segment.max_timestamp));
    let all: Vec<(Offset, u64, Timestamp)> = remote.chain(only_here).collect();
    let mut start = state.log_start.max(local.log_start);
    let live = all.iter().filter(|(end, ..)| *end > start);
    let size: u64 = live.map(|(_, bytes, _)| bytes).sum();
    let mut excess = local.retention_bytes.map_or(0, |limit| size.saturating_sub(limit));
    for (end, bytes, newest) in &all {
        if *end <= start {
            continue;
        }
        let is_old = local.retention_ms.is_some_and(|limit| now.saturating_sub(*newest) > limit);
        let has_expired = is_old && *end <= local.expirable_to;
        if *end > local.last_stable || !(has_expired || (excess >= *bytes && *end < local.log_end)) {
            break;
        }
        excess = excess.saturating_sub(*bytes);
        start = *end;
    }
    start
}

/// Returns the offset up to which the records in the store are those of this log. They differ after an unclean election,
/// and the log may be shorter.
fn agreed_end(state: &RemoteLogState, local: &LocalLogState) -> Offset {
    let local_epoch_at = |offset: Offset| {
        let after = local.epochs.partition_point(|entry| entry.start_offset <= offset);
        local.epochs.get(after.wrapping_sub(1)).map(|entry| entry.epoch)
    };
    // The epochs can only change where one begins, here or there.
    let remote_starts = state.segments.iter().flat_map(|segment| segment.epochs.iter().map(|(_, start)| *start));
    let mut starts: Vec<Offset> = remote_starts.chain(local.epochs.iter().map(|entry| entry.start_offset)).collect();
    starts.sort_unstable();
    let end = state.end().unwrap_or(0).min(local.log_end);
    let differs = |offset: &Offset| {
        let stored = state.epoch_of(*offset);
        // Offsets without records have no epoch.
        stored >= 0 && local_epoch_at(*offset).is_some_and(|epoch| epoch != stored)
    };
    starts.into_iter().filter(|offset| *offset < end).find(differs).unwrap_or(end)
}
