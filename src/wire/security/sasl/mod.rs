//! Client and server state machines for the SASL mechanisms. They consume and produce bytes, and leave I/O to the
//! caller.
//!
//! ```text
//! client                     server
//! first message  ----------> respond
//! next           <---------- challenge      (SCRAM: twice, PLAIN: an empty one)
//!                 ...
//! ```
//! Nonces and the current time are passed in as arguments.

pub mod oauthbearer;
pub mod plain;
pub mod scram;
pub mod server;

use std::fmt;

use crate::kerberos;

/// A mechanism that clients and brokers support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SaslMechanism {
    /// Sends the user name and password in clear text (RFC 4616).
    Plain,
    /// Proves knowledge of a password without sending it, using SHA-256 (RFC 7677).
    ScramSha256,
    /// SCRAM with SHA-512.
    ScramSha512,
    /// Sends an OAuth 2.0 bearer token (RFC 7628).
    OauthBearer,
    /// A Kerberos ticket (RFC 4752).
    Gssapi,
}

impl SaslMechanism {
    /// All mechanisms.
    pub const ALL: [SaslMechanism; 5] = [
        SaslMechanism::Plain,
        SaslMechanism::ScramSha256,
        SaslMechanism::ScramSha512,
        SaslMechanism::OauthBearer,
        SaslMechanism::Gssapi,
    ];

    /// Returns the mechanism's registered SASL name.
    pub fn name(self) -> &'static str {
        match self {
            SaslMechanism::Plain => "PLAIN",
            SaslMechanism::ScramSha256 => "SCRAM-SHA-256",
            SaslMechanism::ScramSha512 => "SCRAM-SHA-512",
            SaslMechanism::OauthBearer => "OAUTHBEARER",
            SaslMechanism::Gssapi => "GSSAPI",
        }
    }

    /// Returns the mechanism with this name.
    pub fn named(name: &str) -> Option<SaslMechanism> {
        SaslMechanism::ALL.into_iter().find(|mechanism| mechanism.name().eq_ignore_ascii_case(name))
    }
}

impl fmt::Display for SaslMechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Why a SASL exchange failed. The message never contains passwords or tokens.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SaslError(pub String);

impl From<&str> for SaslError {
    fn from(message: &str) -> SaslError {
        SaslError(message.to_owned())
    }
}

/// The client side of one SASL exchange.
#[derive(Debug)]
pub enum SaslClientExchange {
    /// PLAIN has no second message.
    Plain,
    /// SCRAM.
    Scram(Box<scram::ScramClient>),
    /// OAUTHBEARER.
    OauthBearer(oauthbearer::OAuthBearerClient),
    /// GSSAPI.
    Kerberos(Box<kerberos::KerberosSaslClient>),
}

impl SaslClientExchange {
    /// Returns the response to the server's message, or `None` if the exchange is complete.
    ///
    /// # Errors
    /// If the message is invalid, or does not prove that the server knows the password.
    pub fn next(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, SaslError> {
        match self {
            SaslClientExchange::Plain => Ok(None),
            SaslClientExchange::Scram(client) => client.next(message),
            SaslClientExchange::OauthBearer(client) => Ok(client.next(message)),
            SaslClientExchange::Kerberos(client) => client.next(message),
        }
    }

    /// Records that the server rejected the login. Returns whether a retry will use new credentials and may succeed.
    pub fn note_refusal(&self) -> bool {
        matches!(self, SaslClientExchange::Kerberos(client) if client.note_refusal())
    }

    /// Returns the server's reason for a rejection, with troubleshooting advice appended for Kerberos.
    pub fn explain(&self, reason: Option<&str>) -> Option<String> {
        match (self, reason) {
            (SaslClientExchange::Kerberos(client), Some(reason)) => Some(client.explain(reason)),
            _ => reason.map(str::to_owned),
        }
    }
}
