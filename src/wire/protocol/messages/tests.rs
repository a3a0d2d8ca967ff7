//! Tests for each API in each version: encoded messages can be decoded, and hostile bytes cause an error and no panic.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::api::ApiKey;
use crate::message::{Message, Request};
use crate::primitives::{Encoder, SeededRng};

/// A check of any message.
trait Check {
    fn check<T: Message>(&self);
}

/// Checks every request and every response.
fn each_message(check: &impl Check) {
    struct Both<'a, C>(&'a C);
    impl<C: Check> ForRequest for Both<'_, C> {
        type Output = ();
        fn run<R: Request>(self) {
            self.0.check::<R>();
            self.0.check::<R::Response>();
        }
    }
    ApiKey::ALL.iter().for_each(|api| for_api(*api, Both(check)));
}

#[test]
fn a_row_and_its_file_declare_the_same_api() {
    struct Names;
    impl ForRequest for Names {
        type Output = (ApiKey, &'static str, &'static str);
        fn run<R: Request>(self) -> Self::Output {
            (R::KEY, R::NAME, R::Response::NAME)
        }
    }
    for api in ApiKey::ALL {
        let (request, response) = (format!("{api}Request"), format!("{api}Response"));
        assert_eq!(for_api(*api, Names), (*api, request.as_str(), response.as_str()));
    }
}

#[test]
fn each_version_of_each_message_survives_the_wire() {
    struct Survives;
    impl Check for Survives {
        fn check<T: Message>(&self) {
            for version in T::VERSIONS.iter() {
                let mut seed = SeededRng(version as u64);
                for _ in 0..20 {
                    let message = T::sample(&mut seed, T::version(version));
                    let bytes =
                        message.to_bytes(version).unwrap_or_else(|error| panic!("{} v{version}: {error}", T::NAME));
                    let back =
                        T::from_bytes(bytes, version).unwrap_or_else(|error| panic!("{} v{version}: {error}", T::NAME));
                    assert_eq!(back, message, "{} v{version}", T::NAME);
                }
            }
        }
    }
    each_message(&Survives);
}

#[test]
fn each_version_encodes_default_values() {
    struct EncodesDefaults;
    impl Check for EncodesDefaults {
        fn check<T: Message>(&self) {
            for version in T::VERSIONS.iter() {
                match T::default().to_bytes(version) {
                    Ok(bytes) => drop(T::from_bytes(bytes, version).unwrap()),
                    // A field with a null default must be set in versions that do not allow null.
                    Err(error) => assert!(error.to_string().contains("null"), "{} v{version}: {error}", T::NAME),
                }
            }
        }
    }
    each_message(&EncodesDefaults);
}

#[test]
fn a_message_cut_short_is_refused_wherever_the_cut_is() {
    struct Cut;
    impl Check for Cut {
        fn check<T: Message>(&self) {
            for version in T::VERSIONS.iter() {
                let mut encoder = Encoder::new();
                T::sample(&mut SeededRng(version as u64 + 100), T::version(version))
                    .encode(&mut encoder, version)
                    .unwrap();
                let bytes = encoder.finish().into_bytes();
                for len in 0..bytes.len().min(600) {
                    assert!(T::from_bytes(bytes.slice(..len), version).is_err(), "{} v{version} cut at {len}", T::NAME);
                }
            }
        }
    }
    each_message(&Cut);
}

/// Checks that decoding any bytes ends, and that a decoded message can be encoded.
struct Digest(Bytes);

impl Check for Digest {
    fn check<T: Message>(&self) {
        for version in T::VERSIONS.iter() {
            if let Ok(message) = T::from_bytes(self.0.clone(), version) {
                message.to_bytes(version).unwrap_or_else(|error| panic!("{} v{version}: {error}", T::NAME));
            }
        }
    }
}

/// Checks a sample with one replaced byte.
struct DigestDamaged {
    seed: u64,
    position: usize,
    byte: u8,
}

impl Check for DigestDamaged {
    fn check<T: Message>(&self) {
        let DigestDamaged { seed, position, byte } = *self;
        for version in T::VERSIONS.iter() {
            let message = T::sample(&mut SeededRng(seed), T::version(version));
            let mut bytes = message.to_bytes(version).unwrap().to_vec();
            if !bytes.is_empty() {
                let position = position % bytes.len();
                bytes[position] = byte;
            }
            if let Ok(message) = T::from_bytes(bytes.into(), version) {
                message.to_bytes(version).unwrap();
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn random_bytes_are_refused_in_peace(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        each_message(&Digest(bytes.into()));
    }

    #[test]
    fn bytes_of_small_numbers_are_refused_in_peace(bytes in proptest::collection::vec(0u8..4, 0..200)) {
        each_message(&Digest(bytes.into()));
    }

    #[test]
    fn a_damaged_message_is_refused_or_read_in_peace(seed: u64, position: usize, byte: u8) {
        each_message(&DigestDamaged { seed, position, byte });
    }
}
