//! Reads and writes a response's `throttle_time_ms`: how long a client that exceeds its quota must pause.

use std::time::Duration;

use bytes::Bytes;
use strandline_protocol::fields::{FieldValueMut, VisitMessageFields};
use strandline_protocol::{decode_any_response, decode_request_header};

/// Sets a response's throttle time. Does nothing if the response has no such field.
pub(super) fn set(response: &mut dyn VisitMessageFields, version: i16, time_ms: u32) {
    visit_throttle_time(response, version, &mut |time| *time = i32::try_from(time_ms).unwrap_or(i32::MAX));
}

/// Returns the throttle time in another node's response to the request in `frame`, or zero if there is none. Neither
/// `frame` nor `response` includes the size prefix.
pub(crate) fn read(frame: &Bytes, response: &Bytes) -> Duration {
    let Ok((header, _)) = decode_request_header(frame.clone()) else { return Duration::ZERO };
    let version = header.api_version;
    let mut millis = 0;
    // A response that cannot be decoded is left for the client to reject.
    if let Ok(mut decoded) = decode_any_response(header.api_key, response.clone(), version) {
        visit_throttle_time(&mut *decoded.message, version, &mut |time| millis = *time);
    }
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

fn visit_throttle_time(response: &mut dyn VisitMessageFields, version: i16, visit: &mut dyn FnMut(&mut i32)) {
    response.each_field(version, &mut |field| {
        if let ("throttle_time_ms", FieldValueMut::I32(time)) = (field.name, field.value) {
            visit(time);
        }
    });
}
