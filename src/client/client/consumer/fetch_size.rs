//! Adapts the fetch size to the measured bandwidth. No record is available until its whole response has arrived, and a
//! response of `fetch.max.bytes` takes minutes on a slow link.

use std::time::Duration;

/// How long a response should take to arrive.
const TARGET: Duration = Duration::from_secs(2);
/// The initial and minimum fetch size.
const MIN_BYTES: i32 = 1 << 20;

/// How many bytes one broker can deliver within [`TARGET`].
#[derive(Debug, Default)]
pub(super) struct FetchSizeEstimate {
    bytes: i32,
}

impl FetchSizeEstimate {
    /// Returns the next request's size limit, given `fetch.min.bytes` and `fetch.max.bytes`.
    pub(super) fn limit(&self, min_bytes: i32, max_bytes: i32) -> i32 {
        // A response that cannot reach `fetch.min.bytes` would wait for `fetch.max.wait.ms`.
        self.bytes.max(MIN_BYTES).max(min_bytes.saturating_mul(2)).min(max_bytes)
    }

    pub(super) fn record_response(&mut self, bytes: usize, elapsed: Duration) {
        let measured = bytes as u128 * TARGET.as_micros() / elapsed.as_micros().max(1);
        let measured = i32::try_from(measured).unwrap_or(i32::MAX);
        // A quick response may be small only because the broker had no more records.
        self.bytes = if elapsed > TARGET { measured } else { self.bytes.max(measured) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_BYTES: i32 = 50 << 20;

    #[test]
    fn fetch_limit_adapts_to_bandwidth() {
        let mut estimate = FetchSizeEstimate::default();
        for (bytes, millis, expected) in [
            (1_000_000, 500, 4_000_000),
            (0, 500, 4_000_000),
            (4_000_000, 0, MAX_BYTES),
            (50_000_000, 20_000, 5_000_000),
            (5_000_000, 20_000, MIN_BYTES),
        ] {
            estimate.record_response(bytes, Duration::from_millis(millis));
            assert_eq!(estimate.limit(1, MAX_BYTES), expected);
        }
    }

    #[test]
    fn the_configured_sizes_take_precedence() {
        assert_eq!(FetchSizeEstimate::default().limit(1, 1000), 1000);
        assert_eq!(FetchSizeEstimate::default().limit(4 << 20, MAX_BYTES), 8 << 20);
    }
}
