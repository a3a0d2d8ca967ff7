//! The state of one transactional ID, and its transitions.
//!
//! ```text
//! event                           epoch for old clients      epoch with transaction.version 2
//! the client commits or aborts    unchanged                  + 1, including in markers
//! the coordinator aborts          + 1, including in markers  + 1, including in markers
//! InitProducerId                  + 1                        + 1
//! ```
//!
//! A client's epoch is at most 32766. The last epoch is reserved, so that the coordinator can always fence a producer.
//! When epochs are exhausted, the transactional ID gets a new producer ID with epoch 0.

use std::collections::BTreeSet;

use strandline_common::ids::{ProducerEpoch, ProducerId, Timestamp, TopicPartition};

use crate::machine::ProducerIdAndEpoch;

/// The highest epoch that a client may have.
pub(super) const LAST_EPOCH: ProducerEpoch = ProducerEpoch::MAX - 1;

/// The first `transaction.version` in which every commit or abort bumps the epoch.
pub(super) const EPOCH_BUMP_VERSION: i16 = 2;

/// The transaction state of a transactional ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum TransactionState {
    /// The producer is initialized, but has not started a transaction.
    Empty,
    /// A transaction is open.
    Ongoing,
    /// The transaction is committed. Markers are being written.
    PrepareCommit,
    /// The transaction is aborted. Markers are being written.
    PrepareAbort,
    /// The transaction is committed, and all markers are written.
    CompleteCommit,
    /// The transaction is aborted, and all markers are written.
    CompleteAbort,
}

impl TransactionState {
    /// All states, indexed by their code in the log.
    const ALL: [TransactionState; 6] = [
        TransactionState::Empty,
        TransactionState::Ongoing,
        TransactionState::PrepareCommit,
        TransactionState::PrepareAbort,
        TransactionState::CompleteCommit,
        TransactionState::CompleteAbort,
    ];

    /// Returns Kafka's name for this state.
    pub fn name(self) -> &'static str {
        match self {
            TransactionState::Empty => "Empty",
            TransactionState::Ongoing => "Ongoing",
            TransactionState::PrepareCommit => "PrepareCommit",
            TransactionState::PrepareAbort => "PrepareAbort",
            TransactionState::CompleteCommit => "CompleteCommit",
            TransactionState::CompleteAbort => "CompleteAbort",
        }
    }

    /// Returns the state with this name, if there is one.
    pub(super) fn from_name(name: &str) -> Option<TransactionState> {
        TransactionState::ALL.into_iter().find(|state| state.name() == name)
    }

    /// Returns this state's code in the log.
    pub(super) fn code(self) -> i8 {
        self as i8
    }

    /// Returns the state with this code, if there is one.
    pub(super) fn from_code(code: i8) -> Option<TransactionState> {
        TransactionState::ALL.get(usize::try_from(code).ok()?).copied()
    }

    /// Returns whether the outcome is decided and markers are being written.
    pub fn is_prepared(self) -> bool {
        matches!(self, TransactionState::PrepareCommit | TransactionState::PrepareAbort)
    }

    /// Returns whether a transaction has ended and all its markers are written.
    pub(super) fn is_complete(self) -> bool {
        matches!(self, TransactionState::CompleteCommit | TransactionState::CompleteAbort)
    }

    /// Returns whether there is neither an open transaction nor one whose markers are being written.
    pub fn is_idle(self) -> bool {
        self == TransactionState::Empty || self.is_complete()
    }
}

/// The persisted state of a transactional ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionMetadata {
    /// The transaction's state.
    pub state: TransactionState,
    /// The current producer ID and epoch. While markers are in flight, this is the markers' epoch.
    pub producer: ProducerIdAndEpoch,
    /// The producer ID before the last change, or -1 if there was none.
    pub previous_id: ProducerId,
    /// The producer ID that replaces the current one once the markers are written, or -1 if it does not change.
    pub next_id: ProducerId,
    /// The previous epoch, which is used to detect retries, or -1 if unknown. Not persisted in the log.
    pub last_epoch: ProducerEpoch,
    /// How long a transaction may be open, in milliseconds.
    pub timeout_ms: i32,
    /// The partitions of the open transaction.
    pub partitions: BTreeSet<TopicPartition>,
    /// When the transaction started, or -1 if there has been none.
    pub started_at: Timestamp,
    /// When this state was last written.
    pub updated_at: Timestamp,
    /// The `transaction.version` protocol that the last change used.
    pub version: i16,
}

impl TransactionMetadata {
    /// Creates the state of a new transactional ID.
    pub(super) fn new(id: ProducerId, timeout_ms: i32, now: Timestamp) -> TransactionMetadata {
        TransactionMetadata {
            state: TransactionState::Empty,
            producer: ProducerIdAndEpoch { id, epoch: 0 },
            previous_id: -1,
            next_id: -1,
            last_epoch: -1,
            timeout_ms,
            partitions: BTreeSet::new(),
            started_at: -1,
            updated_at: now,
            version: 0,
        }
    }

    /// Returns a copy in the given state, with the fields that every transition updates.
    fn transition_to(&self, state: TransactionState, now: Timestamp) -> TransactionMetadata {
        TransactionMetadata { state, previous_id: self.producer.id, next_id: -1, updated_at: now, ..self.clone() }
    }

    /// Returns the state after InitProducerId has assigned `producer`.
    pub(super) fn after_init_producer(
        &self,
        producer: ProducerIdAndEpoch,
        last_epoch: ProducerEpoch,
        timeout_ms: i32,
        now: Timestamp,
    ) -> TransactionMetadata {
        let partitions = BTreeSet::new();
        let changed = self.transition_to(TransactionState::Empty, now);
        TransactionMetadata { producer, last_epoch, timeout_ms, partitions, started_at: -1, ..changed }
    }

    /// Returns the state after adding partitions, which starts a transaction if none is open.
    pub(super) fn after_add_partitions(
        &self,
        added: &BTreeSet<TopicPartition>,
        version: i16,
        now: Timestamp,
    ) -> TransactionMetadata {
        let started_at = if self.state == TransactionState::Ongoing { self.started_at } else { now };
        let partitions = self.partitions.union(added).cloned().collect();
        TransactionMetadata { partitions, started_at, version, ..self.transition_to(TransactionState::Ongoing, now) }
    }

    /// Returns the `PrepareCommit` or `PrepareAbort` state. `next_id` is the replacement producer ID, if the current
    /// one has exhausted its epochs.
    pub(super) fn after_prepare(
        &self,
        outcome: TransactionOutcome,
        next_id: Option<ProducerId>,
        now: Timestamp,
    ) -> TransactionMetadata {
        let TransactionOutcome { committed, version, by_coordinator } = outcome;
        let state = if committed { TransactionState::PrepareCommit } else { TransactionState::PrepareAbort };
        let mut next = self.transition_to(state, now);
        next.version = version;

        if self.state != TransactionState::Ongoing {
            // This is an abort without any partitions, so no start time has been set.
            next.started_at = now;
        }
        // Bumping the epoch fences late writes from the transaction that is ending.
        if version >= EPOCH_BUMP_VERSION || by_coordinator {
            next.producer.epoch = self.producer.epoch.saturating_add(1);
            next.last_epoch = if version >= EPOCH_BUMP_VERSION { self.producer.epoch } else { -1 };
        }

        next.next_id = next_id.unwrap_or(-1);
        next
    }

    /// Returns the state after the last marker is written.
    pub(super) fn after_completion(&self, now: Timestamp) -> TransactionMetadata {
        let state = if self.state == TransactionState::PrepareCommit {
            TransactionState::CompleteCommit
        } else {
            TransactionState::CompleteAbort
        };
        TransactionMetadata {
            producer: self.next_producer(),
            partitions: BTreeSet::new(),
            ..self.transition_to(state, now)
        }
    }

    /// Returns the producer ID and epoch for the next transaction.
    pub(super) fn next_producer(&self) -> ProducerIdAndEpoch {
        if self.next_id >= 0 { ProducerIdAndEpoch { id: self.next_id, epoch: 0 } } else { self.producer }
    }

    /// Returns whether the current producer ID has no higher epoch left for a client.
    pub(super) fn is_exhausted(&self) -> bool {
        self.producer.epoch >= LAST_EPOCH
    }

    /// Returns when the open transaction times out, or `None` if none is open.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        (self.state == TransactionState::Ongoing).then(|| self.started_at.saturating_add(i64::from(self.timeout_ms)))
    }
}

/// How a transaction ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TransactionOutcome {
    /// `true` to commit, `false` to abort.
    pub(super) committed: bool,
    /// The `transaction.version` protocol that applies.
    pub(super) version: i16,
    /// Whether the coordinator, rather than the client, ended the transaction.
    pub(super) by_coordinator: bool,
}
