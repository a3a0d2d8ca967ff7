//! UnregisterBroker (key 64): removes the registration of a broker that will not return.
//!
//! Version 0 is served.
//!
//! Rules
//!   BROKER_ID_NOT_REGISTERED   if there is no such broker
//!   a live broker              registers again with its next heartbeat

use strandline_metadata::{MetadataImage, plan};
use strandline_protocol::Str;
use strandline_protocol::messages::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};

use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext};
use crate::active_controller::ActiveController;
use crate::metadata::for_client;

pub(super) async fn handle(
    active_controller: &ActiveController,
    _context: &RequestContext,
    request: UnregisterBrokerRequest,
) -> ControllerHandlerResult<UnregisterBrokerResponse> {
    let id = request.broker_id;
    let decide = move |image: &MetadataImage| plan::unregister_broker(image, id).map(|records| ((), records));
    Ok(ApiHandlerOutcome::Reply(match for_client(active_controller.metadata.change(decide).await)? {
        Ok(()) => {
            active_controller.end_session(id);
            UnregisterBrokerResponse::default()
        }
        Err(refusal) => UnregisterBrokerResponse {
            error_code: refusal.code,
            error_message: Some(Str::from(refusal.message)),
            ..Default::default()
        },
    }))
}
