//! SASL authentication: a SaslHandshake, then the mechanism's messages in SaslAuthenticate requests.
//!
//! If the broker limits the session lifetime, the client reauthenticates on the same connection before the session
//! expires (KIP-368). The broker accepts no other requests during authentication, so they are held back until it
//! finishes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use strandline_common::random;
use strandline_protocol::messages::sasl_authenticate::SaslAuthenticateRequest;
use strandline_protocol::messages::sasl_handshake::SaslHandshakeRequest;
use strandline_protocol::{ApiKey, ErrorCode, Str};
use strandline_security::SaslClientLogin;
use tokio::sync::mpsc;

use super::{Connection, OutgoingRequest};
use crate::{ClientError, ConnectionFactory, RequestKind, Result};

/// The minimum delay before reauthenticating. Brokers reject earlier attempts.
const MIN_REAUTH_DELAY: Duration = Duration::from_secs(1);

/// A scheduled reauthentication.
#[derive(Debug)]
pub(super) struct Reauthentication {
    connection: Weak<Connection>,
    delay: Duration,
}

/// Runs each scheduled reauthentication. Returns only if one fails.
pub(super) async fn reauthenticate(
    mut renewal_queue: mpsc::UnboundedReceiver<Reauthentication>,
    connector: &ConnectionFactory,
) -> ClientError {
    while let Some(Reauthentication { connection, delay }) = renewal_queue.recv().await {
        connector.clock.sleep(delay).await;
        let Some(connection) = connection.upgrade() else { break };

        let _pause_guard = connection.pause_requests();
        if let Err(error) = connection.log_in(&|| {}).await {
            // This listener has accepted authentication before, so the credentials are not at fault and a new
            // connection can succeed.
            if error.code() == Some(ErrorCode::ILLEGAL_SASL_STATE) {
                return ClientError::disconnected(connection.address(), "the broker refused to renew its session");
            }
            return error;
        }
    }
    std::future::pending().await
}

/// Holds back new requests until it is dropped.
struct ReauthPauseGuard<'a>(&'a Connection);

impl Drop for ReauthPauseGuard<'_> {
    fn drop(&mut self) {
        // Hold the lock until every held request is queued, so that later requests cannot overtake them.
        let mut held = self.0.held_requests.lock();
        for outgoing in held.take().into_iter().flatten() {
            // If the connection is closed, this drops the request, and its caller gets an error.
            let _ = self.0.outgoing.send(outgoing);
        }
    }
}

impl Connection {
    fn pause_requests(&self) -> ReauthPauseGuard<'_> {
        self.held_requests.lock().get_or_insert_default();
        ReauthPauseGuard(self)
    }

    /// Queues a request. During reauthentication, non-SASL requests are held back until it finishes.
    pub(super) fn enqueue(&self, outgoing: OutgoingRequest, kind: RequestKind) -> Result<()> {
        if kind == RequestKind::Login {
            return self.outgoing.send(outgoing).map_err(|_| self.closed_error());
        }
        // Hold the lock until the request is queued, so that it cannot be interleaved with a SASL exchange.
        let mut held = self.held_requests.lock();
        match &mut *held {
            Some(held) => held.push(outgoing),
            None => self.outgoing.send(outgoing).map_err(|_| self.closed_error())?,
        }
        Ok(())
    }

    /// Authenticates if SASL is configured, and schedules reauthentication if the session expires.
    pub(super) async fn log_in(self: &Arc<Self>, on_progress: &(dyn Fn() + Sync)) -> Result<()> {
        let Some(login) = &self.connector.security.login else { return Ok(()) };
        let lifetime = self.exchange_login(login, on_progress).await?;
        if !lifetime.is_zero() {
            let delay = lifetime.mul_f64(random::in_range(0.85..0.95)).max(MIN_REAUTH_DELAY);
            // The receiver exists as long as the connection is open.
            let _ = self.reauthentications.send(Reauthentication { connection: Arc::downgrade(self), delay });
        }
        Ok(())
    }

    /// Runs the SASL exchange and returns the session lifetime, or zero if the session never expires.
    async fn exchange_login(&self, login: &SaslClientLogin, on_progress: &(dyn Fn() + Sync)) -> Result<Duration> {
        let user = login.user().map(|user| format!(" as {user}")).unwrap_or_default();
        let context = format!("login at {}{user} by {}", self.address(), login.mechanism);
        let login_error = |code, message: &str| ClientError::with_message(code, context.as_str(), Some(message));
        let no_login = "this listener does not use authentication: set security.protocol to PLAINTEXT or SSL";

        let (Ok(version), Ok(_)) = (self.version(ApiKey::SaslAuthenticate), self.version(ApiKey::SaslHandshake)) else {
            return Err(login_error(ErrorCode::ILLEGAL_SASL_STATE, no_login));
        };

        let mechanism = Str::from_static(login.mechanism.name());
        // After a version 1 handshake, the SASL messages are wrapped in SaslAuthenticate requests.
        let handshake = self.call_sasl(&SaslHandshakeRequest { mechanism }, 1).await?;
        match handshake.error_code {
            ErrorCode::NONE => {}
            ErrorCode::UNSUPPORTED_SASL_MECHANISM => {
                let offered: Vec<&str> = handshake.mechanisms.iter().map(|name| &**name).collect();
                let message = format!("the broker offers {}: set sasl.mechanism to one of them", offered.join(", "));
                return Err(login_error(handshake.error_code, &message));
            }
            ErrorCode::ILLEGAL_SASL_STATE => return Err(login_error(handshake.error_code, no_login)),
            code => return Err(ClientError::kafka(code, context)),
        }

        let host = self.address().rsplit_once(':').map_or(&**self.address(), |(host, _)| host.trim_matches(['[', ']']));
        let (mut exchange, mut message) =
            login.begin(host, &self.connector.http_transport(), &self.connector.clock).await.map_err(|error| {
                if error.retriable {
                    ClientError::disconnected(self.address(), error.message)
                } else {
                    login_error(ErrorCode::SASL_AUTHENTICATION_FAILED, &error.message)
                }
            })?;

        loop {
            on_progress();
            let request = SaslAuthenticateRequest { auth_bytes: message.into() };
            let response = self.call_sasl(&request, version).await?;
            if response.error_code != ErrorCode::NONE {
                let message = exchange.explain(response.error_message.as_deref());
                let error = ClientError::with_message(response.error_code, context, message.as_deref());
                // A disconnection is retriable, unlike an authentication error.
                let may_retry_with_new_credentials = exchange.note_refusal();
                if may_retry_with_new_credentials {
                    return Err(ClientError::disconnected(self.address(), error.to_string()));
                }
                return Err(error);
            }

            let next_message = exchange
                .next(&response.auth_bytes)
                .map_err(|error| login_error(ErrorCode::SASL_AUTHENTICATION_FAILED, &error.to_string()))?;
            match next_message {
                Some(next_message) => message = next_message,
                None => return Ok(Duration::from_millis(u64::try_from(response.session_lifetime_ms).unwrap_or(0))),
            }
        }
    }
}
