//! The wire protocol: primitive types, messages, the API table, error codes.
//!
//! | topic | module |
//! |---|---|
//! | the APIs and their versions | [`api`] |
//! | the fields of one API | its file in [`messages`] |
//! | how a message's table becomes code | [`mod@message`] |
//! | ints, strings, arrays, tagged fields and their limits | [`primitives`] |
//! | code that treats all messages alike | [`fields`], [`error_response`] |
//! | the headers before a message in a frame | [`headers`], [`frame`] |
//! | the meaning of error codes | [`error`] |
//! | ACLs and their numbers | [`acl`] |
//!
//! Decoding is zero-copy: strings and records are slices of their frame. Encoding copies only small values, and splices
//! records in between the surrounding bytes. Every length in a frame is checked against the remaining bytes before
//! anything is allocated.
//!
//! This module does not depend on disks, sockets or record batches: records are bytes here.

pub mod acl;
pub mod api;
pub mod embedded;
mod error;
pub mod error_response;
pub mod fields;
mod frame;
mod headers;
pub mod message;
pub mod messages;
pub mod primitives;

pub use api::ApiKey;
pub use error::ErrorCode;
pub use frame::{
    DecodedResponse, decode_any_response, decode_request_header, decode_response, decode_response_header,
    encode_any_request, encode_any_response, encode_request, encode_response,
};
pub use headers::{RequestHeader, ResponseHeader};
pub use message::{AnyMessage, Message, Request};
pub use primitives::{
    ApiVersionRange, DecodeError, Decoder, EncodeError, Encoder, Frame, MessageVersion, Records, Str, WireCodec,
};
