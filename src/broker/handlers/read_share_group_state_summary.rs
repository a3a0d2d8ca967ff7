//! ReadShareGroupStateSummary (key 87): returns how far share partitions were read (KIP-932).
//!
//! Versions 0-1 are served.
//!   1  the number of finished records
//!
//! A partition without a state has the start offset -1, and no error.

use futures_util::future::join_all;
use strandline_coordinator::share::ShareKey;
use strandline_protocol::Str;
use strandline_protocol::messages::read_share_group_state_summary::{
    PartitionResult, ReadShareGroupStateSummaryRequest, ReadShareGroupStateSummaryResponse, ReadStateSummaryResult,
};

use super::{Context, Outcome};
use crate::coordinators::ShareStates;

pub(super) async fn handle(
    states: &ShareStates,
    _context: &Context,
    request: ReadShareGroupStateSummaryRequest,
) -> Outcome<ReadShareGroupStateSummaryResponse> {
    let group_id = &request.group_id;
    let results = request.topics.into_iter().map(|topic| async move {
        let topic_id = topic.topic_id;
        let partitions = topic.partitions.into_iter().map(|data| async move {
            let partition = data.partition;
            let key = ShareKey { group_id: group_id.to_string(), topic_id, partition };
            match states.summary_here(&key).await {
                Ok(state) => PartitionResult {
                    partition,
                    state_epoch: state.state_epoch,
                    leader_epoch: state.leader_epoch,
                    start_offset: state.start,
                    delivery_complete_count: state.done,
                    ..Default::default()
                },
                Err(error_code) => {
                    let error_message = Some(Str::from(error_code.message()));
                    PartitionResult { partition, error_code, error_message, ..Default::default() }
                }
            }
        });
        ReadStateSummaryResult { topic_id, partitions: join_all(partitions).await }
    });
    Outcome::Reply(ReadShareGroupStateSummaryResponse { results: join_all(results).await })
}
