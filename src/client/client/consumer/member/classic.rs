//! A member of a classic group.
//!
//! ```text
//!               poll          response                     response              poll
//!   Due --------------> Join ---------> Assign, Sync ---------------> Assigned ------> Settled
//!    ^  revoke first                     (the leader assigns)                             |
//!    +------------------------------------------------------------------------------------+
//!       the group rebalances, the topics have changed, or the member was removed
//! ```
//! Rules:
//! - Before a rebalance, an eager member revokes all of its partitions. A cooperative member revokes only those of
//!   unsubscribed topics. It revokes reassigned partitions after the rebalance, and then joins once more.
//! - A generation starts with the JoinGroup response. Commits and heartbeats use it from then on.
//! - Heartbeats are sent in the background until the member has left, even while a JoinGroup is pending.
//! - If the group moves to a new generation but the JoinGroup response does not arrive, JoinGroup is resent.
//! - The member id is kept until the member leaves, or the coordinator reports it as unknown or fenced. A new id comes
//!   from the JoinGroup response.
//! - A static member (`group.instance.id`) sends no LeaveGroup, because it is expected to return.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use strandline_common::ids::TopicPartition;
use strandline_network::metadata::MetadataSnapshot;
use strandline_network::offsets::{self, ConsumerGroupMetadata};
use strandline_protocol::embedded::read_assignment;
use strandline_protocol::messages::heartbeat::HeartbeatRequest;
use strandline_protocol::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use strandline_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse};
use strandline_protocol::{ErrorCode, Str};

use super::plan::{GroupAssignmentInput, GroupAssignmentResult};
use super::{
    CommitErrorAction, CommonGroupMemberState, GroupMemberConfig, GroupMemberEffects, GroupMemberRequest,
    GroupMemberResponse, GroupMembership, LEAVE_ATTEMPTS, LeaveGroupParams, MemberRemovalReason, PollTimer, earliest,
    is_unauthorized,
};
use crate::consumer::RebalanceEvent;
use crate::consumer::assignor::{AssignorMember, PartitionAssignor, PreviousAssignment};
use crate::consumer::protocol::write_subscription;
use crate::{ClientError, Result};

/// The `protocol_type` that consumers send in JoinGroup.
const PROTOCOL_TYPE: &str = "consumer";

/// The state of the current rebalance.
#[derive(Debug)]
enum RebalanceProgress {
    /// No rebalance is needed.
    Settled,
    /// The next poll starts a rebalance.
    Due,
    /// A request is awaiting its response.
    Requested { stage: RebalanceStage, ticket: u64, is_sent: bool },
    /// JoinGroup is retried at this time.
    RetryJoinAt(Duration),
    /// The next poll returns this assignment.
    Assigned(Vec<TopicPartition>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RebalanceStage {
    Join,
    Assign(PartitionAssignor),
    Sync,
}

/// A LeaveGroup in progress.
#[derive(Debug)]
struct PendingLeaveGroup {
    /// The member id, or the ticket of the pending JoinGroup whose response will contain it.
    member_id: std::result::Result<String, u64>,
    reason: &'static str,
    ticket: Option<u64>,
    attempts: u32,
    /// When to send the next attempt.
    next_attempt_at: Duration,
}

/// The state machine of a classic group member. See the module documentation for its rules.
#[derive(Debug)]
pub struct ClassicMember {
    common: CommonGroupMemberState,
    /// The member id for the next JoinGroup; empty if the coordinator should assign one.
    member_id: String,
    /// The current generation; -1 outside the group.
    generation: i32,
    /// The member id used for commits.
    commit_member_id: String,
    /// The generation used for commits.
    commit_generation: i32,
    rebalance: RebalanceProgress,
    /// The number of consecutive failed join attempts.
    join_failures: u32,
    /// The topics of the last JoinGroup.
    topics: BTreeSet<String>,
    /// On the group leader, the partition count of each topic when the assignment was computed.
    partition_counts: Option<BTreeMap<String, usize>>,
    /// The partitions that the caller reads, with the generation in which each was assigned.
    owned: BTreeMap<TopicPartition, i32>,
    /// Owned partitions that a poll has reported as revoked. The next poll releases them.
    revoked: BTreeSet<TopicPartition>,
    previous_assignment: PreviousAssignment,
    /// Whether the owned partitions are lost.
    is_assignment_lost: bool,
    /// The ticket of the in-flight heartbeat.
    heartbeat_ticket: Option<u64>,
    next_heartbeat_at: Duration,
    heartbeat_failures: u32,
    /// Whether a heartbeat reported a newer generation while JoinGroup was still in flight.
    has_stale_generation: bool,
    pending_leaves: Vec<PendingLeaveGroup>,
}

impl ClassicMember {
    /// Creates a member that joins with the first poll.
    pub fn new(settings: GroupMemberConfig) -> ClassicMember {
        ClassicMember {
            common: CommonGroupMemberState::new(settings),
            member_id: String::new(),
            generation: -1,
            commit_member_id: String::new(),
            commit_generation: -1,
            rebalance: RebalanceProgress::Due,
            join_failures: 0,
            topics: BTreeSet::new(),
            partition_counts: None,
            owned: BTreeMap::new(),
            revoked: BTreeSet::new(),
            previous_assignment: PreviousAssignment::NONE,
            is_assignment_lost: false,
            heartbeat_ticket: None,
            next_heartbeat_at: Duration::ZERO,
            heartbeat_failures: 0,
            has_stale_generation: false,
            pending_leaves: Vec::new(),
        }
    }

    /// Returns whether the member revokes all of its partitions before each rebalance.
    fn is_eager(&self) -> bool {
        !self.common.settings.assignors.iter().all(|assignor| assignor.is_cooperative())
    }

    /// Returns whether the member is in the group, or about to join it.
    fn is_active(&self) -> bool {
        self.generation >= 0 || !matches!(self.rebalance, RebalanceProgress::Settled | RebalanceProgress::Due)
    }

    fn instance_id(&self) -> Option<Str> {
        self.common.settings.instance_id.as_deref().map(Str::from)
    }

    /// Runs any timers that are due and returns the accumulated effects.
    fn run_timers(&mut self, now: Duration) -> GroupMemberEffects {
        if self.is_active() && self.common.has_poll_timed_out(now) {
            self.begin_leaving("no poll for max.poll.interval.ms", now);
            self.end_membership(MemberRemovalReason::NotPolled);
        }
        if matches!(self.rebalance, RebalanceProgress::RetryJoinAt(at) if at <= now) {
            self.join();
        }
        // Heartbeats need a generation, and only one may be in flight.
        if self.generation >= 0 && self.heartbeat_ticket.is_none() && self.next_heartbeat_at <= now {
            self.send_heartbeat(now);
        }
        self.send_pending_leaves(now);

        let heartbeat_at = (self.generation >= 0 && self.heartbeat_ticket.is_none()).then_some(self.next_heartbeat_at);
        let join_at = if let RebalanceProgress::RetryJoinAt(at) = self.rebalance { Some(at) } else { None };
        let poll_deadline = if self.is_active() { self.common.poll_deadline(now) } else { None };
        let waiting = self.pending_leaves.iter().filter(|leave| leave.ticket.is_none() && leave.member_id.is_ok());
        let leave_at = waiting.map(|leave| leave.next_attempt_at).min();
        self.common.take_effects(earliest([heartbeat_at, join_at, poll_deadline, leave_at]))
    }

    /// Starts a rebalance by revoking partitions, or by sending JoinGroup if there is nothing to revoke.
    fn start_rebalance(&mut self, topics: &BTreeSet<String>) {
        let is_eager = self.is_eager();
        let revoked: Vec<_> =
            self.owned.keys().filter(|name| is_eager || !topics.contains(&name.topic)).cloned().collect();
        if !revoked.is_empty() {
            if is_eager {
                self.previous_assignment =
                    PreviousAssignment { partitions: revoked.clone(), generation: self.generation };
            }
            return self.revoke(revoked);
        }
        self.topics.clone_from(topics);
        self.join();
    }

    /// Reports partitions to the caller as revoked. The next poll starts a rebalance.
    fn revoke(&mut self, partitions: Vec<TopicPartition>) {
        self.revoked = partitions.iter().cloned().collect();
        self.rebalance = RebalanceProgress::Due;
        self.common.events.push(RebalanceEvent::Revoked(partitions));
    }

    fn join(&mut self) {
        let settings = &self.common.settings;
        // A member without an id is new to the group, so it must not claim any partitions.
        let is_known = !self.member_id.is_empty();
        let member = AssignorMember {
            id: self.member_id.clone(),
            instance_id: settings.instance_id.clone(),
            topics: self.topics.clone(),
            owned: if is_known { self.owned.keys().cloned().collect() } else { Vec::new() },
            generation: if is_known { self.generation } else { -1 },
            previous_assignment: self.previous_assignment.clone(),
        };

        let protocols = settings.assignors.iter().map(|assignor| JoinGroupRequestProtocol {
            name: Str::from_static(assignor.name()),
            metadata: write_subscription(*assignor, &member),
        });
        let request = JoinGroupRequest {
            group_id: settings.group.as_str().into(),
            session_timeout_ms: i32::try_from(settings.session_timeout.as_millis()).unwrap_or(i32::MAX),
            rebalance_timeout_ms: settings.max_poll_interval_ms(),
            member_id: self.member_id.as_str().into(),
            group_instance_id: self.instance_id(),
            protocol_type: Str::from_static(PROTOCOL_TYPE),
            protocols: protocols.collect(),
            reason: None,
        };

        self.has_stale_generation = false;
        self.request_stage(RebalanceStage::Join, GroupMemberRequest::Join(request));
    }

    fn request_stage(&mut self, stage: RebalanceStage, request: GroupMemberRequest) {
        let ticket = self.common.enqueue_request(request);
        self.rebalance = RebalanceProgress::Requested { stage, ticket, is_sent: false };
    }

    fn on_join_response(&mut self, response: &JoinGroupResponse, now: Duration) {
        match response.error_code {
            ErrorCode::NONE => {}
            // The coordinator assigns a member id in the first response, and expects a second join with it (KIP-394).
            ErrorCode::MEMBER_ID_REQUIRED => {
                self.member_id = response.member_id.to_string();
                return self.join();
            }
            code => return self.on_rebalance_error(code, "joining", now),
        }

        let group = &self.common.settings.group;
        let assignor = response.protocol_name.as_deref().and_then(PartitionAssignor::from_name);
        let Some(assignor) = assignor.filter(|assignor| self.common.settings.assignors.contains(assignor)) else {
            let name = response.protocol_name.as_deref().unwrap_or_default();
            let message = format!("group {group} uses the assignor {name:?}, which this consumer does not support");
            return self.fail(ClientError::invalid(message));
        };

        let is_leader = response.leader == response.member_id;
        let plan = if is_leader { GroupAssignmentInput::read(group, assignor, response).map(Some) } else { Ok(None) };

        self.member_id = response.member_id.to_string();
        self.generation = response.generation_id;
        self.commit_member_id.clone_from(&self.member_id);
        self.commit_generation = self.generation;
        self.common.removal_reason = None;
        self.on_request_accepted(now);

        // Earlier heartbeats belong to an earlier generation.
        self.heartbeat_ticket = None;
        self.next_heartbeat_at = now + self.common.settings.heartbeat_interval;
        self.partition_counts = None;

        match plan {
            Ok(Some(plan)) => self.request_stage(RebalanceStage::Assign(assignor), GroupMemberRequest::Assign(plan)),
            Ok(None) => self.sync(assignor, Vec::new()),
            Err(error) => self.fail(error),
        }
    }

    fn sync(&mut self, assignor: PartitionAssignor, assignments: Vec<SyncGroupRequestAssignment>) {
        let request = SyncGroupRequest {
            group_id: self.common.settings.group.as_str().into(),
            generation_id: self.generation,
            member_id: self.member_id.as_str().into(),
            group_instance_id: self.instance_id(),
            protocol_type: Some(Str::from_static(PROTOCOL_TYPE)),
            protocol_name: Some(Str::from_static(assignor.name())),
            assignments,
        };
        self.request_stage(RebalanceStage::Sync, GroupMemberRequest::Sync(request));
    }

    fn on_sync_response(&mut self, response: SyncGroupResponse, now: Duration) {
        if response.error_code != ErrorCode::NONE {
            return self.on_rebalance_error(response.error_code, "syncing with", now);
        }
        self.on_request_accepted(now);
        self.join_failures = 0;
        match read_assignment(response.assignment) {
            Ok(assignment) => self.rebalance = RebalanceProgress::Assigned(assignment),
            Err(cause) => {
                let group = &self.common.settings.group;
                self.fail(ClientError::invalid(format!("could not decode the assignment from group {group}: {cause}")));
            }
        }
    }

    /// Handles an error code in the response to JoinGroup or SyncGroup.
    fn on_rebalance_error(&mut self, code: ErrorCode, action: &str, now: Duration) {
        let error = ClientError::kafka(code, format!("{action} group {}", self.common.settings.group));
        match code {
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::ILLEGAL_GENERATION => {
                self.end_membership(MemberRemovalReason::ByCoordinator(code));
                // Lost partitions must be reported by a poll before the member rejoins.
                if !self.is_assignment_lost {
                    self.join_again(now);
                }
            }
            ErrorCode::FENCED_INSTANCE_ID => {
                self.end_membership(MemberRemovalReason::ByCoordinator(code));
                self.common.error = Some(error);
            }
            ErrorCode::REBALANCE_IN_PROGRESS => self.join_again(now),
            _ if error.retriable() => self.join_later(now),
            _ => {
                self.on_request_rejected(code, now);
                self.fail(error);
            }
        }
    }

    /// Schedules another JoinGroup: immediately after the first failure, and with backoff after that.
    fn join_again(&mut self, now: Duration) {
        self.join_failures += 1;
        self.rebalance = RebalanceProgress::RetryJoinAt(now + self.common.settings.backoff(self.join_failures - 1));
    }

    fn join_later(&mut self, now: Duration) {
        self.join_failures += 1;
        self.rebalance = RebalanceProgress::RetryJoinAt(now + self.common.settings.backoff(self.join_failures));
    }

    /// Stores an error for the next poll to return. The poll after that rejoins the group.
    fn fail(&mut self, error: ClientError) {
        self.rebalance = RebalanceProgress::Due;
        self.common.error = Some(error);
    }

    fn on_request_accepted(&mut self, now: Duration) {
        self.common.last_accepted_at = now;
        self.heartbeat_failures = 0;
    }

    /// Handles a rejected request. If authorization has failed for longer than the session timeout, the coordinator
    /// must have removed the member.
    fn on_request_rejected(&mut self, code: ErrorCode, now: Duration) {
        if is_unauthorized(code) && self.generation >= 0 && self.common.has_session_expired(now) {
            self.end_membership(MemberRemovalReason::ByCoordinator(code));
        }
    }

    fn send_heartbeat(&mut self, now: Duration) {
        let request = HeartbeatRequest {
            group_id: self.common.settings.group.as_str().into(),
            generation_id: self.generation,
            member_id: self.member_id.as_str().into(),
            group_instance_id: self.instance_id(),
        };
        self.heartbeat_ticket = Some(self.common.enqueue_request(GroupMemberRequest::Heartbeat(request)));
        self.next_heartbeat_at = now + self.common.settings.heartbeat_interval;
    }

    /// Handles the result of the current generation's heartbeat. `code` is `None` if no response arrived.
    fn on_heartbeat_response(&mut self, code: Option<ErrorCode>, now: Duration) {
        self.heartbeat_ticket = None;
        let is_joining = matches!(self.rebalance, RebalanceProgress::Requested { stage: RebalanceStage::Join, .. });
        match code {
            Some(ErrorCode::NONE) => self.on_request_accepted(now),
            Some(ErrorCode::REBALANCE_IN_PROGRESS) => {
                self.on_request_accepted(now);
                if matches!(self.rebalance, RebalanceProgress::Settled) {
                    self.rebalance = RebalanceProgress::Due;
                }
            }
            // The new generation comes with the JoinGroup response, which may be late or lost.
            Some(ErrorCode::ILLEGAL_GENERATION) if is_joining && !self.has_stale_generation => {
                self.has_stale_generation = true
            }
            // After a second such heartbeat, assume that the response was lost.
            Some(ErrorCode::ILLEGAL_GENERATION) if is_joining => self.join(),
            Some(code @ (ErrorCode::ILLEGAL_GENERATION | ErrorCode::UNKNOWN_MEMBER_ID)) => {
                self.end_membership(MemberRemovalReason::ByCoordinator(code));
            }
            Some(code @ ErrorCode::FENCED_INSTANCE_ID) => {
                self.end_membership(MemberRemovalReason::ByCoordinator(code));
                let context = format!("heartbeat to group {}", self.common.settings.group);
                self.common.error = Some(ClientError::kafka(code, context));
            }
            failure => {
                self.heartbeat_failures += 1;
                let delay = self.common.settings.backoff(self.heartbeat_failures);
                self.next_heartbeat_at = now + delay.min(self.common.settings.heartbeat_interval);
                if let Some(code) = failure {
                    self.on_request_rejected(code, now);
                }
            }
        }
    }

    /// Ends the membership. The partitions are lost, and commits fail until the member has rejoined.
    fn end_membership(&mut self, removal: MemberRemovalReason) {
        self.common.removal_reason = Some(removal);
        self.is_assignment_lost = !self.owned.is_empty();
        self.generation = -1;
        // Keep the member id if only the generation was wrong, because the coordinator may still be waiting for this
        // member.
        if removal != MemberRemovalReason::ByCoordinator(ErrorCode::ILLEGAL_GENERATION) {
            self.member_id.clear();
        }

        self.previous_assignment = PreviousAssignment::NONE;
        self.rebalance = RebalanceProgress::Due;
        self.partition_counts = None;
        self.heartbeat_ticket = None;
    }

    /// Applies a new assignment and reports it to the caller.
    fn apply_assignment(&mut self, assignment: Vec<TopicPartition>, topics: &BTreeSet<String>) {
        if assignment.iter().any(|name| !topics.contains(&name.topic)) {
            // The subscription has changed since the member joined.
            self.rebalance = RebalanceProgress::Due;
            return;
        }

        self.rebalance = RebalanceProgress::Settled;
        let assignment: BTreeSet<_> = assignment.into_iter().collect();
        let revoked: Vec<_> = self.owned.keys().filter(|name| !assignment.contains(name)).cloned().collect();
        let added: Vec<_> = assignment.into_iter().filter(|name| !self.owned.contains_key(name)).collect();

        self.owned.extend(added.iter().map(|name| (name.clone(), self.generation)));
        if !revoked.is_empty() {
            self.revoke(revoked);
        }
        self.common.events.push(RebalanceEvent::Assigned(added));
    }

    /// Returns whether the leader's assignment is outdated because a topic's partition count has changed.
    fn has_partition_count_changed(&self, view: &MetadataSnapshot) -> bool {
        let Some(counts) = &self.partition_counts else { return false };
        let count = |topic: &String| view.topics.get(topic.as_str()).map(|topic| topic.partitions.len());
        counts.keys().chain(&self.topics).any(|topic| {
            let count = count(topic);
            count.is_some() && count != counts.get(topic).copied()
        })
    }

    /// Schedules a LeaveGroup if the coordinator knows the member or is about to add it. Static members send none.
    fn begin_leaving(&mut self, reason: &'static str, now: Duration) {
        if self.common.settings.instance_id.is_some() {
            return;
        }
        // Without an id, wait for the response to the JoinGroup in flight: `Err` holds that request's ticket.
        let member_id = match self.rebalance {
            _ if !self.member_id.is_empty() => Ok(self.member_id.clone()),
            RebalanceProgress::Requested { stage: RebalanceStage::Join, ticket, is_sent: true } => Err(ticket),
            _ => return,
        };
        self.pending_leaves.push(PendingLeaveGroup {
            member_id,
            reason,
            ticket: None,
            attempts: 0,
            next_attempt_at: now,
        });
    }

    fn send_pending_leaves(&mut self, now: Duration) {
        for farewell in &mut self.pending_leaves {
            if let Ok(member_id) = &farewell.member_id
                && farewell.ticket.is_none()
                && farewell.next_attempt_at <= now
            {
                let group = self.common.settings.group.clone();
                let params = LeaveGroupParams { group, member_id: member_id.clone(), reason: farewell.reason };
                farewell.ticket = Some(self.common.enqueue_request(GroupMemberRequest::Leave(params)));
                farewell.attempts += 1;
            }
        }
    }

    /// Handles a response that a pending LeaveGroup is waiting for. Returns `false` for any other response.
    fn on_leave_response(&mut self, ticket: u64, response: &Result<GroupMemberResponse>, now: Duration) -> bool {
        let is_awaited = |leave: &PendingLeaveGroup| leave.ticket == Some(ticket) || leave.member_id == Err(ticket);
        let Some(index) = self.pending_leaves.iter().position(is_awaited) else { return false };
        let leave = &mut self.pending_leaves[index];

        let is_finished = match response {
            Ok(GroupMemberResponse::Join(response)) => {
                leave.member_id = Ok(response.member_id.to_string());
                response.member_id.is_empty()
            }
            // The JoinGroup failed, so there is no member id to leave with.
            _ if leave.member_id.is_err() => true,
            Ok(response) => !response.code().retriable(),
            Err(error) => !error.retriable(),
        };

        if is_finished || leave.attempts >= LEAVE_ATTEMPTS {
            // If LeaveGroup did not succeed, the coordinator removes the member after `session.timeout.ms`.
            self.pending_leaves.remove(index);
        } else {
            leave.ticket = None;
            leave.next_attempt_at = now + self.common.settings.backoff(leave.attempts);
        }
        true
    }
}

impl GroupMembership for ClassicMember {
    fn poll(
        &mut self,
        topics: Option<&BTreeSet<String>>,
        view: &MetadataSnapshot,
        now: Duration,
    ) -> GroupMemberEffects {
        self.common.poll_timer = PollTimer::Now;
        // The previous poll reported these as revoked, so the caller has had a chance to commit them.
        for name in std::mem::take(&mut self.revoked) {
            self.owned.remove(&name);
        }

        if let Some(error) = self.common.error.take() {
            return GroupMemberEffects { error: Some(error), ..self.run_timers(now) };
        }
        if std::mem::take(&mut self.is_assignment_lost) {
            let lost: Vec<_> = std::mem::take(&mut self.owned).into_keys().collect();
            if !lost.is_empty() {
                self.common.events.push(RebalanceEvent::Lost(lost));
                return self.run_timers(now);
            }
        }

        let Some(topics) = topics else { return self.run_timers(now) };
        if matches!(self.rebalance, RebalanceProgress::Settled)
            && (*topics != self.topics || self.has_partition_count_changed(view))
        {
            self.rebalance = RebalanceProgress::Due;
        }

        match std::mem::replace(&mut self.rebalance, RebalanceProgress::Due) {
            RebalanceProgress::Due => self.start_rebalance(topics),
            RebalanceProgress::Assigned(assignment) => self.apply_assignment(assignment, topics),
            other => self.rebalance = other,
        }
        self.run_timers(now)
    }

    fn idle_since(&mut self, end: Option<Duration>) {
        self.common.poll_timer = PollTimer::until(end);
    }

    fn on_disconnect(&mut self, now: Duration) -> GroupMemberEffects {
        // Strandline's coordinator considers a member dead unless it reconnects promptly.
        if self.heartbeat_failures == 0 {
            self.next_heartbeat_at = now;
        }
        self.run_timers(now)
    }

    fn wake(&mut self, now: Duration) -> GroupMemberEffects {
        self.run_timers(now)
    }

    fn send(&mut self, ticket: u64) -> bool {
        if let RebalanceProgress::Requested { ticket: current, is_sent, .. } = &mut self.rebalance
            && *current == ticket
        {
            *is_sent = true;
            return true;
        }
        self.heartbeat_ticket == Some(ticket) || self.pending_leaves.iter().any(|leave| leave.ticket == Some(ticket))
    }

    fn on_response(&mut self, ticket: u64, response: Result<GroupMemberResponse>, now: Duration) -> GroupMemberEffects {
        if self.on_leave_response(ticket, &response, now) {
            return self.run_timers(now);
        }
        if self.heartbeat_ticket == Some(ticket) {
            self.on_heartbeat_response(response.ok().map(|response| response.code()), now);
            return self.run_timers(now);
        }

        let RebalanceProgress::Requested { stage, ticket: current, .. } = self.rebalance else {
            return self.run_timers(now);
        };
        // Ignore the response to a request that has been superseded.
        if current != ticket {
            return self.run_timers(now);
        }

        match (stage, response) {
            (RebalanceStage::Join, Ok(GroupMemberResponse::Join(response))) => self.on_join_response(&response, now),
            (
                RebalanceStage::Assign(assignor),
                Ok(GroupMemberResponse::Assigned(GroupAssignmentResult { assignments, partition_counts })),
            ) => {
                self.partition_counts = Some(partition_counts);
                self.sync(assignor, assignments);
            }
            (RebalanceStage::Sync, Ok(GroupMemberResponse::Sync(response))) => self.on_sync_response(response, now),
            (_, Err(error)) if !error.retriable() => self.fail(error),
            _ => self.join_later(now),
        }
        self.run_timers(now)
    }

    fn leave(&mut self, reason: &'static str, now: Duration) -> GroupMemberEffects {
        self.begin_leaving(reason, now);

        let settings = self.common.settings.clone();
        let tickets = self.common.last_ticket;
        let pending_leaves = std::mem::take(&mut self.pending_leaves);
        *self = ClassicMember::new(settings);
        self.common.last_ticket = tickets;
        self.pending_leaves = pending_leaves;
        self.run_timers(now)
    }

    fn has_left(&self) -> bool {
        self.pending_leaves.is_empty()
    }

    fn committer(&self) -> ConsumerGroupMetadata {
        let member_id = self.commit_member_id.clone();
        let generation = self.commit_generation;
        let GroupMemberConfig { group, instance_id, .. } = &self.common.settings;
        ConsumerGroupMetadata { group: group.clone(), generation, member_id, instance_id: instance_id.clone() }
    }

    fn removal_error(&self) -> Option<ClientError> {
        self.common.removal_error()
    }

    fn on_commit_rejected(
        &mut self,
        committer: &ConsumerGroupMetadata,
        partitions: &[&TopicPartition],
        error: ClientError,
        now: Duration,
    ) -> (CommitErrorAction, GroupMemberEffects) {
        // A commit may be repeated only if the member has owned all of its partitions since the commit's generation.
        // Otherwise it could overwrite another member's progress.
        let is_still_owned =
            |name: &&TopicPartition| self.owned.get(name).is_some_and(|since| *since <= committer.generation);
        let still_owns_all = !self.is_assignment_lost && partitions.iter().all(is_still_owned);
        let is_current = committer.member_id == self.commit_member_id && committer.generation == self.commit_generation;
        let stage = if let RebalanceProgress::Requested { stage, .. } = self.rebalance { Some(stage) } else { None };

        let action = match error.code() {
            Some(
                code @ (ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::ILLEGAL_GENERATION | ErrorCode::GROUP_ID_NOT_FOUND),
            ) => match self.common.removal_error() {
                Some(error) => CommitErrorAction::Refused(error),
                // The member has yet to join.
                None if committer.generation < 0 => CommitErrorAction::Refused(error),
                None if !is_current && still_owns_all => CommitErrorAction::Repeat(self.committer()),
                None if !is_current => CommitErrorAction::Refused(offsets::with_commit_advice(error)),
                // The JoinGroup response that carries the new generation is still in flight.
                None if still_owns_all
                    && stage == Some(RebalanceStage::Join)
                    && code == ErrorCode::ILLEGAL_GENERATION =>
                {
                    CommitErrorAction::RepeatLater
                }
                None => {
                    self.end_membership(MemberRemovalReason::ByCoordinator(code));
                    CommitErrorAction::Refused(offsets::with_commit_advice(error))
                }
            },
            Some(ErrorCode::REBALANCE_IN_PROGRESS) if still_owns_all && stage.is_some() => {
                CommitErrorAction::RepeatLater
            }
            Some(ErrorCode::REBALANCE_IN_PROGRESS) => {
                if matches!(self.rebalance, RebalanceProgress::Settled) {
                    self.rebalance = RebalanceProgress::Due;
                }
                CommitErrorAction::Refused(offsets::with_commit_advice(error))
            }
            _ => CommitErrorAction::Refused(error),
        };

        (action, self.run_timers(now))
    }

    fn watched_topics(&self) -> Vec<String> {
        self.partition_counts.iter().flat_map(|counts| counts.keys().cloned()).collect()
    }
}
