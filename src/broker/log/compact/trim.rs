//! Enforces `retention.bytes` within a segment, to free space on a full disk.
//!
//! Retention removes whole segments, so a limit below `segment.bytes` may free nothing. Trimming copies the retained
//! batches to a new file and swaps it in, as compaction does.
//!
//! Crash: recovery is the same as for compaction. The log start offset may revert to its checkpointed value, in which
//! case the log starts with an offset gap.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use strandline_common::ids::{Offset, Timestamp};

use super::CleanedSegments;
use super::markers::SegmentCompactionOutcome;
use crate::digest::ExpectedSegmentContents;
use crate::error::StorageError;
use crate::fs::{OpenMode, remove_if_exists, with_suffix};
use crate::log::Log;
use crate::retention::RemovedSegments;
use crate::segment::{BatchInfo, Segment};

/// The number of bytes to copy at a time.
const COPY_CHUNK_BYTES: u64 = 1 << 20;

impl Log {
    /// Removes leading batches from the first segment to enforce `retention.bytes`. Does nothing unless trimming frees
    /// at least as many bytes as it copies, and the copy needs at most `max_copy_bytes`. Never removes offsets at or
    /// above `high_watermark`.
    ///
    /// # Errors
    /// File system errors, and any error from [`Log::install`].
    pub fn trim_to_retention(
        &mut self,
        high_watermark: Offset,
        max_copy_bytes: u64,
        now: Timestamp,
    ) -> Result<Option<RemovedSegments>, StorageError> {
        // Skip compacted logs, because the cleaner writes the same files, and tiered logs, whose segments must match
        // their uploads.
        let is_plain = self.config.delete && !self.config.compact && self.config.tiered.is_none();
        if !is_plain || self.has_failed || self.is_closed {
            return Ok(None);
        }
        let Some(limit) = self.config.retention_bytes else { return Ok(None) };

        let segment = Arc::clone(&self.segments[0]);
        let excess = self.size().saturating_sub(limit);
        let is_worthwhile = |removed: u64| segment.size().saturating_sub(removed) <= removed.min(max_copy_bytes);
        if excess == 0 || !is_worthwhile(excess) {
            return Ok(None);
        }

        segment.verify(0).map_err(StorageError::io("reading", &segment.path()))?;
        let kept = first_kept(&segment, excess).map_err(StorageError::io("reading", &segment.path()))?;
        let Some(kept) = kept.filter(|kept| kept.base_offset <= high_watermark && is_worthwhile(kept.position.into()))
        else {
            return Ok(None);
        };

        if self.segments.len() == 1 {
            self.roll(now)?;
        }
        // The copy is fsynced, so first make the producer state and leader epochs that describe it durable too.
        self.flush()?;

        let path = with_suffix(&segment.path(), ".cleaned");
        let cleaned = self.copy_from(segment, kept.position.into(), &path).map_err(|source| {
            // If this fails, the file is removed when the log is next opened.
            let _ = remove_if_exists(self.file_cache.fs().as_ref(), &path);
            StorageError::Io { what: "trimming into", path: path.clone(), source }
        })?;

        // Advance the log start offset, so that reading a removed offset fails instead of skipping a gap.
        self.delete_records(kept.base_offset);
        self.install(cleaned)
    }

    /// Copies a segment to `path`, starting at byte position `start`.
    fn copy_from(&self, segment: Arc<Segment>, start: u64, path: &Path) -> io::Result<CleanedSegments> {
        let file = self.file_cache.fs().open(path, OpenMode::Fresh)?;
        let mut position = start;
        let mut pass = segment.start_pass(start);
        while position < segment.size() {
            let end = segment.size().min(position + COPY_CHUNK_BYTES);
            file.write_at(position - start, &mut [IoSlice::new(&segment.slice(position, end)?)])?;
            pass.advance((end - position) as usize);
            position = end;
        }
        file.sync()?;

        let size = segment.size() - start;
        let written =
            Segment::open_at(&self.file_cache, path.to_owned(), segment.base_offset(), size, self.segment_config());
        let indexes = written.build_indexes()?;
        Ok(CleanedSegments {
            source_segments: vec![segment],
            path: path.to_owned(),
            size,
            indexes,
            summary: written.summarize(ExpectedSegmentContents::empty(written.base_offset()))?,
            outcome: SegmentCompactionOutcome::default(),
            truncation_count: self.truncation_count,
        })
    }
}

/// Returns the last batch in a segment that starts at or before byte position `excess`.
fn first_kept(segment: &Segment, excess: u64) -> io::Result<Option<BatchInfo>> {
    let excess = u32::try_from(excess).unwrap_or(u32::MAX);
    let mut kept = None;
    segment.walk(segment.floor_position(excess)?, |batch| {
        let is_before = batch.position <= excess;
        if is_before {
            kept = Some(batch);
        }
        is_before
    })?;
    Ok(kept)
}
