//! The time for which a client over its quota must pause, as its response says it (`throttle_time_ms`).

use std::time::Duration;

use bytes::Bytes;
use strandline_protocol::fields::{FieldValueMut, VisitMessageFields};
use strandline_protocol::{decode_any_response, decode_request_header};

/// Sets the time in a response. Some responses have no field for it.
pub(super) fn set(response: &mut dyn VisitMessageFields, version: i16, time_ms: u32) {
    with_time(response, version, &mut |time| *time = i32::try_from(time_ms).unwrap_or(i32::MAX));
}

/// Returns the time in the response of another node to the request in `frame`; zero if it has none. Both are without
/// their size.
pub(crate) fn read(frame: &Bytes, response: &Bytes) -> Duration {
    let Ok((header, _)) = decode_request_header(frame.clone()) else { return Duration::ZERO };
    let version = header.api_version;
    let mut millis = 0;
    // The client finds out by itself that a response is invalid.
    if let Ok((_, mut response)) = decode_any_response(header.api_key, response.clone(), version) {
        with_time(&mut *response, version, &mut |time| millis = *time);
    }
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

fn with_time(response: &mut dyn VisitMessageFields, version: i16, visit: &mut dyn FnMut(&mut i32)) {
    response.each_field(version, &mut |field| {
        if let ("throttle_time_ms", FieldValueMut::I32(time)) = (field.name, field.value) {
            visit(time);
        }
    });
}
