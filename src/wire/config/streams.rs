//! The keys of streams groups: the broker's, and those that a group sets for itself.

use Range::{Any, AtLeast, OneOf};
use Support::{Honoured, NoEffect};

use super::group::TimeKeys;
use super::key::{Range, Support, Synonym, keys};
use super::value::{Bool, Int, IntMs, List, Long, MINUTE, SECOND, Text};
use super::values::Values;

const fn from(name: &'static str) -> Synonym {
    Synonym { name, factor: 1 }
}

/// Apache Kafka 4.4 has these keys too, but does not hand out any warm-up tasks.
const NO_WARMUPS: Support = NoEffect("a task moves without a warm-up, as with Apache Kafka 4.4");

keys! {
    /// The broker's keys.
    Broker BROKER;

    /// How long a member of a streams group may stay silent before it is removed.
    SESSION_TIMEOUT_MS: IntMs = "group.streams.session.timeout.ms", (45 * SECOND), AtLeast(1), Medium, Honoured;
    /// The lowest session timeout that a streams group may set.
    MIN_SESSION_TIMEOUT_MS: IntMs = "group.streams.min.session.timeout.ms", (45 * SECOND), AtLeast(1), Medium, Honoured;
    /// The highest session timeout that a streams group may set.
    MAX_SESSION_TIMEOUT_MS: IntMs = "group.streams.max.session.timeout.ms", (60 * SECOND), AtLeast(1), Medium, Honoured;
    /// How often members of a streams group send heartbeats. While tasks move, they send them more often.
    HEARTBEAT_INTERVAL_MS: IntMs = "group.streams.heartbeat.interval.ms", (5 * SECOND), AtLeast(1), Medium, Honoured;
    /// The lowest heartbeat interval that a streams group may set.
    MIN_HEARTBEAT_INTERVAL_MS: IntMs = "group.streams.min.heartbeat.interval.ms", (5 * SECOND), AtLeast(1), Medium, Honoured;
    /// The highest heartbeat interval that a streams group may set.
    MAX_HEARTBEAT_INTERVAL_MS: IntMs = "group.streams.max.heartbeat.interval.ms", (15 * SECOND), AtLeast(1), Medium, Honoured;
    /// The shortest time between two assignments of a streams group.
    ASSIGNMENT_INTERVAL_MS: IntMs = "group.streams.assignment.interval.ms", (SECOND), AtLeast(0), Medium, Honoured, ClusterWide;
    /// The lowest assignment interval that a streams group may set.
    MIN_ASSIGNMENT_INTERVAL_MS: IntMs = "group.streams.min.assignment.interval.ms", (0), AtLeast(0), Medium, Honoured;
    /// The highest assignment interval that a streams group may set.
    MAX_ASSIGNMENT_INTERVAL_MS: IntMs = "group.streams.max.assignment.interval.ms", (15 * SECOND), AtLeast(0), Medium, Honoured;
    /// How long an empty streams group waits for more members after the first one has joined.
    INITIAL_REBALANCE_DELAY_MS: IntMs = "group.streams.initial.rebalance.delay.ms", (3 * SECOND), AtLeast(0), Medium, Honoured;
    /// The largest number of members in a streams group.
    MAX_SIZE: Int = "group.streams.max.size", (i32::MAX as i64), AtLeast(1), Medium, Honoured;
    /// How many copies of a task's state other members of a streams group keep.
    NUM_STANDBY_REPLICAS: Int = "group.streams.num.standby.replicas", (0), AtLeast(0), Medium, Honoured;
    /// The highest number of standby tasks that a streams group may set.
    MAX_STANDBY_REPLICAS: Int = "group.streams.max.standby.replicas", (2), AtLeast(0), Medium, Honoured;
    /// How often members of a streams group report how much of their state they have restored.
    TASK_OFFSET_INTERVAL_MS: IntMs = "group.streams.task.offset.interval.ms", (MINUTE), AtLeast(1), Medium, Honoured;
    /// The lowest interval of such reports that a streams group may set.
    MIN_TASK_OFFSET_INTERVAL_MS: IntMs = "group.streams.min.task.offset.interval.ms", (15 * SECOND), AtLeast(1), Medium, Honoured;
    /// How many tasks of a streams group may restore their state ahead of a move.
    NUM_WARMUP_REPLICAS: Int = "group.streams.num.warmup.replicas", (2), AtLeast(0), Medium, NO_WARMUPS;
    /// The highest number of warm-up tasks that a streams group may set.
    MAX_WARMUP_REPLICAS: Int = "group.streams.max.warmup.replicas", (20), AtLeast(0), Medium, NO_WARMUPS;
    /// How far behind a restored state may be when its task moves.
    ACCEPTABLE_RECOVERY_LAG: Long = "group.streams.acceptable.recovery.lag", (10_000), AtLeast(0), Medium, NO_WARMUPS;
    /// The tags that members of a streams group must have. A member without one logs a warning.
    RACK_AWARE_ASSIGNMENT_TAGS: List = "group.streams.rack.aware.assignment.tags", (""), Any, Low, Honoured;
    /// The assignors of streams groups.
    ASSIGNORS: List = "group.streams.assignors", ("sticky"), OneOf(&["sticky"]), Medium, Honoured;
    /// Whether assignments are computed in a thread of their own.
    ASSIGNOR_OFFLOAD_ENABLE: Bool = "group.streams.assignor.offload.enable", (true), Any, Medium,
        NoEffect("an assignment takes a few milliseconds at most");
}

keys! {
    /// A group's keys.
    Group GROUP;

    /// The time without a heartbeat after which a member of a streams group is removed.
    GROUP_SESSION_TIMEOUT_MS: IntMs = "streams.session.timeout.ms", (45 * SECOND), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(SESSION_TIMEOUT_MS.name())];
    /// The time between heartbeats of a member of a streams group.
    GROUP_HEARTBEAT_INTERVAL_MS: IntMs = "streams.heartbeat.interval.ms", (5 * SECOND), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(HEARTBEAT_INTERVAL_MS.name())];
    /// The shortest time between two assignments of a streams group.
    GROUP_ASSIGNMENT_INTERVAL_MS: IntMs = "streams.assignment.interval.ms", (SECOND), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(ASSIGNMENT_INTERVAL_MS.name())];
    /// How long an empty streams group waits for more members after the first one has joined.
    GROUP_INITIAL_REBALANCE_DELAY_MS: IntMs = "streams.initial.rebalance.delay.ms", (3 * SECOND), AtLeast(0), Medium, Honoured,
        ClusterWide, synonyms [from(INITIAL_REBALANCE_DELAY_MS.name())];
    /// How many copies of a task's state other members of the streams group keep.
    GROUP_NUM_STANDBY_REPLICAS: Int = "streams.num.standby.replicas", (0), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(NUM_STANDBY_REPLICAS.name())];
    /// How often members of a streams group report how much of their state they have restored.
    GROUP_TASK_OFFSET_INTERVAL_MS: IntMs = "streams.task.offset.interval.ms", (MINUTE), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(TASK_OFFSET_INTERVAL_MS.name())];
    /// How many tasks may restore their state ahead of a move.
    GROUP_NUM_WARMUP_REPLICAS: Int = "streams.num.warmup.replicas", (2), AtLeast(0), Medium, NO_WARMUPS, ClusterWide,
        synonyms [from(NUM_WARMUP_REPLICAS.name())];
    /// How far behind a restored state may be when its task moves.
    GROUP_ACCEPTABLE_RECOVERY_LAG: Long = "streams.acceptable.recovery.lag", (10_000), AtLeast(0), Medium, NO_WARMUPS, ClusterWide,
        synonyms [from(ACCEPTABLE_RECOVERY_LAG.name())];
    /// The tags that members of the streams group must have. A member without one logs a warning.
    GROUP_RACK_AWARE_ASSIGNMENT_TAGS: List = "streams.rack.aware.assignment.tags", (""), Any, Low, Honoured, ClusterWide,
        synonyms [from(RACK_AWARE_ASSIGNMENT_TAGS.name())];
    /// Whether assignments are computed in a thread of their own.
    GROUP_ASSIGNOR_OFFLOAD_ENABLE: Bool = "streams.assignor.offload.enable", (true), Any, Medium,
        NoEffect("an assignment takes a few milliseconds at most"), ClusterWide, synonyms [from(ASSIGNOR_OFFLOAD_ENABLE.name())];
    /// The assignor of the streams group.
    GROUP_ASSIGNOR_NAME: Text = "streams.assignor.name", ("sticky"), OneOf(&["sticky"]), Medium, Honoured, ClusterWide;
}

/// The times of the group's members: the broker's key, its limits and the group's key.
pub const GROUP_TIMES: [TimeKeys; 3] = [
    (SESSION_TIMEOUT_MS, MIN_SESSION_TIMEOUT_MS, MAX_SESSION_TIMEOUT_MS, GROUP_SESSION_TIMEOUT_MS),
    (HEARTBEAT_INTERVAL_MS, MIN_HEARTBEAT_INTERVAL_MS, MAX_HEARTBEAT_INTERVAL_MS, GROUP_HEARTBEAT_INTERVAL_MS),
    (ASSIGNMENT_INTERVAL_MS, MIN_ASSIGNMENT_INTERVAL_MS, MAX_ASSIGNMENT_INTERVAL_MS, GROUP_ASSIGNMENT_INTERVAL_MS),
];

/// Returns the sentence for the first broken rule of a group's configs.
pub(super) fn rules(values: &Values, broker: &Values) -> Option<String> {
    for (_, least, most, key) in GROUP_TIMES {
        let (value, low, high) = (values.get(key), broker.get(least), broker.get(most));
        if values.is_set(key) && !(low..=high).contains(&value) {
            let (name, least, most) = (key.name(), least.name(), most.name());
            return Some(format!("{name} is {value}: it must be from {low} ({least}) to {high} ({most})"));
        }
    }
    let (standbys, most) = (values.get(GROUP_NUM_STANDBY_REPLICAS), broker.get(MAX_STANDBY_REPLICAS));
    if values.is_set(GROUP_NUM_STANDBY_REPLICAS) && standbys > most {
        return Some(format!(
            "streams.num.standby.replicas is {standbys}: it must be at most {most} ({})",
            MAX_STANDBY_REPLICAS.name()
        ));
    }
    let (interval, least) = (values.get(GROUP_TASK_OFFSET_INTERVAL_MS), broker.get(MIN_TASK_OFFSET_INTERVAL_MS));
    if values.is_set(GROUP_TASK_OFFSET_INTERVAL_MS) && interval < least {
        return Some(format!(
            "streams.task.offset.interval.ms is {interval}: it must be at least {least} ({})",
            MIN_TASK_OFFSET_INTERVAL_MS.name()
        ));
    }
    let (session, interval) = (values.get(GROUP_SESSION_TIMEOUT_MS), values.get(GROUP_HEARTBEAT_INTERVAL_MS));
    (session <= interval).then(|| {
        format!(
            "streams.session.timeout.ms is {session} and streams.heartbeat.interval.ms is {interval}: the first must be \
             larger"
        )
    })
}
