//! The delegation tokens of a cluster (KIP-48).
//!
//! ```text
//! created              renewed                           expired   deleted
//!    |------- valid -------|------- valid ----- - - -------|----------|       end of its lifetime
//!                          a renewal moves the expiry, but never beyond the end of the lifetime
//! ```
//! The image stores no HMACs: [`DelegationTokenSecretKey`](strandline_security::delegation::DelegationTokenSecretKey)
//! derives them from the token IDs.

use std::collections::BTreeMap;

use strandline_common::ids::Timestamp;
use strandline_common::principal::Principal;
use strandline_protocol::Str;

use super::records::DelegationTokenRecord;

/// A delegation token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelegationToken {
    /// The token ID, used as the username when logging in.
    pub id: String,
    /// The principal that the token acts for.
    pub owner: Principal,
    /// The principal that created the token.
    pub requester: Principal,
    /// The principals, besides the owner, that may renew or delete the token.
    pub renewers: Vec<Principal>,
    /// When the token was created.
    pub issued_at: Timestamp,
    /// When the token expires, unless it is renewed.
    pub expires_at: Timestamp,
    /// The end of the token's maximum lifetime, beyond which it cannot be renewed.
    pub max_expires_at: Timestamp,
}

impl DelegationToken {
    /// Returns whether the token has expired.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires_at < now || self.max_expires_at < now
    }

    /// Returns whether `principal` is the token's owner or one of its renewers.
    pub fn is_owner_or_renewer(&self, principal: &Principal) -> bool {
        self.owner == *principal || self.renewers.contains(principal)
    }

    /// Converts a record to a token, or returns `None` if a principal cannot be parsed.
    fn read(record: &DelegationTokenRecord) -> Option<DelegationToken> {
        Some(DelegationToken {
            id: record.token_id.to_string(),
            owner: record.owner.parse().ok()?,
            requester: record.requester.parse().ok()?,
            renewers: record.renewers.iter().map(|renewer| renewer.parse().ok()).collect::<Option<_>>()?,
            issued_at: record.issue_timestamp,
            expires_at: record.expiration_timestamp,
            max_expires_at: record.max_timestamp,
        })
    }

    /// Converts the token to its metadata record.
    pub fn record(&self) -> DelegationTokenRecord {
        let text = |principal: &Principal| Str::from(principal.to_string());
        DelegationTokenRecord {
            owner: text(&self.owner),
            requester: text(&self.requester),
            renewers: self.renewers.iter().map(text).collect(),
            issue_timestamp: self.issued_at,
            max_timestamp: self.max_expires_at,
            expiration_timestamp: self.expires_at,
            token_id: Str::from(self.id.as_str()),
        }
    }
}

/// All tokens.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DelegationTokens(BTreeMap<String, DelegationToken>);

impl DelegationTokens {
    /// Returns the token with this id.
    pub fn get(&self, id: &str) -> Option<&DelegationToken> {
        self.0.get(id)
    }

    /// Iterates over the tokens in ID order.
    pub fn iter(&self) -> impl Iterator<Item = &DelegationToken> {
        self.0.values()
    }

    /// Stores a new or updated token. Returns `false`, storing nothing, if this version cannot interpret the record.
    pub(super) fn set(&mut self, record: &DelegationTokenRecord) -> bool {
        let Some(token) = DelegationToken::read(record) else { return false };
        self.0.insert(token.id.clone(), token);
        true
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.0.remove(id);
    }
}
