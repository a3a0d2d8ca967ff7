//! Reads and writes single ASN.1 values, for the parts of keys, keystores and certificates that have no typed parser.

use pkcs5::der::{Encode, Length};
use x509_parser::asn1_rs::{Any, FromBer, Integer, Oid};

/// The tag of an integer.
pub const INTEGER: u8 = 0x02;
/// The tag of a bit string.
pub const BIT_STRING: u8 = 0x03;
/// The tag of an octet string.
pub const OCTET_STRING: u8 = 0x04;
/// The tag of an object identifier: the name of an algorithm, for example.
pub const OBJECT_ID: u8 = 0x06;
/// The tag of a sequence.
pub const SEQUENCE: u8 = 0x30;
/// The tag of the optional curve parameters in an EC private key.
pub const PARAMETERS: u8 = 0xA0;
/// The tag of the optional public key in an EC private key.
const PUBLIC_KEY: u8 = 0xA1;
/// The object identifier for elliptic curve keys, including its tag and length.
const EC: [u8; 9] = [0x06, 0x07, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x02, 0x01];

/// The first value of some DER input, and the remaining input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parsed<'a> {
    /// The value: its content for [`value`], and also its tag and length for [`whole`].
    pub bytes: &'a [u8],
    /// The bytes after the value.
    pub rest: &'a [u8],
}

/// Returns the content of the first value, which must have this tag, and the bytes after it.
pub fn value(der: &[u8], tag: u8) -> Option<Parsed<'_>> {
    if der.first() != Some(&tag) {
        return None;
    }
    let (rest, value) = Any::from_ber(der).ok()?;
    Some(Parsed { bytes: value.data, rest })
}

/// Returns the first value with its tag and length, and the bytes after it.
pub fn whole(der: &[u8]) -> Option<Parsed<'_>> {
    let rest = value(der, *der.first()?)?.rest;
    Some(Parsed { bytes: &der[..der.len() - rest.len()], rest })
}

/// Parses the content of an `INTEGER`. Returns `None` if it is negative or exceeds 64 bits.
pub fn number(content: &[u8]) -> Option<u64> {
    (!content.is_empty()).then(|| Integer::new(content).as_u64().ok())?
}

/// Formats an object identifier in dotted notation, such as `1.2.840.113549.1.1.1`.
pub fn dotted(id: &[u8]) -> String {
    Oid::new(id.into()).to_id_string()
}

/// Encodes a DER value from its tag and the concatenation of `content`.
pub fn wrap(tag: u8, content: &[&[u8]]) -> Vec<u8> {
    let content = content.concat();
    // Encoding fails only for a length of over 4 GiB, which the parsers then reject as malformed.
    let length = Length::try_from(content.len()).and_then(|length| length.to_der()).unwrap_or_default();
    [&[tag], &length[..], &content].concat()
}

/// Adds the public key to a PKCS#8 EC private key. Java omits the public key, but ring requires it. Returns `None` if
/// the key already includes it or is not an EC key.
pub fn with_public_key(pkcs8: &[u8], public: &[u8]) -> Option<Vec<u8>> {
    let info = value(pkcs8, SEQUENCE)?.bytes;
    let rest = value(info, INTEGER)?.rest;
    let Parsed { bytes: algorithm, rest } = value(rest, SEQUENCE)?;
    let inner = value(value(rest, OCTET_STRING)?.bytes, SEQUENCE)?.bytes;
    let Parsed { bytes: private, rest } = value(value(inner, INTEGER)?.rest, OCTET_STRING)?;
    let rest = value(rest, PARAMETERS).map_or(rest, |parameters| parameters.rest);
    if !algorithm.starts_with(&EC) || value(rest, PUBLIC_KEY).is_some() {
        return None;
    }
    let public = wrap(PUBLIC_KEY, &[&wrap(BIT_STRING, &[&[0], public])]);
    let inner = wrap(SEQUENCE, &[&[INTEGER, 1, 1], &wrap(OCTET_STRING, &[private]), &public]);
    Some(wrap(SEQUENCE, &[&[INTEGER, 1, 0], &wrap(SEQUENCE, &[algorithm]), &wrap(OCTET_STRING, &[&inner])]))
}

#[cfg(test)]
mod tests {
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};

    use super::*;

    #[test]
    fn with_public_key_repairs_ec_key_written_by_java() {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_ASN1_SIGNING;
        let whole = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, whole.as_ref(), &random).unwrap();
        let public = pair.public_key().as_ref();
        assert_eq!(with_public_key(whole.as_ref(), public), None, "it has one");
        // Re-encode the key without its public key, as Java writes it.
        let info = value(whole.as_ref(), SEQUENCE).unwrap().bytes;
        let Parsed { bytes: algorithm_id, rest } = value(value(info, INTEGER).unwrap().rest, SEQUENCE).unwrap();
        let inner = value(value(rest, OCTET_STRING).unwrap().bytes, SEQUENCE).unwrap().bytes;
        let private = value(value(inner, INTEGER).unwrap().rest, OCTET_STRING).unwrap().bytes;
        let inner = wrap(SEQUENCE, &[&[INTEGER, 1, 1], &wrap(OCTET_STRING, &[private])]);
        let parts = [&[INTEGER, 1, 0][..], &wrap(SEQUENCE, &[algorithm_id]), &wrap(OCTET_STRING, &[&inner])];
        let java = wrap(SEQUENCE, &parts);
        assert!(EcdsaKeyPair::from_pkcs8(algorithm, &java, &random).is_err());
        let repaired = with_public_key(&java, public).unwrap();
        assert_eq!(EcdsaKeyPair::from_pkcs8(algorithm, &repaired, &random).unwrap().public_key().as_ref(), public);
    }

    #[test]
    fn object_ids_and_integers_are_parsed() {
        assert_eq!(dotted(&[0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 1, 1, 1]), "1.2.840.113549.1.1.1");
        assert_eq!(dotted(&[0x60, 0x86, 0x48, 1]), "2.16.840.1");
        assert_eq!(
            [number(&[8, 0]), number(&[0, 0xFF]), number(&[0xFF]), number(&[])],
            [Some(2048), Some(255), None, None]
        );
        assert_eq!(whole(&[INTEGER, 1, 5, 9]), Some(Parsed { bytes: &[INTEGER, 1, 5], rest: &[9] }));
    }

    #[test]
    fn short_and_long_form_lengths_round_trip() {
        for length in [0, 127, 128, 255, 256, 70_000] {
            let content = vec![7; length];
            assert_eq!(
                value(&wrap(SEQUENCE, &[&content]), SEQUENCE),
                Some(Parsed { bytes: &content, rest: &[] }),
                "{length}"
            );
        }
    }
}
