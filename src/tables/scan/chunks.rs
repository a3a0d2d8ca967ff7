//! Reads the undecoded record batches of a scan, tracking progress and skipping deleted offsets.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arrow_schema::Schema;
use strandline_client::consumer::batch::AbortedProducers;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::scheduler::FetchDemand;

use super::byte_limits::{ByteBudget, ByteLimits};
use super::kept_records::RecordKeeper;
use super::keys::KeyFilter;
use super::missing::{GapPolicy, LostRange};
use super::parallel::PartitionBatchRange;
use super::ranges::open_ranges;
use super::scan::TopicScan;
use super::selection::SelectedOffsetsByPartition;
use super::source::{PartitionCursor, PartitionOffsetRange, RangeReadOptions, SharedScanSource};
use super::time_range::{TimeRange, without_skippable};
use super::{ScanError, monitor};

/// The progress of a reader.
#[derive(Debug)]
pub struct ScanProgress {
    total_offsets: u64,
    scanned_offsets: AtomicU64,
    has_gaps: AtomicBool,
}

impl ScanProgress {
    /// Returns the number of offsets in the scan, capped at its limit.
    pub fn total(&self) -> u64 {
        self.total_offsets
    }

    /// Returns whether the reader has passed any offsets that compaction removed.
    pub fn has_gaps(&self) -> bool {
        self.has_gaps.load(Ordering::Relaxed)
    }

    /// Returns the number of offsets that were read.
    pub fn done(&self) -> u64 {
        self.scanned_offsets.load(Ordering::Relaxed).min(self.total_offsets)
    }

    /// Counts `offsets` as read.
    fn advance_over(&self, offsets: Range<Offset>, has_gaps: bool) {
        self.has_gaps.fetch_or(has_gaps, Ordering::Relaxed);
        self.scanned_offsets.fetch_add(offsets.end.abs_diff(offsets.start), Ordering::Relaxed);
    }
}

/// The partition that is being read.
struct ActivePartitionScan {
    partition: Arc<TopicPartition>,
    range: PartitionOffsetRange,
    next_offset: Offset,
}

/// Reads the ranges of a scan in order, as chunks of record batches.
pub(super) struct ChunkReader {
    pub(super) source: SharedScanSource,
    pub(super) options: RangeReadOptions,
    /// The parts of the scan's ranges that remain to be read.
    pending_ranges: VecDeque<PartitionOffsetRange>,
    /// The scan's ranges, if `pending_ranges` omits any skippable offsets. Otherwise empty.
    unskipped_ranges: Vec<PartitionOffsetRange>,
    /// Whether the caller has [taken](ChunkReader::take_ranges) ranges that it has not finished.
    has_taken_ranges: bool,
    /// The partition and the offset after the last records that were read.
    last_read: Option<(i32, Offset)>,
    /// The cursor over all ranges, opened on the first read.
    cursor: Option<Box<dyn PartitionCursor>>,
    current: Option<ActivePartitionScan>,
    /// The remainder of a chunk that the caller has put back.
    put_back_chunk: Option<PartitionBatchRange>,
    gap_policy: GapPolicy,
    selection: Option<SelectedOffsetsByPartition>,
    times: TimeRange,
    pub(super) keys: Option<KeyFilter>,
    pub(super) byte_budget: Option<ByteBudget>,
    /// Whether a byte limit has shortened any range.
    pub(super) has_exceeded_byte_limit: bool,
    /// The offset after the chunks returned so far, for each partition that was reached or has an empty range.
    pub(super) next_offsets: BTreeMap<i32, Offset>,
    /// The skipped offset ranges that the caller has not retrieved yet.
    pub(super) lost: Vec<LostRange>,
    /// The number of selected rows in all skipped ranges.
    pub(super) lost_selected_rows: u64,
    pub(super) progress: Arc<ScanProgress>,
    /// Collects the chunks that are read, until it is full.
    pub(super) keeper: Option<RecordKeeper>,
}

impl ChunkReader {
    pub(super) fn new(scan: &TopicScan) -> ChunkReader {
        // With a key filter, the limit does not tell how many offsets must be read.
        let offset_limit = if scan.keys.is_some() { None } else { scan.limit };
        let demand = offset_limit.map_or(FetchDemand::All, FetchDemand::Offsets);

        let ranges: Vec<_> = scan.ranges.iter().copied().filter(|range| range.start < range.end).collect();
        let parts = without_skippable(&ranges, &scan.skippable);
        let offsets: u64 = parts.iter().map(|part| part.end.abs_diff(part.start)).sum();
        let progress = ScanProgress {
            total_offsets: offsets.min(offset_limit.unwrap_or(u64::MAX)),
            scanned_offsets: AtomicU64::new(0),
            has_gaps: AtomicBool::new(false),
        };

        let empty_ranges = scan.ranges.iter().filter(|range| range.start >= range.end);

        ChunkReader {
            source: scan.source.clone(),
            options: RangeReadOptions { read_committed: scan.read_committed, demand, ..RangeReadOptions::default() },
            unskipped_ranges: if parts == ranges { Vec::new() } else { ranges },
            pending_ranges: parts.into(),
            has_taken_ranges: false,
            last_read: None,
            cursor: None,
            current: None,
            put_back_chunk: None,
            gap_policy: scan.gap_policy,
            selection: scan.selection.clone(),
            times: scan.times,
            keys: scan.keys.clone(),
            byte_budget: None,
            has_exceeded_byte_limit: false,
            next_offsets: empty_ranges.map(|range| (range.partition, range.end)).collect(),
            lost: Vec::new(),
            lost_selected_rows: 0,
            progress: Arc::new(progress),
            keeper: None,
        }
    }

    /// Applies byte limits to a read that has not started, and whose rows have this schema.
    pub(super) fn set_byte_limits(&mut self, limits: ByteLimits, schema: &Schema) {
        self.byte_budget = Some(ByteBudget::new(limits, schema, self.times, self.keys.clone()));
        // A limit ends a partition by ending its range, so each partition must have only one.
        if !self.unskipped_ranges.is_empty() {
            self.pending_ranges = std::mem::take(&mut self.unskipped_ranges).into();
        }

        // A read of whole partitions keeps the default read-ahead, which fetches from every leader concurrently.
        if limits.per_partition.is_some() {
            self.options.range_demand_bytes = limits.per_partition;
            self.options.demand = limits.total.map_or(self.options.demand, FetchDemand::Bytes);
        }
    }

    /// Makes the unused remainder of the last chunk, if there is one, the next chunk.
    pub(super) fn put_back(&mut self, rest: Option<PartitionBatchRange>) {
        self.put_back_chunk = rest;
    }

    /// Takes the ranges of a read that has not started. The caller reads some of their offsets from the column cache,
    /// hands the others back in order, and finally calls [`ChunkReader::finish_ranges`].
    pub(super) fn take_ranges(&mut self) -> VecDeque<PartitionOffsetRange> {
        self.has_taken_ranges = true;
        std::mem::take(&mut self.pending_ranges)
    }

    /// Continues with `ranges`, after all earlier ones have ended. Returns whether any of them remain to be read.
    pub(super) fn resume_with(&mut self, mut ranges: Vec<PartitionOffsetRange>) -> bool {
        ranges.retain(|range| !self.has_exceeded_limit_of(range.partition));
        self.pending_ranges = ranges.into();
        self.close();
        !self.pending_ranges.is_empty()
    }

    /// Records that the caller has read `range` from the column cache, which leaves `byte_budget`.
    pub(super) fn advance_over_cached(
        &mut self,
        range: PartitionOffsetRange,
        has_gaps: bool,
        byte_budget: Option<ByteBudget>,
    ) {
        self.progress.advance_over(range.start..range.end, has_gaps);
        self.next_offsets.insert(range.partition, range.end);
        self.last_read = Some((range.partition, range.end));

        self.byte_budget = byte_budget;
        self.has_exceeded_byte_limit |= self.has_exceeded_limit_of(range.partition);
        monitor::report(self.progress.done(), self.progress.total());
    }

    /// Records that every range has been read.
    pub(super) fn finish_ranges(&mut self) {
        self.next_offsets.extend(self.unskipped_ranges.drain(..).map(|range| (range.partition, range.end)));
    }

    /// Returns whether a byte limit has ended the rows of `partition`.
    pub(super) fn has_exceeded_limit_of(&self, partition: i32) -> bool {
        self.byte_budget.as_ref().is_some_and(|budget| budget.is_exceeded_for(partition))
    }

    /// Drops the cursor, which cancels its read-ahead.
    pub(super) fn close(&mut self) {
        self.cursor = None;
    }

    /// Returns the next chunk from the source, applying the gap policy.
    pub(super) fn next_chunk(&mut self) -> Result<Option<PartitionBatchRange>, ScanError> {
        loop {
            let next = self.read_chunk();
            match next {
                Err(ScanError::Gone { log_start, .. }) if self.skip_gap(log_start) => {}
                Ok(None) if !self.has_taken_ranges => {
                    self.finish_ranges();
                    return Ok(None);
                }
                next => return next,
            }
        }
    }

    /// Resumes the current partition at `log_start`. Returns `false` if the read must fail instead.
    fn skip_gap(&mut self, log_start: Offset) -> bool {
        let Some(open) = self.current.take() else { return false };
        let offsets = open.next_offset..log_start.min(open.range.end);
        let selected = self.selection.as_ref().map(|selection| selection.within(open.range.partition, &offsets).len());
        let loses_rows = selected != Some(0);
        let follows_read_rows = self.last_read == Some((open.range.partition, open.next_offset));
        let may_lose_rows =
            self.gap_policy == GapPolicy::Skip && open.next_offset == open.range.start && !follows_read_rows;
        if offsets.is_empty() || (loses_rows && !may_lose_rows) {
            return false;
        }

        self.lost_selected_rows += selected.unwrap_or(0) as u64;
        self.progress.scanned_offsets.fetch_add(offsets.end.abs_diff(offsets.start), Ordering::Relaxed);
        self.next_offsets.insert(open.range.partition, offsets.end);
        // A cursor cannot resume a range after an error, so the next read opens a new cursor for the remaining ranges.
        self.cursor = None;
        if offsets.end < open.range.end {
            self.pending_ranges.push_front(PartitionOffsetRange { start: offsets.end, ..open.range });
        }
        match self.lost.last_mut() {
            _ if !loses_rows => {}
            Some(last) if last.partition == *open.partition && last.offsets.end == offsets.start => {
                last.offsets.end = offsets.end;
            }
            _ => self.lost.push(LostRange { partition: TopicPartition::clone(&open.partition), offsets }),
        }
        true
    }

    fn read_chunk(&mut self) -> Result<Option<PartitionBatchRange>, ScanError> {
        if let Some(rest) = self.put_back_chunk.take() {
            return Ok(Some(rest));
        }

        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            None if self.pending_ranges.is_empty() => return Ok(None),
            None => {
                let ranges = self.pending_ranges.make_contiguous();
                let cursor = match self.selection.as_ref().and_then(|selection| selection.records.as_ref()) {
                    Some(records) => records.open(ranges),
                    None => open_ranges(&self.source, ranges, self.options)?,
                };
                self.cursor.insert(cursor)
            }
        };
        loop {
            monitor::report(self.progress.done(), self.progress.total());
            let active = match &mut self.current {
                Some(active) => active,
                None => {
                    let Some(range) = self.pending_ranges.pop_front() else { return Ok(None) };
                    let partition = Arc::new(TopicPartition::new(self.source.topic(), range.partition));
                    self.current.insert(ActivePartitionScan { partition, range, next_offset: range.start })
                }
            };

            let Some(chunk) = cursor.next()? else {
                let removed = active.next_offset..active.range.end;
                self.progress.advance_over(removed.clone(), !removed.is_empty());
                self.next_offsets.insert(active.range.partition, active.range.end);
                self.current = None;
                continue;
            };

            let mut chunk = PartitionBatchRange {
                partition: active.partition.clone(),
                // A cached chunk may begin with batches that have already been read.
                range: active.next_offset..active.range.end,
                bytes: chunk.batches,
                aborted: (!chunk.aborted.is_empty()).then(|| AbortedProducers::new(chunk.aborted)),
            };
            let cut = match &mut self.byte_budget {
                Some(budget) => budget.charge(&chunk, self.selection.as_ref()).map_err(|source| ScanError::Batch {
                    partition: TopicPartition::clone(&chunk.partition),
                    source,
                })?,
                None => None,
            };
            if let Some(cut) = &cut {
                chunk.range.end = cut.next_offset;
                chunk.bytes.truncate(cut.kept_bytes);
            }

            let covered = chunk.covered_offsets();
            self.progress.advance_over(active.next_offset..covered.end, covered.has_gaps);
            active.next_offset = covered.end;
            self.last_read = Some((active.range.partition, covered.end));
            self.next_offsets.insert(active.range.partition, active.next_offset);
            self.keeper = self.keeper.take().and_then(|keeper| keeper.with_chunk(&chunk, active.next_offset));
            if cut.is_some() {
                self.end_range_at_byte_limit();
            }
            return Ok(Some(chunk));
        }
    }

    /// Skips the rest of the current range, and all other ranges if the total limit is exceeded.
    fn end_range_at_byte_limit(&mut self) {
        self.has_exceeded_byte_limit = true;
        self.current = None;
        if self.byte_budget.as_ref().is_some_and(ByteBudget::is_total_exceeded) {
            self.pending_ranges.clear();
        }

        if self.pending_ranges.is_empty() || !self.cursor.as_mut().is_some_and(|cursor| cursor.try_skip_range()) {
            self.close();
        }
    }
}
