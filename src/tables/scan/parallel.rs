//! Splits log chunks into parts and decodes the parts in parallel.

use std::num::NonZero;
use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::{Arc, LazyLock};
use std::thread;

use bytes::Bytes;
use parking_lot::Mutex;
use strandline_client::consumer::batch::AbortedProducers;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_log::DECOMPRESSED_LIMIT;
use strandline_record::{Batch, batches};

use super::ScanError;
use super::rows::ArrowRowsBuilder;

/// The maximum number of threads per scan. Beyond this, reading the log is the bottleneck.
const MAX_THREADS: usize = 16;

/// Consecutive record batches from one partition, and the offset range to read from them.
#[derive(Clone)]
pub(super) struct PartitionBatchRange {
    pub(super) partition: Arc<TopicPartition>,
    pub(super) range: Range<Offset>,
    pub(super) bytes: Bytes,
    pub(super) aborted: Option<AbortedProducers>,
}

/// The remaining byte and row capacity of a part.
pub(super) struct ParallelDecodeCapacity {
    pub(super) bytes: usize,
    pub(super) rows: usize,
}

impl ParallelDecodeCapacity {
    pub(super) fn is_exhausted(&self) -> bool {
        self.bytes == 0 || self.rows == 0
    }
}

/// Estimates decompressed sizes, from the compression ratio of the first compressed batch.
#[derive(Default)]
pub(super) struct BatchSizeEstimator {
    ratio: Option<usize>,
}

impl BatchSizeEstimator {
    fn decompressed_size(&mut self, batch: &Batch<'_>) -> usize {
        let stored = batch.size_in_bytes();
        if !batch.is_compressed() {
            return stored;
        }
        // A corrupt batch is reported later, when it is decoded.
        let measure = || batch.body(DECOMPRESSED_LIMIT).map_or(1, |body| (body.as_bytes().len() / stored).max(1));
        stored.saturating_mul(*self.ratio.get_or_insert_with(measure))
    }
}

/// The offsets of a range that its record batches cover.
pub(super) struct CoveredOffsets {
    /// The offset after the batches, within the range.
    pub(super) end: Offset,
    /// Whether compaction has removed any offset before `end`.
    pub(super) has_gaps: bool,
}

impl PartitionBatchRange {
    pub(super) fn covered_offsets(&self) -> CoveredOffsets {
        let unread = &self.range;
        let mut end = unread.start;
        let mut has_gaps = false;
        let valid_batches = batches(&self.bytes).map_while(Result::ok);
        for batch in valid_batches.filter(|batch| batch.next_offset() > unread.start) {
            let is_compacted = batch.record_count() <= batch.last_offset_delta();
            has_gaps |= end < unread.end && (end < batch.base_offset() || is_compacted);
            end = batch.next_offset().clamp(unread.start, unread.end);
        }
        CoveredOffsets { end, has_gaps }
    }

    /// Returns whether any record batch is compressed. Transaction markers never are.
    pub(super) fn is_compressed(&self) -> bool {
        batches(&self.bytes).map_while(Result::ok).any(|batch| batch.is_compressed())
    }

    pub(super) fn add_to(mut self, rows: &mut ArrowRowsBuilder<'_>) -> Result<(), ScanError> {
        rows.add_chunk(&self.partition, &self.bytes, self.range, self.aborted.as_mut())
    }

    /// Keeps enough record batches to fill `capacity`, and returns the rest, with the aborted transactions that are
    /// open or still to come at that point. If a corrupt batch is reached before `capacity` is full, the whole range is
    /// kept, so that decoding reports the corruption.
    pub(super) fn split_off(
        &mut self,
        capacity: &mut ParallelDecodeCapacity,
        sizes: &mut BatchSizeEstimator,
    ) -> Option<PartitionBatchRange> {
        let mut kept = 0;
        let mut aborted = self.aborted.clone();
        for batch in batches(&self.bytes).map_while(Result::ok) {
            if capacity.is_exhausted() {
                break;
            }
            if let Some(aborted) = &mut aborted {
                aborted.is_batch_aborted(&batch).ok()?;
            }
            kept += batch.size_in_bytes();
            capacity.bytes = capacity.bytes.saturating_sub(sizes.decompressed_size(&batch));
            capacity.rows = capacity.rows.saturating_sub(usize::try_from(batch.record_count()).unwrap_or(0));
        }

        if !capacity.is_exhausted() || kept == self.bytes.len() {
            return None;
        }
        let bytes = self.bytes.split_off(kept);
        Some(PartitionBatchRange { partition: self.partition.clone(), range: self.range.clone(), bytes, aborted })
    }
}

/// Returns the number of decoding threads.
pub(super) fn threads() -> usize {
    static THREADS: LazyLock<usize> =
        LazyLock::new(|| thread::available_parallelism().map_or(1, NonZero::get).min(MAX_THREADS));
    *THREADS
}

/// Converts all parts in parallel, on the calling thread and on helper threads. Returns the results in input order.
pub(super) fn map<P: Send, R: Send>(parts: Vec<P>, convert: impl Fn(P) -> R + Sync) -> Vec<R> {
    let extra_threads = threads().min(parts.len()).saturating_sub(1);
    let waiting = Mutex::new(parts.into_iter().enumerate());
    let next = || waiting.lock().next();
    let work = || std::iter::from_fn(next).map(|(index, part)| (index, convert(part))).collect::<Vec<_>>();

    let mut results = thread::scope(|scope| {
        // If a thread cannot be spawned, the remaining threads do its share of the work.
        let start = |_| thread::Builder::new().name("strandline-scan".to_owned()).spawn_scoped(scope, work).ok();
        let started: Vec<_> = (0..extra_threads).filter_map(start).collect();
        let mut results = work();
        results
            .extend(started.into_iter().flat_map(|handle| handle.join().unwrap_or_else(|panic| resume_unwind(panic))));
        results
    });

    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn map_returns_results_in_input_order() {
        for count in [0, 1, 2, 1_000] {
            assert_eq!(map((0..count).collect(), |part| part * 2), (0..count).map(|part| part * 2).collect::<Vec<_>>());
        }
    }
}
