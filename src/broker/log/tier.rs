//! The part of a log that is in an object store: what can be copied next, and how a log begins after what was copied.
//!
//! ```text
//!   log start         local start          copied to              log end
//!   |-- object store --|-- both ------------|-- this disk ---------|
//! ```
//! A closed segment is copied when its records are synced. So the object store never has records that this disk may
//! lose. Another replica may have segments with other borders. Therefore a copy begins where the last one ended, in the
//! middle of a segment if necessary. Replicas have the same batches, so this is always between two batches.
//!
//! Crash: the offset up to which records are copied is not saved. It is read from the object store again, and until then
//! no copied segment is deleted from this disk.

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
use super::producer_recovery::find_producers;
use super::producer_snapshot;
use super::producer_state::{ProducerStateEntry, ProducerStates};
use super::retention::newest;
use super::segment::Segment;
use super::transaction_index::AbortedTxn;
use super::verification::TxnVerificationGuard;

/// The size and the age of a segment on this disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentInfo {
    /// Its first offset.
    pub start: Offset,
    /// The offset after its last record.
    pub end: Offset,
    /// The size of its batches in bytes.
    pub bytes: u64,
    /// Its largest timestamp.
    pub max_timestamp: Timestamp,
    /// Whether it is closed, and everything in it is synced.
    pub is_closed: bool,
}

/// A closed segment that can be read without access to the log.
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

/// The content of a closed segment, for the object store.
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
    /// The aborted transactions with records or markers in the segment. All of them have ended.
    pub aborted: Vec<AbortedTxn>,
    /// The state of the producers at the segment's end, as in a producer snapshot.
    pub producers: Vec<u8>,
}

/// How a log begins if its earlier records are in the object store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TieredLogStart {
    /// The first offset that can be read.
    pub log_start: Offset,
    /// The first offset on this disk.
    pub offset: Offset,
    /// The leader epochs between them.
    pub epochs: Vec<LeaderEpochEntry>,
    /// The state of the producers at `offset`, as in a producer snapshot.
    pub producers: Vec<u8>,
    /// For a leader: its epoch, and the aborted transactions of the last segment. A segment is copied when its transactions
    /// have ended, but their markers may have been lost with the disk. The leader writes them again.
    pub markers: Option<(LeaderEpoch, Vec<AbortedTxn>)>,
}

impl TieredLogStart {
    /// Returns the start of a log whose records before `offset` were deleted.
    pub fn empty(offset: Offset) -> TieredLogStart {
        let producers = producer_snapshot::encode(&ProducerStates::new());
        TieredLogStart { log_start: offset, offset, epochs: Vec::new(), producers, markers: None }
    }

    /// Forgets the epochs and sequences of the producers, and keeps only their open transactions. The records are of another
    /// life of the topic, whose producer ids this cluster may assign again.
    ///
    /// # Errors
    /// The state of the producers is damaged.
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
    /// File system errors, also if the segment was deleted in the meantime.
    pub fn read(self) -> Result<ClosedSegment, StorageError> {
        let SegmentUploadJob { segments, file_cache, dir, from, end, epochs, aborted } = self;
        let found = find_producers(&file_cache, &dir, &segments, end, false, &mut Vec::new())?;
        let producers = producer_snapshot::encode(&found.states);
        let Some(segment) = segments.last() else { unreachable!("a job has the segment to copy") };
        let failed = |source| StorageError::Io { what: "reading", path: segment.path(), source };
        segment.verify(from).map_err(failed)?;
        let position = segment.find(from).map_err(failed)?.map_or(segment.size(), |batch| batch.position.into());
        let batches = segment.slice(position, segment.size()).map_err(failed)?;
        Ok(ClosedSegment { start: from, end, batches, epochs, aborted, producers })
    }
}

impl Log {
    /// Records that the records before `offset` are in the object store. Their segments may then be deleted here.
    pub fn set_copied_to(&mut self, offset: Offset) {
        self.copied_to = offset;
    }

    /// Returns the end of the oldest segment if it would be deleted from this disk, but is not known to be copied.
    pub fn needs_copied_to(&self, now: Timestamp) -> Option<Offset> {
        let (first, next) = (&self.segments[0], self.segments.get(1)?);
        let (bytes, ms) = self.config.local_retention();
        let is_large = bytes.is_some_and(|limit| self.size().saturating_sub(limit) >= first.size());
        let is_old =
            || ms.is_some_and(|limit| newest(first, now).is_ok_and(|newest| now.saturating_sub(newest) > limit));
        (next.base_offset() > self.copied_to && (is_large || is_old())).then(|| next.base_offset())
    }

    /// Returns the segments on this disk that have records, the oldest first.
    ///
    /// # Errors
    /// File system errors, and damage: the object store must not inherit it.
    pub fn segment_infos(&self, now: Timestamp) -> Result<Vec<SegmentInfo>, StorageError> {
        if let Some(damage) = self.damage() {
            return Err(StorageError::Io { what: "uploading", path: self.dir.clone(), source: damage.into() });
        }

        let last = self.segments.len() - 1;
        let infos =
            self.segments.iter().enumerate().filter(|(_, segment)| segment.size() > 0).map(|(index, segment)| {
                let end = self.segments.get(index + 1).map_or(self.log_end, |next| next.base_offset());
                Ok(SegmentInfo {
                    start: segment.base_offset(),
                    end,
                    bytes: segment.size(),
                    max_timestamp: newest(segment, now)?,
                    is_closed: index < last && end <= self.recovery_point,
                })
            });
        infos.collect()
    }

    /// Returns the job that reads the closed segment with the records from `from` on; `None` if there is none.
    pub fn copy_job(&self, from: Offset) -> Option<SegmentUploadJob> {
        let index = self.segments.partition_point(|segment| segment.base_offset() <= from).checked_sub(1)?;
        let end = self.segments.get(index + 1)?.base_offset();
        let aborted = self.shared.aborted.read();
        // The marker of a transaction may be in a later segment, which the object store does not have yet.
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

    /// Removes all records, and continues after those in the object store.
    ///
    /// # Errors
    /// If it fails, the log accepts no more writes and must be reopened.
    pub fn begin_behind(&mut self, start: &TieredLogStart, now: Timestamp) -> Result<(), StorageError> {
        let TieredLogStart { log_start, offset, epochs, producers, markers } = start;
        self.restart(*offset, *log_start, now)?;
        let mut known = LeaderEpochs::of(epochs);
        known.truncate_from_end(*offset);
        self.epochs = known;
        let path = producer_snapshot::path(&self.dir, *offset);
        replace_file(self.file_cache.fs().as_ref(), &path, producers, FsyncMode::Synced)
            .map_err(StorageError::io("writing", &path))?;
        self.epochs.flush(self.file_cache.fs().as_ref(), &self.dir, FsyncMode::Synced)?;
        self.reload_producers(now)?;
        markers.as_ref().map_or(Ok(()), |(epoch, aborted)| self.end_transactions(*epoch, aborted, now))
    }

    /// Writes a marker for each open transaction: it aborts those in `aborted`, and commits the others.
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
