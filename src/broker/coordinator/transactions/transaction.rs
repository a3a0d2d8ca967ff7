//! One transactional id: its producer, the state of its transaction, and the state that follows from each event.
//!
//! ```text
//! event                                  epoch of old clients     epoch with transaction.version 2
//! the client commits or aborts           stays                    + 1, also in the markers
//! the coordinator aborts                 + 1, also in the markers the same
//! InitProducerId                         + 1                      + 1
//! ```
//! A client gets at most epoch 32766. One more is left for the coordinator, so that it can always fence a producer.
//! After that the id gets a new producer id with epoch 0.

use std::collections::BTreeSet;

use strandline_common::ids::{ProducerEpoch, ProducerId, Timestamp, TopicPartition};

use crate::machine::ProducerIdAndEpoch;

/// The highest epoch that a client may have.
pub(super) const LAST_EPOCH: ProducerEpoch = ProducerEpoch::MAX - 1;

/// The first `transaction.version` with which each end of a transaction raises the epoch.
pub(super) const RAISES_EPOCH: i16 = 2;

/// The state of a transactional id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum TransactionState {
    /// It has a producer, and no transaction since.
    Empty,
    /// A transaction is open.
    Ongoing,
    /// The transaction is committed. Markers are being written.
    PrepareCommit,
    /// The transaction is aborted. Markers are being written.
    PrepareAbort,
    /// All partitions of the committed transaction have their marker.
    CompleteCommit,
    /// All partitions of the aborted transaction have their marker.
    CompleteAbort,
}

impl TransactionState {
    /// All states, by their number in the log.
    const ALL: [TransactionState; 6] = [
        TransactionState::Empty,
        TransactionState::Ongoing,
        TransactionState::PrepareCommit,
        TransactionState::PrepareAbort,
        TransactionState::CompleteCommit,
        TransactionState::CompleteAbort,
    ];

    /// Returns Kafka's name for it.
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

    /// Returns its number in the log.
    pub(super) fn code(self) -> i8 {
        self as i8
    }

    /// Returns the state with this number, if there is one.
    pub(super) fn from_code(code: i8) -> Option<TransactionState> {
        TransactionState::ALL.get(usize::try_from(code).ok()?).copied()
    }

    /// Returns whether the outcome is decided and markers are being written.
    pub fn is_prepared(self) -> bool {
        matches!(self, TransactionState::PrepareCommit | TransactionState::PrepareAbort)
    }

    /// Returns whether there is neither an open transaction nor one whose markers are being written.
    pub fn is_idle(self) -> bool {
        matches!(self, TransactionState::Empty | TransactionState::CompleteCommit | TransactionState::CompleteAbort)
    }
}

/// A transactional id as the log stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionMetadata {
    /// The state.
    pub state: TransactionState,
    /// The current producer. While markers are under way, its epoch is that of the markers.
    pub producer: ProducerIdAndEpoch,
    /// The producer id before the last change; -1 if there was none.
    pub previous_id: ProducerId,
    /// The producer id that replaces the current one when the markers are written; -1 if it stays.
    pub next_id: ProducerId,
    /// The epoch before the current one, by which a repeated request is recognised; -1 if unknown. It is not in the log.
    pub last_epoch: ProducerEpoch,
    /// How long a transaction may be open, in milliseconds.
    pub timeout_ms: i32,
    /// The partitions of the open transaction.
    pub partitions: BTreeSet<TopicPartition>,
    /// When the transaction began; -1 if there was none.
    pub started: Timestamp,
    /// When the id was last written.
    pub updated: Timestamp,
    /// The `transaction.version` of the protocol that the last change followed.
    pub version: i16,
}

impl TransactionMetadata {
    /// Returns a new transactional id.
    pub(super) fn new(id: ProducerId, timeout_ms: i32, now: Timestamp) -> TransactionMetadata {
        TransactionMetadata {
            state: TransactionState::Empty,
            producer: ProducerIdAndEpoch { id, epoch: 0 },
            previous_id: -1,
            next_id: -1,
            last_epoch: -1,
            timeout_ms,
            partitions: BTreeSet::new(),
            started: -1,
            updated: now,
            version: 0,
        }
    }

    /// Returns the state after any change, with the fields that each change sets.
    fn changed(&self, state: TransactionState, now: Timestamp) -> TransactionMetadata {
        TransactionMetadata { state, previous_id: self.producer.id, next_id: -1, updated: now, ..self.clone() }
    }

    /// Returns the state with a producer for InitProducerId.
    pub(super) fn renewed(
        &self,
        producer: ProducerIdAndEpoch,
        last_epoch: ProducerEpoch,
        timeout_ms: i32,
        now: Timestamp,
    ) -> TransactionMetadata {
        let partitions = BTreeSet::new();
        let changed = self.changed(TransactionState::Empty, now);
        TransactionMetadata { producer, last_epoch, timeout_ms, partitions, started: -1, ..changed }
    }

    /// Returns the state with more partitions. The first ones begin a transaction.
    pub(super) fn joined(&self, added: &BTreeSet<TopicPartition>, version: i16, now: Timestamp) -> TransactionMetadata {
        let started = if self.state == TransactionState::Ongoing { self.started } else { now };
        let partitions = self.partitions.union(added).cloned().collect();
        TransactionMetadata { partitions, started, version, ..self.changed(TransactionState::Ongoing, now) }
    }

    /// Returns the state with a decided outcome. `next_id` is the next producer id if the epochs of the current one are
    /// used up.
    pub(super) fn decided(
        &self,
        outcome: TransactionOutcome,
        next_id: Option<ProducerId>,
        now: Timestamp,
    ) -> TransactionMetadata {
        let TransactionOutcome { committed, version, by_coordinator } = outcome;
        let state = if committed { TransactionState::PrepareCommit } else { TransactionState::PrepareAbort };
        let mut next = self.changed(state, now);
        next.version = version;
        if self.state != TransactionState::Ongoing {
            // An abort without any partition.
            next.started = now;
        }
        if version >= RAISES_EPOCH || by_coordinator {
            next.producer.epoch = self.producer.epoch.saturating_add(1);
            next.last_epoch = if version >= RAISES_EPOCH { self.producer.epoch } else { -1 };
        }
        next.next_id = next_id.unwrap_or(-1);
        next
    }

    /// Returns the state after the last marker is written.
    pub(super) fn completed(&self, now: Timestamp) -> TransactionMetadata {
        let state = if self.state == TransactionState::PrepareCommit {
            TransactionState::CompleteCommit
        } else {
            TransactionState::CompleteAbort
        };
        TransactionMetadata { producer: self.next_producer(), partitions: BTreeSet::new(), ..self.changed(state, now) }
    }

    /// Returns the producer for the next transaction.
    pub(super) fn next_producer(&self) -> ProducerIdAndEpoch {
        if self.next_id >= 0 { ProducerIdAndEpoch { id: self.next_id, epoch: 0 } } else { self.producer }
    }

    /// Returns whether a client must not get a higher epoch of the current producer id.
    pub(super) fn is_exhausted(&self) -> bool {
        self.producer.epoch >= LAST_EPOCH
    }

    /// Returns when the coordinator aborts the open transaction.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        (self.state == TransactionState::Ongoing).then(|| self.started.saturating_add(i64::from(self.timeout_ms)))
    }
}

/// How a transaction ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TransactionOutcome {
    /// Whether it is committed. Otherwise it is aborted.
    pub(super) committed: bool,
    /// The `transaction.version` whose protocol applies.
    pub(super) version: i16,
    /// Whether the coordinator ends it without the client.
    pub(super) by_coordinator: bool,
}
