//! Group config keys, which override the broker's `group.consumer.*` keys for one consumer group.

use SupportLevel::Honoured;
use ValidRange::AtLeast;

use super::broker as b;
use super::key::{ConfigSynonymDef, Key, SupportLevel, ValidRange, keys};
use super::value::{IntMs, SECOND};
use super::values::ConfigValues;
use super::{share, streams};

const fn from(name: &'static str) -> ConfigSynonymDef {
    ConfigSynonymDef { name, factor: 1 }
}

/// The keys for one group timing setting.
#[derive(Debug, Clone, Copy)]
pub struct GroupTimeoutConfigKeys {
    /// The broker's default.
    pub broker_default: Key<IntMs>,
    /// The broker's lower bound.
    pub min: Key<IntMs>,
    /// The broker's upper bound.
    pub max: Key<IntMs>,
    /// The per-group override.
    pub group_override: Key<IntMs>,
}

keys! {
    /// A group's keys.
    Group TABLE;

    /// Time without a heartbeat before a consumer group member is removed.
    CONSUMER_SESSION_TIMEOUT_MS: IntMs = "consumer.session.timeout.ms", (45 * SECOND), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(b::GROUP_CONSUMER_SESSION_TIMEOUT_MS.name())];
    /// Heartbeat interval for the consumer group.
    CONSUMER_HEARTBEAT_INTERVAL_MS: IntMs = "consumer.heartbeat.interval.ms", (5 * SECOND), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(b::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS.name())];
    /// Minimum time between consumer group assignments.
    CONSUMER_ASSIGNMENT_INTERVAL_MS: IntMs = "consumer.assignment.interval.ms", (SECOND), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS.name())];
}

/// Each group key, with the broker keys for its lower and upper bound.
pub const LIMITS: [(Key<IntMs>, Key<IntMs>, Key<IntMs>); 3] = [
    (CONSUMER_SESSION_TIMEOUT_MS, b::GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS, b::GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS),
    (
        CONSUMER_HEARTBEAT_INTERVAL_MS,
        b::GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS,
        b::GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS,
    ),
    (
        CONSUMER_ASSIGNMENT_INTERVAL_MS,
        b::GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS,
        b::GROUP_CONSUMER_MAX_ASSIGNMENT_INTERVAL_MS,
    ),
];

/// Returns the error message for the first violated rule. Values must be within the broker's bounds, and the session
/// timeout must exceed the heartbeat interval.
pub(super) fn rules(values: &ConfigValues, broker: &ConfigValues) -> Option<String> {
    for (key, min_key, max_key) in LIMITS {
        let value = values.get(key);
        let low = broker.get(min_key);
        let high = broker.get(max_key);
        if values.is_set(key) && !(low..=high).contains(&value) {
            return Some(format!(
                "{} is {value}: it must be from {low} ({}) to {high} ({})",
                key.name(),
                min_key.name(),
                max_key.name()
            ));
        }
    }

    let session = values.get(CONSUMER_SESSION_TIMEOUT_MS);
    let interval = values.get(CONSUMER_HEARTBEAT_INTERVAL_MS);
    if session <= interval {
        return Some(format!(
            "consumer.session.timeout.ms is {session} and consumer.heartbeat.interval.ms is {interval}: the first must be \
             larger"
        ));
    }

    share::rules(values, broker).or_else(|| streams::rules(values, broker))
}
