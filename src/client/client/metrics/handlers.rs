//! Counts the calls of an application's message handlers. An I/O-free state machine.

use std::collections::BTreeMap;
use std::time::Duration;

use super::ConsumedRecords;
use super::window::MeasurementWindow;

/// The handler calls of one consumer or queue.
#[derive(Debug, Default)]
pub struct HandlerCounters {
    /// The records that handlers have received at least once.
    pub received: ConsumedRecords,
    totals: HandlerTotals,
    /// The start time of each call in progress, by call number.
    running_calls: BTreeMap<u64, Duration>,
    next_call: u64,
    /// When the workers paused for an outage, if they have not resumed.
    paused_at: Option<Duration>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct HandlerTotals {
    pub(super) calls: u64,
    pub(super) errors: u64,
    pub(super) retries: u64,
    pub(super) dead_letters: u64,
    pub(super) duration: Duration,
    pub(super) latency: MeasurementWindow,
}

/// The state of a client's handlers at one moment.
#[derive(Debug)]
pub struct HandlerSnapshot {
    pub(super) now: Duration,
    pub(super) totals: HandlerTotals,
    pub(super) running: u64,
    pub(super) longest_running: Duration,
    pub(super) paused_for: Duration,
}

impl HandlerCounters {
    /// Records the start of a call, and returns its number.
    pub fn begin(&mut self, now: Duration, is_retry: bool) -> u64 {
        self.totals.retries += u64::from(is_retry);
        self.next_call += 1;
        self.running_calls.insert(self.next_call, now);
        self.next_call
    }

    /// Records the end of a call, unless it has already ended.
    pub fn end(&mut self, now: Duration, call: u64, has_failed: bool) {
        let Some(started_at) = self.running_calls.remove(&call) else { return };
        self.totals.calls += 1;
        self.totals.errors += u64::from(has_failed);
        self.totals.duration += now.saturating_sub(started_at);
        self.totals.latency.record_latency(now, started_at);
    }

    /// Records that a message was written to the dead-letter topic.
    pub fn record_dead_letter(&mut self) {
        self.totals.dead_letters += 1;
    }

    /// Records whether the workers are paused for an outage.
    pub fn set_paused(&mut self, now: Duration, is_paused: bool) {
        self.paused_at = if is_paused { self.paused_at.or(Some(now)) } else { None };
    }

    /// Returns a snapshot for reading the [handler metrics](super::HANDLER).
    pub fn snapshot(&self, now: Duration) -> HandlerSnapshot {
        let oldest_start = self.running_calls.values().next().copied().unwrap_or(now);
        HandlerSnapshot {
            now,
            totals: self.totals,
            running: self.running_calls.len() as u64,
            longest_running: now.saturating_sub(oldest_start),
            paused_for: now.saturating_sub(self.paused_at.unwrap_or(now)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stuck_call_stays_visible_while_later_calls_end() {
        let seconds = Duration::from_secs;
        let mut counters = HandlerCounters::default();
        counters.begin(seconds(1), false);
        let later = counters.begin(seconds(2), true);
        counters.end(seconds(5), later, true);

        let snapshot = counters.snapshot(seconds(11));
        assert_eq!(snapshot.running, 1);
        assert_eq!(snapshot.longest_running, seconds(10));
        assert_eq!(snapshot.totals.calls, 1);
        assert_eq!(snapshot.totals.duration, seconds(3));
    }
}
