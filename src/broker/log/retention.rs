//! Removes records from the start of a log, by age, by size or through DeleteRecords.
//!
//! DeleteRecords only advances the log start offset. Data is removed in whole segments, oldest first. A removed
//! segment's files are renamed to `.deleted`, and the owner of the [`RemovedSegments`] unlinks them after
//! `file.delete.delay.ms`. Readers that are using the segment can finish.
//!
//! In a tiered log, the local retention limits apply, and a segment is only removed once its records are in the object
//! store or below the log start offset.
//!
//! Crash: files are renamed oldest first, so a crash leaves a suffix of the log. Opening the log removes the `.deleted`
//! files.
//! - The log start offset may revert to its last checkpoint, which makes deleted records readable again if their
//!   segments still exist. Leader epochs are therefore only removed along with the segments that contain them. A leader
//!   without these epochs would accept its followers' logs as correct up to the start of its own first epoch.
//! - If all segments have expired, the name of a new empty segment preserves the log end offset. That name is synced
//!   before any other file is renamed.
//! - If unsynced segments are removed, the recovery point does not pass them until a flush has synced the removal.

use std::sync::Arc;

use strandline_common::ids::{Offset, Timestamp};

use super::error::StorageError;
use super::fs::SharedFs;
use super::log::Log;
use super::pending_deletions::PendingDeletions;
use super::segment::Segment;

/// Segments that were removed from their log. Their files must be unlinked after `file.delete.delay.ms`.
#[derive(Debug)]
#[must_use = "the files stay until they are deleted"]
pub struct RemovedSegments {
    pub(super) segments: Vec<Arc<Segment>>,
    expired_count: usize,
    pending: PendingDeletions,
    fs: SharedFs,
}

impl RemovedSegments {
    pub(super) fn new(log: &Log, segments: Vec<Arc<Segment>>) -> RemovedSegments {
        let pending = log.pending_deletions.clone();
        RemovedSegments { segments, expired_count: 0, pending, fs: log.file_cache.fs().clone() }
    }

    /// Returns whether nothing was removed.
    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Returns the number of removed segments.
    pub fn len(&self) -> usize {
        self.segments.len()
    }

    /// Returns the number of segments that were removed because of `retention.ms`.
    pub fn expired_count(&self) -> usize {
        self.expired_count
    }

    /// Returns the total size of the removed segments, in bytes.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.size()).sum()
    }

    /// Unlinks the files.
    ///
    /// # Errors
    /// File system errors. Any remaining files are removed when the log is next opened.
    pub fn delete(&self) -> Result<(), StorageError> {
        self.segments.iter().try_for_each(|segment| self.pending.delete(self.fs.as_ref(), segment))
    }
}

/// Upper bounds on the offsets that retention may remove.
#[derive(Debug, Clone, Copy)]
pub struct RetentionLimits {
    /// Segments with records at or above the high watermark are never removed.
    pub high_watermark: Offset,
    /// Records at or after this offset are exempt from time-based retention.
    pub expirable_to: Offset,
    /// The checkpointed log start offset, which applies after a crash. A tiered log keeps any later records that have
    /// not been uploaded, so that a gap between remote and local data always indicates a problem in the object store.
    pub saved_start: Offset,
}

impl Log {
    /// Advances the log start offset to `to`, making earlier records unreadable. The next [`Log::enforce_retention`]
    /// frees their space. Returns `false` if the log already starts at or after `to`. This method only caps `to` at the
    /// log end offset, so callers should check it against the high watermark.
    pub fn delete_records(&mut self, to: Offset) -> bool {
        let to = to.min(self.log_end);
        if to <= self.log_start {
            return false;
        }
        self.log_start = to;
        self.local_log_start = self.local_log_start.max(to);
        self.cleaned_to = self.cleaned_to.max(to);
        self.aborted_txns.retain(|txn| txn.last_offset >= to);
        self.publish_segments();
        true
    }

    /// Removes the oldest segments that are below the log start offset, are older than `retention.ms`, or exceed
    /// `retention.bytes`. Segments with records at or above `high_watermark` are kept. If all segments have expired,
    /// the active segment is rolled and removed too. A tiered log keeps segments that have not been uploaded, but rolls
    /// an expired active segment so that it can be uploaded.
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

    /// Like [`Log::enforce_retention`], but with additional limits. If the limits keep an expired active segment, that
    /// segment is rolled.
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

    /// Removes the oldest segments for as long as retention allows.
    fn remove_due_segments(
        &mut self,
        now: Timestamp,
        limits: RetentionLimits,
    ) -> Result<RemovedSegments, StorageError> {
        let RetentionLimits { high_watermark, expirable_to, saved_start } = limits;
        let mut removed = RemovedSegments::new(self, Vec::new());
        let mut excess = match self.config.local_retention().bytes {
            Some(limit) if self.config.delete => self.size().saturating_sub(limit),
            _ => 0,
        };

        loop {
            let segment = Arc::clone(&self.segments[0]);
            let end = self.segments.get(1).map_or(self.log_end, |next| next.base_offset());
            let is_log_empty = segment.size() == 0 && self.segments.len() == 1;
            if is_log_empty || end > high_watermark {
                return Ok(removed);
            }

            let requires_expiry = !self.is_removable_at_any_age(&segment, end, excess);
            if requires_expiry && !self.is_expired(&segment, now)? {
                return Ok(removed);
            }

            // A tiered log keeps a segment until it is uploaded or lies before the saved log start offset. Other logs
            // expire segments only up to `expirable_to`.
            let is_kept = match self.config.tiered {
                Some(_) => end > self.copied_to.max(self.log_start.min(saved_start)),
                None => requires_expiry && end > expirable_to,
            };
            if is_kept {
                if self.segments.len() == 1 {
                    self.roll(now)?;
                }
                return Ok(removed);
            }

            removed.expired_count += usize::from(requires_expiry);
            excess = excess.saturating_sub(segment.size());
            if self.segments.len() == 1 {
                self.roll(now)?;
                // Sync the new segment's name, which preserves the log end offset, before removing the last segment
                // with records.
                self.sync_dir_entries()?;
            }
            self.remove_first(&mut removed)?;
        }
    }

    /// Deletes the records before `offset` if that offset is inside the first segment and the segment has expired. An
    /// active segment is rolled first, so that later appends cannot delay its removal. Returns whether any records were
    /// deleted.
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

    /// Returns whether the first segment can be removed regardless of its age, because its records were deleted or the
    /// log is too large. The active segment is only removed by age.
    fn is_removable_at_any_age(&self, segment: &Segment, end: Offset, excess: u64) -> bool {
        self.segments.len() > 1 && (end <= self.log_start || excess >= segment.summary().size)
    }

    /// Returns whether all records of a segment are older than `retention.ms`.
    fn is_expired(&self, segment: &Segment, now: Timestamp) -> Result<bool, StorageError> {
        if !self.config.delete {
            return Ok(false);
        }
        let Some(limit) = self.config.local_retention().ms else { return Ok(false) };
        Ok(now.saturating_sub(largest_timestamp(segment, now)?) > limit)
    }

    pub(super) fn remove_first(&mut self, removed: &mut RemovedSegments) -> Result<(), StorageError> {
        let segment = Arc::clone(&self.segments[0]);
        // A power loss can undo the removal, and an incomplete segment would then move the log end offset back.
        if self.journaled_segment().is_some_and(|journaled| Arc::ptr_eq(journaled, &segment)) {
            self.revoke_journal_key()?;
        }

        self.invalidate_manifest()?;
        segment.add_suffix(".deleted").map_err(StorageError::io("renaming", &segment.path()))?;
        self.pending_deletions.add(segment.base_offset());
        removed.segments.push(segment);
        self.segments.remove(0);

        let first = self.segments[0].base_offset();
        self.local_log_start = self.local_log_start.max(first);
        if self.config.tiered.is_none() {
            // Without tiered storage, the removed records exist nowhere else.
            self.log_start = self.log_start.max(self.local_log_start);
        }

        self.cleaned_to = self.cleaned_to.max(self.local_log_start);
        self.epochs.truncate_from_start(first.min(self.log_start));
        self.aborted_txns.retain(|txn| txn.last_offset >= first);
        self.publish_segments();
        Ok(())
    }
}

/// Returns a segment's maximum record timestamp, or its modification time if the records have no timestamps.
pub(super) fn largest_timestamp(segment: &Segment, now: Timestamp) -> Result<Timestamp, StorageError> {
    let error = || |source| StorageError::Io { what: "reading", path: segment.path(), source };
    let newest = segment.max_timestamp().map_err(error())?.map(|max| max.timestamp).filter(|max| *max >= 0);
    if segment.is_damaged() {
        // The newest record may be in the damaged range, and other replicas must keep it for its full retention time.
        return Ok(segment.summary().digest.map(|digest| digest.max_timestamp).filter(|max| *max >= 0).unwrap_or(now));
    }
    match newest {
        Some(newest) => Ok(newest),
        None => Ok(segment.modified().map_err(error())?.unwrap_or(now)),
    }
}
