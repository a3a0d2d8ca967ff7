//! The token buckets of clients or addresses. A full bucket is equivalent to a new one, so it can be evicted.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use strandline_common::token_bucket::TokenBucket;

/// The minimum number of buckets that triggers a sweep, which evicts the full buckets.
const MIN_SWEEP_LEN: usize = 1000;

/// Token buckets by key.
#[derive(Debug)]
pub(super) struct QuotaBuckets<K> {
    buckets: HashMap<K, TokenBucket>,
    /// The size that triggers the next sweep. It is twice what the last sweep retained, which amortizes the scan.
    sweep_len: usize,
}

impl<K> Default for QuotaBuckets<K> {
    fn default() -> QuotaBuckets<K> {
        QuotaBuckets { buckets: HashMap::new(), sweep_len: MIN_SWEEP_LEN }
    }
}

impl<K: Eq + Hash> QuotaBuckets<K> {
    /// Returns the bucket of `key` with its rate updated, creating the bucket if necessary.
    pub(super) fn bucket(&mut self, key: K, rate: f64, burst: f64, now: Duration) -> &mut TokenBucket {
        if self.buckets.len() >= self.sweep_len {
            self.buckets.retain(|_, bucket| !bucket.is_full(now));
            self.sweep_len = MIN_SWEEP_LEN.max(2 * self.buckets.len());
        }

        let bucket = self.buckets.entry(key).or_insert_with(|| TokenBucket::new(rate, burst, now));
        bucket.set_rate(rate, now);
        bucket
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweeps_are_amortized_and_evict_only_idle_clients() {
        let mut quotas = QuotaBuckets::<usize>::default();
        for is_allowed in [true, false] {
            for client in 0..3 * MIN_SWEEP_LEN {
                let bucket = quotas.bucket(client, 1.0, 1.0, Duration::ZERO);
                assert_eq!(bucket.try_spend(1.0, Duration::ZERO).is_ok(), is_allowed);
            }
        }
        assert_eq!(quotas.sweep_len, 4 * MIN_SWEEP_LEN);

        let later = Duration::from_secs(2);
        for client in 3 * MIN_SWEEP_LEN..5 * MIN_SWEEP_LEN {
            quotas.bucket(client, 1.0, 1.0, later).try_spend(1.0, later).unwrap();
        }
        assert_eq!(quotas.buckets.len(), 2 * MIN_SWEEP_LEN);
    }
}
