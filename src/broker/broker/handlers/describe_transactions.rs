//! DescribeTransactions (key 65): returns the state of the transactional ids that this broker coordinates.
//!
//! Version 0 is served.
//!
//! Rules
//!   an unknown id         TRANSACTIONAL_ID_NOT_FOUND
//!   another coordinator   NOT_COORDINATOR
//!   permissions           Describe on each id. Topics that the client may not describe are omitted

use strandline_common::ids::TopicPartition;
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TopicData, TransactionState,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::TransactionCoordinator;

pub(super) async fn handle(
    transactions: &TransactionCoordinator,
    context: &RequestContext,
    request: DescribeTransactionsRequest,
) -> ApiHandlerOutcome<DescribeTransactionsResponse> {
    let mut states = Vec::with_capacity(request.transactional_ids.len());
    for transactional_id in request.transactional_ids {
        let resource = AuthorizerResource::transactional_id(&transactional_id);
        let described = if transactional_id.is_empty() {
            Err(ErrorCode::INVALID_REQUEST)
        } else if !context.authorize(Operation::Describe, resource) {
            Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
        } else {
            transactions.read(&transactional_id, |shard| shard.describe(&transactional_id)).await
        };
        let transaction = match described.and_then(|found| found.ok_or(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)) {
            Ok(transaction) => transaction,
            Err(error_code) => {
                states.push(TransactionState { error_code, transactional_id, ..Default::default() });
                continue;
            }
        };

        let visible_partitions = transaction
            .partitions
            .into_iter()
            .filter(|partition| context.may(Operation::Describe, AuthorizerResource::topic(&partition.topic)));
        states.push(TransactionState {
            error_code: ErrorCode::NONE,
            transactional_id,
            transaction_state: Str::from_static(transaction.state.name()),
            transaction_timeout_ms: transaction.timeout_ms,
            transaction_start_time_ms: transaction.started_at,
            producer_id: transaction.producer.id,
            producer_epoch: transaction.producer.epoch,
            topics: topics(visible_partitions),
        });
    }
    ApiHandlerOutcome::Reply(DescribeTransactionsResponse { transaction_states: states, ..Default::default() })
}

fn topics(partitions: impl IntoIterator<Item = TopicPartition>) -> Vec<TopicData> {
    let mut topics: Vec<TopicData> = Vec::new();
    for TopicPartition { topic, partition } in partitions {
        match topics.last_mut().filter(|last| *last.topic == *topic) {
            Some(last) => last.partitions.push(partition),
            None => topics.push(TopicData { topic: Str::from(topic), partitions: vec![partition] }),
        }
    }
    topics
}
