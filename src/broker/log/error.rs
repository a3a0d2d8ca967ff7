//! Log errors, with one type for each kind of operation.

use std::io;
use std::path::{Path, PathBuf};

use strandline_common::ids::{Offset, ProducerId, Timestamp};

use super::producer_state::SequenceError;

/// Describes why a file's contents are invalid. The message is truncated for display, because it may quote a long line
/// from the file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", truncate_for_display(.0))]
pub struct FileCorruption(pub String);

/// The maximum number of characters of a message to display.
const MAX_DISPLAY_CHARS: usize = 300;

fn truncate_for_display(text: &str) -> String {
    match text.char_indices().nth(MAX_DISPLAY_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// An I/O error, or a problem with the files on disk.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A call to the file system failed.
    #[error("{what} {path}: {source}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The file's path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// An fsync failed, so it is unknown how much of the file is durable.
    #[error("syncing {path}: {source}; data that was written since the last sync may be lost")]
    SyncFailed {
        /// The file's path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A file's content is invalid.
    #[error("{path}: {damage}")]
    Damaged {
        /// The file's path.
        path: PathBuf,
        /// A description of the corruption.
        damage: FileCorruption,
    },
    /// An earlier write failed and could not be undone. The log can be read, and accepts writes again after it is
    /// reopened.
    #[error("the log in {0} accepts no writes, because an earlier write failed and could not be undone")]
    Failed(PathBuf),
    /// The log is closed. This happens when a write races with broker shutdown.
    #[error("the log in {0} is closed")]
    Closed(PathBuf),
    /// Another process has locked the data directory.
    #[error("{path} is in use by process {holder}: only one broker can use a data directory at a time")]
    Locked {
        /// The data directory.
        path: PathBuf,
        /// The process id stored in the lock file.
        holder: String,
    },
    /// The data directory cannot be read directly, because a running broker has locked it.
    #[error(
        "{path} is in use by the broker of process {holder}, which may truncate its files at any moment: read the \
         topics through the broker, or stop it first"
    )]
    InUse {
        /// The data directory.
        path: PathBuf,
        /// The broker's process id, if known.
        holder: String,
    },
    /// The directory is not a data directory.
    #[error("{path} is not a data directory: {text}")]
    NoDataDir {
        /// The directory's path.
        path: PathBuf,
        /// The reason that the directory was rejected.
        text: String,
    },
    /// The path belongs to another broker, cluster or topic, or to the user.
    #[error("{path}: {text}")]
    Foreign {
        /// The conflicting path, or the file that identifies the owner.
        path: PathBuf,
        /// A description of the mismatch.
        text: String,
    },
}

impl StorageError {
    /// Returns whether the operation failed because the disk is full, and so may succeed later.
    pub fn is_out_of_space(&self) -> bool {
        matches!(self, StorageError::Io { source, .. } if super::disk_space::is_out_of_space(source))
    }

    /// Returns a closure for `map_err` that wraps an I/O error with the operation `what` and `path`.
    pub fn io<'a>(what: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> StorageError + use<'a> {
        move |source| StorageError::Io { what, path: path.to_owned(), source }
    }
}

/// An error for a single record that caused its batch to be rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordValidationError {
    /// The record's zero-based index within its batch.
    pub batch_index: i32,
    /// The reason that the record is invalid.
    pub message: String,
}

/// The reason that an append failed. No batches were appended, except possibly after [`AppendError::Storage`].
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// CORRUPT_MESSAGE: the batch has an invalid length, CRC or structure.
    #[error("a corrupt batch: {0}")]
    CorruptMessage(String),
    /// UNSUPPORTED_FOR_MESSAGE_FORMAT: the batch's magic byte is not 2. For Produce requests, Kafka returns
    /// INVALID_RECORD instead.
    #[error("the batch has magic {0}: it must be 2")]
    UnsupportedMagic(i8),
    /// INVALID_RECORD: the batch is intact but fails validation.
    #[error("{message}")]
    InvalidRecord {
        /// The invalid records; empty if the batch itself is invalid.
        record_errors: Vec<RecordValidationError>,
        /// The error message.
        message: String,
    },
    /// INVALID_TIMESTAMP: a timestamp is further from the current time than the topic allows.
    #[error("{message}")]
    InvalidTimestamp {
        /// The invalid records.
        record_errors: Vec<RecordValidationError>,
        /// The error message.
        message: String,
    },
    /// MESSAGE_TOO_LARGE.
    #[error("the batch has {size} bytes: max.message.bytes allows {limit}. Raise that setting of the topic")]
    MessageTooLarge {
        /// The batch's size in bytes.
        size: usize,
        /// The topic's limit.
        limit: usize,
    },
    /// RECORD_LIST_TOO_LARGE: all batches of an append must fit into one segment.
    #[error("the batches have {size} bytes: segment.bytes allows {limit}")]
    RecordListTooLarge {
        /// The total size of the batches in bytes.
        size: usize,
        /// The maximum segment size.
        limit: u64,
    },
    /// UNSUPPORTED_COMPRESSION_TYPE.
    #[error("the compression type is {0}: it must be from 0 to 4")]
    UnsupportedCompression(u8),
    /// OUT_OF_ORDER_SEQUENCE_NUMBER.
    #[error("the batch has sequence {sequence} of producer {producer_id}: it must be {expected}")]
    OutOfOrderSequence {
        /// The producer.
        producer_id: ProducerId,
        /// The first sequence of the batch.
        sequence: i32,
        /// The expected sequence.
        expected: i32,
    },
    /// NOT_ENOUGH_REPLICAS, which every client retries without changing its epoch.
    #[error("sequence {expected} of producer {producer_id} has not reached the new leader: retry the batches in order")]
    RetriableSequenceGap {
        /// The producer.
        producer_id: ProducerId,
        /// The expected sequence.
        expected: i32,
    },
    /// INVALID_PRODUCER_EPOCH.
    #[error("{0}")]
    InvalidProducerEpoch(SequenceError),
    /// INVALID_TXN_STATE.
    #[error("{0}")]
    InvalidTxnState(SequenceError),
    /// TRANSACTION_COORDINATOR_FENCED.
    #[error("{0}")]
    CoordinatorFenced(SequenceError),
    /// A replicated batch overlaps the end of the log or has an invalid offset range.
    #[error("the batch begins at offset {offset}: it must begin at {expected}, where the log ends")]
    UnexpectedOffset {
        /// The batch's base offset.
        offset: Offset,
        /// The log end offset.
        expected: Offset,
    },
    /// KAFKA_STORAGE_ERROR.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<SequenceError> for AppendError {
    fn from(error: SequenceError) -> AppendError {
        match error {
            SequenceError::OutOfOrderSequence { producer_id, sequence, expected } => {
                AppendError::OutOfOrderSequence { producer_id, sequence, expected }
            }
            SequenceError::InvalidProducerEpoch { .. } => AppendError::InvalidProducerEpoch(error),
            SequenceError::NotInTransaction { .. } | SequenceError::OutsideTransaction { .. } => {
                AppendError::InvalidTxnState(error)
            }
            SequenceError::CoordinatorFenced { .. } => AppendError::CoordinatorFenced(error),
        }
    }
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// OFFSET_OUT_OF_RANGE.
    #[error("offset {offset} is not in the log: it holds {log_start_offset}..{log_end_offset}")]
    OffsetOutOfRange {
        /// The requested offset.
        offset: Offset,
        /// The first offset that can be read.
        log_start_offset: Offset,
        /// The log end offset.
        log_end_offset: Offset,
    },
    /// CORRUPT_MESSAGE: the log is corrupt at the requested offset.
    #[error("the log is damaged at offset {offset}: {text}")]
    Corrupt {
        /// An offset near the damage.
        offset: Offset,
        /// A description of the corruption.
        text: String,
    },
    /// KAFKA_STORAGE_ERROR.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// A summary of what recovery scanned, repaired and dropped while opening a log, for the caller to log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// How many segments were scanned.
    pub segments_scanned: usize,
    /// How many bytes of log were scanned.
    pub bytes_scanned: u64,
    /// The offset at which the log was truncated, if any.
    pub truncated_at: Option<Offset>,
    /// How many bytes were dropped.
    pub dropped_bytes: u64,
    /// Messages that describe other repairs and explain why bytes were dropped.
    pub notes: Vec<String>,
}

impl RecoveryReport {
    /// Returns whether nothing was repaired or dropped.
    pub fn is_clean(&self) -> bool {
        self.truncated_at.is_none() && self.notes.is_empty()
    }
}

/// Returns the error message for a timestamp that is out of range.
pub(crate) fn timestamp_text(timestamp: Timestamp, from: Timestamp, to: Timestamp) -> String {
    let (side, limit, key) = if timestamp > to {
        ("later", to, "message.timestamp.after.max.ms")
    } else {
        ("earlier", from, "message.timestamp.before.max.ms")
    };
    let seconds = timestamp.abs_diff(limit).div_ceil(1000);
    format!(
        "timestamp {timestamp} is out of range: it is {seconds} s {side} than the broker's clock allows. Check the clocks \
         of the producer and the broker, or raise the topic's {key}"
    )
}
