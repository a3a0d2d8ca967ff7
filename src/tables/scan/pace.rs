//! Paces the replay of a table according to its timestamps, to simulate a live stream.

use std::time::Duration;

use strandline_common::ids::Timestamp;

/// The speed of a replay. The first row with a timestamp is due immediately, as is any row that is older than a
/// preceding row.
#[derive(Debug, Clone, Copy)]
pub struct ReplayRate {
    /// Seconds of event time per second of wall-clock time.
    speed: f64,
    first_row: Option<FirstRow>,
}

/// The row from which the replay is timed.
#[derive(Debug, Clone, Copy)]
struct FirstRow {
    timestamp: Timestamp,
    /// The monotonic time at which the row was due.
    due_at: Duration,
}

impl ReplayRate {
    /// Creates a replay rate. Returns `None` unless `speed` is positive.
    pub fn new(speed: f64) -> Option<ReplayRate> {
        (speed > 0.0).then_some(ReplayRate { speed, first_row: None })
    }

    /// Returns the time remaining until a row with `timestamp` is due. `now` is on the monotonic clock.
    pub(super) fn wait(&mut self, timestamp: Timestamp, now: Duration) -> Duration {
        let first_row = *self.first_row.get_or_insert(FirstRow { timestamp, due_at: now });
        let seconds = timestamp.saturating_sub(first_row.timestamp).max(0) as f64 / 1000.0 / self.speed;
        let delay = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
        first_row.due_at.saturating_add(delay).saturating_sub(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_scales_with_time_since_first_row() {
        let mut pace = ReplayRate::new(3600.0).unwrap();
        let hour = 3_600_000;
        let mut wait = |hours: i64, now| pace.wait(hours * hour, Duration::from_secs(now)).as_secs();
        assert_eq!([wait(5, 100), wait(8, 100), wait(8, 102), wait(8, 104), wait(1, 104)], [0, 3, 1, 0, 0]);
        assert!([0.0, -1.0, f64::NAN].into_iter().all(|speed| ReplayRate::new(speed).is_none()));
    }
}
