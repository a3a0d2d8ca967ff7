//! Plans a follower's fetch requests to one leader. This is the client side of a fetch session (KIP-227), as a state
//! machine without I/O.
//!
//! A [`FollowerFetchPlan`] tracks the partitions fetched from one leader and their positions.
//! [`FollowerFetchPlan::request`] builds the next request. Without a session, the request lists every ready partition.
//! With a session, it lists only the partitions whose position changed since it was last sent, and the partitions to
//! remove. [`FollowerFetchPlan::handle_response`] updates the session from a response, and
//! [`FollowerFetchPlan::requested_position`] returns the position that a partition's data was requested at.
//!
//! Requests can be pipelined, so that a new partition does not wait for a long poll to end. They are numbered, and a
//! response is ignored for any partition that a later request has updated. The first request of a session does not
//! long-poll, because no other request can be sent until it is answered.
//!
//! A partition whose fetch failed backs off, and is removed from the session during the backoff. A partition whose log
//! failed is not fetched until it is followed again. While the follower's quota is exceeded, throttled partitions are
//! also removed from the session ([`FollowerFetchPlan::hold_back`]), unless their last records brought them up to the
//! high watermark.
//!
//! Lagging partitions can be paused briefly ([`FollowerFetchPlan::pause_lagging`]), so that catching up leaves CPU time
//! for other work. Partitions that have reached the high watermark are still fetched.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use ahash::RandomState;
use strandline_common::ids::{NodeId, Offset, TopicIdPartition};
use strandline_config::{ConfigValues, broker as key};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState};

use super::following::FetchPosition;

/// The limits of a fetch, and how long the leader may wait (`replica.fetch.*`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchLimits {
    /// `replica.fetch.min.bytes`
    pub min_bytes: i32,
    /// `replica.fetch.wait.max.ms`
    pub max_wait_ms: i32,
    /// `replica.fetch.max.bytes`
    pub partition_max_bytes: i32,
    /// `replica.fetch.response.max.bytes`
    pub max_bytes: i32,
    /// `replica.fetch.backoff.ms`
    pub backoff: Duration,
}

impl Default for FetchLimits {
    fn default() -> FetchLimits {
        FetchLimits {
            min_bytes: 1,
            max_wait_ms: 500,
            partition_max_bytes: 1 << 20,
            max_bytes: 10 << 20,
            backoff: Duration::from_secs(1),
        }
    }
}

impl FetchLimits {
    /// Reads the limits from a broker's configuration.
    pub fn from_config(values: &ConfigValues) -> FetchLimits {
        let int = |number: i64| i32::try_from(number).unwrap_or(i32::MAX);
        FetchLimits {
            min_bytes: int(values.get(key::REPLICA_FETCH_MIN_BYTES)),
            max_wait_ms: int(values.get(key::REPLICA_FETCH_WAIT_MAX_MS)),
            partition_max_bytes: int(values.get(key::REPLICA_FETCH_MAX_BYTES)),
            max_bytes: int(values.get(key::REPLICA_FETCH_RESPONSE_MAX_BYTES)),
            backoff: Duration::from_millis(u64::try_from(values.get(key::REPLICA_FETCH_BACKOFF_MS)).unwrap_or(0)),
        }
    }
}

/// The fetch state of one followed partition.
#[derive(Debug, Clone)]
struct FollowedPartition {
    position: FetchPosition,
    /// The last position that was sent to the leader.
    sent_position: Option<FetchPosition>,
    /// The sequence number of the request that carried `sent_position`.
    sent_in_request: u64,
    /// Whether the partition is in the session.
    in_session: bool,
    /// The partition is not fetched before this time.
    paused_until: Option<Duration>,
    /// The number of backoffs since the partition's last successful fetch.
    backoff_count: u32,
    /// Whether the partition is throttled because the quota is exceeded.
    is_held: bool,
    /// How far the partition was behind the high watermark after it last received records.
    lag: Option<Offset>,
}

impl FollowedPartition {
    /// Returns whether the partition is neither paused nor throttled.
    fn is_ready(&self) -> bool {
        self.paused_until.is_none() && !self.is_held
    }
}

/// The initial backoff after a partition's fetch fails. It doubles on each failure, up to `replica.fetch.backoff.ms`.
/// Kafka always waits the full backoff, but usually the new leader has simply not yet seen its own election.
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);

/// A fetch request, with its position among this plan's requests.
#[derive(Debug)]
pub(super) struct NumberedFetch {
    pub(super) sequence: u64,
    pub(super) request: FetchRequest,
}

/// Decides what to fetch from one leader.
#[derive(Debug)]
pub(super) struct FollowerFetchPlan {
    limits: FetchLimits,
    /// Zero if there is no session.
    session_id: i32,
    next_session_epoch: i32,
    /// Whether the leader has answered the request to create a session, whether or not it created one.
    is_session_negotiated: bool,
    /// The sequence number of the last request.
    request_sequence: u64,
    followed: HashMap<TopicIdPartition, FollowedPartition, RandomState>,
    /// The partitions whose position differs from the one in the session, in the order of their changes.
    changed: Vec<TopicIdPartition>,
    /// The partitions to remove from the session.
    removed: HashSet<TopicIdPartition, RandomState>,
    /// The paused partitions, keyed by when their pause ends.
    paused_by_deadline: BTreeMap<Duration, Vec<TopicIdPartition>>,
    /// The partitions subject to the follower quota.
    throttled: HashSet<TopicIdPartition>,
    /// The number of partitions currently held back by the quota.
    held_count: usize,
    /// The partitions that were behind the high watermark after they last received records.
    lagging: HashSet<TopicIdPartition, RandomState>,
}

impl FollowerFetchPlan {
    pub(super) fn new(limits: FetchLimits) -> FollowerFetchPlan {
        FollowerFetchPlan {
            limits,
            session_id: 0,
            next_session_epoch: 0,
            is_session_negotiated: false,
            request_sequence: 0,
            followed: HashMap::default(),
            changed: Vec::new(),
            removed: HashSet::default(),
            paused_by_deadline: BTreeMap::new(),
            throttled: HashSet::new(),
            held_count: 0,
            lagging: HashSet::default(),
        }
    }

    /// Starts fetching a partition from `position`.
    pub(super) fn follow(&mut self, key: TopicIdPartition, position: FetchPosition, is_throttled: bool) {
        let in_session = self.unfollow(key) || self.removed.contains(&key);
        self.removed.remove(&key);

        let followed = FollowedPartition {
            position,
            sent_position: None,
            sent_in_request: 0,
            in_session,
            paused_until: None,
            backoff_count: 0,
            is_held: false,
            lag: None,
        };

        self.followed.insert(key, followed);
        self.changed.push(key);
        if is_throttled {
            self.throttled.insert(key);
        }
    }

    /// Removes a partition. Returns whether it is still in the session.
    pub(super) fn unfollow(&mut self, key: TopicIdPartition) -> bool {
        self.throttled.remove(&key);
        self.lagging.remove(&key);
        let Some(left) = self.followed.remove(&key) else { return false };
        self.held_count -= usize::from(left.is_held);
        if left.in_session {
            self.removed.insert(key);
        }
        left.in_session
    }

    /// Sets the throttled partitions.
    pub(super) fn set_throttled(&mut self, throttled: HashSet<TopicIdPartition>) {
        for key in std::mem::replace(&mut self.throttled, throttled) {
            if !self.throttled.contains(&key) {
                self.set_held(key, false);
            }
        }
    }

    /// Records that a response delivered `fetched` records, leaving the partition `lag` records behind the high
    /// watermark. Returns whether it is catching up quickly: the leader committed fewer than half that many records in
    /// the meantime.
    pub(super) fn record_lag(&mut self, key: TopicIdPartition, lag: Offset, fetched: Offset) -> bool {
        let Some(followed) = self.followed.get_mut(&key).filter(|known| fetched > 0 || known.lag.is_none()) else {
            return false;
        };

        let previous_lag = followed.lag.replace(lag);
        if lag > 0 {
            self.lagging.insert(key);
        } else {
            self.lagging.remove(&key);
        }
        previous_lag.is_some_and(|previous_lag| previous_lag - lag > fetched / 2)
    }

    /// Returns whether any lagging partition is in the session, and thus in the last request.
    pub(super) fn has_lagging_partitions(&self) -> bool {
        let is_in_session = |key| self.followed.get(key).is_some_and(|followed| followed.in_session);
        self.lagging.iter().any(is_in_session)
    }

    /// Returns the number of lagging partitions.
    pub(super) fn lagging_count(&self) -> usize {
        self.lagging.len()
    }

    /// Pauses the lagging partitions until `until`.
    pub(super) fn pause_lagging(&mut self, until: Duration) {
        let lagging: Vec<TopicIdPartition> = self.lagging.iter().copied().collect();
        for key in lagging {
            if let Some(followed) = self.followed.get_mut(&key).filter(|known| known.paused_until.is_none()) {
                followed.paused_until = Some(until);
                if std::mem::take(&mut followed.in_session) {
                    self.removed.insert(key);
                }
                self.paused_by_deadline.entry(until).or_default().push(key);
            }
        }
    }

    /// Holds back the lagging throttled partitions if the quota `is_exceeded`, and releases them otherwise.
    pub(super) fn hold_back(&mut self, is_exceeded: impl FnOnce() -> bool) {
        if self.throttled.is_empty() {
            return;
        }

        let is_exceeded = is_exceeded();
        if !is_exceeded && self.held_count == 0 {
            return;
        }

        for key in self.throttled.iter().copied().collect::<Vec<_>>() {
            // A partition whose lag is not known yet counts as lagging.
            let lags = self.followed.get(&key).is_some_and(|followed| followed.lag.is_none_or(|lag| lag > 0));
            self.set_held(key, is_exceeded && lags);
        }
    }

    fn set_held(&mut self, key: TopicIdPartition, is_held: bool) {
        let Some(followed) = self.followed.get_mut(&key).filter(|known| known.is_held != is_held) else { return };
        followed.is_held = is_held;
        if is_held {
            self.held_count += 1;
            if std::mem::take(&mut followed.in_session) {
                self.removed.insert(key);
            }
        } else {
            self.held_count -= 1;
            self.changed.push(key);
        }
    }

    /// Returns whether any partition is held back by the quota.
    pub(super) fn holds_back(&self) -> bool {
        self.held_count > 0
    }

    /// Updates a partition's position after a successful fetch, and resets its backoff.
    pub(super) fn update_position(&mut self, key: TopicIdPartition, position: FetchPosition) {
        if let Some(followed) = self.followed.get_mut(&key) {
            // Do not resend a position if only its high watermark changed, because that value came from the leader.
            let with_new_high_watermark =
                FetchPosition { high_watermark: position.high_watermark, ..followed.position };
            followed.position = position;
            followed.backoff_count = 0;
            if with_new_high_watermark != position {
                self.changed.push(key);
            }
        }
    }

    /// Backs off a partition whose fetch failed.
    pub(super) fn back_off(&mut self, key: TopicIdPartition, now: Duration) {
        if let Some(followed) = self.followed.get_mut(&key) {
            let until =
                now + (INITIAL_BACKOFF * 2u32.saturating_pow(followed.backoff_count.min(16))).min(self.limits.backoff);
            followed.backoff_count += 1;
            if std::mem::take(&mut followed.in_session) {
                self.removed.insert(key);
            }
            followed.paused_until = Some(until);
            followed.sent_position = None;
            self.paused_by_deadline.entry(until).or_default().push(key);
        }
    }

    /// Ends the session and backs off all partitions, after a request failed.
    pub(super) fn back_off_all(&mut self, now: Duration) {
        self.restart();
        for key in self.followed.keys().copied().collect::<Vec<_>>() {
            self.back_off(key, now);
        }
    }

    /// Returns when the next pause ends.
    pub(super) fn next_resume_time(&self) -> Option<Duration> {
        self.paused_by_deadline.keys().next().copied()
    }

    /// Returns whether there are changes to send and a session that allows pipelining another request.
    pub(super) fn has_more(&mut self, now: Duration) -> bool {
        self.resume_due_partitions(now);
        let ready = |key| self.followed.get(key).is_some_and(FollowedPartition::is_ready);
        self.session_id != 0 && (!self.removed.is_empty() || self.changed.iter().any(ready))
    }

    /// Returns the next request, or `None` if no partition is ready.
    pub(super) fn request(&mut self, local: NodeId, broker_epoch: i64, now: Duration) -> Option<NumberedFetch> {
        self.resume_due_partitions(now);

        let is_incremental = self.session_id != 0;
        let mut keys = std::mem::take(&mut self.changed);
        if !is_incremental {
            keys = self.followed.keys().copied().collect();
        }
        if !self.followed.values().any(FollowedPartition::is_ready) {
            return None;
        }

        // Groups the partitions by topic, without duplicates.
        keys.sort_unstable();
        keys.dedup();
        let mut topics: Vec<FetchTopic> = Vec::new();
        for key in keys {
            let Some(followed) = self.followed.get_mut(&key).filter(|followed| followed.is_ready()) else {
                continue;
            };
            let position = followed.position;
            // The leader processes additions before removals, so a partition listed as both would drop out of the
            // session.
            self.removed.remove(&key);

            followed.sent_position = Some(position);
            followed.sent_in_request = self.request_sequence + 1;
            followed.in_session = true;

            let partition = FetchPartition {
                partition: key.partition,
                current_leader_epoch: position.leader_epoch,
                fetch_offset: position.offset,
                last_fetched_epoch: position.last_fetched_epoch,
                log_start_offset: position.log_start_offset,
                partition_max_bytes: self.limits.partition_max_bytes,
                high_watermark: position.high_watermark,
                ..Default::default()
            };

            match topics.last_mut() {
                Some(topic) if topic.topic_id == key.topic_id => topic.partitions.push(partition),
                _ => topics.push(FetchTopic {
                    topic_id: key.topic_id,
                    partitions: vec![partition],
                    ..Default::default()
                }),
            }
        }

        let session_id = self.session_id;
        let session_epoch = self.next_session_epoch;
        if is_incremental {
            self.next_session_epoch = session_epoch.checked_add(1).unwrap_or(1);
        }
        self.request_sequence += 1;
        let request = FetchRequest {
            replica_state: ReplicaState { replica_id: local, replica_epoch: broker_epoch },
            // A request that opens a session does not long-poll, because nothing can be pipelined behind it.
            max_wait_ms: if self.is_session_negotiated { self.limits.max_wait_ms } else { 0 },
            min_bytes: self.limits.min_bytes,
            max_bytes: self.limits.max_bytes,
            session_id,
            session_epoch,
            topics,
            forgotten_topics_data: self.take_forgotten_topics(session_id),
            ..Default::default()
        };
        Some(NumberedFetch { sequence: self.request_sequence, request })
    }

    fn take_forgotten_topics(&mut self, session_id: i32) -> Vec<ForgottenTopic> {
        let forgotten = std::mem::take(&mut self.removed);
        if session_id == 0 || forgotten.is_empty() {
            return Vec::new();
        }

        let mut forgotten: Vec<TopicIdPartition> = forgotten.into_iter().collect();
        forgotten.sort_unstable();
        let topics = forgotten.chunk_by(|a, b| a.topic_id == b.topic_id).map(|topic| ForgottenTopic {
            topic_id: topic[0].topic_id,
            partitions: topic.iter().map(|key| key.partition).collect(),
            ..Default::default()
        });
        topics.collect()
    }

    fn resume_due_partitions(&mut self, now: Duration) {
        while let Some(entry) = self.paused_by_deadline.first_entry().filter(|entry| *entry.key() <= now) {
            for key in entry.remove() {
                // The partition may have been followed or paused again since this entry was added.
                if let Some(followed) = self.followed.get_mut(&key)
                    && followed.paused_until.is_some_and(|until| until <= now)
                {
                    followed.paused_until = None;
                    self.changed.push(key);
                }
            }
        }
    }

    /// Updates the session from a response's error code and session ID.
    ///
    /// # Errors
    /// The response's top-level error code. Session errors are not returned: they reset the session, and the next
    /// request starts a new one.
    pub(super) fn handle_response(&mut self, code: ErrorCode, session_id: i32) -> Result<(), ErrorCode> {
        match code {
            ErrorCode::NONE => {
                match session_id {
                    id if id == self.session_id => {}
                    // The leader has closed the session.
                    0 => self.restart(),
                    id => {
                        self.session_id = id;
                        self.next_session_epoch = 1;
                    }
                }
                self.is_session_negotiated = true;
                Ok(())
            }
            ErrorCode::FETCH_SESSION_ID_NOT_FOUND
            | ErrorCode::INVALID_FETCH_SESSION_EPOCH
            | ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR => {
                self.restart();
                Ok(())
            }
            code => Err(code),
        }
    }

    fn restart(&mut self) {
        self.session_id = 0;
        self.next_session_epoch = 0;
        self.is_session_negotiated = false;
        self.removed.clear();
        self.followed.values_mut().for_each(|followed| followed.in_session = false);
    }

    /// Returns the position at which request `number` fetched a partition. Returns `None` if the response is stale,
    /// because the partition is no longer followed or no longer at that position.
    pub(super) fn requested_position(&self, key: TopicIdPartition, number: u64) -> Option<FetchPosition> {
        let followed = self.followed.get(&key).filter(|followed| followed.sent_in_request <= number)?;
        if followed.paused_until.is_some() {
            return None;
        }

        let sent = followed.sent_position?;
        (sent.offset == followed.position.offset && sent.leader_epoch == followed.position.leader_epoch).then_some(sent)
    }
}
