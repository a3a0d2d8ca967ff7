//! Envelope (key 58): wraps a client request that a broker forwards to the controller (KIP-590).
//!
//! Version 0, flexible; between brokers and controllers only.

use bytes::Bytes;

use crate::{ErrorCode, Str, message};

message! {
    /// The client principal in an envelope. It is encoded with a version prefix.
    PrincipalData (versions 0, flexible 0+) {
        /// The type, such as `User`.
        kind: Str,
        name: Str,
        /// Whether the client logged in with a delegation token.
        token_authenticated: bool,
    }

    /// The original request.
    EnvelopeRequest (request of Envelope, answered by EnvelopeResponse) {
        /// The header and body of the client's request.
        request_data: Bytes,
        /// The principal of the client ([`PrincipalData`]); null for the anonymous one.
        request_principal: Option<Bytes>,
        /// The address of the client: 4 or 16 bytes.
        client_host_address: Bytes,
    }

    /// The response for the client.
    EnvelopeResponse (response of Envelope) {
        /// The header and body of the response, or null if the envelope itself was rejected.
        response_data: Option<Bytes>,
        error_code: ErrorCode,
    }
}
