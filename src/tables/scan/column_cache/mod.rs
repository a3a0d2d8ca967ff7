//! Reads decoded columns from the [column cache](strandline_log::column_cache) of a log in this process, and fills it.
//!
//! | module | contents |
//! |---|---|
//! | this one | which ranges of a scan are read from the cache, filled or decoded ([`CachingReader`]) |
//! | `keys` | what a column depends on, and which columns a reader needs |
//! | `file` | the file format |
//! | `fill` | decoding a chunk into a file |
//! | `rows` | the rows of a chunk that a reader selects |
//!
//! The cache never changes a result, an error or a warning. A column is stored only if it decoded without any of those,
//! and is used only by a reader that would decode it by the same rules. Any doubt is a miss, after which the records are
//! decoded as if there were no cache.
//!
//! A range is filled on its second read, so that one-off reads store nothing. The read that fills a chunk then takes its
//! rows from the new file, like any later read.

mod file;
mod fill;
mod keys;
mod rows;

use std::collections::VecDeque;
use std::ops::Range;

use strandline_common::ids::Offset;

use self::file::OpenChunk;
use self::fill::ChunkFill;
use self::keys::WantedColumns;
use self::rows::{CachedRows, RowFilter};
use crate::chunk_decoder::ChunkDecoder;
use crate::chunks::ChunkReader;
use crate::rows::DecodedArrowRows;
use crate::scan::TopicScan;
use crate::schema::ScanSchema;
use crate::source::{PartitionOffsetRange, SharedScanSource};
use crate::{ScanError, parallel};

/// The maximum number of chunks that are filled concurrently, which bounds the memory for decoded rows.
const MAX_CONCURRENT_FILLS: usize = 8;
/// Checking a cached column costs this many times less than decoding it. A read of a smaller part of a chunk is decoded.
const DECODE_COST_FACTOR: usize = 16;

/// The next part of a scan.
enum Step {
    /// Ranges that are decoded from their record batches.
    Decode(Vec<PartitionOffsetRange>),
    /// A range within the cached chunk that has these offsets.
    Cached(PartitionOffsetRange, Range<Offset>),
}

/// Divides a scan's ranges between the cache and the decoder, and returns their rows in order.
pub(super) struct CachingReader {
    source: SharedScanSource,
    wanted: WantedColumns,
    filter: RowFilter,
    /// The ranges that are not planned yet, or `None` before the first read.
    unplanned: Option<VecDeque<PartitionOffsetRange>>,
    steps: VecDeque<Step>,
    is_decoding: bool,
    /// Whether the read may add to the cache.
    may_fill: bool,
    /// The ranges that count as read once the read has ended.
    read_ranges: Vec<PartitionOffsetRange>,
    /// Whether the end of the read makes the next one fill the cache.
    pub(super) is_counted: bool,
}

impl CachingReader {
    /// Returns `None` if the scan can never use the cache.
    pub(super) fn new(scan: &TopicScan, scan_schema: &ScanSchema) -> Option<CachingReader> {
        if !scan.source.has_local_logs() {
            return None;
        }

        let reads_every_row = scan.limit.is_none() && scan.selection.is_none() && scan.keys.is_none();
        let reads_verified_records = scan.read_committed && scan.source.checks_crcs();
        Some(CachingReader {
            wanted: WantedColumns::new(scan_schema)?,
            source: scan.source.clone(),
            filter: RowFilter::new(scan),
            unplanned: None,
            steps: VecDeque::new(),
            is_decoding: false,
            may_fill: scan_schema.json.is_some() && reads_every_row && reads_verified_records,
            read_ranges: Vec::new(),
            is_counted: true,
        })
    }

    /// Returns cached string fields as views.
    pub(super) fn prefer_views(&mut self) {
        self.wanted.prefers_views = true;
    }

    /// Like [`ChunkDecoder::next_rows`].
    pub(super) fn next_rows(
        &mut self,
        decoder: &mut ChunkDecoder,
        chunks: &mut ChunkReader,
        rows_left: u64,
    ) -> Result<Option<DecodedArrowRows>, ScanError> {
        loop {
            if self.is_decoding
                && let Some(rows) = decoder.next_rows(chunks, rows_left)?
            {
                return Ok(Some(rows));
            }
            if self.steps.is_empty() {
                self.plan(chunks);
            }

            let ranges = match self.steps.pop_front() {
                None => {
                    chunks.finish_ranges();
                    return Ok(None);
                }
                Some(Step::Decode(ranges)) => ranges,
                Some(Step::Cached(range, _)) if chunks.has_exceeded_limit_of(range.partition) => Vec::new(),
                Some(Step::Cached(range, offsets)) => match self.read_cached(range, offsets, chunks, rows_left) {
                    Some(rows) if rows.batch.num_rows() == 0 => Vec::new(),
                    Some(rows) => return decoder.accept_cached(rows),
                    None => vec![range],
                },
            };
            self.is_decoding = chunks.resume_with(ranges);
        }
    }

    /// Records that the read has returned all its rows.
    pub(super) fn finish(&mut self) {
        for range in std::mem::take(&mut self.read_ranges) {
            if self.is_counted
                && let Some(log) = self.source.local_log(range.partition)
            {
                log.cached_chunks().mark_read(range.start..range.end);
            }
        }
    }

    /// Returns the rows of `range` from the chunk with these `offsets`, or `None` for a miss.
    fn read_cached(
        &self,
        range: PartitionOffsetRange,
        offsets: Range<Offset>,
        chunks: &mut ChunkReader,
        rows_left: u64,
    ) -> Option<DecodedArrowRows> {
        let log = self.source.local_log(range.partition)?;
        let chunk = OpenChunk::new(log.cached_chunks(), offsets, &self.wanted)?;
        let CachedRows { rows, budget, next_offset } =
            rows::read(&chunk, &self.wanted, &self.filter, range, chunks.byte_budget.clone(), rows_left)?;

        chunks.advance_over_cached(PartitionOffsetRange { end: next_offset, ..range }, chunk.has_gaps, budget);
        Some(rows)
    }

    /// Plans the steps up to the next cached chunk, and fills the chunks among them.
    fn plan(&mut self, chunks: &mut ChunkReader) {
        let mut unplanned = self.unplanned.take().unwrap_or_else(|| {
            let ranges = chunks.take_ranges();
            self.may_fill &= chunks.byte_budget.is_none();
            self.read_ranges.extend(ranges.iter().filter(|_| self.may_fill));
            ranges
        });

        let mut fills = Vec::new();
        while let Some(range) = unplanned.pop_front() {
            if chunks.has_exceeded_limit_of(range.partition) {
                continue;
            }
            let (end, chunk) = self.plan_start_of(range, &mut fills);
            if end < range.end {
                unplanned.push_front(PartitionOffsetRange { start: end, ..range });
            }

            let range = PartitionOffsetRange { end, ..range };
            let Some(offsets) = chunk else {
                self.push_decode(range);
                continue;
            };
            self.steps.push_back(Step::Cached(range, offsets));
            if fills.is_empty() || fills.len() >= parallel::threads().min(MAX_CONCURRENT_FILLS) {
                break;
            }
        }
        self.unplanned = Some(unplanned);

        // After a failure, further fills would only decode columns that nobody reads.
        self.may_fill &= parallel::map(fills, |fill| fill.run(&self.wanted)).iter().all(|is_stored| *is_stored);
    }

    /// Returns the end of the first step in `range`, and the offsets of its chunk unless it must be decoded.
    fn plan_start_of(
        &self,
        range: PartitionOffsetRange,
        fills: &mut Vec<ChunkFill>,
    ) -> (Offset, Option<Range<Offset>>) {
        let Some(log) = self.source.local_log(range.partition) else { return (range.end, None) };
        let cache = log.cached_chunks();
        let topic = self.source.topic();

        let next_chunk = cache.chunk_from(range.start);
        if let Some(offsets) = next_chunk.clone().filter(|offsets| offsets.start <= range.start) {
            let end = offsets.end.min(range.end);
            let is_worth_filling = (end - range.start) * DECODE_COST_FACTOR as Offset >= offsets.end - offsets.start;
            if self.may_fill && is_worth_filling {
                let chunk = PartitionOffsetRange { start: offsets.start, end: offsets.end, ..range };
                fills.extend(ChunkFill::of_existing_chunk(topic, &log, chunk, &self.wanted));
            }
            return (end, Some(offsets));
        }

        let uncached_end = next_chunk.map_or(range.end, |offsets| offsets.start.min(range.end));
        let read_before = cache.read_range_from(range.start).filter(|read| read.start < uncached_end);
        match read_before {
            Some(read) if self.may_fill && read.start > range.start => (read.start, None),
            Some(read) if self.may_fill && cache.has_room() => {
                let candidate = PartitionOffsetRange { end: read.end.min(uncached_end), ..range };
                let Some(fill) = ChunkFill::of_new_chunk(topic, &log, candidate, &self.wanted) else {
                    return (candidate.end, None);
                };
                let offsets = fill.offsets();
                fills.push(fill);
                (offsets.end, Some(offsets))
            }
            _ => (uncached_end, None),
        }
    }

    /// Consecutive ranges share a step, so that small partitions are decoded together, and in parallel.
    fn push_decode(&mut self, range: PartitionOffsetRange) {
        let Some(Step::Decode(ranges)) = self.steps.back_mut() else {
            return self.steps.push_back(Step::Decode(vec![range]));
        };
        // A byte limit ends a partition by ending its range, so a partition must not be split.
        match ranges.last_mut() {
            Some(last) if last.partition == range.partition && last.end == range.start => last.end = range.end,
            _ => ranges.push(range),
        }
    }
}
