//! EndTxn, and aborts that the coordinator initiates: when a transaction times out, or when InitProducerId is called
//! again for its transactional ID.
//!
//! Rules
//! - A different producer ID gets INVALID_PRODUCER_ID_MAPPING.
//! - A different epoch gets PRODUCER_FENCED.
//! - While another change is in flight, the response is CONCURRENT_TRANSACTIONS. With `transaction.version` 2 this is
//!   checked first, because the client may already hold the producer ID and epoch that the change is about to set.
//!
//! ```text
//!                  old client           transaction.version 2 (a retry carries the previous epoch)
//! state            commit    abort      commit    commit retry  abort     abort retry
//! Ongoing          commits   aborts     commits   fenced        aborts    fenced
//! CompleteCommit   OK        invalid    invalid   OK            aborts    invalid
//! CompleteAbort    invalid   OK         invalid   invalid       aborts    OK
//! Empty            invalid   invalid    invalid   fenced        aborts    fenced
//! ```
//!
//! "invalid" is INVALID_TXN_STATE. An abort without any partitions still bumps the epoch: a client sends one if its
//! first write failed, and that write may still arrive.

use strandline_protocol::ErrorCode;

use super::shard::{TxnMetadataLookupResult, TxnRequestContext, TxnRequestDecision};
use super::transaction::{EPOCH_BUMP_VERSION, LAST_EPOCH, TransactionMetadata, TransactionOutcome, TransactionState};
use crate::machine::ProducerIdAndEpoch;

/// An EndTxn request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndTransactionRequest {
    /// The transactional ID.
    pub transactional_id: String,
    /// The client's producer ID and epoch.
    pub producer: ProducerIdAndEpoch,
    /// `true` to commit the transaction, `false` to abort it.
    pub committed: bool,
    /// The `transaction.version` protocol that the client uses: 2 for request version 5 and later.
    pub version: i16,
}

/// The result of EndTxn: the producer ID and epoch for the next transaction, if the client's protocol returns them.
pub type EndTransactionReply = Result<Option<ProducerIdAndEpoch>, ErrorCode>;

/// Validates an EndTxn request, and decides how to handle it.
pub(super) fn decide(
    context: &TxnRequestContext<'_>,
    request: &EndTransactionRequest,
) -> TxnRequestDecision<EndTransactionReply> {
    let reject = |code| TxnRequestDecision::Reply(Err(code));
    if request.transactional_id.is_empty() {
        return reject(ErrorCode::INVALID_REQUEST);
    }

    let bumps_epoch = request.version >= EPOCH_BUMP_VERSION;
    let (transaction, is_changing) = match context.current {
        TxnMetadataLookupResult::Unknown => return reject(ErrorCode::INVALID_PRODUCER_ID_MAPPING),
        TxnMetadataLookupResult::Changing(_) if bumps_epoch => return reject(ErrorCode::CONCURRENT_TRANSACTIONS),
        TxnMetadataLookupResult::Changing(None) => return reject(ErrorCode::CONCURRENT_TRANSACTIONS),
        TxnMetadataLookupResult::Changing(Some(transaction)) => (transaction, true),
        TxnMetadataLookupResult::Settled(transaction) => (transaction, false),
    };

    let producer = transaction.producer;
    let requested = request.producer;
    // Detect a retry after a lost response. If the original request exhausted the epochs, the retry carries the
    // previous producer ID.
    let is_epoch_bumped = requested.id == producer.id && i32::from(requested.epoch) + 1 == i32::from(producer.epoch);
    let is_id_replaced =
        requested == ProducerIdAndEpoch { id: transaction.previous_id, epoch: LAST_EPOCH } && producer.epoch == 0;
    let is_retry = bumps_epoch && transaction.state.is_complete() && (is_epoch_bumped || is_id_replaced);

    if requested.id != producer.id && !is_retry {
        return reject(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    }
    if requested.epoch != producer.epoch && !is_retry {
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
        // A retry of a completed EndTxn succeeds again if it asks for the same outcome.
        _ if is_retry && is_same_outcome => return TxnRequestDecision::Reply(Ok(Some(producer))),
        _ if !bumps_epoch && is_same_outcome => return TxnRequestDecision::Reply(Ok(None)),
        // With `transaction.version` 2, a producer may abort without knowing whether its transaction has started.
        _ if bumps_epoch && !is_retry && !request.committed => {}
        _ => return reject(ErrorCode::INVALID_TXN_STATE),
    }

    let outcome = TransactionOutcome { committed: request.committed, version: request.version, by_coordinator: false };
    match end(transaction, outcome, context) {
        Some(next) => {
            let reply = Ok(bumps_epoch.then(|| next.next_producer()));
            TxnRequestDecision::Change(next, reply)
        }
        None => TxnRequestDecision::NeedsProducerId,
    }
}

/// Decides a coordinator-initiated abort of an open transaction. `reply` is sent once the abort is written.
pub(super) fn abort<T>(
    transaction: &TransactionMetadata,
    context: &TxnRequestContext<'_>,
    reply: T,
) -> TxnRequestDecision<T> {
    let outcome = TransactionOutcome { committed: false, version: context.transaction_version, by_coordinator: true };
    match end(transaction, outcome, context) {
        Some(next) => TxnRequestDecision::Change(next, reply),
        None => TxnRequestDecision::NeedsProducerId,
    }
}

/// Returns the `PrepareCommit` or `PrepareAbort` state, or `None` if that requires a new producer ID and none is
/// available.
fn end(
    transaction: &TransactionMetadata,
    outcome: TransactionOutcome,
    context: &TxnRequestContext<'_>,
) -> Option<Box<TransactionMetadata>> {
    let needs_new_id = outcome.version >= EPOCH_BUMP_VERSION && transaction.is_exhausted();
    let next_id = if needs_new_id { Some(context.unused_producer_id?) } else { None };
    Some(Box::new(transaction.after_prepare(outcome, next_id, context.now)))
}
