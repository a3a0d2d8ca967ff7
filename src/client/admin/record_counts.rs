//! Counts the records between two offsets. The markers of transactions and aborted records have offsets too, and
//! compaction leaves gaps, so the distance of two offsets may be larger.
//!
//! No request returns such a number. So the batches are fetched, and the numbers in their headers are added: for ranges
//! of up to `MAX_OFFSETS`, and up to `MAX_BYTES` in `MAX_RANGES` for a call. The results are kept, and the next
//! call continues there. Offsets that were not counted yet are assumed to be records, which is right for most topics.
//!
//! Each range is probed first. If the probe finds only plain records, the offsets are probably the right count. Such a range is
//! skipped if it is far too large to finish, or if the link is too slow to finish in time.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use strandline_common::ids::{Offset, ProducerId, TopicPartition, Uuid};
use strandline_network::NetworkClient;
use strandline_network::scheduler::{FetchMode, FetchOptions, FetchRange, FetchScheduler, FetchedChunk};
use strandline_record::{Batch, BatchError, EndTxnMarker, batches};

use super::Admin;

/// The largest range whose batches are fetched.
const MAX_OFFSETS: Offset = 100_000;
/// How many bytes one call fetches, in equal shares for its ranges.
const MAX_BYTES: usize = 16 << 20;
/// How many bytes the probes of one call fetch before that.
const PROBE_BYTES: usize = 3 << 19;
/// Below this size, the duration of a transfer says little about the bandwidth.
const MEASURABLE_BYTES: usize = 128 << 10;
/// How many ranges one call reads. It returns the kept results of others.
const MAX_RANGES: usize = 500;
/// The number of ranges whose results are kept.
const MAX_KNOWN: usize = 50_000;
/// The largest size to which a batch may decompress, in bytes. Only a batch with gaps that the range cuts is decompressed.
const DECOMPRESSED: usize = 64 << 20;

/// Offsets of one partition: from the first, up to but not including the second.
pub type OffsetRange = (TopicPartition, Offset, Offset);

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
    /// The bytes per second that its leader delivered during the probe, if that was large enough to measure.
    probe_rate: Option<f64>,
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
    /// The bytes of each range's probe, and the bytes after it.
    probe: usize,
    share: usize,
    /// How long the plain ranges are worth downloading.
    plain_time: Duration,
    /// How long a leader may be silent.
    timeout: Duration,
}

/// A range that is being counted.
struct CountedRange {
    key: RecordCountCacheKey,
    end: Offset,
    known: CachedRecordCounts,
    has_failed: bool,
}

impl CountedRange {
    fn plain_bytes_left(&self) -> Option<u64> {
        self.known.plain_bytes_left(self.key.2, self.end)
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
                has_failed: false,
            });
        }

        // An unavailable leader must not keep the others from continuing after their probes.
        let mut leaders = Vec::new();
        for ranges in by_leader.into_values() {
            leaders.push(self.advance_on_leader(network, ranges, limits));
        }
        join_all(leaders).await;
    }

    async fn advance_on_leader(
        &self,
        network: &Arc<NetworkClient>,
        mut ranges: Vec<CountedRange>,
        limits: CountLimits,
    ) {
        let clock = &network.connector().clock;
        let mut options = FetchOptions {
            read_committed: false,
            check_crcs: false,
            ..FetchOptions::new(FetchMode::Survey, limits.timeout)
        };

        let began = clock.monotonic();
        let probes = ranges.iter().map(|range| limits.probe.saturating_sub(range.known.bytes)).collect();
        let bytes = self.fetch(network, &mut ranges, probes, &mut options).await;
        if bytes >= MEASURABLE_BYTES {
            let rate = bytes as f64 / clock.monotonic().saturating_sub(began).as_secs_f64();
            for range in ranges.iter_mut().filter(|range| !range.has_failed) {
                range.known.probe_rate = Some(rate);
                self.set(&range.key, range.known.clone());
            }
        }

        ranges.retain(|range| {
            !range.has_failed && range.plain_bytes_left().is_none_or(|bytes| bytes <= 2 * limits.share as u64)
        });
        let plain_bytes: u64 = ranges.iter().filter_map(CountedRange::plain_bytes_left).sum();
        let is_too_slow =
            |rate: f64| plain_bytes > PROBE_BYTES as u64 && plain_bytes as f64 > rate * limits.plain_time.as_secs_f64();
        ranges.retain(|range| range.plain_bytes_left().is_none() || !range.known.probe_rate.is_some_and(is_too_slow));

        let shares = vec![limits.share; ranges.len()];
        self.fetch(network, &mut ranges, shares, &mut options).await;
    }

    /// Counts the next batches of each range, up to its byte limit. Returns the bytes fetched.
    async fn fetch(
        &self,
        network: &Arc<NetworkClient>,
        ranges: &mut [CountedRange],
        byte_limits: Vec<usize>,
        options: &mut FetchOptions,
    ) -> usize {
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
        let mut scheduler = FetchScheduler::new(network.clone(), unread, *options);
        while let Ok(Some((index, chunk))) = scheduler.next().await {
            let range = &mut ranges[index];
            if !range.has_failed
                && let Ok(chunk) = chunk
                && range.known.add(&chunk, range.key.2).is_ok()
            {
                bytes += chunk.batches.len();
                self.set(&range.key, range.known.clone());
            } else {
                range.has_failed = true;
            }
        }
        options.estimates = scheduler.estimates();
        bytes
    }
}

impl Admin {
    /// Returns the number of records in each of these ranges, for a display; see the module. After `within`, offsets that were
    /// not counted yet count as records.
    pub async fn count_records(&self, ranges: &[OffsetRange], within: Duration) -> Vec<i64> {
        self.count_ranges(ranges, within, true).await
    }

    /// Like [`Admin::count_records`], but waits for slow transfers. It gives up on a leader that is silent for `timeout`.
    pub async fn count_records_without_deadline(&self, ranges: &[OffsetRange], timeout: Duration) -> Vec<i64> {
        self.count_ranges(ranges, timeout, false).await
    }

    async fn count_ranges(&self, ranges: &[OffsetRange], within: Duration, has_deadline: bool) -> Vec<i64> {
        let view = self.network.view();
        let key = |(partition, start, _): &OffsetRange| (view.topic_id(&partition.topic), partition.clone(), *start);
        let counted = |(_, start, end): &&OffsetRange| (1..=MAX_OFFSETS).contains(&(end - start));
        let short = ranges.iter().filter(counted).map(|range| (key(range), range.2));
        let short = short.filter(|(key, end)| self.counts.get(key, *end).at < *end);
        let short: Vec<(RecordCountCacheKey, Offset)> = short.take(MAX_RANGES).collect();
        let limits = CountLimits {
            probe: PROBE_BYTES / short.len().max(1),
            share: MAX_BYTES / short.len().max(1),
            plain_time: within,
            timeout: if has_deadline { self.timeout } else { within },
        };
        let counting = Box::pin(self.counts.advance(&self.network, &short, limits));
        tokio::select! {
            () = counting => {}
            () = self.network.connector().clock.sleep(within), if has_deadline => {}
        }
        let count = |range: &OffsetRange| {
            let (_, start, end) = range;
            let known = match counted(&range) {
                true => self.counts.get(&key(range), *end),
                false => CachedRecordCounts { at: *start, ..CachedRecordCounts::default() },
            };
            known.tally.total() + (end - known.at).max(0)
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
