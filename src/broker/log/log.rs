//! [`Log`]: one partition's batches, from its log start offset to its log end offset.
//!
//! A log has one writer ([`Log`], `&mut self`) and any number of concurrent [`LogReader`]s. They share a view that
//! contains the list of segments and the published size. The view is replaced atomically, under a lock that is held
//! only to copy a few words. Data read through a view stays valid regardless of later writes, because a segment's
//! published bytes never change and a removed segment stays alive while a reader uses it.
//!
//! The methods are grouped by operation: [`append`](super::append), [`read`](super::read), [`roll`](super::roll)
//! (segments, flushing, closing), [`retention`](super::retention), [`truncate`](super::truncate),
//! [`recovery`](super::recovery) (opening).

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::RwLock;
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp, TopicPartition, Uuid};

use super::aborted_txns::AbortedTxnList;
use super::column_cache::LogChunks;
use super::config::LogConfig;
use super::durability::JournalLink;
use super::error::StorageError;
use super::fs::file_cache::FileCache;
use super::journal::Journal;
use super::leader_epoch::LeaderEpochs;
use super::manifest::ManifestState;
use super::page_cache::LogReaderPositions;
use super::partition_metadata;
use super::pending_deletions::PendingDeletions;
use super::producer_state::{EndedTxn, GapRetryWindow, ProducerStates};
use super::segment::{Segment, SegmentConfig};
use super::verification::TxnVerifications;

/// The writer of one partition's on-disk log.
#[derive(Debug)]
pub struct Log {
    pub(super) partition: TopicPartition,
    pub(super) dir: PathBuf,
    pub(super) file_cache: FileCache,
    pub(super) config: LogConfig,
    pub(super) shared: Arc<SharedLogState>,
    pub(super) segments: Vec<Arc<Segment>>,
    /// After removing entries, call [`Log::publish_segments`].
    pub(super) aborted_txns: AbortedTxnList,
    pub(super) active: ActiveSegment,
    pub(super) producers: ProducerStates,
    pub(super) gap_retries: GapRetryWindow,
    /// The first batches of transactions that are awaiting verification by the coordinator.
    pub(super) verifications: TxnVerifications,
    pub(super) epochs: LeaderEpochs,
    /// The first offset that can be read.
    pub(super) log_start: Offset,
    /// The first offset on this disk. In a tiered log, earlier records are in the object store.
    pub(super) local_log_start: Offset,
    pub(super) log_end: Offset,
    /// The records before this offset are known to be in the object store, so they may be deleted from this disk.
    pub(super) copied_to: Offset,
    /// Everything before this offset is synced.
    pub(super) recovery_point: Offset,
    /// Everything before this offset survives a power loss ([`durability`](super::durability)).
    pub(super) stored_end: Offset,
    /// No transactional batch or marker follows this offset.
    pub(super) transactional_end: Offset,
    /// The journal of the data directory that opened this log.
    pub(super) journal: Weak<Journal>,
    pub(super) journal_link: Option<JournalLink>,
    /// Whether the log is in an object store, where only an upload stores records.
    pub(super) is_remote: bool,
    /// Whether a file removal or truncation is unsynced and could be undone by a power loss. The next broker would not
    /// detect that, because it trusts a cleanly closed log.
    pub(super) unsynced_removal: bool,
    /// The number of truncations since the log was opened.
    pub(super) truncation_count: u64,
    pub(super) has_failed: bool,
    /// The offset of the last producer snapshot; -1 if there is no valid one.
    pub(super) snapshot_at: Offset,
    /// Whether the log is closed. Writes are then rejected, because they would be missing from the producer snapshot
    /// and the indexes, which the next broker trusts.
    pub(super) is_closed: bool,
    /// Whether a failed write left a torn tail, beyond the published bytes, that has not been truncated yet.
    pub(super) has_torn_tail: bool,
    /// The log is compacted up to this offset. The part after it is dirty.
    pub(super) cleaned_to: Offset,
    pub(super) manifest: ManifestState,
    pub(super) pending_deletions: PendingDeletions,
}

impl Drop for Log {
    fn drop(&mut self) {
        self.segments.iter().for_each(|segment| segment.mark_unowned());
        self.shared.chunks.close();
    }
}

/// The writer's bookkeeping for the active segment.
#[derive(Debug, Clone, Copy)]
pub(super) struct ActiveSegment {
    /// Bytes appended since the last index entry.
    pub(super) bytes_since_index_entry: usize,
    /// The largest timestamp of the first batch. `segment.ms` is counted from it.
    pub(super) first_timestamp: Option<Timestamp>,
    /// When the segment was created.
    pub(super) created_at: Timestamp,
    /// Whether preallocation of the next segment has been requested.
    pub(super) has_reserved_next: bool,
    /// The segment's size at its last checkpoint.
    pub(super) checkpointed_size: u64,
    /// How many consecutive checkpoints have found unsynced records.
    pub(super) unsynced_checkpoints: u32,
}

impl ActiveSegment {
    /// Returns the state of an empty segment.
    pub(super) fn new(created_at: Timestamp) -> ActiveSegment {
        ActiveSegment {
            bytes_since_index_entry: 0,
            first_timestamp: None,
            created_at,
            has_reserved_next: false,
            checkpointed_size: 0,
            unsynced_checkpoints: 0,
        }
    }

    /// Returns the state of an existing segment. The distance to its last index entry is unknown, so the next batch is
    /// always indexed.
    pub(super) fn reopened(created: Timestamp) -> ActiveSegment {
        ActiveSegment { bytes_since_index_entry: usize::MAX / 2, ..ActiveSegment::new(created) }
    }
}

/// The state that the writer publishes to readers.
#[derive(Debug)]
pub(super) struct SharedLogState {
    pub(super) view: RwLock<LogReadSnapshot>,
    pub(super) readers: Arc<LogReaderPositions>,
    pub(super) chunks: Arc<LogChunks>,
}

/// A consistent view of the log.
#[derive(Debug, Clone)]
pub(super) struct LogReadSnapshot {
    pub(super) segments: Arc<[Arc<Segment>]>,
    pub(super) aborted_txns: AbortedTxnList,
    pub(super) active_size: u64,
    pub(super) log_start: Offset,
    pub(super) local_log_start: Offset,
    pub(super) log_end: Offset,
    /// The start of the first open transaction, or the log end offset.
    pub(super) last_stable: Offset,
    /// The completed transactions whose markers may not be replicated yet.
    pub(super) ended_txns: Option<Arc<[EndedTxn]>>,
}

impl LogReadSnapshot {
    /// Returns the last stable offset: every transaction that starts before it has its marker below `high_watermark`.
    /// An unreplicated marker does not count, because it could be lost in a leader change.
    pub(super) fn last_stable_below(&self, high_watermark: Offset) -> Offset {
        let undecided =
            self.ended_txns.iter().flat_map(|ended| ended.iter()).filter(|txn| txn.marker_offset >= high_watermark);
        let undecided = undecided.map(|txn| txn.first_offset).min().unwrap_or(Offset::MAX);
        high_watermark.min(self.last_stable).min(undecided).max(self.log_start)
    }
}

/// Reads a log. Clones are cheap and can be used while the writer appends.
#[derive(Debug, Clone)]
pub struct LogReader {
    pub(super) shared: Arc<SharedLogState>,
    pub(super) check_crcs: bool,
    pub(super) stop_offset: Offset,
}

/// The options for opening a log.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// The partition that the log stores.
    pub partition: TopicPartition,
    /// The log's directory, which is created if it is missing.
    pub dir: PathBuf,
    /// The log's configuration.
    pub config: LogConfig,
    /// The cache of open files.
    pub file_cache: FileCache,
    /// From `recovery-point-offset-checkpoint`: everything before this offset is synced. 0 if unknown.
    pub recovery_point: Offset,
    /// From `log-start-offset-checkpoint`: the log start offset, if it is inside the first segment. 0 if unknown.
    pub log_start_offset: Offset,
    /// From `cleaner-offset-checkpoint`: the log is compacted up to this offset. 0 if unknown.
    pub cleaned_to: Offset,
    /// Whether the previous broker closed the log cleanly, in which case its files are trusted.
    pub was_clean: bool,
    /// The current time.
    pub now: Timestamp,
}

impl Log {
    /// The partition that the log stores.
    pub fn partition(&self) -> &TopicPartition {
        &self.partition
    }

    /// The log's directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns a reader of the log.
    pub fn reader(&self) -> LogReader {
        LogReader { shared: Arc::clone(&self.shared), check_crcs: true, stop_offset: Offset::MAX }
    }

    /// The log's configuration.
    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    /// Replaces the configuration. The active segment's memory map keeps its current length.
    ///
    /// If tiering is disabled, the log start offset advances to the local log start offset.
    pub fn set_config(&mut self, config: LogConfig) {
        self.config = config;
        if self.config.tiered.is_none() && self.log_start < self.local_log_start {
            self.delete_records(self.local_log_start);
        }
    }

    /// The first offset that can be read.
    pub fn log_start_offset(&self) -> Offset {
        self.log_start
    }

    /// The offset of the next record.
    pub fn log_end_offset(&self) -> Offset {
        self.log_end
    }

    /// Returns the start of the first open transaction, or the log end offset. `read_committed` consumers read up to
    /// this offset.
    pub fn last_stable_offset(&self) -> Offset {
        self.producers.first_open_txn().unwrap_or(self.log_end).max(self.log_start)
    }

    /// Stops tracking completed transactions whose markers are below `high_watermark`. Until then, they hold back
    /// `read_committed` consumers.
    pub fn release_replicated_txns(&mut self, high_watermark: Offset) {
        if !self.producers.ended_txns().is_empty() {
            self.producers.release_replicated_txns(high_watermark);
        }
    }

    /// The offset before which everything is fsynced. It is saved in `recovery-point-offset-checkpoint`.
    pub fn recovery_point(&self) -> Offset {
        self.recovery_point
    }

    /// The offset up to which the log is compacted. It is saved in `cleaner-offset-checkpoint`.
    pub fn cleaned_to(&self) -> Offset {
        self.cleaned_to
    }

    /// Returns the size of all batches in bytes.
    pub fn size(&self) -> u64 {
        self.segments.iter().map(|segment| segment.size()).sum()
    }

    /// Returns the number of segments.
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// The state of the log's producers, for DescribeProducers.
    pub fn producers(&self) -> &ProducerStates {
        &self.producers
    }

    /// The start offset of each leader epoch.
    pub fn leader_epochs(&self) -> &LeaderEpochs {
        &self.epochs
    }

    /// Records that a new leader epoch starts at the log end offset.
    pub fn assign_leader_epoch(&mut self, epoch: LeaderEpoch) {
        self.epochs.assign(epoch, self.log_end);
    }

    /// Records that this replica took over as the leader at `time`, which makes sequence gaps retriable for a short
    /// period.
    pub fn record_leader_change(&mut self, time: Timestamp) {
        self.gap_retries = GapRetryWindow::open(time, self.config.producer_id_expiration_ms);
    }

    /// Removes producers that were inactive for `producer.id.expiration.ms`.
    pub fn expire_producers(&mut self, now: Timestamp) {
        self.producers.expire(now, self.config.producer_id_expiration_ms);
        self.gap_retries.expire(now);
        self.verifications.expire(now, self.config.producer_id_expiration_ms);
    }

    /// Returns the producer state mutably, so that tests can corrupt it.
    #[cfg(any(test, feature = "test-util"))]
    pub fn producers_mut(&mut self) -> &mut ProducerStates {
        &mut self.producers
    }

    /// Returns whether an earlier write failed and could not be undone. Reads still work. Appends are rejected until
    /// the partial write can be truncated or, after more serious failures, until the log is reopened.
    pub fn has_failed(&self) -> bool {
        self.has_failed || self.has_torn_tail
    }

    /// Returns whether the log was closed or deleted. Reads still work, but writes are rejected.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Returns the topic id in `partition.metadata`, or `None` if the file is missing or invalid.
    pub fn topic_id(&self) -> Result<Option<Uuid>, StorageError> {
        partition_metadata::read(self.file_cache.fs().as_ref(), &self.dir)
    }

    /// Writes `partition.metadata`.
    pub fn set_topic_id(&self, topic_id: Uuid) -> Result<(), StorageError> {
        partition_metadata::write(self.file_cache.fs().as_ref(), &self.dir, topic_id)
    }

    /// Returns the assignment epoch in `partition.metadata`, or `None` if no reassignment created this log.
    pub fn assignment_epoch(&self) -> Result<Option<i32>, StorageError> {
        partition_metadata::read_assignment_epoch(self.file_cache.fs().as_ref(), &self.dir)
    }

    /// Writes `partition.metadata` for a new log that a reassignment has added in `partition_epoch`.
    pub fn set_assignment(&self, topic_id: Uuid, partition_epoch: i32) -> Result<(), StorageError> {
        partition_metadata::write_assignment(self.file_cache.fs().as_ref(), &self.dir, topic_id, partition_epoch)
    }

    /// Returns whether a failed write could not be undone, so that the log must be reopened.
    pub fn needs_reopening(&self) -> bool {
        self.has_failed
    }

    /// Moves the log's files to the new directory `to`. Records that have already been read stay valid.
    ///
    /// # Errors
    /// File system errors. Some files may have moved ([`move_log`](crate::ownership::move_log)), but the log keeps
    /// using its old directory.
    pub fn rename_dir(&mut self, to: PathBuf) -> Result<(), StorageError> {
        self.shared.chunks.remove_all();

        let fs = self.file_cache.fs().as_ref();
        let mut deletion_dir = self.pending_deletions.lock_dir();
        if let Err(error) = crate::ownership::move_log(fs, &self.dir, &to) {
            // If some files have moved, an append could recreate the active segment with a hole.
            self.has_failed |= matches!(fs.stat(&to), Ok(Some(_)));
            return Err(StorageError::io("renaming", &self.dir)(error));
        }

        self.segments.iter().for_each(|segment| segment.set_dir(&to));
        deletion_dir.clone_from(&to);
        self.dir = to;
        Ok(())
    }

    /// The part of the configuration that a new segment needs.
    pub(super) fn segment_config(&self) -> SegmentConfig {
        segment_config(&self.config)
    }

    /// The active segment.
    pub(super) fn active_segment(&self) -> &Arc<Segment> {
        // Opening creates a segment if there is none, and no operation leaves the list empty.
        self.segments.last().unwrap_or_else(|| unreachable!("a log has a segment"))
    }

    /// Publishes the current offsets and size to readers.
    pub(super) fn publish(&self) {
        let last_stable = self.last_stable_offset();
        let ended = self.ended_txns();

        let mut view = self.shared.view.write();
        view.ended_txns = ended;
        view.active_size = self.active_segment().size();
        view.log_start = self.log_start;
        view.local_log_start = self.local_log_start;
        view.log_end = self.log_end;
        view.last_stable = last_stable;
    }

    /// Publishes a changed list of segments or aborted transactions to readers.
    pub(super) fn publish_segments(&self) {
        let view = LogReadSnapshot {
            segments: self.segments.as_slice().into(),
            aborted_txns: self.aborted_txns.clone(),
            active_size: self.active_segment().size(),
            log_start: self.log_start,
            local_log_start: self.local_log_start,
            log_end: self.log_end,
            last_stable: self.last_stable_offset(),
            ended_txns: self.ended_txns(),
        };
        let old = std::mem::replace(&mut *self.shared.view.write(), view.clone());
        self.shared.chunks.remove_outdated(&old.segments, &view);
    }

    fn ended_txns(&self) -> Option<Arc<[EndedTxn]>> {
        let ended = self.producers.ended_txns();
        (!ended.is_empty()).then(|| ended.into())
    }

    /// Checks that the log is writable, and truncates any torn tail so that it cannot remain beyond the next write.
    ///
    /// # Errors
    /// Fails if the log is closed or has failed, or if the disk still rejects writes.
    pub(super) fn prepare_for_write(&mut self) -> Result<(), StorageError> {
        self.check_writable()?;
        if self.has_torn_tail {
            let segment = self.active_segment();
            segment.truncate_unpublished().map_err(StorageError::io("cutting", &segment.path()))?;
            self.has_torn_tail = false;
        }
        Ok(())
    }

    /// Returns an error if the log was closed or its files are in an unknown state.
    pub(super) fn check_writable(&self) -> Result<(), StorageError> {
        self.check_synced()?;
        if self.is_closed { Err(StorageError::Closed(self.dir.clone())) } else { Ok(()) }
    }

    /// Returns an error if the log has failed. After a failed fsync, nothing may be reported as durable.
    pub(super) fn check_synced(&self) -> Result<(), StorageError> {
        if self.has_failed { Err(StorageError::Failed(self.dir.clone())) } else { Ok(()) }
    }
}

/// The part of a configuration that a segment needs.
pub(super) fn segment_config(config: &LogConfig) -> SegmentConfig {
    SegmentConfig { map_len: config.map_len(), index_interval: config.index_interval_bytes }
}
