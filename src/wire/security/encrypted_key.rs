//! Decrypts private keys, in each form that `openssl` has written by default since version 1.0.
//!
//! | form | written by | where the key of the cipher comes from |
//! |---|---|---|
//! | traditional PEM | `openssl rsa` and `ec`; `genrsa` before 3.0 | MD5 of the password and a salt |
//! | PKCS#8 with PBES2 | `openssl req`, `genpkey` and `pkcs8` | PBKDF2, or scrypt |
//! | PKCS#8 with PBES1 | `openssl pkcs8` before 1.1 | MD5 or SHA-1, repeated |
//! | PKCS#8 as in PKCS#12 | `openssl pkcs8 -v1 PBE-SHA1-3DES` | SHA-1, repeated over blocks |
//!
//! The crate `pkcs5` decrypts PBES2. It lacks the other forms.
//!
//! ```text
//! PKCS#8:  SEQUENCE { algorithm, OCTET STRING }                  algorithm: SEQUENCE { name, parameters }
//! PBES1:   SEQUENCE { salt: OCTET STRING, rounds: INTEGER }      also for PKCS#12
//! ```

use std::num::NonZeroU32;

use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt, KeyInit, KeyIvInit};
use md5::{Digest, Md5};
use pkcs5::der::{Decode, ErrorKind};
use pkcs5::pbes2;
use ring::digest::{self, SHA1_FOR_LEGACY_USE_ONLY};

use super::KeyFileError;
use super::der::{INTEGER, OBJECT_ID, OCTET_STRING, Parsed, SEQUENCE, dotted, number, value};

/// The maximum number of key derivation rounds. This many take about ten seconds.
const MAX_ROUNDS: u64 = 10_000_000;
/// The maximum memory for scrypt, in bytes.
const MAX_MEMORY: u64 = 1 << 30;
/// Advice for converting a key to a supported format.
const CONVERT: &str = "convert it with openssl pkcs8 -topk8 -in OLD.key -out NEW.key";

/// The ciphers, all in CBC mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PrivateKeyCipher {
    Des,
    TripleDes,
    Aes128,
    Aes192,
    Aes256,
}

impl PrivateKeyCipher {
    fn key_length(self) -> usize {
        match self {
            PrivateKeyCipher::Des => 8,
            PrivateKeyCipher::Aes128 => 16,
            PrivateKeyCipher::TripleDes | PrivateKeyCipher::Aes192 => 24,
            PrivateKeyCipher::Aes256 => 32,
        }
    }

    /// Decrypts `data`. Returns `None` if the key is wrong.
    fn decrypt(self, key: &[u8], iv: &[u8], data: &[u8]) -> Option<Vec<u8>> {
        let content = match self {
            PrivateKeyCipher::Des => decrypt::<des::Des>(key, iv, data),
            PrivateKeyCipher::TripleDes => decrypt::<des::TdesEde3>(key, iv, data),
            PrivateKeyCipher::Aes128 => decrypt::<aes::Aes128>(key, iv, data),
            PrivateKeyCipher::Aes192 => decrypt::<aes::Aes192>(key, iv, data),
            PrivateKeyCipher::Aes256 => decrypt::<aes::Aes256>(key, iv, data),
        };
        content.filter(|content| is_key(content))
    }
}

/// Returns whether decrypted bytes look like a key. Checking the padding is not enough, because a wrong password yields
/// valid padding once in 256 tries.
fn is_key(content: &[u8]) -> bool {
    value(content, SEQUENCE).is_some_and(|parsed| parsed.rest.is_empty())
}

fn decrypt<C: BlockCipherDecrypt + KeyInit>(key: &[u8], iv: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    let mut buffer = data.to_vec();
    let content = cbc::Decryptor::<C>::new_from_slices(key, iv).ok()?.decrypt_padded::<Pkcs7>(&mut buffer).ok()?;
    Some(content.to_vec())
}

fn wrong_password() -> String {
    "ssl.key.password is wrong for its key".to_owned()
}

fn too_many_rounds() -> String {
    "its encrypted key needs too many rounds of key derivation".to_owned()
}

fn damaged() -> String {
    "its encrypted key is damaged".to_owned()
}

/// Decrypts a PEM block in OpenSSL's traditional format. `cipher` is the block's `DEK-Info` header: the cipher name and
/// the initialization vector, separated by a comma.
///
/// # Errors
/// A description of the problem, for the caller to append to its error message.
pub fn traditional(cipher: &str, data: &[u8], password: &str) -> Result<Vec<u8>, KeyFileError> {
    let (name, iv) = cipher.split_once(',').ok_or_else(damaged)?;
    let cipher = match name {
        "DES-CBC" => PrivateKeyCipher::Des,
        "DES-EDE3-CBC" => PrivateKeyCipher::TripleDes,
        "AES-128-CBC" => PrivateKeyCipher::Aes128,
        "AES-192-CBC" => PrivateKeyCipher::Aes192,
        "AES-256-CBC" => PrivateKeyCipher::Aes256,
        _ => return Err(KeyFileError(format!("its key is encrypted with {name}, which is not supported: {CONVERT}"))),
    };

    let iv = hex::decode(iv).map_err(|_| damaged())?;
    // Derive the key as OpenSSL's `EVP_BytesToKey` does: chained MD5 digests, salted with the start of the IV.
    let salt = iv.get(..8).ok_or_else(damaged)?;

    let mut key = Vec::new();
    let mut digest = Vec::new();
    while key.len() < cipher.key_length() {
        digest = Md5::new().chain_update(&digest).chain_update(password).chain_update(salt).finalize().to_vec();
        key.extend(&digest);
    }

    Ok(cipher.decrypt(&key[..cipher.key_length()], &iv, data).ok_or_else(wrong_password)?)
}

/// Decrypts a key in PKCS#8.
///
/// # Errors
/// A description of the problem, for the caller to append to its error message.
pub fn pkcs8(key: &[u8], password: &str) -> Result<Vec<u8>, KeyFileError> {
    let (algorithm, data) = parts(key).ok_or_else(damaged)?;
    let (name, parameters) = algorithm;
    let unsupported = |what: &str| format!("its key is encrypted with {what}, which is not supported: {CONVERT}");
    let decrypted = match name.as_str() {
        // In order: PBES2, PBES1 with MD5 and DES, PBES1 with SHA-1 and DES, and PKCS#12 with SHA-1 and 3DES.
        "1.2.840.113549.1.5.13" => pbes2(parameters, data, password),
        "1.2.840.113549.1.5.3" => pbes1(|bytes| Md5::digest(bytes).to_vec(), parameters, data, password),
        "1.2.840.113549.1.5.10" => pbes1(sha1, parameters, data, password),
        "1.2.840.113549.1.12.1.3" => pkcs12(parameters, data, password),
        "1.2.840.113549.1.12.1.5" | "1.2.840.113549.1.12.1.6" => Err(unsupported("RC2")),
        "1.2.840.113549.1.12.1.1" | "1.2.840.113549.1.12.1.2" => Err(unsupported("RC4")),
        other => Err(unsupported(&format!("the algorithm {other}"))),
    };
    decrypted.map_err(KeyFileError)
}

/// An algorithm's object identifier in dotted notation, and its parameters.
type DerAlgorithmIdentifier<'a> = (String, &'a [u8]);

/// Returns the algorithm that a key is encrypted with, and the encrypted key.
fn parts(key: &[u8]) -> Option<(DerAlgorithmIdentifier<'_>, &[u8])> {
    let content = value(key, SEQUENCE)?.bytes;
    let (name, rest) = algorithm(content)?;
    Some((name, value(rest, OCTET_STRING)?.bytes))
}

/// Parses the algorithm identifier at the start of `der`. Returns it and the remaining bytes.
fn algorithm(der: &[u8]) -> Option<(DerAlgorithmIdentifier<'_>, &[u8])> {
    let Parsed { bytes: content, rest } = value(der, SEQUENCE)?;
    let Parsed { bytes: name, rest: parameters } = value(content, OBJECT_ID)?;
    Some(((dotted(name), parameters), rest))
}

struct KeyDerivationParams<'a> {
    salt: &'a [u8],
    rounds: NonZeroU32,
}

/// Parses the salt and the number of rounds at the start of `parameters`.
fn salt_and_rounds(parameters: &[u8]) -> Result<KeyDerivationParams<'_>, String> {
    let Parsed { bytes: salt, rest } = value(parameters, OCTET_STRING).ok_or_else(damaged)?;
    let rounds = value(rest, INTEGER).ok_or_else(damaged)?.bytes;
    let rounds = number(rounds).ok_or_else(damaged)?;

    let rounds = u32::try_from(rounds).ok().filter(|rounds| u64::from(*rounds) <= MAX_ROUNDS);
    let rounds = rounds.and_then(NonZeroU32::new);
    Ok(KeyDerivationParams { salt, rounds: rounds.ok_or_else(too_many_rounds)? })
}

/// Decrypts a PBES2 key (RFC 8018). Rejects parameters that would need excessive time or memory.
fn pbes2(parameters: &[u8], data: &[u8], password: &str) -> Result<Vec<u8>, String> {
    let parameters = pbes2::Parameters::from_der(parameters).map_err(|error| match error.kind() {
        ErrorKind::OidUnknown { oid } => {
            format!("its key needs the algorithm {oid}, which is not supported: {CONVERT}")
        }
        _ => damaged(),
    })?;

    if parameters.kdf.pbkdf2().is_some_and(|kdf| u64::from(kdf.iteration_count) > MAX_ROUNDS) {
        return Err(too_many_rounds());
    }
    if let Some(kdf) = parameters.kdf.scrypt() {
        let memory = kdf.cost_parameter.saturating_mul(kdf.block_size.into()).saturating_mul(128);
        if memory > MAX_MEMORY || kdf.parallelization > 16 {
            return Err(format!("its encrypted key needs {memory} bytes of memory for scrypt: at most 1 GiB is used"));
        }
        if !kdf.cost_parameter.is_power_of_two() {
            return Err(damaged());
        }
    }

    match parameters.decrypt(password, data) {
        // A wrong password can yield valid padding by chance, so check the structure too.
        Ok(content) if is_key(&content) => Ok(content),
        Err(pkcs5::Error::AlgorithmParametersInvalid { .. }) => Err(damaged()),
        _ => Err(wrong_password()),
    }
}

fn pbes1(hash: fn(&[u8]) -> Vec<u8>, parameters: &[u8], data: &[u8], password: &str) -> Result<Vec<u8>, String> {
    let KeyDerivationParams { salt, rounds } = salt_and_rounds(value(parameters, SEQUENCE).ok_or_else(damaged)?.bytes)?;
    let mut key = [password.as_bytes(), salt].concat();
    for _ in 0..rounds.get() {
        key = hash(&key);
    }
    PrivateKeyCipher::Des.decrypt(&key[..8], &key[8..16], data).ok_or_else(wrong_password)
}

fn pkcs12(parameters: &[u8], data: &[u8], password: &str) -> Result<Vec<u8>, String> {
    let KeyDerivationParams { salt, rounds } = salt_and_rounds(value(parameters, SEQUENCE).ok_or_else(damaged)?.bytes)?;
    let cipher = PrivateKeyCipher::TripleDes;
    let key = pkcs12_bytes(1, cipher.key_length(), salt, rounds, password);
    cipher.decrypt(&key, &pkcs12_bytes(2, 8, salt, rounds, password), data).ok_or_else(wrong_password)
}

/// Derives a key (`purpose` 1) or an initialization vector (`purpose` 2) as specified in RFC 7292, appendix B.
fn pkcs12_bytes(purpose: u8, length: usize, salt: &[u8], rounds: NonZeroU32, password: &str) -> Vec<u8> {
    const BLOCK: usize = 64;
    // The password is encoded as null-terminated UTF-16.
    let password: Vec<u8> = password.encode_utf16().chain([0]).flat_map(u16::to_be_bytes).collect();
    let repeat_to_blocks =
        |text: &[u8]| -> Vec<u8> { text.iter().copied().cycle().take(text.len().div_ceil(BLOCK) * BLOCK).collect() };
    let mut input = [repeat_to_blocks(salt), repeat_to_blocks(&password)].concat();

    let mut derived = Vec::new();
    loop {
        let mut part = sha1(&[&[purpose; BLOCK][..], &input].concat());
        for _ in 1..rounds.get() {
            part = sha1(&part);
        }
        derived.extend(&part);
        if derived.len() >= length {
            derived.truncate(length);
            return derived;
        }

        // Add `part` plus 1 to each input block, treating both as big-endian integers.
        for block in input.chunks_mut(BLOCK) {
            let mut carry = 1;
            for (index, byte) in block.iter_mut().enumerate().rev() {
                let sum = u16::from(*byte) + u16::from(part[index % part.len()]) + carry;
                *byte = sum as u8;
                carry = sum >> 8;
            }
        }
    }
}

fn sha1(bytes: &[u8]) -> Vec<u8> {
    digest::digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::super::pem;
    use super::*;

    /// The same key in every format. The text before each block is the command that wrote it, with the password `hush`.
    const KEYS: &str = include_str!("testdata/encrypted_keys.pem");

    fn decrypted(block: &pem::PemBlock, password: &str) -> Result<Vec<u8>, String> {
        match &block.cipher {
            Some(cipher) => Ok(traditional(cipher, &block.bytes, password)?),
            None => Ok(pkcs8(&block.bytes, password)?),
        }
    }

    #[test]
    fn every_openssl_key_format_is_decrypted() {
        let blocks = pem::blocks(KEYS).unwrap();
        let plain = &blocks[0].bytes;
        // A PKCS#8 key wraps the EC key, so look for the private scalar inside it.
        for (index, block) in blocks.iter().enumerate().skip(1) {
            let key = decrypted(block, "hush").unwrap_or_else(|problem| panic!("key {index}: {problem}"));
            assert!(key == *plain || key.windows(32).any(|part| *part == plain[7..39]), "key {index} is another");
            let problem = decrypted(block, "guess").unwrap_err();
            assert_eq!(problem, "ssl.key.password is wrong for its key", "key {index}");
        }
        assert_eq!(blocks.len(), 15);
    }

    #[test]
    fn unsupported_cipher_error_names_cipher_and_fix() {
        let problem = traditional("CAMELLIA-256-CBC,00", &[], "hush").unwrap_err().to_string();
        assert!(problem.contains("CAMELLIA-256-CBC") && problem.contains("openssl pkcs8"), "{problem}");
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config::with_cases(32))]
        #[test]
        fn damaged_key_never_decrypts_to_the_original(index in 1..15usize, cut in 1..100usize, at in 0..200usize, flip in 1..=255u8) {
            let mut block = pem::blocks(KEYS).unwrap().swap_remove(index);
            let whole = block.bytes.clone();
            block.bytes.truncate(whole.len() - cut);
            proptest::prop_assert!(decrypted(&block, "hush").is_err(), "a part of a key was accepted");
            // CBC has no checksum, so a changed byte of the encrypted key may yield another key, but never the same
            // one.
            block.bytes.clone_from(&whole);
            let intact = decrypted(&block, "hush");
            block.bytes[whole.len() - 1 - at % 100] ^= flip;
            proptest::prop_assert_ne!(decrypted(&block, "hush"), intact);
        }
    }
}
