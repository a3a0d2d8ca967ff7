//! A token bucket: a rate limit that allows a burst after an idle period. This is a state machine without I/O.
//!
//! The bucket refills at `rate` tokens per second and holds at most `burst_seconds` seconds' worth. Spending more
//! tokens than are available makes the balance negative, and the caller must wait until it is back at zero. A large
//! request is therefore served immediately, and the delay comes afterwards.

use std::time::Duration;

/// A token bucket rate limiter. Times come from a monotonic clock.
#[derive(Debug, Clone)]
pub struct TokenBucket {
    /// The balance, which is negative after overspending.
    tokens: f64,
    /// Tokens per second.
    rate: f64,
    /// The capacity, in seconds' worth of tokens.
    burst_seconds: f64,
    /// When `tokens` was last updated.
    updated_at: Duration,
}

impl TokenBucket {
    /// Returns a full bucket. `burst_seconds` is in seconds.
    pub fn new(rate: f64, burst_seconds: f64, now: Duration) -> TokenBucket {
        TokenBucket { tokens: rate * burst_seconds, rate, burst_seconds, updated_at: now }
    }

    /// Changes the rate. Tokens beyond the new capacity are discarded.
    pub fn set_rate(&mut self, rate: f64, now: Duration) {
        *self = TokenBucket {
            tokens: self.tokens_at(now).min(rate * self.burst_seconds),
            rate,
            burst_seconds: self.burst_seconds,
            updated_at: now,
        };
    }

    /// Returns whether the bucket is full, and therefore equivalent to a new bucket.
    pub fn is_full(&self, now: Duration) -> bool {
        self.tokens_at(now) >= self.rate * self.burst_seconds
    }

    /// Returns how long it will take until the balance is no longer negative.
    pub fn wait_time(&self, now: Duration) -> Duration {
        self.time_for(-self.tokens_at(now))
    }

    /// Spends tokens, even if that makes the balance negative. Returns how long the caller must wait.
    pub fn spend(&mut self, tokens: f64, now: Duration) -> Duration {
        self.tokens = self.tokens_at(now) - tokens;
        self.updated_at = now;
        self.wait_time(now)
    }

    /// Like [`TokenBucket::spend`], but caps the debt so that the wait never exceeds `burst_seconds` seconds.
    pub fn spend_and_forget(&mut self, tokens: f64, now: Duration) -> Duration {
        self.tokens = (self.tokens_at(now) - tokens).max(-self.rate * self.burst_seconds);
        self.updated_at = now;
        self.wait_time(now)
    }

    /// Spends tokens if enough are available. A full bucket always suffices, because it cannot accumulate more.
    ///
    /// # Errors
    /// Returns how long it will take until enough tokens are available.
    pub fn try_spend(&mut self, tokens: f64, now: Duration) -> Result<(), Duration> {
        let missing = tokens.min(self.rate * self.burst_seconds) - self.tokens_at(now);
        match self.time_for(missing) {
            Duration::ZERO => {
                self.spend(tokens, now);
                Ok(())
            }
            wait => Err(wait),
        }
    }

    fn tokens_at(&self, now: Duration) -> f64 {
        let elapsed = now.saturating_sub(self.updated_at).as_secs_f64();
        (self.tokens + self.rate * elapsed).min(self.rate * self.burst_seconds)
    }

    fn time_for(&self, tokens: f64) -> Duration {
        if tokens <= 0.0 {
            return Duration::ZERO;
        }
        // This fails if the rate is 0.
        Duration::try_from_secs_f64(tokens / self.rate).unwrap_or(Duration::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::from_secs(500);

    #[test]
    fn burst_is_free_and_excess_tokens_cause_a_wait() {
        let mut bucket = TokenBucket::new(1000.0, 10.0, START);
        assert_eq!(bucket.spend(10_000.0, START), Duration::ZERO);
        assert_eq!(bucket.spend(500.0, START), Duration::from_millis(500));
        let later = START + Duration::from_millis(500);
        assert_eq!(bucket.wait_time(later), Duration::ZERO);
        assert_eq!(bucket.spend(2000.0, later), Duration::from_secs(2));
        assert!(!bucket.is_full(later + Duration::from_secs(11)));
        assert!(bucket.is_full(later + Duration::from_secs(12)));
    }

    #[test]
    fn long_run_spending_matches_rate() {
        let mut bucket = TokenBucket::new(1000.0, 10.0, START);
        let mut now = START;
        let mut spent = 0.0;
        while now < START + Duration::from_secs(600) {
            now += bucket.spend(700.0, now) + Duration::from_millis(1);
            spent += 700.0;
        }
        assert!((590_000.0..=611_000.0).contains(&spent), "{spent} tokens in 600 s at 1,000 a second");
    }

    #[test]
    fn try_spend_fails_until_tokens_suffice_or_bucket_is_full() {
        let mut bucket = TokenBucket::new(2.0, 10.0, START);
        assert_eq!(bucket.try_spend(19.0, START), Ok(()));
        assert_eq!(bucket.try_spend(2.0, START), Err(Duration::from_millis(500)));
        assert_eq!(bucket.try_spend(2.0, START + Duration::from_millis(500)), Ok(()));
        let later = START + Duration::from_millis(10_500);
        assert_eq!(bucket.try_spend(100.0, later - Duration::from_secs(1)), Err(Duration::from_secs(1)));
        assert_eq!(bucket.try_spend(100.0, later), Ok(()));
        assert_eq!(bucket.wait_time(later), Duration::from_secs(40));
    }

    #[test]
    fn spend_and_forget_caps_wait_at_burst_length() {
        let mut bucket = TokenBucket::new(2.0, 10.0, START);
        assert_eq!(bucket.spend_and_forget(22.0, START), Duration::from_secs(1));
        assert_eq!(bucket.spend_and_forget(1000.0, START), Duration::from_secs(10));
    }

    #[test]
    fn a_rate_of_zero_never_yields_a_token() {
        let mut bucket = TokenBucket::new(0.0, 10.0, START);
        assert_eq!(bucket.spend(1.0, START), Duration::MAX);
    }

    #[test]
    fn lowered_rate_applies_immediately() {
        let mut bucket = TokenBucket::new(1000.0, 10.0, START);
        bucket.set_rate(100.0, START);
        assert_eq!(bucket.spend(1100.0, START), Duration::from_secs(1));
    }
}
