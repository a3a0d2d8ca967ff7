//! The delegation tokens of a cluster (KIP-48).
//!
//! ```text
//! created              renewed                           expired   deleted
//!    |------- valid -------|------- valid ----- - - -------|----------|       end of its lifetime
//!                          a renewal moves the expiry, but never beyond the end of the lifetime
//! ```
//! The image has no HMACs: [`DelegationTokenSecretKey`](strandline_security::delegation::DelegationTokenSecretKey) derives them from the ids.

use std::collections::BTreeMap;

use strandline_common::ids::Timestamp;
use strandline_common::principal::Principal;
use strandline_protocol::Str;

use super::records::DelegationTokenRecord;

/// A delegation token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelegationToken {
    /// Its id, which is the user in a login.
    pub id: String,
    /// The principal that it acts for.
    pub owner: Principal,
    /// The principal that created it.
    pub requester: Principal,
    /// The principals that may renew and delete it besides the owner.
    pub renewers: Vec<Principal>,
    /// When it was created.
    pub issued: Timestamp,
    /// When it expires, unless it is renewed.
    pub expires: Timestamp,
    /// The end of its lifetime.
    pub max: Timestamp,
}

impl DelegationToken {
    /// Returns whether it has expired.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires < now || self.max < now
    }

    /// Returns whether the principal is its owner or one of its renewers.
    pub fn is_of(&self, principal: &Principal) -> bool {
        self.owner == *principal || self.renewers.contains(principal)
    }

    /// Reads a record; `None` if one of its texts is not a principal.
    fn read(record: &DelegationTokenRecord) -> Option<DelegationToken> {
        Some(DelegationToken {
            id: record.token_id.to_string(),
            owner: record.owner.parse().ok()?,
            requester: record.requester.parse().ok()?,
            renewers: record.renewers.iter().map(|renewer| renewer.parse().ok()).collect::<Option<_>>()?,
            issued: record.issue_timestamp,
            expires: record.expiration_timestamp,
            max: record.max_timestamp,
        })
    }

    /// Returns the record that stores it.
    pub fn record(&self) -> DelegationTokenRecord {
        let text = |principal: &Principal| Str::from(principal.to_string());
        DelegationTokenRecord {
            owner: text(&self.owner),
            requester: text(&self.requester),
            renewers: self.renewers.iter().map(text).collect(),
            issue_timestamp: self.issued,
            max_timestamp: self.max,
            expiration_timestamp: self.expires,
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

    /// Iterates over the tokens, by id.
    pub fn iter(&self) -> impl Iterator<Item = &DelegationToken> {
        self.0.values()
    }

    /// Stores a new or changed token. Returns whether the record was understood.
    pub(super) fn set(&mut self, record: &DelegationTokenRecord) -> bool {
        let token = DelegationToken::read(record);
        token.map(|token| self.0.insert(token.id.clone(), token)).is_some()
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.0.remove(id);
    }
}
