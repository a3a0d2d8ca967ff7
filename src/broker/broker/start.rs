//! Broker startup and shutdown.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use strandline_bucket::{BucketError, ObjectStoreFs};
use strandline_common::clock::SharedClock;
use strandline_common::ids::{NodeId, Timestamp, Uuid};
use strandline_common::shutdown::Shutdown;
use strandline_common::transport::SharedTransport;
use strandline_config::{ConfigError, ConfigValues, broker as key, bucket, listener, rules};
use strandline_connection::{ConnectionFactory, NodeDialer};
use strandline_controller::{
    self as controller, Controller, ControllerError, ControllerOptions, QuorumNode, QuorumTimeouts, SnapshotThresholds,
};
use strandline_log::disk_space::DiskSpace;
use strandline_log::fs::pinned::DirectoryLost;
use strandline_log::fs::{FileSystem, file_cache};
use strandline_log::meta_properties::{self, MetaProperties};
use strandline_log::{FileCache, LogDir, StorageError, ownership};
use strandline_metadata::plan;
use strandline_metrics::Metrics;
use strandline_protocol::Str;
use strandline_replica::ReplicaManager;
use strandline_security::{SecurityConfigError, nodes};
use strandline_store::Store;
use tokio::sync::watch;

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
use super::{Broker, LocalNode, active_controller, disk, remote_store, takeover};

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
    pub controller_listener: Option<(String, u16)>,
    /// The cluster's initial voters, from `controller.quorum.voters` or the caller. If empty, the voters come from the
    /// formatted log directory or the bootstrap servers. Failing that, this node is the only voter.
    pub voters: Vec<QuorumNode>,
    /// Whether metadata changes are synced to disk before they take effect. This is unnecessary if the data is deleted
    /// when the broker stops.
    pub durable: bool,
    /// Overrides `object.store.url` as the store for remote segments and tables.
    pub object_store: Option<Store>,
    /// The factory for the service that writes Iceberg tables. If `None`, no tables are written.
    pub tables: Option<IcebergSinkServiceFactory>,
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
            let Some(url) = bucket::url(&options.properties) else { return Broker::open_in(options, None).await };
            let (cancel, _cancel_on_drop) = Shutdown::scoped();
            let claiming = options.clone();
            let bucket = blocking(move || takeover::claim(&url, &claiming, cancel)).await?;
            let options = BrokerOptions { file_system: bucket.clone(), durable: true, ..options };
            let broker = Broker::open_in(options, Some(bucket.clone())).await.map_err(|error| {
                bucket.kill();
                bucket.failure().map_or(error, BrokerStartError::Bucket)
            })?;
            bucket.finish_startup();
            remote_store::offer_credentials(&broker.node, &broker.node.values());
            Ok(broker)
        })
    }

    /// The rest of [`Broker::open`], once any data directory in an object store has been claimed.
    fn open_in(
        options: BrokerOptions,
        bucket: Option<Arc<ObjectStoreFs>>,
    ) -> BoxFuture<'static, Result<Arc<Broker>, BrokerStartError>> {
        Box::pin(async move {
            let BrokerOptions { properties, clock, socket_clock, transport, metrics, file_system, durable, .. } =
                options;
            let disk_failures = LogDirFailureChannel::default();
            let root = PathBuf::from(rules::data_dirs(&properties).first().cloned().unwrap_or_default());
            let has_file = durable && bucket.is_none();
            let room = Arc::new(DiskSpace::new(file_system.clone(), root, disk::reserve(&properties), has_file));
            let unwatched = file_system.clone();
            let file_system = disk_failures.watch(file_system, room.clone());
            let servers = listener::bootstrap_servers(&properties).map_err(BrokerStartError::Unsupported)?;
            let cordoned = properties.get(key::CORDONED_LOG_DIRS).join(",");
            rules::check_cordoned(&cordoned, &properties).map_err(BrokerStartError::Unsupported)?;
            let wrong = |error: SecurityConfigError| BrokerStartError::Unsupported(error.0);
            let (to_controllers, to_brokers) = nodes::between(&properties).map_err(wrong)?;
            if !has_started_before(&properties, &*file_system) {
                nodes::check(&to_brokers).map_err(wrong)?;
            }
            let runtime = tokio::runtime::Handle::current();
            let connector = ConnectionFactory {
                transport,
                clock: socket_clock.clone(),
                runtime,
                tokens: None,
                security: to_controllers,
            };
            let node_id = rules::node_id(&properties);
            let alone = options.voters.iter().all(|voter| voter.id == node_id) && servers.is_empty();
            let itself = listener::names_itself_alone(&properties).map_err(BrokerStartError::Unsupported)?;
            let repair_timeout_ms =
                if itself.is_some() { 0 } else { properties.get(key::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS) };
            let opening = {
                let dirs = rules::data_dirs(&properties);
                let cluster_id = options.cluster_id;
                let opening = DataDirOpenParams {
                    node_id,
                    cluster_id,
                    alone,
                    may_vote: listener::has_role(&properties, "controller")
                        || options.voters.iter().any(|voter| voter.id == node_id),
                    itself,
                    cache_budget: u64::try_from(properties.get(key::LOG_PAGE_CACHE_BYTES)).ok(),
                    now: clock.now(),
                };
                blocking(move || opening.open_dir(&dirs, file_system))
            };
            let (dir, meta) = opening.await?;
            let dialer = NodeDialer::new(connector, Some(meta.cluster_id.as_str()));
            let fetches = options.controller_listener.is_none() && !listener::has_role(&properties, "controller");
            // Prefer the address that the other voters know, because the listener may be bound to a wildcard address.
            let configured = options.voters.iter().find(|voter| voter.id == node_id);
            let configured = configured.map(|voter| (voter.host.clone(), voter.port));
            let (host, port) = configured.or(options.controller_listener).unwrap_or_default();
            let node = QuorumNode { id: node_id, directory_id: meta.directory_id, host, port };
            let other_voters = options.voters.iter().filter(|voter| voter.id != node_id).cloned();
            // The bootstrap servers' ids are not known yet, so each gets a distinct placeholder.
            let unknown = (2..).zip(&servers).map(|(id, (host, port))| QuorumNode {
                id: -id,
                host: host.clone(),
                port: *port,
                ..Default::default()
            });
            let other_voters = other_voters.chain(unknown).collect();
            let quorum = ControllerOptions {
                voters: match options.voters.is_empty() && servers.is_empty() {
                    true => vec![node.clone()],
                    false => options.voters,
                },
                node,
                cluster_id: Some(meta.cluster_id.clone()),
                bootstrap_servers: servers,
                wants_vote: properties.get(key::CONTROLLER_QUORUM_AUTO_JOIN_ENABLE),
                fetches,
                dialer: dialer.clone(),
                network: None,
                clock: clock.clone(),
                durable,
                limits: SnapshotThresholds {
                    bytes: u64::try_from(properties.get(key::METADATA_LOG_MAX_RECORD_BYTES_BETWEEN_SNAPSHOTS))
                        .unwrap_or(u64::MAX),
                    interval_ms: properties.get(key::METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS),
                },
                timing: QuorumTimeouts::from_config(&properties),
                repair_timeout: Duration::from_millis(u64::try_from(repair_timeout_ms).unwrap_or(0)),
            };
            let inter_broker = listener::inter_broker(&properties).map_err(BrokerStartError::Unsupported)?;
            let min_isr = properties.get(key::MIN_INSYNC_REPLICAS);
            let controller = Controller::start(&dir, quorum, || plan::bootstrap(min_isr)).await?;
            let (values, refused) = controller.read(|image| plan::broker_values(image, &properties, node_id));
            super::metadata::configs::warn_of_refused(&refused);
            let authorizer =
                Authorizer::from_config(&properties, &controller).map_err(BrokerStartError::Unsupported)?;
            let object_store = match options.object_store {
                Some(store) => Some(store),
                None => remote_store::open(&properties, &values).map_err(BrokerStartError::Unsupported)?,
            };
            if let Some(tables) = options.tables {
                (tables.check)(&properties).map_err(BrokerStartError::Unsupported)?;
            }
            let node = Arc::new(LocalNode {
                id: node_id,
                cluster_id: Str::from(meta.cluster_id),
                directory_id: meta.directory_id,
                name_rules: dir.name_rules(),
                data_dir: (dir.file_cache().fs().clone(), dir.root().to_owned()),
                rack: values.get(key::BROKER_RACK).map(Str::from),
                epoch: AtomicI64::new(-1),
                disk_hangs: watch::Sender::new(false),
                lease: LeaderLease::new(node_id),
                referrals: Default::default(),
                cluster_time: Default::default(),
                endpoints: OnceLock::new(),
                inter_broker,
                properties,
                values: watch::Sender::new(Arc::new(values)),
                clock,
                socket_clock,
                metrics,
                shutdown: Shutdown::supervised_by(controller.supervisor().clone()),
                tables: options.tables,
                bucket,
            });
            let metadata = Arc::new(ClusterMetadata::new(node.clone(), controller));
            let opening = {
                let clock = node.clock.clone();
                let metrics = node.metrics.clone();
                let room = room.clone();
                let socket_clock = node.socket_clock.clone();
                blocking(move || {
                    room.measure();
                    let mut replicas = ReplicaManager::measured(dir, clock, socket_clock, metrics)?;
                    if !alone {
                        replicas.find_short_logs();
                        replicas.begin_deferring();
                    }
                    Ok(replicas)
                })
            };
            let replicas = Arc::new(opening.await?);
            replicas.follow_rounds();
            replicas.set_clock_check({
                let metadata = metadata.clone();
                // A broker does not know its peers' time until it has joined the cluster.
                move || (alone || metadata.has_joined()) && metadata.node.clock_skew_ms() <= MAX_SKEW_MS
            });
            let for_segments =
                object_store.clone().filter(|_| node.properties.get(key::REMOTE_LOG_STORAGE_SYSTEM_ENABLE));
            if for_segments.is_none() {
                let fs = replicas.dir().file_cache().fs().as_ref();
                metadata
                    .read(|image| tiered::check_topics(image, fs, replicas.root()))
                    .map_err(BrokerStartError::Unsupported)?;
            }
            let fs = replicas.dir().file_cache().fs().clone();
            let store_checkpoint = object_store.clone().map(|store| {
                Arc::new(crate::ObjectStoreCheckpoint::read(fs.clone(), replicas.root(), store, metadata.clone()))
            });
            let remote_segments = for_segments.zip(store_checkpoint.clone()).map(|store| {
                Arc::new(RemoteSegments::new(node.clone(), metadata.clone(), store, (fs, replicas.root().to_owned())))
            });
            let partitions = Arc::new(LocalPartitions {
                node: node.clone(),
                metadata: metadata.clone(),
                replicas,
                room,
                remote_segments,
                store_checkpoint,
            });
            let broker_dialer = dialer.with_security(to_brokers);
            let other_brokers = Arc::new(InterBrokerChannel::new(node.clone(), metadata.clone(), broker_dialer));
            let slots = usize::try_from(node.values().get(key::MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS)).unwrap_or(0);
            let access = Arc::new(AccessControl::new(metadata.clone(), authorizer));
            let handle = BrokerHandle {
                partitions: partitions.clone(),
                broker_channel: other_brokers.clone(),
                access: access.clone(),
            };
            let tables = options.tables.map(|tables| (tables.create)(handle, object_store.clone()));
            let tables = tables.transpose().map_err(BrokerStartError::Unsupported)?;
            let broker = Arc::new_cyclic(|broker| {
                let connection = ControllerConnection::new(dialer, other_voters);
                let to_controller =
                    Arc::new(ControllerChannel::new(broker.clone(), node.clone(), metadata.clone(), connection));
                let telemetry = Arc::new(ClientMetricsManager::new(metadata.clone()));
                let coordinators = Coordinators::new(&partitions, &to_controller, &other_brokers);
                Broker {
                    schemas: Arc::new(SchemaRegistry::new(&partitions, &to_controller, &other_brokers, &access)),
                    tables,
                    shares: SharePartitionManager::new(&partitions, &coordinators, &to_controller, &other_brokers),
                    coordinators,
                    fetch_sessions: FetchSessions::new(slots),
                    follower_sessions: FollowerFetchSessions::new(slots),
                    access,
                    active_controller: Arc::new(ActiveController::new(metadata.clone(), other_brokers.clone())),
                    health: Arc::new(HealthMonitor::new(partitions.clone())),
                    disk_probe: has_file.then(|| disk::DiskLatencyProbe::new(partitions.clone(), unwatched)),
                    lifecycle: Arc::new(BrokerLifecycle::new(&partitions, to_controller.clone())),
                    node,
                    metadata,
                    partitions,
                    to_controller,
                    other_brokers,
                    lags: tokio::sync::Mutex::default(),
                    disk_failures,
                    request_faults: RequestFaults::default(),
                    request_log: RequestLog::default(),
                    release: AdvertisedKafkaRelease::default(),
                    telemetry,
                    connections: AtomicU64::new(0),
                    is_drained: false.into(),
                }
            });
            replication::start(&broker.partitions, &broker.to_controller, &broker.other_brokers);
            let publisher = MetadataPublisher {
                node: broker.node.clone(),
                metadata: broker.metadata.clone(),
                partitions: broker.partitions.clone(),
                coordinators: broker.coordinators.clone(),
                lifecycle: broker.lifecycle.clone(),
                telemetry: broker.telemetry.clone(),
                other_brokers: broker.other_brokers.clone(),
                object_store,
            };
            broker.other_brokers.follow(&broker.node.values());
            publisher.start();
            active_controller::start(&broker.active_controller);
            background::start(&broker.partitions);
            crate::integrity::start(&broker.partitions, &broker.lifecycle);
            let failures = broker.disk_failures.clone();
            broker.node.shutdown.spawn(disk::monitor_disk_space(
                broker.partitions.clone(),
                broker.lifecycle.clone(),
                failures,
            ));
            broker.node.shutdown.spawn(broker.health.clone().watch());
            if let Some(probe) = broker.disk_probe.clone().filter(|_| !alone) {
                broker.node.shutdown.spawn(probe.run());
            }
            tiered::start(&broker.partitions);
            if let Some(tables) = &broker.tables {
                tables.clone().start();
            }
            Ok(broker)
        })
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

    /// Commits Iceberg tables and uploads closed segments ahead of a shutdown, because a short-lived cluster may never reach
    /// their intervals. Only the first call has an effect.
    pub fn drain(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if !self.metadata.has_joined() || self.is_drained.swap(true, Ordering::Relaxed) {
                return;
            }
            let tables = OptionFuture::from(self.tables.clone().map(|tables| tables.drain()));
            let segments = self.partitions.remote_segments.as_ref();
            let segments = OptionFuture::from(segments.map(|segments| segments.drain(&self.partitions)));
            let draining = async {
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
                    "Iceberg commits or segment uploads did not finish within {DRAIN_TIMEOUT:?}: they resume after a restart"
                ),
            }
        })
    }

    fn close(&self, hand_over: bool) -> BoxFuture<'_, Result<(), BrokerStartError>> {
        Box::pin(async move {
            // Only the last broker drains. Otherwise, the next leaders write the pending output.
            if self.metadata.read(|image| image.live_brokers().all(|broker| broker.id == self.node.id)) {
                self.drain().await;
            }
            if hand_over && self.node.properties.get(key::CONTROLLED_SHUTDOWN_ENABLE) {
                self.lifecycle.hand_over().await;
            }
            let deadline = self.node.socket_clock.monotonic() + CLOSE_TIMEOUT;
            let tasks = self.node.socket_clock.monotonic() + TASK_SHUTDOWN_TIMEOUT;
            // Tasks that do not stop in time are aborted when the future is dropped. The logs can still be closed.
            let _ = self.step("running tasks", tasks, self.node.shutdown.finish()).await;
            // The state in memory cannot be trusted after a panic, so the next startup must recover the logs.
            if let Some(cause) = self.node.shutdown.supervisor().failure() {
                self.metadata.controller.kill().await;
                return Err(BrokerStartError::Panicked(cause));
            }
            // Close the metadata first, because closing the logs marks the shutdown as clean.
            self.step("the quorum", deadline, self.metadata.controller.close()).await??;
            let partitions = self.partitions.clone();
            let closing = blocking(move || {
                partitions.store_checkpoint.iter().for_each(|checkpoint| checkpoint.save());
                Ok(partitions.replicas.close(partitions.node.clock.now())?)
            });
            self.step("the logs", deadline, closing).await??;
            if let Some(bucket) = &self.node.bucket {
                self.step("the object store", deadline, bucket.close()).await??;
            }
            Ok(())
        })
    }

    /// Waits until `deadline` for one shutdown step, logging a warning while it is slow.
    async fn step<T>(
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
                () = clock.sleep(SLOW_SHUTDOWN_LOG_INTERVAL) => tracing::warn!(node, "shutdown is slow: still waiting for {what}"),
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

/// The parameters for opening a data directory.
struct DataDirOpenParams {
    node_id: NodeId,
    cluster_id: Option<String>,
    /// Whether the cluster has no other nodes.
    alone: bool,
    /// Whether this node may be a voter of the metadata quorum.
    may_vote: bool,
    /// This node's own address, if it is the only configured bootstrap server.
    itself: Option<(String, u16)>,
    cache_budget: Option<u64>,
    now: Timestamp,
}

impl DataDirOpenParams {
    /// Opens and locks the configured data directory, and returns it with its meta.properties.
    fn open_dir(
        self,
        dirs: &[String],
        file_system: Arc<dyn FileSystem>,
    ) -> Result<(LogDir, MetaProperties), BrokerStartError> {
        let DataDirOpenParams { node_id, cluster_id, alone, may_vote, itself, cache_budget, now } = self;
        let dir = only_data_dir(dirs).map_err(BrokerStartError::Unsupported)?;
        let file_cache = FileCache::of_process(file_system, file_cache::PROCESS_LIMIT).with_cache_budget(cache_budget);
        let root = PathBuf::from(dir);
        let is_new = MetaProperties::read(file_cache.fs().as_ref(), &root)?.is_none();
        if is_new && !alone && itself.is_none() && cluster_id.is_none() {
            // Otherwise, each node would generate a different cluster id.
            let error_message = format!(
                "{} is not formatted, which a multi-node cluster requires: run strandline format --cluster-id ID",
                root.display()
            );
            return Err(BrokerStartError::Unsupported(error_message));
        }
        ownership::check_unformatted(file_cache.fs().as_ref(), &root)?;
        let dir = LogDir::open(file_cache, &root, &std::process::id().to_string())?;
        if let Some((host, port)) = itself.filter(|_| is_new) {
            // There is no other node to discover, so format the directory for a single node.
            let directory_id = Uuid::random();
            let cluster_id = cluster_id.clone().unwrap_or_else(|| Uuid::random().to_string());
            let fs = dir.file_cache().fs().as_ref();
            controller::format_dir(fs, &root, &[QuorumNode { id: node_id, directory_id, host, port }], &[], now)?;
            MetaProperties { cluster_id, node_id, directory_id }.write(fs, &root)?;
        }
        let mut meta = dir.claim(cluster_id.as_deref(), node_id)?;
        let fs = dir.file_cache().fs().as_ref();
        if alone && !is_new && controller::has_lost_metadata(fs, &root)? {
            let message = format!(
                "the metadata log in {} is missing, and no other node has a copy. Restore the data directory from a \
                 backup. Without a backup, export the records with strandline.open_log(), or remove {} to start an \
                 empty cluster",
                controller::metadata_dir(&root).display(),
                root.join(meta_properties::FILE).display()
            );
            return Err(ControllerError::Unrecoverable(message).into());
        }
        if may_vote && !alone && !is_new && controller::has_lost_metadata(fs, &root)? {
            // The quorum identifies a voter by this id. With the old id, the node could help to elect an outdated
            // leader.
            let old = std::mem::replace(&mut meta.directory_id, Uuid::random());
            meta.write(fs, &root)?;
            tracing::error!(
                dir = %root.display(), %old, new = %meta.directory_id,
                "the metadata log is missing: this node gets a new directory id, and rejoins as an empty node"
            );
        }
        Ok((dir, meta))
    }
}

/// Returns the only entry of `log.dirs`.
pub(super) fn only_data_dir(dirs: &[String]) -> Result<&str, String> {
    match dirs {
        [dir] => Ok(dir),
        _ => Err(format!("log.dirs lists {} directories: exactly one is supported", dirs.len())),
    }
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
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|ended| Err(BrokerStartError::Unsupported(ended.to_string())))
}
