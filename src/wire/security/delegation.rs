//! Delegation tokens (KIP-48): short-lived credentials for SCRAM that act for the user who owns them.
//!
//! ```text
//! HMAC      = HMAC-SHA-512(delegation.token.secret.key, token id)
//! user      = the token id
//! password  = the HMAC in base64
//! ```
//! Every node has the same secret key, so the metadata has no credentials of tokens: each node derives them.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::hmac;
use strandline_common::ids::Timestamp;

use super::Secret;
use super::sasl::scram::{ScramHashAlgorithm, StoredScramCredential};
use super::sasl::server;

/// The key that signs the ids of tokens.
#[derive(Clone)]
pub struct DelegationTokenSecretKey(hmac::Key);

impl DelegationTokenSecretKey {
    /// Returns the key for `delegation.token.secret.key`; `None` for an empty text, which disables tokens.
    pub fn new(secret: &Secret) -> Option<DelegationTokenSecretKey> {
        let bytes = secret.reveal().as_bytes();
        (!bytes.is_empty()).then(|| DelegationTokenSecretKey(hmac::Key::new(hmac::HMAC_SHA512, bytes)))
    }

    /// Returns the HMAC of a token.
    pub fn hmac(&self, id: &str) -> Vec<u8> {
        hmac::sign(&self.0, id.as_bytes()).as_ref().to_vec()
    }

    /// Returns whether this is the HMAC of a token. The time does not depend on where they differ.
    pub fn is_hmac(&self, id: &str, hmac: &[u8]) -> bool {
        hmac::verify(&self.0, id.as_bytes(), hmac).is_ok()
    }

    /// Returns the credential of a token for SCRAM.
    pub fn credential(&self, hash: ScramHashAlgorithm, id: &str) -> Option<StoredScramCredential> {
        server::credential(hash, id, &password(&self.hmac(id)))
    }
}

impl fmt::Debug for DelegationTokenSecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// Returns the password of the token with this HMAC.
pub fn password(hmac: &[u8]) -> Secret {
    Secret::new(BASE64.encode(hmac))
}

/// Returns the HMAC in a token's password; `None` if it is not base64.
pub fn hmac_of(password: &Secret) -> Option<Vec<u8>> {
    BASE64.decode(password.reveal()).ok()
}

/// A token that can log in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelegationTokenCredential {
    /// The user that the token acts for.
    pub owner: String,
    /// Its credential for SCRAM.
    pub credential: StoredScramCredential,
    /// When it expires, unless it is renewed.
    pub expires: Timestamp,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_hmac_matches_kafka() {
        // Computed by `DelegationTokenManager.createHmac` of Apache Kafka 4.4.
        let key = DelegationTokenSecretKey::new(&Secret::new("secret-key")).unwrap();
        let expected = "DQIRHvfVrdGPHRpUm5Kn+EqQxe5bf5mzgOLbtdOJBt+yrlEDM72Z4HtW4ZmQNezl2TL3NQ281jNID+iRbbPl6w==";
        assert_eq!(password(&key.hmac("0ScTPqdPRWOdoWUi-gyuTA")).reveal(), expected);
        assert!(key.is_hmac("0ScTPqdPRWOdoWUi-gyuTA", &hmac_of(&Secret::new(expected)).unwrap()));
        assert!(!key.is_hmac("0ScTPqdPRWOdoWUi-gyuTB", &hmac_of(&Secret::new(expected)).unwrap()));
        assert_eq!(format!("{key:?}"), "***");
        assert!(DelegationTokenSecretKey::new(&Secret::new("")).is_none());
    }
}
