//! Decodes a response frame as our client does. The input is a two-byte API key, a one-byte version, and the response.

use bytes::Bytes;
use strandline_protocol::messages::{ForRequest, for_api};
use strandline_protocol::{ApiKey, DecodedResponse, Message, Request, decode_response};

use crate::within;

/// Checks one input.
pub fn run(bytes: &[u8]) {
    let [high, low, version, frame @ ..] = bytes else { return };
    let Some(key) = ApiKey::from_i16(i16::from_be_bytes([*high, *low])) else { return };
    for_api(key, Digest { frame: Bytes::copy_from_slice(frame), version: i16::from(*version) });
}

struct Digest {
    frame: Bytes,
    version: i16,
}

impl ForRequest for Digest {
    type Output = ();

    fn run<R: Request>(self) {
        let Digest { frame, version } = self;
        let cost = (64 << 10) + 512 * frame.len();
        let Ok(DecodedResponse { message: response, .. }) = within(cost, || decode_response::<R>(frame, version))
        else {
            return;
        };
        let again = response.to_bytes(version).unwrap_or_else(|error| panic!("{} v{version}: {error}", R::NAME));
        R::Response::from_bytes(again, version).unwrap_or_else(|error| panic!("{} v{version}: {error}", R::NAME));
    }
}
