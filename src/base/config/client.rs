//! Config keys of producers, consumers and admin clients: first the common keys, then the keys of each client type.
//!
//! Names and defaults are Kafka's. There are no serializers, because keys and values are bytes.

use SupportLevel::{Honoured, NoEffect};
use ValidRange::{Any, AtLeast, Between, NonEmpty, OneOf, OneOfIgnoringCase, OneOfOrPrefix, SpecialOrBetween};

use super::key::{SupportLevel, ValidRange, keys, not_yet};
use super::value::{Bool, Bytes, Class, Int, IntMs, KIB, List, LongBytes, MIB, MINUTE, Ms, Password, SECOND, Text};

const SYSTEM_BUFFERS: SupportLevel = NoEffect("the operating system chooses the buffer size");
const NO_METRICS: SupportLevel = NoEffect("the client does not collect these metrics");
const FIXED_WINDOW: SupportLevel = NoEffect("metrics always use two samples of 30 seconds");
const BOOTSTRAPS: SupportLevel = NoEffect("the client tries the bootstrap servers whenever no other broker answers");
/// Why keys that name Java interceptors or metric reporters have no effect.
const OBSERVERS: &str = "Java classes are not loaded";
/// Why keys that steer records away from slow brokers have no effect.
const STICKS: &str = "keyless records go to any partition with a leader";

keys! {
    /// The keys that every client has.
    Client TABLE;

    /// Broker addresses (`host:port`) for the initial connection. At least one must be reachable.
    BOOTSTRAP_SERVERS: List = "bootstrap.servers", (required), NonEmpty, High, Honoured;
    /// The name that the client sends with each request.
    CLIENT_ID: Text = "client.id", (""), Any, Medium, Honoured;
    /// Idle time after which a connection is closed. The default also applies to admin clients, for which Apache Kafka
    /// uses five minutes.
    CONNECTIONS_MAX_IDLE_MS: Ms = "connections.max.idle.ms", (9 * MINUTE), Any, Medium, Honoured;
    /// How long the client waits for a response without any progress.
    REQUEST_TIMEOUT_MS: IntMs = "request.timeout.ms", (30 * SECOND), AtLeast(0), Medium, Honoured;
    /// Initial delay before retrying a request. Doubles after each failure.
    RETRY_BACKOFF_MS: Ms = "retry.backoff.ms", (100), AtLeast(0), Low, Honoured;
    /// Maximum delay before retrying a request.
    RETRY_BACKOFF_MAX_MS: Ms = "retry.backoff.max.ms", (SECOND), AtLeast(0), Low, Honoured;
    /// Initial delay before reconnecting to a broker. Doubles after each failure.
    RECONNECT_BACKOFF_MS: Ms = "reconnect.backoff.ms", (50), AtLeast(0), Low, Honoured;
    /// Maximum delay before reconnecting to a broker.
    RECONNECT_BACKOFF_MAX_MS: Ms = "reconnect.backoff.max.ms", (SECOND), AtLeast(0), Low, Honoured;
    /// Maximum time between metadata refreshes.
    METADATA_MAX_AGE_MS: Ms = "metadata.max.age.ms", (5 * MINUTE), AtLeast(0), Low, Honoured;
    /// Timeout for opening a connection. A host's addresses are tried concurrently, 250 ms apart.
    SOCKET_CONNECTION_SETUP_TIMEOUT_MS: Ms = "socket.connection.setup.timeout.ms", (10 * SECOND), Any, Medium, Honoured;
    /// Maximum connection timeout after repeated failures.
    SOCKET_CONNECTION_SETUP_TIMEOUT_MAX_MS: Ms = "socket.connection.setup.timeout.max.ms", (30 * SECOND), Any, Medium,
        NoEffect("every attempt uses socket.connection.setup.timeout.ms");
    /// SOCKS5 proxy for all connections to brokers, token endpoints and the schema registry, as
    /// `socks5://[user:password@]host:port`. The proxy resolves host names.
    SOCKS5_PROXY: Option<Password> = "socks5.proxy", (null), Any, Low, Honoured;
    /// Socket send buffer size.
    SEND_BUFFER_BYTES: Bytes = "send.buffer.bytes", (128 * KIB), AtLeast(-1), Medium, SYSTEM_BUFFERS;
    /// Socket receive buffer size.
    RECEIVE_BUFFER_BYTES: Bytes = "receive.buffer.bytes", (64 * KIB), AtLeast(-1), Medium, SYSTEM_BUFFERS;
    /// Whether connections use TLS (`SSL`), authentication (`SASL_PLAINTEXT`), both (`SASL_SSL`) or neither.
    SECURITY_PROTOCOL: Text = "security.protocol", ("PLAINTEXT"), OneOfIgnoringCase(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]),
        Medium, Honoured;
    /// How keys map to partitions, for producing and for key lookups. The values are librdkafka's, which defaults to
    /// `consistent_random`. Strandline's default matches the Java client.
    PARTITIONER: Text = "partitioner", ("murmur2_random"),
        OneOfIgnoringCase(&["murmur2_random", "murmur2", "consistent_random", "consistent", "fnv1a_random", "fnv1a", "random"]),
        Medium, Honoured;
    /// How bootstrap hostnames are resolved.
    CLIENT_DNS_LOOKUP: Text = "client.dns.lookup", ("use_all_dns_ips"),
        OneOf(&["use_all_dns_ips", "resolve_canonical_bootstrap_servers_only"]), Medium,
        NoEffect("all addresses are tried, and krb5.conf controls Kerberos canonicalization");
    /// Whether to fall back to the bootstrap servers when no broker is reachable.
    METADATA_RECOVERY_STRATEGY: Text = "metadata.recovery.strategy", ("rebootstrap"), OneOfIgnoringCase(&["REBOOTSTRAP", "NONE"]), Low,
        BOOTSTRAPS;
    /// Time without metadata before falling back to the bootstrap servers.
    METADATA_RECOVERY_REBOOTSTRAP_TRIGGER_MS: Ms = "metadata.recovery.rebootstrap.trigger.ms", (5 * MINUTE), AtLeast(0), Low,
        BOOTSTRAPS;
    /// Whether to push client metrics when the broker requests them.
    ENABLE_METRICS_PUSH: Bool = "enable.metrics.push", (true), Any, Low, NO_METRICS;
    /// Number of samples per metric.
    METRICS_NUM_SAMPLES: Int = "metrics.num.samples", (2), AtLeast(1), Low, FIXED_WINDOW;
    /// Level of detail for metrics.
    METRICS_RECORDING_LEVEL: Text = "metrics.recording.level", ("INFO"), OneOf(&["INFO", "DEBUG", "TRACE"]), Low, NO_METRICS;
    /// Duration of each metric sample.
    METRICS_SAMPLE_WINDOW_MS: Ms = "metrics.sample.window.ms", (30 * SECOND), AtLeast(0), Low, FIXED_WINDOW;
}

not_yet! {
    /// Keys of every client that are not supported yet, except those for security.
    Client REST;

    /// Providers that substitute variables in config values. In Strandline, the `env`, `file` and `directory` providers
    /// are available only with `strandline serve`.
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

        /// Acknowledgements required for a write: all in-sync replicas (`all` or -1), the leader (1) or none (0).
        ACKS: Text = "acks", ("all"), OneOf(&["all", "-1", "0", "1"]), High, Honoured;
        /// Prevents retries from duplicating or reordering records. Requires `acks=all`, `retries` above 0, and at most
        /// 5 in-flight requests.
        ENABLE_IDEMPOTENCE: Bool = "enable.idempotence", (true), Any, High, Honoured;
        /// A batch is sent once it reaches this size. If unset, batches grow up to the topic's limit or 1 MB.
        BATCH_SIZE: Bytes = "batch.size", (16 * KIB), AtLeast(0), Medium, Honoured;
        /// How long a batch waits for more records.
        LINGER_MS: Ms = "linger.ms", (5), AtLeast(0), Medium, Honoured;
        /// Memory for buffering unsent records. When the buffer is full, `send` blocks for up to `max.block.ms` and
        /// then fails.
        BUFFER_MEMORY: LongBytes = "buffer.memory", (32 * MIB), AtLeast(0), High, Honoured;
        /// How long `send` may block.
        MAX_BLOCK_MS: Ms = "max.block.ms", (MINUTE), AtLeast(0), Medium, Honoured;
        /// Maximum request size. Also limits each record's uncompressed size.
        MAX_REQUEST_SIZE: Bytes = "max.request.size", (MIB), AtLeast(0), Medium, Honoured;
        /// Compression codec for batches.
        COMPRESSION_TYPE: Text = "compression.type", ("none"), OneOf(&["none", "gzip", "snappy", "lz4", "zstd"]), High, Honoured;
        /// Compression level for gzip.
        COMPRESSION_GZIP_LEVEL: Int = "compression.gzip.level", (-1), SpecialOrBetween(-1, "codec default", 1, 9), Medium, Honoured;
        /// Compression level for lz4.
        COMPRESSION_LZ4_LEVEL: Int = "compression.lz4.level", (9), Between(1, 17), Medium, NoEffect("only one lz4 level is implemented");
        /// Compression level for zstd.
        COMPRESSION_ZSTD_LEVEL: Int = "compression.zstd.level", (3), Between(-131_072, 22), Medium, Honoured;
        /// Maximum number of retries. Retrying also stops when `delivery.timeout.ms` expires.
        RETRIES: Int = "retries", (i32::MAX as i64), AtLeast(0), High, Honoured;
        /// Time allowed to deliver a record after `send`. Must be at least `linger.ms` plus `request.timeout.ms`.
        DELIVERY_TIMEOUT_MS: IntMs = "delivery.timeout.ms", (2 * MINUTE), AtLeast(0), Medium, Honoured;
        /// Maximum number of unacknowledged requests per connection.
        MAX_IN_FLIGHT_REQUESTS_PER_CONNECTION: Int = "max.in.flight.requests.per.connection", (5), AtLeast(1), Low, Honoured;
        /// Enables transactions and identifies the producer across restarts.
        TRANSACTIONAL_ID: Option<Text> = "transactional.id", (null), NonEmpty, Low, Honoured;
        /// How long a transaction may be open before the cluster aborts it.
        TRANSACTION_TIMEOUT_MS: IntMs = "transaction.timeout.ms", (MINUTE), Any, Low, Honoured;
        /// Whether to ignore keys when choosing partitions.
        PARTITIONER_IGNORE_KEYS: Bool = "partitioner.ignore.keys", (false), Any, Medium, Honoured;
        /// How long metadata is cached for an idle topic.
        METADATA_MAX_IDLE_MS: Ms = "metadata.max.idle.ms", (5 * MINUTE), AtLeast(5_000), Low,
            NoEffect("metadata is cached for the producer's lifetime");
    }

    not_yet! {
        /// A producer's keys that are not supported yet.
        Producer REST;

        /// Java classes that intercept records.
        "interceptor.classes" List ("") => OBSERVERS;
        /// Whether faster brokers receive more keyless records.
        "partitioner.adaptive.partitioning.enable" Bool (true) => STICKS;
        /// Time before a stalled partition stops receiving keyless records.
        "partitioner.availability.timeout.ms" Ms (0) AtLeast(0) => STICKS;
        /// Java class that chooses each record's partition.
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

        /// Consumer group to join. Members divide the partitions among themselves and share committed offsets.
        GROUP_ID: Option<Text> = "group.id", (null), Any, High, Honoured;
        /// Static member ID, which lets a restarted consumer reclaim its partitions without a rebalance.
        GROUP_INSTANCE_ID: Option<Text> = "group.instance.id", (null), NonEmpty, Medium, Honoured;
        /// Rebalance protocol. With `consumer`, the broker assigns partitions incrementally (KIP-848).
        GROUP_PROTOCOL: Text = "group.protocol", ("classic"), OneOfIgnoringCase(&["CLASSIC", "CONSUMER"]), High, Honoured;
        /// Server-side assignor for `group.protocol=consumer`: `uniform` or `range`. By default, the broker chooses.
        GROUP_REMOTE_ASSIGNOR: Option<Text> = "group.remote.assignor", (null), Any, Medium, Honoured;
        /// Partition assignment strategies, in order of preference.
        PARTITION_ASSIGNMENT_STRATEGY: List = "partition.assignment.strategy", ("range,cooperative-sticky"), Any, Medium, Honoured;
        /// Where to start when the committed offset is missing or out of range. If this is not set, a consumer with a
        /// `group.id` uses `earliest`.
        AUTO_OFFSET_RESET: Text = "auto.offset.reset", ("latest"), OneOfOrPrefix(&["latest", "earliest", "none"], "by_duration:"), Medium, Honoured;
        /// Whether to periodically commit the offsets of records returned to the application.
        ENABLE_AUTO_COMMIT: Bool = "enable.auto.commit", (true), Any, Medium, Honoured;
        /// How often offsets are committed if `enable.auto.commit` is true.
        AUTO_COMMIT_INTERVAL_MS: IntMs = "auto.commit.interval.ms", (5 * SECOND), AtLeast(0), Low, Honoured;
        /// Time without a heartbeat before the consumer is removed from its group.
        SESSION_TIMEOUT_MS: IntMs = "session.timeout.ms", (45 * SECOND), AtLeast(1), High, Honoured;
        /// Heartbeat interval. Must be less than `session.timeout.ms`.
        HEARTBEAT_INTERVAL_MS: IntMs = "heartbeat.interval.ms", (3 * SECOND), AtLeast(1), High, Honoured;
        /// Maximum time between polls before the consumer leaves its group. Also used as the rebalance timeout.
        MAX_POLL_INTERVAL_MS: IntMs = "max.poll.interval.ms", (5 * MINUTE), AtLeast(1), Medium, Honoured;
        /// Maximum number of records returned by one poll.
        MAX_POLL_RECORDS: Int = "max.poll.records", (500), AtLeast(1), Medium, Honoured;
        /// Minimum size of a fetch response. The broker waits up to `fetch.max.wait.ms` for this much data.
        FETCH_MIN_BYTES: Bytes = "fetch.min.bytes", (1), AtLeast(0), High, Honoured;
        /// How long the broker waits for `fetch.min.bytes` of data.
        FETCH_MAX_WAIT_MS: IntMs = "fetch.max.wait.ms", (500), AtLeast(0), Low, Honoured;
        /// Maximum size of a fetch response.
        FETCH_MAX_BYTES: Bytes = "fetch.max.bytes", (50 * MIB), AtLeast(0), Medium, Honoured;
        /// Maximum bytes per partition in a fetch response. If unset, fewer than eight partitions share 8 MB.
        MAX_PARTITION_FETCH_BYTES: Bytes = "max.partition.fetch.bytes", (MIB), AtLeast(0), High, Honoured;
        /// `read_committed` hides records from open and aborted transactions.
        ISOLATION_LEVEL: Text = "isolation.level", ("read_committed"), OneOf(&["read_committed", "read_uncommitted"]), Medium, Honoured;
        /// Whether a batch's CRC is checked.
        CHECK_CRCS: Bool = "check.crcs", (true), Any, Low, Honoured;
        /// The consumer's rack, used to fetch from a nearby replica.
        CLIENT_RACK: Text = "client.rack", (""), Any, Low, Honoured;
        /// Whether subscribing to a missing topic creates it. The broker must also allow automatic creation.
        ALLOW_AUTO_CREATE_TOPICS: Bool = "allow.auto.create.topics", (true), Any, Medium, Honoured;
        /// Whether pattern subscriptions exclude internal topics.
        EXCLUDE_INTERNAL_TOPICS: Bool = "exclude.internal.topics", (true), Any, Medium, Honoured;
        /// Timeout for calls that do not specify one.
        DEFAULT_API_TIMEOUT_MS: IntMs = "default.api.timeout.ms", (MINUTE), AtLeast(0), Medium, Honoured;
    }

    not_yet! {
        /// A consumer's keys that are not supported yet.
        Consumer REST;

        /// Java classes that intercept records.
        "interceptor.classes" List ("") => OBSERVERS;
        /// Whether share group records are acknowledged explicitly, or implicitly on the next poll.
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

        /// Timeout for calls that do not specify one.
        DEFAULT_API_TIMEOUT_MS: IntMs = "default.api.timeout.ms", (MINUTE), AtLeast(0), Medium, Honoured;
        /// Maximum number of retries. Retrying also stops when `default.api.timeout.ms` expires.
        RETRIES: Int = "retries", (i32::MAX as i64), AtLeast(0), Low, Honoured;
    }

    not_yet! {
        /// An admin client's keys that are not supported yet.
        Admin REST;

        /// Controllers to which an admin client connects instead of brokers.
        "bootstrap.controllers" List ("");
    }
}
