//! ExpireDelegationToken (key 40): lets a delegation token expire, or deletes it (KIP-48).
//!
//! Versions 1-2.
//!
//! ```text
//!  1  (the oldest supported)     2  flexible
//! ```

use bytes::Bytes;

use crate::{ErrorCode, message};

message! {
    /// The token that expires.
    ExpireDelegationTokenRequest (request of ExpireDelegationToken, answered by ExpireDelegationTokenResponse) {
        hmac: Bytes,
        /// After how long the token expires; -1 deletes it at once.
        expiry_time_period_ms: i64,
    }

    /// The result.
    ExpireDelegationTokenResponse (response of ExpireDelegationToken) {
        error_code: ErrorCode,
        expiry_timestamp_ms: i64,
        throttle_time_ms: i32,
    }
}
