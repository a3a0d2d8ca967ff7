//! WriteShareGroupState (key 85): changes the stored state of share partitions (KIP-932). The leaders of
//! partitions send it.
//!
//! Versions 0-1 are served.
//!   1  the number of finished records
//!
//! The coordinator has the rules: `coordinator/share/shard.rs`. The response follows when the changes are in the log.

use futures_util::future::join_all;
use strandline_common::runs::Run;
use strandline_coordinator::share::ShareKey;
use strandline_coordinator::share::records::Update;
use strandline_coordinator::share::states::{Progress, RecordState};
use strandline_protocol::messages::write_share_group_state::{
    PartitionResult, StateBatch, WriteShareGroupStateRequest, WriteShareGroupStateResponse, WriteStateResult,
};
use strandline_protocol::{ErrorCode, Str};

use super::{Context, Outcome};
use crate::coordinators::ShareStates;

pub(super) async fn handle(
    states: &ShareStates,
    _context: &Context,
    request: WriteShareGroupStateRequest,
) -> Outcome<WriteShareGroupStateResponse> {
    let group_id = &request.group_id;
    let results = request.topics.into_iter().map(|topic| async move {
        let topic_id = topic.topic_id;
        let partitions = topic.partitions.into_iter().map(|data| async move {
            let partition = data.partition;
            let key = ShareKey { group_id: group_id.to_string(), topic_id, partition };
            let batch = |batch: &StateBatch| {
                let state = RecordState::from_code(batch.delivery_state)?;
                let value = Progress { count: batch.delivery_count, state };
                let is_range = 0 <= batch.first_offset && batch.first_offset <= batch.last_offset;
                is_range.then_some(Run { first: batch.first_offset, last: batch.last_offset, value })
            };
            let batches: Option<Vec<_>> = data.state_batches.iter().map(batch).collect();
            let result = match batches {
                Some(batches) => {
                    let (start, done) = (data.start_offset, data.delivery_complete_count);
                    let update = Update { leader_epoch: data.leader_epoch, start, done, batches };
                    states.write_here(key, data.state_epoch, update).await
                }
                None => Err(ErrorCode::INVALID_REQUEST),
            };
            let error_code = result.err().unwrap_or(ErrorCode::NONE);
            let error_message = (error_code != ErrorCode::NONE).then(|| Str::from(error_code.message()));
            PartitionResult { partition, error_code, error_message }
        });
        WriteStateResult { topic_id, partitions: join_all(partitions).await }
    });
    Outcome::Reply(WriteShareGroupStateResponse { results: join_all(results).await })
}
