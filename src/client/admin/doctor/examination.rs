//! Collects diagnostics: connects to every address, then queries the brokers that respond.
//!
//! Addresses are tried in parallel. Each step has a timeout, as does the whole run. If a step fails or times out, its
//! data is left unknown and the report says so.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use strandline_common::clock::SharedClock;
use strandline_common::ids::{Offset, ProducerId, Timestamp, TopicPartition};
use strandline_common::job_names::STATE_SUFFIX;
use strandline_connection::{ClientError, ConnectionFactory, Result};
use strandline_connection::{ConnectStage, Connection};
use strandline_network::config::NetworkConfig;
use strandline_network::metadata::MetadataSnapshot;
use strandline_network::offsets::{EARLIEST, IsolationLevel, LATEST, list_offsets_each};
use strandline_network::{MetadataRequestScope, NetworkClient};
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use strandline_protocol::{ApiKey, ErrorCode, Str};

use super::DiagnosisScope;
use super::diagnostics::{
    ClusterDiagnostics, ConnectivityCheck, ConnectivityFailure, GroupDiagnostics, GroupStateSample, OpenTransaction,
    PartitionOffsets, QuorumDiagnostics, TopicDiagnostics, TopicPermissions, TransactionalIdLookupResult,
};
use super::topics::similar_name;
use crate::Admin;
use crate::configs::ConfigResource;
use crate::health::ClusterHealth;
use crate::jobs::StreamingJobListing;
use crate::record_counts::OffsetRange;
use crate::share_stalls::SharePartitionStall;
use crate::transactions::HangingTransaction;

/// Timeout for the whole run. Once it expires, every remaining step times out immediately.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(16);
/// Timeout for one connection attempt, including TLS and authentication.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for every other step.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between the two samples of an active group.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of topics whose configs are fetched.
const MAX_CONFIG_TOPICS: usize = 20;
/// The first Metadata version that can disable automatic topic creation.
const NO_AUTO_CREATE_MIN_VERSION: i16 = 4;
/// The first Metadata version that returns authorized operations.
const AUTHORIZED_OPERATIONS_MIN_VERSION: i16 = 8;

/// Collects diagnostics over its own connections, which are closed on drop.
#[derive(Debug)]
pub(super) struct DiagnosticsCollector<'a> {
    scope: &'a DiagnosisScope,
    network: Arc<NetworkClient>,
    admin: Admin,
    /// The deadline for the whole run, on the monotonic clock.
    deadline: Duration,
}

impl Drop for DiagnosticsCollector<'_> {
    fn drop(&mut self) {
        self.network.close();
    }
}

/// What a metadata request by name reveals about a topic.
#[derive(Clone, Copy)]
struct TopicAccess {
    error_code: ErrorCode,
    /// `None` if the broker did not report the user's permissions.
    permissions: Option<TopicPermissions>,
}

impl<'a> DiagnosticsCollector<'a> {
    /// Creates a collector that uses `config` with shortened timeouts.
    pub(super) fn new(
        connector: &ConnectionFactory,
        config: &NetworkConfig,
        scope: &'a DiagnosisScope,
    ) -> DiagnosticsCollector<'a> {
        let config = NetworkConfig {
            connect_timeout: config.connect_timeout.min(CONNECT_TIMEOUT),
            request_timeout: config.request_timeout.min(STEP_TIMEOUT),
            ..config.clone()
        };
        let network = NetworkClient::new(connector.clone(), config);
        let deadline = connector.clock.monotonic() + TOTAL_TIMEOUT;
        DiagnosticsCollector { scope, admin: Admin::with_network(network.clone(), STEP_TIMEOUT), network, deadline }
    }

    fn clock(&self) -> &SharedClock {
        &self.network.connector().clock
    }

    /// Sleeps for `limit` or until the overall deadline, whichever comes first.
    async fn wait(&self, limit: Duration) {
        let left = self.deadline.saturating_sub(self.clock().monotonic());
        self.clock().sleep(limit.min(left)).await;
    }

    /// Runs `work`, failing with a timeout error if it exceeds the step timeout or the overall deadline.
    async fn with_timeout<T>(&self, what: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            result = work => result,
            () = self.wait(STEP_TIMEOUT) => Err(ClientError::timeout(what, STEP_TIMEOUT)),
        }
    }

    /// Runs all the steps and returns the collected data.
    pub(super) async fn collect(&self) -> ClusterDiagnostics {
        let config = self.network.config();
        let bootstrap = config.bootstrap.iter().map(|server| self.try_address(&server.host, server.port));
        let mut diagnostics = ClusterDiagnostics {
            now: self.clock().now(),
            uses_authentication: config.security.login.is_some(),
            bootstrap: join_all(bootstrap).await,
            has_named_topics: !self.scope.topics.is_empty(),
            idle_consumer: self.scope.idle_consumer.clone(),
            ..ClusterDiagnostics::default()
        };
        if diagnostics.bootstrap.iter().all(|check| check.failure.is_some()) {
            return diagnostics;
        }

        let refresh = self.network.refresh(MetadataRequestScope::All);
        let view = match self.with_timeout("the metadata", refresh).await {
            Ok(view) => view,
            Err(error) => return ClusterDiagnostics { metadata_error: Some(error), ..diagnostics },
        };

        let (brokers, health) = tokio::join!(self.check_brokers(&view, &diagnostics.bootstrap), self.health());
        diagnostics.brokers = brokers;
        diagnostics.health = health;
        // No reachable broker has current metadata, so further checks would be misleading.
        if diagnostics.health.outdated_for().is_some() {
            return diagnostics;
        }

        // If some brokers have stale metadata, continue with a client that uses an up-to-date broker.
        let Some(admin) = diagnostics.health.freshest_client(&self.admin) else {
            return self.with_details(&view, diagnostics).await;
        };
        let current = DiagnosticsCollector { network: admin.network().clone(), admin, ..*self };
        match current.with_timeout("the metadata", current.network.refresh(MetadataRequestScope::All)).await {
            Ok(view) => current.with_details(&view, diagnostics).await,
            Err(error) => ClusterDiagnostics { metadata_error: Some(error), ..diagnostics },
        }
    }

    /// Returns the brokers' health, or an empty result if the request fails or times out.
    async fn health(&self) -> ClusterHealth {
        tokio::select! {
            // Ignore errors: the other steps report unresponsive brokers.
            health = self.admin.health() => health.unwrap_or_default(),
            () = self.wait(2 * STEP_TIMEOUT) => ClusterHealth::default(),
        }
    }

    /// Adds the data about the quorum, jobs, group, topics and transactions.
    async fn with_details(&self, view: &MetadataSnapshot, mut diagnostics: ClusterDiagnostics) -> ClusterDiagnostics {
        let group = async {
            match &self.scope.group {
                Some(id) => Some(self.examine_group(id).await),
                None => None,
            }
        };
        let (quorum, group, jobs) = tokio::join!(self.describe_quorum(), group, self.list_jobs(view));
        diagnostics.jobs = jobs;
        diagnostics.quorum = Some(quorum);
        diagnostics.group = group;

        // Committed offsets are fetched before end offsets, so that a healthy group never appears to be past the end of
        // the log.
        diagnostics.topics = self.topics_in_scope(view, diagnostics.group.as_ref()).await;
        diagnostics.default_replication_factor = self.default_replication_factor(&diagnostics).await;
        self.add_offsets(view, &mut diagnostics).await;
        diagnostics.transactions = self.open_transactions(&diagnostics).await;
        self.resample_group(&mut diagnostics).await;
        diagnostics.stalls = self.find_stalls(&diagnostics).await;
        diagnostics.now = self.clock().now();
        diagnostics
    }

    /// Connects to an address, and records the stage at which the attempt fails, if it does.
    async fn try_address(&self, host: &str, port: u16) -> ConnectivityCheck {
        let connector = self.network.connector();
        let stage = Mutex::new(ConnectStage::default());
        let on_progress = |reached| *stage.lock() = reached;
        let options = self.network.config().connection_config();

        let failure = tokio::select! {
            dialed = Connection::dial_watched(connector, host, port, options, &on_progress) => match dialed {
                Ok(connection) => {
                    // Keep the connection for the later checks.
                    self.network.adopt_connection(host, port, connection);
                    None
                }
                Err(error) => {
                    let stage = *stage.lock();
                    // There is no `io::ErrorKind` for DNS failures, so repeat the lookup.
                    if stage == ConnectStage::Connecting && connector.transport.resolve(host).await.is_err() {
                        Some(ConnectivityFailure::Unresolved)
                    } else {
                        let mechanism = connector.security.login.as_ref().map(|login| login.mechanism);
                        Some(ConnectivityFailure::new(&error, stage, mechanism))
                    }
                }
            },
            () = self.wait(CONNECT_TIMEOUT) => Some(ConnectivityFailure::Silent(*stage.lock())),
        };
        ConnectivityCheck { host: host.to_owned(), port, failure }
    }

    /// Tries the advertised address of each broker.
    async fn check_brokers(
        &self,
        view: &MetadataSnapshot,
        bootstrap: &[ConnectivityCheck],
    ) -> Vec<(i32, ConnectivityCheck)> {
        let mut brokers: Vec<_> = view.brokers.values().collect();
        brokers.sort_by_key(|broker| broker.id);
        let checks = brokers.into_iter().map(|broker| async {
            let known = bootstrap.iter().find(|check| check.host == broker.host && check.port == broker.port);
            let check = match known {
                Some(check) => check.clone(),
                None => self.try_address(&broker.host, broker.port).await,
            };
            (broker.id, check)
        });
        join_all(checks).await
    }

    /// Lists the jobs, except for the automatic diagnosis of an idle consumer, which must not read other topics.
    async fn list_jobs(&self, view: &MetadataSnapshot) -> Option<Result<StreamingJobListing>> {
        if self.scope.idle_consumer.is_some() || !view.topics.keys().any(|topic| topic.ends_with(STATE_SUFFIX)) {
            return None;
        }
        let left = self.deadline.saturating_sub(self.clock().monotonic());
        Some(self.admin.list_jobs(None, STEP_TIMEOUT.min(left)).await)
    }

    async fn describe_quorum(&self) -> Result<QuorumDiagnostics> {
        let began = self.clock().now();
        let since = self.clock().monotonic();
        let quorum = self.with_timeout("DescribeQuorum", self.admin.describe_quorum()).await?;
        let latency = self.clock().monotonic().saturating_sub(since);
        Ok(QuorumDiagnostics { quorum, described_at: began + latency.as_millis() as Timestamp / 2, latency })
    }

    async fn examine_group(&self, id: &str) -> GroupDiagnostics {
        let first_sample = self.sample_group(id).await;
        let is_missing = match &first_sample.description {
            Ok(described) => described.state == "Dead",
            Err(error) => error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND),
        };
        let mut similar_id = None;
        if is_missing && let Ok(groups) = self.with_timeout("the groups", self.admin.list_groups()).await {
            similar_id = similar_name(id, groups.iter().map(|group| group.id.as_str()));
        }
        GroupDiagnostics {
            id: id.to_owned(),
            similar_id,
            first_sample,
            unread_counts: HashMap::new(),
            second_sample: None,
        }
    }

    /// Requests the state and the committed offsets of a group.
    async fn sample_group(&self, id: &str) -> GroupStateSample {
        let ids = [id.to_owned()];
        let describing = async {
            let description = self.admin.describe_groups(&ids).await?.pop();
            description.map_or_else(|| Err(ClientError::invalid("the coordinator did not respond")), |(_, group)| group)
        };
        let (description, committed) = tokio::join!(
            self.with_timeout("the group description", describing),
            self.with_timeout("the committed offsets", self.admin.group_offsets(id, None)),
        );

        // A share group has start offsets and a backlog of jobs instead of committed offsets.
        let (committed, backlog) = match &description {
            Ok(group) if group.is_share_group() => {
                match self.with_timeout("the jobs", self.admin.offsets_of(group)).await {
                    Ok(offsets) => (Ok(offsets.committed), offsets.jobs),
                    Err(error) => (Err(error), HashMap::new()),
                }
            }
            _ => (committed, HashMap::new()),
        };
        GroupStateSample { description, committed, backlog, end_offsets: HashMap::new() }
    }

    /// Returns the topics to examine: the named topics, otherwise the topics that the group reads, otherwise all
    /// topics.
    async fn topics_in_scope(
        &self,
        view: &MetadataSnapshot,
        group: Option<&GroupDiagnostics>,
    ) -> Vec<TopicDiagnostics> {
        let mut names: BTreeSet<String> = self.scope.topics.iter().cloned().collect();
        if names.is_empty()
            && let Some(group) = group
        {
            let committed = group.first_sample.committed.iter().flat_map(HashMap::keys);
            let members = group.first_sample.description.iter().flat_map(|described| &described.members);
            let partitions = committed.chain(members.flat_map(|member| &member.assignment));
            // A group keeps the offsets of deleted topics for some time.
            let existing = partitions.filter(|partition| view.topics.contains_key(partition.topic.as_str()));
            names = existing.map(|partition| partition.topic.clone()).collect();
        }

        // Topics are in scope only if the user chose them, by name or by group. The others get fewer checks.
        let is_in_scope = !names.is_empty() || group.is_some();
        if !is_in_scope {
            names = view.topics.keys().map(|name| name.to_string()).collect();
        }
        let details = if is_in_scope {
            self.with_timeout("the topics", self.fetch_topic_details(&names)).await.unwrap_or_default()
        } else {
            HashMap::new()
        };

        let mut topics = Vec::with_capacity(names.len());
        for name in names {
            let unknown = TopicAccess { error_code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, permissions: None };
            let TopicAccess { error_code, permissions } = details.get(&name).copied().unwrap_or(unknown);
            let metadata = view.topics.get(name.as_str()).cloned().ok_or(error_code);
            let similar_name =
                if metadata.is_err() { similar_name(&name, view.topics.keys().map(|known| &**known)) } else { None };
            topics.push(TopicDiagnostics {
                name,
                is_in_scope,
                metadata,
                similar_name,
                permissions,
                min_isr: None,
                mirror: None,
                offsets: BTreeMap::new(),
            });
        }

        self.add_min_isr(&mut topics).await;
        topics
    }

    /// Requests metadata for the topics by name, to get each topic's error code and the user's permissions on it.
    async fn fetch_topic_details(&self, names: &BTreeSet<String>) -> Result<HashMap<String, TopicAccess>> {
        let connection = self.network.any_connection().await?;
        let version = connection.version(ApiKey::Metadata)?;
        // An older request version could create the topics that it asks about.
        if version < NO_AUTO_CREATE_MIN_VERSION {
            return Ok(HashMap::new());
        }

        let topic = |name: &String| MetadataRequestTopic { name: Some(Str::from(name)), ..Default::default() };
        let request = MetadataRequest {
            topics: Some(names.iter().map(topic).collect()),
            allow_auto_topic_creation: false,
            include_topic_authorized_operations: version >= AUTHORIZED_OPERATIONS_MIN_VERSION,
            ..Default::default()
        };
        let response = connection.call(&request).await?;

        let details = response.topics.into_iter().filter_map(|topic| {
            let allows = |operation: Operation| topic.topic_authorized_operations & (1 << operation as i8) != 0;
            // Any visible topic grants Describe, so a missing Describe bit means that the broker did not compute the
            // operations.
            let is_known = topic.topic_authorized_operations > 0 && allows(Operation::Describe);
            let permissions = is_known
                .then(|| TopicPermissions { can_read: allows(Operation::Read), can_write: allows(Operation::Write) });
            Some((topic.name?.to_string(), TopicAccess { error_code: topic.error_code, permissions }))
        });
        Ok(details.collect())
    }

    /// Fetches `default.replication.factor` from a reachable broker, if any topic could have more replicas.
    async fn default_replication_factor(&self, diagnostics: &ClusterDiagnostics) -> Option<usize> {
        let mut partitions = diagnostics.topics.iter().flat_map(TopicDiagnostics::partitions);
        if partitions.all(|(_, partition)| partition.replicas.len() >= diagnostics.brokers.len()) {
            return None;
        }

        let (broker, _) = diagnostics.brokers.iter().find(|(_, check)| check.failure.is_none())?;
        let resources = [ConfigResource::Broker(Some(*broker))];
        let (_, configs) =
            self.with_timeout("the configs", self.admin.describe_configs(&resources)).await.ok()?.pop()?;
        let config = configs.ok()?.into_iter().find(|config| config.name == "default.replication.factor")?;
        config.value?.parse().ok()
    }

    /// Fetches `min.insync.replicas` and the mirror state for topics that are in scope or under-replicated.
    async fn add_min_isr(&self, topics: &mut [TopicDiagnostics]) {
        let needs_min_isr = |topic: &&TopicDiagnostics| {
            topic.metadata.is_ok()
                && (topic.is_in_scope
                    || topic.partitions().any(|(_, partition)| partition.isr.len() < partition.replicas.len()))
        };
        let resources: Vec<ConfigResource> = topics
            .iter()
            .filter(needs_min_isr)
            .take(MAX_CONFIG_TOPICS)
            .map(|topic| ConfigResource::Topic(topic.name.clone()))
            .collect();

        let Ok(described) = self.with_timeout("the configs", self.admin.describe_configs(&resources)).await else {
            return;
        };

        for (resource, configs) in described {
            let (ConfigResource::Topic(name), Ok(configs)) = (resource, configs) else { continue };
            let mirror = crate::configs::mirror_state(&configs);
            let min_isr_config = configs.into_iter().find(|config| config.name == "min.insync.replicas");
            let min_isr = min_isr_config.and_then(|config| config.value?.parse().ok());
            for topic in topics.iter_mut().filter(|topic| topic.name == name) {
                topic.min_isr = min_isr;
                topic.mirror.clone_from(&mirror);
            }
        }
    }

    /// Fetches the offsets of the topics in scope from the leaders that this host can reach.
    async fn add_offsets(&self, view: &MetadataSnapshot, diagnostics: &mut ClusterDiagnostics) {
        let reached: HashSet<i32> =
            diagnostics.brokers.iter().filter(|(_, check)| check.failure.is_none()).map(|(id, _)| *id).collect();
        let partitions =
            diagnostics.topics.iter().filter(|topic| topic.is_in_scope).flat_map(|topic| topic.partitions());
        let partitions = partitions.map(|(name, _)| name).filter(|name| {
            view.leader(&name.topic, name.partition).is_some_and(|(leader, _)| reached.contains(&leader))
        });
        let wanted: Vec<TopicPartition> = partitions.collect();

        let (starts, ends) = tokio::join!(
            self.list_offsets(&wanted, EARLIEST, IsolationLevel::ReadUncommitted),
            self.list_offsets(&wanted, LATEST, IsolationLevel::ReadUncommitted)
        );
        // Fetch last stable offsets after end offsets, so that only an open transaction can make the former lower.
        let last_stable = if ends.is_empty() {
            HashMap::new()
        } else {
            self.list_offsets(&wanted, LATEST, IsolationLevel::ReadCommitted).await
        };

        for topic in &mut diagnostics.topics {
            let found = topic.partitions().filter_map(|(name, _)| {
                let start = *starts.get(&name)?;
                let end = *ends.get(&name)?;
                let last_stable = last_stable.get(&name).copied().unwrap_or(end);
                Some((name.partition, PartitionOffsets { start, end, last_stable }))
            });
            topic.offsets = found.collect();
        }

        // Count the group's unread records. Offset differences would include transaction markers and compacted gaps.
        if let Some(group) = &mut diagnostics.group
            && let Ok(committed) = &group.first_sample.committed
        {
            let mut ranges: Vec<OffsetRange> = Vec::new();
            for (name, end) in &ends {
                let committed_offset = committed.get(name).map(|committed| committed.offset);
                if let Some(from) = committed_offset.or_else(|| starts.get(name).copied()) {
                    ranges.push(OffsetRange { partition: name.clone(), start: from, end: *end });
                }
            }
            let counts = self.admin.count_records(&ranges, SAMPLE_INTERVAL).await;
            group.unread_counts = ranges.into_iter().map(|range| range.partition).zip(counts).collect();
            group.first_sample.end_offsets =
                ends.into_iter().filter(|(name, _)| committed.contains_key(name)).collect();
        }
    }

    /// Returns the offset of each partition whose leader responds in time.
    async fn list_offsets(
        &self,
        partitions: &[TopicPartition],
        timestamp: Timestamp,
        isolation: IsolationLevel,
    ) -> HashMap<TopicPartition, Offset> {
        let wanted: Vec<_> = partitions.iter().map(|partition| (partition.clone(), timestamp)).collect();
        let mut found = HashMap::new();
        let lookup = list_offsets_each(&self.network, &wanted, isolation.is_read_committed(), |results| {
            let listed = results.into_iter().filter_map(|(name, result)| Some((name, result.ok()?.offset)));
            found.extend(listed);
        });
        tokio::select! {
            () = lookup => {}
            () = self.wait(STEP_TIMEOUT) => {}
        }
        found
    }

    /// Returns the open transactions that hold back the last stable offset in the topics in scope.
    async fn open_transactions(&self, diagnostics: &ClusterDiagnostics) -> Vec<OpenTransaction> {
        let mut blocked: BTreeMap<TopicPartition, Offset> = BTreeMap::new();
        for topic in &diagnostics.topics {
            let held_back = topic.offsets.iter().filter(|(_, offsets)| offsets.last_stable < offsets.end);
            blocked.extend(
                held_back.map(|(index, offsets)| (TopicPartition::new(&topic.name, *index), offsets.last_stable)),
            );
        }
        if blocked.is_empty() {
            return Vec::new();
        }

        let topics: BTreeSet<String> = blocked.keys().map(|partition| partition.topic.clone()).collect();
        let topics = Vec::from_iter(topics);
        let Ok(mut open) = self.with_timeout("the open transactions", self.admin.open_transactions(&topics)).await
        else {
            // The producers could not be identified, so report only the blocked partitions.
            let unnamed = blocked.into_iter().map(|(partition, first_offset)| OpenTransaction {
                partition,
                first_offset,
                producer: -1,
                last_timestamp: diagnostics.now,
                owner: TransactionalIdLookupResult::Unknown,
            });
            return unnamed.collect();
        };

        open.retain(|transaction| blocked.contains_key(&transaction.partition));
        let owners = self.with_timeout("their transactional ids", self.transactional_ids(&topics, &open)).await.ok();

        let open = open.into_iter().filter_map(|transaction| {
            let owner = match &owners {
                // A transaction with no owner has completed since it was listed.
                Some(owners) => owners.get(&transaction.producer_id)?.clone(),
                None => TransactionalIdLookupResult::Unknown,
            };
            Some(OpenTransaction {
                partition: transaction.partition,
                first_offset: transaction.first_offset,
                producer: transaction.producer_id,
                last_timestamp: transaction.last_timestamp,
                owner,
            })
        });
        open.collect()
    }

    /// Returns the transactional id of each of these producers, if its transaction is still open.
    async fn transactional_ids(
        &self,
        topics: &[String],
        open: &[HangingTransaction],
    ) -> Result<HashMap<ProducerId, TransactionalIdLookupResult>> {
        let producers: BTreeSet<ProducerId> = open.iter().map(|transaction| transaction.producer_id).collect();
        let listed = self.admin.list_transactions(&["Ongoing".to_owned()], &Vec::from_iter(producers.clone())).await?;
        let ids: Vec<String> = listed.iter().map(|listing| listing.id.clone()).collect();
        let described = self.admin.describe_transactions(&ids).await?;

        let start_times: HashMap<_, _> =
            described.into_iter().filter_map(|(id, described)| Some((id, described.ok()?.started_at))).collect();
        let mut owners = HashMap::new();
        for listing in listed {
            let started = start_times.get(&listing.id).copied().flatten();
            owners.insert(listing.producer_id, TransactionalIdLookupResult::Id(listing.id, started));
        }

        // A transaction that no coordinator lists has either just completed or is hanging.
        if producers.iter().any(|producer| !owners.contains_key(producer)) {
            let hanging = self.admin.hanging_transactions(topics).await?;
            owners.extend(
                hanging.into_iter().map(|transaction| (transaction.producer_id, TransactionalIdLookupResult::Gone)),
            );
        }
        Ok(owners)
    }

    /// Samples the group again after a second, if it has members and is lagging or not stable.
    async fn resample_group(&self, diagnostics: &mut ClusterDiagnostics) {
        let Some(group) = &diagnostics.group else { return };
        let Ok(described) = &group.first_sample.description else { return };
        let committed = group.first_sample.committed.as_ref().ok();
        let is_behind = group.first_sample.end_offsets.iter().any(|(partition, end)| {
            committed.and_then(|committed| committed.get(partition)).is_some_and(|committed| committed.offset < *end)
        });
        if described.members.is_empty() || (described.state == "Stable" && !is_behind) {
            return;
        }

        let partitions: Vec<TopicPartition> = group.first_sample.end_offsets.keys().cloned().collect();
        self.wait(SAMPLE_INTERVAL).await;
        let (second, end_offsets) = tokio::join!(
            self.sample_group(&group.id),
            self.list_offsets(&partitions, LATEST, IsolationLevel::ReadUncommitted)
        );
        if let Some(group) = &mut diagnostics.group {
            group.second_sample = Some(GroupStateSample { end_offsets, ..second });
        }
    }

    /// Returns the stalled partitions of a share group that was sampled twice, or `None` for any other group.
    async fn find_stalls(&self, diagnostics: &ClusterDiagnostics) -> Option<Result<Vec<SharePartitionStall>>> {
        let group = diagnostics.group.as_ref()?;
        if group.second_sample.is_none() || group.first_sample.backlog.is_empty() {
            return None;
        }

        let mut starts = HashMap::new();
        for (partition, backlog) in &group.first_sample.backlog {
            // Only the partitions in scope have an end offset.
            if group.first_sample.end_offsets.contains_key(partition) {
                starts.insert(partition.clone(), backlog.start);
            }
        }
        Some(self.with_timeout("the stalled partitions", self.admin.share_group_stalls(&group.id, &starts)).await)
    }
}

#[cfg(test)]
mod tests {
    use strandline_common::clock::Clock;
    use strandline_config::ConfigScope;
    use strandline_connection::testing::{
        FakeBroker, ScriptedResponse, all_versions, connector, metadata, values, while_time_passes,
    };
    use strandline_protocol::messages::api_versions::ApiVersionsRequest;
    use strandline_protocol::messages::describe_configs::DescribeConfigsRequest;
    use strandline_protocol::messages::describe_quorum::DescribeQuorumRequest;
    use strandline_protocol::messages::find_coordinator::FindCoordinatorRequest;
    use strandline_protocol::messages::list_groups::ListGroupsRequest;
    use strandline_protocol::messages::list_offsets::ListOffsetsRequest;
    use strandline_protocol::messages::metadata::MetadataResponseBroker;

    use super::*;
    use crate::doctor::{DiagnosticCode, examine};

    #[tokio::test]
    async fn unresponsive_address_delays_the_report_by_only_a_few_seconds() {
        let broker = FakeBroker::new(1);
        let silent = FakeBroker::new(1);
        broker.on(|_: ApiVersionsRequest, _| {
            let mut versions = all_versions();
            versions.api_keys.retain(|api| api.api_key == ApiKey::Metadata as i16);
            ScriptedResponse::Reply(versions)
        });
        broker.on(|request: MetadataRequest, _| {
            let mut response = metadata(&request, 1);
            let second = MetadataResponseBroker { node_id: 2, host: "silent".into(), port: 9092, rack: None };
            response.brokers.push(second);
            ScriptedResponse::Reply(response)
        });
        silent.on(|_: ApiVersionsRequest, _| ScriptedResponse::Silence);
        broker.join("silent", &silent);
        let (connector, clock) = connector(&broker);
        let config = NetworkConfig::new(&connector, &values(ConfigScope::Admin, &[])).unwrap();
        let report = while_time_passes(&clock, examine(&connector, &config, &DiagnosisScope::default())).await;
        assert!(clock.monotonic() < CONNECT_TIMEOUT + STEP_TIMEOUT, "{:?}", clock.monotonic());
        let texts = |code| report.findings.iter().find(|finding| finding.code == code).unwrap().text.clone();
        assert!(texts(DiagnosticCode::AdvertisedUnreachable).contains("Broker 2 advertises silent:9092"), "{report}");
        assert!(texts(DiagnosticCode::NotChecked).contains("do not support DescribeQuorum"), "{report}");
    }

    #[tokio::test]
    async fn mostly_unresponsive_cluster_is_examined_within_20_seconds() {
        let broker = FakeBroker::new(1);
        broker.on(|_: DescribeQuorumRequest, _| ScriptedResponse::Silence);
        broker.on(|_: FindCoordinatorRequest, _| ScriptedResponse::Silence);
        broker.on(|_: ListGroupsRequest, _| ScriptedResponse::Silence);
        broker.on(|_: DescribeConfigsRequest, _| ScriptedResponse::Silence);
        broker.on(|_: ListOffsetsRequest, _| ScriptedResponse::Silence);
        let (connector, clock) = connector(&broker);
        let config = NetworkConfig::new(&connector, &values(ConfigScope::Admin, &[])).unwrap();
        let question =
            DiagnosisScope { topics: vec!["t".to_owned()], group: Some("g".to_owned()), idle_consumer: None };
        let report = while_time_passes(&clock, examine(&connector, &config, &question)).await;
        assert!(clock.monotonic() < Duration::from_secs(20), "{:?}", clock.monotonic());
        let codes: Vec<DiagnosticCode> = report.findings.iter().map(|finding| finding.code).collect();
        assert!(
            codes.contains(&DiagnosticCode::NoController) && codes.contains(&DiagnosticCode::NoCoordinator),
            "{report}"
        );
    }
}
