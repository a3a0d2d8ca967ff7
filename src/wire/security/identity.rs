//! Matches a private key to its certificate and builds its chain from an unordered list of certificates.

use std::cmp::Reverse;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use tokio_rustls::rustls;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::der::{
    BIT_STRING, INTEGER, OBJECT_ID, OCTET_STRING, PARAMETERS, Parsed, SEQUENCE, dotted, value, with_public_key,
};

/// Unsupported key types and curves, as object identifiers and display names.
const UNSUPPORTED: [(&str, &str); 9] = [
    ("1.2.840.10040.4.1", "DSA"),
    ("1.2.840.113549.1.1.10", "RSA-PSS"),
    ("1.3.101.110", "X25519"),
    ("1.3.101.113", "Ed448"),
    ("1.3.132.0.10", "secp256k1"),
    ("1.3.132.0.35", "secp521r1"),
    ("1.3.36.3.3.2.8.1.1.7", "brainpoolP256r1"),
    ("1.3.36.3.3.2.8.1.1.11", "brainpoolP384r1"),
    ("1.3.36.3.3.2.8.1.1.13", "brainpoolP512r1"),
];
/// The object identifier for RSA keys.
const RSA: &str = "1.2.840.113549.1.1.1";
/// The object identifier for elliptic curve keys.
const EC: &str = "1.2.840.10045.2.1";

/// Returns the first key that matches a certificate, together with that certificate's chain.
///
/// # Errors
/// A description of the problem, for the caller to append to its error message.
pub(crate) fn certified(
    keys: &[PrivateKeyDer<'static>],
    certificates: &[CertificateDer<'static>],
    provider: &CryptoProvider,
) -> Result<CertifiedKey, String> {
    let mut problem = "it has no private key".to_owned();
    for key in keys {
        match find_certificate(key, certificates, provider) {
            Ok(MatchedKey { certificate_index, signing_key }) => {
                return Ok(CertifiedKey::new(chain(certificate_index, certificates), signing_key));
            }
            Err(error) => problem = error,
        }
    }
    Err(problem)
}

/// A loaded private key, and the index of its certificate.
struct MatchedKey {
    certificate_index: usize,
    signing_key: Arc<dyn SigningKey>,
}

/// Loads `key` and finds its certificate. If several certificates match, the one that expires last is used.
fn find_certificate(
    key: &PrivateKeyDer<'static>,
    certificates: &[CertificateDer<'static>],
    provider: &CryptoProvider,
) -> Result<MatchedKey, String> {
    let load = |key: PrivateKeyDer<'static>| provider.key_provider.load_private_key(key);
    let parsed = certificates.iter().enumerate().filter_map(|(index, der)| Some((index, parse(der)?)));
    let mut parsed: Vec<(usize, X509Certificate<'_>)> = parsed.collect();
    parsed.sort_by_key(|(_, certificate)| Reverse(certificate.validity().not_after.timestamp()));

    let no_match_error = || match certificates {
        [] => "its key has no certificate".to_owned(),
        _ => "its key does not match any of its certificates".to_owned(),
    };

    if let PrivateKeyDer::Pkcs8(pkcs8) = key
        && with_public_key(pkcs8.secret_pkcs8_der(), &[]).is_some()
    {
        // The key lacks its public key, and loads only when completed with the public key of the matching certificate.
        let complete = |public: &[u8]| with_public_key(pkcs8.secret_pkcs8_der(), public).map(PrivatePkcs8KeyDer::from);
        let matching = parsed.iter().find_map(|(index, certificate)| {
            let completed_key = complete(public_key(certificate))?;
            let signing_key = load(completed_key.into()).ok()?;
            Some(MatchedKey { certificate_index: *index, signing_key })
        });
        return matching.ok_or_else(no_match_error);
    }

    let signing_key = load(key.clone_key()).map_err(|_| explain_unusable_key(key))?;
    let spki = signing_key.public_key().map(|public| public.to_vec()).unwrap_or_default();
    let public = subject_public_key(&spki);
    let matching = parsed.iter().find(|(_, certificate)| Some(public_key(certificate)) == public);
    matching.map(|(index, _)| MatchedKey { certificate_index: *index, signing_key }).ok_or_else(no_match_error)
}

/// Returns the key bytes of a DER `SubjectPublicKeyInfo`.
fn subject_public_key(spki: &[u8]) -> Option<&[u8]> {
    let content = value(spki, SEQUENCE)?.bytes;
    let Parsed { bytes: _algorithm, rest } = value(content, SEQUENCE)?;
    let bit_string = value(rest, BIT_STRING)?.bytes;
    // The first byte counts the unused bits.
    bit_string.get(1..)
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(certificate).ok().map(|(_, certificate)| certificate)
}

fn public_key<'a>(certificate: &'a X509Certificate<'_>) -> &'a [u8] {
    &certificate.public_key().subject_public_key.data
}

/// Returns the certificate at index `leaf`, followed by the certificates of its issuers.
fn chain(leaf: usize, certificates: &[CertificateDer<'static>]) -> Vec<CertificateDer<'static>> {
    let parsed: Vec<Option<X509Certificate<'_>>> = certificates.iter().map(parse).collect();

    let mut chain = vec![leaf];
    let mut next = 0;
    while let Some(certificate) = chain.get(next).map(|index| &parsed[*index]) {
        let issuer = certificate.as_ref().map(|certificate| certificate.issuer().as_raw());
        for (index, other) in parsed.iter().enumerate() {
            let is_issuer = other.as_ref().is_some_and(|other| Some(other.subject().as_raw()) == issuer);
            if is_issuer && !chain.contains(&index) {
                chain.push(index);
            }
        }
        next += 1;
    }

    chain.into_iter().map(|index| certificates[index].clone()).collect()
}

/// Explains why a key cannot be used, and which kinds of key are supported.
fn explain_unusable_key(key: &PrivateKeyDer<'_>) -> String {
    let damaged = || "its private key is damaged, or of an unknown kind".to_owned();
    let algorithm = match key {
        PrivateKeyDer::Pkcs1(key) => return rsa(key.secret_pkcs1_der()).unwrap_or_else(damaged),
        PrivateKeyDer::Sec1(key) => sec1_algorithm(key.secret_sec1_der()),
        PrivateKeyDer::Pkcs8(key) => pkcs8_algorithm(key.secret_pkcs8_der()),
        _ => None,
    };

    let display_name = |name: String| {
        let found = UNSUPPORTED.iter().find(|(number, _)| *number == name);
        found.map_or(name, |(_, name)| (*name).to_owned())
    };

    match algorithm {
        Some(KeyAlgorithm { object_id, details: key }) if object_id == RSA => rsa(key).unwrap_or_else(damaged),
        Some(KeyAlgorithm { object_id, details: curve }) if object_id == EC => {
            let curve = value(curve, OBJECT_ID)
                .map_or("that it defines itself".to_owned(), |name| display_name(dotted(name.bytes)));
            format!("its key is on the curve {curve}, which is not supported: generate one on prime256v1 or secp384r1")
        }
        Some(KeyAlgorithm { object_id, .. }) => {
            let algorithm = display_name(object_id);
            format!("its key type is {algorithm}, which is not supported: generate an RSA, ECDSA or Ed25519 key")
        }
        None => damaged(),
    }
}

struct KeyAlgorithm<'a> {
    /// In dotted notation.
    object_id: String,
    /// The key itself for RSA, or else the algorithm's parameters, such as the curve.
    details: &'a [u8],
}

/// Returns the algorithm of a SEC1 key.
fn sec1_algorithm(der: &[u8]) -> Option<KeyAlgorithm<'_>> {
    let content = value(der, SEQUENCE)?.bytes;
    let Parsed { bytes: _version, rest } = value(content, INTEGER)?;
    let Parsed { bytes: _private_key, rest } = value(rest, OCTET_STRING)?;
    let parameters = value(rest, PARAMETERS)?.bytes;
    Some(KeyAlgorithm { object_id: EC.to_owned(), details: parameters })
}

/// Returns the algorithm of a PKCS8 key.
fn pkcs8_algorithm(der: &[u8]) -> Option<KeyAlgorithm<'_>> {
    let content = value(der, SEQUENCE)?.bytes;
    let Parsed { bytes: _version, rest } = value(content, INTEGER)?;
    let Parsed { bytes: algorithm, rest } = value(rest, SEQUENCE)?;
    let Parsed { bytes: name, rest: parameters } = value(algorithm, OBJECT_ID)?;

    let name = dotted(name);
    if name == RSA {
        let key = value(rest, OCTET_STRING)?.bytes;
        return Some(KeyAlgorithm { object_id: name, details: key });
    }
    Some(KeyAlgorithm { object_id: name, details: parameters })
}

/// Explains why an RSA key cannot be used. `key` is the DER `SEQUENCE { version, modulus, ... }`.
fn rsa(key: &[u8]) -> Option<String> {
    let modulus = value(value(value(key, SEQUENCE)?.bytes, INTEGER)?.rest, INTEGER)?.bytes;
    let bits = bits(modulus);
    Some(format!("its RSA key has {bits} bits: generate one with 2048, 3072 or 4096 bits, and the exponent 65537"))
}

/// Returns the bit length of a big-endian unsigned integer.
pub(crate) fn bits(integer: &[u8]) -> usize {
    let digits = &integer[integer.iter().take_while(|byte| **byte == 0).count()..];
    digits.len() * 8 - digits.first().map_or(0, |first| first.leading_zeros() as usize)
}
