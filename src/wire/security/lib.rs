//! TLS and SASL, for clients and brokers: keys and certificates, handshakes, the mechanisms of a login.
//!
//! | file | content |
//! |---|---|
//! | [`files`] | reads certificates and keys from disk: the only access to files here |
//! | [`store`] | certificates and keys from PEM ([`pem`]), DER ([`der`]), PKCS12 and JKS ([`jks`]) |
//! | [`encrypted_key`] | decrypts private keys |
//! | [`identity`] | the certificate of a private key, among others in any order |
//! | [`expiry`] | when a certificate expires, and which one of a chain does so first |
//! | [`tls`] | the settings of TLS, and the client's handshake |
//! | [`trust`] | whether a certificate is accepted, also in a form that rustls refuses ([`rewritten`]) |
//! | `reloading` | a configuration of TLS that follows its settings and files |
//! | `tls_eof` | the end of a TLS stream |
//! | [`tls_errors`] | a failed handshake as a sentence that says what to change |
//! | [`sasl`] | the mechanisms as state machines, both sides: bytes in, bytes out |
//! | [`kerberos`] | the mechanism GSSAPI, by the system's library |
//! | [`delegation`] | delegation tokens: their HMACs and passwords |
//! | [`jaas`] | the text of `sasl.jaas.config` |
//! | [`token`] | tokens for OAUTHBEARER, from the program or from a token endpoint ([`http`]) |
//! | [`client`] | a client's settings, read from its configuration |
//! | [`listener`] | a listener's settings, and the TLS handshake of its connections |
//! | [`authorization`] | the login of an HTTP request |
//! | [`session`] | the login of one connection to a broker, and when its session ends |
//! | [`nodes`] | how a node protects its connections to other nodes |
//! | [`names`] | the user of a client certificate |
//! | [`issuer`], [`jwt`] | the issuer of tokens, and the check of a token |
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
mod store;
mod store_cache;
pub mod tls;
mod tls_eof;
pub mod tls_errors;
pub mod token;
mod trust;

use std::fmt;

pub use client::{ClientSecurity, SaslClientLogin};

/// A text that is never shown.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Secret(String);

impl Secret {
    /// Wraps a text.
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// Returns the text itself.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    /// Wraps an argument of the command line.
    fn from(text: String) -> Secret {
        Secret(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// Why settings of TLS or SASL cannot be used: a sentence with the key, and what would be right.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SecurityConfigError(pub String);

impl From<String> for SecurityConfigError {
    fn from(sentence: String) -> SecurityConfigError {
        SecurityConfigError(sentence)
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
