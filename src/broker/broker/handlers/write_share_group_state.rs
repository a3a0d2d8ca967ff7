//! WriteShareGroupState (key 85): updates the stored state of share partitions (KIP-932). Sent by partition leaders.
//!
//! Versions 0-1 are served.
//!   1  the number of finished records
//!
//! The rules are in the coordinator: `coordinator/share/shard.rs`. The response is sent once the changes are in the
//! log.

use strandline_common::runs::OffsetRun;
use strandline_coordinator::share::records::ShareUpdate;
use strandline_coordinator::share::states::{DeliveryState, ShareRecordState};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::write_share_group_state::{
    PartitionResult, StateBatch, WriteShareGroupStateRequest, WriteShareGroupStateResponse, WriteStateResult,
};

use super::share_states::each_partition;
use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::ShareStatePersister;

pub(super) async fn handle(
    states: &ShareStatePersister,
    _context: &RequestContext,
    request: WriteShareGroupStateRequest,
) -> ApiHandlerOutcome<WriteShareGroupStateResponse> {
    let results = each_partition!(request, WriteStateResult, |key, data| {
        let batch = |batch: &StateBatch| {
            let state = ShareRecordState::from_code(batch.delivery_state)?;
            let value = DeliveryState { delivery_count: batch.delivery_count, state };
            let is_range = 0 <= batch.first_offset && batch.first_offset <= batch.last_offset;
            is_range.then_some(OffsetRun { first: batch.first_offset, last: batch.last_offset, value })
        };
        let batches = data.state_batches.iter().map(batch).collect::<Option<_>>().ok_or(ErrorCode::INVALID_REQUEST)?;

        let start_offset = data.start_offset;
        let completed_count = data.delivery_complete_count;
        let update = ShareUpdate { leader_epoch: data.leader_epoch, start_offset, completed_count, batches };
        states.write_locally(key, data.state_epoch, update).await.map(|()| PartitionResult::default())
    });
    ApiHandlerOutcome::Reply(WriteShareGroupStateResponse { results })
}
