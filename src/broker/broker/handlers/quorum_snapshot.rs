//! QuorumSnapshot (key 10002): the active controller sends its snapshot of the metadata.
//!
//! Version 0 is served. The API is not Kafka's, so it is not advertised to clients.
//!
//! Rules
//!   this handler only passes the request to the quorum

use strandline_controller::Controller;
use strandline_protocol::messages::quorum_snapshot::{QuorumSnapshotRequest, QuorumSnapshotResponse};

use super::{Context, Outcome};

pub(super) async fn handle(
    controller: &Controller,
    _: &Context,
    request: QuorumSnapshotRequest,
) -> Outcome<QuorumSnapshotResponse> {
    Outcome::Reply(controller.handle_snapshot(request).await)
}
