//! A limit on a rate that allows a burst after a quiet time. A state machine without I/O.
//!
//! The bucket holds as many tokens as the rate yields in a number of seconds, the *burst*. It fills at the rate. Who
//! spends more tokens than there are leaves it below zero, and must wait until it is at zero again. One large request
//! is therefore served at once, and paid for by the wait afterwards.

use std::time::Duration;

/// The tokens that are left under a limit. Times come from a monotonic clock.
#[derive(Debug, Clone)]
pub struct TokenBucket {
    /// Below 0 if too many were spent.
    tokens: f64,
    /// Tokens per second.
    rate: f64,
    /// How many seconds' worth it can hold.
    burst: f64,
    /// When `tokens` was right.
    at: Duration,
}

impl TokenBucket {
    /// Returns a full bucket. `burst` is in seconds.
    pub fn new(rate: f64, burst: f64, now: Duration) -> TokenBucket {
        TokenBucket { tokens: rate * burst, rate, burst, at: now }
    }

    /// Changes the rate. Tokens that no longer fit are lost.
    pub fn set_rate(&mut self, rate: f64, now: Duration) {
        *self = TokenBucket { tokens: self.tokens_at(now).min(rate * self.burst), rate, burst: self.burst, at: now };
    }

    /// Returns whether there is nothing to remember.
    pub fn is_full(&self, now: Duration) -> bool {
        self.tokens_at(now) >= self.rate * self.burst
    }

    /// Returns how long it takes until the bucket is no longer below zero.
    pub fn wait(&self, now: Duration) -> Duration {
        self.time_for(-self.tokens_at(now))
    }

    /// Spends tokens, even if there are too few. Returns how long to wait then.
    pub fn spend(&mut self, tokens: f64, now: Duration) -> Duration {
        (self.tokens, self.at) = (self.tokens_at(now) - tokens, now);
        self.wait(now)
    }

    /// Spends tokens like [`TokenBucket::spend`], but forgets what takes longer to wait for than one burst lasts.
    pub fn spend_and_forget(&mut self, tokens: f64, now: Duration) -> Duration {
        self.tokens = (self.tokens_at(now) - tokens).max(-self.rate * self.burst);
        self.at = now;
        self.wait(now)
    }

    /// Spends tokens if there are enough. A full bucket is always enough, because more would never come.
    ///
    /// # Errors
    /// How long it takes until there are enough.
    pub fn try_spend(&mut self, tokens: f64, now: Duration) -> Result<(), Duration> {
        let missing = tokens.min(self.rate * self.burst) - self.tokens_at(now);
        match self.time_for(missing) {
            Duration::ZERO => {
                self.spend(tokens, now);
                Ok(())
            }
            wait => Err(wait),
        }
    }

    fn tokens_at(&self, now: Duration) -> f64 {
        let elapsed = now.saturating_sub(self.at).as_secs_f64();
        (self.tokens + self.rate * elapsed).min(self.rate * self.burst)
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
        assert_eq!(bucket.wait(later), Duration::ZERO);
        assert_eq!(bucket.spend(2000.0, later), Duration::from_secs(2));
        assert!(!bucket.is_full(later + Duration::from_secs(11)));
        assert!(bucket.is_full(later + Duration::from_secs(12)));
    }

    #[test]
    fn long_run_spending_matches_rate() {
        let mut bucket = TokenBucket::new(1000.0, 10.0, START);
        let (mut now, mut spent) = (START, 0.0);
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
        assert_eq!(bucket.wait(later), Duration::from_secs(40));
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
