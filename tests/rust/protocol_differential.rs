//! Differential tests for the protocol codec: the `kafka-protocol` crate must decode our messages and re-encode them to
//! identical bytes.
//!
//! That crate supports nearly every API and version that we serve. The others are skipped.

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages as theirs;
use kafka_protocol::protocol::Encodable;
use strandline_protocol::messages::{ForRequest, for_api};
use strandline_protocol::primitives::SeededRng;
use strandline_protocol::{ApiKey, Message, Request};

/// Decodes and re-encodes a message with `kafka-protocol`. The error contains "not supported" for an unknown version.
type RoundTrip = fn(theirs::ApiKey, &mut Bytes, i16) -> Result<BytesMut, String>;

fn round_trip_request(key: theirs::ApiKey, bytes: &mut Bytes, version: i16) -> Result<BytesMut, String> {
    let mut again = BytesMut::new();
    let message = theirs::RequestKind::decode(key, bytes, version).map_err(|error| format!("{error:#}"))?;
    message.encode(&mut again, version).map_err(|error| format!("{error:#}"))?;
    Ok(again)
}

fn round_trip_response(key: theirs::ApiKey, bytes: &mut Bytes, version: i16) -> Result<BytesMut, String> {
    let mut again = BytesMut::new();
    let message = theirs::ResponseKind::decode(key, bytes, version).map_err(|error| format!("{error:#}"))?;
    message.encode(&mut again, version).map_err(|error| format!("{error:#}"))?;
    Ok(again)
}

/// Round-trips random messages of one version. Returns whether `kafka-protocol` supports the version.
fn compare<T: Message>(key: theirs::ApiKey, version: i16, read_again: RoundTrip) -> bool {
    let mut seed = SeededRng(1000 + version as u64);
    for _ in 0..40 {
        let message = T::sample(&mut seed, T::version(version));
        let bytes = message.to_bytes(version).unwrap();
        let mut rest = bytes.clone();
        match read_again(key, &mut rest, version) {
            Ok(again) => assert_eq!(again.freeze(), bytes, "{} v{version}\n{message:#?}", T::NAME),
            Err(error) if error.contains("not supported") => return false,
            Err(error) => panic!("{} v{version}: {error}\n{message:#?}", T::NAME),
        }
        assert!(rest.is_empty(), "{} v{version}: they leave {} bytes of {message:#?}", T::NAME, rest.len());
        assert_eq!(T::from_bytes(bytes, version).unwrap(), message, "{} v{version}", T::NAME);
    }
    true
}

/// Round-trips an API's request and response. Returns whether `kafka-protocol` supports each version of each message.
struct Compare(theirs::ApiKey);

impl ForRequest for Compare {
    type Output = Vec<bool>;

    fn run<R: Request>(self) -> Vec<bool> {
        let versions = R::VERSIONS.iter();
        let known = versions.flat_map(|version| {
            [
                compare::<R>(self.0, version, round_trip_request),
                compare::<R::Response>(self.0, version, round_trip_response),
            ]
        });
        known.collect()
    }
}

#[test]
fn messages_round_trip_through_the_kafka_protocol_crate() {
    let apis = ApiKey::ALL.iter().filter_map(|api| Some((*api, theirs::ApiKey::try_from(*api as i16).ok()?)));
    let known: Vec<bool> = apis.flat_map(|(api, key)| for_api(api, Compare(key))).collect();
    let unknown = known.iter().filter(|is_known| !**is_known).count();
    assert!(known.len() > 250 && unknown * 20 < known.len(), "{unknown} of {} versions are unknown", known.len());
}

#[test]
fn header_versions_match_the_kafka_protocol_crate() {
    for api in ApiKey::ALL.iter().filter(|api| theirs::ApiKey::try_from(**api as i16).is_ok()) {
        let key = theirs::ApiKey::try_from(*api as i16).unwrap();
        for version in api.spec().served.iter() {
            assert_eq!(api.request_header_version(version), key.request_header_version(version), "{api} v{version}");
            assert_eq!(api.response_header_version(version), key.response_header_version(version), "{api} v{version}");
        }
    }
}

/// Only names are compared. Our retriable flags follow Kafka 4.3.1, from which the crate sometimes differs (for
/// example, for `CONCURRENT_TRANSACTIONS`).
#[test]
fn error_code_names_match_the_kafka_protocol_crate() {
    for code in -1..=200 {
        let Some(theirs) = kafka_protocol::error::ResponseError::try_from_code(code) else { continue };
        let ours = strandline_protocol::ErrorCode::from_code(code);
        if theirs == kafka_protocol::error::ResponseError::Unknown(code) {
            continue;
        }
        let name: String = format!("{theirs:?}").to_uppercase();
        assert_eq!(ours.name().replace('_', ""), name, "code {code}");
    }
}

#[test]
fn request_header_from_the_kafka_protocol_crate_decodes() {
    for (key, version) in [(ApiKey::Fetch, 11), (ApiKey::Fetch, 12)] {
        let header = theirs::RequestHeader::default()
            .with_request_api_key(key as i16)
            .with_request_api_version(version)
            .with_correlation_id(7)
            .with_client_id(Some("them".to_owned().into()));
        let mut bytes = BytesMut::new();
        header.encode(&mut bytes, key.request_header_version(version)).unwrap();
        let bytes: Bytes = bytes.freeze();
        let (ours, rest) = strandline_protocol::decode_request_header(bytes).unwrap();
        assert_eq!((ours.api_key, ours.api_version, ours.correlation_id), (key, version, 7));
        assert_eq!((ours.client_id.as_deref(), rest.remaining()), (Some("them"), 0));
    }
}
