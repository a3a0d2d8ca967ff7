//! The size limit of one partition's batches.
//!
//! At most five requests are in flight, each with one batch per partition, so the batch size determines the throughput.
//! Unless `batch.size` is set, all records that are waiting for a partition go out in one batch, up to the smallest of:
//! - what the topic and its brokers accept (see the `topic_limits` module);
//! - half of a batch that was rejected as too large;
//! - what the link carries in two seconds, including the time for which a quota throttles the producer;
//! - four times the largest batch that was acknowledged. A quota allows a first burst without throttling, so one quick
//!   response does not show that a much larger request is safe.
//!
//! All sizes are uncompressed, so a batch fits even if its records turn out to be incompressible.

use std::time::Duration;

use crate::link_estimate::LinkEstimate;

/// How many times larger than any acknowledged batch a batch may be.
const GROWTH_FACTOR: usize = 4;
/// How long a topic's limit is used before it is requested again.
const TOPIC_LIMIT_MAX_AGE: Duration = Duration::from_mins(5);

/// The state from which a partition's batch size limit is derived.
#[derive(Debug, Default)]
pub(super) struct BatchSizeLimit {
    /// What the topic and its brokers accept, or 0 while that is unknown.
    topic_limit: usize,
    /// When the topic's limit may be requested again, on the monotonic clock.
    topic_limit_expires_at: Duration,
    smallest_rejected: Option<usize>,
    largest_acknowledged: usize,
    link: LinkEstimate,
}

impl BatchSizeLimit {
    /// Returns the initial state for another partition of the same topic, which may have a different leader.
    pub(super) fn for_sibling(&self) -> BatchSizeLimit {
        BatchSizeLimit { largest_acknowledged: 0, link: LinkEstimate::default(), ..*self }
    }

    /// Returns the limit. `batch.size` applies if it is larger.
    pub(super) fn bytes(&self) -> usize {
        let below_rejected = self.smallest_rejected.map_or(usize::MAX, |rejected| rejected / 2);
        let tested = self.largest_acknowledged.saturating_mul(GROWTH_FACTOR);
        self.topic_limit.min(below_rejected).min(self.link.bytes()).min(tested)
    }

    /// Records that a batch of this size was written. `elapsed` includes the throttle time that it has caused.
    pub(super) fn on_acknowledged(&mut self, bytes: usize, elapsed: Duration) {
        self.largest_acknowledged = self.largest_acknowledged.max(bytes);
        self.link.record_transfer(bytes, elapsed);
    }

    /// Records that the broker has rejected a batch of this size as too large.
    pub(super) fn on_too_large(&mut self, bytes: usize) {
        self.smallest_rejected = Some(self.smallest_rejected.map_or(bytes, |rejected| rejected.min(bytes)));
    }

    pub(super) fn is_topic_limit_expired(&self, now: Duration) -> bool {
        now >= self.topic_limit_expires_at
    }

    pub(super) fn on_topic_limit_requested(&mut self, now: Duration) {
        self.topic_limit_expires_at = now + TOPIC_LIMIT_MAX_AGE;
    }

    pub(super) fn set_topic_limit(&mut self, bytes: usize) {
        self.topic_limit = bytes;
    }
}
