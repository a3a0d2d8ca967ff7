//! Counts the records between two offsets. The markers of transactions and aborted records have offsets too, and
//! compaction leaves gaps, so the distance of two offsets may be larger.
//!
//! No request returns such a number. So the batches are fetched, and the numbers in their headers are added: for ranges
//! of up to `MAX_OFFSETS`, and up to `MAX_BYTES` in `MAX_RANGES` for a call. The results are kept, and the next
//! call continues there. Offsets that were not counted yet are assumed to be records, which is right for most topics.
//!
//! Each range is probed first. If the probe finds only plain records, and the range is far too large to finish, fetching more of
//! it would still leave an estimate, so it is skipped.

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

    /// Returns whether to continue after the probe, with `share` bytes for each call.
    fn is_worth_counting(&self, start: Offset, end: Offset, share: usize) -> bool {
        let is_plain = self.tally.records == self.at - start;
        let remaining_bytes = end.abs_diff(self.at).saturating_mul(self.bytes as u64) / self.batch_offsets.max(1);
        !is_plain || remaining_bytes <= 2 * share as u64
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
    async fn advance(&self, network: &Arc<NetworkClient>, ranges: &[(RecordCountCacheKey, Offset)], timeout: Duration) {
        let share = MAX_BYTES / ranges.len().max(1);
        let probe = PROBE_BYTES / ranges.len().max(1);
        let view = network.view();
        let mut by_leader: HashMap<_, Vec<_>> = HashMap::new();
        for range @ ((_, name, _), _) in ranges {
            let leader = view.leader(&name.topic, name.partition).map(|(leader, _)| leader);
            by_leader.entry(leader).or_default().push(range.clone());
        }

        // An unavailable leader must not keep the others from continuing after their probes.
        let mut leaders = Vec::new();
        for ranges in by_leader.into_values() {
            leaders.push(self.advance_on_leader(network, ranges, [probe, share], timeout));
        }
        join_all(leaders).await;
    }

    async fn advance_on_leader(
        &self,
        network: &Arc<NetworkClient>,
        ranges: Vec<(RecordCountCacheKey, Offset)>,
        [probe, share]: [usize; 2],
        timeout: Duration,
    ) {
        let mut options =
            FetchOptions { read_committed: false, check_crcs: false, ..FetchOptions::new(FetchMode::Survey, timeout) };
        for is_probe in [true, false] {
            let mut counts = Vec::new();
            let mut unread = Vec::new();
            for (key @ (_, partition, start), end) in &ranges {
                let known = self.get(key, *end);
                let byte_limit = match is_probe {
                    true => probe.saturating_sub(known.bytes),
                    false if known.is_worth_counting(*start, *end, share) => share,
                    false => 0,
                };
                unread.push(FetchRange { partition: partition.clone(), start: known.at, end: *end, byte_limit });
                counts.push(Some(known));
            }

            let mut scheduler = FetchScheduler::new(network.clone(), unread, options);
            while let Ok(Some((index, chunk))) = scheduler.next().await {
                let (key @ (_, _, start), _) = &ranges[index];
                if let (Some(mut known), Ok(chunk)) = (counts[index].take(), chunk)
                    && known.add(&chunk, *start).is_ok()
                {
                    self.set(key, known.clone());
                    counts[index] = Some(known);
                }
            }
            options.estimates = scheduler.estimates();
        }
    }
}

impl Admin {
    /// Returns the number of records in each of these ranges; see the module. If a leader does not answer, or after
    /// `within`, offsets that were not counted yet count as records.
    pub async fn count_records(&self, ranges: &[OffsetRange], within: Duration) -> Vec<i64> {
        let view = self.network.view();
        let key = |(partition, start, _): &OffsetRange| (view.topic_id(&partition.topic), partition.clone(), *start);
        let counted = |(_, start, end): &&OffsetRange| (1..=MAX_OFFSETS).contains(&(end - start));
        let short = ranges.iter().filter(counted).map(|range| (key(range), range.2));
        let short = short.filter(|(key, end)| self.counts.get(key, *end).at < *end);
        let short: Vec<(RecordCountCacheKey, Offset)> = short.take(MAX_RANGES).collect();
        let counting = Box::pin(self.counts.advance(&self.network, &short, self.timeout));
        tokio::select! {
            () = counting => {}
            () = self.network.connector().clock.sleep(within) => {}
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
