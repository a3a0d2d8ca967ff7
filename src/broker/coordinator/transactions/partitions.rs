//! AddPartitionsToTxn and AddOffsetsToTxn: notes the partitions that a transaction writes to, because each of them needs
//! a marker. The first partition begins a transaction.
//!
//! Rules
//!   a change is under way          CONCURRENT_TRANSACTIONS
//!   another producer id            INVALID_PRODUCER_ID_MAPPING
//!   another epoch                  PRODUCER_FENCED
//!   all partitions are in already  nothing is written
//!
//! A partition's leader may also ask whether a partition is in the transaction. That changes nothing, and does not wait
//! for a change that is being written: TRANSACTION_ABORTABLE for each partition that is not.

use std::collections::BTreeSet;

use strandline_common::ids::TopicPartition;
use strandline_protocol::ErrorCode;

use super::shard::{TxnMetadataLookupResult, TxnRequestContext, TxnRequestDecision};
use super::transaction::{TransactionMetadata, TransactionState};
use crate::machine::ProducerIdAndEpoch;

/// A request to add partitions to a transaction, or to verify that they are in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddTxnPartitionsRequest {
    /// The transactional id.
    pub transactional_id: String,
    /// The client's producer.
    pub producer: ProducerIdAndEpoch,
    /// The partitions.
    pub partitions: BTreeSet<TopicPartition>,
    /// The `transaction.version` whose protocol the client follows.
    pub version: i16,
}

/// The result of adding partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddTxnPartitionsReply(pub ErrorCode);

/// Decides a request to add partitions.
pub(super) fn decide(
    context: &TxnRequestContext<'_>,
    request: &AddTxnPartitionsRequest,
) -> TxnRequestDecision<AddTxnPartitionsReply> {
    let reply = |code| TxnRequestDecision::Reply(AddTxnPartitionsReply(code));
    let transaction = match context.known {
        _ if request.transactional_id.is_empty() => return reply(ErrorCode::INVALID_REQUEST),
        TxnMetadataLookupResult::Never => return reply(ErrorCode::INVALID_PRODUCER_ID_MAPPING),
        TxnMetadataLookupResult::Changing(_) => return reply(ErrorCode::CONCURRENT_TRANSACTIONS),
        TxnMetadataLookupResult::Settled(transaction) => transaction,
    };
    if let Err(code) = check_producer(transaction, request.producer) {
        return reply(code);
    }
    if transaction.state == TransactionState::Ongoing && request.partitions.is_subset(&transaction.partitions) {
        return reply(ErrorCode::NONE);
    }
    let next = transaction.joined(&request.partitions, request.version, context.now);
    TxnRequestDecision::Change(Box::new(next), AddTxnPartitionsReply(ErrorCode::NONE))
}

/// Returns for each partition whether it is in the transaction.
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
    let code = |partition: &TopicPartition| match transaction.partitions.contains(partition) {
        true => ErrorCode::NONE,
        false => ErrorCode::TRANSACTION_ABORTABLE,
    };
    Ok(request.partitions.iter().map(|partition| (partition.clone(), code(partition))).collect())
}

fn check_producer(transaction: &TransactionMetadata, given: ProducerIdAndEpoch) -> Result<(), ErrorCode> {
    if given.id != transaction.producer.id {
        return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    }
    if given.epoch != transaction.producer.epoch { Err(ErrorCode::PRODUCER_FENCED) } else { Ok(()) }
}
