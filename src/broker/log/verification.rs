//! Transaction verification. A transaction's first batch in a partition is only appended once the coordinator confirms
//! that the partition is part of the transaction. Otherwise, the partition would never get a marker, and
//! `read_committed` consumers would wait forever.
//!
//! ```text
//! leader        registers a guard for the producer           Log::begin_verification
//! coordinator   confirms the partition, or adds it
//! leader        appends the batch if the guard still exists  a marker that arrives in between removes the guard
//! ```
//! Later batches need no verification, because the transaction is then open in the log. Guards exist only in memory, so
//! after a restart the producer's next attempt is verified again.

use std::collections::HashMap;

use strandline_common::ids::{ProducerEpoch, ProducerId, Timestamp};

/// Proof that a partition is part of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TxnVerificationGuard {
    /// No guard was registered, so the transaction must already be open in the partition.
    #[default]
    Open,
    /// The id of a guard that was registered before the verification request to the coordinator.
    Noted(u64),
    /// No proof is needed.
    Unchecked,
}

/// The sequence constraints of a verification that is still valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TxnVerificationStatus {
    /// Whether every transaction bumps the producer epoch, in which case the first sequence must be 0.
    pub raises_epoch: bool,
    /// The lowest sequence seen during verification. Batches with higher sequences must not be appended before it.
    pub lowest_sequence: i32,
}

impl TxnVerificationStatus {
    /// A status that lets any batch start the transaction.
    pub const UNCHECKED: TxnVerificationStatus =
        TxnVerificationStatus { raises_epoch: false, lowest_sequence: i32::MAX };
}

/// The fields of a transaction's first batch that the leader records for verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FirstTxnBatch {
    /// The producer id.
    pub producer_id: ProducerId,
    /// The epoch of the batch.
    pub epoch: ProducerEpoch,
    /// The sequence number of the first record, or -1 if there is none.
    pub sequence: i32,
    /// Whether every transaction bumps the producer epoch.
    pub raises_epoch: bool,
}

/// A partition's verification guards, keyed by producer id.
#[derive(Debug, Default)]
pub(super) struct TxnVerifications {
    next_guard: u64,
    entries: HashMap<ProducerId, TxnVerificationEntry>,
}

#[derive(Debug)]
struct TxnVerificationEntry {
    guard: u64,
    epoch: ProducerEpoch,
    status: TxnVerificationStatus,
    created_at: Timestamp,
}

impl TxnVerifications {
    /// Registers a guard for a producer, or returns the producer's existing guard.
    pub(super) fn register_guard(&mut self, batch: FirstTxnBatch, now: Timestamp) -> TxnVerificationGuard {
        let FirstTxnBatch { producer_id, epoch, sequence, raises_epoch } = batch;
        let next = &mut self.next_guard;
        let noted = self.entries.entry(producer_id).or_insert_with(|| {
            *next += 1;
            let status = TxnVerificationStatus { raises_epoch, lowest_sequence: sequence };
            TxnVerificationEntry { guard: *next, epoch, status, created_at: now }
        });

        // Track the lowest sequence of the newest epoch, so that a later batch cannot overtake one that is still being
        // verified.
        if epoch > noted.epoch {
            noted.epoch = epoch;
            noted.status.lowest_sequence = sequence;
        } else if epoch == noted.epoch {
            noted.status.lowest_sequence = noted.status.lowest_sequence.min(sequence);
        }
        TxnVerificationGuard::Noted(noted.guard)
    }

    /// Returns a producer's verification status if `guard` is still valid.
    pub(super) fn verified(
        &self,
        producer_id: ProducerId,
        guard: TxnVerificationGuard,
    ) -> Option<TxnVerificationStatus> {
        match guard {
            TxnVerificationGuard::Open => None,
            TxnVerificationGuard::Unchecked => Some(TxnVerificationStatus::UNCHECKED),
            TxnVerificationGuard::Noted(guard) => {
                self.entries.get(&producer_id).filter(|noted| noted.guard == guard).map(|noted| noted.status)
            }
        }
    }

    /// Removes a producer's guard after a transactional batch or marker is appended. If every transaction bumps the
    /// epoch, a marker with the guard's epoch ends the previous transaction, so the guard is kept.
    pub(super) fn appended(&mut self, producer_id: ProducerId, epoch: ProducerEpoch, is_marker: bool) {
        if self.entries.is_empty() {
            return;
        }
        let is_next = |noted: &TxnVerificationEntry| is_marker && noted.status.raises_epoch && noted.epoch == epoch;
        if !self.entries.get(&producer_id).is_some_and(is_next) {
            self.entries.remove(&producer_id);
        }
    }

    /// Removes expired guards, which belong to producers that never completed their append.
    pub(super) fn expire(&mut self, now: Timestamp, expiration_ms: i64) {
        self.entries.retain(|_, noted| now.saturating_sub(noted.created_at) < expiration_ms);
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
        let guard = all.register_guard(first(3, 0, false), 0);
        assert!(all.verified(7, guard).is_some() && all.verified(8, guard).is_none());
        all.appended(7, 3, true);
        assert_eq!(all.verified(7, guard), None);
        assert_ne!(
            all.register_guard(first(3, 0, false), 0),
            guard,
            "a late answer must not count for the next transaction"
        );
    }

    #[test]
    fn previous_transaction_marker_keeps_the_next_guard() {
        let mut all = TxnVerifications::default();
        let guard = all.register_guard(first(4, 0, true), 0);
        all.appended(7, 4, true);
        assert!(all.verified(7, guard).is_some());
        all.appended(7, 5, true);
        assert_eq!(all.verified(7, guard), None);
    }

    #[test]
    fn guard_tracks_the_lowest_sequence_per_epoch_until_it_expires() {
        let mut all = TxnVerifications::default();
        let guard = all.register_guard(first(3, 10, false), 0);
        all.register_guard(first(3, 20, false), 0);
        assert_eq!(all.verified(7, guard).unwrap().lowest_sequence, 10);
        all.register_guard(first(4, 15, false), 0);
        assert_eq!(all.verified(7, guard).unwrap().lowest_sequence, 15);
        all.expire(1_000, 1_000);
        assert_eq!(all.verified(7, guard), None);
    }
}
