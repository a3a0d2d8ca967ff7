//! The compaction phases that run without access to the log: building the key map and rewriting segments.
//!
//! First, the dirty range is scanned into a map from each key to its latest offset, until the map is full
//! (`log.cleaner.dedupe.buffer.size`). Then all segments up to that point are rewritten, merging adjacent segments that
//! fit into one. A record is kept if it is the latest for its key. A tombstone is kept for `delete.retention.ms` after
//! the first run that sees it, and its batch stores that deadline as the delete horizon. Records keep their offsets.
//! Records from aborted transactions are removed. [`markers`](super::markers) decides which transaction markers are
//! kept.
//!
//! A batch is removed once it has no records left, except in two cases where an empty batch is kept:
//!
//! | batch | why it is kept |
//! |---|---|
//! | an active producer's last batch | a replica rebuilt from the log needs the producer's last sequence number |
//! | the last batch below the high watermark | without it, a rebuilt replica would never reach the log end offset |

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use strandline_common::ids::Offset;
use strandline_record::{Batch, EndTxnMarker, RecordView};

use super::markers::{TxnMarkerRetention, TxnMarkerTracker};
use super::offset_map::OffsetMap;
use super::{AbortMarkerKey, CleanedSegments, CompactionJob, LastProducerBatch};
use crate::append::DECOMPRESSED_LIMIT;
use crate::digest::ExpectedSegmentContents;
use crate::error::StorageError;
use crate::fs::{File, OpenMode, remove_if_exists, with_suffix};
use crate::log::segment_config;
use crate::segment::{self, LOG, Segment};

/// The size of the write buffer, in bytes.
const WRITE_BYTES: usize = 1 << 20;

/// Called for each batch. Returns whether to stop the compaction.
type CompactionCancelCheck<'a> = &'a dyn Fn() -> bool;

/// A compaction job whose key map is built. Rewrites the segments one group at a time.
#[derive(Debug)]
pub struct SegmentRewriter {
    pub(super) compaction: CompactionJob,
    map: OffsetMap,
    /// The map contains all keys before this offset.
    end: Offset,
    groups: VecDeque<Vec<Arc<Segment>>>,
    markers: TxnMarkerTracker,
}

/// The result of scanning the dirty range for keys.
struct MappedKeys {
    /// The latest offset of each key.
    map: OffsetMap,
    /// The offset at which the scan stopped.
    end: Offset,
}

impl CompactionJob {
    /// Builds the key map from the dirty range, using at most `max_map_bytes` of memory. The first batch is always
    /// included, even if it needs a larger map.
    ///
    /// # Errors
    /// File system errors, segment corruption, and [`io::ErrorKind::Interrupted`] if `stop` returns `true`.
    pub fn read(self, max_map_bytes: usize, stop: CompactionCancelCheck<'_>) -> Result<SegmentRewriter, StorageError> {
        // Verify the segments first. With a corrupt offset, an old record could supersede a newer one.
        for segment in self.segments.iter().take_while(|_| !stop()) {
            segment.verify(0).map_err(StorageError::io("reading", &segment.path()))?;
        }

        let MappedKeys { map, end } = self.map_keys(max_map_bytes, stop)?;
        let last = self.segments.partition_point(|segment| segment.base_offset() < end);
        let groups = self.groups(&self.segments[..last]);
        Ok(SegmentRewriter { compaction: self, map, end, groups, markers: TxnMarkerTracker::default() })
    }

    /// Maps the keys of the dirty range, until the map is full.
    fn map_keys(&self, max_map_bytes: usize, stop: CompactionCancelCheck<'_>) -> Result<MappedKeys, StorageError> {
        // The dirty range cannot contain more keys than offsets, so a small partition gets a small table.
        let offset_count = usize::try_from(self.dirty_range.end - self.dirty_range.start).unwrap_or(usize::MAX);
        let capacity = OffsetMap::capacity_for(max_map_bytes).min(offset_count);
        let mut map =
            OffsetMap::with_capacity(capacity).map_err(StorageError::io("allocating the key map for", &self.dir))?;

        let mut end = self.dirty_range.start;
        let mut is_full = false;
        let first = self.segments.partition_point(|segment| segment.base_offset() <= self.dirty_range.start);
        for segment in &self.segments[first.saturating_sub(1)..] {
            let visit = |batch: &Batch<'_>| {
                if is_full || batch.last_offset() < self.dirty_range.start {
                    return Ok(());
                }
                is_full = !self.map_batch(batch, &mut map)?;
                if !is_full {
                    end = batch.next_offset();
                }
                Ok(())
            };
            each_batch(segment, stop, visit).map_err(StorageError::io("reading", &segment.path()))?;
            if is_full {
                return Ok(MappedKeys { map, end });
            }
        }
        Ok(MappedKeys { map, end: self.dirty_range.end })
    }

    /// Adds a batch's keys to the map, and returns whether all of them fit.
    ///
    /// A batch that fits only partly is left for the next run. Its keys may stay in the map, because they belong to
    /// committed records in the dirty range, which supersede older records in any case.
    fn map_batch(&self, batch: &Batch<'_>, map: &mut OffsetMap) -> io::Result<bool> {
        if batch.is_control() || self.is_aborted(batch) {
            return Ok(true);
        }

        // If the first batch did not fit, no run would ever get past it.
        let record_count = usize::try_from(batch.record_count()).unwrap_or(0);
        if map.is_empty() && map.capacity() < record_count {
            *map = OffsetMap::with_capacity(record_count)?;
        }

        for record in batch.body(DECOMPRESSED_LIMIT).map_err(invalid)?.iter() {
            let record = record.map_err(invalid)?;
            if record.key.is_some_and(|key| !map.insert(key, record.offset)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn is_aborted(&self, batch: &Batch<'_>) -> bool {
        let producer = batch.producer_id();
        let key = |last_offset| AbortMarkerKey { producer_id: producer, last_offset };
        let mut ending_later = self.aborted_starts.range(key(batch.base_offset())..=key(Offset::MAX));
        // A producer's transactions do not overlap, so only the next one to end can contain the batch.
        batch.is_transactional() && ending_later.next().is_some_and(|(_, first)| *first <= batch.base_offset())
    }

    /// Groups adjacent segments that fit into one segment even if no record is removed.
    fn groups(&self, segments: &[Arc<Segment>]) -> VecDeque<Vec<Arc<Segment>>> {
        let mut groups: VecDeque<Vec<Arc<Segment>>> = VecDeque::new();
        let mut group_size = 0;
        for (index, segment) in segments.iter().enumerate() {
            let end_offset = self.segments.get(index + 1).map_or(self.dirty_range.end, |next| next.base_offset());
            let fits = |group: &Vec<Arc<Segment>>| {
                group_size + segment.size() <= self.config.segment_bytes
                    && end_offset - group[0].base_offset() <= i64::from(i32::MAX)
            };

            match groups.back_mut().filter(|group| fits(group)) {
                Some(group) => {
                    group_size += segment.size();
                    group.push(Arc::clone(segment));
                }
                None => {
                    group_size = segment.size();
                    groups.push_back(vec![Arc::clone(segment)]);
                }
            }
        }
        groups
    }
}

impl SegmentRewriter {
    /// Returns the offset up to which the log is compacted once all groups are installed.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Writes the compacted version of the next group to a `.cleaned` file. Returns `None` after the last group.
    ///
    /// # Errors
    /// Same as [`CompactionJob::read`]. The partial file is removed.
    pub fn next(&mut self, stop: CompactionCancelCheck<'_>) -> Result<Option<CleanedSegments>, StorageError> {
        let Some(old) = self.groups.pop_front() else { return Ok(None) };
        let path = with_suffix(&segment::path(&self.compaction.dir, old[0].base_offset(), LOG), ".cleaned");

        let mut markers = std::mem::take(&mut self.markers);
        let cleaned = self.rewrite_group(old, &path, &mut markers, stop);
        self.markers = markers;

        cleaned.map(Some).map_err(|source| {
            // If this fails, the file is removed when the log is next opened.
            let _ = remove_if_exists(self.compaction.file_cache.fs().as_ref(), &path);
            StorageError::Io { what: "compacting into", path, source }
        })
    }

    /// Writes the batches of `source_segments` that survive compaction to a new file at `path`, and syncs it.
    fn rewrite_group(
        &self,
        source_segments: Vec<Arc<Segment>>,
        path: &Path,
        markers: &mut TxnMarkerTracker,
        stop: CompactionCancelCheck<'_>,
    ) -> io::Result<CleanedSegments> {
        let CompactionJob { file_cache, config, truncation_count, .. } = &self.compaction;
        let base_offset = source_segments[0].base_offset();

        let file = file_cache.fs().open(path, OpenMode::Fresh)?;
        let mut out = BufferedWriter { file: file.as_ref(), size: 0, buffer: Vec::with_capacity(WRITE_BYTES) };
        for segment in &source_segments {
            each_batch(segment, stop, |batch| self.rewrite_batch(batch, markers, &mut out))?;
        }
        out.flush()?;
        file.sync()?;

        let size = out.size;
        let segment = Segment::open_at(file_cache, path.to_owned(), base_offset, size, segment_config(config));
        let indexes = segment.build_indexes()?;
        let summary = segment.summarize(ExpectedSegmentContents::empty(base_offset))?;
        let outcome = markers.take_outcome();
        Ok(CleanedSegments {
            source_segments,
            path: path.to_owned(),
            size,
            indexes,
            summary,
            outcome,
            truncation_count: *truncation_count,
        })
    }

    /// Writes the records of `batch` that survive compaction to `out`.
    fn rewrite_batch(
        &self,
        batch: &Batch<'_>,
        markers: &mut TxnMarkerTracker,
        out: &mut BufferedWriter<'_>,
    ) -> io::Result<()> {
        // The key map does not cover this batch, so it is left for a later run.
        if batch.base_offset() >= self.end {
            return out.put(batch.as_bytes());
        }
        if batch.is_control() {
            return self.rewrite_control_batch(batch, markers, out);
        }

        if batch.is_transactional() {
            markers.found_records(batch.producer_id());
        }
        if batch.record_count() == 0 || self.compaction.is_aborted(batch) {
            return self.put_empty(batch, out);
        }

        let horizon = batch.delete_horizon();
        let now = self.compaction.now;
        let keep = |record: &RecordView<'_>| {
            let is_latest =
                record.key.is_some_and(|key| self.map.get(key).is_none_or(|latest| record.offset >= latest));
            let is_expired_tombstone =
                record.value.is_none() && horizon.is_some_and(|horizon| horizon <= self.compaction.expiry_cutoff);
            is_latest && !is_expired_tombstone
        };

        // This first pass decides whether the batch must be rewritten at all.
        let mut drops_records = false;
        let mut keeps_tombstones = false;
        for record in batch.body(DECOMPRESSED_LIMIT).map_err(invalid)?.iter() {
            let record = record.map_err(invalid)?;
            let is_kept = keep(&record);
            drops_records |= !is_kept;
            keeps_tombstones |= is_kept && record.value.is_none();
        }
        // The first run that keeps a tombstone sets the delete horizon, after which a later run may remove it.
        let needs_horizon = keeps_tombstones && horizon.is_none();
        if !drops_records && !needs_horizon {
            return out.put(batch.as_bytes());
        }

        let new_horizon = needs_horizon.then(|| now.saturating_add(self.compaction.config.delete_retention_ms));
        let kept = batch.retaining(DECOMPRESSED_LIMIT, new_horizon, keep).map_err(invalid)?;
        match kept {
            Some(kept) => out.put(&kept),
            None => self.put_empty(batch, out),
        }
    }

    /// Writes an empty version of a batch if the batch must be preserved, and otherwise drops the batch.
    fn put_empty(&self, batch: &Batch<'_>, out: &mut BufferedWriter<'_>) -> io::Result<()> {
        let CompactionJob { last_batches, high_watermark, .. } = &self.compaction;
        let is_last = last_batches.get(&batch.producer_id()) == Some(&LastProducerBatch::Records(batch.last_offset()));
        if is_last || batch.next_offset() == *high_watermark { out.put(&batch.emptied()) } else { Ok(()) }
    }

    /// Writes a control batch to `out`, unless it is a transaction marker that is no longer needed.
    fn rewrite_control_batch(
        &self,
        batch: &Batch<'_>,
        markers: &mut TxnMarkerTracker,
        out: &mut BufferedWriter<'_>,
    ) -> io::Result<()> {
        let CompactionJob { aborted, last_batches, high_watermark, config, now, expiry_cutoff, .. } = &self.compaction;
        let is_marker = EndTxnMarker::read(batch).map_err(invalid)?.is_some();
        let retention = if is_marker {
            markers.decide(batch, last_batches, aborted, *expiry_cutoff)
        } else {
            TxnMarkerRetention::Keep
        };

        match retention {
            TxnMarkerRetention::Keep => out.put(batch.as_bytes()),
            // Keep the last batch below the high watermark, so that consumers can still advance to the end of the log.
            TxnMarkerRetention::Remove if batch.next_offset() == *high_watermark => out.put(batch.as_bytes()),
            TxnMarkerRetention::Remove => Ok(()),
            TxnMarkerRetention::SetDeleteHorizon => {
                let horizon = now.saturating_add(config.delete_retention_ms);
                let stamped = batch.retaining(DECOMPRESSED_LIMIT, Some(horizon), |_| true).map_err(invalid)?;
                stamped.map_or(Ok(()), |stamped| out.put(&stamped))
            }
        }
    }
}

/// Buffers writes to a new file.
struct BufferedWriter<'a> {
    file: &'a dyn File,
    size: u64,
    buffer: Vec<u8>,
}

impl BufferedWriter<'_> {
    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.buffer.len() + bytes.len() > WRITE_BYTES {
            self.flush()?;
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            self.file.write_at(self.size, &mut [IoSlice::new(&self.buffer)])?;
            self.size += self.buffer.len() as u64;
            self.buffer.clear();
        }
        Ok(())
    }
}

/// Calls `visit` for each batch of `segment`, until `visit` fails or `stop` requests cancellation.
fn each_batch(
    segment: &Segment,
    stop: CompactionCancelCheck<'_>,
    mut visit: impl FnMut(&Batch<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let mut result = Ok(());
    let mut pass = segment.start_pass(0);
    segment.walk_batches(0, |_, batch| {
        pass.advance(batch.size_in_bytes());

        if stop() {
            result = Err(io::ErrorKind::Interrupted.into());
            return false;
        }

        // Verify the CRC first. Rewriting a corrupt batch would give it a valid CRC and hide the corruption.
        result = batch.verify_crc().map_err(invalid).and_then(|()| visit(batch));
        result.is_ok()
    })?;
    result
}

fn invalid(error: strandline_record::BatchError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}
