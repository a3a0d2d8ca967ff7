//! Computes pauses for lagging partitions, so that a broker that catches up leaves CPU time to current producers and
//! consumers.
//!
//! The pauses depend on the work: lagging partitions pause for as long as their task has worked on them. On a busy
//! machine the same work takes longer, and so does the pause. A broker that only catches up still does so half of the
//! time. (Longer pauses were tested next to a producer at full speed. It lost as much throughput, and for longer. Kafka
//! has no such pauses. For the operator's throttle, KIP-73, see [`throttle`](super::throttle).)
//!
//! This module reads no clock. The caller passes the time that it worked, and gets the time to pause.

use std::time::Duration;

/// Shorter pauses are combined, because timers are not that precise.
const MIN_PAUSE: Duration = Duration::from_millis(2);
/// The minimum work for each lagging partition before a pause. Removing it from the fetch session and adding it again
/// is work too, and should be a small part of the total.
const MIN_WORK_PER_PARTITION: Duration = Duration::from_micros(20);

/// The state of one task.
#[derive(Debug, Default)]
pub(super) struct FollowerCatchUpThrottle {
    /// How long the task has worked on lagging partitions since the last pause.
    worked: Duration,
}

impl FollowerCatchUpThrottle {
    /// Adds time that was spent on a lagging partition.
    pub(super) fn worked(&mut self, took: Duration) {
        self.worked += took;
    }

    /// Returns how long the `lagging` partitions must pause now, if a pause is due.
    pub(super) fn due(&mut self, lagging: usize) -> Option<Duration> {
        let each = MIN_WORK_PER_PARTITION.saturating_mul(u32::try_from(lagging).unwrap_or(u32::MAX));
        (self.worked >= MIN_PAUSE.max(each)).then(|| std::mem::take(&mut self.worked))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn lagging_partitions_pause_as_long_as_they_were_processed() {
        let mut pauses = FollowerCatchUpThrottle::default();
        pauses.worked(MS);
        // Too short for a timer, but added to the next pause.
        assert_eq!(pauses.due(1), None);
        pauses.worked(2 * MS);
        assert_eq!(pauses.due(1), Some(3 * MS));
        assert_eq!(pauses.due(1), None);
    }

    #[test]
    fn more_lagging_partitions_mean_longer_work_between_pauses() {
        let mut pauses = FollowerCatchUpThrottle::default();
        pauses.worked(19 * MS);
        assert_eq!(pauses.due(1_000), None);
        pauses.worked(MS);
        assert_eq!(pauses.due(1_000), Some(20 * MS));
    }
}
