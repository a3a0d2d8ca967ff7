//! DeleteShareGroupState (key 86): deletes the stored state of share partitions (KIP-932). Sent by group coordinators.
//!
//! Version 0 is served.
//!
//! Deleting a state that does not exist succeeds.

use strandline_protocol::messages::delete_share_group_state::{
    DeleteShareGroupStateRequest, DeleteShareGroupStateResponse, DeleteStateResult, PartitionResult,
};

use super::share_states::each_partition;
use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::ShareStatePersister;

pub(super) async fn handle(
    states: &ShareStatePersister,
    _context: &RequestContext,
    request: DeleteShareGroupStateRequest,
) -> ApiHandlerOutcome<DeleteShareGroupStateResponse> {
    let results = each_partition!(request, DeleteStateResult, |key, data| {
        states.delete_locally(key).await.map(|()| PartitionResult::default())
    });
    ApiHandlerOutcome::Reply(DeleteShareGroupStateResponse { results })
}
