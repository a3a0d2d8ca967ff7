//! Why a data dir in an object store cannot be used.

use std::io;

/// An error of a data dir, as a sentence that begins with its URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{url} {cause}")]
pub struct BucketError {
    /// The URL of the data dir.
    pub url: String,
    /// What is wrong with it.
    pub cause: BucketErrorKind,
}

/// What is wrong with a data dir.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BucketErrorKind {
    /// The next epoch is claimed.
    #[error(
        "was taken over by host {host} at {time}: only one broker can write it. To read while a broker is running, use open_log or \
         connect"
    )]
    TakenOver {
        /// The host of the successor.
        host: String,
        /// The time of its start.
        time: String,
    },
    /// The claim of this broker is gone or differs.
    #[error("was deleted or replaced while this broker was running")]
    Replaced,
    /// A request of a running broker has failed for `bucket.timeout.ms`.
    #[error("could not be written for {seconds} s, and nothing that was acknowledged is lost: {error}")]
    Unwritable {
        /// The time limit.
        seconds: u64,
        /// The last error of the store.
        error: String,
    },
    /// Another request has failed several times.
    #[error("cannot be used: {0}")]
    Failed(String),
    /// The store has created an object that existed.
    #[error(
        "ignores \"create if absent\", so two brokers could write to it: use a store that supports conditional writes"
    )]
    Unconditional,
    /// There are objects, but no claim.
    #[error(
        "is not empty and is not a data directory: use an empty prefix. A URL with remote segments and tables belongs \
         in object.store.url. This prefix contains {0}"
    )]
    Foreign(String),
    /// An object is missing or has wrong bytes.
    #[error("is damaged, because {0}: check that no lifecycle rule expires objects here")]
    Damaged(String),
    /// The broker has deleted a file that a reader still needed.
    #[error(
        "changed during the read: its broker removed {0} through retention, compaction, tiering or topic deletion. Open \
         it again to read the current records"
    )]
    Superseded(String),
    /// An object has a later version of the format.
    #[error("was written by a later release, because {object} has format {version}: upgrade strandline")]
    TooNew {
        /// The object.
        object: String,
        /// Its version.
        version: u16,
    },
    /// The local disk has failed.
    #[error("cannot use its cache (bucket.cache.dir): {0}")]
    Cache(String),
    /// The data dir was closed, or its broker was killed.
    #[error("is closed")]
    Closed,
}

impl From<BucketError> for io::Error {
    /// The kind is never `NotFound` or `InvalidData`, because recovery would truncate a log or skip a snapshot.
    fn from(error: BucketError) -> io::Error {
        io::Error::other(error)
    }
}
