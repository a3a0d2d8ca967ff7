//! Broker config keys that are supported, or accepted without effect for a stated reason. Kafka keys that are not
//! supported yet are in [`super::broker_unsupported`].
//!
//! Defaults match Kafka's, except that records and offsets do not expire, topics are replicated, the broker session's
//! timers are shorter, and `node.id` and `process.roles` are optional. Kafka requires those two, but a Strandline broker
//! can start without any configuration.

use SupportLevel::{Honoured, NoEffect};
use ValidRange::{Any, AtLeast, Between, Fraction, OneOf, OneOfIgnoringCase, SpecialOrAtLeast, SpecialOrBetween};

use super::key::{SupportLevel, ValidRange, keys};
use super::value::{
    Bool, Bytes, DAY, Double, GIB, HOUR, Int, IntMs, KIB, List, Long, LongBytes, MIB, MINUTE, Ms, Password, SECOND,
    Short, Text,
};

pub(super) const THREADS: SupportLevel = NoEffect("thread counts are based on the number of CPUs");
const CHECKPOINTS: SupportLevel = NoEffect("log.flush.offset.checkpoint.interval.ms controls all checkpoints");
/// The only replica selector that Kafka includes.
const RACK_AWARE: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
const RECEIVE_BUFFERS: SupportLevel = NoEffect("the operating system chooses the buffer size");

keys! {
    /// The broker keys that are supported, or accepted without effect for a given reason.
    Broker TABLE;

    // Identity, listeners and the controller quorum.

    /// ID of this node in the cluster.
    NODE_ID: Int = "node.id", (1), AtLeast(0), High, Honoured;
    /// Legacy name for `node.id`. If both are set, they must match.
    BROKER_ID: Int = "broker.id", (-1), SpecialOrAtLeast(-1, "use node.id", 0), High, Honoured;
    /// Roles of this node: broker, controller or both.
    PROCESS_ROLES: List = "process.roles", ("broker,controller"), OneOf(&["broker", "controller"]), High, Honoured;
    /// Addresses to listen on, as `NAME://host:port`. An empty host binds all interfaces, and port 0 picks a free port.
    LISTENERS: List = "listeners", ("PLAINTEXT://:9092"), Any, High, Honoured;
    /// Addresses advertised to clients. Defaults to `listeners`.
    ADVERTISED_LISTENERS: Option<List> = "advertised.listeners", (null), Any, High, Honoured;
    /// Maps listener names to security protocols.
    LISTENER_SECURITY_PROTOCOL_MAP: Text = "listener.security.protocol.map",
        ("SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT"), Any, Low, Honoured;
    /// Listener for inter-broker traffic. Defaults to the listener named `PLAINTEXT`, or else the first listener.
    INTER_BROKER_LISTENER_NAME: Option<Text> = "inter.broker.listener.name", (null), Any, Medium, Honoured;
    /// Listeners for controller traffic. They are not advertised to clients.
    CONTROLLER_LISTENER_NAMES: List = "controller.listener.names", (""), Any, High, Honoured;
    /// Initial voters of the controller quorum, as `id@host:port`. Must match on all nodes. If neither this key nor
    /// `controller.quorum.bootstrap.servers` is set, the node runs standalone.
    CONTROLLER_QUORUM_VOTERS: List = "controller.quorum.voters", (""), Any, High, Honoured;
    /// Addresses (`host:port`) used to discover the controller quorum. The initial voters are set when the data
    /// directories are formatted.
    CONTROLLER_QUORUM_BOOTSTRAP_SERVERS: List = "controller.quorum.bootstrap.servers", (""), Any, High, Honoured;
    /// Whether a controller automatically joins the quorum as a voter. It replaces any voter that has the same node ID
    /// but a different data directory.
    CONTROLLER_QUORUM_AUTO_JOIN_ENABLE: Bool = "controller.quorum.auto.join.enable", (false), Any, Low, Honoured;
    /// How long controllers wait for an unresponsive quorum leader before electing a new one. If unset, Strandline uses
    /// 300 ms instead of the default shown.
    CONTROLLER_QUORUM_FETCH_TIMEOUT_MS: IntMs = "controller.quorum.fetch.timeout.ms", (2 * SECOND), AtLeast(0), High, Honoured;
    /// Maximum random delay added to `controller.quorum.fetch.timeout.ms` before a controller starts an election. If
    /// unset, Strandline uses 150 ms instead of the default shown.
    CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS: IntMs = "controller.quorum.election.timeout.ms", (SECOND), AtLeast(0), High, Honoured;
    /// The broker's rack, for rack-aware clients.
    BROKER_RACK: Option<Text> = "broker.rack", (null), Any, Medium, Honoured;
    /// Enables follower fetching: consumers read from a replica in their rack, and fall back to the leader.
    REPLICA_SELECTOR_CLASS: Option<Text> = "replica.selector.class", (null), OneOf(&[RACK_AWARE]), Medium, Honoured;

    /// Address on which to serve the Confluent-compatible schema registry, as `http://host:port`. Use
    /// `NAME://host:port` to apply the TLS and authentication settings of listener `NAME`. Strandline only.
    SCHEMA_REGISTRY_LISTENER: Option<Text> = "schema.registry.listener", (null), Any, Medium, Honoured;

    /// Location of remote segments and Iceberg tables: a directory, `s3://BUCKET/PATH`, `gs://BUCKET/PATH` or
    /// `az://CONTAINER/PATH`. Strandline only.
    OBJECT_STORE_URL: Option<Text> = "object.store.url", (null), Any, Medium, Honoured;
    /// Comma-separated `name=value` options for the object store, such as `aws_region`. Option names match polars
    /// storage options and the corresponding environment variables. Update this key to rotate credentials. Strandline
    /// only.
    OBJECT_STORE_OPTIONS: Option<Password> = "object.store.options", (null), Any, Medium, Honoured, ClusterWide;

    /// Whether topics can use tiered storage (`remote.storage.enable`). Requires `object.store.url`.
    REMOTE_LOG_STORAGE_SYSTEM_ENABLE: Bool = "remote.log.storage.system.enable", (false), Any, Medium, Honoured;
    /// How often the broker checks for segments to upload and remote segments to delete.
    REMOTE_LOG_MANAGER_TASK_INTERVAL_MS: Ms = "remote.log.manager.task.interval.ms", (30 * SECOND), AtLeast(1), Low, Honoured;
    /// Maximum segment upload rate.
    REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND: Long = "remote.log.manager.copy.max.bytes.per.second", (i64::MAX), AtLeast(1), Medium,
        Honoured, ClusterWide;
    /// Number of samples used to measure the upload rate.
    REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_NUM: Int = "remote.log.manager.copy.quota.window.num", (11), AtLeast(1), Medium, Honoured;
    /// Duration of each upload rate sample.
    REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_SIZE_SECONDS: Int = "remote.log.manager.copy.quota.window.size.seconds", (1), AtLeast(1), Medium,
        Honoured;
    /// Maximum number of concurrent segment uploads.
    REMOTE_LOG_MANAGER_COPIER_THREAD_POOL_SIZE: Int = "remote.log.manager.copier.thread.pool.size", (10), AtLeast(1), Medium, Honoured;
    /// Maximum download rate from the object store.
    REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND: Long = "remote.log.manager.fetch.max.bytes.per.second", (i64::MAX), AtLeast(1), Medium,
        Honoured, ClusterWide;
    /// Number of samples used to measure the download rate.
    REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_NUM: Int = "remote.log.manager.fetch.quota.window.num", (11), AtLeast(1), Medium, Honoured;
    /// Duration of each download rate sample.
    REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_SIZE_SECONDS: Int = "remote.log.manager.fetch.quota.window.size.seconds", (1), AtLeast(1), Medium,
        Honoured;
    /// How long a fetch waits for the object store before the consumer must retry.
    REMOTE_FETCH_MAX_WAIT_MS: IntMs = "remote.fetch.max.wait.ms", (500), AtLeast(1), Medium, Honoured, ClusterWide;
    /// How long ListOffsets waits for the object store.
    REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS: Ms = "remote.list.offsets.request.timeout.ms", (30 * SECOND), AtLeast(1), Medium, Honoured,
        ClusterWide;
    /// Size of the disk cache for remote segments. Unlike Apache Kafka, Strandline caches records as well as indexes.
    REMOTE_LOG_INDEX_FILE_CACHE_TOTAL_SIZE_BYTES: LongBytes = "remote.log.index.file.cache.total.size.bytes", (GIB), AtLeast(1), Low, Honoured;
    /// Maximum number of concurrent object store reads.
    REMOTE_LOG_READER_THREADS: Int = "remote.log.reader.threads", (10), AtLeast(1), Medium, Honoured;
    /// Maximum number of queued object store reads.
    REMOTE_LOG_READER_MAX_PENDING_TASKS: Int = "remote.log.reader.max.pending.tasks", (100), AtLeast(1), Medium,
        NoEffect("reads are asynchronous, and the consumer retries after remote.fetch.max.wait.ms");
    /// Whether a new follower skips the records that are already in the object store.
    FOLLOWER_FETCH_LAST_TIERED_OFFSET_ENABLE: Bool = "follower.fetch.last.tiered.offset.enable", (false), Any, Medium, Honoured;
    /// Threads for the tiered partitions that this broker leads.
    REMOTE_LOG_MANAGER_THREAD_POOL_SIZE: Int = "remote.log.manager.thread.pool.size", (2), AtLeast(1), Medium, THREADS;
    /// Threads for the tiered partitions that this broker follows.
    REMOTE_LOG_MANAGER_FOLLOWER_THREAD_POOL_SIZE: Int = "remote.log.manager.follower.thread.pool.size", (2), AtLeast(1), Medium, THREADS;
    /// Threads that delete expired segments from the object store.
    REMOTE_LOG_MANAGER_EXPIRATION_THREAD_POOL_SIZE: Int = "remote.log.manager.expiration.thread.pool.size", (10), AtLeast(1), Medium, THREADS;

    /// Address on which to serve the Iceberg REST catalog, as `http://host:port`. Use `NAME://host:port` to apply the
    /// TLS and authentication settings of listener `NAME`. Strandline only.
    ICEBERG_CATALOG_LISTENER: Option<Text> = "iceberg.catalog.listener", (null), Any, Medium, Honoured;
    /// Comma-separated `name=value` options that the Iceberg catalog sends to readers, such as `s3.endpoint`. To share
    /// read-only credentials, include `s3.access-key-id` and `s3.secret-access-key`. Strandline only.
    ICEBERG_CATALOG_CLIENT_OPTIONS: Option<Password> = "iceberg.catalog.client.options", (null), Any, Medium, Honoured,
        ClusterWide;
    /// URL of an external Iceberg REST catalog that also receives every table commit. Strandline only.
    ICEBERG_REST_CATALOG_URL: Option<Text> = "iceberg.rest.catalog.url", (null), Any, Medium, Honoured;
    /// Comma-separated `name=value` options for the external catalog: `warehouse`, `namespace`, `replaces`, `ssl.*`,
    /// and either `token` or `credential`. Strandline only.
    ICEBERG_REST_CATALOG_OPTIONS: Option<Password> = "iceberg.rest.catalog.options", (null), Any, Medium, Honoured,
        ClusterWide;

    // Connections.

    /// Maximum number of connections. Additional connections wait. Lowering the limit below the current count closes
    /// the connections that have been idle longest.
    MAX_CONNECTIONS: Int = "max.connections", (i32::MAX as i64), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Maximum number of connections per IP address. Additional connections are closed immediately.
    MAX_CONNECTIONS_PER_IP: Int = "max.connections.per.ip", (i32::MAX as i64), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Overrides for `max.connections.per.ip`, as comma-separated `address:limit` pairs.
    MAX_CONNECTIONS_PER_IP_OVERRIDES: Text = "max.connections.per.ip.overrides", (""), Any, Medium, Honoured, ClusterWide;
    /// Maximum number of new connections per second. With the default `quota.window.*` settings, the broker accepts a
    /// burst of ten seconds' worth of connections before throttling.
    MAX_CONNECTION_CREATION_RATE: Int = "max.connection.creation.rate", (i32::MAX as i64), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Idle time after which a connection is closed.
    CONNECTIONS_MAX_IDLE_MS: Ms = "connections.max.idle.ms", (10 * MINUTE), Any, Medium, Honoured;
    /// Maximum request size. The broker closes any connection that sends a larger request.
    SOCKET_REQUEST_MAX_BYTES: Bytes = "socket.request.max.bytes", (100 * MIB), AtLeast(1), High, Honoured;
    /// Maximum total size of in-flight client writes per listener. At the limit, the broker pauses socket reads. Fetches,
    /// heartbeats and other requests have a separate budget of this size. Must be at least `socket.request.max.bytes`.
    QUEUED_MAX_REQUEST_BYTES: LongBytes = "queued.max.request.bytes", (-1), SpecialOrAtLeast(-1, "no limit", 1), Medium, Honoured;
    /// Maximum number of queued requests.
    QUEUED_MAX_REQUESTS: Int = "queued.max.requests", (500), AtLeast(1), High, NoEffect("there is no shared request queue");
    /// Maximum number of pending connections.
    SOCKET_LISTEN_BACKLOG_SIZE: Int = "socket.listen.backlog.size", (50), AtLeast(1), Medium, NoEffect("the system default is used");
    /// Socket send buffer size. Unless you set a size, the operating system tunes the buffer for each connection.
    SOCKET_SEND_BUFFER_BYTES: Bytes = "socket.send.buffer.bytes", (100 * KIB), Any, High, Honoured;
    /// Socket receive buffer size.
    SOCKET_RECEIVE_BUFFER_BYTES: Bytes = "socket.receive.buffer.bytes", (100 * KIB), Any, High, RECEIVE_BUFFERS;
    /// Threads that serve connections.
    NUM_NETWORK_THREADS: Int = "num.network.threads", (3), AtLeast(1), High, THREADS, ClusterWide;
    /// Threads that serve requests.
    NUM_IO_THREADS: Int = "num.io.threads", (8), AtLeast(1), High, THREADS, ClusterWide;
    /// Threads for background work.
    BACKGROUND_THREADS: Int = "background.threads", (10), AtLeast(1), High, THREADS, ClusterWide;
    /// Threads for log recovery at startup.
    NUM_RECOVERY_THREADS_PER_DATA_DIR: Int = "num.recovery.threads.per.data.dir", (2), AtLeast(1), High, THREADS, ClusterWide;

    // The data directory.

    /// Data directory, used if `log.dirs` is not set.
    LOG_DIR: List = "log.dir", ("/tmp/kafka-logs"), Any, High, Honoured;
    /// The data directory (only one is supported). If it is an object store URL, all segment sizes default to 16 MiB
    /// and `object.store.url` defaults to the `store` subdirectory.
    LOG_DIRS: Option<List> = "log.dirs", (null), Any, High, Honoured;
    /// Parent directory of the local cache. Used only when the data directory is in an object store. Defaults to the
    /// temporary directory. Strandline only.
    BUCKET_CACHE_DIR: Option<Text> = "bucket.cache.dir", (null), Any, Medium, Honoured;
    /// Maximum size of the cache in `bucket.cache.dir`. The least recently used files are evicted first. Strandline
    /// only.
    BUCKET_CACHE_BYTES: LongBytes = "bucket.cache.bytes", (4 * GIB), AtLeast(0), Medium, Honoured;
    /// Average interval between writes to the object store that holds the data directory. Short bursts and large writes
    /// are not delayed. Higher values reduce cost and increase latency. Strandline only.
    BUCKET_JOURNAL_INTERVAL_MS: IntMs = "bucket.journal.interval.ms", (250), AtLeast(0), Medium, Honoured;
    /// How long the broker retries a failed write before shutting down. Used only when the data directory is in an
    /// object store. Strandline only.
    BUCKET_TIMEOUT_MS: IntMs = "bucket.timeout.ms", (100 * SECOND), AtLeast(1), Medium, Honoured;
    /// Set to `*` or the data directory's path to stop assigning new replicas to this broker. Existing replicas are not
    /// moved.
    CORDONED_LOG_DIRS: List = "cordoned.log.dirs", (""), Any, Medium, Honoured, PerBroker;
    /// Directory of the metadata log.
    METADATA_LOG_DIR: Option<Text> = "metadata.log.dir", (null), Any, High, NoEffect("the metadata log is in the data directory");
    /// Amount of new metadata that triggers a metadata snapshot.
    METADATA_LOG_MAX_RECORD_BYTES_BETWEEN_SNAPSHOTS: LongBytes = "metadata.log.max.record.bytes.between.snapshots", (20 * MIB), AtLeast(1),
        High, Honoured;
    /// Maximum time between metadata snapshots, if the metadata has changed. Set to 0 to disable time-based snapshots.
    METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS: Ms = "metadata.log.max.snapshot.interval.ms", (HOUR), AtLeast(0), High, Honoured;

    // Topics.

    /// Default number of partitions for new topics.
    NUM_PARTITIONS: Int = "num.partitions", (1), AtLeast(1), Medium, Honoured;
    /// Default replication factor for new topics. If unset, a topic in a smaller cluster gets one replica per broker,
    /// and gains replicas as brokers join.
    DEFAULT_REPLICATION_FACTOR: Int = "default.replication.factor", (3), Any, Medium, Honoured;
    /// Whether the broker creates a missing topic when a client requests its metadata. The client must also allow
    /// automatic creation.
    AUTO_CREATE_TOPICS_ENABLE: Bool = "auto.create.topics.enable", (true), Any, High, Honoured;
    /// Whether a metadata request waits for automatic topic creation to finish. If false, the broker returns
    /// `UNKNOWN_TOPIC_OR_PARTITION`, as Apache Kafka does, and the client retries. Strandline only.
    AUTO_CREATE_TOPICS_WAIT: Bool = "auto.create.topics.wait", (true), Any, Low, Honoured;
    /// Whether topics may be deleted.
    DELETE_TOPIC_ENABLE: Bool = "delete.topic.enable", (true), Any, High, Honoured;

    // Authorization.

    /// Set to Kafka's `StandardAuthorizer` to enforce ACLs. If empty, all operations are allowed.
    AUTHORIZER_CLASS_NAME: Text = "authorizer.class.name", (""), OneOf(&["", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"]),
        Low, Honoured;
    /// Semicolon-separated principals that bypass ACLs, such as `User:admin;User:broker`. Include the brokers and
    /// controllers.
    SUPER_USERS: Text = "super.users", (""), Any, Medium, Honoured;
    /// Whether to allow access to resources that have no ACLs.
    ALLOW_EVERYONE_IF_NO_ACL_FOUND: Bool = "allow.everyone.if.no.acl.found", (false), Any, Medium, Honoured;

    // Defaults for topic configs.

    /// Default `cleanup.policy` for topics.
    LOG_CLEANUP_POLICY: List = "log.cleanup.policy", ("delete"), OneOf(&["compact", "delete"]), Medium, Honoured, ClusterWide;
    /// Default `compression.type` for topics.
    COMPRESSION_TYPE: Text = "compression.type", ("producer"), OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        High, Honoured, ClusterWide;
    /// Default `compression.gzip.level` for topics.
    COMPRESSION_GZIP_LEVEL: Int = "compression.gzip.level", (-1), SpecialOrBetween(-1, "codec default", 1, 9), Medium, Honoured, ClusterWide;
    /// Default `compression.lz4.level` for topics.
    COMPRESSION_LZ4_LEVEL: Int = "compression.lz4.level", (9), Between(1, 17), Medium, SupportLevel::NotYet, ClusterWide;
    /// Default `compression.zstd.level` for topics.
    COMPRESSION_ZSTD_LEVEL: Int = "compression.zstd.level", (3), Between(-131_072, 22), Medium, Honoured, ClusterWide;
    /// Default `delete.retention.ms` for topics.
    LOG_CLEANER_DELETE_RETENTION_MS: Ms = "log.cleaner.delete.retention.ms", (DAY), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Default `file.delete.delay.ms` for topics.
    LOG_SEGMENT_DELETE_DELAY_MS: Ms = "log.segment.delete.delay.ms", (MINUTE), AtLeast(0), High, Honoured, ClusterWide;
    /// Default `flush.messages` for topics.
    LOG_FLUSH_INTERVAL_MESSAGES: Long = "log.flush.interval.messages", (i64::MAX), AtLeast(1), High, Honoured, ClusterWide;
    /// Default `flush.ms` for topics. Falls back to `log.flush.scheduler.interval.ms`.
    LOG_FLUSH_INTERVAL_MS: Option<Ms> = "log.flush.interval.ms", (null), Any, High, Honoured, ClusterWide;
    /// Default `flush.ms` for topics, unless `log.flush.interval.ms` is set.
    LOG_FLUSH_SCHEDULER_INTERVAL_MS: Ms = "log.flush.scheduler.interval.ms", (i64::MAX), Any, High, Honoured;
    /// Default `write.caching` for topics, including internal topics. Strandline only.
    LOG_WRITE_CACHING: Bool = "log.write.caching", (false), Any, High, Honoured, ClusterWide;
    /// Default `index.interval.bytes` for topics.
    LOG_INDEX_INTERVAL_BYTES: Bytes = "log.index.interval.bytes", (4 * KIB), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Default `segment.index.bytes` for topics.
    LOG_INDEX_SIZE_MAX_BYTES: Bytes = "log.index.size.max.bytes", (10 * MIB), AtLeast(4), Medium, Honoured, ClusterWide;
    /// Default `local.retention.bytes` for topics.
    LOG_LOCAL_RETENTION_BYTES: LongBytes = "log.local.retention.bytes", (-2), AtLeast(-2), Medium, Honoured, ClusterWide;
    /// Default `local.retention.ms` for topics.
    LOG_LOCAL_RETENTION_MS: Ms = "log.local.retention.ms", (-2), AtLeast(-2), Medium, Honoured, ClusterWide;
    /// Default `remote.copy.lag.bytes` for topics.
    LOG_REMOTE_COPY_LAG_BYTES: LongBytes = "log.remote.copy.lag.bytes", (-1), SpecialOrAtLeast(-1, "as late as possible", 0), Medium, Honoured, ClusterWide;
    /// Default `remote.copy.lag.ms` for topics.
    LOG_REMOTE_COPY_LAG_MS: Ms = "log.remote.copy.lag.ms", (0), SpecialOrAtLeast(-1, "as late as possible", 0), Medium, Honoured, ClusterWide;
    /// Default `max.compaction.lag.ms` for topics.
    LOG_CLEANER_MAX_COMPACTION_LAG_MS: Ms = "log.cleaner.max.compaction.lag.ms", (i64::MAX), AtLeast(1), Medium, Honoured, ClusterWide;
    /// Default `max.message.bytes` for topics.
    MESSAGE_MAX_BYTES: Bytes = "message.max.bytes", (MIB + 12), AtLeast(0), High, Honoured, ClusterWide;
    /// Default `message.timestamp.after.max.ms` for topics.
    LOG_MESSAGE_TIMESTAMP_AFTER_MAX_MS: Ms = "log.message.timestamp.after.max.ms", (HOUR), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Default `message.timestamp.before.max.ms` for topics.
    LOG_MESSAGE_TIMESTAMP_BEFORE_MAX_MS: Ms = "log.message.timestamp.before.max.ms", (i64::MAX), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Default `message.timestamp.type` for topics.
    LOG_MESSAGE_TIMESTAMP_TYPE: Text = "log.message.timestamp.type", ("CreateTime"), OneOf(&["CreateTime", "LogAppendTime"]), Medium,
        Honoured, ClusterWide;
    /// Default `min.cleanable.dirty.ratio` for topics.
    LOG_CLEANER_MIN_CLEANABLE_RATIO: Double = "log.cleaner.min.cleanable.ratio", (0.5), Fraction(0.0, 1.0), Medium, Honoured, ClusterWide;
    /// Default `min.compaction.lag.ms` for topics.
    LOG_CLEANER_MIN_COMPACTION_LAG_MS: Ms = "log.cleaner.min.compaction.lag.ms", (0), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Maximum size of a client metrics push.
    TELEMETRY_MAX_BYTES: Bytes = "telemetry.max.bytes", (MIB), AtLeast(1), Low, Honoured;
    /// Default `min.insync.replicas` for topics. If unset, it is 1 for a topic with fewer than three replicas.
    MIN_INSYNC_REPLICAS: Int = "min.insync.replicas", (2), AtLeast(1), High, Honoured, ClusterWide;
    /// Whether to report each group's offset and lag per partition. Per-topic sums are always reported. Strandline only.
    METRICS_GROUP_PARTITIONS_ENABLE: Bool = "metrics.group.partitions.enable", (true), Any, Low, Honoured;
    /// Amount of recently written data to keep in the page cache on Linux. Older pages are evicted once they are on
    /// disk and readers have moved past them. Strandline only.
    LOG_PAGE_CACHE_BYTES: LongBytes = "log.page.cache.bytes", (1 << 30), SpecialOrAtLeast(-1, "no limit", 0), Medium, Honoured;
    /// Disk space reserved for metadata, offset commits and deletions. The node rejects records when free space falls
    /// below this value. The default is capped at 1/16 of the disk size. Strandline only.
    LOG_DIR_RESERVE_BYTES: LongBytes = "log.dir.reserve.bytes", (64 << 20), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Maximum size of the decoded columns that scans in the broker's process cache beside the logs. The cache also takes
    /// at most a quarter of the free disk space. 0 disables it. Strandline only.
    LOG_COLUMN_CACHE_BYTES: LongBytes = "log.column.cache.bytes", (10 << 30), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Default `preallocate` for topics.
    LOG_PREALLOCATE: Bool = "log.preallocate", (false), Any, Medium, SupportLevel::NotYet, ClusterWide;
    /// Default `retention.bytes` for topics.
    LOG_RETENTION_BYTES: LongBytes = "log.retention.bytes", (-1), SpecialOrAtLeast(-1, "no limit", 0), High, Honoured, ClusterWide;
    /// Default `retention.ms` for topics. Falls back to `log.retention.minutes`.
    LOG_RETENTION_MS: Option<Ms> = "log.retention.ms", (null), SpecialOrAtLeast(-1, "no limit", 0), High, Honoured, ClusterWide;
    /// Default `retention.ms` for topics, in minutes. Falls back to `log.retention.hours`.
    LOG_RETENTION_MINUTES: Option<Int> = "log.retention.minutes", (null), SpecialOrAtLeast(-1, "no limit", 1), High, Honoured;
    /// Default `retention.ms` for topics, in hours.
    LOG_RETENTION_HOURS: Int = "log.retention.hours", (-1), SpecialOrAtLeast(-1, "no limit", 1), High, Honoured;
    /// Rate at which the background scrub verifies stored records. 0 disables the scrub. Strandline only.
    LOG_SCRUB_BYTES_PER_SECOND: LongBytes = "log.scrub.bytes.per.second", (4 << 20), AtLeast(0), Low, Honoured, ClusterWide;
    /// Minimum time between the starts of two scrub passes. The first pass starts within a minute of startup. Strandline only.
    LOG_SCRUB_INTERVAL_MS: Ms = "log.scrub.interval.ms", (24 * 60 * MINUTE), AtLeast(1), Low, Honoured, ClusterWide;
    /// Default `segment.bytes` for topics.
    LOG_SEGMENT_BYTES: Bytes = "log.segment.bytes", (GIB), AtLeast(MIB), High, Honoured, ClusterWide;
    /// Default `segment.jitter.ms` for topics. Falls back to `log.roll.jitter.hours`.
    LOG_ROLL_JITTER_MS: Option<Ms> = "log.roll.jitter.ms", (null), AtLeast(0), High, Honoured, ClusterWide;
    /// Default `segment.jitter.ms` for topics, in hours.
    LOG_ROLL_JITTER_HOURS: Int = "log.roll.jitter.hours", (0), AtLeast(0), High, Honoured;
    /// Default `segment.ms` for topics. Falls back to `log.roll.hours`.
    LOG_ROLL_MS: Option<Ms> = "log.roll.ms", (null), AtLeast(1), High, Honoured, ClusterWide;
    /// Default `segment.ms` for topics, in hours.
    LOG_ROLL_HOURS: Int = "log.roll.hours", (168), AtLeast(1), High, Honoured;
    /// Default `unclean.leader.election.enable` for topics.
    UNCLEAN_LEADER_ELECTION_ENABLE: Bool = "unclean.leader.election.enable", (false), Any, High, Honoured, ClusterWide;

    // Retention, checkpoints and compaction.

    /// How often the broker checks for segments to delete.
    LOG_RETENTION_CHECK_INTERVAL_MS: Ms = "log.retention.check.interval.ms", (5 * MINUTE), AtLeast(1), Medium, Honoured;
    /// Delay between startup and the first retention check. The first check covers only records written before startup.
    LOG_INITIAL_TASK_DELAY_MS: Ms = "log.initial.task.delay.ms", (30 * SECOND), AtLeast(0), Low, Honoured;
    /// How often the broker saves each log's recovery point, the offset where crash recovery starts.
    LOG_FLUSH_OFFSET_CHECKPOINT_INTERVAL_MS: IntMs = "log.flush.offset.checkpoint.interval.ms", (MINUTE), AtLeast(0), High, Honoured;
    /// How often the log start offsets are written.
    LOG_FLUSH_START_OFFSET_CHECKPOINT_INTERVAL_MS: IntMs = "log.flush.start.offset.checkpoint.interval.ms", (MINUTE), AtLeast(0), High,
        CHECKPOINTS;
    /// Whether log compaction runs.
    LOG_CLEANER_ENABLE: Bool = "log.cleaner.enable", (true), Any, Medium, Honoured;
    /// How long the log cleaner sleeps when no log needs compaction.
    LOG_CLEANER_BACKOFF_MS: Ms = "log.cleaner.backoff.ms", (15 * SECOND), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Memory for deduplicating keys during compaction. If a log's keys do not fit, compaction takes several passes.
    LOG_CLEANER_DEDUPE_BUFFER_SIZE: LongBytes = "log.cleaner.dedupe.buffer.size", (128 * MIB), Any, Medium, Honoured, ClusterWide;
    /// Number of log cleaner threads.
    LOG_CLEANER_THREADS: Int = "log.cleaner.threads", (1), AtLeast(0), Medium, THREADS, ClusterWide;
    /// How often the high watermarks are written.
    REPLICA_HIGH_WATERMARK_CHECKPOINT_INTERVAL_MS: Ms = "replica.high.watermark.checkpoint.interval.ms", (5 * SECOND), Any, High, CHECKPOINTS;
    /// Idle time after which an idempotent producer's state expires.
    PRODUCER_ID_EXPIRATION_MS: IntMs = "producer.id.expiration.ms", (DAY), AtLeast(1), Low, Honoured, ClusterWide;

    // Fetching.

    /// Maximum size of a fetch response, even if the consumer requests more.
    FETCH_MAX_BYTES: Bytes = "fetch.max.bytes", (55 * MIB), AtLeast(KIB), Medium, Honoured;
    /// Number of incremental fetch sessions that the broker keeps.
    MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS: Int = "max.incremental.fetch.session.cache.slots", (1_000), AtLeast(0), Medium, Honoured;
    /// Maximum number of partitions in a DescribeTopicPartitions response.
    MAX_REQUEST_PARTITION_SIZE_LIMIT: Int = "max.request.partition.size.limit", (2_000), AtLeast(1), Medium, Honoured;

    // Groups and their offsets.

    /// How long the first rebalance of an empty group waits for more members.
    GROUP_INITIAL_REBALANCE_DELAY_MS: IntMs = "group.initial.rebalance.delay.ms", (3 * SECOND), AtLeast(0), Medium, Honoured;
    /// Minimum session timeout that a member may request.
    GROUP_MIN_SESSION_TIMEOUT_MS: IntMs = "group.min.session.timeout.ms", (6 * SECOND), AtLeast(0), Medium, Honoured;
    /// Maximum session timeout that a member may request.
    GROUP_MAX_SESSION_TIMEOUT_MS: IntMs = "group.max.session.timeout.ms", (30 * MINUTE), AtLeast(0), Medium, Honoured;
    /// Maximum number of members in a group.
    GROUP_MAX_SIZE: Int = "group.max.size", (i32::MAX as i64), AtLeast(1), Medium, Honoured;
    /// Maximum size of the metadata attached to a committed offset.
    OFFSET_METADATA_MAX_BYTES: Bytes = "offset.metadata.max.bytes", (4 * KIB), AtLeast(0), High, Honoured;
    /// How long offsets are retained after their group becomes empty.
    OFFSETS_RETENTION_MINUTES: Int = "offsets.retention.minutes", (-1), SpecialOrAtLeast(-1, "no limit", 1), High, Honoured;
    /// How often the broker removes expired offsets.
    OFFSETS_RETENTION_CHECK_INTERVAL_MS: Ms = "offsets.retention.check.interval.ms", (10 * MINUTE), AtLeast(1), High, Honoured;
    /// Number of partitions in `__consumer_offsets`.
    OFFSETS_TOPIC_NUM_PARTITIONS: Int = "offsets.topic.num.partitions", (50), AtLeast(1), High, Honoured;
    /// Replication factor of `__consumer_offsets`.
    OFFSETS_TOPIC_REPLICATION_FACTOR: Short = "offsets.topic.replication.factor", (3), AtLeast(1), High, Honoured;
    /// Segment size of `__consumer_offsets`. Smaller segments make offsets load faster.
    OFFSETS_TOPIC_SEGMENT_BYTES: Bytes = "offsets.topic.segment.bytes", (100 * MIB), AtLeast(1), High, Honoured;
    /// How long an offset commit waits for replication.
    OFFSETS_COMMIT_TIMEOUT_MS: IntMs = "offsets.commit.timeout.ms", (5 * SECOND), AtLeast(1), High, Honoured;
    /// Read buffer size for loading offsets.
    OFFSETS_LOAD_BUFFER_SIZE: Bytes = "offsets.load.buffer.size", (5 * MIB), AtLeast(1), High, NoEffect("offsets are read through a memory map");
    /// The group protocols that the broker accepts.
    GROUP_COORDINATOR_REBALANCE_PROTOCOLS: List = "group.coordinator.rebalance.protocols", ("classic,consumer,streams"),
        OneOf(&["classic", "consumer", "share", "streams"]), Medium, Honoured;
    /// Time without a heartbeat before a consumer group member is removed.
    GROUP_CONSUMER_SESSION_TIMEOUT_MS: IntMs = "group.consumer.session.timeout.ms", (45 * SECOND), AtLeast(1), Medium, Honoured;
    /// Lower bound for `consumer.session.timeout.ms`.
    GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS: IntMs = "group.consumer.min.session.timeout.ms", (45 * SECOND), AtLeast(1), Medium, Honoured;
    /// Upper bound for `consumer.session.timeout.ms`.
    GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS: IntMs = "group.consumer.max.session.timeout.ms", (60 * SECOND), AtLeast(1), Medium, Honoured;
    /// Heartbeat interval for consumer groups. Heartbeats are more frequent during a rebalance.
    GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS: IntMs = "group.consumer.heartbeat.interval.ms", (5 * SECOND), AtLeast(1), Medium, Honoured;
    /// Lower bound for `consumer.heartbeat.interval.ms`.
    GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS: IntMs = "group.consumer.min.heartbeat.interval.ms", (5 * SECOND), AtLeast(1), Medium, Honoured;
    /// Upper bound for `consumer.heartbeat.interval.ms`.
    GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS: IntMs = "group.consumer.max.heartbeat.interval.ms", (15 * SECOND), AtLeast(1), Medium, Honoured;
    /// Minimum time between consumer group assignments.
    GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS: IntMs = "group.consumer.assignment.interval.ms", (SECOND), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Lower bound for `consumer.assignment.interval.ms`.
    GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS: IntMs = "group.consumer.min.assignment.interval.ms", (0), AtLeast(0), Medium, Honoured;
    /// Upper bound for `consumer.assignment.interval.ms`.
    GROUP_CONSUMER_MAX_ASSIGNMENT_INTERVAL_MS: IntMs = "group.consumer.max.assignment.interval.ms", (15 * SECOND), AtLeast(0), Medium, Honoured;
    /// Maximum number of members in a consumer group.
    GROUP_CONSUMER_MAX_SIZE: Int = "group.consumer.max.size", (i32::MAX as i64), AtLeast(1), Medium, Honoured;
    /// The assignors that members of a consumer group may choose. The first is the default.
    GROUP_CONSUMER_ASSIGNORS: List = "group.consumer.assignors", ("uniform,range"), OneOf(&["uniform", "range"]), Medium, Honoured;
    /// Whether a non-empty group can migrate from the classic protocol to the consumer protocol (`upgrade`) and back
    /// (`downgrade`).
    GROUP_CONSUMER_MIGRATION_POLICY: Text = "group.consumer.migration.policy", ("bidirectional"),
        OneOfIgnoringCase(&["DISABLED", "DOWNGRADE", "UPGRADE", "BIDIRECTIONAL"]), Medium, Honoured;
    /// Number of group coordinator threads.
    GROUP_COORDINATOR_THREADS: Int = "group.coordinator.threads", (4), AtLeast(1), High, THREADS;

    // Replication, quotas, broker liveness and transactions.

    /// Whether a broker transfers partition leadership before it stops. If false, failover waits until the broker's
    /// session expires.
    CONTROLLED_SHUTDOWN_ENABLE: Bool = "controlled.shutdown.enable", (true), Any, Medium, Honoured;
    /// Whether the controller moves leadership back to the preferred replicas.
    AUTO_LEADER_REBALANCE_ENABLE: Bool = "auto.leader.rebalance.enable", (true), Any, High, Honoured;
    /// How often the controller looks for partitions whose leader is not the preferred replica.
    LEADER_IMBALANCE_CHECK_INTERVAL_SECONDS: Long = "leader.imbalance.check.interval.seconds", (300), AtLeast(1), High, Honoured;
    /// Number of replica fetchers per source broker.
    NUM_REPLICA_FETCHERS: Int = "num.replica.fetchers", (1), AtLeast(1), High, Honoured, ClusterWide;
    /// Whether a slow broker is taken out of the write path within seconds, if enough healthy replicas remain, and
    /// whether librdkafka clients are disconnected to make them stop waiting for a silent broker.
    SLOW_BROKER_DETECTION_ENABLE: Bool = "slow.broker.detection.enable", (true), Any, Medium, Honoured;
    /// How long a follower can lag before it is removed from the in-sync replicas. With the default value, a follower
    /// that delays writes is removed sooner (see `slow.broker.detection.enable`).
    REPLICA_LAG_TIME_MAX_MS: Ms = "replica.lag.time.max.ms", (30 * SECOND), Any, High, Honoured;
    /// Maximum bytes per partition in a follower fetch.
    REPLICA_FETCH_MAX_BYTES: Bytes = "replica.fetch.max.bytes", (MIB), AtLeast(0), Medium, Honoured;
    /// Minimum size of a follower fetch response. The leader waits up to `replica.fetch.wait.max.ms` for this much
    /// data.
    REPLICA_FETCH_MIN_BYTES: Bytes = "replica.fetch.min.bytes", (1), Any, High, Honoured;
    /// How long the leader waits for `replica.fetch.min.bytes` of data.
    REPLICA_FETCH_WAIT_MAX_MS: IntMs = "replica.fetch.wait.max.ms", (500), Any, High, Honoured;
    /// Maximum size of a follower fetch response.
    REPLICA_FETCH_RESPONSE_MAX_BYTES: Bytes = "replica.fetch.response.max.bytes", (10 * MIB), AtLeast(0), Medium, Honoured;
    /// How long a follower waits before retrying a failed fetch.
    REPLICA_FETCH_BACKOFF_MS: IntMs = "replica.fetch.backoff.ms", (SECOND), AtLeast(0), Medium, Honoured;
    /// How long a follower waits for a response.
    REPLICA_SOCKET_TIMEOUT_MS: IntMs = "replica.socket.timeout.ms", (30 * SECOND), Any, High, Honoured;
    /// Maximum rate at which leaders send to out-of-sync followers, in bytes per second. Applies to the replicas in
    /// `leader.replication.throttled.replicas`.
    LEADER_REPLICATION_THROTTLED_RATE: LongBytes = "leader.replication.throttled.rate", (i64::MAX), AtLeast(0), Medium, Honoured,
        OnlyWhileRunning;
    /// Maximum rate at which followers fetch, in bytes per second. Applies to the replicas in
    /// `follower.replication.throttled.replicas`.
    FOLLOWER_REPLICATION_THROTTLED_RATE: LongBytes = "follower.replication.throttled.rate", (i64::MAX), AtLeast(0), Medium, Honoured,
        OnlyWhileRunning;
    /// Rate limit for moving replicas between log directories.
    REPLICA_ALTER_LOG_DIRS_IO_MAX_BYTES_PER_SECOND: LongBytes = "replica.alter.log.dirs.io.max.bytes.per.second", (i64::MAX),
        AtLeast(0), Medium, NoEffect("a broker has one data directory"), OnlyWhileRunning;
    /// Number of windows used to measure client quotas. Unused quota accumulates for up to `quota.window.num - 1`
    /// windows, which allows short bursts.
    QUOTA_WINDOW_NUM: Int = "quota.window.num", (11), AtLeast(1), Low, Honoured;
    /// Duration of each client quota window.
    QUOTA_WINDOW_SIZE_SECONDS: Int = "quota.window.size.seconds", (1), AtLeast(1), Low, Honoured;
    /// Number of windows used to measure `controller_mutation_rate`.
    CONTROLLER_QUOTA_WINDOW_NUM: Int = "controller.quota.window.num", (11), AtLeast(1), Low, Honoured;
    /// Duration of each controller quota window.
    CONTROLLER_QUOTA_WINDOW_SIZE_SECONDS: Int = "controller.quota.window.size.seconds", (1), AtLeast(1), Low, Honoured;
    /// Number of windows used to measure replication quotas.
    REPLICATION_QUOTA_WINDOW_NUM: Int = "replication.quota.window.num", (11), AtLeast(1), Low, Honoured;
    /// Duration of each replication quota window.
    REPLICATION_QUOTA_WINDOW_SIZE_SECONDS: Int = "replication.quota.window.size.seconds", (1), AtLeast(1), Low, Honoured;
    /// Socket receive buffer size for replication.
    REPLICA_SOCKET_RECEIVE_BUFFER_BYTES: Bytes = "replica.socket.receive.buffer.bytes", (64 * KIB), Any, High, RECEIVE_BUFFERS;
    /// How often a broker sends a heartbeat to the controller. Defaults to 2000 if `broker.session.timeout.ms` is
    /// changed.
    BROKER_HEARTBEAT_INTERVAL_MS: IntMs = "broker.heartbeat.interval.ms", (250), Any, Medium, Honoured;
    /// Time without a heartbeat before a broker is fenced and its partitions fail over. Defaults to 9000 if
    /// `broker.heartbeat.interval.ms` is changed.
    BROKER_SESSION_TIMEOUT_MS: IntMs = "broker.session.timeout.ms", (2 * SECOND), Any, Medium, Honoured;
    /// How long a broker tries to register with the controller at startup.
    INITIAL_BROKER_REGISTRATION_TIMEOUT_MS: IntMs = "initial.broker.registration.timeout.ms", (60 * SECOND), Any, Medium, Honoured;
    /// Timeout for requests between nodes.
    REQUEST_TIMEOUT_MS: IntMs = "request.timeout.ms", (30 * SECOND), Any, High, Honoured;
    /// Replication factor of `__transaction_state`.
    TRANSACTION_STATE_LOG_REPLICATION_FACTOR: Short = "transaction.state.log.replication.factor", (3), AtLeast(1), High, Honoured;
    /// Minimum in-sync replicas for `__transaction_state`.
    TRANSACTION_STATE_LOG_MIN_ISR: Int = "transaction.state.log.min.isr", (2), AtLeast(1), High, Honoured;
    /// Number of partitions in `__transaction_state`.
    TRANSACTION_STATE_LOG_NUM_PARTITIONS: Int = "transaction.state.log.num.partitions", (50), AtLeast(1), High, Honoured;
    /// Segment size of `__transaction_state`.
    TRANSACTION_STATE_LOG_SEGMENT_BYTES: Bytes = "transaction.state.log.segment.bytes", (100 * MIB), AtLeast(1), High, Honoured;
    /// Maximum transaction timeout that a producer can request.
    TRANSACTION_MAX_TIMEOUT_MS: IntMs = "transaction.max.timeout.ms", (15 * MINUTE), AtLeast(1), High, Honoured;
    /// How often the coordinator retries aborting a timed-out transaction.
    TRANSACTION_ABORT_TIMED_OUT_CLEANUP_INTERVAL_MS: IntMs = "transaction.abort.timed.out.transaction.cleanup.interval.ms",
        (10 * SECOND), AtLeast(1), Low, Honoured;
    /// How often expired transactional IDs are removed.
    TRANSACTION_REMOVE_EXPIRED_CLEANUP_INTERVAL_MS: IntMs = "transaction.remove.expired.transaction.cleanup.interval.ms", (HOUR),
        AtLeast(1), Low, Honoured;
    /// Whether the leader verifies that a partition was added to a transaction before accepting the first write.
    /// Affects only older clients: with Produce v12 or later, the leader adds the partition automatically.
    TRANSACTION_PARTITION_VERIFICATION_ENABLE: Bool = "transaction.partition.verification.enable", (true), Any, Low, Honoured, ClusterWide;
    /// Read buffer size for loading transactions.
    TRANSACTION_STATE_LOG_LOAD_BUFFER_SIZE: Bytes = "transaction.state.log.load.buffer.size", (5 * MIB), AtLeast(1), High,
        NoEffect("transactions are read through a memory map");
    /// Idle time after which a transactional ID expires.
    TRANSACTIONAL_ID_EXPIRATION_MS: IntMs = "transactional.id.expiration.ms", (7 * DAY), AtLeast(1), High, Honoured;
}
