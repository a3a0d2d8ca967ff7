//! The state machine of a producer's transactions.
//!
//! ```text
//!       begin                        commit, abort
//! Idle ───────> Beginning ──> Open ────────────────> Ending ──> Idle
//!                               ^                      │
//!                               └─── rejected commit ──┘
//! ```
//! | event | method |
//! |---|---|
//! | an application call, whose result comes from `take_results` | `begin`, `send_offsets`, `abandon`, `end` |
//! | the application needs earlier producers fenced before its first transaction | `initialize` |
//! | a batch is ready, is sent, or has failed | `may_write`, `on_batch_sent`, `on_record_failed` |
//! | the `wake_at` deadline, or any other event | `next_request`, which returns the request to send, if any |
//! | a response arrives, or the request fails | `on_response` |
//!
//! Rules:
//! - Only one request is in flight at a time, so EndTxn is sent after all other requests of its transaction have
//!   completed.
//! - A request is retried after a transient error for as long as an application call is waiting for it
//!   (`max.block.ms`). AddPartitionsToTxn is retried until the partition's records fail.
//! - After a failed record or offset commit, the transaction can only be aborted.
//! - If a commit gets no response, its outcome is unknown, and the application can retry it. If the application begins
//!   the next transaction instead, the previous transaction is aborted first, unless it was committed.
//! - An epoch is rejected as stale for one of two reasons: another producer has taken over, or the coordinator has
//!   aborted a transaction that timed out. With `transaction.version` 2, an aborting EndTxn tells them apart, because
//!   it is rejected only in the first case. With the older protocol, the transaction's age is the only evidence.
//!
//! With `transaction.version` 2, the first record adds its partition implicitly, and EndTxn returns the epoch for the
//! next transaction, so that late requests from the previous transaction are rejected. With the older protocol:
//! - Partitions and groups are added by separate requests, before the first record or offset.
//! - The epoch does not change between transactions. If a request or batch of a finished transaction may still arrive,
//!   the next transaction starts with an extra EndTxn, which aborts anything that a late request has started, and an
//!   InitProducerId, which bumps the epoch. This also clears the sequence gaps left by failed batches.
//! - Brokers before Kafka 2.5 bump the epoch only for a producer that initializes as a new producer. The preceding
//!   EndTxn confirms that no other producer has taken over.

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

/// The initial backoff after `CONCURRENT_TRANSACTIONS`, while the coordinator completes the previous transaction.
const CONCURRENT_TXN_BACKOFF: Duration = Duration::from_millis(20);
/// The shorter initial backoff for offset commits, which wait only for the coordinator to add this transaction's
/// partitions.
const CONCURRENT_OFFSETS_BACKOFF: Duration = Duration::from_millis(2);

/// Identifies an application call, such as a begin or a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TxnOperationId(pub u64);

/// An application call that is waiting for its result.
#[derive(Debug, Clone, Copy)]
struct PendingTxnOperation {
    ticket: TxnOperationId,
    /// The monotonic time at which the call times out.
    deadline: Duration,
}

#[derive(Debug)]
enum TransactionPhase {
    Idle,
    Beginning(PendingTxnOperation),
    Open,
    /// The transaction is ending. If `waiting` is `None`, the call has failed or timed out, and the outcome is unknown.
    Ending {
        committed: bool,
        waiting: Option<PendingTxnOperation>,
    },
    /// The transaction ended while no call was waiting for the result.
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

/// The state of one transaction. Each transaction starts from a fresh value, so that no state carries over.
#[derive(Debug, Default)]
struct CurrentTransaction {
    /// The monotonic time since which the coordinator may know about the transaction.
    started_at: Option<Duration>,
    /// With the older protocol, the partitions that still have to be added. `added_partitions` holds the confirmed
    /// partitions.
    partitions_to_add: BTreeSet<TopicPartition>,
    added_partitions: HashSet<TopicPartition>,
    offsets: VecDeque<PendingTxnOffsetCommit>,
    /// Whether one of the transaction's requests or batches may arrive after it has ended.
    may_have_late_requests: bool,
    /// Whether an EndTxn got no conclusive response.
    is_outcome_unknown: bool,
    /// Whether new records and offsets are rejected because the transaction is about to end.
    is_closed: bool,
    /// Whether EndTxn aborts instead of committing, to distinguish a timeout from being fenced.
    is_probing_timeout: bool,
    /// The error that has made the transaction abort-only.
    failure: Option<ClientError>,
    /// Whether `failure` came from a record.
    is_failed_by_record: bool,
    /// Whether the coordinator has aborted the transaction because it timed out.
    has_timed_out: bool,
}

#[derive(Debug)]
struct PendingTxnOffsetCommit {
    operation: PendingTxnOperation,
    committer: ConsumerGroupMetadata,
    offsets: TxnOffsets,
    /// Whether the group has been added to the transaction.
    is_group_added: bool,
}

#[derive(Debug)]
struct SentTxnRequest {
    request: InFlightTxnRequest,
    sent_at: Duration,
}

/// The transaction state machine of one producer.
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
    /// Whether the cluster uses `transaction.version` 2, in which every EndTxn bumps the epoch.
    uses_transaction_v2: bool,
    /// Whether `transaction.version` has been fetched since the last InitProducerId.
    has_fetched_txn_version: bool,
    /// If the coordinator may still have an open transaction, the `committed` flag of an EndTxn to send before the next
    /// transaction. It is `true` only to repeat a commit that has already happened.
    unresolved_commit_flag: Option<bool>,
    /// Until when the first InitProducerId is attempted without a waiting call.
    initialize_until: Option<Duration>,
    /// Whether the next transaction needs a new epoch from InitProducerId.
    needs_new_epoch: bool,
    /// The error that has made the producer permanently unusable.
    fatal_error: Option<ClientError>,
    in_flight: Option<SentTxnRequest>,
    failures: u32,
    last_error: Option<ClientError>,
    /// When the next request may be sent.
    not_before: Duration,
    last_ticket: u64,
    results: Vec<(TxnOperationId, Result<()>)>,
}

impl TxnStateMachine {
    /// Creates the state of an uninitialized producer. `seed` makes the backoff deterministic.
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
            uses_transaction_v2: false,
            has_fetched_txn_version: false,
            unresolved_commit_flag: None,
            initialize_until: None,
            needs_new_epoch: false,
            fatal_error: None,
            in_flight: None,
            failures: 0,
            last_error: None,
            not_before: Duration::ZERO,
            last_ticket: 0,
            results: Vec::new(),
        }
    }

    /// Takes the results of the application calls that have completed.
    pub(crate) fn take_results(&mut self) -> Vec<(TxnOperationId, Result<()>)> {
        std::mem::take(&mut self.results)
    }

    /// Returns whether records and offsets are accepted.
    pub(crate) fn accepts_records(&self) -> bool {
        self.is_committable() && !self.current.is_closed
    }

    /// Returns whether a transaction is open and can still be committed.
    fn is_committable(&self) -> bool {
        matches!(self.phase, TransactionPhase::Open) && self.current.failure.is_none()
    }

    /// Returns whether the open transaction can only be aborted.
    pub fn must_abort(&self) -> bool {
        matches!(self.phase, TransactionPhase::Open) && self.current.failure.is_some()
    }

    /// Returns whether the cluster uses `transaction.version` 2.
    pub(crate) fn uses_transaction_v2(&self) -> bool {
        self.uses_transaction_v2
    }

    /// Returns the producer id and epoch for new batches; `None` if no new batch may be sent.
    pub(crate) fn identity(&self) -> Option<ProducerIdAndEpoch> {
        if self.is_committable() { self.identity } else { None }
    }

    /// Returns the error with which the transaction's waiting batches must fail, if any.
    pub(crate) fn failure(&self) -> Option<ClientError> {
        if let Some(error) = &self.fatal_error {
            return Some(error.clone());
        }

        let error = self.current.failure.clone()?;
        Some(if self.current.is_failed_by_record { responses::for_other_records(error) } else { error })
    }

    /// Returns whether batches that were already sent are still retried after a failure, until their outcome is known.
    /// With `transaction.version` 2 this is unnecessary, because the next epoch fences them.
    pub(crate) fn keeps_sent_batches(&self) -> bool {
        !self.uses_transaction_v2 && self.fatal_error.is_none()
    }

    /// Returns the error that explains why records are currently rejected.
    pub(crate) fn rejection_error(&self) -> ClientError {
        self.failure().unwrap_or_else(|| {
            ClientError::invalid("no transaction is open: with a transactional.id, records are sent in a transaction")
        })
    }

    /// Obtains the producer's first epoch without beginning a transaction. After a failure, the first `begin` tries
    /// again and reports the error.
    pub(crate) fn initialize(&mut self, now: Duration) {
        if self.identity.is_none() && self.fatal_error.is_none() {
            self.initialize_until = Some(now + self.max_block);
        }
    }

    /// Begins a transaction.
    pub fn begin(&mut self, now: Duration) -> TxnOperationId {
        let waiting = self.register_operation(now);
        let rejection = match &self.phase {
            _ if self.fatal_error.is_some() => self.fatal_error.clone(),
            TransactionPhase::Idle | TransactionPhase::Ended { .. } => None,
            // The previous transaction's outcome is unknown and no caller waits for it. Send an abort first, which has
            // no effect if it was committed.
            TransactionPhase::Ending { waiting: None, .. } => {
                self.unresolved_commit_flag = Some(false);
                self.needs_new_epoch = !self.uses_transaction_v2;
                None
            }
            TransactionPhase::Beginning(_) | TransactionPhase::Open | TransactionPhase::Ending { .. } => {
                Some(ClientError::invalid("a transaction is open already: commit or abort it first"))
            }
        };

        match rejection {
            Some(error) => self.complete_operation(waiting, Err(error)),
            None => {
                self.phase = TransactionPhase::Beginning(waiting);
                self.advance();
            }
        }
        waiting.ticket
    }

    /// Adds a group's offsets to the transaction, so that they are committed atomically with its records.
    pub fn send_offsets(
        &mut self,
        committer: &ConsumerGroupMetadata,
        offsets: &TxnOffsets,
        now: Duration,
    ) -> TxnOperationId {
        let operation = self.register_operation(now);
        if !self.accepts_records() {
            let refusal = self.rejection_error();
            self.complete_operation(operation, Err(refusal));
        } else if offsets.is_empty() {
            self.complete_operation(operation, Ok(()));
        } else {
            let committer = committer.clone();
            let offsets = offsets.clone();
            self.current.offsets.push_back(PendingTxnOffsetCommit {
                operation,
                committer,
                offsets,
                is_group_added: false,
            });
        }
        operation.ticket
    }

    /// Closes the transaction to new records and offsets.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] if no transaction is open.
    pub fn close(&mut self) -> Result<()> {
        match self.phase {
            TransactionPhase::Idle | TransactionPhase::Beginning(_) => {
                Err(self.fatal_error.clone().unwrap_or_else(not_open_error))
            }
            _ => {
                self.current.is_closed = true;
                Ok(())
            }
        }
    }

    /// Marks the transaction as about to be aborted, so that its waiting batches fail.
    pub fn abandon(&mut self) {
        if matches!(self.phase, TransactionPhase::Open) {
            self.fail(ClientError::invalid("the transaction was aborted"));
        }
    }

    /// Commits the transaction. All of its batches must have completed.
    pub(crate) fn commit(&mut self, now: Duration) -> TxnOperationId {
        let committed = true;
        self.end(committed, now)
    }

    /// Aborts the transaction. All of its batches must have completed.
    pub(crate) fn abort(&mut self, now: Duration) -> TxnOperationId {
        let committed = false;
        self.end(committed, now)
    }

    /// Commits or aborts the transaction. All of its batches must have completed.
    pub fn end(&mut self, committed: bool, now: Duration) -> TxnOperationId {
        let waiting = self.register_operation(now);
        if !committed {
            self.abandon();
        }

        // After a stale epoch, the commit proceeds as an abort, to tell a timeout from being fenced.
        let cannot_commit = committed && self.must_abort() && !self.probe_for_timeout();
        let result = match self.phase {
            _ if self.fatal_error.is_some() => Err(self.rejection_error()),
            TransactionPhase::Idle | TransactionPhase::Beginning(_) => Err(not_open_error()),
            TransactionPhase::Open if cannot_commit => Err(self.abortable_error()),
            TransactionPhase::Ending { committed: true, .. } | TransactionPhase::Ended { committed: true }
                if !committed && !self.current.is_probing_timeout =>
            {
                let message = "the commit was sent, so the transaction cannot be aborted: commit it again";
                Err(ClientError::invalid(message))
            }
            TransactionPhase::Ending { committed: false, .. } | TransactionPhase::Ended { committed: false }
                if committed =>
            {
                Err(ClientError::invalid("the transaction was aborted, so it cannot be committed"))
            }
            TransactionPhase::Ending { waiting: Some(_), .. } => {
                Err(ClientError::invalid("the transaction is already ending"))
            }
            // An earlier call gave up waiting, but its request has succeeded since.
            TransactionPhase::Ended { .. } => {
                self.phase = TransactionPhase::Idle;
                Ok(())
            }
            TransactionPhase::Open | TransactionPhase::Ending { .. } => {
                self.current.is_probing_timeout &= committed;
                self.phase = TransactionPhase::Ending { committed, waiting: Some(waiting) };
                self.advance();
                return waiting.ticket;
            }
        };

        self.complete_operation(waiting, result);
        waiting.ticket
    }

    fn register_operation(&mut self, now: Duration) -> PendingTxnOperation {
        self.last_ticket += 1;
        PendingTxnOperation { ticket: TxnOperationId(self.last_ticket), deadline: now + self.max_block }
    }

    fn complete_operation(&mut self, waiting: PendingTxnOperation, result: Result<()>) {
        self.results.push((waiting.ticket, result));
    }

    /// Returns whether batches may be sent to a partition. If the partition must first be added to the transaction,
    /// schedules that request.
    pub(crate) fn may_write(&mut self, partition: &TopicPartition) -> bool {
        let may_write = self.uses_transaction_v2 || self.current.added_partitions.contains(partition);
        if !may_write && self.is_committable() && !self.current.partitions_to_add.contains(partition) {
            self.current.partitions_to_add.insert(partition.clone());
        }
        may_write
    }

    /// Records that a batch was sent, after which the coordinator may know about the transaction.
    pub(crate) fn on_batch_sent(&mut self, now: Duration) {
        self.current.started_at.get_or_insert(now);
    }

    /// Handles a record that was not written, after which the transaction can only be aborted. `was_sent` indicates
    /// that the record may have reached a broker. Returns the error, with its underlying cause if known.
    pub(crate) fn on_record_failed(&mut self, error: ClientError, was_sent: bool, now: Duration) -> ClientError {
        // Batches in flight behind a rejected batch are out of sequence, which is only a symptom.
        let is_symptom = error.code() == Some(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
        let error = match self.failure() {
            Some(cause) if is_symptom => cause,
            _ => self.with_timeout_hint(error, now),
        };
        if matches!(self.phase, TransactionPhase::Open) {
            self.current.may_have_late_requests |= was_sent;
            self.current.is_failed_by_record |= self.current.failure.is_none();
            self.fail(error.root_cause().clone());
        }
        error
    }

    fn fail(&mut self, error: ClientError) {
        self.current.partitions_to_add.clear();
        for offsets in std::mem::take(&mut self.current.offsets) {
            self.complete_operation(offsets.operation, Err(error.clone()));
        }
        self.current.failure.get_or_insert(error);
    }

    /// Fails all pending calls, because the producer is closed.
    pub(crate) fn shut_down(&mut self, closed: ClientError) {
        self.fail(closed.clone());
        if let Some(waiting) = self.pending_operation() {
            self.complete_operation(waiting, Err(closed.clone()));
        }
        self.phase = TransactionPhase::Idle;
        self.fatal_error = Some(closed);
    }

    fn pending_operation(&self) -> Option<PendingTxnOperation> {
        match self.phase {
            TransactionPhase::Beginning(waiting) => Some(waiting),
            TransactionPhase::Ending { waiting, .. } => waiting,
            _ => None,
        }
    }
}

fn not_open_error() -> ClientError {
    ClientError::invalid("no transaction is open: begin one first")
}
