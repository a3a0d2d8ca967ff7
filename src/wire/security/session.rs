//! The SASL state of one connection: which requests are allowed before authentication, and when the session expires
//! (KIP-368).
//!
//! ```text
//!           handshake                    messages                      handshake again
//!  new -------------------> exchange -------------------> logged in ---------------------> exchange ...
//!   only ApiVersions, SaslHandshake and SaslAuthenticate     every request, until the session ends
//! ```
//! Times are on the monotonic clock, except for token expiry, which uses the wall clock.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::Timestamp;
use strandline_common::random;

use super::delegation::DelegationTokenCredential;
use super::jwt::ValidatedToken;
use super::kerberos::KerberosAcceptor;
use super::listener::SaslSettings;
use super::sasl::SaslMechanism;
use super::sasl::scram::{ScramHashAlgorithm, StoredScramCredential};
use super::sasl::server::{SaslCredentialStore, SaslResponse, SaslServerExchange};

/// The minimum time between a login and a reauthentication on the same connection.
const MIN_REAUTH_INTERVAL: Duration = Duration::from_secs(1);

/// The SASL authentication state of one connection.
#[derive(Debug)]
pub struct SaslSession {
    logins: Arc<SaslSettings>,
    state: Mutex<SaslSessionState>,
}

#[derive(Debug)]
struct SaslSessionState {
    user: Option<AuthenticatedUser>,
    exchange: Option<(SaslMechanism, SaslServerExchange)>,
    /// Whether SASL messages arrive without request headers, as they do after SaslHandshake version 0.
    has_headerless_messages: bool,
}

#[derive(Debug, Clone)]
struct AuthenticatedUser {
    user: String,
    mechanism: SaslMechanism,
    authenticated_at: Duration,
    /// The deadline for reauthentication, if the session expires.
    expires_at: Option<Duration>,
}

/// How to treat a frame from the client, given the session's state.
#[derive(Debug, PartialEq, Eq)]
pub enum SaslFrameKind {
    /// A request that is allowed in the current state.
    Request,
    /// A raw SASL message without a request header.
    Message,
    /// A frame that is not allowed in the current state. The connection must be closed for the given reason.
    Forbidden(String),
}

/// Why a SaslHandshake was rejected.
#[derive(Debug, PartialEq, Eq)]
pub enum SaslHandshakeError {
    /// The listener does not support the mechanism.
    Unsupported,
    /// The client is already authenticated, and its session either never expires or started too recently.
    AlreadyLoggedIn,
    /// The client tried to reauthenticate with a different mechanism.
    Changed,
}

/// The result of processing one SASL message.
#[derive(Debug, PartialEq, Eq)]
pub enum SaslLoginProgress {
    /// The login continues with this message.
    Continue(Vec<u8>),
    /// The client is logged in.
    LoggedIn {
        /// The final message to send to the client.
        message: Vec<u8>,
        /// The user.
        user: String,
        /// Whether the client logged in with a delegation token of the user.
        is_delegated: bool,
        /// The session lifetime, or zero if the session never expires.
        lifetime: Duration,
    },
    /// The login has failed.
    Refused {
        /// The error message to send to the client.
        message: String,
        /// The reason for the broker's log.
        cause: String,
    },
    /// No SaslHandshake has selected a mechanism.
    NoHandshake,
}

impl SaslSession {
    /// Creates an unauthenticated session.
    pub fn new(logins: Arc<SaslSettings>) -> SaslSession {
        SaslSession {
            logins,
            state: Mutex::new(SaslSessionState { user: None, exchange: None, has_headerless_messages: false }),
        }
    }

    /// Returns the settings of the listener.
    pub fn logins(&self) -> &SaslSettings {
        &self.logins
    }

    /// Returns the frame size limit that applies until the client is authenticated, and `None` after that.
    pub fn largest_frame(&self) -> Option<usize> {
        self.state.lock().user.is_none().then_some(self.logins.max_receive_size)
    }

    /// Classifies a frame by the API key in its first two bytes. `is_login_api` returns whether an API is allowed
    /// before authentication.
    pub fn classify_frame(&self, frame: &[u8], is_login_api: impl Fn(i16) -> bool, now: Duration) -> SaslFrameKind {
        let state = self.state.lock();
        // After a version 0 handshake, SASL messages have no request header.
        if state.has_headerless_messages && state.exchange.is_some() {
            return SaslFrameKind::Message;
        }

        let key = frame.first_chunk().map_or(-1, |key| i16::from_be_bytes(*key));
        if is_login_api(key) {
            return SaslFrameKind::Request;
        }

        match &state.user {
            _ if state.exchange.is_some() => {
                SaslFrameKind::Forbidden(format!("API {key} was requested during authentication"))
            }
            Some(AuthenticatedUser { expires_at: Some(until), .. }) if now > *until => {
                SaslFrameKind::Forbidden("its session expired without re-authentication".to_owned())
            }
            Some(_) => SaslFrameKind::Request,
            None => SaslFrameKind::Forbidden(format!(
                "API {key} was requested before authentication, which this listener requires"
            )),
        }
    }

    /// Selects the mechanism for the next login. With version 0, the SASL messages follow without request headers.
    ///
    /// # Errors
    /// If the mechanism is not supported, or the client may not reauthenticate with it.
    pub fn handshake(&self, name: &str, version: i16, now: Duration) -> Result<(), SaslHandshakeError> {
        let mut state = self.state.lock();
        let mechanism = SaslMechanism::named(name).filter(|mechanism| self.logins.mechanisms.contains(mechanism));
        let mechanism = mechanism.ok_or(SaslHandshakeError::Unsupported)?;

        // Reauthentication (KIP-368) is allowed only for a session that expires, and only at a limited rate.
        if let Some(current_user) = &state.user {
            if current_user.expires_at.is_none() || now < current_user.authenticated_at + MIN_REAUTH_INTERVAL {
                return Err(SaslHandshakeError::AlreadyLoggedIn);
            }
            if current_user.mechanism != mechanism {
                return Err(SaslHandshakeError::Changed);
            }
        }

        state.has_headerless_messages = version == 0;
        state.exchange = Some((mechanism, SaslServerExchange::new(mechanism)));
        Ok(())
    }

    /// Processes one SASL message. `wall` is the current wall clock time, for checking token expiry.
    pub fn respond(
        &self,
        message: &[u8],
        users: &dyn ScramCredentialLookup,
        now: Duration,
        wall: Timestamp,
    ) -> SaslLoginProgress {
        let mut state = self.state.lock();
        let Some((mechanism, exchange)) = &mut state.exchange else { return SaslLoginProgress::NoHandshake };
        let mechanism = *mechanism;

        let nonce = format!("{:032x}", random::value::<u128>());
        let accounts = CombinedSaslCredentialStore { logins: &self.logins, users };
        let (message, user, expires, is_delegated) = match exchange.respond(message, &accounts, &nonce, wall) {
            SaslResponse::Continue(message) => return SaslLoginProgress::Continue(message),
            SaslResponse::Refused { message: error_message, cause } => {
                state.exchange = None;
                return SaslLoginProgress::Refused { message: error_message, cause };
            }
            SaslResponse::Accepted { message, user, expires, is_delegated } => (message, user, expires, is_delegated),
        };
        state.exchange = None;

        if let Some(previous) = state.user.as_ref().filter(|previous| previous.user != user) {
            let cause = format!("{} logged in again as {user}", previous.user);
            return SaslLoginProgress::Refused {
                message: "Cannot change principals during re-authentication".to_owned(),
                cause,
            };
        }

        let time_until = |expires: Timestamp| Duration::from_millis(u64::try_from(expires - wall).unwrap_or(0));
        let max_lifetime = self.logins.max_sessions.get(&mechanism).copied();
        let lifetime = max_lifetime.into_iter().chain(expires.map(time_until)).min();
        let until = lifetime.map(|lifetime| now + lifetime);
        state.user =
            Some(AuthenticatedUser { user: user.clone(), mechanism, authenticated_at: now, expires_at: until });
        SaslLoginProgress::LoggedIn { message, user, is_delegated, lifetime: lifetime.unwrap_or_default() }
    }
}

/// Looks up the SCRAM credentials and delegation tokens that the cluster stores.
pub trait ScramCredentialLookup {
    /// Returns a user's credential for SCRAM.
    fn credential(&self, hash: ScramHashAlgorithm, user: &str) -> Option<StoredScramCredential>;

    /// Returns a delegation token by its id, unless it is unknown or expired.
    fn delegation_token(&self, hash: ScramHashAlgorithm, id: &str, now: Timestamp)
    -> Option<DelegationTokenCredential>;
}

/// Combines the users in the listener's config with the users that the cluster stores.
struct CombinedSaslCredentialStore<'a> {
    logins: &'a SaslSettings,
    users: &'a dyn ScramCredentialLookup,
}

impl SaslCredentialStore for CombinedSaslCredentialStore<'_> {
    fn is_password(&self, user: &str, password: &str) -> bool {
        self.logins.passwords.is(user, password)
    }

    fn credential(&self, hash: ScramHashAlgorithm, user: &str) -> Option<StoredScramCredential> {
        self.users.credential(hash, user).or_else(|| self.logins.scram.credential(hash, user))
    }

    fn delegation_token(
        &self,
        hash: ScramHashAlgorithm,
        id: &str,
        now: Timestamp,
    ) -> Option<DelegationTokenCredential> {
        self.users.delegation_token(hash, id, now)
    }

    fn token(&self, token: &str, now: Timestamp) -> Result<ValidatedToken, String> {
        let issuer = self.logins.issuer.as_ref().ok_or("the listener has no token issuer")?;
        issuer.check(token, now)
    }

    fn kerberos(&self) -> Option<&KerberosAcceptor> {
        self.logins.kerberos.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Secret;
    use crate::sasl::server::SaslPlainPasswords;
    use crate::sasl::{scram, server};

    struct NoUsers;

    impl ScramCredentialLookup for NoUsers {
        fn credential(&self, _: ScramHashAlgorithm, _: &str) -> Option<StoredScramCredential> {
            None
        }

        fn delegation_token(&self, _: ScramHashAlgorithm, _: &str, _: Timestamp) -> Option<DelegationTokenCredential> {
            None
        }
    }

    /// A lookup with one delegation token, `id`, which is owned by `app` and expires at 30,000 ms.
    struct Token;

    impl ScramCredentialLookup for Token {
        fn credential(&self, _: ScramHashAlgorithm, _: &str) -> Option<StoredScramCredential> {
            None
        }

        fn delegation_token(
            &self,
            hash: ScramHashAlgorithm,
            id: &str,
            now: Timestamp,
        ) -> Option<DelegationTokenCredential> {
            let credential = server::credential(hash, id, &Secret::new("hmac"))?;
            (id == "id" && now <= 30_000).then(|| DelegationTokenCredential {
                owner: "app".to_owned(),
                credential,
                expires_at: 30_000,
            })
        }
    }

    const METADATA: [u8; 2] = [0, 3];
    const HANDSHAKE: [u8; 2] = [0, 17];

    fn session(max_session: Option<Duration>) -> SaslSession {
        session_by(SaslMechanism::Plain, max_session)
    }

    fn session_by(mechanism: SaslMechanism, max_session: Option<Duration>) -> SaslSession {
        let module = crate::jaas::parse("P required user_app=\"secret\" user_other=\"secret\";").unwrap();
        SaslSession::new(Arc::new(SaslSettings {
            mechanisms: vec![mechanism],
            passwords: SaslPlainPasswords::from_module(&module),
            scram: crate::listener::JaasScramUsers::from_module(&module),
            issuer: None,
            kerberos: None,
            max_sessions: max_session.into_iter().map(|lifetime| (mechanism, lifetime)).collect(),
            failed_authentication_delay: Duration::ZERO,
            max_receive_size: 100,
        }))
    }

    fn classify(session: &SaslSession, frame: &[u8], now: u64) -> SaslFrameKind {
        session.classify_frame(frame, |key| matches!(key, 17 | 18 | 36), Duration::from_secs(now))
    }

    fn log_in(session: &SaslSession, user: &str, now: u64) -> SaslLoginProgress {
        session.respond(format!("\0{user}\0secret").as_bytes(), &NoUsers, Duration::from_secs(now), 0)
    }

    #[test]
    fn only_login_requests_are_allowed_before_authentication() {
        let session = session(None);
        let now = Duration::ZERO;
        assert!(matches!(classify(&session, &METADATA, 0), SaslFrameKind::Forbidden(_)));
        assert_eq!(classify(&session, &HANDSHAKE, 0), SaslFrameKind::Request);
        assert_eq!(log_in(&session, "app", 0), SaslLoginProgress::NoHandshake);
        assert_eq!(session.handshake("SCRAM-SHA-256", 1, now), Err(SaslHandshakeError::Unsupported));
        session.handshake("PLAIN", 1, now).unwrap();
        assert!(matches!(classify(&session, &METADATA, 0), SaslFrameKind::Forbidden(_)));
        assert_eq!(session.largest_frame(), Some(100));
        assert!(matches!(log_in(&session, "app", 0), SaslLoginProgress::LoggedIn { lifetime: Duration::ZERO, .. }));
        assert_eq!(session.largest_frame(), None);
        assert_eq!(classify(&session, &METADATA, 1_000_000), SaslFrameKind::Request);
        assert_eq!(session.handshake("PLAIN", 1, now), Err(SaslHandshakeError::AlreadyLoggedIn));
    }

    #[test]
    fn session_expires_unless_same_user_reauthenticates() {
        let session = session(Some(Duration::from_secs(60)));
        let handshake = |now| session.handshake("PLAIN", 1, Duration::from_secs(now));
        handshake(0).unwrap();
        assert!(matches!(log_in(&session, "app", 0), SaslLoginProgress::LoggedIn { .. }));
        assert_eq!(classify(&session, &METADATA, 60), SaslFrameKind::Request);
        assert!(matches!(classify(&session, &METADATA, 61), SaslFrameKind::Forbidden(_)));
        handshake(50).unwrap();
        assert!(matches!(log_in(&session, "app", 50), SaslLoginProgress::LoggedIn { .. }));
        assert_eq!(classify(&session, &METADATA, 110), SaslFrameKind::Request);
        handshake(100).unwrap();
        assert!(matches!(log_in(&session, "other", 100), SaslLoginProgress::Refused { .. }));
    }

    #[test]
    fn session_expires_with_its_delegation_token() {
        for (max_session, wall, expected) in [(None, 0, 30), (Some(60), 10_000, 20), (Some(5), 0, 5)] {
            let session = session_by(SaslMechanism::ScramSha256, max_session.map(Duration::from_secs));
            session.handshake("SCRAM-SHA-256", 1, Duration::ZERO).unwrap();
            let extensions = [("tokenauth", "true")];
            let nonce = "nonce".to_owned();
            let (mut client, first) =
                scram::ScramClient::first(ScramHashAlgorithm::Sha256, "id", Secret::new("hmac"), nonce, &extensions);
            let respond = |message: &[u8]| session.respond(message, &Token, Duration::ZERO, wall);
            let SaslLoginProgress::Continue(challenge) = respond(&first) else { panic!("no challenge") };
            let proof = client.next(&challenge).unwrap().unwrap();
            let SaslLoginProgress::LoggedIn { user, is_delegated, lifetime, .. } = respond(&proof) else {
                panic!("refused")
            };
            assert_eq!((user.as_str(), is_delegated, lifetime), ("app", true, Duration::from_secs(expected)));
            assert_eq!(classify(&session, &METADATA, expected), SaslFrameKind::Request);
            assert!(matches!(classify(&session, &METADATA, expected + 1), SaslFrameKind::Forbidden(_)));
        }
    }

    #[test]
    fn handshake_v0_accepts_messages_without_request_headers() {
        let session = session(None);
        session.handshake("PLAIN", 0, Duration::ZERO).unwrap();
        assert_eq!(classify(&session, b"\0app\0secret", 0), SaslFrameKind::Message);
        assert!(matches!(log_in(&session, "app", 0), SaslLoginProgress::LoggedIn { .. }));
        assert_eq!(classify(&session, &METADATA, 0), SaslFrameKind::Request);
    }
}
