//! The broker side of a SASL exchange, which turns each client message into a response.
//!
//! A rejection never reveals whether the user exists. With SCRAM, an unknown user gets a challenge like any other user.

use std::num::NonZeroU32;

use ring::hmac;
use strandline_common::ids::Timestamp;
use strandline_common::random;

use super::{SaslMechanism, oauthbearer, plain, scram};
use crate::Secret;
use crate::delegation::DelegationTokenCredential;
use crate::jwt::ValidatedToken;
use crate::kerberos::{self, KerberosAcceptor};

/// The credentials that a listener authenticates clients against.
pub trait SaslCredentialStore {
    /// Returns whether this is the user's password, for PLAIN.
    fn is_password(&self, user: &str, password: &str) -> bool;

    /// Returns the user's credential for SCRAM.
    fn credential(&self, hash: scram::ScramHashAlgorithm, user: &str) -> Option<scram::StoredScramCredential>;

    /// Returns a delegation token by its id, unless it is unknown or expired.
    fn delegation_token(
        &self,
        hash: scram::ScramHashAlgorithm,
        id: &str,
        now: Timestamp,
    ) -> Option<DelegationTokenCredential>;

    /// Validates an OAUTHBEARER token, and returns its user and expiry time.
    ///
    /// # Errors
    /// The reason that the token was rejected, for the broker's log.
    fn token(&self, token: &str, now: Timestamp) -> Result<ValidatedToken, String>;

    /// Returns the keytab and the rules for GSSAPI.
    fn kerberos(&self) -> Option<&KerberosAcceptor> {
        None
    }
}

/// Compares two passwords in constant time.
pub fn is_same(left: &str, right: &str) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, b"comparison");
    hmac::verify(&key, left.as_bytes(), hmac::sign(&key, right.as_bytes()).as_ref()).is_ok()
}

/// The broker's response to a client's SASL message.
#[derive(Debug, PartialEq, Eq)]
pub enum SaslResponse {
    /// The login continues.
    Continue(Vec<u8>),
    /// The login is complete.
    Accepted {
        /// The final message to send to the client.
        message: Vec<u8>,
        /// The user.
        user: String,
        /// When the credential expires, if it does.
        expires: Option<Timestamp>,
        /// Whether the client logged in with a delegation token of the user.
        is_delegated: bool,
    },
    /// The login has failed.
    Refused {
        /// The error message to send to the client.
        message: String,
        /// The reason for the broker's log.
        cause: String,
    },
}

impl SaslResponse {
    fn refused(mechanism: SaslMechanism, cause: impl Into<String>) -> SaslResponse {
        let message = match mechanism {
            SaslMechanism::Plain => "Authentication failed: Invalid username or password".to_owned(),
            other => format!(
                "Authentication failed during authentication due to invalid credentials with SASL mechanism {other}"
            ),
        };
        SaslResponse::Refused { message, cause: cause.into() }
    }
}

/// The broker side of one SASL exchange.
#[derive(Debug)]
pub struct SaslServerExchange {
    mechanism: SaslMechanism,
    state: SaslExchangeState,
}

#[derive(Debug)]
enum SaslExchangeState {
    Start,
    /// SCRAM, after the challenge: the name that the client sent, its identity if that name is known, and the server
    /// state.
    Challenged(String, Option<ClaimedScramIdentity>, Box<scram::ScramServer>),
    /// OAUTHBEARER, waiting for the client to acknowledge a rejection. Holds the reason for the rejection.
    TokenRefused(String),
    /// GSSAPI, after the first message.
    Kerberos(kerberos::KerberosSaslServer),
}

/// The identity that a SCRAM client claims.
#[derive(Debug)]
struct ClaimedScramIdentity {
    user: String,
    expires: Option<Timestamp>,
    is_delegated: bool,
}

impl SaslServerExchange {
    /// Starts an exchange for `mechanism`.
    pub fn new(mechanism: SaslMechanism) -> SaslServerExchange {
        SaslServerExchange { mechanism, state: SaslExchangeState::Start }
    }

    /// Returns the response to a client's message. `nonce` must be a random string without commas.
    pub fn respond(
        &mut self,
        message: &[u8],
        accounts: &dyn SaslCredentialStore,
        nonce: &str,
        now: Timestamp,
    ) -> SaslResponse {
        let mechanism = self.mechanism;
        let hash = match mechanism {
            SaslMechanism::Plain => return answer_plain(message, accounts),
            SaslMechanism::OauthBearer => return self.answer_token(message, accounts, now),
            SaslMechanism::Gssapi => return self.answer_ticket(message, accounts),
            SaslMechanism::ScramSha256 => scram::ScramHashAlgorithm::Sha256,
            SaslMechanism::ScramSha512 => scram::ScramHashAlgorithm::Sha512,
        };

        match std::mem::replace(&mut self.state, SaslExchangeState::Start) {
            SaslExchangeState::Challenged(name, user, server) => match (server.verify(message), user) {
                (Ok(Some(message)), Some(ClaimedScramIdentity { user, expires, is_delegated })) => {
                    SaslResponse::Accepted { message, user, expires, is_delegated }
                }
                (Err(error), _) => SaslResponse::refused(mechanism, error.to_string()),
                (_, None) => SaslResponse::refused(mechanism, format!("{} does not exist", quoted(&name))),
                (Ok(None), _) => {
                    SaslResponse::refused(mechanism, format!("the password of {} is wrong", quoted(&name)))
                }
            },
            _ => self.challenge(hash, message, accounts, nonce, now),
        }
    }

    /// Responds to the first SCRAM message. An unknown user is challenged too, so that it looks like a known one.
    fn challenge(
        &mut self,
        hash: scram::ScramHashAlgorithm,
        message: &[u8],
        accounts: &dyn SaslCredentialStore,
        nonce: &str,
        now: Timestamp,
    ) -> SaslResponse {
        let first = match scram::ScramClientFirstMessage::read(message) {
            Ok(first) => first,
            Err(error) => return SaslResponse::refused(self.mechanism, error.to_string()),
        };

        let account = if first.is_token {
            accounts.delegation_token(hash, &first.user, now).map(|token| {
                let identity =
                    ClaimedScramIdentity { user: token.owner, expires: Some(token.expires_at), is_delegated: true };
                (identity, token.credential)
            })
        } else {
            accounts.credential(hash, &first.user).map(|credential| {
                let identity = ClaimedScramIdentity { user: first.user.clone(), expires: None, is_delegated: false };
                (identity, credential)
            })
        };
        let (identity, credential) = account.unzip();
        let credential = credential.unwrap_or_else(|| dummy_credential(&first.user));

        let (server, challenge) = scram::ScramServer::challenge(hash, &first, credential, nonce);
        self.state = SaslExchangeState::Challenged(first.user, identity, Box::new(server));
        SaslResponse::Continue(challenge)
    }

    fn answer_ticket(&mut self, message: &[u8], accounts: &dyn SaslCredentialStore) -> SaslResponse {
        let Some(acceptor) = accounts.kerberos() else {
            return SaslResponse::refused(self.mechanism, "the listener has no keytab");
        };
        let mut server = match std::mem::replace(&mut self.state, SaslExchangeState::Start) {
            SaslExchangeState::Kerberos(server) => server,
            _ => kerberos::KerberosSaslServer::default(),
        };
        let response = server.respond(message, acceptor);
        self.state = SaslExchangeState::Kerberos(server);
        response
    }

    fn answer_token(&mut self, message: &[u8], accounts: &dyn SaslCredentialStore, now: Timestamp) -> SaslResponse {
        // RFC 7628 sends a rejection as a challenge, and fails the login only after the client has acknowledged it.
        if let SaslExchangeState::TokenRefused(cause) = &self.state {
            let error_message = String::from_utf8_lossy(&oauthbearer::refusal()).into_owned();
            return SaslResponse::Refused { message: error_message, cause: cause.clone() };
        }

        let presented = match oauthbearer::read(message) {
            Ok(presented) => presented,
            Err(error) => return SaslResponse::refused(self.mechanism, error.to_string()),
        };
        match accounts.token(presented.token.reveal(), now) {
            Ok(ValidatedToken { user, expires_at }) => {
                SaslResponse::Accepted { message: Vec::new(), user, expires: Some(expires_at), is_delegated: false }
            }
            Err(cause) => {
                self.state = SaslExchangeState::TokenRefused(cause);
                SaslResponse::Continue(oauthbearer::refusal())
            }
        }
    }
}

/// Quotes and truncates a user name or delegation token ID for logging.
fn quoted(name: &str) -> String {
    format!("user {:?}", name.chars().take(64).collect::<String>())
}

fn answer_plain(message: &[u8], accounts: &dyn SaslCredentialStore) -> SaslResponse {
    match plain::read(message) {
        Ok(plain::PlainCredentials { user, password }) if accounts.is_password(user, password) => {
            SaslResponse::Accepted { message: Vec::new(), user: user.to_owned(), expires: None, is_delegated: false }
        }
        Ok(plain::PlainCredentials { user, .. }) => {
            let cause = format!("{} does not exist, or its password is wrong", quoted(user));
            SaslResponse::refused(SaslMechanism::Plain, cause)
        }
        Err(error) => SaslResponse::refused(SaslMechanism::Plain, error.to_string()),
    }
}

/// Derives a salt for a user without a stored credential. Like a stored salt, it stays the same across logins to this
/// process.
fn salt(user: &str) -> Vec<u8> {
    static KEY: std::sync::OnceLock<[u8; 32]> = std::sync::OnceLock::new();
    let key = hmac::Key::new(hmac::HMAC_SHA256, KEY.get_or_init(random::bytes));
    hmac::sign(&key, user.as_bytes()).as_ref()[..20].to_vec()
}

/// Derives a SCRAM credential from a cleartext password.
pub fn credential(
    hash: scram::ScramHashAlgorithm,
    user: &str,
    password: &Secret,
) -> Option<scram::StoredScramCredential> {
    let salt = salt(user);
    let iterations = NonZeroU32::new(scram::MIN_ITERATIONS)?;
    let salted = hash.salted(password, &salt, iterations);
    Some(scram::StoredScramCredential::of_salted(hash, &salted, salt, iterations.get()))
}

/// Returns a dummy credential for an unknown user, so that the challenge does not reveal whether the user exists.
fn dummy_credential(user: &str) -> scram::StoredScramCredential {
    let iterations = scram::MIN_ITERATIONS;
    let no_key = vec![0; 32];
    scram::StoredScramCredential { salt: salt(user), iterations, stored_key: no_key.clone(), server_key: no_key }
}

/// The users that a listener's JAAS config defines as `user_NAME="PASSWORD"`.
#[derive(Debug, Clone, Default)]
pub struct SaslPlainPasswords(Vec<(String, Secret)>);

impl SaslPlainPasswords {
    /// Reads the users from a login module.
    pub fn from_module(module: &crate::jaas::JaasLoginModule) -> SaslPlainPasswords {
        SaslPlainPasswords(
            module.options("user_").map(|(user, password)| (user.to_owned(), password.clone())).collect(),
        )
    }

    /// Derives a user's SCRAM credential.
    pub fn credential(&self, hash: scram::ScramHashAlgorithm, user: &str) -> Option<scram::StoredScramCredential> {
        let (_, password) = self.0.iter().find(|(known, _)| known == user)?;
        credential(hash, user, password)
    }

    /// Returns whether this is the user's password.
    pub fn is(&self, user: &str, password: &str) -> bool {
        let known = self.0.iter().find(|(known, _)| known == user);
        // Compare even for an unknown user, so that timing does not reveal whether the user exists.
        let expected = known.map_or("", |(_, expected)| expected.reveal());
        is_same(password, expected) && known.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sasl::{self, SaslError};

    /// A credential store with one user, `app`, whose password is `secret` and whose OAuth token is `good`. Its
    /// delegation token `id` has the same password and expires at time 9.
    struct App;

    impl SaslCredentialStore for App {
        fn is_password(&self, user: &str, password: &str) -> bool {
            user == "app" && is_same(password, "secret")
        }

        fn credential(&self, hash: scram::ScramHashAlgorithm, user: &str) -> Option<scram::StoredScramCredential> {
            let salted = hash.salted(&Secret::new("secret"), b"salt", NonZeroU32::new(4096)?);
            (user == "app").then(|| scram::StoredScramCredential::of_salted(hash, &salted, b"salt".to_vec(), 4096))
        }

        fn delegation_token(
            &self,
            hash: scram::ScramHashAlgorithm,
            id: &str,
            now: Timestamp,
        ) -> Option<DelegationTokenCredential> {
            let credential = self.credential(hash, "app")?;
            (id == "id" && now <= 9).then(|| DelegationTokenCredential {
                owner: "app".to_owned(),
                credential,
                expires_at: 9,
            })
        }

        fn token(&self, token: &str, _: Timestamp) -> Result<ValidatedToken, String> {
            if token == "good" {
                Ok(ValidatedToken { user: "app".to_owned(), expires_at: 7 })
            } else {
                Err("it is not good".to_owned())
            }
        }
    }

    /// Runs a complete exchange, and returns the server's final response or the client's error.
    fn log_in(mechanism: SaslMechanism, user: &str, secret: &str) -> Result<SaslResponse, SaslError> {
        log_in_at(0, mechanism, user, secret, &[])
    }

    fn log_in_at(
        now: Timestamp,
        mechanism: SaslMechanism,
        user: &str,
        secret: &str,
        extensions: &[(&str, &str)],
    ) -> Result<SaslResponse, SaslError> {
        let secret = Secret::new(secret);
        let (mut client, mut message) = match mechanism {
            SaslMechanism::Plain => (sasl::SaslClientExchange::Plain, plain::first(user, &secret)),
            SaslMechanism::OauthBearer => {
                let first = oauthbearer::OAuthBearerClient::first(&secret, &[]);
                (sasl::SaslClientExchange::OauthBearer(oauthbearer::OAuthBearerClient::default()), first)
            }
            _ => {
                let hash = if mechanism == SaslMechanism::ScramSha256 {
                    scram::ScramHashAlgorithm::Sha256
                } else {
                    scram::ScramHashAlgorithm::Sha512
                };
                let (client, first) = scram::ScramClient::first(hash, user, secret, "nonce".to_owned(), extensions);
                (sasl::SaslClientExchange::Scram(Box::new(client)), first)
            }
        };
        let mut server = SaslServerExchange::new(mechanism);
        loop {
            match server.respond(&message, &App, "more", now) {
                SaslResponse::Continue(challenge) => message = client.next(&challenge)?.unwrap_or_default(),
                SaslResponse::Accepted { message, user, expires, is_delegated } => {
                    assert_eq!(client.next(&message)?, None);
                    return Ok(SaslResponse::Accepted { message: Vec::new(), user, expires, is_delegated });
                }
                refused => return Ok(refused),
            }
        }
    }

    #[test]
    fn every_mechanism_accepts_only_the_correct_secret() {
        // Kerberos needs a realm, so the Python tests cover it instead.
        for mechanism in SaslMechanism::ALL.into_iter().filter(|mechanism| *mechanism != SaslMechanism::Gssapi) {
            let (right, expires) =
                if mechanism == SaslMechanism::OauthBearer { ("good", Some(7)) } else { ("secret", None) };
            let accepted =
                SaslResponse::Accepted { message: Vec::new(), user: "app".to_owned(), expires, is_delegated: false };
            assert_eq!(log_in(mechanism, "app", right), Ok(accepted), "{mechanism}");
            let wrong = log_in(mechanism, "app", "wrong").unwrap();
            assert!(matches!(wrong, SaslResponse::Refused { .. }), "{mechanism}: {wrong:?}");
        }
    }

    #[test]
    fn a_delegation_token_logs_in_as_its_owner_until_it_expires() {
        let token = [("tokenauth", "true")];
        for mechanism in [SaslMechanism::ScramSha256, SaslMechanism::ScramSha512] {
            let log_in = |now, id, secret, extensions| log_in_at(now, mechanism, id, secret, extensions).unwrap();
            let message = Vec::new();
            let user = "app".to_owned();
            let accepted = SaslResponse::Accepted { message, user, expires: Some(9), is_delegated: true };
            assert_eq!(log_in(9, "id", "secret", &token), accepted);
            let refusals = [
                log_in(10, "id", "secret", &token),
                log_in(9, "id", "wrong", &token),
                log_in(9, "app", "secret", &token),
                log_in(9, "id", "secret", &[]),
            ];
            assert!(refusals.iter().all(|answer| matches!(answer, SaslResponse::Refused { .. })), "{refusals:?}");
        }
    }

    #[test]
    fn rejection_does_not_reveal_whether_the_user_exists() {
        for mechanism in [SaslMechanism::Plain, SaslMechanism::ScramSha256, SaslMechanism::ScramSha512] {
            let message = |user: &str| match log_in(mechanism, user, "wrong").unwrap() {
                SaslResponse::Refused { message, .. } => message,
                other => panic!("{other:?}"),
            };
            assert_eq!(message("app"), message("ghost"));
        }
    }

    #[test]
    fn empty_password_is_rejected_for_known_and_unknown_users() {
        let module = crate::jaas::parse("P required user_app=\"secret\";").unwrap();
        let users = SaslPlainPasswords::from_module(&module);
        assert!(users.is("app", "secret") && !users.is("app", "") && !users.is("other", ""));
    }
}
