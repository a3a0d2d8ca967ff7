//! When a round begins: a state machine without I/O. Times are those of a monotonic clock.
//!
//! Each round costs money. On average one begins per `bucket.journal.interval.ms`. Unused ones are saved, so that a short job
//! never waits for the pace, and neither does a large round.

use std::time::Duration;

/// How many unused rounds are saved.
const BURST_ROUNDS: u32 = 200;
/// A round with this many bytes is due even if no request waits, and is not paced.
const LARGE: u64 = 4 << 20;
/// How long a change waits if no request waits for it.
const UNAWAITED: Duration = Duration::from_secs(30);
/// A round waits until no file has changed for this long, so that requests that were sent together share it,
const QUIET: Duration = Duration::from_millis(3);
/// but for no longer than this.
const GATHERING: Duration = Duration::from_millis(25);
/// After a round with this many bytes, the next one waits until the producers have replaced the requests that it answered,
const FULL: u64 = 512 << 10;
/// but for no longer than this. Otherwise the five requests that a producer has in flight would stay split over two rounds.
const REFILLING: Duration = Duration::from_millis(60);

/// What the next round will store.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PendingUploadChanges {
    /// The times of the first and of the last change.
    changed: Option<(Duration, Duration)>,
    pub(crate) bytes: u64,
    /// Since when a request waits for the round, or it is large.
    needed: Option<Duration>,
    /// The round waits for this many bytes,
    expected_bytes: u64,
    /// until this time at the latest.
    expected_until: Duration,
}

impl PendingUploadChanges {
    pub(crate) fn has_changes(&self) -> bool {
        self.changed.is_some()
    }

    /// Records a change that adds this many bytes. Returns whether the round may be due earlier.
    pub(crate) fn change(&mut self, bytes: u64, now: Duration) -> bool {
        let is_first = self.changed.is_none();
        let reaches = |limit| self.bytes < limit && self.bytes + bytes >= limit;
        let becomes_large = reaches(LARGE);
        let is_refilled = reaches(self.expected_bytes);
        self.changed = Some((self.changed.map_or(now, |(first, _)| first), now));
        self.bytes += bytes;
        if becomes_large {
            self.need(now);
        }
        is_first || becomes_large || is_refilled
    }

    /// Records that the round before this one was confirmed, with this many bytes.
    pub(crate) fn follow(&mut self, confirmed_bytes: u64, now: Duration) {
        if confirmed_bytes >= FULL {
            // The new requests may be a little smaller than the answered ones.
            self.expected_bytes = self.bytes + confirmed_bytes / 8 * 7;
            self.expected_until = now + REFILLING;
        }
    }

    /// Records that a request waits. Returns whether the round may be due earlier.
    pub(crate) fn need(&mut self, now: Duration) -> bool {
        let is_first = self.needed.is_none();
        self.needed.get_or_insert(now);
        is_first
    }

    /// Records that the round that is starting serves all requests so far.
    pub(crate) fn clear_requests(&mut self) {
        self.needed = None;
    }

    /// Hands the changes to a round, and returns their size in bytes. Requests remain pending.
    pub(crate) fn take_changes(&mut self) -> u64 {
        let taken = std::mem::take(self);
        self.needed = taken.needed;
        taken.bytes
    }
}

/// The rounds that may begin.
#[derive(Debug)]
pub(crate) struct UploadScheduler {
    interval: Duration,
    /// When all rounds so far are paid for, at one per interval.
    paid_at: Duration,
}

impl UploadScheduler {
    pub(crate) fn new(interval: Duration) -> UploadScheduler {
        UploadScheduler { interval, paid_at: Duration::ZERO }
    }

    /// Returns when the next round is due; `None` if there is no reason for one. A round without changes sends no request.
    pub(crate) fn due(&self, pending: &PendingUploadChanges) -> Option<Duration> {
        let Some((first, last)) = pending.changed else { return pending.needed };
        let mut gathered = pending.needed.map_or(first + UNAWAITED, |needed| (last + QUIET).min(needed + GATHERING));
        if pending.bytes < pending.expected_bytes {
            gathered = gathered.max(pending.expected_until);
        }
        let allowed = self.paid_at.saturating_sub(self.interval.saturating_mul(BURST_ROUNDS - 1));
        Some(if pending.bytes >= LARGE { gathered } else { gathered.max(allowed) })
    }

    /// Records that a round with changes begins.
    pub(crate) fn begin(&mut self, now: Duration) {
        let max_paid_at = now.saturating_add(self.interval.saturating_mul(BURST_ROUNDS));
        self.paid_at = self.paid_at.max(now).saturating_add(self.interval).min(max_paid_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(250);

    /// Runs a round for a request at `now`, and returns when it begins.
    fn round(scheduler: &mut UploadScheduler, bytes: u64, now: Duration) -> Duration {
        let mut pending = PendingUploadChanges::default();
        pending.change(bytes, now);
        pending.need(now);
        let start = scheduler.due(&pending).unwrap();
        scheduler.begin(start);
        start
    }

    #[test]
    fn small_writes_use_the_burst_allowance_then_one_round_per_interval() {
        let mut scheduler = UploadScheduler::new(INTERVAL);
        let mut now = Duration::ZERO;
        for _ in 0..BURST_ROUNDS {
            let start = round(&mut scheduler, 1, now);
            assert_eq!(start, now + QUIET);
            now = start;
        }
        let mut rounds = 0;
        while now < Duration::from_secs(3600) {
            now = round(&mut scheduler, 1, now);
            rounds += 1;
        }
        assert_eq!(rounds, 4 * 3600);
        assert_eq!(round(&mut scheduler, LARGE, now), now + QUIET);
    }

    #[test]
    fn large_rounds_do_not_accumulate_rate_limit_debt() {
        let mut scheduler = UploadScheduler::new(INTERVAL);
        let now = (0..10_000).fold(Duration::ZERO, |now, _| round(&mut scheduler, LARGE, now));
        assert!(round(&mut scheduler, 1, now) <= now + INTERVAL);
    }

    #[test]
    fn unawaited_changes_are_due_after_a_fixed_delay() {
        let scheduler = UploadScheduler::new(INTERVAL);
        let mut pending = PendingUploadChanges::default();
        assert_eq!(scheduler.due(&pending), None);
        for second in 0..20 {
            pending.change(1, Duration::from_secs(second));
        }
        assert_eq!(scheduler.due(&pending), Some(UNAWAITED));
    }

    #[test]
    fn round_after_a_full_round_waits_briefly_for_new_requests() {
        let (scheduler, end) = (UploadScheduler::new(INTERVAL), Duration::from_secs(1));
        let waiting = |confirmed_bytes| {
            let mut pending = PendingUploadChanges::default();
            pending.change(1_000_000, Duration::ZERO);
            pending.need(Duration::ZERO);
            pending.follow(confirmed_bytes, end);
            pending
        };
        assert_eq!(scheduler.due(&waiting(FULL - 1)), Some(QUIET));
        let mut pending = waiting(4_000_000);
        for _ in 0..3 {
            pending.change(1_000_000, end);
            assert_eq!(scheduler.due(&pending), Some(end + REFILLING));
        }
        assert!(pending.change(1_000_000, end));
        assert!(scheduler.due(&pending) <= Some(end));
    }

    #[test]
    fn continuous_changes_delay_a_round_only_briefly() {
        let mut pending = PendingUploadChanges::default();
        pending.need(Duration::ZERO);
        for millis in 0..100 {
            pending.change(1, Duration::from_millis(millis));
        }
        assert_eq!(UploadScheduler::new(INTERVAL).due(&pending), Some(GATHERING));
    }
}
