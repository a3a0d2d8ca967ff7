//! SchemaRegistry (key 10004): a schema registry request that a broker forwards to the leader of `_schemas`.
//!
//! Version 0, flexible; between brokers only.

use bytes::Bytes;

use crate::{Str, message};

message! {
    /// An HTTP request that has already been authorized.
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
