//! Rolling, flushing and closing segments.
//!
//! The log rolls when the active segment would grow past `segment.bytes`, is older than `segment.ms` (or
//! `max.compaction.lag.ms` in a compacted log), has a full index, or cannot represent the next offset. On a nearly full
//! disk, the log also rolls when the active segment exceeds `retention.bytes`. Rolling adds a final time index entry to
//! the old segment, and writes a producer snapshot at the new segment's base offset.
//!
//! Crash: a roll does not sync records, except in a compacted log. The recovery point advances only after a flush has
//! synced the batches, indexes, epochs and directory entries before it, in that order. Opening the log scans everything
//! after the recovery point. To keep that scan short, the replica manager periodically runs a [`Log::checkpoint_job`].

use std::path::{Path, PathBuf};
use std::sync::Arc;

use strandline_common::checksum::crc32c;
use strandline_common::ids::{Offset, Timestamp};

use super::digest::ExpectedSegmentContents;
use super::error::StorageError;
use super::fs::file_cache::FileCache;
use super::fs::{FileSystem, FsyncMode, VolumeSpace, replace_file};
use super::leader_epoch::{self, LeaderEpochs};
use super::log::{ActiveSegment, Log};
use super::segment::Segment;
use super::segment_checkpoint::SegmentCheckpoint;
use super::time_bounds;
use super::{producer_history, producer_snapshot};

const MIB: u64 = 1 << 20;
/// A volume is nearly full when its free space is below its capacity divided by this value.
const NEARLY_FULL_DIVISOR: u64 = 5;
/// Even a slowly growing log is synced after this many checkpoints. Until then, recovery cannot distinguish corruption
/// from a torn write.
const MAX_UNSYNCED_CHECKPOINTS: u32 = 3;

/// A job that syncs the files needed to advance the recovery point. It runs without access to the log.
#[derive(Debug)]
pub struct FlushJob {
    segments: Vec<Arc<Segment>>,
    file_cache: FileCache,
    dir: PathBuf,
    /// Whether unsynced segments were removed. The removal must be synced, or a crash could restore them below the
    /// recovery point.
    has_unsynced_removal: bool,
    /// Whether this is the log's first sync. If so, the topic id is synced too, because records are not trusted without
    /// it.
    is_first_flush: bool,
    result: FlushResult,
}

/// The result of a [`FlushJob`]: how far the log was synced, as of the job's creation.
#[derive(Debug, Clone)]
pub struct FlushResult {
    up_to: Offset,
    /// The log's truncation count when the job was created.
    truncation_count: u64,
    /// The leader epochs, if their file had been written but not synced.
    epochs: Option<LeaderEpochs>,
    /// The checkpoint to write, once its records are synced.
    checkpoint: Option<Box<SegmentCheckpoint>>,
    /// The active segment's expected contents, if the job syncs that segment.
    tail: Option<ExpectedSegmentContents>,
}

/// Syncs a log's directory and its parent, because the directory itself may also be new.
fn sync_dir_entries(fs: &dyn FileSystem, dir: &Path) -> Result<(), StorageError> {
    let mut dirs = [Some(dir), dir.parent()].into_iter().flatten();
    dirs.try_for_each(|dir| fs.sync_dir(dir).map_err(StorageError::io("syncing", dir)))
}

impl FlushJob {
    /// Syncs the files, which may be slow. Pass the result to [`Log::complete_flush`].
    ///
    /// # Errors
    /// [`StorageError::SyncFailed`] if batches may be lost. After other errors, the batches can be synced again.
    pub fn run(mut self) -> Result<FlushResult, StorageError> {
        // A log is created without any fsync, so its first flush must also make the topic ID durable.
        if self.is_first_flush {
            super::partition_metadata::sync(self.file_cache.fs().as_ref(), &self.dir)?;
        }
        if self.has_unsynced_removal {
            sync_dir_entries(self.file_cache.fs().as_ref(), &self.dir)?;
        }

        for segment in &self.segments {
            segment.sync()?;
            segment.sync_metadata(&self.dir).map_err(StorageError::io("syncing what belongs to", &segment.path()))?;
        }

        if self.result.epochs.is_some() && !leader_epoch::sync(self.file_cache.fs().as_ref(), &self.dir)? {
            self.result.epochs = None;
        }
        Ok(self.result)
    }

    /// Reports success without syncing. This is an injected bug that tests must detect.
    #[cfg(any(test, feature = "test-util"))]
    pub fn skip(self) -> Result<FlushResult, StorageError> {
        Ok(self.result)
    }
}

/// A job that does the disk I/O for a roll in advance, so that the roll itself does not block. It runs without access
/// to the log.
#[derive(Debug)]
pub struct SegmentRollJob {
    segment: Arc<Segment>,
    /// Set for a compacted log, which must be fully synced before it rolls.
    flush: Option<FlushJob>,
    durability: FsyncMode,
}

impl SegmentRollJob {
    /// Writes the indexes and performs any required syncs. Pass the result to [`Log::roll_prepared`].
    ///
    /// # Errors
    /// Same as [`FlushJob::run`].
    pub fn run(self) -> Result<Option<FlushResult>, StorageError> {
        let synced = self.flush.map(FlushJob::run).transpose()?;
        let written = self.segment.flush_indexes(self.durability);
        written.map_err(StorageError::io("closing", &self.segment.path()))?;
        Ok(synced)
    }
}

impl Log {
    /// Returns the job that must run before [`Log::roll_prepared`], or `None` if the active segment has at most `limit`
    /// bytes.
    ///
    /// # Errors
    /// The segment cannot be read.
    pub fn prepare_roll(&self, limit: u64) -> Result<Option<SegmentRollJob>, StorageError> {
        let segment = self.active_segment();
        if segment.size() <= limit {
            return Ok(None);
        }

        segment.index_max_timestamp().map_err(StorageError::io("reading", &segment.path()))?;
        let flush = if self.config.compact { self.flush_job() } else { None };
        let must_sync = self.config.compact || self.recovery_point >= self.log_end;
        let durability = if must_sync { FsyncMode::Synced } else { FsyncMode::Lazy };
        Ok(Some(SegmentRollJob { segment: segment.clone(), flush, durability }))
    }

    /// Rolls the log after a [`SegmentRollJob`]. Returns `false` without rolling if a compacted log has unsynced
    /// appends since the job, because the roll would block on the disk.
    ///
    /// # Errors
    /// The job's error, or an error from [`Log::roll`].
    pub fn roll_prepared(
        &mut self,
        job_result: Result<Option<FlushResult>, StorageError>,
        now: Timestamp,
    ) -> Result<bool, StorageError> {
        if let Some(job_result) = job_result.transpose() {
            self.complete_flush(job_result)?;
        }
        if self.config.compact && self.recovery_point < self.log_end {
            return Ok(false);
        }
        self.roll(now).map(|()| true)
    }

    /// Rolls the log if the active segment cannot accept `size` more bytes that end at `last_offset`.
    pub(super) fn roll_if_due(
        &mut self,
        size: u64,
        newest: Timestamp,
        last_offset: Offset,
        now: Timestamp,
    ) -> Result<(), StorageError> {
        let segment = Arc::clone(self.active_segment());
        let fits_relative_offset = last_offset - segment.base_offset() <= i64::from(i32::MAX);
        let is_due =
            !fits_relative_offset || (segment.size() > 0 && self.should_roll(&segment, size, 1, newest, now)?);
        // The new segment starts where this one ends, even if the batch's offsets skip ahead, because recovery treats
        // gaps between segments as data loss.
        let base_offset = self.log_end.max(last_offset - i64::from(i32::MAX));
        if is_due { self.roll_at(base_offset, now) } else { Ok(()) }
    }

    /// Returns whether the active segment is too old, or too full for `size` more bytes and `entries` more index
    /// entries.
    pub(super) fn should_roll(
        &mut self,
        segment: &Segment,
        size: u64,
        entries: usize,
        newest: Timestamp,
        now: Timestamp,
    ) -> Result<bool, StorageError> {
        Ok(segment.size() + size > self.config.segment_bytes
            || self.outgrows_retention(segment, size)
            || self.is_old(segment, newest, now)?
            || segment.index_len() + 12 * entries > self.config.segment_index_bytes)
    }

    /// Returns whether the active segment exceeds `retention.bytes` on a nearly full volume. Retention can only remove
    /// the segment after another `retention.bytes` have been appended, which needs free space. Free space is checked
    /// once per MiB.
    fn outgrows_retention(&self, segment: &Segment, size: u64) -> bool {
        if !self.config.delete {
            return false;
        }
        let Some(limit) = self.config.retention_bytes else { return false };
        let begins_next_mib = segment.size() / MIB != (segment.size() + size) / MIB;
        let is_nearly_full = |volume: VolumeSpace| volume.usable < volume.total / NEARLY_FULL_DIVISOR;
        segment.size() >= limit && begins_next_mib && self.file_cache.fs().volume(&self.dir).is_ok_and(is_nearly_full)
    }

    /// Returns whether the active segment is old enough to roll. Its age is the time from its first batch's timestamp
    /// to the newest one, or, without timestamps, the time since its creation.
    fn is_old(&mut self, segment: &Segment, newest: Timestamp, now: Timestamp) -> Result<bool, StorageError> {
        let age_ms = match self.active_first_timestamp()?.filter(|first| *first >= 0) {
            Some(first) => newest.saturating_sub(first),
            None => now.saturating_sub(self.active.created_at),
        };
        Ok(age_ms > self.config.max_segment_ms().saturating_sub(self.jitter(segment.base_offset())))
    }

    /// Returns the timestamp of the active segment's first batch, which is read from the file at most once.
    pub(super) fn active_first_timestamp(&mut self) -> Result<Option<Timestamp>, StorageError> {
        if self.active.first_timestamp.is_none() {
            let segment = self.active_segment();
            let first = segment.first_timestamp().map_err(StorageError::io("reading", &segment.path()))?;
            self.active.first_timestamp = first;
        }
        Ok(self.active.first_timestamp)
    }

    /// Returns a segment's deterministic jitter, which is less than `segment.jitter.ms`.
    fn jitter(&self, base_offset: Offset) -> i64 {
        let limit = self.config.segment_jitter_ms;
        if limit <= 0 {
            return 0;
        }
        let text = format!("{} {base_offset}", self.partition);
        i64::from(crc32c(text.as_bytes())) % limit
    }

    /// Starts a new segment at the log end offset, unless the active segment is empty.
    ///
    /// # Errors
    /// If the old segment cannot be closed, it stays active. If the new segment's file cannot be created, the new
    /// segment is already active.
    pub fn roll(&mut self, now: Timestamp) -> Result<(), StorageError> {
        if self.active_segment().size() > 0 {
            self.roll_at(self.log_end, now)?;
        }
        self.create_active_file()
    }

    /// Creates the active segment's file. Its name preserves the log end offset if all earlier segments are removed or
    /// compacted away while it is empty.
    pub(super) fn create_active_file(&self) -> Result<(), StorageError> {
        let active = self.active_segment();
        active.create_file().map_err(StorageError::io("making", &active.path()))
    }

    /// Syncs the log's directory entries.
    pub(super) fn sync_dir_entries(&self) -> Result<(), StorageError> {
        sync_dir_entries(self.file_cache.fs().as_ref(), &self.dir)
    }

    /// Starts a new active segment at `base_offset`. The old one is sealed, or removed if it is empty.
    fn roll_at(&mut self, base_offset: Offset, now: Timestamp) -> Result<(), StorageError> {
        let old = Arc::clone(self.active_segment());
        let segment = Segment::create(&self.file_cache, &self.dir, base_offset, self.segment_config());
        self.use_reserved_file(&segment);

        if old.size() == 0 {
            self.invalidate_manifest()?;
            // The old segment is empty and only has the wrong name. Create the new file first, so that a file always
            // records the log end offset.
            segment.create_file().map_err(StorageError::io("making", &segment.path()))?;
            old.remove().map_err(StorageError::io("removing", &old.path()))?;
            self.segments.pop();
        } else {
            if self.config.compact {
                // Sync before rolling, because recovery cannot distinguish a gap caused by a power loss from one caused
                // by compaction.
                self.flush()?;
            }
            self.write_snapshot(base_offset, FsyncMode::Lazy)?;
            // If the recovery point has reached the end of this segment, recovery trusts its batches and indexes, so
            // the indexes must be synced.
            let must_sync = self.recovery_point >= base_offset;
            let durability = if must_sync { FsyncMode::Synced } else { FsyncMode::Lazy };
            old.seal(durability).map_err(StorageError::io("closing", &old.path()))?;
            self.count_final_chunk(&old);
        }

        self.segments.push(Arc::new(segment));
        self.active = ActiveSegment::new(now);
        self.publish_segments();
        self.restore_manifest();
        Ok(())
    }

    /// Saves the producer state as a snapshot at `offset`, with its history.
    pub(super) fn write_snapshot(&self, offset: Offset, durability: FsyncMode) -> Result<(), StorageError> {
        let write = |path: PathBuf, bytes: Vec<u8>| {
            replace_file(self.file_cache.fs().as_ref(), &path, &bytes, durability)
                .map_err(StorageError::io("writing", &path))
        };
        if let Some(history) = producer_history::encode(&self.producers) {
            write(producer_history::path(&self.dir, offset), history)?;
        }
        write(producer_snapshot::path(&self.dir, offset), producer_snapshot::encode(&self.producers))
    }

    /// Returns a job that advances the recovery point to the log end offset, or `None` if the log is fully synced. Run
    /// the job without locking the log, then call [`Log::complete_flush`].
    pub fn flush_job(&self) -> Option<FlushJob> {
        self.flush_job_up_to(self.log_end)
    }

    /// Like [`Log::flush_job`], but only covers the closed segments. Also returns `None` if an earlier sync has failed.
    pub fn flush_closed_job(&self) -> Option<FlushJob> {
        let grows_from = self.active_segment().base_offset();
        if self.has_failed { None } else { self.flush_job_up_to(grows_from) }
    }

    /// Returns a job that bounds the work of crash recovery. The job syncs the closed segments. It also syncs and
    /// checkpoints the active segment if that has grown enough, or just syncs it after [`MAX_UNSYNCED_CHECKPOINTS`]
    /// calls.
    ///
    /// # Errors
    /// The active segment cannot be read.
    pub fn checkpoint_job(&mut self) -> Result<Option<FlushJob>, StorageError> {
        let needs_sync = self.recovery_point < self.log_end && !self.has_failed && !self.is_remote;
        let age = if needs_sync { self.active.unsynced_checkpoints + 1 } else { 0 };
        self.active.unsynced_checkpoints = age % MAX_UNSYNCED_CHECKPOINTS;

        let Some(checkpoint) = self.capture_checkpoint()? else {
            return Ok(if age == MAX_UNSYNCED_CHECKPOINTS { self.flush_job() } else { self.flush_closed_job() });
        };
        let mut job = self.new_flush_job(self.log_end);
        job.result.checkpoint = Some(Box::new(checkpoint));
        Ok(Some(job))
    }

    fn flush_job_up_to(&self, up_to: Offset) -> Option<FlushJob> {
        (self.recovery_point < up_to).then(|| self.new_flush_job(up_to))
    }

    /// Creates a job that syncs the segments from the recovery point up to offset `up_to`.
    fn new_flush_job(&self, up_to: Offset) -> FlushJob {
        let needs_sync = |segment: &&Arc<Segment>| segment.size() > 0 && segment.base_offset() < up_to;
        // Includes the segment that ends at the recovery point. It may have been closed, and its indexes completed,
        // after its batches were synced.
        let first = self.segments.partition_point(|segment| segment.base_offset() < self.recovery_point);
        let segments = self.segments[first.saturating_sub(1)..].iter().filter(needs_sync).cloned().collect();

        FlushJob {
            segments,
            file_cache: self.file_cache.clone(),
            dir: self.dir.clone(),
            has_unsynced_removal: self.recovery_point < self.segments[0].base_offset(),
            is_first_flush: self.recovery_point <= self.segments[0].base_offset(),
            result: FlushResult {
                up_to,
                truncation_count: self.truncation_count,
                epochs: self.epochs.is_only_unsynced().then(|| self.epochs.clone()),
                checkpoint: None,
                tail: if up_to == self.log_end {
                    Some(self.active_segment().summary()).filter(|tail| tail.size > 0)
                } else {
                    None
                },
            },
        }
    }

    /// Advances the recovery point to the offset that [`FlushJob::run`] returned. Has no effect if the log has been
    /// truncated since the job was created, because the current records may have been written after the sync.
    ///
    /// After a failed fsync, the kernel discards the data that it could not write, and a second fsync would report
    /// success. The log therefore rejects writes until it is reopened and scanned.
    ///
    /// # Errors
    /// The job's error, a failure to write the epochs, or the failure of a concurrent sync. In these cases, the
    /// recovery point does not advance. If only writing the segment checkpoint fails, it has already advanced.
    pub fn complete_flush(&mut self, job_result: Result<FlushResult, StorageError>) -> Result<(), StorageError> {
        self.has_failed |= matches!(job_result, Err(StorageError::SyncFailed { .. }));
        let FlushResult { up_to, truncation_count, epochs, checkpoint, tail } = job_result?;
        self.check_synced()?;
        if truncation_count != self.truncation_count {
            return Ok(());
        }

        if let Some(epochs) = epochs {
            self.epochs.mark_synced_if_unchanged(&epochs);
        }
        self.epochs.flush(self.file_cache.fs().as_ref(), &self.dir, FsyncMode::Synced)?;

        if up_to >= self.recovery_point {
            self.recovery_point = up_to;
            self.manifest.synced_tail = tail;
        }
        if !self.is_remote {
            self.stored_end = self.stored_end.max(up_to);
        }

        match checkpoint {
            Some(checkpoint) if !self.is_closed => self.write_checkpoint(&checkpoint),
            _ => Ok(()),
        }
    }

    /// Syncs everything that was appended.
    ///
    /// # Errors
    /// On failure, the recovery point does not advance, and a crash may lose records. After a failed fsync, every later
    /// flush fails too.
    pub fn flush(&mut self) -> Result<(), StorageError> {
        self.check_synced()?;
        match self.flush_job() {
            Some(job) => self.complete_flush(job.run()),
            None => Ok(()),
        }
    }

    /// Returns whether the log has unsynced changes that closing it must sync.
    pub fn is_unsynced(&self) -> bool {
        self.recovery_point < self.log_end || self.unsynced_removal
    }

    /// Closes the log: syncs everything, writes the indexes and the producer snapshot, and closes the files. The caller
    /// writes the checkpoints and, once all logs are closed, the clean-shutdown file. Reads still work, but writes are
    /// rejected.
    ///
    /// # Errors
    /// On failure, the shutdown must not be marked as clean.
    pub fn close(&mut self) -> Result<(), StorageError> {
        self.close_as(FsyncMode::Synced)
    }

    /// Like [`Log::close`], but does not sync, because syncing ten thousand logs individually takes minutes. The caller
    /// syncs them together with [`LogDir::sync`](super::LogDir::sync), and then calls [`Log::closed_safely`].
    ///
    /// # Errors
    /// Same as [`Log::close`].
    pub fn close_unsynced(&mut self) -> Result<(), StorageError> {
        self.close_as(FsyncMode::Lazy)
    }

    /// Records that the files that [`Log::close_unsynced`] wrote are synced.
    pub fn closed_safely(&mut self) {
        if self.is_closed && !self.has_failed {
            self.recovery_point = self.log_end;
            self.stored_end = self.log_end;
            self.unsynced_removal = false;
        }
    }

    fn close_as(&mut self, durability: FsyncMode) -> Result<(), StorageError> {
        self.prepare_for_write()?;

        let segment = Arc::clone(self.active_segment());
        if segment.size() > 0 {
            segment.seal(durability).map_err(StorageError::io("closing", &segment.path()))?;
        }

        if durability == FsyncMode::Synced {
            self.flush()?;
            // Sync earlier removals and truncations too, or a power loss could bring the removed data back.
            if self.unsynced_removal {
                segment.sync().inspect_err(|_| self.has_failed = true)?;
                self.sync_dir_entries()?;
                self.unsynced_removal = false;
            }
        }

        // Skip these files for a log that has never had a record, so that thousands of empty logs close quickly.
        if self.log_end > 0 {
            if self.snapshot_at != self.log_end {
                self.write_snapshot(self.log_end, durability)?;
            }
            self.epochs.flush(self.file_cache.fs().as_ref(), &self.dir, durability)?;
            time_bounds::file::save(self.file_cache.fs().as_ref(), &self.dir, &self.segments);
        }

        self.is_closed = true;
        self.shared.chunks.close();
        self.free_reserved_file();
        self.segments.iter().for_each(|segment| segment.mark_unowned());
        self.release();
        Ok(())
    }

    /// Closes a deleted log without syncing. Reads still work, but writes are rejected.
    pub(super) fn end(&mut self) {
        self.segments.iter().for_each(|segment| segment.detach());
        self.manifest.is_enabled = false;
        self.is_closed = true;
        self.shared.chunks.close();
        self.release();
    }

    /// Closes all files, so that an idle log uses no file handles or maps. The next use reopens them.
    pub fn release(&self) {
        self.segments.iter().for_each(|segment| segment.close());
    }
}
