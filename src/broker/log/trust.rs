//! Decides which reads may skip their CRC checks.
//!
//! Bytes that were just appended or verified are still in the page cache, so checking them again says nothing about the
//! disk. Trust expires within seconds, because an evicted page may come back damaged.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The number of ticks for which a verified range is trusted.
const VERIFIED_TICKS: u64 = 10;
/// The minimum length of a trusted range. Shorter ranges are cheap enough to verify on every read.
const MIN_VERIFIED_BYTES: u64 = 8 << 20;
/// The maximum number of verified ranges per segment. Readers at different positions each start their own range.
const MAX_VERIFIED_RANGES: usize = 4;

/// The verification state that all logs of a broker share.
#[derive(Debug, Default)]
pub struct LogIntegrityMonitor {
    ticks: AtomicU64,
    has_found_damage: AtomicBool,
}

impl LogIntegrityMonitor {
    /// Ages all trusted ranges. Call this once per second. Nothing is trusted before the first call.
    pub fn tick(&self) {
        self.ticks.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether any log has found damage since startup. If not, callers can skip searching for damaged logs.
    pub fn has_found_damage(&self) -> bool {
        self.has_found_damage.load(Ordering::Acquire)
    }

    pub(crate) fn record_damage(&self) {
        self.has_found_damage.store(true, Ordering::Release);
    }

    pub(crate) fn now(&self) -> u64 {
        self.ticks.load(Ordering::Relaxed)
    }
}

/// A byte range that readers have verified at or after `verified_at_tick`. Tick 0 marks an unused entry.
#[derive(Debug, Clone, Default)]
struct VerifiedRange {
    bytes: Range<u64>,
    verified_at_tick: u64,
}

impl VerifiedRange {
    /// Returns the byte range, or an empty range if it has expired.
    fn current(&self, now: u64) -> Range<u64> {
        let is_current = self.verified_at_tick > 0 && now < self.verified_at_tick + VERIFIED_TICKS;
        if is_current { self.bytes.clone() } else { 0..0 }
    }

    fn current_len(&self, now: u64) -> u64 {
        let bytes = self.current(now);
        bytes.end - bytes.start
    }

    fn is_trusted(&self, now: u64) -> bool {
        self.current_len(now) >= MIN_VERIFIED_BYTES
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct FirstAppend {
    tick: u64,
    position: u64,
}

/// The trusted byte ranges of one segment.
#[derive(Debug, Clone, Default)]
pub(crate) struct VerifiedSegmentRanges {
    /// The first append in each of the last two ticks that had appends. Tick 0 marks an unused entry.
    appends: [FirstAppend; 2],
    verified: [VerifiedRange; MAX_VERIFIED_RANGES],
}

impl VerifiedSegmentRanges {
    pub(crate) fn record_append(&mut self, position: u64, now: u64) {
        if self.appends[1].tick != now {
            self.appends = [self.appends[1], FirstAppend { tick: now, position }];
        }
    }

    /// Records verified bytes by extending a range that they continue, or else by replacing the shortest untrusted
    /// range, if any.
    pub(crate) fn record_verified(&mut self, bytes: Range<u64>, now: u64) {
        for range in &mut self.verified {
            let current = range.current(now);
            if !current.is_empty() && (current.start..=current.end).contains(&bytes.start) {
                range.bytes.end = current.end.max(bytes.end);
                return;
            }
        }

        let untrusted = self.verified.iter_mut().filter(|range| !range.is_trusted(now));
        if let Some(shortest) = untrusted.min_by_key(|range| range.current_len(now)) {
            *shortest = VerifiedRange { bytes, verified_at_tick: now };
        }
    }

    /// Returns whether the batch at `position` was appended or verified recently.
    pub(crate) fn contains(&self, position: u64, now: u64) -> bool {
        let was_appended =
            self.appends.iter().any(|first| first.tick > 0 && now <= first.tick + 1 && first.position <= position);
        was_appended || self.verified.iter().any(|range| range.bytes.contains(&position) && range.is_trusted(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FETCH_BYTES: u64 = 1 << 20;
    const SEGMENT_FETCHES: u64 = 400;
    const PERIODS: u64 = 6;

    /// Simulates evenly spaced readers looping over a segment, and returns the number of fetches that needed
    /// verification.
    fn count_verifications(readers: u64, fetches_per_tick: u64) -> u64 {
        let mut trusted = VerifiedSegmentRanges::default();
        let mut verified_at = [None; SEGMENT_FETCHES as usize];
        let mut verifications = 0;

        for step in 0..PERIODS * VERIFIED_TICKS * fetches_per_tick {
            let now = 1 + step / fetches_per_tick;
            for reader in 0..readers {
                let fetch = (step + reader * SEGMENT_FETCHES / readers) % SEGMENT_FETCHES;
                let position = fetch * FETCH_BYTES;
                if trusted.contains(position, now) {
                    assert!(verified_at[fetch as usize].is_some_and(|tick| now < tick + VERIFIED_TICKS));
                } else {
                    trusted.record_verified(position..position + FETCH_BYTES, now);
                    verified_at[fetch as usize] = Some(now);
                    verifications += 1;
                }
            }
        }
        verifications
    }

    #[test]
    fn appended_bytes_are_trusted_for_two_ticks() {
        let mut trusted = VerifiedSegmentRanges::default();
        for (position, tick) in [(0, 0), (10, 1), (20, 1), (30, 2)] {
            trusted.record_append(position, tick);
        }

        assert!(!trusted.contains(9, 2));
        assert!(trusted.contains(10, 2));
        assert!(!trusted.contains(29, 3));
        assert!(trusted.contains(30, 3));
        assert!(!trusted.contains(30, 4));
    }

    #[test]
    fn extending_a_verified_range_does_not_delay_its_expiry() {
        let mut trusted = VerifiedSegmentRanges::default();
        trusted.record_verified(0..100, 1);
        assert!(!trusted.contains(0, 1));

        trusted.record_verified(100..MIN_VERIFIED_BYTES, VERIFIED_TICKS);
        assert!(trusted.contains(0, VERIFIED_TICKS));
        assert!(trusted.contains(MIN_VERIFIED_BYTES - 1, VERIFIED_TICKS));
        assert!(!trusted.contains(MIN_VERIFIED_BYTES, VERIFIED_TICKS));
        assert!(!trusted.contains(100, VERIFIED_TICKS + 1));
    }

    #[test]
    fn rereads_verify_a_segment_about_once_per_period() {
        for readers in 1..=3 {
            for fetches_per_tick in [190, 733, 1_507] {
                let verifications = count_verifications(readers, fetches_per_tick);
                let limit = PERIODS * SEGMENT_FETCHES * 3 / 2;
                assert!(verifications <= limit, "{readers} readers at {fetches_per_tick}: {verifications} fetches");
            }
        }
    }

    #[test]
    fn readers_beyond_the_range_limit_skip_only_recently_verified_bytes() {
        let readers = 5 * MAX_VERIFIED_RANGES as u64;
        for fetches_per_tick in [7, 190, 733] {
            let fetches = readers * PERIODS * VERIFIED_TICKS * fetches_per_tick;
            assert!(count_verifications(readers, fetches_per_tick) < fetches);
        }
    }
}
