//! Replica fetching: tasks for each leader that this broker follows.
//!
//! [`FetcherManager`] tracks the leader of each followed partition and notifies that leader's task of changes. Each
//! task sends a fetch request, applies the response to its partitions, waits until they have stored it, and repeats.
//! Its [`FollowerFetchPlan`] decides what to fetch. If a partition is added during a long poll, the task sends a second
//! request, which makes the leader answer the first.
//!
//! To leave CPU time for other work, lagging partitions pause periodically while the others are fetched, as long as
//! they are still catching up (see [`FollowerCatchUpThrottle`]). If a leader is unreachable or returns an error, its
//! partitions back off for up to `replica.fetch.backoff.ms`, because the next metadata image may name a new leader.
//!
//! The [`LeaderConnector`] trait hides how a leader is reached: over a connection ([`link`](super::link)), or in tests
//! by a function call.

mod in_flight;
mod leader_offsets;

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::fmt;
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::clock::SharedClock;
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, Timestamp, TopicIdPartition, TopicPartition};
use strandline_common::shutdown::Shutdown;
use strandline_log::TieredLogStart;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::fetch::{FetchRequest, FetchResponse, PartitionData};
use strandline_protocol::messages::list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
use tokio::sync::Notify;

use self::in_flight::{InFlightFetch, MAX_IN_FLIGHT, next_response};
use self::leader_offsets::{EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST, LeaderOffsetClient};
use super::Partition;
use super::error::FollowerAppendError;
use super::following::{FetchPosition, LeaderFetchData};
use super::lost::{PRESUMED_GONE_PERIOD, UnreachableLeaders};
use super::pauses::FollowerCatchUpThrottle;
use super::session::{FetchLimits, FollowerFetchPlan, NumberedFetch};
use super::throttle::ReplicationThrottles;

/// A pending response.
pub type LeaderResponseFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, LeaderRequestError>> + Send + 'a>>;

/// Why a request to a leader failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct LeaderRequestError(pub String);

/// The connection to one leader.
pub trait LeaderClient: Send + Sync + fmt::Debug {
    /// Sends a fetch request.
    fn fetch(&self, request: FetchRequest) -> LeaderResponseFuture<'_, FetchResponse>;
    /// Requests the start and end offsets of logs.
    fn list_offsets(&self, request: ListOffsetsRequest) -> LeaderResponseFuture<'_, ListOffsetsResponse>;
}

/// Provides a connection to each leader.
pub trait LeaderConnector: Send + Sync + fmt::Debug {
    /// Returns the link to `leader`. It may not be connected yet.
    fn link(&self, leader: NodeId) -> Arc<dyn LeaderClient>;
}

/// A pending lookup of where a follower's log should restart.
pub type RemoteLogStartFuture = Pin<Box<dyn Future<Output = Result<TieredLogStart, String>> + Send>>;

/// Looks up the state with which a partition's log restarts at an offset whose preceding records are in tiered storage.
pub type RemoteLogStartLookup = Arc<dyn Fn(&Arc<Partition>, Offset) -> RemoteLogStartFuture + Send + Sync>;

/// Determines where a follower restarts its log when the records it needs are in tiered storage.
#[derive(Clone)]
pub struct RemoteLogSource {
    /// Returns the log start state that follows the remote segment containing the record just before the given offset.
    pub resolve_log_start: RemoteLogStartLookup,
    /// `follower.fetch.last.tiered.offset.enable`: fetch from the leader only the records that are not in the object
    /// store.
    pub skips_tiered_records: bool,
}

/// The settings of the fetchers.
#[derive(Clone)]
pub(super) struct FetcherConfig {
    pub(super) local_id: NodeId,
    pub(super) broker_epoch: Arc<dyn Fn() -> i64 + Send + Sync>,
    pub(super) leader_connector: Arc<dyn LeaderConnector>,
    pub(super) clock: SharedClock,
    pub(super) socket_clock: SharedClock,
    /// Uses `clock` for throttling, like the leader side.
    pub(super) throttles: Arc<ReplicationThrottles>,
    pub(super) shutdown: Shutdown,
    /// `num.replica.fetchers`
    pub(super) fetcher_count: i32,
    pub(super) limits: FetchLimits,
    pub(super) remote_log_source: Option<RemoteLogSource>,
    /// Used to checkpoint the log start offsets.
    pub(super) manager: std::sync::Weak<super::ReplicaManager>,
}

impl fmt::Debug for FetcherConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FetcherConfig")
            .field("local", &self.local_id)
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}

/// The followed partitions and their leaders.
#[derive(Debug, Default)]
pub(super) struct FetcherManager {
    state: Mutex<FetcherState>,
    /// The leaders that recently could not be reached.
    pub(super) unreachable_leaders: Arc<UnreachableLeaders>,
}

#[derive(Debug)]
struct FollowedReplica {
    leader: NodeId,
    leader_epoch: LeaderEpoch,
    partition: Arc<Partition>,
}

/// Identifies one of the fetchers for a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct FetcherKey {
    leader: NodeId,
    index: i32,
}

#[derive(Debug, Default)]
struct FetcherState {
    /// `None` until the fetchers are started.
    config: Option<Arc<FetcherConfig>>,
    tasks: HashMap<FetcherKey, Arc<FetcherHandle>>,

    followed: HashMap<TopicPartition, FollowedReplica>,
}

/// The handle through which other tasks notify and monitor a fetcher task.
#[derive(Debug, Default)]
struct FetcherHandle {
    commands: Mutex<Vec<FetcherCommand>>,
    command_added: Notify,
    /// When the task began waiting for a response, measured on [`FetcherConfig::socket_clock`].
    unanswered_since: Mutex<Option<Duration>>,
}

#[derive(Debug)]
enum FetcherCommand {
    Follow(Arc<Partition>),
    Unfollow(TopicIdPartition),
    /// The set of throttled partitions or the limit has changed.
    ThrottlesChanged,
}

impl FetcherHandle {
    fn send(&self, change: FetcherCommand) {
        self.commands.lock().push(change);
        self.command_added.notify_one();
    }
}

impl FetcherManager {
    /// Starts fetching all followed partitions, including any added later.
    pub(super) fn start(&self, config: FetcherConfig) {
        let mut state = self.state.lock();
        state.config = Some(Arc::new(config));

        let followed: Vec<_> =
            state.followed.values().map(|replica| (replica.leader, replica.partition.clone())).collect();
        for (leader, partition) in followed {
            state.send(leader, partition.id(), FetcherCommand::Follow(partition.clone()), &self.unreachable_leaders);
        }
    }

    /// Fetches a partition from `leader`, in the partition's current leader epoch.
    pub(super) fn follow(&self, leader: NodeId, partition: &Arc<Partition>) {
        let mut state = self.state.lock();
        let epoch = partition.leader_epoch();
        match state.followed.get(partition.id()) {
            Some(known) if known.leader == leader && known.leader_epoch == epoch => return,
            Some(known) if known.leader != leader => state.unfollow(partition.id(), &self.unreachable_leaders),
            _ => {}
        }

        state.followed.insert(
            partition.id().clone(),
            FollowedReplica { leader, leader_epoch: epoch, partition: partition.clone() },
        );
        state.send(leader, partition.id(), FetcherCommand::Follow(partition.clone()), &self.unreachable_leaders);
    }

    /// Notifies all tasks that throttled partitions or limits have changed.
    pub(super) fn throttles_changed(&self) {
        self.state.lock().tasks.values().for_each(|fetcher| fetcher.send(FetcherCommand::ThrottlesChanged));
    }

    /// Returns how long each leader with an outstanding fetch has been unresponsive.
    pub(super) fn response_delays(&self, now: Duration) -> BTreeMap<NodeId, Duration> {
        let mut response_delays = BTreeMap::new();
        for (FetcherKey { leader, .. }, fetcher) in &self.state.lock().tasks {
            if let Some(since) = *fetcher.unanswered_since.lock() {
                let longest: &mut Duration = response_delays.entry(*leader).or_default();
                *longest = now.saturating_sub(since).max(*longest);
            }
        }
        response_delays
    }

    /// Stops fetching a partition.
    pub(super) fn unfollow(&self, id: &TopicPartition) {
        self.state.lock().unfollow(id, &self.unreachable_leaders);
    }
}

impl FetcherState {
    fn unfollow(&mut self, id: &TopicPartition, lost: &Arc<UnreachableLeaders>) {
        if let Some(FollowedReplica { leader, partition, .. }) = self.followed.remove(id) {
            self.send(
                leader,
                id,
                FetcherCommand::Unfollow(TopicIdPartition { topic_id: partition.topic_id(), partition: id.partition }),
                lost,
            );
        }
    }

    /// Sends a change to the task that fetches the partition from `leader`. Starts the task if there is none.
    fn send(
        &mut self,
        leader: NodeId,
        id: &TopicPartition,
        change: FetcherCommand,
        unreachable_leaders: &Arc<UnreachableLeaders>,
    ) {
        let Some(config) = &self.config else { return };
        let index = fetcher_index(id, config.fetcher_count);
        let fetcher = self.tasks.entry(FetcherKey { leader, index }).or_insert_with(|| {
            let fetcher = Arc::new(FetcherHandle::default());
            let task = FetcherTask {
                leader,
                leader_client: config.leader_connector.link(leader),
                config: config.clone(),
                fetcher: fetcher.clone(),
                unreachable_leaders: unreachable_leaders.clone(),
                plan: FollowerFetchPlan::new(config.limits),
                partitions: HashMap::new(),
                unused_since: None,
                catch_up_throttle: FollowerCatchUpThrottle::default(),
                restarting_partitions: HashSet::new(),
                unstored_positions: BTreeMap::new(),
            };
            config.shutdown.spawn(task.run());
            fetcher
        });

        fetcher.send(change);
    }
}

/// Returns the index of the fetcher task for a partition. Partitions are distributed as in Kafka.
fn fetcher_index(id: &TopicPartition, fetchers: i32) -> i32 {
    // Java's hash of the name, times 31, plus the partition index.
    let name = id.topic.encode_utf16().fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)));
    let hash = name.wrapping_mul(31).wrapping_add(id.partition);
    // Like Kafka's `Utils.abs`, which maps `i32::MIN` to 0.
    hash.checked_abs().unwrap_or(0) % fetchers.max(1)
}

/// A task that fetches partitions from one leader.
struct FetcherTask {
    leader: NodeId,
    leader_client: Arc<dyn LeaderClient>,
    config: Arc<FetcherConfig>,
    fetcher: Arc<FetcherHandle>,
    unreachable_leaders: Arc<UnreachableLeaders>,
    plan: FollowerFetchPlan,
    partitions: HashMap<TopicIdPartition, Arc<Partition>>,
    /// When the last partition was removed, if there is none.
    unused_since: Option<Duration>,
    catch_up_throttle: FollowerCatchUpThrottle,
    /// The partitions whose new log start state is being read from the object store.
    restarting_partitions: HashSet<TopicIdPartition>,
    /// The new positions in the plan, which must be stored before the next request reports them.
    unstored_positions: BTreeMap<TopicIdPartition, FetchPosition>,
}

impl FetcherTask {
    async fn run(mut self) {
        let shutdown = self.config.shutdown.clone();
        tokio::select! {
            () = shutdown.begun() => {}
            () = self.fetch_loop() => {}
        }
    }

    /// Sends fetch requests to the leader and applies the responses in order. A second request is pipelined if
    /// partitions change during a long poll, which makes the leader answer the first.
    async fn fetch_loop(&mut self) {
        let link = self.leader_client.clone();
        // The requests in flight, in order.
        let mut in_flight: VecDeque<InFlightFetch<'_>> = VecDeque::new();
        loop {
            self.apply_changes().await;
            self.await_stored_positions().await;
            let now = self.config.socket_clock.monotonic();

            let quota = &self.config.throttles.follower;
            let clock = &self.config.clock;
            // Throttled partitions that lag are not fetched while the follower replication quota is exceeded.
            self.plan.hold_back(|| quota.free_at(clock.monotonic()).is_some());

            // With lagging partitions, a second request would fetch the same records again, because the first response
            // is not applied yet.
            let can_pipeline =
                in_flight.len() < MAX_IN_FLIGHT && !in_flight.iter().any(|fetch| fetch.has_lagging_partitions);
            // `has_more` also clears expired backoffs, which would otherwise make every wait below return immediately.
            if in_flight.is_empty() || (self.plan.has_more(now) && can_pipeline) {
                let broker_epoch = (self.config.broker_epoch)();
                match self.plan.request(self.config.local_id, broker_epoch, now) {
                    Some(NumberedFetch { sequence, request }) => {
                        let has_lagging_partitions = self.plan.has_lagging_partitions();
                        self.fetcher.unanswered_since.lock().get_or_insert(now);
                        in_flight.push_back(InFlightFetch {
                            sequence,
                            has_lagging_partitions,
                            future: link.fetch(request),
                            result: None,
                        });
                    }
                    None if in_flight.is_empty() => {
                        self.wait_for_work(now).await;
                        continue;
                    }
                    None => {}
                }
            }
            debug_assert!((1..=MAX_IN_FLIGHT).contains(&in_flight.len()));

            tokio::select! {
                biased;
                result = next_response(&mut in_flight) => {
                    if let Some(fetch) = result && !self.handle_response(fetch.sequence, fetch.result).await {
                        in_flight.clear();
                    }
                    self.pause_lagging_partitions();
                }
                () = self.wait_for_work(now) => {}
            }
        }
    }

    /// Waits until the new positions are stored, and stops fetching the partitions whose position never will be.
    async fn await_stored_positions(&mut self) {
        for (key, position) in std::mem::take(&mut self.unstored_positions) {
            let Some(partition) = self.partitions.get(&key).cloned() else { continue };
            match partition.await_stored_position(&position).await {
                Ok(()) => {}
                // The command for the partition's new state is, or soon will be, in `commands`.
                Err(FollowerAppendError::Overtaken) => _ = self.plan.unfollow(key),
                Err(error) => self.mark_failed(key, &partition, &error),
            }
        }
    }

    /// Pauses the lagging partitions once this task has spent long enough on them, to leave CPU time for other work.
    fn pause_lagging_partitions(&mut self) {
        if let Some(pause) = self.catch_up_throttle.take_due_pause(self.plan.lagging_count()) {
            self.plan.pause_lagging(self.config.socket_clock.monotonic() + pause);
        }
    }

    /// Waits until there may be something new to fetch.
    async fn wait_for_work(&self, now: Duration) {
        let backoff_elapsed = async {
            match self.plan.next_resume_time() {
                Some(deadline) => self.config.socket_clock.sleep(deadline.saturating_sub(now)).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = backoff_elapsed => {}
            () = self.fetcher.command_added.notified() => {}
            () = self.wait_for_quota() => {}
        }
    }

    /// Waits until the quota allows fetching throttled partitions again. Never returns if no partition is being
    /// throttled.
    async fn wait_for_quota(&self) {
        if !self.plan.holds_back() {
            return pending().await;
        }
        if let Some(deadline) = self.config.throttles.follower.free_at(self.config.clock.monotonic()) {
            self.config.clock.sleep_until(deadline).await;
        }
    }

    async fn apply_changes(&mut self) {
        let changes = std::mem::take(&mut *self.fetcher.commands.lock());
        for change in changes {
            match change {
                FetcherCommand::Unfollow(key) => {
                    self.plan.unfollow(key);
                    self.partitions.remove(&key);
                    if self.partitions.is_empty() {
                        *self.fetcher.unanswered_since.lock() = None;
                        self.unused_since = Some(self.config.socket_clock.monotonic());
                    }
                }
                FetcherCommand::Follow(partition) => self.follow(partition).await,
                FetcherCommand::ThrottlesChanged => {
                    let throttled = |(key, partition): (&TopicIdPartition, &Arc<Partition>)| {
                        partition.is_throttled_as_follower().then_some(*key)
                    };
                    self.plan.set_throttled(self.partitions.iter().filter_map(throttled).collect());
                }
            }
        }
    }

    async fn follow(&mut self, partition: Arc<Partition>) {
        let key = TopicIdPartition { topic_id: partition.topic_id(), partition: partition.id().partition };
        self.restarting_partitions.remove(&key);

        let replica = partition.clone();
        let now = self.config.clock.now();
        // This may truncate the log, so it runs on a blocking thread.
        let result = self.config.shutdown.blocking(move || replica.begin_following(now)).await;

        match result {
            Some(Ok(position)) => {
                let id = partition.id();
                let leader = self.leader;
                let offset = position.offset;
                tracing::debug!(partition = %id, leader, offset, "following a partition");
                self.plan.follow(key, position, partition.is_throttled_as_follower());
                self.unstored_positions.insert(key, position);
                self.partitions.insert(key, partition);
                self.unused_since = None;
            }
            // This broker is the leader now, or is shutting down.
            Some(Err(FollowerAppendError::Overtaken)) | None => {}
            Some(Err(error)) => self.mark_failed(key, &partition, &error),
        }
    }

    /// Stops fetching a partition after an error that a retry cannot fix.
    fn mark_failed(&mut self, key: TopicIdPartition, partition: &Partition, error: &FollowerAppendError) {
        let id = partition.id();
        tracing::error!(partition = %id, %error, "stopped following a partition until its leader epoch changes");
        self.plan.unfollow(key);
        self.partitions.remove(&key);
    }

    /// Handles a response. Returns `false` if the remaining in-flight requests must be discarded.
    async fn handle_response(&mut self, sequence: u64, result: Result<FetchResponse, LeaderRequestError>) -> bool {
        let now = self.config.socket_clock.monotonic();
        let response = match result {
            Ok(response) => {
                *self.fetcher.unanswered_since.lock() = None;
                if self.unreachable_leaders.record_response(self.leader) {
                    tracing::info!(leader = self.leader, "resumed fetching from a leader");
                }
                response
            }
            Err(error) => {
                // A fetch can time out long after a silent leader was replaced. If that leader counted as newly lost,
                // it would reappear in metadata responses.
                let is_replaced = self.unused_since.is_some_and(|since| now >= since + PRESUMED_GONE_PERIOD);
                if !is_replaced && self.unreachable_leaders.record_failure(self.leader, now) {
                    tracing::warn!(leader = self.leader, %error, "cannot fetch from a leader");
                }
                self.plan.back_off_all(now);
                return false;
            }
        };

        if let Err(code) = self.plan.handle_response(response.error_code, response.session_id) {
            tracing::warn!(leader = self.leader, %code, "a leader rejected fetches");
            self.plan.back_off_all(now);
            return false;
        }

        // Apply pending changes first, to skip partitions that changed leader while the request was in flight.
        self.apply_changes().await;
        let mut has_new_log_start = false;
        for topic in response.responses {
            for data in topic.partitions {
                let key = TopicIdPartition { topic_id: topic.topic_id, partition: data.partition_index };
                let position = self.plan.requested_position(key, sequence);
                if let (Some(requested), Some(partition)) = (position, self.partitions.get(&key).cloned()) {
                    let leader_has_later_start = data.log_start_offset > requested.log_start_offset;
                    self.handle_partition_data(key, &partition, requested, data).await;
                    has_new_log_start |=
                        leader_has_later_start && partition.log_start_offset() > requested.log_start_offset;
                }
            }
        }

        // The next request reports the new log start offsets, and the leader then acknowledges DeleteRecords.
        if has_new_log_start && let Some(manager) = self.config.manager.upgrade() {
            self.config.shutdown.blocking(move || manager.save_log_starts_or_warn()).await;
        }

        response.error_code.is_none()
    }

    /// Applies one partition's part of a fetch response.
    async fn handle_partition_data(
        &mut self,
        key: TopicIdPartition,
        partition: &Arc<Partition>,
        requested: FetchPosition,
        data: PartitionData,
    ) {
        let now = self.config.clock.now();
        let out_of_range = data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE;
        let result = match data.error_code {
            ErrorCode::NONE if data.diverging_epoch.end_offset >= 0 => {
                let epoch = data.diverging_epoch.epoch;
                let leader_end = data.diverging_epoch.end_offset;
                let replica = partition.clone();
                self.run_blocking(move || replica.truncate_diverging(&requested, epoch, leader_end, now)).await
            }
            ErrorCode::NONE => self.append_records(key, partition, requested, data, now),
            ErrorCode::OFFSET_OUT_OF_RANGE => match self.leader_log_range(partition, requested.leader_epoch).await {
                Ok(log) => {
                    let replica = partition.clone();
                    self.run_blocking(move || replica.handle_offset_out_of_range(&requested, log, now)).await
                }
                Err(reason) => {
                    tracing::info!(
                        partition = %partition.id(),
                        leader = self.leader,
                        reason,
                        "cannot get the offsets of the leader's log"
                    );
                    return self.back_off(key);
                }
            },
            ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE => {
                self.spawn_remote_log_restart(key, partition, requested);
                return self.back_off(key);
            }
            code => {
                let id = partition.id();
                let leader = self.leader;
                tracing::debug!(partition = %id, leader, %code, "cannot fetch a partition");
                return self.back_off(key);
            }
        };

        match result {
            // The leader could not serve the offset, although its log contains it. There may be a new leader.
            Ok(position) if out_of_range && position == requested => self.back_off(key),
            Ok(position) => {
                if position.offset != requested.offset {
                    self.unstored_positions.insert(key, position);
                }
                self.plan.update_position(key, position);
            }
            // The response is stale. The command for the partition's new state is, or soon will be, in `commands`.
            Err(FollowerAppendError::Overtaken) => self.back_off(key),
            Err(error @ FollowerAppendError::Refused(_)) => {
                let id = partition.id();
                let leader = self.leader;
                let offset = requested.offset;
                tracing::error!(partition = %id, leader, offset, %error, "rejected records from a leader");
                self.back_off(key);
            }
            // Some batches may have been appended, so the position is read from the log again.
            Err(FollowerAppendError::Storage(error)) if error.is_out_of_space() => {
                self.follow(partition.clone()).await;
                self.back_off(key);
            }
            Err(error) => self.mark_failed(key, partition, &error),
        }
    }

    /// Appends fetched records, and accounts for them in the partition's lag and the replication quota.
    fn append_records(
        &mut self,
        key: TopicIdPartition,
        partition: &Partition,
        requested: FetchPosition,
        data: PartitionData,
        now: Timestamp,
    ) -> Result<FetchPosition, FollowerAppendError> {
        let data = LeaderFetchData {
            records: data.records.unwrap_or_default().0,
            high_watermark: data.high_watermark,
            log_start_offset: data.log_start_offset,
        };
        let bytes = data.records.len();
        let high_watermark = data.high_watermark;

        let append_started = self.config.socket_clock.monotonic();
        let result = partition.append_fetched(&requested, data, now);

        if let Ok(position) = &result {
            let lag = high_watermark.saturating_sub(position.offset);
            let is_catching_up = self.plan.record_lag(key, lag, position.offset - requested.offset);
            if lag > 0 && is_catching_up {
                self.catch_up_throttle.record_work(self.config.socket_clock.monotonic().saturating_sub(append_started));
            }
            if partition.is_throttled_as_follower() {
                self.config.throttles.follower.record(bytes, self.config.clock.monotonic());
            }
        }
        result
    }

    /// Restarts the log after the tiered records, in a separate task so that other partitions are not delayed.
    fn spawn_remote_log_restart(
        &mut self,
        key: TopicIdPartition,
        partition: &Arc<Partition>,
        requested: FetchPosition,
    ) {
        let Some(remote_log_source) = self.config.remote_log_source.clone() else { return };
        if !self.restarting_partitions.insert(key) {
            return;
        }

        let partition = partition.clone();
        let fetcher = self.fetcher.clone();
        let config = self.config.clone();
        let link = self.leader_client.clone();
        let shutdown = self.config.shutdown.clone();

        let work = async move {
            let restart = async {
                let leader = LeaderOffsetClient { leader_client: &*link, local_id: config.local_id };
                let pending_upload_offset = if remote_log_source.skips_tiered_records {
                    leader.list_offset(&partition, requested.leader_epoch, EARLIEST_PENDING_UPLOAD).await.ok()
                } else {
                    None
                };
                let start_offset = match pending_upload_offset {
                    Some(start_offset) => start_offset,
                    None => leader.list_offset(&partition, requested.leader_epoch, EARLIEST_LOCAL).await?,
                };

                let start = (remote_log_source.resolve_log_start)(&partition, start_offset).await?;

                let replica = partition.clone();
                let now = config.clock.now();
                let outcome =
                    config.shutdown.blocking(move || replica.restart_after_remote_log(&requested, &start, now)).await;
                outcome.map_or(Ok(()), |result| result.map(drop).map_err(|error| error.to_string()))
            };

            if let Err(reason) = restart.await {
                tracing::warn!(
                    partition = %partition.id(),
                    reason,
                    "cannot begin after the records in the object store yet"
                );
            }

            // Following again rereads the fetch position from the log.
            fetcher.send(FetcherCommand::Follow(partition));
        };

        let shutdown_signal = shutdown.clone();
        shutdown.spawn(async move {
            tokio::select! {
                () = shutdown_signal.begun() => {}
                () = work => {}
            }
        });
    }

    fn back_off(&mut self, key: TopicIdPartition) {
        self.plan.back_off(key, self.config.socket_clock.monotonic());
    }

    async fn run_blocking(
        &self,
        work: impl FnOnce() -> Result<FetchPosition, FollowerAppendError> + Send + 'static,
    ) -> Result<FetchPosition, FollowerAppendError> {
        self.config.shutdown.blocking(work).await.unwrap_or(Err(FollowerAppendError::Overtaken))
    }

    /// Returns the start and end offset of the leader's log.
    async fn leader_log_range(
        &self,
        partition: &Partition,
        leader_epoch: LeaderEpoch,
    ) -> Result<std::ops::Range<Offset>, String> {
        let leader = LeaderOffsetClient { leader_client: &*self.leader_client, local_id: self.config.local_id };
        let end = leader.list_offset(partition, leader_epoch, LATEST).await?;
        let start = leader.list_offset(partition, leader_epoch, EARLIEST).await?;
        Ok(start..end)
    }
}
