//! ExpireDelegationToken (key 40): changes when a delegation token expires, or deletes it (KIP-48).
//!
//! Versions 1-2.
//!
//! ```text
//!  1  (the oldest supported)     2  flexible
//! ```

use bytes::Bytes;

use crate::{ErrorCode, message};

message! {
    /// The token to expire.
    ExpireDelegationTokenRequest (request of ExpireDelegationToken, answered by ExpireDelegationTokenResponse) {
        hmac: Bytes,
        /// The time until the token expires, or -1 to delete it immediately.
        expiry_time_period_ms: i64,
    }

    /// The result.
    ExpireDelegationTokenResponse (response of ExpireDelegationToken) {
        error_code: ErrorCode,
        expiry_timestamp_ms: i64,
        throttle_time_ms: i32,
    }
}
