//! The timers of a broker's session with the controller, and the limits that derive from them.

use std::time::Duration;

use strandline_config::{ConfigValues, broker as key};

/// The lower bound for [`BrokerTimers::max_follower_wait`], which prevents a busy loop.
const MIN_FOLLOWER_WAIT: Duration = Duration::from_millis(50);

/// `broker.heartbeat.interval.ms` and `broker.session.timeout.ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BrokerTimers {
    pub(crate) heartbeat_interval: Duration,
    pub(crate) session_timeout: Duration,
}

impl BrokerTimers {
    pub(crate) fn from_config(values: &ConfigValues) -> BrokerTimers {
        let millis = |number: i64| Duration::from_millis(u64::try_from(number).unwrap_or(0));
        BrokerTimers {
            heartbeat_interval: millis(values.get(key::BROKER_HEARTBEAT_INTERVAL_MS)),
            session_timeout: millis(values.get(key::BROKER_SESSION_TIMEOUT_MS)),
        }
    }

    /// Returns the longest time for which a fetch shows that its follower knows of no other leader.
    ///
    /// This time must end before the leader can be replaced. A leader may pause just before a heartbeat is due, so its
    /// session can end one interval early.
    pub(crate) fn max_follower_presence(self) -> Duration {
        let session = self.session_timeout;
        session.saturating_sub(self.heartbeat_interval).clamp(session / 2, session * 3 / 4)
    }

    /// Returns how long a follower's fetch may wait for records, so that its next fetch arrives while it still counts
    /// as present.
    pub(crate) fn max_follower_wait(self) -> Duration {
        MIN_FOLLOWER_WAIT.max(self.max_follower_presence() * 2 / 3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_expire_before_the_earliest_election_but_after_their_next_fetch() {
        for session_ms in (500..20_000).step_by(250) {
            for interval_ms in (50..=session_ms / 2).step_by(50) {
                let timers = BrokerTimers {
                    heartbeat_interval: Duration::from_millis(interval_ms),
                    session_timeout: Duration::from_millis(session_ms),
                };
                let presence = timers.max_follower_presence();
                assert!(presence + timers.heartbeat_interval <= timers.session_timeout, "{timers:?}");
                assert!(timers.max_follower_wait() < presence, "{timers:?}");
            }
        }
    }
}
