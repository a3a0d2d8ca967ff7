//! EndTxn, and transactions that the coordinator aborts itself: after their time-out, or because the same transactional
//! id begins again with InitProducerId.
//!
//! Rules
//!   another producer id      INVALID_PRODUCER_ID_MAPPING
//!   another epoch            PRODUCER_FENCED
//!   a change is under way    CONCURRENT_TRANSACTIONS. With `transaction.version` 2 this comes first, because the client
//!                            may have the producer that the change is about to set
//!
//! ```text
//!                  old client           transaction.version 2: repeat = the epoch before the current one
//! state            commit    abort      commit    its repeat    abort     its repeat
//! Ongoing          commits   aborts     commits   fenced        aborts    fenced
//! CompleteCommit   OK        invalid    invalid   OK            aborts    invalid
//! CompleteAbort    invalid   OK         invalid   invalid       aborts    OK
//! Empty            invalid   invalid    invalid   fenced        aborts    fenced
//! ```
//! "invalid" is INVALID_TXN_STATE. An abort without any partition raises the epoch: a client sends it if its first write
//! failed, and that write may still arrive.

use strandline_protocol::ErrorCode;

use super::shard::{TxnMetadataLookupResult, TxnRequestContext, TxnRequestDecision};
use super::transaction::{LAST_EPOCH, RAISES_EPOCH, TransactionMetadata, TransactionOutcome, TransactionState};
use crate::machine::ProducerIdAndEpoch;

/// An EndTxn request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndTransactionRequest {
    /// The transactional id.
    pub transactional_id: String,
    /// The client's producer.
    pub producer: ProducerIdAndEpoch,
    /// Whether to commit. Otherwise the transaction is aborted.
    pub committed: bool,
    /// The `transaction.version` whose protocol the client follows: 2 from version 5 of the request on.
    pub version: i16,
}

/// The producer for the next transaction, if the client's protocol returns it; or the error.
pub type EndTransactionReply = Result<Option<ProducerIdAndEpoch>, ErrorCode>;

/// Decides a request.
pub(super) fn decide(
    context: &TxnRequestContext<'_>,
    request: &EndTransactionRequest,
) -> TxnRequestDecision<EndTransactionReply> {
    let reject = |code| TxnRequestDecision::Reply(Err(code));
    if request.transactional_id.is_empty() {
        return reject(ErrorCode::INVALID_REQUEST);
    }
    let raises_epoch = request.version >= RAISES_EPOCH;
    let (transaction, is_changing) = match context.known {
        TxnMetadataLookupResult::Never => return reject(ErrorCode::INVALID_PRODUCER_ID_MAPPING),
        TxnMetadataLookupResult::Changing(_) if raises_epoch => return reject(ErrorCode::CONCURRENT_TRANSACTIONS),
        TxnMetadataLookupResult::Changing(None) => return reject(ErrorCode::CONCURRENT_TRANSACTIONS),
        TxnMetadataLookupResult::Changing(Some(transaction)) => (transaction, true),
        TxnMetadataLookupResult::Settled(transaction) => (transaction, false),
    };
    let (producer, given) = (transaction.producer, request.producer);
    // The repeat of a request whose answer was lost. Its epoch may have been the last one of the previous producer id.
    let is_complete = matches!(transaction.state, TransactionState::CompleteCommit | TransactionState::CompleteAbort);
    let is_next = given.id == producer.id && i32::from(given.epoch) + 1 == i32::from(producer.epoch);
    let is_rotated =
        given == ProducerIdAndEpoch { id: transaction.previous_id, epoch: LAST_EPOCH } && producer.epoch == 0;
    let is_retry = raises_epoch && is_complete && (is_next || is_rotated);
    if given.id != producer.id && !is_retry {
        return reject(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    }
    if given.epoch != producer.epoch && !is_retry {
        return reject(ErrorCode::PRODUCER_FENCED);
    }
    if is_changing {
        return reject(ErrorCode::CONCURRENT_TRANSACTIONS);
    }
    let is_same_outcome = match transaction.state {
        TransactionState::CompleteCommit => request.committed,
        TransactionState::CompleteAbort => !request.committed,
        _ => false,
    };
    match transaction.state {
        TransactionState::Ongoing => {}
        _ if is_retry && is_same_outcome => return TxnRequestDecision::Reply(Ok(Some(producer))),
        _ if !raises_epoch && is_same_outcome => return TxnRequestDecision::Reply(Ok(None)),
        _ if raises_epoch && !is_retry && !request.committed => {}
        _ => return reject(ErrorCode::INVALID_TXN_STATE),
    }
    let outcome = TransactionOutcome { committed: request.committed, version: request.version, by_coordinator: false };
    match end(transaction, outcome, context) {
        Some(next) => {
            let reply = Ok(raises_epoch.then(|| next.next_producer()));
            TxnRequestDecision::Change(next, reply)
        }
        None => TxnRequestDecision::NeedsId,
    }
}

/// Decides that the coordinator aborts an open transaction. `reply` follows when this is in the log.
pub(super) fn abort<T>(
    transaction: &TransactionMetadata,
    context: &TxnRequestContext<'_>,
    reply: T,
) -> TxnRequestDecision<T> {
    let outcome = TransactionOutcome { committed: false, version: context.level, by_coordinator: true };
    match end(transaction, outcome, context) {
        Some(next) => TxnRequestDecision::Change(next, reply),
        None => TxnRequestDecision::NeedsId,
    }
}

/// Returns the state with a decided outcome; `None` if that needs a new producer id and none is available.
fn end(
    transaction: &TransactionMetadata,
    outcome: TransactionOutcome,
    context: &TxnRequestContext<'_>,
) -> Option<Box<TransactionMetadata>> {
    let next_id = match outcome.version >= RAISES_EPOCH && transaction.is_exhausted() {
        true => Some(context.fresh?),
        false => None,
    };
    Some(Box::new(transaction.decided(outcome, next_id, context.now)))
}
