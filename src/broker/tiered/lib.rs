//! Tiered storage: the format and naming of remote segments in an object store, and the protocol for uploading and
//! deleting them.
//!
//! ```text
//! <cluster id>/<topic>-<topic id>/<partition>/
//!   <first offset>-<last offset>-<leader epoch>-<random id>      a segment: object.rs
//!   state/00000000000000000007                                   the list of segments: state.rs
//! ```
//! | topic | module |
//! |---|---|
//! | object naming | [`names`] |
//! | the segment format | [`object`] |
//! | a partition's list of segments | [`state`] |
//! | scheduling uploads and deletions | [`manager`], a state machine without I/O |
//! | object store access | [`files`] |
//! | sharing objects with forks and restored topics | [`incarnations`] |
//! | discovering the topics in a store | [`topics`] |
//! | reading remote records | [`remote_log`] |
//!
//! The only conditional operation that a store must support is create-if-absent. A broker commits a partition's list of
//! segments by creating the next numbered state file, so if two brokers both consider themselves the leader, only one
//! can succeed.
//!
//! This crate is independent of the broker and its local disks.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod files;
pub mod incarnations;
pub mod manager;
pub mod names;
pub mod object;
pub mod remote_log;
pub mod state;
#[cfg(test)]
mod tests;
mod time_bounds;
pub mod topics;

pub use files::{RemoteSegmentStore, RemoteStorageError};
pub use manager::{LocalLogState, RemoteLogManager, TieringTask, TieringTaskOutcome};
pub use names::RemotePartitionDir;
pub use remote_log::{RemoteLog, SegmentReader};
pub use state::{RemoteLogState, RemoteSegment};
