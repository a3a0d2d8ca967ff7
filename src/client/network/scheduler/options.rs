//! The input and the output of a fetch scheduler.

use std::time::Duration;

use bytes::Bytes;
use strandline_common::ids::{Offset, ProducerId, TopicPartition};

use super::sizing::FetchEstimates;

/// The half-open offset range `start..end` of a partition.
#[derive(Debug, Clone)]
pub struct FetchRange {
    /// The partition.
    pub partition: TopicPartition,
    /// The first offset.
    pub start: Offset,
    /// The end offset, exclusive.
    pub end: Offset,
    /// The range ends early once at least this many bytes have been fetched.
    pub byte_limit: usize,
}

impl FetchRange {
    /// Creates a range without a byte limit.
    pub fn new(partition: TopicPartition, start: Offset, end: Offset) -> FetchRange {
        FetchRange { partition, start, end, byte_limit: usize::MAX }
    }
}

/// How much the reader expects to consume. This limits the read-ahead, but never the result.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FetchDemand {
    /// Every range.
    #[default]
    All,
    /// This many offsets. The number grows if the reader continues.
    Offsets(u64),
    /// This many bytes.
    Bytes(usize),
}

/// The kind of read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FetchMode {
    /// Delivers the ranges in order. Their offsets are known to exist, so a leader whose log is shorter is retried.
    Scan,
    /// Delivers chunks as they arrive, so that an unavailable leader delays no other. A range stops at the end of its
    /// log.
    Survey,
}

/// The options of a read.
#[derive(Debug, Clone, Copy)]
pub struct FetchOptions {
    /// The kind of read.
    pub mode: FetchMode,
    /// Whether to exclude open transactions and list aborted ones.
    pub read_committed: bool,
    /// Whether to verify the CRC of each batch.
    pub check_crcs: bool,
    /// How long a range is retried without progress.
    pub timeout: Duration,
    /// How much the reader expects to consume.
    pub demand: FetchDemand,
    /// The initial estimates, for example from an earlier read.
    pub estimates: FetchEstimates,
}

impl FetchOptions {
    /// Returns the options for a verified read of all committed records.
    pub fn new(mode: FetchMode, timeout: Duration) -> FetchOptions {
        FetchOptions {
            mode,
            read_committed: true,
            check_crcs: true,
            timeout,
            demand: FetchDemand::All,
            estimates: FetchEstimates::default(),
        }
    }
}

/// Consecutive batches of a range.
#[derive(Debug, Clone, Default)]
pub struct FetchedChunk {
    /// Whole batches, of which the first few may precede the range. Empty if the rest of the range contains no batch.
    pub batches: Bytes,
    /// The producer id and first offset of each aborted transaction in `batches`.
    pub aborted: Vec<(ProducerId, Offset)>,
    /// The offset at which the range continues. The range is complete if this is at or after its end.
    pub next_offset: Offset,
    /// Whether `batches` is an excerpt of a stored batch, which a Strandline broker sends if little of it is needed.
    pub is_excerpt: bool,
}
