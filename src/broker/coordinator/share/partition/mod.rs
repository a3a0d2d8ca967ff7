//! A share partition: one share group's in-flight records in one topic partition. The partition's leader keeps this
//! state in memory.
//!
//! ```text
//!          start                              end                    high watermark
//!  ... done  |  locked, released, done, ...    |  not delivered yet     |
//!            +---------- in flight ------------+
//!
//!  available ---- acquire ----> acquired (locked by a member until the lock expires)
//!      ^                            |
//!      +--- release, lock expiry ---+--- accept --> acknowledged
//!                                   +--- reject, or delivery limit --> [archiving: dead-letter write] --> archived
//! ```
//!
//! **An accepted record is never redelivered.** Its new state is written to the share coordinator's log before the
//! member gets a response. Only one write is in flight at a time, and changes that arrive during it go into the next
//! write. If a write fails, its records return to the acquired state.
//!
//! **A released record keeps its delivery count**, so a record that no member can process is eventually archived.
//! Records near the delivery limit are delivered in progressively smaller groups and finally alone, so that a poison
//! record does not cause its neighbors to be archived too. A delivery is not counted if the member hands the record
//! back.
//!
//! **If a member has its own dead-letter topic, the final delivery is repeated until the member acknowledges it.** On
//! that delivery, the member dead-letters the record instead of processing it, so a lost response or a crash must not
//! archive the record.
//!
//! The start offset is the first offset that is not done, meaning acknowledged or archived.
//!
//! | file | content |
//! |---|---|
//! | [`acquire`] | selecting and locking records for a member |
//! | [`acknowledge`] | handling acknowledgements |
//! | [`writes`] | persisting changes, and handling write results |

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

/// The share group settings that apply to its share partitions.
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
    /// Whether the group has a dead-letter topic.
    pub has_dead_letters: bool,
}

/// The ID of a share group member.
pub type MemberId = Arc<str>;

/// The delivery state of an in-flight record.
#[derive(Debug, Clone, PartialEq)]
struct InFlightRecord {
    delivery_count: i16,
    state: InFlightRecordState,
}

#[derive(Debug, Clone, PartialEq)]
enum InFlightRecordState {
    Available,
    /// Locked by a member.
    Acquired(AcquisitionLock),
    /// Still locked, while the new state is being written.
    Persisting(AcquisitionLock, ShareRecordState),
    /// The new state has been written.
    Done(ShareRecordState),
}

#[derive(Debug, Clone, PartialEq)]
struct AcquisitionLock {
    member: MemberId,
    expires_at: Timestamp,
    /// See [`acquire::ShareAcquireLimit::dead_letter_delivery`].
    dead_letter_delivery: i16,
}

/// The actions that the partition leader must perform.
#[derive(Debug, Default, PartialEq)]
#[must_use]
pub struct SharePartitionEffects {
    /// A state change to write. Report the result to [`SharePartition::on_written`].
    pub write: Option<ShareStateChange>,
    /// Replies to acknowledgements.
    pub replies: Vec<(PendingRequestId, Result<(), ErrorCode>)>,
    /// Records to write to the dead-letter topic. Report completion to [`SharePartition::on_dead_letters_written`].
    pub dead_letters: Vec<DeadLetterRange>,
}

/// An update to a share partition's persisted state.
#[derive(Debug, Clone, PartialEq)]
pub struct ShareStateChange {
    /// The new start offset.
    pub start_offset: Offset,
    /// The number of records at or after the start offset that are done.
    pub completed_count: i32,
    /// The ranges whose delivery state changed.
    pub batches: Vec<ShareStateBatch>,
}

/// A contiguous range of records to write to the dead-letter topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeadLetterRange {
    /// The first offset.
    pub first: Offset,
    /// The last offset.
    pub last: Offset,
    /// The delivery count.
    pub delivery_count: i16,
    /// `true` if a member rejected the records, and `false` if they reached the delivery limit.
    pub is_rejected: bool,
}

/// One share group's in-flight records in one topic partition.
#[derive(Debug)]
pub struct SharePartition {
    config: SharePartitionConfig,
    /// The first offset that is not done.
    start_offset: Offset,
    /// The offset after the highest offset ever delivered.
    end_offset: Offset,
    /// The records from `start_offset` to `end_offset`.
    records: OffsetRangeMap<InFlightRecord>,
    /// The number of records in `records` that are done.
    completed_count: i64,
    /// The counter that [`SharePartition::take_given_up`] returns and resets.
    given_up: i64,
    /// No record before this offset is available.
    first_available: Offset,
    /// A lower bound on the next lock expiry.
    next_timeout: Timestamp,
    writes: ShareStateWriteQueue,
    /// Whether the start offset has been persisted. Nothing is delivered until then, because another leader might
    /// choose a different start offset.
    is_start_persisted: bool,
}

impl SharePartition {
    /// Creates a share partition from its persisted state. Pass `is_start_persisted = false` if `start_offset` was just
    /// chosen, and still has to be written.
    pub fn load(
        config: SharePartitionConfig,
        start_offset: Offset,
        is_start_persisted: bool,
        batches: impl IntoIterator<Item = ShareStateBatch>,
    ) -> (SharePartition, SharePartitionEffects) {
        let mut partition = SharePartition {
            config,
            start_offset,
            end_offset: start_offset,
            records: OffsetRangeMap::default(),
            completed_count: 0,
            given_up: 0,
            first_available: start_offset,
            next_timeout: Timestamp::MAX,
            writes: ShareStateWriteQueue::with_stored_start(start_offset),
            is_start_persisted,
        };

        let mut effects = SharePartitionEffects::default();
        for OffsetRun { first, last, value } in batches.into_iter().filter(|batch| batch.last >= start_offset) {
            let first = first.max(start_offset);
            if first > partition.end_offset {
                // A gap in the persisted state: these records were never delivered, or their delivery was never
                // written.
                let undelivered = InFlightRecord { delivery_count: 0, state: InFlightRecordState::Available };
                partition.records.set(partition.end_offset, first - 1, undelivered);
            }

            let state = match value.state {
                ShareRecordState::Available => InFlightRecordState::Available,
                state => InFlightRecordState::Done(state),
            };
            partition.records.set(first, last, InFlightRecord { delivery_count: value.delivery_count, state });
            partition.end_offset = partition.end_offset.max(last + 1);

            if value.state.is_done() {
                partition.completed_count += last - first + 1;
            }
            // The previous leader did not confirm these dead letters, so write them again.
            if value.state == ShareRecordState::Archiving {
                let is_rejected = value.delivery_count < partition.config.delivery_limit;
                effects.dead_letters.push(DeadLetterRange {
                    first,
                    last,
                    delivery_count: value.delivery_count,
                    is_rejected,
                });
            }
        }

        if !is_start_persisted {
            partition.writes.force_write();
        }
        partition.advance_start_offset();
        partition.write_next(&mut effects);
        (partition, effects)
    }

    /// Updates the group's settings. Existing locks keep their expiry time.
    pub fn set_rules(&mut self, rules: SharePartitionConfig) {
        self.config = rules;
    }

    /// Returns the first offset that is not done.
    pub fn start(&self) -> Offset {
        self.start_offset
    }

    /// Returns the duration of an acquisition lock.
    pub fn lock_ms(&self) -> i64 {
        self.config.lock_ms
    }

    /// Returns whether the persisted state is complete: no write is pending, no record is waiting for the dead-letter
    /// topic, and no record is locked.
    pub fn is_idle(&self) -> bool {
        let is_open = |state: &InFlightRecordState| {
            matches!(state, InFlightRecordState::Acquired(_) | InFlightRecordState::Done(ShareRecordState::Archiving))
        };
        self.writes.is_idle() && !self.records.from(self.start_offset).any(|run| is_open(&run.value.state))
    }

    /// Returns when [`SharePartition::on_time`] must be called next.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        (self.next_timeout != Timestamp::MAX).then_some(self.next_timeout)
    }

    /// Releases the records whose locks have expired.
    pub fn on_time(&mut self, now: Timestamp) -> SharePartitionEffects {
        let mut step = SharePartitionEffects::default();
        self.expire(now);
        self.write_next(&mut step);
        step
    }

    /// Releases all records that a member holds, because its session has ended.
    pub fn release(&mut self, member: &str) -> SharePartitionEffects {
        let mut step = SharePartitionEffects::default();
        self.release_if(|lock| &*lock.member == member);
        self.write_next(&mut step);
        step
    }

    /// Advances the start offset to the log start offset, after earlier records were deleted.
    pub fn on_log_start(&mut self, log_start: Offset) -> SharePartitionEffects {
        let mut effects = SharePartitionEffects::default();
        if log_start > self.start_offset {
            let done = self.records.within(self.start_offset, log_start - 1).filter(|run| run.value.is_done());
            self.completed_count -= done.map(|run| run.last - run.first + 1).sum::<i64>();
            self.records.remove_before(log_start);
            self.start_offset = log_start;
            self.end_offset = self.end_offset.max(log_start);
            self.advance_start_offset();
            self.write_next(&mut effects);
        }
        effects
    }

    fn expire(&mut self, now: Timestamp) {
        if self.next_timeout <= now {
            self.release_if(|lock| lock.expires_at <= now);
            let locks = self.records.from(self.start_offset).filter_map(|run| match &run.value.state {
                InFlightRecordState::Acquired(lock) => Some(lock.expires_at),
                _ => None,
            });
            self.next_timeout = locks.min().unwrap_or(Timestamp::MAX);
        }
    }

    /// Releases every acquired record whose lock satisfies `is_over`.
    fn release_if(&mut self, is_over: impl Fn(&AcquisitionLock) -> bool) {
        let should_release = |run: &OffsetRun<&InFlightRecord>| match &run.value.state {
            InFlightRecordState::Acquired(lock) => is_over(lock),
            _ => false,
        };
        let runs: Vec<(Offset, Offset)> =
            self.records.from(self.start_offset).filter(should_release).map(|run| (run.first, run.last)).collect();

        let limit = self.config.delivery_limit;
        for (first, last) in runs {
            self.records.change(first, last, |run| {
                if let InFlightRecordState::Acquired(lock) = &run.value.state
                    && run.value.delivery_count >= limit
                    && (1..=run.value.delivery_count).contains(&lock.dead_letter_delivery)
                {
                    // The member never confirmed the dead letter, and may not have received the record, so allow one
                    // more delivery.
                    run.value.delivery_count = limit - 1;
                }
            });
            self.make_available(first, last);
        }
    }

    /// Makes locked records available again, or archives them if they have reached the delivery limit.
    fn make_available(&mut self, first: Offset, last: Offset) {
        let final_state =
            if self.config.has_dead_letters { ShareRecordState::Archiving } else { ShareRecordState::Archived };
        let limit = self.config.delivery_limit;

        self.records.change(first, last, |run| {
            run.value.state = match &run.value.state {
                InFlightRecordState::Acquired(lock) if run.value.delivery_count >= limit => {
                    self.given_up += run.last - run.first + 1;
                    InFlightRecordState::Persisting(lock.clone(), final_state)
                }
                _ => InFlightRecordState::Available,
            };
        });

        self.first_available = self.first_available.min(first);
        self.writes.add(first, last);
    }

    /// Moves the start offset past the records that are done.
    fn advance_start_offset(&mut self) {
        while let Some(run) = self.records.first().filter(|run| run.value.is_done()) {
            self.completed_count -= run.last - run.first + 1;
            self.start_offset = run.last + 1;
            self.records.remove_before(run.last + 1);
        }

        if self.records.is_empty() {
            self.start_offset = self.end_offset;
        }
        self.first_available = self.first_available.max(self.start_offset);
    }
}

impl InFlightRecord {
    fn is_done(&self) -> bool {
        matches!(self.state, InFlightRecordState::Done(state) if state.is_done())
    }
}
