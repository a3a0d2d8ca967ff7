//! Detects whether a broker requires authentication, after it has closed an unauthenticated connection.
//!
//! A SASL listener responds to ApiVersions from any client, but closes the connection on the first other request. Its
//! response to a SaslHandshake reveals the reason, because it lists the listener's mechanisms.

use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use strandline_protocol::messages::sasl_handshake::SaslHandshakeRequest;
use strandline_protocol::{ErrorCode, Str};

use super::Connection;
use crate::{ClientError, Result};

impl Connection {
    /// Returns whether the broker may require authentication: SASL is not configured, and the broker closed the
    /// connection without responding to any request other than ApiVersions.
    pub fn may_lack_login(&self) -> bool {
        let was_closed_early = self.shared.is_closed_by_peer.load(Ordering::Relaxed)
            && !self.shared.has_served_request.load(Ordering::Relaxed);
        self.connector.security.login.is_none() && was_closed_early
    }

    /// Checks that the broker does not require authentication. The connection cannot be used afterwards.
    ///
    /// # Errors
    /// SASL_AUTHENTICATION_FAILED listing the listener's mechanisms, or the errors of [`Connection::call`].
    pub fn check_no_login(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // No listener supports this mechanism, so the response lists the supported mechanisms.
            let request = SaslHandshakeRequest { mechanism: Str::from_static("NONE") };
            let response = self.call_at(&request, 1, self.options.request_timeout).await?;
            if response.error_code != ErrorCode::UNSUPPORTED_SASL_MECHANISM {
                return Ok(());
            }

            let names: Vec<&str> = response.mechanisms.iter().map(|name| &**name).collect();
            let mechanisms = match names.as_slice() {
                [several @ .., last] if !several.is_empty() => format!("{} or {last}", several.join(", ")),
                names => names.concat(),
            };
            let protocol = if self.connector.security.tls.is_some() { "SASL_SSL" } else { "SASL_PLAINTEXT" };
            let message = format!(
                "this listener requires authentication with {mechanisms}: set security.protocol to {protocol}, \
                 sasl.mechanism, and either a username and password or a token"
            );

            let context = format!("login at {}", self.address());
            Err(ClientError::with_message(ErrorCode::SASL_AUTHENTICATION_FAILED, context, Some(&message)))
        })
    }
}
