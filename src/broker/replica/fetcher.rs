//! Replica fetching: tasks for each leader that this broker follows.
//!
//! [`Fetchers`] knows the leader of each followed partition, and notifies that leader's task of changes. A task sends a
//! fetch request, waits for the response, applies it to each partition, and repeats. Its [`FetchPlan`] decides what to
//! fetch. If a new partition is added while the leader waits for records, a second request is sent, and the leader
//! answers the first one. To leave CPU time to other work, lagging partitions pause regularly (see [`Pauses`]) while the
//! others are fetched, but only if they still catch up. If a leader is unreachable or returns an error, the partitions
//! pause for up to `replica.fetch.backoff.ms`, because the next metadata image may name another leader.
//!
//! The [`Leaders`] trait hides how a leader is reached: over a connection ([`link`](super::link)), or in tests by a
//! function call.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::fmt;
use std::future::{Future, pending, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::clock::SharedClock;
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, TopicPartition};
use strandline_common::shutdown::Shutdown;
use strandline_log::LogStart;
use strandline_protocol::messages::fetch::{FetchRequest, FetchResponse, PartitionData};
use strandline_protocol::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use strandline_protocol::{ErrorCode, Str};
use tokio::sync::Notify;

use super::Partition;
use super::error::FollowError;
use super::following::{LeaderData, Position};
use super::lost::LostLeaders;
use super::pauses::Pauses;
use super::session::{FetchLimits, FetchPlan, Key};
use super::throttle::Throttles;

/// A pending response.
pub type Asking<'a, T> = Pin<Box<dyn Future<Output = Result<T, LinkError>> + Send + 'a>>;

/// Why a request to a leader failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct LinkError(pub String);

/// The connection to one leader.
pub trait LeaderLink: Send + Sync + fmt::Debug {
    /// Sends a fetch request.
    fn fetch(&self, request: FetchRequest) -> Asking<'_, FetchResponse>;
    /// Requests the start and end offsets of logs.
    fn list_offsets(&self, request: ListOffsetsRequest) -> Asking<'_, ListOffsetsResponse>;
}

/// Provides a connection to each leader.
pub trait Leaders: Send + Sync + fmt::Debug {
    /// Returns the link to `leader`. It may not be connected yet.
    fn link(&self, leader: NodeId) -> Arc<dyn LeaderLink>;
}

/// The pending start of a log.
pub type Beginning = Pin<Box<dyn Future<Output = Result<LogStart, String>> + Send>>;

/// Returns the start of a partition's log after an offset.
pub type StartBehind = Arc<dyn Fn(&Arc<Partition>, Offset) -> Beginning + Send + Sync>;

/// Finds out how a log without records begins.
#[derive(Clone)]
pub struct OldRecords {
    /// Returns the start after the segment in the object store that has the record before an offset.
    pub start_behind: StartBehind,
    /// `follower.fetch.last.tiered.offset.enable`: only what is not in the object store is fetched from the leader.
    pub skips_copied: bool,
}

/// The settings of the fetchers.
#[derive(Clone)]
pub(super) struct FetcherRules {
    pub(super) local: NodeId,
    pub(super) local_epoch: Arc<dyn Fn() -> i64 + Send + Sync>,
    pub(super) leaders: Arc<dyn Leaders>,
    pub(super) clock: SharedClock,
    pub(super) waits: SharedClock,
    /// Uses `clock` for throttling, like the leader side.
    pub(super) throttles: Arc<Throttles>,
    pub(super) shutdown: Shutdown,
    /// `num.replica.fetchers`
    pub(super) fetchers: i32,
    pub(super) limits: FetchLimits,
    pub(super) old_records: Option<OldRecords>,
}

impl fmt::Debug for FetcherRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FetcherRules").field("local", &self.local).field("limits", &self.limits).finish_non_exhaustive()
    }
}

/// The followed partitions and their leaders.
#[derive(Debug, Default)]
pub(super) struct Fetchers {
    state: Mutex<FetcherState>,
    /// The leaders that recently could not be reached.
    pub(super) lost: Arc<LostLeaders>,
}

#[derive(Debug, Default)]
struct FetcherState {
    /// `None` until the fetchers are started.
    rules: Option<Arc<FetcherRules>>,
    tasks: HashMap<(NodeId, i32), Arc<Fetcher>>,
    /// The followed partitions with their leader and leader epoch.
    followed: HashMap<TopicPartition, (NodeId, LeaderEpoch, Arc<Partition>)>,
}

/// A task, as seen by other tasks.
#[derive(Debug, Default)]
struct Fetcher {
    changes: Mutex<Vec<Change>>,
    changed: Notify,
    /// Since when its requests have had no response, on the clock for waits.
    unanswered_since: Mutex<Option<Duration>>,
}

#[derive(Debug)]
enum Change {
    Follow(Arc<Partition>),
    Leave(Key),
    /// The set of throttled partitions or the limit has changed.
    Throttles,
}

impl Fetcher {
    fn send(&self, change: Change) {
        self.changes.lock().push(change);
        self.changed.notify_one();
    }
}

impl Fetchers {
    /// Starts to fetch all followed partitions, including those that are added later.
    pub(super) fn start(&self, rules: FetcherRules) {
        let mut state = self.state.lock();
        state.rules = Some(Arc::new(rules));
        let waiting: Vec<_> =
            state.followed.values().map(|(leader, _, partition)| (*leader, partition.clone())).collect();
        for (leader, partition) in waiting {
            state.send(leader, partition.id(), Change::Follow(partition.clone()), &self.lost);
        }
    }

    /// Fetches a partition from `leader`, in the partition's current leader epoch.
    pub(super) fn follow(&self, leader: NodeId, partition: &Arc<Partition>) {
        let mut state = self.state.lock();
        let epoch = partition.leader_epoch();
        match state.followed.get(partition.id()) {
            Some((known, known_epoch, _)) if *known == leader && *known_epoch == epoch => return,
            Some((known, ..)) if *known != leader => state.leave(partition.id(), &self.lost),
            _ => {}
        }
        state.followed.insert(partition.id().clone(), (leader, epoch, partition.clone()));
        state.send(leader, partition.id(), Change::Follow(partition.clone()), &self.lost);
    }

    /// Notifies all tasks that throttled partitions or limits have changed.
    pub(super) fn throttles_changed(&self) {
        self.state.lock().tasks.values().for_each(|fetcher| fetcher.send(Change::Throttles));
    }

    /// Returns for how long each leader of followed partitions has not answered, if it owes a response.
    pub(super) fn silences(&self, now: Duration) -> BTreeMap<NodeId, Duration> {
        let mut silences = BTreeMap::new();
        for ((leader, _), fetcher) in &self.state.lock().tasks {
            if let Some(since) = *fetcher.unanswered_since.lock() {
                let longest: &mut Duration = silences.entry(*leader).or_default();
                *longest = now.saturating_sub(since).max(*longest);
            }
        }
        silences
    }

    /// Stops fetching a partition.
    pub(super) fn leave(&self, id: &TopicPartition) {
        self.state.lock().leave(id, &self.lost);
    }
}

impl FetcherState {
    fn leave(&mut self, id: &TopicPartition, lost: &Arc<LostLeaders>) {
        if let Some((leader, _, partition)) = self.followed.remove(id) {
            self.send(leader, id, Change::Leave((partition.topic_id(), id.partition)), lost);
        }
    }

    /// Sends a change to the task that fetches the partition from `leader`. Starts the task if there is none.
    fn send(&mut self, leader: NodeId, id: &TopicPartition, change: Change, lost: &Arc<LostLeaders>) {
        let Some(rules) = &self.rules else { return };
        let index = spread(id, rules.fetchers);
        let fetcher = self.tasks.entry((leader, index)).or_insert_with(|| {
            let fetcher = Arc::new(Fetcher::default());
            let task = Task {
                leader,
                link: rules.leaders.link(leader),
                rules: rules.clone(),
                fetcher: fetcher.clone(),
                lost: lost.clone(),
                plan: FetchPlan::new(rules.limits),
                partitions: HashMap::new(),
                pauses: Pauses::default(),
                beginning: HashSet::new(),
            };
            rules.shutdown.spawn(task.run());
            fetcher
        });
        fetcher.send(change);
    }
}

/// How many requests of one task may be in flight.
const MAX_FLYING: usize = 4;

/// A request in flight.
struct Flight<'a> {
    number: u64,
    /// Whether it fetches lagging partitions, for which the leader already has records.
    catches_up: bool,
    asking: Asking<'a, FetchResponse>,
    answer: Option<Result<FetchResponse, LinkError>>,
}

/// Polls all requests in flight, in order, until the first one has its response.
async fn first_answer(flying: &mut VecDeque<Flight<'_>>) -> Option<(u64, Result<FetchResponse, LinkError>)> {
    poll_fn(|context| {
        for flight in flying.iter_mut().filter(|flight| flight.answer.is_none()) {
            if let Poll::Ready(answer) = flight.asking.as_mut().poll(context) {
                flight.answer = Some(answer);
            }
        }
        match flying.front() {
            Some(flight) if flight.answer.is_none() => Poll::Pending,
            _ => Poll::Ready(()),
        }
    })
    .await;
    let flight = flying.pop_front()?;
    flight.answer.map(|answer| (flight.number, answer))
}

/// Returns the index of the fetcher task for a partition. Partitions are distributed as in Kafka.
fn spread(id: &TopicPartition, fetchers: i32) -> i32 {
    // Java's hash of the name, times 31, plus the partition index.
    let name = id.topic.encode_utf16().fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)));
    let hash = name.wrapping_mul(31).wrapping_add(id.partition);
    // Java's `abs`, except that the smallest integer gives 0.
    hash.checked_abs().unwrap_or(0) % fetchers.max(1)
}

/// A task that fetches partitions from one leader.
struct Task {
    leader: NodeId,
    link: Arc<dyn LeaderLink>,
    rules: Arc<FetcherRules>,
    fetcher: Arc<Fetcher>,
    lost: Arc<LostLeaders>,
    plan: FetchPlan,
    partitions: HashMap<Key, Arc<Partition>>,
    pauses: Pauses,
    /// The partitions whose start is being read from the object store.
    beginning: HashSet<Key>,
}

impl Task {
    async fn run(mut self) {
        let shutdown = self.rules.shutdown.clone();
        tokio::select! {
            () = shutdown.begun() => {}
            () = self.work() => {}
        }
    }

    async fn work(&mut self) {
        let link = self.link.clone();
        // The requests in flight, in order.
        let mut flying: VecDeque<Flight<'_>> = VecDeque::new();
        loop {
            self.take_changes().await;
            let now = self.rules.waits.monotonic();
            let (quota, clock) = (&self.rules.throttles.follower, &self.rules.clock);
            self.plan.hold_back(|| quota.free_at(clock.monotonic()).is_some());
            // With lagging partitions, a second request would fetch the same records again, because the first response
            // is not applied yet.
            let may_follow = flying.len() < MAX_FLYING && !flying.iter().any(|flight| flight.catches_up);
            if flying.is_empty() || (may_follow && self.plan.has_more(now)) {
                let own = (self.rules.local, (self.rules.local_epoch)());
                match self.plan.request(own, now) {
                    Some((number, request)) => {
                        let catches_up = self.plan.catches_up();
                        self.fetcher.unanswered_since.lock().get_or_insert(now);
                        flying.push_back(Flight { number, catches_up, asking: link.fetch(request), answer: None });
                    }
                    None if flying.is_empty() => {
                        self.may_request_more(now).await;
                        continue;
                    }
                    None => {}
                }
            }
            tokio::select! {
                biased;
                answer = first_answer(&mut flying) => {
                    if let Some((number, answer)) = answer && !self.answered(number, answer).await {
                        flying.clear();
                    }
                    self.rest_from_catching_up();
                }
                () = self.may_request_more(now) => {}
            }
        }
    }

    /// Pauses the lagging partitions if this task has worked on them for long enough, to leave CPU time to others.
    fn rest_from_catching_up(&mut self) {
        if let Some(rest) = self.pauses.due(self.plan.lagging()) {
            self.plan.rest_from_catching_up(self.rules.waits.monotonic() + rest);
        }
    }

    /// Waits until there may be something new to fetch.
    async fn may_request_more(&self, now: Duration) {
        let rested = async {
            match self.plan.next_rested() {
                Some(at) => self.rules.waits.sleep(at.saturating_sub(now)).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = rested => {}
            () = self.fetcher.changed.notified() => {}
            () = self.quota_free() => {}
        }
    }

    /// Waits until throttled partitions may be fetched again. Never returns if none is held back.
    async fn quota_free(&self) {
        if !self.plan.holds_back() {
            return pending().await;
        }
        if let Some(at) = self.rules.throttles.follower.free_at(self.rules.clock.monotonic()) {
            self.rules.clock.sleep_until(at).await;
        }
    }

    async fn take_changes(&mut self) {
        let changes = std::mem::take(&mut *self.fetcher.changes.lock());
        for change in changes {
            match change {
                Change::Leave(key) => {
                    self.plan.leave(key);
                    self.partitions.remove(&key);
                    if self.partitions.is_empty() {
                        *self.fetcher.unanswered_since.lock() = None;
                    }
                }
                Change::Follow(partition) => self.follow(partition).await,
                Change::Throttles => {
                    let throttled = |(key, partition): (&Key, &Arc<Partition>)| {
                        partition.is_throttled_as_follower().then_some(*key)
                    };
                    self.plan.set_throttled(self.partitions.iter().filter_map(throttled).collect());
                }
            }
        }
    }

    async fn follow(&mut self, partition: Arc<Partition>) {
        let key = (partition.topic_id(), partition.id().partition);
        self.beginning.remove(&key);
        let (working, now) = (partition.clone(), self.rules.clock.now());
        // This may truncate the log.
        let begun = self.rules.shutdown.blocking(move || working.begin_following(now)).await;
        match begun {
            Some(Ok(position)) => {
                let (id, leader, offset) = (partition.id(), self.leader, position.offset);
                tracing::debug!(partition = %id, leader, offset, "following a partition");
                self.plan.follow(key, position, partition.is_throttled_as_follower());
                self.partitions.insert(key, partition);
            }
            // This broker is the leader now, or is shutting down.
            Some(Err(FollowError::Overtaken)) | None => {}
            Some(Err(error)) => self.give_up(key, &partition, &error),
        }
    }

    fn give_up(&mut self, key: Key, partition: &Partition, error: &FollowError) {
        let id = partition.id();
        tracing::error!(partition = %id, %error, "stopped following a partition until its leader epoch changes");
        self.plan.leave(key);
        self.partitions.remove(&key);
    }

    /// Handles a response. Returns `false` if the responses to the later requests are useless.
    async fn answered(&mut self, number: u64, answer: Result<FetchResponse, LinkError>) -> bool {
        let now = self.rules.waits.monotonic();
        let response = match answer {
            Ok(response) => {
                *self.fetcher.unanswered_since.lock() = None;
                if self.lost.found(self.leader) {
                    tracing::info!(leader = self.leader, "resumed fetching from a leader");
                }
                response
            }
            Err(error) => {
                if self.lost.lost(self.leader, now) {
                    tracing::warn!(leader = self.leader, %error, "cannot fetch from a leader");
                }
                self.plan.rest_all(now);
                return false;
            }
        };
        if let Err(code) = self.plan.answered(response.error_code, response.session_id) {
            tracing::warn!(leader = self.leader, %code, "a leader rejected fetches");
            self.plan.rest_all(now);
            return false;
        }
        // Apply pending changes before the fetched records.
        self.take_changes().await;
        for topic in response.responses {
            for data in topic.partitions {
                let key = (topic.topic_id, data.partition_index);
                let position = self.plan.requested_position(key, number);
                if let (Some(at), Some(partition)) = (position, self.partitions.get(&key).cloned()) {
                    self.give(key, &partition, at, data).await;
                }
            }
        }
        response.error_code.is_none()
    }

    /// Applies the response to one partition.
    async fn give(&mut self, key: Key, partition: &Arc<Partition>, at: Position, data: PartitionData) {
        let now = self.rules.clock.now();
        let out_of_range = data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE;
        let result = match data.error_code {
            ErrorCode::NONE if data.diverging_epoch.end_offset >= 0 => {
                let end = (data.diverging_epoch.epoch, data.diverging_epoch.end_offset);
                let working = partition.clone();
                self.blocking(move || working.truncate_diverging(&at, end, now)).await
            }
            ErrorCode::NONE => {
                let data = LeaderData {
                    records: data.records.unwrap_or_default().0,
                    high_watermark: data.high_watermark,
                    log_start_offset: data.log_start_offset,
                };
                let (bytes, high_watermark) = (data.records.len(), data.high_watermark);
                let begun = self.rules.waits.monotonic();
                let result = partition.append_fetched(&at, data, now);
                if let Ok(position) = &result {
                    let lag = high_watermark.saturating_sub(position.offset);
                    let comes_nearer = self.plan.lags(key, lag, position.offset - at.offset);
                    if lag > 0 && comes_nearer {
                        self.pauses.worked(self.rules.waits.monotonic().saturating_sub(begun));
                    }
                    if partition.is_throttled_as_follower() {
                        self.rules.throttles.follower.record(bytes, self.rules.clock.monotonic());
                    }
                }
                result
            }
            ErrorCode::OFFSET_OUT_OF_RANGE => match self.leader_log(partition, at.leader_epoch).await {
                Ok(log) => {
                    let working = partition.clone();
                    self.blocking(move || working.follow_within(&at, log, now)).await
                }
                Err(reason) => {
                    tracing::info!(partition = %partition.id(), leader = self.leader, reason, "cannot get the offsets of the leader's log");
                    return self.rest(key);
                }
            },
            ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE => {
                self.begin_behind(key, partition, at);
                return self.rest(key);
            }
            code => {
                let (id, leader) = (partition.id(), self.leader);
                tracing::debug!(partition = %id, leader, %code, "cannot fetch a partition");
                return self.rest(key);
            }
        };
        match result {
            // The leader could not serve the offset, although its log contains it. There may be a new leader.
            Ok(position) if out_of_range && position == at => self.rest(key),
            Ok(position) => self.plan.moved(key, position),
            // The change that made the response outdated is or will be in `changes`.
            Err(FollowError::Overtaken) => self.rest(key),
            Err(error @ FollowError::Refused(_)) => {
                let (id, leader, offset) = (partition.id(), self.leader, at.offset);
                tracing::error!(partition = %id, leader, offset, %error, "rejected records from a leader");
                self.rest(key);
            }
            // Some batches may have been appended, so the position is read from the log again.
            Err(FollowError::Storage(error)) if error.is_out_of_space() => {
                self.follow(partition.clone()).await;
                self.rest(key);
            }
            Err(error) => self.give_up(key, partition, &error),
        }
    }

    /// Begins the log after the records in the object store. This takes a while, so other partitions do not wait for it.
    fn begin_behind(&mut self, key: Key, partition: &Arc<Partition>, at: Position) {
        let Some(old_records) = self.rules.old_records.clone() else { return };
        if !self.beginning.insert(key) {
            return;
        }
        let (partition, fetcher, rules) = (partition.clone(), self.fetcher.clone(), self.rules.clone());
        let (link, shutdown) = (self.link.clone(), self.rules.shutdown.clone());
        let work = async move {
            let begun = async {
                let leader = Leader { link: &*link, local: rules.local };
                let first = match old_records.skips_copied {
                    true => leader.offset(&partition, at.leader_epoch, EARLIEST_PENDING_UPLOAD).await.ok(),
                    false => None,
                };
                let first = match first {
                    Some(first) => first,
                    None => leader.offset(&partition, at.leader_epoch, EARLIEST_LOCAL).await?,
                };
                let start = (old_records.start_behind)(&partition, first).await?;
                let (working, now) = (partition.clone(), rules.clock.now());
                let begun = rules.shutdown.blocking(move || working.begin_behind(&at, &start, now)).await;
                begun.map_or(Ok(()), |begun| begun.map(drop).map_err(|error| error.to_string()))
            };
            if let Err(reason) = begun.await {
                tracing::warn!(partition = %partition.id(), reason, "cannot begin after the records in the object store yet");
            }
            // The position is read from the log again.
            fetcher.send(Change::Follow(partition));
        };
        let ended = shutdown.clone();
        shutdown.spawn(async move {
            tokio::select! {
                () = ended.begun() => {}
                () = work => {}
            }
        });
    }

    fn rest(&mut self, key: Key) {
        self.plan.rest(key, self.rules.waits.monotonic());
    }

    async fn blocking(
        &self,
        work: impl FnOnce() -> Result<Position, FollowError> + Send + 'static,
    ) -> Result<Position, FollowError> {
        self.rules.shutdown.blocking(work).await.unwrap_or(Err(FollowError::Overtaken))
    }

    /// Returns the start and end offset of the leader's log.
    async fn leader_log(
        &self,
        partition: &Partition,
        leader_epoch: LeaderEpoch,
    ) -> Result<std::ops::Range<Offset>, String> {
        let leader = Leader { link: &*self.link, local: self.rules.local };
        let end = leader.offset(partition, leader_epoch, LATEST).await?;
        let start = leader.offset(partition, leader_epoch, EARLIEST).await?;
        Ok(start..end)
    }
}

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const EARLIEST_LOCAL: i64 = -4;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// Asks a leader for offsets.
struct Leader<'a> {
    link: &'a dyn LeaderLink,
    local: NodeId,
}

impl Leader<'_> {
    async fn offset(
        &self,
        partition: &Partition,
        current_leader_epoch: LeaderEpoch,
        timestamp: i64,
    ) -> Result<Offset, String> {
        let id = partition.id();
        let partition = ListOffsetsPartition { partition_index: id.partition, current_leader_epoch, timestamp };
        let request = ListOffsetsRequest {
            replica_id: self.local,
            topics: vec![ListOffsetsTopic { name: Str::from(&*id.topic), partitions: vec![partition] }],
            ..Default::default()
        };
        let response = self.link.list_offsets(request).await.map_err(|error| error.to_string())?;
        let found = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
        match found {
            Some(found) if found.error_code == ErrorCode::NONE && found.offset >= 0 => Ok(found.offset),
            Some(found) => Err(found.error_code.to_string()),
            None => Err("the leader's response lacks the partition".to_owned()),
        }
    }
}
