//! QuorumFetch (key 10005): a node without a controller listener polls the active controller for metadata.
//!
//! Version 0 is served. The API is not Kafka's, so it is not advertised to clients.
//!
//! Rules
//!   this handler only passes the request to the quorum

use strandline_controller::Controller;
use strandline_protocol::messages::quorum_fetch::{QuorumFetchRequest, QuorumFetchResponse};

use super::{ApiHandlerOutcome, RequestContext};

pub(super) async fn handle(
    controller: &Controller,
    _: &RequestContext,
    request: QuorumFetchRequest,
) -> ApiHandlerOutcome<QuorumFetchResponse> {
    ApiHandlerOutcome::Reply(controller.handle_fetch(request).await)
}
