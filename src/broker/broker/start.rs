//! Broker startup and shutdown.
//!
//! Startup first validates the configuration (`config`). It then opens the data directory (`data_dir`), starts the
//! controller, opens the partitions, creates the remaining components, and finally starts their tasks.

mod config;
mod data_dir;

use std::path::Path;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use strandline_bucket::{BucketError, ObjectStoreFs};
use strandline_common::address::HostPort;
use strandline_common::clock::SharedClock;
use strandline_common::disk_health::DiskMonitor;
use strandline_common::shutdown::Shutdown;
use strandline_common::transport::SharedTransport;
use strandline_config::{ConfigError, ConfigValues, broker as key, bucket, listener, rules};
use strandline_connection::{ConnectionFactory, NodeDialer};
use strandline_controller::{
    Controller, ControllerError, ControllerOptions, QuorumNode, QuorumTimeouts, SnapshotThresholds,
};
use strandline_log::disk_space::DiskSpace;
use strandline_log::fs::pinned::DirectoryLost;
use strandline_log::fs::{FileSystem, SharedFs};
use strandline_log::meta_properties::MetaProperties;
use strandline_log::{LogDir, StorageError};
use strandline_metadata::plan;
use strandline_metrics::Metrics;
use strandline_protocol::Str;
use strandline_replica::ReplicaManager;
use strandline_security::{ClientSecurity, nodes};
use strandline_store::Store;
use tokio::sync::watch;

use self::config::StartupConfig;
use super::access::AccessControl;
use super::access::authorizer::Authorizer;
use super::active_controller::ActiveController;
use super::clock_skew::MAX_SKEW_MS;
use super::coordinators::Coordinators;
use super::disk::LogDirFailureChannel;
use super::fetching::fetch_session::FetchSessions;
use super::fetching::follower_sessions::FollowerFetchSessions;
use super::health::HealthMonitor;
use super::leadership::LeaderLease;
use super::lifecycle::BrokerLifecycle;
use super::metadata::ClusterMetadata;
use super::metadata::configs::warn_of_refused;
use super::partitions::{LocalPartitions, background, replication};
use super::peers::broker_channel::InterBrokerChannel;
use super::peers::controller_channel::{ControllerChannel, ControllerConnection};
use super::publisher::MetadataPublisher;
use super::releases::AdvertisedKafkaRelease;
use super::request_faults::RequestFaults;
use super::request_log::RequestLog;
use super::schemas::SchemaRegistry;
use super::shares::SharePartitionManager;
use super::tables::{BrokerHandle, IcebergSinkServiceFactory};
use super::telemetry::ClientMetricsManager;
use super::tiered::{self, RemoteSegments};
use super::{Broker, LocalNode, ObjectStoreCheckpoint, active_controller, disk, integrity, remote_store, takeover};

/// How often a slow shutdown logs what it is waiting for.
const SLOW_SHUTDOWN_LOG_INTERVAL: Duration = Duration::from_secs(5);
/// How long a stopping broker waits for its tasks.
const TASK_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping broker waits for its tasks and the disk together. Including the partition handover, a shutdown
/// takes at most 55 seconds.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a cluster's last broker may spend writing pending output. This takes the place of the handover.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The options for starting a broker.
#[derive(Debug, Clone)]
pub struct BrokerOptions {
    /// The broker's static properties.
    pub properties: Arc<ConfigValues>,
    /// The clock for record timestamps and periodic jobs.
    pub clock: SharedClock,
    /// The clock for connections and fetch waits. It follows the client's time even if a test controls `clock`.
    pub socket_clock: SharedClock,
    /// The transport to other nodes.
    pub transport: SharedTransport,
    /// The broker's metric counters.
    pub metrics: Metrics,
    /// The file system.
    pub file_system: Arc<dyn FileSystem>,
    /// The cluster id. If `None`, it is read from the data directory, or generated for a new cluster.
    pub cluster_id: Option<String>,
    /// The address of this node's controller listener, if it has one.
    pub controller_listener: Option<HostPort>,
    /// The cluster's initial voters, from `controller.quorum.voters` or the caller. If empty, the voters come from the
    /// formatted log directory or the bootstrap servers. Failing that, this node is the only voter.
    pub voters: Vec<QuorumNode>,
    /// Whether records and metadata changes are synced to disk before they are acknowledged. This is unnecessary if the
    /// data is deleted when the broker stops.
    pub is_durable: bool,
    /// Overrides `object.store.url` as the store for remote segments and tables.
    pub object_store: Option<Store>,
    /// The factory for the service that writes Iceberg tables. If `None`, no tables are written.
    pub iceberg_sink_factory: Option<IcebergSinkServiceFactory>,
}

/// Why a broker could not start or stop.
#[derive(Debug, thiserror::Error)]
pub enum BrokerStartError {
    /// A config is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The configs require something that this broker does not support.
    #[error("{0}")]
    Unsupported(String),
    /// The data directory cannot be opened.
    #[error(transparent)]
    Log(#[from] StorageError),
    /// The data directory was moved, replaced or deleted.
    #[error(transparent)]
    DirectoryLost(#[from] DirectoryLost),
    /// The data directory is in an object store, and cannot be used.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// The metadata cannot be read.
    #[error(transparent)]
    Controller(#[from] ControllerError),
    /// A task has panicked.
    #[error("{0}")]
    Panicked(String),
    /// The shutdown timed out.
    #[error("unclean shutdown: gave up waiting for {0} after {CLOSE_TIMEOUT:?}; check the disk or the object store")]
    StopTimedOut(&'static str),
}

impl Broker {
    /// Opens or creates the configured data directory, and starts the periodic jobs. The broker is not part of its
    /// cluster until [`Broker::join`] completes.
    pub fn open(options: BrokerOptions) -> BoxFuture<'static, Result<Arc<Broker>, BrokerStartError>> {
        Box::pin(async move {
            let config = StartupConfig::validate(&options).map_err(BrokerStartError::Unsupported)?;
            let Some(url) = bucket::url(&options.properties) else {
                return Broker::open_claimed(options, config, None).await;
            };

            let (cancel, _cancel_on_drop) = Shutdown::scoped();
            let claim_options = options.clone();
            // The data directory is in an object store, so claim it first. Dropping this future cancels the claim.
            let bucket = blocking(move || takeover::claim(&url, &claim_options, cancel)).await?;

            let options = BrokerOptions { file_system: bucket.clone(), is_durable: true, ..options };
            let broker = Broker::open_claimed(options, config, Some(bucket.clone())).await.map_err(|error| {
                bucket.kill();
                // If the store has failed too, its error is reported instead.
                bucket.failure().map_or(error, BrokerStartError::Bucket)
            })?;

            bucket.finish_startup();
            remote_store::offer_credentials(&broker.node, &broker.node.values());
            Ok(broker)
        })
    }

    /// The rest of [`Broker::open`], once any data directory in an object store has been claimed.
    fn open_claimed(
        options: BrokerOptions,
        config: StartupConfig,
        bucket: Option<Arc<ObjectStoreFs>>,
    ) -> BoxFuture<'static, Result<Arc<Broker>, BrokerStartError>> {
        Box::pin(async move {
            let config = Arc::new(config);
            let properties = &options.properties;

            let disk = WatchedDisk::new(&options, &config, bucket.is_some());
            if !has_started_before(properties, &*disk.file_system) {
                nodes::check(&config.broker_security).map_err(|error| BrokerStartError::Unsupported(error.0))?;
            }
            let (dir, meta) = open_data_dir(&options, &config, &disk).await?;

            let dialer = node_dialer(&options, config.controller_security.clone(), &meta.cluster_id);
            let quorum = controller_options(&options, &config, &meta, dialer.clone(), disk.monitor.clone());
            let controller = Controller::start(&dir, quorum, plan::bootstrap).await?;

            let (values, refused) = controller.read(|image| plan::broker_values(image, properties, config.node_id));
            warn_of_refused(&refused);
            let authorizer = Authorizer::from_config(properties, &controller).map_err(BrokerStartError::Unsupported)?;
            let object_store = match options.object_store.clone() {
                Some(store) => Some(store),
                None => remote_store::open(properties, &values).map_err(BrokerStartError::Unsupported)?,
            };

            let node = Arc::new(local_node(&options, &config, &dir, meta, &controller, values, bucket));
            let metadata = Arc::new(ClusterMetadata::new(node, controller));
            let replicas = open_replicas(&config, &metadata, dir, disk.space.clone()).await?;
            let partitions = local_partitions(metadata, replicas, disk.space.clone(), object_store.as_ref())?;

            let broker =
                Broker::assemble(&options, &config, partitions, disk, dialer, authorizer, object_store.clone())?;
            broker.start_tasks(&config, object_store);
            Ok(broker)
        })
    }

    /// Creates the components that build on the partitions, without starting their tasks.
    fn assemble(
        options: &BrokerOptions,
        config: &StartupConfig,
        partitions: Arc<LocalPartitions>,
        disk: WatchedDisk,
        dialer: NodeDialer,
        authorizer: Option<Arc<Authorizer>>,
        object_store: Option<Store>,
    ) -> Result<Arc<Broker>, BrokerStartError> {
        let node = partitions.node.clone();
        let metadata = partitions.metadata.clone();
        let broker_dialer = dialer.with_security(config.broker_security.clone());
        let broker_channel = Arc::new(InterBrokerChannel::new(node.clone(), metadata.clone(), broker_dialer));
        let access = Arc::new(AccessControl::new(metadata.clone(), authorizer));

        let handle = BrokerHandle {
            partitions: partitions.clone(),
            broker_channel: broker_channel.clone(),
            access: access.clone(),
        };
        let tables = options.iceberg_sink_factory.map(|factory| (factory.create)(handle, object_store));
        let tables = tables.transpose().map_err(BrokerStartError::Unsupported)?;

        let session_slots = node.values().get(key::MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS);
        let session_slots = usize::try_from(session_slots).unwrap_or(0);
        let disk_probe = disk.probed_file_system.map(|fs| disk::DiskLatencyProbe::new(partitions.clone(), fs));
        let disk_failures = disk.failures;

        Ok(Arc::new_cyclic(|broker| {
            let connection = ControllerConnection::new(dialer, config.other_controllers(&options.voters));
            let controller_channel =
                Arc::new(ControllerChannel::new(broker.clone(), node.clone(), metadata.clone(), connection));
            let telemetry = Arc::new(ClientMetricsManager::new(metadata.clone()));
            let coordinators = Coordinators::new(&partitions, &controller_channel, &broker_channel);

            Broker {
                schemas: Arc::new(SchemaRegistry::new(&partitions, &controller_channel, &broker_channel, &access)),
                tables,
                shares: SharePartitionManager::new(&partitions, &coordinators, &controller_channel, &broker_channel),
                coordinators,
                fetch_sessions: FetchSessions::new(session_slots),
                follower_sessions: FollowerFetchSessions::new(session_slots),
                access,
                active_controller: Arc::new(ActiveController::new(metadata.clone(), broker_channel.clone())),
                health: Arc::new(HealthMonitor::new(partitions.clone())),
                disk_probe,
                lifecycle: Arc::new(BrokerLifecycle::new(&partitions, controller_channel.clone())),
                node,
                metadata,
                partitions,
                controller_channel,
                broker_channel,
                group_lags: tokio::sync::Mutex::default(),
                disk_failures,
                request_faults: RequestFaults::default(),
                request_log: RequestLog::default(),
                advertised_release: AdvertisedKafkaRelease::default(),
                telemetry,
                next_connection_id: AtomicU64::new(0),
                is_drained: false.into(),
            }
        }))
    }

    /// Starts replication, the metadata publisher and the periodic jobs.
    fn start_tasks(&self, config: &StartupConfig, object_store: Option<Store>) {
        replication::start(&self.partitions, &self.controller_channel, &self.broker_channel);

        let publisher = MetadataPublisher {
            node: self.node.clone(),
            metadata: self.metadata.clone(),
            partitions: self.partitions.clone(),
            coordinators: self.coordinators.clone(),
            lifecycle: self.lifecycle.clone(),
            telemetry: self.telemetry.clone(),
            broker_channel: self.broker_channel.clone(),
            object_store,
        };
        self.broker_channel.reload_security(&self.node.values());
        publisher.start();

        active_controller::start(&self.active_controller);
        background::start(&self.partitions);
        integrity::start(&self.partitions, &self.lifecycle);

        let shutdown = &self.node.shutdown;
        let disk_failures = self.disk_failures.clone();
        shutdown.spawn(disk::monitor_disk_space(self.partitions.clone(), self.lifecycle.clone(), disk_failures));
        shutdown.spawn(self.health.clone().watch());
        shutdown.spawn(crate::slow_brokers::monitor::run(self.partitions.clone(), self.lifecycle.clone()));
        if !config.is_single_node
            && let Some(probe) = &self.disk_probe
        {
            shutdown.spawn(probe.clone().run());
        }

        tiered::start(&self.partitions);
        if let Some(tables) = &self.tables {
            tables.clone().start();
        }
    }

    /// Stops all tasks and closes every log, so that the next startup needs no recovery. If `hand_over` and
    /// `controlled.shutdown.enable` are both set, other brokers first take over this broker's partitions.
    ///
    /// # Errors
    /// A log cannot be closed.
    pub fn stop(&self, hand_over: bool) -> BoxFuture<'_, Result<(), BrokerStartError>> {
        Box::pin(async move {
            let closed = self.close(hand_over).await;
            let Some(bucket) = &self.node.bucket else { return closed };
            bucket.kill();
            bucket.failure().map_or(closed, |failure| Err(failure.into()))
        })
    }

    /// Commits Iceberg tables and uploads closed segments ahead of a shutdown, because a short-lived cluster may never
    /// reach their intervals. Only the first call has an effect.
    pub fn drain(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if !self.metadata.has_joined() || self.is_drained.swap(true, Ordering::Relaxed) {
                return;
            }

            let tables = OptionFuture::from(self.tables.clone().map(|tables| tables.drain()));
            let segments = self.partitions.remote_segments.as_ref();
            let segments = OptionFuture::from(segments.map(|segments| segments.drain(&self.partitions)));

            let draining = async {
                // The second result is `Some` if tiered storage is enabled.
                if let (_, Some(())) = futures_util::future::join(tables, segments).await {
                    // The first retention check runs before the broker knows which segments are uploaded.
                    let replicas = self.partitions.replicas.clone();
                    let now = self.node.clock.now();
                    self.node.shutdown.blocking(move || replicas.drop_tiered_copies_of_earlier_runs(now)).await;
                }
            };

            tokio::select! {
                biased;
                () = self.node.shutdown.begun() => {}
                () = draining => {}
                () = self.node.socket_clock.sleep(DRAIN_TIMEOUT) => tracing::warn!(
                    node = self.node.id,
                    "Iceberg commits or segment uploads did not finish within {DRAIN_TIMEOUT:?}: they resume \
                     after a restart"
                ),
            }
        })
    }

    /// Stops the tasks, and closes the metadata log, the partition logs and the object store. With `hand_over`, a
    /// controlled shutdown first moves this broker's leaderships.
    fn close(&self, hand_over: bool) -> BoxFuture<'_, Result<(), BrokerStartError>> {
        Box::pin(async move {
            // Only the last broker drains. Otherwise, the next leaders write the pending output.
            if self.metadata.read(|image| image.live_brokers().all(|broker| broker.id == self.node.id)) {
                self.drain().await;
            }
            if hand_over && self.node.properties.get(key::CONTROLLED_SHUTDOWN_ENABLE) {
                self.lifecycle.controlled_shutdown().await;
            }

            let deadline = self.node.socket_clock.monotonic() + CLOSE_TIMEOUT;
            let task_deadline = self.node.socket_clock.monotonic() + TASK_SHUTDOWN_TIMEOUT;
            // Tasks that do not stop in time are aborted when the future is dropped. The logs can still be closed.
            let _ = self.await_shutdown_step("running tasks", task_deadline, self.node.shutdown.finish()).await;

            // The state in memory cannot be trusted after a panic, so the next startup must recover the logs.
            if let Some(cause) = self.node.shutdown.supervisor().failure() {
                self.metadata.controller.kill().await;
                return Err(BrokerStartError::Panicked(cause));
            }

            // Close the metadata first, because closing the logs marks the shutdown as clean.
            self.await_shutdown_step("the quorum", deadline, self.metadata.controller.close()).await??;

            let partitions = self.partitions.clone();
            let closing = blocking(move || {
                partitions.store_checkpoint.iter().for_each(|checkpoint| checkpoint.save());
                Ok(partitions.replicas.close()?)
            });
            self.await_shutdown_step("the logs", deadline, closing).await??;

            if let Some(bucket) = &self.node.bucket {
                self.await_shutdown_step("the object store", deadline, bucket.close()).await??;
            }
            Ok(())
        })
    }

    /// Waits until `deadline` for one shutdown step, logging a warning while it is slow.
    async fn await_shutdown_step<T>(
        &self,
        what: &'static str,
        deadline: Duration,
        step: impl Future<Output = T>,
    ) -> Result<T, BrokerStartError> {
        let node = self.node.id;
        let clock = &self.node.socket_clock;
        tokio::pin!(step);
        loop {
            tokio::select! {
                biased;
                done = &mut step => return Ok(done),
                () = clock.sleep_until(deadline) => {
                    tracing::error!(node, "shutdown timed out: giving up waiting for {what}");
                    return Err(BrokerStartError::StopTimedOut(what));
                }
                () = clock.sleep(SLOW_SHUTDOWN_LOG_INTERVAL) => {
                    tracing::warn!(node, "shutdown is slow: still waiting for {what}")
                }
            }
        }
    }

    /// Aborts all tasks immediately, without closing anything.
    pub fn kill(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.node.bucket.iter().for_each(|bucket| bucket.kill());
            self.node.shutdown.abort().await;
            self.metadata.controller.kill().await;
        })
    }
}

/// The data directory's file system, wrapped to report failures and latency, and to respect the disk space reserve.
struct WatchedDisk {
    file_system: SharedFs,
    space: Arc<DiskSpace>,
    failures: LogDirFailureChannel,
    monitor: Arc<DiskMonitor>,
    /// The unwrapped file system, for the latency probe. `None` if the directory is temporary or in an object store.
    probed_file_system: Option<SharedFs>,
}

impl WatchedDisk {
    fn new(options: &BrokerOptions, config: &StartupConfig, is_in_object_store: bool) -> WatchedDisk {
        let inner = &options.file_system;
        let is_durable_disk = options.is_durable && !is_in_object_store;
        let reserve = disk::reserve(&options.properties);
        let space = Arc::new(DiskSpace::new(inner.clone(), config.data_dir.clone(), reserve, is_durable_disk));
        space.column_cache().set_limit(disk::column_cache_limit(&options.properties));

        let failures = LogDirFailureChannel::default();
        let writeback = inner.clone();
        let monitor = Arc::new(DiskMonitor::new(options.socket_clock.clone(), move || writeback.progress()));
        let file_system = failures.watch(inner.clone(), space.clone(), monitor.clone());
        WatchedDisk {
            file_system,
            space,
            failures,
            monitor,
            probed_file_system: is_durable_disk.then(|| inner.clone()),
        }
    }
}

/// Opens and locks the data directory on a blocking thread.
async fn open_data_dir(
    options: &BrokerOptions,
    config: &Arc<StartupConfig>,
    disk: &WatchedDisk,
) -> Result<(LogDir, MetaProperties), BrokerStartError> {
    let options = options.clone();
    let config = config.clone();
    let file_system = disk.file_system.clone();
    let space = disk.space.clone();
    let column_cache = space.column_cache().clone();
    blocking(move || space.while_restoring(|| data_dir::open(&options, &config, file_system, column_cache))).await
}

/// Returns the dialer for connections to the cluster's other nodes.
fn node_dialer(options: &BrokerOptions, security: ClientSecurity, cluster_id: &str) -> NodeDialer {
    let connector = ConnectionFactory {
        transport: options.transport.clone(),
        clock: options.socket_clock.clone(),
        runtime: tokio::runtime::Handle::current(),
        tokens: None,
        security,
    };
    NodeDialer::new(connector, Some(cluster_id))
}

/// Returns the options for this node's member of the metadata quorum.
fn controller_options(
    options: &BrokerOptions,
    config: &StartupConfig,
    meta: &MetaProperties,
    dialer: NodeDialer,
    disk: Arc<DiskMonitor>,
) -> ControllerOptions {
    let properties = &options.properties;

    // Prefer the address that the other voters know, because the listener may be bound to a wildcard address.
    let HostPort { host, port } = match options.voters.iter().find(|voter| voter.id == config.node_id) {
        Some(voter) => HostPort::new(&voter.host, voter.port),
        None => options.controller_listener.clone().unwrap_or_default(),
    };
    let node = QuorumNode { id: config.node_id, directory_id: meta.directory_id, host, port };

    let has_quorum = !options.voters.is_empty() || !config.bootstrap_servers.is_empty();
    let voters = if has_quorum { options.voters.clone() } else { vec![node.clone()] };

    let snapshot_bytes = properties.get(key::METADATA_LOG_MAX_RECORD_BYTES_BETWEEN_SNAPSHOTS);
    let snapshot_thresholds = SnapshotThresholds {
        bytes: u64::try_from(snapshot_bytes).unwrap_or(u64::MAX),
        interval_ms: properties.get(key::METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS),
    };

    ControllerOptions {
        voters,
        node,
        cluster_id: Some(meta.cluster_id.clone()),
        bootstrap_servers: config.bootstrap_servers.clone(),
        wants_vote: properties.get(key::CONTROLLER_QUORUM_AUTO_JOIN_ENABLE),
        fetches_log: options.controller_listener.is_none() && !listener::has_role(properties, "controller"),
        dialer,
        network: None,
        clock: options.clock.clone(),
        sync_writes: options.is_durable,
        disk,
        snapshot_thresholds,
        timeouts: QuorumTimeouts::from_config(properties),
        repair_timeout: config.repair_timeout,
    }
}

/// Returns the node's identity, configs and clocks. `values` contains the properties and the dynamic configs.
fn local_node(
    options: &BrokerOptions,
    config: &StartupConfig,
    dir: &LogDir,
    meta: MetaProperties,
    controller: &Controller,
    values: ConfigValues,
    bucket: Option<Arc<ObjectStoreFs>>,
) -> LocalNode {
    LocalNode {
        id: config.node_id,
        cluster_id: Str::from(meta.cluster_id),
        directory_id: meta.directory_id,
        name_rules: dir.name_rules(),
        data_dir: dir.root().to_owned(),
        data_dir_fs: dir.file_cache().fs().clone(),
        rack: values.get(key::BROKER_RACK).map(Str::from),
        epoch: AtomicI64::new(-1),
        is_durable: options.is_durable,
        disk: controller.disk().clone(),
        is_disk_hung: watch::Sender::new(false),
        releases_clients: watch::Sender::new(false),
        refresh_turns: watch::Sender::new(0),
        deleted_users: Default::default(),
        slowness: Default::default(),
        lease: LeaderLease::new(config.node_id),
        leader_redirects: Default::default(),
        cluster_time: Default::default(),
        endpoints: OnceLock::new(),
        inter_broker_listener: config.inter_broker_listener.clone(),
        properties: options.properties.clone(),
        values: watch::Sender::new(Arc::new(values)),
        clock: options.clock.clone(),
        socket_clock: options.socket_clock.clone(),
        metrics: options.metrics.clone(),
        shutdown: Shutdown::supervised_by(controller.supervisor().clone()),
        iceberg_sink_factory: options.iceberg_sink_factory,
        bucket,
    }
}

/// Creates the replica manager for the logs in `dir`.
async fn open_replicas(
    config: &StartupConfig,
    metadata: &Arc<ClusterMetadata>,
    dir: LogDir,
    disk_space: Arc<DiskSpace>,
) -> Result<Arc<ReplicaManager>, BrokerStartError> {
    let is_single_node = config.is_single_node;
    let clock = metadata.node.clock.clone();
    let socket_clock = metadata.node.socket_clock.clone();
    let metrics = metadata.node.metrics.clone();

    let opening = blocking(move || {
        disk_space.measure();
        let mut replicas = ReplicaManager::with_metrics(dir, clock, socket_clock, metrics)?;
        // With other nodes, a log with a lost tail can be refetched, and the first metadata images may be outdated.
        if !is_single_node {
            replicas.find_short_logs();
            // Until the image is current, a directory is opened in the background only if its topic ID matches.
            replicas.begin_deferring();
        }
        Ok(replicas)
    });
    let replicas = Arc::new(opening.await?);
    replicas.start_storing(metadata.node.shutdown.clone());

    let metadata = metadata.clone();
    replicas.set_clock_check(move || {
        // A broker does not know its peers' time until it has joined the cluster.
        let knows_cluster_time = is_single_node || metadata.has_joined();
        knows_cluster_time && metadata.node.clock_skew_ms() <= MAX_SKEW_MS
    });
    Ok(replicas)
}

/// Combines the local replicas with their remote segments. Fails if tiered topics exist without a store.
fn local_partitions(
    metadata: Arc<ClusterMetadata>,
    replicas: Arc<ReplicaManager>,
    disk_space: Arc<DiskSpace>,
    object_store: Option<&Store>,
) -> Result<Arc<LocalPartitions>, BrokerStartError> {
    let node = metadata.node.clone();
    let fs = replicas.dir().file_cache().fs().clone();
    let root = replicas.root();

    let is_tiering_enabled = node.properties.get(key::REMOTE_LOG_STORAGE_SYSTEM_ENABLE);
    let segment_store = if is_tiering_enabled { object_store } else { None };
    if segment_store.is_none() {
        metadata.read(|image| tiered::check_topics(image, fs.as_ref(), root)).map_err(BrokerStartError::Unsupported)?;
    }

    let store_checkpoint = object_store
        .map(|store| Arc::new(ObjectStoreCheckpoint::read(fs.clone(), root, store.clone(), metadata.clone())));
    let remote_segments = segment_store.cloned().zip(store_checkpoint.clone()).map(|(store, checkpoint)| {
        Arc::new(RemoteSegments::new(node.clone(), metadata.clone(), store, checkpoint, fs, root.to_owned()))
    });

    Ok(Arc::new(LocalPartitions { node, metadata, replicas, disk_space, remote_segments, store_checkpoint }))
}

/// Returns whether a node has already been started with the configured data directory. If so, stored configs may
/// override the certificates and keys in the properties, whose files may have been removed.
pub fn has_started_before(properties: &ConfigValues, file_system: &dyn FileSystem) -> bool {
    rules::data_dirs(properties).iter().any(|dir| MetaProperties::is_in(file_system, Path::new(dir)))
}

/// Runs disk I/O on a blocking thread.
#[allow(clippy::disallowed_methods, reason = "the caller receives a panic as an error")]
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BrokerStartError> + Send + 'static,
) -> Result<T, BrokerStartError> {
    let joined = tokio::task::spawn_blocking(work).await;
    joined.unwrap_or_else(|error| Err(BrokerStartError::Panicked(error.to_string())))
}
