//! A state machine, without I/O, that schedules a partition leader's uploads to and deletions from the object store.
//!
//! [`RemoteLogManager::next`] returns the next [`TieringTask`], and [`RemoteLogManager::apply_outcome`] accepts its
//! [`TieringTaskOutcome`]. Only one task runs at a time:
//!
//! | task | when |
//! |---|---|
//! | load | the latest state is unknown: initially, and after an unconfirmed write |
//! | write | a segment was uploaded, the log start offset advanced, the remote log diverged, or the topic's configs changed |
//! | sweep | once per leader epoch, after the first write, to find objects orphaned by earlier leaders |
//! | delete | the written state lists objects that this incarnation of the topic does not need |
//! | copy | a closed segment is stable and old enough |
//!
//! An object is deleted only after a state file that omits it has been written. Likewise, a local segment is deleted
//! only after a state file that includes it has been written ([`RemoteLogManager::copied_to`]). If the remote log ends
//! before the local log starts, the store must therefore be the wrong one, and no tasks are issued
//! ([`RemoteLogManager::missing_offsets`]).
//!
//! Crash: after a crash at any step, the next leader loads the latest state file and resumes. Its sweep finds any
//! objects that no state references.

use std::ops::Range;

use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_log::leader_epoch::LeaderEpochEntry;
use strandline_log::{SegmentInfo, TieringConfig};

use super::names;
use super::state::{RemoteLogState, RemoteSegment, RemoteTopicMetadata};

/// The state and configuration of a partition's local log.
#[derive(Debug, Clone)]
pub struct LocalLogState {
    /// The first offset that can be read.
    pub log_start: Offset,
    /// The first offset on the local disk.
    pub local_start: Offset,
    /// The log end offset.
    pub log_end: Offset,
    /// The last stable offset. All earlier records are committed, and their transactions are complete.
    pub last_stable: Offset,
    /// The leader epochs of the log.
    pub epochs: Vec<LeaderEpochEntry>,
    /// The non-empty segments, oldest first.
    pub segments: Vec<SegmentInfo>,
    /// The tiering settings. `None` means that tiering has been disabled, and the topic's objects should be deleted.
    pub tiering: Option<TieringConfig>,
    /// `retention.ms`, if time-based retention applies.
    pub retention_ms: Option<i64>,
    /// Records at or after this offset are exempt from time-based retention.
    pub expirable_to: Offset,
    /// `retention.bytes`, if size-based retention applies.
    pub retention_bytes: Option<u64>,
    /// The topic's metadata, to store in the state file.
    pub topic: RemoteTopicMetadata,
}

/// An object store operation for the caller to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TieringTask {
    /// Read the latest state file.
    Load,
    /// Create a state file, unless one with the same or a higher number exists.
    Write {
        /// The state number.
        number: u64,
        /// The state to write.
        state: RemoteLogState,
    },
    /// List all objects of the partition.
    Sweep,
    /// Delete these objects, except those that another incarnation of the topic references.
    Delete(Vec<String>),
    /// Upload the closed segment that contains this offset, starting at the offset.
    Copy(Offset),
}

/// The result of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TieringTaskOutcome {
    /// The latest state and its number, or `None` if there is no state file.
    Loaded(Option<(u64, RemoteLogState)>),
    /// The state file was created, and its number is the highest.
    Written,
    /// The state file was rejected because it does not directly follow the latest state.
    Rejected,
    /// The names of all of the partition's objects.
    Swept(Vec<String>),
    /// The objects were deleted, or are still referenced by another incarnation of the topic.
    Deleted,
    /// The segment was uploaded and verified.
    Copied(RemoteSegment),
    /// The task failed or its outcome is unknown. Contains the name of an object that may have been created.
    Failed(Option<String>),
}

/// A partition leader's tiered storage state machine.
#[derive(Debug)]
pub struct RemoteLogManager {
    epoch: LeaderEpoch,
    /// The latest state and its number, or `None` if they must be loaded.
    latest_state: Option<(u64, RemoteLogState)>,
    /// A segment that has been uploaded but is not yet listed in a state file.
    unlisted_segment: Option<RemoteSegment>,
    /// Orphaned objects, from failed uploads or found by the sweep.
    orphans: Vec<String>,
    /// Whether the sweep for objects orphaned by earlier leaders has run.
    has_swept: bool,
    /// Whether a leader with a newer epoch has written a state.
    is_fenced: bool,
    /// Whether the remote log has diverged from the local log.
    has_diverged: bool,
}

impl RemoteLogManager {
    /// Creates a manager for one of this broker's leader epochs.
    pub fn new(epoch: LeaderEpoch) -> RemoteLogManager {
        RemoteLogManager {
            epoch,
            latest_state: None,
            unlisted_segment: None,
            orphans: Vec::new(),
            has_swept: false,
            is_fenced: false,
            has_diverged: false,
        }
    }

    /// The leader epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Returns the latest remote state, or `None` if it is unknown.
    pub fn state(&self) -> Option<&RemoteLogState> {
        self.latest_state.as_ref().map(|(_, state)| state)
    }

    /// Returns the remote log's end offset, or `None` if the remote log is empty or unknown.
    pub fn stored_end(&self) -> Option<Offset> {
        self.state()?.end()
    }

    /// Returns the offset up to which the local log has been uploaded, or `None` if it is unknown.
    pub fn copied_to(&self) -> Option<Offset> {
        // Ignore a state from an earlier leader, which may contain records that are not in this log.
        let state = self.state().filter(|state| state.leader_epoch == self.epoch && !self.has_diverged)?;
        Some(state.end().unwrap_or(0))
    }

    /// Checks the loaded state against the local log. Returns `false` if the last segment uploaded in this leader epoch
    /// does not match a local segment, which means that the data directory is a copy whose original has kept writing.
    /// In that case, no further tasks are issued and no records count as uploaded.
    pub fn check(&mut self, local: &LocalLogState) -> bool {
        let last = self.state().and_then(|state| state.segments.last());
        let Some(last) = last.filter(|last| names::epoch_of(&last.object) == Some(self.epoch)) else { return true };

        let matches_last = |segment: &SegmentInfo| {
            let has_same_time = last.max_timestamp < 0 || segment.max_timestamp == last.max_timestamp;
            segment.end == last.end && (segment.start != last.start || segment.bytes == last.bytes && has_same_time)
        };

        let local_start = local.segments.first().map_or(local.log_end, |first| first.start);
        self.has_diverged = local.log_end > 0 && local_start < last.end && !local.segments.iter().any(matches_last);
        !self.has_diverged
    }

    /// Returns the offsets that are missing from both the store and the local disk, even though they were never
    /// deleted.
    pub fn missing_offsets(&self, local: &LocalLogState) -> Option<Range<Offset>> {
        let (Some(state), Some(_)) = (self.state(), &local.tiering) else { return None };
        Some(state.covered_end().max(local.log_start)..local.local_start).filter(|lacking| !lacking.is_empty())
    }

    /// Returns the next task, or `None` if there is nothing to do until the log changes or time passes.
    pub fn next(&self, local: &LocalLogState, now: Timestamp) -> Option<TieringTask> {
        if self.is_fenced || self.has_diverged || self.missing_offsets(local).is_some() {
            return None;
        }

        let Some((number, state)) = &self.latest_state else { return Some(TieringTask::Load) };
        if local.log_end == 0 && state.end().is_some() {
            // The local log has never had a record, and will be restarted at the end of the remote log.
            return None;
        }

        let desired = self.desired_state(state, local, now);
        let has_new_log_start = desired.log_start != state.log_start && !desired.segments.is_empty();
        let has_log_changed = desired.segments != state.segments || has_new_log_start;
        let copy_from = self.next_copy(&desired, local, now);
        let has_new_garbage = desired.garbage.len() > state.garbage.len();

        // The first write in a leader epoch fences earlier leaders.
        let must_fence = state.leader_epoch != self.epoch && (copy_from.is_some() || !state.segments.is_empty());
        // Keep the stored configs current, because a restore reads them from the store.
        let is_stored = *number > 0 || state.origin.is_some() || !state.segments.is_empty();
        let is_reconfigured = is_stored && desired.topic != state.topic;
        if has_log_changed || has_new_garbage || must_fence || is_reconfigured {
            return Some(TieringTask::Write { number: number + 1, state: desired });
        }

        // Once earlier leaders are fenced, look for uploaded objects that no state refers to.
        if !self.has_swept && state.leader_epoch == self.epoch {
            return Some(TieringTask::Sweep);
        }
        if !state.garbage.is_empty() {
            return Some(TieringTask::Delete(state.garbage.clone()));
        }
        copy_from.map(TieringTask::Copy)
    }

    /// Applies the outcome of the last task.
    pub fn apply_outcome(&mut self, task: &TieringTask, outcome: TieringTaskOutcome) {
        match (task, outcome) {
            (TieringTask::Load, TieringTaskOutcome::Loaded(found)) => {
                let (number, state) = found.unwrap_or_else(|| (0, RemoteLogState::none()));
                self.is_fenced = state.leader_epoch > self.epoch;

                // A write may have succeeded even though its response was lost.
                let is_listed = |object: &str| state.segments.iter().any(|segment| segment.object == object);
                self.unlisted_segment = self.unlisted_segment.take().filter(|uploaded| !is_listed(&uploaded.object));
                self.orphans.retain(|object| !state.garbage.contains(object));
                self.latest_state = Some((number, state));
            }
            (TieringTask::Write { number, state }, TieringTaskOutcome::Written) => {
                self.unlisted_segment = None;
                self.orphans.clear();
                self.latest_state = Some((*number, state.clone()));
            }
            // Start over, because the last upload may have gone to a different store. If it is in this store, the next
            // sweep finds it.
            (TieringTask::Write { .. }, TieringTaskOutcome::Rejected) => *self = RemoteLogManager::new(self.epoch),
            // The file may exist, written either by this leader or by another, so reload the state.
            (TieringTask::Write { .. }, _) => self.latest_state = None,
            (TieringTask::Sweep, TieringTaskOutcome::Swept(objects)) => {
                self.has_swept = true;
                let Some((_, state)) = &self.latest_state else { return };

                let is_referenced = |object: &String| {
                    state.garbage.contains(object) || state.segments.iter().any(|segment| segment.object == *object)
                };
                let is_old = |object: &String| names::epoch_of(object).is_some_and(|epoch| epoch <= self.epoch);
                self.orphans.extend(objects.into_iter().filter(|object| is_old(object) && !is_referenced(object)));
            }
            (TieringTask::Delete(objects), TieringTaskOutcome::Deleted) => {
                if let Some((_, state)) = &mut self.latest_state {
                    // The next state file omits these objects too. Until it is written, a new leader would delete them
                    // again.
                    state.garbage.retain(|object| !objects.contains(object));
                }
            }
            (TieringTask::Copy(_), TieringTaskOutcome::Copied(segment)) => self.unlisted_segment = Some(segment),
            (TieringTask::Copy(_), TieringTaskOutcome::Failed(Some(object))) => self.orphans.push(object),
            _ => {}
        }
    }

    /// Computes the desired remote state.
    fn desired_state(&self, state: &RemoteLogState, local: &LocalLogState, now: Timestamp) -> RemoteLogState {
        let mut desired = RemoteLogState { leader_epoch: self.epoch, topic: local.topic.clone(), ..state.clone() };
        if desired.topic != state.topic {
            desired.configured_at = now.max(state.configured_at.saturating_add(1));
        }

        let mut garbage = self.orphans.clone();
        // A new leader drops the remote records that diverge from its own log.
        if state.leader_epoch != self.epoch {
            garbage.extend(desired.end_at(agreed_end(state, local)));
        }
        if let Some(uploaded) = &self.unlisted_segment {
            let extends_remote_log = desired.end().is_none_or(|end| end <= uploaded.start);
            if extends_remote_log {
                desired.segments.push(uploaded.clone());
            } else {
                garbage.push(uploaded.object.clone());
            }
        }

        if local.tiering.is_some() {
            garbage.extend(desired.advance_log_start(log_start(&desired, local, now)));
        } else {
            // Tiering has been disabled, so all remote segments are deleted.
            garbage.extend(desired.segments.drain(..).map(|segment| segment.object));
            desired.log_start = local.log_start;
        }

        desired.garbage.extend(garbage);
        desired
    }

    /// Returns the offset at which the next upload starts, if a segment is due for upload.
    fn next_copy(&self, state: &RemoteLogState, local: &LocalLogState, now: Timestamp) -> Option<Offset> {
        let tiering = local.tiering.filter(|tiering| !tiering.copy_disabled)?;
        let from = state.end().unwrap_or(0).max(local.log_start);
        let index = local.segments.partition_point(|segment| segment.end <= from);
        let (next, newer) = local.segments.get(index..)?.split_first()?;
        let from = from.max(next.start);
        if !next.is_closed || next.end > local.last_stable {
            return None;
        }

        // Delay the upload until the segment is old enough or has enough data after it. The lags default to local
        // retention.
        let lag_bytes = tiering.copy_lag_bytes.or(tiering.local_bytes);
        let lag_ms = tiering.copy_lag_ms.or(tiering.local_ms);
        if lag_bytes.is_none() && lag_ms.is_none() {
            return Some(from);
        }

        let newer_bytes: u64 = newer.iter().map(|segment| segment.bytes).sum();
        // Producers may send timestamps in the future.
        let age_ms = now.saturating_sub(next.max_timestamp).max(0);
        let is_due = lag_bytes.is_some_and(|lag| newer_bytes >= lag) || lag_ms.is_some_and(|lag| age_ms >= lag);
        is_due.then_some(from)
    }
}

/// Returns the log start offset after applying time-based and size-based retention to the remote and local segments.
fn log_start(state: &RemoteLogState, local: &LocalLogState, now: Timestamp) -> Offset {
    let remote_end = state.end().unwrap_or(0);
    let remote = state.segments.iter().map(|segment| (segment.end, segment.bytes, segment.max_timestamp));
    let local_only = local.segments.iter().filter(|segment| segment.end > remote_end);
    let local_only = local_only.map(|segment| (segment.end, segment.bytes, segment.max_timestamp));
    let segments: Vec<(Offset, u64, Timestamp)> = remote.chain(local_only).collect();

    let mut start = state.log_start.max(local.log_start);
    let live = segments.iter().filter(|(end, ..)| *end > start);
    let live_bytes: u64 = live.map(|(_, bytes, _)| bytes).sum();
    let mut excess = local.retention_bytes.map_or(0, |limit| live_bytes.saturating_sub(limit));

    for (end, bytes, max_timestamp) in &segments {
        if *end <= start {
            continue;
        }
        let is_old = local.retention_ms.is_some_and(|limit| now.saturating_sub(*max_timestamp) > limit);
        let has_expired = is_old && *end <= local.expirable_to;
        let exceeds_size_limit = excess >= *bytes && *end < local.log_end;
        if *end > local.last_stable || !(has_expired || exceeds_size_limit) {
            break;
        }

        excess = excess.saturating_sub(*bytes);
        start = *end;
    }

    start
}

/// Returns the offset up to which the remote log matches the local log. They can diverge after an unclean election, and
/// the local log may be shorter.
fn agreed_end(state: &RemoteLogState, local: &LocalLogState) -> Offset {
    let local_epoch_at = |offset: Offset| {
        let after = local.epochs.partition_point(|entry| entry.start_offset <= offset);
        local.epochs.get(after.wrapping_sub(1)).map(|entry| entry.epoch)
    };

    // The logs can only diverge where a local or remote epoch starts.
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
