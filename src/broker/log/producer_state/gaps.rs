//! Makes sequence gaps retriable for a short period after a leader change, before Kafka's usual rules apply.
//!
//! librdkafka has one thread per broker, and the new leader's thread can send a later batch before the old leader's
//! thread has requeued the earlier batches. Under Kafka's rules, a known producer then gets
//! OUT_OF_ORDER_SEQUENCE_NUMBER, bumps its epoch and duplicates its stored but unacknowledged batches. For an unknown
//! producer, the later batch is accepted and the earlier batches are lost. On a retriable error, librdkafka instead
//! resends the batches in order under the same epoch.

use std::collections::BTreeMap;

use strandline_common::ids::{ProducerId, Timestamp};

/// How long gaps are retriable. librdkafka waits a minute for a hung leader (`socket.timeout.ms`) before it requeues,
/// and may then need more time to find the new leader.
const WINDOW_MS: i64 = 120_000;
/// The maximum number of retriable gaps between two appends by a producer. If the gap is permanent, as after an unclean
/// election or producer state expiration, a producer with `retries=3` still has one retry left.
const MAX_RETRIES: u8 = 2;
/// The maximum number of producers whose retries are tracked. Kafka's usual rules apply to any others.
const MAX_PRODUCERS: usize = 1024;

/// The period after a leader change in which sequence gaps are retriable. The default window is closed.
#[derive(Debug, Default)]
pub(crate) struct GapRetryWindow {
    /// The time of the leader change.
    start: Timestamp,
    duration_ms: u64,
    /// The number of retriable errors returned to each producer since its last append.
    retries: BTreeMap<ProducerId, u8>,
}

impl GapRetryWindow {
    /// Opens a window. Its duration is capped so that it closes before a producer that writes to the new leader can
    /// expire.
    pub(crate) fn open(start: Timestamp, producer_expiration_ms: i64) -> GapRetryWindow {
        let duration_ms = WINDOW_MS.min(producer_expiration_ms).unsigned_abs();
        GapRetryWindow { start, duration_ms, retries: BTreeMap::new() }
    }

    /// Returns whether a producer should retry a batch that has `sequence` instead of `expected`.
    pub(crate) fn is_retriable(&self, producer_id: ProducerId, sequence: i32, expected: i32, now: Timestamp) -> bool {
        // Sequences wrap from `i32::MAX` to 0.
        let skipped = sequence.wrapping_sub(expected) & i32::MAX;
        let is_ahead = (1..=i32::MAX / 2).contains(&skipped);

        let has_retries_left = match self.retries.get(&producer_id) {
            Some(retries) => *retries < MAX_RETRIES,
            None => self.retries.len() < MAX_PRODUCERS,
        };
        self.is_open(now) && is_ahead && has_retries_left
    }

    /// Records that a producer was asked to retry.
    pub(crate) fn record_retry(&mut self, producer_id: ProducerId) {
        *self.retries.entry(producer_id).or_default() += 1;
    }

    /// Records that a producer's batch was appended.
    pub(crate) fn record_append(&mut self, producer_id: ProducerId) {
        self.retries.remove(&producer_id);
    }

    /// Forgets all producers if the window has closed.
    pub(crate) fn expire(&mut self, now: Timestamp) {
        if !self.is_open(now) {
            *self = GapRetryWindow::default();
        }
    }

    /// Returns whether gaps can be retriable at `now`.
    pub(crate) fn is_open(&self, now: Timestamp) -> bool {
        // A clock that is set back must not keep the window open indefinitely.
        now.abs_diff(self.start) < self.duration_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_closes_and_drops_producers_that_never_retry() {
        for (expiration_ms, duration_ms) in [(86_400_000, WINDOW_MS), (3_000, 3_000)] {
            let mut window = GapRetryWindow::open(0, expiration_ms);
            window.record_retry(7);

            window.expire(duration_ms - 1);
            assert_eq!(window.retries.len(), 1);
            assert!(window.is_retriable(7, 1, 0, duration_ms - 1));
            assert!(!window.is_retriable(7, 1, 0, duration_ms));
            assert!(!window.is_retriable(7, 1, 0, -duration_ms));

            window.expire(duration_ms);
            assert!(window.retries.is_empty());
        }
    }
}
