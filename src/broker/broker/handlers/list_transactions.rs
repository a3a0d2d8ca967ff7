//! ListTransactions (key 66): returns the transactional ids that this broker coordinates.
//!
//! Versions 0-2 are served.
//!   1  filter by minimum transaction duration     2  filter by a pattern that must match the whole id
//!
//! Rules
//!   unknown states   unknown state filters are echoed in the response, and match nothing
//!   a bad pattern    INVALID_REGULAR_EXPRESSION
//!   permissions      only ids that the client may describe are returned

use regex::Regex;
use strandline_coordinator::transactions::admin::TransactionFilter;
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::list_transactions::{
    ListTransactionsRequest, ListTransactionsResponse, TransactionState,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::TransactionCoordinator;

pub(super) async fn handle(
    transactions: &TransactionCoordinator,
    context: &RequestContext,
    request: ListTransactionsRequest,
) -> ApiHandlerOutcome<ListTransactionsResponse> {
    let refuse = |error_code| ApiHandlerOutcome::Reply(ListTransactionsResponse { error_code, ..Default::default() });

    let pattern = request.transactional_id_pattern.filter(|pattern| !pattern.is_empty());
    let pattern = match pattern.map(|pattern| Regex::new(&format!("^(?:{pattern})$"))).transpose() {
        Ok(pattern) => pattern,
        Err(_) => return refuse(ErrorCode::INVALID_REGULAR_EXPRESSION),
    };
    let filter = TransactionFilter {
        producer_ids: request.producer_id_filters,
        states: request.state_filters.into_iter().map(String::from).collect(),
        longer_than_ms: request.duration_filter,
        pattern,
    };

    let listed = match transactions.list(&filter).await {
        Ok(listed) => listed,
        Err(code) => return refuse(code),
    };

    let may_describe = |id: &str| context.may(Operation::Describe, AuthorizerResource::transactional_id(id));
    let listed = listed.into_iter().filter(|listed| may_describe(&listed.transactional_id));
    let states = listed.map(|listed| TransactionState {
        transactional_id: Str::from(listed.transactional_id),
        producer_id: listed.producer_id,
        transaction_state: Str::from_static(listed.state.name()),
    });
    ApiHandlerOutcome::Reply(ListTransactionsResponse {
        unknown_state_filters: filter.unknown_states().into_iter().map(Str::from).collect(),
        transaction_states: states.collect(),
        ..Default::default()
    })
}
