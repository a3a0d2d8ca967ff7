//! ReadShareGroupStateSummary (key 87): returns a summary of each share partition's progress (KIP-932).
//!
//! Versions 0-1 are served.
//!   1  the number of finished records
//!
//! A partition without a state has the start offset -1, and no error.

use strandline_protocol::messages::read_share_group_state_summary::{
    PartitionResult, ReadShareGroupStateSummaryRequest, ReadShareGroupStateSummaryResponse, ReadStateSummaryResult,
};

use super::share_states::each_partition;
use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::ShareStatePersister;

pub(super) async fn handle(
    states: &ShareStatePersister,
    _context: &RequestContext,
    request: ReadShareGroupStateSummaryRequest,
) -> ApiHandlerOutcome<ReadShareGroupStateSummaryResponse> {
    let results = each_partition!(request, ReadStateSummaryResult, |key, data| {
        let state = states.summarize_locally(&key).await?;
        Ok(PartitionResult {
            state_epoch: state.state_epoch,
            leader_epoch: state.leader_epoch,
            start_offset: state.start_offset,
            delivery_complete_count: state.completed_count,
            ..Default::default()
        })
    });
    ApiHandlerOutcome::Reply(ReadShareGroupStateSummaryResponse { results })
}
