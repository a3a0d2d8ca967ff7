//! Reads records from the store for Fetch and ListOffsets.

use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strandline_common::ids::{Offset, Timestamp};
use strandline_config::broker as key;
use strandline_log::{AbortedTxn, SkipSearch, TimestampAndOffset};
use strandline_protocol::ErrorCode;
use strandline_record::batches;
use strandline_replica::Partition;
use strandline_tiered::{RemoteLog, RemoteLogState, RemoteSegment, RemoteStorageError};

use super::{RemoteSegments, RemoteTransferDirection};
use crate::TimestampLookup;

/// How long a response waits for the store if it already has records from other partitions. This is enough for a cache
/// hit or a local directory. A slower read continues in the background, and the next request gets its result.
pub(crate) const WAIT_WITH_OTHERS: Duration = Duration::from_millis(25);

/// Records from the store.
#[derive(Debug, Clone, Default)]
pub(crate) struct RemoteRecords {
    /// Whole batches, as they were written.
    pub(crate) records: Bytes,
    /// The aborted transactions in these batches, for `read_committed` fetches.
    pub(crate) aborted: Vec<AbortedTxn>,
}

/// The parameters of a remote fetch for one partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RemoteFetch {
    /// The first offset.
    pub(crate) offset: Offset,
    /// The maximum number of bytes. At least one batch is always returned.
    pub(crate) max_bytes: usize,
    /// Whether to look for aborted transactions.
    pub(crate) read_committed: bool,
}

/// The end of a partition's records in the object store.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RemoteLogEnd {
    pub(crate) end_offset: Offset,
    pub(crate) last_leader_epoch: i32,
}

impl RemoteSegments {
    /// Returns records that exist only in the store. The result is empty if the store is slower than
    /// `remote.fetch.max.wait.ms` or the quota is exceeded, and the consumer then retries.
    ///
    /// # Errors
    /// OFFSET_OUT_OF_RANGE if the offset has been deleted from the store, KAFKA_STORAGE_ERROR if the store cannot be
    /// read, or CORRUPT_MESSAGE if the batch is damaged.
    pub(crate) async fn fetch(&self, partition: &Partition, request: RemoteFetch) -> Result<RemoteRecords, ErrorCode> {
        if self.traffic.free_at(RemoteTransferDirection::Read, self.node.clock.monotonic()).is_some() {
            return Ok(RemoteRecords::default());
        }

        let read = tokio::select! {
            biased;
            read = self.read(partition, request) => read,
            () = self.node.socket_clock.sleep(self.fetch_wait()) => return Ok(RemoteRecords::default()),
        };

        match read {
            Ok(Some(found)) => {
                self.traffic.record(RemoteTransferDirection::Read, found.records.len(), self.node.clock.monotonic());
                Ok(found)
            }
            Ok(None) => Err(ErrorCode::OFFSET_OUT_OF_RANGE),
            Err(error) => {
                let id = partition.id();
                let offset = request.offset;
                tracing::warn!(partition = %id, offset, %error, "could not read from the object store");

                let RemoteStorageError::CorruptBatch { object, .. } = &error else {
                    return Err(ErrorCode::KAFKA_STORAGE_ERROR);
                };
                // Evict the object, because only the cached copy may be damaged, or the object may be restored later.
                self.cache.evict(object);
                Err(ErrorCode::CORRUPT_MESSAGE)
            }
        }
    }

    /// Returns how long a client's request waits for the store (`remote.fetch.max.wait.ms`).
    pub(crate) fn fetch_wait(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.node.values().get(key::REMOTE_FETCH_MAX_WAIT_MS)).unwrap_or(0))
    }

    /// Returns a remote log state that covers all of the partition's undeleted records before `end`.
    ///
    /// # Errors
    /// [`RemoteStorageError::Behind`] if the store is missing those records. A client must not mistake that for a
    /// deletion and skip them.
    async fn state_up_to(&self, partition: &Partition, end: Offset) -> Result<Arc<RemoteLogState>, RemoteStorageError> {
        let covers_end = |state: &RemoteLogState| state.covered_end().max(partition.log_start_offset()) >= end;
        let state = self.states.get(partition, covers_end).await?;
        if !covers_end(&state) {
            return Err(RemoteStorageError::Behind(format!(
                "{} ends at offset {}",
                self.files.url(),
                state.covered_end()
            )));
        }
        Ok(state)
    }

    /// Reads records from the store. If an object is missing, reloads the remote log state and retries once.
    async fn read(
        &self,
        partition: &Partition,
        request: RemoteFetch,
    ) -> Result<Option<RemoteRecords>, RemoteStorageError> {
        let state = self.state_up_to(partition, request.offset.saturating_add(1)).await?;
        match self.read_from_state(&state, partition, request).await {
            // Retention may have deleted the segment since this replica read the state.
            Err(error) if error.is_missing() => {
                // Rejecting the cached state forces a reload.
                self.states.get(partition, |_| false).await?;
                let state = self.state_up_to(partition, request.offset.saturating_add(1)).await?;
                self.read_from_state(&state, partition, request).await
            }
            read => read,
        }
    }

    /// Reads from the remote segments that `state` lists, and prefetches what follows. Returns `None` if they do not
    /// contain the offset.
    async fn read_from_state(
        &self,
        state: &Arc<RemoteLogState>,
        partition: &Partition,
        request: RemoteFetch,
    ) -> Result<Option<RemoteRecords>, RemoteStorageError> {
        let RemoteFetch { offset, max_bytes, read_committed } = request;
        if offset < state.log_start {
            return Ok(None);
        }

        let log = RemoteLog { state, reader: &self.cache };
        let min_one_batch = true;
        let Some(records) = log.read(offset, max_bytes, min_one_batch).await? else { return Ok(None) };

        let last_batch = batches(&records).filter_map(Result::ok).last();
        let end_offset = last_batch.map_or(offset, |batch| batch.next_offset());
        let current = state.segments.partition_point(|segment| segment.end < end_offset);
        self.cache.prepare_next(&state.segments[current..], offset..end_offset, max_bytes);

        let mut aborted = Vec::new();
        if read_committed {
            aborted = log.aborted(offset, end_offset).await?;
            // An abort marker may be in a segment that has not been uploaded yet.
            for txn in partition.log_reader().aborted_transactions(offset, end_offset) {
                if !aborted.iter().any(|known| known.last_offset == txn.last_offset) {
                    aborted.push(txn);
                }
            }
        }

        Ok(Some(RemoteRecords { records, aborted }))
    }

    /// Runs `lookup` on a partition's remote log state, until at most `deadline`. If an object is missing, reloads the
    /// state and retries once.
    async fn look_up_remote_state<T, F: Future<Output = Result<T, RemoteStorageError>>>(
        &self,
        partition: &Partition,
        deadline: Duration,
        lookup: impl Fn(Arc<RemoteLogState>) -> F,
    ) -> Result<T, ErrorCode> {
        let found = async {
            let state = self.state_up_to(partition, partition.local_log_start_offset()).await?;
            match lookup(state).await {
                // Retention may have deleted the segment since this replica read the state.
                Err(error) if error.is_missing() => {
                    // Rejecting the cached state forces a reload.
                    self.states.get(partition, |_| false).await?;
                    lookup(self.state_up_to(partition, partition.local_log_start_offset()).await?).await
                }
                found => found,
            }
        };

        tokio::select! {
            biased;
            found = found => found.map_err(|error| {
                tracing::warn!(partition = %partition.id(), %error, "could not look up an offset in the object store");
                ErrorCode::KAFKA_STORAGE_ERROR
            }),
            () = self.node.socket_clock.sleep_until(deadline) => Err(ErrorCode::REQUEST_TIMED_OUT),
        }
    }

    /// Returns the first record in the store at or after both `timestamp` and the log start offset.
    ///
    /// # Errors
    /// KAFKA_STORAGE_ERROR, or REQUEST_TIMED_OUT once the socket clock reaches `deadline`.
    pub(crate) async fn find_time(
        &self,
        partition: &Partition,
        timestamp: Timestamp,
        deadline: Duration,
    ) -> Result<TimestampLookup, ErrorCode> {
        let lookup = |state: Arc<RemoteLogState>| async move {
            let log = RemoteLog { state: &state, reader: &self.cache };
            // The stored log start offset lags behind DeleteRecords.
            let log_start = partition.log_start_offset().max(state.log_start);
            let mut record = log.find_time(timestamp, 0).await?;

            let has_deleted_match = record.is_some_and(|record| record.offset < log_start);
            if has_deleted_match {
                record = log.find_time(timestamp, log_start).await?;
            }
            Ok(TimestampLookup { record, has_deleted_match })
        };
        self.look_up_remote_state(partition, deadline, lookup).await
    }

    /// Returns the offsets in the store that a time range scan can skip.
    ///
    /// # Errors
    /// The same as for [`RemoteSegments::find_time`].
    pub(crate) async fn skippable_offsets(
        &self,
        partition: &Partition,
        search: &SkipSearch,
        deadline: Duration,
    ) -> Result<Vec<Range<Offset>>, ErrorCode> {
        let lookup = |state: Arc<RemoteLogState>| async move {
            RemoteLog { state: &state, reader: &self.cache }.skippable_offsets(search.clone()).await
        };
        self.look_up_remote_state(partition, deadline, lookup).await
    }

    /// Returns the first record with the largest timestamp in the store.
    ///
    /// # Errors
    /// The same as for [`RemoteSegments::find_time`].
    pub(crate) async fn largest_timestamp(
        &self,
        partition: &Partition,
        deadline: Duration,
    ) -> Result<Option<TimestampAndOffset>, ErrorCode> {
        let lookup = |state: Arc<RemoteLogState>| async move {
            RemoteLog { state: &state, reader: &self.cache }.largest_timestamp().await
        };
        self.look_up_remote_state(partition, deadline, lookup).await
    }

    /// Returns the size in bytes of a leader's records that exist only in the store. A segment that is partly on local
    /// disk is prorated by offset.
    ///
    /// # Errors
    /// The same as for [`RemoteSegments::find_time`].
    pub(crate) async fn remote_size(&self, partition: &Partition, deadline: Duration) -> Result<i64, ErrorCode> {
        let start = partition.log_start_offset();
        let end = partition.local_log_start_offset();
        if start >= end {
            return Ok(0);
        }

        let size = |segment: &RemoteSegment| {
            let share = (segment.end.min(end) - segment.start) as f64 / (segment.end - segment.start) as f64;
            (segment.bytes as f64 * share) as i64
        };
        let is_remote = |segment: &&RemoteSegment| segment.end > start && segment.start < end;

        let sum = |state: Arc<RemoteLogState>| ready(Ok(state.segments.iter().filter(is_remote).map(size).sum()));
        self.look_up_remote_state(partition, deadline, sum).await
    }

    /// Returns the end of the partition in the store, or `None` if it has no records.
    ///
    /// # Errors
    /// The same as for [`RemoteSegments::find_time`].
    pub(crate) async fn copied_to(
        &self,
        partition: &Partition,
        deadline: Duration,
    ) -> Result<Option<RemoteLogEnd>, ErrorCode> {
        let end = |state: Arc<RemoteLogState>| {
            ready(Ok(state
                .end()
                .map(|end_offset| RemoteLogEnd { end_offset, last_leader_epoch: state.epoch_of(end_offset - 1) })))
        };
        self.look_up_remote_state(partition, deadline, end).await
    }
}
