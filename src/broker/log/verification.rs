//! Verification: the first batch of a transaction in a partition is appended only if the transaction's coordinator knows
//! that the partition belongs to it. Otherwise the transaction would never get a marker here, and readers with
//! read_committed would wait for it forever.
//!
//! ```text
//! leader        notes a guard for the producer             Log::begin_verification
//! coordinator   confirms the partition, or adds it
//! leader        appends the batch if the guard is there    a marker that arrived in between has removed it
//! ```
//! After the first batch, the open transaction in the log is the proof. The guards exist only in memory: after a restart
//! the producer's next attempt is verified again.

use std::collections::HashMap;

use strandline_common::ids::{ProducerEpoch, ProducerId, Timestamp};

/// What proves that a transaction contains the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TxnVerificationGuard {
    /// The transaction must be open in the partition already.
    #[default]
    Open,
    /// The coordinator was asked after this guard had been noted.
    Noted(u64),
    /// No proof is needed.
    Unchecked,
}

/// The result of a verification that still holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TxnVerificationStatus {
    /// Whether the epoch is raised with each transaction, so that its first sequence is 0.
    pub raises_epoch: bool,
    /// The lowest sequence that was sent. A later batch must not be appended before it.
    pub lowest_sequence: i32,
}

impl TxnVerificationStatus {
    /// Any batch may begin the transaction.
    pub const UNCHECKED: TxnVerificationStatus =
        TxnVerificationStatus { raises_epoch: false, lowest_sequence: i32::MAX };
}

/// The first batch of a transaction, as its leader notes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FirstTxnBatch {
    /// The producer id.
    pub producer_id: ProducerId,
    /// The epoch of the batch.
    pub epoch: ProducerEpoch,
    /// The sequence of its first record; -1 if it has none.
    pub sequence: i32,
    /// Whether the client's epoch is raised with each transaction.
    pub raises_epoch: bool,
}

/// The guards of a partition, by producer.
#[derive(Debug, Default)]
pub(super) struct TxnVerifications {
    next: u64,
    noted: HashMap<ProducerId, TxnVerificationEntry>,
}

#[derive(Debug)]
struct TxnVerificationEntry {
    guard: u64,
    epoch: ProducerEpoch,
    verified: TxnVerificationStatus,
    since: Timestamp,
}

impl TxnVerifications {
    /// Notes a guard for a producer, or returns the one that it has.
    pub(super) fn note(&mut self, batch: FirstTxnBatch, now: Timestamp) -> TxnVerificationGuard {
        let FirstTxnBatch { producer_id, epoch, sequence, raises_epoch } = batch;
        let next = &mut self.next;
        let noted = self.noted.entry(producer_id).or_insert_with(|| {
            *next += 1;
            let verified = TxnVerificationStatus { raises_epoch, lowest_sequence: sequence };
            TxnVerificationEntry { guard: *next, epoch, verified, since: now }
        });
        if epoch > noted.epoch {
            (noted.epoch, noted.verified.lowest_sequence) = (epoch, sequence);
        } else if epoch == noted.epoch {
            noted.verified.lowest_sequence = noted.verified.lowest_sequence.min(sequence);
        }
        TxnVerificationGuard::Noted(noted.guard)
    }

    /// Returns the verification of a producer if it still has this guard.
    pub(super) fn verified(
        &self,
        producer_id: ProducerId,
        guard: TxnVerificationGuard,
    ) -> Option<TxnVerificationStatus> {
        match guard {
            TxnVerificationGuard::Open => None,
            TxnVerificationGuard::Unchecked => Some(TxnVerificationStatus::UNCHECKED),
            TxnVerificationGuard::Noted(guard) => {
                self.noted.get(&producer_id).filter(|noted| noted.guard == guard).map(|noted| noted.verified)
            }
        }
    }

    /// Removes the guard of a producer, because a batch of its transaction or a marker was appended. If the epoch is
    /// raised with each transaction, a marker with the epoch of the guard belongs to the transaction before.
    pub(super) fn appended(&mut self, producer_id: ProducerId, epoch: ProducerEpoch, is_marker: bool) {
        if self.noted.is_empty() {
            return;
        }
        let is_next = |noted: &TxnVerificationEntry| is_marker && noted.verified.raises_epoch && noted.epoch == epoch;
        if !self.noted.get(&producer_id).is_some_and(is_next) {
            self.noted.remove(&producer_id);
        }
    }

    /// Removes the guards of producers that never wrote.
    pub(super) fn expire(&mut self, now: Timestamp, expiration_ms: i64) {
        self.noted.retain(|_, noted| now.saturating_sub(noted.since) < expiration_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(epoch: ProducerEpoch, sequence: i32, raises_epoch: bool) -> FirstTxnBatch {
        FirstTxnBatch { producer_id: 7, epoch, sequence, raises_epoch }
    }

    #[test]
    fn marker_removes_the_guard_when_epochs_are_not_bumped() {
        let mut all = TxnVerifications::default();
        let guard = all.note(first(3, 0, false), 0);
        assert!(all.verified(7, guard).is_some() && all.verified(8, guard).is_none());
        all.appended(7, 3, true);
        assert_eq!(all.verified(7, guard), None);
        assert_ne!(all.note(first(3, 0, false), 0), guard, "a late answer must not count for the next transaction");
    }

    #[test]
    fn previous_transaction_marker_keeps_the_next_guard() {
        let mut all = TxnVerifications::default();
        let guard = all.note(first(4, 0, true), 0);
        all.appended(7, 4, true);
        assert!(all.verified(7, guard).is_some());
        all.appended(7, 5, true);
        assert_eq!(all.verified(7, guard), None);
    }

    #[test]
    fn guard_tracks_the_lowest_sequence_per_epoch_until_it_expires() {
        let mut all = TxnVerifications::default();
        let guard = all.note(first(3, 10, false), 0);
        all.note(first(3, 20, false), 0);
        assert_eq!(all.verified(7, guard).unwrap().lowest_sequence, 10);
        all.note(first(4, 15, false), 0);
        assert_eq!(all.verified(7, guard).unwrap().lowest_sequence, 15);
        all.expire(1_000, 1_000);
        assert_eq!(all.verified(7, guard), None);
    }
}
