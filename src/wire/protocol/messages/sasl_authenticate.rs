//! SaslAuthenticate (key 36): carries one message of a SASL exchange (KIP-152).
//!
//! Versions 0-2.
//!
//! ```text
//!  1  session lifetime (KIP-368)     2  flexible
//! ```

use bytes::Bytes;

use crate::{ErrorCode, Str, message};

message! {
    /// The client's next SASL message.
    SaslAuthenticateRequest (request of SaslAuthenticate, answered by SaslAuthenticateResponse) {
        auth_bytes: Bytes,
    }

    /// The broker's SASL message. The client must reauthenticate within `session_lifetime_ms`, unless that is 0.
    SaslAuthenticateResponse (response of SaslAuthenticate) {
        error_code: ErrorCode,
        error_message: Option<Str>,
        auth_bytes: Bytes,
        session_lifetime_ms: i64 [1+] ignorable,
    }
}
