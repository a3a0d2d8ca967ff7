//! Keeps the latest records of a remote topic while its keys are indexed, so that reading them needs no second download.
//!
//! Superseded records are dropped whenever the kept bytes have doubled. If the latest records exceed [`MAX_KEPT_BYTES`],
//! none are kept, and the scan fetches them again.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use strandline_common::ids::Offset;
use strandline_log::DECOMPRESSED_LIMIT;
use strandline_record::{BatchError, batches};

use super::ScanError;
use super::parallel::PartitionBatchRange;
use super::row_positions::RecordPosition;
use super::selection::SelectedOffsetsByPartition;
use super::source::{CHUNK_BYTES, PartitionCursor, PartitionOffsetRange, RawRecordBatches};

/// The maximum size of the latest records. Up to twice as much is held while the log is read.
const MAX_KEPT_BYTES: usize = 128 << 20;
/// The size at which superseded records are first dropped.
const FIRST_PRUNING_BYTES: usize = 32 << 20;

/// Consecutive batches of a partition, of which only the records at `offsets` count.
#[derive(PartialEq, Eq)]
struct KeptChunk {
    partition: i32,
    offsets: Range<Offset>,
    batches: Bytes,
}

/// Collects the chunks that a reader fetches.
pub(super) struct RecordKeeper {
    /// In the order in which they were read.
    chunks: Vec<KeptChunk>,
    bytes: usize,
    prunes_at: usize,
    max_bytes: usize,
}

impl Default for RecordKeeper {
    fn default() -> RecordKeeper {
        RecordKeeper { chunks: Vec::new(), bytes: 0, prunes_at: FIRST_PRUNING_BYTES, max_bytes: MAX_KEPT_BYTES }
    }
}

impl RecordKeeper {
    /// Adds the records of `chunk` before the offset `end`. Returns `None` if the keeper is full.
    pub(super) fn with_chunk(mut self, chunk: &PartitionBatchRange, end: Offset) -> Option<RecordKeeper> {
        let partition = chunk.partition.partition;
        self.chunks.push(KeptChunk { partition, offsets: chunk.range.start..end, batches: chunk.bytes.clone() });
        self.bytes += chunk.bytes.len();
        (self.bytes <= 2 * self.max_bytes).then_some(self)
    }

    pub(super) fn needs_pruning(&self) -> bool {
        self.bytes >= self.prunes_at
    }

    /// Drops the records that are not in `needed`, from the chunks before the one with `last_indexed`. The reader is ahead
    /// of the index, so later records may still turn out to be needed. Returns `None` if too much remains.
    pub(super) fn pruned(
        mut self,
        needed: &SelectedOffsetsByPartition,
        last_indexed: RecordPosition,
    ) -> Option<RecordKeeper> {
        let RecordPosition { partition, offset } = last_indexed;
        let has_last = |chunk: &KeptChunk| chunk.partition == partition && chunk.offsets.contains(&offset);
        let unindexed = self.chunks.split_off(self.chunks.iter().rposition(has_last).unwrap_or(0));

        let mut chunks = only_needed(self.chunks, needed, self.max_bytes)?;
        chunks.extend(unindexed);
        let bytes: usize = chunks.iter().map(|chunk| chunk.batches.len()).sum();
        let prunes_at = (2 * bytes).max(self.prunes_at).min(self.max_bytes + self.max_bytes / 2);
        Some(RecordKeeper { chunks, bytes, prunes_at, ..self })
    }

    /// Returns the selected records, or `None` if they are too large.
    pub(super) fn finish(self, selection: &SelectedOffsetsByPartition) -> Option<KeptRecords> {
        let mut by_partition = BTreeMap::<i32, Vec<KeptChunk>>::new();
        for chunk in only_needed(self.chunks, selection, self.max_bytes)? {
            by_partition.entry(chunk.partition).or_default().push(chunk);
        }
        Some(KeptRecords(by_partition))
    }
}

/// Copies the `needed` records into new chunks. Returns `None` if they exceed `max_bytes`, or if a batch is invalid, which
/// the scan then reports when it reads that batch from the cluster.
fn only_needed(
    chunks: Vec<KeptChunk>,
    needed: &SelectedOffsetsByPartition,
    max_bytes: usize,
) -> Option<Vec<KeptChunk>> {
    let mut kept = Vec::new();
    let mut kept_bytes = 0;
    for chunk in chunks {
        let offsets = needed.within(chunk.partition, &chunk.offsets);
        if offsets.is_empty() {
            continue;
        }

        let batches = copy_records(&chunk.batches, offsets).ok()?;
        kept_bytes += batches.len();
        if kept_bytes > max_bytes {
            return None;
        }
        kept.push(KeptChunk { batches, ..chunk });
    }
    Some(kept)
}

/// Returns batches with only the records at `offsets`, which are ascending. Each batch ends at its last such record, so
/// that it does not overlap the next chunk.
fn copy_records(source: &[u8], mut offsets: &[Offset]) -> Result<Bytes, BatchError> {
    let mut copy = Vec::with_capacity(source.len().min(CHUNK_BYTES));
    for batch in batches(source) {
        let batch = batch?;
        let (in_batch, later) = offsets.split_at(offsets.partition_point(|offset| *offset < batch.next_offset()));
        offsets = later;

        let is_whole = in_batch.len() == batch.record_count() as usize && in_batch.last() == Some(&batch.last_offset());
        if is_whole {
            copy.extend_from_slice(batch.as_bytes());
        } else if !in_batch.is_empty() {
            copy.extend_from_slice(&batch.uncompressed_selection(in_batch, DECOMPRESSED_LIMIT)?);
        }
    }
    copy.shrink_to_fit();
    Ok(copy.into())
}

/// The records of a selection, by partition and in offset order.
#[derive(PartialEq, Eq)]
pub(super) struct KeptRecords(BTreeMap<i32, Vec<KeptChunk>>);

impl fmt::Debug for KeptRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeptRecords").finish_non_exhaustive()
    }
}

impl KeptRecords {
    /// Opens a cursor that returns `None` at the end of each range, and then continues with the next range.
    pub(super) fn open(&self, ranges: &[PartitionOffsetRange]) -> Box<dyn PartitionCursor> {
        let mut steps = VecDeque::new();
        for range in ranges {
            let chunks = self.0.get(&range.partition).into_iter().flatten();
            let overlapping = chunks.filter(|chunk| chunk.offsets.start < range.end && range.start < chunk.offsets.end);
            steps.extend(overlapping.map(|chunk| Some(chunk.batches.clone())));
            steps.push_back(None);
        }
        Box::new(KeptCursor { steps })
    }
}

struct KeptCursor {
    /// The chunks of each range, followed by `None`.
    steps: VecDeque<Option<Bytes>>,
}

impl PartitionCursor for KeptCursor {
    fn next(&mut self) -> Result<Option<RawRecordBatches>, ScanError> {
        // Aborted records are never selected.
        Ok(self.steps.pop_front().flatten().map(|batches| RawRecordBatches { batches, aborted: Vec::new() }))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use strandline_common::ids::TopicPartition;
    use strandline_record::{BatchBuilder, BatchOptions, Codec, Compression};

    use super::*;

    /// Adds a compressed batch of ten records, of which the reader reads `offsets`.
    fn add(keeper: RecordKeeper, offsets: Range<Offset>) -> Option<RecordKeeper> {
        let base_offset = offsets.start / 10 * 10;
        let compression = Compression::new(Codec::Lz4);
        let mut builder = BatchBuilder::new(BatchOptions { base_offset, compression, ..BatchOptions::default() });
        for _ in 0..10 {
            builder.append(0, None, Some(&[0; 100]), std::iter::empty());
        }

        let partition = Arc::new(TopicPartition::new("t", 0));
        let end = offsets.end;
        let chunk = PartitionBatchRange { partition, range: offsets, bytes: builder.build().unwrap(), aborted: None };
        keeper.with_chunk(&chunk, end)
    }

    fn selection(offsets: &[Offset]) -> SelectedOffsetsByPartition {
        SelectedOffsetsByPartition::new([(0, offsets.to_vec())].into())
    }

    /// Returns the offsets that a reader gets, which skips the offsets that an earlier batch has covered.
    fn read(kept: &KeptRecords) -> Vec<Offset> {
        let mut cursor = kept.open(&[PartitionOffsetRange { partition: 0, start: 0, end: 100 }]);
        let mut offsets = Vec::new();
        let mut next_offset = 0;
        while let Some(chunk) = cursor.next().unwrap() {
            for batch in batches(&chunk.batches).map(Result::unwrap) {
                let body = batch.body(DECOMPRESSED_LIMIT).unwrap();
                offsets
                    .extend(body.iter().map(|record| record.unwrap().offset).filter(|offset| *offset >= next_offset));
                next_offset = batch.next_offset();
            }
        }
        offsets
    }

    #[test]
    fn pruning_keeps_the_records_that_are_not_indexed_yet() {
        let keeper = [0..10, 10..20, 20..30].into_iter().try_fold(RecordKeeper::default(), add).unwrap();
        let keeper = keeper.pruned(&selection(&[3, 4]), RecordPosition { partition: 0, offset: 12 }).unwrap();
        assert_eq!(read(&keeper.finish(&selection(&[4, 15, 25])).unwrap()), [4, 15, 25]);
    }

    #[test]
    fn a_batch_that_two_passes_share_yields_each_record_once() {
        let keeper = [0..5, 5..10].into_iter().try_fold(RecordKeeper::default(), add).unwrap();
        assert_eq!(read(&keeper.finish(&selection(&[1, 4, 5, 8])).unwrap()), [1, 4, 5, 8]);
    }

    #[test]
    fn nothing_is_kept_beyond_the_limit() {
        let small = || RecordKeeper { max_bytes: 500, ..RecordKeeper::default() };
        assert!(add(small(), 0..10).unwrap().finish(&selection(&[0, 1, 2, 3, 4, 5])).is_none());
        assert!((0..20).map(|batch| 10 * batch..10 * batch + 10).try_fold(small(), add).is_none());
    }
}
