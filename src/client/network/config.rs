//! The client's config keys as typed values, which are parsed once when a client is created.

use std::time::Duration;

use strandline_common::address::HostPort;
use strandline_common::datetime::parse_duration_millis;
use strandline_common::ids::Timestamp;
use strandline_common::random;
use strandline_config::client::{self, consumer, producer};
use strandline_config::listener::SecurityProtocol;
use strandline_config::security::{self, SecurityConfigReader};
use strandline_config::{ConfigScope, ConfigValues, rules};
use strandline_connection::ConnectionOptions;
use strandline_connection::{ClientError, Result};
use strandline_record::{Codec, Compression};
use strandline_security::ClientSecurity;
use strandline_security::socks5::Socks5Proxy;

use strandline_connection::{ConnectionFactory, ResponseBuffers, TrafficCounters};

/// The default for an empty `client.id`, so that the client is identifiable in group descriptions and logs.
const CLIENT_ID: &str = "strandline";
/// The most unused response buffers that a client keeps, in bytes. This covers what a scan has in use at one time.
const RESPONSE_POOL_BYTES: usize = 64 << 20;

fn ms(value: i64) -> Duration {
    Duration::from_millis(value.max(0) as u64)
}

/// The configuration of a client's connections.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// `bootstrap.servers`
    pub bootstrap: Vec<HostPort>,
    /// `client.id`
    pub client_id: String,
    /// `request.timeout.ms`
    pub request_timeout: Duration,
    /// `retry.backoff.ms` and `retry.backoff.max.ms`
    pub retry: Backoff,
    /// `reconnect.backoff.ms` and `reconnect.backoff.max.ms`
    pub reconnect: Backoff,
    /// `metadata.max.age.ms`
    pub metadata_max_age: Duration,
    /// `connections.max.idle.ms`; `None`: never closed.
    pub max_idle: Option<Duration>,
    /// How long the brokers keep the offsets that this client commits; `None`: `offsets.retention.minutes`.
    pub offset_retention: Option<Duration>,
    /// The buffers that all the client's connections read large responses into.
    pub response_buffers: ResponseBuffers,
    /// The counters that all the client's connections update.
    pub traffic: TrafficCounters,
    /// `socket.connection.setup.timeout.ms`
    pub connect_timeout: Duration,
    /// How long a broker may hold a consumer's fetch (`fetch.max.wait.ms`); zero for other clients.
    pub long_poll_wait: Duration,
    /// TLS and authentication.
    pub security: ClientSecurity,
    /// `partitioner`, for key lookups.
    pub partitioner: Partitioner,
}

/// A delay that doubles with each failure, up to a limit, with 20 percent of jitter.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    /// The first delay.
    pub initial: Duration,
    /// The longest delay.
    pub max: Duration,
}

impl Backoff {
    /// Reads `retry.backoff.ms` and `retry.backoff.max.ms`.
    fn from_retry_config(values: &ConfigValues) -> Backoff {
        let first = values.get(client::RETRY_BACKOFF_MS);
        let longest = values.get(client::RETRY_BACKOFF_MAX_MS);
        Backoff { initial: ms(first), max: ms(longest) }
    }

    /// Returns the delay after this number of consecutive failures; zero without a failure.
    pub fn after(&self, failures: u32) -> Duration {
        self.with_jitter(failures, random::value())
    }

    /// Like [`Backoff::after`], but with the given jitter value `part`, from 0 to 1, instead of a random one.
    pub fn with_jitter(&self, failures: u32, part: f64) -> Duration {
        if failures == 0 {
            return Duration::ZERO;
        }
        let delay = self.initial.saturating_mul(1 << (failures - 1).min(20)).min(self.max);
        delay.mul_f64(0.8 + 0.4 * part)
    }
}

/// A seeded, deterministic source of jitter values from 0 to 1, for state machines.
#[derive(Debug)]
pub struct BackoffJitter(u64);

impl BackoffJitter {
    /// Creates a generator from `seed`.
    pub fn new(seed: u64) -> BackoffJitter {
        BackoffJitter(seed)
    }

    /// Returns the next number of the sequence.
    pub fn next_value(&mut self) -> f64 {
        // splitmix64
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) >> 11) as f64 / (1u64 << 53) as f64
    }
}

impl NetworkConfig {
    /// Reads the connection settings from any client's configuration, and loads the certificates they refer to.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a server that is not `host:port`, or for unusable TLS, SASL or proxy settings.
    pub fn new(connector: &ConnectionFactory, values: &ConfigValues) -> Result<NetworkConfig> {
        let bootstrap = values
            .get(client::BOOTSTRAP_SERVERS)
            .iter()
            .map(|server| {
                parse_server(server).ok_or_else(|| {
                    ClientError::invalid(format!("bootstrap.servers contains {server:?}: each entry must be host:port"))
                })
            })
            .collect::<Result<Vec<_>>>()?;

        let max_idle_ms = values.get(client::CONNECTIONS_MAX_IDLE_MS);
        // Config validation has already rejected unknown names.
        let protocol = SecurityProtocol::named(&values.get(client::SECURITY_PROTOCOL));
        let protocol = protocol.unwrap_or(SecurityProtocol::Plaintext);
        let mechanism = values.get(security::SASL_MECHANISM);
        let keys = SecurityConfigReader::of_client(values);
        let security = ClientSecurity::from_config(protocol, &mechanism, &keys, connector.tokens.clone());
        let proxy = Socks5Proxy::parse(&values.get(client::SOCKS5_PROXY).unwrap_or_default());
        let security = security.and_then(|security| Ok(ClientSecurity { proxy: proxy?, ..security }));

        let client_id = values.get(client::CLIENT_ID);
        let is_consumer = values.owner().scope == ConfigScope::Consumer;
        Ok(NetworkConfig {
            long_poll_wait: if is_consumer { ms(values.get(consumer::FETCH_MAX_WAIT_MS)) } else { Duration::ZERO },
            bootstrap,
            client_id: if client_id.is_empty() { CLIENT_ID.to_owned() } else { client_id },
            request_timeout: ms(values.get(client::REQUEST_TIMEOUT_MS)),
            retry: Backoff::from_retry_config(values),
            reconnect: Backoff {
                initial: ms(values.get(client::RECONNECT_BACKOFF_MS)),
                max: ms(values.get(client::RECONNECT_BACKOFF_MAX_MS)),
            },
            metadata_max_age: ms(values.get(client::METADATA_MAX_AGE_MS)),
            max_idle: (max_idle_ms >= 0).then(|| ms(max_idle_ms)),
            offset_retention: None,
            response_buffers: ResponseBuffers::new(RESPONSE_POOL_BYTES),
            traffic: TrafficCounters::default(),
            connect_timeout: ms(values.get(client::SOCKET_CONNECTION_SETUP_TIMEOUT_MS)),
            partitioner: Partitioner::new(values),
            security: security.map_err(|error| ClientError::invalid(error.to_string()))?,
        })
    }

    /// Returns the configuration of each connection.
    pub fn connection_config(&self) -> ConnectionOptions {
        ConnectionOptions {
            client_id: self.client_id.as_str().into(),
            connect_timeout: self.connect_timeout,
            request_timeout: self.request_timeout,
            max_idle: self.max_idle,
            buffers: self.response_buffers.clone(),
            traffic: self.traffic.clone(),
        }
    }
}

/// Parses `host:port` or `[v6]:port`, with or without `PROTOCOL://` in front.
fn parse_server(server: &str) -> Option<HostPort> {
    let server = server.trim();
    let server = server.split_once("://").map_or(server, |(_, rest)| rest);
    HostPort::parse(server)
}

/// The values of `partitioner`, which behave as in librdkafka.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Partitioner {
    /// Java's murmur2 hash. Null keys go to any partition.
    Murmur2Random,
    /// Java's murmur2 hash. A null key counts as empty.
    Murmur2,
    /// CRC-32. Null and empty keys go to any partition.
    ConsistentRandom,
    /// CRC-32. A null key counts as empty.
    Consistent,
    /// Sarama's FNV-1a hash. Null keys go to any partition.
    Fnv1aRandom,
    /// Sarama's FNV-1a hash. A null key counts as empty.
    Fnv1a,
    /// Keys are ignored.
    Random,
}

impl Partitioner {
    fn new(values: &ConfigValues) -> Partitioner {
        match values.get(client::PARTITIONER).to_ascii_lowercase().as_str() {
            "murmur2" => Partitioner::Murmur2,
            "consistent_random" => Partitioner::ConsistentRandom,
            "consistent" => Partitioner::Consistent,
            "fnv1a_random" => Partitioner::Fnv1aRandom,
            "fnv1a" => Partitioner::Fnv1a,
            "random" => Partitioner::Random,
            // Config validation has already rejected unknown names.
            _ => Partitioner::Murmur2Random,
        }
    }
}

/// The configuration of a transactional producer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionConfig {
    /// `transactional.id`
    pub id: String,
    /// `transaction.timeout.ms`
    pub timeout_ms: i32,
}

/// The configuration of a producer.
#[derive(Debug, Clone)]
pub struct ProducerConfig {
    /// `acks`: -1 for `all`, 1, or 0.
    pub acks: i16,
    /// Whether the producer is idempotent: `enable.idempotence`, unless another key rules it out.
    pub idempotent: bool,
    /// `batch.size`, in bytes.
    pub batch_size: usize,
    /// Whether batches may grow beyond `batch_size`, which is allowed if `batch.size` is not set. With `acks=0` they
    /// may not, because the producer would never learn that the topic's limit has been lowered.
    pub may_grow_batches: bool,
    /// `linger.ms`
    pub linger: Duration,
    /// Whether the application has set `linger.ms`, which then applies even while it waits for a record.
    pub is_linger_explicit: bool,
    /// `buffer.memory`, in bytes.
    pub buffer_memory: usize,
    /// `max.block.ms`
    pub max_block: Duration,
    /// `max.request.size`, in bytes.
    pub max_request_size: usize,
    /// `compression.type` and its level.
    pub compression: Compression,
    /// `retries`
    pub retries: i32,
    /// `delivery.timeout.ms`
    pub delivery_timeout: Duration,
    /// `request.timeout.ms`
    pub request_timeout: Duration,
    /// `max.in.flight.requests.per.connection`
    pub max_in_flight: usize,
    /// `partitioner` and `partitioner.ignore.keys`
    pub partitioner: Partitioner,
    /// `retry.backoff.ms` and `retry.backoff.max.ms`
    pub retry: Backoff,
    /// Set if the producer has a transactional id.
    pub transactional: Option<TransactionConfig>,
}

impl ProducerConfig {
    /// Reads the keys from a producer's configuration.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a compression level that the codec does not support.
    pub fn new(values: &ConfigValues) -> Result<ProducerConfig> {
        debug_assert_eq!(values.owner().scope, ConfigScope::Producer);
        let invalid = |error: &dyn std::fmt::Display| ClientError::invalid(error.to_string());
        let codec: Codec = values.get(producer::COMPRESSION_TYPE).parse().map_err(|error| invalid(&error))?;
        let level = match codec {
            Codec::Gzip => Some(values.get(producer::COMPRESSION_GZIP_LEVEL)),
            Codec::Zstd => Some(values.get(producer::COMPRESSION_ZSTD_LEVEL)),
            _ => None,
        };
        let compression = match level {
            Some(level) => Compression::with_level(codec, level).map_err(|error| invalid(&error))?,
            None => Compression::new(codec),
        };

        let acks = match values.get(producer::ACKS).as_str() {
            "0" => 0,
            "1" => 1,
            _ => -1,
        };
        Ok(ProducerConfig {
            acks,
            idempotent: rules::idempotence(values),
            batch_size: values.get(producer::BATCH_SIZE) as usize,
            may_grow_batches: !values.is_set(producer::BATCH_SIZE) && acks != 0,
            linger: ms(values.get(producer::LINGER_MS)),
            is_linger_explicit: values.is_set(producer::LINGER_MS),
            buffer_memory: values.get(producer::BUFFER_MEMORY) as usize,
            max_block: ms(values.get(producer::MAX_BLOCK_MS)),
            max_request_size: values.get(producer::MAX_REQUEST_SIZE) as usize,
            compression,
            retries: values.get(producer::RETRIES),
            delivery_timeout: ms(rules::delivery_timeout_ms(values)),
            request_timeout: ms(values.get(client::REQUEST_TIMEOUT_MS)),
            max_in_flight: values.get(producer::MAX_IN_FLIGHT_REQUESTS_PER_CONNECTION) as usize,
            partitioner: if values.get(producer::PARTITIONER_IGNORE_KEYS) {
                Partitioner::Random
            } else {
                Partitioner::new(values)
            },
            retry: Backoff::from_retry_config(values),
            transactional: values.get(producer::TRANSACTIONAL_ID).map(|id| TransactionConfig {
                id,
                timeout_ms: i32::try_from(values.get(producer::TRANSACTION_TIMEOUT_MS)).unwrap_or(i32::MAX),
            }),
        })
    }
}

/// The start position if there is no committed offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetResetStrategy {
    /// After the last record.
    Latest,
    /// At the first available record.
    Earliest,
    /// None: the consumer returns an error.
    None,
    /// At the first record that is not older than this.
    ByDuration(Duration),
}

/// The configuration of a consumer.
#[derive(Debug, Clone)]
pub struct ConsumerConfig {
    /// `group.id`
    pub group_id: Option<String>,
    /// `group.instance.id`
    pub group_instance_id: Option<String>,
    /// `partition.assignment.strategy`, by Kafka's short names.
    pub assignors: Vec<String>,
    /// Whether the coordinator assigns the partitions: `group.protocol` is `consumer`.
    pub uses_consumer_protocol: bool,
    /// `group.remote.assignor`
    pub remote_assignor: Option<String>,
    /// `auto.offset.reset`
    pub offset_reset: OffsetResetStrategy,
    /// Whether `auto.offset.reset` is not set.
    pub offset_reset_is_default: bool,
    /// `enable.auto.commit` and `auto.commit.interval.ms`
    pub auto_commit: Option<Duration>,
    /// `session.timeout.ms`
    pub session_timeout: Duration,
    /// `heartbeat.interval.ms`
    pub heartbeat_interval: Duration,
    /// `max.poll.interval.ms`
    pub max_poll_interval: Duration,
    /// `max.poll.records`
    pub max_poll_records: usize,
    /// `fetch.min.bytes`
    pub fetch_min_bytes: i32,
    /// `fetch.max.wait.ms`
    pub fetch_max_wait: Duration,
    /// `fetch.max.bytes`
    pub fetch_max_bytes: i32,
    /// `max.partition.fetch.bytes`
    pub max_partition_fetch_bytes: i32,
    /// Whether the application has set `max.partition.fetch.bytes`. Otherwise, a consumer of few partitions fetches more.
    pub is_partition_fetch_size_explicit: bool,
    /// Whether `isolation.level` is `read_committed`.
    pub read_committed: bool,
    /// `check.crcs`
    pub check_crcs: bool,
    /// `client.rack`
    pub rack: String,
    /// `allow.auto.create.topics`
    pub allow_auto_create: bool,
    /// `exclude.internal.topics`
    pub exclude_internal: bool,
    /// `default.api.timeout.ms`
    pub api_timeout: Duration,
    /// `retry.backoff.ms` and `retry.backoff.max.ms`
    pub retry: Backoff,
}

impl ConsumerConfig {
    /// Reads the keys from a consumer's configuration.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for an `auto.offset.reset` with an invalid duration.
    pub fn new(values: &ConfigValues) -> Result<ConsumerConfig> {
        debug_assert_eq!(values.owner().scope, ConfigScope::Consumer);
        let reset = values.get(consumer::AUTO_OFFSET_RESET);
        let offset_reset_is_default = !values.is_set(consumer::AUTO_OFFSET_RESET);
        let group_id = values.get(consumer::GROUP_ID).filter(|group| !group.is_empty());
        let offset_reset = match reset.as_str() {
            // A group that started at the end would skip the records of every partition that it has no offset for.
            _ if offset_reset_is_default && group_id.is_some() => OffsetResetStrategy::Earliest,
            "latest" => OffsetResetStrategy::Latest,
            "earliest" => OffsetResetStrategy::Earliest,
            "none" => OffsetResetStrategy::None,
            other => {
                let millis = other.strip_prefix("by_duration:").and_then(parse_duration_millis).ok_or_else(|| {
                    ClientError::invalid(format!(
                        "auto.offset.reset is {other:?}: it must be latest, earliest, none, or by_duration:PnDTnHnMn.nS"
                    ))
                })?;
                OffsetResetStrategy::ByDuration(Duration::from_millis(millis.unsigned_abs()))
            }
        };

        let auto_commit_interval_ms = values.get(consumer::AUTO_COMMIT_INTERVAL_MS);
        Ok(ConsumerConfig {
            group_id,
            group_instance_id: values.get(consumer::GROUP_INSTANCE_ID),
            assignors: values
                .get(consumer::PARTITION_ASSIGNMENT_STRATEGY)
                .iter()
                .map(|name| assignor_short_name(name))
                .collect(),
            uses_consumer_protocol: values.get(consumer::GROUP_PROTOCOL).eq_ignore_ascii_case("consumer"),
            remote_assignor: values.get(consumer::GROUP_REMOTE_ASSIGNOR),
            offset_reset,
            offset_reset_is_default,
            auto_commit: values.get(consumer::ENABLE_AUTO_COMMIT).then(|| ms(auto_commit_interval_ms)),
            session_timeout: ms(values.get(consumer::SESSION_TIMEOUT_MS)),
            heartbeat_interval: ms(values.get(consumer::HEARTBEAT_INTERVAL_MS)),
            max_poll_interval: ms(values.get(consumer::MAX_POLL_INTERVAL_MS)),
            max_poll_records: values.get(consumer::MAX_POLL_RECORDS) as usize,
            fetch_min_bytes: values.get(consumer::FETCH_MIN_BYTES) as i32,
            fetch_max_wait: ms(values.get(consumer::FETCH_MAX_WAIT_MS)),
            fetch_max_bytes: values.get(consumer::FETCH_MAX_BYTES) as i32,
            max_partition_fetch_bytes: values.get(consumer::MAX_PARTITION_FETCH_BYTES) as i32,
            is_partition_fetch_size_explicit: values.is_set(consumer::MAX_PARTITION_FETCH_BYTES),
            read_committed: values.get(consumer::ISOLATION_LEVEL) == "read_committed",
            check_crcs: values.get(consumer::CHECK_CRCS),
            rack: values.get(consumer::CLIENT_RACK),
            allow_auto_create: values.get(consumer::ALLOW_AUTO_CREATE_TOPICS),
            exclude_internal: values.get(consumer::EXCLUDE_INTERNAL_TOPICS),
            api_timeout: ms(values.get(consumer::DEFAULT_API_TIMEOUT_MS)),
            retry: Backoff::from_retry_config(values),
        })
    }
}

/// Returns the short name of an assignor. Class names are accepted too, because existing config files use Java's and
/// existing applications use kafka-python's.
fn assignor_short_name(name: &str) -> String {
    match name.rsplit('.').next() {
        Some("RangeAssignor" | "RangePartitionAssignor") => "range".to_owned(),
        Some("RoundRobinAssignor" | "RoundRobinPartitionAssignor") => "roundrobin".to_owned(),
        Some("StickyAssignor" | "StickyPartitionAssignor") => "sticky".to_owned(),
        Some("CooperativeStickyAssignor") => "cooperative-sticky".to_owned(),
        _ => name.to_owned(),
    }
}

impl OffsetResetStrategy {
    /// Returns the timestamp for a ListOffsets request; `None` if there is nothing to look up.
    pub fn timestamp(self, now: Timestamp) -> Option<Timestamp> {
        match self {
            OffsetResetStrategy::Latest => Some(-1),
            OffsetResetStrategy::Earliest => Some(-2),
            OffsetResetStrategy::None => None,
            OffsetResetStrategy::ByDuration(age) => Some(now.saturating_sub(age.as_millis() as i64).max(0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_server_requires_host_and_port() {
        let parse_server = |text: &str| parse_server(text).map(|server| (server.host, server.port));
        assert_eq!(parse_server("a:9092"), Some(("a".to_owned(), 9092)));
        assert_eq!(parse_server(" PLAINTEXT://[::1]:9092"), Some(("::1".to_owned(), 9092)));
        for wrong in ["a", "a:", ":1", "a:0", "a:99999"] {
            assert_eq!(parse_server(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_backoff_doubles_up_to_its_limit() {
        let backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_millis(1000) };
        assert_eq!(backoff.after(0), Duration::ZERO);
        for (failures, about) in [(1, 100), (2, 200), (3, 400), (4, 800), (5, 1000), (400, 1000)] {
            let delay_ms = backoff.after(failures).as_millis();
            assert!((about * 8 / 10..=about * 12 / 10).contains(&delay_ms), "{failures}: {delay_ms}");
        }
    }
}
