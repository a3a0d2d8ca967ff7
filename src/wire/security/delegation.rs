//! Delegation tokens (KIP-48): short-lived SCRAM credentials that authenticate as the token's owner.
//!
//! ```text
//! HMAC      = HMAC-SHA-512(delegation.token.secret.key, token id)
//! user      = the token id
//! password  = the HMAC in base64
//! ```
//! All nodes share the secret key, so each node derives a token's credentials instead of reading them from the
//! metadata.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::hmac;
use strandline_common::ids::Timestamp;

use super::Secret;
use super::sasl::scram::{ScramHashAlgorithm, StoredScramCredential};
use super::sasl::server;

/// The secret key that signs token IDs.
#[derive(Clone)]
pub struct DelegationTokenSecretKey(hmac::Key);

impl DelegationTokenSecretKey {
    /// Creates the key from `delegation.token.secret.key`. Returns `None` for an empty string, which disables tokens.
    pub fn new(secret: &Secret) -> Option<DelegationTokenSecretKey> {
        let bytes = secret.reveal().as_bytes();
        (!bytes.is_empty()).then(|| DelegationTokenSecretKey(hmac::Key::new(hmac::HMAC_SHA512, bytes)))
    }

    /// Returns the HMAC of a token.
    pub fn hmac(&self, id: &str) -> Vec<u8> {
        hmac::sign(&self.0, id.as_bytes()).as_ref().to_vec()
    }

    /// Returns whether `hmac` is the HMAC of token `id`, comparing in constant time.
    pub fn is_hmac(&self, id: &str, hmac: &[u8]) -> bool {
        hmac::verify(&self.0, id.as_bytes(), hmac).is_ok()
    }

    /// Derives a token's SCRAM credential.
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

/// A delegation token that is valid for authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelegationTokenCredential {
    /// The user that the token acts for.
    pub owner: String,
    /// The token's SCRAM credential.
    pub credential: StoredScramCredential,
    /// When the token expires, unless it is renewed.
    pub expires_at: Timestamp,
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
