//! SchemaRegistry (key 10004): a request to the schema registry that a broker sends on to the leader of `_schemas`.
//!
//! Version 0, flexible; between brokers only.

use bytes::Bytes;

use crate::{Str, message};

message! {
    /// An HTTP request whose client was authorized.
    SchemaRegistryRequest (request of SchemaRegistry, answered by SchemaRegistryResponse) {
        method: Str,
        /// The path, as the client sent it.
        path: Str,
        /// The part of the URL after `?`.
        query: Str,
        body: Bytes,
    }

    /// The HTTP response.
    SchemaRegistryResponse (response of SchemaRegistry) {
        /// The status; 0 if the broker does not lead `_schemas`.
        status: i16,
        body: Bytes,
    }
}
