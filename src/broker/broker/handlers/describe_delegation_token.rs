//! DescribeDelegationToken (key 41): returns delegation tokens with their HMACs (KIP-48).
//!
//! Versions 1-3 are served.
//!   2  flexible     3  the principal that created the token
//!
//! Rules
//!   connection    DELEGATION_TOKEN_REQUEST_NOT_ALLOWED if it is unauthenticated or authenticated with a token
//!   owners        null means all, an empty list none. A principal also matches the tokens that it may renew
//!   other tokens  a token that the client neither owns nor may renew is omitted, unless the client has DESCRIBE on
//!                 the DELEGATION_TOKEN or DESCRIBE_TOKENS on the owner's USER
//!   a new token   may be missing briefly, because the response comes from this broker's local metadata

use strandline_common::principal::Principal;
use strandline_metadata::MetadataImage;
use strandline_metadata::delegation_tokens::DelegationToken;
use strandline_protocol::acl::{Operation, ResourceKind};
use strandline_protocol::messages::describe_delegation_token::{
    DescribeDelegationTokenRequest, DescribeDelegationTokenResponse, DescribedDelegationToken,
    DescribedDelegationTokenRenewer,
};
use strandline_protocol::{ErrorCode, Str};
use strandline_security::delegation::DelegationTokenSecretKey;

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    request: DescribeDelegationTokenRequest,
) -> ApiHandlerOutcome<DescribeDelegationTokenResponse> {
    let rules = match context.may_use_tokens().and_then(|()| metadata.token_rules()) {
        Ok(rules) => rules,
        Err(refusal) => {
            let error_code = context.token_refused(&refusal);
            return ApiHandlerOutcome::Reply(DescribeDelegationTokenResponse { error_code, ..Default::default() });
        }
    };

    let owners: Option<Vec<Principal>> = request.owners.map(|owners| {
        let owners = owners.into_iter();
        owners.map(|owner| Principal { kind: owner.principal_type.into(), name: owner.principal_name.into() }).collect()
    });
    let is_requested = |token: &DelegationToken| {
        owners.as_ref().is_none_or(|owners| owners.iter().any(|owner| token.is_owner_or_renewer(owner)))
    };

    let tokens = metadata.read(|image| {
        let tokens = image.delegation_tokens().iter();
        let tokens = tokens.filter(|token| is_requested(token) && may_describe(context, image, token));
        tokens.map(|token| describe(token, &rules.key)).collect()
    });
    ApiHandlerOutcome::Reply(DescribeDelegationTokenResponse {
        error_code: ErrorCode::NONE,
        tokens,
        ..Default::default()
    })
}

fn may_describe(context: &RequestContext, image: &MetadataImage, token: &DelegationToken) -> bool {
    let owner = token.owner.to_string();
    token.is_owner_or_renewer(&context.connection.principal())
        || context.may_in(
            image,
            Operation::Describe,
            AuthorizerResource { kind: ResourceKind::DelegationToken, name: &token.id },
        )
        || context.may_in(
            image,
            Operation::DescribeTokens,
            AuthorizerResource { kind: ResourceKind::User, name: &owner },
        )
}

fn describe(token: &DelegationToken, key: &DelegationTokenSecretKey) -> DescribedDelegationToken {
    let text = |text: &str| Str::from(text);
    let renewer = |principal: &Principal| DescribedDelegationTokenRenewer {
        principal_type: text(&principal.kind),
        principal_name: text(&principal.name),
    };

    DescribedDelegationToken {
        principal_type: text(&token.owner.kind),
        principal_name: text(&token.owner.name),
        token_requester_principal_type: text(&token.requester.kind),
        token_requester_principal_name: text(&token.requester.name),
        issue_timestamp: token.issued_at,
        expiry_timestamp: token.expires_at,
        max_timestamp: token.max_expires_at,
        token_id: text(&token.id),
        hmac: key.hmac(&token.id).into(),
        renewers: token.renewers.iter().map(renewer).collect(),
    }
}
