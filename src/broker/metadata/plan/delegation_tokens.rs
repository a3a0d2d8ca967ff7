//! Creates, renews and deletes delegation tokens.
//!
//! The rules are those of Kafka's `DelegationTokenControlManager`:
//!
//! ```text
//! create    the lifetime is the smaller of the requested lifetime and delegation.token.max.lifetime.ms
//! renew     allowed for the owner and the renewers; the period is the smaller of the requested period and
//!           delegation.token.expiry.time.ms, and never extends beyond the lifetime
//! expire    allowed for the same principals; a negative period deletes the token immediately, even if expired
//! ```

use strandline_common::ids::{Timestamp, Uuid};
use strandline_common::principal::Principal;
use strandline_protocol::{ErrorCode, Str};
use strandline_security::delegation::DelegationTokenSecretKey;

use super::ApiError;
use crate::delegation_tokens::DelegationToken;
use crate::image::MetadataImage;
use crate::records::{MetadataRecord, RemoveDelegationTokenRecord};

/// The broker's delegation token settings.
#[derive(Debug, Clone)]
pub struct DelegationTokenConfig {
    /// `delegation.token.secret.key`
    pub key: DelegationTokenSecretKey,
    /// `delegation.token.max.lifetime.ms`
    pub max_lifetime: i64,
    /// `delegation.token.expiry.time.ms`
    pub expiry_time_ms: i64,
}

/// A request for a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewDelegationToken {
    /// The principal that the token acts for.
    pub owner: Principal,
    /// The principal that sent the request.
    pub requester: Principal,
    /// The principals, besides the owner, that may renew the token.
    pub renewers: Vec<Principal>,
    /// The requested lifetime in milliseconds. A non-positive value selects the configured maximum.
    pub max_lifetime: i64,
}

/// Checks that the client is authenticated, and not by a delegation token, which would let it extend its own access
/// indefinitely.
///
/// # Errors
/// DELEGATION_TOKEN_REQUEST_NOT_ALLOWED
pub fn may_use_tokens(client: &Principal, is_delegated: bool) -> Result<(), ApiError> {
    if is_delegated || *client == Principal::anonymous() {
        let message = "the client must log in, or have a certificate: an anonymous client, or a login by delegation \
                        token, may not do this";
        return Err(ApiError::new(ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED, message));
    }
    Ok(())
}

/// Checks the principals that may renew a new token.
///
/// # Errors
/// INVALID_PRINCIPAL_TYPE for a renewer that is not a user.
pub fn check_renewers(renewers: &[Principal]) -> Result<(), ApiError> {
    match renewers.iter().find(|renewer| renewer.kind != Principal::USER) {
        None => Ok(()),
        Some(other) => {
            let message = format!("{other} cannot renew a delegation token: it must be a user, as in User:alice");
            Err(ApiError::new(ErrorCode::INVALID_PRINCIPAL_TYPE, message))
        }
    }
}

/// Returns a new token, and its record.
pub fn create_token(
    rules: &DelegationTokenConfig,
    new_token: NewDelegationToken,
    now: Timestamp,
) -> (DelegationToken, Vec<MetadataRecord>) {
    let NewDelegationToken { owner, requester, renewers, max_lifetime } = new_token;
    let max_expires_at = now.saturating_add(cap_duration(rules.max_lifetime, max_lifetime));
    let expires_at = max_expires_at.min(now.saturating_add(rules.expiry_time_ms));
    let token = DelegationToken {
        id: Uuid::random().to_string(),
        owner,
        requester,
        renewers,
        issued_at: now,
        expires_at,
        max_expires_at,
    };
    let record = MetadataRecord::DelegationToken(token.record());
    (token, vec![record])
}

/// Renews a token for `period` milliseconds, or for the configured period if `period` is not positive. Returns the new
/// expiry time and the record.
///
/// # Errors
/// DELEGATION_TOKEN_NOT_FOUND, DELEGATION_TOKEN_EXPIRED, or DELEGATION_TOKEN_OWNER_MISMATCH if the client is neither
/// the owner nor a renewer.
pub fn renew_token(
    image: &MetadataImage,
    rules: &DelegationTokenConfig,
    hmac: &[u8],
    client: &Principal,
    period: i64,
    now: Timestamp,
) -> Result<(Timestamp, Vec<MetadataRecord>), ApiError> {
    let token = find(image, rules, hmac)?;
    check_valid(token, now)?;
    check_client(token, client)?;
    Ok(set_expiry(token, now.saturating_add(cap_duration(rules.expiry_time_ms, period))))
}

/// Sets a token to expire after `period` milliseconds, or deletes it immediately if `period` is negative. Returns the
/// expiry time and the record.
///
/// # Errors
/// The same as for [`renew_token`].
pub fn expire_token(
    image: &MetadataImage,
    rules: &DelegationTokenConfig,
    hmac: &[u8],
    client: &Principal,
    period: i64,
    now: Timestamp,
) -> Result<(Timestamp, Vec<MetadataRecord>), ApiError> {
    let token = find(image, rules, hmac)?;
    check_client(token, client)?;
    if period < 0 {
        return Ok((now, vec![removal(token)]));
    }
    check_valid(token, now)?;
    Ok(set_expiry(token, now.saturating_add(period)))
}

/// Returns the records that delete the expired tokens.
pub fn remove_expired_tokens(image: &MetadataImage, now: Timestamp) -> Vec<MetadataRecord> {
    image.delegation_tokens().iter().filter(|token| token.is_expired(now)).map(removal).collect()
}

/// Returns `requested` capped at `limit`, or `limit` if `requested` is not positive.
fn cap_duration(limit: i64, requested: i64) -> i64 {
    if requested > 0 { limit.min(requested) } else { limit }
}

fn find<'a>(
    image: &'a MetadataImage,
    rules: &DelegationTokenConfig,
    hmac: &[u8],
) -> Result<&'a DelegationToken, ApiError> {
    let found = image.delegation_tokens().iter().find(|token| rules.key.is_hmac(&token.id, hmac));
    found.ok_or_else(|| {
        let message = "there is no delegation token with this HMAC: it may have expired, or it was deleted";
        ApiError::new(ErrorCode::DELEGATION_TOKEN_NOT_FOUND, message)
    })
}

fn check_valid(token: &DelegationToken, now: Timestamp) -> Result<(), ApiError> {
    if token.is_expired(now) {
        let message = format!("the delegation token {} has expired", token.id);
        return Err(ApiError::new(ErrorCode::DELEGATION_TOKEN_EXPIRED, message));
    }
    Ok(())
}

fn check_client(token: &DelegationToken, client: &Principal) -> Result<(), ApiError> {
    if !token.is_owner_or_renewer(client) {
        let message = format!("{client} is neither the owner nor a renewer of the delegation token {}", token.id);
        return Err(ApiError::new(ErrorCode::DELEGATION_TOKEN_OWNER_MISMATCH, message));
    }
    Ok(())
}

/// Sets a token's expiry to `at`, capped at its maximum lifetime.
fn set_expiry(token: &DelegationToken, at: Timestamp) -> (Timestamp, Vec<MetadataRecord>) {
    let expires_at = at.min(token.max_expires_at);
    let changed = DelegationToken { expires_at, ..token.clone() };
    (expires_at, vec![MetadataRecord::DelegationToken(changed.record())])
}

pub(super) fn removal(token: &DelegationToken) -> MetadataRecord {
    MetadataRecord::RemoveDelegationToken(RemoveDelegationTokenRecord { token_id: Str::from(token.id.as_str()) })
}

#[cfg(test)]
mod tests;
