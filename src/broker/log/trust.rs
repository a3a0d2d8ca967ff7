//! Decides which reads may skip their CRC checks.
//!
//! Bytes that were just appended or verified are still in the page cache, so checking them again says nothing about the
//! disk. Trust expires within seconds, because an evicted page may come back damaged.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// For how many ticks a verified range is trusted.
const VERIFIED_TICKS: u64 = 10;
/// Shorter ranges are cheap enough to verify for every reader.
const MIN_VERIFIED_BYTES: u64 = 8 << 20;

/// The verification state that all logs of a broker share.
#[derive(Debug, Default)]
pub struct LogIntegrityMonitor {
    ticks: AtomicU64,
    has_found_damage: AtomicBool,
}

impl LogIntegrityMonitor {
    /// Ages all trusted ranges. Call it once a second. Nothing is trusted before the first call.
    pub fn tick(&self) {
        self.ticks.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether any log has found damage since startup. Until then, nobody needs to search for damaged logs.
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

/// The trusted byte ranges of one segment. A tick of 0 marks an unused entry.
#[derive(Debug, Clone, Default)]
pub(crate) struct VerifiedSegmentRanges {
    /// The tick and position of the first append in each of the last two ticks with appends.
    appends: [(u64, u64); 2],
    verified: Range<u64>,
    verified_at: u64,
}

impl VerifiedSegmentRanges {
    pub(crate) fn record_append(&mut self, position: u64, now: u64) {
        if self.appends[1].0 != now {
            self.appends = [self.appends[1], (now, position)];
        }
    }

    /// Extends the verified range, or replaces it if it has expired or is too short to matter.
    pub(crate) fn record_verified(&mut self, bytes: Range<u64>, now: u64) {
        let is_current = self.verified_at > 0 && now < self.verified_at + VERIFIED_TICKS;
        if is_current && (self.verified.start..=self.verified.end).contains(&bytes.start) {
            self.verified.end = self.verified.end.max(bytes.end);
        } else if self.at(now)[1].is_empty() {
            self.verified = bytes;
            self.verified_at = now;
        }
    }

    /// Returns the recently appended range and the recently verified one.
    pub(crate) fn at(&self, now: u64) -> [Range<u64>; 2] {
        let recent = self.appends.iter().find(|(tick, _)| *tick > 0 && now <= tick + 1);
        let appended = recent.map_or(0..0, |(_, position)| *position..u64::MAX);

        let is_current = self.verified_at > 0 && now < self.verified_at + VERIFIED_TICKS;
        let is_long = self.verified.end - self.verified.start >= MIN_VERIFIED_BYTES;
        [appended, if is_current && is_long { self.verified.clone() } else { 0..0 }]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appended_bytes_are_trusted_for_two_ticks() {
        let mut trusted = VerifiedSegmentRanges::default();
        for (position, tick) in [(0, 0), (10, 1), (20, 1), (30, 2)] {
            trusted.record_append(position, tick);
        }

        assert_eq!(trusted.at(2)[0], 10..u64::MAX);
        assert_eq!(trusted.at(3)[0], 30..u64::MAX);
        assert!(trusted.at(4)[0].is_empty());
    }

    #[test]
    fn extending_a_verified_range_does_not_delay_its_expiry() {
        let mut trusted = VerifiedSegmentRanges::default();
        trusted.record_verified(0..100, 1);
        assert!(trusted.at(1)[1].is_empty());

        trusted.record_verified(100..MIN_VERIFIED_BYTES, VERIFIED_TICKS);
        assert_eq!(trusted.at(VERIFIED_TICKS)[1], 0..MIN_VERIFIED_BYTES);
        assert!(trusted.at(VERIFIED_TICKS + 1)[1].is_empty());
    }
}
