//! Computes pauses for lagging partitions, so that a broker that is catching up leaves CPU time for producers and
//! consumers.
//!
//! Lagging partitions pause for as long as their task has spent on them. On a busy machine the same work takes longer,
//! and so does the pause. An otherwise idle broker still spends half of its time catching up. Longer pauses do not
//! help: in tests, a producer at full speed lost just as much throughput, and for longer. Kafka has no such pauses. For
//! operator-configured throttling (KIP-73), see [`throttle`](super::throttle).
//!
//! This module reads no clock: the caller reports the time worked and receives the time to pause.

use std::time::Duration;

/// The minimum pause. Shorter pauses accumulate, because timers are not precise enough for them.
const MIN_PAUSE: Duration = Duration::from_millis(2);
/// The minimum work per lagging partition between pauses. This amortizes the cost of removing the partition from the
/// fetch session and adding it back.
const MIN_WORK_PER_PARTITION: Duration = Duration::from_micros(20);

/// The pause accounting of one fetcher task.
#[derive(Debug, Default)]
pub(super) struct FollowerCatchUpThrottle {
    /// How long the task has worked on lagging partitions since the last pause.
    work_time: Duration,
}

impl FollowerCatchUpThrottle {
    /// Adds time that was spent on a lagging partition.
    pub(super) fn record_work(&mut self, took: Duration) {
        self.work_time += took;
    }

    /// Returns how long the `lagging` partitions must pause now, if a pause is due.
    pub(super) fn take_due_pause(&mut self, lagging: usize) -> Option<Duration> {
        let min_work = MIN_WORK_PER_PARTITION.saturating_mul(u32::try_from(lagging).unwrap_or(u32::MAX));
        (self.work_time >= MIN_PAUSE.max(min_work)).then(|| std::mem::take(&mut self.work_time))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn lagging_partitions_pause_as_long_as_they_were_processed() {
        let mut pauses = FollowerCatchUpThrottle::default();
        pauses.record_work(MS);
        // Too short for a timer, but added to the next pause.
        assert_eq!(pauses.take_due_pause(1), None);
        pauses.record_work(2 * MS);
        assert_eq!(pauses.take_due_pause(1), Some(3 * MS));
        assert_eq!(pauses.take_due_pause(1), None);
    }

    #[test]
    fn more_lagging_partitions_mean_longer_work_between_pauses() {
        let mut pauses = FollowerCatchUpThrottle::default();
        pauses.record_work(19 * MS);
        assert_eq!(pauses.take_due_pause(1_000), None);
        pauses.record_work(MS);
        assert_eq!(pauses.take_due_pause(1_000), Some(20 * MS));
    }
}
