//! DescribeDelegationToken (key 41): returns the delegation tokens of the given owners (KIP-48).
//!
//! Versions 1-3.
//!
//! ```text
//!  1  (the oldest supported)     2  flexible     3  the principal that created the token (KIP-373)
//! ```

use bytes::Bytes;

use crate::{ErrorCode, Str, message};

message! {
    /// The owners whose tokens are described; null means all.
    DescribeDelegationTokenRequest (request of DescribeDelegationToken, answered by DescribeDelegationTokenResponse) {
        owners: Option<Vec<DescribeDelegationTokenOwner>>,
    }

    /// An owner.
    DescribeDelegationTokenOwner {
        principal_type: Str,
        principal_name: Str,
    }

    /// The tokens.
    DescribeDelegationTokenResponse (response of DescribeDelegationToken) {
        error_code: ErrorCode,
        tokens: Vec<DescribedDelegationToken>,
        throttle_time_ms: i32,
    }

    /// A token.
    DescribedDelegationToken {
        principal_type: Str,
        principal_name: Str,
        token_requester_principal_type: Str [3+] ignorable,
        token_requester_principal_name: Str [3+] ignorable,
        issue_timestamp: i64,
        expiry_timestamp: i64,
        max_timestamp: i64,
        token_id: Str,
        hmac: Bytes,
        renewers: Vec<DescribedDelegationTokenRenewer>,
    }

    /// A principal that may renew the token besides its owner.
    DescribedDelegationTokenRenewer {
        principal_type: Str,
        principal_name: Str,
    }
}
