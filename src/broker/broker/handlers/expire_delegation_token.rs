//! ExpireDelegationToken (key 40): changes a delegation token's expiry time, or deletes the token (KIP-48).
//!
//! Versions 1-2 are served.
//!   2  flexible
//!
//! Rules
//!   connection    DELEGATION_TOKEN_REQUEST_NOT_ALLOWED if it is unauthenticated or authenticated with a token
//!   other rules   in `metadata/plan/delegation_tokens.rs`

use strandline_protocol::ErrorCode;
use strandline_protocol::messages::expire_delegation_token::{
    ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
};

use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext};
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    request: ExpireDelegationTokenRequest,
) -> ControllerHandlerResult<ExpireDelegationTokenResponse> {
    let client = context.connection.principal();
    let changed = match context.may_use_tokens() {
        Ok(()) => metadata.expire_token(request.hmac, client, request.expiry_time_period_ms).await?,
        Err(refusal) => Err(refusal),
    };
    let (error_code, expiry_timestamp_ms) = match changed {
        Ok(expires) => (ErrorCode::NONE, expires),
        Err(refusal) => (context.token_refused(&refusal), -1),
    };
    Ok(ApiHandlerOutcome::Reply(ExpireDelegationTokenResponse {
        error_code,
        expiry_timestamp_ms,
        ..Default::default()
    }))
}
