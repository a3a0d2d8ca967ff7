//! Group membership as I/O-free state machines, one per protocol.
//!
//! | file | content |
//! |---|---|
//! | [`classic`] | JoinGroup, SyncGroup, Heartbeat, LeaveGroup: the group leader assigns the partitions |
//! | [`consumer`] | ConsumerGroupHeartbeat (KIP-848): the coordinator assigns the partitions |
//! | [`plan`] | the assignment that the leader of a classic group computes |
//!
//! ```text
//!   caller        poll, leave, or a rejected commit ----+                +--> requests to send
//!   coordinator   a response, or a failure -------------+--> Membership --+--> when to wake it
//!   clock         wake ---------------------------------+                +--> events and errors for the caller's poll
//! ```
//! Rules common to both protocols:
//! - The assignment changes only during a poll. One poll reports partitions as revoked and the next releases them, so
//!   that the caller can commit in between.
//! - Commits carry the member id and generation (or epoch). A removed member keeps both until it has rejoined, so that
//!   the coordinator rejects its commits.
//! - A removed member loses its partitions. It rejoins only after a poll has reported them as lost.
//! - A member that is not polled for `max.poll.interval.ms` leaves the group.
//! - A member can leave at any time. If a join is in flight, the leave request waits for the join's response, except
//!   for a classic member that already has a member id.
//! - Unauthorized heartbeats end the membership only if they persist for `session.timeout.ms`.
//!
//! The current time is an argument, from any monotonic clock. Each request has a ticket, which identifies its response.
//! Responses to obsolete requests are ignored.

pub mod classic;
pub mod consumer;
pub(crate) mod plan;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use strandline_common::ids::TopicPartition;
use strandline_network::config::{Backoff, ConsumerConfig};
use strandline_network::metadata::MetadataSnapshot;
use strandline_network::offsets::{self, ConsumerGroupMetadata};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use strandline_protocol::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use strandline_protocol::messages::join_group::{JoinGroupRequest, JoinGroupResponse};
use strandline_protocol::messages::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberIdentity};
use strandline_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};

use super::RebalanceEvent;
use super::assignor::PartitionAssignor;
use crate::{ClientError, Result};
use plan::{GroupAssignmentInput, GroupAssignmentResult};

/// The maximum number of attempts to leave the group when the coordinator has moved or is unreachable.
const LEAVE_ATTEMPTS: u32 = 4;
/// The first version of LeaveGroup with a list of members.
const BATCHED_LEAVE_VERSION: i16 = 3;

/// A group membership state machine. See the module documentation for its rules.
pub trait GroupMembership: fmt::Debug + Send {
    /// Handles a poll by the caller. `topics` is the subscription, or `None` if it is not known yet. By polling, the
    /// caller confirms that it has stopped reading the partitions that an earlier poll reported as revoked or lost.
    fn poll(&mut self, topics: Option<&BTreeSet<String>>, view: &MetadataSnapshot, now: Duration)
    -> GroupMemberEffects;

    /// Records when the caller's last poll ended, or `None` while a poll is in progress.
    fn idle_since(&mut self, end: Option<Duration>);

    /// Runs any timers that are due. Call this at [`GroupMemberEffects::wake_at`]; extra calls are harmless.
    fn wake(&mut self, now: Duration) -> GroupMemberEffects;

    /// Handles the loss of the connection that carries the heartbeats.
    fn on_disconnect(&mut self, now: Duration) -> GroupMemberEffects {
        self.wake(now)
    }

    /// Marks a request as sent. Returns `false` if it is obsolete and must not be sent.
    fn send(&mut self, ticket: u64) -> bool;

    /// Handles the response to a request, or the error if the request failed.
    fn on_response(&mut self, ticket: u64, answer: Result<GroupMemberResponse>, now: Duration) -> GroupMemberEffects;

    /// Releases all partitions and starts leaving the group. [`GroupMembership::has_left`] reports completion.
    fn leave(&mut self, reason: &'static str, now: Duration) -> GroupMemberEffects;

    /// Returns whether no request to leave the group is in progress.
    fn has_left(&self) -> bool;

    /// Returns the identity for commits.
    fn committer(&self) -> ConsumerGroupMetadata;

    /// Returns the error with which commits must fail if the member knows that it was removed from its group.
    fn removal_error(&self) -> Option<ClientError>;

    /// Handles a commit by `committer` that the coordinator rejected, and returns what the caller should do next.
    fn on_commit_rejected(
        &mut self,
        committer: &ConsumerGroupMetadata,
        partitions: &[&TopicPartition],
        error: ClientError,
        now: Duration,
    ) -> (CommitErrorAction, GroupMemberEffects);

    /// Returns the topics to watch for partition changes. On a classic group's leader, these include other members'
    /// topics.
    fn watched_topics(&self) -> Vec<String> {
        Vec::new()
    }
}

/// The actions that the driver must take after the state machine has handled an event.
#[derive(Debug, Default)]
pub struct GroupMemberEffects {
    /// The requests to send, independently of each other.
    pub requests: Vec<OutgoingMemberRequest>,
    /// When to call [`GroupMembership::wake`], at the latest.
    pub wake_at: Option<Duration>,
    /// Assignment changes. Only a poll returns these.
    pub events: Vec<RebalanceEvent>,
    /// An error for the caller. Only a poll returns it.
    pub error: Option<ClientError>,
    /// Whether an assigned topic is missing from the cached metadata.
    pub(crate) wants_metadata: bool,
}

/// A request with its ticket.
#[derive(Debug)]
pub struct OutgoingMemberRequest {
    pub ticket: u64,
    pub request: GroupMemberRequest,
}

/// A request made by a member. All variants except [`GroupMemberRequest::Assign`] go to the group coordinator.
#[derive(Debug)]
pub enum GroupMemberRequest {
    /// The coordinator may delay the response until all members have joined.
    Join(JoinGroupRequest),
    /// Look up the partition counts in the metadata, and call [`GroupAssignmentInput::assign`].
    Assign(GroupAssignmentInput),
    /// The coordinator may delay the response until the leader has sent the assignment.
    Sync(SyncGroupRequest),
    Heartbeat(HeartbeatRequest),
    Leave(LeaveGroupParams),
    ConsumerHeartbeat(ConsumerGroupHeartbeatRequest),
}

/// The response to the corresponding [`GroupMemberRequest`] variant.
#[derive(Debug)]
pub enum GroupMemberResponse {
    Join(JoinGroupResponse),
    Assigned(GroupAssignmentResult),
    Sync(SyncGroupResponse),
    Heartbeat(HeartbeatResponse),
    Leave(LeaveGroupResponse),
    ConsumerHeartbeat(ConsumerGroupHeartbeatResponse),
}

impl GroupMemberResponse {
    /// Returns the error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            GroupMemberResponse::Join(response) => response.error_code,
            GroupMemberResponse::Assigned(_) => ErrorCode::NONE,
            GroupMemberResponse::Sync(response) => response.error_code,
            GroupMemberResponse::Heartbeat(response) => response.error_code,
            GroupMemberResponse::Leave(response) => response.error_code,
            GroupMemberResponse::ConsumerHeartbeat(response) => response.error_code,
        }
    }
}

/// The version-independent parameters of a LeaveGroup request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaveGroupParams {
    pub(crate) group: String,
    pub(crate) member_id: String,
    pub(crate) reason: &'static str,
}

impl LeaveGroupParams {
    /// Builds the request for the given API version.
    pub fn request(&self, version: i16) -> LeaveGroupRequest {
        let group_id = self.group.as_str().into();
        let member_id = self.member_id.as_str().into();
        if version < BATCHED_LEAVE_VERSION {
            return LeaveGroupRequest { group_id, member_id, ..Default::default() };
        }
        let member = MemberIdentity { member_id, group_instance_id: None, reason: Some(self.reason.into()) };
        LeaveGroupRequest { group_id, members: vec![member], ..Default::default() }
    }
}

/// What the caller should do after the coordinator has rejected a commit.
#[derive(Debug)]
pub enum CommitErrorAction {
    /// Retry with this identity: the member has moved to a newer generation and still owns the partitions.
    Repeat(ConsumerGroupMetadata),
    /// Retry after a short delay, because the group is about to start a new generation.
    RepeatLater,
    /// Fail the commit with this error.
    Refused(ClientError),
}

/// The configuration of a member.
#[derive(Debug, Clone)]
pub struct GroupMemberConfig {
    /// `group.id`
    pub(crate) group: String,
    /// `group.instance.id`
    pub(crate) instance_id: Option<String>,
    /// `partition.assignment.strategy`, for the classic protocol.
    pub(crate) assignors: Vec<PartitionAssignor>,
    /// `group.remote.assignor`, for the consumer protocol.
    pub(crate) remote_assignor: Option<String>,
    /// `client.rack`
    pub(crate) rack: String,
    /// `session.timeout.ms`
    pub session_timeout: Duration,
    /// `heartbeat.interval.ms`, for the classic protocol.
    pub(crate) heartbeat_interval: Duration,
    /// `max.poll.interval.ms`
    pub max_poll_interval: Duration,
    /// `retry.backoff.ms` and `retry.backoff.max.ms`
    pub retry: Backoff,
    /// The jitter applied to every retry delay, from 0 to 1. It differs between members, so that they do not retry in
    /// lockstep.
    pub(crate) jitter: f64,
}

impl GroupMemberConfig {
    /// Builds the configuration for a consumer in `group`.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for an assignor that is unknown or listed twice, or an empty list of assignors.
    pub fn new(config: &ConsumerConfig, group: &str, jitter: f64) -> Result<GroupMemberConfig> {
        Ok(GroupMemberConfig {
            group: group.to_owned(),
            instance_id: config.group_instance_id.clone(),
            assignors: PartitionAssignor::from_names(&config.assignors)?,
            remote_assignor: config.remote_assignor.clone(),
            rack: config.rack.clone(),
            session_timeout: config.session_timeout,
            heartbeat_interval: config.heartbeat_interval,
            max_poll_interval: config.max_poll_interval,
            retry: config.retry,
            jitter,
        })
    }

    /// Returns the delay after this number of consecutive failures.
    fn backoff(&self, failures: u32) -> Duration {
        self.retry.with_jitter(failures, self.jitter)
    }

    fn max_poll_interval_ms(&self) -> i32 {
        i32::try_from(self.max_poll_interval.as_millis()).unwrap_or(i32::MAX)
    }
}

/// Why a member is no longer in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MemberRemovalReason {
    /// The member left because it was not polled for `max.poll.interval.ms`.
    NotPolled,
    /// A request failed with this error, usually because the coordinator no longer knows the member or its generation.
    ByCoordinator(ErrorCode),
}

/// When the caller last polled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PollTimer {
    Never,
    Now,
    Until(Duration),
}

/// The state common to both protocols.
#[derive(Debug)]
struct CommonGroupMemberState {
    settings: GroupMemberConfig,
    poll_timer: PollTimer,
    last_ticket: u64,
    /// Requests accumulated while handling the current event.
    requests: Vec<OutgoingMemberRequest>,
    /// Rebalance events accumulated while handling the current event.
    events: Vec<RebalanceEvent>,
    /// An error for the next poll to return.
    error: Option<ClientError>,
    /// Why the member was removed. Cleared when it rejoins.
    removal_reason: Option<MemberRemovalReason>,
    /// When the coordinator last accepted a request from this member.
    last_accepted_at: Duration,
}

impl PollTimer {
    fn until(end: Option<Duration>) -> PollTimer {
        end.map_or(PollTimer::Now, PollTimer::Until)
    }
}

impl CommonGroupMemberState {
    fn new(settings: GroupMemberConfig) -> CommonGroupMemberState {
        CommonGroupMemberState {
            settings,
            poll_timer: PollTimer::Never,
            last_ticket: 0,
            requests: Vec::new(),
            events: Vec::new(),
            error: None,
            removal_reason: None,
            last_accepted_at: Duration::ZERO,
        }
    }

    /// Queues a request and returns its ticket.
    fn enqueue_request(&mut self, request: GroupMemberRequest) -> u64 {
        self.last_ticket += 1;
        self.requests.push(OutgoingMemberRequest { ticket: self.last_ticket, request });
        self.last_ticket
    }

    /// Returns the time at which the member leaves the group unless it is polled again.
    fn poll_deadline(&self, now: Duration) -> Option<Duration> {
        let since = match self.poll_timer {
            PollTimer::Never => return None,
            PollTimer::Now => now,
            PollTimer::Until(end) => end,
        };
        Some(since.saturating_add(self.settings.max_poll_interval))
    }

    /// Returns whether `max.poll.interval.ms` has passed since the last poll, and logs a warning if so.
    fn has_poll_timed_out(&self, now: Duration) -> bool {
        let is_forgotten = self.poll_deadline(now).is_some_and(|deadline| deadline <= now);
        if is_forgotten {
            tracing::warn!(
                group = self.settings.group,
                "no poll for max.poll.interval.ms ({} ms): leaving the group",
                self.settings.max_poll_interval.as_millis()
            );
        }
        is_forgotten
    }

    /// Returns whether the coordinator has accepted no request for a session timeout, and so must have removed the
    /// member.
    fn has_session_expired(&self, now: Duration) -> bool {
        now.saturating_sub(self.last_accepted_at) > self.settings.session_timeout
    }

    /// Returns the error for commits after a removal.
    fn removal_error(&self) -> Option<ClientError> {
        let GroupMemberConfig { group, max_poll_interval, .. } = &self.settings;
        let context = format!("commit of group {group}");
        Some(match self.removal_reason? {
            MemberRemovalReason::NotPolled => {
                let advice = format!(
                    "this consumer was not polled for max.poll.interval.ms ({} ms), so it has left the group, and other \
                     members may read its records again. Poll more often, with a lower max.poll.records, or raise \
                     max.poll.interval.ms",
                    max_poll_interval.as_millis()
                );
                ClientError::with_message(ErrorCode::UNKNOWN_MEMBER_ID, context, Some(&advice))
            }
            MemberRemovalReason::ByCoordinator(code) => offsets::with_commit_advice(ClientError::kafka(code, context)),
        })
    }

    /// Takes the accumulated requests and events.
    fn take_effects(&mut self, wake_at: Option<Duration>) -> GroupMemberEffects {
        GroupMemberEffects {
            requests: std::mem::take(&mut self.requests),
            wake_at,
            events: std::mem::take(&mut self.events),
            error: None,
            wants_metadata: false,
        }
    }
}

/// Returns whether `code` is an authorization failure. These may be temporary, because permissions can change.
fn is_unauthorized(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::GROUP_AUTHORIZATION_FAILED | ErrorCode::TOPIC_AUTHORIZATION_FAILED)
}

/// Returns the earliest of the given times, ignoring `None`.
fn earliest(times: impl IntoIterator<Item = Option<Duration>>) -> Option<Duration> {
    times.into_iter().flatten().min()
}

#[cfg(test)]
mod tests;
