//! The log's interface to tiered storage: selecting segments to upload, and restarting a log after its uploaded
//! records.
//!
//! ```text
//!   log start         local start          copied to              log end
//!   |-- object store --|-- both ------------|-- this disk ---------|
//! ```
//! A closed segment is uploaded only once its records are synced, so the object store never contains records that this
//! disk could lose. Replicas may have different segment boundaries, so each upload starts where the previous upload
//! ended, in the middle of a segment if necessary. That is always a batch boundary, because all replicas have the same
//! batches.
//!
//! Crash: the uploaded offset is not persisted. It is reloaded from the object store, and no uploaded segment is
//! deleted locally until then.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_record::EndTxnMarker;

use super::append::{AppendOptions, AppendOrigin};
use super::error::{FileCorruption, StorageError};
use super::fs::file_cache::FileCache;
use super::fs::{FsyncMode, replace_file};
use super::leader_epoch::{LeaderEpochEntry, LeaderEpochs};
use super::log::Log;
use super::producer_recovery::{MissingSnapshot, ProducerFileNotes, find_producers};
use super::producer_snapshot;
use super::producer_state::{ProducerStateEntry, ProducerStates};
use super::retention::largest_timestamp;
use super::segment::Segment;
use super::time_bounds::TimeBlock;
use super::transaction_index::AbortedTxn;
use super::verification::TxnVerificationGuard;

/// The offset range, size and age of a local segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The base offset.
    pub start: Offset,
    /// The offset after the last record.
    pub end: Offset,
    /// The size in bytes.
    pub bytes: u64,
    /// The maximum record timestamp.
    pub max_timestamp: Timestamp,
    /// Whether the segment is closed and fully synced.
    pub is_closed: bool,
}

/// A job that reads a closed segment for upload, without access to the log.
#[derive(Debug)]
pub struct SegmentUploadJob {
    segments: Vec<Arc<Segment>>,
    file_cache: FileCache,
    dir: PathBuf,
    from: Offset,
    end: Offset,
    epochs: Vec<LeaderEpochEntry>,
    aborted: Vec<AbortedTxn>,
}

/// The contents of a closed segment, ready to upload.
#[derive(Debug, Clone)]
pub struct ClosedSegment {
    /// The first offset.
    pub start: Offset,
    /// The offset after the last record.
    pub end: Offset,
    /// The batches, as a slice of the mapped file.
    pub batches: Bytes,
    /// The leader epochs from the log start offset to the segment's end.
    pub epochs: Vec<LeaderEpochEntry>,
    /// The aborted transactions that overlap the segment. All of them are complete.
    pub aborted: Vec<AbortedTxn>,
    /// The producer state at the end of the segment, encoded as a producer snapshot.
    pub producers: Vec<u8>,
    /// The time bounds of the segment's offsets, in order.
    pub time_blocks: Vec<TimeBlock>,
}

/// What a leader needs to rewrite the transaction markers that were lost with its disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MarkersToRewrite {
    /// The leader's epoch.
    pub leader_epoch: LeaderEpoch,
    /// The aborted transactions of the last uploaded segment.
    pub aborted_txns: Vec<AbortedTxn>,
}

/// The initial state of a local log whose earlier records are in the object store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TieredLogStart {
    /// The first offset that can be read.
    pub log_start: Offset,
    /// The first offset on this disk.
    pub offset: Offset,
    /// The leader epochs from `log_start` to `offset`.
    pub epochs: Vec<LeaderEpochEntry>,
    /// The producer state at `offset`, encoded as a producer snapshot.
    pub producers: Vec<u8>,
    /// Set for a leader. A segment is only uploaded once its transactions are complete, but their markers may have been
    /// lost with the disk, so the leader rewrites them.
    pub markers: Option<MarkersToRewrite>,
}

impl TieredLogStart {
    /// Returns the start of a log whose records before `offset` were deleted.
    pub fn empty(offset: Offset) -> TieredLogStart {
        let producers = producer_snapshot::encode(&ProducerStates::new());
        TieredLogStart { log_start: offset, offset, epochs: Vec::new(), producers, markers: None }
    }

    /// Discards producer epochs and sequence numbers, keeping only open transactions. Used when the records come from
    /// another incarnation of the topic, whose producer ids this cluster may reuse.
    ///
    /// # Errors
    /// Fails if the producer snapshot is corrupt.
    pub fn forget_producers(&mut self) -> Result<(), FileCorruption> {
        let mut open = ProducerStates::new();
        for (id, entry) in producer_snapshot::decode(&self.producers)?.describe() {
            if let ProducerStateEntry { current_txn_first_offset: first @ Some(_), last_timestamp, .. } = *entry {
                let new = ProducerStateEntry::default();
                open.restore(
                    id,
                    ProducerStateEntry { epoch: 0, last_timestamp, current_txn_first_offset: first, ..new },
                );
            }
        }
        self.producers = producer_snapshot::encode(&open);
        Ok(())
    }
}

impl SegmentUploadJob {
    /// Reads the segment. Blocks on disk I/O.
    ///
    /// # Errors
    /// File system errors, including when the segment has been deleted since the job was created.
    pub fn read(self) -> Result<ClosedSegment, StorageError> {
        let SegmentUploadJob { segments, file_cache, dir, from, end, epochs, aborted } = self;
        let found = find_producers(
            &file_cache,
            &dir,
            &segments,
            end,
            MissingSnapshot::ReplayLog,
            &mut ProducerFileNotes::default(),
        )?;
        let producers = producer_snapshot::encode(&found.states);

        let Some(segment) = segments.last() else { unreachable!("a job has the segment to copy") };
        let failed = |source| StorageError::Io { what: "reading", path: segment.path(), source };
        segment.verify(from).map_err(failed)?;
        let position = segment.find(from).map_err(failed)?.map_or(segment.size(), |batch| batch.position.into());
        let batches = segment.slice(position, segment.size()).map_err(failed)?;

        segment.rebuild_time_bounds(&(from..end), &|| false);
        let time_blocks = segment.time_bounds.blocks();
        Ok(ClosedSegment { start: from, end, batches, epochs, aborted, producers, time_blocks })
    }
}

impl Log {
    /// Records that everything before `offset` has been uploaded, which allows those segments to be deleted locally.
    pub fn set_copied_to(&mut self, offset: Offset) {
        self.copied_to = offset;
    }

    /// Returns the oldest segment's end offset if local retention would delete that segment, but it is not known to be
    /// uploaded.
    pub fn needs_copied_to(&self, now: Timestamp) -> Option<Offset> {
        let first = &self.segments[0];
        let next = self.segments.get(1)?;
        let retention = self.config.local_retention();
        let is_large = retention.bytes.is_some_and(|limit| self.size().saturating_sub(limit) >= first.size());
        let is_old = || {
            retention.ms.is_some_and(|limit| {
                largest_timestamp(first, now).is_ok_and(|newest| now.saturating_sub(newest) > limit)
            })
        };
        (next.base_offset() > self.copied_to && (is_large || is_old())).then(|| next.base_offset())
    }

    /// Returns the non-empty local segments, oldest first.
    ///
    /// # Errors
    /// File system errors, and known damage, which must not be uploaded.
    pub fn segment_infos(&self, now: Timestamp) -> Result<Vec<SegmentInfo>, StorageError> {
        if let Some(damage) = self.damage() {
            return Err(StorageError::Io { what: "uploading", path: self.dir.clone(), source: damage.into() });
        }

        let last = self.segments.len() - 1;
        let mut infos = Vec::new();
        for (index, segment) in self.segments.iter().enumerate().filter(|(_, segment)| segment.size() > 0) {
            let end = self.segments.get(index + 1).map_or(self.log_end, |next| next.base_offset());
            infos.push(SegmentInfo {
                start: segment.base_offset(),
                end,
                bytes: segment.size(),
                max_timestamp: largest_timestamp(segment, now)?,
                is_closed: index < last && end <= self.recovery_point,
            });
        }
        Ok(infos)
    }

    /// Returns a job that reads the closed segment containing offset `from`, starting at that offset. Returns `None` if
    /// there is no such segment.
    pub fn copy_job(&self, from: Offset) -> Option<SegmentUploadJob> {
        let index = self.segments.partition_point(|segment| segment.base_offset() <= from).checked_sub(1)?;
        let end = self.segments.get(index + 1)?.base_offset();

        let aborted = self.aborted_txns.read();
        // Include transactions whose marker is in a later segment, which has not been uploaded yet.
        let overlaps = |txn: &&AbortedTxn| txn.first_offset < end && txn.last_offset >= from;
        let aborted = aborted.iter().filter(overlaps).copied().collect();

        let mut epochs = self.epochs.clone();
        epochs.truncate_from_end(end);
        (from < end).then(|| SegmentUploadJob {
            segments: self.segments[..=index].to_vec(),
            file_cache: self.file_cache.clone(),
            dir: self.dir.clone(),
            from,
            end,
            epochs: epochs.entries().to_vec(),
            aborted,
        })
    }

    /// Removes all local records, and restarts the log after the records in the object store.
    ///
    /// # Errors
    /// After an error, the log may be only partly reset, and must be reopened.
    pub fn restart_after_remote_log(&mut self, start: &TieredLogStart, now: Timestamp) -> Result<(), StorageError> {
        let TieredLogStart { log_start, offset, epochs, producers, markers } = start;
        self.restart(*offset, *log_start, now)?;

        let mut known = LeaderEpochs::from_entries(epochs);
        known.truncate_from_end(*offset);
        self.epochs = known;

        let path = producer_snapshot::path(&self.dir, *offset);
        replace_file(self.file_cache.fs().as_ref(), &path, producers, FsyncMode::Synced)
            .map_err(StorageError::io("writing", &path))?;
        self.epochs.flush(self.file_cache.fs().as_ref(), &self.dir, FsyncMode::Synced)?;

        self.reload_producers(now)?;
        markers
            .as_ref()
            .map_or(Ok(()), |markers| self.end_transactions(markers.leader_epoch, &markers.aborted_txns, now))
    }

    /// Writes a marker for each open transaction, aborting the transactions in `aborted` and committing the rest.
    fn end_transactions(
        &mut self,
        epoch: LeaderEpoch,
        aborted: &[AbortedTxn],
        now: Timestamp,
    ) -> Result<(), StorageError> {
        let dir = self.dir.clone();
        let failed = |text: String| StorageError::io("ending a transaction in", &dir)(std::io::Error::other(text));

        let mut markers = Vec::new();
        for (id, entry) in self.producers.describe() {
            let Some(first) = entry.current_txn_first_offset else { continue };
            let committed =
                !aborted.iter().any(|txn| txn.producer_id == id && txn.last_offset >= first.max(self.log_end));
            let marker = EndTxnMarker { committed, coordinator_epoch: entry.coordinator_epoch.max(0) };
            markers.push(marker.build(now, id, entry.epoch).map_err(|error| failed(error.to_string()))?);
        }

        for marker in markers {
            let append_options = AppendOptions {
                origin: AppendOrigin::Coordinator,
                guard: TxnVerificationGuard::Open,
                transaction_version: 0,
            };
            self.append(marker, epoch, append_options, now).map_err(|error| failed(error.to_string()))?;
        }
        Ok(())
    }
}
