//! Merges several partitions into one list, ordered by timestamp.
//!
//! Each partition has a [`PartitionScan`], which holds its unread offset range and a queue of loaded records. The next
//! record in the list is the oldest one at the head of any queue (or the newest, when reading newest first), so each
//! partition's records stay in offset order. For records that do not match the filter, only the offset and timestamp
//! are kept, which bounds memory use.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use strandline_client::consumer::batch::AbortedProducers;
use strandline_client::{ClientError, Result};
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_network::NetworkClient;
use strandline_network::metadata::CachedTopicMetadata;
use strandline_network::scheduler::{
    FetchEstimates, FetchMode, FetchOptions, FetchRange, FetchScheduler, FetchedChunk,
};
use strandline_record::{BatchError, batches};

use super::filter::Filter;
use super::record::{Record, TruncationLimits};
use crate::{Console, REQUEST_TIMEOUT};

/// The total fetch size across all partitions, in bytes. Each partition's share is clamped to `CHUNK`.
const TOTAL_FETCH_BYTES: usize = 16 << 20;
const CHUNK: std::ops::RangeInclusive<usize> = 4 << 10..=1 << 20;
/// The initial number of offsets to load across all partitions when reading newest first. Each partition's share is
/// clamped to `FIRST_STEP`, and grows up to `MAX_STEP`.
const TOTAL_FIRST_STEP: Offset = 6_400;
const FIRST_STEP: std::ops::RangeInclusive<Offset> = 4..=100;
const MAX_STEP: Offset = 20_000;
/// The maximum decompressed size of a batch, in bytes.
const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;

/// The order in which records are returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// The oldest record first.
    Ascending,
    /// The newest record first.
    Descending,
}

/// The offsets to read in one partition.
#[derive(Debug, Clone)]
pub(super) struct PartitionRange {
    pub(super) partition: i32,
    pub(super) offsets: Range<Offset>,
    /// The offset that a jump to a time found. From there on, records older than that time are skipped.
    pub(super) time_jump: Option<Offset>,
}

/// The number of records that a reader has passed.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(super) struct ScanCounts {
    /// Committed records, whether or not they match.
    searched: u64,
    /// Matches that were skipped because their transaction was aborted.
    aborted: u64,
    /// Matches that were skipped because they are older than the start time.
    too_old: u64,
}

/// The read state of one partition.
#[derive(Debug)]
struct PartitionScan {
    partition: i32,
    time_jump: Option<Offset>,
    /// `start..end` are the offsets that have not been loaded yet.
    start: Offset,
    end: Offset,
    /// The loaded records, in the order in which they will be returned.
    loaded: VecDeque<Item>,
    /// The queue length at which the partition joins another partition's load, which saves a round trip.
    refill_length: usize,
    /// The number of offsets to load next when reading newest first.
    backward_step: Offset,
}

/// A loaded record.
#[derive(Debug)]
struct Item {
    offset: Offset,
    timestamp: Timestamp,
    verdict: Verdict,
}

/// Whether a record is listed, and otherwise why not.
#[derive(Debug)]
enum Verdict {
    Match(Box<Record>),
    Mismatch,
    Aborted,
    TooOld,
}

impl ScanCounts {
    /// Counts an item, and returns its record if it is listed.
    fn count(&mut self, item: Item) -> Option<Record> {
        self.searched += u64::from(!matches!(item.verdict, Verdict::Aborted));
        match item.verdict {
            Verdict::Match(record) => return Some(*record),
            Verdict::Mismatch => {}
            Verdict::Aborted => self.aborted += 1,
            Verdict::TooOld => self.too_old += 1,
        }
        None
    }
}

impl PartitionScan {
    fn needs_loading(&self) -> bool {
        self.loaded.is_empty() && self.start < self.end
    }

    fn can_refill(&self) -> bool {
        self.loaded.len() <= self.refill_length && self.start < self.end
    }
}

/// Reads several partitions of a topic, and merges their records by timestamp.
#[derive(Debug)]
pub(super) struct Reader {
    context: FetchContext,
    order: Order,
    scans: Vec<PartitionScan>,
    counts: ScanCounts,
}

/// The fetch state shared by all partitions of a reader.
#[derive(Debug)]
struct FetchContext {
    network: Arc<NetworkClient>,
    topic: Arc<str>,
    filter: Arc<Filter>,
    limits: TruncationLimits,
    /// The size of one partition's fetch, in bytes.
    fetch_bytes: usize,
    estimates: FetchEstimates,
}

/// The result of one fetch.
struct Chunk {
    items: Vec<Item>,
    /// The offset at which the next fetch starts.
    next_offset: Offset,
    bytes: usize,
}

impl Reader {
    /// Creates a reader over these partitions of a topic.
    pub(super) fn new(
        console: &Console,
        topic: &CachedTopicMetadata,
        order: Order,
        filter: Filter,
        limits: TruncationLimits,
        ranges: Vec<PartitionRange>,
    ) -> Reader {
        let partition_count = ranges.len().max(1);
        let backward_step =
            (TOTAL_FIRST_STEP / partition_count as Offset).clamp(*FIRST_STEP.start(), *FIRST_STEP.end());
        let scans = ranges.into_iter().map(|range| PartitionScan {
            partition: range.partition,
            time_jump: range.time_jump,
            start: range.offsets.start,
            end: range.offsets.end,
            loaded: VecDeque::new(),
            refill_length: 0,
            backward_step,
        });

        let context = FetchContext {
            network: console.admin().network().clone(),
            topic: topic.name.clone(),
            filter: Arc::new(filter),
            limits,
            fetch_bytes: (TOTAL_FETCH_BYTES / partition_count).clamp(*CHUNK.start(), *CHUNK.end()),
            estimates: FetchEstimates::default(),
        };
        Reader { context, order, scans: scans.collect(), counts: ScanCounts::default() }
    }

    /// Returns up to `max_records` matching records. Stops early when all partitions are exhausted, or the monotonic
    /// clock reaches `deadline`. Every call makes progress.
    ///
    /// # Errors
    /// Fails if a fetch fails.
    pub(super) async fn read(&mut self, max_records: usize, deadline: Duration) -> Result<Vec<Record>> {
        let mut records = Vec::new();
        loop {
            // The partitions are merged by timestamp, which requires the next record of every unfinished partition.
            if self.scans.iter().any(PartitionScan::needs_loading) {
                let scans = self.scans.iter_mut().filter(|scan| scan.can_refill());
                self.context.load(scans.collect(), self.order).await?;
            }

            self.merge(&mut records, max_records);
            if records.len() >= max_records || !self.scans.iter().any(PartitionScan::needs_loading) {
                return Ok(records);
            }
            if self.context.network.connector().clock.monotonic() >= deadline {
                self.skip_mismatches();
                return Ok(records);
            }
        }
    }

    /// Moves loaded matches to `records`, until there are `max_records` or a partition needs loading.
    fn merge(&mut self, records: &mut Vec<Record>, max_records: usize) {
        if self.scans.iter().any(PartitionScan::needs_loading) {
            return;
        }

        let head = |index: usize, scan: &PartitionScan| Some((scan.loaded.front()?.timestamp, index));
        let mut heads: BTreeSet<_> =
            self.scans.iter().enumerate().filter_map(|(index, scan)| head(index, scan)).collect();
        while records.len() < max_records {
            let next = if self.order == Order::Ascending { heads.pop_first() } else { heads.pop_last() };
            let Some((_, index)) = next else { return };

            let scan = &mut self.scans[index];
            records.extend(scan.loaded.pop_front().and_then(|item| self.counts.count(item)));
            if scan.needs_loading() {
                return;
            }
            heads.extend(head(index, scan));
        }
    }

    /// Advances each partition to its next loaded match, so that the next request does not fetch these records again.
    fn skip_mismatches(&mut self) {
        for scan in &mut self.scans {
            while let Some(item) = scan.loaded.pop_front_if(|item| matches!(item.verdict, Verdict::Mismatch)) {
                self.counts.count(item);
            }
        }
    }

    /// Returns the reader's filter.
    pub(super) fn filter(&self) -> &Filter {
        &self.context.filter
    }

    /// Returns the number of records passed so far.
    pub(super) fn counts(&self) -> ScanCounts {
        self.counts
    }

    /// Returns the number of offsets that are still to be read.
    pub(super) fn remaining_offsets(&self) -> i64 {
        let left = self.positions().into_iter().zip(&self.scans).map(|((_, position), scan)| match self.order {
            Order::Ascending => scan.end - position,
            Order::Descending => position - scan.start,
        });
        left.sum()
    }

    /// Returns the position in each partition: the next offset to read, or one past it when reading newest first.
    pub(super) fn positions(&self) -> Vec<(i32, Offset)> {
        let position = |scan: &PartitionScan| match (self.order, scan.loaded.front()) {
            (Order::Ascending, Some(item)) => item.offset,
            (Order::Ascending, None) => scan.start,
            (Order::Descending, Some(item)) => item.offset + 1,
            (Order::Descending, None) => scan.end,
        };
        self.scans.iter().map(|scan| (scan.partition, position(scan))).collect()
    }
}

impl FetchContext {
    /// Loads the next records of these partitions.
    async fn load(&mut self, scans: Vec<&mut PartitionScan>, order: Order) -> Result<()> {
        let mut ranges = Vec::new();
        for scan in &scans {
            let remaining = FetchRange::new(TopicPartition::new(&*self.topic, scan.partition), scan.start, scan.end);
            ranges.push(match order {
                Order::Ascending => FetchRange { byte_limit: self.fetch_bytes, ..remaining },
                Order::Descending => FetchRange { start: (scan.end - scan.backward_step).max(scan.start), ..remaining },
            });
        }

        let time_jumps: Vec<_> = scans.iter().map(|scan| scan.time_jump).collect();
        let chunks = self.fetch(&ranges, &time_jumps).await?;
        for ((scan, range), chunk) in scans.into_iter().zip(ranges).zip(chunks) {
            scan.refill_length = chunk.items.len() / 2;
            if order == Order::Ascending {
                scan.loaded.extend(chunk.items);
                scan.start = chunk.next_offset;
                continue;
            }

            scan.loaded.extend(chunk.items.into_iter().rev());
            scan.end = range.start;
            // Adapt the step to the record size. It grows quickly, because every request restarts at `FIRST_STEP`, and
            // even a small load costs a full fetch.
            let step = if chunk.bytes > self.fetch_bytes { scan.backward_step / 2 } else { scan.backward_step * 8 };
            scan.backward_step = step.clamp(1, MAX_STEP);
        }
        Ok(())
    }

    /// Returns the records of each range.
    async fn fetch(&mut self, ranges: &[FetchRange], time_jumps: &[Option<Offset>]) -> Result<Vec<Chunk>> {
        let options =
            FetchOptions { estimates: self.estimates, ..FetchOptions::new(FetchMode::Survey, REQUEST_TIMEOUT) };
        let mut scheduler = FetchScheduler::new(self.network.clone(), ranges.to_vec(), options);
        let mut loaded: Vec<_> =
            ranges.iter().map(|range| Chunk { items: Vec::new(), next_offset: range.start, bytes: 0 }).collect();

        while let Some((index, fetched)) = scheduler.next().await? {
            let FetchRange { partition, start, end, .. } = ranges[index].clone();
            let filter = self.filter.clone();
            let limits = self.limits;
            let time_jump = time_jumps[index];
            // The filter may block on the registry, so it must not run on an async worker thread.
            let reading = tokio::task::spawn_blocking(move || {
                Chunk::from_fetched(fetched?, &partition, start..end, time_jump, &filter, limits)
            });
            let chunk = reading.await.map_err(|_| ClientError::Closed("console"))??;

            loaded[index].items.extend(chunk.items);
            loaded[index].next_offset = chunk.next_offset;
            loaded[index].bytes += chunk.bytes;
        }
        self.estimates = scheduler.estimates();
        Ok(loaded)
    }
}

impl Chunk {
    /// Decodes and filters the fetched records that fall within `offsets`.
    fn from_fetched(
        fetched: FetchedChunk,
        name: &TopicPartition,
        offsets: Range<Offset>,
        time_jump: Option<Offset>,
        filter: &Filter,
        limits: TruncationLimits,
    ) -> Result<Chunk> {
        let Range { start, end } = offsets;
        let batch_error = |cause: BatchError| ClientError::Batch { partition: name.clone(), cause };

        let mut aborted = AbortedProducers::new(fetched.aborted);
        let mut chunk =
            Chunk { items: Vec::new(), next_offset: fetched.next_offset.min(end), bytes: fetched.batches.len() };
        for batch in batches(&fetched.batches) {
            let batch = batch.map_err(batch_error)?;
            let is_aborted = aborted.is_batch_aborted(&batch).map_err(batch_error)?;
            if batch.is_control() {
                continue;
            }

            let body = batch.body(MAX_DECOMPRESSED_BYTES).map_err(batch_error)?;
            for record in body.iter() {
                let record = record.map_err(batch_error)?;
                if record.offset < start || record.offset >= end {
                    continue;
                }

                // A record that is not listed is still queued, without content, so that the cursor advances past it.
                let verdict = match (filter.matches(&record), is_aborted) {
                    (false, true) => continue,
                    (false, false) => Verdict::Mismatch,
                    (true, true) => Verdict::Aborted,
                    _ if time_jump.is_some_and(|jump| record.offset >= jump) && filter.is_too_old(&record) => {
                        Verdict::TooOld
                    }
                    _ => Verdict::Match(Box::new(Record::new(name.partition, &record, limits))),
                };
                chunk.items.push(Item { offset: record.offset, timestamp: record.timestamp, verdict });
            }
        }
        Ok(chunk)
    }
}
