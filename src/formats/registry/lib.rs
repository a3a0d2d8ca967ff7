//! Schemas of keys and values: Avro, JSON Schema and Protobuf, and a registry of them with Confluent's protocol.
//!
//! | file | what is in it |
//! |---|---|
//! | `avro`, `json`, `protobuf` | the languages: parsing, writing, compatibility |
//! | `definition` | a schema as the registry stores it, and its identity |
//! | `document` | JSON as a tree that keeps the digits of its numbers |
//! | `sizes` | limits on the names in a schema |
//! | `difference` | why one schema cannot read what another wrote |
//! | `framing` | the id of a schema in a record: in front of the data, or in a header |
//! | `subject`, `levels` | the names of subjects; compatibility levels and modes |
//! | `records` | the records of the topic `_schemas` |
//! | `image` | the content of the registry: the result of these records |
//! | `routes` | from an HTTP request to an operation |
//! | `read`, `write` | the answers to operations, and the records that they write |
//! | `problem` | the errors, with their codes |
//! | `client` | a client of any registry |
//!
//! The registry is a state machine: an operation goes in, and records and an answer come out. It knows no sockets, no
//! topics and no clock. The broker stores the records, and serves the operations over HTTP.

pub mod avro;
pub mod client;
pub mod definition;
pub mod difference;
pub mod document;
pub mod framing;
mod image;
pub mod json;
mod levels;
pub mod percent;
mod problem;
pub mod protobuf;
mod read;
mod records;
pub mod routes;
mod sizes;
mod subject;
mod write;

pub use definition::{Definition, ParsedSchema, Reference, SchemaType};
pub use image::RegistryImage;
pub use problem::RegistryApiError;
pub use read::{RegistryEnvironment, RegistryResponse};
pub use records::Record;
pub use routes::Operation;
pub use subject::Subject;
pub use write::WritePlan;

#[cfg(test)]
mod pairs;
#[cfg(test)]
mod tests;
