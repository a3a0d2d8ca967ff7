//! The rules by which a partition's leader answers offset lookups.
//!
//! ListOffsets and every reader inside the broker's process use this module, so they agree on the start and end of a
//! partition and on the offset of a timestamp.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strandline_common::ids::{Offset, Timestamp};
use strandline_config::broker as key;
use strandline_log::{AbortedTxn, ReadError, SkipSearch, TimestampAndOffset};
use strandline_protocol::ErrorCode;
use strandline_replica::Partition;

use crate::handlers::find_unless_fenced;
use crate::partitions::LocalPartitions;
use crate::tiered::{RemoteFetch, RemoteSegments};
use crate::{Broker, LocalNode};

/// The reason that an offset lookup failed.
#[derive(Debug, thiserror::Error)]
pub enum OffsetLookupError {
    /// The lookup was rejected, or the object store did not answer.
    #[error("{}", .0.message())]
    Unavailable(ErrorCode),
    /// The local log cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl From<ErrorCode> for OffsetLookupError {
    fn from(code: ErrorCode) -> OffsetLookupError {
        OffsetLookupError::Unavailable(code)
    }
}

/// The upper bound of the offsets that a reader may see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FetchIsolation {
    /// The log end offset, for replicas.
    LogEnd,
    /// The high watermark, for `read_uncommitted` consumers.
    HighWatermark,
    /// The last stable offset, for `read_committed` consumers.
    LastStable,
}

impl FetchIsolation {
    /// Returns the isolation of a consumer.
    pub fn for_consumer(read_committed: bool) -> FetchIsolation {
        if read_committed { FetchIsolation::LastStable } else { FetchIsolation::HighWatermark }
    }
}

/// The result of a timestamp lookup.
#[derive(Debug, Clone, Copy, Default)]
pub struct TimestampLookup {
    /// The first visible record at or after the timestamp.
    pub record: Option<TimestampAndOffset>,
    /// Whether a record at or after the timestamp is still stored below the log start offset.
    pub has_deleted_match: bool,
}

/// Answers the offset lookups for one partition.
#[derive(Debug, Clone)]
pub struct PartitionOffsets {
    node: Arc<LocalNode>,
    remote_segments: Option<Arc<RemoteSegments>>,
    partition: Arc<Partition>,
}

impl PartitionOffsets {
    /// Wraps a replica whose role the caller has checked.
    pub(crate) fn new(partitions: &LocalPartitions, partition: &Arc<Partition>) -> PartitionOffsets {
        PartitionOffsets {
            node: partitions.node.clone(),
            remote_segments: partitions.remote_segments.clone(),
            partition: partition.clone(),
        }
    }

    /// Finds a partition that this broker leads.
    pub(crate) async fn of_leader(
        partitions: &LocalPartitions,
        topic: &str,
        index: i32,
    ) -> Result<PartitionOffsets, ErrorCode> {
        let partition = find_unless_fenced(partitions, topic, index).await?;
        partition.check_leader().map_err(|error| error.code())?;
        Ok(PartitionOffsets::new(partitions, &partition))
    }

    /// Returns the replica.
    pub fn partition(&self) -> &Partition {
        &self.partition
    }

    /// Returns the offset after the last record that a reader may see.
    ///
    /// # Errors
    /// OFFSET_NOT_AVAILABLE on a new leader that does not know the high watermark yet. Its own is too low, so a reader
    /// would miss acknowledged records.
    pub fn end_offset(&self, isolation: FetchIsolation) -> Result<Offset, ErrorCode> {
        // The high watermark only rises, so it must be read after this check.
        if isolation != FetchIsolation::LogEnd && self.partition.is_catching_up() {
            return Err(ErrorCode::OFFSET_NOT_AVAILABLE);
        }
        Ok(self.known_end(isolation))
    }

    fn known_end(&self, isolation: FetchIsolation) -> Offset {
        match isolation {
            FetchIsolation::LogEnd => self.partition.log_end_offset(),
            FetchIsolation::HighWatermark => self.partition.high_watermark(),
            FetchIsolation::LastStable => self.partition.last_stable_offset(),
        }
    }

    /// Returns the deadline of an object store lookup for which the reader has not set a timeout.
    pub fn default_deadline(&self) -> Duration {
        let timeout_ms = self.node.values().get(key::REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS);
        self.node.socket_clock.monotonic() + Duration::from_millis(timeout_ms.unsigned_abs())
    }

    /// Finds the first record at or after `timestamp`, in the object store or the local log.
    ///
    /// # Errors
    /// The errors of [`PartitionOffsets::end_offset`] if the result depends on the end offset. Also fails if the log
    /// or the object store cannot be read before `deadline`.
    pub async fn offset_for_timestamp(
        &self,
        timestamp: Timestamp,
        isolation: FetchIsolation,
        deadline: Duration,
    ) -> Result<TimestampLookup, OffsetLookupError> {
        let end = self.end_offset(isolation);
        let found = self.search(timestamp, deadline).await?;
        Ok(TimestampLookup { record: self.record_if_visible(found.record, end, isolation)?, ..found })
    }

    /// Finds the first record at or after `timestamp`. The object store is searched first, because its records are
    /// older.
    async fn search(&self, timestamp: Timestamp, deadline: Duration) -> Result<TimestampLookup, OffsetLookupError> {
        loop {
            let local_start = self.partition.local_log_start_offset();
            let mut found = match self.remote_segments() {
                Some(remote_segments) => remote_segments.find_time(&self.partition, timestamp, deadline).await?,
                None => TimestampLookup::default(),
            };
            if found.record.is_some() {
                return Ok(found);
            }

            found.record = self.partition.offset_for_timestamp(timestamp)?;
            found.has_deleted_match |= self.partition.log_reader().has_deleted_record_since(timestamp);
            // If local retention ran in between, it may have removed records that neither search has seen.
            if self.partition.local_log_start_offset() == local_start {
                return Ok(found);
            }
        }
    }

    /// Returns the offsets that a time range scan can skip, in the object store and the local log. Offsets whose time
    /// bounds cannot be read or rebuilt before `deadline` are not skippable.
    pub async fn skippable_offsets(&self, mut search: SkipSearch, deadline: Duration) -> Vec<Range<Offset>> {
        // A truncation can replace the records above the high watermark.
        search.offsets.end = search.offsets.end.min(self.partition.high_watermark());

        let local_start = self.partition.local_log_start_offset();
        if let Some(remote_segments) = self.remote_segments()
            && search.offsets.start < local_start
        {
            let remote = SkipSearch::new(search.clip(&(0..local_start)), search.times.clone());
            // If the store fails, the scan reads its segments, and reports the error if it persists.
            search.skippable =
                remote_segments.skippable_offsets(&self.partition, &remote, deadline).await.unwrap_or_default();
        }

        search.offsets.start = search.offsets.start.max(local_start);
        self.partition.log_reader().find_skippable(&mut search, &|| self.node.socket_clock.monotonic() >= deadline);
        search.skippable
    }

    /// Finds the first record with the largest timestamp, in the object store or the local log.
    pub(crate) async fn offset_of_max_timestamp(
        &self,
        isolation: FetchIsolation,
        deadline: Duration,
    ) -> Result<Option<TimestampAndOffset>, OffsetLookupError> {
        let end = self.end_offset(isolation);
        let local = self.partition.offset_of_max_timestamp()?;
        let remote = match self.remote_segments() {
            Some(remote_segments) => remote_segments.largest_timestamp(&self.partition, deadline).await?,
            None => None,
        };

        // On a tie, the remote record wins because it comes first.
        let largest = match (remote, local) {
            (Some(remote), Some(local)) if local.timestamp > remote.timestamp => Some(local),
            _ => remote.or(local),
        };
        Ok(self.record_if_visible(largest, end, isolation)?)
    }

    /// Treats a record that is not committed yet as missing. `end` is the end offset from before the search.
    fn record_if_visible(
        &self,
        record: Option<TimestampAndOffset>,
        end: Result<Offset, ErrorCode>,
        isolation: FetchIsolation,
    ) -> Result<Option<TimestampAndOffset>, ErrorCode> {
        match record {
            Some(record) if record.offset < self.known_end(isolation) => Ok(Some(record)),
            _ => end.map(|_| None),
        }
    }

    /// Reads batches that exist only in the object store, along with their aborted transactions, as a Fetch request
    /// does. The batches are empty if the store is slow or throttled.
    ///
    /// # Errors
    /// OFFSET_OUT_OF_RANGE if the records were deleted, KAFKA_STORAGE_ERROR or CORRUPT_MESSAGE.
    pub async fn fetch_remote(
        &self,
        offset: Offset,
        max_bytes: usize,
        read_committed: bool,
    ) -> Result<(Bytes, Vec<AbortedTxn>), ErrorCode> {
        let remote_segments = self.remote_segments.as_ref().ok_or(ErrorCode::KAFKA_STORAGE_ERROR)?;
        let fetched = remote_segments.fetch(&self.partition, RemoteFetch { offset, max_bytes, read_committed }).await?;
        Ok((fetched.records, fetched.aborted))
    }

    /// Returns the remote segments if the partition's first records exist only in the object store.
    fn remote_segments(&self) -> Option<&RemoteSegments> {
        let remote_segments = self.remote_segments.as_deref()?;
        if self.partition.has_remote_records() { Some(remote_segments) } else { None }
    }
}

impl Broker {
    /// Returns the offset lookups of a partition that this broker leads.
    ///
    /// # Errors
    /// The errors of [`Broker::open_partition`], and NOT_LEADER_OR_FOLLOWER unless this broker is the leader.
    pub async fn leader_offsets(&self, topic: &str, index: i32) -> Result<PartitionOffsets, ErrorCode> {
        PartitionOffsets::of_leader(&self.partitions, topic, index).await
    }
}
