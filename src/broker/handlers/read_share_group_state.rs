//! ReadShareGroupState (key 84): returns the stored state of share partitions (KIP-932) to the leaders of the
//! partitions. From then on, earlier leaders cannot change it.
//!
//! Version 0 is served.
//!
//! The coordinator has the rules: `coordinator/share/shard.rs`.

use futures_util::future::join_all;
use strandline_coordinator::share::ShareKey;
use strandline_protocol::Str;
use strandline_protocol::messages::read_share_group_state::{
    PartitionResult, ReadShareGroupStateRequest, ReadShareGroupStateResponse, ReadStateResult, StateBatch,
};

use super::{Context, Outcome};
use crate::coordinators::ShareStates;

pub(super) async fn handle(
    states: &ShareStates,
    _context: &Context,
    request: ReadShareGroupStateRequest,
) -> Outcome<ReadShareGroupStateResponse> {
    let group_id = &request.group_id;
    let results = request.topics.into_iter().map(|topic| async move {
        let topic_id = topic.topic_id;
        let partitions = topic.partitions.into_iter().map(|data| async move {
            let partition = data.partition;
            let key = ShareKey { group_id: group_id.to_string(), topic_id, partition };
            let state = match states.read_here(key, data.leader_epoch).await {
                Ok(state) => state,
                Err(error_code) => {
                    let error_message = Some(Str::from(error_code.message()));
                    return PartitionResult { partition, error_code, error_message, ..Default::default() };
                }
            };
            let batch = |batch: &strandline_coordinator::share::states::StateBatch| StateBatch {
                first_offset: batch.first,
                last_offset: batch.last,
                delivery_state: batch.value.state.code(),
                delivery_count: batch.value.count,
            };
            PartitionResult {
                partition,
                state_epoch: state.state_epoch,
                start_offset: state.start,
                state_batches: state.batches.iter().map(batch).collect(),
                ..Default::default()
            }
        });
        ReadStateResult { topic_id, partitions: join_all(partitions).await }
    });
    Outcome::Reply(ReadShareGroupStateResponse { results: join_all(results).await })
}
