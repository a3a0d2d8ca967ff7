//! Remote segments of topics in an object store: their format, their names, and who may copy and delete them.
//!
//! ```text
//! <cluster id>/<topic>-<topic id>/<partition>/
//!   <first offset>-<last offset>-<leader epoch>-<random id>      a segment: object.rs
//!   state/00000000000000000007                                   which segments there are: state.rs
//! ```
//! | to know | read |
//! |---|---|
//! | what the names mean | [`names`] |
//! | how a segment is stored | [`object`] |
//! | which segments belong to a partition | [`state`] |
//! | what is copied and deleted next | [`manager`], a state machine without I/O |
//! | how the store is accessed | [`files`] |
//! | how a fork or a restored topic shares objects | [`incarnations`] |
//! | which topics a store has | [`topics`] |
//! | how records are found in the store | [`remote_log`] |
//!
//! The only condition that a store must support is "create if absent". The broker that creates the next numbered state file has
//! decided what the partition's segments are. So two brokers that both consider themselves leader cannot both decide.
//!
//! This module does not know about brokers and their disks.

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
pub mod topics;

pub use files::{RemoteSegmentStore, RemoteStorageError};
pub use manager::{LocalLogState, RemoteLogManager, TieringTask, TieringTaskOutcome};
pub use names::RemotePartitionDir;
pub use remote_log::{RemoteLog, SegmentReader};
pub use state::{RemoteLogState, RemoteSegment};
