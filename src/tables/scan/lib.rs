//! Topics as tables: converts Kafka record batches, from a memory-mapped log or a cluster, to Arrow arrays, and
//! converts Arrow tables to records.
//!
//! | module | contents |
//! |---|---|
//! | [`schema`] | the columns of a scan and their types: [`ScanSchema`] |
//! | [`source`] | the sources of record batches: [`ScanSource`], [`PartitionCursor`], a log in this process ([`LocalLogSource`]) |
//! | [`fetch`] | a source that fetches from any Kafka cluster ([`KafkaFetchSource`]) |
//! | `ranges` | one cursor over many ranges of a source |
//! | `monitor` | progress and cancellation from another thread ([`ScanMonitor`]) |
//! | `paths` | columns that select nested fields: [`FieldPath`] |
//! | `rows`, `row_positions`, `column`, `cell_bytes`, `headers`, `decode_failures` | decoding chunks of batches into `RecordBatch` columns |
//! | [`scan`] | a bounded snapshot ([`TopicScan`]) |
//! | `reader`, `chunks`, `chunk_decoder`, `parallel` | the scan's reader ([`ScanReader`]): reading record batches, and decoding them in parallel |
//! | `column_cache` | decoded columns in mapped Arrow files, for a log in this process |
//! | `time_range` | filtering by time in a log with out-of-order timestamps ([`TimeRange`]) |
//! | `keys` | filtering by key before values are decoded ([`KeyFilter`]) |
//! | `ends` | the offsets of the first and last rows |
//! | `cap` | a row cap divided fairly among partitions ([`CappedScan`]) |
//! | `byte_limits` | ending a read at a size, in total and per partition ([`ByteLimits`]) |
//! | `missing`, `cleared` | rows that were deleted before they were read ([`GapPolicy`]), or by a pipeline's reset |
//! | `exact_cast` | casts that never change a value silently |
//! | `read_format`, [`projection`], `resolve` | a reader's formats and column names, and the columns they produce ([`ColumnRequest`]) |
//! | `sample` | the records from which formats and types are inferred |
//! | `schema_prefetch` | requesting the schemas of many records concurrently |
//! | `infer`, `untyped` | schema inference, and fields whose type the sample did not reveal |
//! | `outgrown` | widening the rows already read when the sample missed a field ([`Widening`]) |
//! | [`formats`], `json_keys` | format detection (`auto`); JSON object keys |
//! | `selection`, `last_records` | a scan of chosen offsets ([`SelectedOffsetsByPartition`]), such as the last record of each key ([`LatestByKeySearch`]) |
//! | `kept_records` | the selected records of a remote topic, kept from the pass that selected them |
//! | [`index`] | the index from keys and groups to rows, for `latest`, views and pipelines |
//! | [`find`] | full-text search over topics |
//! | `stored` | topic data that the codecs need: a registry's schemas, the newest Protobuf messages |
//! | [`store`] | topics in an object store as sources |
//! | [`follow`] | tailing a topic, standalone or in a consumer group ([`TopicTailReader`]) |
//! | [`parts`] | splitting scans, and sending them to another process ([`TopicScanSpec`]) |
//! | [`plan`] | the mapping from table columns to record fields ([`ArrowProducePlan`]) |
//! | `plan_schemas` | declared or inferred key and value schemas for that plan |
//! | `encode`, `objects` | encoding `RecordBatch` rows as keys, values and headers; as JSON objects |
//! | [`send`] | producing a stream of `RecordBatch`es ([`ArrowTableProducer`]), optionally at a [`ReplayRate`] |
//! | [`error`] | the error types |
//!
//! Reading uncompressed record batches is zero-copy: each chunk of a mapped segment or a fetch response becomes an
//! Arrow buffer, and keys and values are 16-byte views into it (Arrow's `BinaryView`). A chunk's compressed batches are
//! decompressed once into a separate buffer, and viewed in the same way. For libraries without view types, the bytes
//! are copied into one contiguous buffer (`LargeBinary`, `Binary`).
//!
//! Each buffer covers only the chunk it came from, so an array keeps only that part of the memory map alive. The array
//! stays valid even if the segment file, the topic or the broker is deleted.
//!
//! In the other direction, string and binary cells are borrowed from the columns until the producer has copied them
//! into its batches. A `RecordBatch` is processed in slices, so that even a very large one needs little additional
//! memory.
//!
//! The values themselves are converted by the crates `columns` and `codecs`.

mod byte_limits;
mod cap;
mod cell_bytes;
mod chunk_decoder;
mod chunks;
mod cleared;
mod column;
mod column_cache;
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
mod kept_records;
mod keys;
mod last_records;
mod missing;
mod monitor;
mod objects;
mod outgrown;
mod pace;
mod parallel;
mod parts;
mod paths;
pub mod plan;
mod plan_schemas;
pub mod projection;
mod ranges;
mod read_format;
mod reader;
mod resolve;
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

pub use byte_limits::ByteLimits;
pub use cap::CappedScan;
pub use chunks::ScanProgress;
pub use decode_failures::DecodeWarnings;
pub use error::{ArrowProduceError, ScanError};
pub use fetch::KafkaFetchSource;
pub use follow::TopicTailReader;
pub use headers::HeaderColumn;
pub use keys::{DistinctKeys, KeyFilter};
pub use last_records::LatestByKeySearch;
pub use missing::{ExpiredTimeRange, GapPolicy, LostRange, without_old_expiries};
pub use monitor::{OffsetProgress, ScanMonitor, cancelled};
pub use outgrown::Widening;
pub use pace::ReplayRate;
pub use parts::TopicScanSpec;
pub use paths::FieldPath;
pub use plan::{ArrowProduceOptions, ArrowProducePlan};
pub use plan_schemas::UnencodableRow;
pub use read_format::ReadFormat;
pub use reader::{ScanCount, ScanReader};
pub use resolve::{ColumnRequest, PayloadDecoding, ResolvedColumns};
pub use row_positions::RecordPosition;
pub use scan::{ScanOptions, TopicScan};
pub use schema::{Binary, DateFields, KeySchemas, PrimitiveSerdeFormat, ScanColumn, ScanSchema};
pub use selection::SelectedOffsetsByPartition;
pub use send::ArrowTableProducer;
pub use source::{LocalLogSource, OpenedLocalLog, PartitionCursor, PartitionOffsetRange, RawRecordBatches, ScanSource};
pub use stored::stored_schemas;
pub use strandline_codecs::catalog::{ColumnForm, ValueSchemas};
pub use time_range::{SkippableOffsets, TimeRange};

#[cfg(test)]
mod tests;
