//! A rate limit in bytes per second, measured over sliding windows. This is a state machine without I/O.
//!
//! ```text
//!   oldest counted window                           now
//!   |-- 900 B --|-- 0 --|-- 1,200 B --|-- 400 B -----|        rate = 2,500 B / (now - start of the oldest)
//! ```
//! A `ByteRateQuota` counts all transferred bytes, including those over the limit: a request is served in full, and the
//! next request waits until the rate has dropped. The rate is the number of bytes since the start of the oldest window,
//! divided by the time since then. The divisor is at least one window length, so that the very first bytes do not count
//! as a burst. A window expires once its last update is older than the combined length of all windows. Even a very
//! large burst therefore delays later requests for at most that long.
//!
//! The rules match Kafka's replication quotas. In addition, `ByteRateQuota::free_at` returns when the rate will be
//! within the limit if no more bytes are counted, so that a request can sleep until then.

use std::collections::VecDeque;
use std::time::Duration;

/// The windows over which the rate is measured (`replication.quota.window.*`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaWindows {
    /// The number of windows.
    pub number: u32,
    /// The length of each window.
    pub length: Duration,
}

impl Default for QuotaWindows {
    fn default() -> QuotaWindows {
        QuotaWindows { number: 11, length: Duration::from_secs(1) }
    }
}

impl QuotaWindows {
    /// Returns how long counted bytes are kept.
    fn retention(self) -> Duration {
        self.length.saturating_mul(self.number)
    }
}

/// The bytes that were counted in one window.
#[derive(Debug)]
struct QuotaWindowSample {
    start: Duration,
    /// When bytes were last added.
    last_recorded_at: Duration,
    bytes: u64,
}

/// A limit, and the bytes that count against it. Times come from a monotonic clock.
#[derive(Debug)]
pub struct ByteRateQuota {
    /// The limit in bytes per second.
    rate: u64,
    windows: QuotaWindows,
    /// The samples, oldest first.
    samples: VecDeque<QuotaWindowSample>,
}

impl Default for ByteRateQuota {
    /// Returns an unlimited quota.
    fn default() -> ByteRateQuota {
        ByteRateQuota { rate: u64::MAX, windows: QuotaWindows::default(), samples: VecDeque::new() }
    }
}

impl ByteRateQuota {
    /// Sets the allowed bytes per second.
    pub fn set_rate(&mut self, rate: u64) {
        self.rate = rate;
    }

    /// Sets the windows over which the rate is measured.
    pub fn set_windows(&mut self, windows: QuotaWindows) {
        self.windows = windows;
    }

    /// Counts transferred bytes, whether they were within the limit or not.
    pub fn record(&mut self, bytes: u64, now: Duration) {
        if bytes == 0 {
            return;
        }

        let retention = self.windows.retention();
        self.samples.retain(|window| now < window.last_recorded_at + retention);

        match self.samples.back_mut().filter(|window| now < window.start + self.windows.length) {
            Some(window) => {
                window.bytes = window.bytes.saturating_add(bytes);
                window.last_recorded_at = now;
            }
            None => {
                // One window more than configured is kept, because the oldest may partly overlap the measured range.
                if self.samples.len() > self.windows.number as usize {
                    self.samples.pop_front();
                }
                self.samples.push_back(QuotaWindowSample { start: now, last_recorded_at: now, bytes });
            }
        }
    }

    /// Returns when the rate will be within the limit if no more bytes are counted, or `None` if it already is.
    pub fn free_at(&self, now: Duration) -> Option<Duration> {
        let retention = self.windows.retention();
        let live_windows = self.samples.iter().filter(|window| now < window.last_recorded_at + retention);
        let mut bytes = live_windows.clone().fold(0u64, |sum, window| sum.saturating_add(window.bytes));

        // The rate falls as time passes, and again whenever a window expires. Try each window as the oldest one, until
        // the rate is within the limit before that window expires.
        let mut not_before = now;
        for oldest in live_windows {
            let within_quota_at = match self.time_for(bytes) {
                time if time <= self.windows.length => not_before,
                time => not_before.max(oldest.start.saturating_add(time)),
            };
            let expires_at = oldest.last_recorded_at + retention;
            if within_quota_at < expires_at {
                return (within_quota_at > now).then_some(within_quota_at);
            }

            not_before = not_before.max(expires_at);
            bytes = bytes.saturating_sub(oldest.bytes);
        }
        (not_before > now).then_some(not_before)
    }

    /// Returns how long the transfer of these bytes takes at the limit.
    fn time_for(&self, bytes: u64) -> Duration {
        match self.rate {
            0 if bytes == 0 => Duration::ZERO,
            0 => Duration::MAX,
            rate => {
                let nanos = (u128::from(bytes) * 1_000_000_000).div_ceil(u128::from(rate));
                Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::from_secs(500);

    fn after(millis: u64) -> Duration {
        START + Duration::from_millis(millis)
    }

    fn limited_to(rate: u64) -> ByteRateQuota {
        let mut quota = ByteRateQuota::default();
        quota.set_rate(rate);
        quota
    }

    #[test]
    fn unlimited_quota_never_throttles() {
        let mut quota = ByteRateQuota::default();
        quota.record(u64::MAX, START);
        quota.record(u64::MAX, START);
        assert_eq!(quota.free_at(START), None);
    }

    #[test]
    fn burst_throttles_until_average_rate_is_within_limit() {
        let mut quota = limited_to(1_000);
        assert_eq!(quota.free_at(START), None);
        quota.record(1_000, START);
        assert_eq!(quota.free_at(START), None, "what a window may take is no burst");
        quota.record(4_000, START);
        assert_eq!(quota.free_at(START), Some(after(5_000)));
        assert_eq!(quota.free_at(after(4_999)), Some(after(5_000)));
        assert_eq!(quota.free_at(after(5_000)), None);
        // Later bytes are measured over the whole time since the start.
        quota.record(2_000, after(5_000));
        assert_eq!(quota.free_at(after(5_000)), Some(after(7_000)));
    }

    #[test]
    fn burst_expires_after_combined_window_length() {
        let mut quota = limited_to(1_000);
        quota.record(1_000_000, START);
        assert_eq!(quota.free_at(START), Some(after(11_000)));
        // Later bytes in the same window postpone its expiry.
        quota.record(1, after(999));
        assert_eq!(quota.free_at(after(999)), Some(after(11_999)));
        assert_eq!(quota.free_at(after(11_999)), None);
    }

    #[test]
    fn expired_window_no_longer_counts_toward_elapsed_time() {
        let mut quota = limited_to(1_000);
        quota.record(1, START);
        quota.record(3_000, after(10_500));
        assert_eq!(quota.free_at(after(10_500)), None, "3,001 bytes in more than ten seconds");
        // When the window of the first byte expires, the remaining bytes were transferred in half a second and count as
        // a burst.
        assert_eq!(quota.free_at(after(11_000)), Some(after(13_500)));
    }

    #[test]
    fn zero_limit_allows_one_request_after_windows_expire() {
        let mut quota = limited_to(0);
        assert_eq!(quota.free_at(START), None);
        quota.record(1, START);
        assert_eq!(quota.free_at(after(1)), Some(after(11_000)));
        assert_eq!(quota.free_at(after(11_000)), None);
    }

    #[test]
    fn changed_rate_and_windows_apply_to_recorded_bytes() {
        let mut quota = limited_to(1_000);
        quota.record(6_000, START);
        quota.set_rate(2_000);
        assert_eq!(quota.free_at(START), Some(after(3_000)));
        quota.set_rate(u64::MAX);
        assert_eq!(quota.free_at(START), None);
        quota.set_rate(1_000);
        quota.set_windows(QuotaWindows { number: 2, length: Duration::from_secs(2) });
        assert_eq!(quota.free_at(START), Some(after(4_000)));
    }

    #[test]
    fn long_run_throughput_matches_limit() {
        let mut quota = limited_to(10_000);
        let mut now = START;
        let mut sent = 0u64;
        while now < START + Duration::from_secs(600) {
            match quota.free_at(now) {
                Some(at) => {
                    assert!(at > now, "who waits would wait for ever");
                    let shortly_before = at - Duration::from_nanos(1);
                    assert_eq!(quota.free_at(shortly_before.max(now)), Some(at));
                    assert_eq!(quota.free_at(at), None);
                    now = at;
                }
                None => {
                    quota.record(25_000, now);
                    sent += 25_000;
                    now += Duration::from_millis(7);
                }
            }
        }
        assert!((5_900_000..=6_200_000).contains(&sent), "{sent} bytes in 600 s at 10,000 a second");
        assert!(quota.samples.len() <= 12);
    }
}
