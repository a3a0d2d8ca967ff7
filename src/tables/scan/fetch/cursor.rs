//! Reads ranges of one cluster in order: from the sample cache where possible, and otherwise through one fetch scheduler.

use std::collections::VecDeque;

use strandline_client::ClientError;
use strandline_network::scheduler::{FetchMode, FetchOptions, FetchRange, FetchScheduler, FetchedChunk};

use super::KafkaFetchSource;
use super::cache::RangePart;
use crate::ScanError;
use crate::source::{PartitionCursor, PartitionOffsetRange, RangeReadOptions, RawRecordBatches};

/// The unread parts of a range.
struct PendingRange {
    source: KafkaFetchSource,
    parts: VecDeque<RangePart>,
}

impl PendingRange {
    /// Returns the ranges to fetch, each of which ends early after `byte_limit` bytes.
    fn fetch_ranges(&self, byte_limit: usize) -> impl Iterator<Item = FetchRange> {
        self.parts.iter().filter_map(move |part| {
            let RangePart::Missing(range) = part else { return None };
            let partition = self.source.topic_partition(range.partition);
            Some(FetchRange { partition, start: range.start, end: range.end, byte_limit })
        })
    }

    fn missing_parts(&self) -> usize {
        self.parts.iter().filter(|part| matches!(part, RangePart::Missing(_))).count()
    }
}

/// A cursor over several ranges. It returns `None` or an error at the end of each range, and then continues with the
/// next range.
pub(crate) struct KafkaFetchCursor {
    client: KafkaFetchSource,
    pending: VecDeque<PendingRange>,
    /// Fetches the missing parts, in the same order.
    scheduler: FetchScheduler,
    /// The scheduler's index of the next missing part.
    next_index: usize,
    /// The bytes that the scheduler has delivered for that part.
    part_bytes: usize,
    /// The scheduler stops fetching a part after this many bytes.
    part_byte_limit: usize,
    options: RangeReadOptions,
}

impl KafkaFetchCursor {
    /// Creates a cursor with the connections and settings of `client`. The ranges may belong to any topics of its cluster.
    pub(crate) fn new<'a>(
        client: &KafkaFetchSource,
        ranges: impl IntoIterator<Item = (&'a KafkaFetchSource, PartitionOffsetRange)>,
        options: RangeReadOptions,
    ) -> KafkaFetchCursor {
        let mut pending = VecDeque::new();
        for (source, range) in ranges {
            let parts = source.shared.lock().chunks.split(range, options.read_committed);
            pending.push_back(PendingRange { source: source.clone(), parts: parts.into() });
        }

        let part_byte_limit = options.range_demand_bytes.unwrap_or(usize::MAX).max(1);
        let scheduler = new_scheduler(client, &pending, part_byte_limit, options);
        KafkaFetchCursor {
            client: client.clone(),
            pending,
            scheduler,
            next_index: 0,
            part_bytes: 0,
            part_byte_limit,
            options,
        }
    }

    /// Skips the rest of the current range.
    pub(crate) fn skip_range(&mut self) {
        let missing_parts = self.pending.pop_front().map_or(0, |pending| pending.missing_parts());
        self.advance_parts(missing_parts);
    }

    fn advance_parts(&mut self, count: usize) {
        self.next_index += count;
        self.part_bytes = 0;
    }

    /// Replaces a scheduler that has stopped fetching `current` at its byte limit. Doubling the limit keeps this rare.
    fn raise_byte_limit(&mut self, current: &PendingRange) {
        self.part_byte_limit = self.part_byte_limit.max(self.part_bytes).saturating_mul(2);
        let unread = std::iter::once(current).chain(&self.pending);
        self.scheduler = new_scheduler(&self.client, unread, self.part_byte_limit, self.options);
        self.next_index = 0;
        self.part_bytes = 0;
    }

    fn next_chunk(&mut self, pending: &mut PendingRange) -> Result<Option<FetchedChunk>, ScanError> {
        if self.part_bytes >= self.part_byte_limit {
            self.raise_byte_limit(pending);
        }

        let range = match pending.parts.pop_front() {
            None => return Ok(None),
            Some(RangePart::Cached(chunk)) => return Ok(Some(chunk)),
            Some(RangePart::Missing(range)) => range,
        };

        let fetched = self.fetch(&pending.source, range);
        match &fetched {
            Ok(chunk) if chunk.next_offset < range.end => {
                self.part_bytes = self.part_bytes.saturating_add(chunk.batches.len());
                pending
                    .parts
                    .push_front(RangePart::Missing(PartitionOffsetRange { start: chunk.next_offset, ..range }));
            }
            Ok(_) => self.advance_parts(1),
            Err(_) => self.advance_parts(1 + pending.missing_parts()),
        }
        fetched.map(Some)
    }

    fn fetch(&mut self, source: &KafkaFetchSource, range: PartitionOffsetRange) -> Result<FetchedChunk, ScanError> {
        let result = loop {
            let (index, result) = source.block_on(self.scheduler.next())?.ok_or(ClientError::Closed("scan"))?;
            // Lower indexes belong to a range that has failed or was skipped.
            if index == self.next_index {
                break result;
            }
        };
        if !source.is_same() {
            return Err(ScanError::Removed { partition: source.topic_partition(range.partition) });
        }
        let chunk = result.map_err(|error| source.to_scan_error(range, error))?;

        let mut shared = source.shared.lock();
        shared.estimates = self.scheduler.estimates();
        if self.options.is_sample {
            shared.chunks.insert(range, self.options.read_committed, &chunk);
        }
        Ok(chunk)
    }
}

impl PartitionCursor for KafkaFetchCursor {
    fn next(&mut self) -> Result<Option<RawRecordBatches>, ScanError> {
        let Some(mut pending) = self.pending.pop_front() else { return Ok(None) };
        while let Some(chunk) = self.next_chunk(&mut pending)? {
            if !chunk.batches.is_empty() {
                self.pending.push_front(pending);
                return Ok(Some(RawRecordBatches { batches: chunk.batches, aborted: chunk.aborted }));
            }
        }
        Ok(None)
    }

    fn try_skip_range(&mut self) -> bool {
        self.skip_range();
        true
    }
}

/// Creates a scheduler for the missing parts of `ranges`.
fn new_scheduler<'a>(
    client: &KafkaFetchSource,
    ranges: impl IntoIterator<Item = &'a PendingRange>,
    part_byte_limit: usize,
    options: RangeReadOptions,
) -> FetchScheduler {
    let missing = ranges.into_iter().flat_map(|range| range.fetch_ranges(part_byte_limit)).collect();
    let fetch_options = FetchOptions {
        mode: FetchMode::Scan,
        read_committed: options.read_committed,
        check_crcs: client.check_crcs,
        timeout: client.timeout,
        demand: options.demand,
        estimates: client.shared.lock().estimates,
    };
    FetchScheduler::new(client.network.clone(), missing, fetch_options)
}
