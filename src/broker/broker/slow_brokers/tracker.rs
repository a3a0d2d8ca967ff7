//! Decides which slow broker steps aside. Callers pass in monotonic times.
//!
//! A report counts once every other live broker has sent a heartbeat since it began, and none of them is slow too.
//! Partitions therefore never move to a broker that is silent or slow. Unless a write is stuck, no other disk may be
//! busy either: saturated disks cross the threshold for slowness at random, and would take turns to step aside.
//!
//! One broker steps aside at a time. It returns when its probation has ended and it has stopped reporting. All brokers
//! share that probation, so that even a fault that moves between brokers causes few handovers.

use std::collections::BTreeMap;
use std::time::Duration;

use strandline_common::ids::NodeId;
use strandline_replica::Probation;

use super::Slowness;

/// The active controller's view of the brokers' slowness.
#[derive(Debug, Default)]
pub(super) struct SlowBrokerTracker {
    reports: BTreeMap<NodeId, SlownessReport>,
    stepped_aside: Option<NodeId>,
    probation: Probation,
}

#[derive(Debug, Clone, Copy)]
struct SlownessReport {
    received_at: Duration,
    /// When the current run of slow reports began.
    slow_since: Option<Duration>,
    has_stuck_write: bool,
    is_disk_busy: bool,
}

impl SlowBrokerTracker {
    /// Forgets what this node learned in an earlier term as the active controller.
    pub(super) fn begin_term(&mut self) {
        self.reports.clear();
        self.stepped_aside = None;
    }

    /// Records a heartbeat. `live` are the brokers that are not fenced.
    pub(super) fn report(&mut self, id: NodeId, slowness: &Slowness, live: &[NodeId], now: Duration) {
        let earlier = self.reports.get(&id).and_then(|report| report.slow_since);
        let slow_since = if slowness.cause.is_some() { earlier.or(Some(now)) } else { None };
        let Slowness { has_stuck_write, is_disk_busy, .. } = *slowness;
        self.reports.insert(id, SlownessReport { received_at: now, slow_since, has_stuck_write, is_disk_busy });
        self.reports.retain(|id, _| live.contains(id));

        let has_recovered = |report: &SlownessReport| report.slow_since.is_none() && !self.probation.is_active(now);
        if self.stepped_aside.is_some_and(|id| self.reports.get(&id).is_none_or(has_recovered)) {
            self.stepped_aside = None;
        }
    }

    /// Returns whether a broker is slow, and may hand over its partitions.
    pub(super) fn may_hand_over(&self, id: NodeId, live: &[NodeId]) -> bool {
        let Some(&SlownessReport { slow_since: Some(slow_since), has_stuck_write, .. }) = self.reports.get(&id) else {
            return false;
        };
        let is_healthy = |other: &SlownessReport| {
            other.slow_since.is_none() && other.received_at > slow_since && (has_stuck_write || !other.is_disk_busy)
        };

        let mut others = live.iter().filter(|other| **other != id).peekable();
        self.stepped_aside.is_none_or(|current| current == id)
            && others.peek().is_some()
            && others.all(|other| self.reports.get(other).is_some_and(is_healthy))
    }

    /// Records that a broker steps aside, and returns the length of its probation.
    pub(super) fn step_aside(&mut self, id: NodeId, now: Duration) -> Duration {
        debug_assert!(self.stepped_aside.is_none(), "one broker steps aside at a time");
        self.stepped_aside = Some(id);
        self.probation.begin(now)
    }

    pub(super) fn end_probation(&mut self) {
        self.probation = Probation::default();
    }

    pub(super) fn stepped_aside(&self) -> Option<NodeId> {
        self.stepped_aside
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIVE: [NodeId; 3] = [0, 1, 2];

    fn slow_if(is_slow: bool) -> Slowness {
        Slowness { cause: is_slow.then(|| "a test".into()), ..Slowness::default() }
    }

    /// Like [`handovers_for_reports`], with idle disks.
    fn handovers(is_slow: impl Fn(NodeId, u64) -> Option<bool>) -> Vec<(NodeId, u64)> {
        handovers_for_reports(|id, second| is_slow(id, second).map(slow_if))
    }

    /// Runs ten minutes of heartbeats. `report` returns a broker's report in a second, or `None` if it is silent.
    /// Returns each broker that stepped aside, with the second.
    fn handovers_for_reports(report: impl Fn(NodeId, u64) -> Option<Slowness>) -> Vec<(NodeId, u64)> {
        let mut tracker = SlowBrokerTracker::default();
        let mut handovers = Vec::new();
        for second in 0..600 {
            for id in LIVE {
                let Some(slowness) = report(id, second) else { continue };
                let now = Duration::from_secs(second) + Duration::from_millis(id as u64);
                tracker.report(id, &slowness, &LIVE, now);
                if tracker.may_hand_over(id, &LIVE) && tracker.stepped_aside().is_none() {
                    tracker.step_aside(id, now);
                    handovers.push((id, second));
                }
            }
        }
        handovers
    }

    #[test]
    fn a_lasting_fault_causes_one_handover() {
        assert_eq!(handovers(|id, second| Some(id == 1 && second >= 5)), [(1, 6)]);
    }

    #[test]
    fn at_most_one_broker_steps_aside_if_all_are_slow() {
        assert_eq!(handovers(|_, second| Some(second >= 5)), []);
        assert_eq!(handovers(|id, second| Some(second >= 5 + 20 * id as u64)), [(0, 6)]);
    }

    #[test]
    fn nothing_moves_while_another_broker_is_silent() {
        assert_eq!(handovers(|id, second| (id != 2 || second < 5).then_some(id == 1 && second >= 5)), []);
    }

    #[test]
    fn a_fault_that_moves_between_brokers_causes_six_handovers_in_ten_minutes() {
        assert_eq!(handovers(|id, second| Some(second / 4 % 3 == id as u64)).len(), 6);
    }

    #[test]
    fn saturated_disks_do_not_take_turns_to_step_aside() {
        let report = |id, second| Some(Slowness { is_disk_busy: true, ..slow_if(second / 4 % 3 == id as u64) });
        assert_eq!(handovers_for_reports(report), []);
    }

    #[test]
    fn a_broker_with_a_stuck_write_steps_aside_although_the_other_disks_are_busy() {
        let report = |id, second| {
            let has_stuck_write = id == 1 && second >= 5;
            Some(Slowness { has_stuck_write, is_disk_busy: true, ..slow_if(has_stuck_write) })
        };
        assert_eq!(handovers_for_reports(report), [(1, 6)]);
    }

    #[test]
    fn fencing_ends_a_probation() {
        let mut tracker = SlowBrokerTracker::default();
        tracker.report(1, &slow_if(true), &LIVE, Duration::ZERO);
        tracker.step_aside(1, Duration::ZERO);
        tracker.report(0, &slow_if(false), &[0, 2], Duration::from_secs(1));
        assert_eq!(tracker.stepped_aside(), None);
    }
}
