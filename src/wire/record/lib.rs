//! Record batches (magic 2): views, the builder, compression, CRC.
//!
//! A batch is always a slice of bytes. [`Batch`] reads its header in place. [`Batch::body`] returns its records:
//! borrowed if they are not compressed, otherwise decompressed up to a size limit. [`BatchBuilder`] creates a batch in
//! one buffer. A writer stamps a batch with [`Batch::stamped_prefix`], which replaces the first 16 bytes. The CRC does
//! not cover them, so the bytes after them are never copied or changed.
//!
//! | file | what is in it |
//! |---|---|
//! | [`batch`] | the header layout; [`Batch`], [`batches`], stamping and the few changes that need a new CRC |
//! | [`records`] | [`RecordView`]s in a batch's body; the broker's validation of a produced batch |
//! | `owned_headers` | [`OwnedHeaders`]: record headers that outlive their batch |
//! | [`builder`] | [`BatchBuilder`]: the producer's hot path |
//! | [`compression`] | compression and decompression, with a limit on the output |
//! | `filter` | copies of a batch without some of its records, for compaction |
//! | [`control`] | transaction markers |
//! | [`varint`] | the variable-length numbers in records |
//!
//! This module does no I/O, reads no clock, and does not know about topics.

pub mod batch;
pub mod builder;
pub mod compression;
pub mod control;
mod error;
mod filter;
mod lz4;
mod owned_headers;
pub mod records;
mod snappy;
mod varint;

#[cfg(test)]
mod tests;

pub use batch::{Batch, HEADER_LEN, LOG_OVERHEAD, MAGIC, RecordBatchIter, STAMP_LEN, TimestampType, batches};
pub use builder::{BatchBuilder, BatchOptions, BatchProducerFields};
pub use compression::{Codec, Compression};
pub use control::{ControlRecordType, EndTxnMarker};
pub use error::BatchError;
pub use filter::RecordKeyValueHeaders;
pub use owned_headers::OwnedHeaders;
pub use records::{BatchValidationSummary, DecompressedBatch, Header, Headers, RecordView};
