//! Encodes and decodes complete frames (header and message), for both clients and brokers.
//!
//! ```text
//! size i32 | header | message          size is the number of bytes after it
//! ```
//! Bytes after a message are ignored, as in Kafka.
//!
//! The code that reads from a connection consumes the size prefix, checks it against its own limit
//! (`socket.request.max.bytes`), and passes the rest here as one [`Bytes`]. Encoded frames do include the size prefix.

use bytes::Bytes;

use super::api::ApiKey;
use super::headers::{RequestHeader, ResponseHeader};
use super::message::{AnyMessage, Message, Request};
use super::messages::new_response;
use super::primitives::{DecodeError, Decoder, EncodeError, Encoder, Frame, Str};

/// The initial capacity of an encoder. Most frames are smaller.
const INITIAL_CAPACITY: usize = 256;

/// Decodes the header of a request frame (without the size prefix). Returns the header and a decoder positioned at the
/// start of the message.
pub fn decode_request_header(frame: Bytes) -> Result<(RequestHeader, Decoder), DecodeError> {
    let mut decoder = Decoder::new(frame);
    let header = RequestHeader::decode(&mut decoder)?;
    Ok((header, decoder))
}

/// Encodes the response frame for a request of type `R` in `version`.
pub fn encode_response<R: Request>(
    response: &R::Response,
    version: i16,
    correlation_id: i32,
) -> Result<Frame, EncodeError> {
    encode_any_response(R::KEY, response, version, correlation_id)
}

/// Like [`encode_response`], but for a type-erased response of `api`.
pub fn encode_any_response(
    api: ApiKey,
    response: &dyn AnyMessage,
    version: i16,
    correlation_id: i32,
) -> Result<Frame, EncodeError> {
    let mut encoder = Encoder::begin_frame(INITIAL_CAPACITY);
    ResponseHeader { correlation_id }.encode(&mut encoder, api, version);
    response.encode_any(&mut encoder, version)?;
    encoder.finish_frame()
}

/// Encodes a request frame.
pub fn encode_request<R: Request>(
    request: &R,
    version: i16,
    correlation_id: i32,
    client_id: Option<&Str>,
) -> Result<Frame, EncodeError> {
    let client_id = client_id.cloned();
    encode_any_request(&RequestHeader { api_key: R::KEY, api_version: version, correlation_id, client_id }, request)
}

/// Encodes a request frame with the given header.
pub fn encode_any_request(header: &RequestHeader, request: &dyn AnyMessage) -> Result<Frame, EncodeError> {
    let mut encoder = Encoder::begin_frame(INITIAL_CAPACITY);
    header.encode(&mut encoder)?;
    request.encode_any(&mut encoder, header.api_version)?;
    encoder.finish_frame()
}

/// Returns the correlation ID of a response frame (without the size prefix), which identifies its request.
pub fn decode_response_header(frame: &Bytes) -> Result<i32, DecodeError> {
    Decoder::new(frame.clone()).i32()
}

/// A response, with the correlation ID from its header.
#[derive(Debug, Clone, PartialEq)]
pub struct DecodedResponse<M> {
    /// The correlation ID of the request that this answers.
    pub correlation_id: i32,
    /// The response's body.
    pub message: M,
}

/// Decodes the response to a request of type `R` in `version`.
pub fn decode_response<R: Request>(frame: Bytes, version: i16) -> Result<DecodedResponse<R::Response>, DecodeError> {
    let mut decoder = Decoder::new(frame);
    let header = ResponseHeader::decode(&mut decoder, R::KEY, version)?;
    let response = R::Response::decode(&mut decoder, version)?;
    Ok(DecodedResponse { correlation_id: header.correlation_id, message: response })
}

/// Like [`decode_response`], but returns a type-erased response of `api`.
pub fn decode_any_response(
    api: ApiKey,
    frame: Bytes,
    version: i16,
) -> Result<DecodedResponse<Box<dyn AnyMessage>>, DecodeError> {
    let mut decoder = Decoder::new(frame);
    let header = ResponseHeader::decode(&mut decoder, api, version)?;
    let mut response = new_response(api);
    response.decode_any(&mut decoder, version)?;
    Ok(DecodedResponse { correlation_id: header.correlation_id, message: response })
}

#[cfg(test)]
mod tests;
