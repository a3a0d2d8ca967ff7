//! Joins the batches that wait for a slow broker, such as a distant one or one whose data dir is in an object store.
//!
//! Five requests are in flight, each with one batch of a partition. If an answer takes a tenth of a second, batches of 16 KiB
//! carry less than 1 MB/s.
//!
//! Rules
//!   - Batches are joined only if `batch.size` is not set, `acks` is not 0, and the topic's limits are known (`batch_size`).
//!   - Only full batches are joined, when the first of them is sent. So no record waits longer.
//!   - The size grows after each slow answer. It shrinks after a very slow one, because the link may limit the rate.
//!   - After a batch is rejected as too large, the limit is half its size.
//!   - Nothing is joined after a quick answer, or ever after one with a quota's delay.
//!
//! With a fast broker no batches wait, but a request per 16 KiB is expensive in CPU time. So once a partition has filled many
//! batches, a batch that directly follows a full batch is allocated larger. It is still sent after `linger.ms`.

use std::ops::Range;
use std::time::Duration;

/// The times of a slow answer.
const SLOW: Range<Duration> = Duration::from_millis(20)..Duration::from_secs(1);
/// The size after the first slow answer, and the factor by which it changes.
const INITIAL_COALESCED_BYTES: usize = 64 << 10;
const FACTOR: usize = 4;
/// The number of full batches after which a partition counts as busy.
const BUSY_AFTER: usize = 64;
/// The largest batch for a busy partition. It stays below glibc's threshold for allocating with `mmap`.
const LARGEST_BUSY: usize = 120_000;

/// How large the joined batches of one partition may be.
#[derive(Debug, Default)]
pub(super) struct BatchCoalescingLimit {
    /// The size that the answers suggest,
    wanted: usize,
    /// and the largest one that the topic takes. It is 0 while it is requested, and `None` before.
    limit: Option<usize>,
    was_throttled: bool,
    /// Whether the last response was fast.
    is_fast: bool,
    full_batches: usize,
}

impl BatchCoalescingLimit {
    /// Returns the size up to which batches are joined.
    pub(super) fn size(&self) -> usize {
        self.wanted.min(self.limit.unwrap_or(0))
    }

    /// Notes how long an answer took, and whether a quota delays the producer.
    pub(super) fn answered(&mut self, took: Duration, is_throttled: bool) {
        self.was_throttled |= is_throttled;
        self.is_fast = took < SLOW.start && !self.was_throttled;
        self.wanted = if self.was_throttled || took < SLOW.start {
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
    pub(super) fn lacks_limit(&self, has_backlog: impl FnOnce() -> bool) -> bool {
        self.limit.is_none() && (self.is_busy() || self.wanted > 0 && has_backlog())
    }

    /// Lowers the limit after the broker has rejected a batch of this size.
    pub(super) fn record_too_large(&mut self, bytes: usize) {
        self.limit = self.limit.map(|limit| limit.min(bytes / 2));
    }

    pub(super) fn set_limit(&mut self, limit: usize) {
        self.limit = Some(limit);
    }
}
