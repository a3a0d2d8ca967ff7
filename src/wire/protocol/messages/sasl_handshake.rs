//! SaslHandshake (key 17): selects the SASL mechanism for authentication.
//!
//! Versions 0-1.
//!
//! ```text
//!  0  SASL messages follow as length-prefixed frames, without request headers
//!  1  SASL messages are wrapped in SaslAuthenticate requests
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The mechanism that the client has chosen.
    SaslHandshakeRequest (request of SaslHandshake, answered by SaslHandshakeResponse) {
        mechanism: Str,
    }

    /// The result, with the mechanisms that the listener supports.
    SaslHandshakeResponse (response of SaslHandshake) {
        error_code: ErrorCode,
        mechanisms: Vec<Str>,
    }
}
