//! Rolling, flushing and closing segments.
//!
//! A new segment begins when the active one would grow past `segment.bytes`, is older than `segment.ms` (in a compacted
//! log also `max.compaction.lag.ms`), has a full index, or cannot express the next offset. On a disk that is nearly full,
//! it also begins when the active one exceeds `retention.bytes`. The old segment gets its last time index entry. The producer state is saved as a snapshot at the offset where the new segment begins.
//!
//! Crash: a roll syncs nothing. The recovery point moves only after a flush has synced batches, indexes, epochs and
//! names up to it, in that order. Opening the log scans everything after the recovery point. To keep this part small,
//! the replica manager regularly runs a [`Log::checkpoint_job`].

use std::path::{Path, PathBuf};
use std::sync::Arc;

use strandline_common::ids::{Offset, Timestamp};

use super::digest::ExpectedSegmentContents;
use super::error::StorageError;
use super::fs::file_cache::FileCache;
use super::fs::{FileSystem, FsyncMode, VolumeSpace, replace_file};
use super::leader_epoch::{self, LeaderEpochs};
use super::log::{ActiveSegment, Log};
use super::segment::Segment;
use super::segment_checkpoint::SegmentCheckpoint;
use super::{producer_history, producer_snapshot};

const MIB: u64 = 1 << 20;
/// A volume is nearly full if less than this part of it is free.
const NEARLY_FULL_DIVISOR: u64 = 5;
/// Within this many checkpoints, even a slowly growing log is synced. Until then, recovery cannot tell damage from a torn write.
const MAX_UNSYNCED_CHECKPOINTS: u32 = 3;

/// The files that must be synced before the recovery point may move to `up_to`. It runs without access to the log.
#[derive(Debug)]
pub struct FlushJob {
    segments: Vec<Arc<Segment>>,
    file_cache: FileCache,
    dir: PathBuf,
    /// Whether unsynced segments were removed. After a crash they must not come back and count as synced.
    removed: bool,
    /// Whether no record of the log is synced yet. Synced records are not trusted without the topic id.
    is_first: bool,
    synced: FlushResult,
}

/// The result of a [`FlushJob`]: how far the log was synced, as of the job's creation.
#[derive(Debug, Clone)]
pub struct FlushResult {
    up_to: Offset,
    /// How often the log had been truncated.
    cuts: u64,
    /// The leader epochs, if their file had been written but not synced.
    epochs: Option<LeaderEpochs>,
    /// The checkpoint to write, once its records are synced.
    checkpoint: Option<Box<SegmentCheckpoint>>,
    /// The active segment, if the job syncs it.
    tail: Option<ExpectedSegmentContents>,
}

/// Syncs the names in a log's folder, and the name of the folder itself, which may be just as new.
fn sync_names(fs: &dyn FileSystem, dir: &Path) -> Result<(), StorageError> {
    let mut dirs = [Some(dir), dir.parent()].into_iter().flatten();
    dirs.try_for_each(|dir| fs.sync_dir(dir).map_err(StorageError::io("syncing", dir)))
}

impl FlushJob {
    /// Syncs the files, which may take long. Pass the result to [`Log::flushed`].
    ///
    /// # Errors
    /// [`StorageError::SyncFailed`] if batches may be lost. After other errors, the batches can be synced again.
    pub fn run(mut self) -> Result<FlushResult, StorageError> {
        if self.is_first {
            super::partition_metadata::sync(self.file_cache.fs().as_ref(), &self.dir)?;
        }
        if self.removed {
            sync_names(self.file_cache.fs().as_ref(), &self.dir)?;
        }
        for segment in &self.segments {
            segment.sync()?;
            segment.sync_metadata(&self.dir).map_err(StorageError::io("syncing what belongs to", &segment.path()))?;
        }
        if self.synced.epochs.is_some() && !leader_epoch::sync(self.file_cache.fs().as_ref(), &self.dir)? {
            self.synced.epochs = None;
        }
        Ok(self.synced)
    }

    /// Reports success without syncing. A test must detect this.
    #[cfg(any(test, feature = "test-util"))]
    pub fn skip(self) -> Result<FlushResult, StorageError> {
        Ok(self.synced)
    }
}

/// The work that lets a log close its active segment without waiting for the disk. It runs without access to the log.
#[derive(Debug)]
pub struct SegmentRollJob {
    segment: Arc<Segment>,
    /// A compacted log syncs everything before it begins a segment.
    flush: Option<FlushJob>,
    durability: FsyncMode,
}

impl SegmentRollJob {
    /// Writes the indexes, and syncs what must be synced. Pass the result to [`Log::roll_prepared`].
    ///
    /// # Errors
    /// As [`FlushJob::run`].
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
        let is_safe = self.config.compact || self.recovery_point >= self.log_end;
        let durability = if is_safe { FsyncMode::Synced } else { FsyncMode::Lazy };
        Ok(Some(SegmentRollJob { segment: segment.clone(), flush, durability }))
    }

    /// Begins a new segment after a [`SegmentRollJob`]. Returns `false` if that would have to wait for the disk, because of what
    /// was appended to a compacted log meanwhile.
    ///
    /// # Errors
    /// The error of the job. If it fails, the log continues with the old segment.
    pub fn roll_prepared(
        &mut self,
        job_result: Result<Option<FlushResult>, StorageError>,
        now: Timestamp,
    ) -> Result<bool, StorageError> {
        if let Some(job_result) = job_result.transpose() {
            self.flushed(job_result, now)?;
        }
        if self.config.compact && self.recovery_point < self.log_end {
            return Ok(false);
        }
        self.roll(now).map(|()| true)
    }

    /// Begins a new segment if `size` more bytes up to `last_offset` should not go into the active one.
    pub(super) fn roll_if_due(
        &mut self,
        size: u64,
        newest: Timestamp,
        last_offset: Offset,
        now: Timestamp,
    ) -> Result<(), StorageError> {
        let segment = Arc::clone(self.active_segment());
        let relative_fits = last_offset - segment.base_offset() <= i64::from(i32::MAX);
        let due = !relative_fits || (segment.size() > 0 && self.is_complete(&segment, size, 1, newest, now)?);
        // The next segment begins where this one ends, even if offsets skip ahead. Recovery detects lost data by gaps
        // between segments.
        let base_offset = self.log_end.max(last_offset - i64::from(i32::MAX));
        if due { self.roll_at(base_offset, now) } else { Ok(()) }
    }

    /// Returns whether the active segment is too full or too old for so many bytes and entries of its index.
    pub(super) fn is_complete(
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

    /// Returns whether the active segment exceeds `retention.bytes` on a volume that is nearly full. Retention can remove it
    /// only after that many bytes have followed, for which there must be room. The volume is asked once for each MiB.
    fn outgrows_retention(&self, segment: &Segment, size: u64) -> bool {
        let Some(limit) = self.config.retention_bytes.filter(|_| self.config.delete) else { return false };
        let begins_next_mib = segment.size() / MIB != (segment.size() + size) / MIB;
        let is_nearly_full = |volume: VolumeSpace| volume.usable < volume.total / NEARLY_FULL_DIVISOR;
        segment.size() >= limit && begins_next_mib && self.file_cache.fs().volume(&self.dir).is_ok_and(is_nearly_full)
    }

    /// Returns whether the active segment is old enough to roll. Its age is the time from its first batch's timestamp
    /// to the newest one, or, without timestamps, the time since its creation.
    fn is_old(&mut self, segment: &Segment, newest: Timestamp, now: Timestamp) -> Result<bool, StorageError> {
        if self.active.first_timestamp.is_none() {
            let first = segment.first_timestamp();
            self.active.first_timestamp = first.map_err(StorageError::io("reading", &segment.path()))?;
        }
        let waited = match self.active.first_timestamp.filter(|first| *first >= 0) {
            Some(first) => newest.saturating_sub(first),
            None => now.saturating_sub(self.active.created),
        };
        Ok(waited > self.config.max_segment_ms().saturating_sub(self.jitter(segment.base_offset())))
    }

    /// Returns a part of `segment.jitter.ms` that is always the same for the same segment.
    fn jitter(&self, base_offset: Offset) -> i64 {
        let limit = self.config.segment_jitter_ms;
        if limit <= 0 {
            return 0;
        }
        let text = format!("{} {base_offset}", self.partition);
        i64::from(crc32c::crc32c(text.as_bytes())) % limit
    }

    /// Begins a new segment at the log end offset, unless the last one is empty.
    ///
    /// # Errors
    /// If it fails, the log continues with the old segment.
    pub fn roll(&mut self, now: Timestamp) -> Result<(), StorageError> {
        match self.active_segment().size() {
            0 => Ok(()),
            _ => self.roll_at(self.log_end, now),
        }?;
        self.make_active_file()
    }

    /// Creates the active segment's file. While that segment is empty, all earlier ones may be removed or compacted to
    /// nothing.
    pub(super) fn make_active_file(&self) -> Result<(), StorageError> {
        let active = self.active_segment();
        active.create_file().map_err(StorageError::io("making", &active.path()))
    }

    /// Syncs the names of the segments.
    pub(super) fn sync_names(&self) -> Result<(), StorageError> {
        sync_names(self.file_cache.fs().as_ref(), &self.dir)
    }

    fn roll_at(&mut self, base_offset: Offset, now: Timestamp) -> Result<(), StorageError> {
        let old = Arc::clone(self.active_segment());
        let segment = Segment::create(&self.file_cache, &self.dir, base_offset, self.segment_config());
        self.use_reserved_file(&segment);
        if old.size() == 0 {
            self.invalidate_manifest()?;
            // Only its name is wrong. At any time, a file with the log end offset exists.
            segment.create_file().map_err(StorageError::io("making", &segment.path()))?;
            old.remove().map_err(StorageError::io("removing", &old.path()))?;
            self.segments.pop();
        } else {
            if self.config.compact {
                // Compaction creates gaps too, so recovery could not detect a gap from a power loss.
                self.flush(now)?;
            }
            self.write_snapshot(base_offset, FsyncMode::Lazy)?;
            // If the recovery point is at the end of this segment, the next broker checks neither its batches nor its
            // indexes.
            let is_safe = self.recovery_point >= base_offset;
            let durability = if is_safe { FsyncMode::Synced } else { FsyncMode::Lazy };
            old.seal(durability).map_err(StorageError::io("closing", &old.path()))?;
            self.count_rest(&old);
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

    /// Returns the job that must run before the recovery point can move to the log end offset, or `None` if it is
    /// already there. Run the job without locking the log, then call [`Log::flushed`].
    pub fn flush_job(&self) -> Option<FlushJob> {
        self.flush_job_up_to(self.log_end)
    }

    /// As [`Log::flush_job`], but only up to the start of the active segment. Also returns `None` if an earlier sync
    /// has failed.
    pub fn flush_closed_job(&self) -> Option<FlushJob> {
        let grows_from = self.active_segment().base_offset();
        if self.failed { None } else { self.flush_job_up_to(grows_from) }
    }

    /// Returns the job that bounds the work of crash recovery. It syncs the closed segments, and also syncs and checkpoints the
    /// active segment if that has grown enough. Otherwise it syncs the active segment by age.
    ///
    /// # Errors
    /// The active segment cannot be read.
    pub fn checkpoint_job(&mut self) -> Result<Option<FlushJob>, StorageError> {
        let needs_sync = self.recovery_point < self.log_end && !self.failed && self.file_cache.fs().remote().is_none();
        let age = if needs_sync { self.active.unsynced_checkpoints + 1 } else { 0 };
        self.active.unsynced_checkpoints = age % MAX_UNSYNCED_CHECKPOINTS;

        let Some(checkpoint) = self.capture_checkpoint()? else {
            return Ok(if age == MAX_UNSYNCED_CHECKPOINTS { self.flush_job() } else { self.flush_closed_job() });
        };
        let mut job = self.new_flush_job(self.log_end);
        job.synced.checkpoint = Some(Box::new(checkpoint));
        Ok(Some(job))
    }

    fn flush_job_up_to(&self, up_to: Offset) -> Option<FlushJob> {
        (self.recovery_point < up_to).then(|| self.new_flush_job(up_to))
    }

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
            removed: self.recovery_point < self.segments[0].base_offset(),
            is_first: self.recovery_point <= self.segments[0].base_offset(),
            synced: FlushResult {
                up_to,
                cuts: self.cuts,
                epochs: self.epochs.is_only_unsynced().then(|| self.epochs.clone()),
                checkpoint: None,
                tail: (up_to == self.log_end).then(|| self.active_segment().summary()).filter(|tail| tail.size > 0),
            },
        }
    }

    /// Moves the recovery point to the offset that [`FlushJob::run`] returned. If the log was truncated in the
    /// meantime, the recovery point stays, because the current records may have been written after the sync.
    ///
    /// After a failed sync, the kernel forgets the data that it could not write, and a second sync would report
    /// success. So the log then accepts no more writes until it is reopened and scanned.
    ///
    /// # Errors
    /// The error of the job, a failure to write the epochs, or another sync that failed in the meantime. The recovery
    /// point stays.
    pub fn flushed(
        &mut self,
        job_result: Result<FlushResult, StorageError>,
        now: Timestamp,
    ) -> Result<(), StorageError> {
        self.failed |= matches!(job_result, Err(StorageError::SyncFailed { .. }));
        let FlushResult { up_to, cuts, epochs, checkpoint, tail } = job_result?;
        self.check_synced()?;
        if cuts != self.cuts {
            return Ok(());
        }
        if let Some(epochs) = epochs {
            self.epochs.are_synced_as(&epochs);
        }
        self.epochs.flush(self.file_cache.fs().as_ref(), &self.dir, FsyncMode::Synced)?;
        if up_to >= self.recovery_point {
            self.recovery_point = up_to;
            self.manifest.synced_tail = tail;
        }
        // Only if the active segment was synced too.
        if up_to > self.active_segment().base_offset() || up_to == self.log_end {
            self.last_flush = now;
        }
        checkpoint.filter(|_| !self.closed).map_or(Ok(()), |checkpoint| self.write_checkpoint(&checkpoint))
    }

    /// Syncs everything that was appended.
    ///
    /// # Errors
    /// A crash may lose some of it, and the recovery point stays. After a failed sync, every later flush fails too.
    pub fn flush(&mut self, now: Timestamp) -> Result<(), StorageError> {
        self.check_synced()?;
        match self.flush_job() {
            Some(job) => self.flushed(job.run(), now),
            None => Ok(()),
        }
    }

    /// Flushes if the last flush is longer ago than `flush.ms`.
    ///
    /// # Errors
    /// As [`Log::flush`].
    pub fn flush_if_due(&mut self, now: Timestamp) -> Result<(), StorageError> {
        let due = now.saturating_sub(self.last_flush) >= self.config.flush_ms;
        if due { self.flush(now) } else { Ok(()) }
    }

    /// Returns whether closing the log must sync something.
    pub fn is_unsynced(&self) -> bool {
        self.recovery_point < self.log_end || self.unsynced_removal
    }

    /// Closes the log: syncs everything, writes the indexes and the producer snapshot, and closes the files. The caller
    /// writes the checkpoints and, once all logs are closed, the clean-shutdown file. Reads continue, writes are
    /// refused.
    ///
    /// # Errors
    /// If it fails, the shutdown is not clean.
    pub fn close(&mut self, now: Timestamp) -> Result<(), StorageError> {
        self.close_as(now, FsyncMode::Synced)
    }

    /// As [`Log::close`], but syncs nothing, because syncing ten thousand logs one by one takes minutes. The caller
    /// syncs them all at once ([`LogDir::sync`](super::LogDir::sync)) and then calls [`Log::closed_safely`].
    ///
    /// # Errors
    /// As [`Log::close`].
    pub fn close_unsynced(&mut self, now: Timestamp) -> Result<(), StorageError> {
        self.close_as(now, FsyncMode::Lazy)
    }

    /// Records that the files that [`Log::close_unsynced`] wrote are synced.
    pub fn closed_safely(&mut self) {
        if self.closed && !self.failed {
            self.recovery_point = self.log_end;
            self.unsynced_removal = false;
        }
    }

    fn close_as(&mut self, now: Timestamp, durability: FsyncMode) -> Result<(), StorageError> {
        self.prepare_for_write()?;
        let segment = Arc::clone(self.active_segment());
        if segment.size() > 0 {
            segment.seal(durability).map_err(StorageError::io("closing", &segment.path()))?;
        }
        if durability == FsyncMode::Synced {
            self.flush(now)?;
            if self.unsynced_removal {
                segment.sync().inspect_err(|_| self.failed = true)?;
                self.sync_names()?;
                self.unsynced_removal = false;
            }
        }
        // A log that never had a record has nothing to save. So ten thousand of them close quickly.
        if self.log_end > 0 {
            if self.snapshot_at != self.log_end {
                self.write_snapshot(self.log_end, durability)?;
            }
            self.epochs.flush(self.file_cache.fs().as_ref(), &self.dir, durability)?;
        }
        self.closed = true;
        self.free_reserved_file();
        self.segments.iter().for_each(|segment| segment.disown());
        self.release();
        Ok(())
    }

    /// Ends a deleted log: reads continue, writes are refused, nothing is synced.
    pub(super) fn end(&mut self) {
        self.segments.iter().for_each(|segment| segment.detach());
        self.manifest.is_enabled = false;
        self.closed = true;
        self.release();
    }

    /// Closes all files, so that an idle log uses no file handles or maps. The next use reopens them.
    pub fn release(&self) {
        self.segments.iter().for_each(|segment| segment.close());
    }
}
