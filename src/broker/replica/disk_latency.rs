//! Detects a slow disk from write durations. Callers pass in monotonic times.

use std::collections::VecDeque;
use std::time::Duration;

/// The duration at which a write counts as slow.
const SLOW_WRITE: Duration = Duration::from_millis(250);
/// How long a slow write counts after it has completed.
const WINDOW: Duration = Duration::from_secs(30);
/// The minimum number of slow writes in the window for the disk to be considered slow.
const MIN_COUNT: u32 = 3;
/// The minimum total duration of those slow writes. Both thresholds must be met.
const MIN_TOTAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct SlowWrite {
    ended_at: Duration,
    duration: Duration,
}

/// The writes in progress, and the recent slow writes.
#[derive(Debug, Default)]
pub(super) struct DiskLatency {
    /// The start of each write in progress.
    pending_write_starts: Vec<Duration>,
    /// The end and the duration of each slow write.
    slow_writes: VecDeque<SlowWrite>,
}

impl DiskLatency {
    pub(super) fn begin(&mut self, now: Duration) {
        self.pending_write_starts.push(now);
    }

    pub(super) fn end(&mut self, began: Duration, now: Duration) {
        if let Some(position) = self.pending_write_starts.iter().position(|start| *start == began) {
            self.pending_write_starts.swap_remove(position);
        }

        let duration = now.saturating_sub(began);
        if duration >= SLOW_WRITE {
            self.slow_writes.retain(|write| now < write.ended_at + WINDOW);
            self.slow_writes.push_back(SlowWrite { ended_at: now, duration });
        }
    }

    /// Returns the age of the oldest write in progress.
    pub(super) fn longest_pending(&self, now: Duration) -> Duration {
        self.pending_write_starts.iter().min().map_or(Duration::ZERO, |began| now.saturating_sub(*began))
    }

    /// Returns the mean duration of the recent slow writes, if the disk is slow.
    pub(super) fn slow_write_time(&self, now: Duration) -> Option<Duration> {
        let recent = self.slow_writes.iter().filter(|write| now < write.ended_at + WINDOW);
        let count = u32::try_from(recent.clone().count()).unwrap_or(u32::MAX);
        let total: Duration = recent.map(|write| write.duration).sum();
        (count >= MIN_COUNT && total >= MIN_TOTAL).then(|| total / count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_slow_after_repeated_slow_writes_until_window_expires() {
        for (millis, count, is_slow) in
            [(2_000, 3, true), (300, 17, true), (300, 16, false), (9_000, 2, false), (200, 99, false)]
        {
            let duration = Duration::from_millis(millis);
            let mut latency = DiskLatency::default();
            let mut now = Duration::ZERO;
            for _ in 0..count {
                latency.begin(now);
                assert_eq!(latency.longest_pending(now + duration), duration);
                latency.end(now, now + duration);
                now += duration;
            }
            assert_eq!(latency.slow_write_time(now), is_slow.then_some(duration));
            assert_eq!(latency.slow_write_time(now + WINDOW), None);
        }
    }
}
