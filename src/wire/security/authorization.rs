//! Authenticates an HTTP request by running its `Authorization` header through the SASL code used for Kafka clients.
//!
//! `Basic` credentials are checked with each of the listener's PLAIN and SCRAM mechanisms, and a `Bearer` token with
//! OAUTHBEARER. An HTTP server therefore accepts the same users as the listener whose security settings it shares.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use strandline_common::ids::Timestamp;
use strandline_common::random;

use super::Secret;
use super::listener::SaslSettings;
use super::sasl::{SaslMechanism, oauthbearer, scram};
use super::session::{SaslLoginProgress, SaslSession, ScramCredentialLookup};

/// Why the `Authorization` header of a request was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HttpLoginError(pub String);

/// Authenticates an `Authorization` header and returns the user. `wall` is the current time, for checking token expiry.
///
/// # Errors
/// The reason for the failure, for logging.
pub fn log_in(
    logins: &Arc<SaslSettings>,
    header: &str,
    users: &dyn ScramCredentialLookup,
    wall: Timestamp,
) -> Result<String, HttpLoginError> {
    let (scheme, value) =
        header.split_once(' ').ok_or_else(|| HttpLoginError("the header has no scheme".to_owned()))?;
    let value = value.trim();

    if scheme.eq_ignore_ascii_case("bearer") {
        let message = oauthbearer::OAuthBearerClient::first(&Secret::new(value), &[]);
        return exchange(logins, SaslMechanism::OauthBearer, users, wall, message, |_| None).map_err(HttpLoginError);
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return Err(HttpLoginError(format!("the scheme is {scheme}: it must be Basic or Bearer")));
    }

    let credentials = STANDARD.decode(value).ok().and_then(|credentials| String::from_utf8(credentials).ok());
    let credentials = credentials.ok_or_else(|| HttpLoginError("the header is not in base64".to_owned()))?;
    let (user, password) =
        credentials.split_once(':').ok_or_else(|| HttpLoginError("the header has no password".to_owned()))?;
    // A zero byte separates the fields of a PLAIN message.
    if user.contains('\0') || password.contains('\0') {
        return Err(HttpLoginError("the header has a zero byte".to_owned()));
    }

    // Basic authentication names no mechanism, so try each enabled one that uses passwords.
    let mut last_error = "the listener has no mechanism for passwords".to_owned();
    for mechanism in &logins.mechanisms {
        let hash = match mechanism {
            SaslMechanism::Plain => None,
            SaslMechanism::ScramSha256 => Some(scram::ScramHashAlgorithm::Sha256),
            SaslMechanism::ScramSha512 => Some(scram::ScramHashAlgorithm::Sha512),
            SaslMechanism::OauthBearer | SaslMechanism::Gssapi => continue,
        };

        let logged_in = match hash {
            None => exchange(logins, *mechanism, users, wall, format!("\0{user}\0{password}").into_bytes(), |_| None),
            Some(hash) => {
                let nonce = format!("{:032x}", random::value::<u128>());
                let (mut client, first) = scram::ScramClient::first(hash, user, Secret::new(password), nonce, &[]);
                exchange(logins, *mechanism, users, wall, first, move |message| client.next(message).ok().flatten())
            }
        };
        match logged_in {
            Ok(user) => return Ok(user),
            Err(cause) => last_error = cause,
        }
    }
    Err(HttpLoginError(last_error))
}

/// Runs both sides of a SASL exchange in memory, and returns the authenticated user.
fn exchange(
    logins: &Arc<SaslSettings>,
    mechanism: SaslMechanism,
    users: &dyn ScramCredentialLookup,
    wall: Timestamp,
    first: Vec<u8>,
    mut next: impl FnMut(&[u8]) -> Option<Vec<u8>>,
) -> Result<String, String> {
    let session = SaslSession::new(logins.clone());
    // The session is discarded after this login, so its monotonic time can stay at zero.
    session
        .handshake(mechanism.name(), 1, Duration::ZERO)
        .map_err(|_| format!("the listener does not offer {mechanism}"))?;

    let mut message = first;
    loop {
        match session.respond(&message, users, Duration::ZERO, wall) {
            SaslLoginProgress::LoggedIn { user, .. } => return Ok(user),
            SaslLoginProgress::Refused { cause, .. } => return Err(cause),
            SaslLoginProgress::NoHandshake => return Err("the login has ended".to_owned()),
            SaslLoginProgress::Continue(challenge) => {
                message = next(&challenge).ok_or("the login was not completed")?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::delegation::DelegationTokenCredential;
    use crate::jaas;
    use crate::sasl::scram::{ScramHashAlgorithm, StoredScramCredential};
    use crate::sasl::server::SaslPlainPasswords;

    struct NoUsers;

    impl ScramCredentialLookup for NoUsers {
        fn credential(&self, _: ScramHashAlgorithm, _: &str) -> Option<StoredScramCredential> {
            None
        }

        fn delegation_token(&self, _: ScramHashAlgorithm, _: &str, _: Timestamp) -> Option<DelegationTokenCredential> {
            None
        }
    }

    fn basic(user: &str, password: &str) -> String {
        format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
    }

    #[test]
    fn basic_auth_works_with_plain_and_scram() {
        let module = jaas::parse("module required user_app=\"secret\";").unwrap();
        for mechanism in [SaslMechanism::Plain, SaslMechanism::ScramSha256, SaslMechanism::ScramSha512] {
            let logins = Arc::new(SaslSettings {
                mechanisms: vec![mechanism],
                passwords: SaslPlainPasswords::from_module(&module),
                scram: crate::listener::JaasScramUsers::from_module(&module),
                issuer: None,
                kerberos: None,
                max_sessions: BTreeMap::new(),
                failed_authentication_delay: Duration::ZERO,
                max_receive_size: 100,
            });
            let user = |header: &str| log_in(&logins, header, &NoUsers, 0);
            assert_eq!(user(&basic("app", "secret")), Ok("app".to_owned()), "{mechanism}");
            for header in [&basic("app", "x"), &basic("x", "secret"), "Basic ?", "Basic", "Bearer x", "Digest x"] {
                assert!(user(header).is_err(), "{mechanism}: {header}");
            }
        }
    }
}
