//! The errors of the log, by operation.

use std::io;
use std::path::{Path, PathBuf};

use strandline_common::ids::{Offset, ProducerId, Timestamp};

use super::producer_state::SequenceError;

/// A file's content is inconsistent; the text says how. The text may quote a long line of the file, so only its start
/// is shown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", shortened(.0))]
pub struct FileCorruption(pub String);

/// How many characters of the text are shown.
const MAX_DISPLAY_CHARS: usize = 300;

fn shortened(text: &str) -> String {
    match text.char_indices().nth(MAX_DISPLAY_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// An error of the disk or of the files on it.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A call to the file system failed.
    #[error("{what} {path}: {source}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The file's path.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// A sync failed. It is then unknown how much of the file is on the disk.
    #[error("syncing {path}: {source}; data that was written since the last sync may be lost")]
    SyncFailed {
        /// Which file.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// A file's content is invalid.
    #[error("{path}: {damage}")]
    Damaged {
        /// Which file.
        path: PathBuf,
        /// What is wrong with it.
        damage: FileCorruption,
    },
    /// An earlier write failed and could not be undone. The log can be read, and accepts writes again after it is
    /// reopened.
    #[error("the log in {0} accepts no writes, because an earlier write failed and could not be undone")]
    Failed(PathBuf),
    /// The log was closed, so a write during the broker's shutdown came too late.
    #[error("the log in {0} is closed")]
    Closed(PathBuf),
    /// Another process has locked the folder.
    #[error("{path} is in use by process {holder}: only one broker can use a data directory at a time")]
    Locked {
        /// The folder.
        path: PathBuf,
        /// The process, as its lock file names it.
        holder: String,
    },
    /// A running broker has locked the folder that was to be read without it.
    #[error(
        "{path} is in use by the broker of process {holder}, which may truncate its files at any moment: read the \
         topics through the broker, or stop it first"
    )]
    InUse {
        /// The folder.
        path: PathBuf,
        /// The broker's process, as far as it is known.
        holder: String,
    },
    /// The folder is not a data dir.
    #[error("{path} is not a data directory: {text}")]
    NoDataDir {
        /// The folder.
        path: PathBuf,
        /// Why not.
        text: String,
    },
    /// The folder belongs to another broker or cluster.
    #[error("{path}: {text}")]
    Foreign {
        /// The file that names the owner.
        path: PathBuf,
        /// What is wrong with it.
        text: String,
    },
}

impl StorageError {
    /// Returns whether an operation found no space on the disk, and may succeed later.
    pub fn is_out_of_space(&self) -> bool {
        matches!(self, StorageError::Io { source, .. } if super::disk_space::is_out_of_space(source))
    }

    /// An I/O error while trying `what` on `path`.
    pub fn io<'a>(what: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> StorageError + use<'a> {
        move |source| StorageError::Io { what, path: path.to_owned(), source }
    }
}

/// A record that is rejected. The other records of its batch are valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordValidationError {
    /// The record's index in its request's partition, from 0.
    pub batch_index: i32,
    /// What is wrong with it.
    pub message: String,
}

/// Why batches were not appended; none of them was.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// CORRUPT_MESSAGE: length, CRC or structure are wrong.
    #[error("a corrupt batch: {0}")]
    CorruptMessage(String),
    /// A batch of another format than magic 2. UNSUPPORTED_FOR_MESSAGE_FORMAT; to Produce, Kafka says INVALID_RECORD.
    #[error("the batch has magic {0}: it must be 2")]
    UnsupportedMagic(i8),
    /// INVALID_RECORD: whole, but not allowed here.
    #[error("{message}")]
    InvalidRecord {
        /// The invalid records; empty if the batch itself is invalid.
        record_errors: Vec<RecordValidationError>,
        /// What is wrong.
        message: String,
    },
    /// INVALID_TIMESTAMP: further from the current time than the topic allows.
    #[error("{message}")]
    InvalidTimestamp {
        /// The invalid records.
        record_errors: Vec<RecordValidationError>,
        /// What is wrong.
        message: String,
    },
    /// MESSAGE_TOO_LARGE.
    #[error("the batch has {size} bytes: max.message.bytes allows {limit}")]
    MessageTooLarge {
        /// Its size.
        size: usize,
        /// The topic's limit.
        limit: usize,
    },
    /// RECORD_LIST_TOO_LARGE: all batches of an append must fit into one segment.
    #[error("the batches have {size} bytes: segment.bytes allows {limit}")]
    RecordListTooLarge {
        /// Their size.
        size: usize,
        /// The size of a segment.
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
    /// A follower's batch does not begin at the log's end.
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
    /// CORRUPT_MESSAGE: the log itself is damaged there.
    #[error("the log is damaged at offset {offset}: {text}")]
    Corrupt {
        /// An offset near the damage.
        offset: Offset,
        /// What was found.
        text: String,
    },
    /// KAFKA_STORAGE_ERROR.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// What opening a log scanned, repaired and dropped. The caller logs it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// How many segments were scanned.
    pub segments_scanned: usize,
    /// How many bytes of log were scanned.
    pub bytes_scanned: u64,
    /// Where the log was truncated, if it was.
    pub truncated_at: Option<Offset>,
    /// How many bytes were dropped.
    pub dropped_bytes: u64,
    /// What else was repaired, and why bytes were dropped, in sentences.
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
