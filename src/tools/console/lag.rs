//! Computes consumer group lag, both in records and in time.

use std::collections::HashMap;

use strandline_admin::record_counts::OffsetRange;
use strandline_admin::share_groups::GroupOffsets;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_network::offsets::{IsolationLevel, LATEST, MAX_TIMESTAMP};
use strandline_network::scheduler::{FetchMode, FetchOptions, FetchRange, FetchScheduler};
use strandline_record::batches;

use super::{Console, OPTIONAL_TIMEOUT, REQUEST_TIMEOUT};

/// The maximum number of partitions whose end offsets are looked up per request.
const MAX_PARTITIONS: usize = 20_000;
/// The maximum decompressed size of a batch, in bytes.
const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;

/// Returns each partition's end offset, omitting partitions whose leader does not respond in time.
pub(super) async fn ends(console: &Console, mut wanted: Vec<&TopicPartition>) -> HashMap<TopicPartition, Offset> {
    wanted.sort_unstable();
    wanted.dedup();
    let wanted: Vec<_> = wanted.into_iter().take(MAX_PARTITIONS).map(|name| (name.clone(), LATEST)).collect();
    let found =
        console.admin().list_offsets_best_effort(&wanted, IsolationLevel::ReadUncommitted, OPTIONAL_TIMEOUT).await;
    found.into_iter().map(|(name, listed)| (name, listed.offset)).collect()
}

/// The number of records after each committed offset, keyed by partition and committed offset.
pub(super) struct Lags(HashMap<(TopicPartition, Offset), i64>);

impl Lags {
    /// Counts the records between the committed offsets of these groups and the ends of their partitions.
    pub(super) async fn count(
        console: &Console,
        groups: Vec<&GroupOffsets>,
        ends: &HashMap<TopicPartition, Offset>,
    ) -> Lags {
        let mut ranges: Vec<OffsetRange> = Vec::new();
        for group in groups {
            for (name, committed) in group.committed.iter().filter(|(name, _)| group.share_lag(name).is_none()) {
                ranges.extend(ends.get(name).map(|end| OffsetRange {
                    partition: name.clone(),
                    start: committed.offset,
                    end: *end,
                }));
            }
        }
        let counts = console.admin().count_records(&ranges, OPTIONAL_TIMEOUT).await;
        Lags(ranges.into_iter().map(|range| (range.partition, range.start)).zip(counts).collect())
    }

    /// Returns a group's lag in a partition, or `None` if the committed offset or the end offset is unknown.
    pub(super) fn get(&self, group: &GroupOffsets, name: &TopicPartition) -> Option<i64> {
        group.share_lag(name).or_else(|| self.0.get(&(name.clone(), group.committed.get(name)?.offset)).copied())
    }

    /// Returns a group's total lag over the partitions whose end offsets are known.
    pub(super) fn total(&self, group: &GroupOffsets) -> i64 {
        group.committed.keys().filter_map(|name| self.get(group, name)).sum()
    }
}

/// Returns how much older the record at each offset is than the newest record of its partition, in milliseconds.
pub(super) async fn behind(
    console: &Console,
    positions: Vec<(TopicPartition, Offset)>,
) -> HashMap<TopicPartition, Timestamp> {
    let queries: Vec<_> = positions.iter().map(|(name, _)| (name.clone(), MAX_TIMESTAMP)).collect();
    let newest =
        console.admin().list_offsets_best_effort(&queries, IsolationLevel::ReadUncommitted, OPTIONAL_TIMEOUT).await;
    let known = positions.into_iter().filter(|(name, _)| newest.contains_key(name));
    // Compaction may have removed the record at this offset, so bound each range by bytes rather than by offset.
    let first_batch = |(name, offset)| FetchRange { byte_limit: 1, ..FetchRange::new(name, offset, Offset::MAX) };
    let ranges: Vec<_> = known.map(first_batch).collect();

    let network = console.admin().network();
    let options = FetchOptions {
        read_committed: false,
        check_crcs: false,
        ..FetchOptions::new(FetchMode::Survey, REQUEST_TIMEOUT)
    };
    let mut scheduler = FetchScheduler::new(network.clone(), ranges.clone(), options);

    let mut behind = HashMap::new();
    loop {
        let next = tokio::select! {
            next = scheduler.next() => next,
            () = network.connector().clock.sleep(OPTIONAL_TIMEOUT) => return behind,
        };
        let Ok(Some((index, chunk))) = next else { return behind };

        let FetchRange { partition: name, start, .. } = &ranges[index];
        if let Some(next) = chunk.ok().and_then(|chunk| timestamp(&chunk.batches, *start)) {
            behind.insert(name.clone(), (newest[name].timestamp - next).max(0));
        }
    }
}

/// Returns the timestamp of the first record at or after `offset`.
fn timestamp(chunk: &[u8], offset: Offset) -> Option<Timestamp> {
    let batch = batches(chunk).flatten().find(|batch| batch.next_offset() > offset)?;
    let body = batch.body(MAX_DECOMPRESSED_BYTES).ok()?;
    body.iter().flatten().find(|record| record.offset >= offset).map(|record| record.timestamp)
}
