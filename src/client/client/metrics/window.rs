//! The average and the maximum of recent measurements.

use std::time::Duration;

/// The duration of one sample, as in the Java client.
const SAMPLE_DURATION: Duration = Duration::from_secs(30);

/// The measurements of the current and the previous sample.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MeasurementWindow {
    /// The number of the current sample on the monotonic clock.
    sample_number: u64,
    current: Sample,
    previous: Sample,
}

#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    count: u64,
    sum: f64,
    max: f64,
}

impl MeasurementWindow {
    /// Adds a measurement, which must not be negative.
    pub(crate) fn record(&mut self, now: Duration, value: f64) {
        *self = self.without_expired(now);
        self.current.count += 1;
        self.current.sum += value;
        self.current.max = self.current.max.max(value);
    }

    /// Adds the time since `started_at`, in milliseconds.
    pub(crate) fn record_latency(&mut self, now: Duration, started_at: Duration) {
        self.record(now, now.saturating_sub(started_at).as_secs_f64() * 1000.0);
    }

    /// Returns the average, or NaN if there is no recent measurement.
    pub(super) fn average(&self, now: Duration) -> f64 {
        let MeasurementWindow { current, previous, .. } = self.without_expired(now);
        (current.sum + previous.sum) / (current.count + previous.count) as f64
    }

    /// Returns the maximum, or NaN if there is no recent measurement.
    pub(super) fn max(&self, now: Duration) -> f64 {
        let MeasurementWindow { current, previous, .. } = self.without_expired(now);
        if current.count + previous.count == 0 { f64::NAN } else { current.max.max(previous.max) }
    }

    /// Returns the window without the samples that have expired by `now`.
    fn without_expired(&self, now: Duration) -> MeasurementWindow {
        let sample_number = now.as_secs() / SAMPLE_DURATION.as_secs();
        match sample_number.saturating_sub(self.sample_number) {
            0 => *self,
            1 => MeasurementWindow { sample_number, current: Sample::default(), previous: self.current },
            _ => MeasurementWindow { sample_number, ..MeasurementWindow::default() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurements_expire_after_two_samples() {
        let seconds = Duration::from_secs;
        let mut window = MeasurementWindow::default();
        window.record(seconds(1), 10.0);
        window.record(seconds(31), 2.0);

        assert_eq!(window.average(seconds(59)), 6.0);
        assert_eq!(window.max(seconds(59)), 10.0);
        assert_eq!(window.max(seconds(60)), 2.0);
        assert!(window.average(seconds(90)).is_nan());
        assert!(window.max(seconds(90)).is_nan());
    }
}
