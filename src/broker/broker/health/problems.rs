//! Derives a node's problems from its health status, without I/O.
//!
//! A severe problem makes the node not ready. Other problems are warnings: the node works, but an operator should act.

use strandline_common::ids::{NodeId, Offset, TopicPartition};
use strandline_protocol::Str;
use strandline_protocol::messages::describe_cluster::{HealthProblem, NodeHealth};
use strandline_replica::RecordLoss;

use super::lost_records;
use super::strays::StrayDirectories;
use crate::clock_skew::MAX_SKEW_MS;

/// A day, in milliseconds.
pub(super) const DAY: i64 = 86_400_000;
/// How long before its expiry a certificate is reported, in milliseconds.
const EXPIRY_WARNING_MS: i64 = 30 * DAY;

/// The cause of a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HealthProblemCause {
    StoreUnreachable,
    NoQuorum,
    MetadataBehind,
    DiskFull,
    DiskHangs,
    CertificateExpired,
    NotServing,
    LogDamaged,
    LogRepairing,
    LogLost,
    DiskFilling,
    DiskSlow,
    BrokerSlow,
    ClockSkew,
    VoterSilent,
    LinkCut,
    TwoVoters,
    StrayFolders,
    CertificateExpires,
    CertificateUnusable,
}

impl HealthProblemCause {
    pub(super) const ALL: [HealthProblemCause; 20] = [
        HealthProblemCause::StoreUnreachable,
        HealthProblemCause::NoQuorum,
        HealthProblemCause::MetadataBehind,
        HealthProblemCause::DiskFull,
        HealthProblemCause::DiskHangs,
        HealthProblemCause::CertificateExpired,
        HealthProblemCause::NotServing,
        HealthProblemCause::LogDamaged,
        HealthProblemCause::LogRepairing,
        HealthProblemCause::LogLost,
        HealthProblemCause::DiskFilling,
        HealthProblemCause::DiskSlow,
        HealthProblemCause::BrokerSlow,
        HealthProblemCause::ClockSkew,
        HealthProblemCause::VoterSilent,
        HealthProblemCause::LinkCut,
        HealthProblemCause::TwoVoters,
        HealthProblemCause::StrayFolders,
        HealthProblemCause::CertificateExpires,
        HealthProblemCause::CertificateUnusable,
    ];

    /// The severe problems that the failure of other nodes can cause.
    pub(super) const CAUSED_BY_PEERS: [HealthProblemCause; 3] =
        [HealthProblemCause::NoQuorum, HealthProblemCause::MetadataBehind, HealthProblemCause::NotServing];

    /// Returns the cause's name, which is stable across releases.
    pub(super) fn name(self) -> &'static str {
        match self {
            HealthProblemCause::StoreUnreachable => "store-unreachable",
            HealthProblemCause::NoQuorum => "no-quorum",
            HealthProblemCause::MetadataBehind => "metadata-behind",
            HealthProblemCause::DiskFull => "disk-full",
            HealthProblemCause::DiskHangs => "disk-hangs",
            HealthProblemCause::CertificateExpired => "certificate-expired",
            HealthProblemCause::NotServing => "not-serving",
            HealthProblemCause::LogDamaged => "log-damaged",
            HealthProblemCause::LogRepairing => "log-repairing",
            HealthProblemCause::LogLost => "log-lost",
            HealthProblemCause::DiskFilling => "disk-filling",
            HealthProblemCause::DiskSlow => "disk-slow",
            HealthProblemCause::BrokerSlow => "broker-slow",
            HealthProblemCause::ClockSkew => "clock-skew",
            HealthProblemCause::VoterSilent => "voter-silent",
            HealthProblemCause::LinkCut => "link-cut",
            HealthProblemCause::TwoVoters => "two-voters",
            HealthProblemCause::StrayFolders => "stray-folders",
            HealthProblemCause::CertificateExpires => "certificate-expires",
            HealthProblemCause::CertificateUnusable => "certificate-unusable",
        }
    }

    fn is_severe(self) -> bool {
        use HealthProblemCause::{
            CertificateExpired, DiskFull, DiskHangs, MetadataBehind, NoQuorum, NotServing, StoreUnreachable,
        };
        matches!(
            self,
            StoreUnreachable | NoQuorum | MetadataBehind | DiskFull | DiskHangs | CertificateExpired | NotServing
        )
    }
}

/// A node's membership status, according to its own metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClusterMembershipStatus {
    Joining,
    Active,
    Fenced,
    /// A controller-only node that does not know the quorum's leader.
    WithoutLeader,
    Stopping,
}

/// An active leader that does not respond to this node's fetches.
#[derive(Debug)]
pub(super) struct SilentLeader {
    pub(super) id: NodeId,
    pub(super) silence_ms: i64,
}

/// The inputs to the health checks that are not part of the status sent to clients.
#[derive(Debug)]
pub(super) struct HealthCheckContext {
    pub(super) membership: ClusterMembershipStatus,
    pub(super) is_controller_only: bool,
    /// The age at which quorum information counts as stale.
    pub(super) max_age_ms: i64,
    pub(super) is_disk_full: bool,
    pub(super) is_disk_filling: bool,
    /// The largest topics and how to limit them, if they were measured.
    pub(super) retention_advice: Option<String>,
    pub(super) is_disk_hung: bool,
    /// A description of each damaged replica.
    pub(super) damaged_replicas: Vec<String>,
    /// The unreplicated partitions whose files were missing at startup, with their saved end offsets.
    pub(super) lost_logs: Vec<(TopicPartition, Offset)>,
    /// The partitions that lost committed records through an election or the loss of a data directory.
    pub(super) record_losses: Vec<(TopicPartition, RecordLoss)>,
    /// The damaged replicas that are being refetched.
    pub(super) repairing_replicas: Vec<TopicPartition>,
    /// The mean duration of the recent slow writes, if the disk is slow.
    pub(super) slow_write_ms: Option<i64>,
    /// The followers that this node keeps out of its ISRs.
    pub(super) slow_followers: Vec<NodeId>,
    /// Whether this broker has handed over its partitions because it is slow.
    pub(super) has_stepped_aside: bool,
    /// How far this node's clock is ahead of the cluster's.
    pub(super) clock_skew_ms: i64,
    pub(super) strays: StrayDirectories,
    /// Why writes fail, if the data directory is in an object store.
    pub(super) store_error: Option<String>,
    /// Why changed certificates could not be read.
    pub(super) unreadable_certificate: Option<String>,
    /// Why clients or other nodes may reject the certificates in use.
    pub(super) refused_certificate: Option<String>,
    pub(super) silent_leaders: Vec<SilentLeader>,
}

/// Returns the problems of a node. Causes come before their effects, and severe problems before warnings.
pub(super) fn find(node_health: &NodeHealth, context: &HealthCheckContext) -> Vec<HealthProblem> {
    let problem = |cause: HealthProblemCause| {
        let text = Str::from(describe(cause, node_health, context)?);
        Some(HealthProblem { cause: Str::from_static(cause.name()), is_severe: cause.is_severe(), text })
    };
    HealthProblemCause::ALL.into_iter().filter_map(problem).collect()
}

/// Returns what is wrong and what to do, if the node has a problem with this cause.
fn describe(cause: HealthProblemCause, node_health: &NodeHealth, context: &HealthCheckContext) -> Option<String> {
    let id = node_health.node_id;
    let dir = &node_health.log_dir;
    let max_age = context.max_age_ms;
    let has_contact = node_health.contact_age_ms <= max_age;
    let is_controller = node_health.controller_id == id;
    let certificate = node_health.certificates.iter().min_by_key(|certificate| certificate.left_ms);

    match cause {
        HealthProblemCause::StoreUnreachable => context.store_error.as_ref().map(|error| {
            format!(
                "node {id} cannot write to {dir}, so it acknowledges nothing: check the network and credentials. \
                 {error}"
            )
        }),
        HealthProblemCause::NoQuorum => (!has_contact).then(|| no_quorum(node_health, max_age)),
        HealthProblemCause::MetadataBehind => (has_contact && !node_health.is_current).then(|| {
            let age = node_health.metadata_age_ms / 1000;
            let lag = node_health.metadata_lag;
            format!(
                "the metadata of node {id} is {age} s old, and {lag} committed entries behind: check its disk and \
                 its log"
            )
        }),
        HealthProblemCause::DiskFull if strandline_config::bucket::is_url(dir) => context.is_disk_full.then(|| {
            format!(
                "the cache disk of node {id} is full, so it rejects records: free up space, or change \
                 bucket.cache.dir"
            )
        }),
        HealthProblemCause::DiskFull => context.is_disk_full.then(|| with_advice(disk_full(node_health), context)),
        HealthProblemCause::DiskFilling => {
            (context.is_disk_filling && !context.is_disk_full).then(|| with_advice(disk_filling(node_health), context))
        }
        HealthProblemCause::DiskHangs => {
            context.is_disk_hung.then(|| format!("a write to {dir} on node {id} has stalled: check the disk"))
        }
        HealthProblemCause::CertificateExpired => {
            certificate.filter(|expiring| expiring.left_ms <= 0).map(|expiring| {
                format!(
                    "the certificate {} of node {id} has expired, so clients reject listener {}: renew it",
                    expiring.subject, expiring.listener
                )
            })
        }
        HealthProblemCause::NotServing => not_serving(id, context),
        HealthProblemCause::LogDamaged => {
            context.damaged_replicas.first().map(|first| match context.damaged_replicas.len() {
                1 => format!("node {id} has a damaged replica of {first}"),
                count => format!("node {id} has {count} damaged replicas, including {first}"),
            })
        }
        HealthProblemCause::LogRepairing => context.repairing_replicas.first().map(|first| {
            let count = context.repairing_replicas.len();
            format!(
                "node {id} is fetching damaged replicas again ({count} in all, including {first}): check \
                 the disk of {dir}"
            )
        }),
        HealthProblemCause::LogLost if context.lost_logs.is_empty() => {
            lost_records::describe(id, &context.record_losses)
        }
        HealthProblemCause::LogLost => context.lost_logs.first().map(|(first, end)| {
            format!(
                "node {id} has lost the only copy of {first} before offset {end}, because its files are missing \
                 from {dir} (affected partitions: {}): restore a backup, or restart the node to accept the loss",
                context.lost_logs.len()
            )
        }),
        HealthProblemCause::DiskSlow => disk_slow(node_health, context),
        HealthProblemCause::BrokerSlow => broker_slow(id, context),
        HealthProblemCause::ClockSkew => clock_skew(id, context),
        HealthProblemCause::VoterSilent if is_controller => silent_voters(node_health, max_age),
        HealthProblemCause::VoterSilent => None,
        // With stale metadata, a node cannot know whether the leaders are still active.
        HealthProblemCause::LinkCut => {
            (node_health.is_current && !context.silent_leaders.is_empty()).then(|| cut_links(id, context))
        }
        HealthProblemCause::TwoVoters => (is_controller && node_health.voters.len() == 2).then(|| {
            "the metadata quorum has 2 voters, and stops if either fails: add a third (`strandline cluster \
             add-voter`), unless a voter is rejoining after the replacement of its disk"
                .to_owned()
        }),
        HealthProblemCause::StrayFolders => context.strays.describe(id, dir),
        HealthProblemCause::CertificateExpires => certificate_expires(node_health),
        HealthProblemCause::CertificateUnusable => {
            match (&context.unreadable_certificate, &context.refused_certificate) {
                (Some(reason), _) => {
                    Some(format!("node {id} is still using its old certificates and would fail to restart: {reason}"))
                }
                (None, Some(reason)) => Some(format!("node {id}: {reason}")),
                (None, None) => None,
            }
        }
    }
}

fn disk_full(node_health: &NodeHealth) -> String {
    let id = node_health.node_id;
    let dir = &node_health.log_dir;
    let free = node_health.usable_bytes.max(0);
    let reserve = node_health.reserve_bytes;
    format!(
        "the disk of node {id} is full, so it rejects writes ({dir} has {free} bytes free, with a reserve of \
         {reserve}): delete topics, shorten their retention.ms, or enlarge the disk"
    )
}

fn disk_filling(node_health: &NodeHealth) -> String {
    let id = node_health.node_id;
    let dir = &node_health.log_dir;
    let headroom = strandline_common::numbers::bytes((node_health.usable_bytes - node_health.reserve_bytes).max(0));
    format!(
        "the disk of node {id} is filling up, and {dir} can store only {headroom} more: free up space, or enlarge the disk"
    )
}

fn with_advice(problem: String, context: &HealthCheckContext) -> String {
    match &context.retention_advice {
        Some(advice) => format!("{problem}. {advice}"),
        None => problem,
    }
}

fn disk_slow(node_health: &NodeHealth, context: &HealthCheckContext) -> Option<String> {
    let millis = context.slow_write_ms?;
    let id = node_health.node_id;
    let dir = &node_health.log_dir;

    let effect = if context.is_controller_only {
        "can delay metadata changes and elections"
    } else {
        "can delay every partition with a replica there"
    };
    Some(format!(
        "the disk of node {id} is slow: writes to {dir} repeatedly take about {millis} ms, which {effect}. Check the \
         disk and its load"
    ))
}

fn broker_slow(id: NodeId, context: &HealthCheckContext) -> Option<String> {
    let mut findings = Vec::new();
    if context.has_stepped_aside {
        findings.push(format!("broker {id} was too slow, so it has handed over its partitions"));
    }
    for follower in &context.slow_followers {
        findings.push(format!("broker {follower} replicates too slowly, so broker {id} keeps it out of the ISR"));
    }
    (!findings.is_empty())
        .then(|| format!("{}: check the slow broker's disk, network and load", findings.join(", and ")))
}

fn not_serving(id: NodeId, context: &HealthCheckContext) -> Option<String> {
    match context.membership {
        ClusterMembershipStatus::Active => None,
        ClusterMembershipStatus::Joining => Some(format!("broker {id} has not joined its cluster yet")),
        ClusterMembershipStatus::Fenced => {
            Some(format!("broker {id} cannot lead partitions, because it is fenced or stopping"))
        }
        ClusterMembershipStatus::WithoutLeader => Some(format!("controller {id} does not know the quorum's leader")),
        ClusterMembershipStatus::Stopping => Some(format!("node {id} is stopping")),
    }
}

fn silent_voters(node_health: &NodeHealth, max_age: i64) -> Option<String> {
    let silent: Vec<_> = node_health.voters.iter().filter(|voter| voter.silence_ms > max_age).collect();
    let min_silence_secs = silent.iter().map(|voter| voter.silence_ms / 1000).min()?;

    let id = node_health.node_id;
    let names = voters(silent.iter().map(|voter| voter.id));
    let total = node_health.voters.len();
    let remaining = total - silent.len();
    Some(format!(
        "controller {id} has had no response from {names} for {min_silence_secs} s, so {remaining} of {total} voters \
         are left: start the stopped nodes, or check the network and their DNS records"
    ))
}

fn cut_links(id: NodeId, context: &HealthCheckContext) -> String {
    let mut links = Vec::new();
    for SilentLeader { id: leader, silence_ms } in &context.silent_leaders {
        links.push(format!("broker {id} has had no response from broker {leader} for {} s", silence_ms / 1000));
    }
    format!("{}, although both are active: check the network between them", links.join(", and "))
}

fn certificate_expires(node_health: &NodeHealth) -> Option<String> {
    let certificate = node_health.certificates.iter().min_by_key(|certificate| certificate.left_ms)?;
    if !(1..EXPIRY_WARNING_MS).contains(&certificate.left_ms) {
        return None;
    }

    let id = node_health.node_id;
    let remaining = match certificate.left_ms / DAY {
        0 => "less than a day".to_owned(),
        1 => "1 day".to_owned(),
        days => format!("{days} days"),
    };
    Some(format!("the certificate {} of node {id} expires in {remaining}: renew it", certificate.subject))
}

fn clock_skew(id: NodeId, context: &HealthCheckContext) -> Option<String> {
    let skew_ms = context.clock_skew_ms;
    let (direction, effect) = if skew_ms > MAX_SKEW_MS {
        ("ahead of", "it has suspended time-based retention and compaction")
    } else if skew_ms < -MAX_SKEW_MS {
        ("behind", "it may reject records with current timestamps")
    } else {
        return None;
    };
    let effect =
        if context.is_controller_only { "it may misjudge when certificates and tokens expire" } else { effect };

    let seconds = (skew_ms as f64 / 1e3).abs();
    let amount = if seconds < 3600.0 { format!("{seconds:.0} s") } else { format!("{:.1} h", seconds / 3600.0) };
    Some(format!(
        "the clock of node {id} is {amount} {direction} the cluster's median clock, so {effect}: synchronize all \
         nodes with NTP"
    ))
}

/// Describes a node's loss of quorum contact, listing which voters respond. The node cannot know why the others do not.
fn no_quorum(node_health: &NodeHealth, max_age: i64) -> String {
    let contacted = node_health.voters.iter().filter(|voter| voter.id != node_health.node_id && voter.silence_ms >= 0);
    // The first requests are sent shortly after the last contact.
    let (silent, reached): (Vec<_>, Vec<_>) = contacted.partition(|voter| voter.silence_ms > max_age / 2);
    let silent_names = voters(silent.iter().map(|voter_health| voter_health.id));
    let reached_names = voters(reached.iter().map(|voter_health| voter_health.id));

    let advice = match (silent.is_empty(), reached.is_empty()) {
        (true, _) => {
            "no controller sends it the metadata log. Check the logs of the voters, and that DNS gives them this \
             node's current address"
                .to_owned()
        }
        (false, true) => {
            format!("it gets no response from {silent_names}. Start the stopped nodes, or check the network")
        }
        (false, false) => {
            format!(
                "it reaches {reached_names}, but gets no response from {silent_names}. Start the stopped \
                 nodes, or check the network"
            )
        }
    };

    let id = node_health.node_id;
    let age = node_health.contact_age_ms / 1000;
    format!(
        "node {id} has had no contact with the metadata quorum for {age} s, so its metadata may be outdated: {advice}"
    )
}

/// Returns `voter 1`, or `voters 1, 2`.
fn voters(ids: impl Iterator<Item = NodeId>) -> String {
    let ids: Vec<String> = ids.map(|id| id.to_string()).collect();
    format!("voter{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(", "))
}
