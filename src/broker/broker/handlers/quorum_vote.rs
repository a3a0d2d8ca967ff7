//! QuorumVote (key 10000): a candidate asks this controller for its vote.
//!
//! Version 0 is served. The API is not Kafka's, so it is not advertised to clients.
//!
//! Rules
//!   this handler only passes the request to the quorum

use strandline_controller::Controller;
use strandline_protocol::messages::quorum_vote::{QuorumVoteRequest, QuorumVoteResponse};

use super::{ApiHandlerOutcome, RequestContext};

pub(super) async fn handle(
    controller: &Controller,
    _: &RequestContext,
    request: QuorumVoteRequest,
) -> ApiHandlerOutcome<QuorumVoteResponse> {
    ApiHandlerOutcome::Reply(controller.handle_vote(request).await)
}
