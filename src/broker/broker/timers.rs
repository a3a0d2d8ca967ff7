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
    /// Apache Kafka's defaults.
    const KAFKA: BrokerTimers =
        BrokerTimers { heartbeat_interval: Duration::from_secs(2), session_timeout: Duration::from_secs(9) };

    /// Returns the timers of this node's own session.
    pub(crate) fn from_config(values: &ConfigValues) -> BrokerTimers {
        let millis = |number: i64| Duration::from_millis(u64::try_from(number).unwrap_or(0));
        BrokerTimers {
            heartbeat_interval: millis(values.get(key::BROKER_HEARTBEAT_INTERVAL_MS)),
            session_timeout: millis(values.get(key::BROKER_SESSION_TIMEOUT_MS)),
        }
    }

    /// Returns the configured timers, or Kafka's if both have their defaults. They apply to waits that gain nothing
    /// from a fast failover, and to peers whose timers are unknown.
    pub(crate) fn conservative(values: &ConfigValues) -> BrokerTimers {
        if are_customized(values) { BrokerTimers::from_config(values) } else { BrokerTimers::KAFKA }
    }

    /// Returns the session timeout for this broker to register, or 0 if one late heartbeat could end the session.
    pub(crate) fn registered_session_ms(self) -> i32 {
        if self.session_timeout < 2 * self.heartbeat_interval {
            return 0;
        }
        i32::try_from(self.session_timeout.as_millis()).unwrap_or(i32::MAX)
    }

    /// Returns how long a broker must be silent to count as having missed a heartbeat.
    pub(crate) fn missed_heartbeat_time(self) -> Duration {
        self.heartbeat_interval * 3 / 2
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

/// Returns the session timeout that a controller with the configuration `values` applies to a broker. The controller's
/// customized timers take precedence over the broker's registered timeout, which is 0 if there is none.
pub(crate) fn session_timeout_for(values: &ConfigValues, registered_ms: i32) -> Duration {
    match u64::try_from(registered_ms) {
        Ok(millis @ 1..) if !are_customized(values) => Duration::from_millis(millis),
        _ => BrokerTimers::conservative(values).session_timeout,
    }
}

fn are_customized(values: &ConfigValues) -> bool {
    values.is_customized(key::BROKER_HEARTBEAT_INTERVAL_MS) || values.is_customized(key::BROKER_SESSION_TIMEOUT_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_applies_its_explicit_session_or_the_registered_one_or_nine_seconds() {
        let timeout_ms = |config: &[(&str, &str)], registered_ms| {
            let (values, _) = ConfigValues::broker(config.iter().copied()).unwrap();
            session_timeout_for(&values, registered_ms).as_millis()
        };
        assert_eq!(timeout_ms(&[], 2_000), 2_000);
        assert_eq!(timeout_ms(&[], 0), 9_000);
        assert_eq!(timeout_ms(&[("broker.session.timeout.ms", "30000")], 2_000), 30_000);
        assert_eq!(timeout_ms(&[("broker.heartbeat.interval.ms", "500")], 2_000), 9_000);
        assert_eq!(timeout_ms(&[("broker.session.timeout.ms", "2000")], 30_000), 30_000);
        assert_eq!(timeout_ms(&[("broker.heartbeat.interval.ms", "250")], 2_000), 2_000);
    }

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
