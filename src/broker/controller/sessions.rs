//! Broker sessions: the active controller's view of which brokers are alive.
//!
//! Each heartbeat extends a broker's session by that broker's timeout. When the session expires, the broker is
//! fenced. A new active controller has received no heartbeats yet, so it grants every broker a full session, except the
//! previous leader, whose session is measured from its last request as leader.
//!
//! If a broker is known to be gone (its connection broke and nothing listens on its address), its session ends
//! immediately. If only the connection broke, a new process with the same ID can register without waiting for the
//! session to expire.
//!
//! This is a pure state machine: the caller passes in the time, and it performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use strandline_common::ids::NodeId;

/// The number of session checks per session timeout.
const CHECKS_PER_TIMEOUT: u32 = 16;

/// The sessions of all brokers that are not fenced.
#[derive(Debug, Default)]
pub struct BrokerSessions {
    sessions: BTreeMap<NodeId, BrokerSession>,
    disconnected: BTreeSet<NodeId>,
}

#[derive(Debug, Clone, Copy)]
struct BrokerSession {
    /// The time of the last heartbeat.
    last_heartbeat: Duration,
    /// When the session expires.
    expires_at: Duration,
    timeout: Duration,
}

impl BrokerSession {
    fn new(timeout: Duration, now: Duration) -> BrokerSession {
        BrokerSession { last_heartbeat: now, expires_at: now + timeout, timeout }
    }
}

impl BrokerSessions {
    /// Resets the sessions when this node becomes the active controller, granting each unfenced broker in `brokers` its
    /// full timeout.
    pub fn reset(&mut self, brokers: impl IntoIterator<Item = (NodeId, Duration)>, now: Duration) {
        self.sessions = brokers.into_iter().map(|(id, timeout)| (id, BrokerSession::new(timeout, now))).collect();
        self.disconnected.clear();
    }

    /// Backdates a broker's session because its last request arrived `silent` ago. At least half the session remains,
    /// because the broker had no controller to send heartbeats to in the meantime.
    pub fn silent_for(&mut self, id: NodeId, silent: Duration) {
        if let Some(session) = self.sessions.get_mut(&id) {
            let silent = silent.min(session.timeout / 2);
            session.last_heartbeat = session.last_heartbeat.saturating_sub(silent);
            session.expires_at = session.expires_at.saturating_sub(silent);
        }
    }

    /// Extends all sessions after this controller was suspended for `pause`, because heartbeats from that period have
    /// not been read yet. The extension does not count as a heartbeat, and is capped at one full timeout from `now`.
    pub fn extend_after_pause(&mut self, pause: Duration, now: Duration) {
        for session in self.sessions.values_mut() {
            session.expires_at = (session.expires_at + pause).min(now + session.timeout);
        }
    }

    /// Records a heartbeat.
    pub fn renew(&mut self, id: NodeId, timeout: Duration, now: Duration) {
        self.sessions.insert(id, BrokerSession::new(timeout, now));
        self.disconnected.remove(&id);
    }

    /// Records that the broker's connection broke.
    pub fn record_disconnect(&mut self, id: NodeId) {
        self.disconnected.insert(id);
    }

    /// Ends a broker's session, because the broker is gone or fenced.
    pub fn end(&mut self, id: NodeId) {
        self.sessions.remove(&id);
        self.disconnected.remove(&id);
    }

    /// Returns whether a broker has a session but has sent no heartbeat after `at`.
    pub fn is_silent_since(&self, id: NodeId, at: Duration) -> bool {
        self.sessions.get(&id).is_some_and(|session| session.last_heartbeat <= at)
    }

    /// Returns whether a new process with this broker id must wait, because the old one seems alive and connected.
    pub fn blocks_registration(&self, id: NodeId, now: Duration) -> bool {
        self.is_alive(id, now) && !self.disconnected.contains(&id)
    }

    /// Returns whether the broker's session has not expired.
    pub fn is_alive(&self, id: NodeId, now: Duration) -> bool {
        self.sessions.get(&id).is_some_and(|session| now < session.expires_at)
    }

    /// Removes and returns the brokers whose session has expired.
    pub fn take_expired(&mut self, now: Duration) -> Vec<NodeId> {
        let expired: Vec<NodeId> = self.sessions.keys().copied().filter(|id| !self.is_alive(*id, now)).collect();
        expired.iter().for_each(|id| self.end(*id));
        expired
    }

    /// Returns the deadline for the next session check, or `None` if there are no sessions. Waking up well after this
    /// time tells the controller that it was suspended.
    pub fn next_check(&self, now: Duration) -> Option<Duration> {
        let check_at =
            |session: &BrokerSession| session.expires_at.min(now + session.timeout / CHECKS_PER_TIMEOUT).max(now);
        self.sessions.values().map(check_at).min()
    }

    /// Returns when the next session expires if there are no more heartbeats.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.sessions.values().map(|session| session.expires_at).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_session_expires_without_heartbeats() {
        let mut sessions = BrokerSessions::default();
        sessions.reset([(1, 9 * SECOND), (2, 9 * SECOND)], 100 * SECOND);
        assert!(sessions.is_alive(1, 108 * SECOND) && !sessions.is_alive(3, 108 * SECOND));
        sessions.renew(2, 9 * SECOND, 105 * SECOND);
        assert_eq!(sessions.next_deadline(), Some(109 * SECOND));
        assert!(sessions.take_expired(108 * SECOND).is_empty());
        assert_eq!(sessions.take_expired(109 * SECOND), [1]);
        assert_eq!(sessions.next_deadline(), Some(114 * SECOND));
        assert_eq!(sessions.take_expired(200 * SECOND), [2]);
        assert_eq!(sessions.next_deadline(), None);
    }

    #[test]
    fn each_broker_has_its_own_timeout() {
        let mut sessions = BrokerSessions::default();
        sessions.reset([(1, 2 * SECOND), (2, 9 * SECOND)], 100 * SECOND);
        assert_eq!(sessions.next_check(100 * SECOND), Some(100 * SECOND + SECOND / 8));
        assert_eq!(sessions.take_expired(108 * SECOND), [1]);
        assert_eq!(sessions.take_expired(109 * SECOND), [2]);
    }

    #[test]
    fn previous_controller_session_starts_at_its_last_request() {
        let mut sessions = BrokerSessions::default();
        sessions.reset([(1, 10 * SECOND), (2, 10 * SECOND)], 100 * SECOND);
        sessions.silent_for(1, SECOND);
        sessions.silent_for(3, SECOND);
        assert_eq!(sessions.take_expired(109 * SECOND), [1]);
        sessions.silent_for(2, 60 * SECOND);
        assert!(sessions.is_alive(2, 104 * SECOND));
        assert_eq!(sessions.take_expired(105 * SECOND), [2]);
    }

    #[test]
    fn controller_pause_does_not_count_against_sessions() {
        let mut sessions = BrokerSessions::default();
        sessions.reset([(1, 9 * SECOND), (2, 9 * SECOND)], 100 * SECOND);
        sessions.renew(2, 9 * SECOND, 104 * SECOND);
        sessions.extend_after_pause(20 * SECOND, 125 * SECOND);
        assert!(sessions.take_expired(128 * SECOND).is_empty());
        assert_eq!(sessions.take_expired(129 * SECOND), [1]);
        assert_eq!(sessions.take_expired(133 * SECOND), [2]);
    }

    #[test]
    fn a_paused_controller_extends_sessions_without_renewing_them() {
        let mut sessions = BrokerSessions::default();
        sessions.reset([(1, 9 * SECOND)], 100 * SECOND);
        sessions.extend_after_pause(5 * SECOND, 106 * SECOND);
        assert!(sessions.is_silent_since(1, 101 * SECOND) && sessions.is_alive(1, 113 * SECOND));
    }

    #[test]
    fn pause_extension_is_capped_at_one_full_session() {
        let mut sessions = BrokerSessions::default();
        sessions.reset([(1, 9 * SECOND)], 100 * SECOND);
        sessions.renew(1, 9 * SECOND, 120 * SECOND);
        sessions.extend_after_pause(20 * SECOND, 121 * SECOND);
        assert_eq!(sessions.next_deadline(), Some(130 * SECOND));
    }

    #[test]
    fn sessions_are_checked_every_second_and_when_one_expires() {
        let mut sessions = BrokerSessions::default();
        assert_eq!(sessions.next_check(SECOND), None);
        sessions.reset([(1, 16 * SECOND)], 100 * SECOND);
        assert_eq!(sessions.next_check(100 * SECOND), Some(101 * SECOND));
        assert_eq!(sessions.next_check(115 * SECOND + SECOND / 2), Some(116 * SECOND));
        assert_eq!(sessions.next_check(120 * SECOND), Some(120 * SECOND));
    }

    #[test]
    fn a_broker_is_silent_until_its_next_heartbeat_or_its_fencing() {
        let mut sessions = BrokerSessions::default();
        sessions.reset([(1, 9 * SECOND)], SECOND);
        assert!(sessions.is_silent_since(1, SECOND) && !sessions.is_silent_since(2, SECOND));
        sessions.renew(1, 9 * SECOND, 2 * SECOND);
        assert!(!sessions.is_silent_since(1, SECOND) && sessions.is_silent_since(1, 2 * SECOND));
        sessions.end(1);
        assert!(!sessions.is_silent_since(1, 2 * SECOND));
    }

    #[test]
    fn ended_session_is_dead_until_next_heartbeat() {
        let mut sessions = BrokerSessions::default();
        sessions.reset([(1, 9 * SECOND)], SECOND);
        sessions.end(1);
        assert!(!sessions.is_alive(1, SECOND));
        sessions.renew(1, 9 * SECOND, 2 * SECOND);
        assert!(sessions.is_alive(1, 2 * SECOND));
    }

    #[test]
    fn broken_connection_keeps_session_but_allows_reregistration() {
        let mut sessions = BrokerSessions::default();
        sessions.reset([(1, 9 * SECOND)], SECOND);
        assert!(sessions.blocks_registration(1, SECOND));
        sessions.record_disconnect(1);
        assert!(sessions.is_alive(1, SECOND) && !sessions.blocks_registration(1, SECOND));
        sessions.renew(1, 9 * SECOND, 2 * SECOND);
        assert!(sessions.blocks_registration(1, 2 * SECOND));
    }
}
