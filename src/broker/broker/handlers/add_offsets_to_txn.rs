//! AddOffsetsToTxn (key 25): adds a group's `__consumer_offsets` partition to a transaction. This may start the
//! transaction.
//!
//! Versions 0-4 are served.
//!   2  PRODUCER_FENCED     3  flexible     4  TRANSACTION_ABORTABLE
//!
//! The rules are in the coordinator: `coordinator/transactions/partitions.rs`.

use std::collections::BTreeSet;

use strandline_common::ids::TopicPartition;
use strandline_coordinator::ProducerIdAndEpoch;
use strandline_coordinator::transactions::partitions::AddTxnPartitionsRequest;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::topics::OFFSETS;
use crate::coordinators::{GroupCoordinator, TransactionCoordinator};

pub(super) async fn handle(
    transactions: &TransactionCoordinator,
    context: &RequestContext,
    request: AddOffsetsToTxnRequest,
) -> ApiHandlerOutcome<AddOffsetsToTxnResponse> {
    let code = match context.component::<GroupCoordinator>().partition_of(&request.group_id).await {
        Err(code) => code,
        Ok(partition) => {
            let add_request = AddTxnPartitionsRequest {
                transactional_id: request.transactional_id.to_string(),
                producer: ProducerIdAndEpoch { id: request.producer_id, epoch: request.producer_epoch },
                partitions: BTreeSet::from([TopicPartition::new(OFFSETS.name, partition)]),
                // The transaction version: clients that use version 2 (KIP-890) do not send this request.
                version: 0,
            };
            let verify_only = false;
            let results = transactions.add_partitions(add_request, verify_only).await;
            results.first().map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |(_, code)| *code)
        }
    };

    let needs_legacy_code = context.version < 2 && code == ErrorCode::PRODUCER_FENCED;
    let error_code = if needs_legacy_code { ErrorCode::INVALID_PRODUCER_EPOCH } else { code };
    ApiHandlerOutcome::Reply(AddOffsetsToTxnResponse { error_code, ..Default::default() })
}
