//! Errors from reading a topic as a table and from sending a table to a topic.

use arrow_schema::ArrowError;
use strandline_client::ClientError;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_log::ReadError;
use strandline_record::BatchError;
use strandline_registry::client::RegistryError;

/// An error from a scan.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    /// An invalid argument.
    #[error("{0}")]
    Invalid(String),
    /// Retention, compaction of a prefix, or DeleteRecords removed records of the scan before they were read.
    #[error(
        "retention, compaction or DeleteRecords deleted records {from} to {log_start} of {partition} before they were \
         read: start a new scan"
    )]
    Gone {
        /// The partition.
        partition: TopicPartition,
        /// The offset that the scan reads next.
        from: Offset,
        /// The current log start offset.
        log_start: Offset,
    },
    /// The log was truncated below the end offset of the scan (its leader lost the records in a failover).
    #[error("{partition} ends at offset {log_end}, but ended at {end} when the scan was created: start a new scan")]
    Cut {
        /// The partition.
        partition: TopicPartition,
        /// The end offset of the scan.
        end: Offset,
        /// The current log end offset.
        log_end: Offset,
    },
    /// Compaction removed records that the scan had selected, because newer records with the same keys were written.
    #[error(
        "compaction replaced {records} of the selected records of topic {topic} before they were read: start a new scan"
    )]
    Compacted {
        /// The topic.
        topic: String,
        /// The number of missing records.
        records: u64,
    },
    /// The log's files were deleted along with the topic or the data directory.
    #[error("the log of {partition} no longer exists: its topic or the data directory was deleted")]
    Removed {
        /// The partition.
        partition: TopicPartition,
    },
    /// The log cannot be read.
    #[error("{partition}: {source}")]
    Read {
        /// The partition.
        partition: TopicPartition,
        /// The reason.
        source: ReadError,
    },
    /// The object store cannot be read.
    #[error("{0}")]
    Store(String),
    /// A record batch is corrupt.
    #[error("{partition}: {source}")]
    Batch {
        /// The partition.
        partition: TopicPartition,
        /// The reason.
        source: BatchError,
    },
    /// A record's bytes do not have the format that the scan expects.
    #[error("the {column} of the record at offset {offset} of {partition} is not {wanted}: {reason}")]
    Decode {
        /// The partition.
        partition: TopicPartition,
        /// The offset of the record.
        offset: Offset,
        /// `key`, `value` or `header`.
        column: &'static str,
        /// The expected format.
        wanted: &'static str,
        /// The reason.
        reason: String,
    },
    /// A field of a JSON value does not match the type of its column.
    #[error("the record at offset {offset} of {partition} has {field} = {value}, {problem}")]
    Field {
        /// The partition.
        partition: TopicPartition,
        /// The offset of the record.
        offset: Offset,
        /// The path of the field.
        field: String,
        /// The field's value, as JSON.
        value: String,
        /// Why the value does not match the column type.
        problem: String,
    },
    /// Some records contain fields or types that are missing from the schema inferred from a sample.
    /// [`TopicScan::widened`](super::TopicScan::widened) adds them.
    #[error("some records contain fields or types that are missing from the schema, which was inferred from a sample")]
    Outgrown,
    /// A client error: the cluster did not respond, or returned an error.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The schema registry did not respond, or rejected a request.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// An Arrow error.
    #[error(transparent)]
    Arrow(#[from] ArrowError),
}

impl From<strandline_columns::JsonColumnsError> for ScanError {
    fn from(error: strandline_columns::JsonColumnsError) -> ScanError {
        ScanError::Invalid(error.0)
    }
}

impl From<strandline_codecs::Error> for ScanError {
    fn from(error: strandline_codecs::Error) -> ScanError {
        match error {
            strandline_codecs::Error::Invalid(message) => ScanError::Invalid(message),
            strandline_codecs::Error::Registry(error) => error.into(),
            strandline_codecs::Error::Arrow(error) => error.into(),
        }
    }
}

impl From<ScanError> for ArrowError {
    /// Converts the error so that it can be returned through Arrow's reader interface.
    fn from(error: ScanError) -> ArrowError {
        match error {
            ScanError::Arrow(error) => error,
            error => ArrowError::ExternalError(Box::new(error)),
        }
    }
}

/// An error that aborts sending a table. Errors that affect a single row are reported per row instead.
#[derive(Debug, thiserror::Error)]
pub enum ArrowProduceError {
    /// An invalid argument; nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// The data ended early, or is invalid.
    #[error("could not read the data starting at row {row} (the rows before it were sent): {source}")]
    Data {
        /// The first row that was not sent.
        row: u64,
        /// The reason.
        source: ArrowError,
    },
    /// The schema registry did not respond, or rejected the value schema.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// The producer failed.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl From<strandline_codecs::Error> for ArrowProduceError {
    fn from(error: strandline_codecs::Error) -> ArrowProduceError {
        match error {
            strandline_codecs::Error::Registry(error) => error.into(),
            error => ArrowProduceError::Invalid(error.to_string()),
        }
    }
}
