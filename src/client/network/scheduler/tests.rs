//! Runs the planner against a model of Kafka's fetch rules.

use std::time::Duration;

use bytes::Bytes;
use rand::prelude::*;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_connection::ClientError;
use strandline_protocol::ErrorCode;
use strandline_record::{Batch, BatchBuilder, BatchOptions, batches};

use super::planner::{FetchPlanner, PlannedRequest, RequestOutcome};
use super::sizing::MAX_WINDOW;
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
            results.push(Ok(FetchedBatches { batches: bytes.into(), aborted: Vec::new(), end: self.end }));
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
                for result in outcome.results.iter_mut().filter(|_| random.random_bool(0.1)) {
                    *result = Err(ClientError::kafka(ErrorCode::NOT_LEADER_OR_FOLLOWER, "fetch"));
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
