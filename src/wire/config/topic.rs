//! A topic's keys: the 36 that Kafka 4.4 documents, with Kafka's names, and those of Iceberg tables.

use Range::{Any, AtLeast, Between, Fraction, OneOf, SpecialOrAtLeast, SpecialOrBetween, ThrottledReplicas};
use Support::{Honoured, NotYet};

use super::broker as b;
use super::key::{Range, Support, Synonym, keys};
use super::value::{Bool, Bytes, DAY, Double, GIB, HOUR, Int, KIB, List, LongBytes, MIB, MINUTE, Ms, Text};

const fn from(name: &'static str) -> Synonym {
    Synonym { name, factor: 1 }
}

const fn minutes(name: &'static str) -> Synonym {
    Synonym { name, factor: MINUTE }
}

const fn hours(name: &'static str) -> Synonym {
    Synonym { name, factor: HOUR }
}

keys! {
    /// A topic's keys.
    Topic TABLE;

    /// `delete` deletes old segments (see `retention.ms`), `compact` keeps the last record of each key. Both may be
    /// set; an empty list keeps everything.
    CLEANUP_POLICY: List = "cleanup.policy", ("delete"), OneOf(&["compact", "delete"]), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_CLEANUP_POLICY.name())];
    /// The codec of the log: `producer` keeps the codec of each producer, any other value compresses every batch again.
    COMPRESSION_TYPE: Text = "compression.type", ("producer"), OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        Medium, Honoured, ClusterWide, synonyms [from(b::COMPRESSION_TYPE.name())];
    /// The gzip level if `compression.type` is gzip; -1 is the codec's default.
    COMPRESSION_GZIP_LEVEL: Int = "compression.gzip.level", (-1), SpecialOrBetween(-1, "the codec's own", 1, 9), Medium, Honoured,
        ClusterWide, synonyms [from(b::COMPRESSION_GZIP_LEVEL.name())];
    /// The lz4 level if `compression.type` is lz4.
    COMPRESSION_LZ4_LEVEL: Int = "compression.lz4.level", (9), Between(1, 17), Medium, NotYet, ClusterWide,
        synonyms [from(b::COMPRESSION_LZ4_LEVEL.name())];
    /// The zstd level if `compression.type` is zstd.
    COMPRESSION_ZSTD_LEVEL: Int = "compression.zstd.level", (3), Between(-131_072, 22), Medium, Honoured, ClusterWide,
        synonyms [from(b::COMPRESSION_ZSTD_LEVEL.name())];
    /// How long a compacted log keeps a tombstone after it was cleaned.
    DELETE_RETENTION_MS: Ms = "delete.retention.ms", (DAY), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_CLEANER_DELETE_RETENTION_MS.name())];
    /// Whether share groups may write the records that they give up to this topic.
    ERRORS_DEADLETTERQUEUE_GROUP_ENABLE: Bool = "errors.deadletterqueue.group.enable", (false), Any, Medium, Honoured, ClusterWide;
    /// How long a removed segment stays on disk as `.deleted`.
    FILE_DELETE_DELAY_MS: Ms = "file.delete.delay.ms", (MINUTE), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_SEGMENT_DELETE_DELAY_MS.name())];
    /// The number of records after which the log is forced to disk. The default leaves this to the system, and relies
    /// on replication.
    FLUSH_MESSAGES: crate::value::Long = "flush.messages", (i64::MAX), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_FLUSH_INTERVAL_MESSAGES.name())];
    /// The time after which the log is forced to disk. The default leaves this to the system, and relies on
    /// replication.
    FLUSH_MS: Ms = "flush.ms", (i64::MAX), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_FLUSH_INTERVAL_MS.name()), from(b::LOG_FLUSH_SCHEDULER_INTERVAL_MS.name())];
    /// The replicas that `follower.replication.throttled.rate` limits: partition:broker pairs, or *.
    FOLLOWER_REPLICATION_THROTTLED_REPLICAS: List = "follower.replication.throttled.replicas", (""), ThrottledReplicas, Medium, Honoured,
        ClusterWide;
    /// Whether the topic is an Iceberg table too, and what its columns are: the value as bytes (`key_value`), the fields of
    /// JSON objects (`json`), or those of values with a schema in the topic `_schemas` (`value_schema_id_prefix`). Only
    /// Strandline has this key.
    ICEBERG_MODE: Text = "iceberg.mode", ("disabled"), OneOf(&["disabled", "key_value", "json", "value_schema_id_prefix"]),
        Medium, Honoured, ClusterWide;
    /// What happens to records that do not fit `iceberg.mode`: they go to the table `<topic>~dlq`, with the reason, or to
    /// none. Only Strandline has this key.
    ICEBERG_INVALID_RECORD_ACTION: Text = "iceberg.invalid.record.action", ("dlq_table"), OneOf(&["dlq_table", "drop"]),
        Medium, Honoured, ClusterWide;
    /// How long a record may take to reach the Iceberg table. Each commit adds at least one file, so a short time makes many
    /// small files. Only Strandline has this key.
    ICEBERG_TARGET_LAG_MS: Ms = "iceberg.target.lag.ms", (MINUTE), AtLeast(100), Medium, Honoured, ClusterWide;
    /// How the files of a new Iceberg table are divided, so that queries for a time read few of them: by the day or the hour
    /// of the timestamp, or not at all. Only Strandline has this key.
    ICEBERG_PARTITION_SPEC: Text = "iceberg.partition.spec", ("(day(timestamp))"),
        OneOf(&["(day(timestamp))", "(hour(timestamp))", "()"]), Medium, Honoured, ClusterWide;
    /// Bytes of log between two index entries.
    INDEX_INTERVAL_BYTES: Bytes = "index.interval.bytes", (4 * KIB), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_INDEX_INTERVAL_BYTES.name())];
    /// The replicas that `leader.replication.throttled.rate` limits: partition:broker pairs, or *.
    LEADER_REPLICATION_THROTTLED_REPLICAS: List = "leader.replication.throttled.replicas", (""), ThrottledReplicas, Medium, Honoured,
        ClusterWide;
    /// The size of a tiered log that stays on this disk; -2 means the value of `retention.bytes`.
    LOCAL_RETENTION_BYTES: LongBytes = "local.retention.bytes", (-2), AtLeast(-2), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_LOCAL_RETENTION_BYTES.name())];
    /// How long the records of a tiered log stay on this disk; -2 means the value of `retention.ms`.
    LOCAL_RETENTION_MS: Ms = "local.retention.ms", (-2), AtLeast(-2), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_LOCAL_RETENTION_MS.name())];
    /// The age at which a record must be compacted, even if `min.cleanable.dirty.ratio` is not reached.
    MAX_COMPACTION_LAG_MS: Ms = "max.compaction.lag.ms", (i64::MAX), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_CLEANER_MAX_COMPACTION_LAG_MS.name())];
    /// The largest batch that is accepted, with its header, after compression.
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
    /// The share of a compacted log that must be dirty, which means not cleaned yet, before it is cleaned.
    MIN_CLEANABLE_DIRTY_RATIO: Double = "min.cleanable.dirty.ratio", (0.5), Fraction(0.0, 1.0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_CLEANER_MIN_CLEANABLE_RATIO.name())];
    /// The age below which a record is never compacted.
    MIN_COMPACTION_LAG_MS: Ms = "min.compaction.lag.ms", (0), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_CLEANER_MIN_COMPACTION_LAG_MS.name())];
    /// The number of in-sync replicas that a write with acks=all needs.
    MIN_INSYNC_REPLICAS: Int = "min.insync.replicas", (1), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(b::MIN_INSYNC_REPLICAS.name())];
    /// The names of the configs that a mirror topic has only because they are set on its source. Only Strandline has this key.
    MIRROR_CONFIGS: Option<Text> = "mirror.configs", (null), Any, Low, Honoured, OnlyWhileRunning;
    /// The failovers in the history of this topic, oldest first, each as TOPIC_ID:END/END: the topic that was left, and the
    /// end offset of each partition of its copy. Only Strandline has this key; a failover sets it.
    MIRROR_FAILOVERS: Option<Text> = "mirror.failovers", (null), Any, Medium, Honoured, OnlyWhileRunning;
    /// The ids of the earlier topics of which this one is a copy, oldest first. Only Strandline has this key; a mirror sets it.
    MIRROR_ORIGIN: Option<Text> = "mirror.origin", (null), Any, Medium, Honoured, OnlyWhileRunning;
    /// The topic of which this one is a mirror, as CLUSTER_ID/TOPIC_ID. Only Strandline has this key; a mirror sets it.
    MIRROR_SOURCE: Option<Text> = "mirror.source", (null), Any, Medium, Honoured, OnlyWhileRunning;
    /// Whether a mirror topic is read-only (mirroring), in a failover (stopping), or writable (stopped). Only Strandline has this key.
    MIRROR_STATE: Option<Text> = "mirror.state", (null), OneOf(&["mirroring", "stopping", "stopped"]), Medium, Honoured,
        OnlyWhileRunning;
    /// When a compacted mirror topic last had all records of its source, in milliseconds since 1970. Only Strandline has this key.
    MIRROR_SYNCED_MS: Option<Text> = "mirror.synced.ms", (null), Any, Low, Honoured, OnlyWhileRunning;
    /// Whether the file of a new segment gets its full size at once.
    PREALLOCATE: Bool = "preallocate", (false), Any, Medium, NotYet, ClusterWide,
        synonyms [from(b::LOG_PREALLOCATE.name())];
    /// How much newer data there is before a segment is copied to the object store; 0 copies it at once, -1 waits as long
    /// as `local.retention.bytes` allows.
    REMOTE_COPY_LAG_BYTES: LongBytes = "remote.copy.lag.bytes", (-1), SpecialOrAtLeast(-1, "as late as possible", 0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_REMOTE_COPY_LAG_BYTES.name())];
    /// How old the newest record of a segment is before the segment is copied to the object store; 0 copies it at once,
    /// -1 waits as long as `local.retention.ms` allows.
    REMOTE_COPY_LAG_MS: Ms = "remote.copy.lag.ms", (0), SpecialOrAtLeast(-1, "as late as possible", 0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_REMOTE_COPY_LAG_MS.name())];
    /// The folders in the object store that a forked or restored topic continues, and the offsets up to which it does, as
    /// JSON with a version. Only Strandline has this key; forks and restores set it.
    REMOTE_LOG_RESTORE_FROM: Option<Text> = "remote.log.restore.from", (null), Any, Medium, Honoured, OnlyWhileRunning;
    /// Whether a tiered topic stops copying segments to the object store.
    REMOTE_LOG_COPY_DISABLE: Bool = "remote.log.copy.disable", (false), Any, Medium, Honoured, ClusterWide;
    /// Whether tiered data is deleted when tiering is turned off.
    REMOTE_LOG_DELETE_ON_DISABLE: Bool = "remote.log.delete.on.disable", (false), Any, Medium, Honoured, ClusterWide;
    /// Whether closed segments are copied to an object store.
    REMOTE_STORAGE_ENABLE: Bool = "remote.storage.enable", (false), Any, Medium, Honoured, ClusterWide;
    /// The size of a partition above which its oldest segments are deleted.
    RETENTION_BYTES: LongBytes = "retention.bytes", (-1), SpecialOrAtLeast(-1, "no limit", 0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_RETENTION_BYTES.name())];
    /// The age at which a segment is deleted.
    RETENTION_MS: Ms = "retention.ms", (7 * DAY), SpecialOrAtLeast(-1, "no limit", 0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_RETENTION_MS.name()), minutes(b::LOG_RETENTION_MINUTES.name()), hours(b::LOG_RETENTION_HOURS.name())];
    /// The size at which a segment is closed and the next one begins. Retention deletes whole segments.
    SEGMENT_BYTES: Bytes = "segment.bytes", (GIB), AtLeast(MIB), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_SEGMENT_BYTES.name())];
    /// The size of a segment's indexes; a full index closes the segment.
    SEGMENT_INDEX_BYTES: Bytes = "segment.index.bytes", (10 * MIB), AtLeast(4), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_INDEX_SIZE_MAX_BYTES.name())];
    /// The largest random reduction of `segment.ms`, so that segments do not all close at once.
    SEGMENT_JITTER_MS: Ms = "segment.jitter.ms", (0), AtLeast(0), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_ROLL_JITTER_MS.name()), hours(b::LOG_ROLL_JITTER_HOURS.name())];
    /// The age at which a segment is closed even if it is not full.
    SEGMENT_MS: Ms = "segment.ms", (7 * DAY), AtLeast(1), Medium, Honoured, ClusterWide,
        synonyms [from(b::LOG_ROLL_MS.name()), hours(b::LOG_ROLL_HOURS.name())];
    /// Whether a replica that is not in sync may become the leader if no other replica is available. Records may be
    /// lost.
    UNCLEAN_LEADER_ELECTION_ENABLE: Bool = "unclean.leader.election.enable", (false), Any, Medium, Honoured, ClusterWide,
        synonyms [from(b::UNCLEAN_LEADER_ELECTION_ENABLE.name())];
}
