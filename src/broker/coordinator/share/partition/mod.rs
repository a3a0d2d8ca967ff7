//! A share partition: the records of one partition that are under way in one share group. The leader of the partition has
//! it in memory.
//!
//! ```text
//!          start                              end                    high watermark
//!  ... done  |  locked, released, done, ...    |  never delivered yet   |
//!            +--------- under way -------------+
//!
//!  available ---- acquire ----> locked by a member, until a time
//!      ^                            |
//!      +--- release, time is up ----+--- accept --> acknowledged
//!                                   +--- reject, or delivered too often --> [archiving: to the dead-letter topic] --> archived
//! ```
//! **An accepted record never comes back**: its new state is in the log of the share coordinator before the member gets its
//! answer. One write is under way at a time, and the changes that arrive meanwhile are in the next one. If a write fails,
//! its records are locked as before.
//!
//! **A released record keeps its delivery count.** A record that no member can process is thus given up after some deliveries.
//! Records near that limit are delivered in ever smaller groups and at last alone, so that one of them does not take its
//! neighbours with it. Only a record that its member hands back gets its delivery back.
//!
//! **The last delivery to a member with a dead-letter topic of its own ends only with that member's decision.** The member
//! does not process the record then. If the response is lost or the member crashes, the last delivery is repeated.
//!
//! The start offset is the first offset that is not done. It moves on when the records before it are done.
//!
//! | file | content |
//! |---|---|
//! | [`acquire`] | which records a member gets |
//! | [`acknowledge`] | what became of them |
//! | [`writes`] | what is written, and what follows from the result |

pub mod acknowledge;
pub mod acquire;
#[cfg(test)]
mod tests;
pub mod writes;

use std::sync::Arc;

use strandline_common::ids::{Offset, Timestamp};
use strandline_common::runs::{OffsetRangeMap, OffsetRun};
use strandline_protocol::ErrorCode;

use super::states::{ShareRecordState, ShareStateBatch};
use crate::machine::PendingRequestId;
use writes::ShareStateWriteQueue;

/// The configs of a share group that its share partitions follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharePartitionConfig {
    /// `share.record.lock.duration.ms`
    pub lock_ms: i64,
    /// `share.delivery.count.limit`
    pub delivery_limit: i16,
    /// `share.partition.max.record.locks`
    pub max_locks: i64,
    /// `share.renew.acknowledge.enable`
    pub may_renew: bool,
    /// Whether there is a dead-letter topic.
    pub has_dead_letters: bool,
}

/// A member of the share group.
pub type MemberId = Arc<str>;

/// What the leader knows of a record that is under way.
#[derive(Debug, Clone, PartialEq)]
struct InFlightRecord {
    /// How often it was delivered.
    count: i16,
    state: InFlightRecordState,
}

#[derive(Debug, Clone, PartialEq)]
enum InFlightRecordState {
    Available,
    /// Locked by a member.
    Acquired(AcquisitionLock),
    /// Locked by a member, which has decided about it. The new state is being written.
    Deciding(AcquisitionLock, ShareRecordState),
    /// The new state is in the log.
    Done(ShareRecordState),
}

#[derive(Debug, Clone, PartialEq)]
struct AcquisitionLock {
    member: MemberId,
    until: Timestamp,
    /// See [`acquire::ShareAcquireLimit::dead_letter_delivery`].
    dead_letter_delivery: i16,
}

/// What the leader does next.
#[derive(Debug, Default, PartialEq)]
#[must_use]
pub struct SharePartitionEffects {
    /// The change to write; [`SharePartition::on_written`] gets the result.
    pub write: Option<ShareStateChange>,
    /// Replies to acknowledgements.
    pub replies: Vec<(PendingRequestId, Result<(), ErrorCode>)>,
    /// Records to write to the dead-letter topic; [`SharePartition::on_buried`] gets the result.
    pub dead_letters: Vec<DeadLetterRange>,
}

/// A change of the stored state.
#[derive(Debug, Clone, PartialEq)]
pub struct ShareStateChange {
    /// The new start offset.
    pub start: Offset,
    /// The number of records from the start offset on that are done.
    pub done: i32,
    /// The records with a new progress.
    pub batches: Vec<ShareStateBatch>,
}

/// Neighbouring records for the dead-letter topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeadLetterRange {
    /// The first offset.
    pub first: Offset,
    /// The last offset.
    pub last: Offset,
    /// How often they were delivered.
    pub count: i16,
    /// Whether a member rejected them. Otherwise they were delivered too often.
    pub is_rejected: bool,
}

/// The records of a partition that are under way in a share group.
#[derive(Debug)]
pub struct SharePartition {
    rules: SharePartitionConfig,
    /// The first offset that is not done.
    start: Offset,
    /// The offset after the last one that was ever delivered.
    end: Offset,
    /// The records from `start` to `end`.
    records: OffsetRangeMap<InFlightRecord>,
    /// How many of them are done.
    done: i64,
    /// How many records were given up since [`SharePartition::take_given_up`].
    given_up: i64,
    /// No record before this offset is available.
    first_available: Offset,
    /// No lock ends before this time.
    next_timeout: Timestamp,
    writes: ShareStateWriteQueue,
    /// Whether the start offset is in the log. Before that nothing is delivered, because another leader might decide
    /// differently.
    is_decided: bool,
}

impl SharePartition {
    /// Creates a share partition from its stored state. `is_decided` is unset if `start` is new, so that it must be written
    /// first.
    pub fn load(
        rules: SharePartitionConfig,
        start: Offset,
        is_decided: bool,
        batches: impl IntoIterator<Item = ShareStateBatch>,
    ) -> (SharePartition, SharePartitionEffects) {
        let mut partition = SharePartition {
            rules,
            start,
            end: start,
            records: OffsetRangeMap::default(),
            done: 0,
            given_up: 0,
            first_available: start,
            next_timeout: Timestamp::MAX,
            writes: ShareStateWriteQueue::stored(start),
            is_decided,
        };
        let mut step = SharePartitionEffects::default();
        for OffsetRun { first, last, value } in batches.into_iter().filter(|batch| batch.last >= start) {
            let first = first.max(start);
            if first > partition.end {
                // These records were not delivered, or their delivery was never written.
                partition.records.set(
                    partition.end,
                    first - 1,
                    InFlightRecord { count: 0, state: InFlightRecordState::Available },
                );
            }
            let state = match value.state {
                ShareRecordState::Available => InFlightRecordState::Available,
                state => InFlightRecordState::Done(state),
            };
            partition.records.set(first, last, InFlightRecord { count: value.count, state });
            partition.end = partition.end.max(last + 1);
            if value.state.is_done() {
                partition.done += last - first + 1;
            }
            if value.state == ShareRecordState::Archiving {
                let is_rejected = value.count < partition.rules.delivery_limit;
                step.dead_letters.push(DeadLetterRange { first, last, count: value.count, is_rejected });
            }
        }
        if !is_decided {
            partition.writes.force();
        }
        partition.advance();
        partition.write_next(&mut step);
        (partition, step)
    }

    /// Sets the configs of the group. Locks that members have keep their time.
    pub fn set_rules(&mut self, rules: SharePartitionConfig) {
        self.rules = rules;
    }

    /// Returns the first offset that is not done.
    pub fn start(&self) -> Offset {
        self.start
    }

    /// Returns how long records are locked.
    pub fn lock_ms(&self) -> i64 {
        self.rules.lock_ms
    }

    /// Returns whether the stored state has everything: nothing is being written, no record is on its way to the dead-letter
    /// topic, and none is locked.
    pub fn is_idle(&self) -> bool {
        let is_open = |state: &InFlightRecordState| {
            matches!(state, InFlightRecordState::Acquired(_) | InFlightRecordState::Done(ShareRecordState::Archiving))
        };
        self.writes.is_idle() && !self.records.from(self.start).any(|run| is_open(&run.value.state))
    }

    /// Returns when [`SharePartition::on_time`] must be called next.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        (self.next_timeout != Timestamp::MAX).then_some(self.next_timeout)
    }

    /// Ends the locks whose time is up.
    pub fn on_time(&mut self, now: Timestamp) -> SharePartitionEffects {
        let mut step = SharePartitionEffects::default();
        self.expire(now);
        self.write_next(&mut step);
        step
    }

    /// Releases all records of a member, because its session has ended.
    pub fn release(&mut self, member: &str) -> SharePartitionEffects {
        let mut step = SharePartitionEffects::default();
        self.release_if(|lock| &*lock.member == member);
        self.write_next(&mut step);
        step
    }

    /// Moves the start offset to the start of the log: the records before it were deleted.
    pub fn on_log_start(&mut self, log_start: Offset) -> SharePartitionEffects {
        let mut step = SharePartitionEffects::default();
        if log_start > self.start {
            let done = self.records.within(self.start, log_start - 1).filter(|run| run.value.is_done());
            self.done -= done.map(|run| run.last - run.first + 1).sum::<i64>();
            self.records.remove_before(log_start);
            self.start = log_start;
            self.end = self.end.max(log_start);
            self.advance();
            self.write_next(&mut step);
        }
        step
    }

    fn expire(&mut self, now: Timestamp) {
        if self.next_timeout <= now {
            self.release_if(|lock| lock.until <= now);
            let locks = self.records.from(self.start).filter_map(|run| match &run.value.state {
                InFlightRecordState::Acquired(lock) => Some(lock.until),
                _ => None,
            });
            self.next_timeout = locks.min().unwrap_or(Timestamp::MAX);
        }
    }

    fn release_if(&mut self, is_over: impl Fn(&AcquisitionLock) -> bool) {
        let over = |run: &OffsetRun<&InFlightRecord>| matches!(&run.value.state, InFlightRecordState::Acquired(lock) if is_over(lock));
        let runs: Vec<(Offset, Offset)> =
            self.records.from(self.start).filter(over).map(|run| (run.first, run.last)).collect();
        let limit = self.rules.delivery_limit;
        for (first, last) in runs {
            self.records.change(first, last, |run| {
                if let InFlightRecordState::Acquired(lock) = &run.value.state
                    && run.value.count >= limit
                    && (1..=run.value.count).contains(&lock.dead_letter_delivery)
                {
                    // The member has not reported the dead letter, and may never have got the record.
                    run.value.count = limit - 1;
                }
            });
            self.make_available(first, last);
        }
    }

    /// Makes locked records available again, or gives them up if they were delivered too often.
    fn make_available(&mut self, first: Offset, last: Offset) {
        let given_up =
            if self.rules.has_dead_letters { ShareRecordState::Archiving } else { ShareRecordState::Archived };
        let limit = self.rules.delivery_limit;
        self.records.change(first, last, |run| {
            run.value.state = match &run.value.state {
                InFlightRecordState::Acquired(lock) if run.value.count >= limit => {
                    self.given_up += run.last - run.first + 1;
                    InFlightRecordState::Deciding(lock.clone(), given_up)
                }
                _ => InFlightRecordState::Available,
            };
        });
        self.first_available = self.first_available.min(first);
        self.writes.add(first, last);
    }

    /// Moves the start offset past the records that are done.
    fn advance(&mut self) {
        while let Some(run) = self.records.first().filter(|run| run.value.is_done()) {
            self.done -= run.last - run.first + 1;
            self.start = run.last + 1;
            self.records.remove_before(run.last + 1);
        }
        if self.records.is_empty() {
            self.start = self.end;
        }
        self.first_available = self.first_available.max(self.start);
    }
}

impl InFlightRecord {
    fn is_done(&self) -> bool {
        matches!(self.state, InFlightRecordState::Done(state) if state.is_done())
    }
}
