//! Decides what to fetch next, and buffers the responses. A state machine without I/O.
//!
//! The window covers the ranges in order: a range is fetched only if the estimated size of all earlier ranges leaves
//! room for it. So later ranges cannot fill the buffer while the reader waits for an earlier one.
//!
//! Large ranges would leave most leaders idle, so the leaders that have no range in the window share a second budget,
//! from which each prefetches its own next ranges. That budget is reserved in order too, at most half of it per leader:
//! spread evenly over many leaders, it would shorten the reader's wait for each range only slightly.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use strandline_common::ids::{NodeId, Offset, TopicPartition};
use strandline_connection::{ClientError, Result};
use strandline_record::batches;

use super::options::{FetchDemand, FetchMode, FetchOptions, FetchRange, FetchedChunk};
use super::sizing::{BatchSizes, FetchEstimates, MAX_BEYOND_WINDOW, MAX_WINDOW, RangeTotals, bytes_beyond_window};
use crate::leader_fetch::{FetchedBatches, PartitionFetch};

/// A request cannot name a partition twice, so several ranges of one partition need several pipelined requests.
const MAX_REQUESTS_PER_LEADER: usize = 4;
/// The maximum to which a range's fetch limit grows when its next batch does not fit. A larger batch is returned once
/// the range comes first in a request.
const MAX_RETRY_BYTES: usize = 2 << 20;
/// How many ranges beyond the window are searched for idle leaders. This bounds the cost of a plan.
const MAX_RANGES_BEYOND_WINDOW: usize = 1000;

/// The largest estimated size of a fetch that accepts an excerpt. The rest of a longer range would cost a round trip.
const MAX_EXCERPT_BYTES: usize = 512 << 10;

/// Returns the leader of a partition, if it is known.
type LeaderLookup<'a> = &'a dyn Fn(&TopicPartition) -> Option<NodeId>;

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
    range_indexes: Vec<usize>,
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
    /// The limit of the fetch in flight, if there is one.
    requested_bytes: Option<usize>,
    /// The totals of all chunks so far.
    fetched: RangeTotals,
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

    fn is_in_flight(&self) -> bool {
        self.requested_bytes.is_some()
    }

    fn held_bytes(&self) -> usize {
        self.ready_bytes + self.requested_bytes.unwrap_or(0)
    }
}

/// The sizes for a range's next fetch, in bytes.
struct FetchSize {
    /// The estimated size of the offsets that are still wanted.
    remaining: usize,
    /// The smallest limit that probably fits the next batch.
    min: usize,
    /// The limit to request.
    max: usize,
    /// The number of wanted offsets, if they are few enough for an excerpt of a large batch.
    excerpt_offsets: Option<u64>,
}

/// How much to fetch beyond what has been delivered.
struct ReadAheadLimit {
    offsets: u64,
    bytes: usize,
}

/// The I/O-free state of one multi-range read.
#[derive(Debug)]
pub(super) struct FetchPlanner {
    options: FetchOptions,
    ranges: Vec<RangeState>,
    /// All ranges before this index have been delivered.
    first_undelivered: usize,
    requests_in_flight: HashMap<Option<NodeId>, usize>,
    /// The bytes that are buffered or requested.
    held_bytes: usize,
    /// The limit of `held_bytes`, which only a fetch that the reader waits for may exceed.
    max_held_bytes: usize,
    /// The totals of the ranges that have been fetched to their end.
    completed: RangeTotals,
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
            requested_bytes: None,
            fetched: RangeTotals::default(),
            sizes: BatchSizes::default(),
            min_bytes: 0,
            failures: 0,
            stalled_for: Duration::ZERO,
        };

        let mut planner = FetchPlanner {
            options,
            ranges: ranges.into_iter().map(state).collect(),
            first_undelivered: 0,
            requests_in_flight: HashMap::new(),
            held_bytes: 0,
            max_held_bytes: MAX_WINDOW,
            completed: RangeTotals::default(),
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
            FetchMode::Scan => self.first_undelivered,
            FetchMode::Survey => {
                (self.first_undelivered..self.ranges.len()).find(|index| !self.ranges[*index].ready.is_empty())?
            }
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
        while self
            .ranges
            .get(self.first_undelivered)
            .is_some_and(|state| !state.needs_fetch() && state.ready.is_empty())
        {
            self.first_undelivered += 1;
        }
    }

    /// Returns the requests to send. If the reader `is_waiting`, at least one request ends up in flight, unless the
    /// read is complete.
    pub(super) fn plan(&mut self, is_waiting: bool, leader_of: LeaderLookup<'_>) -> Vec<PlannedRequest> {
        // Refilling the window after every small chunk would send one request per partition.
        if !is_waiting && !self.has_response && self.freed_bytes < self.options.estimates.window / 4 {
            return Vec::new();
        }
        self.has_response = false;
        self.freed_bytes = 0;

        let mut requests = Vec::new();
        let window_end = self.fill_window(&mut requests, is_waiting, leader_of);
        if self.options.mode == FetchMode::Scan && self.options.demand == FetchDemand::All {
            self.occupy_idle_leaders(&mut requests, window_end, leader_of);
        }
        requests
    }

    /// Requests the ranges that fit in the window. Returns the index of the first range beyond it.
    fn fill_window(
        &mut self,
        requests: &mut Vec<PlannedRequest>,
        is_waiting: bool,
        leader_of: LeaderLookup<'_>,
    ) -> usize {
        let ReadAheadLimit { offsets: mut offsets_left, bytes: mut bytes_left } = self.read_ahead(is_waiting);
        for index in self.first_undelivered..self.ranges.len() {
            let state = &self.ranges[index];
            if bytes_left == 0 && index > self.first_undelivered {
                return index;
            }

            bytes_left = bytes_left.saturating_sub(state.ready_bytes);
            offsets_left = offsets_left.saturating_sub(state.fetch_offset.abs_diff(state.read_offset));
            if !state.needs_fetch() {
                continue;
            }

            let offsets = state.range.end.abs_diff(state.fetch_offset).min(offsets_left);
            let size = self.fetch_size(state, offsets);
            // The range that the reader is blocked on is exempt from the limits, which guarantees progress.
            let is_awaited = is_waiting && index == self.first_undelivered;
            if !is_awaited && (offsets == 0 || size.max > bytes_left) {
                return index.max(self.first_undelivered + 1);
            }
            bytes_left = bytes_left.saturating_sub(size.remaining.max(size.max));
            offsets_left -= offsets;

            if state.is_in_flight() || self.may_arrive_with_previous(index) {
                continue;
            }
            if !is_awaited && self.held_bytes + size.max > self.max_held_bytes {
                return index + 1;
            }
            let leader = leader_of(&state.range.partition);
            self.assign(requests, leader, index, &size);
        }
        self.ranges.len()
    }

    /// Requests the next ranges of each leader that has no range in the window.
    fn occupy_idle_leaders(
        &mut self,
        requests: &mut Vec<PlannedRequest>,
        window_end: usize,
        leader_of: LeaderLookup<'_>,
    ) {
        let beyond_window = window_end..self.ranges.len().min(window_end + MAX_RANGES_BEYOND_WINDOW);
        let budget = bytes_beyond_window(self.delivered_bytes);
        let held_beyond: usize = self.ranges[beyond_window.clone()].iter().map(RangeState::held_bytes).sum();
        let mut bytes_left = budget.saturating_sub(held_beyond);
        if bytes_left == 0 {
            return;
        }

        let in_window = &self.ranges[self.first_undelivered..window_end];
        let leaders_in_window: HashSet<NodeId> =
            in_window.iter().filter_map(|state| leader_of(&state.range.partition)).collect();
        let mut unreserved = budget;
        let mut leader_budgets: HashMap<NodeId, usize> = HashMap::new();
        for index in beyond_window {
            if unreserved == 0 {
                break;
            }
            let state = &self.ranges[index];
            let Some(leader) = leader_of(&state.range.partition).filter(|leader| !leaders_in_window.contains(leader))
            else {
                continue;
            };

            let size = self.fetch_size(state, state.range.end.abs_diff(state.fetch_offset));
            let unfetched_bytes = if state.needs_fetch() { size.remaining.max(size.max) } else { 0 };
            // One leader may use at most half of the budget, which leaves room for the others.
            let leader_budget = leader_budgets.entry(leader).or_insert(budget / 2);
            let reserved = state.ready_bytes.saturating_add(unfetched_bytes).min(*leader_budget).min(unreserved);
            *leader_budget -= reserved;
            unreserved -= reserved;

            let max_bytes = size.max.min(reserved.saturating_sub(state.ready_bytes)).min(bytes_left);
            let fits = max_bytes >= size.min && self.held_bytes + max_bytes <= MAX_WINDOW + MAX_BEYOND_WINDOW;
            if fits && !state.is_in_flight() && !self.may_arrive_with_previous(index) {
                bytes_left -= max_bytes;
                self.max_held_bytes = MAX_WINDOW + MAX_BEYOND_WINDOW;
                self.assign(requests, Some(leader), index, &FetchSize { max: max_bytes, ..size });
            }
        }
    }

    /// Returns the sizes for fetching the next `offsets` of a range.
    fn fetch_size(&self, state: &RangeState, offsets: u64) -> FetchSize {
        let estimates = &self.options.estimates;
        let sizes = if state.sizes.is_empty() { estimates.sizes } else { state.sizes };
        // In a compacted topic, offsets say little about bytes, so estimate from the ranges that are complete.
        let estimate = if self.completed.is_compacted() {
            let all_offsets = state.range.end.abs_diff(state.range.start);
            self.completed
                .estimate_remaining(all_offsets, state.fetched.bytes)
                .min(sizes.estimate_without_gaps(offsets))
        } else {
            sizes.estimate(offsets)
        };

        // Responses hold whole batches, so a request for exactly the limit would need a second one to reach it.
        let slack = if sizes.is_empty() { 0 } else { sizes.batch_bytes() };
        let remaining = estimate.min(state.range.byte_limit.saturating_add(slack));
        let min = sizes.batch_bytes().max(state.min_bytes);
        let max = remaining.min(estimates.window / 2).max(min);

        // A byte limit may end the range before its last offset.
        let wanted_offsets = offsets.min(sizes.offsets_in(state.range.byte_limit.saturating_add(slack)));
        let is_short = wanted_offsets > 0 && remaining <= MAX_EXCERPT_BYTES;
        FetchSize { remaining, min, max, excerpt_offsets: is_short.then_some(wanted_offsets) }
    }

    /// Returns how far ahead of the reader to fetch, based on its expected demand.
    fn read_ahead(&mut self, is_waiting: bool) -> ReadAheadLimit {
        let window = self.options.estimates.window;
        match &mut self.options.demand {
            FetchDemand::All => ReadAheadLimit { offsets: u64::MAX, bytes: window },
            FetchDemand::Bytes(bytes) => {
                ReadAheadLimit { offsets: u64::MAX, bytes: window.min(bytes.saturating_sub(self.delivered_bytes)) }
            }
            FetchDemand::Offsets(offsets) => {
                // The reader wants more than it announced, so grow the demand geometrically.
                if is_waiting && *offsets <= self.delivered_offsets {
                    *offsets = self.delivered_offsets.saturating_mul(4).max(1);
                }
                ReadAheadLimit { offsets: offsets.saturating_sub(self.delivered_offsets), bytes: window }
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
    fn assign(&mut self, requests: &mut Vec<PlannedRequest>, leader: Option<NodeId>, index: usize, size: &FetchSize) {
        let max_bytes = size.max;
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
        let offset = state.fetch_offset;
        let end_offset = size.excerpt_offsets.map(|offsets| offset.saturating_add_unsigned(offsets));
        request.partitions.push(PartitionFetch { partition: partition.clone(), offset, max_bytes, end_offset });
        request.range_indexes.push(index);
        request.bytes += max_bytes;
        request.failures = request.failures.max(state.failures);
        request.stalled_for = request.stalled_for.max(state.stalled_for);
        state.requested_bytes = Some(max_bytes);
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
            let index = request.range_indexes[position];
            self.ranges[index].requested_bytes = None;
            let is_first = position == 0;
            let accepted =
                result.and_then(|fetched| self.accept(index, &request.partitions[position], &fetched, is_first));
            if let Err(error) = accepted {
                self.fail(index, error, lost_time);
            }
        }
    }

    /// Buffers the batches fetched for range `index`. `is_first` marks the first partition of its request.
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
        let requested_index = index;
        for index in requested_index..self.ranges.len() {
            let state = &mut self.ranges[index];
            // An overlapping range that has advanced would receive its earlier batches twice.
            let has_advanced = index != requested_index && state.fetch_offset > state.range.start;
            let is_covered = state.range.partition == fetch.partition && covered.contains(&state.fetch_offset);
            if !is_covered || has_advanced || state.is_in_flight() || !state.needs_fetch() {
                break;
            }
            state.sizes = sizes;
            let CountedChunk { chunk, record_count } = chunk_before(fetched, state.range.end);
            self.push(index, chunk, record_count);
        }
        Ok(())
    }

    /// Handles a fetch that returned no batches. `is_first` marks the first partition of its request, which is the only
    /// one that is guaranteed a batch even if that batch exceeds its limit.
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
        self.push(index, chunk, 0);
        Ok(())
    }

    /// Buffers a chunk for the reader, advances its range, and resets the range's retry state.
    fn push(&mut self, index: usize, chunk: FetchedChunk, records: u64) {
        let state = &mut self.ranges[index];
        let bytes = chunk.batches.len();
        let next_offset = chunk.next_offset.min(state.range.end);
        state.fetched.add(RangeTotals { bytes, offsets: next_offset.abs_diff(state.fetch_offset), records });
        if next_offset == state.range.end {
            self.completed.add(state.fetched);
        }

        state.fetch_offset = next_offset;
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

struct CountedChunk {
    chunk: FetchedChunk,
    record_count: u64,
}

/// Returns the batches that start before `end`, and their record count. Leading batches are kept, because their markers
/// end aborted transactions.
fn chunk_before(fetched: &FetchedBatches, end: Offset) -> CountedChunk {
    let mut length = 0;
    let mut record_count = 0;
    let mut next_offset = end;
    for batch in batches(&fetched.batches).map_while(std::result::Result::ok) {
        if batch.base_offset() >= end {
            next_offset = next_offset.max(end);
            break;
        }
        length += batch.size_in_bytes();
        record_count += u64::try_from(batch.record_count()).unwrap_or(0);
        next_offset = batch.next_offset();
    }
    let chunk = FetchedChunk {
        batches: fetched.batches.slice(..length),
        aborted: fetched.aborted.clone(),
        next_offset,
        is_excerpt: fetched.is_excerpt,
    };
    CountedChunk { chunk, record_count }
}
