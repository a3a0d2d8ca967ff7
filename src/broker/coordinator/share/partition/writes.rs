//! Persists a share partition's state changes, and handles the write results.

use strandline_common::ids::{Offset, Timestamp};
use strandline_common::runs::OffsetRun;
use strandline_protocol::ErrorCode;

use super::{DeadLetterRange, InFlightRecordState, SharePartition, SharePartitionEffects, ShareStateChange};
use crate::machine::PendingRequestId;
use crate::share::states::{DeliveryState, ShareRecordState};

/// The changes that go into one write.
#[derive(Debug, Default)]
struct PendingShareStateChanges {
    /// The ranges of records that have changed.
    ranges: Vec<(Offset, Offset)>,
    /// The ranges in the `Deciding` state, which become final when the write succeeds.
    decided: Vec<(Offset, Offset)>,
    /// The acknowledgement requests that are waiting for the write.
    tokens: Vec<PendingRequestId>,
}

/// The write in flight, and the changes queued for the next write.
#[derive(Debug)]
pub(super) struct ShareStateWriteQueue {
    current: Option<PendingShareStateChanges>,
    next: PendingShareStateChanges,
    /// The start offset of the most recent write.
    stored_start: Offset,
    is_forced: bool,
}

/// The result of a write.
pub type ShareStateWriteOutcome = Result<(), ErrorCode>;

impl ShareStateWriteQueue {
    /// Creates an empty queue for a partition whose persisted start offset is `start`.
    pub(super) fn stored(start: Offset) -> ShareStateWriteQueue {
        ShareStateWriteQueue {
            current: None,
            next: PendingShareStateChanges::default(),
            stored_start: start,
            is_forced: false,
        }
    }

    pub(super) fn add(&mut self, first: Offset, last: Offset) {
        self.next.ranges.push((first, last));
    }

    /// Defers the reply to an acknowledgement until the queued changes are written.
    pub(super) fn answer(&mut self, token: PendingRequestId) {
        self.next.tokens.push(token);
    }

    /// Forces a write, even if nothing has changed.
    pub(super) fn force(&mut self) {
        self.is_forced = true;
    }

    pub(super) fn is_idle(&self) -> bool {
        self.current.is_none() && self.next.ranges.is_empty()
    }
}

impl SharePartition {
    /// Starts the next write, if there is anything to write and no write is in flight.
    pub(super) fn write_next(&mut self, effects: &mut SharePartitionEffects) {
        let must_write = self.start > self.writes.stored_start || self.writes.is_forced;
        if self.writes.current.is_some() || (self.writes.next.ranges.is_empty() && !must_write) {
            return;
        }

        self.writes.is_forced = false;
        let mut changes = std::mem::take(&mut self.writes.next);
        changes.ranges = merge_ranges(changes.ranges);

        let mut batches = Vec::new();
        let mut newly_done = 0;
        for (first, last) in &changes.ranges {
            for run in self.records.within((*first).max(self.start), *last) {
                let mut count = run.value.count;
                let state = match &run.value.state {
                    InFlightRecordState::Available => ShareRecordState::Available,
                    InFlightRecordState::Acquired(_) => {
                        // Do not persist the current delivery, so that it does not count against the record if this
                        // leader fails.
                        count -= 1;
                        ShareRecordState::Available
                    }
                    InFlightRecordState::Done(state) => *state,
                    InFlightRecordState::Deciding(_, state) => {
                        changes.decided.push((run.first, run.last));
                        if state.is_done() {
                            newly_done += run.last - run.first + 1;
                        }
                        *state
                    }
                };
                let value = DeliveryState { count, state };
                batches.push(OffsetRun { first: run.first, last: run.last, value });
            }
        }

        // Compute the start offset after this write. Only one write is in flight, so it includes every `Deciding`
        // record.
        let is_done = |run: &OffsetRun<&super::InFlightRecord>| match &run.value.state {
            InFlightRecordState::Deciding(_, state) | InFlightRecordState::Done(state) => state.is_done(),
            _ => false,
        };
        let start = self.records.from(self.start).take_while(is_done).last().map_or(self.start, |run| run.last + 1);
        batches.retain(|batch| batch.last >= start);
        let done = i32::try_from(self.done + newly_done - (start - self.start)).unwrap_or(i32::MAX);

        self.writes.current = Some(changes);
        self.writes.stored_start = start;
        effects.write = Some(ShareStateChange { start, done, batches });
    }

    /// Handles the result of a write. After a failure, the records return to the acquired state.
    pub fn on_written(&mut self, result: ShareStateWriteOutcome, now: Timestamp) -> SharePartitionEffects {
        let mut effects = SharePartitionEffects::default();
        let Some(changes) = self.writes.current.take() else { return effects };

        match result {
            Ok(()) => {
                self.is_decided = true;
                for (first, last) in changes.decided {
                    self.settle(first, last, &mut effects);
                }
                self.advance();
            }
            Err(_) => {
                // The write may or may not have reached the log, so repeat all its changes in the next write.
                self.writes.force();
                self.writes.next.ranges.extend(changes.ranges);
                for (first, last) in changes.decided {
                    self.roll_back(first, last);
                }
                self.next_timeout = Timestamp::MIN;
                self.expire(now);
            }
        }

        effects.replies.extend(changes.tokens.into_iter().map(|token| (token, result)));
        self.write_next(&mut effects);
        effects
    }

    /// Finalizes the `Deciding` records in a range after a successful write.
    fn settle(&mut self, first: Offset, last: Offset, effects: &mut SharePartitionEffects) {
        let mut done = 0;
        let limit = self.rules.delivery_limit;
        self.records.change(first.max(self.start), last, |run| {
            let InFlightRecordState::Deciding(_, state) = run.value.state else { return };
            let first = run.first;
            let last = run.last;
            let count = run.value.count;
            run.value.state = InFlightRecordState::Done(state);
            match state {
                ShareRecordState::Archiving => {
                    effects.dead_letters.push(DeadLetterRange { first, last, count, is_rejected: count < limit });
                }
                _ => done += last - first + 1,
            }
        });
        self.done += done;
    }

    fn roll_back(&mut self, first: Offset, last: Offset) {
        self.records.change(first.max(self.start), last, |run| {
            if let InFlightRecordState::Deciding(lock, _) = &run.value.state {
                run.value.state = InFlightRecordState::Acquired(lock.clone());
            }
        });
    }

    /// Archives records after their dead-letter write has succeeded or permanently failed.
    pub fn on_buried(&mut self, letters: DeadLetterRange) -> SharePartitionEffects {
        let mut effects = SharePartitionEffects::default();
        let first = letters.first.max(self.start);
        let mut done = 0;

        if first <= letters.last {
            self.records.change(first, letters.last, |run| {
                if run.value.state == InFlightRecordState::Done(ShareRecordState::Archiving) {
                    run.value.state = InFlightRecordState::Done(ShareRecordState::Archived);
                    done += run.last - run.first + 1;
                }
            });
            self.done += done;
            self.writes.add(first, letters.last);
            self.advance();
        }

        self.write_next(&mut effects);
        effects
    }
}

/// Sorts the ranges, and merges those that overlap or are adjacent.
fn merge_ranges(mut ranges: Vec<(Offset, Offset)>) -> Vec<(Offset, Offset)> {
    ranges.sort_unstable();
    let mut merged: Vec<(Offset, Offset)> = Vec::with_capacity(ranges.len());
    for (first, last) in ranges {
        match merged.last_mut() {
            Some((_, end)) if first <= *end + 1 => *end = last.max(*end),
            _ => merged.push((first, last)),
        }
    }
    merged
}
