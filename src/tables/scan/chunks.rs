//! Reads the undecoded record batches of a scan, tracking progress and skipping deleted offsets.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use strandline_client::consumer::batch::AbortedProducers;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::scheduler::FetchDemand;
use strandline_record::batches;

use super::missing::{GapPolicy, LostRange};
use super::parallel::PartitionBatchRange;
use super::ranges::open_ranges;
use super::scan::TopicScan;
use super::selection::SelectedOffsetsByPartition;
use super::source::{PartitionCursor, PartitionOffsetRange, RangeReadOptions, SharedScanSource};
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
    pending_ranges: VecDeque<PartitionOffsetRange>,
    /// The cursor over all ranges, opened on the first read.
    cursor: Option<Box<dyn PartitionCursor>>,
    current: Option<ActivePartitionScan>,
    /// The remainder of a chunk that the caller has put back.
    put_back_chunk: Option<PartitionBatchRange>,
    gap_policy: GapPolicy,
    selection: Option<SelectedOffsetsByPartition>,
    /// The skipped offset ranges that the caller has not retrieved yet.
    pub(super) lost: Vec<LostRange>,
    /// The number of selected rows in all skipped ranges.
    pub(super) lost_selected_rows: u64,
    pub(super) progress: Arc<ScanProgress>,
}

impl ChunkReader {
    pub(super) fn new(scan: &TopicScan) -> ChunkReader {
        let demand = scan.limit.map_or(FetchDemand::All, FetchDemand::Offsets);
        let progress = ScanProgress {
            total_offsets: scan.offsets(),
            scanned_offsets: AtomicU64::new(0),
            has_gaps: AtomicBool::new(false),
        };

        ChunkReader {
            source: scan.source.clone(),
            options: RangeReadOptions { read_committed: scan.read_committed, demand, is_sample: false },
            pending_ranges: scan.ranges.iter().copied().filter(|range| range.start < range.end).collect(),
            cursor: None,
            current: None,
            put_back_chunk: None,
            gap_policy: scan.gap_policy,
            selection: scan.selection.clone(),
            lost: Vec::new(),
            lost_selected_rows: 0,
            progress: Arc::new(progress),
        }
    }

    /// Makes the unused remainder of the last chunk, if there is one, the next chunk.
    pub(super) fn put_back(&mut self, rest: Option<PartitionBatchRange>) {
        self.put_back_chunk = rest;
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
        if offsets.is_empty() || (loses_rows && self.gap_policy == GapPolicy::Fail) {
            return false;
        }

        self.lost_selected_rows += selected.unwrap_or(0) as u64;
        self.progress.scanned_offsets.fetch_add(offsets.end.abs_diff(offsets.start), Ordering::Relaxed);
        // A cursor cannot resume a range after an error, so the next read opens a new cursor for the remaining ranges.
        self.cursor = None;
        if offsets.end < open.range.end {
            self.pending_ranges.push_front(PartitionOffsetRange { start: offsets.end, ..open.range });
        }
        if loses_rows {
            self.lost.push(LostRange { partition: TopicPartition::clone(&open.partition), offsets });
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
            None => self.cursor.insert(open_ranges(&self.source, self.pending_ranges.make_contiguous(), self.options)?),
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
                self.progress
                    .scanned_offsets
                    .fetch_add((active.range.end - active.next_offset) as u64, Ordering::Relaxed);
                self.progress.has_gaps.fetch_or(active.next_offset < active.range.end, Ordering::Relaxed);
                self.current = None;
                continue;
            };

            let mut end = active.next_offset;
            let mut has_gaps = false;
            // A cached chunk may begin with batches that have already been read.
            let unread = active.next_offset..active.range.end;
            let valid_batches = batches(&chunk.batches).map_while(Result::ok);
            for batch in valid_batches.filter(|batch| batch.next_offset() > unread.start) {
                let is_compacted = batch.record_count() <= batch.last_offset_delta();
                has_gaps |= end < active.range.end && (end < batch.base_offset() || is_compacted);
                end = batch.next_offset().clamp(active.next_offset, active.range.end);
            }

            self.progress.has_gaps.fetch_or(has_gaps, Ordering::Relaxed);
            self.progress.scanned_offsets.fetch_add((end - active.next_offset) as u64, Ordering::Relaxed);
            active.next_offset = end;
            return Ok(Some(PartitionBatchRange {
                partition: active.partition.clone(),
                range: unread,
                bytes: chunk.batches,
                aborted: (!chunk.aborted.is_empty()).then(|| AbortedProducers::new(chunk.aborted)),
            }));
        }
    }
}
