//! The time for which a slow broker stays out of the write path. Callers pass in monotonic times.

use std::time::Duration;

const INITIAL_LENGTH: Duration = Duration::from_secs(10);
/// The longest probation. A broker that stays healthy for this long afterwards starts again at [`INITIAL_LENGTH`].
const MAX_LENGTH: Duration = Duration::from_secs(300);

/// A period that doubles at each relapse, so that a lasting fault does not cause flapping.
#[derive(Debug, Clone, Copy, Default)]
pub struct Probation {
    length: Duration,
    ends_at: Duration,
}

impl Probation {
    /// Begins a probation, and returns its length.
    pub fn begin(&mut self, now: Duration) -> Duration {
        let is_relapse = now < self.ends_at + MAX_LENGTH;
        self.length = if is_relapse { (2 * self.length).clamp(INITIAL_LENGTH, MAX_LENGTH) } else { INITIAL_LENGTH };
        self.ends_at = now + self.length;
        self.length
    }

    /// Returns whether a probation has begun and not ended.
    pub fn is_active(&self, now: Duration) -> bool {
        now < self.ends_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relapses_double_the_probation_until_the_broker_stays_healthy() {
        let mut probation = Probation::default();
        let mut now = Duration::ZERO;
        for seconds in [10, 20, 40, 80, 160, 300, 300] {
            assert!(!probation.is_active(now));
            assert_eq!(probation.begin(now), Duration::from_secs(seconds));
            assert!(probation.is_active(now + Duration::from_secs(seconds - 1)));
            now += Duration::from_secs(seconds);
        }
        assert_eq!(probation.begin(now + MAX_LENGTH), INITIAL_LENGTH);
    }
}
