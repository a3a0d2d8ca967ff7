//! InitializeShareGroupState (key 83): creates the stored state of share partitions (KIP-932). Sent by group
//! coordinators.
//!
//! Version 0 is served.
//!
//! The rules are in the coordinator: `coordinator/share/shard.rs`.

use strandline_protocol::messages::initialize_share_group_state::{
    InitializeShareGroupStateRequest, InitializeShareGroupStateResponse, InitializeStateResult, PartitionResult,
};

use super::share_states::each_partition;
use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::ShareStatePersister;

pub(super) async fn handle(
    states: &ShareStatePersister,
    _context: &RequestContext,
    request: InitializeShareGroupStateRequest,
) -> ApiHandlerOutcome<InitializeShareGroupStateResponse> {
    let results = each_partition!(request, InitializeStateResult, |key, data| {
        states.initialize_locally(key, data.state_epoch, data.start_offset).await.map(|()| PartitionResult::default())
    });
    ApiHandlerOutcome::Reply(InitializeShareGroupStateResponse { results })
}
