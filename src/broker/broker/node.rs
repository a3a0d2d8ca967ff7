//! This node's identity, configs, clocks and shutdown signal.
//!
//! Every broker component uses some of these. Nothing here depends on the cluster's metadata.

use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_bucket::ObjectStoreFs;
use strandline_common::clock::SharedClock;
use strandline_common::disk_health::{DiskHealth, DiskMonitor};
use strandline_common::ids::{NodeId, Offset, Timestamp, Uuid};
use strandline_common::shutdown::Shutdown;
use strandline_config::{ConfigValues, broker as key};
use strandline_log::fs::SharedFs;
use strandline_log::fs::names::FileNameRules;
use strandline_metadata::records::BrokerEndpoint;
use strandline_metrics::Metrics;
use strandline_protocol::Str;
use tokio::sync::watch;

use super::access::deleted_users::DeletedUsers;
use super::clock_skew::{ClusterTime, NodeWallClockSample};
use super::leadership::{LeaderLease, LeaderRedirects};
use super::slow_brokers::Slowness;
use super::timers::BrokerTimers;
use super::{IcebergSinkServiceFactory, Listener};

/// The local node's identity, configs and clocks.
#[derive(Debug)]
pub struct LocalNode {
    /// `node.id`.
    pub id: NodeId,
    /// The cluster's id, from meta.properties.
    pub cluster_id: Str,
    /// The data directory's id.
    pub directory_id: Uuid,
    /// The file name rules of the data directory's volume.
    pub(super) name_rules: FileNameRules,
    /// The file system and path of the data directory.
    pub(super) data_dir: PathBuf,
    pub(super) data_dir_fs: SharedFs,
    /// `broker.rack`.
    pub rack: Option<Str>,
    /// The epoch of this broker's registration, or -1 before it is registered.
    pub(super) epoch: AtomicI64,
    /// Whether the data directory outlives the broker. If not, acknowledgements do not wait for the disk.
    pub(super) is_durable: bool,
    pub(super) disk: Arc<DiskMonitor>,
    /// Whether the disk was stalled at the last heartbeat.
    pub(super) is_disk_hung: watch::Sender<bool>,
    /// Whether this broker's disk is stalled, or it is slow and has yet to apply its own handover.
    pub(super) releases_clients: watch::Sender<bool>,
    /// Notified in each of this broker's [turns](crate::client_refresh), with the metadata offset of the fencing.
    pub(super) refresh_turns: watch::Sender<Offset>,
    /// The users whose logins are revoked.
    pub deleted_users: DeletedUsers,
    /// The result of the last slowness check.
    pub(super) slowness: Mutex<Slowness>,
    pub(super) lease: LeaderLease,
    pub(super) leader_redirects: Mutex<LeaderRedirects>,
    /// The median time of the cluster's nodes, from the last heartbeat that returned one.
    pub(super) cluster_time: Mutex<ClusterTime>,
    /// The endpoints of this broker, once it has joined.
    pub(super) endpoints: OnceLock<Vec<BrokerEndpoint>>,
    /// The listener for connections between brokers.
    pub(super) inter_broker_listener: String,
    /// The static properties that the node was started with.
    pub(super) properties: Arc<ConfigValues>,
    /// The same properties with the dynamic configs applied on top.
    pub(super) values: watch::Sender<Arc<ConfigValues>>,
    /// The clock for record timestamps and periodic jobs.
    pub clock: SharedClock,
    /// The clock for connections and requests between nodes.
    pub(super) socket_clock: SharedClock,
    pub(super) metrics: Metrics,
    /// The signal that stops this node's tasks.
    pub shutdown: Shutdown,
    pub(super) iceberg_sink_factory: Option<IcebergSinkServiceFactory>,
    /// The data directory's file system, if it is in an object store.
    pub bucket: Option<Arc<ObjectStoreFs>>,
}

impl LocalNode {
    /// Returns the state of this node's disk. An object store counts as healthy, because its waits are for the network.
    pub(super) fn disk_health(&self) -> DiskHealth {
        if self.bucket.is_some() { DiskHealth::Healthy } else { self.disk.health() }
    }

    /// Returns the broker's current configs.
    pub fn values(&self) -> Arc<ConfigValues> {
        self.values.borrow().clone()
    }

    /// Returns a receiver of the broker's configs, which is notified when they change.
    pub fn watch_values(&self) -> watch::Receiver<Arc<ConfigValues>> {
        self.values.subscribe()
    }

    /// Returns how long a request between nodes may take (`request.timeout.ms`).
    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.values().get(key::REQUEST_TIMEOUT_MS)).unwrap_or(0))
    }

    /// Waits for the next whole second of the socket clock, or returns `None` if the node stops first. The checks that
    /// run every second share this tick, so that an idle node wakes once for all of them.
    pub(super) async fn next_tick(&self) -> Option<()> {
        let next_second = Duration::from_secs(self.socket_clock.monotonic().as_secs() + 1);
        self.shutdown.unless_begun(self.socket_clock.sleep_until(next_second)).await
    }

    /// Returns the epoch of this broker's registration; -1 before it is registered.
    pub(super) fn epoch(&self) -> i64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Returns whether this broker holds a valid lease, which means that the controller cannot have replaced it as a
    /// leader.
    pub(super) fn has_lease(&self) -> bool {
        self.lease.is_valid(self.socket_clock.monotonic())
    }

    /// Waits until clients should leave this broker, because its disk is stalled or it is handing over its partitions.
    pub async fn wait_to_release_clients(&self) {
        // This cannot fail, because the node owns the sender.
        let _ = self.releases_clients.subscribe().wait_for(|releases| *releases).await;
    }

    /// Waits for this broker's next turn to tell clients that a silent broker was fenced. Returns the offset to pass to
    /// [`Connection::needs_refresh`](crate::Connection::needs_refresh).
    pub async fn next_refresh_turn(&self) -> Offset {
        let mut turns = self.refresh_turns.subscribe();
        // This cannot fail, because the node owns the sender.
        let _ = turns.changed().await;
        *turns.borrow()
    }

    /// Returns how far this node's clock is ahead of the cluster's, in milliseconds; 0 if unknown.
    pub(super) fn clock_skew_ms(&self) -> i64 {
        let clock = &self.socket_clock;
        self.cluster_time.lock().skew_ms(clock.now(), clock.monotonic())
    }

    /// Stores the cluster's time from a heartbeat response, in which 0 means unknown.
    pub(super) fn update_cluster_time(&self, cluster_time_ms: Timestamp) {
        let clock = &self.socket_clock;
        let reading = NodeWallClockSample::new(cluster_time_ms, clock.monotonic());
        let interval = BrokerTimers::conservative(&self.values()).heartbeat_interval;
        self.cluster_time.lock().update(reading, clock.now(), interval);
    }

    /// Returns whether a listener serves clients, rather than being dedicated to traffic between nodes.
    pub fn is_for_clients(&self, listener: Listener, name: &str) -> bool {
        let has_others = || self.endpoints.get().is_some_and(|endpoints| endpoints.len() > 1);
        listener == Listener::Client && !(name.eq_ignore_ascii_case(&self.inter_broker_listener) && has_others())
    }
}
