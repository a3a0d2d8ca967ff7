//! The broker lifecycle: registration, heartbeats and controlled shutdown.
//!
//! ```text
//! registering  the broker registers at every startup, and receives a new broker epoch
//! fenced       it stays fenced until it has applied the metadata up to its registration, and so knows its partitions
//! serving      it sends a heartbeat to the controller every broker.heartbeat.interval.ms
//! stopping     in a controlled shutdown, it drains its partitions, and waits until other brokers lead them
//! ```
//! If the controller rejects the broker's epoch because the registration is outdated or missing, the broker registers
//! again. A broker whose disk is stalled asks to be fenced, because it cannot apply metadata about new partitions or
//! leaders. So does a broker whose metadata falls behind because its disk is full.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_common::disk_health::{DiskHealth, HUNG_AFTER};
use strandline_common::ids::{Offset, Uuid};
use strandline_config::broker as key;
use strandline_metadata::ApiError;
use strandline_metadata::plan::{self, NewBrokerRegistration};
use strandline_metadata::records::BrokerEndpoint;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::broker_heartbeat::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, ReplicaLogEnd, ReplicaRepair,
};
use strandline_protocol::messages::broker_registration::{
    BrokerRegistrationRequest, BrokerRegistrationResponse, Feature, Listener,
};
use strandline_replica::{CorruptReplica, ReplicaManager};
use strandline_security::nodes;
use tokio::sync::Notify;

use super::Broker;
use super::handover::LeaderDrains;
use super::leadership::LeaderRedirects;
use super::metadata::ClusterMetadata;
use super::node::LocalNode;
use super::partitions::LocalPartitions;
use super::peers::controller_channel::ControllerChannel;
use super::timers::BrokerTimers;
use super::{health, integrity};

/// The backoff between registration attempts, for example while the previous incarnation's session is still alive.
const REGISTRATION_BACKOFF: Duration = Duration::from_millis(100);
/// The heartbeat interval while the broker is fenced, draining or shutting down.
const FAST_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(20);
/// How long a broker waits for its own registration to appear in its metadata, before it asks to be fenced.
const METADATA_WAIT: Duration = Duration::from_millis(500);
/// The maximum heartbeat interval while the broker is slow, or one of its partitions needs recovery.
const RECOVERY_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// How long a stopping broker waits for a controller to respond. An election takes up to half a second, but no
/// controller remains if the whole cluster stops at the same time.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a stopping broker waits for other brokers to take over its partitions, including the drain.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
struct AwaitedOffset {
    offset: Offset,
    outdated_at: Duration,
}

/// The registration and heartbeat state of this broker incarnation.
#[derive(Debug)]
pub(super) struct BrokerLifecycle {
    node: Arc<LocalNode>,
    metadata: Arc<ClusterMetadata>,
    controller_channel: Arc<ControllerChannel>,
    replicas: Arc<ReplicaManager>,
    partitions: LocalPartitions,
    drains: LeaderDrains,
    /// Held while repair decisions for damaged replicas are being applied.
    repair_lock: Arc<tokio::sync::Mutex<()>>,
    incarnation_id: Uuid,
    /// Notified when the next heartbeat must be sent immediately.
    heartbeat_trigger: Notify,
    /// Whether this broker is stopping. Once set, every heartbeat requests a controlled shutdown.
    is_leaving: AtomicBool,
    /// Whether heartbeats report that the disk is full.
    is_disk_full: AtomicBool,
    /// Whether a partition needed recovery at the last heartbeat.
    is_recovering: AtomicBool,
    /// Whether the last response showed a handover that this broker has not applied yet.
    is_handing_over: AtomicBool,
    /// The metadata offset that this broker must apply before it renews a lapsed lease, and when it is outdated.
    awaited_offset: Mutex<Option<AwaitedOffset>>,
}

impl Broker {
    /// Registers the broker with the endpoints that clients connect to, and waits until it is unfenced and may lead
    /// partitions.
    ///
    /// # Errors
    /// The controller's error, or REQUEST_TIMED_OUT if no controller responds within
    /// `initial.broker.registration.timeout.ms`.
    pub fn join(&self, endpoints: Vec<BrokerEndpoint>) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            self.lifecycle.join(endpoints).await?;
            // With many partitions, the remaining steps can outlast the session.
            self.node.shutdown.spawn(self.lifecycle.clone().run_heartbeats());

            // The image is now at least as new as this incarnation's registration.
            self.partitions.detect_lost_records();
            self.partitions.set_strays_aside().await;
            self.metadata.mark_joined();

            // This also removes partitions that were reassigned before this startup.
            self.metadata.wait_until_published().await;
            self.partitions.recreate_lost_logs().await;
            self.health.count_strays().await;

            self.coordinators.load_all();
            self.coordinators.transactions.producer_ids.start_prefetching().await;
            Ok(())
        })
    }
}

impl BrokerLifecycle {
    pub(super) fn new(partitions: &LocalPartitions, controller_channel: Arc<ControllerChannel>) -> BrokerLifecycle {
        BrokerLifecycle {
            node: partitions.node.clone(),
            metadata: partitions.metadata.clone(),
            controller_channel,
            replicas: partitions.replicas.clone(),
            partitions: partitions.clone(),
            drains: LeaderDrains::new(partitions.clone()),
            repair_lock: Arc::default(),
            incarnation_id: Uuid::random(),
            heartbeat_trigger: Notify::new(),
            is_leaving: AtomicBool::new(false),
            is_disk_full: AtomicBool::new(partitions.disk_space.was_full()),
            is_recovering: AtomicBool::new(false),
            is_handing_over: AtomicBool::new(false),
            awaited_offset: Mutex::default(),
        }
    }

    /// Registers the broker and waits until it is unfenced.
    async fn join(&self, endpoints: Vec<BrokerEndpoint>) -> Result<(), ApiError> {
        // A broker joins only once, so the endpoints are never replaced.
        let _ = self.node.endpoints.set(endpoints);
        let timeout_ms = self.node.values().get(key::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS);
        let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));

        let joining = async {
            self.register().await?;
            // The registration itself can unfence the broker, which then serves before its first heartbeat.
            self.node.lease.renew(self.node.socket_clock.monotonic() + self.session_timeout());
            self.until_unfenced().await
        };

        tokio::select! {
            joined = joining => joined,
            () = self.node.socket_clock.sleep(timeout) => {
                let cause =
                    self.controller_channel.last_failure().map(|error| format!(" ({error})")).unwrap_or_default();
                let message = format!("no controller registered broker {} within {timeout:?}: check whether a majority \
                                        of the voters is running and reachable{cause}", self.node.id);
                Err(ApiError::new(ErrorCode::REQUEST_TIMED_OUT, message))
            }
        }
    }

    /// Registers this broker with the controller, retrying until it is accepted or rejected.
    async fn register(&self) -> Result<(), ApiError> {
        let request = self.registration_request();
        let is_not_controller =
            |response: &BrokerRegistrationResponse| response.error_code == ErrorCode::NOT_CONTROLLER;
        let mut is_logged = false;

        loop {
            match self.controller_channel.send_or_report(&request, is_not_controller).await {
                Ok(response) => match response.error_code {
                    ErrorCode::NONE => {
                        self.node.epoch.store(response.broker_epoch, Ordering::Release);
                        self.replicas.set_broker_epoch(response.broker_epoch);
                        return Ok(());
                    }
                    // The controller may not know yet that this broker's previous incarnation has exited.
                    ErrorCode::DUPLICATE_BROKER_REGISTRATION => {
                        if !std::mem::replace(&mut is_logged, true) {
                            tracing::warn!(
                                "a broker with this node.id still has a session: waiting for it to expire. After a \
                                 crash, this takes up to broker.session.timeout.ms; if that broker is still running, \
                                 use a different node.id"
                            );
                        }
                    }
                    code => return Err(self.registration_error(code)),
                },
                Err(code @ ErrorCode::NOT_CONTROLLER) => {
                    return Err(ApiError::new(code, "the broker is stopping"));
                }
                Err(_) => {}
            }
            self.node.socket_clock.sleep(REGISTRATION_BACKOFF).await;
        }
    }

    fn registration_request(&self) -> BrokerRegistrationRequest {
        let mut endpoints = self.node.endpoints.get().cloned().unwrap_or_default();
        // The controller probes the first endpoint, because a dedicated controller cannot know the listener's name.
        endpoints.sort_by_key(|endpoint| !endpoint.name.eq_ignore_ascii_case(&self.node.inter_broker_listener));
        let mut registration = NewBrokerRegistration::at(self.node.id, endpoints, self.node.directory_id);
        registration.features.push(plan::min_in_sync_feature(&self.node.properties));

        let listeners = registration.endpoints.into_iter().map(|endpoint| Listener {
            name: endpoint.name,
            host: endpoint.host,
            port: endpoint.port,
            security_protocol: endpoint.security_protocol,
        });
        let features = registration.features.into_iter().map(|feature| Feature {
            name: feature.name,
            min_supported_version: feature.min_supported_version,
            max_supported_version: feature.max_supported_version,
        });
        // Before this process has registered (epoch -1), the previous epoch comes from the data directory.
        let previous_broker_epoch = match self.node.epoch() {
            -1 => self.replicas.dir().previous_broker_epoch().unwrap_or(-1),
            epoch => epoch,
        };

        BrokerRegistrationRequest {
            broker_id: registration.id,
            cluster_id: self.node.cluster_id.clone(),
            incarnation_id: self.incarnation_id,
            listeners: listeners.collect(),
            features: features.collect(),
            rack: self.node.rack.clone(),
            log_dirs: registration.log_dirs,
            previous_broker_epoch,
            has_lost_logs: self.node.epoch() < 0 && self.replicas.has_lost_logs(),
            is_cordoned: !self.node.properties.get(key::CORDONED_LOG_DIRS).is_empty(),
            ..Default::default()
        }
    }

    /// Explains why the controller rejected the registration with `code`.
    fn registration_error(&self, code: ErrorCode) -> ApiError {
        let id = self.node.id;
        if code != ErrorCode::CLUSTER_AUTHORIZATION_FAILED {
            return ApiError::new(code, format!("the controller rejected broker {id}: {code}"));
        }

        let nodes::ControllerLogin { principal, listener } = nodes::controller_login(&self.node.properties);
        let user =
            principal.map_or_else(|| "the user of its certificate or ticket".to_owned(), |user| user.to_string());
        let message = format!(
            "the controller rejected broker {id}, which is {user} at listener {listener}: it needs CLUSTER_ACTION on \
             the cluster, so add it to super.users"
        );
        ApiError::new(code, message)
    }

    /// Sends heartbeats until the broker is unfenced and has applied that change itself.
    async fn until_unfenced(&self) -> Result<(), ApiError> {
        let id = self.node.id;
        let first_heartbeat_at = self.node.socket_clock.monotonic() + METADATA_WAIT.min(self.session_timeout() / 4);

        // Track the controller's last response, which is newer than this node's image.
        let mut is_fenced = false;
        loop {
            let registration = self.metadata.read(|image| image.broker(id).map(|broker| (broker.epoch, broker.fenced)));
            match registration.filter(|(epoch, _)| *epoch == self.node.epoch()) {
                Some((_, false)) if !is_fenced => return Ok(()),
                // The image lacks this registration, and a heartbeat would ask to be fenced, so wait briefly for it.
                None if self.node.socket_clock.monotonic() < first_heartbeat_at => {}
                _ => is_fenced = self.heartbeat().await?.is_fenced,
            }
            self.node.socket_clock.sleep(FAST_HEARTBEAT_INTERVAL).await;
        }
    }

    /// Sends one heartbeat to the active controller. Registers again if the response requires it.
    async fn heartbeat(&self) -> Result<BrokerHeartbeatResponse, ApiError> {
        let want_shut_down = self.is_leaving.load(Ordering::Acquire);
        let id = self.node.id;
        let epoch = self.node.epoch();
        let has_own_registration =
            self.metadata.read(|image| image.broker(id).is_some_and(|broker| broker.epoch == epoch));
        if has_own_registration {
            self.partitions.detect_lost_records();
        }

        let damaged = self.replicas.damaged();
        let slowness = self.node.slowness.lock().clone();
        let request = BrokerHeartbeatRequest {
            broker_id: id,
            broker_epoch: epoch,
            current_metadata_offset: self.metadata.published_offset(),
            // Ask to be fenced if the image lacks this registration, the disk has stalled, or the disk is full and this
            // broker's metadata has fallen behind.
            want_fence: !has_own_registration || self.is_disk_hung() || self.reports_full() && self.is_behind(),
            is_full: self.reports_full(),
            want_shut_down,
            damaged_replicas: damaged.iter().map(|replica| integrity::encode_report(replica.report())).collect(),
            reports_log_ends: true,
            log_ends: if has_own_registration { self.log_ends() } else { Vec::new() },
            time_ms: self.node.socket_clock.now(),
            session_timeout_ms: if self.metadata.has_other_brokers() {
                self.timers().registered_session_ms()
            } else {
                0
            },
            slowness: slowness.cause,
            has_stuck_write: slowness.has_stuck_write,
            is_disk_busy: slowness.is_disk_busy,
            completed_drains: Some(self.drains.completed(slowness.has_stuck_write)),
            ..Default::default()
        };

        // Give up the lease first, because the controller may elect other leaders as soon as it gets the request.
        if request.want_fence {
            self.node.lease.revoke();
        }

        let is_local = self.metadata.is_active_controller();
        let sent_at = self.node.socket_clock.monotonic();
        let is_not_controller = |response: &BrokerHeartbeatResponse| response.error_code == ErrorCode::NOT_CONTROLLER;
        let response = self.controller_channel.send_or_report(&request, is_not_controller).await;
        let response = response.map_err(|code| ApiError::new(code, "no controller responded to a heartbeat"))?;

        match response.error_code {
            ErrorCode::NONE => {
                self.start_repairs(damaged, &response.repairs);
                if self.drains.update(&response, sent_at + self.session_timeout()) {
                    // Most partitions are drained as soon as they stop appending.
                    self.trigger_heartbeat();
                }
                self.update_handover(&response);
                self.update_lease(&response, sent_at, is_local);
                self.update_cluster_time(&response);
                self.refresh_clients(&response);
                Ok(response)
            }
            ErrorCode::STALE_BROKER_EPOCH | ErrorCode::BROKER_ID_NOT_REGISTERED if !want_shut_down => {
                self.node.lease.revoke();
                tracing::warn!(
                    code = %response.error_code,
                    "the controller does not recognize this registration: registering again"
                );
                self.register().await?;
                Ok(response)
            }
            code => Err(ApiError::new(code, format!("a heartbeat was rejected: {code}"))),
        }
    }

    /// Applies the controller's repair decisions in a separate task, so that a slow disk does not delay heartbeats.
    fn start_repairs(&self, damaged: Vec<CorruptReplica>, repairs: &[ReplicaRepair]) {
        if damaged.is_empty() {
            return;
        }
        let Ok(permit) = self.repair_lock.clone().try_lock_owned() else { return };

        let partitions = self.partitions.clone();
        let repairs = repairs.to_vec();
        self.node.shutdown.spawn(async move {
            let shutdown = partitions.node.shutdown.clone();
            shutdown.blocking(move || partitions.repair(&damaged, &repairs)).await;
            drop(permit);
        });
    }

    /// Returns the timers of this broker's session. A cluster's only broker cannot be replaced, so it gains nothing
    /// from frequent heartbeats.
    fn timers(&self) -> BrokerTimers {
        let values = self.node.values();
        if self.metadata.has_other_brokers() {
            BrokerTimers::from_config(&values)
        } else {
            BrokerTimers::conservative(&values)
        }
    }

    fn session_timeout(&self) -> Duration {
        self.timers().session_timeout
    }

    /// Renews or revokes the lease after a heartbeat response. `is_local` is set if this node sent the heartbeat to
    /// itself.
    fn update_lease(&self, response: &BrokerHeartbeatResponse, sent_at: Duration, is_local: bool) {
        // After a controlled shutdown, the metadata already names the new leaders.
        if response.should_shut_down {
            return;
        }
        self.node.lease.set_fencing_confirmed(response.is_fenced);
        if response.is_fenced {
            *self.awaited_offset.lock() = None;
            return self.node.lease.revoke();
        }

        let contact = self.metadata.controller.contact();
        // A heartbeat to itself does not prove that this node is still the active controller.
        if is_local && !self.node.lease.may_renew_itself(contact.age, self.node.socket_clock.monotonic()) {
            return;
        }

        if !self.has_applied_leader_changes(response, sent_at) {
            return;
        }

        // Stale metadata shortens the lease, because a controller of an earlier release reports no offset.
        let remaining = self.session_timeout().saturating_sub(contact.metadata_age);
        self.node.lease.renew(sent_at + remaining);
        if self.node.has_lease() {
            *self.node.leader_redirects.lock() = LeaderRedirects::default();
        }
    }

    /// Returns whether this broker has applied every leader change from the time when it had no lease. A broker can be
    /// fenced and unfenced before it learns which partitions it lost.
    fn has_applied_leader_changes(&self, response: &BrokerHeartbeatResponse, sent_at: Duration) -> bool {
        let now = self.node.socket_clock.monotonic();
        let outdated_at = sent_at + self.session_timeout();
        let mut awaited = self.awaited_offset.lock();

        // A starting broker applies all metadata before it serves clients.
        if self.metadata.has_joined() && !self.node.lease.is_unexpired(now) {
            // A broker may always trail a busy controller, so keep the first offset until another fencing is possible.
            awaited.take_if(|awaited| now >= awaited.outdated_at);
            let offset = awaited.get_or_insert(AwaitedOffset { offset: response.metadata_offset, outdated_at }).offset;
            if !self.metadata.has_published(offset) {
                return false;
            }
        }
        *awaited = None;
        true
    }

    /// Applies the controller's decision about which slow broker steps aside.
    fn update_handover(&self, response: &BrokerHeartbeatResponse) {
        let slow_broker = Some(response.slow_broker_id).filter(|id| *id >= 0);
        self.replicas.set_stepped_aside(slow_broker);

        // A slow disk also delays the metadata, so this broker may not know yet which partitions it has lost.
        let awaits_metadata =
            slow_broker == Some(self.node.id) && !self.metadata.has_published(response.handover_offset);
        let is_handing_over = awaits_metadata || self.drains.has_given_up();
        self.is_handing_over.store(is_handing_over, Ordering::Relaxed);
        self.node.lease.set_handing_over(is_handing_over);
        self.update_client_release();
    }

    /// Closes the connections of librdkafka clients, if it is this broker's [turn](crate::client_refresh).
    fn refresh_clients(&self, response: &BrokerHeartbeatResponse) {
        if response.fencing_offset == 0 || !self.node.values().get(key::SLOW_BROKER_DETECTION_ENABLE) {
            return;
        }

        let previous_offset = self.node.refresh_turns.send_replace(response.fencing_offset);
        if previous_offset != response.fencing_offset {
            tracing::info!("a silent broker was fenced: closing librdkafka's connections, so that it stops waiting");
        }
    }

    fn update_client_release(&self) {
        let releases =
            *self.node.is_disk_hung.borrow() || self.is_handing_over.load(Ordering::Relaxed) && self.is_slow();
        self.node.releases_clients.send_if_modified(|current| std::mem::replace(current, releases) != releases);
    }

    fn is_slow(&self) -> bool {
        self.node.slowness.lock().cause.is_some()
    }

    fn update_cluster_time(&self, response: &BrokerHeartbeatResponse) {
        // Keep the last reading while the peers are down, or until a new controller has heard from them.
        if response.cluster_time_ms != 0 || !self.metadata.has_other_brokers() {
            self.node.update_cluster_time(response.cluster_time_ms);
        }
    }

    /// Returns whether heartbeats report that the disk is full.
    fn reports_full(&self) -> bool {
        self.is_disk_full.load(Ordering::Relaxed)
    }

    /// Sets whether the disk is full, and reports any change immediately.
    pub(super) fn report_full(&self, is_full: bool) {
        if self.is_disk_full.swap(is_full, Ordering::Relaxed) != is_full {
            self.trigger_heartbeat();
        }
    }

    /// Returns whether this node is in contact with the quorum but has fallen too far behind in applying metadata.
    fn is_behind(&self) -> bool {
        let contact = self.metadata.controller.contact();
        contact.lag > 0 && contact.metadata_age.saturating_sub(contact.age) > health::max_age(&self.node.values())
    }

    /// Returns whether this broker must be fenced because its disk hangs. An active controller whose metadata log is
    /// affected could not record its own fencing.
    fn is_disk_hung(&self) -> bool {
        let may_be_fenced = if self.metadata.controller.is_waiting_for_disk() {
            !self.metadata.is_active_controller()
        } else {
            self.metadata.read(|image| image.live_brokers().any(|broker| broker.id != self.node.id))
        };
        let is_hung = may_be_fenced && self.node.disk_health() == DiskHealth::Hung;

        let has_changed = self.node.is_disk_hung.send_if_modified(|hung| std::mem::replace(hung, is_hung) != is_hung);
        if has_changed && is_hung {
            let seconds = HUNG_AFTER.as_secs();
            tracing::error!("a disk write has not completed after {seconds} s: this broker is fenced until it does");
        }
        self.update_client_release();
        is_hung
    }

    /// Returns the log ends of this broker's leaderless partitions.
    fn log_ends(&self) -> Vec<ReplicaLogEnd> {
        let leaderless = self.metadata.read(|image| plan::leaderless(image, self.node.id));
        self.is_recovering.store(leaderless.iter().any(|partition| partition.needs_recovery), Ordering::Relaxed);
        let ends = leaderless.iter().map(|partition| self.replicas.log_end(partition)).map(|end| ReplicaLogEnd {
            topic_id: end.topic_id,
            partition_index: end.partition,
            current_leader_epoch: end.leader_epoch,
            last_epoch: end.last_epoch,
            end_offset: end.offset,
            is_estimate: end.is_estimate,
        });
        ends.collect()
    }

    async fn run_heartbeats(self: Arc<Self>) {
        loop {
            let usual_interval = self.timers().heartbeat_interval.max(Duration::from_millis(1));
            // A fenced broker sends heartbeats faster, so that it is unfenced sooner.
            let is_fenced = self.metadata.read(|image| image.broker(self.node.id).is_none_or(|broker| broker.fenced));
            let mut interval = if is_fenced { FAST_HEARTBEAT_INTERVAL } else { usual_interval };
            let awaits_handover = self.is_slow() || self.is_handing_over.load(Ordering::Relaxed);
            if self.awaited_offset.lock().is_some() || self.drains.has_requests() {
                interval = FAST_HEARTBEAT_INTERVAL;
            } else if awaits_handover || self.is_recovering.load(Ordering::Relaxed) {
                interval = interval.min(RECOVERY_HEARTBEAT_INTERVAL);
            }

            let mut leader = self.metadata.controller.leader();
            leader.mark_unchanged();
            tokio::select! {
                () = self.node.socket_clock.sleep(interval) => {}
                () = self.heartbeat_trigger.notified() => {}
                // Send a heartbeat to a new controller immediately. This also gives it a connection whose loss it can
                // detect.
                changed = leader.changed() => if changed.is_err() { return },
                () = self.node.shutdown.begun() => return,
            }

            if let Err(refusal) = self.heartbeat().await {
                tracing::debug!(%refusal, "a heartbeat failed");
            }
        }
    }

    /// Triggers the next heartbeat immediately, to report a change to the controller.
    pub(super) fn trigger_heartbeat(&self) {
        self.heartbeat_trigger.notify_one();
    }

    /// Performs a controlled shutdown: drains this broker's partitions, asks the controller to move them, and waits until
    /// other brokers lead them. Gives up after ten seconds, or if no controller responds within the time that an
    /// election takes. Does nothing if there is no other broker.
    pub(super) async fn controlled_shutdown(&self) {
        let id = self.node.id;
        let has_others = self.metadata.read(|image| image.live_brokers().any(|broker| broker.id != id));
        if self.node.epoch() < 0 || !has_others {
            return;
        }

        let handing_over = async {
            self.drains.drain_all().await;
            self.is_leaving.store(true, Ordering::Release);
            self.request_shutdown().await;
        };
        tokio::select! {
            () = handing_over => {}
            () = self.node.socket_clock.sleep(HANDOVER_TIMEOUT) => {
                tracing::warn!(
                    "no broker took over within {HANDOVER_TIMEOUT:?}: stopping without handing over leadership"
                );
            }
        }
    }

    /// Sends heartbeats until the controller allows this broker to shut down, rejects a heartbeat or stops responding.
    async fn request_shutdown(&self) {
        loop {
            let result = tokio::select! {
                result = self.heartbeat() => result,
                () = self.node.socket_clock.sleep(ELECTION_TIMEOUT) => {
                    tracing::warn!(
                        "no controller responded within {ELECTION_TIMEOUT:?}: stopping without handing over leadership"
                    );
                    return;
                }
            };

            match result {
                Ok(response) if response.should_shut_down => return,
                Ok(_) => {}
                Err(refusal) => {
                    tracing::warn!(
                        %refusal,
                        "the controller rejected the shutdown: stopping without handing over leadership"
                    );
                    return;
                }
            }
            self.node.socket_clock.sleep(FAST_HEARTBEAT_INTERVAL).await;
        }
    }
}
