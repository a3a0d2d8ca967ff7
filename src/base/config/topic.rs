//! Topic config keys: the 36 that Kafka 4.4 documents, Confluent's keys for schema validation, and Strandline's keys for
//! Iceberg tables, mirrors and restores.

use SupportLevel::{Honoured, NotYet};
use ValidRange::{Any, AtLeast, Between, Fraction, OneOf, SpecialOrAtLeast, SpecialOrBetween, ThrottledReplicas};

use super::broker as b;
use super::key::{ConfigSynonymDef, SupportLevel, ValidRange, keys};
use super::value::{Bool, Bytes, DAY, Double, GIB, HOUR, Int, KIB, List, LongBytes, MIB, MINUTE, Ms, Text};

const fn from(name: &'static str) -> ConfigSynonymDef {
    ConfigSynonymDef { name, factor: 1 }
}

const fn minutes(name: &'static str) -> ConfigSynonymDef {
    ConfigSynonymDef { name, factor: MINUTE }
}

const fn hours(name: &'static str) -> ConfigSynonymDef {
    ConfigSynonymDef { name, factor: HOUR }
}

const TOPIC_NAME_STRATEGY: &str = "io.confluent.kafka.serializers.subject.TopicNameStrategy";
const SUBJECT_NAME_STRATEGIES: &[&str] = &[
    TOPIC_NAME_STRATEGY,
    "io.confluent.kafka.serializers.subject.RecordNameStrategy",
    "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
];

keys! {
    /// A topic's keys.
    Topic TABLE;

    /// `delete` removes old segments (see `retention.ms`), and `compact` retains the latest record for each key. You
    /// can set both. An empty list retains everything.
    CLEANUP_POLICY: List = "cleanup.policy", ("delete"), OneOf(&["compact", "delete"]), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_CLEANUP_POLICY.name())];
    /// Compression codec for the log. `producer` keeps the producer's codec; any other value recompresses every batch.
    COMPRESSION_TYPE: Text = "compression.type", ("producer"), OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        Medium, Honoured, ClusterWide, synonyms [from(b::COMPRESSION_TYPE.name())];
    /// Compression level for gzip.
    COMPRESSION_GZIP_LEVEL: Int = "compression.gzip.level", (-1), SpecialOrBetween(-1, "codec default", 1, 9), Medium, Honoured,
        ClusterWide, synonyms [from(b::COMPRESSION_GZIP_LEVEL.name())];
    /// Compression level for lz4.
    COMPRESSION_LZ4_LEVEL: Int = "compression.lz4.level", (9), Between(1, 17), Medium, NotYet, ClusterWide,
        synonyms [from(b::COMPRESSION_LZ4_LEVEL.name())];
    /// Compression level for zstd.
    COMPRESSION_ZSTD_LEVEL: Int = "compression.zstd.level", (3), Between(-131_072, 22), Medium, Honoured, ClusterWide,
        synonyms [from(b::COMPRESSION_ZSTD_LEVEL.name())];
    /// Whether the broker rejects a record unless its key is null or has a schema ID that is registered for this topic.
    /// Requires the built-in schema registry. Not in Apache Kafka.
    KEY_SCHEMA_VALIDATION: Bool = "confluent.key.schema.validation", (false), Any, Medium, Honoured, OnlyWhileRunning;
    /// How `confluent.key.schema.validation` derives the subject of a key schema. Not in Apache Kafka.
    KEY_SUBJECT_NAME_STRATEGY: Text = "confluent.key.subject.name.strategy", (TOPIC_NAME_STRATEGY),
        OneOf(SUBJECT_NAME_STRATEGIES), Medium, Honoured, OnlyWhileRunning;
    /// Whether the broker rejects a record unless its value is null or has a schema ID that is registered for this
    /// topic. Requires the built-in schema registry. Not in Apache Kafka.
    VALUE_SCHEMA_VALIDATION: Bool = "confluent.value.schema.validation", (false), Any, Medium, Honoured, OnlyWhileRunning;
    /// How `confluent.value.schema.validation` derives the subject of a value schema. Not in Apache Kafka.
    VALUE_SUBJECT_NAME_STRATEGY: Text = "confluent.value.subject.name.strategy", (TOPIC_NAME_STRATEGY),
        OneOf(SUBJECT_NAME_STRATEGIES), Medium, Honoured, OnlyWhileRunning;
    /// How long a tombstone is retained after compaction.
    DELETE_RETENTION_MS: Ms = "delete.retention.ms", (DAY), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_CLEANER_DELETE_RETENTION_MS.name())];
    /// Whether share groups can use this topic as a dead-letter topic.
    ERRORS_DEADLETTERQUEUE_GROUP_ENABLE: Bool = "errors.deadletterqueue.group.enable", (false), Any, Medium, Honoured, ClusterWide;
    /// How long a removed segment stays on disk with a `.deleted` suffix.
    FILE_DELETE_DELAY_MS: Ms = "file.delete.delay.ms", (MINUTE), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_SEGMENT_DELETE_DELAY_MS.name())];
    /// With `write.caching`, the number of unsynced records at which acknowledgements wait for an fsync.
    FLUSH_MESSAGES: crate::value::Long = "flush.messages", (i64::MAX), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_FLUSH_INTERVAL_MESSAGES.name())];
    /// With `write.caching`, the maximum time before a record is fsynced.
    FLUSH_MS: Ms = "flush.ms", (i64::MAX), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_FLUSH_INTERVAL_MS.name()), from(b::LOG_FLUSH_SCHEDULER_INTERVAL_MS.name())];
    /// Replicas throttled by `follower.replication.throttled.rate`.
    FOLLOWER_REPLICATION_THROTTLED_REPLICAS: List = "follower.replication.throttled.replicas", (""), ThrottledReplicas, Medium, Honoured,
        ClusterWide;
    /// Exposes the topic as an Iceberg table. `key_value` stores values as bytes, `json` maps JSON fields to columns,
    /// and `value_schema_id_prefix` derives columns from the schemas registered in `_schemas`. Strandline only.
    ICEBERG_MODE: Text = "iceberg.mode", ("disabled"), OneOf(&["disabled", "key_value", "json", "value_schema_id_prefix"]),
        Medium, Honoured, ClusterWide;
    /// How to handle records that do not match `iceberg.mode`: `drop` discards them, and `dlq_table` writes each record
    /// and its error to the `<topic>~dlq` table. Strandline only.
    ICEBERG_INVALID_RECORD_ACTION: Text = "iceberg.invalid.record.action", ("dlq_table"), OneOf(&["dlq_table", "drop"]),
        Medium, Honoured, ClusterWide;
    /// Target delay before a record appears in the Iceberg table. Each commit adds at least one file, so low values
    /// produce many small files. Strandline only.
    ICEBERG_TARGET_LAG_MS: Ms = "iceberg.target.lag.ms", (MINUTE), AtLeast(100), Medium, Honoured, ClusterWide;
    /// How a new Iceberg table is partitioned. Partitioning lets time-range queries skip files. `()` disables
    /// partitioning. Strandline only.
    ICEBERG_PARTITION_SPEC: Text = "iceberg.partition.spec", ("(day(timestamp))"),
        OneOf(&["(day(timestamp))", "(hour(timestamp))", "()"]), Medium, Honoured, ClusterWide;
    /// Number of log bytes between index entries.
    INDEX_INTERVAL_BYTES: Bytes = "index.interval.bytes", (4 * KIB), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_INDEX_INTERVAL_BYTES.name())];
    /// Replicas throttled by `leader.replication.throttled.rate`.
    LEADER_REPLICATION_THROTTLED_REPLICAS: List = "leader.replication.throttled.replicas", (""), ThrottledReplicas, Medium, Honoured,
        ClusterWide;
    /// Maximum size of a tiered log on local disk. Set to -2 to use `retention.bytes`.
    LOCAL_RETENTION_BYTES: LongBytes = "local.retention.bytes", (-2), AtLeast(-2), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_LOCAL_RETENTION_BYTES.name())];
    /// How long a tiered log keeps records on local disk. Set to -2 to use `retention.ms`.
    LOCAL_RETENTION_MS: Ms = "local.retention.ms", (-2), AtLeast(-2), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_LOCAL_RETENTION_MS.name())];
    /// Maximum time a record remains uncompacted, regardless of `min.cleanable.dirty.ratio`.
    MAX_COMPACTION_LAG_MS: Ms = "max.compaction.lag.ms", (i64::MAX), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_CLEANER_MAX_COMPACTION_LAG_MS.name())];
    /// Maximum size of a record batch after compression, including its header.
    MAX_MESSAGE_BYTES: Bytes = "max.message.bytes", (MIB + 12), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::MESSAGE_MAX_BYTES.name())];
    /// How far a record's timestamp may be in the future.
    MESSAGE_TIMESTAMP_AFTER_MAX_MS: Ms = "message.timestamp.after.max.ms", (HOUR), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_MESSAGE_TIMESTAMP_AFTER_MAX_MS.name())];
    /// How far a record's timestamp may be in the past.
    MESSAGE_TIMESTAMP_BEFORE_MAX_MS: Ms = "message.timestamp.before.max.ms", (i64::MAX), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_MESSAGE_TIMESTAMP_BEFORE_MAX_MS.name())];
    /// The source of a record's timestamp: the producer (CreateTime) or the broker (LogAppendTime).
    MESSAGE_TIMESTAMP_TYPE: Text = "message.timestamp.type", ("CreateTime"), OneOf(&["CreateTime", "LogAppendTime"]), Medium, Honoured,
        ClusterWide, synonyms [from(b::LOG_MESSAGE_TIMESTAMP_TYPE.name())];
    /// Fraction of the log that must be uncompacted before compaction runs.
    MIN_CLEANABLE_DIRTY_RATIO: Double = "min.cleanable.dirty.ratio", (0.5), Fraction(0.0, 1.0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_CLEANER_MIN_CLEANABLE_RATIO.name())];
    /// Minimum time a record remains uncompacted.
    MIN_COMPACTION_LAG_MS: Ms = "min.compaction.lag.ms", (0), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_CLEANER_MIN_COMPACTION_LAG_MS.name())];
    /// Minimum number of in-sync replicas for a write with `acks=all` to succeed. If unset, it is 1 for a topic with
    /// fewer than three replicas.
    MIN_INSYNC_REPLICAS: Int = "min.insync.replicas", (2), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(b::MIN_INSYNC_REPLICAS.name())];
    /// Names of the configs that a mirror topic inherited from its source. Strandline only.
    MIRROR_CONFIGS: Option<Text> = "mirror.configs", (null), Any, Low, Honoured, OnlyWhileRunning;
    /// Failover history, oldest first. Each entry has the form `TOPIC_ID:END/END/...`: the source topic's ID, followed
    /// by each mirror partition's end offset at failover. Strandline only.
    MIRROR_FAILOVERS: Option<Text> = "mirror.failovers", (null), Any, Medium, Honoured, OnlyWhileRunning;
    /// IDs of this topic's direct and indirect source topics, oldest first. Set by the mirror. Strandline only.
    MIRROR_ORIGIN: Option<Text> = "mirror.origin", (null), Any, Medium, Honoured, OnlyWhileRunning;
    /// Source of a mirror topic, as `CLUSTER_ID/TOPIC_ID`. Set by the mirror. Strandline only.
    MIRROR_SOURCE: Option<Text> = "mirror.source", (null), Any, Medium, Honoured, OnlyWhileRunning;
    /// Whether a mirror topic is read-only (`mirroring`), failing over (`stopping`) or writable (`stopped`). Strandline
    /// only.
    MIRROR_STATE: Option<Text> = "mirror.state", (null), OneOf(&["mirroring", "stopping", "stopped"]), Medium, Honoured,
        OnlyWhileRunning;
    /// When a compacted mirror topic last caught up with its source, in milliseconds since the Unix epoch. Strandline
    /// only.
    MIRROR_SYNCED_MS: Option<Text> = "mirror.synced.ms", (null), Any, Low, Honoured, OnlyWhileRunning;
    /// Whether to preallocate new segment files.
    PREALLOCATE: Bool = "preallocate", (false), Any, Medium, NotYet, ClusterWide,
        synonyms [from(b::LOG_PREALLOCATE.name())];
    /// Amount of newer data that must accumulate before a segment is uploaded to the object store. The upload starts
    /// sooner if `remote.copy.lag.ms` is reached first. Set to 0 to upload immediately, or -1 to use
    /// `local.retention.bytes`.
    REMOTE_COPY_LAG_BYTES: LongBytes = "remote.copy.lag.bytes", (-1), SpecialOrAtLeast(-1, "as late as possible", 0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_REMOTE_COPY_LAG_BYTES.name())];
    /// Delay before a segment is uploaded, measured from its newest record's timestamp. Set to 0 to upload immediately,
    /// or -1 to use `local.retention.ms`.
    REMOTE_COPY_LAG_MS: Ms = "remote.copy.lag.ms", (0), SpecialOrAtLeast(-1, "as late as possible", 0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_REMOTE_COPY_LAG_MS.name())];
    /// Location of the records that a forked or restored topic inherits. The value is versioned JSON that lists object
    /// store directories and end offsets. Set automatically during a fork or restore. Strandline only.
    REMOTE_LOG_RESTORE_FROM: Option<Text> = "remote.log.restore.from", (null), Any, Medium, Honoured, OnlyWhileRunning;
    /// Whether a tiered topic stops copying segments to the object store.
    REMOTE_LOG_COPY_DISABLE: Bool = "remote.log.copy.disable", (false), Any, Medium, Honoured, ClusterWide;
    /// Whether tiered data is deleted when tiering is turned off.
    REMOTE_LOG_DELETE_ON_DISABLE: Bool = "remote.log.delete.on.disable", (false), Any, Medium, Honoured, ClusterWide;
    /// Whether closed segments are copied to an object store.
    REMOTE_STORAGE_ENABLE: Bool = "remote.storage.enable", (false), Any, Medium, Honoured, ClusterWide;
    /// Maximum partition size before the oldest segments are deleted.
    RETENTION_BYTES: LongBytes = "retention.bytes", (-1), SpecialOrAtLeast(-1, "no limit", 0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_RETENTION_BYTES.name())];
    /// How long a segment is retained before deletion.
    RETENTION_MS: Ms = "retention.ms", (-1), SpecialOrAtLeast(-1, "no limit", 0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_RETENTION_MS.name()), minutes(b::LOG_RETENTION_MINUTES.name()), hours(b::LOG_RETENTION_HOURS.name())];
    /// Size at which the log rolls to a new segment. Retention deletes whole segments.
    SEGMENT_BYTES: Bytes = "segment.bytes", (GIB), AtLeast(MIB), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_SEGMENT_BYTES.name())];
    /// Maximum size of a segment index. The log rolls when an index is full.
    SEGMENT_INDEX_BYTES: Bytes = "segment.index.bytes", (10 * MIB), AtLeast(4), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_INDEX_SIZE_MAX_BYTES.name())];
    /// Maximum random jitter subtracted from `segment.ms`, so that logs do not all roll together.
    SEGMENT_JITTER_MS: Ms = "segment.jitter.ms", (0), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_ROLL_JITTER_MS.name()), hours(b::LOG_ROLL_JITTER_HOURS.name())];
    /// Time after which the log rolls, even if the segment is not full.
    SEGMENT_MS: Ms = "segment.ms", (7 * DAY), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_ROLL_MS.name()), hours(b::LOG_ROLL_HOURS.name())];
    /// Whether an out-of-sync replica can become leader as a last resort. This can cause data loss.
    UNCLEAN_LEADER_ELECTION_ENABLE: Bool = "unclean.leader.election.enable", (false), Any, Medium, Honoured, ClusterWide,
        synonyms [from(b::UNCLEAN_LEADER_ELECTION_ENABLE.name())];
    /// Whether records are acknowledged before they are on disk. A power loss can then lose them. Strandline only.
    WRITE_CACHING: Bool = "write.caching", (false), Any, Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_WRITE_CACHING.name())];
}
