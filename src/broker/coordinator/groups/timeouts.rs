//! The times of share groups and streams groups: the broker's, or those that a group sets for itself; and when the members
//! of a group that changes send heartbeats.

use strandline_config::ConfigValues;
use strandline_config::group::GroupTimeoutConfigKeys;
use strandline_metadata::image::ResourceConfigMap;

/// The heartbeat interval while partitions or tasks move.
const SHORT_INTERVAL_MS: i64 = 100;
/// How long after a change heartbeats stay frequent. Others that start together with the last member may follow.
const SHORT_INTERVAL_WINDOW_MS: i64 = 2_000;

/// Returns when each of `members` sends its next heartbeat: after the `normal` interval if the group `is_settled` and its
/// last change was long ago, otherwise sooner.
pub fn next_heartbeat_ms(members: usize, is_settled: bool, since_change_ms: i64, normal: i64) -> i64 {
    if is_settled && since_change_ms >= SHORT_INTERVAL_WINDOW_MS {
        return normal;
    }
    // The members of a large group together send no more than a thousand heartbeats a second.
    SHORT_INTERVAL_MS.max(i64::try_from(members).unwrap_or(i64::MAX)).min(normal)
}

/// How often members of a group send heartbeats, and what follows if they do not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupTimeouts {
    /// The time without a heartbeat after which a member is removed.
    pub session_ms: i64,
    /// The time between heartbeats.
    pub heartbeat_ms: i64,
    /// The shortest time between two assignments.
    pub assignment_ms: i64,
    keys: [&'static str; 3],
    limits: [(i64, i64); 3],
}

impl GroupTimeouts {
    /// Reads the configuration of a broker. The keys are those of the session, the heartbeat and the assignment.
    pub fn new(values: &ConfigValues, keys: [GroupTimeoutConfigKeys; 3]) -> GroupTimeouts {
        let [session_ms, heartbeat_ms, assignment_ms] = keys.map(|(broker, ..)| values.get(broker));
        GroupTimeouts {
            session_ms,
            heartbeat_ms,
            assignment_ms,
            keys: keys.map(|(.., group)| group.name()),
            limits: keys.map(|(_, min, max, _)| (values.get(min), values.get(max))),
        }
    }

    /// Returns the times of a group with these configs of its own. Values outside the broker's limits are moved to the
    /// limit.
    pub fn with(&self, own: &ResourceConfigMap) -> GroupTimeouts {
        let value = |index: usize, broker_default: i64| {
            let (min, max) = self.limits[index];
            let own = own.get(self.keys[index]).and_then(|text| text.trim().parse::<i64>().ok());
            own.map_or(broker_default, |value| value.min(max).max(min))
        };
        GroupTimeouts {
            session_ms: value(0, self.session_ms),
            heartbeat_ms: value(1, self.heartbeat_ms),
            assignment_ms: value(2, self.assignment_ms),
            ..self.clone()
        }
    }
}
