//! On-disk storage for a partition, using Kafka's directory layout and file formats.
//!
//! ```text
//! root/                                    LogDir: dir.rs
//!   .lock  meta.properties  *-checkpoint  .kafka_cleanshutdown
//!   .disk-reserve                          disk_space.rs
//!   strandline-journal-ID                  journal.rs
//!   flights-0/                             Log: log.rs, plus one file per operation
//!     00000000000000000000.log             segment.rs
//!     00000000000000000000.index           offset_index.rs, stored by index_file.rs
//!     00000000000000000000.timeindex       time_index.rs
//!     00000000000000000000.txnindex        transaction_index.rs
//!     00000000000000001234.snapshot        producer_snapshot.rs, which serializes producer_state.rs
//!     00000000000000001234.producers       producer_history.rs; producer_recovery.rs reads both
//!     FIRST-COUNT.index.part.deleted       column_cache.rs
//!     KEY.log.part.deleted                 durability.rs
//!     leader-epoch-checkpoint              leader_epoch.rs
//!     manifest.valid-until.deleted         manifest.rs
//!     partition.metadata                   partition_metadata.rs
//!     segment-checkpoint                   segment_checkpoint.rs
//!     segment-checkpoint.part.deleted      time_bounds/file.rs
//! ```
//! A [`Log`] has one writer and any number of [`LogReader`]s. Reads return slices of the memory-mapped segment. All
//! disk access goes through a [`FileSystem`](fs::FileSystem), and each file format's module documents its crash
//! behavior. A [`ReadOnlyDataDir`] reads a stopped broker's files without modifying them. [`ownership`] distinguishes
//! the broker's files from the user's.
//!
//! Reads are verified (`segment/reads.rs`). Unreadable data is reported as a [`CorruptSegmentRange`]. A [`LogScrubber`]
//! searches for corruption, `scanner.rs` determines its extent, and `salvage.rs` removes it. `prefetch.rs` loads
//! uncached segments ahead of sequential readers.
//!
//! This crate is independent of sockets, tasks and protocol messages. It never reads the clock: callers pass in the
//! time.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod aborted_txns;
mod append;
mod batch_cursor;
pub mod checkpoint;
pub mod column_cache;
mod compact;
mod config;
mod damage;
mod digest;
pub mod dir;
pub mod disk_space;
mod durability;
mod error;
pub mod fs;
mod in_doubt;
mod index_file;
pub mod journal;
pub mod leader_epoch;
mod listing;
pub mod manifest;
mod page_cache;
mod point_in_time;
mod prefetch;
mod salvage;
mod scanner;
mod scrub;
mod snapshot;
mod speculative_blocks;
mod trust;
// The module is named after the type in it.
#[allow(clippy::module_inception)]
mod log;
pub mod meta_properties;
pub mod offset_index;
mod order;
pub mod ownership;
pub mod partition_metadata;
mod pending_deletions;
mod preallocation;
pub mod producer_history;
mod producer_recovery;
pub mod producer_snapshot;
pub mod producer_state;
mod read;
mod read_only;
mod recovery;
mod retention;
mod roll;
mod segment;
mod segment_checkpoint;
mod set_aside;
mod shared;
mod tier;
mod time_bounds;
pub mod time_index;
pub mod transaction_index;
mod truncate;
mod verification;

pub use append::{AppendInfo, AppendOptions, AppendOrigin, DECOMPRESSED_LIMIT};
pub use batch_cursor::LogBatchCursor;
pub use compact::{CleanedSegments, CompactionJob, CompactionReport, SegmentRewriter};
pub use config::{LogConfig, TieringConfig};
pub use damage::CorruptSegmentRange;
pub use dir::{LogDir, LogPendingDeletion};
pub use durability::{MAX_JOURNALED_BYTES, SegmentSyncJob, StoredRecords};
pub use error::{AppendError, ReadError, RecordValidationError, RecoveryReport, StorageError};
pub use fs::file_cache::FileCache;
pub use journal::replay::replay_journal;
pub use log::{Log, LogOptions, LogReader};
pub use point_in_time::TruncateToTimeError;
pub use read::{LogReadResult, TimestampAndOffset, UnreadableBatch, first_record};
pub use read_only::{ReadOnlyDataDir, ReadOnlyLog};
pub use recovery::damage_in;
pub use retention::{RemovedSegments, RetentionLimits};
pub use roll::{FlushJob, FlushResult, SegmentRollJob};
pub use scrub::LogScrubber;
pub use shared::shared_offsets;
pub use snapshot::{LogSnapshot, copy_log};
pub use tier::{ClosedSegment, MarkersToRewrite, SegmentInfo, SegmentUploadJob, TieredLogStart};
pub use time_bounds::{SkipSearch, TimeBlock, TimeBounds};
pub use transaction_index::AbortedTxn;
pub use trust::LogIntegrityMonitor;
pub use verification::{FirstTxnBatch, TxnVerificationGuard};

#[cfg(any(test, feature = "test-util"))]
pub mod testing;
#[cfg(test)]
mod tests;
