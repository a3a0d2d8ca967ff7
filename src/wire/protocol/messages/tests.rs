//! Tests every version of every API: messages round-trip, and malformed input causes errors rather than panics.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::api::ApiKey;
use crate::message::{Message, Request};
use crate::primitives::{Encoder, SeededRng};

/// A check that is generic over the message type.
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
fn api_table_rows_match_their_message_files() {
    struct Names;
    impl ForRequest for Names {
        type Output = (ApiKey, &'static str, &'static str);
        fn run<R: Request>(self) -> Self::Output {
            (R::KEY, R::NAME, R::Response::NAME)
        }
    }
    for api in ApiKey::ALL {
        let request = format!("{api}Request");
        let response = format!("{api}Response");
        assert_eq!(for_api(*api, Names), (*api, request.as_str(), response.as_str()));
    }
}

#[test]
fn every_message_round_trips_in_every_version() {
    struct RoundTrip;
    impl Check for RoundTrip {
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
    each_message(&RoundTrip);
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
fn message_truncated_at_any_byte_is_rejected() {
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

/// Checks that decoding arbitrary bytes terminates, and that any message decoded from them can be re-encoded.
struct DecodeArbitrary(Bytes);

impl Check for DecodeArbitrary {
    fn check<T: Message>(&self) {
        for version in T::VERSIONS.iter() {
            if let Ok(message) = T::from_bytes(self.0.clone(), version) {
                message.to_bytes(version).unwrap_or_else(|error| panic!("{} v{version}: {error}", T::NAME));
            }
        }
    }
}

/// Checks that a sample message with one corrupted byte either fails to decode or can be re-encoded.
struct DecodeCorrupted {
    seed: u64,
    position: usize,
    byte: u8,
}

impl Check for DecodeCorrupted {
    fn check<T: Message>(&self) {
        let DecodeCorrupted { seed, position, byte } = *self;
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
    fn decoding_random_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        each_message(&DecodeArbitrary(bytes.into()));
    }

    #[test]
    fn decoding_random_small_bytes_never_panics(bytes in proptest::collection::vec(0u8..4, 0..200)) {
        each_message(&DecodeArbitrary(bytes.into()));
    }

    #[test]
    fn decoding_corrupted_message_never_panics(seed: u64, position: usize, byte: u8) {
        each_message(&DecodeCorrupted { seed, position, byte });
    }
}
