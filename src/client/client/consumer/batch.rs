//! Fetched record batches. Each batch is validated, and is a zero-copy slice of the response unless it needs
//! decompression. A compressed batch stays compressed until its records are taken.

use std::collections::{HashSet, VecDeque};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, Offset, ProducerId, TopicPartition, Uuid};
use strandline_record::{Batch, BatchError, EndTxnMarker, RecordView, batches};

use crate::{ClientError, Result};

/// The maximum decompressed size of a fetched batch, in bytes. Brokers do not enforce this limit.
const DECOMPRESSED_LIMIT: usize = 1 << 30;
/// A consumer or queue decompresses another batch ahead of its caller only while it holds fewer decompressed bytes.
pub(crate) const DECOMPRESSED_BUDGET: usize = 16 << 20;

/// A record batch, or a contiguous range of its records. Clones share the underlying bytes.
#[derive(Clone)]
pub struct FetchedBatch {
    /// The topic id if the batch was returned by a consumer; otherwise zero.
    pub topic_id: Uuid,
    partition: Arc<TopicPartition>,
    /// The whole batch in its on-disk format.
    batch: Bytes,
    /// The batch's decompressed records.
    body: Bytes,
    /// The byte offset of the first record in `body`. `first_record_index` is that record's index in the batch.
    start_position: usize,
    first_record_index: i32,
    record_count: usize,
    /// The byte offset in `body` at which the last record ends.
    end_position: usize,
    /// The offset that follows these records, or the whole batch if they include its last record.
    next_offset: Offset,
}

impl FetchedBatch {
    /// Validates a batch and returns its records starting at offset `from`, or `None` if there are none.
    pub fn new(
        partition: &Arc<TopicPartition>,
        bytes: Bytes,
        from: Offset,
    ) -> std::result::Result<Option<FetchedBatch>, BatchError> {
        let batch = Batch::parse(&bytes)?;
        let body = read_body(&batch, &bytes)?;

        // Every record is parsed once here, so that reading them later cannot fail.
        let mut records = batch.records(&body);
        let mut start_position = 0;
        let mut first_record_index = 0;
        let mut record_count = 0;
        loop {
            let record_start = records.position();
            let record_index = records.index();
            let Some(record) = records.next().transpose()? else { break };
            if record.offset >= from {
                if record_count == 0 {
                    start_position = record_start;
                    first_record_index = record_index;
                }
                record_count += 1;
            }
        }

        let fetched = FetchedBatch {
            topic_id: Uuid::ZERO,
            partition: partition.clone(),
            next_offset: batch.next_offset(),
            end_position: body.len(),
            batch: bytes,
            body,
            start_position,
            first_record_index,
            record_count,
        };
        Ok((record_count > 0).then_some(fetched))
    }

    /// Returns the partition.
    pub fn partition(&self) -> &Arc<TopicPartition> {
        &self.partition
    }

    /// Returns the number of records. It is 0 only after [`FetchedBatch::split_to`] has taken all of them.
    pub fn len(&self) -> usize {
        self.record_count
    }

    /// Returns whether no records are left.
    pub fn is_empty(&self) -> bool {
        self.record_count == 0
    }

    /// Returns the offset at which reading continues after these records.
    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// Returns the epoch of the leader that appended the batch.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.header().partition_leader_epoch()
    }

    /// Returns a view of the whole encoded batch, for reading its header. The batch may contain more records than
    /// `self`.
    pub fn header(&self) -> Batch<'_> {
        // The batch was parsed successfully when it was fetched, and its bytes are immutable.
        Batch::parse(&self.batch).unwrap_or_else(|error| unreachable!("{error}"))
    }

    /// Returns the decompressed records of the whole batch. [`FetchedBatch::range`] locates the records of `self` in
    /// them.
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    /// Returns the byte range of these records in the body.
    #[inline]
    pub fn range(&self) -> Range<usize> {
        self.start_position..self.end_position
    }

    /// Returns the records.
    pub fn records(&self) -> impl Iterator<Item = RecordView<'_>> {
        // `flatten` hides no errors: every record was parsed when the batch was fetched.
        self.header()
            .records_from(&self.body, self.start_position, self.first_record_index)
            .take(self.record_count)
            .flatten()
    }

    /// Removes and returns the first record.
    #[inline]
    pub fn pop_front(&mut self) -> Option<RecordView<'_>> {
        self.record_count = self.record_count.checked_sub(1)?;
        // `ok` hides no errors: the batch and its records were parsed when the batch was fetched.
        let mut records =
            Batch::parse(&self.batch).ok()?.records_from(&self.body, self.start_position, self.first_record_index);
        let record = records.next()?.ok();
        self.start_position = records.position();
        self.first_record_index = records.index();
        record
    }

    /// Returns the size of the decompressed body, or 0 if the batch is not compressed.
    pub(crate) fn decompressed_bytes(&self) -> usize {
        if self.header().is_compressed() { self.body.len() } else { 0 }
    }

    /// Frees the decompressed body.
    pub(crate) fn deflate(self) -> DeflatedBatch {
        let offsets = self.records().map(|record| record.offset).collect();
        DeflatedBatch { without_body: FetchedBatch { body: Bytes::new(), ..self }, offsets }
    }

    /// Splits off and returns the first `count` records, or all records if there are at most `count`.
    pub fn split_to(&mut self, count: usize) -> FetchedBatch {
        let mut first = self.clone();
        if count >= self.record_count {
            self.record_count = 0;
            return first;
        }

        let (position, index, last_offset) = {
            let mut records = self.header().records_from(&self.body, self.start_position, self.first_record_index);
            let last_offset = records.by_ref().take(count).flatten().last().map(|record| record.offset);
            (records.position(), records.index(), last_offset)
        };

        first.record_count = count;
        first.end_position = position;
        first.next_offset = last_offset.map_or(first.next_offset, |last_offset| last_offset + 1);

        self.start_position = position;
        self.first_record_index = index;
        self.record_count -= count;
        first
    }
}

/// Returns the records of `batch`, whose bytes are `bytes`.
fn read_body(batch: &Batch<'_>, bytes: &Bytes) -> std::result::Result<Bytes, BatchError> {
    if !batch.is_compressed() {
        return Ok(bytes.slice(bytes.len() - batch.body_bytes().len()..));
    }
    let mut body = Vec::new();
    batch.decompress_into(DECOMPRESSED_LIMIT, &mut body)?;
    Ok(body.into())
}

/// Validated records whose decompressed body has been freed.
#[derive(Debug)]
pub(crate) struct DeflatedBatch {
    without_body: FetchedBatch,
    offsets: Vec<Offset>,
}

impl DeflatedBatch {
    pub(crate) fn partition(&self) -> &TopicPartition {
        self.without_body.partition()
    }

    pub(crate) fn offsets(&self) -> &[Offset] {
        &self.offsets
    }

    /// Returns the size of the records once they are decompressed, in bytes.
    pub(crate) fn record_bytes(&self) -> usize {
        self.without_body.range().len()
    }

    /// Decompresses the records again.
    pub(crate) fn inflate(&self) -> FetchedBatch {
        let batch = self.without_body.clone();
        // The same immutable bytes were decompressed successfully before.
        let body = read_body(&batch.header(), &batch.batch).unwrap_or_else(|error| unreachable!("{error}"));
        FetchedBatch { body, ..batch }
    }
}

impl fmt::Debug for FetchedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FetchedBatch")
            .field("partition", &format_args!("{}", self.partition))
            .field("records", &self.record_count)
            .field("next_offset", &self.next_offset)
            .finish()
    }
}

/// A batch that waits for the caller.
#[derive(Debug)]
enum BufferedBatch {
    Ready(FetchedBatch),
    /// Only the header and the CRC have been checked.
    Compressed(Bytes),
}

/// The batches of one partition from one fetch.
#[derive(Debug)]
pub(super) struct FetchedPartition {
    partition: Arc<TopicPartition>,
    /// The offset that was requested.
    fetch_offset: Offset,
    batches: VecDeque<BufferedBatch>,
    /// The size of the batches as fetched. They share one allocation, so taking some of them frees nothing.
    fetched_bytes: usize,
    /// The offset to fetch from next.
    next_offset: Offset,
    /// The leader epoch of the last batch, even a skipped one; `None` if no batch was fetched.
    leader_epoch: Option<LeaderEpoch>,
}

/// Options for decoding one partition's data in a fetch response.
#[derive(Debug, Clone)]
pub(super) struct FetchDecodeOptions {
    pub(super) partition: Arc<TopicPartition>,
    pub(super) fetch_offset: Offset,
    pub(super) check_crcs: bool,
    /// Under `read_committed`, the producer id and first offset of each aborted transaction.
    pub(super) aborted_transactions: Option<Vec<(ProducerId, Offset)>>,
}

impl FetchedPartition {
    /// Decodes a partition's batches, skipping control batches and, under `read_committed`, aborted batches.
    pub(super) fn read(options: FetchDecodeOptions, bytes: &Bytes) -> Result<FetchedPartition> {
        let FetchDecodeOptions { partition, fetch_offset, check_crcs, aborted_transactions } = options;
        let batch_error = |cause| ClientError::Batch { partition: TopicPartition::clone(&partition), cause };
        let mut fetched = FetchedPartition {
            partition: partition.clone(),
            fetch_offset,
            batches: VecDeque::new(),
            fetched_bytes: bytes.len(),
            next_offset: fetch_offset,
            leader_epoch: None,
        };

        let mut aborted_transactions = aborted_transactions.map(AbortedProducers::new);
        let mut position = 0;
        for batch in batches(bytes) {
            let batch = match batch {
                Ok(batch) => batch,
                // The last batch may be incomplete if the response was full; it is fetched again.
                Err(BatchError::Incomplete { .. }) if position > 0 => break,
                Err(error) => return Err(batch_error(error)),
            };
            let slice = bytes.slice(position..position + batch.size_in_bytes());
            position += batch.size_in_bytes();

            if batch.last_offset() < fetch_offset {
                continue;
            }
            if check_crcs {
                batch.verify_crc().map_err(batch_error)?;
            }

            fetched.next_offset = batch.next_offset();
            fetched.leader_epoch = Some(batch.partition_leader_epoch());
            let is_aborted = match &mut aborted_transactions {
                Some(aborted_transactions) => aborted_transactions.is_batch_aborted(&batch).map_err(batch_error)?,
                None => false,
            };
            if is_aborted || batch.is_control() {
                continue;
            }

            // Defer decompression until the caller polls, so that buffered batches stay small.
            if batch.is_compressed() && batch.record_count() > 0 {
                fetched.batches.push_back(BufferedBatch::Compressed(slice));
            } else {
                let ready = FetchedBatch::new(&partition, slice, fetch_offset).map_err(batch_error)?;
                fetched.batches.extend(ready.map(BufferedBatch::Ready));
            }
        }
        Ok(fetched)
    }

    /// Returns the leader epoch of the record before the next offset; `None` if nothing was fetched. This record may be
    /// a control record or belong to an aborted transaction.
    pub(super) fn leader_epoch(&self) -> Option<LeaderEpoch> {
        self.leader_epoch
    }

    /// Returns the next offset to fetch.
    pub(super) fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// Returns whether no records are left.
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Returns the size of the batches as fetched, including those that have been taken.
    pub(super) fn fetched_bytes(&self) -> usize {
        self.fetched_bytes
    }

    /// Returns whether the next batch must be decompressed before its records can be taken.
    pub(super) fn needs_decompression(&self) -> bool {
        matches!(self.batches.front(), Some(BufferedBatch::Compressed(_)))
    }

    /// Returns the size of the next batch if it has been decompressed. Later batches never are.
    pub(super) fn decompressed_bytes(&self) -> usize {
        match self.batches.front() {
            Some(BufferedBatch::Ready(batch)) => batch.decompressed_bytes(),
            _ => 0,
        }
    }

    /// Decompresses and validates the next batch if it is compressed. Drops it if it has no records to return.
    pub(super) fn decompress_next(&mut self) -> Result<()> {
        let Some(BufferedBatch::Compressed(bytes)) = self.batches.front() else { return Ok(()) };
        let batch_error = |cause| ClientError::Batch { partition: TopicPartition::clone(&self.partition), cause };
        match FetchedBatch::new(&self.partition, bytes.clone(), self.fetch_offset).map_err(batch_error)? {
            Some(batch) => self.batches[0] = BufferedBatch::Ready(batch),
            None => drop(self.batches.pop_front()),
        }
        Ok(())
    }

    /// Takes up to `count` records, all from one batch. Returns `None` if the next batch is still compressed.
    pub(super) fn take(&mut self, count: usize) -> Option<FetchedBatch> {
        let BufferedBatch::Ready(batch) = self.batches.front_mut()? else { return None };
        if count < batch.len() {
            return Some(batch.split_to(count));
        }
        let BufferedBatch::Ready(mut taken) = self.batches.pop_front()? else { return None };
        if self.batches.is_empty() {
            // Control batches may follow the last record.
            taken.next_offset = self.next_offset;
        }
        Some(taken)
    }
}

/// Tracks which producers are inside an aborted transaction while a log is read in order.
#[derive(Clone)]
pub struct AbortedProducers {
    /// Aborted transactions that have not been reached yet, in descending order of first offset.
    upcoming: Vec<(ProducerId, Offset)>,
    active: HashSet<ProducerId>,
}

impl AbortedProducers {
    /// Creates a tracker from a fetch response's aborted transactions, as (producer id, first offset) pairs.
    pub fn new(mut upcoming: Vec<(ProducerId, Offset)>) -> AbortedProducers {
        upcoming.sort_by_key(|(_, first)| std::cmp::Reverse(*first));
        AbortedProducers { upcoming, active: HashSet::new() }
    }

    /// Returns whether a batch belongs to an aborted transaction. Must be called for each batch in order.
    pub fn is_batch_aborted(&mut self, batch: &Batch<'_>) -> std::result::Result<bool, BatchError> {
        while let Some((producer, _)) = self.upcoming.pop_if(|(_, first)| *first <= batch.last_offset()) {
            self.active.insert(producer);
        }
        if batch.is_control() {
            if EndTxnMarker::read(batch)?.is_some_and(|marker| !marker.committed) {
                self.active.remove(&batch.producer_id());
            }
            return Ok(false);
        }
        Ok(batch.is_transactional() && self.active.contains(&batch.producer_id()))
    }
}

#[cfg(test)]
mod tests {
    use strandline_record::{BatchBuilder, BatchOptions, BatchProducerFields, Codec, Compression};

    use super::*;

    fn batch(base_offset: Offset, values: usize, producer: Option<ProducerId>, codec: Codec) -> Bytes {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset,
            compression: Compression::new(codec),
            transactional: producer.is_some(),
            producer: BatchProducerFields { id: producer.unwrap_or(-1), epoch: 0, base_sequence: 0 },
            ..BatchOptions::default()
        });
        for index in 0..values {
            builder.append(0, None, Some(&[index as u8]), std::iter::empty());
        }
        builder.build().unwrap()
    }

    fn marker(offset: Offset, producer: ProducerId, committed: bool) -> Bytes {
        let built = EndTxnMarker { committed, coordinator_epoch: 0 }.build(0, producer, 0).unwrap();
        let prefix = Batch::parse(&built).unwrap().stamped_prefix(offset, 0);
        [&prefix[..], &built[16..]].concat().into()
    }

    fn reading(fetch_offset: Offset, aborted_transactions: Option<Vec<(ProducerId, Offset)>>) -> FetchDecodeOptions {
        FetchDecodeOptions {
            partition: Arc::new(TopicPartition::new("t", 0)),
            fetch_offset,
            check_crcs: true,
            aborted_transactions,
        }
    }

    fn offsets(fetched: &mut FetchedPartition, max_records: usize) -> Vec<Vec<Offset>> {
        let next = || {
            fetched.decompress_next().unwrap();
            fetched.take(max_records)
        };
        std::iter::from_fn(next)
            .map(|batch| {
                let offsets: Vec<_> = batch.records().map(|record| record.offset).collect();
                assert_eq!(offsets.len(), batch.len());
                offsets
            })
            .collect()
    }

    #[test]
    fn read_skips_records_before_position_and_truncated_batch() {
        for codec in Codec::ALL {
            let bytes =
                [&batch(10, 4, None, codec)[..], &batch(14, 2, None, codec)[..], &batch(16, 2, None, codec)[..70]]
                    .concat();
            let mut fetched = FetchedPartition::read(reading(12, None), &bytes.into()).unwrap();
            assert_eq!(fetched.next_offset(), 16);
            assert_eq!(offsets(&mut fetched, 100), [vec![12, 13], vec![14, 15]]);
        }
    }

    #[test]
    fn take_returns_at_most_the_requested_records() {
        let mut fetched = FetchedPartition::read(reading(0, None), &batch(0, 5, None, Codec::None)).unwrap();
        let first = fetched.take(2).unwrap();
        assert_eq!((first.len(), first.next_offset(), first.range().start), (2, 2, 0));
        let second = fetched.take(2).unwrap();
        assert_eq!(second.range().start, first.range().end);
        assert_eq!(offsets(&mut fetched, 2), [vec![4]]);
        assert!(fetched.is_empty());
    }

    #[test]
    fn popped_and_deflated_batches_keep_their_remaining_records() {
        for codec in Codec::ALL {
            let partition = Arc::new(TopicPartition::new("t", 0));
            let mut whole = FetchedBatch::new(&partition, batch(10, 5, None, codec), 11).unwrap().unwrap();
            let mut part = whole.split_to(3);
            assert_eq!(part.pop_front().unwrap().offset, 11);

            let deflated = part.deflate();
            assert_eq!(deflated.offsets(), [12, 13]);
            let mut part = deflated.inflate();
            let rest: Vec<_> = std::iter::from_fn(|| Some(part.pop_front()?.value?[0])).collect();
            assert_eq!(rest, [2, 3]);
        }
    }

    #[test]
    fn read_skips_aborted_records_and_markers() {
        let none = Codec::None;
        let log: Bytes = [
            batch(0, 1, Some(1), none),
            batch(1, 1, Some(2), none),
            marker(2, 1, false),
            batch(3, 1, Some(1), none),
            marker(4, 1, true),
            marker(5, 2, true),
        ]
        .concat()
        .into();
        let mut fetched = FetchedPartition::read(reading(0, Some(vec![(1, 0)])), &log).unwrap();
        assert_eq!(fetched.next_offset(), 6);
        let last =
            |fetched: &mut FetchedPartition| std::iter::from_fn(|| fetched.take(9)).last().unwrap().next_offset();
        assert_eq!(offsets(&mut fetched, 9), [vec![1], vec![3]]);
        let mut fetched = FetchedPartition::read(reading(0, None), &log).unwrap();
        assert_eq!(last(&mut fetched), 6);
    }

    /// The position advances past skipped batches, and truncation detection compares its epoch with the leader's log.
    #[test]
    fn leader_epoch_comes_from_last_batch_even_if_skipped() {
        let in_epoch = |batch: Bytes, offset, epoch| -> Bytes {
            let prefix = Batch::parse(&batch).unwrap().stamped_prefix(offset, epoch);
            [&prefix[..], &batch[16..]].concat().into()
        };
        let record = in_epoch(batch(0, 1, Some(1), Codec::None), 0, 4);
        let commit = in_epoch(marker(1, 1, true), 1, 5);
        let aborted = in_epoch(batch(2, 1, Some(2), Codec::None), 2, 6);
        for (log, epoch) in [(vec![&record], 4), (vec![&record, &commit], 5), (vec![&record, &commit, &aborted], 6)] {
            let log: Vec<u8> = log.iter().flat_map(|batch| batch.iter().copied()).collect();
            let fetched = FetchedPartition::read(reading(0, Some(vec![(2, 2)])), &log.into()).unwrap();
            assert_eq!((fetched.leader_epoch(), fetched.batches.len()), (Some(epoch), 1));
        }
    }

    #[test]
    fn read_rejects_corrupt_batch() {
        let mut bytes = batch(0, 2, None, Codec::None).to_vec();
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        let error = FetchedPartition::read(reading(0, None), &bytes.into()).unwrap_err();
        assert!(error.to_string().starts_with("t-0: the batch at offset 0 has CRC"), "{error}");
    }
}
