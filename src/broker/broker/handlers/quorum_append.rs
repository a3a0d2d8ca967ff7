//! QuorumAppend (key 10001): the active controller sends entries of the metadata log.
//!
//! Version 0 is served. The API is not Kafka's, so it is not advertised to clients.
//!
//! Rules
//!   this handler only passes the request to the quorum

use strandline_controller::Controller;
use strandline_protocol::messages::quorum_append::{QuorumAppendRequest, QuorumAppendResponse};

use super::{ApiHandlerOutcome, RequestContext};

pub(super) async fn handle(
    controller: &Controller,
    _: &RequestContext,
    request: QuorumAppendRequest,
) -> ApiHandlerOutcome<QuorumAppendResponse> {
    ApiHandlerOutcome::Reply(controller.handle_append(request).await)
}
