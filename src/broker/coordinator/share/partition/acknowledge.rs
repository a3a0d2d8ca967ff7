//! What became of the records that a member has locked.
//!
//! An acknowledgement names neighbouring records, with one type for all of them or one for each. If one of the records is not
//! locked by the member, none of the request's acknowledgements for this partition has an effect.

use strandline_common::ids::{Offset, Timestamp};
use strandline_protocol::ErrorCode;

use super::{AcquisitionLock, InFlightRecordState, SharePartition, SharePartitionEffects};
use crate::machine::PendingRequestId;
use crate::share::states::ShareRecordState;

/// What became of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcknowledgeType {
    /// There is no record at this offset: it was compacted away, or is a control record.
    Gap,
    /// It was processed.
    Accept,
    /// It may be delivered again.
    Release,
    /// It cannot be processed.
    Reject,
    /// The member needs more time.
    Renew,
    /// It may be delivered again, and this delivery does not count: the member stops, or never began with it.
    HandBack,
    /// The member has written it to a dead-letter topic of its own.
    DeadLetter,
}

impl AcknowledgeType {
    /// Returns the decision with Kafka's number `code`.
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

/// Neighbouring records, and what became of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareAcknowledgement {
    /// The first offset.
    pub first: Offset,
    /// The last offset.
    pub last: Offset,
    /// One decision for all records, or one for each.
    pub decisions: Vec<AcknowledgeType>,
}

impl ShareAcknowledgement {
    /// Returns ranges with the same decision.
    fn ranges(&self) -> Vec<(Offset, Offset, AcknowledgeType)> {
        let mut ranges: Vec<(Offset, Offset, AcknowledgeType)> = Vec::new();
        for (offset, decision) in (self.first..).zip(&self.decisions) {
            match ranges.last_mut() {
                Some((_, last, known)) if known == decision => *last = offset,
                _ => ranges.push((offset, offset, *decision)),
            }
        }
        if let ([_], Some((_, last, _))) = (&*self.decisions, ranges.last_mut()) {
            *last = self.last;
        }
        ranges
    }
}

/// Returns whether the acknowledgements of a request are well formed: in the order of their offsets, without overlap, and
/// with one decision or as many as there are records.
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
    /// Handles the acknowledgements of a member. The reply follows when they are in the log; renewed locks need no write.
    ///
    /// The error INVALID_RECORD_STATE means that the member has no lock on one of the records: its time was up, or it has
    /// acknowledged the record already.
    pub fn acknowledge(
        &mut self,
        token: PendingRequestId,
        member: &str,
        acknowledgements: &[ShareAcknowledgement],
        now: Timestamp,
    ) -> SharePartitionEffects {
        let mut step = SharePartitionEffects::default();
        self.expire(now);
        if let Err(error) = self.check(member, acknowledgements) {
            step.replies.push((token, Err(error)));
            self.write_next(&mut step);
            return step;
        }
        let mut has_changes = false;
        for (first, last, decision) in acknowledgements.iter().flat_map(ShareAcknowledgement::ranges) {
            let first = first.max(self.start);
            if first > last {
                // Retention has deleted these records.
                continue;
            }
            if matches!(decision, AcknowledgeType::Reject | AcknowledgeType::DeadLetter) {
                self.given_up += last - first + 1;
            }
            let state = match decision {
                AcknowledgeType::HandBack => {
                    // The stored count is that of the delivery before, so it does not decrease.
                    self.records.change(first, last, |run| run.value.count -= 1);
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
                AcknowledgeType::Accept | AcknowledgeType::DeadLetter => ShareRecordState::Acknowledged,
                AcknowledgeType::Reject if self.rules.has_dead_letters => ShareRecordState::Archiving,
                AcknowledgeType::Reject | AcknowledgeType::Gap => ShareRecordState::Archived,
            };
            self.records.change(first, last, |run| {
                if let InFlightRecordState::Acquired(lock) = &run.value.state {
                    run.value.state = InFlightRecordState::Deciding(lock.clone(), state);
                }
            });
            self.writes.add(first, last);
            has_changes = true;
        }
        match has_changes {
            true => self.writes.answer(token),
            false => step.replies.push((token, Ok(()))),
        }
        self.write_next(&mut step);
        step
    }

    /// Returns how many records members have locked.
    pub fn locked(&self) -> i64 {
        let locked =
            self.records.from(self.start).filter(|run| matches!(run.value.state, InFlightRecordState::Acquired(_)));
        locked.map(|run| run.last - run.first + 1).sum()
    }

    /// Returns how many records were given up since the last call.
    pub fn take_given_up(&mut self) -> i64 {
        std::mem::take(&mut self.given_up)
    }

    /// Checks that a member has locked all records that it acknowledges. Records before the start offset do not matter.
    fn check(&self, member: &str, acknowledgements: &[ShareAcknowledgement]) -> Result<(), ErrorCode> {
        for acknowledgement in acknowledgements.iter().filter(|acknowledgement| acknowledgement.last >= self.start) {
            if acknowledgement.last >= self.end {
                return Err(ErrorCode::INVALID_REQUEST);
            }
            let is_locked = |state: &InFlightRecordState| matches!(state, InFlightRecordState::Acquired(lock) if &*lock.member == member);
            if !self
                .records
                .within(acknowledgement.first.max(self.start), acknowledgement.last)
                .all(|run| is_locked(&run.value.state))
            {
                return Err(ErrorCode::INVALID_RECORD_STATE);
            }
            if !self.rules.may_renew && acknowledgement.decisions.contains(&AcknowledgeType::Renew) {
                return Err(ErrorCode::INVALID_RECORD_STATE);
            }
        }
        Ok(())
    }

    fn renew(&mut self, first: Offset, last: Offset, now: Timestamp) {
        let until = now.saturating_add(self.rules.lock_ms);
        self.records.change(first, last, |run| {
            if let InFlightRecordState::Acquired(AcquisitionLock { until: known, .. }) = &mut run.value.state {
                *known = until;
            }
        });
        self.next_timeout = self.next_timeout.min(until);
    }
}
