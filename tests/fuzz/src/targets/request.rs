//! Decodes a request frame without its size prefix: a header, followed by a request of the API and version that it
//! names.

use bytes::Bytes;
use strandline_protocol::messages::{ForRequest, for_api};
use strandline_protocol::{Decoder, Request, decode_request_header};

use crate::within;

/// Checks one input.
pub fn run(bytes: &[u8]) {
    let frame = Bytes::copy_from_slice(bytes);
    // Each item occupies at least one byte of the frame, and none of our structs is much larger than 200 bytes.
    let cost = (64 << 10) + 512 * frame.len();
    let Ok((header, decoder)) = within(cost, || decode_request_header(frame)) else { return };
    for_api(header.api_key, Digest { decoder, version: header.api_version, cost });
}

struct Digest {
    decoder: Decoder,
    version: i16,
    cost: usize,
}

impl ForRequest for Digest {
    type Output = ();

    fn run<R: Request>(mut self) {
        let version = self.version;
        let rest = self.decoder.rest();
        let Ok(request) = within(self.cost, || R::from_bytes(rest.clone(), version)) else { return };
        // A decoded request must survive an encode-decode round trip. A NaN (possible in `AlterClientQuotas`) would
        // fail this comparison, because it is not equal to itself.
        let again = request.to_bytes(version).unwrap_or_else(|error| panic!("{} v{version}: {error}", R::NAME));
        let again = R::from_bytes(again, version).unwrap_or_else(|error| panic!("{} v{version}: {error}", R::NAME));
        assert_eq!(request, again, "{} v{version}", R::NAME);
    }
}
