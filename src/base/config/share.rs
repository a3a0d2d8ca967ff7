//! Share group config keys: broker settings and per-group overrides.

use SupportLevel::{Honoured, NoEffect};
use ValidRange::{Any, AtLeast, Between, OneOf, OneOfOrPrefix};

use super::broker::THREADS;
use super::group::GroupTimeoutConfigKeys;
use super::key::{ConfigSynonymDef, Key, SupportLevel, ValidRange, keys};
use super::value::{Bool, Bytes, Int, IntMs, List, MIB, MINUTE, SECOND, Short, Text};
use super::values::ConfigValues;

const fn from(name: &'static str) -> ConfigSynonymDef {
    ConfigSynonymDef { name, factor: 1 }
}

keys! {
    /// The broker's keys.
    Broker BROKER;

    /// Time without a heartbeat before a share group member is removed.
    SESSION_TIMEOUT_MS: IntMs = "group.share.session.timeout.ms", (45 * SECOND), AtLeast(1), Medium, Honoured;
    /// Lower bound for `share.session.timeout.ms`.
    MIN_SESSION_TIMEOUT_MS: IntMs = "group.share.min.session.timeout.ms", (45 * SECOND), AtLeast(1), Medium, Honoured;
    /// Upper bound for `share.session.timeout.ms`.
    MAX_SESSION_TIMEOUT_MS: IntMs = "group.share.max.session.timeout.ms", (60 * SECOND), AtLeast(1), Medium, Honoured;
    /// Heartbeat interval for share groups. Heartbeats are more frequent during assignment.
    HEARTBEAT_INTERVAL_MS: IntMs = "group.share.heartbeat.interval.ms", (5 * SECOND), AtLeast(1), Medium, Honoured;
    /// Lower bound for `share.heartbeat.interval.ms`.
    MIN_HEARTBEAT_INTERVAL_MS: IntMs = "group.share.min.heartbeat.interval.ms", (5 * SECOND), AtLeast(1), Medium, Honoured;
    /// Upper bound for `share.heartbeat.interval.ms`.
    MAX_HEARTBEAT_INTERVAL_MS: IntMs = "group.share.max.heartbeat.interval.ms", (15 * SECOND), AtLeast(1), Medium, Honoured;
    /// Minimum time between share group assignments. New members receive partitions immediately.
    ASSIGNMENT_INTERVAL_MS: IntMs = "group.share.assignment.interval.ms", (SECOND), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Lower bound for `share.assignment.interval.ms`.
    MIN_ASSIGNMENT_INTERVAL_MS: IntMs = "group.share.min.assignment.interval.ms", (0), AtLeast(0), Medium, Honoured;
    /// Upper bound for `share.assignment.interval.ms`.
    MAX_ASSIGNMENT_INTERVAL_MS: IntMs = "group.share.max.assignment.interval.ms", (15 * SECOND), AtLeast(0), Medium, Honoured;
    /// How long an acquired record stays locked before it can be redelivered.
    RECORD_LOCK_DURATION_MS: IntMs = "group.share.record.lock.duration.ms", (30 * SECOND), Between(SECOND, 60 * MINUTE), Medium, Honoured;
    /// Lower bound for `share.record.lock.duration.ms`.
    MIN_RECORD_LOCK_DURATION_MS: IntMs = "group.share.min.record.lock.duration.ms", (15 * SECOND), Between(SECOND, 30 * SECOND), Medium, Honoured;
    /// Upper bound for `share.record.lock.duration.ms`.
    MAX_RECORD_LOCK_DURATION_MS: IntMs = "group.share.max.record.lock.duration.ms", (60 * SECOND), Between(30 * SECOND, 60 * MINUTE), Medium, Honoured;
    /// Maximum number of delivery attempts per record.
    DELIVERY_COUNT_LIMIT: Int = "group.share.delivery.count.limit", (5), Between(2, 10), Medium, Honoured;
    /// Lower bound for `share.delivery.count.limit`.
    MIN_DELIVERY_COUNT_LIMIT: Int = "group.share.min.delivery.count.limit", (2), Between(2, 5), Medium, Honoured;
    /// Upper bound for `share.delivery.count.limit`.
    MAX_DELIVERY_COUNT_LIMIT: Int = "group.share.max.delivery.count.limit", (10), Between(5, 25), Medium, Honoured;
    /// Maximum number of in-flight records per partition and share group.
    PARTITION_MAX_RECORD_LOCKS: Int = "group.share.partition.max.record.locks", (2_000), Between(100, 10_000), Medium, Honoured;
    /// Lower bound for `share.partition.max.record.locks`.
    MIN_PARTITION_MAX_RECORD_LOCKS: Int = "group.share.min.partition.max.record.locks", (100), Between(100, 2_000), Medium, Honoured;
    /// Upper bound for `share.partition.max.record.locks`.
    MAX_PARTITION_MAX_RECORD_LOCKS: Int = "group.share.max.partition.max.record.locks", (4_000), Between(2_000, 10_000), Medium, Honoured;
    /// Maximum number of members in a share group.
    MAX_SIZE: Int = "group.share.max.size", (200), Between(1, 1_000), Medium, Honoured;
    /// Maximum number of share sessions. Each member reading from this broker uses one.
    MAX_SHARE_SESSIONS: Int = "group.share.max.share.sessions", (2_000), AtLeast(1), Medium, Honoured;
    /// Assignors available to share groups.
    ASSIGNORS: List = "group.share.assignors", ("simple"), OneOf(&["simple"]), Medium, Honoured;
    /// Required name prefix for share group dead-letter topics.
    DEAD_LETTER_PREFIX: Text = "errors.deadletterqueue.topic.name.prefix", ("dlq."), Any, Medium, Honoured;
    /// Whether share group dead-letter topics are created automatically.
    DEAD_LETTER_AUTO_CREATE: Bool = "errors.deadletterqueue.auto.create.topics.enable", (false), Any, Medium, Honoured;
    /// Number of partitions in `__share_group_state`.
    STATE_TOPIC_NUM_PARTITIONS: Int = "share.coordinator.state.topic.num.partitions", (50), AtLeast(1), High, Honoured;
    /// Replication factor of `__share_group_state`.
    STATE_TOPIC_REPLICATION_FACTOR: Short = "share.coordinator.state.topic.replication.factor", (3), AtLeast(1), High, Honoured;
    /// Minimum in-sync replicas for `__share_group_state`.
    STATE_TOPIC_MIN_ISR: Short = "share.coordinator.state.topic.min.isr", (2), AtLeast(1), High, Honoured;
    /// Segment size of `__share_group_state`.
    STATE_TOPIC_SEGMENT_BYTES: Bytes = "share.coordinator.state.topic.segment.bytes", (100 * MIB), AtLeast(1), High, Honoured;
    /// Number of updates between snapshots of a share partition's state.
    UPDATES_PER_SNAPSHOT: Int = "share.coordinator.snapshot.update.records.per.snapshot", (500), Between(0, 500), Medium, Honoured;
    /// How long a write to `__share_group_state` waits for replication.
    WRITE_TIMEOUT_MS: IntMs = "share.coordinator.write.timeout.ms", (5 * SECOND), AtLeast(1), High, Honoured;
    /// Read buffer size for loading share group state.
    LOAD_BUFFER_SIZE: Bytes = "share.coordinator.load.buffer.size", (5 * MIB), AtLeast(1), High,
        NoEffect("the state is read through a memory map");
    /// Number of share coordinator threads.
    COORDINATOR_THREADS: Int = "share.coordinator.threads", (1), AtLeast(1), Medium, THREADS;
}

keys! {
    /// A group's keys.
    Group GROUP;

    /// Time without a heartbeat before a share group member is removed.
    GROUP_SESSION_TIMEOUT_MS: IntMs = "share.session.timeout.ms", (45 * SECOND), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(SESSION_TIMEOUT_MS.name())];
    /// Heartbeat interval for the share group.
    GROUP_HEARTBEAT_INTERVAL_MS: IntMs = "share.heartbeat.interval.ms", (5 * SECOND), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(HEARTBEAT_INTERVAL_MS.name())];
    /// Minimum time between share group assignments.
    GROUP_ASSIGNMENT_INTERVAL_MS: IntMs = "share.assignment.interval.ms", (SECOND), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(ASSIGNMENT_INTERVAL_MS.name())];
    /// How long an acquired record stays locked before it can be redelivered.
    GROUP_RECORD_LOCK_DURATION_MS: IntMs = "share.record.lock.duration.ms", (30 * SECOND), AtLeast(SECOND), Medium, Honoured, ClusterWide,
        synonyms [from(RECORD_LOCK_DURATION_MS.name())];
    /// Maximum number of delivery attempts per record.
    GROUP_DELIVERY_COUNT_LIMIT: Int = "share.delivery.count.limit", (5), AtLeast(2), Medium, Honoured, ClusterWide,
        synonyms [from(DELIVERY_COUNT_LIMIT.name())];
    /// Maximum number of in-flight records per partition.
    GROUP_PARTITION_MAX_RECORD_LOCKS: Int = "share.partition.max.record.locks", (2_000), AtLeast(100), Medium, Honoured, ClusterWide,
        synonyms [from(PARTITION_MAX_RECORD_LOCKS.name())];
    /// Where a share group starts reading a newly subscribed topic. For example, `by_duration:PT24H` starts 24 hours
    /// back.
    AUTO_OFFSET_RESET: Text = "share.auto.offset.reset", ("latest"), OneOfOrPrefix(&["earliest", "latest"], "by_duration:"), Medium,
        Honoured, ClusterWide;
    /// `read_committed` hides aborted records from the share group.
    ISOLATION_LEVEL: Text = "share.isolation.level", ("read_uncommitted"), OneOf(&["read_committed", "read_uncommitted"]), Medium, Honoured,
        ClusterWide;
    /// Whether share group members can renew record locks.
    RENEW_ACKNOWLEDGE_ENABLE: Bool = "share.renew.acknowledge.enable", (true), Any, Medium, Honoured, ClusterWide;
    /// Dead-letter topic for records that are rejected or reach the delivery limit. If empty, those records are
    /// skipped.
    DEAD_LETTER_TOPIC: Text = "errors.deadletterqueue.topic.name", (""), Any, Medium, Honoured, ClusterWide;
    /// Whether dead-letter records include the original key and value. If false, they contain only headers that
    /// identify the original record.
    DEAD_LETTER_COPY: Bool = "errors.deadletterqueue.copy.record.enable", (false), Any, Medium, Honoured, ClusterWide;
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

/// Each per-group duration key, with the broker keys for its lower and upper bound.
const TIMES: [(Key<IntMs>, Key<IntMs>, Key<IntMs>); 4] = [
    (GROUP_SESSION_TIMEOUT_MS, MIN_SESSION_TIMEOUT_MS, MAX_SESSION_TIMEOUT_MS),
    (GROUP_HEARTBEAT_INTERVAL_MS, MIN_HEARTBEAT_INTERVAL_MS, MAX_HEARTBEAT_INTERVAL_MS),
    (GROUP_ASSIGNMENT_INTERVAL_MS, MIN_ASSIGNMENT_INTERVAL_MS, MAX_ASSIGNMENT_INTERVAL_MS),
    (GROUP_RECORD_LOCK_DURATION_MS, MIN_RECORD_LOCK_DURATION_MS, MAX_RECORD_LOCK_DURATION_MS),
];

/// Like [`TIMES`], but for integer keys.
const COUNTS: [(Key<Int>, Key<Int>, Key<Int>); 2] = [
    (GROUP_DELIVERY_COUNT_LIMIT, MIN_DELIVERY_COUNT_LIMIT, MAX_DELIVERY_COUNT_LIMIT),
    (GROUP_PARTITION_MAX_RECORD_LOCKS, MIN_PARTITION_MAX_RECORD_LOCKS, MAX_PARTITION_MAX_RECORD_LOCKS),
];

/// Returns a per-group duration, clamped to the broker's bounds.
pub fn time(values: &ConfigValues, key: Key<IntMs>) -> i64 {
    let limits = TIMES.iter().find(|(known, ..)| known.name() == key.name());
    limits.zip(values.base()).map_or(values.get(key), |((_, min_key, max_key), broker)| {
        values.get(key).min(broker.get(*max_key)).max(broker.get(*min_key))
    })
}

/// Like [`time`], but for integer keys.
pub fn count(values: &ConfigValues, key: Key<Int>) -> i32 {
    let limits = COUNTS.iter().find(|(known, ..)| known.name() == key.name());
    limits.zip(values.base()).map_or(values.get(key), |((_, min_key, max_key), broker)| {
        values.get(key).min(broker.get(*max_key)).max(broker.get(*min_key))
    })
}

/// Validates a group's share configs, and returns the error message for the first violated rule.
pub(super) fn rules(values: &ConfigValues, broker: &ConfigValues) -> Option<String> {
    let times = TIMES.iter().map(|(key, min_key, max_key)| {
        let limits = [(min_key.name(), broker.get(*min_key)), (max_key.name(), broker.get(*max_key))];
        (key.name(), values.is_set(*key), values.get(*key), limits)
    });
    let counts = COUNTS.iter().map(|(key, min_key, max_key)| {
        let limits = [(min_key.name(), broker.get(*min_key)), (max_key.name(), broker.get(*max_key))];
        (key.name(), values.is_set(*key), values.get(*key).into(), limits.map(|(name, limit)| (name, limit.into())))
    });
    for (name, is_set, value, [(min_key, low), (max_key, high)]) in times.chain(counts) {
        if is_set && !(low..=high).contains(&value) {
            return Some(format!("{name} is {value}: it must be from {low} ({min_key}) to {high} ({max_key})"));
        }
    }

    let session = values.get(GROUP_SESSION_TIMEOUT_MS);
    let interval = values.get(GROUP_HEARTBEAT_INTERVAL_MS);
    if session <= interval {
        return Some(format!(
            "share.session.timeout.ms is {session} and share.heartbeat.interval.ms is {interval}: the first must be larger"
        ));
    }

    let reset = values.get(AUTO_OFFSET_RESET);
    if let Some(text) = reset.strip_prefix("by_duration:")
        && strandline_common::datetime::parse_duration_millis(text).is_none()
    {
        return Some(format!(
            "share.auto.offset.reset is {reset}: the duration must be non-negative and in ISO 8601 format, such as \
             PT24H or P7D"
        ));
    }

    values.get(DEAD_LETTER_TOPIC).starts_with("__").then(|| {
        let topic = values.get(DEAD_LETTER_TOPIC);
        format!("errors.deadletterqueue.topic.name is {topic}: names that begin with __ are reserved for Kafka")
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::ConfigOwner;
    use crate::key::ConfigScope;

    #[test]
    fn group_overrides_are_bounded_by_broker_limits() {
        let broker = Arc::new(ConfigValues::broker([("group.share.max.delivery.count.limit", "6")]).unwrap().0);
        let error = |pairs: &[(&str, &str)]| {
            let (values, _) =
                ConfigValues::stored(ConfigOwner::new(ConfigScope::Group, "g"), broker.clone(), pairs.iter().copied());
            rules(&values, &broker)
        };
        assert_eq!(error(&[]), None);
        assert_eq!(error(&[("share.delivery.count.limit", "6"), ("share.record.lock.duration.ms", "15000")]), None);
        let expected = "share.delivery.count.limit is 7: it must be from 2 (group.share.min.delivery.count.limit) to 6 \
                        (group.share.max.delivery.count.limit)";
        assert_eq!(error(&[("share.delivery.count.limit", "7")]).unwrap(), expected);
        assert!(error(&[("share.auto.offset.reset", "by_duration:1h")]).unwrap().contains("such as PT24H"));
        assert!(error(&[("errors.deadletterqueue.topic.name", "__dead")]).unwrap().contains("are reserved for Kafka"));

        let (values, _) = ConfigValues::stored(
            ConfigOwner::new(ConfigScope::Group, "g"),
            broker.clone(),
            [("share.delivery.count.limit", "9")],
        );
        assert_eq!(count(&values, GROUP_DELIVERY_COUNT_LIMIT), 6, "the broker's limit was lowered later");
        assert_eq!(time(&values, GROUP_RECORD_LOCK_DURATION_MS), 30_000);
    }
}
