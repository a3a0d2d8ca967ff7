//! InitProducerId for a transactional producer.
//!
//! Rules, in order
//! 1. An empty transactional ID gets INVALID_REQUEST.
//! 2. A timeout outside the range from 1 to `transaction.max.timeout.ms` gets INVALID_TRANSACTION_TIMEOUT.
//! 3. An unknown transactional ID gets a new producer ID with epoch 0.
//! 4. While another change is in flight, the response is CONCURRENT_TRANSACTIONS.
//! 5. A different producer ID gets PRODUCER_FENCED.
//! 6. An open transaction is aborted. The response is CONCURRENT_TRANSACTIONS, and the client retries.
//! 7. A request with no epoch or the current epoch gets the next epoch, or a new producer ID if epochs are exhausted.
//! 8. The previous epoch gets the current producer ID and epoch, because the first response was lost (KIP-360).
//! 9. Any other epoch gets PRODUCER_FENCED.

use strandline_protocol::ErrorCode;

use super::end::abort;
use super::shard::{TxnMetadataLookupResult, TxnRequestContext, TxnRequestDecision};
use super::transaction::{LAST_EPOCH, TransactionMetadata, TransactionState};
use crate::machine::ProducerIdAndEpoch;

/// An InitProducerId request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitTxnProducerRequest {
    /// The transactional ID.
    pub transactional_id: String,
    /// How long a transaction may be open, in milliseconds.
    pub timeout_ms: i32,
    /// The client's current producer ID and epoch, if it has them.
    pub current: Option<ProducerIdAndEpoch>,
}

/// The result of InitProducerId: the producer ID and epoch for the next transaction.
pub type InitTxnProducerReply = Result<ProducerIdAndEpoch, ErrorCode>;

/// Validates an InitProducerId request, and decides how to handle it.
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

    let transaction = match context.current {
        TxnMetadataLookupResult::Changing(_) => {
            return TxnRequestDecision::Reply(Err(ErrorCode::CONCURRENT_TRANSACTIONS));
        }
        TxnMetadataLookupResult::Settled(transaction) => transaction,
        TxnMetadataLookupResult::Unknown => {
            let Some(id) = context.unused_producer_id else { return TxnRequestDecision::NeedsProducerId };
            let transaction = TransactionMetadata::new(id, timeout_ms, context.now);
            let reply = Ok(transaction.producer);
            return TxnRequestDecision::Change(Box::new(transaction), reply);
        }
    };

    let producer = transaction.producer;
    // Also accept the previous producer ID, in case the response with its replacement was lost.
    let is_known = |requested: ProducerIdAndEpoch| {
        requested.id == producer.id || requested.id == transaction.previous_id && requested.epoch >= LAST_EPOCH
    };
    if !current.is_none_or(is_known) {
        return TxnRequestDecision::Reply(Err(ErrorCode::PRODUCER_FENCED));
    }
    // Abort the open transaction first. The error makes the client retry until the abort has completed.
    if transaction.state == TransactionState::Ongoing {
        return abort(transaction, context, Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    }

    let (next, last_epoch) = match current.map(|requested| requested.epoch) {
        requested if requested.is_none_or(|epoch| epoch == producer.epoch) => {
            let next = match (transaction.is_exhausted(), context.unused_producer_id) {
                (false, _) => ProducerIdAndEpoch { epoch: producer.epoch + 1, ..producer },
                (true, Some(id)) => ProducerIdAndEpoch { id, epoch: 0 },
                (true, None) => return TxnRequestDecision::NeedsProducerId,
            };
            (next, if requested.is_some() { producer.epoch } else { -1 })
        }
        // This is a retry of the request that last bumped the epoch, so do not bump it again.
        Some(epoch) if epoch == transaction.last_epoch => (producer, epoch),
        _ => return TxnRequestDecision::Reply(Err(ErrorCode::PRODUCER_FENCED)),
    };

    let renewed = transaction.after_init_producer(next, last_epoch, timeout_ms, context.now);
    TxnRequestDecision::Change(Box::new(renewed), Ok(next))
}
