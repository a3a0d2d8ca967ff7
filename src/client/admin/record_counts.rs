//! Counts the records between two offsets. The markers of transactions and aborted records have offsets too, and
//! compaction leaves gaps, so the distance of two offsets may be larger.
//!
//! No request returns such a number. So the batches are fetched, and the numbers in their headers are added: for ranges
//! of up to `MAX_OFFSETS`, and up to `MAX_BYTES` in `MAX_RANGES` for a call. The results are kept, and the next
//! call continues there. Offsets that were not counted yet are assumed to be records, which is right for most topics.
//! Compaction invalidates a kept result, so a compacted topic is always counted from the beginning.
//!
//! Each range is probed first. If the probe finds only plain records, the offsets are probably the right count, so the download
//! of that range has a time limit. If such ranges also look far too large to finish, one per leader is downloaded to confirm
//! that, and only then are the others skipped. So a size estimate never turns an exact total into an estimate.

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

/// The largest range whose batches are fetched.
const MAX_OFFSETS: Offset = 100_000;
/// How many bytes one call fetches, in equal shares for its ranges.
const MAX_BYTES: usize = 16 << 20;
/// How many bytes the probes of one call fetch before that.
const PROBE_BYTES: usize = 256 << 10;
/// How many bytes of a range confirm that it is too large, unless its share is smaller.
const CONFIRMATION_BYTES: usize = 9 << 20;
/// How many bytes are requested from a leader before the time limit is first checked. Each later round is twice as large.
const FIRST_ROUND_BYTES: usize = 2 << 20;
/// How many ranges one call reads. It returns the kept results of others.
const MAX_RANGES: usize = 500;
/// The number of ranges whose results are kept.
const MAX_KNOWN: usize = 50_000;
/// The largest size to which a batch may decompress, in bytes. Only a batch with gaps that the range cuts is decompressed.
const DECOMPRESSED: usize = 64 << 20;

/// Offsets of one partition: from the first, up to but not including the second.
pub type OffsetRange = (TopicPartition, Offset, Offset);

/// The number of records in a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordCount {
    /// The number, including every offset that was not counted.
    pub records: i64,
    /// Whether every offset was counted, and compaction cannot have removed records since.
    pub is_exact: bool,
}

/// The number of records from an offset on, in the batches that were added so far.
#[derive(Debug, Clone, Default)]
struct RecordCounter {
    records: i64,
    /// Records of transactions whose end was not seen yet.
    open: HashMap<ProducerId, i64>,
}

impl RecordCounter {
    /// Adds the next batch; records before `start` do not count.
    fn add(&mut self, batch: &Batch<'_>, start: Offset) -> Result<(), BatchError> {
        if let Some(marker) = EndTxnMarker::read(batch)? {
            let records = self.open.remove(&batch.producer_id()).unwrap_or_default();
            self.records += if marker.committed { records } else { 0 };
            return Ok(());
        }
        if batch.is_control() {
            return Ok(());
        }
        let (first, count) = (batch.base_offset(), i64::from(batch.record_count()));
        let count = match batch.next_offset() - first {
            _ if first >= start => count,
            all if all == count => batch.next_offset() - start,
            _ => {
                let body = batch.body(DECOMPRESSED)?;
                body.iter().flatten().filter(|record| record.offset >= start).count() as i64
            }
        };
        match batch.is_transactional() {
            true => *self.open.entry(batch.producer_id()).or_default() += count,
            false => self.records += count,
        }
        Ok(())
    }

    /// Returns the number of records. Those of open transactions count.
    fn total(&self) -> i64 {
        self.records + self.open.values().sum::<i64>()
    }
}

/// The results for ranges that begin at the same offset.
#[derive(Debug, Clone, Default)]
struct CachedRecordCounts {
    tally: RecordCounter,
    /// The next offset to count.
    at: Offset,
    /// The size of the batches so far, and the offsets that they span.
    bytes: usize,
    batch_offsets: u64,
}

impl CachedRecordCounts {
    /// Adds the next chunk of the range that begins at `start`.
    fn add(&mut self, chunk: &FetchedChunk, start: Offset) -> Result<(), BatchError> {
        for batch in batches(&chunk.batches) {
            let batch = batch?;
            if batch.next_offset() > self.at {
                self.tally.add(&batch, start)?;
                self.bytes += batch.size_in_bytes();
                self.batch_offsets += batch.next_offset().abs_diff(batch.base_offset());
            }
        }
        self.at = chunk.next_offset;
        Ok(())
    }

    /// Returns the estimated size of the rest of the range; `None` if an offset so far was not a plain record.
    fn plain_bytes_left(&self, start: Offset, end: Offset) -> Option<u64> {
        let offsets = end.abs_diff(self.at.min(end));
        (self.tally.records == self.at - start)
            .then(|| offsets.saturating_mul(self.bytes as u64) / self.batch_offsets.max(1))
    }
}

/// The limits of one call.
#[derive(Debug, Clone, Copy)]
struct CountLimits {
    /// The bytes of each range's probe, and its bytes in total.
    probe: usize,
    share: usize,
    /// How long the plain ranges are worth downloading.
    plain_time: Duration,
    /// How long a leader may be silent.
    timeout: Duration,
    /// Whether to continue the ranges that an earlier call has skipped, so that repeated calls become exact.
    resumes_skipped: bool,
}

/// A range that is being counted.
struct CountedRange {
    key: RecordCountCacheKey,
    end: Offset,
    known: CachedRecordCounts,
    /// The bytes that this call has fetched.
    fetched_bytes: usize,
    has_failed: bool,
}

impl CountedRange {
    fn plain_bytes_left(&self) -> Option<u64> {
        self.known.plain_bytes_left(self.key.2, self.end)
    }

    fn is_unfinished(&self) -> bool {
        !self.has_failed && self.known.at < self.end
    }

    fn may_be_skipped(&self, limits: &CountLimits) -> bool {
        let is_resumed = limits.resumes_skipped && self.known.bytes > self.fetched_bytes;
        let plain_bytes = self.plain_bytes_left().map(|left| left.saturating_add(self.known.bytes as u64));
        !is_resumed && plain_bytes.is_some_and(|bytes| bytes > 2 * limits.share as u64)
    }
}

/// A partition of the topic with this id, and the first offset of the range.
type RecordCountCacheKey = (Uuid, TopicPartition, Offset);

/// The results so far.
#[derive(Debug, Default)]
pub(super) struct RecordCountCache(Mutex<HashMap<RecordCountCacheKey, CachedRecordCounts>>);

impl RecordCountCache {
    fn get(&self, key: &RecordCountCacheKey, end: Offset) -> CachedRecordCounts {
        let known = self.0.lock().get(key).cloned();
        // The log may have been truncated since.
        known
            .filter(|known| known.at <= end)
            .unwrap_or(CachedRecordCounts { at: key.2, ..CachedRecordCounts::default() })
    }

    fn set(&self, key: &RecordCountCacheKey, known: CachedRecordCounts) {
        let mut all = self.0.lock();
        if all.len() >= MAX_KNOWN {
            all.clear();
        }
        all.insert(key.clone(), known);
    }

    /// Counts each range up to its end, or until its share of the bytes is fetched. An error ends only its own range.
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
                known: self.get(key, *end),
                fetched_bytes: 0,
                has_failed: false,
            });
        }

        // An unavailable leader must not keep the others from continuing after their probes.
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

    async fn count(mut self, mut ranges: Vec<CountedRange>) {
        let limits = self.limits;
        let probes = ranges.iter().map(|range| limits.probe.saturating_sub(range.known.bytes)).collect();
        self.fetch(&mut ranges, probes).await;
        ranges.retain(CountedRange::is_unfinished);

        let deadline = self.now() + limits.plain_time;
        let (mut oversized, mut regular): (Vec<_>, Vec<_>) =
            ranges.into_iter().partition(|range| range.may_be_skipped(&limits));
        self.download(&mut regular, limits.share, deadline).await;

        // An earlier call may have downloaded the confirmation already.
        let Some(first) = oversized.iter_mut().max_by_key(|range| range.known.bytes) else { return };
        let earlier_bytes = first.known.bytes.saturating_sub(first.fetched_bytes);
        let confirmation = limits.share.min(CONFIRMATION_BYTES).saturating_sub(earlier_bytes);
        self.download(std::slice::from_mut(first), confirmation, deadline).await;
        let is_confirmed = first.is_unfinished() && first.plain_bytes_left().is_some();
        if !is_confirmed {
            self.download(&mut oversized, limits.share, deadline).await;
        }
    }

    /// Continues each range until this call has fetched `budget` bytes of it. Plain ranges stop at the deadline.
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
                start: range.known.at,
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
                && range.known.add(&chunk, range.key.2).is_ok()
            {
                bytes += chunk.batches.len();
                range.fetched_bytes += chunk.batches.len();
                self.cache.set(&range.key, range.known.clone());
            } else {
                range.has_failed = true;
            }
        }
        self.options.estimates = scheduler.estimates();
        bytes
    }
}

impl Admin {
    /// Returns the number of records in each of these ranges, for a display; see the module. After `within`, offsets that were
    /// not counted yet count as records.
    pub async fn count_records(&self, ranges: &[OffsetRange], within: Duration) -> Vec<i64> {
        self.estimate_records(ranges, within).await.iter().map(|count| count.records).collect()
    }

    /// Like [`Admin::count_records`], but also reports which counts are exact.
    pub async fn estimate_records(&self, ranges: &[OffsetRange], within: Duration) -> Vec<RecordCount> {
        self.count_ranges(ranges, within, true).await
    }

    /// Like [`Admin::count_records`], but waits for slow transfers. It gives up on a leader that is silent for `timeout`.
    pub async fn count_records_without_deadline(&self, ranges: &[OffsetRange], timeout: Duration) -> Vec<i64> {
        self.count_ranges(ranges, timeout, false).await.iter().map(|count| count.records).collect()
    }

    /// Discards the kept results of the compacted topics among `unverified`. Leaves only the topics whose cleanup policy
    /// is unknown in the set.
    async fn discard_compacted_counts(&self, unverified: &mut BTreeSet<String>) {
        let resources: Vec<_> = unverified.iter().cloned().map(ConfigResource::Topic).collect();
        for (resource, configs) in self.describe_configs(&resources, false).await.unwrap_or_default() {
            let (ConfigResource::Topic(topic), Ok(configs)) = (resource, configs) else { continue };
            let policy = configs.iter().find(|config| config.name == "cleanup.policy");
            let Some(policy) = policy.and_then(|config| config.value.as_deref()) else { continue };
            if policy.contains("compact") {
                self.counts.0.lock().retain(|(_, name, _), _| name.topic != topic);
            }
            unverified.remove(&topic);
        }
    }

    async fn count_ranges(&self, ranges: &[OffsetRange], within: Duration, has_deadline: bool) -> Vec<RecordCount> {
        let view = self.network.view();
        let key = |(partition, start, _): &OffsetRange| (view.topic_id(&partition.topic), partition.clone(), *start);
        let counted = |(_, start, end): &&OffsetRange| (1..=MAX_OFFSETS).contains(&(end - start));
        let has_kept_result = |range: &&OffsetRange| self.counts.get(&key(range), range.2).at > range.1;
        let mut unverified: BTreeSet<String> =
            ranges.iter().filter(counted).filter(has_kept_result).map(|range| range.0.topic.clone()).collect();

        let counting = Box::pin(async {
            self.discard_compacted_counts(&mut unverified).await;
            let mut short: Vec<(RecordCountCacheKey, Offset)> =
                ranges.iter().filter(counted).map(|range| (key(range), range.2)).collect();
            short.retain(|(key, end)| self.counts.get(key, *end).at < *end);
            short.truncate(MAX_RANGES);
            let limits = CountLimits {
                probe: PROBE_BYTES / short.len().max(1),
                share: MAX_BYTES / short.len().max(1),
                plain_time: within,
                timeout: if has_deadline { self.timeout } else { within },
                resumes_skipped: !has_deadline,
            };
            self.counts.advance(&self.network, &short, limits).await;
        });
        tokio::select! {
            () = counting => {}
            () = self.network.connector().clock.sleep(within), if has_deadline => {}
        }

        let count = |range: &OffsetRange| {
            let (partition, start, end) = range;
            let known = match counted(&range) {
                true => self.counts.get(&key(range), *end),
                false => CachedRecordCounts { at: *start, ..CachedRecordCounts::default() },
            };
            RecordCount {
                records: known.tally.total() + (end - known.at).max(0),
                is_exact: known.at >= *end && !unverified.contains(&partition.topic),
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
        // The last two records are of an open transaction.
        assert_eq!([0, 1, 3, 5, 7, 12, 14, 15].map(count), [9, 8, 6, 4, 2, 2, 2, 1]);
    }
}
