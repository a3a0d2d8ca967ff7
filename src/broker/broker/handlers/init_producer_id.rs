//! InitProducerId (key 22): returns a producer id and epoch, which brokers use to detect duplicate batches. For a
//! transactional id, it also fences earlier producers with that id.
//!
//! Versions 0-5 are served.
//!   2  flexible     3  a producer may send its current id and epoch (KIP-360)     4  PRODUCER_FENCED
//!
//! Rules
//!   no transactional id   a new id with epoch 0
//!   transactional id      handled only by its coordinator: `coordinator/transactions/init.rs`
//!   current id and epoch  a producer must send both or neither, otherwise INVALID_REQUEST
//!   permissions           Write on the transactional id. Without a transactional id, IdempotentWrite on the cluster
//!                         or Write on any topic

use strandline_coordinator::ProducerIdAndEpoch;
use strandline_coordinator::transactions::init::InitTxnProducerRequest;
use strandline_protocol::ErrorCode;
use strandline_protocol::acl::{Operation, ResourceKind};
use strandline_protocol::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::TransactionCoordinator;

pub(super) async fn handle(
    transactions: &TransactionCoordinator,
    context: &RequestContext,
    request: InitProducerIdRequest,
) -> ApiHandlerOutcome<InitProducerIdResponse> {
    let refuse = |code: ErrorCode| {
        ApiHandlerOutcome::Reply(InitProducerIdResponse { error_code: code, producer_epoch: -1, ..Default::default() })
    };

    match &request.transactional_id {
        Some(id) if !context.authorize(Operation::Write, AuthorizerResource::transactional_id(id)) => {
            return refuse(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
        }
        // Write permission on at least one topic is enough for an idempotent producer.
        None if !context.may_on_any(Operation::Write, ResourceKind::Topic)
            && !context.authorize(Operation::IdempotentWrite, AuthorizerResource::CLUSTER) =>
        {
            return refuse(ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
        }
        _ => {}
    }

    // The current producer id and epoch must be sent together. -1 means absent.
    let producer = match (request.transactional_id, request.producer_id, request.producer_epoch) {
        (_, -1, epoch) if epoch != -1 => Err(ErrorCode::INVALID_REQUEST),
        (_, id, -1) if id != -1 => Err(ErrorCode::INVALID_REQUEST),
        (None, ..) => transactions.producer_ids.next().await.map(|id| ProducerIdAndEpoch { id, epoch: 0 }),
        (Some(transactional_id), id, epoch) => {
            let init = InitTxnProducerRequest {
                transactional_id: transactional_id.to_string(),
                timeout_ms: request.transaction_timeout_ms,
                current: (id != -1).then_some(ProducerIdAndEpoch { id, epoch }),
            };
            let answer = transactions.send_request(&transactional_id, |shard, token, now| shard.init(token, init, now));
            answer.await.and_then(|reply| reply)
        }
    };

    let response = match producer {
        Ok(ProducerIdAndEpoch { id, epoch }) => {
            InitProducerIdResponse { producer_id: id, producer_epoch: epoch, ..Default::default() }
        }
        Err(code) => {
            let needs_legacy_code = context.version < 4 && code == ErrorCode::PRODUCER_FENCED;
            return refuse(if needs_legacy_code { ErrorCode::INVALID_PRODUCER_EPOCH } else { code });
        }
    };
    ApiHandlerOutcome::Reply(response)
}
