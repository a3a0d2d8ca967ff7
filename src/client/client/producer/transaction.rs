//! The state machine of a producer's transactions.
//!
//! ```text
//!       begin                        commit, abort
//! Idle ───────> Beginning ──> Open ────────────────> Ending ──> Idle
//!                               ^                      │
//!                               └── a refused commit ──┘
//! ```
//! | event | method |
//! |---|---|
//! | a call of the program; its result is in `take_results` | `begin`, `send_offsets`, `abandon`, `end` |
//! | a batch is due, is sent, or has failed | `may_write`, `batch_sent`, `record_failed` |
//! | the time of `wake_at`, or any event | `next_call`: the request to send, if there is one |
//! | the request was answered, or there is no answer | `answered` |
//!
//! Rules
//!   - There is one request at a time, so EndTxn is sent after the answers to all other requests of its transaction.
//!   - A request is repeated after a temporary error, as long as a call of the program waits for it (`max.block.ms`).
//!     Partitions are added until their records fail.
//!   - After a failed record or offset, the transaction can only be aborted.
//!   - If a commit gets no answer, its outcome is not known. The program can repeat the commit. If it begins the next
//!     transaction instead, the last one is aborted first, unless it was committed.
//!   - An old epoch is refused for two reasons: another producer has taken over, or the coordinator has aborted a
//!     transaction that was open for too long. With `transaction.version` 2, an EndTxn that aborts shows which: it is
//!     refused only in the first case. With the older protocol, the time since the beginning must do.
//!
//! With `transaction.version` 2, the first record adds its partition, and EndTxn returns the epoch for the next
//! transaction, so that late requests of this one are refused. With the older protocol:
//!   - Partitions and groups are added by requests of their own, before the first record or offset.
//!   - The epoch stays. After a transaction with a request or batch that may still arrive, the next one begins with
//!     another EndTxn, which aborts what a late request has begun, and an InitProducerId, which raises the epoch. This also
//!     closes gaps in the sequence numbers of failed batches.
//!   - Brokers before Kafka 2.5 only raise the epoch for a producer that initializes as a new one. The EndTxn just before
//!     shows that no other producer has taken over.

mod requests;
mod responses;
#[cfg(test)]
mod tests;
mod transitions;

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::time::Duration;

use strandline_common::ids::TopicPartition;
use strandline_protocol::{ErrorCode, Str};

use super::partitions::partition::ProducerIdAndEpoch;
use crate::{ClientError, Result};
pub use requests::{TxnOffsets, TxnRequest, TxnResponse, VersionedTxnRequest};
use strandline_network::config::{Backoff, BackoffJitter, ProducerConfig};
use strandline_network::offsets::ConsumerGroupMetadata;

/// The first delay while the coordinator completes the last transaction.
const SOON: Duration = Duration::from_millis(20);
/// The first delay of offsets, which wait only while the coordinator adds the partitions of this transaction's records.
const SOONER: Duration = Duration::from_millis(2);

/// A call of the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TxnOperationId(pub u64);

/// A call that waits for its result.
#[derive(Debug, Clone, Copy)]
struct PendingTxnOperation {
    ticket: TxnOperationId,
    /// On the monotonic clock.
    deadline: Duration,
}

#[derive(Debug)]
enum TransactionPhase {
    Idle,
    Beginning(PendingTxnOperation),
    Open,
    /// Without a waiting call, the outcome is not known, because there was no answer in time.
    Ending {
        committed: bool,
        waiting: Option<PendingTxnOperation>,
    },
    /// The answer arrived when no call was waiting.
    Ended {
        committed: bool,
    },
}

/// A request in flight.
#[derive(Debug, Clone, PartialEq)]
enum InFlightTxnRequest {
    Features,
    Init,
    AddPartitions(BTreeSet<TopicPartition>),
    AddOffsets,
    CommitOffsets,
    End { committed: bool },
}

/// The state of one transaction. Each begins with a new value, so nothing of the last one is left.
#[derive(Debug, Default)]
struct CurrentTransaction {
    /// Since when the coordinator may know of it, on the monotonic clock.
    since: Option<Duration>,
    /// With the older protocol: partitions to add, and those that were added.
    to_add: BTreeSet<TopicPartition>,
    added: HashSet<TopicPartition>,
    offsets: VecDeque<PendingTxnOffsetCommit>,
    /// Whether a request or batch of it may arrive after its end.
    has_strays: bool,
    /// Whether an EndTxn had no answer.
    is_unclear: bool,
    /// Whether it accepts no more records and offsets, because it is about to end.
    is_closed: bool,
    /// Whether its EndTxn aborts, to find out why it cannot be committed.
    is_examined: bool,
    /// Why it can only be aborted.
    failure: Option<ClientError>,
    /// Whether that is the error of a record.
    is_failed_by_record: bool,
    /// Whether the coordinator has aborted it, because it was open for too long.
    is_late: bool,
}

#[derive(Debug)]
struct PendingTxnOffsetCommit {
    waiting: PendingTxnOperation,
    committer: ConsumerGroupMetadata,
    offsets: TxnOffsets,
    /// Whether the group was added.
    is_added: bool,
}

/// The transactions of a producer.
#[derive(Debug)]
pub struct TxnStateMachine {
    id: Str,
    timeout_ms: i32,
    max_block: Duration,
    retry: Backoff,
    jitter: BackoffJitter,
    phase: TransactionPhase,
    current: CurrentTransaction,
    identity: Option<ProducerIdAndEpoch>,
    /// Whether the protocol is that of `transaction.version` 2.
    raises_epoch: bool,
    /// Whether the protocol was requested since the last InitProducerId.
    knows_protocol: bool,
    /// The EndTxn to send before the next transaction, because the coordinator may have one that is open. It commits
    /// only what was committed before.
    to_settle: Option<bool>,
    /// Whether the next transaction needs another epoch from InitProducerId.
    is_stale: bool,
    /// Why the producer cannot be used any more.
    fatal: Option<ClientError>,
    /// The request in flight, and when it was sent.
    sent: Option<(InFlightTxnRequest, Duration)>,
    failures: u32,
    last_error: Option<ClientError>,
    /// When the next request may be sent.
    not_before: Duration,
    tickets: u64,
    results: Vec<(TxnOperationId, Result<()>)>,
}

impl TxnStateMachine {
    /// Creates the state of a producer that is not initialized. The same `seed` leads to the same backoffs.
    pub(crate) fn new(id: &str, timeout_ms: i32, config: &ProducerConfig, seed: u64) -> TxnStateMachine {
        TxnStateMachine {
            id: id.into(),
            timeout_ms,
            max_block: config.max_block,
            retry: config.retry,
            jitter: BackoffJitter::new(seed),
            phase: TransactionPhase::Idle,
            current: CurrentTransaction::default(),
            identity: None,
            raises_epoch: false,
            knows_protocol: false,
            to_settle: None,
            is_stale: false,
            fatal: None,
            sent: None,
            failures: 0,
            last_error: None,
            not_before: Duration::ZERO,
            tickets: 0,
            results: Vec::new(),
        }
    }

    /// Returns the results of the calls that have ended since the last time.
    pub(crate) fn take_results(&mut self) -> Vec<(TxnOperationId, Result<()>)> {
        std::mem::take(&mut self.results)
    }

    /// Returns whether records and offsets are accepted.
    pub(crate) fn accepts(&self) -> bool {
        self.is_sound() && !self.current.is_closed
    }

    /// Returns whether a transaction is open that can be committed.
    fn is_sound(&self) -> bool {
        matches!(self.phase, TransactionPhase::Open) && self.current.failure.is_none()
    }

    /// Returns whether the open transaction can only be aborted.
    pub fn must_abort(&self) -> bool {
        matches!(self.phase, TransactionPhase::Open) && self.current.failure.is_some()
    }

    /// Returns whether the protocol is that of `transaction.version` 2.
    pub(crate) fn raises_epoch(&self) -> bool {
        self.raises_epoch
    }

    /// Returns the identity for new batches; `None` if none may be sent.
    pub(crate) fn identity(&self) -> Option<ProducerIdAndEpoch> {
        self.identity.filter(|_| self.is_sound())
    }

    /// Returns why the waiting batches of the transaction must fail, if they must.
    pub(crate) fn failure(&self) -> Option<ClientError> {
        let record_error = self.current.failure.clone().filter(|_| self.current.is_failed_by_record);
        self.fatal.clone().or(record_error.map(responses::for_other_records)).or_else(|| self.current.failure.clone())
    }

    /// Returns whether batches that were sent are still repeated after a failure, until it is known what became of them.
    /// Otherwise the next epoch makes them harmless.
    pub(crate) fn keeps_sent(&self) -> bool {
        !self.raises_epoch && self.fatal.is_none()
    }

    /// Returns why no record is accepted.
    pub(crate) fn refusal(&self) -> ClientError {
        self.failure().unwrap_or_else(|| {
            ClientError::invalid("no transaction is open: with a transactional.id, records are sent in a transaction")
        })
    }

    /// Begins a transaction.
    pub fn begin(&mut self, now: Duration) -> TxnOperationId {
        let waiting = self.waiting_call(now);
        let refusal = match &self.phase {
            _ if self.fatal.is_some() => self.fatal.clone(),
            TransactionPhase::Idle | TransactionPhase::Ended { .. } => None,
            TransactionPhase::Ending { waiting: None, .. } => {
                (self.to_settle, self.is_stale) = (Some(false), !self.raises_epoch);
                None
            }
            TransactionPhase::Beginning(_) | TransactionPhase::Open | TransactionPhase::Ending { .. } => {
                Some(ClientError::invalid("a transaction is open already: commit or abort it first"))
            }
        };
        match refusal {
            Some(error) => self.done(waiting, Err(error)),
            None => {
                self.phase = TransactionPhase::Beginning(waiting);
                self.advance();
            }
        }
        waiting.ticket
    }

    /// Adds the offsets of a group to the transaction. They take effect together with its records.
    pub fn send_offsets(
        &mut self,
        committer: &ConsumerGroupMetadata,
        offsets: &TxnOffsets,
        now: Duration,
    ) -> TxnOperationId {
        let waiting = self.waiting_call(now);
        if !self.accepts() {
            let refusal = self.refusal();
            self.done(waiting, Err(refusal));
        } else if offsets.is_empty() {
            self.done(waiting, Ok(()));
        } else {
            let (committer, offsets) = (committer.clone(), offsets.clone());
            self.current.offsets.push_back(PendingTxnOffsetCommit { waiting, committer, offsets, is_added: false });
        }
        waiting.ticket
    }

    /// Accepts no more records and offsets in the transaction.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] if none is open.
    pub fn close(&mut self) -> Result<()> {
        match self.phase {
            TransactionPhase::Idle | TransactionPhase::Beginning(_) => Err(self.fatal.clone().unwrap_or_else(not_open)),
            _ => {
                self.current.is_closed = true;
                Ok(())
            }
        }
    }

    /// Notes that the transaction is about to be aborted, so that its waiting batches fail.
    pub fn abandon(&mut self) {
        if matches!(self.phase, TransactionPhase::Open) {
            self.fail(ClientError::invalid("the transaction was aborted"));
        }
    }

    /// Ends the transaction. All its batches must be done.
    pub fn end(&mut self, committed: bool, now: Duration) -> TxnOperationId {
        let waiting = self.waiting_call(now);
        if !committed {
            self.abandon();
        }
        let cannot_commit = committed && self.must_abort() && !self.examine();
        let result = match self.phase {
            _ if self.fatal.is_some() => Err(self.refusal()),
            TransactionPhase::Idle | TransactionPhase::Beginning(_) => Err(not_open()),
            TransactionPhase::Open if cannot_commit => Err(self.abortable()),
            TransactionPhase::Ending { committed: true, .. } | TransactionPhase::Ended { committed: true }
                if !committed && !self.current.is_examined =>
            {
                let sentence = "the commit was sent, so the transaction cannot be aborted: commit it again";
                Err(ClientError::invalid(sentence))
            }
            TransactionPhase::Ending { committed: false, .. } | TransactionPhase::Ended { committed: false }
                if committed =>
            {
                Err(ClientError::invalid("the transaction was aborted, so it cannot be committed"))
            }
            TransactionPhase::Ending { waiting: Some(_), .. } => {
                Err(ClientError::invalid("the transaction is already ending"))
            }
            TransactionPhase::Ended { .. } => {
                self.phase = TransactionPhase::Idle;
                Ok(())
            }
            TransactionPhase::Open | TransactionPhase::Ending { .. } => {
                self.current.is_examined &= committed;
                self.phase = TransactionPhase::Ending { committed, waiting: Some(waiting) };
                self.advance();
                return waiting.ticket;
            }
        };
        self.done(waiting, result);
        waiting.ticket
    }

    fn waiting_call(&mut self, now: Duration) -> PendingTxnOperation {
        self.tickets += 1;
        PendingTxnOperation { ticket: TxnOperationId(self.tickets), deadline: now + self.max_block }
    }

    fn done(&mut self, waiting: PendingTxnOperation, result: Result<()>) {
        self.results.push((waiting.ticket, result));
    }

    /// Returns whether a partition may get batches. If it must be added to the transaction first, that is requested.
    pub(crate) fn may_write(&mut self, partition: &TopicPartition) -> bool {
        let may_write = self.raises_epoch || self.current.added.contains(partition);
        if !may_write && self.is_sound() && !self.current.to_add.contains(partition) {
            self.current.to_add.insert(partition.clone());
        }
        may_write
    }

    /// Notes that batches are sent.
    pub(crate) fn batch_sent(&mut self, now: Duration) {
        self.current.since.get_or_insert(now);
    }

    /// Handles a record that was not written: the transaction can only be aborted. `was_sent` says whether a broker may
    /// have it. Returns the error, with the reason if the transaction knows it.
    pub(crate) fn record_failed(&mut self, error: ClientError, was_sent: bool, now: Duration) -> ClientError {
        // Batches in flight behind a rejected batch are out of sequence, which is only a symptom.
        let is_symptom = error.code() == Some(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
        let error = match self.failure() {
            Some(cause) if is_symptom => cause,
            _ => self.explained(error, now),
        };
        if matches!(self.phase, TransactionPhase::Open) {
            self.current.has_strays |= was_sent;
            self.current.is_failed_by_record |= self.current.failure.is_none();
            self.fail(error.root_cause().clone());
        }
        error
    }

    fn fail(&mut self, error: ClientError) {
        self.current.to_add.clear();
        for offsets in std::mem::take(&mut self.current.offsets) {
            self.done(offsets.waiting, Err(error.clone()));
        }
        self.current.failure.get_or_insert(error);
    }

    /// Ends all calls, because the producer is closed.
    pub(crate) fn shut_down(&mut self, closed: ClientError) {
        self.fail(closed.clone());
        if let Some(waiting) = self.waiting() {
            self.done(waiting, Err(closed.clone()));
        }
        (self.phase, self.fatal) = (TransactionPhase::Idle, Some(closed));
    }

    fn waiting(&self) -> Option<PendingTxnOperation> {
        match self.phase {
            TransactionPhase::Beginning(waiting) => Some(waiting),
            TransactionPhase::Ending { waiting, .. } => waiting,
            _ => None,
        }
    }
}

fn not_open() -> ClientError {
    ClientError::invalid("no transaction is open: begin one first")
}
