//! Merges several partitions into one list, ordered by timestamp.
//!
//! Each partition has a [`PartitionScan`], which holds its unread offset range and a queue of loaded records. The next
//! record in the list is the oldest one at the head of any queue (or the newest, when reading newest first), so each
//! partition's records stay in offset order. For records that do not match the filter, only the offset and timestamp
//! are kept, which bounds memory use.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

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
const CHUNK: std::ops::RangeInclusive<usize> = 64 << 10..=1 << 20;
/// The initial number of offsets to load at a time when reading newest first. It grows up to `MAX_STEP`.
const FIRST_STEP: Offset = 100;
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

/// The read state of one partition.
#[derive(Debug)]
pub(super) struct PartitionScan {
    partition: i32,
    /// `start..end` are the offsets that have not been loaded yet.
    start: Offset,
    end: Offset,
    /// The loaded records, in the order in which they will be returned.
    loaded: VecDeque<Item>,
    /// The number of offsets to load next when reading newest first.
    backward_step: Offset,
}

/// A loaded record.
#[derive(Debug)]
struct Item {
    offset: Offset,
    timestamp: Timestamp,
    /// `None` if the record does not match the filter.
    record: Option<Record>,
}

impl PartitionScan {
    /// Creates a scan over the offsets `start..end`.
    pub(super) fn new(partition: i32, start: Offset, end: Offset) -> PartitionScan {
        PartitionScan { partition, start, end, loaded: VecDeque::new(), backward_step: FIRST_STEP }
    }

    fn needs_loading(&self) -> bool {
        self.loaded.is_empty() && self.start < self.end
    }
}

/// Reads several partitions of a topic, and merges their records by timestamp.
#[derive(Debug)]
pub(super) struct Reader {
    context: FetchContext,
    order: Order,
    scans: Vec<PartitionScan>,
    searched: u64,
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
        scans: Vec<PartitionScan>,
    ) -> Reader {
        let partition_count = scans.len().max(1);
        let context = FetchContext {
            network: console.admin().network().clone(),
            topic: topic.name.clone(),
            filter: Arc::new(filter),
            limits,
            fetch_bytes: (TOTAL_FETCH_BYTES / partition_count).clamp(*CHUNK.start(), *CHUNK.end()),
            estimates: FetchEstimates::default(),
        };
        Reader { context, order, scans, searched: 0 }
    }

    /// Returns up to `max_records` matching records. Stops early when all partitions are exhausted, or the monotonic
    /// clock reaches `deadline`. Every call makes progress.
    ///
    /// # Errors
    /// Fails if a fetch fails.
    pub(super) async fn read(&mut self, max_records: usize, deadline: Duration) -> Result<Vec<Record>> {
        let mut records = Vec::new();
        let mut is_past_deadline = false;
        while records.len() < max_records {
            // The partitions are merged by timestamp, which requires the next record of every unfinished partition.
            if self.scans.iter().any(PartitionScan::needs_loading) {
                if is_past_deadline {
                    break;
                }
                let empty = self.scans.iter_mut().filter(|scan| scan.needs_loading());
                self.context.load(empty.collect(), self.order).await?;
                is_past_deadline = self.context.network.connector().clock.monotonic() >= deadline;
                continue;
            }

            let fronts = self.scans.iter_mut().filter(|scan| !scan.loaded.is_empty());
            let front_timestamp = |scan: &&mut PartitionScan| scan.loaded.front().map(|item| item.timestamp);
            let scan = match self.order {
                Order::Ascending => fronts.min_by_key(front_timestamp),
                Order::Descending => fronts.max_by_key(front_timestamp),
            };
            let Some(item) = scan.and_then(|scan| scan.loaded.pop_front()) else { break };
            self.searched += 1;
            records.extend(item.record);
        }
        Ok(records)
    }

    /// Returns the order in which records are returned.
    pub(super) fn order(&self) -> Order {
        self.order
    }

    /// Returns the number of records scanned, including those that did not match.
    pub(super) fn searched(&self) -> u64 {
        self.searched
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

        let chunks = self.fetch(&ranges).await?;
        for ((scan, range), chunk) in scans.into_iter().zip(ranges).zip(chunks) {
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
    async fn fetch(&mut self, ranges: &[FetchRange]) -> Result<Vec<Chunk>> {
        let options =
            FetchOptions { estimates: self.estimates, ..FetchOptions::new(FetchMode::Survey, REQUEST_TIMEOUT) };
        let mut scheduler = FetchScheduler::new(self.network.clone(), ranges.to_vec(), options);
        let mut loaded: Vec<_> =
            ranges.iter().map(|range| Chunk { items: Vec::new(), next_offset: range.start, bytes: 0 }).collect();

        while let Some((index, fetched)) = scheduler.next().await? {
            let FetchRange { partition, start, end, .. } = ranges[index].clone();
            let filter = self.filter.clone();
            let limits = self.limits;
            // The filter may block on the registry, so it must not run on an async worker thread.
            let reading = tokio::task::spawn_blocking(move || {
                Chunk::from_fetched(fetched?, &partition, start..end, &filter, limits)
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
            if aborted.is_batch_aborted(&batch).map_err(batch_error)? || batch.is_control() {
                continue;
            }

            let body = batch.body(MAX_DECOMPRESSED_BYTES).map_err(batch_error)?;
            for record in body.iter() {
                let record = record.map_err(batch_error)?;
                if record.offset < start || record.offset >= end {
                    continue;
                }

                // A record that does not match is still listed, without content, so that the cursor advances past it.
                let shown = filter.matches(&record).then(|| Record::new(name.partition, &record, limits));
                chunk.items.push(Item { offset: record.offset, timestamp: record.timestamp, record: shown });
            }
        }
        Ok(chunk)
    }
}
