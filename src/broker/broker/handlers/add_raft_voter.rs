//! AddRaftVoter (key 80): adds a node to the voters of the metadata quorum (KIP-853).
//!
//! Versions 0-1 are served.
//!   1  whether to wait until the change is committed: this broker always waits
//!
//! Rules
//!   the node first catches up as an observer; if that exceeds timeout_ms, it stays an observer (REQUEST_TIMED_OUT)
//!   DUPLICATE_VOTER for a node that is already a voter; INCONSISTENT_CLUSTER_ID for a node of another cluster

use std::time::Duration;

use strandline_controller::QuorumNode;
use strandline_metadata::ApiError;
use strandline_protocol::messages::add_raft_voter::{AddRaftVoterRequest, AddRaftVoterResponse};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext, check_cluster};
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    _: &RequestContext,
    request: AddRaftVoterRequest,
) -> ApiHandlerOutcome<AddRaftVoterResponse> {
    let (error_code, error_message) = match add(metadata, request).await {
        Ok(()) => (ErrorCode::NONE, None),
        Err(refusal) => (refusal.code, Some(Str::from(refusal.message))),
    };
    ApiHandlerOutcome::Reply(AddRaftVoterResponse { error_code, error_message, ..Default::default() })
}

async fn add(metadata: &ClusterMetadata, request: AddRaftVoterRequest) -> Result<(), ApiError> {
    check_cluster(&metadata.node, request.cluster_id.as_ref())?;

    let Some(listener) = request.listeners.first().filter(|listener| !listener.host.is_empty() && listener.port > 0)
    else {
        let message = format!("voter {} has no listener: the other voters need its address", request.voter_id);
        return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
    };
    if request.voter_id < 0 {
        let message = format!("the voter's id is {}: it must be at least 0", request.voter_id);
        return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
    }

    let voter = QuorumNode {
        id: request.voter_id,
        directory_id: request.voter_directory_id,
        host: listener.host.to_string(),
        port: listener.port,
    };
    let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    metadata.controller.add_voter(voter, timeout).await
}
