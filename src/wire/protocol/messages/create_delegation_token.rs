//! CreateDelegationToken (key 38): creates a delegation token (KIP-48).
//!
//! Versions 1-3.
//!
//! ```text
//!  1  (the oldest supported)     2  flexible     3  an owner other than the requester (KIP-373)
//! ```

use bytes::Bytes;

use crate::{ErrorCode, Str, message};

message! {
    /// The token to create.
    CreateDelegationTokenRequest (request of CreateDelegationToken, answered by CreateDelegationTokenResponse) {
        /// The token's owner. A null or empty name means the requesting principal.
        owner_principal_type: Option<Str> [3+],
        owner_principal_name: Option<Str> [3+],
        renewers: Vec<CreatableRenewers>,
        /// -1 for the longest lifetime that the broker allows.
        max_lifetime_ms: i64              = -1,
    }

    /// A principal that may renew the token besides its owner.
    CreatableRenewers {
        principal_type: Str,
        principal_name: Str,
    }

    /// The new token.
    CreateDelegationTokenResponse (response of CreateDelegationToken) {
        error_code: ErrorCode,
        principal_type: Str,
        principal_name: Str,
        token_requester_principal_type: Str [3+] ignorable,
        token_requester_principal_name: Str [3+] ignorable,
        issue_timestamp_ms: i64,
        expiry_timestamp_ms: i64,
        max_timestamp_ms: i64,
        token_id: Str,
        hmac: Bytes,
        throttle_time_ms: i32,
    }
}
