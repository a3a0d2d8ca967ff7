//! TLS and SASL for clients and brokers: keys, certificates, handshakes and authentication mechanisms.
//!
//! | file | content |
//! |---|---|
//! | [`files`] | reads certificates and keys from disk; the only file access in this crate |
//! | [`store`] | certificates and keys from PEM ([`pem`]), DER ([`der`]), PKCS12 and JKS ([`jks`]) |
//! | [`encrypted_key`] | decrypts private keys |
//! | [`identity`] | matches a private key to its certificate and builds the chain |
//! | [`expiry`] | certificate expiry times, and the first certificate in a chain to expire |
//! | [`tls`] | TLS settings and the client handshake |
//! | [`trust`] | certificate verification, including forms that rustls rejects ([`rewritten`]) |
//! | `reloading` | a TLS configuration that reloads when its settings or files change |
//! | `tls_eof` | end-of-stream handling for TLS connections |
//! | [`tls_errors`] | actionable error messages for failed handshakes |
//! | [`sasl`] | client and server state machines for each SASL mechanism, without I/O |
//! | [`kerberos`] | the GSSAPI mechanism, using the system's Kerberos library |
//! | [`delegation`] | delegation tokens: their HMACs and passwords |
//! | [`jaas`] | parses `sasl.jaas.config` |
//! | [`token`] | OAUTHBEARER tokens, from the application or from a token endpoint ([`http`]) |
//! | [`socks5`] | connections through a SOCKS5 proxy |
//! | [`client`] | a client's settings, read from its configuration |
//! | [`listener`] | a listener's settings, and the TLS handshake of its connections |
//! | [`authorization`] | authenticates HTTP requests |
//! | [`session`] | the authentication state and session expiry of one broker connection |
//! | [`nodes`] | security settings for connections between nodes |
//! | [`names`] | maps a client certificate to a user name |
//! | [`issuer`], [`jwt`] | the token issuer's keys, and token validation |
//!
//! Passwords, keys and tokens are [`Secret`]s: they appear in no log, error or debug output.

pub mod authorization;
mod client;
mod constraints;
pub mod delegation;
pub mod der;
pub mod encrypted_key;
pub mod expiry;
pub mod files;
pub mod http;
mod identity;
mod issuer;
pub mod jaas;
pub mod jks;
pub mod jwt;
mod kerberos;
pub mod listener;
pub mod names;
pub mod nodes;
pub mod pem;
mod reloading;
pub mod rewritten;
pub mod sasl;
pub mod session;
pub mod socks5;
mod store;
mod store_cache;
pub mod tls;
mod tls_eof;
pub mod tls_errors;
pub mod token;
mod trust;

use std::fmt;

pub use client::{ClientSecurity, SaslClientLogin};

/// A sensitive string that is redacted in debug output.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Secret(String);

impl Secret {
    /// Wraps a sensitive string.
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// Returns the unredacted string.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    /// Wraps a string, such as a command-line argument.
    fn from(text: String) -> Secret {
        Secret(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// A key, certificate or keystore cannot be decoded. The message continues a sentence about its file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct KeyFileError(pub String);

impl From<String> for KeyFileError {
    fn from(message: String) -> KeyFileError {
        KeyFileError(message)
    }
}

impl From<KeyFileError> for String {
    fn from(error: KeyFileError) -> String {
        error.0
    }
}

/// Invalid TLS or SASL settings. The message names the config key and explains how to fix it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SecurityConfigError(pub String);

impl From<String> for SecurityConfigError {
    fn from(message: String) -> SecurityConfigError {
        SecurityConfigError(message)
    }
}

impl From<strandline_config::listener::ListenerError> for SecurityConfigError {
    fn from(error: strandline_config::listener::ListenerError) -> SecurityConfigError {
        SecurityConfigError(error.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_redacted_in_debug_output() {
        assert_eq!(format!("{:?}", Secret::new("hush")), "***");
    }
}
