//! Prefetches records ahead of the caller's polls.
//!
//! Each broker has at most one fetch request in flight, and a fetch session that keeps requests small. A broker is
//! fetched from only while all of its partitions have buffer space. Otherwise, a fetch that omits a full partition
//! could wait at the broker for `fetch.max.wait.ms` while that partition's buffer runs dry. Together, a broker's
//! unpaused partitions must also hold less than `fetch.max.bytes`, so that memory usage does not grow with their
//! number. Responses are validated on the runtime, and stay compressed until a poll takes their records.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::{NodeId, TopicPartition};
use strandline_common::random;
use strandline_network::config::{ConsumerConfig, OffsetResetStrategy};
use strandline_network::metadata::CachedBrokerMetadata;
use strandline_network::{BrokerConnectionPurpose, MetadataRequestScope, NetworkClient};
use strandline_protocol::messages::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic, PartitionData,
};
use strandline_protocol::{ApiKey, ErrorCode};
use tokio::sync::Notify;

use super::batch::{FetchDecodeOptions, FetchedPartition};
use super::fetch_size;
use super::metrics::ConsumerMetrics;
use super::session::{FetchSession, FetchSessionRequest, PartitionFetchParams, Watermarks};
use super::subscription::{Assignment, PreferredReplica};
use crate::link_estimate::LinkEstimate;
use crate::{ClientError, Result};

/// The first version of Fetch that identifies topics by id.
const TOPIC_IDS_MIN_VERSION: i16 = 13;
/// The prefetch budget per broker if `fetch.max.bytes` is smaller, so that small fetches still overlap with processing.
const MIN_PREFETCH_BYTES: usize = 16 << 20;
/// The limit on `fetch.max.wait.ms` while a partition is throttled. That partition can resume at any moment, and cannot
/// be fetched until the broker has responded.
const THROTTLED_MAX_WAIT: Duration = Duration::from_millis(25);

/// Prefetches records for the assigned partitions. Clones share the same state.
#[derive(Debug, Clone)]
pub(super) struct Fetcher {
    pub(super) network: Arc<NetworkClient>,
    pub(super) config: Arc<ConsumerConfig>,
    pub(super) assignment: Arc<Mutex<Assignment>>,
    /// Wakes the caller.
    pub(super) caller_wakeup: Arc<Notify>,
    pub(super) metrics: Arc<ConsumerMetrics>,
    sessions: Arc<Mutex<HashMap<NodeId, FetchSession>>>,
    link_estimates: Arc<Mutex<HashMap<NodeId, LinkEstimate>>>,
    busy_brokers: Arc<Mutex<HashSet<NodeId>>>,
    is_refreshing: Arc<AtomicBool>,
}

/// The fetch request for one partition.
#[derive(Debug, Clone)]
struct PartitionFetchRequest {
    name: Arc<TopicPartition>,
    seek_generation: u64,
    params: PartitionFetchParams,
    is_from_leader: bool,
}

/// The fetches that can start immediately.
struct ReadyFetches {
    by_broker: HashMap<NodeId, Vec<PartitionFetchRequest>>,
    /// The time at which more fetches may become ready.
    wake_at: Option<Duration>,
}

impl Fetcher {
    pub(super) fn new(
        network: Arc<NetworkClient>,
        config: Arc<ConsumerConfig>,
        assignment: Arc<Mutex<Assignment>>,
        caller_wakeup: Arc<Notify>,
    ) -> Fetcher {
        let sessions = Arc::default();
        let busy_brokers = Arc::default();
        let is_refreshing = Arc::default();
        let metrics = Arc::new(ConsumerMetrics::new(assignment.clone(), network.clone(), config.read_committed));
        Fetcher {
            network,
            config,
            assignment,
            caller_wakeup,
            metrics,
            sessions,
            link_estimates: Arc::default(),
            busy_brokers,
            is_refreshing,
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.network.connector().clock.monotonic()
    }

    /// Refreshes the metadata for `topics` in the background, or for all topics if `None`. Does nothing if a refresh is
    /// already running.
    pub(super) fn refresh_metadata(&self, topics: Option<Vec<Arc<str>>>) {
        if self.is_refreshing.swap(true, Ordering::AcqRel) {
            return;
        }

        let fetcher = self.clone();
        self.network.spawn(async move {
            let scope = topics.as_deref().map_or(MetadataRequestScope::All, MetadataRequestScope::Topics);
            if let Err(error) = fetcher.network.refresh_with_auto_create(scope, fetcher.config.allow_auto_create).await
            {
                tracing::debug!(%error, "could not refresh the metadata");
                if error.is_refusal() {
                    fetcher.assignment.lock().fail_all(error);
                }
                fetcher.network.connector().clock.sleep(fetcher.config.retry.initial).await;
            }

            fetcher.is_refreshing.store(false, Ordering::Release);
            fetcher.caller_wakeup.notify_one();
        });
    }

    pub(super) fn refresh_assigned(&self) {
        let topics: Vec<Arc<str>> = self.assignment.lock().topics().into_iter().map(Arc::from).collect();
        if !topics.is_empty() {
            self.refresh_metadata(Some(topics));
        }
    }

    /// Starts any pending position lookups and fetch requests. Returns the deadline for the next call.
    pub(super) fn start_requests(&self) -> Option<Duration> {
        self.start_position_lookups();
        let ReadyFetches { by_broker, wake_at } = self.collect_ready_requests();
        for (node, requested) in by_broker {
            self.fetch(node, requested);
        }
        wake_at
    }

    fn collect_ready_requests(&self) -> ReadyFetches {
        let now = self.now();
        let view = self.network.view();
        let mut wake_at: Option<Duration> = None;
        let mut has_leaderless = false;
        let mut requests: HashMap<NodeId, Vec<PartitionFetchRequest>> = HashMap::new();
        let mut blocked_nodes: HashSet<NodeId> = self.busy_brokers.lock().clone();
        let mut prefetched_bytes: HashMap<NodeId, usize> = HashMap::new();
        let prefetch_budget = usize::try_from(self.config.fetch_max_bytes).unwrap_or(0).max(MIN_PREFETCH_BYTES);

        let mut assignment = self.assignment.lock();
        let max_bytes = fetch_size::partition_limit(&self.config, assignment.iter().count());
        let mut recreated = Vec::new();
        for partition in assignment.iter_mut() {
            if now < partition.not_before {
                wake_at = Some(wake_at.map_or(partition.not_before, |at| at.min(partition.not_before)));
            }
            if !partition.is_ready_to_fetch(now) {
                continue;
            }

            let topic_id = view.topic_id(&partition.name.topic);
            // A different topic id means that the topic was recreated, so the position no longer applies.
            if !partition.bind_to_topic_id(topic_id) {
                recreated.push(partition.name.clone());
                continue;
            }

            let name = &partition.name;
            let Some((leader, leader_epoch)) = view.leader(&name.topic, name.partition) else {
                has_leaderless = true;
                continue;
            };
            // After a leader change, the position must be checked for log truncation before fetching resumes.
            if partition.needs_validation(leader_epoch) {
                continue;
            }

            let preferred = partition
                .preferred_replica
                .filter(|replica| now < replica.expires_at && view.brokers.contains_key(&replica.node));
            let node = preferred.map_or(leader, |replica| replica.node);
            let node_bytes = prefetched_bytes.entry(node).or_default();
            *node_bytes += partition.fetched_bytes();
            if partition.is_full() || *node_bytes >= prefetch_budget {
                blocked_nodes.insert(node);
                continue;
            }

            requests.entry(node).or_default().push(PartitionFetchRequest {
                name: name.clone(),
                seek_generation: partition.seek_generation,
                params: PartitionFetchParams {
                    topic_id,
                    fetch_offset: partition.fetch_offset,
                    leader_epoch,
                    max_bytes,
                },
                is_from_leader: preferred.is_none(),
            });
        }

        for name in &recreated {
            assignment.on_topic_recreated(name, self.config.offset_reset);
        }
        drop(assignment);

        if !recreated.is_empty() {
            self.start_position_lookups();
            wake_at = Some(now + self.config.retry.after(1));
        }
        if has_leaderless {
            self.refresh_assigned();
        }
        requests.retain(|node, _| !blocked_nodes.contains(node));
        ReadyFetches { by_broker: requests, wake_at }
    }

    /// Starts a background fetch from `node`, unless one is already in flight.
    fn fetch(&self, node: NodeId, mut requested: Vec<PartitionFetchRequest>) {
        // Another task may have started the same fetch since `collect_ready_requests`, and a record must not be
        // returned twice.
        if !self.busy_brokers.lock().insert(node) {
            return;
        }

        {
            let mut assignment = self.assignment.lock();
            // Drop partitions that were sought, unassigned or fetched since the request was planned.
            requested.retain(|requested| {
                let Some(partition) = assignment.get_if_unchanged(&requested.name, requested.seek_generation) else {
                    return false;
                };
                let is_due = !partition.is_fetching && partition.fetch_offset == requested.params.fetch_offset;
                if is_due {
                    partition.is_fetching = true;
                }
                is_due
            });
        }
        if requested.is_empty() {
            self.busy_brokers.lock().remove(&node);
            return;
        }

        let fetcher = self.clone();
        self.network.spawn(async move {
            let result = fetcher.send_fetch(node, &requested).await;
            match result {
                Ok(response) => fetcher.on_fetch_response(node, &requested, response),
                Err(error) => fetcher.on_fetch_failed(node, &requested, &error),
            }

            fetcher.busy_brokers.lock().remove(&node);
            // The next fetch need not wait for the caller.
            fetcher.start_requests();
            fetcher.caller_wakeup.notify_one();
        });
    }

    fn on_fetch_failed(&self, node: NodeId, requested: &[PartitionFetchRequest], error: &ClientError) {
        match error {
            ClientError::Timeout { .. } => strandline_network::connection_errors::warn(error),
            _ => tracing::debug!(node, %error, "a fetch failed"),
        }

        self.sessions.lock().entry(node).or_default().on_response_lost();
        if error.wants_metadata() {
            self.network.deprioritize(node);
        }
        for partition in requested {
            self.on_partition_error(partition, error);
        }
    }

    async fn send_fetch(&self, node: NodeId, requested: &[PartitionFetchRequest]) -> Result<FetchResponse> {
        let connection = self.network.connection_for(node, BrokerConnectionPurpose::Fetch).await?;
        let mut version = connection.version(ApiKey::Fetch)?;
        // Newer versions identify topics only by id, so an unknown id requires a version that uses names.
        if requested.iter().any(|requested| requested.params.topic_id.is_zero()) {
            version = version.min(TOPIC_IDS_MIN_VERSION - 1);
        }

        let wanted =
            requested.iter().map(|requested| (TopicPartition::clone(&requested.name), requested.params)).collect();
        let session_request = self.sessions.lock().entry(node).or_default().next_request(wanted);
        let max_bytes = fetch_size::response_limit(&self.config, self.link_estimates.lock().entry(node).or_default());
        let request = self.build_request(session_request, max_bytes);
        // The broker may hold the request for up to `fetch.max.wait.ms`.
        let timeout = self.network.config().request_timeout + self.config.fetch_max_wait;
        let sent_at = self.now();
        let response = connection.call_at(&request, version, timeout).await?;

        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let bytes = partitions.filter_map(|partition| partition.records.as_ref()).map(|records| records.len()).sum();
        self.link_estimates.lock().entry(node).or_default().record_transfer(bytes, self.now().saturating_sub(sent_at));
        self.metrics.record_fetch(sent_at, response.throttle_time_ms);
        self.sessions.lock().entry(node).or_default().on_response(response.error_code, response.session_id);

        match response.error_code {
            ErrorCode::NONE => Ok(response),
            code => Err(ClientError::kafka(code, format!("fetch from broker {node}"))),
        }
    }

    fn build_request(&self, session_request: FetchSessionRequest, max_bytes: i32) -> FetchRequest {
        let mut topics: BTreeMap<String, FetchTopic> = BTreeMap::new();
        for (name, params) in session_request.to_send {
            let topic = topics.entry(name.topic).or_insert_with_key(|topic| FetchTopic {
                topic: topic.as_str().into(),
                topic_id: params.topic_id,
                partitions: Vec::new(),
            });
            topic.partitions.push(FetchPartition {
                partition: name.partition,
                current_leader_epoch: params.leader_epoch,
                fetch_offset: params.fetch_offset,
                partition_max_bytes: params.max_bytes,
                ..FetchPartition::default()
            });
        }

        let mut forgotten: BTreeMap<String, ForgottenTopic> = BTreeMap::new();
        for (name, topic_id) in session_request.to_forget {
            let topic = forgotten.entry(name.topic).or_insert_with_key(|topic| ForgottenTopic {
                topic: topic.as_str().into(),
                topic_id,
                partitions: Vec::new(),
            });
            topic.partitions.push(name.partition);
        }

        // Without a session, the broker fills each response in request order, which would starve the last topics.
        let mut topics: Vec<FetchTopic> = topics.into_values().collect();
        if session_request.epoch == 0 {
            random::shuffle(&mut topics);
        }

        let mut max_wait = self.config.fetch_max_wait;
        if self.assignment.lock().iter().any(|partition| partition.is_throttled) {
            max_wait = max_wait.min(THROTTLED_MAX_WAIT);
        }
        FetchRequest {
            max_wait_ms: max_wait.as_millis() as i32,
            min_bytes: self.config.fetch_min_bytes,
            max_bytes,
            isolation_level: i8::from(self.config.read_committed),
            session_id: session_request.session_id,
            session_epoch: session_request.epoch,
            topics,
            forgotten_topics_data: forgotten.into_values().collect(),
            rack_id: self.config.rack.as_str().into(),
            ..FetchRequest::default()
        }
    }

    fn on_fetch_response(&self, node: NodeId, requested: &[PartitionFetchRequest], mut response: FetchResponse) {
        let mut results: HashMap<(usize, i32), PartitionData> = HashMap::new();
        for (index, topic) in response.responses.iter_mut().enumerate() {
            for result in std::mem::take(&mut topic.partitions) {
                results.insert((index, result.partition_index), result);
            }
        }

        let has_records =
            results.values().filter_map(|result| result.records.as_ref()).any(|records| !records.is_empty());
        self.network.note_response(node, has_records);

        for requested in requested {
            // A response identifies topics by name or by id, depending on its version.
            let topic = response.responses.iter().position(|topic| {
                *topic.topic == *requested.name.topic
                    || (topic.topic.is_empty() && topic.topic_id == requested.params.topic_id)
            });
            let result = topic.and_then(|topic| results.remove(&(topic, requested.name.partition)));
            match result {
                Some(result) => {
                    if result.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
                        // The broker may have been replaced without knowing its successor.
                        self.network.deprioritize(node);
                    }
                    self.note_leader(requested, &result, &response);
                    self.on_partition_response(node, requested, result);
                }
                // An incremental fetch response omits unchanged partitions.
                None => {
                    let watermarks =
                        self.sessions.lock().get(&node).and_then(|session| session.watermarks(&requested.name));
                    if let Some(partition) =
                        self.assignment.lock().get_if_unchanged(&requested.name, requested.seek_generation)
                    {
                        partition.is_fetching = false;
                        if let Some(watermarks) = watermarks {
                            partition.watermarks = watermarks;
                        }
                    }
                }
            }
        }
    }

    fn note_leader(&self, requested: &PartitionFetchRequest, answer: &PartitionData, response: &FetchResponse) {
        let leader = &answer.current_leader;
        if leader.leader_id < 0 {
            return;
        }
        let endpoint = response.node_endpoints.iter().find(|node| node.node_id == leader.leader_id).and_then(|node| {
            let port = u16::try_from(node.port).ok()?;
            Some(CachedBrokerMetadata { id: node.node_id, host: node.host.to_string(), port, rack: None })
        });
        let name = &requested.name;
        self.network.note_leader(&name.topic, name.partition, leader.leader_id, leader.leader_epoch, endpoint);
    }

    /// Buffers one partition's fetched records, and updates its watermarks and preferred read replica.
    fn on_partition_response(&self, node: NodeId, requested: &PartitionFetchRequest, data: PartitionData) {
        if data.error_code != ErrorCode::NONE {
            let error = ClientError::fetch_failed(data.error_code, &requested.name, data.error_message.as_deref());
            return self.on_partition_error(requested, &error);
        }

        let aborted_transactions = self.config.read_committed.then(|| {
            let aborted_transactions = data.aborted_transactions.iter().flatten();
            aborted_transactions.map(|transaction| (transaction.producer_id, transaction.first_offset)).collect()
        });
        let partition = requested.name.clone();
        let fetch_offset = requested.params.fetch_offset;
        let options =
            FetchDecodeOptions { partition, fetch_offset, check_crcs: self.config.check_crcs, aborted_transactions };
        // The records are checked before the lock is taken.
        let fetched = FetchedPartition::read(options, data.records.as_deref().unwrap_or(&bytes::Bytes::new()));

        let watermarks = Watermarks {
            high_watermark: data.high_watermark,
            last_stable: data.last_stable_offset,
            log_start: data.log_start_offset,
        };
        self.sessions.lock().entry(node).or_default().record_watermarks(&requested.name, watermarks);
        let preferred = Some(data.preferred_read_replica).filter(|replica| *replica >= 0 && *replica != node);
        let awaits_metadata = preferred.is_some_and(|replica| !self.check_replica_is_known(replica));

        let mut assignment = self.assignment.lock();
        let Some(partition) = assignment.get_if_unchanged(&requested.name, requested.seek_generation) else { return };
        partition.is_fetching = false;
        partition.watermarks = watermarks;
        if partition.failures > 0 {
            self.network.connection_errors().record_recovery(&requested.name.to_string());
        }
        if let Some(replica) = preferred {
            let expires_at = self.now() + self.network.config().metadata_max_age;
            partition.preferred_replica = Some(PreferredReplica { node: replica, expires_at });
        }

        match fetched {
            Ok(fetched) => {
                partition.on_fetch_response(fetched);
                if awaits_metadata {
                    // The leader would immediately redirect the next fetch too.
                    partition.not_before = self.now() + self.config.retry.initial;
                }
            }
            Err(error) => {
                // The batch is fetched again if the caller keeps polling.
                partition.failures += 1;
                partition.not_before = self.now() + self.config.retry.after(partition.failures);
                assignment.fail(&requested.name, error);
            }
        }
    }

    /// Returns whether a preferred read replica's address is known, and refreshes the metadata otherwise.
    fn check_replica_is_known(&self, replica: NodeId) -> bool {
        let subject = format!("preferred read replica {replica}");
        let is_known = self.network.view().brokers.contains_key(&replica);
        if is_known {
            self.network.connection_errors().record_recovery(&subject);
        } else {
            self.network.record_error(&subject, &ClientError::kafka(ErrorCode::BROKER_NOT_AVAILABLE, subject.as_str()));
            self.refresh_assigned();
        }
        is_known
    }

    /// Handles a partition's fetch error by resetting its position, falling back to the leader, or backing off. Errors
    /// that are not transient are passed to the caller's next poll.
    fn on_partition_error(&self, requested: &PartitionFetchRequest, error: &ClientError) {
        let now = self.now();
        let mut needs_refresh = error.wants_metadata();
        {
            let mut assignment = self.assignment.lock();
            let Some(partition) = assignment.get_if_unchanged(&requested.name, requested.seek_generation) else {
                return;
            };
            partition.is_fetching = false;
            // Deliver the intact records before the error, because a seek past the damage would discard them.
            if matches!(error, ClientError::CorruptLog { .. }) && partition.pause_until_drained() {
                return;
            }

            let mut failure = None;
            if error.code() == Some(ErrorCode::OFFSET_OUT_OF_RANGE) && requested.is_from_leader {
                if partition.on_offset_out_of_range() {
                    // By default, no consumer skips the records that remain after a gap.
                    let is_default = self.config.offset_reset_is_default;
                    let strategy = if is_default { OffsetResetStrategy::Earliest } else { self.config.offset_reset };
                    partition.out_of_range_offset = Some(requested.params.fetch_offset);
                    failure = partition.reset(strategy, self.network.connector().clock.now()).err();
                }
            } else if !requested.is_from_leader {
                // Fall back to the leader immediately, without backoff.
                partition.preferred_replica = None;
                needs_refresh = false;
            } else {
                partition.failures += 1;
                partition.not_before = now + self.config.retry.after(partition.failures);
                let is_transient = error.retriable()
                    || error.wants_metadata()
                    || matches!(
                        error.code(),
                        Some(ErrorCode::FETCH_SESSION_ID_NOT_FOUND | ErrorCode::INVALID_FETCH_SESSION_EPOCH)
                    );
                // Connection failures are logged separately.
                if is_transient && error.code().is_some() {
                    self.network.record_error(&requested.name.to_string(), error);
                }
                failure = (!is_transient).then(|| error.clone());
            }
            if let Some(error) = failure {
                assignment.fail(&requested.name, error);
            }
        }

        if needs_refresh {
            self.refresh_assigned();
        }
    }
}

#[cfg(test)]
mod tests {
    use strandline_config::ConfigScope;
    use strandline_connection::testing::{FakeBroker, connector, values, while_time_passes};

    use super::super::tests::{logs, name, serve};
    use super::*;
    use strandline_network::config::NetworkConfig;

    /// Two tasks that call `start_requests` concurrently gather the same requests. The second task may send its request
    /// during or after the first task's fetch.
    #[tokio::test]
    async fn concurrent_fetches_request_a_partition_once() {
        let broker = FakeBroker::new(1);
        serve(&broker, logs(&[(0, 8)]));
        let (connector, clock) = connector(&broker);
        let values = values(ConfigScope::Consumer, &[]);
        let config = NetworkConfig::new(&connector, &values).unwrap();
        let network = NetworkClient::new(connector, config);
        network.refresh(MetadataRequestScope::All).await.unwrap();
        let assignment = Arc::new(Mutex::new(Assignment::default()));
        assignment.lock().set([name(0)]);
        assignment.lock().get_mut(&name(0)).unwrap().on_position_found(0, -1);
        let config = Arc::new(ConsumerConfig::new(&values).unwrap());
        let fetcher = Fetcher::new(network, config, assignment.clone(), Arc::default());
        let gathered = fetcher.collect_ready_requests().by_broker;
        let fetch_all = || gathered.clone().into_iter().for_each(|(node, requested)| fetcher.fetch(node, requested));
        fetch_all();
        fetch_all();
        // Pause the partition so that no further fetch follows the response and the broker becomes idle.
        assignment.lock().get_mut(&name(0)).unwrap().is_paused = true;
        while_time_passes(&clock, fetcher.caller_wakeup.notified()).await;
        assert!(fetcher.busy_brokers.lock().is_empty());
        fetch_all();
        assert!(fetcher.busy_brokers.lock().is_empty());
        assert_eq!(broker.count(ApiKey::Fetch), 1);
    }
}
