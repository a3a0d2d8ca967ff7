//! RenewDelegationToken (key 39): renews a delegation token (KIP-48).
//!
//! Versions 1-2.
//!
//! ```text
//!  1  (the oldest supported)     2  flexible
//! ```

use bytes::Bytes;

use crate::{ErrorCode, message};

message! {
    /// The token to renew.
    RenewDelegationTokenRequest (request of RenewDelegationToken, answered by RenewDelegationTokenResponse) {
        hmac: Bytes,
        /// The token's new validity period, counted from now, or -1 for the maximum that the broker allows.
        renew_period_ms: i64,
    }

    /// The result.
    RenewDelegationTokenResponse (response of RenewDelegationToken) {
        error_code: ErrorCode,
        expiry_timestamp_ms: i64,
        throttle_time_ms: i32,
    }
}
