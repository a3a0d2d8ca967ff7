//! InitializeShareGroupState (key 83): creates the stored state of share partitions (KIP-932). The coordinators
//! of share groups send it.
//!
//! Version 0 is served.
//!
//! The coordinator has the rules: `coordinator/share/shard.rs`.

use futures_util::future::join_all;
use strandline_coordinator::share::ShareKey;
use strandline_protocol::messages::initialize_share_group_state::{
    InitializeShareGroupStateRequest, InitializeShareGroupStateResponse, InitializeStateResult, PartitionResult,
};
use strandline_protocol::{ErrorCode, Str};

use super::{Context, Outcome};
use crate::coordinators::ShareStates;

pub(super) async fn handle(
    states: &ShareStates,
    _context: &Context,
    request: InitializeShareGroupStateRequest,
) -> Outcome<InitializeShareGroupStateResponse> {
    let group_id = &request.group_id;
    let results = request.topics.into_iter().map(|topic| async move {
        let topic_id = topic.topic_id;
        let partitions = topic.partitions.into_iter().map(|data| async move {
            let partition = data.partition;
            let key = ShareKey { group_id: group_id.to_string(), topic_id, partition };
            let result = states.initialize_here(key, data.state_epoch, data.start_offset).await;
            let error_code = result.err().unwrap_or(ErrorCode::NONE);
            let error_message = (error_code != ErrorCode::NONE).then(|| Str::from(error_code.message()));
            PartitionResult { partition, error_code, error_message }
        });
        InitializeStateResult { topic_id, partitions: join_all(partitions).await }
    });
    Outcome::Reply(InitializeShareGroupStateResponse { results: join_all(results).await })
}
