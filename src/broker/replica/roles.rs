//! Applies metadata images to this broker's partitions (making them leader, follower, or removing them), and forwards
//! their ISR change requests.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{NodeId, TopicPartition, Uuid};
use strandline_common::quota::QuotaWindows;
use strandline_common::shutdown::Shutdown;
use strandline_connection::NodeDialer;
use strandline_log::StorageError;
use strandline_protocol::ErrorCode;
use tokio::sync::mpsc;

use super::fetcher::{FetcherConfig, RemoteLogSource};
use super::link::{BrokerAddressLookup, NetworkLeaderConnector};
use super::session::FetchLimits;
use super::shared_state::{IsrChangeRequest, IsrEligibility};
use super::throttle::ReplicationThrottleRates;
use super::{IsrState, Partition, PartitionSpec, ReplicaManager};

/// Options for the replica fetchers.
#[derive(Clone)]
pub struct FetcherOptions {
    /// The id of this broker.
    pub local_id: NodeId,
    /// Returns this broker's current epoch, or -1 if it is not registered.
    pub broker_epoch: Arc<dyn Fn() -> i64 + Send + Sync>,
    /// Connects to leaders. Its clock also times the fetchers' waits.
    pub dialer: NodeDialer,
    /// Returns the address of a broker.
    pub address_of: BrokerAddressLookup,
    /// Stops all fetching.
    pub shutdown: Shutdown,
    /// `num.replica.fetchers`
    pub fetcher_count: i32,
    /// `replica.fetch.*`
    pub limits: FetchLimits,
    /// `replica.socket.timeout.ms`
    pub socket_timeout: Duration,
    /// Determines where a follower restarts its log when the records it needs are in tiered storage.
    pub remote_log_source: Option<RemoteLogSource>,
}

impl fmt::Debug for FetcherOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FetcherOptions")
            .field("local", &self.local_id)
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}

impl ReplicaManager {
    /// Applies the partition states from a new metadata image. Images must be applied in order. Blocks on disk I/O, so
    /// call it on a blocking thread.
    ///
    /// A partition that this broker leads is opened on first use. A partition that it follows is opened and fetched
    /// immediately, unless its opening is deferred (see `strays`). A partition that it no longer replicates is removed.
    pub fn apply(&self, specs: Vec<PartitionSpec>) {
        let mut removed = Vec::new();
        for spec in specs {
            let id = spec.id.clone();
            if !spec.replicas.contains(&spec.local_id) {
                removed.push(spec);
            } else if let Err(error) = self.apply_one(spec) {
                self.log_open_failure(&id, &error.to_string());
            }
        }

        for topic in removed.chunk_by(|a, b| a.id.topic == b.id.topic) {
            if let Err(error) = self.remove(topic.to_vec()) {
                tracing::error!(
                    topic = topic[0].id.topic,
                    %error,
                    "could not delete partitions that were reassigned to other brokers"
                );
            }
        }
    }

    /// Makes this broker the leader or a follower of one partition, opening or replacing its log if necessary.
    fn apply_one(&self, spec: PartitionSpec) -> Result<(), StorageError> {
        let _roles = self.role_changes.lock();
        let is_leader = spec.leader == spec.local_id;
        let partition = match self.get(&spec.id.topic, spec.id.partition) {
            Some(partition) => partition,
            // Leave an unused partition closed if this broker leads it or it has no leader. The exception is a
            // leaderless partition with an empty ISR, whose log end is needed for the election.
            None if is_leader || spec.leader < 0 && !(spec.isr.is_empty() && self.has(&spec.id)) => return Ok(()),
            None if self.defers(&spec) => return Ok(()),
            None => self.open_blocking(spec.clone())?,
        };
        if partition.topic_id() != spec.topic_id {
            // The topic was deleted after `spec` was read, and a request has opened a new topic with the same name.
            return Ok(());
        }

        let mut partition = self.identify(partition, &spec)?;
        if partition.is_outdated(&spec)? {
            // The log must not catch up. But if the image is stale, the replica may have joined the ISR long ago.
            if self.defer(&spec.id) {
                self.fetchers.unfollow(&spec.id);
                return Ok(());
            }
            partition = self.replace_outdated_log(&partition, &spec)?;
        }

        partition.apply(&spec, self.clock.monotonic());
        self.update_fetcher(&partition);
        Ok(())
    }

    /// Starts or stops fetching a partition, according to its role.
    pub(super) fn update_fetcher(&self, partition: &Arc<Partition>) {
        match partition.leader_id() {
            leader if leader == partition.local_id || leader < 0 => self.fetchers.unfollow(partition.id()),
            leader => self.fetchers.follow(leader, partition),
        }
    }

    /// Sets the check for whether a broker may join an ISR: it must be registered with the given epoch, unfenced, and
    /// not shutting down. By default every broker passes, and the controller rejects ineligible ones.
    pub fn set_eligibility(&self, eligible: IsrEligibility) {
        self.shared_state.set_eligible(eligible);
    }

    /// Sets how long a follower may lag behind the log end and remain in sync (`replica.lag.time.max.ms`).
    pub fn set_max_lag(&self, max_lag: Duration) {
        self.shared_state.set_max_lag(max_lag);
    }

    /// Sets the windows over which throttled replication is measured (`replication.quota.window.*`).
    pub fn set_quota_windows(&self, windows: QuotaWindows) {
        self.shared_state.throttles.set_windows(windows);
    }

    /// Sets the limits of throttled replication (`*.replication.throttled.rate`).
    pub fn set_throttle_rates(&self, rates: ReplicationThrottleRates) {
        self.shared_state.throttles.set_rates(rates);
    }

    /// Notifies the fetchers that throttle rates or throttled partitions have changed, so that throttled fetches can
    /// resume.
    pub fn throttles_changed(&self) {
        self.fetchers.throttles_changed();
    }

    /// Charges bytes sent to followers of throttled partitions against the leader quota.
    pub fn record_throttled_bytes(&self, bytes: usize, now: Duration) {
        self.shared_state.throttles.leader.record(bytes, now);
    }

    /// Takes the receiver for the ISR change requests of partitions led by this broker, or returns `None` if it was
    /// already taken. Each request must be answered exactly once, in order, with
    /// [`ReplicaManager::handle_isr_response`].
    pub fn isr_requests(&self) -> Option<mpsc::UnboundedReceiver<IsrChangeRequest>> {
        self.shared_state.take_isr_requests()
    }

    /// Handles the controller's response to an ISR change request. After a transient error, the request is retried
    /// automatically. A response for a deleted topic with the same name is ignored.
    pub fn handle_isr_response(&self, id: &TopicPartition, topic_id: Uuid, response: Result<IsrState, ErrorCode>) {
        if let Some(partition) = self.get(&id.topic, id.partition).filter(|open| open.topic_id() == topic_id) {
            partition.handle_isr_response(response.as_ref().map_err(|code| *code), self.clock.monotonic());
        }
    }

    /// Requests the removal of lagging followers from the ISRs. Call it every `replica.lag.time.max.ms` / 2, with the
    /// broker's monotonic time.
    pub fn shrink_isrs(&self, now: Duration) {
        for partition in self.all_open() {
            partition.shrink_isr(now);
        }
    }

    /// Starts fetching the followed partitions, until shutdown.
    pub fn start_fetchers(self: &Arc<Self>, options: FetcherOptions) {
        let FetcherOptions {
            local_id,
            broker_epoch,
            dialer,
            address_of,
            shutdown,
            fetcher_count,
            limits,
            socket_timeout,
            remote_log_source,
        } = options;

        let socket_clock = dialer.connector().clock.clone();
        let leader_connector =
            Arc::new(Arc::new(NetworkLeaderConnector { local_id, dialer, address_of, timeout: socket_timeout }));
        let clock = self.clock.clone();
        self.start_fetchers_over(FetcherConfig {
            local_id,
            broker_epoch,
            leader_connector,
            clock,
            socket_clock,
            throttles: self.shared_state.throttles.clone(),
            shutdown,
            fetcher_count,
            limits,
            remote_log_source,
            manager: Arc::downgrade(self),
        });
    }

    /// Returns whether `leader` has just become unreachable, and is therefore probably gone.
    pub fn is_leader_unreachable(&self, leader: NodeId, now: Duration) -> bool {
        self.fetchers.unreachable_leaders.is_unreachable(leader, now)
    }

    /// Returns how long each leader with an outstanding fetch has been unresponsive.
    pub fn leader_response_delays(&self, now: Duration) -> Vec<(NodeId, Duration)> {
        Vec::from_iter(self.fetchers.response_delays(now))
    }

    /// Like [`ReplicaManager::start_fetchers`], with a custom leader connector, such as an in-memory one for tests.
    pub(super) fn start_fetchers_over(&self, config: FetcherConfig) {
        self.fetchers.start(config);
    }
}
