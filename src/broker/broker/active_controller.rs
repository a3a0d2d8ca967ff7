//! The active controller's background tasks: fencing dead brokers, restoring preferred leaders, and completing
//! reassignments.
//!
//! ```text
//! a heartbeat arrives       the broker's session is renewed
//! the session times out     the broker is fenced, and its partitions get new leaders. The controller first reads any
//!                           heartbeats queued in its sockets, and ignores time during which it was itself suspended
//! the connection breaks     only a hint: the controller probes the broker's port. If the host refuses the
//!                           connection, the process has exited (a clean stop or kill -9), and the broker is fenced
//!                           immediately. If the port is open or the probe gets no response, the network may have
//!                           failed: the controller retries until a heartbeat arrives or the session expires
//! the address may be stale  a refused connection counts only after the broker has also missed a heartbeat
//! no broker gets through    the controller resigns if the other voters report that brokers are alive
//! ```
//! Every `leader.imbalance.check.interval.seconds`, leadership moves back to each partition's preferred leader (the
//! first replica) if that replica is in sync (`auto.leader.rebalance.enable`). If a partition has no available in-sync
//! replica and its topic sets `unclean.leader.election.enable`, any available replica becomes the leader, even if it is
//! missing records.
//!
//! These tasks run only while this node is the active controller. The controller does not track its own heartbeats, so
//! a jump of its clock cannot fence it.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::{NodeId, Offset, Timestamp};
use strandline_config::ConfigValues;
use strandline_config::broker as key;
use strandline_config::topic as topic_key;
use strandline_controller::MetadataUpdate;
use strandline_controller::sessions::BrokerSessions;
use strandline_metadata::image::EndpointImage;
use strandline_metadata::plan::{
    CorruptReplicaReport, CorruptReplicaReports, ReplicaRepairAction, ReportedReplicaLogEnd, ReportedReplicaLogEnds,
};
use strandline_metadata::{MetadataImage, MetadataRecord, ResourceType, plan};
use tokio::sync::Notify;

use super::Connection;
use super::client_refresh::schedule::RefreshSchedule;
use super::clock_skew::ClockSkewTracker;
use super::handover::Handovers;
use super::metadata::ClusterMetadata;
use super::node::LocalNode;
use super::peers::broker_channel::InterBrokerChannel;
use super::peers::probe;
use super::slow_brokers::handover::SlowBrokerHandover;
use super::timers::{self, BrokerTimers};

/// The maximum number of leader changes in one batch, as in Apache Kafka. Clients must discover every change.
const MAX_ELECTIONS_PER_BATCH: usize = 1_000;

/// The backoff between attempts to fence a broker.
const FENCING_BACKOFF: Duration = Duration::from_millis(100);

/// The interval between probes of a broker that may be dead. Probing stops when a heartbeat arrives.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// A wakeup this late means that the controller itself was suspended (SIGSTOP, a debugger, swapping), so heartbeats may
/// be queued in its sockets.
const SUSPENSION_THRESHOLD: Duration = Duration::from_millis(50);

/// A suspension that is at least this long is logged.
const MIN_LOGGED_SUSPENSION: Duration = Duration::from_secs(1);

/// How long the controller keeps reading queued heartbeats before it expires a session.
const EXPIRY_GRACE_PERIOD: Duration = Duration::from_millis(100);

/// The active controller's background tasks, and the broker sessions that it tracks while this node is active.
#[derive(Debug)]
pub(super) struct ActiveController {
    pub(super) node: Arc<LocalNode>,
    pub(super) metadata: Arc<ClusterMetadata>,
    broker_channel: Arc<InterBrokerChannel>,
    sessions: Mutex<BrokerSessions>,
    /// The address from which each broker sent its last heartbeat.
    heartbeat_sources: Mutex<HashMap<NodeId, IpAddr>>,
    /// Notified when the earliest session deadline may have moved earlier.
    deadline: Notify,
    /// The reported log ends of leaderless partitions. Lock this after the metadata image, never before it.
    pub(super) log_ends: Arc<Mutex<ReportedReplicaLogEnds>>,
    /// The reported corrupt replicas. Lock this after the metadata image, never before it.
    corrupt_replicas: Arc<Mutex<CorruptReplicaReports>>,
    pub(super) clock_skew: Mutex<ClockSkewTracker>,
    pub(super) handovers: Arc<Handovers>,
    pub(super) slow_brokers: Arc<SlowBrokerHandover>,
    /// The brokers with a full disk whose handover is in progress.
    leaving_full_disks: Arc<Mutex<HashSet<NodeId>>>,
    /// Lock this after the metadata image, never before it.
    refresh_schedule: Mutex<RefreshSchedule>,
}

/// Starts the task that monitors the brokers whenever this node is the active controller.
pub(super) fn start(controller: &Arc<ActiveController>) {
    let controller = controller.clone();
    let shutdown = controller.node.shutdown.clone();

    shutdown.clone().spawn(async move {
        let mut leader = controller.metadata.controller.leader();
        loop {
            let is_active = leader.borrow_and_update().is_us;
            let changed = tokio::select! {
                () = controller.run_while_active(), if is_active => return,
                changed = leader.changed() => changed,
                () = shutdown.begun() => return,
            };
            if changed.is_err() {
                return;
            }
        }
    });
}

impl ActiveController {
    pub(super) fn new(metadata: Arc<ClusterMetadata>, broker_channel: Arc<InterBrokerChannel>) -> ActiveController {
        let handovers = Handovers::new(metadata.clone());
        ActiveController {
            node: metadata.node.clone(),
            slow_brokers: SlowBrokerHandover::new(metadata.clone(), handovers.clone()),
            handovers,
            leaving_full_disks: Arc::default(),
            metadata,
            broker_channel,
            sessions: Mutex::default(),
            heartbeat_sources: Mutex::default(),
            deadline: Notify::new(),
            log_ends: Arc::default(),
            corrupt_replicas: Arc::default(),
            clock_skew: Mutex::default(),
            refresh_schedule: Mutex::default(),
        }
    }

    /// Runs the active controller's background tasks until the future is dropped.
    async fn run_while_active(self: &Arc<Self>) {
        // State from this node's previous term as the active controller is stale.
        *self.corrupt_replicas.lock() = CorruptReplicaReports::default();
        self.heartbeat_sources.lock().clear();
        *self.refresh_schedule.lock() = RefreshSchedule::default();

        let timers = BrokerTimers::from_config(&self.node.values());
        let max_silence = timers.missed_heartbeat_time().max(timers.session_timeout / 2);
        tokio::join!(
            self.metadata.controller.resign_when_unreachable(max_silence),
            self.monitor_broker_sessions(),
            self.balance_leaders(),
            self.handovers.complete_reassignments(),
            self.elect_unclean_leaders(),
            self.metadata.apply_replication_defaults(),
            self.metadata.remove_expired_tokens()
        );
    }

    /// Returns the session timeout of a broker.
    fn session_timeout(&self, id: NodeId) -> Duration {
        let registered_ms = self.metadata.read(|image| image.broker(id).map_or(0, |broker| broker.session_timeout_ms));
        timers::session_timeout_for(&self.node.values(), registered_ms)
    }

    /// Runs an unclean election as soon as a partition has no clean candidate, if its topic allows that.
    async fn elect_unclean_leaders(&self) {
        let mut updates = self.metadata.controller.subscribe();
        while let Some(applied) = updates.recv().await {
            let mut may_need_election = may_need_elections(&applied);
            while let Ok(applied) = updates.try_recv() {
                may_need_election |= may_need_elections(&applied);
            }
            while may_need_election && self.run_unclean_elections().await {}
        }
    }

    /// Runs one batch of unclean elections. Returns whether more may be needed.
    async fn run_unclean_elections(&self) -> bool {
        let values = self.node.values();
        let decide = move |image: &MetadataImage| {
            let allows = |topic: &str| allows_unclean_election(image, &values, topic);
            let records = plan::elect_unclean(image, allows, MAX_ELECTIONS_PER_BATCH);
            Ok((records.len(), records))
        };

        match self.metadata.change(decide).await {
            Ok(0) => false,
            Ok(count) => {
                tracing::warn!(
                    partitions = count,
                    "elected leaders that may lack records (unclean.leader.election.enable)"
                );
                count == MAX_ELECTIONS_PER_BATCH
            }
            Err(refusal) => {
                tracing::warn!(%refusal, "could not elect replicas that are out of sync");
                false
            }
        }
    }

    /// Records the log ends from a broker's heartbeat, and elects the replica with the longest log for each partition
    /// that needs recovery.
    pub(super) async fn recover_partitions(&self, broker: (NodeId, i64), ends: Vec<ReportedReplicaLogEnd>) {
        let now = self.node.socket_clock.monotonic();
        let log_ends = self.log_ends.clone();
        let (id, epoch) = broker;
        self.metadata.read(|image| log_ends.lock().report(image, id, epoch, &ends, now));

        // A replica with a longer log may still be starting, and its records are lost if the election does not wait.
        let max_wait = BrokerTimers::conservative(&self.node.values()).session_timeout;
        let elect = move |image: &MetadataImage| log_ends.lock().elect(image, id, max_wait, now);
        // Most heartbeats elect nothing, so they need not queue behind other metadata changes.
        if self.metadata.read(|image| elect(image).is_empty()) {
            return;
        }

        let decide = move |image: &MetadataImage| {
            let records = elect(image);
            Ok((records.len(), records))
        };
        match self.metadata.change(decide).await {
            Ok(0) => {}
            Ok(partitions) => {
                tracing::warn!(partitions, "no replica shut down cleanly: elected the replicas with the longest logs")
            }
            Err(refusal) => tracing::debug!(%refusal, "could not elect the longest logs"),
        }
    }

    /// Records a broker's corrupt replicas, moves leadership away from them, and returns a repair action for each.
    pub(super) async fn plan_repairs(
        &self,
        id: NodeId,
        reports: Vec<CorruptReplicaReport>,
    ) -> Vec<ReplicaRepairAction> {
        let corrupt_replicas = self.corrupt_replicas.clone();
        corrupt_replicas.lock().update(id, &reports);

        let (actions, records) = self.metadata.read(|image| corrupt_replicas.lock().plan(image, id, &reports));
        if records.is_empty() {
            return actions;
        }

        // Plan again, because the metadata may change before this change gets its turn.
        let decide = move |image: &MetadataImage| Ok(corrupt_replicas.lock().plan(image, id, &reports));
        self.metadata.change(decide).await.unwrap_or_else(|refusal| {
            // The next heartbeat tries again.
            tracing::debug!(broker = id, %refusal, "could not take damaged replicas out of service");
            Vec::new()
        })
    }

    /// Records whether a broker's disk is full. If so, moves its partitions to replicas that have free space.
    pub(super) async fn record_disk_state(&self, id: NodeId, is_full: bool) {
        let report = move |image: &MetadataImage| plan::report_disk_state(image, id, is_full);
        if self.metadata.read(report).is_some()
            && let Err(refusal) = self.metadata.change(move |image| Ok(((), Vec::from_iter(report(image))))).await
        {
            // The next heartbeat tries again.
            return tracing::debug!(broker = id, %refusal, "could not record the state of a broker's disk");
        }

        let has_partitions_to_move = self.metadata.read(|image| !plan::leave_full_disk(image, id).is_empty());
        if !has_partitions_to_move || !self.leaving_full_disks.lock().insert(id) {
            return;
        }
        let handing_over = self.handovers.hand_over(move |image| ((), plan::leave_full_disk(image, id)));
        let leaving_full_disks = self.leaving_full_disks.clone();
        self.node.shutdown.spawn(async move {
            if let Err(refusal) = handing_over.await {
                // The next heartbeat tries again.
                tracing::debug!(broker = id, %refusal, "could not move partitions away from a full disk");
            }
            leaving_full_disks.lock().remove(&id);
        });
    }

    /// Periodically moves leadership back to preferred leaders.
    async fn balance_leaders(&self) {
        let values = self.node.values();
        if !values.get(key::AUTO_LEADER_REBALANCE_ENABLE) {
            return;
        }

        let seconds = values.get(key::LEADER_IMBALANCE_CHECK_INTERVAL_SECONDS);
        let interval = Duration::from_secs(u64::try_from(seconds).unwrap_or(u64::MAX));
        loop {
            self.node.socket_clock.sleep(interval).await;
            // Leadership must not return to a slow broker that has stayed in an ISR.
            while self.slow_brokers.current_handover().is_none() && self.elect_preferred_leaders().await {}
        }
    }

    /// Runs one batch of preferred leader elections. Returns whether more may be needed.
    async fn elect_preferred_leaders(&self) -> bool {
        let plan = |image: &MetadataImage| {
            let records = plan::prefer_leaders(image, MAX_ELECTIONS_PER_BATCH);
            (records.len(), records)
        };
        match self.handovers.hand_over(plan).await {
            Ok(outcome) if outcome.result > 0 && outcome.is_complete() => {
                tracing::info!(partitions = outcome.result, "elected preferred leaders");
                outcome.result == MAX_ELECTIONS_PER_BATCH
            }
            Ok(_) => false,
            Err(refusal) => {
                tracing::warn!(%refusal, "could not elect preferred leaders");
                false
            }
        }
    }

    /// Monitors the sessions of the brokers.
    async fn monitor_broker_sessions(self: &Arc<Self>) {
        let mut live: Vec<NodeId> = self.metadata.read(|image| image.live_brokers().map(|broker| broker.id).collect());
        live.retain(|id| *id != self.node.id);
        let timeouts: Vec<_> = live.iter().map(|id| (*id, self.session_timeout(*id))).collect();
        let now = self.node.socket_clock.monotonic();
        let predecessor = self.metadata.controller.take_predecessor();

        {
            let mut sessions = self.sessions.lock();
            sessions.reset(timeouts, now);
            // The previous active controller has already been silent for a while, so its session expires sooner.
            if let Some(predecessor) = predecessor {
                sessions.silent_for(predecessor.id, predecessor.silence);
            }
        }

        // Some brokers may have died together with the previous controller.
        for id in live {
            self.probe_soon(id, predecessor.is_some_and(|predecessor| predecessor.id == id));
        }

        loop {
            let checked_at = self.node.socket_clock.monotonic();
            let next_check = self.sessions.lock().next_check(checked_at);
            let due = async {
                match next_check {
                    Some(at) => self.node.socket_clock.sleep(at.saturating_sub(checked_at)).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = due => {}
                () = self.deadline.notified() => {}
            }

            let now = self.record_wakeup(next_check);
            if self.sessions.lock().next_deadline().is_none_or(|at| now < at) {
                continue;
            }

            // Heartbeats that have arrived but are still queued get a chance to renew their sessions.
            self.node.socket_clock.sleep(EXPIRY_GRACE_PERIOD).await;
            self.record_wakeup(Some(now + EXPIRY_GRACE_PERIOD));
            let expired = self.sessions.lock().take_expired(now);
            for id in expired {
                tracing::warn!(broker = id, "fencing a broker: no heartbeat within broker.session.timeout.ms");
                let controller = self.clone();
                // Fence in a separate task. Otherwise, the delay would look like a suspension of this loop.
                self.node.shutdown.spawn(async move { controller.fence_silent_broker(id).await });
            }
        }
    }

    /// Returns the current time after a sleep until `due`. If the wakeup is very late, the delay is not counted against
    /// any session.
    fn record_wakeup(&self, due: Option<Duration>) -> Duration {
        let now = self.node.socket_clock.monotonic();
        let late = due.map_or(Duration::ZERO, |due| now.saturating_sub(due));
        if late >= SUSPENSION_THRESHOLD {
            self.sessions.lock().extend_after_pause(late, now);
            self.metadata.controller.note_pause(late);
        }
        if late >= MIN_LOGGED_SUSPENSION {
            tracing::warn!(?late, "this process was paused: broker sessions are extended by that time");
        }
        now
    }

    /// Records that a broker has reached this node, whatever the outcome of its request.
    pub(super) fn note_contact(&self, id: NodeId) {
        if id != self.node.id {
            self.metadata.controller.note_broker_contact();
        }
    }

    /// Records a broker's heartbeat, and the connection on which it arrived.
    pub(super) fn note_heartbeat(&self, id: NodeId, connection: &Connection) {
        if id == self.node.id {
            return;
        }
        connection.heartbeat_broker_id.store(id, std::sync::atomic::Ordering::Relaxed);
        self.heartbeat_sources.lock().insert(id, connection.peer.ip());
        let timeout = self.session_timeout(id);
        self.sessions.lock().renew(id, timeout, self.node.socket_clock.monotonic());
        self.deadline.notify_one();
    }

    /// Returns the median of this node's clock and the reported clocks, or `None` if no other node has reported one.
    pub(super) fn cluster_time(&self) -> Option<Timestamp> {
        let now = self.node.socket_clock.monotonic();
        let mut clocks = self.clock_skew.lock();
        clocks.report(self.node.id, self.node.socket_clock.now(), now);
        clocks.median(now)
    }

    /// Returns whether a broker must wait for its current session to end before it registers again.
    pub(super) fn holds_session(&self, id: NodeId) -> bool {
        self.sessions.lock().blocks_registration(id, self.node.socket_clock.monotonic())
    }

    /// Ends a broker's session: no more heartbeats are expected.
    pub(super) fn end_session(&self, id: NodeId) {
        self.sessions.lock().end(id);
    }

    /// Handles a closed connection. If it carried a broker's heartbeats, probes whether that broker is dead.
    pub(super) fn handle_disconnect(self: &Arc<Self>, connection: &Connection) {
        let id = connection.heartbeat_broker_id.load(std::sync::atomic::Ordering::Relaxed);
        if id >= 0 && id != self.node.id && self.metadata.is_active_controller() && !self.node.shutdown.has_begun() {
            self.sessions.lock().record_disconnect(id);
            let is_predecessor = false;
            self.probe_soon(id, is_predecessor);
        }
    }

    /// Spawns a task that probes a broker until it is confirmed dead or a heartbeat arrives. An exiting process may
    /// take some time to close its port. The previous active controller counts as overdue from the start, because it
    /// has already missed its heartbeats to the voters.
    fn probe_soon(self: &Arc<Self>, id: NodeId, is_predecessor: bool) {
        let controller = self.clone();
        let started_at = self.node.socket_clock.monotonic();
        let missed_heartbeat_time = BrokerTimers::conservative(&self.node.values()).missed_heartbeat_time();
        let overdue_at = if is_predecessor { started_at } else { started_at + missed_heartbeat_time };
        self.node.shutdown.spawn(async move {
            while !controller.is_broker_down(id, overdue_at).await {
                let is_silent = controller.sessions.lock().is_silent_since(id, started_at);
                if !is_silent || !controller.metadata.is_active_controller() || controller.node.shutdown.has_begun() {
                    return;
                }
                tokio::select! {
                    () = async { controller.node.socket_clock.sleep(PROBE_INTERVAL).await } => {}
                    () = controller.node.shutdown.begun() => return,
                }
            }

            // A broker that stopped cleanly is fenced already.
            let is_fenced = controller.metadata.read(|image| image.broker(id).is_none_or(|broker| broker.fenced));
            if !is_fenced {
                tracing::warn!(broker = id, "fencing a broker: its port is closed");
            }

            controller.end_session(id);
            controller.fence(id).await;
        });
    }

    /// Returns whether a broker's port is closed. Until its heartbeat is overdue, the address must also be verified as
    /// the broker's current address.
    async fn is_broker_down(&self, id: NodeId, overdue_at: Duration) -> bool {
        // A broker registers its inter-broker listener first.
        let endpoint = self.metadata.read(|image| image.broker(id)?.endpoints.first().cloned());
        let Some(EndpointImage { host, port, .. }) = endpoint else { return false };
        let dialer = self.broker_channel.dialer();
        let source = self.heartbeat_sources.lock().get(&id).copied();
        let is_overdue = self.node.socket_clock.monotonic() >= overdue_at;

        let probing = async {
            probe::is_port_closed(dialer, id, &host, port).await
                && (is_overdue || probe::is_current_host(dialer, &host, source).await)
        };
        self.node.shutdown.unless_begun(probing).await.unwrap_or(false)
    }

    /// Fences a broker whose session has expired, and schedules the [turns](crate::client_refresh) that tell its
    /// clients.
    async fn fence_silent_broker(&self, id: NodeId) {
        let is_live = || self.metadata.read(|image| image.broker(id).is_some_and(|broker| !broker.fenced));
        let was_live = is_live();
        self.fence(id).await;

        if was_live && !is_live() {
            self.refresh_schedule.lock().start(id, self.metadata.published_offset());
        }
    }

    /// Returns the offset of a fencing if it is the broker's turn to announce that fencing to its clients.
    pub(super) fn take_refresh_turn(&self, id: NodeId, applied_offset: Offset) -> Option<Offset> {
        let now = self.node.socket_clock.monotonic();
        self.metadata.read(|image| {
            let live: Vec<NodeId> = image.live_brokers().map(|broker| broker.id).collect();
            self.refresh_schedule.lock().take_turn(id, applied_offset, &live, now)
        })
    }

    /// Fences a broker whose session has ended. Retries on failure, because nothing else would fence the broker later.
    async fn fence(&self, id: NodeId) {
        let fence = move |image: &MetadataImage| Ok(((), plan::fence_broker(image, id)));
        let mut is_logged = false;
        while let Err(refusal) = self.metadata.change(fence).await {
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!(broker = id, %refusal, "could not fence a broker: retrying");
            }
            tokio::select! {
                () = async { self.node.socket_clock.sleep(FENCING_BACKOFF).await } => {}
                () = self.node.shutdown.begun() => return,
            }

            // Stop if fencing has become another controller's job, or if the broker has a new session.
            if !self.metadata.is_active_controller()
                || self.sessions.lock().is_alive(id, self.node.socket_clock.monotonic())
            {
                return;
            }
        }
    }
}

/// Returns `unclean.leader.election.enable` for a topic, which defaults to the broker's value.
fn allows_unclean_election(image: &MetadataImage, broker_values: &ConfigValues, topic: &str) -> bool {
    let configs = image.configs(ResourceType::Topic, topic);
    match configs.and_then(|configs| configs.get(topic_key::UNCLEAN_LEADER_ELECTION_ENABLE.name())) {
        Some(value) => value == "true",
        None => broker_values.get(key::UNCLEAN_LEADER_ELECTION_ENABLE),
    }
}

/// Returns whether this update may leave a partition leaderless, or make a new election possible.
fn may_need_elections(applied: &MetadataUpdate) -> bool {
    let is_relevant = |record: &MetadataRecord| match record {
        MetadataRecord::PartitionChange(change) => change.leader == plan::NO_LEADER,
        MetadataRecord::BrokerRegistrationChange(change) => change.fenced == -1,
        MetadataRecord::RegisterBroker(broker) => !broker.fenced,
        MetadataRecord::Config(_) => true,
        _ => false,
    };
    match applied {
        MetadataUpdate::Snapshot => true,
        MetadataUpdate::Records { records, .. } => records.iter().any(is_relevant),
    }
}
