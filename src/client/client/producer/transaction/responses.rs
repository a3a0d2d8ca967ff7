//! Applies responses to the transaction state machine.
//!
//! | response | effect |
//! |---|---|
//! | none, or a transient error | the request is retried for as long as it is needed |
//! | stale epoch, from the transaction coordinator | another producer has taken over, so this producer is fenced |
//! | stale epoch, for the offsets of a transaction that has written nothing | this producer is fenced |
//! | stale epoch, for a commit with `transaction.version` 2 | an abort follows, which distinguishes fencing from a timeout |
//! | no open transaction, for an abort | the abort succeeds |
//! | any other error, for a commit | nothing is committed, unless an earlier attempt got no response |
//! | any other error | the call fails, or the transaction can only be aborted |

use std::time::Duration;

use strandline_common::ids::TopicPartition;
use strandline_network::config::Backoff;
use strandline_network::offsets;
use strandline_protocol::{ApiKey, ErrorCode};

use super::requests::uses_transaction_v2;
use super::{
    CONCURRENT_OFFSETS_BACKOFF, CONCURRENT_TXN_BACKOFF, InFlightTxnRequest, ProducerIdAndEpoch, SentTxnRequest,
    TransactionPhase, TxnResponse, TxnStateMachine,
};
use crate::{ClientError, Result};

/// The errors returned for a stale epoch, or after the coordinator has ended the transaction.
const OLD_EPOCH: [ErrorCode; 3] =
    [ErrorCode::INVALID_PRODUCER_EPOCH, ErrorCode::PRODUCER_FENCED, ErrorCode::INVALID_TXN_STATE];

impl TxnStateMachine {
    /// Handles the response to the request from [`TxnStateMachine::next_request`], or the request's failure.
    pub(crate) fn on_response(&mut self, now: Duration, result: Result<TxnResponse>) {
        let Some(SentTxnRequest { request: txn_request, sent_at }) = self.in_flight.take() else { return };
        let has_response = result.is_ok();
        let result = result.and_then(|response| match response.error() {
            ErrorCode::NONE => Ok(response),
            code => {
                let error = ClientError::kafka(code, self.describe_request(&txn_request, code))
                    .for_request(api_of(&txn_request));
                Err(offsets::with_commit_advice(error))
            }
        });

        match result {
            Ok(response) => {
                self.reset_backoff();
                self.on_success(txn_request, sent_at, response);
            }
            Err(error) => {
                if is_inconclusive(&error) {
                    self.note_possible_late_request(&txn_request, sent_at);
                }
                if error.retriable() {
                    self.back_off(&txn_request, now, error);
                } else {
                    self.reset_backoff();
                    let error = self.with_timeout_hint(error, now);
                    self.on_rejection(txn_request, error, has_response);
                }
            }
        }

        self.advance();
    }

    /// Describes the request for an error message, including its topics or group after an authorization failure.
    fn describe_request(&self, txn_request: &InFlightTxnRequest, code: ErrorCode) -> String {
        let resource = match (code, txn_request, self.current.offsets.front()) {
            (ErrorCode::TOPIC_AUTHORIZATION_FAILED, InFlightTxnRequest::AddPartitions(partitions), _) => {
                format!(" for topic {}", topic_names(partitions.iter()))
            }
            (ErrorCode::TOPIC_AUTHORIZATION_FAILED, _, Some(commit)) => {
                format!(" for topic {}", topic_names(commit.offsets.keys()))
            }
            (ErrorCode::GROUP_AUTHORIZATION_FAILED, _, Some(commit)) => {
                format!(" for group {}", commit.committer.group)
            }
            _ => String::new(),
        };
        format!("{} of transactional.id {}{resource}", api_of(txn_request), self.id)
    }

    fn reset_backoff(&mut self) {
        self.failures = 0;
        self.last_error = None;
        self.not_before = Duration::ZERO;
    }

    fn back_off(&mut self, txn_request: &InFlightTxnRequest, now: Duration, error: ClientError) {
        let initial = match (error.code(), txn_request) {
            (Some(ErrorCode::CONCURRENT_TRANSACTIONS), InFlightTxnRequest::CommitOffsets) => {
                CONCURRENT_OFFSETS_BACKOFF.min(self.retry.initial)
            }
            (Some(ErrorCode::CONCURRENT_TRANSACTIONS), _) => CONCURRENT_TXN_BACKOFF.min(self.retry.initial),
            _ => self.retry.initial,
        };
        self.failures += 1;
        self.not_before = now + Backoff { initial, ..self.retry }.with_jitter(self.failures, self.jitter.next_value());
        self.last_error = Some(error);
    }

    /// Records that the coordinator may still process a request that appeared to fail.
    fn note_possible_late_request(&mut self, txn_request: &InFlightTxnRequest, sent_at: Duration) {
        match txn_request {
            InFlightTxnRequest::Features | InFlightTxnRequest::Init => return,
            InFlightTxnRequest::AddPartitions(_)
            | InFlightTxnRequest::AddOffsets
            | InFlightTxnRequest::CommitOffsets => {
                self.current.started_at.get_or_insert(sent_at);
            }
            InFlightTxnRequest::End { .. } => self.current.is_outcome_unknown = true,
        }
        self.current.may_have_late_requests = true;
    }

    /// Applies the successful response to `txn_request`. `sent_at` is when that request was sent.
    fn on_success(&mut self, txn_request: InFlightTxnRequest, sent_at: Duration, response: TxnResponse) {
        match (txn_request, response) {
            (InFlightTxnRequest::Features, TxnResponse::Features(response)) => {
                self.uses_transaction_v2 = uses_transaction_v2(&response);
                self.has_fetched_txn_version = true;
            }
            (InFlightTxnRequest::Init, TxnResponse::Init(response)) => {
                self.identity = Some(ProducerIdAndEpoch { id: response.producer_id, epoch: response.producer_epoch });
                self.needs_new_epoch = false;
                // Fetch `transaction.version` again before the next InitProducerId.
                self.has_fetched_txn_version = false;
            }
            (InFlightTxnRequest::AddPartitions(partitions), _) => {
                self.current.started_at.get_or_insert(sent_at);
                self.current.partitions_to_add.retain(|partition| !partitions.contains(partition));
                self.current.added_partitions.extend(partitions);
            }
            (InFlightTxnRequest::AddOffsets, _) => {
                self.current.started_at.get_or_insert(sent_at);
                if let Some(first) = self.current.offsets.front_mut() {
                    first.is_group_added = true;
                }
            }
            (InFlightTxnRequest::CommitOffsets, _) => {
                self.current.started_at.get_or_insert(sent_at);
                if let Some(first) = self.current.offsets.pop_front() {
                    self.complete_operation(first.operation, Ok(()));
                }
            }
            (InFlightTxnRequest::End { .. }, TxnResponse::End(response)) => {
                // With transaction version 2, EndTxn returns the producer id and epoch for the next transaction.
                if response.producer_id >= 0 {
                    self.identity =
                        Some(ProducerIdAndEpoch { id: response.producer_id, epoch: response.producer_epoch });
                }
                self.unresolved_commit_flag = None;
                match self.phase {
                    TransactionPhase::Ending { committed: true, .. } if self.current.is_probing_timeout => {
                        self.on_timeout_confirmed()
                    }
                    _ => self.on_transaction_ended(),
                }
            }
            (txn_request, response) => debug_assert!(false, "{response:?} does not answer {txn_request:?}"),
        }
    }

    /// Handles a non-retriable error. `has_response` is set if the error came from a broker's response.
    fn on_rejection(&mut self, txn_request: InFlightTxnRequest, error: ClientError, has_response: bool) {
        self.initialize_until = None;

        let is_fenced = matches!(error.code(), Some(ErrorCode::PRODUCER_FENCED | ErrorCode::INVALID_PRODUCER_EPOCH));
        match txn_request {
            // A transaction that has written nothing cannot have timed out.
            InFlightTxnRequest::CommitOffsets if is_fenced && self.current.started_at.is_none() => self.fence(),
            InFlightTxnRequest::CommitOffsets => self.fail(error),
            // With transaction version 2, a stale epoch means either a timeout or fencing. An abort tells which.
            InFlightTxnRequest::End { committed: true }
                if self.uses_transaction_v2
                    && matches!(self.phase, TransactionPhase::Ending { .. })
                    && is_old_epoch(&error) =>
            {
                self.fail(error);
                self.probe_for_timeout();
            }
            _ if is_fenced => self.fence(),
            InFlightTxnRequest::AddPartitions(_) | InFlightTxnRequest::AddOffsets => {
                self.needs_new_epoch |= is_unknown_producer(&error);
                self.fail(error);
            }
            InFlightTxnRequest::Features | InFlightTxnRequest::Init => self.fail_waiting_call(error),
            InFlightTxnRequest::End { committed } => self.on_end_txn_rejected(committed, error, has_response),
        }
    }

    /// Handles a non-retriable EndTxn failure. `committed` is the outcome that the request asked for, and
    /// `has_response` is set if the error came from the coordinator.
    fn on_end_txn_rejected(&mut self, committed: bool, error: ClientError, has_response: bool) {
        match self.phase {
            TransactionPhase::Ending { committed: true, .. } => {
                // If the commit may have taken effect, fail only the call, so that the caller can repeat the commit.
                let may_have_committed = if has_response {
                    error.code() == Some(ErrorCode::UNKNOWN_SERVER_ERROR)
                } else {
                    self.current.is_outcome_unknown
                };
                if may_have_committed { self.fail_waiting_call(error) } else { self.on_commit_rejected(error) }
            }
            // The coordinator has no open transaction, so there is nothing left to abort.
            TransactionPhase::Ending { .. } | TransactionPhase::Beginning(_) if is_no_transaction_open(&error) => {
                self.unresolved_commit_flag = None;
                if is_unknown_producer(&error) {
                    self.needs_new_epoch = true;
                } else if self.uses_transaction_v2 {
                    // The transaction has ended, but the new epoch is unknown. If it was committed, repeating the
                    // commit returns the epoch.
                    if matches!(self.phase, TransactionPhase::Beginning(_)) && !committed {
                        self.unresolved_commit_flag = Some(true);
                    } else {
                        self.needs_new_epoch = true;
                    }
                }
                self.on_transaction_ended();
            }
            _ => self.fail_waiting_call(error),
        }
    }

    /// With `transaction.version` 2, turns the EndTxn of a transaction that failed with a stale epoch into an abort,
    /// whose result distinguishes a timeout from being fenced. Returns whether EndTxn will abort for this reason.
    pub(super) fn probe_for_timeout(&mut self) -> bool {
        let is_epoch = self.current.failure.as_ref().is_some_and(is_old_epoch);
        self.current.is_probing_timeout |= is_epoch && self.uses_transaction_v2 && self.current.started_at.is_some();
        self.current.is_probing_timeout
    }

    /// Handles the success of the abort requested by `probe_for_timeout`: the producer was not fenced, so the
    /// transaction timed out.
    fn on_timeout_confirmed(&mut self) {
        self.current.has_timed_out = true;
        self.current.is_probing_timeout = false;
        self.current.started_at = None;
        match self.pending_operation() {
            Some(waiting) => {
                self.phase = TransactionPhase::Open;
                let error = self.abortable_error();
                self.complete_operation(waiting, Err(error));
            }
            None => self.phase = TransactionPhase::Ended { committed: false },
        }
    }

    /// Fails the waiting call. A transaction that was ending stays in that phase, so the call can be retried.
    fn fail_waiting_call(&mut self, error: ClientError) {
        let Some(waiting) = self.pending_operation() else { return };
        match &mut self.phase {
            TransactionPhase::Ending { waiting, .. } => *waiting = None,
            _ => self.phase = TransactionPhase::Idle,
        }
        self.complete_operation(waiting, Err(error));
    }

    /// Handles a rejected commit, after which the transaction can only be aborted.
    fn on_commit_rejected(&mut self, error: ClientError) {
        let Some(waiting) = self.pending_operation() else { return };
        self.phase = TransactionPhase::Open;
        self.current.is_probing_timeout = false;
        self.fail(error.clone());
        self.complete_operation(waiting, Err(error));
    }

    /// Marks the producer as fenced, which is permanent.
    fn fence(&mut self) {
        let cause = if self.current.has_timed_out && !self.uses_transaction_v2 {
            self.timeout_message()
        } else {
            "another producer or an administrator has taken over its transactional.id".to_owned()
        };
        let advice = format!("{cause}: close this producer, and create a new one");
        let context = format!("producer of transactional.id {}", self.id);
        let error = ClientError::with_message(ErrorCode::PRODUCER_FENCED, context, Some(&advice));

        self.fail(error.clone());
        if let Some(waiting) = self.pending_operation() {
            self.complete_operation(waiting, Err(error.clone()));
        }
        self.phase = TransactionPhase::Idle;
        self.fatal_error = Some(error);
    }

    fn timeout_message(&self) -> String {
        format!("the transaction was open for longer than transaction.timeout.ms ({} ms)", self.timeout_ms)
    }

    /// Adds an explanation to a stale-epoch error if the transaction has exceeded its timeout.
    pub(super) fn with_timeout_hint(&mut self, mut error: ClientError, now: Duration) -> ClientError {
        let timeout = Duration::from_millis(self.timeout_ms.max(0).unsigned_abs().into());
        let is_late = self.current.started_at.is_some_and(|since| now >= since + timeout);
        if let ClientError::Kafka { code, message, .. } = &mut error
            && is_late
            && OLD_EPOCH.contains(code)
        {
            self.current.has_timed_out = true;
            *message = Some(format!("{}, so the broker has aborted it", self.timeout_message()).into());
        }
        error
    }

    /// Returns the error for committing a transaction that can only be aborted.
    pub(super) fn abortable_error(&self) -> ClientError {
        let cause = match &self.current.failure {
            Some(failure) if !self.current.has_timed_out => failure.to_string(),
            _ => self.timeout_message(),
        };
        let advice = format!("{cause}; nothing is committed: abort the transaction, and send its records again");
        ClientError::with_message(ErrorCode::TRANSACTION_ABORTABLE, "commit", Some(&advice))
    }
}

/// Returns whether the coordinator may process the request even though it failed with this error.
fn is_inconclusive(error: &ClientError) -> bool {
    match error {
        ClientError::Timeout { .. } | ClientError::Disconnected { .. } | ClientError::Response { .. } => true,
        ClientError::Kafka { code, .. } => {
            let is_refusal =
                [ErrorCode::CONCURRENT_TRANSACTIONS, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS].contains(code);
            code.retriable() && !is_refusal || *code == ErrorCode::UNKNOWN_SERVER_ERROR
        }
        _ => false,
    }
}

fn is_old_epoch(error: &ClientError) -> bool {
    error.code().is_some_and(|code| OLD_EPOCH.contains(&code))
}

/// Returns whether the coordinator has no state for the producer.
fn is_unknown_producer(error: &ClientError) -> bool {
    matches!(error.code(), Some(ErrorCode::INVALID_PRODUCER_ID_MAPPING | ErrorCode::UNKNOWN_PRODUCER_ID))
}

/// Returns whether an abort was rejected because no transaction is open.
fn is_no_transaction_open(error: &ClientError) -> bool {
    error.code() == Some(ErrorCode::INVALID_TXN_STATE) || is_unknown_producer(error)
}

/// Returns the error for the remaining records of a failed transaction. It is marked as collateral if a single record
/// was at fault.
pub(super) fn for_other_records(error: ClientError) -> ClientError {
    const RECORD_ERRORS: [ErrorCode; 4] = [
        ErrorCode::MESSAGE_TOO_LARGE,
        ErrorCode::RECORD_LIST_TOO_LARGE,
        ErrorCode::INVALID_RECORD,
        ErrorCode::INVALID_TIMESTAMP,
    ];
    match &error {
        ClientError::Invalid(_) => error.collateral(),
        ClientError::Kafka { code, .. } if RECORD_ERRORS.contains(code) => error.collateral(),
        _ => error,
    }
}

fn api_of(txn_request: &InFlightTxnRequest) -> ApiKey {
    match txn_request {
        InFlightTxnRequest::Features => ApiKey::ApiVersions,
        InFlightTxnRequest::Init => ApiKey::InitProducerId,
        InFlightTxnRequest::AddPartitions(_) => ApiKey::AddPartitionsToTxn,
        InFlightTxnRequest::AddOffsets => ApiKey::AddOffsetsToTxn,
        InFlightTxnRequest::CommitOffsets => ApiKey::TxnOffsetCommit,
        InFlightTxnRequest::End { .. } => ApiKey::EndTxn,
    }
}

fn topic_names<'a>(partitions: impl Iterator<Item = &'a TopicPartition>) -> String {
    let mut names: Vec<&str> = partitions.map(|partition| partition.topic.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    names.join(" or ")
}
