//! The unsent batches of one partition. The accumulator appends records to them, and the sender takes them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_record::BatchBuilder;

use super::delivery::BatchDeliveryHandle;
use super::repartition::{PinnedRecords, TopicLayout};

/// The recent compression ratio of a topic's batches, stored as the bits of an `f32`.
#[derive(Debug)]
pub(super) struct CompressionRatio(AtomicU32);

/// The unsent batches of one partition.
#[derive(Debug)]
pub struct UnsentBatchQueue {
    pub(crate) topic: Arc<str>,
    pub(crate) partition: i32,
    pub(super) inner: Mutex<UnsentBatchQueueState>,
    /// The index of the sender's state for this partition.
    pub(crate) slot: OnceLock<usize>,
    /// The topic for which the records were partitioned.
    pub(super) layout: Mutex<TopicLayout>,
    /// Whether the topic was recreated without this partition.
    pub(super) is_deleted: AtomicBool,
    /// The uncompressed size at which a batch is full, or 0 for `batch.size`. The sender sets it.
    pub(super) size_limit: AtomicUsize,
    compression_ratio: Arc<CompressionRatio>,
}

#[derive(Debug, Default)]
pub(super) struct UnsentBatchQueueState {
    pub(super) open_batch: Option<UnsentBatch>,
    pub(super) full_batches: VecDeque<UnsentBatch>,
    pub(super) is_in_ready_list: bool,
}

/// A batch that was not sent yet.
pub(crate) struct UnsentBatch {
    pub(crate) builder: BatchBuilder,
    pub(crate) delivery: Arc<BatchDeliveryHandle>,
    pub(crate) pinned: PinnedRecords,
    /// The monotonic time at which the batch was created.
    pub(crate) created_at: Duration,
    /// The bytes of buffer memory reserved for the batch.
    pub(crate) reserved_bytes: usize,
    /// The size at which the batch is full.
    pub(super) size_limit: usize,
}

impl std::fmt::Debug for UnsentBatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UnsentBatch").field("records", &self.builder.record_count()).finish_non_exhaustive()
    }
}

impl CompressionRatio {
    pub(super) fn new() -> CompressionRatio {
        CompressionRatio(AtomicU32::new(1f32.to_bits()))
    }

    pub(super) fn get(&self) -> f32 {
        f32::from_bits(self.0.load(Ordering::Relaxed))
    }

    fn record(&self, uncompressed: usize, compressed: usize) {
        let seen = compressed as f32 / uncompressed.max(1) as f32;
        let known = self.get();
        // The estimate falls slowly but rises immediately, because an oversized batch costs more than an underfilled
        // one.
        let next = if seen > known { seen } else { known * 0.9 + seen * 0.1 };
        self.0.store(next.clamp(0.02, 1.2).to_bits(), Ordering::Relaxed);
    }
}

impl UnsentBatchQueue {
    pub(super) fn new(
        topic: Arc<str>,
        partition: i32,
        layout: TopicLayout,
        compression_ratio: Arc<CompressionRatio>,
    ) -> UnsentBatchQueue {
        let (inner, slot, is_deleted, size_limit) = Default::default();
        let layout = Mutex::new(layout);
        UnsentBatchQueue { topic, partition, inner, slot, layout, is_deleted, size_limit, compression_ratio }
    }

    /// Adds a batch behind the full ones. Returns whether the queue must be added to the sender's ready list.
    pub(super) fn push_full(&self, batch: UnsentBatch) -> bool {
        let mut inner = self.inner.lock();
        debug_assert!(inner.open_batch.is_none(), "the batch would overtake the open one");
        inner.full_batches.push_back(batch);
        !std::mem::replace(&mut inner.is_in_ready_list, true)
    }

    /// Returns the next batch to send at `now`: a full one, or the open one if it has waited for `linger` or
    /// `skips_linger` is set.
    pub(crate) fn take(&self, now: Duration, linger: Duration, skips_linger: bool) -> Option<UnsentBatch> {
        let mut inner = self.inner.lock();
        if let Some(full) = inner.full_batches.pop_front() {
            return Some(full);
        }
        inner.open_batch.take_if(|open| skips_linger || now >= open.created_at + linger)
    }

    /// Merges the waiting batches into `first`, up to the size limit. They exist if the limit was lower when their
    /// records were appended. Returns the merged batches' delivery handles, which then point to the handle of `first`.
    pub(crate) fn coalesce(&self, first: &mut UnsentBatch) -> Vec<Arc<BatchDeliveryHandle>> {
        let size_limit = self.size_limit.load(Ordering::Relaxed);
        let mut joined = Vec::new();
        // Copying outside the lock is safe, because only the sender removes batches.
        while let Some(next) = self.take_within(size_limit.saturating_sub(first.builder.uncompressed_size())) {
            let start = first.builder.record_count().unsigned_abs();
            // The records' offset and timestamp deltas may need more bytes in the merged batch.
            if !first.builder.append_all(&next.builder, size_limit) {
                self.inner.lock().full_batches.push_front(next);
                break;
            }

            first.pinned.append(&next.pinned, start);
            first.reserved_bytes += next.reserved_bytes;
            first.delivery.set_records(first.builder.record_count().unsigned_abs());
            next.delivery.merge_into(&first.delivery, start);
            joined.push(next.delivery);
        }
        joined
    }

    /// Takes the oldest batch, full or open, unless it is larger than `max_bytes`.
    fn take_within(&self, max_bytes: usize) -> Option<UnsentBatch> {
        let fits = |batch: &mut UnsentBatch| batch.builder.uncompressed_size() <= max_bytes;
        let mut inner = self.inner.lock();
        if inner.full_batches.is_empty() {
            inner.open_batch.take_if(fits)
        } else {
            inner.full_batches.pop_front_if(fits)
        }
    }

    /// Returns whether more records are waiting than fit one batch.
    pub(crate) fn has_backlog(&self) -> bool {
        let inner = self.inner.lock();
        inner.full_batches.len() + usize::from(inner.open_batch.is_some()) > 1
    }

    /// Returns the time at which [`UnsentBatchQueue::take`] will return a batch. If the queue is empty, marks it as off
    /// the sender's list and returns `None`.
    pub(crate) fn next_batch_at(&self, linger: Duration, skips_linger: bool) -> Option<Duration> {
        let mut inner = self.inner.lock();
        if !inner.full_batches.is_empty() || (skips_linger && inner.open_batch.is_some()) {
            return Some(Duration::ZERO);
        }
        match &inner.open_batch {
            Some(open) => Some(open.created_at + linger),
            None => {
                inner.is_in_ready_list = false;
                None
            }
        }
    }

    /// Updates the topic's compression ratio after a batch.
    pub(crate) fn record_compression_ratio(&self, uncompressed: usize, compressed: usize) {
        self.compression_ratio.record(uncompressed, compressed);
    }

    /// Takes the batches that were created before `oldest`.
    pub(crate) fn take_older(&self, oldest: Duration) -> Vec<UnsentBatch> {
        let mut inner = self.inner.lock();
        let mut old = Vec::new();
        while inner.full_batches.front().is_some_and(|batch| batch.created_at < oldest) {
            old.extend(inner.full_batches.pop_front());
        }
        if inner.full_batches.is_empty() {
            old.extend(inner.open_batch.take_if(|open| open.created_at < oldest));
        }
        old
    }

    /// Returns when the oldest batch was created.
    pub(crate) fn oldest_created_at(&self) -> Option<Duration> {
        let inner = self.inner.lock();
        inner.full_batches.front().or(inner.open_batch.as_ref()).map(|batch| batch.created_at)
    }
}
