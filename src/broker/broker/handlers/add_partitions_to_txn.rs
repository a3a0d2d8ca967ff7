//! AddPartitionsToTxn (key 24): adds partitions to a transaction, or verifies that they are in it.
//!
//! Versions 0-5 are served. Clients use 0-3, and partition leaders use 4 and 5.
//!   2  PRODUCER_FENCED     3  flexible     4  several transactions, verify only     5  TRANSACTION_ABORTABLE
//!
//! Rules
//!   an unknown partition   UNKNOWN_TOPIC_OR_PARTITION, and OPERATION_NOT_ATTEMPTED for the others: none is added
//!   permissions            0-3: Write on the transactional id, and on the topics. 4 and 5: ClusterAction
//!   other rules            in the coordinator: `coordinator/transactions/partitions.rs`

use strandline_common::ids::TopicPartition;
use strandline_coordinator::ProducerIdAndEpoch;
use strandline_coordinator::transactions::partitions::AddTxnPartitionsRequest;
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnResult,
    AddPartitionsToTxnTopic, AddPartitionsToTxnTopicResult, AddPartitionsToTxnTransaction,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::TransactionCoordinator;

pub(super) async fn handle(
    transactions: &TransactionCoordinator,
    context: &RequestContext,
    request: AddPartitionsToTxnRequest,
) -> ApiHandlerOutcome<AddPartitionsToTxnResponse> {
    // Clients send one transaction, with versions 0-3. Later versions are batched requests from other brokers.
    if context.version < 4 {
        let transaction = AddPartitionsToTxnTransaction {
            transactional_id: request.v3_and_below_transactional_id,
            producer_id: request.v3_and_below_producer_id,
            producer_epoch: request.v3_and_below_producer_epoch,
            verify_only: false,
            topics: request.v3_and_below_topics,
        };
        let results_by_topic_v3_and_below = match authorization_errors(context, &transaction) {
            Some(results) => results,
            None => add_partitions(transactions, context, transaction).await,
        };
        return ApiHandlerOutcome::Reply(AddPartitionsToTxnResponse {
            results_by_topic_v3_and_below,
            ..Default::default()
        });
    }

    if !context.authorize(Operation::ClusterAction, AuthorizerResource::CLUSTER) {
        let error_code = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
        return ApiHandlerOutcome::Reply(AddPartitionsToTxnResponse { error_code, ..Default::default() });
    }

    let mut results_by_transaction = Vec::with_capacity(request.transactions.len());
    for transaction in request.transactions {
        let transactional_id = transaction.transactional_id.clone();
        let topic_results = add_partitions(transactions, context, transaction).await;
        results_by_transaction.push(AddPartitionsToTxnResult { transactional_id, topic_results });
    }
    ApiHandlerOutcome::Reply(AddPartitionsToTxnResponse { results_by_transaction, ..Default::default() })
}

/// Returns error results if the client is not authorized to write with this transactional id or to one of the topics.
fn authorization_errors(
    context: &RequestContext,
    transaction: &AddPartitionsToTxnTransaction,
) -> Option<Vec<AddPartitionsToTxnTopicResult>> {
    let id = AuthorizerResource::transactional_id(&transaction.transactional_id);
    let may_use_id = context.authorize(Operation::Write, id);
    let code = |topic: &Str| {
        if !may_use_id {
            ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        } else if !context.authorize(Operation::Write, AuthorizerResource::topic(topic)) {
            ErrorCode::TOPIC_AUTHORIZATION_FAILED
        } else {
            ErrorCode::OPERATION_NOT_ATTEMPTED
        }
    };

    // An authorized topic gets OPERATION_NOT_ATTEMPTED, because nothing is added if any topic is denied.
    let codes: Vec<ErrorCode> = transaction.topics.iter().map(|topic| code(&topic.name)).collect();
    if codes.iter().all(|code| *code == ErrorCode::OPERATION_NOT_ATTEMPTED) {
        return None;
    }

    let results = transaction.topics.iter().zip(codes).map(|(topic, code)| topic_error(topic, code));
    Some(results.collect())
}

/// Returns a result in which every partition of `topic` has the error `code`.
fn topic_error(topic: &AddPartitionsToTxnTopic, code: ErrorCode) -> AddPartitionsToTxnTopicResult {
    let results = topic
        .partitions
        .iter()
        .map(|index| AddPartitionsToTxnPartitionResult { partition_index: *index, partition_error_code: code });
    AddPartitionsToTxnTopicResult { name: topic.name.clone(), results_by_partition: results.collect() }
}

async fn add_partitions(
    transactions: &TransactionCoordinator,
    context: &RequestContext,
    transaction: AddPartitionsToTxnTransaction,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let topics = transaction.topics.iter();
    let partitions = topics.flat_map(|topic| {
        topic.partitions.iter().map(|partition| TopicPartition::new(topic.name.as_str(), *partition))
    });
    let add_request = AddTxnPartitionsRequest {
        transactional_id: transaction.transactional_id.to_string(),
        producer: ProducerIdAndEpoch { id: transaction.producer_id, epoch: transaction.producer_epoch },
        partitions: partitions.collect(),
        // The transaction version (KIP-890), not the request's version.
        version: if context.version >= 4 { 2 } else { 0 },
    };

    let mut results: Vec<AddPartitionsToTxnTopicResult> = Vec::new();
    for (TopicPartition { topic, partition }, code) in
        transactions.add_partitions(add_request, transaction.verify_only).await
    {
        let needs_legacy_code = context.version < 2 && code == ErrorCode::PRODUCER_FENCED;
        let result = AddPartitionsToTxnPartitionResult {
            partition_index: partition,
            partition_error_code: if needs_legacy_code { ErrorCode::INVALID_PRODUCER_EPOCH } else { code },
        };
        match results.last_mut().filter(|last| *last.name == *topic) {
            Some(last) => last.results_by_partition.push(result),
            None => results
                .push(AddPartitionsToTxnTopicResult { name: Str::from(topic), results_by_partition: vec![result] }),
        }
    }
    results
}
