//! Time bounds: the lowest and highest record timestamp of each block of offsets, which let a time range scan skip
//! blocks.
//!
//! A batch header stores only the first and the highest timestamp, so the lowest must come from the records. A leader
//! learns it when it validates a produced batch. Any other batch leaves a hole, which the first lookup fills by reading
//! the records. The bounds belong to a [`Segment`], so truncation, compaction and retention discard them along with the
//! segment that they replace. `time_bounds/file.rs` preserves them across a restart.
//!
//! ```text
//! block     start offset i64 | end offset i64 | lowest timestamp i64 | highest timestamp i64      big endian
//! ```

pub(crate) mod file;

use std::ops::Range;

use bytes::Buf;
use parking_lot::Mutex;
use strandline_common::blocking::{DiskMutex, in_place};
use strandline_common::ids::{Offset, Timestamp};
use strandline_record::{Batch, BatchError, TimestampType};

use super::append::DECOMPRESSED_LIMIT;
use super::log::LogReader;
use super::segment::Segment;

/// A block ends with the batch that reaches either of these sizes.
const BLOCK_OFFSETS: Offset = 4096;
const BLOCK_BYTES: usize = 1 << 20;

/// The lowest and highest of some timestamps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeBounds {
    /// The lowest timestamp.
    pub min: Timestamp,
    /// The highest timestamp.
    pub max: Timestamp,
}

impl TimeBounds {
    /// The bounds of no timestamps.
    pub const EMPTY: TimeBounds = TimeBounds { min: Timestamp::MAX, max: Timestamp::MIN };
    /// The bounds of unknown timestamps.
    pub const UNKNOWN: TimeBounds = TimeBounds { min: Timestamp::MIN, max: Timestamp::MAX };

    /// Returns the bounds of a single timestamp.
    pub(crate) fn at(timestamp: Timestamp) -> TimeBounds {
        TimeBounds { min: timestamp, max: timestamp }
    }

    /// Reads the bounds of a batch's records. Transaction markers are not rows, so they have no bounds.
    fn of_batch(batch: &Batch<'_>) -> Result<TimeBounds, BatchError> {
        if batch.is_control() {
            return Ok(TimeBounds::EMPTY);
        }
        if batch.timestamp_type() == TimestampType::LogAppendTime {
            return Ok(TimeBounds::at(batch.max_timestamp()));
        }

        let mut bounds = TimeBounds::EMPTY;
        for record in batch.body(DECOMPRESSED_LIMIT)?.iter() {
            bounds = bounds.union(TimeBounds::at(record?.timestamp));
        }
        Ok(bounds)
    }

    /// Returns the bounds of both sets of timestamps.
    #[must_use]
    pub fn union(self, other: TimeBounds) -> TimeBounds {
        TimeBounds { min: self.min.min(other.min), max: self.max.max(other.max) }
    }

    /// Returns whether none of the timestamps can be in `times`.
    pub fn excludes(self, times: &Range<Timestamp>) -> bool {
        self.max < times.start || self.min >= times.end
    }
}

/// Consecutive offsets, and the bounds of their timestamps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimeBlock {
    /// The offsets.
    pub offsets: Range<Offset>,
    /// The bounds of the records at these offsets.
    pub bounds: TimeBounds,
}

impl TimeBlock {
    /// The size of an encoded block in bytes.
    pub const LEN: usize = 32;

    /// Encodes the block.
    pub fn encode(&self) -> impl Iterator<Item = u8> + use<> {
        [self.offsets.start, self.offsets.end, self.bounds.min, self.bounds.max].into_iter().flat_map(i64::to_be_bytes)
    }

    /// Decodes a block.
    pub fn decode(bytes: &[u8; TimeBlock::LEN]) -> TimeBlock {
        let mut fields = &bytes[..];
        let offsets = fields.get_i64()..fields.get_i64();
        TimeBlock { offsets, bounds: TimeBounds { min: fields.get_i64(), max: fields.get_i64() } }
    }
}

/// A search for the offsets that a time range scan can skip.
#[derive(Debug, Clone)]
pub struct SkipSearch {
    /// The offsets that the scan covers.
    pub offsets: Range<Offset>,
    /// The timestamps that the scan returns.
    pub times: Range<Timestamp>,
    /// The ranges within `offsets` that are known to have no record in `times`. They ascend, and are not adjacent.
    pub skippable: Vec<Range<Offset>>,
}

impl SkipSearch {
    /// Starts a search that has found nothing yet.
    pub fn new(offsets: Range<Offset>, times: Range<Timestamp>) -> SkipSearch {
        SkipSearch { offsets, times, skippable: Vec::new() }
    }

    /// Returns the part of `offsets` that the scan covers, which may be empty.
    pub fn clip(&self, offsets: &Range<Offset>) -> Range<Offset> {
        offsets.start.max(self.offsets.start)..offsets.end.min(self.offsets.end)
    }

    /// Adds a block, which must not start before the blocks added so far.
    pub fn add(&mut self, block: &TimeBlock) {
        let offsets = self.clip(&block.offsets);
        if offsets.is_empty() || !block.bounds.excludes(&self.times) {
            return;
        }
        match self.skippable.last_mut() {
            Some(last) if offsets.start <= last.end => last.end = last.end.max(offsets.end),
            _ => self.skippable.push(offsets),
        }
    }
}

/// A block of a segment.
#[derive(Debug)]
struct SizedBlock {
    block: TimeBlock,
    /// The size of the batches that were added since the log was opened.
    bytes: usize,
}

impl SizedBlock {
    fn is_full(&self) -> bool {
        self.block.offsets.end - self.block.offsets.start >= BLOCK_OFFSETS || self.bytes >= BLOCK_BYTES
    }
}

/// The known time bounds of one segment.
#[derive(Debug)]
pub(crate) struct SegmentTimeBounds {
    /// The blocks ascend and do not overlap. Nothing is known about the offsets between them.
    blocks: Mutex<Vec<SizedBlock>>,
    /// Held while holes are filled, so that concurrent lookups read the records only once. Appends do not take it.
    rebuild_lock: DiskMutex<()>,
}

impl SegmentTimeBounds {
    pub(crate) fn new() -> SegmentTimeBounds {
        SegmentTimeBounds { blocks: Mutex::default(), rebuild_lock: DiskMutex::new(()) }
    }

    /// Adds the bounds of offsets that no block covers yet, and whose batches have a size of `bytes`.
    pub(crate) fn insert(&self, block: TimeBlock, bytes: usize) {
        let mut blocks = self.blocks.lock();
        let index = blocks.partition_point(|known| known.block.offsets.end <= block.offsets.start);
        debug_assert!(blocks.get(index).is_none_or(|next| block.offsets.end <= next.block.offsets.start));

        match blocks[..index].last_mut() {
            Some(previous) if previous.block.offsets.end == block.offsets.start && !previous.is_full() => {
                previous.block.offsets.end = block.offsets.end;
                previous.block.bounds = previous.block.bounds.union(block.bounds);
                previous.bytes += bytes;
            }
            _ => blocks.insert(index, SizedBlock { block, bytes }),
        }
    }

    /// Returns the known blocks.
    pub(crate) fn blocks(&self) -> Vec<TimeBlock> {
        self.blocks.lock().iter().map(|known| known.block.clone()).collect()
    }

    /// Returns the number of offsets that the blocks cover.
    fn known_offsets(&self) -> Offset {
        self.blocks.lock().iter().map(|known| known.block.offsets.end - known.block.offsets.start).sum()
    }

    /// Replaces the blocks with those from an earlier [`SegmentTimeBounds::blocks`].
    fn restore(&self, blocks: Vec<TimeBlock>) {
        *self.blocks.lock() = blocks.into_iter().map(|block| SizedBlock { block, bytes: 0 }).collect();
    }

    /// Returns the parts of `offsets` that no block covers.
    fn holes(&self, offsets: &Range<Offset>) -> Vec<Range<Offset>> {
        let mut holes = Vec::new();
        let mut start = offsets.start;
        for SizedBlock { block, .. } in self.blocks.lock().iter() {
            let hole = start..block.offsets.start.min(offsets.end);
            if !hole.is_empty() {
                holes.push(hole);
            }
            start = start.max(block.offsets.end);
        }

        if start < offsets.end {
            holes.push(start..offsets.end);
        }
        holes
    }
}

impl Segment {
    /// Reads the records at the published `offsets` whose bounds are unknown, until `must_stop` returns `true`.
    pub(crate) fn rebuild_time_bounds(&self, offsets: &Range<Offset>, must_stop: &dyn Fn() -> bool) {
        if self.time_bounds.holes(offsets).is_empty() {
            return;
        }

        let _rebuilding = self.time_bounds.rebuild_lock.lock();
        in_place(|| self.time_bounds.holes(offsets).into_iter().for_each(|hole| self.fill_hole(hole, must_stop)));
    }

    /// Adds the bounds of `hole`, up to its first unreadable batch. The rest stays unknown, so a scan reads it and
    /// reports the error.
    fn fill_hole(&self, mut hole: Range<Offset>, must_stop: &dyn Fn() -> bool) {
        if must_stop() {
            return;
        }

        let mut is_interrupted = false;
        let visited = self.visit(hole.start, |batch| {
            if batch.base_offset() >= hole.end {
                return false;
            }
            let Ok(bounds) = TimeBounds::of_batch(batch) else {
                is_interrupted = true;
                return false;
            };

            let end = batch.next_offset().min(hole.end);
            self.time_bounds.insert(TimeBlock { offsets: hole.start..end, bounds }, batch.size_in_bytes());
            hole.start = end;
            is_interrupted = must_stop();
            !is_interrupted && !hole.is_empty()
        });

        // Compaction has removed the records at the remaining offsets.
        if visited.is_ok() && !is_interrupted && !hole.is_empty() {
            self.time_bounds.insert(TimeBlock { offsets: hole, bounds: TimeBounds::EMPTY }, 0);
        }
    }
}

impl LogReader {
    /// Adds the local segments' blocks to `search`. Missing bounds are rebuilt from the records until `must_stop`
    /// returns `true`, and offsets whose bounds remain unknown are not skippable.
    pub fn find_skippable(&self, search: &mut SkipSearch, must_stop: &dyn Fn() -> bool) {
        let view = self.view();
        for (index, segment) in view.segments.iter().enumerate() {
            let end = view.segments.get(index + 1).map_or(view.log_end, |next| next.base_offset());
            let offsets = search.clip(&(segment.base_offset().max(view.local_log_start)..end));
            if offsets.is_empty() {
                continue;
            }

            segment.rebuild_time_bounds(&offsets, must_stop);
            for TimeBlock { offsets: covered, bounds } in segment.time_bounds.blocks() {
                let offsets = covered.start.max(offsets.start)..covered.end.min(offsets.end);
                search.add(&TimeBlock { offsets, bounds });
            }
        }
    }
}
