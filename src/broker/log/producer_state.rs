//! The state of a partition's producers, so that a retried batch is not appended twice.
//!
//! For each producer id, the state contains the epoch, the last five batches (the maximum that a producer can have in
//! flight), and the start of the open transaction. A batch must continue the sequence without a gap, duplicate one of
//! the last five batches, or start at sequence 0 with a higher epoch. Sequences wrap from `i32::MAX` to 0. The five
//! batches that precede a leader change are retained for longer ([`PreFailoverProducerBatches`]).
//!
//! A transactional batch is only accepted if its transaction is already open in this partition, or has been
//! [verified](super::verification). A transaction marker must not have an older producer epoch or coordinator epoch
//! than the current state.
//!
//! This is a pure state machine with no file access. It is saved as a [snapshot](super::producer_snapshot), and
//! restored from that snapshot and the batches after it.

mod gaps;
mod retained;

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap, VecDeque};

use strandline_common::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

pub(crate) use self::gaps::GapRetryWindow;
pub use self::retained::PreFailoverProducerBatches;
use super::verification::TxnVerificationStatus;

/// How many batches are kept for each producer.
const BATCHES: usize = 5;
/// The maximum number of batches per producer that can be detected as duplicates, including those retained across
/// leader changes.
pub(super) const MAX_KNOWN_BATCHES: usize = BATCHES + retained::CAPACITY;

/// If a batch's timestamps lag its append time by at least this much, producer expiration is based on the append time
/// instead.
const LATE_MS: i64 = 60_000;

/// The fields of a batch that affect producer state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerBatch {
    /// The producer id.
    pub producer_id: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
    /// The sequence number of the first record.
    pub first_sequence: i32,
    /// The sequence number of the last record.
    pub last_sequence: i32,
    /// The offset of the first record.
    pub first_offset: Offset,
    /// The offset of the last record.
    pub last_offset: Offset,
    /// The maximum record timestamp.
    pub timestamp: Timestamp,
    /// Whether the batch is part of a transaction.
    pub is_transactional: bool,
    /// The epoch of the leader that appended the batch, or -1 if unknown.
    pub leader_epoch: LeaderEpoch,
}

/// A batch in the producer's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchMetadata {
    /// The sequence number of the last record.
    pub last_sequence: i32,
    /// The offset of the last record.
    pub last_offset: Offset,
    /// The last offset minus the first offset.
    pub offset_delta: i32,
    /// The maximum record timestamp.
    pub timestamp: Timestamp,
}

impl BatchMetadata {
    /// The sequence number of the first record.
    pub fn first_sequence(&self) -> i32 {
        // Sequences are in 0..=i32::MAX.
        self.last_sequence.wrapping_sub(self.offset_delta) & i32::MAX
    }

    /// The offset of the first record.
    pub fn first_offset(&self) -> Offset {
        self.last_offset - i64::from(self.offset_delta)
    }
}

/// The state of one producer.
#[derive(Debug, Clone, Eq)]
pub struct ProducerStateEntry {
    /// The producer's highest epoch, or -1 if unknown.
    pub epoch: ProducerEpoch,
    /// Up to five of the most recent batches in the current epoch, oldest first.
    pub batches: VecDeque<BatchMetadata>,
    /// Older batches in the current epoch, whose responses may have been lost in a leader change.
    pub pre_failover_batches: PreFailoverProducerBatches,
    /// The maximum timestamp of the last batch, used for expiration, or -1 if the producer has not written.
    pub last_timestamp: Timestamp,
    /// The epoch of the coordinator that ended the producer's last transaction, or -1 if there was none.
    pub coordinator_epoch: i32,
    /// The first offset of the producer's open transaction.
    pub current_txn_first_offset: Option<Offset>,
}

/// Ignores the retained batches, because a restored state may retain more than the original.
impl PartialEq for ProducerStateEntry {
    fn eq(&self, other: &ProducerStateEntry) -> bool {
        self.epoch == other.epoch
            && self.batches == other.batches
            && self.last_timestamp == other.last_timestamp
            && self.coordinator_epoch == other.coordinator_epoch
            && self.current_txn_first_offset == other.current_txn_first_offset
    }
}

impl Default for ProducerStateEntry {
    fn default() -> ProducerStateEntry {
        ProducerStateEntry {
            epoch: -1,
            batches: VecDeque::new(),
            pre_failover_batches: PreFailoverProducerBatches::default(),
            last_timestamp: -1,
            coordinator_epoch: -1,
            current_txn_first_offset: None,
        }
    }
}

impl ProducerStateEntry {
    /// Returns the sequence number of the producer's last record, or -1 if unknown.
    pub fn last_sequence(&self) -> i32 {
        self.batches.back().map_or(-1, |batch| batch.last_sequence)
    }

    /// Returns every batch that can be detected as a duplicate, oldest first.
    pub fn known_batches(&self) -> impl Iterator<Item = &BatchMetadata> {
        self.pre_failover_batches.batches().chain(&self.batches)
    }

    fn set_epoch(&mut self, epoch: ProducerEpoch) {
        if self.epoch != epoch {
            self.batches.clear();
            self.pre_failover_batches = PreFailoverProducerBatches::default();
            self.epoch = epoch;
        }
    }

    fn check_epoch(&self, producer_id: ProducerId, epoch: ProducerEpoch) -> Result<(), SequenceError> {
        let current = self.epoch;
        if epoch < current { Err(SequenceError::InvalidProducerEpoch { producer_id, epoch, current }) } else { Ok(()) }
    }

    /// Validates a batch's producer epoch, and checks the batch against the producer's transaction state.
    fn check_transaction(
        &self,
        batch: &ProducerBatch,
        verified: Option<TxnVerificationStatus>,
    ) -> Result<(), SequenceError> {
        let producer_id = batch.producer_id;
        self.check_epoch(producer_id, batch.epoch)?;

        let is_open = self.current_txn_first_offset.is_some();
        let continues_open_txn = is_open && self.epoch == batch.epoch;
        if batch.is_transactional && verified.is_none() && !continues_open_txn {
            return Err(SequenceError::NotInTransaction { producer_id });
        }
        if !batch.is_transactional && is_open {
            return Err(SequenceError::OutsideTransaction { producer_id });
        }
        Ok(())
    }

    fn find(&self, batch: &ProducerBatch) -> Option<&BatchMetadata> {
        let has_same_sequences = |known: &&BatchMetadata| {
            (known.first_sequence(), known.last_sequence) == (batch.first_sequence, batch.last_sequence)
        };
        if self.epoch == batch.epoch { self.known_batches().find(has_same_sequences) } else { None }
    }

    fn update(&mut self, batch: &ProducerBatch) {
        self.set_epoch(batch.epoch);
        let evicted = if self.batches.len() == BATCHES { self.batches.pop_front() } else { None };
        self.pre_failover_batches.update(batch, evicted);

        self.batches.push_back(BatchMetadata {
            last_sequence: batch.last_sequence,
            last_offset: batch.last_offset,
            offset_delta: (batch.last_offset - batch.first_offset) as i32,
            timestamp: batch.timestamp,
        });
        self.last_timestamp = batch.timestamp;
        if batch.is_transactional && self.current_txn_first_offset.is_none() {
            self.current_txn_first_offset = Some(batch.first_offset);
        }
    }
}

/// The result of checking a producer's batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SequenceCheckResult {
    /// The batch is next in sequence and should be appended.
    Append,
    /// The batch is a retry of the contained batch.
    Duplicate(BatchMetadata),
}

/// Why a producer's batch is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SequenceError {
    /// The producer has been fenced by a newer epoch.
    #[error("the batch has epoch {epoch} of producer {producer_id}: a newer producer has written with epoch {current}")]
    InvalidProducerEpoch {
        /// The producer id.
        producer_id: ProducerId,
        /// The epoch of the batch.
        epoch: ProducerEpoch,
        /// The current epoch.
        current: ProducerEpoch,
    },
    /// There is a sequence gap, or the batch duplicates one that is too old to be in the history.
    #[error("the batch has sequence {sequence} of producer {producer_id}: it must be {expected}")]
    OutOfOrderSequence {
        /// The producer id.
        producer_id: ProducerId,
        /// The first sequence of the batch.
        sequence: i32,
        /// The expected sequence.
        expected: i32,
    },
    /// The batch belongs to a transaction that does not contain this partition, or that has ended.
    #[error(
        "the batch of producer {producer_id} is not part of an open transaction: abort the transaction and begin \
             another one"
    )]
    NotInTransaction {
        /// The producer id.
        producer_id: ProducerId,
    },
    /// The batch is not transactional, but the producer has an open transaction in this partition.
    #[error("the batch is not part of the transaction that producer {producer_id} has open in this partition")]
    OutsideTransaction {
        /// The producer id.
        producer_id: ProducerId,
    },
    /// The marker comes from a coordinator that has been fenced by a newer coordinator epoch.
    #[error("the marker for producer {producer_id} has coordinator epoch {epoch}: the current one is {current}")]
    CoordinatorFenced {
        /// The producer id.
        producer_id: ProducerId,
        /// The coordinator epoch of the marker.
        epoch: i32,
        /// The highest known coordinator epoch.
        current: i32,
    },
}

/// A committed or aborted transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompletedTxn {
    /// The producer id.
    pub producer_id: ProducerId,
    /// The transaction's first offset.
    pub first_offset: Offset,
    /// The offset of the transaction marker.
    pub last_offset: Offset,
    /// Whether the transaction was aborted.
    pub is_aborted: bool,
}

/// A completed transaction whose marker may not be replicated yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndedTxn {
    /// The offset of the transaction's first record.
    pub first_offset: Offset,
    /// The offset of its commit or abort marker.
    pub marker_offset: Offset,
}

/// The state of all producers of a partition.
#[derive(Debug, Clone, Default)]
pub struct ProducerStates {
    producers: HashMap<ProducerId, ProducerStateEntry>,
    open_txns: BTreeSet<(Offset, ProducerId)>,
    /// The completed transactions whose markers may not be replicated yet.
    ended_txns: Vec<EndedTxn>,
    /// The time of each producer's last append, if its record timestamps are much older. Without this, a producer that
    /// backfills historical records would expire while still active, and its retries would be appended twice.
    late_appends: HashMap<ProducerId, Timestamp>,
}

/// Ignores `ended_txns` and `late_appends`, which a snapshot does not store.
impl PartialEq for ProducerStates {
    fn eq(&self, other: &ProducerStates) -> bool {
        (&self.producers, &self.open_txns) == (&other.producers, &other.open_txns)
    }
}

impl Eq for ProducerStates {}

impl ProducerStates {
    /// Creates an empty state.
    pub fn new() -> ProducerStates {
        ProducerStates::default()
    }

    /// Checks whether a client's batch may be appended. `earlier` contains the preceding batches of the same append,
    /// and `verified` is set if the batch may start a transaction in this partition.
    ///
    /// # Errors
    /// [`SequenceError`].
    pub fn check(
        &self,
        batch: &ProducerBatch,
        earlier: &[ProducerBatch],
        verified: Option<TxnVerificationStatus>,
    ) -> Result<SequenceCheckResult, SequenceError> {
        let mut entry = self.producers.get(&batch.producer_id).map_or_else(Cow::default, Cow::Borrowed);
        for earlier in earlier.iter().filter(|earlier| earlier.producer_id == batch.producer_id) {
            entry.to_mut().update(earlier);
        }

        if let Some(known) = entry.find(batch) {
            return Ok(SequenceCheckResult::Duplicate(*known));
        }
        entry.check_transaction(batch, verified)?;

        // An unknown producer may start at any sequence, because retention may have removed its records. However, if
        // every transaction bumps the producer epoch, a transaction must start at sequence 0.
        let (must_start_at_zero, max_sequence) =
            verified.map_or((false, i32::MAX), |status| (status.raises_epoch, status.lowest_sequence));
        // A last sequence or an epoch of -1 means that none is known. Sequences wrap from `i32::MAX` to 0.
        let expected = match entry.last_sequence() {
            // A batch with a lower sequence started the transaction's verification, and must be appended first.
            _ if batch.first_sequence > max_sequence => max_sequence,
            -1 if must_start_at_zero => 0,
            _ if entry.epoch == -1 => batch.first_sequence,
            _ if entry.epoch != batch.epoch => 0,
            i32::MAX => 0,
            last => last + 1,
        };

        if batch.first_sequence != expected {
            let producer_id = batch.producer_id;
            let sequence = batch.first_sequence;
            return Err(SequenceError::OutOfOrderSequence { producer_id, sequence, expected });
        }
        Ok(SequenceCheckResult::Append)
    }

    /// Checks whether a coordinator may append a batch on a producer's behalf. Such batches have no sequence numbers.
    ///
    /// # Errors
    /// Any [`SequenceError`] except an out-of-order sequence.
    pub fn check_unsequenced(
        &self,
        batch: &ProducerBatch,
        verified: Option<TxnVerificationStatus>,
    ) -> Result<(), SequenceError> {
        match self.producers.get(&batch.producer_id) {
            Some(entry) => entry.check_transaction(batch, verified),
            None => ProducerStateEntry::default().check_transaction(batch, verified),
        }
    }

    /// Checks whether a transaction marker may be appended. With `transaction.version` 2, the marker's epoch must be
    /// higher than the transaction's. An equal epoch is accepted if no transaction is open, because the marker is then
    /// a retry.
    ///
    /// # Errors
    /// [`SequenceError::InvalidProducerEpoch`] and [`SequenceError::CoordinatorFenced`].
    pub fn check_marker(
        &self,
        marker: &ProducerBatch,
        coordinator_epoch: i32,
        transaction_version: i16,
    ) -> Result<(), SequenceError> {
        let Some(entry) = self.producers.get(&marker.producer_id) else { return Ok(()) };
        let producer_id = marker.producer_id;
        let epoch = marker.epoch;
        let current = entry.epoch;

        let is_open = entry.current_txn_first_offset.is_some();
        // The maximum epoch cannot be bumped, so an equal epoch is valid there.
        let is_late = epoch == current && is_open && transaction_version >= 2 && epoch != ProducerEpoch::MAX;
        if epoch < current || is_late {
            return Err(SequenceError::InvalidProducerEpoch { producer_id, epoch, current });
        }

        if coordinator_epoch < entry.coordinator_epoch {
            let epoch = coordinator_epoch;
            let current = entry.coordinator_epoch;
            return Err(SequenceError::CoordinatorFenced { producer_id, epoch, current });
        }
        Ok(())
    }

    /// Returns whether a producer has an open transaction in this epoch.
    ///
    /// # Errors
    /// [`SequenceError::InvalidProducerEpoch`] if the producer has a newer epoch.
    pub fn is_open(&self, producer_id: ProducerId, epoch: ProducerEpoch) -> Result<bool, SequenceError> {
        let Some(entry) = self.producers.get(&producer_id) else { return Ok(false) };
        entry.check_epoch(producer_id, epoch)?;
        Ok(entry.epoch == epoch && entry.current_txn_first_offset.is_some())
    }

    /// Updates the state with an appended batch.
    pub fn update(&mut self, batch: &ProducerBatch) {
        let entry = self.producers.entry(batch.producer_id).or_default();
        entry.update(batch);
        if batch.is_transactional
            && let Some(first) = entry.current_txn_first_offset
        {
            self.open_txns.insert((first, batch.producer_id));
        }
    }

    /// Records a batch's append time if its timestamps are at least [`LATE_MS`] older.
    pub(super) fn note_append_time(&mut self, batch: &ProducerBatch, time: Timestamp) {
        if time.saturating_sub(batch.timestamp) >= LATE_MS {
            self.late_appends.insert(batch.producer_id, time);
        }
    }

    /// Returns the last time that a producer appended records with much older timestamps.
    pub(super) fn late_append(&self, producer_id: ProducerId) -> Option<Timestamp> {
        self.late_appends.get(&producer_id).copied()
    }

    /// Keeps only the last batch of each producer, as Kafka's snapshot does. This is an injected bug that simulation
    /// tests must detect.
    #[cfg(any(test, feature = "test-util"))]
    pub fn forget_history(&mut self) {
        for entry in self.producers.values_mut() {
            entry.batches.drain(..entry.batches.len().saturating_sub(1));
            entry.pre_failover_batches = PreFailoverProducerBatches::default();
        }
    }

    /// Returns whether any producer may have written batches that precede its oldest known batch.
    pub(super) fn may_lack_history(&self) -> bool {
        self.producers.values().any(|entry| entry.batches.front().is_some_and(|batch| batch.first_sequence() > 0))
    }

    /// Adopts each producer's batches from `history`, provided that the producer's last batch matches the current
    /// state.
    pub(super) fn add_history(&mut self, history: ProducerStates) {
        let last = |entry: &ProducerStateEntry| {
            entry.batches.back().map(|batch| (entry.epoch, batch.last_sequence, batch.last_offset))
        };
        for (producer_id, earlier) in history.producers {
            if let Some(entry) = self.producers.get_mut(&producer_id).filter(|entry| last(entry) == last(&earlier)) {
                entry.batches = earlier.batches;
                entry.pre_failover_batches = earlier.pre_failover_batches;
                self.late_appends.extend(history.late_appends.get(&producer_id).map(|time| (producer_id, *time)));
            }
        }
    }

    /// Updates the state with a marker that ends a producer's transaction. Returns `None` if no transaction was open.
    pub fn end_txn(
        &mut self,
        producer_id: ProducerId,
        epoch: ProducerEpoch,
        coordinator_epoch: i32,
        offset: Offset,
        timestamp: Timestamp,
        is_aborted: bool,
    ) -> Option<CompletedTxn> {
        let entry = self.producers.entry(producer_id).or_default();
        entry.set_epoch(epoch);
        entry.coordinator_epoch = coordinator_epoch;
        entry.last_timestamp = timestamp;

        let first_offset = entry.current_txn_first_offset.take()?;
        self.open_txns.remove(&(first_offset, producer_id));
        self.ended_txns.push(EndedTxn { first_offset, marker_offset: offset });
        Some(CompletedTxn { producer_id, first_offset, last_offset: offset, is_aborted })
    }

    /// Returns the start of the first open transaction.
    pub fn first_open_txn(&self) -> Option<Offset> {
        self.open_txns.first().map(|(offset, _)| *offset)
    }

    /// Returns the completed transactions whose markers may not be replicated yet.
    pub(crate) fn ended_txns(&self) -> &[EndedTxn] {
        &self.ended_txns
    }

    /// Stops tracking completed transactions whose markers are below the high watermark.
    pub(crate) fn release_replicated_txns(&mut self, high_watermark: Offset) {
        self.ended_txns.retain(|txn| txn.marker_offset >= high_watermark);
    }

    /// Returns one past the highest offset that this state refers to.
    pub(crate) fn end(&self) -> Offset {
        let last = |entry: &ProducerStateEntry| {
            let batch = entry.batches.back().map_or(-1, |batch| batch.last_offset);
            batch.max(entry.current_txn_first_offset.unwrap_or(-1))
        };
        self.producers.values().map(last).max().unwrap_or(-1).saturating_add(1)
    }

    /// Removes producers that were inactive for `expiration_ms` and have no open transaction.
    pub fn expire(&mut self, now: Timestamp, expiration_ms: i64) {
        let is_recent = |time: Timestamp| now.saturating_sub(time) < expiration_ms;
        self.late_appends.retain(|_, time| {
            // A time taken from a file's modification time may come from a different clock, so cap it at `now`.
            *time = now.min(*time);
            is_recent(*time)
        });
        self.producers.retain(|id, entry| {
            let is_open = entry.current_txn_first_offset.is_some();
            is_open || is_recent(entry.last_timestamp) || self.late_appends.contains_key(id)
        });
    }

    /// Removes all producers.
    pub fn clear(&mut self) {
        self.producers.clear();
        self.open_txns.clear();
        self.ended_txns.clear();
        self.late_appends.clear();
    }

    /// Returns whether there are no producers.
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    /// Returns the state of a producer.
    pub fn get(&self, producer_id: ProducerId) -> Option<&ProducerStateEntry> {
        self.producers.get(&producer_id)
    }

    /// Replaces a producer's state with an entry from a snapshot.
    pub fn restore(&mut self, producer_id: ProducerId, entry: ProducerStateEntry) {
        let opened = entry.current_txn_first_offset;
        let before = self.producers.insert(producer_id, entry).and_then(|before| before.current_txn_first_offset);
        // Remove the replaced entry's open transaction, which would otherwise hold back the last stable offset forever.
        if let Some(first) = before {
            self.open_txns.remove(&(first, producer_id));
        }
        if let Some(first) = opened {
            self.open_txns.insert((first, producer_id));
        }
    }

    /// Returns all producers, ordered by id, for DescribeProducers and snapshots.
    pub fn describe(&self) -> Vec<(ProducerId, &ProducerStateEntry)> {
        let mut all: Vec<_> = self.producers.iter().map(|(id, entry)| (*id, entry)).collect();
        all.sort_unstable_by_key(|(id, _)| *id);
        all
    }
}

#[cfg(test)]
mod tests;
