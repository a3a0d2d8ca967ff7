//! Finds out whether a broker requires authentication, after it closed a connection without one.
//!
//! A listener with SASL answers ApiVersions to everyone, and then closes the connection at the first other request. The
//! answer to a SaslHandshake says why: it lists the mechanisms of the listener.

use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use strandline_protocol::messages::sasl_handshake::SaslHandshakeRequest;
use strandline_protocol::{ErrorCode, Str};

use super::Connection;
use crate::{ClientError, Result};

impl Connection {
    /// Returns whether the broker ended the connection before it answered any request but ApiVersions, and the client has
    /// no login: the broker may require one.
    pub fn may_lack_login(&self) -> bool {
        let was_closed_early =
            self.shared.is_cut.load(Ordering::Relaxed) && !self.shared.is_useful.load(Ordering::Relaxed);
        self.connector.security.login.is_none() && was_closed_early
    }

    /// Checks that the broker requires no authentication. The connection cannot be used after this.
    ///
    /// # Errors
    /// SASL_AUTHENTICATION_FAILED with the mechanisms of the listener; the errors of [`Connection::call`].
    pub fn check_no_login(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // No listener has this mechanism, so that it answers with its own.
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
            let sentence = format!(
                "this listener requires authentication with {mechanisms}: set security.protocol to {protocol}, \
                 sasl.mechanism, and either a username and password or a token"
            );
            let context = format!("login at {}", self.address());
            Err(ClientError::with_message(ErrorCode::SASL_AUTHENTICATION_FAILED, context, Some(&sentence)))
        })
    }
}
