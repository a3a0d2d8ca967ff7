//! One broker: it connects the other crates of its group, and answers each API.
//!
//! [`Broker::open`] creates a [`Broker`] from a data dir. Once it has its address, it accepts request frames
//! ([`Broker::handle`]) until its shutdown begins. It does not depend on sockets. A broker consists of these parts, each
//! in the file of its name. Handlers, coordinators and background jobs get the parts that they use, not the broker:
//!
//! | part | what it does | where |
//! |---|---|---|
//! | [`LocalNode`] | has the identity, configs and clocks of this node, and the signal that ends its tasks | `node` |
//! | `ClusterMetadata` | reads the metadata, and changes it as the active controller | `metadata/` |
//! | `LocalPartitions` | finds and opens the partitions of this broker, and copies them from their leaders | `partitions/` |
//! | `RemoteSegments` | copies remote segments to the object store, and reads them there | `tiered/` |
//! | [`ObjectStoreCheckpoint`] | notices an object store that has less than this broker has seen there | `store_checkpoint` |
//! | `FetchSessions`, `FollowerFetchSessions` | answer the fetch requests of consumers and followers | `fetching/` |
//! | `GroupCoordinator`, `TransactionCoordinator`, `ShareStatePersister` | run the state machines over internal topics | `coordinators/` |
//! | `SharePartitionManager` | deliver records to the members of share groups | `shares/` |
//! | `AccessControl` | decides what clients may do, and how much | `access/` |
//! | `ControllerChannel`, `InterBrokerChannel` | send requests to the active controller and to other brokers | `peers/` |
//! | `SchemaRegistry` | has the schemas of the cluster, in the topic `_schemas` | `schemas/` |
//! | [`IcebergSinkService`] | writes topics as Iceberg tables; another crate provides it | `tables` |
//! | `BrokerLifecycle` | joins the cluster, stays in it and leaves it | `lifecycle` |
//! | `LeaderLease` | knows when this broker may have been replaced as a leader | `leadership/` |
//! | `HealthMonitor` | knows what this node can do now, for `/readyz`, the metrics and clients | `health/` |
//! | `ActiveController` | has the duties of the active controller, such as fencing brokers that are gone | `active_controller` |
//!
//! `handlers/` has one file per API, and the signature of a handler names its part. `start` creates the parts and stops
//! them. `snapshot` notes their state for a copy of the cluster. `publisher` applies metadata changes to this broker.
//! `remote_store` opens the object store, and replaces its keys. `telemetry/` collects the metrics of clients, `metrics/`
//! returns the state of all this as numbers, `disk` decides what happens if the disk fails or is full, and `request_faults`,
//! `request_log`, `releases` and `end_session` are for tests of clients.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod access;
mod active_controller;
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
mod health;
mod integrity;
mod leadership;
mod lifecycle;
mod metadata;
mod metrics;
mod node;
mod partitions;
mod peers;
mod publisher;
mod rejected_batches;
mod releases;
mod remote_store;
mod request_faults;
mod request_log;
pub mod schemas;
mod shares;
mod snapshot;
mod start;
mod store_checkpoint;
mod tables;
mod takeover;
mod telemetry;
#[doc(hidden)]
pub mod tiered;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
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
    expiring_groups, settle, write_positions,
};
pub use handlers::{can_be_refused, can_be_refused_for_a_topic};
pub use node::LocalNode;
pub use releases::{AdvertisedKafkaRelease, KafkaRelease};
pub use request_faults::{RequestFault, RequestFaultEffect, RequestFaultFilter, RequestFaults, TransportFault};
pub use request_log::{RequestLog, RequestLogEntry, RequestLogPartitionEntry};
pub use snapshot::{BrokerSnapshot, BrokerSnapshotPartition, is_copied};
pub use start::{BrokerOptions, BrokerStartError, has_started_before};
pub use store_checkpoint::ObjectStoreCheckpoint;
pub use strandline_config::listener::ListenerRole as Listener;
pub use tables::{BrokerHandle, IcebergSinkService, IcebergSinkServiceFactory};
pub use tiered::is_tiered;

/// Returns the APIs that a broker serves to clients, and so advertises.
pub fn served_apis() -> impl Iterator<Item = ApiKey> {
    ApiKey::ALL.iter().copied().filter(|key| !key.is_internal())
}

/// One broker.
#[derive(Debug)]
pub struct Broker {
    node: Arc<LocalNode>,
    metadata: Arc<ClusterMetadata>,
    partitions: Arc<LocalPartitions>,
    coordinators: Coordinators,
    shares: Arc<SharePartitionManager>,
    access: Arc<AccessControl>,
    to_controller: Arc<ControllerChannel>,
    other_brokers: Arc<InterBrokerChannel>,
    schemas: Arc<SchemaRegistry>,
    tables: Option<Arc<dyn IcebergSinkService>>,
    lifecycle: Arc<BrokerLifecycle>,
    health: Arc<HealthMonitor>,
    active_controller: Arc<ActiveController>,
    fetch_sessions: FetchSessions,
    follower_sessions: FollowerFetchSessions,
    /// How far groups were behind when the metrics were last read.
    lags: tokio::sync::Mutex<Arc<GroupLags>>,
    disk_failures: LogDirFailureChannel,
    /// `None` if the data dir is temporary or in an object store.
    disk_probe: Option<DiskLatencyProbe>,
    request_faults: RequestFaults,
    request_log: RequestLog,
    release: AdvertisedKafkaRelease,
    telemetry: Arc<ClientMetricsManager>,
    connections: AtomicU64,
    /// Whether [`Broker::drain`] was called.
    is_drained: AtomicBool,
}

impl Broker {
    /// Registers a new connection.
    pub fn connect(&self, peer: SocketAddr, listener: Listener, listener_name: Str) -> Arc<Connection> {
        self.open_connection(peer, listener, listener_name, None, false)
    }

    /// Registers a new connection of a client that has a certificate, or must log in.
    pub fn connect_as(
        &self,
        identity: ClientIdentity,
        peer: SocketAddr,
        listener: Listener,
        listener_name: Str,
    ) -> Arc<Connection> {
        let login = identity.logins.map(SaslSession::new);
        let connection = self.open_connection(peer, listener, listener_name, login, false);
        // With a login, the login says who the client is.
        if let Some(user) = identity.user.filter(|_| connection.login.is_none()) {
            connection.authenticate(Principal::user(user));
        }
        connection
    }

    fn open_connection(
        &self,
        peer: SocketAddr,
        listener: Listener,
        listener_name: Str,
        login: Option<SaslSession>,
        is_own: bool,
    ) -> Arc<Connection> {
        let id = self.connections.fetch_add(1, Ordering::Relaxed);
        let since = self.node.socket_clock.monotonic();
        // A forwarded request comes from no listener.
        let counters = self.node.metrics.counters().filter(|_| !listener_name.is_empty());
        let counted = counters.map(|counters| counters.connections.open(&listener_name));
        Arc::new(Connection {
            id,
            peer,
            listener,
            listener_name,
            login,
            since,
            principal: RwLock::default(),
            is_delegated: AtomicBool::new(false),
            is_own,
            software: OnceLock::new(),
            broker: AtomicI32::new(-1),
            waited: AtomicU64::new(0),
            _counted: counted,
            burst: parking_lot::Mutex::default(),
            append_lock: tokio::sync::Mutex::default(),
            reading: tokio::sync::Mutex::default(),
            fetch_config: Default::default(),
            queued_lookups: Default::default(),
            was_held: AtomicBool::new(false),
            held: tokio::sync::Mutex::default(),
        })
    }

    /// Returns a connection for requests that this broker sends to itself.
    fn connect_self(&self) -> Arc<Connection> {
        let peer = SocketAddr::from(([127, 0, 0, 1], 0));
        self.open_connection(peer, Listener::Controller, Str::default(), None, true)
    }

    /// Handles one request.
    pub fn handle(self: &Arc<Self>, connection: &Arc<Connection>, frame: Bytes) -> ResponseActionFuture {
        self.begin(connection, frame, Duration::ZERO)
    }

    /// Accepts a request that must wait for earlier ones. It begins when the returned future is first polled.
    /// `arrived` is its arrival time on the socket clock.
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
            broker.begin(&connection, frame, now.unwrap_or_default().saturating_sub(arrived)).await
        })
    }

    fn begin(self: &Arc<Self>, connection: &Arc<Connection>, frame: Bytes, waited: Duration) -> ResponseActionFuture {
        connection.waited.store(u64::try_from(waited.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
        if let Some(login) = &connection.login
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

    /// Returns the controller, which has the cluster's metadata.
    pub fn controller(&self) -> &Controller {
        &self.metadata.controller
    }

    /// Waits until this broker has carried out all changes in its current metadata: its partitions answer accordingly.
    pub async fn published(&self) {
        self.metadata.published().await;
    }

    /// Returns how many bytes of deleted segments are still in use, by tables that were read from them, or briefly by a
    /// response that is being sent. The disk space is free when those are dropped.
    pub fn held_bytes(&self) -> u64 {
        self.partitions.held_bytes()
    }

    /// Checks that the certificates and keys for connections to other brokers could be read.
    ///
    /// # Errors
    /// A sentence with the config key.
    pub fn check_certificates(&self) -> Result<(), SecurityConfigError> {
        nodes::check(&self.other_brokers.connector().security)
    }

    /// Returns the principal of an HTTP request by its `Authorization`; `None` if the login is refused.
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

    /// Returns the list of the requests of clients, for tests.
    pub fn request_log(&self) -> &RequestLog {
        &self.request_log
    }

    /// Returns the release of Apache Kafka whose API versions clients get, for tests.
    pub fn advertised_release(&self) -> &AdvertisedKafkaRelease {
        &self.release
    }

    /// Returns the partition `index` of `topic`, of which this broker has a replica, and opens it if needed.
    ///
    /// # Errors
    /// UNKNOWN_TOPIC_OR_PARTITION if there is no such partition, NOT_LEADER_OR_FOLLOWER if this broker has no replica
    /// of it, or KAFKA_STORAGE_ERROR if its log cannot be opened.
    pub async fn open_partition(&self, topic: &str, index: i32) -> Result<Arc<Partition>, ErrorCode> {
        self.partitions.find(topic, index).await
    }

    /// Returns the rules for clients.
    pub fn access(&self) -> &AccessControl {
        &self.access
    }

    /// Handles the end of a connection. If it was a broker's, the broker may be gone.
    pub fn disconnected(&self, connection: &Connection) {
        self.active_controller.disconnected(connection);
        self.telemetry.disconnected(connection.id);
        self.shares.disconnected(connection.id);
    }
}

impl LocalController for Weak<Broker> {
    fn answer(&self, frame: Bytes) -> Option<ResponseActionFuture> {
        let broker = self.upgrade()?;
        Some(handlers::answer_here(&broker, &broker.connect_self(), frame))
    }
}
