//! EndTxn (key 26): commits or aborts a transaction. The response waits until the markers are written, so that a read
//! after a commit sees the records. If the markers are slow, the response is sent earlier, because the outcome is
//! already decided.
//!
//! Versions 0-5 are served.
//!   2  PRODUCER_FENCED     3  flexible     4  TRANSACTION_ABORTABLE     5  the epoch is bumped and returned
//!
//! The rules are in the coordinator: `coordinator/transactions/end.rs`.

use strandline_coordinator::ProducerIdAndEpoch;
use strandline_coordinator::transactions::end::EndTransactionRequest;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::end_txn::{EndTxnRequest, EndTxnResponse};

use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::TransactionCoordinator;

pub(super) async fn handle(
    transactions: &TransactionCoordinator,
    context: &RequestContext,
    request: EndTxnRequest,
) -> ApiHandlerOutcome<EndTxnResponse> {
    let end = EndTransactionRequest {
        transactional_id: request.transactional_id.to_string(),
        producer: ProducerIdAndEpoch { id: request.producer_id, epoch: request.producer_epoch },
        committed: request.committed,
        // Transaction version 2 (KIP-890) bumps the producer epoch at the end of every transaction.
        version: if context.version >= 5 { 2 } else { 0 },
    };

    let ending = transactions.send_request(&request.transactional_id, |shard, token, now| shard.end(token, end, now));
    let reply = match ending.await.and_then(|reply| reply) {
        // Wait for the markers, so that a read after the commit sees the records.
        Ok(ended) => transactions.wait_for_markers(&request.transactional_id).await.map(|()| ended),
        error => error,
    };

    let response = match reply {
        Ok(Some(ProducerIdAndEpoch { id, epoch })) => {
            EndTxnResponse { producer_id: id, producer_epoch: epoch, ..Default::default() }
        }
        Ok(None) => EndTxnResponse::default(),
        Err(code) => {
            let needs_legacy_code = context.version < 2 && code == ErrorCode::PRODUCER_FENCED;
            let error_code = if needs_legacy_code { ErrorCode::INVALID_PRODUCER_EPOCH } else { code };
            EndTxnResponse { error_code, ..Default::default() }
        }
    };
    ApiHandlerOutcome::Reply(response)
}
