//! The Kafka broker, which combines the other crates in `src/broker/` and serves each API.
//!
//! [`Broker::open`] creates a [`Broker`] from a data directory. Once its address is known, the broker accepts request
//! frames ([`Broker::handle`]) until shutdown starts. It does not depend on sockets. A broker consists of the following
//! components. Handlers, coordinators and background jobs receive only the components that they use, not the whole
//! broker:
//!
//! | component | responsibility | module |
//! |---|---|---|
//! | [`LocalNode`] | holds this node's identity, configs, clocks and shutdown signal | `node` |
//! | `ClusterMetadata` | reads the metadata, and changes it as the active controller | `metadata/` |
//! | `LocalPartitions` | finds and opens this broker's partitions, and replicates them from their leaders | `partitions/` |
//! | `RemoteSegments` | uploads segments to the object store, and reads them from there | `tiered/` |
//! | [`ObjectStoreCheckpoint`] | detects an object store that is missing data this broker has seen there | `store_checkpoint` |
//! | `FetchSessions`, `FollowerFetchSessions` | track the fetch sessions of consumers and followers | `fetching/` |
//! | `GroupCoordinator`, `TransactionCoordinator`, `ShareStatePersister` | run the state machines over internal topics | `coordinators/` |
//! | `SharePartitionManager` | delivers records to share group members | `shares/` |
//! | `AccessControl` | enforces authentication, authorization and quotas | `access/` |
//! | `ControllerChannel`, `InterBrokerChannel` | send requests to the active controller and to other brokers | `peers/` |
//! | `SchemaRegistry` | stores the cluster's schemas in the topic `_schemas` | `schemas/` |
//! | [`IcebergSinkService`] | writes topics as Iceberg tables; another crate provides it | `tables` |
//! | `BrokerLifecycle` | handles registration, heartbeats and controlled shutdown | `lifecycle` |
//! | `LeaderLease` | detects when this broker may have been replaced as a leader | `leadership/` |
//! | `Handovers`, `LeaderDrains` | drain a running leader before it is replaced | `handover/` |
//! | `HealthMonitor` | reports this node's health to `/readyz`, the metrics and clients | `health/` |
//! | `ActiveController` | runs the active controller's tasks, such as fencing dead brokers | `active_controller` |
//!
//! `handlers/` contains one file per API, and each handler's signature names the component it uses. `start` creates and
//! stops the components. `snapshot` captures their state for a cluster snapshot. `publisher` applies metadata changes
//! to this broker. `remote_store` opens the object store and rotates its credentials. `telemetry/` collects client
//! metrics, and `metrics/` exports the broker's own metrics. `disk` handles failed and full disks. `request_faults`,
//! `request_log`, `releases` and `end_session` support testing clients.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod access;
mod active_controller;
mod client_refresh;
mod clock_skew;
mod coalescing;
mod connection;
#[doc(hidden)]
pub mod coordinators;
mod disk;
mod end_session;
mod fetching;
#[doc(hidden)]
pub mod handlers;
mod handover;
mod health;
mod integrity;
mod leadership;
mod lifecycle;
mod metadata;
mod metrics;
mod node;
mod offset_lookup;
mod partitions;
mod peers;
mod publisher;
mod rejected_batches;
mod releases;
mod remote_store;
mod request_faults;
mod request_log;
mod request_timer;
pub mod schemas;
mod shares;
mod slow_brokers;
mod snapshot;
mod start;
mod store_checkpoint;
mod tables;
mod takeover;
mod telemetry;
#[doc(hidden)]
pub mod tiered;
mod timers;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use strandline_common::principal::Principal;
use strandline_controller::Controller;
use strandline_protocol::{ApiKey, ErrorCode, Str};
use strandline_replica::Partition;
use strandline_security::listener::SaslSettings;
use strandline_security::session::SaslSession;
use strandline_security::{SecurityConfigError, nodes};

use access::AccessControl;
use active_controller::ActiveController;
use coordinators::Coordinators;
use disk::{DiskLatencyProbe, LogDirFailureChannel};
use fetching::fetch_session::FetchSessions;
use fetching::follower_sessions::FollowerFetchSessions;
use fetching::queued_lookups::QueuedLookupGuard;
use health::HealthMonitor;
use lifecycle::BrokerLifecycle;
use metadata::ClusterMetadata;
use metrics::GroupLags;
use partitions::LocalPartitions;
use peers::broker_channel::InterBrokerChannel;
use peers::controller_channel::{ControllerChannel, LocalController};
use schemas::SchemaRegistry;
use shares::SharePartitionManager;
use telemetry::ClientMetricsManager;

pub use coalescing::ProduceCoalescingGuard;
pub use connection::{ClientIdentity, Connection, ResponseAction, ResponseActionFuture};
pub use coordinators::copy_finalizer::{
    ClusterGroupOffsets, PointInTimeRestore, SnapshotRecoveryError, SnapshotRecoveryInput, SnapshotRecoveryReport,
    expiring_groups, finalize, write_positions,
};
pub use handlers::{can_be_refused, can_be_refused_for_a_topic};
pub use node::LocalNode;
pub use offset_lookup::{FetchIsolation, OffsetLookupError, PartitionOffsets, TimestampLookup};
pub use releases::{AdvertisedKafkaRelease, KafkaRelease};
pub use request_faults::{RequestFault, RequestFaultEffect, RequestFaultFilter, RequestFaults, TransportFault};
pub use request_log::{RequestLog, RequestLogEntry, RequestLogPartitionEntry};
pub use snapshot::{BrokerSnapshot, BrokerSnapshotPartition, is_copied};
pub use start::{BrokerOptions, BrokerStartError, has_started_before};
pub use store_checkpoint::ObjectStoreCheckpoint;
pub use strandline_config::listener::ListenerRole as Listener;
pub use tables::{BrokerHandle, IcebergSinkService, IcebergSinkServiceFactory};
pub use tiered::is_tiered;

/// Returns the APIs that a broker serves and advertises to clients.
pub fn served_apis() -> impl Iterator<Item = ApiKey> {
    ApiKey::ALL.iter().copied().filter(|key| !key.is_internal())
}

/// A Kafka broker.
#[derive(Debug)]
pub struct Broker {
    node: Arc<LocalNode>,
    metadata: Arc<ClusterMetadata>,
    partitions: Arc<LocalPartitions>,
    coordinators: Coordinators,
    shares: Arc<SharePartitionManager>,
    access: Arc<AccessControl>,
    controller_channel: Arc<ControllerChannel>,
    broker_channel: Arc<InterBrokerChannel>,
    schemas: Arc<SchemaRegistry>,
    tables: Option<Arc<dyn IcebergSinkService>>,
    lifecycle: Arc<BrokerLifecycle>,
    health: Arc<HealthMonitor>,
    active_controller: Arc<ActiveController>,
    fetch_sessions: FetchSessions,
    follower_sessions: FollowerFetchSessions,
    /// The consumer group lags from the last metrics collection.
    group_lags: tokio::sync::Mutex<Arc<GroupLags>>,
    disk_failures: LogDirFailureChannel,
    /// `None` if the data directory is temporary or in an object store.
    disk_probe: Option<DiskLatencyProbe>,
    request_faults: RequestFaults,
    request_log: RequestLog,
    advertised_release: AdvertisedKafkaRelease,
    telemetry: Arc<ClientMetricsManager>,
    next_connection_id: AtomicU64,
    /// Whether [`Broker::drain`] was called.
    is_drained: AtomicBool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectionSource {
    Peer,
    ThisBroker,
}

impl Broker {
    /// Registers a new connection.
    pub fn connect(&self, peer: SocketAddr, listener: Listener, listener_name: Str) -> Arc<Connection> {
        self.open_connection(peer, listener, listener_name, None, ConnectionSource::Peer)
    }

    /// Registers a new connection from a client that has a certificate or must log in.
    pub fn connect_as(
        &self,
        identity: ClientIdentity,
        peer: SocketAddr,
        listener: Listener,
        listener_name: Str,
    ) -> Arc<Connection> {
        let login = identity.sasl_settings.map(SaslSession::new);
        let connection = self.open_connection(peer, listener, listener_name, login, ConnectionSource::Peer);
        // A SASL login takes precedence over the certificate's identity.
        if connection.sasl_session.is_none()
            && let Some(user) = identity.user
        {
            connection.authenticate(Principal::user(user));
        }
        connection
    }

    fn open_connection(
        &self,
        peer: SocketAddr,
        listener: Listener,
        listener_name: Str,
        sasl_session: Option<SaslSession>,
        source: ConnectionSource,
    ) -> Arc<Connection> {
        let id = self.next_connection_id.fetch_add(1, Ordering::Relaxed);
        let opened_at = self.node.socket_clock.monotonic();
        // Forwarded requests have no listener, so they are not counted.
        let counters = if listener_name.is_empty() { None } else { self.node.metrics.counters() };
        let counted = counters.map(|counters| counters.connections.open(&listener_name));
        Arc::new(Connection {
            id,
            peer,
            listener,
            listener_name,
            sasl_session,
            opened_at,
            deletions_at_open: self.node.deleted_users.count(),
            principal: RwLock::default(),
            is_delegated: AtomicBool::new(false),
            is_from_self: source == ConnectionSource::ThisBroker,
            client_software: OnceLock::new(),
            usage: Default::default(),
            spare_timer: Default::default(),
            must_ask_elsewhere: AtomicBool::new(false),
            unrepeatable_requests: AtomicU32::new(0),
            heartbeat_broker_id: AtomicI32::new(-1),
            queue_time_micros: AtomicU64::new(0),
            _count_guard: counted,
            produce_burst: parking_lot::Mutex::default(),
            append_lock: tokio::sync::Mutex::default(),
            fetch_lock: tokio::sync::Mutex::default(),
            fetch_config: Default::default(),
            queued_lookups: Default::default(),
            was_held: AtomicBool::new(false),
            hold_lock: tokio::sync::Mutex::default(),
        })
    }

    /// Returns a connection for requests that this broker sends to itself.
    fn connect_self(&self) -> Arc<Connection> {
        let peer = SocketAddr::from(([127, 0, 0, 1], 0));
        self.open_connection(peer, Listener::Controller, Str::default(), None, ConnectionSource::ThisBroker)
    }

    /// Handles one request.
    pub fn handle(self: &Arc<Self>, connection: &Arc<Connection>, frame: Bytes) -> ResponseActionFuture {
        self.begin_request(connection, frame, Duration::ZERO)
    }

    /// Accepts a request that must wait for earlier requests. Handling starts when the returned future is first polled.
    /// `arrived` is the request's arrival time on the socket clock.
    pub fn handle_deferred(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        frame: Bytes,
        arrived: Duration,
    ) -> ResponseActionFuture {
        let queued_lookup = QueuedLookupGuard::for_request(connection, &frame);
        let broker = self.clone();
        let connection = connection.clone();

        Box::pin(async move {
            drop(queued_lookup);
            let now = broker.node.metrics.counters().map(|_| broker.node.socket_clock.monotonic());
            broker.begin_request(&connection, frame, now.unwrap_or_default().saturating_sub(arrived)).await
        })
    }

    fn begin_request(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        frame: Bytes,
        waited: Duration,
    ) -> ResponseActionFuture {
        connection.queue_time_micros.store(u64::try_from(waited.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
        if let Some(login) = &connection.sasl_session
            && let Some(reply) = self.access.before_login(login, connection, &frame)
        {
            return reply;
        }
        handlers::handle(self, connection, frame)
    }

    /// Returns this node: its identity, configs and clocks.
    pub fn node(&self) -> &LocalNode {
        &self.node
    }

    /// Returns the controller, which holds the cluster's metadata.
    pub fn controller(&self) -> &Controller {
        &self.metadata.controller
    }

    /// Waits until this broker has applied all changes in its current metadata to its partitions.
    pub async fn wait_until_published(&self) {
        self.metadata.wait_until_published().await;
    }

    /// Returns how many bytes of deleted segments are still referenced, either by tables read from them or by responses
    /// in flight. The disk space is released when those references are dropped.
    pub fn held_bytes(&self) -> u64 {
        self.partitions.held_bytes()
    }

    /// Checks that the certificates and keys for connections to other brokers could be read.
    ///
    /// # Errors
    /// A message that names the config key.
    pub fn check_certificates(&self) -> Result<(), SecurityConfigError> {
        nodes::check(&self.broker_channel.connector().security)
    }

    /// Authenticates an HTTP request from its `Authorization` header. Returns `None` if the login fails.
    pub async fn log_in_over_http(&self, logins: &Arc<SaslSettings>, header: &str) -> Option<Principal> {
        self.access.log_in_over_http(logins, header).await
    }

    /// Returns the schema registry of the cluster.
    pub fn schemas(&self) -> &Arc<SchemaRegistry> {
        &self.schemas
    }

    /// Returns the service that writes Iceberg tables, if the broker was started with one.
    pub fn tables(&self) -> Option<&dyn IcebergSinkService> {
        self.tables.as_deref()
    }

    /// Returns the injected errors, for tests.
    pub fn request_faults(&self) -> &RequestFaults {
        &self.request_faults
    }

    /// Returns the log of client requests, for tests.
    pub fn request_log(&self) -> &RequestLog {
        &self.request_log
    }

    /// Returns the Apache Kafka release whose API versions are advertised to clients, for tests.
    pub fn advertised_release(&self) -> &AdvertisedKafkaRelease {
        &self.advertised_release
    }

    /// Returns this broker's replica of partition `index` of `topic`, opening it if necessary.
    ///
    /// # Errors
    /// UNKNOWN_TOPIC_OR_PARTITION if there is no such partition, NOT_LEADER_OR_FOLLOWER if this broker has no replica
    /// of it, or KAFKA_STORAGE_ERROR if its log cannot be opened.
    pub async fn open_partition(&self, topic: &str, index: i32) -> Result<Arc<Partition>, ErrorCode> {
        self.partitions.find(topic, index).await
    }

    /// Returns the component that enforces authentication, authorization and quotas.
    pub fn access(&self) -> &AccessControl {
        &self.access
    }

    /// Handles a closed connection. If it belonged to another broker, that broker may be dead.
    pub fn handle_disconnect(&self, connection: &Connection) {
        self.active_controller.handle_disconnect(connection);
        self.telemetry.handle_disconnect(connection.id);
        self.shares.handle_disconnect(connection.id);
        self.coordinators.groups.handle_disconnect(connection.id);
    }
}

impl LocalController for Weak<Broker> {
    fn answer(&self, frame: Bytes) -> Option<ResponseActionFuture> {
        let broker = self.upgrade()?;
        Some(handlers::handle_locally(&broker, &broker.connect_self(), frame))
    }
}
