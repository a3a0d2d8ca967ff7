//! A broker's keys: the supported ones, those that are accepted without effect, with the reason, and (in
//! [`super::broker_rest`]) Kafka's keys that are not supported yet.
//!
//! Defaults are Kafka's, except that `node.id` and `process.roles` have one. Kafka requires them, but here a broker
//! starts without any configuration.

use Range::{Any, AtLeast, Between, Fraction, OneOf, OneOfIgnoringCase, SpecialOrAtLeast, SpecialOrBetween};
use Support::{Honoured, NoEffect};

use super::key::{Range, Support, keys};
use super::value::{
    Bool, Bytes, DAY, Double, GIB, HOUR, Int, IntMs, KIB, List, Long, LongBytes, MIB, MINUTE, Ms, Password, SECOND,
    Short, Text,
};

pub(super) const THREADS: Support = NoEffect("threads follow the machine's processors");
const CHECKPOINTS: Support =
    NoEffect("all checkpoints are written together, as often as log.flush.offset.checkpoint.interval.ms says");
/// The only replica selector that Kafka includes.
const RACK_AWARE: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
const RECEIVE_BUFFERS: Support = NoEffect("the system sizes receive buffers by itself");

keys! {
    /// The broker keys that are supported, or accepted without effect for a given reason.
    Broker TABLE;

    // Identity, listeners and the controller quorum.

    /// The broker's id in its cluster.
    NODE_ID: Int = "node.id", (1), AtLeast(0), High, Honoured;
    /// The old name of `node.id`. If both are set, they must be equal.
    BROKER_ID: Int = "broker.id", (-1), SpecialOrAtLeast(-1, "follow node.id", 0), High, Honoured;
    /// What this node is: a broker, a controller, or both.
    PROCESS_ROLES: List = "process.roles", ("broker,controller"), OneOf(&["broker", "controller"]), High, Honoured;
    /// The addresses that the broker binds: NAME://host:port. An empty host means every address, port 0 a free port.
    LISTENERS: List = "listeners", ("PLAINTEXT://:9092"), Any, High, Honoured;
    /// The addresses that clients connect to. If it is not set, those of `listeners`.
    ADVERTISED_LISTENERS: Option<List> = "advertised.listeners", (null), Any, High, Honoured;
    /// The protocol of each listener name.
    LISTENER_SECURITY_PROTOCOL_MAP: Text = "listener.security.protocol.map",
        ("SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT"), Any, Low, Honoured;
    /// The listener for connections between brokers. If it is not set, the listener named PLAINTEXT, or otherwise the
    /// first one.
    INTER_BROKER_LISTENER_NAME: Option<Text> = "inter.broker.listener.name", (null), Any, Medium, Honoured;
    /// The listeners for connections between brokers and controllers. They are not advertised to clients.
    CONTROLLER_LISTENER_NAMES: List = "controller.listener.names", (""), Any, High, Honoured;
    /// The first voters of the controller quorum: id@host:port, the same on all nodes. Without this key and
    /// `controller.quorum.bootstrap.servers`, the node is a cluster by itself.
    CONTROLLER_QUORUM_VOTERS: List = "controller.quorum.voters", (""), Any, High, Honoured;
    /// Addresses (host:port) at which the node finds the controller quorum. The first voters are those that the log
    /// dirs were formatted with.
    CONTROLLER_QUORUM_BOOTSTRAP_SERVERS: List = "controller.quorum.bootstrap.servers", (""), Any, High, Honoured;
    /// Whether a controller without a vote requests one. A vote of the same node with another log dir is removed first.
    CONTROLLER_QUORUM_AUTO_JOIN_ENABLE: Bool = "controller.quorum.auto.join.enable", (false), Any, Low, Honoured;
    /// How long the leader of the quorum may be silent before the other controllers elect a new one. If it is not set,
    /// 300 ms.
    CONTROLLER_QUORUM_FETCH_TIMEOUT_MS: IntMs = "controller.quorum.fetch.timeout.ms", (2 * SECOND), AtLeast(0), High, Honoured;
    /// The longest random delay after `controller.quorum.fetch.timeout.ms` before a controller starts an election. If
    /// it is not set, 150 ms.
    CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS: IntMs = "controller.quorum.election.timeout.ms", (SECOND), AtLeast(0), High, Honoured;
    /// The rack of the broker, for clients that prefer a replica in their own rack.
    BROKER_RACK: Option<Text> = "broker.rack", (null), Any, Medium, Honoured;
    /// How consumers select a replica. With Kafka's selector by rack they read from a replica in their rack, if there
    /// is one, and otherwise from the leader.
    REPLICA_SELECTOR_CLASS: Option<Text> = "replica.selector.class", (null), OneOf(&[RACK_AWARE]), Medium, Honoured;

    /// The address of the schema registry, which has Confluent's protocol: NAME://host:port, with TLS and authentication like
    /// the listener of that name, or http://host:port. If it is not set, there is no registry. Only Strandline has this
    /// key.
    SCHEMA_REGISTRY_LISTENER: Option<Text> = "schema.registry.listener", (null), Any, Medium, Honoured;

    /// Where remote segments and tables are kept: a folder, s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://CONTAINER/FOLDER.
    /// Only Strandline has this key.
    OBJECT_STORE_URL: Option<Text> = "object.store.url", (null), Any, Medium, Honoured;
    /// The options of the object store: name=value, separated by commas, with the names that polars and the environment
    /// use, such as aws_region. They may change while the broker runs, because keys expire. Only Strandline has this key.
    OBJECT_STORE_OPTIONS: Option<Password> = "object.store.options", (null), Any, Medium, Honoured, ClusterWide;

    /// Whether topics may have remote segments in the object store (`remote.storage.enable`). Needs `object.store.url`.
    REMOTE_LOG_STORAGE_SYSTEM_ENABLE: Bool = "remote.log.storage.system.enable", (false), Any, Medium, Honoured;
    /// How often the broker looks for segments to copy to the object store, or to delete there.
    REMOTE_LOG_MANAGER_TASK_INTERVAL_MS: Ms = "remote.log.manager.task.interval.ms", (30 * SECOND), AtLeast(1), Low, Honoured;
    /// The speed limit for copying segments to the object store, in bytes per second.
    REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND: Long = "remote.log.manager.copy.max.bytes.per.second", (i64::MAX), AtLeast(1), Medium,
        Honoured, ClusterWide;
    /// The number of samples that measure the speed of copying to the object store.
    REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_NUM: Int = "remote.log.manager.copy.quota.window.num", (11), AtLeast(1), Medium, Honoured;
    /// The length of a sample of the speed of copying to the object store.
    REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_SIZE_SECONDS: Int = "remote.log.manager.copy.quota.window.size.seconds", (1), AtLeast(1), Medium,
        Honoured;
    /// The number of segments that are copied to the object store at the same time.
    REMOTE_LOG_MANAGER_COPIER_THREAD_POOL_SIZE: Int = "remote.log.manager.copier.thread.pool.size", (10), AtLeast(1), Medium, Honoured;
    /// The speed limit for reading from the object store, in bytes per second.
    REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND: Long = "remote.log.manager.fetch.max.bytes.per.second", (i64::MAX), AtLeast(1), Medium,
        Honoured, ClusterWide;
    /// The number of samples that measure the speed of reading from the object store.
    REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_NUM: Int = "remote.log.manager.fetch.quota.window.num", (11), AtLeast(1), Medium, Honoured;
    /// The length of a sample of the speed of reading from the object store.
    REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_SIZE_SECONDS: Int = "remote.log.manager.fetch.quota.window.size.seconds", (1), AtLeast(1), Medium,
        Honoured;
    /// How long a fetch waits for records from the object store. After that, the consumer asks again.
    REMOTE_FETCH_MAX_WAIT_MS: IntMs = "remote.fetch.max.wait.ms", (500), AtLeast(1), Medium, Honoured, ClusterWide;
    /// How long ListOffsets waits for the object store.
    REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS: Ms = "remote.list.offsets.request.timeout.ms", (30 * SECOND), AtLeast(1), Medium, Honoured,
        ClusterWide;
    /// The disk space for what was read from the object store: indexes and, other than in Apache Kafka, records.
    REMOTE_LOG_INDEX_FILE_CACHE_TOTAL_SIZE_BYTES: LongBytes = "remote.log.index.file.cache.total.size.bytes", (GIB), AtLeast(1), Low, Honoured;
    /// The number of reads from the object store at the same time.
    REMOTE_LOG_READER_THREADS: Int = "remote.log.reader.threads", (10), AtLeast(1), Medium, Honoured;
    /// The number of reads from the object store that may wait for a thread.
    REMOTE_LOG_READER_MAX_PENDING_TASKS: Int = "remote.log.reader.max.pending.tasks", (100), AtLeast(1), Medium,
        NoEffect("reads wait without a thread, and the consumer asks again after remote.fetch.max.wait.ms");
    /// Whether a new follower skips the records that are already in the object store.
    FOLLOWER_FETCH_LAST_TIERED_OFFSET_ENABLE: Bool = "follower.fetch.last.tiered.offset.enable", (false), Any, Medium, Honoured;
    /// Threads for the tiered partitions that this broker leads.
    REMOTE_LOG_MANAGER_THREAD_POOL_SIZE: Int = "remote.log.manager.thread.pool.size", (2), AtLeast(1), Medium, THREADS;
    /// Threads for the tiered partitions that this broker follows.
    REMOTE_LOG_MANAGER_FOLLOWER_THREAD_POOL_SIZE: Int = "remote.log.manager.follower.thread.pool.size", (2), AtLeast(1), Medium, THREADS;
    /// Threads that delete expired segments from the object store.
    REMOTE_LOG_MANAGER_EXPIRATION_THREAD_POOL_SIZE: Int = "remote.log.manager.expiration.thread.pool.size", (10), AtLeast(1), Medium, THREADS;

    /// The address of the catalog of Iceberg tables, for other engines: NAME://host:port, with TLS and authentication like the
    /// listener of that name, or http://host:port. If it is not set, there is no catalog. Only Strandline has this key.
    ICEBERG_CATALOG_LISTENER: Option<Text> = "iceberg.catalog.listener", (null), Any, Medium, Honoured;
    /// What the catalog of Iceberg tables sends to readers, besides the tables: name=value, separated by commas, such as
    /// s3.endpoint, or s3.access-key-id and s3.secret-access-key of a user who may only read. Only Strandline has this key.
    ICEBERG_CATALOG_CLIENT_OPTIONS: Option<Password> = "iceberg.catalog.client.options", (null), Any, Medium, Honoured,
        ClusterWide;
    /// The URL of another catalog with Iceberg's REST protocol, which gets each commit of a table too. Only Strandline has
    /// this key.
    ICEBERG_REST_CATALOG_URL: Option<Text> = "iceberg.rest.catalog.url", (null), Any, Medium, Honoured;
    /// How to use the other catalog: warehouse, namespace, token or credential, replaces, and ssl.*, as name=value,
    /// separated by commas. Only Strandline has this key.
    ICEBERG_REST_CATALOG_OPTIONS: Option<Password> = "iceberg.rest.catalog.options", (null), Any, Medium, Honoured,
        ClusterWide;

    // Connections.

    /// The largest number of connections; further ones wait. If it is lowered below the current number, the connections
    /// that were idle longest are closed.
    MAX_CONNECTIONS: Int = "max.connections", (i32::MAX as i64), AtLeast(0), Medium, Honoured, ClusterWide;
    /// The largest number of connections from one address; further ones are closed at once.
    MAX_CONNECTIONS_PER_IP: Int = "max.connections.per.ip", (i32::MAX as i64), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Other limits than `max.connections.per.ip` for single addresses: address:number pairs, separated by commas.
    MAX_CONNECTIONS_PER_IP_OVERRIDES: Text = "max.connections.per.ip.overrides", (""), Any, Medium, Honoured, ClusterWide;
    /// The largest number of connections that clients open per second. After ten seconds' worth at once, the broker
    /// accepts further ones more slowly.
    MAX_CONNECTION_CREATION_RATE: Int = "max.connection.creation.rate", (i32::MAX as i64), AtLeast(0), Medium, Honoured, ClusterWide;
    /// A connection without a request for this long is closed.
    CONNECTIONS_MAX_IDLE_MS: Ms = "connections.max.idle.ms", (10 * MINUTE), Any, Medium, Honoured;
    /// The largest request; a larger one closes its connection.
    SOCKET_REQUEST_MAX_BYTES: Bytes = "socket.request.max.bytes", (100 * MIB), AtLeast(1), High, Honoured;
    /// The largest total size of the requests that are in progress, at least `socket.request.max.bytes`. When it is
    /// reached, the broker stops reading from sockets.
    QUEUED_MAX_REQUEST_BYTES: LongBytes = "queued.max.request.bytes", (-1), SpecialOrAtLeast(-1, "no limit", 1), Medium, Honoured;
    /// The number of requests that may wait for a thread.
    QUEUED_MAX_REQUESTS: Int = "queued.max.requests", (500), AtLeast(1), High, NoEffect("requests wait in their connections, not in a queue");
    /// The number of connections that may wait to be accepted.
    SOCKET_LISTEN_BACKLOG_SIZE: Int = "socket.listen.backlog.size", (50), AtLeast(1), Medium, NoEffect("the system's own backlog is used");
    /// The send buffer of sockets; -1 leaves its size to the system.
    SOCKET_SEND_BUFFER_BYTES: Bytes = "socket.send.buffer.bytes", (100 * KIB), Any, High, Honoured;
    /// The receive buffer of sockets.
    SOCKET_RECEIVE_BUFFER_BYTES: Bytes = "socket.receive.buffer.bytes", (100 * KIB), Any, High, RECEIVE_BUFFERS;
    /// Threads that serve connections.
    NUM_NETWORK_THREADS: Int = "num.network.threads", (3), AtLeast(1), High, THREADS, ClusterWide;
    /// Threads that serve requests.
    NUM_IO_THREADS: Int = "num.io.threads", (8), AtLeast(1), High, THREADS, ClusterWide;
    /// Threads for background work.
    BACKGROUND_THREADS: Int = "background.threads", (10), AtLeast(1), High, THREADS, ClusterWide;
    /// Threads that recover a data dir when the broker starts.
    NUM_RECOVERY_THREADS_PER_DATA_DIR: Int = "num.recovery.threads.per.data.dir", (2), AtLeast(1), High, THREADS, ClusterWide;

    // The data dir.

    /// The data dir, if `log.dirs` is not set.
    LOG_DIR: List = "log.dir", ("/tmp/kafka-logs"), Any, High, Honoured;
    /// The data dirs. Only one is supported yet. With the URL of an object store, all sizes of segments are 16 MiB by default,
    /// and `object.store.url` is its folder `store`.
    LOG_DIRS: Option<List> = "log.dirs", (null), Any, High, Honoured;
    /// Where a broker whose data dir is in an object store makes the folder for local copies of its files. If it is not set,
    /// the temporary folder. Only Strandline has this key.
    BUCKET_CACHE_DIR: Option<Text> = "bucket.cache.dir", (null), Any, Medium, Honoured;
    /// The size of those copies, above which the least recently used ones are dropped. Only Strandline has this key.
    BUCKET_CACHE_BYTES: LongBytes = "bucket.cache.bytes", (4 * GIB), AtLeast(0), Medium, Honoured;
    /// The average time between two writes to a data dir in an object store, under a steady load of small records. A longer one
    /// costs less, and delays acknowledgements. Only Strandline has this key.
    BUCKET_JOURNAL_INTERVAL_MS: IntMs = "bucket.journal.interval.ms", (250), AtLeast(0), Medium, Honoured;
    /// How long a broker tries to write to its data dir in an object store before it ends. Only Strandline has this key.
    BUCKET_TIMEOUT_MS: IntMs = "bucket.timeout.ms", (100 * SECOND), AtLeast(1), Medium, Honoured;
    /// The data dir, or `*`: the broker keeps its replicas, and gets no new ones.
    CORDONED_LOG_DIRS: List = "cordoned.log.dirs", (""), Any, Medium, Honoured, PerBroker;
    /// The folder of the metadata log. If it is not set, the first data dir.
    METADATA_LOG_DIR: Option<Text> = "metadata.log.dir", (null), Any, High, NoEffect("the metadata log is in the data dir");
    /// A snapshot of the metadata is written when the records since the last one reach this size.
    METADATA_LOG_MAX_RECORD_BYTES_BETWEEN_SNAPSHOTS: LongBytes = "metadata.log.max.record.bytes.between.snapshots", (20 * MIB), AtLeast(1),
        High, Honoured;
    /// A snapshot of the metadata is written when the last one is this old and there are new records; 0 disables this.
    METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS: Ms = "metadata.log.max.snapshot.interval.ms", (HOUR), AtLeast(0), High, Honoured;

    // Topics.

    /// The number of partitions of a topic, if the request to create it does not set one.
    NUM_PARTITIONS: Int = "num.partitions", (1), AtLeast(1), Medium, Honoured;
    /// The number of replicas of a topic, if the request to create it does not set one.
    DEFAULT_REPLICATION_FACTOR: Int = "default.replication.factor", (1), Any, Medium, Honoured;
    /// Whether a metadata request for a missing topic creates it, if the client allows that.
    AUTO_CREATE_TOPICS_ENABLE: Bool = "auto.create.topics.enable", (true), Any, High, Honoured;
    /// Whether the metadata response that creates a topic already has it. With false it has UNKNOWN_TOPIC_OR_PARTITION, as
    /// in Apache Kafka, and the client asks again. Only Strandline has this key.
    AUTO_CREATE_TOPICS_WAIT: Bool = "auto.create.topics.wait", (true), Any, Low, Honoured;
    /// Whether topics may be deleted.
    DELETE_TOPIC_ENABLE: Bool = "delete.topic.enable", (true), Any, High, Honoured;

    // Authorization.

    /// The authorizer; empty allows everything. The access control lists of the cluster are used by Kafka's own.
    AUTHORIZER_CLASS_NAME: Text = "authorizer.class.name", (""), OneOf(&["", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"]),
        Low, Honoured;
    /// Principals that may do everything, separated by `;`, such as `User:admin;User:broker`. Brokers and controllers
    /// belong here.
    SUPER_USERS: Text = "super.users", (""), Any, Medium, Honoured;
    /// Whether the authorizer allows an operation on a resource without any ACL.
    ALLOW_EVERYONE_IF_NO_ACL_FOUND: Bool = "allow.everyone.if.no.acl.found", (false), Any, Medium, Honoured;

    // Defaults of the topics' keys.

    /// Default of the topics' `cleanup.policy`.
    LOG_CLEANUP_POLICY: List = "log.cleanup.policy", ("delete"), OneOf(&["compact", "delete"]), Medium, Honoured, ClusterWide;
    /// Default of the topics' `compression.type`.
    COMPRESSION_TYPE: Text = "compression.type", ("producer"), OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        High, Honoured, ClusterWide;
    /// Default of the topics' `compression.gzip.level`.
    COMPRESSION_GZIP_LEVEL: Int = "compression.gzip.level", (-1), SpecialOrBetween(-1, "the codec's own", 1, 9), Medium, Honoured, ClusterWide;
    /// Default of the topics' `compression.lz4.level`.
    COMPRESSION_LZ4_LEVEL: Int = "compression.lz4.level", (9), Between(1, 17), Medium, Support::NotYet, ClusterWide;
    /// Default of the topics' `compression.zstd.level`.
    COMPRESSION_ZSTD_LEVEL: Int = "compression.zstd.level", (3), Between(-131_072, 22), Medium, Honoured, ClusterWide;
    /// Default of the topics' `delete.retention.ms`.
    LOG_CLEANER_DELETE_RETENTION_MS: Ms = "log.cleaner.delete.retention.ms", (DAY), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Default of the topics' `file.delete.delay.ms`.
    LOG_SEGMENT_DELETE_DELAY_MS: Ms = "log.segment.delete.delay.ms", (MINUTE), AtLeast(0), High, Honoured, ClusterWide;
    /// Default of the topics' `flush.messages`.
    LOG_FLUSH_INTERVAL_MESSAGES: Long = "log.flush.interval.messages", (i64::MAX), AtLeast(1), High, Honoured, ClusterWide;
    /// Default of the topics' `flush.ms`; without it, `log.flush.scheduler.interval.ms`.
    LOG_FLUSH_INTERVAL_MS: Option<Ms> = "log.flush.interval.ms", (null), Any, High, Honoured, ClusterWide;
    /// How often the broker checks whether a log is due to be forced to disk.
    LOG_FLUSH_SCHEDULER_INTERVAL_MS: Ms = "log.flush.scheduler.interval.ms", (i64::MAX), Any, High, Honoured;
    /// Default of the topics' `index.interval.bytes`.
    LOG_INDEX_INTERVAL_BYTES: Bytes = "log.index.interval.bytes", (4 * KIB), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Default of the topics' `segment.index.bytes`.
    LOG_INDEX_SIZE_MAX_BYTES: Bytes = "log.index.size.max.bytes", (10 * MIB), AtLeast(4), Medium, Honoured, ClusterWide;
    /// Default of the topics' `local.retention.bytes`.
    LOG_LOCAL_RETENTION_BYTES: LongBytes = "log.local.retention.bytes", (-2), AtLeast(-2), Medium, Honoured, ClusterWide;
    /// Default of the topics' `local.retention.ms`.
    LOG_LOCAL_RETENTION_MS: Ms = "log.local.retention.ms", (-2), AtLeast(-2), Medium, Honoured, ClusterWide;
    /// Default of the topics' `remote.copy.lag.bytes`.
    LOG_REMOTE_COPY_LAG_BYTES: LongBytes = "log.remote.copy.lag.bytes", (-1), SpecialOrAtLeast(-1, "as late as possible", 0), Medium, Honoured, ClusterWide;
    /// Default of the topics' `remote.copy.lag.ms`.
    LOG_REMOTE_COPY_LAG_MS: Ms = "log.remote.copy.lag.ms", (0), SpecialOrAtLeast(-1, "as late as possible", 0), Medium, Honoured, ClusterWide;
    /// Default of the topics' `max.compaction.lag.ms`.
    LOG_CLEANER_MAX_COMPACTION_LAG_MS: Ms = "log.cleaner.max.compaction.lag.ms", (i64::MAX), AtLeast(1), Medium, Honoured, ClusterWide;
    /// Default of the topics' `max.message.bytes`.
    MESSAGE_MAX_BYTES: Bytes = "message.max.bytes", (MIB + 12), AtLeast(0), High, Honoured, ClusterWide;
    /// Default of the topics' `message.timestamp.after.max.ms`.
    LOG_MESSAGE_TIMESTAMP_AFTER_MAX_MS: Ms = "log.message.timestamp.after.max.ms", (HOUR), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Default of the topics' `message.timestamp.before.max.ms`.
    LOG_MESSAGE_TIMESTAMP_BEFORE_MAX_MS: Ms = "log.message.timestamp.before.max.ms", (i64::MAX), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Default of the topics' `message.timestamp.type`.
    LOG_MESSAGE_TIMESTAMP_TYPE: Text = "log.message.timestamp.type", ("CreateTime"), OneOf(&["CreateTime", "LogAppendTime"]), Medium,
        Honoured, ClusterWide;
    /// Default of the topics' `min.cleanable.dirty.ratio`.
    LOG_CLEANER_MIN_CLEANABLE_RATIO: Double = "log.cleaner.min.cleanable.ratio", (0.5), Fraction(0.0, 1.0), Medium, Honoured, ClusterWide;
    /// Default of the topics' `min.compaction.lag.ms`.
    LOG_CLEANER_MIN_COMPACTION_LAG_MS: Ms = "log.cleaner.min.compaction.lag.ms", (0), AtLeast(0), Medium, Honoured, ClusterWide;
    /// The largest push of a client's metrics.
    TELEMETRY_MAX_BYTES: Bytes = "telemetry.max.bytes", (MIB), AtLeast(1), Low, Honoured;
    /// Default of the topics' `min.insync.replicas`.
    MIN_INSYNC_REPLICAS: Int = "min.insync.replicas", (1), AtLeast(1), High, Honoured, ClusterWide;
    /// How many of the bytes that the broker has written last stay in the page cache. It drops earlier ones once they are on
    /// the disk and their readers have passed them. Only Strandline has this key, and only on Linux does it have an effect.
    LOG_PAGE_CACHE_BYTES: LongBytes = "log.page.cache.bytes", (1 << 30), SpecialOrAtLeast(-1, "no limit", 0), Medium, Honoured;
    /// The free space that a node keeps for metadata, commits and deletions: with less, it refuses records. If this is not
    /// set, it is at most a sixteenth of the volume. Only Strandline has this key.
    LOG_DIR_RESERVE_BYTES: LongBytes = "log.dir.reserve.bytes", (64 << 20), AtLeast(0), Medium, Honoured, ClusterWide;
    /// Default of the topics' `preallocate`.
    LOG_PREALLOCATE: Bool = "log.preallocate", (false), Any, Medium, Support::NotYet, ClusterWide;
    /// Default of the topics' `retention.bytes`.
    LOG_RETENTION_BYTES: LongBytes = "log.retention.bytes", (-1), SpecialOrAtLeast(-1, "no limit", 0), High, Honoured, ClusterWide;
    /// Default of the topics' `retention.ms`; without it, `log.retention.minutes`.
    LOG_RETENTION_MS: Option<Ms> = "log.retention.ms", (null), SpecialOrAtLeast(-1, "no limit", 0), High, Honoured, ClusterWide;
    /// Default of the topics' `retention.ms`, in minutes; without it, `log.retention.hours`.
    LOG_RETENTION_MINUTES: Option<Int> = "log.retention.minutes", (null), SpecialOrAtLeast(-1, "no limit", 1), High, Honoured;
    /// Default of the topics' `retention.ms`, in hours.
    LOG_RETENTION_HOURS: Int = "log.retention.hours", (168), SpecialOrAtLeast(-1, "no limit", 1), High, Honoured;
    /// Default of the topics' `segment.bytes`.
    LOG_SEGMENT_BYTES: Bytes = "log.segment.bytes", (GIB), AtLeast(MIB), High, Honoured, ClusterWide;
    /// Default of the topics' `segment.jitter.ms`; without it, `log.roll.jitter.hours`.
    LOG_ROLL_JITTER_MS: Option<Ms> = "log.roll.jitter.ms", (null), AtLeast(0), High, Honoured, ClusterWide;
    /// Default of the topics' `segment.jitter.ms`, in hours.
    LOG_ROLL_JITTER_HOURS: Int = "log.roll.jitter.hours", (0), AtLeast(0), High, Honoured;
    /// Default of the topics' `segment.ms`; without it, `log.roll.hours`.
    LOG_ROLL_MS: Option<Ms> = "log.roll.ms", (null), AtLeast(1), High, Honoured, ClusterWide;
    /// Default of the topics' `segment.ms`, in hours.
    LOG_ROLL_HOURS: Int = "log.roll.hours", (168), AtLeast(1), High, Honoured;
    /// Default of the topics' `unclean.leader.election.enable`.
    UNCLEAN_LEADER_ELECTION_ENABLE: Bool = "unclean.leader.election.enable", (false), Any, High, Honoured, ClusterWide;

    // Retention, checkpoints and compaction.

    /// How often the broker checks whether segments are due to be deleted.
    LOG_RETENTION_CHECK_INTERVAL_MS: Ms = "log.retention.check.interval.ms", (5 * MINUTE), AtLeast(1), Medium, Honoured;
    /// How often the recovery points are written.
    LOG_FLUSH_OFFSET_CHECKPOINT_INTERVAL_MS: IntMs = "log.flush.offset.checkpoint.interval.ms", (MINUTE), AtLeast(0), High, Honoured;
    /// How often the log start offsets are written.
    LOG_FLUSH_START_OFFSET_CHECKPOINT_INTERVAL_MS: IntMs = "log.flush.start.offset.checkpoint.interval.ms", (MINUTE), AtLeast(0), High,
        CHECKPOINTS;
    /// Whether compacted logs are cleaned.
    LOG_CLEANER_ENABLE: Bool = "log.cleaner.enable", (true), Any, Medium, Honoured;
    /// How long the cleaner waits if there is nothing to clean.
    LOG_CLEANER_BACKOFF_MS: Ms = "log.cleaner.backoff.ms", (15 * SECOND), AtLeast(0), Medium, Honoured, ClusterWide;
    /// The memory for keys in one run of the cleaner; a log with more keys takes several runs.
    LOG_CLEANER_DEDUPE_BUFFER_SIZE: LongBytes = "log.cleaner.dedupe.buffer.size", (128 * MIB), Any, Medium, Honoured, ClusterWide;
    /// Threads that clean logs.
    LOG_CLEANER_THREADS: Int = "log.cleaner.threads", (1), AtLeast(0), Medium, THREADS, ClusterWide;
    /// How often the high watermarks are written.
    REPLICA_HIGH_WATERMARK_CHECKPOINT_INTERVAL_MS: Ms = "replica.high.watermark.checkpoint.interval.ms", (5 * SECOND), Any, High, CHECKPOINTS;
    /// The state of an idempotent producer is removed if it sends nothing for this long.
    PRODUCER_ID_EXPIRATION_MS: IntMs = "producer.id.expiration.ms", (DAY), AtLeast(1), Low, Honoured, ClusterWide;

    // Fetching.

    /// The largest number of bytes in a fetch response, even if the consumer requests more.
    FETCH_MAX_BYTES: Bytes = "fetch.max.bytes", (55 * MIB), AtLeast(KIB), Medium, Honoured;
    /// The number of incremental fetch sessions that the broker keeps.
    MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS: Int = "max.incremental.fetch.session.cache.slots", (1_000), AtLeast(0), Medium, Honoured;
    /// The largest number of partitions in a DescribeTopicPartitions response.
    MAX_REQUEST_PARTITION_SIZE_LIMIT: Int = "max.request.partition.size.limit", (2_000), AtLeast(1), Medium, Honoured;

    // Groups and their offsets.

    /// How long the first rebalance of an empty group waits for more members.
    GROUP_INITIAL_REBALANCE_DELAY_MS: IntMs = "group.initial.rebalance.delay.ms", (3 * SECOND), AtLeast(0), Medium, Honoured;
    /// The shortest session timeout that a member may request.
    GROUP_MIN_SESSION_TIMEOUT_MS: IntMs = "group.min.session.timeout.ms", (6 * SECOND), AtLeast(0), Medium, Honoured;
    /// The longest session timeout that a member may request.
    GROUP_MAX_SESSION_TIMEOUT_MS: IntMs = "group.max.session.timeout.ms", (30 * MINUTE), AtLeast(0), Medium, Honoured;
    /// The largest number of members in a group.
    GROUP_MAX_SIZE: Int = "group.max.size", (i32::MAX as i64), AtLeast(1), Medium, Honoured;
    /// The largest metadata of a committed offset.
    OFFSET_METADATA_MAX_BYTES: Bytes = "offset.metadata.max.bytes", (4 * KIB), AtLeast(0), High, Honoured;
    /// How long offsets are kept after their group has become empty, in minutes.
    OFFSETS_RETENTION_MINUTES: Int = "offsets.retention.minutes", (10_080), AtLeast(1), High, Honoured;
    /// How often the broker removes expired offsets.
    OFFSETS_RETENTION_CHECK_INTERVAL_MS: Ms = "offsets.retention.check.interval.ms", (10 * MINUTE), AtLeast(1), High, Honoured;
    /// Partitions of `__consumer_offsets`.
    OFFSETS_TOPIC_NUM_PARTITIONS: Int = "offsets.topic.num.partitions", (50), AtLeast(1), High, Honoured;
    /// Replicas of `__consumer_offsets`.
    OFFSETS_TOPIC_REPLICATION_FACTOR: Short = "offsets.topic.replication.factor", (3), AtLeast(1), High, Honoured;
    /// Segment size of `__consumer_offsets`. Small segments load quickly.
    OFFSETS_TOPIC_SEGMENT_BYTES: Bytes = "offsets.topic.segment.bytes", (100 * MIB), AtLeast(1), High, Honoured;
    /// How long an offset commit may wait for its replicas.
    OFFSETS_COMMIT_TIMEOUT_MS: IntMs = "offsets.commit.timeout.ms", (5 * SECOND), AtLeast(1), High, Honoured;
    /// Bytes that are read at a time when offsets are loaded.
    OFFSETS_LOAD_BUFFER_SIZE: Bytes = "offsets.load.buffer.size", (5 * MIB), AtLeast(1), High, NoEffect("offsets are loaded from the mapped log");
    /// The group protocols that the broker accepts.
    GROUP_COORDINATOR_REBALANCE_PROTOCOLS: List = "group.coordinator.rebalance.protocols", ("classic,consumer,streams"),
        OneOf(&["classic", "consumer", "share", "streams"]), Medium, Honoured;
    /// How long a member of a consumer group may stay silent before it is removed.
    GROUP_CONSUMER_SESSION_TIMEOUT_MS: IntMs = "group.consumer.session.timeout.ms", (45 * SECOND), AtLeast(1), Medium, Honoured;
    /// The lowest allowed session timeout of a consumer group.
    GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS: IntMs = "group.consumer.min.session.timeout.ms", (45 * SECOND), AtLeast(1), Medium, Honoured;
    /// The highest allowed session timeout of a consumer group.
    GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS: IntMs = "group.consumer.max.session.timeout.ms", (60 * SECOND), AtLeast(1), Medium, Honoured;
    /// How often members of a consumer group send heartbeats. While partitions move, they send them more often.
    GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS: IntMs = "group.consumer.heartbeat.interval.ms", (5 * SECOND), AtLeast(1), Medium, Honoured;
    /// The lowest allowed heartbeat interval of a consumer group.
    GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS: IntMs = "group.consumer.min.heartbeat.interval.ms", (5 * SECOND), AtLeast(1), Medium, Honoured;
    /// The highest allowed heartbeat interval of a consumer group.
    GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS: IntMs = "group.consumer.max.heartbeat.interval.ms", (15 * SECOND), AtLeast(1), Medium, Honoured;
    /// The shortest time between two assignments of a consumer group.
    GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS: IntMs = "group.consumer.assignment.interval.ms", (SECOND), AtLeast(0), Medium, Honoured, ClusterWide;
    /// The lowest allowed assignment interval of a consumer group.
    GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS: IntMs = "group.consumer.min.assignment.interval.ms", (0), AtLeast(0), Medium, Honoured;
    /// The highest allowed assignment interval of a consumer group.
    GROUP_CONSUMER_MAX_ASSIGNMENT_INTERVAL_MS: IntMs = "group.consumer.max.assignment.interval.ms", (15 * SECOND), AtLeast(0), Medium, Honoured;
    /// The largest number of members in a consumer group.
    GROUP_CONSUMER_MAX_SIZE: Int = "group.consumer.max.size", (i32::MAX as i64), AtLeast(1), Medium, Honoured;
    /// The assignors that members of a consumer group may choose. The first is the default.
    GROUP_CONSUMER_ASSIGNORS: List = "group.consumer.assignors", ("uniform,range"), OneOf(&["uniform", "range"]), Medium, Honoured;
    /// Whether a group with members may change from the classic protocol to the consumer protocol (`upgrade`) and back
    /// (`downgrade`).
    GROUP_CONSUMER_MIGRATION_POLICY: Text = "group.consumer.migration.policy", ("bidirectional"),
        OneOfIgnoringCase(&["DISABLED", "DOWNGRADE", "UPGRADE", "BIDIRECTIONAL"]), Medium, Honoured;
    /// Threads of the group coordinator.
    GROUP_COORDINATOR_THREADS: Int = "group.coordinator.threads", (4), AtLeast(1), High, THREADS;

    // Accepted because Kafka's sample files set them.

    /// Whether a broker hands over the leadership of its partitions before it stops. Otherwise other brokers take over
    /// after its session has expired.
    CONTROLLED_SHUTDOWN_ENABLE: Bool = "controlled.shutdown.enable", (true), Any, Medium, Honoured;
    /// Whether the controller moves leadership back to the preferred replicas.
    AUTO_LEADER_REBALANCE_ENABLE: Bool = "auto.leader.rebalance.enable", (true), Any, High, Honoured;
    /// How often the controller looks for partitions whose leader is not the preferred replica.
    LEADER_IMBALANCE_CHECK_INTERVAL_SECONDS: Long = "leader.imbalance.check.interval.seconds", (300), AtLeast(1), High, Honoured;
    /// The number of fetchers for each broker that this broker replicates from.
    NUM_REPLICA_FETCHERS: Int = "num.replica.fetchers", (1), AtLeast(1), High, Honoured, ClusterWide;
    /// A follower that lags for this long is removed from the in-sync replicas.
    REPLICA_LAG_TIME_MAX_MS: Ms = "replica.lag.time.max.ms", (30 * SECOND), Any, High, Honoured;
    /// The largest number of bytes that a follower fetches from one partition.
    REPLICA_FETCH_MAX_BYTES: Bytes = "replica.fetch.max.bytes", (MIB), AtLeast(0), Medium, Honoured;
    /// The leader answers a follower when it has this many bytes, or after `replica.fetch.wait.max.ms`.
    REPLICA_FETCH_MIN_BYTES: Bytes = "replica.fetch.min.bytes", (1), Any, High, Honoured;
    /// How long the leader waits for `replica.fetch.min.bytes`.
    REPLICA_FETCH_WAIT_MAX_MS: IntMs = "replica.fetch.wait.max.ms", (500), Any, High, Honoured;
    /// The largest number of bytes in a fetch response to a follower.
    REPLICA_FETCH_RESPONSE_MAX_BYTES: Bytes = "replica.fetch.response.max.bytes", (10 * MIB), AtLeast(0), Medium, Honoured;
    /// How long a follower waits after an error.
    REPLICA_FETCH_BACKOFF_MS: IntMs = "replica.fetch.backoff.ms", (SECOND), AtLeast(0), Medium, Honoured;
    /// How long a follower waits for a response.
    REPLICA_SOCKET_TIMEOUT_MS: IntMs = "replica.socket.timeout.ms", (30 * SECOND), Any, High, Honoured;
    /// The number of bytes a second that this broker sends to followers of throttled replicas that are not in sync
    /// (`leader.replication.throttled.replicas`).
    LEADER_REPLICATION_THROTTLED_RATE: LongBytes = "leader.replication.throttled.rate", (i64::MAX), AtLeast(0), Medium, Honoured,
        OnlyWhileRunning;
    /// The number of bytes a second that this broker fetches for throttled replicas
    /// (`follower.replication.throttled.replicas`).
    FOLLOWER_REPLICATION_THROTTLED_RATE: LongBytes = "follower.replication.throttled.rate", (i64::MAX), AtLeast(0), Medium, Honoured,
        OnlyWhileRunning;
    /// The number of bytes a second at which replicas move between the log dirs of this broker.
    REPLICA_ALTER_LOG_DIRS_IO_MAX_BYTES_PER_SECOND: LongBytes = "replica.alter.log.dirs.io.max.bytes.per.second", (i64::MAX),
        AtLeast(0), Medium, NoEffect("a broker has one log dir"), OnlyWhileRunning;
    /// The number of time windows over which a client's quota is measured. After a quiet time it may use as much at once
    /// as in all but one of them.
    QUOTA_WINDOW_NUM: Int = "quota.window.num", (11), AtLeast(1), Low, Honoured;
    /// The length of each of these time windows.
    QUOTA_WINDOW_SIZE_SECONDS: Int = "quota.window.size.seconds", (1), AtLeast(1), Low, Honoured;
    /// The number of time windows over which `controller_mutation_rate` is measured.
    CONTROLLER_QUOTA_WINDOW_NUM: Int = "controller.quota.window.num", (11), AtLeast(1), Low, Honoured;
    /// The length of each of these time windows.
    CONTROLLER_QUOTA_WINDOW_SIZE_SECONDS: Int = "controller.quota.window.size.seconds", (1), AtLeast(1), Low, Honoured;
    /// The number of time windows over which throttled replication is measured.
    REPLICATION_QUOTA_WINDOW_NUM: Int = "replication.quota.window.num", (11), AtLeast(1), Low, Honoured;
    /// The length of each time window over which throttled replication is measured.
    REPLICATION_QUOTA_WINDOW_SIZE_SECONDS: Int = "replication.quota.window.size.seconds", (1), AtLeast(1), Low, Honoured;
    /// The receive buffer of a follower's sockets.
    REPLICA_SOCKET_RECEIVE_BUFFER_BYTES: Bytes = "replica.socket.receive.buffer.bytes", (64 * KIB), Any, High, RECEIVE_BUFFERS;
    /// How often a broker sends a heartbeat to the controller.
    BROKER_HEARTBEAT_INTERVAL_MS: IntMs = "broker.heartbeat.interval.ms", (2 * SECOND), Any, Medium, Honoured;
    /// A broker that sends no heartbeat for this long is fenced, and other brokers lead its partitions.
    BROKER_SESSION_TIMEOUT_MS: IntMs = "broker.session.timeout.ms", (9 * SECOND), Any, Medium, Honoured;
    /// How long a starting broker waits for a controller that registers it.
    INITIAL_BROKER_REGISTRATION_TIMEOUT_MS: IntMs = "initial.broker.registration.timeout.ms", (60 * SECOND), Any, Medium, Honoured;
    /// How long brokers and controllers wait for a response from each other.
    REQUEST_TIMEOUT_MS: IntMs = "request.timeout.ms", (30 * SECOND), Any, High, Honoured;
    /// Replicas of `__transaction_state`.
    TRANSACTION_STATE_LOG_REPLICATION_FACTOR: Short = "transaction.state.log.replication.factor", (3), AtLeast(1), High, Honoured;
    /// In-sync replicas that `__transaction_state` needs.
    TRANSACTION_STATE_LOG_MIN_ISR: Int = "transaction.state.log.min.isr", (2), AtLeast(1), High, Honoured;
    /// Partitions of `__transaction_state`.
    TRANSACTION_STATE_LOG_NUM_PARTITIONS: Int = "transaction.state.log.num.partitions", (50), AtLeast(1), High, Honoured;
    /// Segment size of `__transaction_state`.
    TRANSACTION_STATE_LOG_SEGMENT_BYTES: Bytes = "transaction.state.log.segment.bytes", (100 * MIB), AtLeast(1), High, Honoured;
    /// The longest transaction timeout a producer may ask for.
    TRANSACTION_MAX_TIMEOUT_MS: IntMs = "transaction.max.timeout.ms", (15 * MINUTE), AtLeast(1), High, Honoured;
    /// How often the coordinator tries again to abort a transaction that is open for too long.
    TRANSACTION_ABORT_TIMED_OUT_CLEANUP_INTERVAL_MS: IntMs = "transaction.abort.timed.out.transaction.cleanup.interval.ms",
        (10 * SECOND), AtLeast(1), Low, Honoured;
    /// How often transactional ids that are not used are looked for.
    TRANSACTION_REMOVE_EXPIRED_CLEANUP_INTERVAL_MS: IntMs = "transaction.remove.expired.transaction.cleanup.interval.ms", (HOUR),
        AtLeast(1), Low, Honoured;
    /// Whether the first write of a transaction to a partition is checked with the coordinator, also for old clients.
    TRANSACTION_PARTITION_VERIFICATION_ENABLE: Bool = "transaction.partition.verification.enable", (true), Any, Low, Honoured, ClusterWide;
    /// Bytes read at a time when transactions are loaded.
    TRANSACTION_STATE_LOG_LOAD_BUFFER_SIZE: Bytes = "transaction.state.log.load.buffer.size", (5 * MIB), AtLeast(1), High,
        NoEffect("transactions are loaded from the mapped log");
    /// A transactional id that is not used for this long is forgotten.
    TRANSACTIONAL_ID_EXPIRATION_MS: IntMs = "transactional.id.expiration.ms", (7 * DAY), AtLeast(1), High, Honoured;
}
