//! A member of a consumer group (`group.protocol=consumer`, KIP-848), whose partitions the coordinator assigns.
//!
//! ```text
//!            poll             response
//!   Out ------------> Joining --------> Member
//!    ^                                    | removed, not polled, closed
//!    +----------- Leaving <---------------+
//! ```
//! Rules:
//! - The client chooses the member id and never changes it, so a member that rejoins replaces itself.
//! - A heartbeat reports the subscription and the owned partitions if they have changed, and all fields after an error.
//!   One heartbeat is in flight at a time. It is sent at the coordinator's interval, or immediately after a change.
//! - The target assignment is the last one that a heartbeat returned. A poll first revokes the partitions that are no
//!   longer assigned, and then adds the new ones. The next heartbeat reports the owned partitions even if they are
//!   unchanged, because the coordinator waits for that if it has assigned a partition and taken it back in between.
//! - A member joins with epoch 0, after releasing all of its partitions.
//! - A member leaves with epoch -1. A static member uses -2, and keeps its partitions until its session times out.
//! - The coordinator rejects epoch 0 from a static member that it still lists, which happens after a lost response. The
//!   member then leaves before joining again.
//! - Other non-retriable errors end the membership and are returned by a poll. The poll after that rejoins the group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use strandline_common::ids::{TopicPartition, Uuid};
use strandline_network::metadata::MetadataSnapshot;
use strandline_network::offsets::{self, ConsumerGroupMetadata};
use strandline_protocol::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use strandline_protocol::{ApiKey, ErrorCode, Str};

use super::{
    CommitErrorAction, CommonGroupMemberState, GroupMemberConfig, GroupMemberEffects, GroupMemberRequest,
    GroupMemberResponse, GroupMembership, LEAVE_ATTEMPTS, MemberRemovalReason, PollTimer, earliest, is_unauthorized,
};
use crate::consumer::RebalanceEvent;
use crate::{ClientError, Result};

/// The epoch with which a member joins.
const JOIN_EPOCH: i32 = 0;
/// The epoch with which a member leaves.
const LEAVE_EPOCH: i32 = -1;
/// The epoch with which a static member leaves temporarily.
const STATIC_LEAVE_EPOCH: i32 = -2;

/// A topic id and a partition index.
type TopicIdPartition = (Uuid, i32);

/// The state of the membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GroupMemberPhase {
    /// Outside the group.
    NotMember,
    /// Joining the group: heartbeats carry epoch 0.
    Joining,
    /// In the group.
    Member,
    /// Leaving the group. The leave request waits for the response to any in-flight join heartbeat.
    Leaving { ticket: Option<u64>, attempts: u32, at: Duration },
}

/// A heartbeat that is awaiting its response.
#[derive(Debug, Clone, Copy)]
struct InFlightHeartbeat {
    ticket: u64,
    is_join: bool,
    is_sent: bool,
    /// Whether the coordinator may already have listed the member before this heartbeat.
    may_have_been_in_group: bool,
}

/// A partition that the caller reads.
#[derive(Debug)]
struct OwnedPartition {
    name: TopicPartition,
    /// The member epoch in which the partition was assigned.
    assigned_epoch: i32,
}

/// The subscription and owned partitions last reported to the coordinator.
#[derive(Debug, PartialEq, Eq)]
struct SentHeartbeatFields {
    topics: BTreeSet<String>,
    owned: BTreeSet<TopicIdPartition>,
}

/// The state machine of a KIP-848 group member. See the module documentation for its rules.
#[derive(Debug)]
pub struct ConsumerMember {
    common: CommonGroupMemberState,
    member_id: String,
    phase: GroupMemberPhase,
    /// The member epoch from the last successful heartbeat, also used for commits. It is -1 before the first join and
    /// after [`GroupMembership::leave`].
    epoch: i32,
    /// Whether the member should be in the group, and so joins if it is outside.
    should_join: bool,
    /// Whether the coordinator may list this member in the group.
    may_be_in_group: bool,
    topics: BTreeSet<String>,
    /// The fields last sent; `None` if the next heartbeat must send all fields.
    last_sent_fields: Option<SentHeartbeatFields>,
    assigned: BTreeSet<TopicIdPartition>,
    /// Whether the assignment has changed since the owned partitions were last reported.
    is_assignment_unacknowledged: bool,
    owned: BTreeMap<TopicIdPartition, OwnedPartition>,
    /// Owned partitions that a poll has reported as revoked. The next poll releases them.
    revoked: BTreeSet<TopicIdPartition>,
    /// Whether the owned partitions are lost.
    is_assignment_lost: bool,
    heartbeat: Option<InFlightHeartbeat>,
    next_heartbeat_at: Duration,
    /// The number of consecutive heartbeats that failed.
    heartbeat_failures: u32,
}

impl ConsumerMember {
    /// Creates a member that joins with the first poll. Its id must be unique.
    pub fn new(settings: GroupMemberConfig, member_id: String) -> ConsumerMember {
        ConsumerMember {
            common: CommonGroupMemberState::new(settings),
            member_id,
            phase: GroupMemberPhase::NotMember,
            epoch: -1,
            should_join: false,
            may_be_in_group: false,
            topics: BTreeSet::new(),
            last_sent_fields: None,
            assigned: BTreeSet::new(),
            is_assignment_unacknowledged: false,
            owned: BTreeMap::new(),
            revoked: BTreeSet::new(),
            is_assignment_lost: false,
            heartbeat: None,
            next_heartbeat_at: Duration::ZERO,
            heartbeat_failures: 0,
        }
    }

    fn is_active(&self) -> bool {
        matches!(self.phase, GroupMemberPhase::Joining | GroupMemberPhase::Member)
    }

    fn heartbeat_fields(&self) -> SentHeartbeatFields {
        SentHeartbeatFields { topics: self.topics.clone(), owned: self.owned.keys().copied().collect() }
    }

    /// Returns whether the next heartbeat must acknowledge a new assignment by reporting the owned partitions.
    fn must_acknowledge_assignment(&self) -> bool {
        self.is_assignment_unacknowledged && self.assigned.iter().eq(self.owned.keys())
    }

    /// Runs any timers that are due and returns the accumulated effects.
    fn run_timers(&mut self, now: Duration) -> GroupMemberEffects {
        // Lost partitions must be reported by a poll before the member rejoins.
        if self.phase == GroupMemberPhase::NotMember && self.should_join && !self.is_assignment_lost {
            self.phase = GroupMemberPhase::Joining;
            self.last_sent_fields = None;
        }
        if self.is_active() && self.common.has_poll_timed_out(now) {
            self.end_membership(MemberRemovalReason::NotPolled);
            self.begin_leaving(now);
        }

        if self.is_active() && self.heartbeat.is_none() {
            let is_unreported = self.last_sent_fields.as_ref().is_none_or(|reported| {
                !reported.topics.eq(&self.topics) || !reported.owned.iter().eq(self.owned.keys())
            });
            // Report changes without waiting for the interval, unless the member is backing off after a failure.
            let has_changed = self.heartbeat_failures == 0 && (self.must_acknowledge_assignment() || is_unreported);
            if has_changed || self.next_heartbeat_at <= now {
                self.send_heartbeat();
            }
        }
        self.send_leave(now);

        let heartbeat_at = (self.is_active() && self.heartbeat.is_none()).then_some(self.next_heartbeat_at);
        let poll_deadline = if self.is_active() { self.common.poll_deadline(now) } else { None };
        let leave_at = match self.phase {
            GroupMemberPhase::Leaving { ticket: None, at, .. } if self.heartbeat.is_none() => Some(at),
            _ => None,
        };
        self.common.take_effects(earliest([heartbeat_at, poll_deadline, leave_at]))
    }

    /// Queues a heartbeat. As KIP-848 specifies, it omits the fields that are unchanged since the previous one.
    fn send_heartbeat(&mut self) {
        let is_join = self.phase == GroupMemberPhase::Joining;
        let settings = &self.common.settings;
        let fields = self.heartbeat_fields();
        let sends_all_fields = self.last_sent_fields.is_none();
        let last_fields = self.last_sent_fields.as_ref();
        let topics =
            last_fields.is_none_or(|last_fields| last_fields.topics != fields.topics).then_some(&fields.topics);
        let must_acknowledge = self.must_acknowledge_assignment();
        let owned = last_fields
            .is_none_or(|last_fields| must_acknowledge || last_fields.owned != fields.owned)
            .then_some(&fields.owned);

        let request = ConsumerGroupHeartbeatRequest {
            group_id: settings.group.as_str().into(),
            member_id: self.member_id.as_str().into(),
            member_epoch: if is_join { JOIN_EPOCH } else { self.epoch },
            instance_id: settings.instance_id.as_deref().map(Str::from),
            rack_id: Some(settings.rack.as_str()).filter(|rack| sends_all_fields && !rack.is_empty()).map(Str::from),
            rebalance_timeout_ms: if sends_all_fields { settings.max_poll_interval_ms() } else { -1 },
            subscribed_topic_names: topics.map(|topics| topics.iter().map(|name| name.as_str().into()).collect()),
            subscribed_topic_regex: None,
            server_assignor: if sends_all_fields { settings.remote_assignor.as_deref().map(Str::from) } else { None },
            topic_partitions: owned.map(by_topic),
        };

        let ticket = self.common.enqueue_request(GroupMemberRequest::ConsumerHeartbeat(request));
        self.heartbeat =
            Some(InFlightHeartbeat { ticket, is_join, is_sent: false, may_have_been_in_group: self.may_be_in_group });
        self.last_sent_fields = Some(fields);
        self.is_assignment_unacknowledged &= !must_acknowledge;
    }

    fn on_heartbeat_response(&mut self, response: &ConsumerGroupHeartbeatResponse, now: Duration) {
        self.phase = GroupMemberPhase::Member;
        self.epoch = response.member_epoch;
        self.heartbeat_failures = 0;
        self.common.last_accepted_at = now;
        self.common.removal_reason = None;
        self.common.error = None;

        let interval_ms = u64::try_from(response.heartbeat_interval_ms).unwrap_or_default().max(1);
        self.next_heartbeat_at = now + Duration::from_millis(interval_ms);
        if let Some(assignment) = &response.assignment {
            let topics = assignment.topic_partitions.iter();
            let partitions = topics.flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, *index)));
            let partitions = partitions.collect();
            self.is_assignment_unacknowledged |= self.assigned != partitions;
            self.assigned = partitions;
        }
    }

    /// Handles a rejected heartbeat. Also tracks whether the coordinator may still list this member, which determines
    /// whether the member must send a leave request.
    fn on_heartbeat_error(
        &mut self,
        response: &ConsumerGroupHeartbeatResponse,
        heartbeat: InFlightHeartbeat,
        now: Duration,
    ) {
        let code = response.error_code;
        let context = format!("heartbeat to group {}", self.common.settings.group);
        let error = ClientError::with_message(code, context, response.error_message.as_deref())
            .for_request(ApiKey::ConsumerGroupHeartbeat);

        self.postpone_heartbeat(now);
        // A rejected heartbeat did not add the member, so restore the state from before it was sent.
        self.may_be_in_group = heartbeat.may_have_been_in_group;
        match code {
            ErrorCode::FENCED_MEMBER_EPOCH | ErrorCode::UNKNOWN_MEMBER_ID => {
                tracing::info!(group = self.common.settings.group, %code, "the group has removed this member");
                self.may_be_in_group &= code == ErrorCode::FENCED_MEMBER_EPOCH;
                self.end_membership(MemberRemovalReason::ByCoordinator(code));
                // The first attempt to rejoin needs no backoff.
                if self.heartbeat_failures == 1 {
                    self.next_heartbeat_at = now;
                }
            }
            // This member's own earlier join may hold the instance id, so leave to release it, and join again.
            ErrorCode::UNRELEASED_INSTANCE_ID if heartbeat.may_have_been_in_group => {
                self.begin_leaving(now);
                self.should_join = true;
            }
            _ if is_unauthorized(code) => {
                self.common.error = Some(error);
                if self.phase == GroupMemberPhase::Member && self.common.has_session_expired(now) {
                    self.end_membership(MemberRemovalReason::ByCoordinator(code));
                }
            }
            // The heartbeat may have taken effect despite the error.
            _ if error.retriable() => self.may_be_in_group = true,
            _ => {
                self.common.error = Some(error);
                self.may_be_in_group &= code != ErrorCode::FENCED_INSTANCE_ID;
                self.fail_membership(code, now);
            }
        }
    }

    /// Delays the next heartbeat and makes it send all fields, because the last heartbeat may not have been applied.
    fn postpone_heartbeat(&mut self, now: Duration) {
        self.heartbeat_failures += 1;
        self.next_heartbeat_at = now + self.common.settings.backoff(self.heartbeat_failures);
        self.last_sent_fields = None;
    }

    /// Ends the membership after an error that is reported to the caller. The poll after that report rejoins the group.
    fn fail_membership(&mut self, code: ErrorCode, now: Duration) {
        if self.phase == GroupMemberPhase::Member {
            self.end_membership(MemberRemovalReason::ByCoordinator(code));
            self.begin_leaving(now);
        }
        if self.phase == GroupMemberPhase::Joining {
            self.phase = GroupMemberPhase::NotMember;
        }
        self.should_join = false;
    }

    /// Ends the membership. The partitions are lost, and commits fail until the member has rejoined.
    fn end_membership(&mut self, removal: MemberRemovalReason) {
        self.common.removal_reason = Some(removal);
        self.is_assignment_lost = !self.owned.is_empty();
        self.assigned.clear();

        if removal != MemberRemovalReason::NotPolled {
            self.phase = GroupMemberPhase::NotMember;
            self.heartbeat = None;
        }
        self.should_join = removal != MemberRemovalReason::NotPolled;
    }

    /// Starts leaving the group if the coordinator may list this member.
    fn begin_leaving(&mut self, now: Duration) {
        // An in-flight regular heartbeat can be abandoned, but a join heartbeat could take effect after the leave
        // request.
        let has_join_in_flight = self.heartbeat.is_some_and(|heartbeat| heartbeat.is_join && heartbeat.is_sent);
        if !has_join_in_flight {
            self.heartbeat = None;
        }

        self.should_join = false;
        self.phase = if has_join_in_flight || self.may_be_in_group {
            GroupMemberPhase::Leaving { ticket: None, attempts: 0, at: now }
        } else {
            GroupMemberPhase::NotMember
        };
    }

    fn send_leave(&mut self, now: Duration) {
        let GroupMemberPhase::Leaving { ticket: None, attempts, at } = self.phase else { return };
        // Wait for a join that is in flight, which could otherwise add the member again after it has left.
        if self.heartbeat.is_some() || at > now {
            return;
        }

        let settings = &self.common.settings;
        let request = ConsumerGroupHeartbeatRequest {
            group_id: settings.group.as_str().into(),
            member_id: self.member_id.as_str().into(),
            member_epoch: if settings.instance_id.is_some() { STATIC_LEAVE_EPOCH } else { LEAVE_EPOCH },
            instance_id: settings.instance_id.as_deref().map(Str::from),
            ..Default::default()
        };

        let ticket = Some(self.common.enqueue_request(GroupMemberRequest::ConsumerHeartbeat(request)));
        self.phase = GroupMemberPhase::Leaving { ticket, attempts: attempts + 1, at };
    }

    fn on_leave_response(&mut self, response: &Result<GroupMemberResponse>, attempts: u32, now: Duration) {
        let is_temporary = match response {
            Ok(response) => response.code().retriable(),
            Err(error) => error.retriable(),
        };
        if is_temporary && attempts < LEAVE_ATTEMPTS {
            let at = now + self.common.settings.backoff(attempts);
            self.phase = GroupMemberPhase::Leaving { ticket: None, attempts, at };
        } else {
            // If the request did not get through, the coordinator removes the member after its session timeout.
            self.phase = GroupMemberPhase::NotMember;
            self.may_be_in_group = false;
        }
    }

    /// Revokes partitions that are no longer assigned or, if there are none, adds the newly assigned partitions.
    /// Returns whether an assigned topic id is missing from the metadata.
    fn reconcile(&mut self, view: &MetadataSnapshot) -> bool {
        if self.assigned.iter().eq(self.owned.keys()) {
            return false;
        }

        let revoked: BTreeSet<_> = self.owned.keys().filter(|id| !self.assigned.contains(id)).copied().collect();
        if !revoked.is_empty() {
            let names = revoked.iter().filter_map(|id| self.owned.get(id)).map(|owned| owned.name.clone());
            self.common.events.push(RebalanceEvent::Revoked(names.collect()));
            self.revoked = revoked;
            return false;
        }

        let mut names: BTreeMap<Uuid, Option<&str>> = BTreeMap::new();
        let mut added = Vec::new();
        for id in self.assigned.iter().filter(|id| !self.owned.contains_key(id)) {
            let name = names.entry(id.0).or_insert_with(|| view.topic_name(id.0).map(|name| &**name));
            added.extend(name.map(|name| (*id, TopicPartition::new(name, id.1))));
        }

        if !added.is_empty() {
            let names = added.iter().map(|(_, name)| name.clone()).collect();
            self.common.events.push(RebalanceEvent::Assigned(names));
            let assigned_epoch = self.epoch;
            self.owned.extend(added.into_iter().map(|(id, name)| (id, OwnedPartition { name, assigned_epoch })));
        }
        names.values().any(Option::is_none)
    }
}

impl GroupMembership for ConsumerMember {
    fn poll(
        &mut self,
        topics: Option<&BTreeSet<String>>,
        view: &MetadataSnapshot,
        now: Duration,
    ) -> GroupMemberEffects {
        self.common.poll_timer = PollTimer::Now;
        // The previous poll reported these as revoked, so the caller has had a chance to commit them.
        for id in std::mem::take(&mut self.revoked) {
            self.owned.remove(&id);
        }

        if let Some(error) = self.common.error.take() {
            return GroupMemberEffects { error: Some(error), ..self.run_timers(now) };
        }
        if std::mem::take(&mut self.is_assignment_lost) {
            let lost: Vec<_> = std::mem::take(&mut self.owned).into_values().map(|owned| owned.name).collect();
            if !lost.is_empty() {
                self.common.events.push(RebalanceEvent::Lost(lost));
                return self.run_timers(now);
            }
        }

        let Some(topics) = topics else { return self.run_timers(now) };
        if self.topics != *topics {
            self.topics.clone_from(topics);
        }
        self.should_join = true;
        let wants_metadata = self.phase == GroupMemberPhase::Member && self.reconcile(view);
        GroupMemberEffects { wants_metadata, ..self.run_timers(now) }
    }

    fn idle_since(&mut self, end: Option<Duration>) {
        self.common.poll_timer = PollTimer::until(end);
    }

    fn wake(&mut self, now: Duration) -> GroupMemberEffects {
        self.run_timers(now)
    }

    fn send(&mut self, ticket: u64) -> bool {
        if let Some(heartbeat) = self.heartbeat.as_mut().filter(|heartbeat| heartbeat.ticket == ticket) {
            heartbeat.is_sent = true;
            self.may_be_in_group = true;
            return true;
        }
        matches!(self.phase, GroupMemberPhase::Leaving { ticket: Some(current), .. } if current == ticket)
    }

    fn on_response(&mut self, ticket: u64, response: Result<GroupMemberResponse>, now: Duration) -> GroupMemberEffects {
        if let GroupMemberPhase::Leaving { ticket: Some(current), attempts, .. } = self.phase
            && current == ticket
        {
            self.on_leave_response(&response, attempts, now);
            return self.run_timers(now);
        }

        let Some(heartbeat) = self.heartbeat.take_if(|heartbeat| heartbeat.ticket == ticket) else {
            return self.run_timers(now);
        };

        match response {
            // The member started leaving while its join was in flight, so the response is irrelevant.
            _ if matches!(self.phase, GroupMemberPhase::Leaving { .. }) => {}
            Ok(GroupMemberResponse::ConsumerHeartbeat(response)) if response.error_code == ErrorCode::NONE => {
                self.on_heartbeat_response(&response, now);
            }
            Ok(GroupMemberResponse::ConsumerHeartbeat(response)) => self.on_heartbeat_error(&response, heartbeat, now),
            Err(error) if !error.retriable() => {
                self.common.error = Some(error);
                self.fail_membership(ErrorCode::UNKNOWN_SERVER_ERROR, now);
                self.postpone_heartbeat(now);
            }
            _ => self.postpone_heartbeat(now),
        }
        self.run_timers(now)
    }

    fn leave(&mut self, _reason: &'static str, now: Duration) -> GroupMemberEffects {
        if self.is_active() {
            self.begin_leaving(now);
        }

        self.should_join = false;
        self.owned.clear();
        self.revoked.clear();
        self.assigned.clear();
        self.is_assignment_lost = false;
        self.epoch = -1;
        self.common.poll_timer = PollTimer::Never;
        self.common.removal_reason = None;
        self.common.error = None;
        self.run_timers(now)
    }

    fn has_left(&self) -> bool {
        self.phase == GroupMemberPhase::NotMember
    }

    fn committer(&self) -> ConsumerGroupMetadata {
        let GroupMemberConfig { group, instance_id, .. } = &self.common.settings;
        let member_id = if self.epoch > 0 { self.member_id.clone() } else { String::new() };
        ConsumerGroupMetadata {
            group: group.clone(),
            generation: self.epoch,
            member_id,
            instance_id: instance_id.clone(),
        }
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
        // A commit may be repeated only if the member has owned all of its partitions since the commit's epoch.
        // Otherwise it could overwrite another member's progress.
        let still_owned = self.owned.values().filter(|owned| owned.assigned_epoch <= committer.generation);
        let still_owned: BTreeSet<&TopicPartition> = still_owned.map(|owned| &owned.name).collect();
        let still_owns_all = !self.is_assignment_lost && partitions.iter().all(|name| still_owned.contains(name));

        let action = match error.code() {
            Some(ErrorCode::STALE_MEMBER_EPOCH | ErrorCode::ILLEGAL_GENERATION) if still_owns_all => {
                if committer.generation < self.epoch {
                    CommitErrorAction::Repeat(self.committer())
                } else {
                    // The next heartbeat returns the new epoch.
                    self.next_heartbeat_at = now;
                    CommitErrorAction::RepeatLater
                }
            }
            Some(code @ (ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::GROUP_ID_NOT_FOUND))
                if self.phase == GroupMemberPhase::Member && committer.generation == self.epoch =>
            {
                self.may_be_in_group = false;
                self.end_membership(MemberRemovalReason::ByCoordinator(code));
                CommitErrorAction::Refused(offsets::with_commit_advice(error))
            }
            // The member has yet to join.
            _ if committer.generation < 0 => CommitErrorAction::Refused(error),
            _ => CommitErrorAction::Refused(
                self.common.removal_error().unwrap_or_else(|| offsets::with_commit_advice(error)),
            ),
        };

        (action, self.run_timers(now))
    }
}

fn by_topic(partitions: &BTreeSet<TopicIdPartition>) -> Vec<TopicPartitions> {
    let mut topics: Vec<TopicPartitions> = Vec::new();
    for (topic_id, partition) in partitions {
        match topics.last_mut() {
            Some(topic) if topic.topic_id == *topic_id => topic.partitions.push(*partition),
            _ => topics.push(TopicPartitions { topic_id: *topic_id, partitions: vec![*partition] }),
        }
    }
    topics
}
