//! Detects a busy or slow disk from write durations. Callers pass in monotonic times.

use std::collections::VecDeque;
use std::time::Duration;

use strandline_metrics::STALL;

/// The duration at which a write counts as slow.
const SLOW_WRITE: Duration = Duration::from_millis(250);
/// How long a slow write counts after it has completed.
const WINDOW: Duration = Duration::from_secs(30);
/// The minimum number of slow writes in the window for the disk to be considered slow.
const MIN_COUNT: u32 = 3;
/// The minimum total duration of those slow writes. Both thresholds must be met.
const MIN_TOTAL: Duration = Duration::from_secs(5);
/// The total duration of the stalled writes in the window at which the disk counts as busy. It is far below
/// [`MIN_TOTAL`], so that of several equally loaded disks, all are busy before the first is slow.
const BUSY_TOTAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct StalledWrite {
    ended_at: Duration,
    duration: Duration,
}

/// The writes in progress, and the recent stalled writes.
#[derive(Debug, Default)]
pub(super) struct DiskLatency {
    /// The start of each write in progress.
    pending_write_starts: Vec<Duration>,
    stalled_writes: VecDeque<StalledWrite>,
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
        if duration > STALL {
            while self.stalled_writes.pop_front_if(|write| now >= write.ended_at + WINDOW).is_some() {}
            self.stalled_writes.push_back(StalledWrite { ended_at: now, duration });
        }
    }

    /// Returns the age of the oldest write in progress.
    pub(super) fn longest_pending(&self, now: Duration) -> Duration {
        self.pending_write_starts.iter().min().map_or(Duration::ZERO, |began| now.saturating_sub(*began))
    }

    /// Returns the mean duration of the recent slow writes, if the disk is slow.
    pub(super) fn slow_write_time(&self, now: Duration) -> Option<Duration> {
        let slow_writes = self.recent_stalls(now).filter(|duration| *duration >= SLOW_WRITE);
        let count = u32::try_from(slow_writes.clone().count()).unwrap_or(u32::MAX);
        let total: Duration = slow_writes.sum();
        (count >= MIN_COUNT && total >= MIN_TOTAL).then(|| total / count)
    }

    /// Returns whether the disk is near its limit.
    pub(super) fn is_busy(&self, now: Duration) -> bool {
        self.recent_stalls(now).sum::<Duration>() >= BUSY_TOTAL
    }

    fn recent_stalls(&self, now: Duration) -> impl Iterator<Item = Duration> + Clone {
        let recent = self.stalled_writes.iter().filter(move |write| now < write.ended_at + WINDOW);
        recent.map(|write| write.duration)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_busy_after_a_second_of_stalls_until_window_expires() {
        for (millis, count, is_busy) in [(100, 10, true), (100, 9, false), (40, 500, false)] {
            let mut latency = DiskLatency::default();
            let mut now = Duration::ZERO;
            for _ in 0..count {
                let began = now;
                now += Duration::from_millis(millis);
                latency.end(began, now);
            }
            assert_eq!(latency.is_busy(now), is_busy);
            assert!(!latency.is_busy(now + WINDOW));
        }
    }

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
