//! The request and response headers that precede the message in a frame.
//!
//! ```text
//! request   api_key i16 | api_version i16 | correlation_id i32 | client_id nullable string | v2: tagged fields
//! response  correlation_id i32 | v1: tagged fields
//! ```
//! The client ID keeps its `i16` length prefix even in v2, so that a broker can read the start of the header before it
//! knows the API. That is why the headers are handwritten instead of generated from tables. Tagged fields in headers
//! are skipped, because Kafka defines none.

use super::api::ApiKey;
use super::primitives::{DecodeError, DecodeErrorKind, Decoder, EncodeError, Encoder, FieldPath, Str};

/// The client id has a classic length prefix even in a flexible header.
const IS_CLIENT_ID_FLEXIBLE: bool = false;

/// The header of a request.
#[derive(Debug, Clone, PartialEq)]
pub struct RequestHeader {
    /// The requested API.
    pub api_key: ApiKey,
    /// The request's API version, which the broker may not support.
    pub api_version: i16,
    /// Chosen by the client, and returned in the response.
    pub correlation_id: i32,
    /// The `client.id` of the client.
    pub client_id: Option<Str>,
}

impl RequestHeader {
    /// Reads a header in the format for its API and version.
    ///
    /// # Errors
    /// [`DecodeErrorKind::UnknownApi`] for an API that is not served. The format of its header is not known, so the
    /// rest cannot be read, and the connection must be closed.
    pub fn decode(decoder: &mut Decoder) -> Result<RequestHeader, DecodeError> {
        decoder.at(&FieldPath { message: "RequestHeader", field: "api_key" });
        let key = decoder.i16()?;
        let api_key = ApiKey::from_i16(key).ok_or_else(|| decoder.error(DecodeErrorKind::UnknownApi(key)))?;

        decoder.at(&FieldPath { message: "RequestHeader", field: "api_version" });
        let api_version = decoder.i16()?;

        decoder.at(&FieldPath { message: "RequestHeader", field: "correlation_id" });
        let correlation_id = decoder.i32()?;

        decoder.at(&FieldPath { message: "RequestHeader", field: "client_id" });
        let client_id = decoder.nullable_string(IS_CLIENT_ID_FLEXIBLE)?;

        if api_key.request_header_version(api_version) >= 2 {
            decoder.at(&FieldPath { message: "RequestHeader", field: "tagged_fields" });
            decoder.skip_tagged_fields()?;
        }
        Ok(RequestHeader { api_key, api_version, correlation_id, client_id })
    }

    /// Writes the header in the format for its API and version.
    pub fn encode(&self, encoder: &mut Encoder) -> Result<(), EncodeError> {
        encoder.i16(self.api_key as i16);
        encoder.i16(self.api_version);
        encoder.i32(self.correlation_id);
        encoder.at(&FieldPath { message: "RequestHeader", field: "client_id" });
        encoder.nullable_string(self.client_id.as_deref(), IS_CLIENT_ID_FLEXIBLE)?;
        if self.api_key.request_header_version(self.api_version) >= 2 {
            encoder.uvarint(0);
        }
        Ok(())
    }
}

/// The header of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResponseHeader {
    /// The correlation id of the request.
    pub correlation_id: i32,
}

impl ResponseHeader {
    /// Reads the header of a response of `api` in `version`.
    pub fn decode(decoder: &mut Decoder, api: ApiKey, version: i16) -> Result<ResponseHeader, DecodeError> {
        decoder.at(&FieldPath { message: "ResponseHeader", field: "correlation_id" });
        let correlation_id = decoder.i32()?;
        if api.response_header_version(version) >= 1 {
            decoder.at(&FieldPath { message: "ResponseHeader", field: "tagged_fields" });
            decoder.skip_tagged_fields()?;
        }
        Ok(ResponseHeader { correlation_id })
    }

    /// Writes the header of a response of `api` in `version`.
    pub fn encode(&self, encoder: &mut Encoder, api: ApiKey, version: i16) {
        encoder.i32(self.correlation_id);
        if api.response_header_version(version) >= 1 {
            encoder.uvarint(0);
        }
    }
}
