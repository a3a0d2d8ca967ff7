//! QuorumHello (key 10003): a node introduces itself, asks for the leader of the metadata quorum, and may ask to join
//! it.
//!
//! Version 0 is served. The API is not Kafka's, so it is not advertised to clients.
//!
//! Rules
//!   this handler only passes the request to the quorum

use strandline_controller::Controller;
use strandline_protocol::messages::quorum_hello::{QuorumHelloRequest, QuorumHelloResponse};

use super::{ApiHandlerOutcome, RequestContext};

pub(super) async fn handle(
    controller: &Controller,
    _: &RequestContext,
    request: QuorumHelloRequest,
) -> ApiHandlerOutcome<QuorumHelloResponse> {
    ApiHandlerOutcome::Reply(controller.handle_hello(request).await)
}
