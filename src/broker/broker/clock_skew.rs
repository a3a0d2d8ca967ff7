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
/// The broker epoch in a controller-only node's heartbeats, which only exchange times. No registration has this epoch,
/// so an older controller rejects them without side effects.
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

    /// Returns the sampled clock's time, extrapolated to `now`.
    pub(crate) fn at(self, now: Duration) -> Timestamp {
        let elapsed_ms = now.saturating_sub(self.received_at).as_millis();
        self.time.saturating_add(i64::try_from(elapsed_ms).unwrap_or(i64::MAX))
    }
}

/// One node's view of the cluster's median time.
#[derive(Debug, Default)]
pub(crate) struct ClusterTime {
    sample: Option<NodeWallClockSample>,
    /// When the current run of skewed readings started, on the monotonic clock.
    skewed_since: Option<Duration>,
    is_skew_confirmed: bool,
}

impl ClusterTime {
    /// Stores the latest reading. `wall_time` is this node's time when the reading arrived.
    pub(crate) fn update(&mut self, reading: Option<NodeWallClockSample>, wall_time: Timestamp, interval: Duration) {
        self.sample = reading;
        let skewed = reading.filter(|reading| wall_time.abs_diff(reading.time) > MAX_SKEW_MS.unsigned_abs());
        self.skewed_since = skewed.map(|reading| self.skewed_since.unwrap_or(reading.received_at));
        self.is_skew_confirmed =
            skewed.zip(self.skewed_since).is_some_and(|(reading, since)| reading.received_at >= since + 2 * interval);
    }

    /// Returns how far `wall_time` is ahead of the cluster's time, in milliseconds, or 0 if that is unknown.
    pub(crate) fn skew_ms(&self, wall_time: Timestamp, now: Duration) -> i64 {
        self.sample.map_or(0, |reading| wall_time.saturating_sub(reading.at(now)))
    }

    /// Returns whether the skew has outlasted two heartbeat intervals, so that every peer has reported its time since.
    /// When all clocks jump together, as on a laptop that wakes up, each node looks skewed until then.
    pub(crate) fn is_skew_confirmed(&self) -> bool {
        self.is_skew_confirmed
    }
}

/// The active controller's latest clock reading from each node.
#[derive(Debug, Default)]
pub(crate) struct ClockSkewTracker {
    samples: HashMap<NodeId, NodeWallClockSample>,
}

impl ClockSkewTracker {
    pub(crate) fn report(&mut self, node: NodeId, time: Timestamp, now: Duration) {
        self.samples.retain(|_, reading| now < reading.received_at + MAX_READING_AGE);
        self.samples.extend(NodeWallClockSample::new(time, now).map(|reading| (node, reading)));
    }

    /// Returns the median of at least two clocks. A tie goes to the earlier time, which never expires records early.
    pub(crate) fn median(&self, now: Duration) -> Option<Timestamp> {
        let mut times: Vec<Timestamp> = self.samples.values().map(|reading| reading.at(now)).collect();
        times.sort_unstable();
        (times.len() > 1).then(|| times[(times.len() - 1) / 2])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(2);
    const JUMP_MS: Timestamp = 14 * 3_600_000;

    /// Runs ten heartbeat rounds on three nodes. The clocks of the first `jumping` nodes jump in the third round.
    /// Returns whether each node ever confirmed a skew.
    fn confirmed_skews(jumping: usize) -> [bool; 3] {
        let mut controller = ClockSkewTracker::default();
        let mut nodes: [ClusterTime; 3] = Default::default();
        let mut confirmed = [false; 3];

        for round in 1..=10 {
            let now = round * INTERVAL;
            for (index, node) in nodes.iter_mut().enumerate() {
                let has_jumped = round >= 3 && index < jumping;
                let wall_time = i64::from(round) * 2000 + if has_jumped { JUMP_MS } else { 0 };
                controller.report(index as NodeId, wall_time, now);
                node.update(NodeWallClockSample::new(controller.median(now).unwrap_or(0), now), wall_time, INTERVAL);
                confirmed[index] |= node.is_skew_confirmed();
            }
        }
        confirmed
    }

    #[test]
    fn simultaneous_clock_jump_is_not_reported_as_skew() {
        assert_eq!(confirmed_skews(3), [false; 3]);
    }

    #[test]
    fn clock_jump_on_one_node_is_reported_by_that_node() {
        assert_eq!(confirmed_skews(1), [true, false, false]);
    }
}
