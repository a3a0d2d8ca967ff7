//! DeleteShareGroupState (key 86): deletes the stored state of share partitions (KIP-932). The coordinators of
//! share groups send it.
//!
//! Version 0 is served.
//!
//! A state that does not exist is no error.

use futures_util::future::join_all;
use strandline_coordinator::share::ShareKey;
use strandline_protocol::messages::delete_share_group_state::{
    DeleteShareGroupStateRequest, DeleteShareGroupStateResponse, DeleteStateResult, PartitionResult,
};
use strandline_protocol::{ErrorCode, Str};

use super::{Context, Outcome};
use crate::coordinators::ShareStates;

pub(super) async fn handle(
    states: &ShareStates,
    _context: &Context,
    request: DeleteShareGroupStateRequest,
) -> Outcome<DeleteShareGroupStateResponse> {
    let group_id = &request.group_id;
    let results = request.topics.into_iter().map(|topic| async move {
        let topic_id = topic.topic_id;
        let partitions = topic.partitions.into_iter().map(|data| async move {
            let partition = data.partition;
            let key = ShareKey { group_id: group_id.to_string(), topic_id, partition };
            let result = states.delete_here(key).await;
            let error_code = result.err().unwrap_or(ErrorCode::NONE);
            let error_message = (error_code != ErrorCode::NONE).then(|| Str::from(error_code.message()));
            PartitionResult { partition, error_code, error_message }
        });
        DeleteStateResult { topic_id, partitions: join_all(partitions).await }
    });
    Outcome::Reply(DeleteShareGroupStateResponse { results: join_all(results).await })
}
