//! Java's own keystore format, JKS.
//!
//! ```text
//! FEEDFEED | version: u32 | entries: u32 | entry ... | SHA-1 of the password, a salt and all bytes before: 20
//! entry: 1 (key)         | alias | date: i64 | key: u32 length, bytes | certificates: u32 | certificate ...
//!        2 (certificate) | alias | date: i64 | certificate
//! certificate: type (version 2 only) | u32 length, bytes          alias, type: u16 length, bytes
//! ```
//! An encrypted key is `salt: 20 | key XOR a SHA-1 keystream | SHA-1 of password and key: 20`, wrapped in ASN.1.

use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY};

use super::KeyFileError;
use super::der::{OCTET_STRING, SEQUENCE, value};

/// The first bytes of a file in this format.
pub const MAGIC: [u8; 4] = [0xFE, 0xED, 0xFE, 0xED];
/// The salt in the checksum of the file.
const WHITENER: &[u8] = b"Mighty Aphrodite";
/// The length of a SHA-1 digest.
const DIGEST: usize = 20;

/// A private key in a keystore.
#[derive(Debug, PartialEq, Eq)]
pub struct PrivateKeyEntry {
    /// The key, in PKCS#8.
    pub key: Vec<u8>,
    /// The key's certificates.
    pub chain: Vec<Vec<u8>>,
}

/// The entries of a keystore.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct KeystoreEntries {
    /// The private keys.
    pub keys: Vec<PrivateKeyEntry>,
    /// The trusted certificates.
    pub certificates: Vec<Vec<u8>>,
}

/// Reads a keystore. `password` verifies the file's checksum, and `key_password` (by default `password`) decrypts its
/// keys. As in Java, the checksum is not verified without a password. If `decrypts_keys` is false, only the
/// certificates are returned.
///
/// # Errors
/// A description of the problem, for the caller to append to its error message.
pub fn read(
    bytes: &[u8],
    password: Option<&str>,
    key_password: Option<&str>,
    decrypts_keys: bool,
) -> Result<KeystoreEntries, KeyFileError> {
    // The file has a 12-byte header (magic, version and entry count), then the entries, then a digest.
    let body_len = bytes
        .len()
        .checked_sub(DIGEST)
        .filter(|body_len| *body_len >= 12)
        .ok_or_else(|| KeyFileError("it is truncated".to_owned()))?;
    if let Some(password) = password {
        let digest = sha1(&[&utf16(password), WHITENER, &bytes[..body_len]]);
        if digest != bytes[body_len..] {
            return Err(KeyFileError("the password is wrong, or the file is damaged".to_owned()));
        }
    }

    let mut rest = &bytes[4..body_len];
    let version = read_u32(&mut rest)?;
    let count = read_u32(&mut rest)?;

    let mut entries = KeystoreEntries::default();
    for _ in 0..count {
        let kind = read_u32(&mut rest)?;
        // Skip the entry's alias and creation time.
        read_java_string(&mut rest)?;
        take(&mut rest, 8)?;

        // Kind 1 is a private key with its chain, and kind 2 is a trusted certificate.
        match kind {
            1 => {
                let sealed = read_length_prefixed(&mut rest)?;
                let chain_len = read_u32(&mut rest)?;
                let chain =
                    (0..chain_len).map(|_| certificate(&mut rest, version)).collect::<Result<Vec<_>, String>>()?;
                if !decrypts_keys {
                    entries.certificates.extend(chain);
                    continue;
                }
                let password =
                    key_password.or(password).ok_or_else(|| KeyFileError("its key needs a password".to_owned()))?;
                entries.keys.push(PrivateKeyEntry { key: unseal(sealed, password)?, chain });
            }
            2 => entries.certificates.push(certificate(&mut rest, version)?),
            other => return Err(KeyFileError(format!("it has an entry of the unknown kind {other}"))),
        }
    }
    Ok(entries)
}

fn take<'a>(rest: &mut &'a [u8], length: usize) -> Result<&'a [u8], String> {
    let (taken, remainder) = rest.split_at_checked(length).ok_or("it is truncated")?;
    *rest = remainder;
    Ok(taken)
}

fn read_u32(rest: &mut &[u8]) -> Result<u32, String> {
    let bytes = take(rest, 4)?;
    Ok(bytes.iter().fold(0, |number, byte| number << 8 | u32::from(*byte)))
}

fn read_java_string<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], String> {
    let length = take(rest, 2)?;
    take(rest, usize::from(length[0]) << 8 | usize::from(length[1]))
}

fn read_length_prefixed<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], String> {
    let length = read_u32(rest)?;
    take(rest, length as usize)
}

fn certificate(rest: &mut &[u8], version: u32) -> Result<Vec<u8>, String> {
    if version > 1 {
        read_java_string(rest)?;
    }
    Ok(read_length_prefixed(rest)?.to_vec())
}

/// Decrypts a key.
fn unseal(sealed: &[u8], password: &str) -> Result<Vec<u8>, String> {
    let data = octets(sealed).ok_or("its key uses an unknown encryption algorithm")?;
    let end = data.len().checked_sub(DIGEST).filter(|end| *end > DIGEST).ok_or("its key is truncated")?;
    let salt = &data[..DIGEST];
    let ciphertext = &data[DIGEST..end];
    let checksum = &data[end..];

    let password = utf16(password);
    let mut key = Vec::with_capacity(ciphertext.len());
    // JKS XORs the key with a keystream of chained SHA-1 digests, which starts from the salt.
    let mut mask = salt.to_vec();
    for chunk in ciphertext.chunks(DIGEST) {
        mask = sha1(&[&password, &mask]);
        key.extend(chunk.iter().zip(&mask).map(|(byte, mask)| byte ^ mask));
    }

    if sha1(&[&password, &key]) != checksum {
        return Err("the key password is wrong (ssl.key.password)".to_owned());
    }
    Ok(key)
}

/// Returns the octet string in `SEQUENCE { SEQUENCE { algorithm }, OCTET STRING }`.
fn octets(der: &[u8]) -> Option<&[u8]> {
    let sequence = value(der, SEQUENCE)?.bytes;
    let rest = value(sequence, SEQUENCE)?.rest;
    Some(value(rest, OCTET_STRING)?.bytes)
}

fn sha1(parts: &[&[u8]]) -> Vec<u8> {
    let mut context = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    parts.iter().for_each(|part| context.update(part));
    context.finish().as_ref().to_vec()
}

fn utf16(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a JKS file with one key entry and one trusted certificate.
    fn store(password: &str, key: &[u8]) -> Vec<u8> {
        let secret = utf16(password);
        let mut mask = vec![7; DIGEST];
        let mut data = mask.clone();
        for chunk in key.chunks(DIGEST) {
            mask = sha1(&[&secret, &mask]);
            data.extend(chunk.iter().zip(&mask).map(|(byte, mask)| byte ^ mask));
        }
        data.extend(sha1(&[&secret, key]));
        let mut octets = vec![0x04, 0x81, data.len() as u8];
        octets.extend(data);
        let mut sealed = vec![0x30, 0x81, octets.len() as u8 + 2, 0x30, 0x00];
        sealed.extend(octets);
        let certificate = |bytes: &[u8]| [&[0, 5][..], b"X.509", &(bytes.len() as u32).to_be_bytes(), bytes].concat();
        let mut file = [&MAGIC[..], &[0, 0, 0, 2, 0, 0, 0, 2]].concat();
        file.extend([&[0, 0, 0, 1, 0, 1, b'a'][..], &[0; 8], &(sealed.len() as u32).to_be_bytes(), &sealed].concat());
        file.extend([&[0, 0, 0, 1][..], &certificate(b"leaf")].concat());
        file.extend([&[0, 0, 0, 2, 0, 1, b'b'][..], &[0; 8], &certificate(b"root")].concat());
        file.extend(sha1(&[&secret, WHITENER, &file]));
        file
    }

    fn read(
        bytes: &[u8],
        password: Option<&str>,
        key_password: Option<&str>,
        decrypts_keys: bool,
    ) -> Result<KeystoreEntries, String> {
        Ok(super::read(bytes, password, key_password, decrypts_keys)?)
    }

    #[test]
    fn keys_and_certificates_are_read_with_the_right_password() {
        let key: Vec<u8> = (0..45).collect();
        let file = store("hush", &key);
        let expected = KeystoreEntries {
            keys: vec![PrivateKeyEntry { key, chain: vec![b"leaf".to_vec()] }],
            certificates: vec![b"root".to_vec()],
        };
        assert_eq!(read(&file, Some("hush"), None, true), Ok(expected));
        assert!(read(&file, Some("hash"), None, true).unwrap_err().contains("password is wrong"));
        assert!(read(&file, Some("hush"), Some("hash"), true).unwrap_err().contains("ssl.key.password"));
        assert!(read(&file, None, None, true).unwrap_err().contains("needs a password"));
        let certificates = vec![b"leaf".to_vec(), b"root".to_vec()];
        assert_eq!(read(&file, None, None, false), Ok(KeystoreEntries { keys: Vec::new(), certificates }));
    }

    proptest::proptest! {
        #[test]
        fn corrupted_keystore_is_rejected(cut in 0usize..200, at in 0usize..200, flip in 1u8..) {
            let mut file = store("p", &[3; 30]);
            let at = at % file.len();
            file[at] ^= flip;
            proptest::prop_assert!(read(&file, Some("p"), None, true).is_err());
            file.truncate(cut);
            let _ = read(&file, None, Some("p"), true);
        }
    }
}
