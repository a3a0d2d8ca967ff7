//! Helpers for requests that are handled in parts: encoding each part, and merging the responses.

use bytes::Bytes;
use strandline_protocol::{AnyMessage, Frame, RequestHeader, decode_any_response, encode_any_request, error_response};

use super::encode_reply;
use crate::ResponseAction;

/// Encodes part of a request as a frame. Returns `None` if encoding fails.
pub(super) fn frame_of(part: &dyn AnyMessage, header: &RequestHeader) -> Option<Bytes> {
    encode_any_request(header, part).ok().map(without_size)
}

/// Returns a frame's bytes without the size prefix.
pub(super) fn without_size(frame: Frame) -> Bytes {
    frame.into_bytes().slice(4..)
}

/// Combines the response actions for the two parts of a request.
pub(super) fn merged(header: &RequestHeader, part: ResponseAction, rest: ResponseAction) -> ResponseAction {
    match (part, rest) {
        (ResponseAction::Send(part), ResponseAction::Send(rest)) => merge(header, part, rest),
        (ResponseAction::Send(part), ResponseAction::Mute(Some(rest), time))
        | (ResponseAction::Mute(Some(part), time), ResponseAction::Send(rest)) => match merge(header, part, rest) {
            ResponseAction::Send(frame) => ResponseAction::Mute(Some(frame), time),
            other => other,
        },
        // `Mute` is a response that also throttles the client. The longer throttle time applies.
        (ResponseAction::Mute(Some(part), part_time), ResponseAction::Mute(Some(rest), rest_time)) => {
            match merge(header, part, rest) {
                ResponseAction::Send(frame) => ResponseAction::Mute(Some(frame), part_time.max(rest_time)),
                other => other,
            }
        }
        (ResponseAction::Close(reason), _) | (_, ResponseAction::Close(reason)) => ResponseAction::Close(reason),
        (last @ ResponseAction::Last(..), _) | (_, last @ ResponseAction::Last(..)) => last,
        (part, ResponseAction::Nothing) => part,
        (_, rest) => rest,
    }
}

/// Merges the responses to the two parts of a request.
fn merge(header: &RequestHeader, part: Frame, rest: Frame) -> ResponseAction {
    let decode = |frame| decode_any_response(header.api_key, without_size(frame), header.api_version);
    match (decode(part), decode(rest)) {
        (Ok(mut part), Ok(mut rest)) => {
            error_response::merge(&mut *rest.message, header.api_version, &mut *part.message);
            encode_reply(header, &*rest.message)
        }
        (Err(error), _) | (_, Err(error)) => ResponseAction::Close(format!("could not decode the response: {error}")),
    }
}
