//! Decides when the next upload round starts. Performs no I/O, and all times come from a monotonic clock.
//!
//! Each round costs money, so a token bucket limits the average rate to one round per `bucket.journal.interval.ms`. The
//! burst allowance keeps short jobs from being throttled, and large rounds are exempt.

use std::time::Duration;

/// Token bucket capacity, in rounds.
const BURST_ROUNDS: u32 = 200;
/// A round with this many bytes is due even if no request is waiting, and is not rate limited.
const LARGE: u64 = 4 << 20;
/// The upload delay for changes that no request is waiting for.
const UNAWAITED: Duration = Duration::from_secs(30);
/// A round waits until no file has changed for this long, so that requests sent together share the round.
const QUIET: Duration = Duration::from_millis(3);
/// The maximum time that a round waits for [`QUIET`].
const GATHERING: Duration = Duration::from_millis(25);
/// After a round of at least this many bytes, the next round waits for producers to replace the requests that were just
/// acknowledged. Otherwise, a producer's five in-flight requests would stay split across two rounds.
const FULL: u64 = 512 << 10;
/// The maximum wait for replacement requests after a [`FULL`] round.
const REFILLING: Duration = Duration::from_millis(60);

#[derive(Debug, Clone, Copy)]
struct ChangeTimes {
    first: Duration,
    last: Duration,
}

/// The changes and requests that are waiting for the next round.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PendingUploadChanges {
    change_times: Option<ChangeTimes>,
    pub(crate) bytes: u64,
    /// When a request first waited for the round, or the round became [`LARGE`].
    needed_since: Option<Duration>,
    /// The round is delayed until this many bytes are pending.
    expected_bytes: u64,
    /// The deadline for reaching `expected_bytes`.
    expected_until: Duration,
}

impl PendingUploadChanges {
    pub(crate) fn has_changes(&self) -> bool {
        self.change_times.is_some()
    }

    /// Records a change that adds this many bytes. Returns whether the round may be due earlier.
    pub(crate) fn record_change(&mut self, bytes: u64, now: Duration) -> bool {
        let is_first = self.change_times.is_none();
        let reaches = |limit| self.bytes < limit && self.bytes + bytes >= limit;
        let becomes_large = reaches(LARGE);
        let is_refilled = reaches(self.expected_bytes);

        let first = self.change_times.map_or(now, |times| times.first);
        self.change_times = Some(ChangeTimes { first, last: now });
        self.bytes += bytes;
        if becomes_large {
            self.record_waiter(now);
        }
        is_first || becomes_large || is_refilled
    }

    /// Records that the previous round was confirmed. If that round was [`FULL`], the next one waits for a similar
    /// amount of new data.
    pub(crate) fn record_confirmed_round(&mut self, confirmed_bytes: u64, now: Duration) {
        if confirmed_bytes >= FULL {
            // The new requests may be slightly smaller than the acknowledged ones.
            self.expected_bytes = self.bytes + confirmed_bytes / 8 * 7;
            self.expected_until = now + REFILLING;
        }
    }

    /// Records that a request is waiting for the round. Returns whether the round may be due earlier.
    pub(crate) fn record_waiter(&mut self, now: Duration) -> bool {
        let is_first = self.needed_since.is_none();
        self.needed_since.get_or_insert(now);
        is_first
    }

    /// Clears the waiting requests, because the round that is starting serves them all.
    pub(crate) fn clear_requests(&mut self) {
        self.needed_since = None;
    }

    /// Hands the changes to a round, and returns their size in bytes. Requests remain pending.
    pub(crate) fn take_changes(&mut self) -> u64 {
        let taken = std::mem::take(self);
        self.needed_since = taken.needed_since;
        taken.bytes
    }
}

/// A token bucket that limits the rate of upload rounds.
#[derive(Debug)]
pub(crate) struct UploadScheduler {
    interval: Duration,
    /// The time at which the token bucket is full again, refilling at one round per interval.
    paid_at: Duration,
}

impl UploadScheduler {
    pub(crate) fn new(interval: Duration) -> UploadScheduler {
        UploadScheduler { interval, paid_at: Duration::ZERO }
    }

    /// Returns when the next round is due, or `None` if no round is needed. A round without changes sends nothing to
    /// the store, so it is not rate limited.
    pub(crate) fn due_at(&self, pending: &PendingUploadChanges) -> Option<Duration> {
        let Some(ChangeTimes { first, last }) = pending.change_times else { return pending.needed_since };
        let mut gathered =
            pending.needed_since.map_or(first + UNAWAITED, |needed| (last + QUIET).min(needed + GATHERING));
        if pending.bytes < pending.expected_bytes {
            gathered = gathered.max(pending.expected_until);
        }
        let allowed = self.paid_at.saturating_sub(self.interval.saturating_mul(BURST_ROUNDS - 1));
        Some(if pending.bytes >= LARGE { gathered } else { gathered.max(allowed) })
    }

    /// Consumes a token when a round with changes starts.
    pub(crate) fn begin_round(&mut self, now: Duration) {
        let max_paid_at = now.saturating_add(self.interval.saturating_mul(BURST_ROUNDS));
        self.paid_at = self.paid_at.max(now).saturating_add(self.interval).min(max_paid_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(250);

    /// Simulates a write and a waiting request at `now`, and returns when their round starts.
    fn round(scheduler: &mut UploadScheduler, bytes: u64, now: Duration) -> Duration {
        let mut pending = PendingUploadChanges::default();
        pending.record_change(bytes, now);
        pending.record_waiter(now);
        let start = scheduler.due_at(&pending).unwrap();
        scheduler.begin_round(start);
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
        assert_eq!(scheduler.due_at(&pending), None);
        for second in 0..20 {
            pending.record_change(1, Duration::from_secs(second));
        }
        assert_eq!(scheduler.due_at(&pending), Some(UNAWAITED));
    }

    #[test]
    fn round_after_a_full_round_waits_briefly_for_new_requests() {
        let scheduler = UploadScheduler::new(INTERVAL);
        let end = Duration::from_secs(1);
        let waiting = |confirmed_bytes| {
            let mut pending = PendingUploadChanges::default();
            pending.record_change(1_000_000, Duration::ZERO);
            pending.record_waiter(Duration::ZERO);
            pending.record_confirmed_round(confirmed_bytes, end);
            pending
        };
        assert_eq!(scheduler.due_at(&waiting(FULL - 1)), Some(QUIET));
        let mut pending = waiting(4_000_000);
        for _ in 0..3 {
            pending.record_change(1_000_000, end);
            assert_eq!(scheduler.due_at(&pending), Some(end + REFILLING));
        }
        assert!(pending.record_change(1_000_000, end));
        assert!(scheduler.due_at(&pending) <= Some(end));
    }

    #[test]
    fn continuous_changes_delay_a_round_only_briefly() {
        let mut pending = PendingUploadChanges::default();
        pending.record_waiter(Duration::ZERO);
        for millis in 0..100 {
            pending.record_change(1, Duration::from_millis(millis));
        }
        assert_eq!(UploadScheduler::new(INTERVAL).due_at(&pending), Some(GATHERING));
    }
}
