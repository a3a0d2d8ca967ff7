//! ReadShareGroupState (key 84): returns the stored state of share partitions to their leaders (KIP-932). The read
//! fences earlier leaders, which can then no longer change the state.
//!
//! Version 0 is served.
//!
//! The rules are in the coordinator: `coordinator/share/shard.rs`.

use strandline_protocol::messages::read_share_group_state::{
    PartitionResult, ReadShareGroupStateRequest, ReadShareGroupStateResponse, ReadStateResult, StateBatch,
};

use super::share_states::each_partition;
use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::ShareStatePersister;

pub(super) async fn handle(
    states: &ShareStatePersister,
    _context: &RequestContext,
    request: ReadShareGroupStateRequest,
) -> ApiHandlerOutcome<ReadShareGroupStateResponse> {
    let results = each_partition!(request, ReadStateResult, |key, data| {
        let state = states.read_locally(key, data.leader_epoch).await?;
        let batch = |batch: &strandline_coordinator::share::states::ShareStateBatch| StateBatch {
            first_offset: batch.first,
            last_offset: batch.last,
            delivery_state: batch.value.state.code(),
            delivery_count: batch.value.delivery_count,
        };
        let state_batches = state.batches.iter().map(batch).collect();
        Ok(PartitionResult {
            state_epoch: state.state_epoch,
            start_offset: state.start_offset,
            state_batches,
            ..Default::default()
        })
    });
    ApiHandlerOutcome::Reply(ReadShareGroupStateResponse { results })
}
