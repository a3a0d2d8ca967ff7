//! A latency histogram with exponentially growing buckets.
//!
//! Each power-of-two range of microseconds is divided into four equal buckets. A quantile is therefore accurate to
//! within 25%, and recording a duration costs two atomic additions.
//!
//! The count and the sum include every duration. Quantiles cover only the last few minutes, because all-time quantiles
//! would barely change after a few days.

use std::array;
use std::time::Duration;

use parking_lot::Mutex;

use super::MonotonicCounter;

/// The number of buckets. The last bucket starts at 16 hours.
const BUCKETS: usize = 140;
/// If the histogram is read frequently, quantiles cover between one and two windows of this length.
const WINDOW: Duration = Duration::from_secs(60);

/// A histogram of durations.
#[derive(Debug)]
pub struct Histogram {
    buckets: [MonotonicCounter; BUCKETS],
    sum_micros: MonotonicCounter,
    history: Mutex<HistogramHistory>,
}

/// The bucket counts at two earlier reads. An empty vector means all zeros.
#[derive(Debug, Default)]
struct HistogramHistory {
    older: Vec<u64>,
    newer: Vec<u64>,
    newer_at: Duration,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram {
            buckets: array::from_fn(|_| MonotonicCounter::default()),
            sum_micros: MonotonicCounter::default(),
            history: Mutex::default(),
        }
    }
}

impl Histogram {
    /// Records a duration.
    pub fn record(&self, duration: Duration) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.buckets[bucket_of(micros)].add(1);
        self.sum_micros.add(micros);
    }

    /// Takes a snapshot of the histogram. `now` comes from a monotonic clock.
    pub fn read(&self, now: Duration) -> HistogramSnapshot {
        let buckets: Vec<u64> = self.buckets.iter().map(MonotonicCounter::get).collect();
        let mut earlier = self.history.lock();
        if now.saturating_sub(earlier.newer_at) >= WINDOW {
            earlier.older = std::mem::replace(&mut earlier.newer, buckets.clone());
            earlier.newer_at = now;
        }
        let before = earlier.older.iter().copied().chain(std::iter::repeat(0));
        let recent = buckets.iter().zip(before).map(|(count, before)| count.saturating_sub(before)).collect();
        HistogramSnapshot { buckets, recent, sum_micros: self.sum_micros.get() }
    }
}

/// A snapshot of a [`Histogram`].
#[derive(Debug, Clone, Default)]
pub struct HistogramSnapshot {
    buckets: Vec<u64>,
    /// The bucket counts for the recent window, which quantiles are based on.
    recent: Vec<u64>,
    sum_micros: u64,
}

impl HistogramSnapshot {
    /// Returns the number of durations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns the sum of all durations.
    pub fn sum(&self) -> Duration {
        Duration::from_micros(self.sum_micros)
    }

    /// Returns the quantile `rank` (0 to 1) of the recent durations, or `None` if there are none.
    pub fn quantile(&self, rank: f64) -> Option<Duration> {
        let count: u64 = self.recent.iter().sum();
        let mut remaining = (count as f64 * rank).max(1.0);
        for (bucket, count) in self.recent.iter().enumerate().filter(|(_, count)| **count > 0) {
            let count = *count as f64;
            if remaining <= count {
                let start = start_of(bucket) as f64;
                let end = start_of(bucket + 1) as f64;
                return Some(Duration::from_secs_f64((start + (end - start) * remaining / count) / 1e6));
            }
            remaining -= count;
        }
        None
    }

    /// Returns how many durations are shorter than 2 to the power of `exponent` microseconds.
    pub fn count_below(&self, exponent: u32) -> u64 {
        self.buckets.iter().take(bucket_of(1 << exponent)).sum()
    }

    /// Merges another snapshot into this one.
    pub fn add(&mut self, other: &HistogramSnapshot) {
        for (ours, theirs) in [(&mut self.buckets, &other.buckets), (&mut self.recent, &other.recent)] {
            ours.resize(ours.len().max(theirs.len()), 0);
            ours.iter_mut().zip(theirs).for_each(|(count, other)| *count += other);
        }
        self.sum_micros += other.sum_micros;
    }
}

fn bucket_of(micros: u64) -> usize {
    if micros < 4 {
        return micros as usize;
    }
    let exponent = micros.ilog2() as usize;
    let quarter = (micros >> (exponent - 2)) as usize & 3;
    ((exponent - 1) * 4 + quarter).min(BUCKETS - 1)
}

/// Returns a bucket's lower bound, in microseconds.
fn start_of(bucket: usize) -> u64 {
    if bucket < 4 { bucket as u64 } else { (4 + bucket as u64 % 4) << (bucket / 4 - 1) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bucket_begins_where_the_previous_one_ends() {
        for bucket in 0..BUCKETS {
            let start = start_of(bucket);
            assert_eq!(bucket_of(start), bucket);
            assert!(start == 0 || bucket_of(start - 1) == bucket - 1);
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn quantiles_are_close_to_the_true_ones() {
        let histogram = Histogram::default();
        (1..=1000).for_each(|millis| histogram.record(Duration::from_millis(millis)));
        let read = histogram.read(Duration::ZERO);
        assert_eq!((read.count(), read.sum()), (1000, Duration::from_millis(500_500)));
        for rank in [0.5, 0.95, 0.99] {
            let found = read.quantile(rank).unwrap().as_secs_f64();
            assert!((found / rank - 1.0).abs() < 0.125, "{found} s is not the quantile {rank}");
        }
        // 2^19 microseconds are 524.288 ms.
        assert_eq!((read.count_below(19), read.count_below(30)), (524, 1000));
    }

    #[test]
    fn quantiles_cover_recent_window_but_count_is_cumulative() {
        let histogram = Histogram::default();
        let short = Duration::from_micros(100);
        let long = Duration::from_secs(1);
        let median = |at| histogram.read(Duration::from_secs(at)).quantile(0.5);
        assert_eq!(median(100), None);
        histogram.record(long);
        assert!(median(159).unwrap() >= long);
        assert!(median(161).unwrap() >= long);
        histogram.record(short);
        histogram.record(short);
        assert!(median(222).unwrap() < 2 * short);
        assert_eq!(median(283), None);
        assert_eq!(histogram.read(Duration::from_secs(283)).count(), 3);
    }
}
