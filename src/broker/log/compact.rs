//! Log compaction, which keeps only the latest record for each key.
//!
//! Compaction runs in phases, so that reading and writing gigabytes does not block the log. [`Log::compaction`] decides
//! whether compaction is due and takes references to the closed segments. [`CompactionJob::read`] and
//! [`SegmentRewriter::next`] do the I/O without access to the log, one group of segments at a time. [`Log::install`]
//! swaps in each rewritten group, and [`Log::compacted`] records the progress. [`Log::compact`] runs all phases.
//!
//! Scheduling follows Kafka's rules. The dirty range starts where the previous run ended. It ends at the active
//! segment, the last stable offset, or the first segment newer than `min.compaction.lag.ms`. Compaction is due when the
//! dirty fraction exceeds `min.cleanable.dirty.ratio`, or when the first batch of a dirty segment is older than
//! `max.compaction.lag.ms`. Unlike Kafka, the cleaner also rolls an active segment whose first batch is that old.
//!
//! Crash: each step below is listed with what recovery does after a crash at that point.
//! ```text
//! write and fsync 00.log.cleaned            the file is removed
//! merge the group's entries in 00.txnindex  entries duplicated in other segments' indexes are ignored
//! rename 00.log.cleaned to 00.log.swap      the swap is completed and the old segments are removed
//! rename the old segments to .deleted       same as above
//! rename 00.log.swap to 00.log              missing indexes are rebuilt
//! ```
//! Groups are swapped in from oldest to newest, so that a key's older records are removed before its newer ones.

mod markers;
mod offset_map;
mod rewrite;
mod trim;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use strandline_common::ids::{Offset, ProducerEpoch, ProducerId, Timestamp};

use super::config::LogConfig;
use super::digest::ExpectedSegmentContents;
use super::error::StorageError;
use super::fs::file_cache::FileCache;
use super::fs::{FsyncMode, remove_if_exists, with_suffix};
use super::log::Log;
use super::producer_snapshot;
use super::producer_state::ProducerStateEntry;
use super::retention::RemovedSegments;
use super::roll::SegmentRollJob;
use super::segment::{self, EncodedIndexes, LOG, Segment};
use super::transaction_index::{self, AbortedTxn};
use crate::segment::SummarySource;
use markers::SegmentCompactionOutcome;

pub use rewrite::SegmentRewriter;

/// Identifies an aborted transaction, in producer order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AbortMarkerKey {
    producer_id: ProducerId,
    last_offset: Offset,
}

/// Segments that are due for compaction.
#[derive(Debug)]
pub struct CompactionJob {
    segments: Vec<Arc<Segment>>,

    dirty_range: Range<Offset>,
    dirty_ratio: f64,
    config: LogConfig,
    file_cache: FileCache,
    dir: PathBuf,
    aborted: Vec<AbortedTxn>,
    /// The first offset of each aborted transaction.
    aborted_starts: BTreeMap<AbortMarkerKey, Offset>,
    /// The last batch of each active producer.
    last_batches: HashMap<ProducerId, LastProducerBatch>,
    high_watermark: Offset,
    now: Timestamp,
    /// Tombstones and markers are removed if their delete horizon is at or before this time.
    expiry_cutoff: Timestamp,
    /// The log's truncation count. A later truncation may remove records that the job relies on.
    truncation_count: u64,
}

/// The last batch of an active producer. Compaction keeps this batch to preserve the producer's epoch and sequence
/// number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LastProducerBatch {
    /// The data batch with this last offset, which carries the producer's last sequence number.
    Records(Offset),
    /// The transaction marker with this epoch. The producer has not written any records in the epoch.
    Marker(ProducerEpoch),
}

/// A group of adjacent segments and their compacted replacement, ready to be swapped in by [`Log::install`].
#[derive(Debug)]
#[must_use = "nothing is compacted until it is installed"]
pub struct CleanedSegments {
    source_segments: Vec<Arc<Segment>>,
    path: PathBuf,
    size: u64,
    /// The encoded offset index and time index of the new segment.
    indexes: EncodedIndexes,
    summary: ExpectedSegmentContents,
    outcome: SegmentCompactionOutcome,
    /// See [`CompactionJob::truncation_count`].
    truncation_count: u64,
}

/// The result of a compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionReport {
    /// The size of the segments that were compacted, in bytes.
    pub bytes_before: u64,
    /// The size of the segments that replaced them, in bytes.
    pub bytes_after: u64,
    /// The offset up to which the log is compacted.
    pub cleaned_to: Offset,
}

impl CompactionJob {
    /// Returns the fraction of the job's bytes that are dirty, from 0 to 1. The dirtiest log is compacted first.
    pub fn dirty_ratio(&self) -> f64 {
        self.dirty_ratio
    }

    /// Keeps tombstones and transaction markers past `delete.retention.ms`, for when a replica may not have received
    /// them yet.
    pub fn keep_expired(&mut self) {
        self.expiry_cutoff = Timestamp::MIN;
    }
}

impl CleanedSegments {
    /// Returns the total size of the old segments, in bytes.
    pub fn bytes_before(&self) -> u64 {
        self.source_segments.iter().map(|segment| segment.size()).sum()
    }

    /// Returns the size of the new segment, in bytes.
    pub fn bytes_after(&self) -> u64 {
        self.size
    }
}

impl Log {
    /// Returns the segments to compact below `high_watermark`, or `None` if compaction is not due.
    ///
    /// # Errors
    /// File system errors.
    pub fn compaction(&self, now: Timestamp, high_watermark: Offset) -> Result<Option<CompactionJob>, StorageError> {
        if !self.is_compactable() {
            return Ok(None);
        }

        let dirty_start = self.cleaned_to.max(self.local_log_start);
        let last_stable_offset = self.shared.view.read().last_stable_below(high_watermark);
        // A segment ends at its successor's base offset, so iterating over pairs also excludes the active segment.
        let cleanable = self.segments.windows(2).take_while(|pair| pair[1].base_offset() <= last_stable_offset);

        let mut segment_count = 0;
        let mut clean_bytes = 0u64;
        let mut dirty_bytes = 0u64;
        let mut has_overdue_segment = false;
        for pair in cleanable {
            let segment = &pair[0];
            let end_offset = pair[1].base_offset();
            if end_offset <= dirty_start {
                clean_bytes += segment.size();
            } else if self.is_too_young(segment, now)? {
                break;
            } else {
                dirty_bytes += segment.size();
                has_overdue_segment |= self.is_overdue(segment, now)?;
            }
            segment_count += 1;
        }

        let dirty_ratio = dirty_bytes as f64 / (clean_bytes + dirty_bytes).max(1) as f64;
        if dirty_bytes == 0 || (dirty_ratio <= self.config.min_cleanable_dirty_ratio && !has_overdue_segment) {
            return Ok(None);
        }

        let aborted = self.aborted_txns.read().clone();
        Ok(Some(CompactionJob {
            dirty_range: dirty_start..self.segments[segment_count].base_offset(),
            dirty_ratio,
            segments: self.segments[..segment_count].to_vec(),
            config: self.config.clone(),
            file_cache: self.file_cache.clone(),
            dir: self.dir.clone(),
            aborted_starts: aborted
                .iter()
                .map(|txn| {
                    (AbortMarkerKey { producer_id: txn.producer_id, last_offset: txn.last_offset }, txn.first_offset)
                })
                .collect(),
            aborted,
            last_batches: self.last_batches(),
            high_watermark,
            now,
            expiry_cutoff: now,
            truncation_count: self.truncation_count,
        }))
    }

    fn last_batches(&self) -> HashMap<ProducerId, LastProducerBatch> {
        let last = |entry: &ProducerStateEntry| match entry.batches.back() {
            Some(batch) => LastProducerBatch::Records(batch.last_offset),
            None => LastProducerBatch::Marker(entry.epoch),
        };
        self.producers.describe().into_iter().map(|(id, entry)| (id, last(entry))).collect()
    }

    /// Returns whether a segment's newest record is younger than `min.compaction.lag.ms`.
    fn is_too_young(&self, segment: &Segment, now: Timestamp) -> Result<bool, StorageError> {
        let lag = self.config.min_compaction_lag_ms;
        if lag <= 0 {
            return Ok(false);
        }

        let error = |source: io::Error| StorageError::Io { what: "reading", path: segment.path(), source };
        let newest = match segment.max_timestamp().map_err(error)? {
            Some(max) if max.timestamp >= 0 => max.timestamp,
            _ => segment.modified().map_err(error)?.unwrap_or(now),
        };
        Ok(newest > now.saturating_sub(lag))
    }

    /// Returns whether a segment's first batch is older than `max.compaction.lag.ms`.
    fn is_overdue(&self, segment: &Segment, now: Timestamp) -> Result<bool, StorageError> {
        if !self.config.has_compaction_deadline() {
            return Ok(false);
        }
        let first = segment.first_timestamp().map_err(StorageError::io("reading", &segment.path()))?;
        self.is_overdue_since(segment, first, now)
    }

    /// Like [`Log::is_overdue`], given the first batch's timestamp. Without one, the file's modification time applies.
    fn is_overdue_since(
        &self,
        segment: &Segment,
        first_timestamp: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<bool, StorageError> {
        let timestamp = match first_timestamp {
            Some(..0) => segment.modified().map_err(StorageError::io("reading", &segment.path()))?,
            timestamp => timestamp,
        };
        Ok(timestamp.is_some_and(|timestamp| self.config.is_compaction_overdue(timestamp, now)))
    }

    /// Returns the job that must run before [`Log::roll_prepared`] if the active segment's first batch is older than
    /// `max.compaction.lag.ms`. Only closed segments are compacted, and a quiet log has no append that would roll it.
    ///
    /// # Errors
    /// The segment cannot be read.
    pub fn prepare_overdue_roll(&mut self, now: Timestamp) -> Result<Option<SegmentRollJob>, StorageError> {
        if !self.config.has_compaction_deadline() || self.active_segment().size() == 0 || !self.is_compactable() {
            return Ok(None);
        }

        let first_timestamp = self.active_first_timestamp()?;
        if !self.is_overdue_since(self.active_segment(), first_timestamp, now)? {
            return Ok(None);
        }
        self.prepare_roll(0)
    }

    fn is_compactable(&self) -> bool {
        self.config.compact && !self.has_failed && !self.is_closed && self.damage().is_none()
    }

    /// Replaces a group of segments with its compacted segment. Returns `None` and leaves the log unchanged if the old
    /// segments have since been removed, or the log truncated. The caller must unlink the old segments' files, as it
    /// does after retention.
    ///
    /// # Errors
    /// If the swap fails partway, the log rejects writes until it is reopened, which repairs it.
    pub fn install(&mut self, cleaned: CleanedSegments) -> Result<Option<RemovedSegments>, StorageError> {
        let is_installable = cleaned.truncation_count == self.truncation_count && !self.is_closed && !self.has_failed;
        let range = if is_installable { self.position_of(&cleaned.source_segments) } else { None };
        let Some(range) = range else {
            let path = &cleaned.path;
            remove_if_exists(self.file_cache.fs().as_ref(), path).map_err(StorageError::io("removing", path))?;
            return Ok(None);
        };

        // Compaction may remove the log's last records, so the active segment's file must exist to record the end
        // offset.
        if self.active_segment().size() == 0 {
            self.create_active_file()?;
        }
        self.revoke_journal_key()?;
        self.invalidate_manifest()?;
        self.manifest
            .synced_tail
            .take_if(|tail| cleaned.source_segments.iter().any(|old| old.base_offset() == tail.base_offset));

        let segment = self.swap(&cleaned).inspect_err(|_| self.has_failed = true)?;
        self.segments.splice(range, [Arc::new(segment)]);
        self.publish_segments();
        self.restore_manifest();

        // Also remove the producer snapshots and transaction indexes of all but the first old segment, whose base
        // offsets are gone.
        cleaned.source_segments[1..].iter().for_each(|segment| self.pending_deletions.add(segment.base_offset()));
        Ok(Some(RemovedSegments::new(self, cleaned.source_segments)))
    }

    /// Returns the indexes of `group` in the segment list, or `None` if any of its segments has left the log.
    fn position_of(&self, group: &[Arc<Segment>]) -> Option<Range<usize>> {
        let start = self.segments.iter().position(|segment| Arc::ptr_eq(segment, &group[0]))?;
        let range = start..start + group.len();

        let current = self.segments.get(range.clone())?;
        let is_unchanged = current.iter().zip(group).all(|(current, old)| Arc::ptr_eq(current, old));
        is_unchanged.then_some(range)
    }

    /// Swaps in the cleaned segment on disk. Also drops the transaction index entries of aborted transactions whose
    /// records have all been removed (`emptied_markers`).
    fn swap(&mut self, cleaned: &CleanedSegments) -> Result<Segment, StorageError> {
        let base = cleaned.source_segments[0].base_offset();
        let last_base = cleaned.source_segments.last().map_or(base, |last| last.base_offset());
        let bases = self.segments.iter().map(|segment| segment.base_offset());
        let end = bases.filter(|next| *next > last_base).min().unwrap_or(self.log_end);

        let emptied = &cleaned.outcome.emptied_markers;
        let mut aborted = self.aborted_txns.read().clone();
        aborted.retain(|txn| (base..end).contains(&txn.last_offset));
        let has_aborted_entries = !aborted.is_empty();
        aborted.retain(|txn| !emptied.contains(&txn.last_offset));

        // Write the merged transaction index before swapping in the segment. Otherwise, a crash in between would expose
        // the aborted records beyond the range that this run cleaned.
        if has_aborted_entries {
            transaction_index::replace(&self.file_cache, &self.dir, base, &aborted)?;
        }
        self.remove_snapshots_through(cleaned.outcome.last_removed)?;

        let path = segment::path(&self.dir, base, LOG);
        let segment = self.swap_files(cleaned, &path, end).map_err(StorageError::io("swapping in", &path))?;

        if !aborted.is_empty() {
            segment.mark_has_aborted();
        }
        self.aborted_txns.retain(|txn| !emptied.contains(&txn.last_offset));
        Ok(segment)
    }

    /// Renames the cleaned file to `path` in place of the old segments, and opens it as a segment.
    fn swap_files(&self, cleaned: &CleanedSegments, path: &Path, end_offset: Offset) -> io::Result<Segment> {
        let fs = self.file_cache.fs();
        // The rename to `.swap` is the commit point. Once it is durable, recovery finishes the swap after a crash.
        let swap_path = with_suffix(path, ".swap");
        fs.rename(&cleaned.path, &swap_path)?;
        fs.sync_dir(&self.dir)?;

        for old in &cleaned.source_segments {
            old.add_suffix(".deleted")?;
        }
        fs.rename(&swap_path, path)?;

        let base = cleaned.source_segments[0].base_offset();
        let segment = Segment::open_unindexed(&self.file_cache, &self.dir, base, cleaned.size, self.segment_config());
        segment.set_indexes(cleaned.indexes.clone());
        segment.set_summary(ExpectedSegmentContents { end_offset, ..cleaned.summary.clone() }, SummarySource::File);

        segment.flush_indexes(FsyncMode::Synced)?;
        fs.sync_dir(&self.dir)?;
        Ok(segment)
    }

    /// Removes the producer snapshots at or before a transaction marker that is about to be removed. If the producer
    /// state were restored from such a snapshot, a transaction that the marker ended could stay open forever.
    fn remove_snapshots_through(&self, marker: Option<Offset>) -> Result<(), StorageError> {
        let Some(marker) = marker else { return Ok(()) };
        let fs = self.file_cache.fs().as_ref();
        let files = fs.list(&self.dir).map_err(StorageError::io("listing", &self.dir))?;

        let snapshot_offsets = files.iter().filter_map(|file| producer_snapshot::offset_of(&file.name));
        for offset in snapshot_offsets.filter(|offset| *offset <= marker) {
            for path in producer_snapshot::files(&self.dir, offset) {
                remove_if_exists(fs, &path).map_err(StorageError::io("removing", &path))?;
            }
        }
        Ok(())
    }

    /// Records that all groups of `rewrite` are installed, which advances [`Log::cleaned_to`]. Has no effect if the log
    /// has been truncated since the job was created, because other records may have taken the compacted offsets.
    pub fn compacted(&mut self, rewrite: &SegmentRewriter) {
        if rewrite.compaction.truncation_count == self.truncation_count {
            self.cleaned_to = self.cleaned_to.max(rewrite.end().min(self.log_end));
        }
    }

    /// Runs all phases of compaction, if it is due. The key map uses up to `max_map_bytes` of memory.
    ///
    /// # Errors
    /// Same as [`SegmentRewriter::next`] and [`Log::install`].
    pub fn compact(
        &mut self,
        now: Timestamp,
        max_map_bytes: usize,
    ) -> Result<Option<(Vec<RemovedSegments>, CompactionReport)>, StorageError> {
        let Some(compaction) = self.compaction(now, self.log_end)? else { return Ok(None) };
        let never_cancelled = || false;
        let mut rewrite = compaction.read(max_map_bytes, &never_cancelled)?;

        let mut report = CompactionReport { bytes_before: 0, bytes_after: 0, cleaned_to: 0 };
        let mut removed = Vec::new();
        while let Some(cleaned) = rewrite.next(&never_cancelled)? {
            report.bytes_before += cleaned.bytes_before();
            report.bytes_after += cleaned.bytes_after();
            removed.extend(self.install(cleaned)?);
        }

        self.compacted(&rewrite);
        report.cleaned_to = self.cleaned_to;
        Ok(Some((removed, report)))
    }
}
