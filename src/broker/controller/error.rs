//! Errors when reading or writing the metadata.

use std::path::PathBuf;

use strandline_common::ids::Offset;
use strandline_log::{AppendError, ReadError, StorageError};
use strandline_metadata::image::MetadataImageError;
use strandline_metadata::records::RecordError;
use strandline_record::BatchError;

/// An error reading or writing the metadata.
#[derive(Debug, thiserror::Error)]
pub enum ControllerError {
    /// The log cannot be opened or synced.
    #[error("the metadata log: {0}")]
    Storage(#[from] StorageError),
    /// The log cannot be read.
    #[error("the metadata log: {0}")]
    Read(#[from] ReadError),
    /// The log rejected a change.
    #[error("the metadata log: {0}")]
    Append(#[from] AppendError),
    /// A batch in the log or a snapshot is damaged.
    #[error("the metadata log at offset {offset}: {source}")]
    Batch {
        /// The offset of the batch.
        offset: Offset,
        /// The underlying batch error.
        source: BatchError,
    },
    /// A record cannot be decoded.
    #[error("the metadata log at offset {offset}: {source}")]
    Record {
        /// The record's offset.
        offset: Offset,
        /// The decoding error.
        source: RecordError,
    },
    /// A record contradicts the image.
    #[error("the metadata log at offset {offset}: {source}")]
    Image {
        /// The record's offset.
        offset: Offset,
        /// The conflict with the image.
        source: MetadataImageError,
    },
    /// A record cannot be encoded.
    #[error("record {offset} of a change: {problem}")]
    Encode {
        /// The zero-based index of the record within the change.
        offset: Offset,
        /// The encoding error.
        problem: String,
    },
    /// A change exceeds the size limit of a batch.
    #[error("a metadata change has {size} bytes: it may have at most {limit}")]
    TooLarge {
        /// The size of the change, in bytes.
        size: usize,
        /// The maximum size, in bytes.
        limit: usize,
    },
    /// A snapshot cannot be read or written.
    #[error("the metadata snapshot {name}: {source}")]
    Snapshot {
        /// The snapshot's file name.
        name: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The vote cannot be read or written.
    #[error("{path}: {problem}")]
    Vote {
        /// The file's path.
        path: String,
        /// A description of the failure.
        problem: String,
    },
    /// Data from another controller, or in the log, contradicts this node's state.
    #[error("the metadata log at offset {offset}: {problem}")]
    Mismatch {
        /// The log offset of the mismatch.
        offset: Offset,
        /// A description of the mismatch.
        problem: String,
    },
    /// A file is corrupt, truncated or missing.
    #[error("the metadata in {} is damaged: {problem}", path.display())]
    Damaged {
        /// The file, or its directory if the file name is unknown.
        path: PathBuf,
        /// A description of the damage.
        problem: String,
        /// Files that can be deleted to let the node start with the remaining data. Empty if that is not possible.
        removable: Vec<PathBuf>,
    },
    /// The metadata is damaged or missing, and no peer can replace it. The message includes advice.
    #[error("{0}")]
    Unrecoverable(String),
    /// openraft has stopped.
    #[error("this node stopped its part of the quorum: {0}")]
    Ended(String),
}

impl ControllerError {
    pub(super) fn damaged(path: impl Into<PathBuf>, problem: impl Into<String>) -> ControllerError {
        ControllerError::Damaged { path: path.into(), problem: problem.into(), removable: Vec::new() }
    }
}
