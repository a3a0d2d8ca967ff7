//! InitProducerId with a transactional id.
//!
//! Rules, in this order
//!   the id is empty                     INVALID_REQUEST
//!   the time-out                        INVALID_TRANSACTION_TIMEOUT unless it is from 1 to transaction.max.timeout.ms
//!   an unknown id                       a new producer id with epoch 0
//!   a change is under way               CONCURRENT_TRANSACTIONS
//!   another producer id is given        PRODUCER_FENCED
//!   a transaction is open               it is aborted, and the answer is CONCURRENT_TRANSACTIONS: the client repeats the
//!                                       request
//!   no epoch, or the current one        the next epoch; after the last one a new producer id
//!   the epoch before                    the current producer again, because the first answer was lost (KIP-360)
//!   another epoch                       PRODUCER_FENCED

use strandline_protocol::ErrorCode;

use super::end::abort;
use super::shard::{TxnMetadataLookupResult, TxnRequestContext, TxnRequestDecision};
use super::transaction::{LAST_EPOCH, TransactionMetadata, TransactionState};
use crate::machine::ProducerIdAndEpoch;

/// An InitProducerId request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitTxnProducerRequest {
    /// The transactional id.
    pub transactional_id: String,
    /// How long a transaction may be open, in milliseconds.
    pub timeout_ms: i32,
    /// The client's current producer, if it has one.
    pub current: Option<ProducerIdAndEpoch>,
}

/// The producer for the next transaction, or the error.
pub type InitTxnProducerReply = Result<ProducerIdAndEpoch, ErrorCode>;

/// Decides a request.
pub(super) fn decide(
    context: &TxnRequestContext<'_>,
    request: &InitTxnProducerRequest,
    max_timeout_ms: i64,
) -> TxnRequestDecision<InitTxnProducerReply> {
    let InitTxnProducerRequest { timeout_ms, current, .. } = *request;
    if request.transactional_id.is_empty() {
        return TxnRequestDecision::Reply(Err(ErrorCode::INVALID_REQUEST));
    }
    if timeout_ms <= 0 || i64::from(timeout_ms) > max_timeout_ms {
        return TxnRequestDecision::Reply(Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT));
    }
    let transaction = match context.known {
        TxnMetadataLookupResult::Changing(_) => {
            return TxnRequestDecision::Reply(Err(ErrorCode::CONCURRENT_TRANSACTIONS));
        }
        TxnMetadataLookupResult::Settled(transaction) => transaction,
        TxnMetadataLookupResult::Never => {
            let Some(id) = context.fresh else { return TxnRequestDecision::NeedsId };
            let transaction = TransactionMetadata::new(id, timeout_ms, context.now);
            let reply = Ok(transaction.producer);
            return TxnRequestDecision::Change(Box::new(transaction), reply);
        }
    };
    let producer = transaction.producer;
    // The answer with a new producer id may have been lost.
    let is_known = |given: ProducerIdAndEpoch| {
        given.id == producer.id || given.id == transaction.previous_id && given.epoch >= LAST_EPOCH
    };
    if !current.is_none_or(is_known) {
        return TxnRequestDecision::Reply(Err(ErrorCode::PRODUCER_FENCED));
    }
    if transaction.state == TransactionState::Ongoing {
        return abort(transaction, context, Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    }
    let (next, last_epoch) = match current.map(|given| given.epoch) {
        given if given.is_none_or(|epoch| epoch == producer.epoch) => {
            let next = match (transaction.is_exhausted(), context.fresh) {
                (false, _) => ProducerIdAndEpoch { epoch: producer.epoch + 1, ..producer },
                (true, Some(id)) => ProducerIdAndEpoch { id, epoch: 0 },
                (true, None) => return TxnRequestDecision::NeedsId,
            };
            (next, if given.is_some() { producer.epoch } else { -1 })
        }
        Some(epoch) if epoch == transaction.last_epoch => (producer, epoch),
        _ => return TxnRequestDecision::Reply(Err(ErrorCode::PRODUCER_FENCED)),
    };
    let renewed = transaction.renewed(next, last_epoch, timeout_ms, context.now);
    TxnRequestDecision::Change(Box::new(renewed), Ok(next))
}
