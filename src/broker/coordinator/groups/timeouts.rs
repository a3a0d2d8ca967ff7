//! Timeouts of share and streams groups, with per-group overrides, and the shorter heartbeat interval used while a
//! group is rebalancing.

use strandline_config::ConfigValues;
use strandline_config::group::GroupTimeoutConfigKeys;
use strandline_metadata::image::ResourceConfigMap;

/// The heartbeat interval while partitions or tasks are moving.
const SHORT_INTERVAL_MS: i64 = 100;
/// How long heartbeats stay frequent after a change, because members that were started together may still be joining.
const SHORT_INTERVAL_WINDOW_MS: i64 = 2_000;

/// Returns the heartbeat interval for a group with `members` members: `normal` if the group is settled and has not
/// changed recently, and otherwise a shorter interval.
pub fn next_heartbeat_ms(members: usize, is_settled: bool, since_change_ms: i64, normal: i64) -> i64 {
    if is_settled && since_change_ms >= SHORT_INTERVAL_WINDOW_MS {
        return normal;
    }
    // Scale the interval with the group's size, so that the group sends at most 1,000 heartbeats per second.
    SHORT_INTERVAL_MS.max(i64::try_from(members).unwrap_or(i64::MAX)).min(normal)
}

/// The bounds that the broker sets for one of a group's timeouts or intervals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeoutLimits {
    pub(crate) min_ms: i64,
    pub(crate) max_ms: i64,
}

impl TimeoutLimits {
    /// Clamps `ms` to the limits. Unlike [`Ord::clamp`], does not panic if the minimum exceeds the maximum.
    pub(crate) fn apply(self, ms: i64) -> i64 {
        ms.min(self.max_ms).max(self.min_ms)
    }
}

/// A group's session timeout, heartbeat interval and assignment interval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupTimeouts {
    /// The time without a heartbeat after which a member is removed.
    pub session_ms: i64,
    /// The time between heartbeats.
    pub heartbeat_ms: i64,
    /// The minimum time between two assignments.
    pub assignment_ms: i64,
    keys: [&'static str; 3],
    limits: [TimeoutLimits; 3],
}

impl GroupTimeouts {
    /// Reads the timeouts from a broker's configuration. `keys` are for the session timeout, the heartbeat interval and
    /// the assignment interval, in that order.
    pub fn new(values: &ConfigValues, keys: [GroupTimeoutConfigKeys; 3]) -> GroupTimeouts {
        let [session_ms, heartbeat_ms, assignment_ms] = keys.map(|keys| values.get(keys.broker_default));
        GroupTimeouts {
            session_ms,
            heartbeat_ms,
            assignment_ms,
            keys: keys.map(|keys| keys.group_override.name()),
            limits: keys.map(|keys| TimeoutLimits { min_ms: values.get(keys.min), max_ms: values.get(keys.max) }),
        }
    }

    /// Returns the timeouts with a group's own overrides applied, clamping values to the broker's limits.
    pub fn with_overrides(&self, own: &ResourceConfigMap) -> GroupTimeouts {
        let value = |index: usize, broker_default: i64| {
            let own = own.get(self.keys[index]).and_then(|text| text.trim().parse::<i64>().ok());
            own.map_or(broker_default, |value| self.limits[index].apply(value))
        };
        GroupTimeouts {
            session_ms: value(0, self.session_ms),
            heartbeat_ms: value(1, self.heartbeat_ms),
            assignment_ms: value(2, self.assignment_ms),
            ..self.clone()
        }
    }
}
