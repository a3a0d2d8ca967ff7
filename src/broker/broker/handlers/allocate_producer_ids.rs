//! AllocateProducerIds (key 67): allocates a block of unused producer ids to a broker.
//!
//! Version 0 is served, on a controller's listener.
//!
//! Rules
//!   STALE_BROKER_EPOCH   if the broker is not registered with the request's broker epoch

use strandline_metadata::{ApiError, MetadataImage, plan};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::allocate_producer_ids::{AllocateProducerIdsRequest, AllocateProducerIdsResponse};

use super::{ApiHandlerOutcome, RequestContext};
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    _context: &RequestContext,
    request: AllocateProducerIdsRequest,
) -> ApiHandlerOutcome<AllocateProducerIdsResponse> {
    let refuse =
        |code| ApiHandlerOutcome::Reply(AllocateProducerIdsResponse { error_code: code, ..Default::default() });
    if !metadata.is_active_controller() {
        return refuse(ErrorCode::NOT_CONTROLLER);
    }

    let id = request.broker_id;
    let epoch = request.broker_epoch;
    let decide = move |image: &MetadataImage| {
        if image.broker(id).is_none_or(|broker| broker.epoch != epoch) {
            let message = format!("broker {id} is not registered at epoch {epoch}");
            return Err(ApiError::new(ErrorCode::STALE_BROKER_EPOCH, message));
        }
        let block = plan::allocate_producer_ids(image, id, epoch);
        Ok(((block.first_id, block.len), vec![block.record]))
    };

    match metadata.change(decide).await {
        Ok((first, count)) => ApiHandlerOutcome::Reply(AllocateProducerIdsResponse {
            producer_id_start: first,
            producer_id_len: i32::try_from(count).unwrap_or(i32::MAX),
            ..Default::default()
        }),
        Err(refusal) => refuse(refusal.code),
    }
}
