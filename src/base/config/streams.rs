//! Streams group config keys: broker settings and per-group overrides.

use SupportLevel::{Honoured, NoEffect};
use ValidRange::{Any, AtLeast, OneOf};

use super::group::GroupTimeoutConfigKeys;
use super::key::{ConfigSynonymDef, SupportLevel, ValidRange, keys};
use super::value::{Bool, Int, IntMs, List, Long, MINUTE, SECOND, Text};
use super::values::ConfigValues;

const fn from(name: &'static str) -> ConfigSynonymDef {
    ConfigSynonymDef { name, factor: 1 }
}

/// Apache Kafka 4.4 has these keys too, but does not hand out any warm-up tasks.
const NO_WARMUPS: SupportLevel = NoEffect("tasks are reassigned without warm-up, as in Apache Kafka 4.4");

keys! {
    /// The broker's keys.
    Broker BROKER;

    /// Time without a heartbeat before a streams group member is removed.
    SESSION_TIMEOUT_MS: IntMs = "group.streams.session.timeout.ms", (45 * SECOND), AtLeast(1), Medium, Honoured;
    /// Lower bound for `streams.session.timeout.ms`.
    MIN_SESSION_TIMEOUT_MS: IntMs = "group.streams.min.session.timeout.ms", (45 * SECOND), AtLeast(1), Medium, Honoured;
    /// Upper bound for `streams.session.timeout.ms`.
    MAX_SESSION_TIMEOUT_MS: IntMs = "group.streams.max.session.timeout.ms", (60 * SECOND), AtLeast(1), Medium, Honoured;
    /// Heartbeat interval for streams groups. Heartbeats are more frequent during a rebalance.
    HEARTBEAT_INTERVAL_MS: IntMs = "group.streams.heartbeat.interval.ms", (5 * SECOND), AtLeast(1), Medium, Honoured;
    /// Lower bound for `streams.heartbeat.interval.ms`.
    MIN_HEARTBEAT_INTERVAL_MS: IntMs = "group.streams.min.heartbeat.interval.ms", (5 * SECOND), AtLeast(1), Medium, Honoured;
    /// Upper bound for `streams.heartbeat.interval.ms`.
    MAX_HEARTBEAT_INTERVAL_MS: IntMs = "group.streams.max.heartbeat.interval.ms", (15 * SECOND), AtLeast(1), Medium, Honoured;
    /// Minimum time between streams group assignments.
    ASSIGNMENT_INTERVAL_MS: IntMs = "group.streams.assignment.interval.ms", (SECOND), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Lower bound for `streams.assignment.interval.ms`.
    MIN_ASSIGNMENT_INTERVAL_MS: IntMs = "group.streams.min.assignment.interval.ms", (0), AtLeast(0), Medium, Honoured;
    /// Upper bound for `streams.assignment.interval.ms`.
    MAX_ASSIGNMENT_INTERVAL_MS: IntMs = "group.streams.max.assignment.interval.ms", (15 * SECOND), AtLeast(0), Medium, Honoured;
    /// How long the first rebalance of an empty streams group waits for more members.
    INITIAL_REBALANCE_DELAY_MS: IntMs = "group.streams.initial.rebalance.delay.ms", (3 * SECOND), AtLeast(0), Medium, Honoured;
    /// Maximum number of members in a streams group.
    MAX_SIZE: Int = "group.streams.max.size", (i32::MAX as i64), AtLeast(1), Medium, Honoured;
    /// Number of standby replicas per task.
    NUM_STANDBY_REPLICAS: Int = "group.streams.num.standby.replicas", (0), AtLeast(0), Medium, Honoured;
    /// Upper bound for `streams.num.standby.replicas`.
    MAX_STANDBY_REPLICAS: Int = "group.streams.max.standby.replicas", (2), AtLeast(0), Medium, Honoured;
    /// How often streams group members report their state restoration progress.
    TASK_OFFSET_INTERVAL_MS: IntMs = "group.streams.task.offset.interval.ms", (MINUTE), AtLeast(1), Medium, Honoured;
    /// Lower bound for `streams.task.offset.interval.ms`.
    MIN_TASK_OFFSET_INTERVAL_MS: IntMs = "group.streams.min.task.offset.interval.ms", (15 * SECOND), AtLeast(1), Medium, Honoured;
    /// Maximum number of warm-up tasks.
    NUM_WARMUP_REPLICAS: Int = "group.streams.num.warmup.replicas", (2), AtLeast(0), Medium, NO_WARMUPS;
    /// Upper bound for `streams.num.warmup.replicas`.
    MAX_WARMUP_REPLICAS: Int = "group.streams.max.warmup.replicas", (20), AtLeast(0), Medium, NO_WARMUPS;
    /// How far a member's state can lag and still count as caught up.
    ACCEPTABLE_RECOVERY_LAG: Long = "group.streams.acceptable.recovery.lag", (10_000), AtLeast(0), Medium, NO_WARMUPS;
    /// Client tags (`client.tag.*`) that every streams group member should set. A member logs a warning if a tag is
    /// missing.
    RACK_AWARE_ASSIGNMENT_TAGS: List = "group.streams.rack.aware.assignment.tags", (""), Any, Low, Honoured;
    /// Assignors available to streams groups.
    ASSIGNORS: List = "group.streams.assignors", ("sticky"), OneOf(&["sticky"]), Medium, Honoured;
    /// Whether assignments are computed on a separate thread.
    ASSIGNOR_OFFLOAD_ENABLE: Bool = "group.streams.assignor.offload.enable", (true), Any, Medium,
        NoEffect("assignments are computed in a few milliseconds");
}

keys! {
    /// A group's keys.
    Group GROUP;

    /// Time without a heartbeat before a streams group member is removed.
    GROUP_SESSION_TIMEOUT_MS: IntMs = "streams.session.timeout.ms", (45 * SECOND), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(SESSION_TIMEOUT_MS.name())];
    /// Heartbeat interval for the streams group.
    GROUP_HEARTBEAT_INTERVAL_MS: IntMs = "streams.heartbeat.interval.ms", (5 * SECOND), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(HEARTBEAT_INTERVAL_MS.name())];
    /// Minimum time between streams group assignments.
    GROUP_ASSIGNMENT_INTERVAL_MS: IntMs = "streams.assignment.interval.ms", (SECOND), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(ASSIGNMENT_INTERVAL_MS.name())];
    /// How long the first rebalance of an empty streams group waits for more members.
    GROUP_INITIAL_REBALANCE_DELAY_MS: IntMs = "streams.initial.rebalance.delay.ms", (3 * SECOND), AtLeast(0), Medium, Honoured,
        ClusterWide, synonyms [from(INITIAL_REBALANCE_DELAY_MS.name())];
    /// Number of standby replicas per task.
    GROUP_NUM_STANDBY_REPLICAS: Int = "streams.num.standby.replicas", (0), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(NUM_STANDBY_REPLICAS.name())];
    /// How often streams group members report their state restoration progress.
    GROUP_TASK_OFFSET_INTERVAL_MS: IntMs = "streams.task.offset.interval.ms", (MINUTE), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(TASK_OFFSET_INTERVAL_MS.name())];
    /// Maximum number of warm-up tasks.
    GROUP_NUM_WARMUP_REPLICAS: Int = "streams.num.warmup.replicas", (2), AtLeast(0), Medium, NO_WARMUPS, ClusterWide,
        synonyms [from(NUM_WARMUP_REPLICAS.name())];
    /// How far a member's state can lag and still count as caught up.
    GROUP_ACCEPTABLE_RECOVERY_LAG: Long = "streams.acceptable.recovery.lag", (10_000), AtLeast(0), Medium, NO_WARMUPS, ClusterWide,
        synonyms [from(ACCEPTABLE_RECOVERY_LAG.name())];
    /// Client tags (`client.tag.*`) that every streams group member should set. A member logs a warning if a tag is
    /// missing.
    GROUP_RACK_AWARE_ASSIGNMENT_TAGS: List = "streams.rack.aware.assignment.tags", (""), Any, Low, Honoured, ClusterWide,
        synonyms [from(RACK_AWARE_ASSIGNMENT_TAGS.name())];
    /// Whether assignments are computed on a separate thread.
    GROUP_ASSIGNOR_OFFLOAD_ENABLE: Bool = "streams.assignor.offload.enable", (true), Any, Medium,
        NoEffect("assignments are computed in a few milliseconds"), ClusterWide, synonyms [from(ASSIGNOR_OFFLOAD_ENABLE.name())];
    /// Task assignor for the streams group.
    GROUP_ASSIGNOR_NAME: Text = "streams.assignor.name", ("sticky"), OneOf(&["sticky"]), Medium, Honoured, ClusterWide;
}

/// Membership timing keys.
pub const GROUP_TIMES: [GroupTimeoutConfigKeys; 3] = [
    GroupTimeoutConfigKeys {
        broker_default: SESSION_TIMEOUT_MS,
        min: MIN_SESSION_TIMEOUT_MS,
        max: MAX_SESSION_TIMEOUT_MS,
        group_override: GROUP_SESSION_TIMEOUT_MS,
    },
    GroupTimeoutConfigKeys {
        broker_default: HEARTBEAT_INTERVAL_MS,
        min: MIN_HEARTBEAT_INTERVAL_MS,
        max: MAX_HEARTBEAT_INTERVAL_MS,
        group_override: GROUP_HEARTBEAT_INTERVAL_MS,
    },
    GroupTimeoutConfigKeys {
        broker_default: ASSIGNMENT_INTERVAL_MS,
        min: MIN_ASSIGNMENT_INTERVAL_MS,
        max: MAX_ASSIGNMENT_INTERVAL_MS,
        group_override: GROUP_ASSIGNMENT_INTERVAL_MS,
    },
];

/// Validates a group's streams configs, and returns the error message for the first violated rule.
pub(super) fn rules(values: &ConfigValues, broker: &ConfigValues) -> Option<String> {
    for GroupTimeoutConfigKeys { min, max, group_override: key, .. } in GROUP_TIMES {
        let value = values.get(key);
        let low = broker.get(min);
        let high = broker.get(max);
        if values.is_set(key) && !(low..=high).contains(&value) {
            let name = key.name();
            let min = min.name();
            let max = max.name();
            return Some(format!("{name} is {value}: it must be from {low} ({min}) to {high} ({max})"));
        }
    }

    let standbys = values.get(GROUP_NUM_STANDBY_REPLICAS);
    let max = broker.get(MAX_STANDBY_REPLICAS);
    if values.is_set(GROUP_NUM_STANDBY_REPLICAS) && standbys > max {
        return Some(format!(
            "streams.num.standby.replicas is {standbys}: it must be at most {max} ({})",
            MAX_STANDBY_REPLICAS.name()
        ));
    }

    let interval = values.get(GROUP_TASK_OFFSET_INTERVAL_MS);
    let min = broker.get(MIN_TASK_OFFSET_INTERVAL_MS);
    if values.is_set(GROUP_TASK_OFFSET_INTERVAL_MS) && interval < min {
        return Some(format!(
            "streams.task.offset.interval.ms is {interval}: it must be at least {min} ({})",
            MIN_TASK_OFFSET_INTERVAL_MS.name()
        ));
    }

    let session = values.get(GROUP_SESSION_TIMEOUT_MS);
    let interval = values.get(GROUP_HEARTBEAT_INTERVAL_MS);
    (session <= interval).then(|| {
        format!(
            "streams.session.timeout.ms is {session} and streams.heartbeat.interval.ms is {interval}: the first must be \
             larger"
        )
    })
}
