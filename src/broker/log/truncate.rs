//! Truncation, which removes the records at the end of a follower's log that diverge from the leader's log.
//!
//! A reader may still have the removed records mapped, so files are never truncated in place. Instead, the retained
//! prefix of the segment that contains the new end is copied and renamed over the old file, which stays alive while
//! readers use it. Later segments are unlinked.
//!
//! Crash: the copy is made first, so that a full disk leaves the log unchanged. Segments are then removed from newest
//! to oldest, and the truncated segment is replaced atomically. A crash at any step leaves a prefix of the old log, and
//! the follower truncates again.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use strandline_common::ids::{Offset, Timestamp};

use super::digest::ExpectedSegmentContents;
use super::error::StorageError;
use super::fs::{FsyncMode, OpenMode, remove_if_exists, with_suffix};
use super::log::{ActiveSegment, Log};
use super::producer_recovery::{MissingSnapshot, ProducerFileNotes, find_producers, load_producers};
use super::producer_snapshot;
use super::producer_state::ProducerStates;
use super::segment::{self, LOG, Segment, SummarySource};
use super::segment_checkpoint::SegmentCheckpoint;
use super::time_bounds;

/// A copy of the batches of a segment that survive a truncation.
struct SegmentPrefixCopy {
    path: PathBuf,
    size: u64,
}

impl Log {
    /// Truncates the log so that it ends at `offset`. If `offset` is inside a batch, the entire batch is removed.
    /// Returns `false` if the log already ends at or before `offset`.
    ///
    /// # Errors
    /// If the copy fails, the log is unchanged. After a later failure, the log rejects writes and must be reopened.
    pub fn truncate_to(&mut self, offset: Offset, now: Timestamp) -> Result<bool, StorageError> {
        self.prepare_for_write()?;
        if offset >= self.log_end {
            // A leader records its epoch even if it writes nothing. Drop such an epoch, because other replicas may not
            // have it.
            self.epochs.truncate_from_end(self.log_end);
            return Ok(false);
        }
        self.revoke_journal_key()?;
        self.pending_deletions.free_names(self.file_cache.fs().as_ref())?;

        // If a segment starts at `offset`, its producer snapshot is removed with it, so load the state first. It cannot
        // be rebuilt from earlier records, which may have been deleted or compacted.
        let empties_local_log = offset <= self.segments[0].base_offset() || offset <= self.local_log_start;
        let is_at_segment_start = self.segments.iter().any(|segment| segment.base_offset() == offset);
        let producers = if empties_local_log || is_at_segment_start {
            find_producers(
                &self.file_cache,
                &self.dir,
                &self.segments,
                offset,
                MissingSnapshot::ReplayLog,
                &mut ProducerFileNotes::default(),
            )?
            .states
        } else {
            ProducerStates::new()
        };

        let copy =
            if empties_local_log { self.empty_first_segment_copy(offset) } else { Some(self.copy_before(offset)?) };
        if let Some(copy) = copy {
            SegmentCheckpoint::remove(self.file_cache.fs().as_ref(), &self.dir)?;
            time_bounds::file::remove(self.file_cache.fs().as_ref(), &self.dir)?;
            self.truncate_segments(offset, &copy.path, copy.size, now).inspect_err(|_| self.has_failed = true)?;
        } else {
            // A tiered log keeps its records in the object store, and so keeps its log start offset.
            let log_start = if self.config.tiered.is_some() { self.log_start.min(offset) } else { offset };
            self.restart(offset, log_start, now)?;
        }

        if !producers.is_empty() && self.log_end == offset {
            self.restore_producers(producers, now).inspect_err(|_| self.has_failed = true)?;
        }
        Ok(true)
    }

    /// Installs `producers` as the producer state at the log end offset, and writes a snapshot.
    fn restore_producers(&mut self, producers: ProducerStates, now: Timestamp) -> Result<(), StorageError> {
        self.producers = producers;
        self.write_snapshot(self.log_end, FsyncMode::Lazy)?;
        self.reload_producers(now)
    }

    /// Returns an empty replacement for the first segment if that starts at `offset`, so that a file records the log end
    /// offset even during a crash. Without one, as on a full disk, the segment is removed and created again.
    fn empty_first_segment_copy(&self, offset: Offset) -> Option<SegmentPrefixCopy> {
        let is_first_offset = offset == self.segments[0].base_offset() && offset == self.local_log_start;
        if offset == 0 || !is_first_offset || self.config.tiered.is_some() {
            return None;
        }
        self.copy_before(offset).inspect_err(|error| tracing::debug!(%error, "removing the segment instead")).ok()
    }

    /// Copies the batches before `offset` from the segment that will become the active segment.
    fn copy_before(&self, offset: Offset) -> Result<SegmentPrefixCopy, StorageError> {
        let index = self.segments.partition_point(|segment| segment.base_offset() < offset).saturating_sub(1);
        let old = &self.segments[index];
        let copy_path = with_suffix(&segment::path(&self.dir, old.base_offset(), LOG), ".cleaned");

        match self.write_prefix(old, offset, &copy_path) {
            Ok(size) => Ok(SegmentPrefixCopy { path: copy_path, size }),
            Err(source) => {
                // If this fails, the file is removed when the log is next opened.
                let _ = remove_if_exists(self.file_cache.fs().as_ref(), &copy_path);
                Err(StorageError::Io { what: "cutting", path: old.path(), source })
            }
        }
    }

    /// Writes the batches of `segment` that end before `offset` to `path`, syncs the file, and returns its size.
    fn write_prefix(&self, segment: &Segment, offset: Offset, path: &Path) -> std::io::Result<u64> {
        // Verify first, because the copy gets a new digest that would hide existing corruption.
        segment.verify(Offset::MAX)?;
        if let Some(damage) = segment.damage().into_iter().find(|damage| damage.offsets.start <= offset) {
            return Err(damage.into());
        }

        let size = segment.find(offset)?.map_or(segment.size(), |info| info.position.into());
        let bytes = segment.slice(0, size)?;

        let file = self.file_cache.fs().open(path, OpenMode::Fresh)?;
        file.write_at(0, &mut [IoSlice::new(&bytes)])?;
        file.sync()?;
        Ok(size)
    }

    /// Removes the segments that start at or after `offset`, and replaces the last remaining one with `copy`, which
    /// contains its first `size` bytes.
    fn truncate_segments(
        &mut self,
        offset: Offset,
        copy: &Path,
        size: u64,
        now: Timestamp,
    ) -> Result<(), StorageError> {
        self.invalidate_manifest()?;
        while self.segments.len() > 1 && self.active_segment().base_offset() >= offset {
            let segment = Arc::clone(self.active_segment());
            self.segments.pop();
            segment
                .remove_all(self.file_cache.fs().as_ref(), &self.dir)
                .map_err(StorageError::io("removing", &segment.path()))?;
        }

        let old = Arc::clone(self.active_segment());
        let error = || |source| StorageError::Io { what: "cutting", path: old.path(), source };
        let truncated = self.replace(&old, copy, size).map_err(error())?;
        old.retire();
        let end = truncated.next_offset().map_err(error())?;
        self.segments.pop();
        self.segments.push(Arc::new(truncated));
        self.log_end = end;

        if end < self.local_log_start {
            // Only deleted records are left.
            return self.truncate_fully_and_start_at(self.local_log_start, now);
        }

        self.free_reserved_file();
        self.active = ActiveSegment::reopened(now);
        self.roll_back_state(end, now)
    }

    /// Replaces a segment's file with `copy`, which contains its first `size` bytes.
    fn replace(&self, old: &Segment, copy: &Path, size: u64) -> std::io::Result<Segment> {
        let fs = self.file_cache.fs();
        old.detach();
        fs.rename(copy, &segment::path(&self.dir, old.base_offset(), LOG))?;
        fs.sync_dir(&self.dir)?;

        let base = old.base_offset();
        let segment = Segment::open_unindexed(&self.file_cache, &self.dir, base, size, self.segment_config());
        segment.set_summary(segment.summarize(ExpectedSegmentContents::empty(base))?, SummarySource::File);
        segment.rebuild_indexes()?;
        segment.spill_indexes();
        Ok(segment)
    }

    /// Removes all records and sets the log's start and end to `offset`.
    ///
    /// # Errors
    /// After an error that occurs once segment removal has begun, the log rejects writes and must be reopened.
    pub fn truncate_fully_and_start_at(&mut self, offset: Offset, now: Timestamp) -> Result<(), StorageError> {
        self.restart(offset, offset, now)
    }

    /// Removes all records, keeping the log end offset and the producer state.
    ///
    /// # Errors
    /// After an error that occurs once segment removal has begun, the log rejects writes and must be reopened.
    pub fn remove_all_records(&mut self, now: Timestamp) -> Result<(), StorageError> {
        let producers = self.producers.clone();
        self.truncate_fully_and_start_at(self.log_end, now)?;
        if producers.is_empty() {
            return Ok(());
        }
        self.restore_producers(producers, now).inspect_err(|_| self.has_failed = true)
    }

    /// Removes all segments and restarts the log at `offset`. Records from `log_start` up to `offset` are in the object
    /// store.
    pub(super) fn restart(&mut self, offset: Offset, log_start: Offset, now: Timestamp) -> Result<(), StorageError> {
        self.prepare_for_write()?;
        self.revoke_journal_key()?;
        self.pending_deletions.free_names(self.file_cache.fs().as_ref())?;
        SegmentCheckpoint::remove(self.file_cache.fs().as_ref(), &self.dir)?;
        time_bounds::file::remove(self.file_cache.fs().as_ref(), &self.dir)?;
        self.invalidate_manifest()?;
        // A close or a truncation may have left a snapshot at `offset` that no segment is named after.
        for path in producer_snapshot::files(&self.dir, offset) {
            remove_if_exists(self.file_cache.fs().as_ref(), &path).map_err(StorageError::io("removing", &path))?;
        }

        while let Some(segment) = self.segments.pop() {
            let removed = segment.remove_all(self.file_cache.fs().as_ref(), &self.dir);
            if let Err(source) = removed {
                self.has_failed = true;
                self.segments.push(Arc::clone(&segment));
                return Err(StorageError::io("removing", &segment.path())(source));
            }
        }

        self.segments.push(Arc::new(Segment::create(&self.file_cache, &self.dir, offset, self.segment_config())));
        self.create_active_file().and_then(|()| self.sync_dir_entries()).inspect_err(|_| self.has_failed = true)?;

        self.free_reserved_file();
        self.active = ActiveSegment::new(now);
        self.log_start = log_start;
        self.local_log_start = offset;
        self.log_end = offset;
        if log_start == offset {
            self.epochs.clear();
        }
        self.roll_back_state(offset, now).inspect_err(|_| self.has_failed = true)
    }

    /// Rolls the producer state, epochs and all saved offsets back to the new log end offset, `offset`, and publishes
    /// the result to readers.
    fn roll_back_state(&mut self, offset: Offset, now: Timestamp) -> Result<(), StorageError> {
        self.epochs.truncate_from_end(offset);
        self.truncation_count += 1;
        self.recovery_point = self.recovery_point.min(offset);
        self.stored_end = self.stored_end.min(offset);
        self.transactional_end = self.transactional_end.min(offset);
        self.copied_to = self.copied_to.min(offset);
        self.cleaned_to = self.cleaned_to.clamp(self.local_log_start.min(offset), offset);
        self.manifest.synced_tail.take_if(|tail| tail.end_offset > offset || tail.base_offset >= offset);

        self.reload_producers(now)?;
        self.restore_manifest();
        Ok(())
    }

    /// Reloads the producer state at the log end offset from disk, and publishes the result to readers.
    pub(super) fn reload_producers(&mut self, now: Timestamp) -> Result<(), StorageError> {
        self.snapshot_at = -1;
        let mut notes = ProducerFileNotes::default();
        let end = self.log_end;
        let mut producers = load_producers(
            &self.file_cache,
            &self.dir,
            &self.segments,
            end,
            MissingSnapshot::ReplayLog,
            None,
            &mut notes,
        )?
        .states;
        producers.expire(now, self.config.producer_id_expiration_ms);
        self.producers = producers;

        // The entries in memory are authoritative, because an index file may have been damaged since it was loaded.
        let offsets = self.segments[0].base_offset()..end;
        self.aborted_txns.retain(|txn| offsets.contains(&txn.last_offset));
        self.publish_segments();
        Ok(())
    }
}
