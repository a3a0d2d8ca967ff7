//! Reads several partitions as one list, ordered by time.
//!
//! Each partition is a [`PartitionCopy`]: the range of offsets that is still to be read, and the records at its front that are
//! loaded. The next record of the list is the oldest one at the front of a lane (or the newest one, if the list has
//! falling offsets), so records of one partition stay in the order of their offsets. Of records that do not match the
//! filter only offset and time are kept, which bounds the memory of a search.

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
use super::record::{Cut, Record};
use crate::{Console, PATIENCE};

/// The size of the fetches of all lanes together, and the limits for one, in bytes.
const TOTAL_FETCH_BYTES: usize = 16 << 20;
const CHUNK: std::ops::RangeInclusive<usize> = 64 << 10..=1 << 20;
/// The number of offsets that are read at once for a list with falling offsets: at first, and at most.
const FIRST_STEP: Offset = 100;
const MAX_STEP: Offset = 20_000;
/// The largest size to which a batch may decompress, in bytes.
const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;

/// The order of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// The oldest record first.
    Rising,
    /// The newest record first.
    Falling,
}

/// A partition that is read.
#[derive(Debug)]
pub(super) struct Lane {
    partition: i32,
    /// The offsets that are not loaded yet.
    start: Offset,
    end: Offset,
    /// The loaded records, the next one first.
    loaded: VecDeque<Item>,
    /// The number of offsets to load next, for falling offsets.
    step: Offset,
}

/// A loaded record.
#[derive(Debug)]
struct Item {
    offset: Offset,
    timestamp: Timestamp,
    /// `None` if it does not match.
    record: Option<Record>,
}

impl Lane {
    /// Creates the lane for the offsets from `start` to before `end`.
    pub(super) fn new(partition: i32, start: Offset, end: Offset) -> Lane {
        Lane { partition, start, end, loaded: VecDeque::new(), step: FIRST_STEP }
    }

    fn is_empty(&self) -> bool {
        self.loaded.is_empty() && self.start < self.end
    }
}

/// Reads lanes; see the module.
#[derive(Debug)]
pub(super) struct Reader {
    from: From,
    order: Order,
    lanes: Vec<Lane>,
    searched: u64,
}

/// What the lanes have in common.
#[derive(Debug)]
struct From {
    network: Arc<NetworkClient>,
    topic: Arc<str>,
    filter: Arc<Filter>,
    cut: Cut,
    /// The size of one fetch in bytes.
    chunk: usize,
    estimates: FetchEstimates,
}

/// The result of one fetch.
struct Chunk {
    items: Vec<Item>,
    /// The offset after it.
    next: Offset,
    bytes: usize,
}

impl Reader {
    /// Creates a reader for these lanes of a topic.
    pub(super) fn new(
        console: &Console,
        topic: &CachedTopicMetadata,
        order: Order,
        filter: Filter,
        cut: Cut,
        lanes: Vec<Lane>,
    ) -> Reader {
        let count = lanes.len().max(1);
        let chunk = (TOTAL_FETCH_BYTES / count).clamp(*CHUNK.start(), *CHUNK.end());
        let (network, topic) = (console.admin().network().clone(), topic.name.clone());
        Reader {
            from: From { network, topic, filter: Arc::new(filter), cut, chunk, estimates: FetchEstimates::default() },
            order,
            lanes,
            searched: 0,
        }
    }

    /// Returns the next records that match: `max_records`, or fewer if the lanes end or the time `until` on the monotonic
    /// clock has come. Each call makes progress.
    ///
    /// # Errors
    /// The errors of the fetches.
    pub(super) async fn read(&mut self, max_records: usize, until: Duration) -> Result<Vec<Record>> {
        let mut found = Vec::new();
        let mut is_late = false;
        while found.len() < max_records {
            if self.lanes.iter().any(Lane::is_empty) {
                if is_late {
                    break;
                }
                let empty = self.lanes.iter_mut().filter(|lane| lane.is_empty());
                self.from.load(empty.collect(), self.order).await?;
                is_late = self.from.network.connector().clock.monotonic() >= until;
                continue;
            }
            let fronts = self.lanes.iter_mut().filter(|lane| !lane.loaded.is_empty());
            let time = |lane: &&mut Lane| lane.loaded.front().map(|item| item.timestamp);
            let lane = match self.order {
                Order::Rising => fronts.min_by_key(time),
                Order::Falling => fronts.max_by_key(time),
            };
            let Some(item) = lane.and_then(|lane| lane.loaded.pop_front()) else { break };
            self.searched += 1;
            found.extend(item.record);
        }
        Ok(found)
    }

    /// Returns the order of its records.
    pub(super) fn order(&self) -> Order {
        self.order
    }

    /// Returns the number of records that were read, whether they match or not.
    pub(super) fn searched(&self) -> u64 {
        self.searched
    }

    /// Returns the number of offsets that are still to be read.
    pub(super) fn left(&self) -> i64 {
        let left = self.positions().into_iter().zip(&self.lanes).map(|((_, position), lane)| match self.order {
            Order::Rising => lane.end - position,
            Order::Falling => position - lane.start,
        });
        left.sum()
    }

    /// Returns the position in each partition: the next offset, or for falling offsets the offset after the next record.
    pub(super) fn positions(&self) -> Vec<(i32, Offset)> {
        let position = |lane: &Lane| match (self.order, lane.loaded.front()) {
            (Order::Rising, Some(item)) => item.offset,
            (Order::Rising, None) => lane.start,
            (Order::Falling, Some(item)) => item.offset + 1,
            (Order::Falling, None) => lane.end,
        };
        self.lanes.iter().map(|lane| (lane.partition, position(lane))).collect()
    }
}

impl From {
    /// Loads the next records of these lanes.
    async fn load(&mut self, lanes: Vec<&mut Lane>, order: Order) -> Result<()> {
        let mut ranges = Vec::new();
        for lane in &lanes {
            let rest = FetchRange::new(TopicPartition::new(&*self.topic, lane.partition), lane.start, lane.end);
            ranges.push(match order {
                Order::Rising => FetchRange { byte_limit: self.chunk, ..rest },
                Order::Falling => FetchRange { start: (lane.end - lane.step).max(lane.start), ..rest },
            });
        }

        let chunks = self.fetch(&ranges).await?;
        for ((lane, range), chunk) in lanes.into_iter().zip(ranges).zip(chunks) {
            if order == Order::Rising {
                lane.loaded.extend(chunk.items);
                lane.start = chunk.next;
                continue;
            }
            lane.loaded.extend(chunk.items.into_iter().rev());
            lane.end = range.start;
            // The step follows the size of the records. It grows quickly, because each request of a search begins with the
            // first step, and a small load costs a whole fetch.
            lane.step = (if chunk.bytes > self.chunk { lane.step / 2 } else { lane.step * 8 }).clamp(1, MAX_STEP);
        }
        Ok(())
    }

    /// Returns the records of each range.
    async fn fetch(&mut self, ranges: &[FetchRange]) -> Result<Vec<Chunk>> {
        let options = FetchOptions { estimates: self.estimates, ..FetchOptions::new(FetchMode::Survey, PATIENCE) };
        let mut scheduler = FetchScheduler::new(self.network.clone(), ranges.to_vec(), options);
        let mut loaded: Vec<_> =
            ranges.iter().map(|range| Chunk { items: Vec::new(), next: range.start, bytes: 0 }).collect();
        while let Some((index, fetched)) = scheduler.next().await? {
            let FetchRange { partition, start, end, .. } = ranges[index].clone();
            let filter = self.filter.clone();
            let cut = self.cut;
            // The filter may wait for the registry, which a thread of the runtime must not do.
            let reading =
                tokio::task::spawn_blocking(move || Chunk::of(fetched?, &partition, start..end, &filter, cut));
            let chunk = reading.await.map_err(|_| ClientError::Closed("console"))??;

            loaded[index].items.extend(chunk.items);
            loaded[index].next = chunk.next;
            loaded[index].bytes += chunk.bytes;
        }
        self.estimates = scheduler.estimates();
        Ok(loaded)
    }
}

impl Chunk {
    /// Reads the records with these offsets.
    fn of(
        fetched: FetchedChunk,
        name: &TopicPartition,
        offsets: Range<Offset>,
        filter: &Filter,
        cut: Cut,
    ) -> Result<Chunk> {
        let Range { start: start, end } = offsets;
        let batch_error = |cause: BatchError| ClientError::Batch { partition: name.clone(), cause };
        let mut aborted = AbortedProducers::new(fetched.aborted);
        let mut chunk = Chunk { items: Vec::new(), next: fetched.next_offset.min(end), bytes: fetched.batches.len() };
        for batch in batches(&fetched.batches) {
            let batch = batch.map_err(batch_error)?;
            if aborted.drops(&batch).map_err(batch_error)? || batch.is_control() {
                continue;
            }
            let body = batch.body(MAX_DECOMPRESSED_BYTES).map_err(batch_error)?;
            for record in body.iter() {
                let record = record.map_err(batch_error)?;
                if record.offset < start || record.offset >= end {
                    continue;
                }
                let (offset, timestamp) = (record.offset, record.timestamp);
                let shown = filter.matches(&record).then(|| Record::new(name.partition, &record, cut));
                chunk.items.push(Item { offset, timestamp, record: shown });
            }
        }
        Ok(chunk)
    }
}
