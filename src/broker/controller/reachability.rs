//! Makes a leader that no broker can reach resign, before it fences healthy brokers.
//!
//! A leader opens its own connections to the voters, so it keeps its quorum even if nothing can connect to it. Missing
//! heartbeats do not reveal this, because the brokers may be dead. The evidence therefore comes from the brokers:
//!
//! ```text
//! a broker     whose heartbeat or registration gets no response reports that to all controllers
//! a follower   passes the report on in its responses to the leader
//! the leader   resigns if reports persist, no broker contacts it, and the other voters can elect a successor
//! ```
//! Dead brokers report nothing, so they are fenced on time and cause no election. After resigning, a node does not
//! resign again until a broker has reached it or a cooldown has passed. The cooldown doubles each time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::{Controller, ControllerCore};

/// How often a disconnected broker repeats its report.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_LIFETIME: Duration = Duration::from_secs(1);
const MIN_COOLDOWN: Duration = Duration::from_secs(60);
/// How many election timeouts a resigned leader waits for a successor before resuming.
const RESIGNATION_TIMEOUTS: u32 = 16;

/// An unbroken run of follower reports.
#[derive(Debug, Clone, Copy)]
struct ReportSeries {
    first_at: Duration,
    last_at: Duration,
}

/// Tracks whether brokers can reach the leader, as a state machine without I/O. Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct LeaderReachability {
    /// The time until which this node forwards a broker's report to the leader.
    forwards_until: Duration,
    /// When a broker last contacted this node, or when this node became the active controller.
    silent_since: Duration,

    reports: Option<ReportSeries>,
    resigned_until: Duration,
    /// When a resignation of a slow node ends, unless its disk is busy.
    slow_until: Option<Duration>,
    cooldown: Duration,
    cooldown_until: Duration,
}

impl LeaderReachability {
    pub(super) fn note_disconnected_broker(&mut self, now: Duration) {
        self.forwards_until = now + REPORT_LIFETIME;
    }

    pub(super) fn has_disconnected_broker(&self, now: Duration) -> bool {
        now < self.forwards_until
    }

    pub(super) fn has_resigned(&self, now: Duration) -> bool {
        now < self.resigned_until
    }

    pub(super) fn end_resignation(&mut self) {
        self.resigned_until = Duration::ZERO;
    }

    /// Returns whether this leader has resigned because it is slow. The resignation outlasts a pending disk operation,
    /// which keeps openraft from learning of a successor.
    pub(super) fn has_resigned_as_slow(&mut self, is_disk_busy: bool, now: Duration) -> bool {
        self.slow_until.take_if(|until| now >= *until && !is_disk_busy);
        self.is_slow()
    }

    pub(super) fn is_slow(&self) -> bool {
        self.slow_until.is_some()
    }

    /// Ends all resignations, because this node has stopped being the leader.
    pub(super) fn end_term(&mut self) {
        self.end_resignation();
        self.slow_until = None;
    }

    pub(super) fn is_cooling_down(&self, now: Duration) -> bool {
        now < self.cooldown_until
    }

    fn note_broker_contact(&mut self, now: Duration) {
        self.silent_since = now;
        self.cooldown = Duration::ZERO;
        self.cooldown_until = Duration::ZERO;
    }

    fn note_pause(&mut self, pause: Duration) {
        self.silent_since += pause;
    }

    /// Records a follower's report, and returns whether the leader should resign.
    fn note_report(&mut self, max_silence: Duration, now: Duration) -> bool {
        let series = self.reports.filter(|series| now < series.last_at + REPORT_LIFETIME);
        let first = series.map_or(now, |series| series.first_at);
        self.reports = Some(ReportSeries { first_at: first, last_at: now });

        // When an outage ends, a report may arrive just before the broker's heartbeat.
        let is_persistent = now >= first + max_silence / 2;
        is_persistent && now >= self.silent_since + max_silence && !self.is_cooling_down(now)
    }

    fn resign(&mut self, duration: Duration, now: Duration) {
        self.resigned_until = now + duration;
        self.cooldown = (self.cooldown * 2).max(MIN_COOLDOWN);
        self.cooldown_until = now + self.cooldown;
    }
}

impl ControllerCore {
    /// Returns whether the responsive voters are a majority without this node.
    fn can_be_replaced(&self) -> bool {
        let others = self.other_voters();
        others.iter().filter(|voter| self.is_responsive(voter.id)).count() * 2 > others.len() + 1
    }

    fn send_disconnection_reports(self: &Arc<Self>) {
        self.reachability.lock().note_disconnected_broker(self.clock.monotonic());
        for controller in self.known_controllers() {
            let core = self.clone();
            self.spawn_request(async move { core.peers.report_disconnection(&controller).await });
        }
    }
}

impl Controller {
    /// Records that a broker on another node has sent a heartbeat or a registration to this node.
    pub fn note_broker_contact(&self) {
        self.core.reachability.lock().note_broker_contact(self.core.clock.monotonic());
    }

    /// Records that this process was suspended for `pause`, during which no broker could have reached it.
    pub fn note_pause(&self, pause: Duration) {
        self.core.reachability.lock().note_pause(pause);
    }

    /// Resigns because this node is slow, if the other voters can elect a successor. Returns whether they can.
    pub fn resign_as_slow(&self) -> bool {
        let core = &self.core;
        if !core.can_be_replaced() {
            return false;
        }

        let until = core.clock.monotonic() + core.timeouts.election * RESIGNATION_TIMEOUTS;
        core.reachability.lock().slow_until = Some(until);
        true
    }

    /// After `delay`, keeps reporting that this broker cannot reach the active controller, until the future is dropped.
    pub fn report_disconnection(&self, delay: Duration) -> BoxFuture<'_, std::convert::Infallible> {
        Box::pin(async move {
            self.core.clock.sleep(delay).await;
            loop {
                if !self.core.leadership.borrow().is_us {
                    self.core.send_disconnection_reports();
                }
                self.core.clock.sleep(REPORT_INTERVAL).await;
            }
        })
    }

    /// Resigns if brokers are alive, but none has reached this node for `max_silence`. Run this future while the node
    /// is the active controller. It never completes.
    pub fn resign_when_unreachable(&self, max_silence: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let core = &self.core;
            core.reachability.lock().silent_since = core.clock.monotonic();
            loop {
                core.peers.disconnection_reported.notified().await;
                let now = core.clock.monotonic();
                let is_unreachable = core.reachability.lock().note_report(max_silence, now);
                if is_unreachable && core.can_be_replaced() {
                    core.reachability.lock().resign(core.timeouts.election * RESIGNATION_TIMEOUTS, now);
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates ten minutes and returns the seconds at which the leader resigns. The predicates take the time in
    /// tenths of a second.
    fn resignations(has_report: fn(u64) -> bool, has_contact: fn(u64) -> bool) -> Vec<u64> {
        let mut state = LeaderReachability::default();
        let mut seconds = Vec::new();
        for tick in 0..6_000 {
            let now = Duration::from_millis(tick * 100);
            if has_contact(tick) {
                state.note_broker_contact(now);
            }
            if has_report(tick) && state.note_report(Duration::from_secs(4), now) {
                state.resign(Duration::ZERO, now);
                seconds.push(now.as_secs());
            }
        }
        seconds
    }

    #[test]
    fn resignations_back_off_until_a_broker_makes_contact() {
        assert_eq!(resignations(|_| true, |_| false), [4, 64, 184, 424]);
        assert_eq!(resignations(|_| true, |tick| tick == 5_000), [4, 64, 184, 424, 504, 564]);
    }

    #[test]
    fn leader_reached_by_one_broker_does_not_resign() {
        assert!(resignations(|_| true, |tick| tick % 20 == 0).is_empty());
    }

    #[test]
    fn a_pause_of_the_leader_does_not_count_as_silence() {
        let mut state = LeaderReachability::default();
        state.note_pause(Duration::from_secs(60));
        let resigns_at =
            (600..700).find(|tick| state.note_report(Duration::from_secs(4), Duration::from_millis(tick * 100)));
        assert_eq!(resigns_at, Some(640));
    }

    #[test]
    fn brief_reports_are_ignored() {
        assert!(resignations(|tick| tick % 100 < 10, |_| false).is_empty());
    }
}
