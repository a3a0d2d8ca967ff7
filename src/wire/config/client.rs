//! The keys of producers, consumers and admin clients: first the common ones, then those of each client.
//!
//! Names and defaults are Kafka's. There are no serializers, because keys and values are bytes.

use Range::{Any, AtLeast, Between, NonEmpty, OneOf, OneOfIgnoringCase, OneOfOrPrefix, SpecialOrBetween};
use Support::{Honoured, NoEffect};

use super::key::{Range, Support, keys, not_yet};
use super::value::{Bool, Bytes, Class, Int, IntMs, KIB, List, LongBytes, MIB, MINUTE, Ms, SECOND, Text};

const SYSTEM_BUFFERS: Support = NoEffect("the system sizes socket buffers by itself");
const NO_METRICS: Support = NoEffect("the client keeps no such metrics");
const BOOTSTRAPS: Support = NoEffect("the client tries the bootstrap servers whenever no other broker answers");
/// The reason for keys that name Java code which only observes.
const OBSERVERS: &str = "it names Java code, which is not loaded";
/// The reason for keys about partitions with slow brokers.
const STICKS: &str = "a record without a key goes to any partition with a leader";

keys! {
    /// The keys that every client has.
    Client TABLE;

    /// Addresses of brokers (host:port) for the first connection. One of them must respond.
    BOOTSTRAP_SERVERS: List = "bootstrap.servers", (required), NonEmpty, High, Honoured;
    /// The name that the client sends with each request.
    CLIENT_ID: Text = "client.id", (""), Any, Medium, Honoured;
    /// A connection that is not used for this long is closed. (The default of Kafka's admin client is five minutes.)
    CONNECTIONS_MAX_IDLE_MS: Ms = "connections.max.idle.ms", (9 * MINUTE), Any, Medium, Honoured;
    /// How long the client waits for a response.
    REQUEST_TIMEOUT_MS: IntMs = "request.timeout.ms", (30 * SECOND), AtLeast(0), Medium, Honoured;
    /// The delay before a request is sent again; it doubles with each failure.
    RETRY_BACKOFF_MS: Ms = "retry.backoff.ms", (100), AtLeast(0), Low, Honoured;
    /// The longest delay before a request is sent again.
    RETRY_BACKOFF_MAX_MS: Ms = "retry.backoff.max.ms", (SECOND), AtLeast(0), Low, Honoured;
    /// The delay before the client connects to a broker again; it doubles with each failure.
    RECONNECT_BACKOFF_MS: Ms = "reconnect.backoff.ms", (50), AtLeast(0), Low, Honoured;
    /// The longest delay before the client connects to a broker again.
    RECONNECT_BACKOFF_MAX_MS: Ms = "reconnect.backoff.max.ms", (SECOND), AtLeast(0), Low, Honoured;
    /// The age at which metadata is requested again, even if nothing failed.
    METADATA_MAX_AGE_MS: Ms = "metadata.max.age.ms", (5 * MINUTE), AtLeast(0), Low, Honoured;
    /// How long an attempt to connect to one address may take.
    SOCKET_CONNECTION_SETUP_TIMEOUT_MS: Ms = "socket.connection.setup.timeout.ms", (10 * SECOND), Any, Medium, Honoured;
    /// The longest time that an attempt to connect may take after several failures.
    SOCKET_CONNECTION_SETUP_TIMEOUT_MAX_MS: Ms = "socket.connection.setup.timeout.max.ms", (30 * SECOND), Any, Medium,
        NoEffect("each attempt may take socket.connection.setup.timeout.ms");
    /// The send buffer of sockets.
    SEND_BUFFER_BYTES: Bytes = "send.buffer.bytes", (128 * KIB), AtLeast(-1), Medium, SYSTEM_BUFFERS;
    /// The receive buffer of sockets.
    RECEIVE_BUFFER_BYTES: Bytes = "receive.buffer.bytes", (64 * KIB), AtLeast(-1), Medium, SYSTEM_BUFFERS;
    /// How connections are protected: not at all, by TLS (SSL), by authentication (SASL_PLAINTEXT), or by both (SASL_SSL).
    SECURITY_PROTOCOL: Text = "security.protocol", ("PLAINTEXT"), OneOfIgnoringCase(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]),
        Medium, Honoured;
    /// How a bootstrap name with several addresses is used.
    CLIENT_DNS_LOOKUP: Text = "client.dns.lookup", ("use_all_dns_ips"),
        OneOf(&["use_all_dns_ips", "resolve_canonical_bootstrap_servers_only"]), Medium,
        NoEffect("each address of a name is tried, and krb5.conf decides about canonical names for Kerberos");
    /// Whether a client that can reach no broker starts again from the bootstrap servers.
    METADATA_RECOVERY_STRATEGY: Text = "metadata.recovery.strategy", ("rebootstrap"), OneOfIgnoringCase(&["REBOOTSTRAP", "NONE"]), Low,
        BOOTSTRAPS;
    /// How long a client has no metadata before it starts again from the bootstrap servers.
    METADATA_RECOVERY_REBOOTSTRAP_TRIGGER_MS: Ms = "metadata.recovery.rebootstrap.trigger.ms", (5 * MINUTE), AtLeast(0), Low,
        BOOTSTRAPS;
    /// Whether the client sends metrics to the broker, if the broker requests them.
    ENABLE_METRICS_PUSH: Bool = "enable.metrics.push", (true), Any, Low, NO_METRICS;
    /// The number of samples of a metric.
    METRICS_NUM_SAMPLES: Int = "metrics.num.samples", (2), AtLeast(1), Low, NO_METRICS;
    /// The level of detail of metrics.
    METRICS_RECORDING_LEVEL: Text = "metrics.recording.level", ("INFO"), OneOf(&["INFO", "DEBUG", "TRACE"]), Low, NO_METRICS;
    /// The length of a sample.
    METRICS_SAMPLE_WINDOW_MS: Ms = "metrics.sample.window.ms", (30 * SECOND), AtLeast(0), Low, NO_METRICS;
}

not_yet! {
    /// Keys of every client that are not supported yet, except those for security.
    Client REST;

    /// Providers that replace variables in config values. Only `strandline serve` has them: env, file, directory.
    "config.providers" List ("");
    /// Java classes that report metrics.
    "metric.reporters" List ("org.apache.kafka.common.metrics.JmxReporter") => OBSERVERS;
}

/// A producer's own keys.
pub mod producer {
    use super::*;

    keys! {
        /// A producer's own keys.
        Producer TABLE;

        /// The replicas that must have a batch before it counts as written: `all` in-sync replicas (also -1), the
        /// leader (1), or none (0).
        ACKS: Text = "acks", ("all"), OneOf(&["all", "-1", "0", "1"]), High, Honoured;
        /// Whether retries neither duplicate nor reorder records. This needs acks=all, retries, and at most 5 requests
        /// in flight.
        ENABLE_IDEMPOTENCE: Bool = "enable.idempotence", (true), Any, High, Honoured;
        /// The size at which a batch is sent.
        BATCH_SIZE: Bytes = "batch.size", (16 * KIB), AtLeast(0), Medium, Honoured;
        /// How long a batch waits for more records.
        LINGER_MS: Ms = "linger.ms", (5), AtLeast(0), Medium, Honoured;
        /// The memory for records that are not sent yet. If it is used up, `send` blocks for up to `max.block.ms`, and
        /// then fails.
        BUFFER_MEMORY: LongBytes = "buffer.memory", (32 * MIB), AtLeast(0), High, Honoured;
        /// How long `send` may block.
        MAX_BLOCK_MS: Ms = "max.block.ms", (MINUTE), AtLeast(0), Medium, Honoured;
        /// The largest request, and the largest record before compression.
        MAX_REQUEST_SIZE: Bytes = "max.request.size", (MIB), AtLeast(0), Medium, Honoured;
        /// The codec of batches.
        COMPRESSION_TYPE: Text = "compression.type", ("none"), OneOf(&["none", "gzip", "snappy", "lz4", "zstd"]), High, Honoured;
        /// The gzip level if `compression.type` is gzip; -1 is the codec's default.
        COMPRESSION_GZIP_LEVEL: Int = "compression.gzip.level", (-1), SpecialOrBetween(-1, "the codec's own", 1, 9), Medium, Honoured;
        /// The lz4 level if `compression.type` is lz4.
        COMPRESSION_LZ4_LEVEL: Int = "compression.lz4.level", (9), Between(1, 17), Medium, NoEffect("lz4 has one level here");
        /// The zstd level if `compression.type` is zstd.
        COMPRESSION_ZSTD_LEVEL: Int = "compression.zstd.level", (3), Between(-131_072, 22), Medium, Honoured;
        /// How often a batch is sent again, within `delivery.timeout.ms`.
        RETRIES: Int = "retries", (i32::MAX as i64), AtLeast(0), High, Honoured;
        /// How long after `send` a record fails if it is not written. At least `linger.ms` plus `request.timeout.ms`.
        DELIVERY_TIMEOUT_MS: IntMs = "delivery.timeout.ms", (2 * MINUTE), AtLeast(0), Medium, Honoured;
        /// The number of requests on one connection that may wait for a response.
        MAX_IN_FLIGHT_REQUESTS_PER_CONNECTION: Int = "max.in.flight.requests.per.connection", (5), AtLeast(1), Low, Honoured;
        /// The name by which a cluster recognises this producer after a restart. Its records are sent in transactions.
        TRANSACTIONAL_ID: Option<Text> = "transactional.id", (null), NonEmpty, Low, Honoured;
        /// How long a transaction may be open before the cluster aborts it.
        TRANSACTION_TIMEOUT_MS: IntMs = "transaction.timeout.ms", (MINUTE), Any, Low, Honoured;
        /// Whether the producer chooses partitions without regard to keys.
        PARTITIONER_IGNORE_KEYS: Bool = "partitioner.ignore.keys", (false), Any, Medium, Honoured;
        /// The metadata of a topic that is not used for this long is dropped.
        METADATA_MAX_IDLE_MS: Ms = "metadata.max.idle.ms", (5 * MINUTE), AtLeast(5_000), Low,
            NoEffect("the metadata of a topic is kept as long as its producer exists");
    }

    not_yet! {
        /// A producer's keys that are not supported yet.
        Producer REST;

        /// Java classes that see and may change each record.
        "interceptor.classes" List ("") => OBSERVERS;
        /// Whether faster brokers get more of the records without a key.
        "partitioner.adaptive.partitioning.enable" Bool (true) => STICKS;
        /// After how long a partition without progress gets no more records without a key.
        "partitioner.availability.timeout.ms" Ms (0) AtLeast(0) => STICKS;
        /// A Java class that chooses the partition of a record.
        "partitioner.class" Class (null);
        /// Whether transactions may be part of a two-phase commit (KIP-939).
        "transaction.two.phase.commit.enable" Bool (false);
    }
}

/// A consumer's own keys.
pub mod consumer {
    use super::*;

    keys! {
        /// A consumer's own keys.
        Consumer TABLE;

        /// The group that shares the partitions of its topics and stores committed offsets.
        GROUP_ID: Option<Text> = "group.id", (null), Any, High, Honoured;
        /// A name that stays the same after a restart, so that the member gets its partitions back without a rebalance.
        GROUP_INSTANCE_ID: Option<Text> = "group.instance.id", (null), NonEmpty, Medium, Honoured;
        /// The group protocol: with `consumer` the broker assigns the partitions, and moves them one by one (KIP-848).
        GROUP_PROTOCOL: Text = "group.protocol", ("classic"), OneOfIgnoringCase(&["CLASSIC", "CONSUMER"]), High, Honoured;
        /// With `group.protocol=consumer`: the assignor of the broker, `uniform` or `range`. By default the broker chooses.
        GROUP_REMOTE_ASSIGNOR: Option<Text> = "group.remote.assignor", (null), Any, Medium, Honoured;
        /// The strategies that assign partitions to members, in order of preference.
        PARTITION_ASSIGNMENT_STRATEGY: List = "partition.assignment.strategy", ("range,cooperative-sticky"), Any, Medium, Honoured;
        /// Where the consumer starts if there is no committed offset, or its record is gone.
        AUTO_OFFSET_RESET: Text = "auto.offset.reset", ("latest"), OneOfOrPrefix(&["latest", "earliest", "none"], "by_duration:"), Medium, Honoured;
        /// Whether the offsets of returned records are committed regularly.
        ENABLE_AUTO_COMMIT: Bool = "enable.auto.commit", (true), Any, Medium, Honoured;
        /// How often offsets are committed if `enable.auto.commit` is set.
        AUTO_COMMIT_INTERVAL_MS: IntMs = "auto.commit.interval.ms", (5 * SECOND), AtLeast(0), Low, Honoured;
        /// A member that sends no heartbeat for this long is removed.
        SESSION_TIMEOUT_MS: IntMs = "session.timeout.ms", (45 * SECOND), AtLeast(1), High, Honoured;
        /// How often heartbeats are sent; less than `session.timeout.ms`.
        HEARTBEAT_INTERVAL_MS: IntMs = "heartbeat.interval.ms", (3 * SECOND), AtLeast(1), High, Honoured;
        /// A consumer that does not poll for this long leaves its group. A rebalance waits as long for its members.
        MAX_POLL_INTERVAL_MS: IntMs = "max.poll.interval.ms", (5 * MINUTE), AtLeast(1), Medium, Honoured;
        /// The most records that one poll returns.
        MAX_POLL_RECORDS: Int = "max.poll.records", (500), AtLeast(1), Medium, Honoured;
        /// The broker answers a fetch request when it has this many bytes, or after `fetch.max.wait.ms`.
        FETCH_MIN_BYTES: Bytes = "fetch.min.bytes", (1), AtLeast(0), High, Honoured;
        /// How long the broker waits for `fetch.min.bytes`.
        FETCH_MAX_WAIT_MS: IntMs = "fetch.max.wait.ms", (500), AtLeast(0), Low, Honoured;
        /// The largest number of bytes in a fetch response.
        FETCH_MAX_BYTES: Bytes = "fetch.max.bytes", (50 * MIB), AtLeast(0), Medium, Honoured;
        /// The largest number of bytes of one partition in a fetch response.
        MAX_PARTITION_FETCH_BYTES: Bytes = "max.partition.fetch.bytes", (MIB), AtLeast(0), High, Honoured;
        /// Whether records of open and aborted transactions are returned.
        ISOLATION_LEVEL: Text = "isolation.level", ("read_uncommitted"), OneOf(&["read_committed", "read_uncommitted"]), Medium, Honoured;
        /// Whether a batch's CRC is checked.
        CHECK_CRCS: Bool = "check.crcs", (true), Any, Low, Honoured;
        /// The rack of the consumer, to read from a replica in the same rack.
        CLIENT_RACK: Text = "client.rack", (""), Any, Low, Honoured;
        /// Whether subscribing to a missing topic creates it, if the broker allows that.
        ALLOW_AUTO_CREATE_TOPICS: Bool = "allow.auto.create.topics", (true), Any, Medium, Honoured;
        /// Whether a pattern excludes internal topics.
        EXCLUDE_INTERNAL_TOPICS: Bool = "exclude.internal.topics", (true), Any, Medium, Honoured;
        /// How long a call may take that has no timeout of its own.
        DEFAULT_API_TIMEOUT_MS: IntMs = "default.api.timeout.ms", (MINUTE), AtLeast(0), Medium, Honoured;
    }

    not_yet! {
        /// A consumer's keys that are not supported yet.
        Consumer REST;

        /// Java classes that see and may change each record.
        "interceptor.classes" List ("") => OBSERVERS;
        /// Whether the program acknowledges the records of a share group, or the next poll does.
        "share.acknowledgement.mode" Text ("implicit") OneOf(&["implicit", "explicit"]);
        /// Whether a share consumer gets whole batches, or at most `max.poll.records` records.
        "share.acquire.mode" Text ("BATCH_OPTIMIZED") OneOfIgnoringCase(&["batch_optimized", "record_limit"]);
    }
}

/// An admin client's own keys.
pub mod admin {
    use super::*;

    keys! {
        /// An admin client's own keys.
        Admin TABLE;

        /// How long a call may take that has no timeout of its own.
        DEFAULT_API_TIMEOUT_MS: IntMs = "default.api.timeout.ms", (MINUTE), AtLeast(0), Medium, Honoured;
        /// How often a request is sent again.
        RETRIES: Int = "retries", (i32::MAX as i64), AtLeast(0), Low, Honoured;
    }

    not_yet! {
        /// An admin client's keys that are not supported yet.
        Admin REST;

        /// Controllers to which an admin client connects instead of brokers.
        "bootstrap.controllers" List ("");
    }
}
