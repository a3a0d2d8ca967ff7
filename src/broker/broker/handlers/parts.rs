//! Requests that are answered in parts: the frames of the parts, and the response made of theirs.

use bytes::Bytes;
use strandline_protocol::{AnyMessage, Frame, RequestHeader, decode_any_response, encode_any_request, error_response};

use super::encode_reply;
use crate::Reply;

/// Returns the frame of a part of a request; `None` if it cannot be encoded.
pub(super) fn frame_of(part: &dyn AnyMessage, header: &RequestHeader) -> Option<Bytes> {
    encode_any_request(header, part).ok().map(without_size)
}

/// Returns the bytes of a frame after its length.
pub(super) fn without_size(frame: Frame) -> Bytes {
    frame.into_bytes().slice(4..)
}

/// Returns the reply to a request whose two parts were answered.
pub(super) fn merged(header: &RequestHeader, part: Reply, rest: Reply) -> Reply {
    match (part, rest) {
        (Reply::Send(part), Reply::Send(rest)) => merge(header, part, rest),
        (Reply::Send(part), Reply::Mute(Some(rest), time)) | (Reply::Mute(Some(part), time), Reply::Send(rest)) => {
            match merge(header, part, rest) {
                Reply::Send(frame) => Reply::Mute(Some(frame), time),
                other => other,
            }
        }
        (Reply::Mute(Some(part), one), Reply::Mute(Some(rest), other)) => match merge(header, part, rest) {
            Reply::Send(frame) => Reply::Mute(Some(frame), one.max(other)),
            other => other,
        },
        (Reply::Close(reason), _) | (_, Reply::Close(reason)) => Reply::Close(reason),
        (last @ Reply::Last(..), _) | (_, last @ Reply::Last(..)) => last,
        (part, Reply::Nothing) => part,
        (_, rest) => rest,
    }
}

/// Merges the responses to the two parts of a request.
fn merge(header: &RequestHeader, part: Frame, rest: Frame) -> Reply {
    let decode = |frame| decode_any_response(header.api_key, without_size(frame), header.api_version);
    match (decode(part), decode(rest)) {
        (Ok((_, mut part)), Ok((_, mut rest))) => {
            error_response::merge(&mut *rest, header.api_version, &mut *part);
            encode_reply(header, &*rest)
        }
        (Err(error), _) | (_, Err(error)) => Reply::Close(format!("could not decode the response: {error}")),
    }
}
