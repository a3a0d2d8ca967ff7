//! Counts the records between two offsets. The difference between the offsets can overcount, because transaction
//! markers and aborted records also occupy offsets, and compaction leaves gaps.
//!
//! No Kafka API returns this count, so this module fetches the batches and sums the record counts in their headers. It
//! only reads ranges of up to `MAX_OFFSETS` offsets, and one call fetches at most `MAX_BYTES` from at most `MAX_RANGES`
//! ranges. Results are cached, and the next call resumes from them. Each offset not yet counted is assumed to be one
//! record, which holds for most topics.
//! Compaction invalidates a cached result, so a compacted topic is always counted from the beginning.
//!
//! Each range is probed first. If every probed offset is a plain (committed) record, the offset difference is probably
//! the correct count, so downloading that range is subject to a time limit. If such ranges also appear far too large to
//! finish, one per leader is downloaded to confirm this, and only then are the others skipped. A size estimate alone
//! therefore never turns an exact total into an estimate.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use strandline_common::ids::{Offset, ProducerId, TopicPartition, Uuid};
use strandline_network::NetworkClient;
use strandline_network::scheduler::{FetchMode, FetchOptions, FetchRange, FetchScheduler, FetchedChunk};
use strandline_record::{Batch, BatchError, EndTxnMarker, batches};

use super::Admin;
use super::configs::ConfigResource;

/// The longest range, in offsets, whose batches are fetched.
const MAX_OFFSETS: Offset = 100_000;
/// The byte budget of one call, divided equally among its ranges.
const MAX_BYTES: usize = 16 << 20;
/// The byte budget for all the probes of one call.
const PROBE_BYTES: usize = 256 << 10;
/// How many bytes to download to confirm that a range is too large, capped at the range's share of the budget.
const CONFIRMATION_BYTES: usize = 9 << 20;
/// Bytes requested from a leader before the time limit is first checked. The amount doubles in each later round.
const FIRST_ROUND_BYTES: usize = 2 << 20;
/// Maximum number of ranges read per call. Any further ranges use cached results.
const MAX_RANGES: usize = 500;
/// Maximum number of ranges in the cache.
const MAX_CACHED_RANGES: usize = 50_000;
/// Maximum decompressed size of a batch, in bytes. A batch is decompressed only if it has gaps and the range starts
/// inside it.
const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;

/// A half-open range of offsets in a partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OffsetRange {
    /// The partition.
    pub partition: TopicPartition,
    /// The first offset.
    pub start: Offset,
    /// The offset after the last one.
    pub end: Offset,
}

/// The number of records in a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordCount {
    /// The number, including every offset that was not counted.
    pub records: i64,
    /// Whether every offset was counted, and compaction cannot have removed records since.
    pub is_exact: bool,
}

/// A running count of the records in consecutive batches.
#[derive(Debug, Clone, Default)]
struct RecordCounter {
    records: i64,
    /// Per producer, the number of records in a transaction whose marker has not been seen yet.
    open_transactions: HashMap<ProducerId, i64>,
}

impl RecordCounter {
    /// Adds the next batch; records before `start` do not count.
    fn add(&mut self, batch: &Batch<'_>, start: Offset) -> Result<(), BatchError> {
        if let Some(marker) = EndTxnMarker::read(batch)? {
            let records = self.open_transactions.remove(&batch.producer_id()).unwrap_or_default();
            self.records += if marker.committed { records } else { 0 };
            return Ok(());
        }
        if batch.is_control() {
            return Ok(());
        }

        let first = batch.base_offset();
        let count = i64::from(batch.record_count());
        // Only a batch that both straddles `start` and has offset gaps needs to be decompressed.
        let count = match batch.next_offset() - first {
            _ if first >= start => count,
            offset_count if offset_count == count => batch.next_offset() - start,
            _ => {
                let body = batch.body(MAX_DECOMPRESSED_BYTES)?;
                body.iter().flatten().filter(|record| record.offset >= start).count() as i64
            }
        };

        if batch.is_transactional() {
            *self.open_transactions.entry(batch.producer_id()).or_default() += count;
        } else {
            self.records += count;
        }
        Ok(())
    }

    /// Returns the number of records, including those in open transactions.
    fn total(&self) -> i64 {
        self.records + self.open_transactions.values().sum::<i64>()
    }
}

/// Counting progress, shared by all ranges that start at the same offset.
#[derive(Debug, Clone, Default)]
struct CachedRecordCounts {
    counter: RecordCounter,
    /// The next offset to count.
    next_offset: Offset,
    /// The total size of the batches counted so far. `batch_offsets` is the number of offsets that they span.
    bytes: usize,
    batch_offsets: u64,
}

impl CachedRecordCounts {
    /// Counts the next fetched chunk. Its first batch may repeat records that were counted in an excerpt.
    fn add(&mut self, chunk: &FetchedChunk) -> Result<(), BatchError> {
        for batch in batches(&chunk.batches) {
            let batch = batch?;
            if batch.next_offset() > self.next_offset {
                self.counter.add(&batch, self.next_offset)?;
                self.bytes += batch.size_in_bytes();
                self.batch_offsets += batch.next_offset().abs_diff(batch.base_offset());
            }
        }
        self.next_offset = chunk.next_offset;
        Ok(())
    }

    /// Estimates the bytes remaining in the range. Returns `None` if any offset so far was not a plain record.
    fn plain_bytes_left(&self, start: Offset, end: Offset) -> Option<u64> {
        let offsets = end.abs_diff(self.next_offset.min(end));
        (self.counter.records == self.next_offset - start)
            .then(|| offsets.saturating_mul(self.bytes as u64) / self.batch_offsets.max(1))
    }
}

/// Whether a count must finish by a deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CountMode {
    WithDeadline,
    WithoutDeadline,
}

/// The limits of one call.
#[derive(Debug, Clone, Copy)]
struct CountLimits {
    /// The probe size per range, in bytes. `bytes_per_range` is each range's total byte budget.
    probe_bytes: usize,
    bytes_per_range: usize,
    /// The time limit for downloading ranges that contain only plain records.
    plain_timeout: Duration,
    /// How long to wait for an unresponsive leader.
    timeout: Duration,
    /// Whether to resume ranges that an earlier call skipped, so that repeated calls converge on the exact count.
    resumes_skipped: bool,
}

/// A range that is being counted.
struct CountedRange {
    key: RecordCountCacheKey,
    end: Offset,
    counts: CachedRecordCounts,
    /// The bytes that this call has fetched.
    fetched_bytes: usize,
    has_failed: bool,
}

impl CountedRange {
    fn plain_bytes_left(&self) -> Option<u64> {
        self.counts.plain_bytes_left(self.key.2, self.end)
    }

    fn is_unfinished(&self) -> bool {
        !self.has_failed && self.counts.next_offset < self.end
    }

    fn may_be_skipped(&self, limits: &CountLimits) -> bool {
        let is_resumed = limits.resumes_skipped && self.counts.bytes > self.fetched_bytes;
        let plain_bytes = self.plain_bytes_left().map(|left| left.saturating_add(self.counts.bytes as u64));
        !is_resumed && plain_bytes.is_some_and(|bytes| bytes > 2 * limits.bytes_per_range as u64)
    }
}

/// The topic id, the partition, and the range's first offset.
type RecordCountCacheKey = (Uuid, TopicPartition, Offset);

/// Counting progress, cached across calls.
#[derive(Debug, Default)]
pub(super) struct RecordCountCache(Mutex<HashMap<RecordCountCacheKey, CachedRecordCounts>>);

impl RecordCountCache {
    fn get(&self, key: &RecordCountCacheKey, end: Offset) -> CachedRecordCounts {
        let known = self.0.lock().get(key).cloned();
        // Discard an entry that extends past `end`: the log may have been truncated since it was cached.
        known
            .filter(|known| known.next_offset <= end)
            .unwrap_or(CachedRecordCounts { next_offset: key.2, ..CachedRecordCounts::default() })
    }

    fn set(&self, key: &RecordCountCacheKey, known: CachedRecordCounts) {
        let mut all = self.0.lock();
        if all.len() >= MAX_CACHED_RANGES {
            all.clear();
        }
        all.insert(key.clone(), known);
    }

    /// Counts each range until it is complete or its byte budget is spent. An error stops only the affected range.
    async fn advance(
        &self,
        network: &Arc<NetworkClient>,
        ranges: &[(RecordCountCacheKey, Offset)],
        limits: CountLimits,
    ) {
        let view = network.view();
        let mut by_leader: HashMap<_, Vec<_>> = HashMap::new();
        for (key @ (_, name, _), end) in ranges {
            let leader = view.leader(&name.topic, name.partition).map(|(leader, _)| leader);
            by_leader.entry(leader).or_default().push(CountedRange {
                key: key.clone(),
                end: *end,
                counts: self.get(key, *end),
                fetched_bytes: 0,
                has_failed: false,
            });
        }

        // Count each leader's ranges independently, so that an unavailable leader does not stall the others after their
        // probes.
        let mut leaders = Vec::new();
        for ranges in by_leader.into_values() {
            leaders.push(LeaderCounter::new(self, network, limits).count(ranges));
        }
        join_all(leaders).await;
    }
}

/// Counts the ranges of one leader, for one call.
struct LeaderCounter<'a> {
    cache: &'a RecordCountCache,
    network: &'a Arc<NetworkClient>,
    limits: CountLimits,
    options: FetchOptions,
}

impl<'a> LeaderCounter<'a> {
    fn new(cache: &'a RecordCountCache, network: &'a Arc<NetworkClient>, limits: CountLimits) -> LeaderCounter<'a> {
        let options = FetchOptions {
            read_committed: false,
            check_crcs: false,
            ..FetchOptions::new(FetchMode::Survey, limits.timeout)
        };
        LeaderCounter { cache, network, limits, options }
    }

    fn now(&self) -> Duration {
        self.network.connector().clock.monotonic()
    }

    /// Counts one leader's ranges. Probes each range first, and skips those that appear both too large to finish and
    /// free of gaps and transactions, because their offset difference is then probably the count.
    async fn count(mut self, mut ranges: Vec<CountedRange>) {
        let limits = self.limits;
        let probes = ranges.iter().map(|range| limits.probe_bytes.saturating_sub(range.counts.bytes)).collect();
        self.fetch(&mut ranges, probes).await;
        ranges.retain(CountedRange::is_unfinished);

        let deadline = self.now() + limits.plain_timeout;
        let (mut oversized, mut regular): (Vec<_>, Vec<_>) =
            ranges.into_iter().partition(|range| range.may_be_skipped(&limits));
        self.download(&mut regular, limits.bytes_per_range, deadline).await;

        // Confirm the size estimate on the range with the most progress, which an earlier call may already have
        // downloaded.
        let Some(sample) = oversized.iter_mut().max_by_key(|range| range.counts.bytes) else { return };
        let earlier_bytes = sample.counts.bytes.saturating_sub(sample.fetched_bytes);
        let confirmation_bytes = limits.bytes_per_range.min(CONFIRMATION_BYTES).saturating_sub(earlier_bytes);
        self.download(std::slice::from_mut(sample), confirmation_bytes, deadline).await;
        let is_confirmed = sample.is_unfinished() && sample.plain_bytes_left().is_some();
        if !is_confirmed {
            self.download(&mut oversized, limits.bytes_per_range, deadline).await;
        }
    }

    /// Fetches each range until this call has read `budget` bytes from it. Ranges of only plain records stop at the
    /// deadline.
    async fn download(&mut self, ranges: &mut [CountedRange], budget: usize, deadline: Duration) {
        let mut round_bytes = FIRST_ROUND_BYTES / ranges.len().max(1);
        loop {
            let is_late = self.now() >= deadline;
            let byte_limit = |range: &CountedRange| {
                let has_stopped = !range.is_unfinished() || (is_late && range.plain_bytes_left().is_some());
                if has_stopped { 0 } else { budget.saturating_sub(range.fetched_bytes).min(round_bytes) }
            };
            let byte_limits = ranges.iter().map(byte_limit).collect();
            if self.fetch(ranges, byte_limits).await == 0 {
                return;
            }
            round_bytes = round_bytes.saturating_mul(2);
        }
    }

    /// Counts the next batches of each range, up to its byte limit. Returns the bytes fetched.
    async fn fetch(&mut self, ranges: &mut [CountedRange], byte_limits: Vec<usize>) -> usize {
        let mut unread = Vec::new();
        for (range, byte_limit) in ranges.iter().zip(byte_limits) {
            unread.push(FetchRange {
                partition: range.key.1.clone(),
                start: range.counts.next_offset,
                end: range.end,
                byte_limit,
            });
        }

        let mut bytes = 0;
        let mut scheduler = FetchScheduler::new(self.network.clone(), unread, self.options);
        while let Ok(Some((index, chunk))) = scheduler.next().await {
            let range = &mut ranges[index];
            if !range.has_failed
                && let Ok(chunk) = chunk
                && range.counts.add(&chunk).is_ok()
            {
                bytes += chunk.batches.len();
                range.fetched_bytes += chunk.batches.len();
                self.cache.set(&range.key, range.counts.clone());
            } else {
                range.has_failed = true;
            }
        }
        self.options.estimates = scheduler.estimates();
        bytes
    }
}

impl Admin {
    /// Returns the number of records in each range, for display purposes (see the module docs). Offsets still uncounted
    /// when `within` elapses are assumed to be records.
    pub async fn count_records(&self, ranges: &[OffsetRange], within: Duration) -> Vec<i64> {
        self.estimate_records(ranges, within).await.iter().map(|count| count.records).collect()
    }

    /// Like [`Admin::count_records`], but also reports which counts are exact.
    pub async fn estimate_records(&self, ranges: &[OffsetRange], within: Duration) -> Vec<RecordCount> {
        self.count_ranges(ranges, within, CountMode::WithDeadline).await
    }

    /// Like [`Admin::count_records`], but waits for slow transfers. It only gives up on a leader that is unresponsive
    /// for `timeout`.
    pub async fn count_records_without_deadline(&self, ranges: &[OffsetRange], timeout: Duration) -> Vec<i64> {
        self.count_ranges(ranges, timeout, CountMode::WithoutDeadline).await.iter().map(|count| count.records).collect()
    }

    /// Discards the kept results of the compacted topics among `unverified`. Leaves only the topics whose cleanup
    /// policy is unknown in the set.
    async fn discard_compacted_counts(&self, unverified: &mut BTreeSet<String>) {
        let resources: Vec<_> = unverified.iter().cloned().map(ConfigResource::Topic).collect();
        for (resource, configs) in self.describe_configs(&resources).await.unwrap_or_default() {
            let (ConfigResource::Topic(topic), Ok(configs)) = (resource, configs) else { continue };
            let policy = configs.iter().find(|config| config.name == "cleanup.policy");
            let Some(policy) = policy.and_then(|config| config.value.as_deref()) else { continue };
            if policy.contains("compact") {
                self.record_count_cache.0.lock().retain(|(_, name, _), _| name.topic != topic);
            }
            unverified.remove(&topic);
        }
    }

    /// Counts the records in each range, resuming from cached counts. Offsets that were not read count as one record
    /// each, and make the result inexact.
    async fn count_ranges(&self, ranges: &[OffsetRange], within: Duration, mode: CountMode) -> Vec<RecordCount> {
        let has_deadline = mode == CountMode::WithDeadline;
        let view = self.network.view();
        let key = |range: &OffsetRange| (view.topic_id(&range.partition.topic), range.partition.clone(), range.start);
        let is_countable = |range: &&OffsetRange| (1..=MAX_OFFSETS).contains(&(range.end - range.start));
        let has_cached_count =
            |range: &&OffsetRange| self.record_count_cache.get(&key(range), range.end).next_offset > range.start;
        // A cached count is valid only if its topic is not compacted, which has yet to be checked for these topics.
        let mut unverified_topics: BTreeSet<String> = ranges
            .iter()
            .filter(is_countable)
            .filter(has_cached_count)
            .map(|range| range.partition.topic.clone())
            .collect();

        let counting = Box::pin(async {
            self.discard_compacted_counts(&mut unverified_topics).await;
            let mut unfinished: Vec<(RecordCountCacheKey, Offset)> =
                ranges.iter().filter(is_countable).map(|range| (key(range), range.end)).collect();
            unfinished.retain(|(key, end)| self.record_count_cache.get(key, *end).next_offset < *end);
            unfinished.truncate(MAX_RANGES);
            let limits = CountLimits {
                probe_bytes: PROBE_BYTES / unfinished.len().max(1),
                bytes_per_range: MAX_BYTES / unfinished.len().max(1),
                plain_timeout: within,
                timeout: if has_deadline { self.timeout } else { within },
                resumes_skipped: !has_deadline,
            };
            self.record_count_cache.advance(&self.network, &unfinished, limits).await;
        });
        tokio::select! {
            () = counting => {}
            () = self.network.connector().clock.sleep(within), if has_deadline => {}
        }

        let count = |range: &OffsetRange| {
            let OffsetRange { partition, start, end } = range;
            let known = if is_countable(&range) {
                self.record_count_cache.get(&key(range), *end)
            } else {
                CachedRecordCounts { next_offset: *start, ..CachedRecordCounts::default() }
            };
            RecordCount {
                records: known.counter.total() + (end - known.next_offset).max(0),
                is_exact: known.next_offset >= *end && !unverified_topics.contains(&partition.topic),
            }
        };
        ranges.iter().map(count).collect()
    }
}

#[cfg(test)]
mod tests {
    use strandline_record::{BatchBuilder, BatchOptions, BatchProducerFields};

    use super::*;

    #[test]
    fn a_batch_that_follows_its_excerpt_counts_once() {
        let chunk_of = |next_offset| {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            for _ in 0..next_offset {
                builder.append(0, None, Some(b"v"), std::iter::empty());
            }
            FetchedChunk { batches: builder.build().unwrap(), next_offset, ..FetchedChunk::default() }
        };

        let mut counts = CachedRecordCounts::default();
        counts.add(&chunk_of(3)).unwrap();
        counts.add(&chunk_of(10)).unwrap();
        assert_eq!(counts.counter.total(), 10);
    }

    #[test]
    fn markers_and_aborted_records_do_not_count() {
        let mut next = 0;
        let mut log = Vec::new();
        let mut append = |producer: ProducerId, records: i32, committed: Option<bool>| {
            let state = BatchProducerFields { id: producer, epoch: 0, base_sequence: 0 };
            let batch = match committed {
                Some(committed) => EndTxnMarker { committed, coordinator_epoch: 0 }.build(0, producer, 0).unwrap(),
                None => {
                    let transactional = producer >= 0;
                    let options = BatchOptions { producer: state, transactional, ..BatchOptions::default() };
                    let mut builder = BatchBuilder::new(options);
                    for _ in 0..records {
                        builder.append(0, None, Some(b"v"), std::iter::empty());
                    }
                    builder.build().unwrap()
                }
            };
            let mut stamped = batch.to_vec();
            let prefix = Batch::parse(&batch).unwrap().stamped_prefix(next, 0);
            stamped[..prefix.len()].copy_from_slice(&prefix);
            next += i64::from(if committed.is_some() { 1 } else { records });
            log.push(stamped);
        };
        append(-1, 3, None);
        append(7, 4, None);
        append(8, 5, None);
        append(7, 0, Some(true));
        append(8, 0, Some(false));
        append(7, 2, None);
        let count = |start| {
            let mut tally = RecordCounter::default();
            for batch in log.iter().map(|batch| Batch::parse(batch).unwrap()) {
                if batch.next_offset() > start {
                    tally.add(&batch, start).unwrap();
                }
            }
            tally.total()
        };
        // The last two records belong to an open transaction.
        assert_eq!([0, 1, 3, 5, 7, 12, 14, 15].map(count), [9, 8, 6, 4, 2, 2, 2, 1]);
    }
}
