//! SaslAuthenticate (key 36): one message of a login (KIP-152).
//!
//! Versions 0-2.
//!
//! ```text
//!  1  session lifetime (KIP-368)     2  flexible
//! ```

use bytes::Bytes;

use crate::{ErrorCode, Str, message};

message! {
    /// A message of the client's mechanism.
    SaslAuthenticateRequest (request of SaslAuthenticate, answered by SaslAuthenticateResponse) {
        auth_bytes: Bytes,
    }

    /// The answer of the broker's mechanism. After `session_lifetime_ms` the client must log in again; 0 means never.
    SaslAuthenticateResponse (response of SaslAuthenticate) {
        error_code: ErrorCode,
        error_message: Option<Str>,
        auth_bytes: Bytes,
        session_lifetime_ms: i64 [1+] ignorable,
    }
}
