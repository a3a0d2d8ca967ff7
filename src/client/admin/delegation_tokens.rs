//! Delegation tokens: create, renew, expire and describe them.

use std::time::Duration;

use strandline_common::ids::Timestamp;
use strandline_common::principal::Principal;
use strandline_connection::{ClientError, Result};
use strandline_protocol::messages::create_delegation_token::{CreatableRenewers, CreateDelegationTokenRequest};
use strandline_protocol::messages::describe_delegation_token::{
    DescribeDelegationTokenOwner, DescribeDelegationTokenRequest, DescribedDelegationToken,
};
use strandline_protocol::messages::expire_delegation_token::ExpireDelegationTokenRequest;
use strandline_protocol::messages::renew_delegation_token::RenewDelegationTokenRequest;
use strandline_protocol::{ApiKey, Str};
use strandline_security::{Secret, delegation};

use super::{Admin, item_result};

/// A delegation token. Clients authenticate with it over SCRAM, using the id as the username and the HMAC as the
/// password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelegationToken {
    /// The token id.
    pub id: String,
    /// The token's HMAC, base64-encoded.
    pub hmac: Secret,
    /// The principal that the token authenticates as.
    pub owner: Principal,
    /// The principal that created the token; `None` if the broker is older than Kafka 3.3.
    pub requester: Option<Principal>,
    /// The principals other than the owner that may renew the token.
    pub renewers: Vec<Principal>,
    /// When the token was created.
    pub issued_at: Timestamp,
    /// When the token expires unless it is renewed.
    pub expires_at: Timestamp,
    /// The latest possible expiry time. The token cannot be renewed beyond it.
    pub max_expires_at: Timestamp,
}

impl Admin {
    /// Creates a token for `owner`, or for the calling principal if `None`. The owner and `renewers` may renew the
    /// token until `max_lifetime` has passed, subject to the brokers' own limit.
    ///
    /// # Errors
    /// DELEGATION_TOKEN_AUTH_DISABLED if the brokers have no `delegation.token.secret.key`;
    /// DELEGATION_TOKEN_REQUEST_NOT_ALLOWED if the client is unauthenticated or authenticated with a token;
    /// DELEGATION_TOKEN_AUTHORIZATION_FAILED if the client may not create tokens for `owner`.
    pub async fn create_delegation_token(
        &self,
        owner: Option<&Principal>,
        renewers: &[Principal],
        max_lifetime: Option<Duration>,
    ) -> Result<DelegationToken> {
        let renewer = |renewer_name: &Principal| CreatableRenewers {
            principal_type: kind(renewer_name),
            principal_name: name(renewer_name),
        };
        let request = CreateDelegationTokenRequest {
            owner_principal_type: owner.map(kind),
            owner_principal_name: owner.map(name),
            renewers: renewers.iter().map(renewer).collect(),
            max_lifetime_ms: millis(max_lifetime),
        };

        let created = self.call_until(&request, |response| Some(response.error_code)).await?;
        let context = || "create a delegation token".to_owned();
        item_result(ApiKey::CreateDelegationToken, created.error_code, None, context, ())?;

        Ok(DelegationToken {
            id: created.token_id.to_string(),
            hmac: delegation::password(&created.hmac),
            owner: principal(&created.principal_type, &created.principal_name),
            requester: requester(&created.token_requester_principal_type, &created.token_requester_principal_name),
            renewers: renewers.to_vec(),
            issued_at: created.issue_timestamp_ms,
            expires_at: created.expiry_timestamp_ms,
            max_expires_at: created.max_timestamp_ms,
        })
    }

    /// Renews the token with this HMAC for `period`, subject to the brokers' limit. Returns the new expiry time.
    ///
    /// # Errors
    /// DELEGATION_TOKEN_NOT_FOUND, DELEGATION_TOKEN_EXPIRED, or DELEGATION_TOKEN_OWNER_MISMATCH if the client is
    /// neither the owner nor a renewer.
    pub async fn renew_delegation_token(&self, hmac: &Secret, period: Option<Duration>) -> Result<Timestamp> {
        let request = RenewDelegationTokenRequest { hmac: bytes(hmac)?.into(), renew_period_ms: millis(period) };
        let renewed = self.call_until(&request, |response| Some(response.error_code)).await?;
        item_result(
            ApiKey::RenewDelegationToken,
            renewed.error_code,
            None,
            || "renew a delegation token".to_owned(),
            renewed.expiry_timestamp_ms,
        )
    }

    /// Sets the token with this HMAC to expire after `period`, or deletes it immediately if `period` is `None`. Returns
    /// the expiry time.
    ///
    /// # Errors
    /// The same as for [`Admin::renew_delegation_token`].
    pub async fn expire_delegation_token(&self, hmac: &Secret, period: Option<Duration>) -> Result<Timestamp> {
        let request = ExpireDelegationTokenRequest { hmac: bytes(hmac)?.into(), expiry_time_period_ms: millis(period) };
        let expired = self.call_until(&request, |response| Some(response.error_code)).await?;
        item_result(
            ApiKey::ExpireDelegationToken,
            expired.error_code,
            None,
            || "expire a delegation token".to_owned(),
            expired.expiry_timestamp_ms,
        )
    }

    /// Returns the tokens visible to the client, including their HMACs. If `owners` is given, returns only the tokens
    /// that one of those principals owns or may renew.
    ///
    /// # Errors
    /// The same as for [`Admin::create_delegation_token`].
    pub async fn describe_delegation_tokens(&self, owners: Option<&[Principal]>) -> Result<Vec<DelegationToken>> {
        let owner = |owner_name: &Principal| DescribeDelegationTokenOwner {
            principal_type: kind(owner_name),
            principal_name: name(owner_name),
        };
        let owners = owners.map(|owners| owners.iter().map(owner).collect());
        let request = DescribeDelegationTokenRequest { owners };

        let described = self.call_until(&request, |response| Some(response.error_code)).await?;
        let context = || "describe the delegation tokens".to_owned();
        item_result(ApiKey::DescribeDelegationToken, described.error_code, None, context, ())?;
        Ok(described.tokens.into_iter().map(read).collect())
    }
}

fn read(token: DescribedDelegationToken) -> DelegationToken {
    DelegationToken {
        id: token.token_id.to_string(),
        hmac: delegation::password(&token.hmac),
        owner: principal(&token.principal_type, &token.principal_name),
        requester: requester(&token.token_requester_principal_type, &token.token_requester_principal_name),
        renewers: token
            .renewers
            .iter()
            .map(|renewer| principal(&renewer.principal_type, &renewer.principal_name))
            .collect(),
        issued_at: token.issue_timestamp,
        expires_at: token.expiry_timestamp,
        max_expires_at: token.max_timestamp,
    }
}

fn kind(principal: &Principal) -> Str {
    Str::from(principal.kind.as_str())
}

fn name(principal: &Principal) -> Str {
    Str::from(principal.name.as_str())
}

fn principal(kind: &str, name: &str) -> Principal {
    Principal { kind: kind.to_owned(), name: name.to_owned() }
}

fn requester(kind: &str, name: &str) -> Option<Principal> {
    (!kind.is_empty()).then(|| principal(kind, name))
}

/// Converts a duration to milliseconds for a request, using -1 for `None`.
fn millis(duration: Option<Duration>) -> i64 {
    duration.map_or(-1, |duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX))
}

fn bytes(hmac: &Secret) -> Result<Vec<u8>> {
    let invalid = "the HMAC of a delegation token must be base64, as it was returned when the token was created";
    delegation::hmac_of(hmac).ok_or_else(|| ClientError::invalid(invalid.to_owned()))
}
