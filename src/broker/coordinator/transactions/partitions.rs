//! AddPartitionsToTxn and AddOffsetsToTxn record the partitions that a transaction writes to, because each one needs a
//! marker. Adding the first partition starts the transaction.
//!
//! Rules
//! - While another change is in flight, the response is CONCURRENT_TRANSACTIONS.
//! - A different producer ID gets INVALID_PRODUCER_ID_MAPPING.
//! - A different epoch gets PRODUCER_FENCED.
//! - If all partitions are already in the transaction, nothing is written.
//!
//! A partition leader can also verify that partitions are in the transaction. Verification is read-only, does not wait
//! for a write in flight, and returns TRANSACTION_ABORTABLE for each missing partition.

use std::collections::BTreeSet;

use strandline_common::ids::TopicPartition;
use strandline_protocol::ErrorCode;

use super::shard::{TxnMetadataLookupResult, TxnRequestContext, TxnRequestDecision};
use super::transaction::{TransactionMetadata, TransactionState};
use crate::machine::ProducerIdAndEpoch;

/// A request to add partitions to a transaction, or to verify that they are in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddTxnPartitionsRequest {
    /// The transactional ID.
    pub transactional_id: String,
    /// The client's producer ID and epoch.
    pub producer: ProducerIdAndEpoch,
    /// The partitions to add or verify.
    pub partitions: BTreeSet<TopicPartition>,
    /// The `transaction.version` protocol that the client uses.
    pub version: i16,
}

/// The result of adding partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddTxnPartitionsReply(pub ErrorCode);

/// Validates a request to add partitions, and decides how to handle it.
pub(super) fn decide(
    context: &TxnRequestContext<'_>,
    request: &AddTxnPartitionsRequest,
) -> TxnRequestDecision<AddTxnPartitionsReply> {
    let reply = |code| TxnRequestDecision::Reply(AddTxnPartitionsReply(code));
    let transaction = match context.current {
        _ if request.transactional_id.is_empty() => return reply(ErrorCode::INVALID_REQUEST),
        TxnMetadataLookupResult::Unknown => return reply(ErrorCode::INVALID_PRODUCER_ID_MAPPING),
        TxnMetadataLookupResult::Changing(_) => return reply(ErrorCode::CONCURRENT_TRANSACTIONS),
        TxnMetadataLookupResult::Settled(transaction) => transaction,
    };

    if let Err(code) = check_producer(transaction, request.producer) {
        return reply(code);
    }
    if transaction.state == TransactionState::Ongoing && request.partitions.is_subset(&transaction.partitions) {
        return reply(ErrorCode::NONE);
    }

    let next = transaction.after_add_partitions(&request.partitions, request.version, context.now);
    TxnRequestDecision::Change(Box::new(next), AddTxnPartitionsReply(ErrorCode::NONE))
}

/// Checks whether each requested partition is in the transaction.
pub(super) fn verify(
    known: Option<&TransactionMetadata>,
    request: &AddTxnPartitionsRequest,
) -> Result<Vec<(TopicPartition, ErrorCode)>, ErrorCode> {
    if request.transactional_id.is_empty() {
        return Err(ErrorCode::INVALID_REQUEST);
    }

    let transaction = known.ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
    check_producer(transaction, request.producer)?;
    if transaction.state.is_prepared() {
        return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
    }

    let code = |partition: &TopicPartition| {
        if transaction.partitions.contains(partition) { ErrorCode::NONE } else { ErrorCode::TRANSACTION_ABORTABLE }
    };
    Ok(request.partitions.iter().map(|partition| (partition.clone(), code(partition))).collect())
}

fn check_producer(transaction: &TransactionMetadata, given: ProducerIdAndEpoch) -> Result<(), ErrorCode> {
    if given.id != transaction.producer.id {
        return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    }
    if given.epoch != transaction.producer.epoch { Err(ErrorCode::PRODUCER_FENCED) } else { Ok(()) }
}
