//! Handles the requests and timers of consumer groups. Each handler modifies a copy of the group, which replaces the
//! original as soon as the change's records are in the log.

use std::collections::BTreeMap;

use strandline_common::ids::Timestamp;
use strandline_metadata::MetadataImage;
use strandline_protocol::ErrorCode;

use super::GroupCoordinatorShard;
use crate::CoordinatorWriteId;
use crate::groups::classic::heartbeat::HeartbeatRequest;
use crate::groups::classic::join::{ClassicJoinRequest, JoinGroupReply};
use crate::groups::classic::leave::{ClassicLeaveRequest, LeaveGroupReply};
use crate::groups::classic::rebalance;
use crate::groups::classic::sync::{ClassicSyncRequest, SyncGroupReply};
use crate::groups::consumer::group::{ConsumerGroupMember, STATIC_MEMBER_LEAVE_EPOCH};
use crate::groups::consumer::heartbeat::{
    self, ConsumerGroupConfig, ConsumerHeartbeat, ConsumerHeartbeatReply, ConsumerHeartbeatResult, HeartbeatError,
    TopicMetadataSnapshot, TopicResolver,
};
use crate::groups::consumer::records::{ConsumerGroupRecord, MemberReconciliationState};
use crate::groups::consumer::{ConsumerGroup, ConsumerGroupChange, classic, migration, target};
use crate::groups::kind::{Group, GroupOperations};
use crate::machine::{PendingRequestId, TypedPendingRequestId};
use crate::records::GroupRecord;
use crate::result::{GroupCoordinatorResult, GroupPostWriteActions, Reply};
use crate::timers::CoordinatorTimerKey;

/// The delay before a timer-triggered change is retried after a failed write.
const RETRY_MS: i64 = 1_000;

/// A consumer group with a change that is being written.
#[derive(Debug)]
pub(crate) struct PendingConsumerGroupChange {
    /// The updated group. It is a classic group if the change downgraded it.
    group: Group,
    /// The member whose request caused the change.
    member_id: Option<String>,
    /// Whether the members of a downgraded group must rejoin.
    needs_rebalance: bool,
}

/// The effects of a valid heartbeat.
struct ProcessedHeartbeat {
    change: ConsumerGroupChange,
    /// The tombstones of a group of another type that the consumer group replaces.
    tombstones: Vec<GroupRecord>,
    reply: ConsumerHeartbeatReply,
}

impl GroupCoordinatorShard {
    /// Handles ConsumerGroupHeartbeat. The reply may be deferred.
    pub fn consumer_heartbeat(
        &mut self,
        token: TypedPendingRequestId<ConsumerHeartbeatResult>,
        request: &ConsumerHeartbeat,
        topics: TopicResolver<'_>,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        match self.process_consumer_heartbeat(request, topics, now) {
            Ok(ProcessedHeartbeat { change, tombstones, reply }) => {
                let reply = Some((token.id(), Ok(reply).into()));
                self.write_change(change, tombstones, Some(&request.member_id), reply, &mut step, now);
            }
            Err(error) => step.reply(token, Err(error)),
        }
        step
    }

    /// Computes the effects of a heartbeat, without applying them.
    fn process_consumer_heartbeat(
        &self,
        request: &ConsumerHeartbeat,
        topics: TopicResolver<'_>,
        now: Timestamp,
    ) -> Result<ProcessedHeartbeat, HeartbeatError> {
        heartbeat::check(request, &self.config.consumer)?;
        let (mut change, tombstones) = self.find_or_create_consumer_group(request, topics.image, now)?;
        let view = TopicMetadataSnapshot::resolve(topics, &change.group, request, now)?;
        let reply = heartbeat::heartbeat(&mut change, request, &view, self.config_of(&request.group_id), now)?;
        Ok(ProcessedHeartbeat { change, tombstones, reply })
    }

    /// Finds or creates the consumer group for a heartbeat. If it replaces a group of another type, also returns that
    /// group's tombstones. The offsets are kept, and so are the members of an upgraded classic group.
    fn find_or_create_consumer_group(
        &self,
        request: &ConsumerHeartbeat,
        image: &MetadataImage,
        now: Timestamp,
    ) -> Result<(ConsumerGroupChange, Vec<GroupRecord>), HeartbeatError> {
        let group_id = &request.group_id;
        let not_found = |reason: String| HeartbeatError::new(ErrorCode::GROUP_ID_NOT_FOUND, reason);
        let is_joining = request.epoch == 0;

        match self.groups.get(group_id) {
            Some(Group::Consumer(group)) => Ok((ConsumerGroupChange::new(group), Vec::new())),
            Some(Group::Classic(group)) if !group.is_empty() && is_joining => {
                let change = migration::upgrade(group, image, &self.config.consumer, now).map_err(not_found)?;
                Ok((change, group.tombstones()))
            }
            Some(Group::Classic(group)) if !group.is_empty() => {
                Err(not_found(format!("Group {group_id} is a classic group, and the member has not joined it.")))
            }
            Some(group) if !group.kind().is_empty() => {
                Err(not_found(format!("Group {group_id} is a {} group.", group.kind().type_name())))
            }
            _ if !is_joining => Err(not_found(format!("Group {group_id} not found."))),
            empty => {
                let tombstones = empty.map(|group| group.kind().tombstones()).unwrap_or_default();
                Ok((ConsumerGroupChange::new(&ConsumerGroup::new(group_id)), tombstones))
            }
        }
    }

    /// Returns a consumer group.
    pub fn consumer_group(&self, group_id: &str) -> Option<&ConsumerGroup> {
        match self.groups.get(group_id)? {
            Group::Consumer(group) => Some(group),
            Group::Classic(_) | Group::Share(_) | Group::Streams(_) => None,
        }
    }

    /// Handles JoinGroup for a non-empty consumer group. The reply may be deferred.
    pub(super) fn join_consumers(
        &mut self,
        token: TypedPendingRequestId<JoinGroupReply>,
        request: &ClassicJoinRequest,
        image: &MetadataImage,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        let rejection = |code| classic::JoinRejection { code, member_id: request.member_id.clone() };
        let joined = self.consumer_group(&request.group_id).ok_or(rejection(ErrorCode::UNKNOWN_MEMBER_ID));
        let joined = joined.and_then(|group| {
            // Only consumer subscriptions can be decoded.
            let inconsistent = |_| rejection(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
            let heartbeat = classic::as_heartbeat(request, image).map_err(inconsistent)?;

            // Only ConsumerGroupHeartbeat refreshes regular expressions, because it checks the Describe permission.
            let view = TopicMetadataSnapshot::with_matches(image, group, &heartbeat, BTreeMap::new());
            let mut change = ConsumerGroupChange::new(group);
            let config = self.config_of(&request.group_id);
            let reply = classic::join(&mut change, request, &heartbeat, &view, config, now)?;
            Ok((change, reply, heartbeat.member_id))
        });

        match joined {
            Ok((change, reply, member_id)) => {
                let reply = Some((token.id(), reply.into()));
                self.write_change(change, Vec::new(), Some(&member_id), reply, &mut step, now);
            }
            Err(rejection) => step.reply(token, JoinGroupReply::error(&rejection.member_id, rejection.code)),
        }
        step
    }

    /// Handles SyncGroup from a classic member. Returns `None` if the group is not a consumer group.
    pub(super) fn sync_consumer(
        &mut self,
        request: &ClassicSyncRequest,
        image: &MetadataImage,
        now: Timestamp,
    ) -> Option<SyncGroupReply> {
        let reply = classic::sync(self.consumer_group(&request.group_id)?, request, image);
        if reply.error == ErrorCode::NONE {
            self.restart_classic_session(&request.group_id, &request.member_id, now);
        }
        Some(reply)
    }

    /// Handles Heartbeat from a classic member. Returns `None` if the group is not a consumer group.
    pub(super) fn heartbeat_consumer(&mut self, request: &HeartbeatRequest, now: Timestamp) -> Option<ErrorCode> {
        let group = self.consumer_group(&request.group_id)?;
        let error = classic::heartbeat(group, request);
        if !matches!(error, ErrorCode::NONE | ErrorCode::REBALANCE_IN_PROGRESS) {
            return Some(error);
        }

        let member = group.members.get(&request.member_id);
        let timeout_ms = member.map_or(0, |member| member.subscription.rebalance_timeout_ms);
        // The member must rejoin within its rebalance timeout. Further heartbeats do not extend that deadline.
        if error == ErrorCode::REBALANCE_IN_PROGRESS {
            let group_id = request.group_id.clone();
            let member_id = request.member_id.clone();
            let key = CoordinatorTimerKey::Revocation { group_id, member_id, epoch: request.generation_id };
            self.timers.set_once(key, now.saturating_add(i64::from(timeout_ms.max(0))));
        }

        self.restart_classic_session(&request.group_id, &request.member_id, now);
        Some(error)
    }

    /// Restarts a classic member's session timer.
    fn restart_classic_session(&mut self, group_id: &str, member_id: &str, now: Timestamp) {
        let session_ms = self
            .consumer_group(group_id)
            .and_then(|group| group.members.get(member_id))
            .map(|member| self.session_of(group_id, member));
        let key = CoordinatorTimerKey::Session { group_id: group_id.to_owned(), member_id: member_id.to_owned() };
        self.timers.set(key, now.saturating_add(session_ms.unwrap_or_default()));
    }

    /// Returns the configuration of a consumer group.
    fn config_of(&self, group_id: &str) -> &ConsumerGroupConfig {
        self.consumer_configs.get(group_id).unwrap_or(&self.config.consumer)
    }

    /// Returns the session timeout of a member.
    fn session_of(&self, group_id: &str, member: &ConsumerGroupMember) -> i64 {
        let classic = member.subscription.classic.as_ref();
        classic.map_or(self.config_of(group_id).session_timeout_ms, |classic| i64::from(classic.session_timeout_ms))
    }

    /// Handles LeaveGroup for a consumer group. The reply may be deferred.
    pub(super) fn leave_consumers(
        &mut self,
        token: TypedPendingRequestId<LeaveGroupReply>,
        request: ClassicLeaveRequest,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        let Some(group) = self.consumer_group(&request.group_id) else {
            step.reply(token, LeaveGroupReply::all(request.members, ErrorCode::UNKNOWN_MEMBER_ID));
            return step;
        };

        let mut change = ConsumerGroupChange::new(group);
        let members = classic::leave(&mut change, request.members, now);
        let reply = Some((token.id(), LeaveGroupReply { error: ErrorCode::NONE, members }.into()));
        self.write_change(change, Vec::new(), None, reply, &mut step, now);
        step
    }

    /// Handles an expired timer of a consumer group.
    pub(super) fn on_consumer_timer(
        &mut self,
        group_id: &str,
        key: &CoordinatorTimerKey,
        step: &mut GroupCoordinatorResult,
        now: Timestamp,
    ) {
        let Some(group) = self.consumer_group(group_id) else { return };
        let mut change = ConsumerGroupChange::new(group);

        match key {
            CoordinatorTimerKey::Session { member_id, .. } if group.members.contains_key(member_id) => {
                tracing::info!(group = group_id, member = member_id, "removing a member whose session has expired");
                change.remove(member_id, now);
            }
            CoordinatorTimerKey::Revocation { member_id, epoch, .. } => {
                let is_late = |member: &ConsumerGroupMember| match member.subscription.classic {
                    Some(_) => classic::must_rejoin(group, member_id, member),
                    None => member.current.state == MemberReconciliationState::Unrevoked,
                };
                let member = group.members.get(member_id).filter(|member| member.current.epoch == *epoch);
                if !member.is_some_and(|member| is_late(member)) {
                    return;
                }
                tracing::info!(group = group_id, member = member_id, "removing a member that kept revoked partitions");
                change.remove(member_id, now);
            }
            // After a restart the topics are unknown until the first heartbeat, which computes the assignment.
            CoordinatorTimerKey::Assignment { .. } if target::knows_topics(group) => {
                target::assign(&mut change, &self.config.consumer.assignors, now);
            }
            _ => return,
        }

        // Rearm the timer, so that the change is retried if the write fails.
        self.timers.set(key.clone(), now.saturating_add(RETRY_MS));
        self.write_change(change, Vec::new(), None, None, step, now);
    }

    /// Writes a change, and then sends `reply`. `member_id` is the member whose request caused the change.
    fn write_change(
        &mut self,
        change: ConsumerGroupChange,
        tombstones: Vec<GroupRecord>,
        member_id: Option<&str>,
        reply: Option<(PendingRequestId, Reply)>,
        step: &mut GroupCoordinatorResult,
        now: Timestamp,
    ) {
        let ConsumerGroupChange { group, records } = change;
        let group_id = group.group_id.clone();
        let member_id = member_id.map(str::to_owned);

        if records.is_empty() {
            let has_pending_write = group.changed_by.is_some_and(|change| self.writes.is_pending(change));
            let changed =
                PendingConsumerGroupChange { group: Group::Consumer(group), member_id, needs_rebalance: false };
            self.install_consumer_group(changed, None, step, now);
            if has_pending_write && reply.is_some() {
                // The reply depends on an earlier change that is not replicated yet, so wait for that write.
                let action = GroupPostWriteActions::RecordsApplied { reply, records: Vec::new() };
                self.writes.begin_write(step, Vec::new(), action);
            } else {
                step.replies.extend(reply);
            }
            return;
        }

        let group_records =
            records.into_iter().map(|record| GroupRecord::Consumer { group_id: group_id.clone(), record });
        let mut records: Vec<GroupRecord> = tombstones.into_iter().chain(group_records).collect();
        // If only classic members remain, convert the group to a classic group in the same write.
        let changed = match migration::downgrade(&group, &self.config.consumer, self.config.max_size, now) {
            Some(classic) => {
                tracing::info!(group = group_id, "a consumer group changes to the classic protocol");
                records.extend(GroupOperations::tombstones(&group));
                records.push(GroupRecord::group(&group_id, classic.snapshot(None)));
                let needs_rebalance = !migration::is_settled(&group, &classic);
                PendingConsumerGroupChange { group: Group::Classic(classic), member_id, needs_rebalance }
            }
            None => PendingConsumerGroupChange { group: Group::Consumer(group), member_id, needs_rebalance: false },
        };

        let action = GroupPostWriteActions::ConsumerGroupChanged { reply, changed: Box::new(changed) };
        self.writes.begin_write(step, records, action);
    }

    /// Replaces a group with its updated copy. `unreplicated` is the change's write, if it is still waiting for
    /// replication.
    pub(super) fn install_consumer_group(
        &mut self,
        change: PendingConsumerGroupChange,
        unreplicated: Option<CoordinatorWriteId>,
        step: &mut GroupCoordinatorResult,
        now: Timestamp,
    ) {
        let PendingConsumerGroupChange { group, member_id: member, needs_rebalance } = change;
        let group_id = group.kind().id().to_owned();
        match group {
            Group::Consumer(mut group) => {
                group.changed_by = unreplicated.or(group.changed_by);
                let was_classic = self.group(&group_id).is_some();
                // On an upgrade, make the classic members rejoin, so that they get their assignments from the new
                // group.
                self.with_group(&group_id, now, step, |old, cx| {
                    rebalance::fail_waiting_requests(old, cx, ErrorCode::REBALANCE_IN_PROGRESS);
                });

                if was_classic {
                    tracing::info!(group = group_id, "a classic group changes to the consumer protocol");
                    self.timers.cancel_group(&group_id);
                }

                self.set_consumer_timers(&group, member.as_deref(), now);
                self.groups.insert(group_id.clone(), Group::Consumer(group));
                if was_classic {
                    self.restart_sessions(&group_id, now);
                }
            }
            // A change to a consumer group never produces these types.
            Group::Share(_) | Group::Streams(_) => {}
            group @ Group::Classic(_) => {
                self.timers.cancel_group(&group_id);
                self.groups.insert(group_id.clone(), group);
                self.with_group(&group_id, now, step, |group, cx| {
                    let members: Vec<String> = group.members().keys().cloned().collect();
                    for member_id in &members {
                        cx.restart_session_timer(group, member_id);
                    }
                    if needs_rebalance {
                        rebalance::prepare_rebalance(group, cx);
                    }
                });
            }
        }
    }

    /// Updates the timers of a changed group. `member` is the member that just sent a heartbeat.
    fn set_consumer_timers(&mut self, group: &ConsumerGroup, member: Option<&str>, now: Timestamp) {
        let group_id = group.group_id.clone();
        let previous = self.consumer_group(&group_id);

        if let Some(id) = member {
            let old = previous.and_then(|group| group.members.get(id)).map(|member| &member.current);
            let new = group.members.get(id).map(|member| &member.current);
            let session = CoordinatorTimerKey::Session { group_id: group_id.clone(), member_id: id.to_owned() };
            // Restart the revocation timeout whenever the member's assignment changes and it still has partitions to
            // revoke.
            let revoking = new.filter(|new| new.state == MemberReconciliationState::Unrevoked && old != Some(new));
            let revoking = revoking.map(|current| current.epoch);

            match new.map(|current| current.epoch) {
                None => self.timers.cancel(&session),
                // The session timer keeps running from the last regular heartbeat.
                Some(STATIC_MEMBER_LEAVE_EPOCH) => {}
                Some(_) => {
                    let session_ms = group.members.get(id).map_or(0, |member| self.session_of(&group_id, member));
                    self.timers.set(session, now.saturating_add(session_ms));
                }
            }

            if let Some(epoch) = revoking {
                let timeout_ms = group.members.get(id).map_or(0, |member| member.subscription.rebalance_timeout_ms);
                let key =
                    CoordinatorTimerKey::Revocation { group_id: group_id.clone(), member_id: id.to_owned(), epoch };
                self.timers.set(key, now.saturating_add(i64::from(timeout_ms.max(0))));
            }
        }

        let assignment_interval_ms = self.config_of(&group_id).assignment_interval_ms;
        let key = CoordinatorTimerKey::Assignment { group_id };
        match target::due_at(group, assignment_interval_ms) {
            Some(due) => self.timers.set(key, due.max(now)),
            None => self.timers.cancel(&key),
        }
    }

    /// Restarts the session timer of every member of a consumer group.
    pub(super) fn restart_sessions(&mut self, group_id: &str, now: Timestamp) {
        let Some(group) = self.consumer_group(group_id) else { return };
        let sessions: Vec<(String, i64)> =
            group.members.iter().map(|(id, member)| (id.clone(), self.session_of(group_id, member))).collect();
        for (member_id, session_ms) in sessions {
            let key = CoordinatorTimerKey::Session { group_id: group_id.to_owned(), member_id };
            self.timers.set(key, now.saturating_add(session_ms));
        }
    }

    /// Applies a record of a consumer group.
    pub(super) fn apply_consumer(&mut self, group_id: &str, record: &ConsumerGroupRecord) {
        if *record == ConsumerGroupRecord::Group(None) {
            if self.consumer_group(group_id).is_some() {
                self.groups.remove(group_id);
                self.timers.cancel_group(group_id);
            }
            return;
        }

        if let Some(Group::Consumer(group)) = self.groups.get_mut(group_id) {
            return group.apply(record);
        }
        if record.is_tombstone() {
            return;
        }

        // After compaction, any record may be the first of its group.
        let mut group = ConsumerGroup::new(group_id);
        group.apply(record);
        self.groups.insert(group_id.to_owned(), Group::Consumer(group));
    }
}
