//! A data directory in an object store, for a single broker on an ephemeral machine.
//!
//! An [`ObjectStoreFs`] is a file system that uses the local disk only as a cache. An upload *round* takes a snapshot
//! of all file names and lengths, and uploads the changes since the previous round. The store therefore always holds a
//! state that `kill -9` could have left on a disk, and logs, transactions and groups recover from it in the usual way.
//! The broker neither acknowledges nor serves data until the round that contains it is confirmed.
//!
//! | topic | modules |
//! |---|---|
//! | object names and encodings | `names`, `format` |
//! | the manifest, which maps files to objects | `table` |
//! | writer fencing and durability | `protocol`, `writer` |
//! | splitting uploads between the journal and chunks | `plan` |
//! | scheduling and running rounds | `scheduler`, `rounds` |
//! | retries, transfer limits and credentials | `requests`, `transfer_limiter`, `clients` |
//! | the file system that the broker sees | `fs`, `files` |
//! | the local disk cache | `cache`, `copy`, `loading`, `eviction` |
//! | opening (for writing or read-only) and closing | `bucket` |
//!
//! The modules from `names` through `scheduler` perform no I/O and read no clock. `tests/simulation` runs them with
//! several writers and readers.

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
