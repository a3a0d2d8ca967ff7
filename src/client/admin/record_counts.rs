//! Counts the records between two offsets. The markers of transactions and aborted records have offsets too, and
//! compaction leaves gaps, so the distance of two offsets may be larger.
//!
//! No request returns such a number. So the batches are fetched, and the numbers in their headers are added: for ranges
//! of up to `MAX_OFFSETS`, and up to `MAX_BYTES` in `MAX_RANGES` for a call. The results are kept, and the next
//! call continues there. Offsets that were not counted yet are assumed to be records, which is right for most topics.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;
use strandline_common::ids::{Offset, ProducerId, TopicPartition, Uuid};
use strandline_network::NetworkClient;
use strandline_network::fetch::FetchBatchesRequest;
use strandline_record::{Batch, BatchError, EndTxnMarker, batches};

use super::Admin;

/// The largest range whose batches are fetched.
const MAX_OFFSETS: Offset = 100_000;
/// How many bytes one call fetches, for all its ranges together.
const MAX_BYTES: usize = 8 << 20;
/// How many ranges one call reads. It returns the kept results of others.
const MAX_RANGES: usize = 500;
/// The size of one fetch in bytes.
const CHUNK: i32 = 1 << 20;
/// The number of ranges that are counted at the same time.
const AT_ONCE: usize = 8;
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
            .unwrap_or(CachedRecordCounts { tally: RecordCounter::default(), at: key.2 })
    }

    fn set(&self, key: &RecordCountCacheKey, known: CachedRecordCounts) {
        let mut all = self.0.lock();
        if all.len() >= MAX_KNOWN {
            all.clear();
        }
        all.insert(key.clone(), known);
    }

    /// Counts up to `end`, or until `budget` bytes were fetched. Ends early at an error.
    async fn advance(
        &self,
        network: &Arc<NetworkClient>,
        key: &RecordCountCacheKey,
        end: Offset,
        budget: usize,
        within: Duration,
    ) {
        let (_, partition, start) = key;
        let mut known = self.get(key, end);
        let mut bytes = 0;
        while known.at < end && bytes < budget {
            let fetch = FetchBatchesRequest {
                partition: partition.clone(),
                offset: known.at,
                max_bytes: CHUNK.min(i32::try_from(budget).unwrap_or(CHUNK)),
                read_committed: false,
                check_crcs: false,
            };
            let Ok(fetched) = fetch.fetch(network, within).await else { return };
            bytes += fetched.batches.len();
            // If nothing comes, compaction has removed all records up to the end.
            let mut next = end;
            for batch in batches(&fetched.batches) {
                let Ok(batch) = batch else { return };
                if batch.base_offset() >= end {
                    next = end;
                    break;
                }
                if known.tally.add(&batch, *start).is_err() {
                    return;
                }
                next = batch.next_offset();
            }
            known.at = next;
            self.set(key, known.clone());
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
        let budget = MAX_BYTES / short.len().max(1);
        let counting = stream::iter(&short).for_each_concurrent(AT_ONCE, |(key, end)| {
            self.counts.advance(&self.network, key, *end, budget.max(1), within)
        });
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
