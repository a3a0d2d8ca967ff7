//! Errors of a data directory in an object store.

use std::io;

/// A data directory error. The message starts with the directory's URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{url} {cause}")]
pub struct BucketError {
    /// The data directory's URL.
    pub url: String,
    /// The cause of the error.
    pub cause: BucketErrorKind,
}

/// The cause of a [`BucketError`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BucketErrorKind {
    /// Another broker has claimed the next epoch.
    #[error(
        "was taken over by host {host} at {time}: only one broker can write it. To read while a broker is running, use open_log or \
         connect"
    )]
    TakenOver {
        /// The new writer's host.
        host: String,
        /// When the new writer started.
        time: String,
    },
    /// This broker's claim object was deleted or overwritten.
    #[error("was deleted or replaced while this broker was running")]
    Replaced,
    /// A running broker's request kept failing for `bucket.timeout.ms`.
    #[error("could not be written for {seconds} s, and nothing that was acknowledged is lost: {error}")]
    Unwritable {
        /// The timeout.
        seconds: u64,
        /// The last error that the store returned.
        error: String,
    },
    /// Any other failure, such as a failed login, a failed background task or a request that ran out of retries.
    #[error("cannot be used: {0}")]
    Failed(String),
    /// The store accepted a create-if-absent request for an object that already existed.
    #[error(
        "ignores \"create if absent\", so two brokers could write to it: use a store that supports conditional writes"
    )]
    Unconditional,
    /// The prefix contains objects but no claim.
    #[error(
        "is not empty and is not a data directory: use an empty prefix. A URL with remote segments and tables belongs \
         in object.store.url. This prefix contains {0}"
    )]
    Foreign(String),
    /// An object is missing or corrupt.
    #[error("is damaged, because {0}: check that no lifecycle rule expires objects here")]
    Damaged(String),
    /// The broker has deleted a file that a reader still needed.
    #[error(
        "changed during the read: its broker removed {0} through retention, compaction, tiering or topic deletion. Open \
         it again to read the current records"
    )]
    Superseded(String),
    /// An object uses a newer format version.
    #[error("was written by a later release, because {object} has format {version}: upgrade strandline")]
    TooNew {
        /// The object's name.
        object: String,
        /// The object's format version.
        version: u16,
    },
    /// The local disk has failed.
    #[error("cannot use its cache (bucket.cache.dir): {0}")]
    Cache(String),
    /// The data directory was closed, or its broker was killed.
    #[error("is closed")]
    Closed,
}

impl From<BucketError> for io::Error {
    /// The kind is never `NotFound` or `InvalidData`, because recovery would truncate a log or skip a snapshot.
    fn from(error: BucketError) -> io::Error {
        io::Error::other(error)
    }
}
