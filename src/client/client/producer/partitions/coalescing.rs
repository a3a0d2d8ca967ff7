//! Coalesces batches that are waiting for a slow broker, such as a distant broker or one backed by an object store.
//!
//! At most five requests are in flight, each with one batch per partition. At 100 ms per response, 16 KiB batches carry
//! less than 1 MB/s.
//!
//! Rules:
//! - Batches are coalesced only if `batch.size` is not set, `acks` is not 0, and the topic's limits are known (see the
//!   `batch_size` module).
//! - Only full batches are coalesced, at the moment the first is sent, so no record is delayed.
//! - The size grows after each slow response. It shrinks after a very slow response, because bandwidth may be the
//!   bottleneck.
//! - After a batch is rejected as too large, the limit drops to half of that batch's size.
//! - A fast response disables coalescing until the next slow one. A throttled response disables it permanently.
//!
//! With a fast broker no batches wait, but a request per 16 KiB is expensive in CPU time. So once a partition has
//! filled many batches, a batch that directly follows a full batch is allocated larger. It is still sent after
//! `linger.ms`.

use std::ops::Range;
use std::time::Duration;

/// The response times that count as slow. Anything longer counts as very slow.
const SLOW: Range<Duration> = Duration::from_millis(20)..Duration::from_secs(1);
/// The coalesced size after the first slow response. `FACTOR` scales it after each later one.
const INITIAL_COALESCED_BYTES: usize = 64 << 10;
const FACTOR: usize = 4;
/// The number of full batches after which a partition counts as busy.
const BUSY_AFTER: usize = 64;
/// The largest batch for a busy partition. It stays below glibc's threshold for allocating with `mmap`.
const LARGEST_BUSY: usize = 120_000;

/// The adaptive size limit for one partition's coalesced batches.
#[derive(Debug, Default)]
pub(super) struct BatchCoalescingLimit {
    /// The size suggested by recent response times.
    target_size: usize,
    /// The largest coalesced batch allowed: `None` until requested, and 0 while the request is pending or if the
    /// topic's limits are unknown.
    limit: Option<usize>,
    was_throttled: bool,
    /// Whether the last response was fast.
    is_fast: bool,
    full_batches: usize,
}

impl BatchCoalescingLimit {
    /// Returns the maximum size of a coalesced batch.
    pub(super) fn size(&self) -> usize {
        self.target_size.min(self.limit.unwrap_or(0))
    }

    /// Adapts the size to a response's latency and to whether a quota throttled the producer.
    pub(super) fn on_response(&mut self, took: Duration, is_throttled: bool) {
        self.was_throttled |= is_throttled;
        self.is_fast = took < SLOW.start && !self.was_throttled;
        self.target_size = if self.was_throttled || took < SLOW.start {
            0
        } else if SLOW.contains(&took) {
            self.size().saturating_mul(FACTOR).max(INITIAL_COALESCED_BYTES)
        } else {
            self.size() / FACTOR
        };
    }

    pub(super) fn count_full_batch(&mut self) {
        self.full_batches = self.full_batches.saturating_add(1);
    }

    fn is_busy(&self) -> bool {
        self.is_fast && self.full_batches >= BUSY_AFTER
    }

    /// Returns the size for a batch that directly follows a full batch, or 0 for `batch.size`.
    pub(super) fn busy_size(&self) -> usize {
        if self.is_busy() { LARGEST_BUSY.min(self.limit.unwrap_or(0) / 4) } else { 0 }
    }

    /// Returns whether the limit must be requested. `has_backlog` returns whether full batches are waiting.
    pub(super) fn needs_size_limit(&self, has_backlog: impl FnOnce() -> bool) -> bool {
        self.limit.is_none() && (self.is_busy() || self.target_size > 0 && has_backlog())
    }

    /// Lowers the limit after the broker has rejected a batch of this size.
    pub(super) fn record_too_large(&mut self, bytes: usize) {
        self.limit = self.limit.map(|limit| limit.min(bytes / 2));
    }

    pub(super) fn set_limit(&mut self, limit: usize) {
        self.limit = Some(limit);
    }
}
