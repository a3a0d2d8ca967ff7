//! Node health: collects the node's status, and derives its problems from that status ([`problems`]).
//!
//! `/readyz`, the metrics and the log read both directly. `strandline cluster status`, the console and the doctor get
//! them from each node's DescribeCluster response.
//!
//! Quorum-related ages are computed on demand. File status is collected in the background once a second, so that
//! readers never wait for a disk. While the disk is stalled, its free space is reported as unknown.

mod catch_up;
mod controllers;
mod disk_usage;
mod lost_records;
mod problems;
mod size_limit;
mod strays;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::disk_health::DiskHealth;
use strandline_config::listener::{self, ListenerRole};
use strandline_config::{ConfigValues, broker as key};
use strandline_controller::VoterContact;
use strandline_metadata::image::BrokerImage;
use strandline_metrics::samples::MetricSamples;
use strandline_metrics::table::Metric;
use strandline_protocol::Str;
use strandline_protocol::messages::describe_cluster::{CertificateHealth, NodeHealth, VoterHealth};
use strandline_replica::CorruptReplica;
use strandline_security::listener::{ListenerSecurity, ServerCertificates};
use strandline_security::nodes::{self, CertificateHostnameMonitor};

use crate::Broker;
use crate::partitions::LocalPartitions;
use crate::timers::BrokerTimers;
use catch_up::CatchUpState;
pub(crate) use controllers::collect_controller_health;
use disk_usage::TopicUsage;
use problems::{ClusterMembershipStatus, HealthCheckContext, HealthProblemCause, SilentLeader};
use strays::StrayDirectories;

/// The number of checks between listings of the log directory.
const CHECKS_PER_LISTING: u32 = 60;
/// The same, while there are stray directories that an operator may remove.
const CHECKS_PER_LISTING_WITH_STRAYS: u32 = 3;
/// A check that is this late follows a pause of the process, and waits as long again.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);
/// The lower bound for [`max_age`]. It leaves time for an election.
const MAX_AGE_FLOOR: Duration = Duration::from_secs(3);

/// Returns the age at which quorum information counts as stale. This is half the conservative session timeout, so
/// that a brief outage does not fail every node's readiness probe.
pub(crate) fn max_age(values: &ConfigValues) -> Duration {
    MAX_AGE_FLOOR.max(BrokerTimers::conservative(values).session_timeout / 2)
}

/// Collects this node's health status.
#[derive(Debug)]
pub(crate) struct HealthMonitor {
    partitions: Arc<LocalPartitions>,
    /// The listeners with TLS, by name.
    listeners: Mutex<Vec<(Str, Arc<ListenerSecurity>)>>,
    certificates: Mutex<CertificateHealthState>,
    strays: Mutex<StrayDirectories>,
    topic_usage: Mutex<TopicUsage>,
    catch_up: Mutex<CatchUpState>,
}

/// The certificates found by the last check.
#[derive(Debug, Clone, Default)]
struct CertificateHealthState {
    server_certificates: Vec<(Str, ServerCertificates)>,
    /// Reasons why clients or other nodes may reject the certificates.
    rejection_reasons: Vec<String>,
    hostname_monitor: CertificateHostnameMonitor,
}

impl Broker {
    /// Returns this node's current health, without waiting for a disk or another node.
    pub fn health(&self) -> NodeHealth {
        self.health.current_health()
    }

    /// Describes what this node is still catching up with after its startup, if anything.
    pub fn catching_up(&self) -> Option<String> {
        self.health.catching_up()
    }

    /// Returns the reasons why a rolling restart must wait for this node. Once the node has caught up, problems caused
    /// by its peers are ignored.
    pub fn out_of_sync_reasons(&self) -> Vec<String> {
        let id = self.node.id;
        let catching_up = self.catching_up();
        let is_stopping = self.node.shutdown.has_begun()
            || self.metadata.read(|image| image.broker(id).is_some_and(|broker| broker.in_controlled_shutdown));

        let mut problems = self.health().problems;
        problems.retain(|problem| problem.is_severe);
        if catching_up.is_none() && !is_stopping {
            let ignored = HealthProblemCause::CAUSED_BY_PEERS.map(HealthProblemCause::name);
            problems.retain(|problem| ignored.iter().all(|cause| *problem.cause != **cause));
        }
        problems.iter().map(|problem| problem.text.to_string()).chain(catching_up).collect()
    }

    /// Adds a listener's certificates to the health checks.
    pub fn watch_certificates(&self, listener: &str, security: &Arc<ListenerSecurity>) {
        if security.tls.is_some() {
            self.health.listeners.lock().push((Str::from(listener), security.clone()));
            self.health.refresh_certificates();
        }
    }
}

impl HealthMonitor {
    pub(crate) fn new(partitions: Arc<LocalPartitions>) -> HealthMonitor {
        let (listeners, certificates, strays, topic_usage) = Default::default();
        HealthMonitor { partitions, listeners, certificates, strays, topic_usage, catch_up: Mutex::default() }
    }

    /// Returns the node's current status and problems.
    pub(crate) fn current_health(&self) -> NodeHealth {
        let LocalPartitions { node, metadata, disk_space, replicas, .. } = &*self.partitions;
        let contact = metadata.controller.contact();
        let max_age = max_age(&node.values());
        let leadership = metadata.controller.leader().borrow().clone();
        let controller = if leadership.is_us { Some(node.id) } else { leadership.leader.map(|leader| leader.id) };

        let is_disk_hung = *node.is_disk_hung.borrow() || node.disk_health() == DiskHealth::Hung;
        // In the report, -1 stands for an unknown value.
        let space = if is_disk_hung { None } else { disk_space.last_measured() };

        let CertificateHealthState { server_certificates, rejection_reasons, .. } = self.certificates.lock().clone();
        let expiries = server_certificates.iter().filter_map(|(listener, server_certificates)| {
            let first = server_certificates.first_to_expire.as_ref()?;
            let subject = Str::from(&first.subject);
            let left_ms = first.expires_at.saturating_sub(node.socket_clock.now());
            Some(CertificateHealth { listener: listener.clone(), subject, left_ms })
        });
        let voter = |voter: &VoterContact| VoterHealth { id: voter.id, silence_ms: voter.silence.map_or(-1, millis) };

        let strays = self.strays.lock().clone();
        let is_skew_confirmed = node.cluster_time.lock().is_skew_confirmed();

        let node_health = NodeHealth {
            node_id: node.id,
            controller_id: if contact.age <= max_age { controller.unwrap_or(-1) } else { -1 },
            contact_age_ms: millis(contact.age),
            metadata_age_ms: millis(contact.metadata_age),
            metadata_lag: saturating_i64(contact.lag),
            is_current: contact.metadata_age <= max_age,
            voters: contact.voters.iter().map(voter).collect(),
            log_dir: Str::from(self.partitions.absolute_log_dir().display().to_string()),
            usable_bytes: space.map_or(-1, |space| saturating_i64(space.free)),
            reserve_bytes: space.map_or(0, |space| saturating_i64(space.reserve)),
            stray_folders: i32::try_from(strays.removable.len()).unwrap_or(i32::MAX),
            certificates: expiries.collect(),
            problems: Vec::new(),
            column_cache_bytes: saturating_i64(disk_space.column_cache().size()),
        };

        let unreadable =
            server_certificates.iter().filter_map(|(_, server_certificates)| server_certificates.reload_error.as_ref());
        let mut lost_logs = replicas.lost_logs();
        // A lost log is a problem only if this node has the partition's only replica.
        lost_logs.retain(|(id, _)| {
            metadata.read(|image| {
                let partition = image.partition(&id.topic, id.partition);
                partition.is_some_and(|partition| partition.replicas == [node.id])
            })
        });

        let topic_usage = self.topic_usage.lock().clone();
        let context = HealthCheckContext {
            membership: self.membership_status(controller.is_some()),
            is_controller_only: self.is_controller_only(),
            max_age_ms: millis(max_age),
            is_disk_full: disk_space.was_full(),
            is_disk_filling: space.is_some_and(|space| topic_usage.is_filling(space)),
            retention_advice: space
                .and_then(|space| topic_usage.advice(space, |topic| metadata.topic_values(topic).ok())),
            damaged_replicas: replicas.damaged().iter().map(|replica| self.describe_damage(replica)).collect(),
            lost_logs,
            record_losses: replicas.record_losses(),
            repairing_replicas: replicas.repairing(),
            is_disk_hung,
            slow_write_ms: if node.bucket.is_none() { node.disk.slow_operation_time().map(millis) } else { None },
            slow_followers: replicas.slow_followers(),
            has_stepped_aside: replicas.stepped_aside() == Some(node.id),
            clock_skew_ms: if is_skew_confirmed { node.clock_skew_ms() } else { 0 },
            strays,
            store_error: node.bucket.as_ref().and_then(|bucket| bucket.upload_error()),
            unreadable_certificate: unreadable.map(ToString::to_string).next(),
            refused_certificate: rejection_reasons.into_iter().next(),
            silent_leaders: self.silent_leaders(),
        };

        NodeHealth { problems: problems::find(&node_health, &context), ..node_health }
    }

    fn catching_up(&self) -> Option<String> {
        let LocalPartitions { node, metadata, .. } = &*self.partitions;
        let has_joined =
            metadata.controller.is_in_sync() && self.membership_status(true) == ClusterMembershipStatus::Active;
        let backlog = metadata.read(|image| self.catch_up.lock().advance(node.id, has_joined, image))?;
        Some(format!("node {} is catching up: {backlog}", node.id))
    }

    fn describe_damage(&self, CorruptReplica { partition, damage, obstacle }: &CorruptReplica) -> String {
        let id = partition.id();
        let replicas =
            self.partitions.metadata.read(|image| Some(image.partition(&id.topic, id.partition)?.replicas.len()));
        match obstacle {
            _ if replicas == Some(1) => format!("{id}: {}", damage.with_advice()),
            Some(obstacle) => format!("{id}: {damage}. It cannot be repaired, because {obstacle}"),
            None => format!(
                "{id}: {damage}. It is repaired automatically once enough healthy replicas are in sync. If \
                 all its other replicas are damaged or stuck in repair, stop this broker and run `strandline verify` \
                 on its data directory, with --drop-damaged --force to discard the damaged records"
            ),
        }
    }

    /// Returns the active leaders that have not responded to this broker for longer than a session timeout.
    fn silent_leaders(&self) -> Vec<SilentLeader> {
        let LocalPartitions { node, metadata, replicas, .. } = &*self.partitions;
        let values = node.values();
        let max_silence_ms = millis(2 * max_age(&values)) + values.get(key::REPLICA_FETCH_WAIT_MAX_MS);

        let mut silent = Vec::new();
        for (leader, silence) in replicas.leader_response_delays(node.socket_clock.monotonic()) {
            if millis(silence) > max_silence_ms
                && metadata.read(|image| image.broker(leader).is_some_and(BrokerImage::is_active))
            {
                silent.push(SilentLeader { id: leader, silence_ms: millis(silence) });
            }
        }
        silent
    }

    fn is_controller_only(&self) -> bool {
        listener::bound(&self.partitions.node.properties, ListenerRole::Client)
            .is_ok_and(|listeners| listeners.is_empty())
    }

    fn membership_status(&self, knows_leader: bool) -> ClusterMembershipStatus {
        let LocalPartitions { node, metadata, .. } = &*self.partitions;
        if node.shutdown.has_begun() {
            ClusterMembershipStatus::Stopping
        } else if self.is_controller_only() {
            if knows_leader { ClusterMembershipStatus::Active } else { ClusterMembershipStatus::WithoutLeader }
        } else if !metadata.has_joined() {
            ClusterMembershipStatus::Joining
        } else if metadata.read(|image| image.broker(node.id).is_some_and(BrokerImage::is_active)) {
            ClusterMembershipStatus::Active
        } else {
            ClusterMembershipStatus::Fenced
        }
    }

    /// Runs the background checks every second until the broker stops, and logs each problem when it appears and when
    /// it is resolved.
    pub(crate) async fn watch(self: Arc<Self>) {
        let node = &self.partitions.node;
        let mut logged: BTreeSet<Str> = BTreeSet::new();
        let mut ticks_since_dir_scan = 0;

        loop {
            let due_at = node.socket_clock.monotonic() + Duration::from_secs(1);
            if node.next_tick().await.is_none() {
                return;
            }
            // After this process was suspended, all peers look silent until they have had time to respond.
            if node.socket_clock.monotonic() >= due_at + PAUSE_THRESHOLD {
                node.shutdown.unless_begun(node.socket_clock.sleep(PAUSE_THRESHOLD)).await;
            }

            // Scanning the data directory for stray directories reads the disk, so it does not run on every tick.
            let has_strays = !self.strays.lock().is_empty();
            let listing_interval = if has_strays { CHECKS_PER_LISTING_WITH_STRAYS } else { CHECKS_PER_LISTING };
            ticks_since_dir_scan = (ticks_since_dir_scan + 1) % listing_interval;
            if ticks_since_dir_scan == 0 {
                self.count_strays().await;
            }

            self.measure_topics().await;

            if !self.listeners.lock().is_empty() {
                let health = self.clone();
                node.shutdown.blocking(move || health.refresh_certificates()).await;
            }

            // The node must notice that it has caught up even if nothing probes it.
            self.catching_up();
            let mut problems = self.current_health().problems;
            // Joining, fencing, stopping and decisions about slow brokers are logged elsewhere.
            let unlogged = [HealthProblemCause::NotServing, HealthProblemCause::BrokerSlow];
            problems.retain(|problem| unlogged.iter().all(|cause| *problem.cause != *cause.name()));
            for problem in problems.iter().filter(|problem| !logged.contains(&problem.cause)) {
                tracing::warn!(cause = &*problem.cause, "{}", problem.text);
            }

            let causes: BTreeSet<Str> = problems.into_iter().map(|problem| problem.cause).collect();
            for cause in logged.difference(&causes) {
                tracing::info!(cause = &**cause, "a health problem was resolved");
            }
            logged = causes;
        }
    }

    /// Measures the topics if the disk may be filling up. A data directory in an object store only caches on its disk.
    async fn measure_topics(&self) {
        let node = &self.partitions.node;
        let Some(space) = self.partitions.disk_space.last_measured() else { return };
        if node.bucket.is_some() || *node.is_disk_hung.borrow() || !self.topic_usage.lock().is_outdated(space) {
            return;
        }

        let fs = node.data_dir_fs.clone();
        let root = node.data_dir.clone();
        // Failing to list the log directory is a disk failure, which is reported separately.
        if let Some(Ok(usage)) = node.shutdown.blocking(move || TopicUsage::measure(fs.as_ref(), &root, space)).await {
            *self.topic_usage.lock() = usage;
        }
    }

    /// Refreshes the list of stray directories.
    pub(crate) async fn count_strays(&self) {
        let replicas = self.partitions.replicas.clone();
        // Failing to list the log directory is a disk failure, which is reported separately.
        if let Some(Ok(strays)) =
            self.partitions.node.shutdown.blocking(move || StrayDirectories::find(&replicas)).await
        {
            *self.strays.lock() = strays;
        }
    }

    /// Reloads changed certificates, and validates them with the same checks as at startup.
    fn refresh_certificates(&self) {
        let node = &self.partitions.node;
        let listeners = self.listeners.lock().clone();
        let server_certificates: Vec<(Str, ServerCertificates)> = listeners
            .into_iter()
            .filter_map(|(name, security)| Some((name, security.tls.as_ref()?.presented()?)))
            .collect();

        if server_certificates != self.certificates.lock().server_certificates {
            let node_review = nodes::review_certificates(&node.values(), node.socket_clock.now());
            let mut rejection_reasons = node_review.unwrap_or_else(|error| vec![error.0]);
            let mut hostname_monitor = self.certificates.lock().hostname_monitor.clone();

            for (name, certificates) in &server_certificates {
                rejection_reasons.extend(hostname_monitor.review(&node.values(), name, certificates));
            }
            *self.certificates.lock() =
                CertificateHealthState { server_certificates, rejection_reasons, hostname_monitor };
        }
    }
}

/// Adds a node's health status and problems to its metrics.
pub(crate) fn add_metrics(health: &NodeHealth, samples: &mut MetricSamples) {
    let seconds = |millis: i64| millis as f64 / 1e3;
    samples.add(Metric::Ready, &[], !health.problems.iter().any(|problem| problem.is_severe));

    for cause in HealthProblemCause::ALL.map(HealthProblemCause::name) {
        samples.add(Metric::Problem, &[cause], health.problems.iter().any(|problem| *problem.cause == *cause));
    }

    samples.add(Metric::QuorumContactAge, &[], seconds(health.contact_age_ms));
    samples.add(Metric::MetadataAge, &[], seconds(health.metadata_age_ms));
    samples.add(Metric::MetadataLag, &[], health.metadata_lag);
    samples.add(Metric::Voters, &[], health.voters.len());
    for voter in health.voters.iter().filter(|voter| voter.silence_ms >= 0) {
        samples.add(Metric::VoterSilence, &[&voter.id.to_string()], seconds(voter.silence_ms));
    }

    samples.add(Metric::VolumeReserve, &[&health.log_dir], health.reserve_bytes);
    samples.add(Metric::StrayFolders, &[&health.log_dir], health.stray_folders);
    for CertificateHealth { listener, subject, left_ms } in &health.certificates {
        samples.add(Metric::CertificateExpiry, &[listener, subject], *left_ms as f64 / problems::DAY as f64);
    }
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

fn saturating_i64(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
