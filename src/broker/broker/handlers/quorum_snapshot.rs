//! QuorumSnapshot (key 10002): the active controller sends its snapshot of the metadata.
//!
//! Version 0 is served. The API is not Kafka's, so it is not advertised to clients.
//!
//! Rules
//!   this handler only passes the request to the quorum

use strandline_controller::Controller;
use strandline_protocol::messages::quorum_snapshot::{QuorumSnapshotRequest, QuorumSnapshotResponse};

use super::{ApiHandlerOutcome, RequestContext};

pub(super) async fn handle(
    controller: &Controller,
    _: &RequestContext,
    request: QuorumSnapshotRequest,
) -> ApiHandlerOutcome<QuorumSnapshotResponse> {
    ApiHandlerOutcome::Reply(controller.handle_snapshot(request).await)
}
