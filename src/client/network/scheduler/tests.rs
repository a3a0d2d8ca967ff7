//! Runs the planner against a model of Kafka's fetch rules.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use rand::prelude::*;
use strandline_common::ids::{NodeId, Offset, TopicPartition};
use strandline_connection::ClientError;
use strandline_protocol::ErrorCode;
use strandline_record::{Batch, BatchBuilder, BatchOptions, batches};

use super::planner::{FetchPlanner, PlannedRequest, RequestOutcome};
use super::sizing::{MAX_BEYOND_WINDOW, MAX_WINDOW};
use super::{FetchDemand, FetchEstimates, FetchMode, FetchOptions, FetchRange};
use crate::leader_fetch::FetchedBatches;

const TIMEOUT: Duration = Duration::from_secs(60);
const LATENCY: Duration = Duration::from_millis(60);

/// A fake log, shared by all partitions of the model.
#[derive(Default)]
struct Log {
    batches: Vec<Bytes>,
    end: Offset,
}

impl Log {
    fn uniform(batches: usize, records: usize, record_bytes: usize) -> Log {
        let mut log = Log::default();
        (0..batches).for_each(|_| log.append(records, record_bytes));
        log
    }

    fn append(&mut self, records: usize, record_bytes: usize) {
        let mut builder = BatchBuilder::new(BatchOptions { base_offset: self.end, ..BatchOptions::default() });
        for _ in 0..records {
            builder.append(0, None, Some(&vec![0; record_bytes]), std::iter::empty());
        }
        self.batches.push(builder.build().unwrap());
        self.end += records as Offset;
    }

    fn respond(&self, request: PlannedRequest) -> RequestOutcome {
        let mut results = Vec::new();
        let mut is_empty = true;
        for fetch in &request.partitions {
            assert_eq!(request.partitions.iter().filter(|other| other.partition == fetch.partition).count(), 1);
            let mut bytes = Vec::new();
            for batch in self.batches.iter().filter(|batch| Batch::parse(batch).unwrap().next_offset() > fetch.offset) {
                if !is_empty && bytes.len() + batch.len() > fetch.max_bytes {
                    break;
                }
                bytes.extend_from_slice(batch);
                is_empty = false;
            }
            results.push(Ok(FetchedBatches { batches: bytes.into(), end: self.end, ..FetchedBatches::default() }));
        }
        RequestOutcome { request, results, latency: LATENCY, lost_time: LATENCY }
    }
}

fn range(partition: i32, start: Offset, end: Offset) -> FetchRange {
    FetchRange::new(TopicPartition::new("t", partition), start, end)
}

fn plan(planner: &mut FetchPlanner, is_waiting: bool) -> Vec<PlannedRequest> {
    planner.plan(is_waiting, &|partition| Some(partition.partition % 3))
}

fn offsets_in(bytes: &[u8], range: &FetchRange) -> Vec<Offset> {
    let offsets = batches(bytes).flatten().flat_map(|batch| batch.base_offset()..batch.next_offset());
    offsets.filter(|offset| (range.start..range.end).contains(offset)).collect()
}

/// Reads all ranges, and returns the bytes that each round trip downloaded.
fn round_trips(log: &Log, ranges: Vec<FetchRange>) -> Vec<usize> {
    let mut planner = FetchPlanner::new(ranges, FetchOptions::new(FetchMode::Scan, TIMEOUT));
    let mut trips = Vec::new();
    loop {
        while planner.pop().is_some() {}
        let outcomes: Vec<_> = plan(&mut planner, true).into_iter().map(|request| log.respond(request)).collect();
        if outcomes.is_empty() {
            return trips;
        }
        let fetched = outcomes.iter().flat_map(|outcome| outcome.results.iter().flatten());
        trips.push(fetched.map(|fetched| fetched.batches.len()).sum());
        outcomes.into_iter().for_each(|outcome| planner.complete(outcome));
    }
}

#[test]
fn every_offset_is_delivered_once_despite_gaps_and_failures() {
    for seed in 0..200 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut log = Log::default();
        for _ in 0..random.random_range(1..30) {
            match random.random_range(0..100) {
                0 => log.append(1, 3 << 20),
                1..25 => log.end += random.random_range(1..50),
                _ => log.append(random.random_range(1..20), random.random_range(0..3000)),
            }
        }
        let mut ranges = Vec::new();
        for partition in 0..random.random_range(1..8) {
            for _ in 0..random.random_range(1..4) {
                let start = random.random_range(0..=log.end);
                ranges.push(range(partition, start, random.random_range(start..=log.end)));
            }
        }
        let mode = if seed % 2 == 0 { FetchMode::Scan } else { FetchMode::Survey };
        let demand = [FetchDemand::All, FetchDemand::Offsets(seed % 7), FetchDemand::Bytes(1000)][seed as usize % 3];
        let mut planner =
            FetchPlanner::new(ranges.clone(), FetchOptions { demand, ..FetchOptions::new(mode, TIMEOUT) });

        let mut in_flight = Vec::new();
        let mut delivered = Vec::new();
        loop {
            let ready = planner.pop();
            in_flight.extend(plan(&mut planner, ready.is_none()));
            if let Some((index, chunk)) = ready {
                delivered.extend(
                    offsets_in(&chunk.unwrap().batches, &ranges[index]).into_iter().map(|offset| (index, offset)),
                );
            } else if in_flight.is_empty() {
                break;
            } else {
                let mut outcome = log.respond(in_flight.swap_remove(random.random_range(0..in_flight.len())));
                for result in &mut outcome.results {
                    if random.random_bool(0.1) {
                        *result = Err(ClientError::kafka(ErrorCode::NOT_LEADER_OR_FOLLOWER, "fetch"));
                    }
                }
                planner.complete(outcome);
            }
        }

        if mode == FetchMode::Survey {
            delivered.sort_by_key(|(index, _)| *index);
        }
        let bytes = log.batches.concat();
        let mut expected = Vec::new();
        for (index, range) in ranges.iter().enumerate() {
            expected.extend(offsets_in(&bytes, range).into_iter().map(|offset| (index, offset)));
        }
        assert_eq!(delivered, expected, "seed {seed}");
    }
}

#[test]
fn the_read_ahead_is_bounded_at_any_partition_count() {
    for (partitions, batches) in [(1, 4000), (2000, 2)] {
        let log = Log::uniform(batches, 1, 16_000);
        let trips = round_trips(&log, (0..partitions).map(|partition| range(partition, 0, log.end)).collect());
        assert!(trips[0] <= 1 << 20, "{trips:?}");
        assert!(trips.iter().all(|bytes| *bytes <= MAX_WINDOW), "{trips:?}");
        assert!(trips.len() <= 12, "{trips:?}");
    }
}

/// One round trip of a scan.
#[derive(Debug)]
struct Trip {
    leaders: BTreeSet<NodeId>,
    /// The bytes that were downloaded, but not delivered yet.
    buffered: usize,
}

/// Scans whole partitions, checks that each byte is downloaded once and delivered in order, and returns the round
/// trips.
fn scan(log: &Log, partitions: i32, leaders: i32, latency: Duration) -> Vec<Trip> {
    let ranges = (0..partitions).map(|partition| range(partition, 0, log.end)).collect();
    let mut planner = FetchPlanner::new(ranges, FetchOptions::new(FetchMode::Scan, TIMEOUT));
    let mut trips = Vec::new();
    let mut downloaded = 0;
    let mut delivered = 0;
    let mut position = (0, 0);
    loop {
        while let Some((index, chunk)) = planner.pop() {
            let chunk = chunk.unwrap();
            assert!((index, chunk.next_offset) > position);
            position = (index, chunk.next_offset);
            delivered += chunk.batches.len();
        }
        let requests = planner.plan(true, &|partition| Some(partition.partition % leaders));
        if requests.is_empty() {
            break;
        }

        let leaders = requests.iter().filter_map(|request| request.leader).collect();
        for request in requests {
            let outcome = log.respond(request);
            downloaded += outcome.results.iter().flatten().map(|fetched| fetched.batches.len()).sum::<usize>();
            planner.complete(RequestOutcome { latency, ..outcome });
        }
        trips.push(Trip { leaders, buffered: downloaded - delivered });
    }
    assert_eq!(delivered, log.batches.iter().map(Bytes::len).sum::<usize>() * partitions as usize);
    assert_eq!(downloaded, delivered);
    trips
}

#[test]
fn large_partitions_are_fetched_from_all_leaders_in_bounded_memory() {
    let log = Log::uniform(250, 1, 100_000);
    // At the higher latency, the window never grows.
    for (leaders, latency) in [(3, LATENCY), (3, Duration::from_secs(2)), (12, LATENCY)] {
        let trips = scan(&log, 12, leaders, latency);
        let concurrent = trips.iter().filter(|trip| trip.leaders.len() >= 3).count();
        assert!(2 * concurrent >= trips.len(), "{concurrent} of {}", trips.len());
        assert!(trips.iter().all(|trip| trip.buffered <= MAX_WINDOW * 3 / 2 + MAX_BEYOND_WINDOW), "{trips:?}");

        let sequential = scan(&log, 12, 1, latency);
        assert!(sequential.iter().all(|trip| trip.buffered <= MAX_WINDOW), "{sequential:?}");
        assert!(3 * trips.len() <= 2 * sequential.len(), "{} of {}", trips.len(), sequential.len());
    }
}

#[test]
fn a_scan_that_has_just_started_fetches_only_its_window() {
    let trips = scan(&Log::uniform(40, 250, 400), 3, 3, LATENCY);
    assert!(trips[..2].iter().all(|trip| trip.leaders.len() == 1), "{trips:?}");
}

#[test]
fn compacted_partitions_need_as_few_round_trips_as_others() {
    const BATCHES: usize = 24;
    let gaps: [fn(usize) -> Offset; 4] = [
        |batch| if batch == 0 { 1_000_000 } else { 0 },
        |batch| if batch == BATCHES - 1 { 1_000_000 } else { 0 },
        |batch| if batch < BATCHES / 2 { 50_000 } else { 0 },
        |_| 100,
    ];
    for (partitions, record_bytes) in [(120, 500), (12, 20_000), (1, 100_000)] {
        let dense = scan(&Log::uniform(BATCHES, 10, record_bytes), partitions, 3, LATENCY).len();
        for (shape, gap_before) in gaps.iter().enumerate() {
            let mut log = Log::default();
            for batch in 0..BATCHES {
                log.end += gap_before(batch);
                log.append(10, record_bytes);
            }
            let compacted = scan(&log, partitions, 3, LATENCY).len();
            assert!(compacted <= dense + 1, "{partitions} partitions, shape {shape}: {compacted} instead of {dense}");
        }
    }
}

#[test]
fn ranges_within_one_batch_download_it_once() {
    let log = Log::uniform(1, 1000, 500);
    let trips = round_trips(&log, vec![range(0, 0, 10), range(0, 495, 505), range(0, 990, 1000)]);
    assert_eq!(trips, [log.batches[0].len()]);
}

#[test]
fn range_fails_when_retries_exhaust_the_timeout() {
    // The leader's log is shorter than the range.
    let log = Log::default();
    let mut planner = FetchPlanner::new(vec![range(0, 0, 1)], FetchOptions::new(FetchMode::Scan, 3 * LATENCY));
    for _ in 0..3 {
        assert!(planner.pop().is_none());
        let request = plan(&mut planner, true).remove(0);
        planner.complete(log.respond(request));
    }
    assert!(matches!(planner.pop(), Some((0, Err(ClientError::Timeout { .. })))));
    assert!(plan(&mut planner, true).is_empty());
}

#[test]
fn read_ahead_window_adapts_to_link_speed() {
    let mut estimates = FetchEstimates::default();
    let initial = estimates.window;
    (0..5).for_each(|_| estimates.observe(estimates.window, LATENCY));
    assert_eq!(estimates.window, MAX_WINDOW);
    (0..5).for_each(|_| estimates.observe(estimates.window, Duration::from_secs(4)));
    assert_eq!(estimates.window, initial);
}
