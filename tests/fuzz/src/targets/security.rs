//! The hand-written parsers in `security`: certificates (which arrive before authentication), keys, keystores and
//! tokens.

use strandline_security::jwt::{self, ExpectedJwtClaims};
use strandline_security::rewritten::{CertificateRewrittenAsV3, in_version_3};
use strandline_security::{der, encrypted_key, jaas, jks, names, pem};

use crate::within;

/// Checks a DER-encoded certificate.
pub fn certificate(bytes: &[u8]) {
    within((1 << 20) + 256 * bytes.len(), || {
        let certificate = bytes.into();
        names::subject(&certificate);
        let is_rewritten = CertificateRewrittenAsV3::from_certificate(&certificate).is_some();
        if let Some(newer) = in_version_3(&certificate) {
            assert!(is_rewritten, "an older version is always rewritten");
            assert!(in_version_3(&newer).is_none(), "a rewritten certificate is of version 3");
        }
    });
}

/// Checks a key file in PEM, DER or JKS format. Decrypting a key may legitimately use a lot of memory, up to a
/// documented limit.
pub fn key(bytes: &[u8]) {
    let _ = jks::read(bytes, None, Some("hush"), true);
    let blocks = pem::text(bytes).and_then(|text| pem::blocks(&text).ok()).unwrap_or_default();
    let keys = blocks.iter().map(|block| (block.cipher.as_deref(), &block.bytes[..]));
    for (cipher, key) in keys.chain([(None, bytes)]) {
        der::with_public_key(key, &[4; 65]);
        let decrypted = match cipher {
            Some(cipher) => encrypted_key::traditional(cipher, key, "hush"),
            None => encrypted_key::pkcs8(key, "hush"),
        };
        if let Ok(decrypted) = decrypted {
            assert!(der::whole(&decrypted).is_some_and(|parsed| parsed.rest.is_empty()), "a key is one value of DER");
        }
    }
}

/// Checks a JSON Web Key Set on the first line, and a token after it. The token is also parsed as a JAAS config.
pub fn token(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (set, token) = text.split_once('\n').unwrap_or(("", &text));
    within((1 << 20) + 256 * bytes.len(), || {
        let _ = jaas::parse(token);
        let expected = ExpectedJwtClaims {
            subject_claim: "sub".to_owned(),
            clock_skew_seconds: 30,
            ..ExpectedJwtClaims::default()
        };
        let keys = jwt::keys(set.as_bytes()).unwrap_or_default();
        let now = 1_700_000_000_000;
        let unsigned = jwt::check_claims(token, &expected, now);
        if let Ok(accepted) = jwt::check(token, &keys, &expected, now) {
            assert_eq!(Ok(accepted), unsigned, "a signature changes no claim");
        }
    });
}
