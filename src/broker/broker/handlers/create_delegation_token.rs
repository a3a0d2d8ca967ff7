//! CreateDelegationToken (key 38): creates a token that lets other clients authenticate as the token's owner (KIP-48).
//!
//! Versions 1-3 are served.
//!   2  flexible     3  an owner other than the client
//!
//! Rules
//!   connection    DELEGATION_TOKEN_REQUEST_NOT_ALLOWED if it is unauthenticated or authenticated with a token
//!   other owner   requires CREATE_TOKENS on that USER, otherwise DELEGATION_TOKEN_AUTHORIZATION_FAILED
//!   other rules   in `metadata/plan/delegation_tokens.rs`

use strandline_common::principal::Principal;
use strandline_metadata::ApiError;
use strandline_metadata::plan::NewDelegationToken;
use strandline_protocol::acl::{Operation, ResourceKind};
use strandline_protocol::messages::create_delegation_token::{
    CreatableRenewers, CreateDelegationTokenRequest, CreateDelegationTokenResponse,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    request: CreateDelegationTokenRequest,
) -> ControllerHandlerResult<CreateDelegationTokenResponse> {
    let requester = Principal::clone(&context.connection.principal());
    let owner = match request.owner_principal_name.filter(|name| !name.is_empty()) {
        Some(name) => {
            let kind = request.owner_principal_type.map_or_else(String::new, String::from);
            Principal { kind, name: name.into() }
        }
        None => requester.clone(),
    };

    let to_principal =
        |entry: CreatableRenewers| Principal { kind: entry.principal_type.into(), name: entry.principal_name.into() };
    let new_token = NewDelegationToken {
        owner,
        requester,
        renewers: request.renewers.into_iter().map(to_principal).collect(),
        max_lifetime: request.max_lifetime_ms,
    };

    let text = |text: &str| Str::from(text);
    let mut response = CreateDelegationTokenResponse {
        principal_type: text(&new_token.owner.kind),
        principal_name: text(&new_token.owner.name),
        token_requester_principal_type: text(&new_token.requester.kind),
        token_requester_principal_name: text(&new_token.requester.name),
        ..Default::default()
    };

    let allowed = context.may_use_tokens().and_then(|()| may_own(context, &new_token));
    let created = match allowed {
        Ok(()) => metadata.create_token(new_token).await?,
        Err(refusal) => Err(refusal),
    };

    match created {
        Ok((token, hmac)) => {
            response.issue_timestamp_ms = token.issued_at;
            response.expiry_timestamp_ms = token.expires_at;
            response.max_timestamp_ms = token.max_expires_at;
            response.token_id = Str::from(token.id);
            response.hmac = hmac.into();
        }
        Err(refusal) => {
            response.error_code = context.token_refused(&refusal);
            response.issue_timestamp_ms = -1;
            response.expiry_timestamp_ms = -1;
            response.max_timestamp_ms = -1;
        }
    }
    Ok(ApiHandlerOutcome::Reply(response))
}

/// Checks whether the client may create a token for this owner.
fn may_own(context: &RequestContext, new_token: &NewDelegationToken) -> Result<(), ApiError> {
    let owner = new_token.owner.to_string();
    let user = AuthorizerResource { kind: ResourceKind::User, name: &owner };
    if new_token.owner == new_token.requester || context.authorize(Operation::CreateTokens, user) {
        return Ok(());
    }
    let message = format!("{} may not create delegation tokens for {owner}", new_token.requester);
    Err(ApiError::new(ErrorCode::DELEGATION_TOKEN_AUTHORIZATION_FAILED, message))
}
