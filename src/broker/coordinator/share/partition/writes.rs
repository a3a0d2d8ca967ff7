//! Persists a share partition's state changes, and handles the write results.

use strandline_common::ids::{Offset, Timestamp};
use strandline_common::runs::OffsetRun;
use strandline_protocol::ErrorCode;

use super::{DeadLetterRange, InFlightRecordState, SharePartition, SharePartitionEffects, ShareStateChange};
use crate::machine::PendingRequestId;
use crate::share::states::{DeliveryState, ShareRecordState};

/// An inclusive range of offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RecordRange {
    first: Offset,
    last: Offset,
}

/// The changes that go into one write.
#[derive(Debug, Default)]
struct PendingShareStateChanges {
    /// The ranges of records that have changed.
    ranges: Vec<RecordRange>,
    /// The ranges in the `Persisting` state, which become final when the write succeeds.
    persisting_ranges: Vec<RecordRange>,
    /// The acknowledgement requests that are waiting for the write.
    waiting_requests: Vec<PendingRequestId>,
}

/// The write in flight, and the changes queued for the next write.
#[derive(Debug)]
pub(super) struct ShareStateWriteQueue {
    in_flight: Option<PendingShareStateChanges>,
    queued: PendingShareStateChanges,
    /// The start offset of the most recent write.
    stored_start: Offset,
    is_forced: bool,
}

/// The result of a write.
pub type ShareStateWriteOutcome = Result<(), ErrorCode>;

impl ShareStateWriteQueue {
    /// Creates an empty queue for a partition whose persisted start offset is `start`.
    pub(super) fn with_stored_start(start: Offset) -> ShareStateWriteQueue {
        ShareStateWriteQueue {
            in_flight: None,
            queued: PendingShareStateChanges::default(),
            stored_start: start,
            is_forced: false,
        }
    }

    pub(super) fn add(&mut self, first: Offset, last: Offset) {
        self.queued.ranges.push(RecordRange { first, last });
    }

    /// Defers the reply to an acknowledgement until the queued changes are written.
    pub(super) fn defer_reply(&mut self, token: PendingRequestId) {
        self.queued.waiting_requests.push(token);
    }

    /// Forces a write, even if nothing has changed.
    pub(super) fn force_write(&mut self) {
        self.is_forced = true;
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_none() && self.queued.ranges.is_empty()
    }
}

impl SharePartition {
    /// Starts the next write, if there is anything to write and no write is in flight.
    pub(super) fn write_next(&mut self, effects: &mut SharePartitionEffects) {
        let must_write = self.start_offset > self.writes.stored_start || self.writes.is_forced;
        if self.writes.in_flight.is_some() || (self.writes.queued.ranges.is_empty() && !must_write) {
            return;
        }

        self.writes.is_forced = false;
        let mut changes = std::mem::take(&mut self.writes.queued);
        changes.ranges = merge_ranges(changes.ranges);

        let mut batches = Vec::new();
        let mut newly_done = 0;
        for RecordRange { first, last } in &changes.ranges {
            for run in self.records.within((*first).max(self.start_offset), *last) {
                let mut delivery_count = run.value.delivery_count;
                let state = match &run.value.state {
                    InFlightRecordState::Available => ShareRecordState::Available,
                    InFlightRecordState::Acquired(_) => {
                        // Do not persist the current delivery, so that it does not count against the record if this
                        // leader fails.
                        delivery_count -= 1;
                        ShareRecordState::Available
                    }
                    InFlightRecordState::Done(state) => *state,
                    InFlightRecordState::Persisting(_, state) => {
                        changes.persisting_ranges.push(RecordRange { first: run.first, last: run.last });
                        if state.is_done() {
                            newly_done += run.last - run.first + 1;
                        }
                        *state
                    }
                };
                let value = DeliveryState { delivery_count, state };
                batches.push(OffsetRun { first: run.first, last: run.last, value });
            }
        }

        // Compute the start offset after this write. Only one write is in flight, so it includes every `Persisting`
        // record.
        let is_done = |run: &OffsetRun<&super::InFlightRecord>| match &run.value.state {
            InFlightRecordState::Persisting(_, state) | InFlightRecordState::Done(state) => state.is_done(),
            _ => false,
        };
        let start_offset = self
            .records
            .from(self.start_offset)
            .take_while(is_done)
            .last()
            .map_or(self.start_offset, |run| run.last + 1);
        batches.retain(|batch| batch.last >= start_offset);
        let completed_count =
            i32::try_from(self.completed_count + newly_done - (start_offset - self.start_offset)).unwrap_or(i32::MAX);

        self.writes.in_flight = Some(changes);
        self.writes.stored_start = start_offset;
        effects.write = Some(ShareStateChange { start_offset, completed_count, batches });
    }

    /// Handles the result of a write. After a failure, the records return to the acquired state.
    pub fn on_written(&mut self, result: ShareStateWriteOutcome, now: Timestamp) -> SharePartitionEffects {
        let mut effects = SharePartitionEffects::default();
        let Some(changes) = self.writes.in_flight.take() else { return effects };

        match result {
            Ok(()) => {
                self.is_start_persisted = true;
                for RecordRange { first, last } in changes.persisting_ranges {
                    self.finalize_range(first, last, &mut effects);
                }
                self.advance_start_offset();
            }
            Err(_) => {
                // The write may or may not have reached the log, so repeat all its changes in the next write.
                self.writes.force_write();
                self.writes.queued.ranges.extend(changes.ranges);
                for RecordRange { first, last } in changes.persisting_ranges {
                    self.roll_back(first, last);
                }
                // The restored locks may have expired during the write, so force a check.
                self.next_timeout = Timestamp::MIN;
                self.expire(now);
            }
        }

        effects.replies.extend(changes.waiting_requests.into_iter().map(|token| (token, result)));
        self.write_next(&mut effects);
        effects
    }

    /// Finalizes the `Persisting` records in a range after a successful write.
    fn finalize_range(&mut self, first: Offset, last: Offset, effects: &mut SharePartitionEffects) {
        let mut newly_completed = 0;
        let limit = self.config.delivery_limit;
        self.records.change(first.max(self.start_offset), last, |run| {
            let InFlightRecordState::Persisting(_, state) = run.value.state else { return };
            let first = run.first;
            let last = run.last;
            let delivery_count = run.value.delivery_count;
            run.value.state = InFlightRecordState::Done(state);
            match state {
                ShareRecordState::Archiving => {
                    effects.dead_letters.push(DeadLetterRange {
                        first,
                        last,
                        delivery_count,
                        is_rejected: delivery_count < limit,
                    });
                }
                _ => newly_completed += last - first + 1,
            }
        });
        self.completed_count += newly_completed;
    }

    fn roll_back(&mut self, first: Offset, last: Offset) {
        self.records.change(first.max(self.start_offset), last, |run| {
            if let InFlightRecordState::Persisting(lock, _) = &run.value.state {
                run.value.state = InFlightRecordState::Acquired(lock.clone());
            }
        });
    }

    /// Archives records after their dead-letter write has succeeded or permanently failed.
    pub fn on_dead_letters_written(&mut self, letters: DeadLetterRange) -> SharePartitionEffects {
        let mut effects = SharePartitionEffects::default();
        let first = letters.first.max(self.start_offset);
        let mut newly_completed = 0;

        if first <= letters.last {
            self.records.change(first, letters.last, |run| {
                if run.value.state == InFlightRecordState::Done(ShareRecordState::Archiving) {
                    run.value.state = InFlightRecordState::Done(ShareRecordState::Archived);
                    newly_completed += run.last - run.first + 1;
                }
            });
            self.completed_count += newly_completed;
            self.writes.add(first, letters.last);
            self.advance_start_offset();
        }

        self.write_next(&mut effects);
        effects
    }
}

/// Sorts the ranges, and merges those that overlap or are adjacent.
fn merge_ranges(mut ranges: Vec<RecordRange>) -> Vec<RecordRange> {
    ranges.sort_unstable();
    let mut merged: Vec<RecordRange> = Vec::with_capacity(ranges.len());
    for RecordRange { first, last } in ranges {
        match merged.last_mut() {
            Some(previous) if first <= previous.last + 1 => previous.last = last.max(previous.last),
            _ => merged.push(RecordRange { first, last }),
        }
    }
    merged
}
