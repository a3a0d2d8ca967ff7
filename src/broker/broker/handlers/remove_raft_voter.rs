//! RemoveRaftVoter (key 81): removes a voter from the metadata quorum (KIP-853).
//!
//! Version 0 is served.
//!
//! Rules
//!   the node remains as an observer; VOTER_NOT_FOUND if it is not a voter, or has a different directory id
//!   the last voter cannot be removed (INVALID_REQUEST); INCONSISTENT_CLUSTER_ID for a voter of another cluster

use strandline_metadata::ApiError;
use strandline_protocol::messages::remove_raft_voter::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext, check_cluster};
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    _: &RequestContext,
    request: RemoveRaftVoterRequest,
) -> ApiHandlerOutcome<RemoveRaftVoterResponse> {
    let (error_code, error_message) = match remove(metadata, request).await {
        Ok(()) => (ErrorCode::NONE, None),
        Err(refusal) => (refusal.code, Some(Str::from(refusal.message))),
    };
    ApiHandlerOutcome::Reply(RemoveRaftVoterResponse { error_code, error_message, ..Default::default() })
}

async fn remove(metadata: &ClusterMetadata, request: RemoveRaftVoterRequest) -> Result<(), ApiError> {
    check_cluster(&metadata.node, request.cluster_id.as_ref())?;
    metadata.controller.remove_voter(request.voter_id, request.voter_directory_id).await
}
