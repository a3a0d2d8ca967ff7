//! Decides what to fetch next, and buffers the responses. A state machine without I/O.
//!
//! The window covers the ranges in order: a range is fetched only if the estimated size of all earlier ranges leaves room
//! for it. So later ranges cannot fill the buffer while the reader waits for an earlier one.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use strandline_common::ids::{NodeId, Offset, TopicPartition};
use strandline_connection::{ClientError, Result};
use strandline_record::batches;

use super::options::{FetchDemand, FetchMode, FetchOptions, FetchRange, FetchedChunk};
use super::sizing::{BatchSizes, FetchEstimates, MAX_WINDOW};
use crate::leader_fetch::{FetchedBatches, PartitionFetch};

/// A request cannot name a partition twice, so several ranges of one partition need several pipelined requests.
const MAX_REQUESTS_PER_LEADER: usize = 4;
/// The maximum to which a range's fetch limit grows when its next batch does not fit. A larger batch is returned once
/// the range comes first in a request.
const MAX_RETRY_BYTES: usize = 2 << 20;

/// A request to send.
#[derive(Debug, Default)]
pub(super) struct PlannedRequest {
    /// `None` if the partitions have no known leader.
    pub(super) leader: Option<NodeId>,
    pub(super) partitions: Vec<PartitionFetch>,
    /// The highest count of consecutive failures among the request's ranges. `stalled_for` is the longest time lost to
    /// them.
    pub(super) failures: u32,
    pub(super) stalled_for: Duration,
    /// The range index for each entry in `partitions`.
    indexes: Vec<usize>,
    bytes: usize,
}

/// The outcome of a request.
#[derive(Debug)]
pub(super) struct RequestOutcome {
    pub(super) request: PlannedRequest,
    pub(super) results: Vec<Result<FetchedBatches>>,
    pub(super) latency: Duration,
    /// The time to charge to the ranges that failed.
    pub(super) lost_time: Duration,
}

#[derive(Debug)]
struct RangeState {
    range: FetchRange,
    /// The next offset to fetch. `read_offset` is the next offset to deliver.
    fetch_offset: Offset,
    read_offset: Offset,
    ready: VecDeque<Result<FetchedChunk>>,
    ready_bytes: usize,
    is_in_flight: bool,
    /// Batch statistics from the range's last response.
    sizes: BatchSizes,
    min_bytes: usize,
    failures: u32,
    stalled_for: Duration,
}

impl RangeState {
    fn needs_fetch(&self) -> bool {
        self.fetch_offset < self.range.end && self.range.byte_limit > 0
    }
}

/// The I/O-free state of one multi-range read.
#[derive(Debug)]
pub(super) struct FetchPlanner {
    options: FetchOptions,
    ranges: Vec<RangeState>,
    /// All ranges before this index have been delivered.
    front: usize,
    requests_in_flight: HashMap<Option<NodeId>, usize>,
    /// The bytes that are buffered or requested.
    held_bytes: usize,
    delivered_offsets: u64,
    delivered_bytes: usize,
    /// Whether a response has arrived since the last plan. `freed_bytes` counts the bytes delivered since then.
    has_response: bool,
    freed_bytes: usize,
}

impl FetchPlanner {
    pub(super) fn new(ranges: Vec<FetchRange>, mut options: FetchOptions) -> FetchPlanner {
        if options.mode == FetchMode::Survey {
            // The ranges of an unavailable leader would fill a small window.
            options.estimates.window = MAX_WINDOW;
        }
        let state = |range: FetchRange| RangeState {
            fetch_offset: range.start,
            read_offset: range.start,
            range,
            ready: VecDeque::new(),
            ready_bytes: 0,
            is_in_flight: false,
            sizes: BatchSizes::default(),
            min_bytes: 0,
            failures: 0,
            stalled_for: Duration::ZERO,
        };
        let mut planner = FetchPlanner {
            options,
            ranges: ranges.into_iter().map(state).collect(),
            front: 0,
            requests_in_flight: HashMap::new(),
            held_bytes: 0,
            delivered_offsets: 0,
            delivered_bytes: 0,
            has_response: false,
            freed_bytes: 0,
        };
        planner.skip_delivered();
        planner
    }

    pub(super) fn estimates(&self) -> FetchEstimates {
        self.options.estimates
    }

    /// Returns the next buffered chunk or error, with the index of its range.
    pub(super) fn pop(&mut self) -> Option<(usize, Result<FetchedChunk>)> {
        let index = match self.options.mode {
            FetchMode::Scan => self.front,
            FetchMode::Survey => (self.front..self.ranges.len()).find(|index| !self.ranges[*index].ready.is_empty())?,
        };
        let state = self.ranges.get_mut(index)?;
        let result = state.ready.pop_front()?;

        if let Ok(chunk) = &result {
            let bytes = chunk.batches.len();
            let read_offset = chunk.next_offset.min(state.range.end);
            self.delivered_offsets += read_offset.abs_diff(state.read_offset);
            self.delivered_bytes += bytes;
            self.freed_bytes += bytes;
            self.held_bytes -= bytes;
            state.ready_bytes -= bytes;
            state.read_offset = read_offset;
        }
        self.skip_delivered();
        Some((index, result))
    }

    fn skip_delivered(&mut self) {
        while self.ranges.get(self.front).is_some_and(|state| !state.needs_fetch() && state.ready.is_empty()) {
            self.front += 1;
        }
    }

    /// Returns the requests to send. If the reader `is_waiting`, at least one request ends up in flight, unless the
    /// read is complete.
    pub(super) fn plan(
        &mut self,
        is_waiting: bool,
        leader_of: &dyn Fn(&TopicPartition) -> Option<NodeId>,
    ) -> Vec<PlannedRequest> {
        let estimates = self.options.estimates;
        // Refilling the window after every small chunk would send one request per partition.
        if !is_waiting && !self.has_response && self.freed_bytes < estimates.window / 4 {
            return Vec::new();
        }
        self.has_response = false;
        self.freed_bytes = 0;

        let (mut offsets_left, mut room) = self.read_ahead(is_waiting);
        let mut requests = Vec::new();
        for index in self.front..self.ranges.len() {
            let state = &self.ranges[index];
            room = room.saturating_sub(state.ready_bytes);
            offsets_left = offsets_left.saturating_sub(state.fetch_offset.abs_diff(state.read_offset));
            if !state.needs_fetch() {
                continue;
            }

            let sizes = if state.sizes.is_empty() { estimates.sizes } else { state.sizes };
            let offsets = state.range.end.abs_diff(state.fetch_offset).min(offsets_left);
            // Responses hold whole batches, so a request for exactly the limit would need a second one to reach it.
            let slack = if sizes.is_empty() { 0 } else { sizes.batch_bytes() };
            let remaining_bytes = sizes.estimate(offsets).min(state.range.byte_limit.saturating_add(slack));
            let max_bytes = remaining_bytes.min(estimates.window / 2).max(sizes.batch_bytes()).max(state.min_bytes);
            let is_awaited = is_waiting && index == self.front;
            if !is_awaited && (offsets == 0 || max_bytes > room) {
                break;
            }
            room = room.saturating_sub(remaining_bytes.max(max_bytes));
            offsets_left -= offsets;

            if state.is_in_flight || self.may_arrive_with_previous(index) {
                continue;
            }
            if !is_awaited && self.held_bytes + max_bytes > MAX_WINDOW {
                break;
            }
            let leader = leader_of(&state.range.partition);
            self.assign(&mut requests, leader, index, max_bytes);
        }
        requests
    }

    /// Returns how many offsets and bytes to fetch beyond those delivered.
    fn read_ahead(&mut self, is_waiting: bool) -> (u64, usize) {
        let window = self.options.estimates.window;
        match &mut self.options.demand {
            FetchDemand::All => (u64::MAX, window),
            FetchDemand::Bytes(bytes) => (u64::MAX, window.min(bytes.saturating_sub(self.delivered_bytes))),
            FetchDemand::Offsets(offsets) => {
                if is_waiting && *offsets <= self.delivered_offsets {
                    *offsets = self.delivered_offsets.saturating_mul(4).max(1);
                }
                (offsets.saturating_sub(self.delivered_offsets), window)
            }
        }
    }

    /// Returns whether the last batch of the previous range probably contains the start of this one.
    fn may_arrive_with_previous(&self, index: usize) -> bool {
        let Some(previous) = self.ranges[..index].last() else { return false };
        let state = &self.ranges[index];
        previous.needs_fetch()
            && previous.range.partition == state.range.partition
            && previous.range.end <= state.fetch_offset
            && self.options.estimates.sizes.may_share_batch(state.fetch_offset.abs_diff(previous.range.end))
    }

    /// Adds a range to a request for its leader, unless that leader has too many requests in flight.
    fn assign(&mut self, requests: &mut Vec<PlannedRequest>, leader: Option<NodeId>, index: usize, max_bytes: usize) {
        let state = &mut self.ranges[index];
        let partition = &state.range.partition;
        let has_room = |request: &PlannedRequest| {
            request.leader == leader
                && request.bytes + max_bytes <= MAX_WINDOW / 2
                && request.partitions.iter().all(|fetch| fetch.partition != *partition)
        };
        let position = requests.iter().position(has_room).unwrap_or(requests.len());
        if position == requests.len() {
            let in_flight = self.requests_in_flight.entry(leader).or_default();
            if *in_flight >= MAX_REQUESTS_PER_LEADER {
                return;
            }
            *in_flight += 1;
            requests.push(PlannedRequest { leader, ..PlannedRequest::default() });
        }

        let request = &mut requests[position];
        request.partitions.push(PartitionFetch { partition: partition.clone(), offset: state.fetch_offset, max_bytes });
        request.indexes.push(index);
        request.bytes += max_bytes;
        request.failures = request.failures.max(state.failures);
        request.stalled_for = request.stalled_for.max(state.stalled_for);
        state.is_in_flight = true;
        self.held_bytes += max_bytes;
    }

    /// Applies the outcome of a request.
    pub(super) fn complete(&mut self, outcome: RequestOutcome) {
        let RequestOutcome { request, results, latency, lost_time } = outcome;
        debug_assert_eq!(results.len(), request.partitions.len());
        self.has_response = true;
        self.held_bytes -= request.bytes;
        self.requests_in_flight.entry(request.leader).and_modify(|count| *count -= 1);
        let bytes = results.iter().flatten().map(|fetched| fetched.batches.len()).sum();
        self.options.estimates.observe(bytes, latency);

        for (position, result) in results.into_iter().enumerate() {
            let index = request.indexes[position];
            self.ranges[index].is_in_flight = false;
            let accepted =
                result.and_then(|fetched| self.accept(index, &request.partitions[position], &fetched, position == 0));
            if let Err(error) = accepted {
                self.fail(index, error, lost_time);
            }
        }
    }

    fn accept(&mut self, index: usize, fetch: &PartitionFetch, fetched: &FetchedBatches, is_first: bool) -> Result<()> {
        let mut sizes = BatchSizes::default();
        let mut covered = fetch.offset..fetch.offset;
        for batch in batches(&fetched.batches).map_while(std::result::Result::ok) {
            sizes.add(&batch);
            self.options.estimates.sizes.add(&batch);
            covered.end = batch.next_offset();
        }
        if covered.is_empty() {
            return self.accept_empty(index, fetch, fetched.end, is_first);
        }

        // The following ranges of the partition may start within these batches too.
        let requested = index;
        for index in requested..self.ranges.len() {
            let state = &mut self.ranges[index];
            // An overlapping range that has advanced would receive its earlier batches twice.
            let has_advanced = index != requested && state.fetch_offset > state.range.start;
            let is_covered = state.range.partition == fetch.partition && covered.contains(&state.fetch_offset);
            if !is_covered || has_advanced || state.is_in_flight || !state.needs_fetch() {
                break;
            }
            state.sizes = sizes;
            let chunk = chunk_before(fetched, state.range.end);
            self.push(index, chunk);
        }
        Ok(())
    }

    fn accept_empty(&mut self, index: usize, fetch: &PartitionFetch, log_end: Offset, is_first: bool) -> Result<()> {
        let state = &mut self.ranges[index];
        if !is_first && fetch.offset < log_end {
            // The next batch may be larger than the limit.
            state.min_bytes = MAX_RETRY_BYTES.min(4 * fetch.max_bytes);
            return Ok(());
        }
        if log_end < state.range.end && self.options.mode == FetchMode::Scan {
            // A new leader's high watermark lags until it learns its followers' progress, so return a retriable error.
            return Err(ClientError::timeout(
                format!("reading {} at {}", fetch.partition, fetch.offset),
                self.options.timeout,
            ));
        }

        // The log ends here, or compaction has removed all remaining records.
        let chunk = FetchedChunk { next_offset: state.range.end, ..FetchedChunk::default() };
        self.push(index, chunk);
        Ok(())
    }

    fn push(&mut self, index: usize, chunk: FetchedChunk) {
        let state = &mut self.ranges[index];
        let bytes = chunk.batches.len();
        state.fetch_offset = chunk.next_offset.min(state.range.end);
        state.range.byte_limit = state.range.byte_limit.saturating_sub(bytes);
        state.min_bytes = 0;
        state.failures = 0;
        state.stalled_for = Duration::ZERO;
        state.ready_bytes += bytes;
        state.ready.push_back(Ok(chunk));
        self.held_bytes += bytes;
    }

    /// Records a failure of a range, which is retried unless the error is permanent or the timeout is used up.
    fn fail(&mut self, index: usize, error: ClientError, lost_time: Duration) {
        let state = &mut self.ranges[index];
        state.failures += 1;
        state.stalled_for += lost_time;
        if !error.retriable() || state.stalled_for >= self.options.timeout {
            state.range.end = state.fetch_offset;
            state.ready.push_back(Err(error));
        }
    }
}

/// Returns the batches that start before `end`. Leading batches are kept, because their markers end aborted transactions.
fn chunk_before(fetched: &FetchedBatches, end: Offset) -> FetchedChunk {
    let mut length = 0;
    let mut next_offset = end;
    for batch in batches(&fetched.batches).map_while(std::result::Result::ok) {
        if batch.base_offset() >= end {
            next_offset = next_offset.max(end);
            break;
        }
        length += batch.size_in_bytes();
        next_offset = batch.next_offset();
    }
    FetchedChunk { batches: fetched.batches.slice(..length), aborted: fetched.aborted.clone(), next_offset }
}
