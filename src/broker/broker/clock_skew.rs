//! Compares this node's wall clock with its peers'.
//!
//! Nodes report their time in heartbeats, and the active controller responds with the median. Both sides advance these
//! readings with their monotonic clocks, so a node notices a jump of its own clock immediately. All times come from the
//! socket clock, which a test's manual clock does not move.

use std::collections::HashMap;
use std::time::Duration;

use strandline_common::ids::{NodeId, Timestamp};

/// The largest tolerated skew, in milliseconds. A heartbeat that is retried can carry a reading this old.
pub(crate) const MAX_SKEW_MS: i64 = 30_000;
/// The broker epoch in a controller-only node's heartbeats, which only exchange times. No registration has this epoch, so an
/// older controller rejects them without side effects.
pub(crate) const CLOCK_ONLY_EPOCH: i64 = -2;
/// How long a node's reading counts towards the median.
const MAX_READING_AGE: Duration = Duration::from_secs(30);

/// A wall clock time, and when this node received it on its monotonic clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeWallClockSample {
    time: Timestamp,
    received_at: Duration,
}

impl NodeWallClockSample {
    /// Returns `None` for 0, which means that the sender did not report a time.
    pub(crate) fn new(time: Timestamp, received_at: Duration) -> Option<NodeWallClockSample> {
        (time != 0).then_some(NodeWallClockSample { time, received_at })
    }

    /// Returns what the clock shows `now`.
    pub(crate) fn at(self, now: Duration) -> Timestamp {
        let elapsed_ms = now.saturating_sub(self.received_at).as_millis();
        self.time.saturating_add(i64::try_from(elapsed_ms).unwrap_or(i64::MAX))
    }
}

/// The clocks of the nodes, as the active controller knows them.
#[derive(Debug, Default)]
pub(crate) struct ClockSkewTracker {
    readings: HashMap<NodeId, NodeWallClockSample>,
}

impl ClockSkewTracker {
    pub(crate) fn report(&mut self, node: NodeId, time: Timestamp, now: Duration) {
        self.readings.retain(|_, reading| now < reading.received_at + MAX_READING_AGE);
        self.readings.extend(NodeWallClockSample::new(time, now).map(|reading| (node, reading)));
    }

    /// Returns the median of at least two clocks. A tie goes to the earlier time, which never expires records early.
    pub(crate) fn median(&self, now: Duration) -> Option<Timestamp> {
        let mut times: Vec<Timestamp> = self.readings.values().map(|reading| reading.at(now)).collect();
        times.sort_unstable();
        (times.len() > 1).then(|| times[(times.len() - 1) / 2])
    }
}
