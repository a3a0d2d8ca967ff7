//! Loads certificates and keys from PEM, DER, PKCS#12 and JKS files. The format is detected from the content.

use std::sync::Arc;

use p12_keystore::Pkcs12Archive;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use tokio_rustls::rustls;

use super::der::{INTEGER, OBJECT_ID, OCTET_STRING, Parsed, SEQUENCE, number, value, whole};
use super::store_cache::KeystoreCache;
use super::{Secret, SecurityConfigError, encrypted_key, files, identity, jks, pem};

/// The certificates and keys in a keystore, in file order.
#[derive(Debug, Default)]
struct KeystoreContent {
    certificates: Vec<CertificateDer<'static>>,
    keys: Vec<PrivateKeyDer<'static>>,
}

impl Clone for KeystoreContent {
    fn clone(&self) -> KeystoreContent {
        KeystoreContent {
            certificates: self.certificates.clone(),
            keys: self.keys.iter().map(PrivateKeyDer::clone_key).collect(),
        }
    }
}

static DECRYPTED: KeystoreCache<KeystoreContent> = KeystoreCache::new();

/// The source of certificates or keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeystoreSource {
    /// A file: the config key that names it, and its path.
    File(&'static str, String),
    /// PEM in the configuration itself: the config key, and the text.
    Inline(&'static str, Secret),
}

impl KeystoreSource {
    /// Returns the config key.
    pub fn key(&self) -> &'static str {
        match self {
            KeystoreSource::File(key, _) | KeystoreSource::Inline(key, _) => key,
        }
    }

    fn read(&self) -> Result<Vec<u8>, SecurityConfigError> {
        match self {
            KeystoreSource::File(key, path) => files::read(key, path),
            KeystoreSource::Inline(_, text) => Ok(text.reveal().as_bytes().to_vec()),
        }
    }

    /// Creates an error that names this source. Inline PEM is never included in the message.
    fn fail(&self, problem: impl std::fmt::Display) -> SecurityConfigError {
        match self {
            KeystoreSource::File(key, path) => SecurityConfigError(format!("{key} is {path}: {problem}")),
            KeystoreSource::Inline(key, _) => SecurityConfigError(format!("{key}: {problem}")),
        }
    }
}

/// Returns the certificates to trust.
///
/// # Errors
/// An error whose message names the offending config key.
pub(crate) fn trusted(
    source: &KeystoreSource,
    password: Option<&Secret>,
) -> Result<Vec<CertificateDer<'static>>, SecurityConfigError> {
    // A file that serves as both keystore and truststore also contains a key, which is ignored here.
    let KeystoreContent { certificates, .. } = read(source, (password, None), KeystorePurpose::Trust)?;
    if certificates.is_empty() {
        return Err(source.fail("it has no certificate"));
    }
    Ok(certificates)
}

/// Loads a private key and its certificate chain from `store`. If `key_source` is set, the key comes from there
/// instead.
///
/// # Errors
/// An error whose message names the offending config key.
pub(crate) fn identity(
    store: &KeystoreSource,
    key_source: Option<&KeystoreSource>,
    passwords: (Option<&Secret>, Option<&Secret>),
    provider: &CryptoProvider,
) -> Result<Arc<CertifiedKey>, SecurityConfigError> {
    let KeystoreContent { mut certificates, mut keys } = read(store, passwords, KeystorePurpose::Identity)?;
    if let Some(source) = key_source {
        let key_content = read(source, passwords, KeystorePurpose::Identity)?;
        if key_content.keys.is_empty() {
            return Err(source.fail("it has no private key"));
        }
        keys = key_content.keys;
        certificates.extend(key_content.certificates);
    }

    identity::certified(&keys, &certificates, provider).map(Arc::new).map_err(|problem| store.fail(problem))
}

/// The purpose for which a keystore is loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeystorePurpose {
    /// The certificates to trust. Private keys are not decrypted.
    Trust,
    /// The private key and certificate chain to present to peers.
    Identity,
}

/// The passwords of a store and of its key.
type KeystorePasswords<'a> = (Option<&'a str>, Option<&'a str>);

/// Reads a PEM, JKS, PKCS#12 or DER store. `passwords` holds the store's password and the key's password.
fn read(
    source: &KeystoreSource,
    passwords: (Option<&Secret>, Option<&Secret>),
    purpose: KeystorePurpose,
) -> Result<KeystoreContent, SecurityConfigError> {
    let bytes = source.read()?;
    let passwords = (passwords.0.map(Secret::reveal), passwords.1.map(Secret::reveal));
    let text = pem::text(&bytes);

    let decode = || match &text {
        Some(text) => from_pem(text, passwords, purpose),
        None if bytes.starts_with(&jks::MAGIC) => from_jks(&bytes, passwords, purpose),
        None => from_der(&bytes, passwords, purpose),
    };

    // Decryption is deliberately slow, so its results are cached. PEM without a password needs none.
    let is_plain_pem = text.is_some() && passwords == (None, None);
    let purpose_tag = [purpose as u8];
    let (password, key_password) = passwords;
    let inputs =
        [Some(&bytes[..]), password.map(str::as_bytes), key_password.map(str::as_bytes), Some(&purpose_tag[..])];
    let content = if is_plain_pem { decode() } else { DECRYPTED.get(&inputs, decode) };
    content.map_err(|problem| source.fail(problem))
}

fn from_jks(
    bytes: &[u8],
    passwords: KeystorePasswords<'_>,
    purpose: KeystorePurpose,
) -> Result<KeystoreContent, String> {
    let (password, key_password) = passwords;
    let decrypts_keys = purpose == KeystorePurpose::Identity;
    let jks::KeystoreEntries { keys, certificates } = jks::read(bytes, password, key_password, decrypts_keys)?;

    let mut content = KeystoreContent::default();
    for jks::PrivateKeyEntry { key, chain } in keys {
        content.keys.push(PrivatePkcs8KeyDer::from(key).into());
        content.certificates.extend(chain.into_iter().map(CertificateDer::from));
    }
    content.certificates.extend(certificates.into_iter().map(CertificateDer::from));
    Ok(content)
}

fn from_pkcs12(bytes: &[u8], password: Option<&str>) -> Result<KeystoreContent, String> {
    let archive = Pkcs12Archive::from_pkcs12(bytes, password.unwrap_or_default()).map_err(|cause| {
        let hint = if password.is_none() { "it needs a password" } else { "the password is wrong, or it is damaged" };
        format!("{hint} (PKCS12: {cause})")
    })?;
    let key = |key: p12_keystore::PrivateKeyBag| PrivatePkcs8KeyDer::from(key.key.as_der().to_vec()).into();
    let certificate = |bag: p12_keystore::CertificateBag| CertificateDer::from(bag.cert.as_der().to_vec());
    Ok(KeystoreContent {
        certificates: archive.certs.into_iter().map(certificate).collect(),
        keys: archive.keys.into_iter().map(key).collect(),
    })
}

fn from_pem(text: &str, passwords: KeystorePasswords<'_>, purpose: KeystorePurpose) -> Result<KeystoreContent, String> {
    let mut content = KeystoreContent::default();
    let mut other_labels = Vec::new();
    for pem::PemBlock { label, cipher, bytes } in pem::blocks(text)? {
        match label.as_str() {
            // A TRUSTED CERTIFICATE block has trust settings after the certificate, so keep only the first DER value.
            "CERTIFICATE" | "X509 CERTIFICATE" | "TRUSTED CERTIFICATE" => {
                let certificate = whole(&bytes).map(|certificate| certificate.bytes.to_vec());
                content.certificates.push(certificate.ok_or("its CERTIFICATE is damaged")?.into());
            }
            label if label.ends_with("PRIVATE KEY") && purpose == KeystorePurpose::Identity => {
                content.keys.push(private_key(label, cipher.as_deref(), bytes, passwords)?);
            }
            _ => other_labels.push(label),
        }
    }

    match other_labels.first() {
        Some(other) if content.certificates.is_empty() && content.keys.is_empty() => {
            Err(unexpected_block_message(other))
        }
        _ => Ok(content),
    }
}

/// Returns the error message, with advice, for a PEM file that contains only blocks of an unexpected type.
fn unexpected_block_message(label: &str) -> String {
    let hint = match label {
        "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => "the CA returns a certificate for it",
        "PKCS7" => "convert it with openssl pkcs7 -print_certs -in FILE -out NEW.pem",
        _ => "specify the certificate file",
    };
    format!("it is a {label}, not a CERTIFICATE: {hint}")
}

/// Decrypts a private key if necessary. `label` is its PEM label, and `cipher` its `DEK-Info` header, if any.
fn private_key(
    label: &str,
    cipher: Option<&str>,
    mut bytes: Vec<u8>,
    passwords: KeystorePasswords<'_>,
) -> Result<PrivateKeyDer<'static>, String> {
    let (password, key_password) = passwords;
    let password = || key_password.or(password).ok_or("its key is encrypted: set ssl.key.password");
    if let Some(cipher) = cipher {
        bytes = encrypted_key::traditional(cipher, &bytes, password()?)?;
    }

    Ok(match label {
        "RSA PRIVATE KEY" => PrivateKeyDer::Pkcs1(bytes.into()),
        "EC PRIVATE KEY" => PrivateKeyDer::Sec1(bytes.into()),
        "ENCRYPTED PRIVATE KEY" => PrivatePkcs8KeyDer::from(encrypted_key::pkcs8(&bytes, password()?)?).into(),
        "OPENSSH PRIVATE KEY" => {
            return Err("its key is in OpenSSH format: convert it with ssh-keygen -p -m PKCS8 -f FILE".to_owned());
        }
        _ => PrivatePkcs8KeyDer::from(bytes).into(),
    })
}

/// Parses a PKCS#12 file, or concatenated DER certificates and keys.
///
/// ```text
/// SEQUENCE { INTEGER 3, SEQUENCE ... }             PKCS#12
/// SEQUENCE { SEQUENCE, SEQUENCE ... }              a certificate
/// SEQUENCE { SEQUENCE, OCTET STRING }              an encrypted key in PKCS#8
/// SEQUENCE { INTEGER, SEQUENCE ... }               a key in PKCS#8
/// SEQUENCE { INTEGER, OCTET STRING ... }           a key of an elliptic curve
/// SEQUENCE { INTEGER, INTEGER ... }                an RSA key
/// SEQUENCE { OBJECT IDENTIFIER ... }               PKCS#7
/// ```
fn from_der(
    bytes: &[u8],
    passwords: KeystorePasswords<'_>,
    purpose: KeystorePurpose,
) -> Result<KeystoreContent, String> {
    let unknown_format = || match bytes {
        [] => "it is empty".to_owned(),
        [0xCE, 0xCE, 0xCE, 0xCE, ..] => {
            "it is a JCEKS store: convert it with keytool -importkeystore -srckeystore FILE -destkeystore NEW.p12"
                .to_owned()
        }
        _ => "it is not in PEM, DER, PKCS12 or JKS format".to_owned(),
    };

    let mut content = KeystoreContent::default();
    let mut rest = bytes;
    while !rest.is_empty() {
        let Parsed { bytes: item, rest: after } = whole(rest).ok_or_else(unknown_format)?;
        let inner = value(item, SEQUENCE).ok_or_else(unknown_format)?.bytes;
        let Parsed { bytes: first, rest: second } = whole(inner).ok_or_else(unknown_format)?;
        let label = match (first.first(), second.first()) {
            (Some(&INTEGER), Some(&SEQUENCE))
                if value(first, INTEGER).and_then(|version| number(version.bytes)) == Some(3) =>
            {
                return from_pkcs12(bytes, passwords.0);
            }
            (Some(&SEQUENCE), Some(&SEQUENCE)) => "CERTIFICATE",
            (Some(&SEQUENCE), Some(&OCTET_STRING)) => "ENCRYPTED PRIVATE KEY",
            (Some(&INTEGER), Some(&SEQUENCE)) => "PRIVATE KEY",
            (Some(&INTEGER), Some(&OCTET_STRING)) => "EC PRIVATE KEY",
            (Some(&INTEGER), Some(&INTEGER)) => "RSA PRIVATE KEY",
            (Some(&OBJECT_ID), _) => {
                return Err(
                    "it is PKCS7: convert it with openssl pkcs7 -print_certs -inform DER -in FILE -out NEW.pem"
                        .to_owned(),
                );
            }
            _ => return Err(unknown_format()),
        };

        if label == "CERTIFICATE" {
            content.certificates.push(item.to_vec().into());
        } else if purpose == KeystorePurpose::Identity {
            content.keys.push(private_key(label, None, item.to_vec(), passwords)?);
        }
        rest = after;
    }

    if bytes.is_empty() { Err(unknown_format()) } else { Ok(content) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_config_key_but_never_inline_content() {
        let inline = KeystoreSource::Inline("ssl.keystore.key", Secret::new("hush"));
        assert_eq!(
            trusted(&inline, None).unwrap_err().to_string(),
            "ssl.keystore.key: it is not in PEM, DER, PKCS12 or JKS format"
        );
        let file = KeystoreSource::File("ssl.ca.location", "/no/such/file".to_owned());
        assert!(trusted(&file, None).unwrap_err().to_string().starts_with("ssl.ca.location is /no/such/file: "));
    }

    #[test]
    fn non_certificate_pem_error_suggests_a_fix() {
        let error =
            |text: &str| trusted(&KeystoreSource::Inline("x", Secret::new(text)), None).unwrap_err().to_string();
        let request = error("-----BEGIN CERTIFICATE REQUEST-----\nMAA=\n-----END CERTIFICATE REQUEST-----");
        assert!(request.contains("the CA returns a certificate"), "{request}");
        assert!(error("-----BEGIN PKCS7-----\nMAA=\n-----END PKCS7-----").contains("openssl pkcs7"));
        assert_eq!(error(""), "x: it is empty");
    }
}
