//! Handles members' acknowledgements of acquired records.
//!
//! An acknowledgement covers a contiguous offset range, with either one type for the whole range or one type per
//! record. If the member does not hold the lock on every record, all of the request's acknowledgements for this
//! partition are rejected.

use strandline_common::ids::{Offset, Timestamp};
use strandline_common::runs::OffsetRun;
use strandline_protocol::ErrorCode;

use super::{AcquisitionLock, InFlightRecordState, SharePartition, SharePartitionEffects};
use crate::machine::PendingRequestId;
use crate::share::states::ShareRecordState;

/// A member's verdict on a delivered record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcknowledgeType {
    /// There is no data record at this offset, because it was compacted away or is a control record.
    Gap,
    /// The record was processed successfully.
    Accept,
    /// The record can be delivered again.
    Release,
    /// The record cannot be processed, and must not be delivered again.
    Reject,
    /// The member needs more time, so the lock is extended.
    Renew,
    /// Like `Release`, but the delivery is not counted, because the member is stopping or never started processing the
    /// record.
    HandBack,
    /// The member has written the record to its own dead-letter topic.
    DeadLetter,
}

impl AcknowledgeType {
    /// Converts Kafka's acknowledge type code. Returns `None` for an unknown code.
    pub fn from_code(code: i8) -> Option<AcknowledgeType> {
        Some(match code {
            0 => AcknowledgeType::Gap,
            1 => AcknowledgeType::Accept,
            2 => AcknowledgeType::Release,
            3 => AcknowledgeType::Reject,
            4 => AcknowledgeType::Renew,
            _ => return None,
        })
    }
}

/// An acknowledgement of a contiguous range of records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareAcknowledgement {
    /// The first offset.
    pub first: Offset,
    /// The last offset.
    pub last: Offset,
    /// One type for the whole range, or one per record.
    pub decisions: Vec<AcknowledgeType>,
}

impl ShareAcknowledgement {
    /// Splits the acknowledgement into runs that each have a single type.
    fn runs(&self) -> Vec<OffsetRun<AcknowledgeType>> {
        let mut runs: Vec<OffsetRun<AcknowledgeType>> = Vec::new();
        for (offset, decision) in (self.first..).zip(&self.decisions) {
            match runs.last_mut() {
                Some(run) if run.value == *decision => run.last = offset,
                _ => runs.push(OffsetRun { first: offset, last: offset, value: *decision }),
            }
        }

        if let ([_], Some(run)) = (&*self.decisions, runs.last_mut()) {
            run.last = self.last;
        }
        runs
    }
}

/// Returns whether a request's acknowledgements are well formed: in offset order, not overlapping, and each with either
/// one type or one per record.
pub fn is_well_formed(acknowledgements: &[ShareAcknowledgement]) -> bool {
    let is_valid = |acknowledgement: &ShareAcknowledgement| {
        acknowledgement.first >= 0
            && acknowledgement.first <= acknowledgement.last
            && (acknowledgement.decisions.len() == 1
                || i64::try_from(acknowledgement.decisions.len())
                    .is_ok_and(|count| acknowledgement.last.checked_sub(acknowledgement.first) == Some(count - 1)))
    };
    acknowledgements.iter().all(is_valid) && acknowledgements.windows(2).all(|pair| pair[0].last < pair[1].first)
}

impl SharePartition {
    /// Handles a member's acknowledgements. The reply is deferred until they are written, unless they only renew locks.
    ///
    /// The reply is INVALID_RECORD_STATE if the member does not hold the lock on one of the records, because the lock
    /// expired or the record was already acknowledged.
    pub fn acknowledge(
        &mut self,
        token: PendingRequestId,
        member: &str,
        acknowledgements: &[ShareAcknowledgement],
        now: Timestamp,
    ) -> SharePartitionEffects {
        let mut effects = SharePartitionEffects::default();
        // Release expired locks first, so that the check rejects late acknowledgements.
        self.expire(now);
        if let Err(error) = self.check(member, acknowledgements) {
            effects.replies.push((token, Err(error)));
            self.write_next(&mut effects);
            return effects;
        }

        let mut has_changes = false;
        for OffsetRun { first, last, value: decision } in acknowledgements.iter().flat_map(ShareAcknowledgement::runs) {
            let first = first.max(self.start_offset);
            if first > last {
                // Retention has deleted these records.
                continue;
            }

            if matches!(decision, AcknowledgeType::Reject | AcknowledgeType::DeadLetter) {
                self.given_up += last - first + 1;
            }
            let state = match decision {
                AcknowledgeType::HandBack => {
                    // The persisted count does not include the current delivery yet, so this never decreases it.
                    self.records.change(first, last, |run| run.value.delivery_count -= 1);
                    self.make_available(first, last);
                    has_changes = true;
                    continue;
                }
                AcknowledgeType::Renew => {
                    self.renew(first, last, now);
                    continue;
                }
                AcknowledgeType::Release => {
                    self.make_available(first, last);
                    has_changes = true;
                    continue;
                }
                // With `DeadLetter`, the member has written the record to its own dead-letter topic, so the broker has
                // nothing left to do. `Archiving` means that the broker must write the dead letter.
                AcknowledgeType::Accept | AcknowledgeType::DeadLetter => ShareRecordState::Acknowledged,
                AcknowledgeType::Reject if self.config.has_dead_letters => ShareRecordState::Archiving,
                AcknowledgeType::Reject | AcknowledgeType::Gap => ShareRecordState::Archived,
            };

            // Keep the lock until the new state is written, so that a failed write can be rolled back.
            self.records.change(first, last, |run| {
                if let InFlightRecordState::Acquired(lock) = &run.value.state {
                    run.value.state = InFlightRecordState::Persisting(lock.clone(), state);
                }
            });
            self.writes.add(first, last);
            has_changes = true;
        }

        if has_changes {
            self.writes.defer_reply(token);
        } else {
            effects.replies.push((token, Ok(())));
        }
        self.write_next(&mut effects);
        effects
    }

    /// Returns the number of records that members currently hold locks on.
    pub fn locked_count(&self) -> i64 {
        let locked = self
            .records
            .from(self.start_offset)
            .filter(|run| matches!(run.value.state, InFlightRecordState::Acquired(_)));
        locked.map(|run| run.last - run.first + 1).sum()
    }

    /// Returns the number of records that were rejected, dead-lettered or hit the delivery limit since the last call.
    pub fn take_given_up(&mut self) -> i64 {
        std::mem::take(&mut self.given_up)
    }

    /// Checks that a member holds the lock on every record that it acknowledges. Records before the start offset are
    /// ignored.
    fn check(&self, member: &str, acknowledgements: &[ShareAcknowledgement]) -> Result<(), ErrorCode> {
        for acknowledgement in
            acknowledgements.iter().filter(|acknowledgement| acknowledgement.last >= self.start_offset)
        {
            if acknowledgement.last >= self.end_offset {
                return Err(ErrorCode::INVALID_REQUEST);
            }

            let is_locked = |state: &InFlightRecordState| matches!(state, InFlightRecordState::Acquired(lock) if &*lock.member == member);
            let mut runs = self.records.within(acknowledgement.first.max(self.start_offset), acknowledgement.last);
            if !runs.all(|run| is_locked(&run.value.state)) {
                return Err(ErrorCode::INVALID_RECORD_STATE);
            }
            if !self.config.may_renew && acknowledgement.decisions.contains(&AcknowledgeType::Renew) {
                return Err(ErrorCode::INVALID_RECORD_STATE);
            }
        }
        Ok(())
    }

    fn renew(&mut self, first: Offset, last: Offset, now: Timestamp) {
        let until = now.saturating_add(self.config.lock_ms);
        self.records.change(first, last, |run| {
            if let InFlightRecordState::Acquired(AcquisitionLock { expires_at: known, .. }) = &mut run.value.state {
                *known = until;
            }
        });
        self.next_timeout = self.next_timeout.min(until);
    }
}
