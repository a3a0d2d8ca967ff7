//! Topics as tables: converts record batches, from a mapped log or from a cluster, to Arrow arrays; and Arrow tables to
//! records.
//!
//! | file | what is in it |
//! |---|---|
//! | [`schema`] | the columns of a scan and their types: [`ScanSchema`] |
//! | [`source`] | the sources of record batches: [`ScanSource`], [`PartitionCursor`], a log in this process ([`LocalLogSource`]) |
//! | [`fetch`] | the same over a socket, from any Kafka cluster ([`KafkaFetchSource`]) |
//! | `ranges` | one cursor over many ranges of a source |
//! | `monitor` | progress and cancellation from another thread ([`ScanMonitor`]) |
//! | `paths` | columns that are fields within objects: [`FieldPath`] |
//! | `rows`, `row_positions`, `column`, `headers`, `decode_failures` | from chunks of batches to the columns of a `RecordBatch` |
//! | [`scan`] | a bounded snapshot ([`TopicScan`]) |
//! | `reader`, `parallel` | the reader of its rows ([`ScanReader`]), which decodes values on all cores |
//! | `time_range` | the rows between two times, in a log that is not sorted by time ([`TimeRange`]) |
//! | `ends` | the offsets of the first and last rows |
//! | `cap` | a number of rows that the partitions share fairly ([`CappedScan`]) |
//! | `missing` | rows that were deleted before they were read ([`GapPolicy`]) |
//! | `exact_cast` | casts to requested types that change no value silently |
//! | `sample` | the records from which formats and types are inferred |
//! | `schema_prefetch` | requesting the schemas of many records concurrently |
//! | `infer`, `untyped` | inferring the columns of values, and values that the sample had no type for |
//! | [`formats`], `json_keys` | the format `auto`; keys that are JSON objects |
//! | `selection`, `last_records` | a scan of chosen offsets ([`SelectedOffsetsByPartition`]), such as the last record of each key ([`LatestByKeySearch`]) |
//! | [`index`] | the index from keys and groups to rows, for `latest`, views and pipelines |
//! | [`find`] | searching topics for a text |
//! | `stored` | what codecs read from topics: a registry's schemas, the newest Protobuf messages |
//! | [`store`] | topics in an object store as sources |
//! | [`follow`] | a topic's records as they arrive, for a single reader or a group member ([`TopicTailReader`]) |
//! | [`parts`] | splitting scans, and sending them to another process ([`TopicScanSpec`]) |
//! | [`plan`] | the use of each table column in the records ([`ArrowProducePlan`]) |
//! | `plan_schemas` | a declared or an inferred schema for the keys and values of that plan |
//! | `encode`, `objects` | from the rows of a `RecordBatch` to keys, values, headers; to JSON objects |
//! | [`send`] | sending a stream of `RecordBatch`es with a producer ([`ArrowTableProducer`]), also at a [`ReplayRate`] |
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
//! The values themselves are converted by the crates `columns` and `codecs`.

mod cap;
mod column;
mod declared_types;
mod decode_failures;
mod encode;
mod ends;
mod error;
mod exact_cast;
mod fetch;
pub mod find;
pub mod follow;
pub mod formats;
mod headers;
pub mod index;
mod infer;
mod json_keys;
mod last_records;
mod missing;
mod monitor;
mod objects;
mod pace;
mod parallel;
mod parts;
mod paths;
pub mod plan;
mod plan_schemas;
mod ranges;
mod reader;
mod row_positions;
mod rows;
mod sample;
pub mod scan;
pub mod schema;
mod schema_prefetch;
mod selection;
mod send;
pub mod source;
pub mod store;
mod stored;
mod time_range;
mod untyped;

pub use cap::CappedScan;
pub use decode_failures::DecodeWarnings;
pub use error::{ArrowProduceError, ScanError};
pub use fetch::KafkaFetchSource;
pub use follow::TopicTailReader;
pub use last_records::LatestByKeySearch;
pub use missing::{ExpiredTimeRange, GapPolicy, LostRange};
pub use monitor::ScanMonitor;
pub use pace::ReplayRate;
pub use parts::TopicScanSpec;
pub use paths::FieldPath;
pub use plan::{ArrowProduceOptions, ArrowProducePlan};
pub use reader::{ScanProgress, ScanReader};
pub use scan::{ScanOptions, TopicScan};
pub use schema::{Binary, DateFields, PrimitiveSerdeFormat, ScanColumn, ScanSchema};
pub use selection::SelectedOffsetsByPartition;
pub use send::ArrowTableProducer;
pub use source::{LocalLogSource, PartitionCursor, PartitionOffsetRange, RawRecordBatches, ScanSource};
pub use stored::stored_schemas;
pub use strandline_codecs::catalog::{ColumnForm, ValueSchemas};
pub use time_range::TimeRange;

#[cfg(test)]
mod tests;
