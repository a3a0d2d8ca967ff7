//! Topics as tables: converts record batches, from a mapped log or from a cluster, to Arrow arrays; and Arrow tables to
//! records.
//!
//! | file | what is in it |
//! |---|---|
//! | [`schema`] | the columns of a scan and their types: [`Shape`] |
//! | `modes` | the layout of bytes, and the origin of the types |
//! | [`source`] | the sources of record batches: [`Source`], [`Cursor`], a log in this process ([`LogSource`]) |
//! | [`fetch`] | the same over a socket, from any Kafka cluster ([`FetchSource`]) |
//! | `rows`, `column`, `headers`, `json`, `problems` | from chunks of batches to the columns of a `RecordBatch` |
//! | `maps` | maps without duplicate keys |
//! | [`scan`] | a bounded snapshot ([`Scan`]) |
//! | `reader`, `parallel` | the reader of its rows ([`ScanReader`]), which decodes values on all cores |
//! | `times` | the rows between two times, in a log that is not sorted by time ([`Times`]) |
//! | `infer`, `untyped` | inferring the columns of JSON values, and values that the sample had no type for |
//! | [`schema_values`] | the columns of values with a schema in a registry |
//! | [`follow`] | a topic's records as they arrive, for a single reader or a group member ([`Follow`]) |
//! | [`parts`] | splitting scans, and sending them to another process ([`ScanParts`]) |
//! | [`plan`] | the use of each table column in the records ([`TablePlan`]) |
//! | `encode`, `objects`, [`encoders`], `scalars` | from the rows of a `RecordBatch` to keys, values, headers; to JSON objects |
//! | [`send`] | sending a stream of `RecordBatch`es with a producer ([`TableSender`]) |
//! | [`files`] | CSV and JSON lines as records |
//! | [`error`] | the errors |
//!
//! A chunk of uncompressed record batches becomes one buffer of the arrays without a copy: the bytes of a mapped
//! segment, or of a fetch response. Keys and values are views into it (Arrow's `BinaryView`), 16 bytes each. The
//! compressed batches of a chunk are decompressed once into one separate buffer, and viewed in the same way. For
//! libraries without view types the bytes are copied into one contiguous buffer (`LargeBinary`, `Binary`).
//!
//! Each buffer covers only the chunk it came from, so an array keeps no more than that part of the map alive. It stays
//! valid even if the segment's file, its topic or its broker is deleted.
//!
//! In the other direction, keys and values are borrowed from the columns until the producer has copied them into its
//! batches. A `RecordBatch` is processed in slices, so that even a very large one needs little additional memory.
//!
//! This module depends neither on brokers nor on Python.

mod column;
mod encode;
pub mod encoders;
mod error;
mod fetch;
pub mod files;
pub mod follow;
mod headers;
mod infer;
pub mod json;
mod maps;
mod modes;
mod objects;
mod parallel;
mod parts;
pub mod plan;
mod problems;
mod reader;
mod rows;
mod scalars;
pub mod scan;
pub mod schema;
pub mod schema_values;
mod send;
pub mod source;
pub mod store;
mod times;
mod untyped;

pub use error::{ScanError, SendError};
pub use fetch::FetchSource;
pub use follow::Follow;
pub use parts::ScanParts;
pub use plan::{TableOptions, TablePlan};
pub use reader::{Progress, ScanReader};
pub use scan::{Scan, ScanOptions};
pub use schema::{Binary, Column, Decoding, Shape};
pub use schema_values::catalog::{Form, ValueSchemas};
pub use send::TableSender;
pub use source::{Chunk, Cursor, LogSource, PartitionRange, Source};
pub use times::Times;

#[cfg(test)]
mod tests;
