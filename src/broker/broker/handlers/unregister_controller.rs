//! UnregisterController (key 94): removes a decommissioned node from the observers of the metadata quorum.
//!
//! Version 0 is served.
//!
//! Rules
//!   INVALID_REQUEST                for a voter, and for the active controller
//!   CONTROLLER_ID_NOT_REGISTERED   if the quorum has no such node
//!   a broker                       is an observer too, so it is accepted, unlike in Apache Kafka
//!   a live node                    joins again as an observer

use strandline_protocol::Str;
use strandline_protocol::messages::unregister_controller::{UnregisterControllerRequest, UnregisterControllerResponse};

use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext};
use crate::metadata::{ClusterMetadata, for_client};

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    _context: &RequestContext,
    request: UnregisterControllerRequest,
) -> ControllerHandlerResult<UnregisterControllerResponse> {
    Ok(ApiHandlerOutcome::Reply(match for_client(metadata.controller.remove_observer(request.controller_id).await)? {
        Ok(()) => UnregisterControllerResponse::default(),
        Err(refusal) => UnregisterControllerResponse {
            error_code: refusal.code,
            error_message: Some(Str::from(refusal.message)),
            ..Default::default()
        },
    }))
}
