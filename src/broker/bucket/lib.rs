//! A data dir in an object store, for one broker on a machine that may disappear.
//!
//! An [`ObjectStoreFs`] is a file system whose local disk is only a cache. A *round* notes the names and lengths of all files at one
//! moment, and stores what has changed since the last round. So the store always has a state that `kill -9` could have left,
//! and logs, transactions and groups recover from it as they do from a disk. The broker acknowledges and serves nothing before
//! its round is confirmed.
//!
//! | to know | read |
//! |---|---|
//! | which objects there are, and their bytes | `names`, `format` |
//! | what the store knows of the files | `table` |
//! | why only one broker writes, and nothing that was confirmed is lost | `protocol`, `writer` |
//! | which bytes go into the journal, and which into chunks | `plan` |
//! | when a round begins | `scheduler`, and `rounds`, which runs them |
//! | how requests are repeated and limited | `requests`, `transfer_limiter`, `clients` |
//! | the files as the broker sees them | `fs`, over the names in `files` |
//! | which files are on the local disk | `cache`, `copy`, `loading`, `eviction` |
//! | how a data dir is opened, read without a broker, and closed | `bucket` |
//!
//! The modules up to `scheduler` have no I/O and no clock. `tests/simulation` runs them with several writers
//! and readers.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod bucket;
mod cache;
mod clients;
mod copy;
mod error;
mod eviction;
mod files;
mod format;
mod fs;
mod loading;
mod names;
mod options;
mod plan;
mod protocol;
mod requests;
mod rounds;
mod scheduler;
mod table;
#[cfg(test)]
mod tests;
mod transfer_limiter;
mod writer;

pub use bucket::{ObjectStoreFs, read_dir};
pub use error::{BucketError, BucketErrorKind};
pub use options::BucketOptions;
