//! Joins the batches that wait for a slow broker, such as a distant one or one whose data dir is in an object store.
//!
//! Five requests are in flight, each with one batch of a partition. If an answer takes a tenth of a second, batches of 16 KiB
//! carry less than 1 MB/s.
//!
//! Rules
//!   - Batches are joined only if `batch.size` is not set, `acks` is not 0, and the topic's limits were read (`batch_size`).
//!   - Only full batches are joined, when the first of them is sent. So no record waits longer.
//!   - The size grows after each slow answer. It shrinks after a very slow one, because the link may limit the rate.
//!   - Nothing is joined after a quick answer, or ever after one with a quota's delay.

use std::ops::Range;
use std::time::Duration;

/// The times of a slow answer.
const SLOW: Range<Duration> = Duration::from_millis(20)..Duration::from_secs(1);
/// The size after the first slow answer, and the factor by which it changes.
const FIRST: usize = 64 << 10;
const FACTOR: usize = 4;

/// How large the joined batches of one partition may be.
#[derive(Debug, Default)]
pub(super) struct Joining {
    /// The size that the answers suggest,
    wanted: usize,
    /// and the largest one that the topic takes. It is 0 while it is requested, and `None` before.
    limit: Option<usize>,
    was_throttled: bool,
}

impl Joining {
    /// Returns the size up to which batches are joined.
    pub(super) fn size(&self) -> usize {
        self.wanted.min(self.limit.unwrap_or(0))
    }

    /// Notes how long an answer took, and whether a quota delays the producer.
    pub(super) fn answered(&mut self, took: Duration, is_throttled: bool) {
        self.was_throttled |= is_throttled;
        self.wanted = if self.was_throttled || took < SLOW.start {
            0
        } else if SLOW.contains(&took) {
            self.size().saturating_mul(FACTOR).max(FIRST)
        } else {
            self.size() / FACTOR
        };
    }

    /// Returns whether the limit must be requested, if full batches wait.
    pub(super) fn lacks_limit(&self) -> bool {
        self.wanted > 0 && self.limit.is_none()
    }

    pub(super) fn set_limit(&mut self, limit: usize) {
        self.limit = Some(limit);
    }
}
