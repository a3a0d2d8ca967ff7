//! Removal of records from the start of a log: by delete-records, by age and by size.
//!
//! Delete-records only moves the log start offset. Bytes are removed by whole segments, oldest first. The files of a
//! removed segment are renamed to `.deleted`. The owner of the [`RemovedSegments`] unlinks them after
//! `file.delete.delay.ms`. A reader that is using the segment can finish.
//!
//! Crash: files are renamed oldest first, so the remaining log is one without its start. Opening the log removes the
//! `.deleted` files. The log start offset may go back to the last checkpointed one, as far as segments exist, and
//! deleted records then exist again. In a tiered log, a segment is only removed if its records are in the object store or
//! before the log start offset, and the limits are those of the part on this disk. So leader epochs are removed together with the segments that contain them.
//! Otherwise a leader without these epochs would accept its followers' logs as correct up to the start of its own first
//! epoch. If all segments are too old, the name of an empty file preserves the log end offset; it is synced before any
//! other file is renamed. If unsynced segments are removed, the recovery point stays at them until a flush has synced
//! the removal.

use std::path::PathBuf;
use std::sync::Arc;

use strandline_common::ids::{Offset, Timestamp};

use super::error::StorageError;
use super::fs::SharedFs;
use super::fs::remove_if_exists;
use super::log::Log;
use super::producer_snapshot;
use super::segment::{self, Segment, TXN_INDEX};

/// Segments that were removed from their log. Their files must be unlinked after `file.delete.delay.ms`.
#[derive(Debug)]
#[must_use = "the files stay until they are deleted"]
pub struct RemovedSegments {
    pub(super) segments: Vec<Arc<Segment>>,
    pub(super) extra: Vec<PathBuf>,
    pub(super) expired: usize,
    pub(super) fs: SharedFs,
}

impl RemovedSegments {
    pub(super) fn none(fs: &SharedFs) -> RemovedSegments {
        RemovedSegments { segments: Vec::new(), extra: Vec::new(), expired: 0, fs: fs.clone() }
    }

    /// Returns whether nothing was removed.
    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Returns the number of removed segments.
    pub fn len(&self) -> usize {
        self.segments.len()
    }

    /// Returns how many of them were removed because their records are older than `retention.ms`.
    pub fn expired(&self) -> usize {
        self.expired
    }

    /// Returns the size of their batches in bytes.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.size()).sum()
    }

    /// Unlinks the files.
    ///
    /// # Errors
    /// Some files may remain. They are removed when the log is opened next.
    pub fn delete(&self) -> Result<(), StorageError> {
        for segment in &self.segments {
            segment.remove().map_err(StorageError::io("removing", &segment.path()))?;
        }
        for path in &self.extra {
            remove_if_exists(self.fs.as_ref(), path).map_err(StorageError::io("removing", path))?;
        }
        Ok(())
    }
}

/// The offsets that retention must not pass.
#[derive(Debug, Clone, Copy)]
pub struct RetentionLimits {
    /// No segment that reaches it is removed.
    pub high_watermark: Offset,
    /// Records from this offset on are not deleted by their age.
    pub expirable_to: Offset,
    /// The log start offset that the log has after a crash. A tiered log keeps later records that the object store lacks,
    /// because a gap between the store and the disk must mean that the store is wrong.
    pub saved_start: Offset,
}

impl Log {
    /// Moves the log start offset to `to`, so that earlier records cannot be read. The next [`Log::enforce_retention`]
    /// removes the bytes. Returns `false` if the log already starts at or after `to`. Callers should check `to` against
    /// the high watermark. Here it is only limited to the log end offset.
    pub fn delete_records(&mut self, to: Offset) -> bool {
        let to = to.min(self.log_end);
        if to <= self.log_start {
            return false;
        }
        self.log_start = to;
        self.local_log_start = self.local_log_start.max(to);
        self.cleaned_to = self.cleaned_to.max(to);
        self.shared.aborted.write().retain(|txn| txn.last_offset >= to);
        self.publish();
        true
    }

    /// Removes the oldest segments that are before the log start offset, are older than `retention.ms`, or exceed
    /// `retention.bytes`. Segments that reach `high_watermark` are kept. If all segments are too old, the active one is
    /// closed and removed too. A tiered log keeps the segments that are not in the object store yet, but closes an
    /// active one that is too old, so that it can be copied.
    ///
    /// # Errors
    /// File system errors. Segments that were removed before the failure stay removed.
    pub fn enforce_retention(
        &mut self,
        now: Timestamp,
        high_watermark: Offset,
    ) -> Result<RemovedSegments, StorageError> {
        let limits = RetentionLimits { high_watermark, expirable_to: Offset::MAX, saved_start: Offset::MAX };
        self.enforce_retention_within(now, limits)
    }

    /// Like [`Log::enforce_retention`], with further limits. An active segment that they keep is closed.
    ///
    /// # Errors
    /// File system errors. Segments that were removed before the failure stay removed.
    pub fn enforce_retention_within(
        &mut self,
        now: Timestamp,
        limits: RetentionLimits,
    ) -> Result<RemovedSegments, StorageError> {
        let removed = self.remove_due_segments(now, limits)?;
        if !removed.is_empty() {
            self.restore_manifest();
        }
        Ok(removed)
    }

    fn remove_due_segments(
        &mut self,
        now: Timestamp,
        RetentionLimits { high_watermark, expirable_to, saved_start }: RetentionLimits,
    ) -> Result<RemovedSegments, StorageError> {
        let mut removed = RemovedSegments::none(self.file_cache.fs());
        let mut excess = match self.config.local_retention().0.filter(|_| self.config.delete) {
            Some(limit) => self.size().saturating_sub(limit),
            None => 0,
        };
        loop {
            let segment = Arc::clone(&self.segments[0]);
            let end = self.segments.get(1).map_or(self.log_end, |next| next.base_offset());
            let empty = segment.size() == 0 && self.segments.len() == 1;
            if empty || end > high_watermark {
                return Ok(removed);
            }
            let has_expired = !self.is_removable_at_any_age(&segment, end, excess);
            if has_expired && !self.is_expired(&segment, now)? {
                return Ok(removed);
            }
            let is_kept = match self.config.tiered {
                Some(_) => end > self.copied_to.max(self.log_start.min(saved_start)),
                None => has_expired && end > expirable_to,
            };
            if is_kept {
                if self.segments.len() == 1 {
                    self.roll(now)?;
                }
                return Ok(removed);
            }
            removed.expired += usize::from(has_expired);
            excess = excess.saturating_sub(segment.size());
            if self.segments.len() == 1 {
                self.roll(now)?;
                // Syncs the name that gives the log end offset, before the files that gave it so far are removed.
                self.sync_names()?;
            }
            self.remove_first(&mut removed)?;
        }
    }

    /// Deletes the records before `offset` if it lies inside the first segment, and that segment has expired. The segment
    /// is closed, so that later appends cannot keep its bytes from being removed. Returns whether records were deleted.
    ///
    /// # Errors
    /// File system errors.
    pub fn expire_before(&mut self, offset: Offset, now: Timestamp) -> Result<bool, StorageError> {
        let end = self.segments.get(1).map_or(self.log_end, |next| next.base_offset());
        let is_inside = self.log_start < offset && offset < end;
        if !is_inside || self.config.tiered.is_some() || !self.is_expired(&self.segments[0], now)? {
            return Ok(false);
        }
        if self.segments.len() == 1 {
            self.roll(now)?;
        }
        Ok(self.delete_records(offset))
    }

    /// Returns whether the first segment can be removed whatever its age, because its records were deleted or the log
    /// is too large. The last segment is only removed by age.
    fn is_removable_at_any_age(&self, segment: &Segment, end: Offset, excess: u64) -> bool {
        self.segments.len() > 1 && (end <= self.log_start || excess >= segment.summary().size)
    }

    /// Returns whether all records of a segment are older than `retention.ms`.
    fn is_expired(&self, segment: &Segment, now: Timestamp) -> Result<bool, StorageError> {
        let Some(limit) = self.config.local_retention().1.filter(|_| self.config.delete) else { return Ok(false) };
        Ok(now.saturating_sub(newest(segment, now)?) > limit)
    }

    pub(super) fn remove_first(&mut self, removed: &mut RemovedSegments) -> Result<(), StorageError> {
        self.invalidate_manifest()?;
        let segment = Arc::clone(&self.segments[0]);
        segment.add_suffix(".deleted").map_err(StorageError::io("renaming", &segment.path()))?;
        let base = segment.base_offset();
        removed.extra.extend(producer_snapshot::files(&self.dir, base));
        removed.extra.push(segment::path(&self.dir, base, TXN_INDEX));
        removed.segments.push(segment);
        self.segments.remove(0);
        let first = self.segments[0].base_offset();
        self.local_log_start = self.local_log_start.max(first);
        if self.config.tiered.is_none() {
            // Records that are removed here are in no other storage.
            self.log_start = self.log_start.max(self.local_log_start);
        }
        self.cleaned_to = self.cleaned_to.max(self.local_log_start);
        self.epochs.truncate_from_start(first.min(self.log_start));
        self.shared.aborted.write().retain(|txn| txn.last_offset >= first);
        self.publish_segments();
        Ok(())
    }
}

/// Returns the largest timestamp of a segment's records, or if they have none, the time when it was last written.
pub(super) fn newest(segment: &Segment, now: Timestamp) -> Result<Timestamp, StorageError> {
    let error = || |source| StorageError::Io { what: "reading", path: segment.path(), source };
    let newest = segment.max_timestamp().map_err(error())?.map(|max| max.timestamp).filter(|max| *max >= 0);
    if segment.is_damaged() {
        // The newest record may be a damaged one, which other replicas must keep for its full retention time.
        return Ok(segment.summary().digest.map(|digest| digest.max_timestamp).filter(|max| *max >= 0).unwrap_or(now));
    }
    match newest {
        Some(newest) => Ok(newest),
        None => Ok(segment.modified().map_err(error())?.unwrap_or(now)),
    }
}
