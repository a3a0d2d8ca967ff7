//! Estimates how many bytes the link to a broker carries in two seconds, which limits the size of fetches and batches.
//!
//! A request or a response is useful only once all of it has arrived, and a large one takes minutes on a slow link.

use std::time::Duration;

/// How long a transfer should take at most.
const TARGET: Duration = Duration::from_secs(2);

/// The bytes that a link can carry within [`TARGET`].
#[derive(Debug, Default)]
pub(crate) struct LinkEstimate {
    bytes: usize,
}

impl LinkEstimate {
    /// Returns the estimate, which is 0 before the first transfer.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn record_transfer(&mut self, bytes: usize, elapsed: Duration) {
        let measured = bytes as u128 * TARGET.as_micros() / elapsed.as_micros().max(1);
        let measured = usize::try_from(measured).unwrap_or(usize::MAX);
        // A quick transfer may be small only because there were no more records.
        self.bytes = if elapsed > TARGET { measured } else { self.bytes.max(measured) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_transfer_lowers_the_estimate() {
        let mut estimate = LinkEstimate::default();
        for (bytes, millis, expected) in [
            (1_000_000, 500, 4_000_000),
            (0, 500, 4_000_000),
            (4_000_000, 1, 8_000_000_000),
            (50_000_000, 20_000, 5_000_000),
            (5_000_000, 20_000, 500_000),
        ] {
            estimate.record_transfer(bytes, Duration::from_millis(millis));
            assert_eq!(estimate.bytes(), expected);
        }
    }
}
