//! Avro, JSON Schema and Protobuf schemas for keys and values, and a schema registry that implements Confluent's API.
//!
//! | module | contents |
//! |---|---|
//! | `avro`, `json`, `protobuf` | the schema languages: parsing, serialization and compatibility |
//! | `definition` | a schema as the registry stores it, and its identity |
//! | `document` | a JSON tree with exact numbers |
//! | `sizes` | limits on the length of names in a schema |
//! | `difference` | incompatibilities between a reader and a writer schema |
//! | `framing` | the schema ID in a record, as a payload prefix or a header |
//! | `record_name` | the name of a value's record type |
//! | `subject`, `levels` | subject names; compatibility levels and modes |
//! | `records` | the records in the `_schemas` topic |
//! | `image` | the registry's in-memory state, built from those records |
//! | `routes` | mapping HTTP requests to operations |
//! | `read`, `write` | the responses to operations, and the records that they produce |
//! | `validation` | whether a schema ID is registered for a topic |
//! | `problem` | errors and their codes |
//! | `client` | a client for any compatible registry |
//!
//! The registry is a state machine that takes an operation and returns records and a response. It does not use sockets,
//! topics or a clock. The broker stores the records and serves the operations over HTTP.

pub mod avro;
pub mod client;
pub mod definition;
pub mod difference;
pub mod document;
mod error;
pub mod framing;
mod image;
pub mod json;
mod levels;
pub mod percent;
mod problem;
pub mod protobuf;
mod read;
pub mod record_name;
mod records;
pub mod routes;
mod sizes;
mod subject;
pub mod validation;
mod write;

pub use definition::{Definition, ParsedSchema, Reference, SchemaType};
pub use error::{InvalidRegistryRecord, SchemaParseError, SchemaViolation};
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
