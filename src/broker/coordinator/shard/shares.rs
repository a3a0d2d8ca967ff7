//! Handles the requests, timers and share coordinator responses of share groups.
//!
//! As with consumer groups, each handler modifies a copy of the group, which replaces the original as soon as the
//! change is in the log. The share coordinator is called once the change is replicated, and these replies also wait for
//! it:
//!
//! - A member's first heartbeat waits briefly for its partitions' state to be initialized, so that the response can
//!   include the assignment.
//! - An offset reset waits until the new state exists.
//! - Deleting a group, or its offsets for a topic, waits until the state is deleted.

use std::collections::{BTreeMap, BTreeSet};

use strandline_common::ids::{Offset, Timestamp, TopicIdPartition, Uuid};
use strandline_metadata::MetadataImage;
use strandline_protocol::ErrorCode;

use super::GroupCoordinatorShard;
use crate::CoordinatorWriteId;
use crate::groups::admin::DeleteGroupOutcome;
use crate::groups::consumer::heartbeat::{HeartbeatError, not_written};
use crate::groups::kind::{Group, GroupOperations};
use crate::groups::share::heartbeat::{
    self, ShareGroupConfig, ShareHeartbeat, ShareHeartbeatResult, TopicPartitionCounts, deferred_heartbeat_reply,
    look_up_topics,
};
use crate::groups::share::records::ShareGroupRecord;
use crate::groups::share::states::ShareOffsetResets;
use crate::groups::share::{ShareCoordinatorRpcResult, ShareGroup, ShareGroupChange};
use crate::machine::{PendingRequestId, TypedPendingRequestId};
use crate::records::GroupRecord;
use crate::result::{GroupCoordinatorResult, GroupPostWriteActions, Reply, write_error};
use crate::timers::CoordinatorTimerKey;

/// The maximum time that a heartbeat waits for share state to be initialized.
const MAX_WAIT_MS: i64 = 2_000;
/// The heartbeat interval of a member whose partitions have no state yet.
const SHORT_INTERVAL_MS: i64 = 500;
/// The delay before a timer-triggered change is retried after a failed write.
const RETRY_MS: i64 = 1_000;

/// The result of AlterShareGroupOffsets and DeleteShareGroupOffsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareOffsetsChangeResult(pub Result<(), ErrorCode>);

/// An offset reset from an admin client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharePartitionOffsetReset {
    /// The partition to reset.
    pub id: TopicIdPartition,
    /// The name of its topic.
    pub topic_name: String,
    /// The new start offset.
    pub start_offset: Offset,
}

/// A request, timer or share coordinator response for a share group.
#[derive(Debug)]
pub(super) enum ShareGroupEvent {
    Heartbeat(TypedPendingRequestId<ShareHeartbeatResult>, ShareHeartbeat, TopicPartitionCounts),
    Timer(CoordinatorTimerKey),
    RpcResult(ShareCoordinatorRpcResult),
    AlterOffsets(TypedPendingRequestId<ShareOffsetsChangeResult>, Vec<SharePartitionOffsetReset>),
    DeleteOffsets(TypedPendingRequestId<ShareOffsetsChangeResult>, BTreeSet<Uuid>),
    DeleteGroup(TypedPendingRequestId<Vec<DeleteGroupOutcome>>),
    /// These topics were deleted.
    TopicsDeleted(BTreeSet<Uuid>),
}

/// A reply that waits for the share coordinator.
#[derive(Debug)]
enum DeferredShareGroupReply {
    Assignment(TypedPendingRequestId<ShareHeartbeatResult>, String),
    OffsetsAltered(TypedPendingRequestId<ShareOffsetsChangeResult>, Vec<TopicIdPartition>),
    OffsetsDeleted(TypedPendingRequestId<ShareOffsetsChangeResult>, BTreeSet<Uuid>),
    GroupDeleted(TypedPendingRequestId<Vec<DeleteGroupOutcome>>),
}

/// In-memory share group state: deferred replies, in-flight RPCs and pending offset resets.
#[derive(Debug, Default)]
pub(super) struct ShareGroupsState {
    deferred_replies: BTreeMap<String, Vec<DeferredShareGroupReply>>,
    groups_with_rpc: BTreeSet<String>,
    offset_resets: BTreeMap<String, ShareOffsetResets>,
}

/// A share group with a change that is being written.
#[derive(Debug)]
pub(crate) struct PendingShareGroupChange {
    group: ShareGroup,
    /// The member whose heartbeat caused the change.
    member_id: Option<String>,
}

/// The actions to perform once a share group's change is replicated.
#[derive(Debug)]
pub(crate) struct ShareGroupPostWriteActions {
    group_id: String,
    reply: Option<(PendingRequestId, Reply)>,
    deferred_reply: Option<DeferredShareGroupReply>,
}

impl ShareGroupPostWriteActions {
    /// Removes and returns the replies that wait for the write.
    pub(crate) fn take(&mut self) -> Vec<(PendingRequestId, Reply)> {
        let wait = self
            .deferred_reply
            .take()
            .map(|wait| wait.into_error(&self.group_id, ErrorCode::COORDINATOR_NOT_AVAILABLE));
        self.reply.take().into_iter().chain(wait).collect()
    }
}

impl GroupCoordinatorShard {
    /// Returns a share group.
    pub fn share_group(&self, group_id: &str) -> Option<&ShareGroup> {
        match self.groups.get(group_id)? {
            Group::Share(group) => Some(group),
            _ => None,
        }
    }

    /// Handles ShareGroupHeartbeat. The reply may be deferred.
    pub fn share_heartbeat(
        &mut self,
        token: TypedPendingRequestId<ShareHeartbeatResult>,
        request: ShareHeartbeat,
        image: &MetadataImage,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        let subscribed = self.share_group(&request.group_id).map(ShareGroup::subscribed_topics).unwrap_or_default();
        let named = request.topics.iter().flatten().map(String::as_str);
        let sizes = look_up_topics(image, subscribed.into_iter().chain(named));
        let group_id = request.group_id.clone();
        self.share_event(&group_id, ShareGroupEvent::Heartbeat(token, request, sizes), now)
    }

    /// Handles AlterShareGroupOffsets for existing partitions. The reply is deferred until the new state exists.
    pub fn move_share_group(
        &mut self,
        token: TypedPendingRequestId<ShareOffsetsChangeResult>,
        group_id: &str,
        partitions: Vec<SharePartitionOffsetReset>,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        self.share_event(group_id, ShareGroupEvent::AlterOffsets(token, partitions), now)
    }

    /// Handles DeleteShareGroupOffsets for existing topics. The reply is deferred until their state is deleted.
    pub fn forget_share_topics(
        &mut self,
        token: TypedPendingRequestId<ShareOffsetsChangeResult>,
        group_id: &str,
        topics: BTreeSet<Uuid>,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        self.share_event(group_id, ShareGroupEvent::DeleteOffsets(token, topics), now)
    }

    /// Handles DeleteGroups for one share group. The reply is deferred until the group is deleted.
    pub fn delete_share_group(
        &mut self,
        token: TypedPendingRequestId<Vec<DeleteGroupOutcome>>,
        group_id: &str,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        self.share_event(group_id, ShareGroupEvent::DeleteGroup(token), now)
    }

    /// Returns the config of a share group.
    fn share_config(&self, group_id: &str) -> &ShareGroupConfig {
        self.share_configs.get(group_id).unwrap_or(&self.config.share)
    }

    pub(super) fn share_event(
        &mut self,
        group_id: &str,
        event: ShareGroupEvent,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        self.handle_share(group_id, event, &mut step, now);
        step
    }

    /// Handles a request, timer or share coordinator response for a share group.
    fn handle_share(
        &mut self,
        group_id: &str,
        event: ShareGroupEvent,
        step: &mut GroupCoordinatorResult,
        now: Timestamp,
    ) {
        let group = match (self.groups.get(group_id), &event) {
            (Some(Group::Share(group)), _) => group.clone(),
            (None, ShareGroupEvent::Heartbeat(_, request, _)) if request.epoch == 0 => ShareGroup::new(group_id),
            (None, ShareGroupEvent::AlterOffsets(..)) if !group_id.is_empty() => ShareGroup::new(group_id),
            // The group has another type, or no longer exists.
            _ => return no_such_group(group_id, event, step),
        };

        let mut change = ShareGroupChange::new(&group);
        let is_empty = group.members.is_empty();
        let no_member = None;
        let no_immediate_reply = None;
        let no_deferred_reply = None;
        match event {
            ShareGroupEvent::Heartbeat(token, request, sizes) => {
                let result = heartbeat::heartbeat(&mut change, &request, &sizes, self.share_config(group_id), now);
                if result.is_err() {
                    return step.reply(token, ShareHeartbeatResult(result));
                }

                let member = request.member_id;
                if request.epoch == 0 && change.group.awaits_share_state(&member) {
                    // Defer the reply until the share state exists, so that it can include the member's assignment.
                    let deferred = DeferredShareGroupReply::Assignment(token, member.clone());
                    self.write_share_change(change, Some(member), no_immediate_reply, Some(deferred), step, now);
                } else {
                    let reply = (token.id(), ShareHeartbeatResult(result).into());
                    self.write_share_change(change, Some(member), Some(reply), no_deferred_reply, step, now);
                }
            }
            ShareGroupEvent::RpcResult(answer) => self.on_share_answer(change, &answer, step, now),
            ShareGroupEvent::AlterOffsets(token, _) | ShareGroupEvent::DeleteOffsets(token, _) if !is_empty => {
                step.reply(token, ShareOffsetsChangeResult(Err(ErrorCode::NON_EMPTY_GROUP)));
            }
            ShareGroupEvent::AlterOffsets(token, partitions) => {
                let moves = self.shares.offset_resets.entry(group_id.to_owned()).or_default();
                moves.extend(partitions.iter().map(|reset| (reset.id, reset.start_offset)));
                let moved = partitions.iter().map(|reset| reset.id).collect();
                change.reset_states(
                    partitions.into_iter().map(|reset| (reset.id.topic_id, reset.topic_name, reset.id.partition)),
                );
                let deferred = DeferredShareGroupReply::OffsetsAltered(token, moved);
                self.write_share_change(change, no_member, no_immediate_reply, Some(deferred), step, now);
            }
            ShareGroupEvent::DeleteOffsets(token, topics) => {
                change.delete_states(topics.iter().copied());
                let deferred = DeferredShareGroupReply::OffsetsDeleted(token, topics);
                self.write_share_change(change, no_member, no_immediate_reply, Some(deferred), step, now);
            }
            ShareGroupEvent::DeleteGroup(token) if !is_empty => {
                let error = ErrorCode::NON_EMPTY_GROUP;
                step.reply(token, vec![DeleteGroupOutcome { group_id: group_id.to_owned(), error }]);
            }
            ShareGroupEvent::DeleteGroup(token) => {
                let topics: Vec<Uuid> = group
                    .state_partitions
                    .initialized
                    .keys()
                    .chain(group.state_partitions.initializing.keys())
                    .copied()
                    .collect();
                change.delete_states(topics);
                let deferred = DeferredShareGroupReply::GroupDeleted(token);
                self.write_share_change(change, no_member, no_immediate_reply, Some(deferred), step, now);
            }
            ShareGroupEvent::TopicsDeleted(topics) => {
                change.forget_topics(|topic| topics.contains(topic));
                self.write_share_change(change, no_member, no_immediate_reply, no_deferred_reply, step, now);
            }
            ShareGroupEvent::Timer(key) => self.on_share_timer(&group, change, key, step, now),
        }
    }

    /// Records the share states that were created or deleted, and advances the members that were waiting for them.
    fn on_share_answer(
        &mut self,
        mut change: ShareGroupChange,
        answer: &ShareCoordinatorRpcResult,
        step: &mut GroupCoordinatorResult,
        now: Timestamp,
    ) {
        let group_id = change.group.group_id.clone();
        self.shares.groups_with_rpc.remove(&group_id);
        if let ShareCoordinatorRpcResult::Created { partitions, .. } = answer
            && let Some(moves) = self.shares.offset_resets.get_mut(&group_id)
        {
            moves.retain(|partition, _| !partitions.contains(partition));
        }

        change.apply_rpc_result(answer);
        change.assign(self.share_config(&group_id).timeouts.assignment_ms, now);
        for wait in self.shares.deferred_replies.get(&group_id).into_iter().flatten() {
            if let DeferredShareGroupReply::Assignment(_, member) = wait {
                change.reconcile_member(member);
            }
        }
        let member_id = None;
        let reply = None;
        let deferred_reply = None;
        self.write_share_change(change, member_id, reply, deferred_reply, step, now);
    }

    /// Handles an expired session or assignment timer.
    fn on_share_timer(
        &mut self,
        group: &ShareGroup,
        mut change: ShareGroupChange,
        key: CoordinatorTimerKey,
        step: &mut GroupCoordinatorResult,
        now: Timestamp,
    ) {
        let group_id = group.group_id.as_str();
        match &key {
            CoordinatorTimerKey::Session { member_id, .. } if group.members.contains_key(member_id) => {
                tracing::info!(group = group_id, member = member_id, "removing a member whose session has expired");
                change.remove(member_id);
            }
            CoordinatorTimerKey::Assignment { .. } => self.time_out_waiting_heartbeats(group, step),
            _ => return,
        }

        change.assign(self.share_config(group_id).timeouts.assignment_ms, now);
        if !change.records.is_empty() {
            // Rearm the timer, so that the change is retried if the write fails.
            self.timers.set(key, now.saturating_add(RETRY_MS));
        }
        let member_id = None;
        let reply = None;
        let deferred_reply = None;
        self.write_share_change(change, member_id, reply, deferred_reply, step, now);
    }

    /// Writes a change. `member_id` is the member whose heartbeat caused it.
    fn write_share_change(
        &mut self,
        change: ShareGroupChange,
        member_id: Option<String>,
        reply: Option<(PendingRequestId, Reply)>,
        deferred_reply: Option<DeferredShareGroupReply>,
        step: &mut GroupCoordinatorResult,
        now: Timestamp,
    ) {
        let ShareGroupChange { group, records } = change;
        let group_id = group.group_id.clone();
        let has_pending_write = group.changed_by.is_some_and(|change| self.writes.is_pending(change));
        let changed = PendingShareGroupChange { group, member_id };
        let then = ShareGroupPostWriteActions { group_id: group_id.clone(), reply, deferred_reply };

        if !records.is_empty() {
            let record = |record| GroupRecord::Share { group_id: group_id.clone(), record };
            let records: Vec<GroupRecord> = records.into_iter().map(record).collect();
            let action = GroupPostWriteActions::ShareGroupChanged { changed: Some(Box::new(changed)), then };
            return self.writes.begin_write(step, records, action);
        }

        self.install_share_group(changed, None, now);
        if has_pending_write {
            // The reply depends on an earlier change that is not replicated yet, so wait for that write.
            self.writes.begin_write(step, Vec::new(), GroupPostWriteActions::ShareGroupChanged { changed: None, then });
        } else {
            self.on_share_written(then, Ok(()), step, now);
        }
    }

    /// Replaces a group with its updated copy. `unreplicated` is the change's write, if it is still waiting for
    /// replication.
    pub(super) fn install_share_group(
        &mut self,
        changed: PendingShareGroupChange,
        unreplicated: Option<CoordinatorWriteId>,
        now: Timestamp,
    ) {
        let PendingShareGroupChange { mut group, member_id } = changed;
        group.changed_by = unreplicated.or(group.changed_by);
        self.set_share_timers(&group, member_id.as_deref(), now);
        self.groups.insert(group.group_id.clone(), Group::Share(group));
    }

    /// Handles the result of a write.
    pub(super) fn on_share_written(
        &mut self,
        post_write: ShareGroupPostWriteActions,
        result: Result<(), ErrorCode>,
        step: &mut GroupCoordinatorResult,
        now: Timestamp,
    ) {
        let ShareGroupPostWriteActions { group_id, reply, deferred_reply } = post_write;
        if let Err(error) = result {
            step.replies.extend(reply.map(|(token, reply)| (token, reply.into_write_error(error))));
            step.replies.extend(deferred_reply.map(|deferred_reply| deferred_reply.into_error(&group_id, error)));
            return;
        }

        step.replies.extend(reply);
        // Limit how long a joining member waits for the share coordinator.
        if matches!(deferred_reply, Some(DeferredShareGroupReply::Assignment(..))) {
            let key = CoordinatorTimerKey::Assignment { group_id: group_id.clone() };
            self.timers.set_once(key, now.saturating_add(MAX_WAIT_MS));
        }

        self.shares.deferred_replies.entry(group_id.clone()).or_default().extend(deferred_reply);
        self.send_next_state_rpc(&group_id, step);
        self.send_ready_share_replies(&group_id, step);
    }

    /// Updates the timers of a changed group. `member` is the member that just sent a heartbeat.
    fn set_share_timers(&mut self, group: &ShareGroup, member: Option<&str>, now: Timestamp) {
        let group_id = group.group_id.clone();
        let config = self.share_config(&group_id);
        let session_ms = config.timeouts.session_ms;
        let interval_ms = config.timeouts.assignment_ms;

        if let Some(id) = member {
            let key = CoordinatorTimerKey::Session { group_id: group_id.clone(), member_id: id.to_owned() };
            if group.members.contains_key(id) {
                self.timers.set(key, now.saturating_add(session_ms));
            } else {
                self.timers.cancel(&key);
            }
        }

        let key = CoordinatorTimerKey::Assignment { group_id };
        if let Some(due) = group.assignment_due_at(interval_ms) {
            self.timers.set(key, due.max(now));
        }
    }

    /// Sends the group's next share coordinator RPC, if it needs one and has none in flight.
    pub(super) fn send_next_state_rpc(&mut self, group_id: &str, step: &mut GroupCoordinatorResult) {
        if self.shares.groups_with_rpc.contains(group_id) {
            return;
        }
        let Some(group) = self.share_group(group_id) else { return };

        let no_resets = ShareOffsetResets::new();
        let moves = self.shares.offset_resets.get(group_id).unwrap_or(&no_resets);
        if let Some(call) = group.state_partitions.next_rpc(group_id, group.epoch, moves) {
            step.calls.push(call);
            self.shares.groups_with_rpc.insert(group_id.to_owned());
        }
    }

    /// Responds to heartbeats that timed out waiting for share state. A short interval makes the members retry soon.
    fn time_out_waiting_heartbeats(&mut self, group: &ShareGroup, step: &mut GroupCoordinatorResult) {
        let mut config = self.share_config(&group.group_id).clone();
        config.timeouts.heartbeat_ms = config.timeouts.heartbeat_ms.min(SHORT_INTERVAL_MS);

        let waits = self.shares.deferred_replies.remove(&group.group_id).unwrap_or_default();
        let (heartbeats, others): (Vec<DeferredShareGroupReply>, Vec<DeferredShareGroupReply>) =
            waits.into_iter().partition(|wait| matches!(wait, DeferredShareGroupReply::Assignment(..)));
        for wait in heartbeats {
            if let DeferredShareGroupReply::Assignment(token, member) = wait {
                step.reply(token, ShareHeartbeatResult(Ok(deferred_heartbeat_reply(group, &member, &config))));
            }
        }

        if !others.is_empty() {
            self.shares.deferred_replies.insert(group.group_id.clone(), others);
        }
    }

    /// Sends the deferred replies whose conditions the group now meets.
    fn send_ready_share_replies(&mut self, group_id: &str, step: &mut GroupCoordinatorResult) {
        let Some(deferred_replies_of_group) = self.shares.deferred_replies.remove(group_id) else { return };
        let Some(group) = self.share_group(group_id).cloned() else { return };

        let mut still_waiting = Vec::new();
        for deferred in deferred_replies_of_group {
            let is_initializing = |TopicIdPartition { topic_id: topic, partition: index }: &TopicIdPartition| {
                group.state_partitions.initializing.get(topic).is_some_and(|(_, partitions)| partitions.contains(index))
            };
            match deferred {
                DeferredShareGroupReply::Assignment(token, member) if !group.awaits_share_state(&member) => {
                    let reply = if group.members.contains_key(&member) {
                        Ok(deferred_heartbeat_reply(&group, &member, self.share_config(group_id)))
                    } else {
                        Err(HeartbeatError::new(ErrorCode::UNKNOWN_MEMBER_ID, "The member has left meanwhile."))
                    };
                    step.reply(token, ShareHeartbeatResult(reply));
                }
                DeferredShareGroupReply::OffsetsAltered(token, partitions)
                    if !partitions.iter().any(is_initializing) =>
                {
                    step.reply(token, ShareOffsetsChangeResult(Ok(())));
                }
                DeferredShareGroupReply::OffsetsDeleted(token, topics)
                    if !topics.iter().any(|topic| group.state_partitions.deleting.contains_key(topic)) =>
                {
                    step.reply(token, ShareOffsetsChangeResult(Ok(())));
                }
                DeferredShareGroupReply::GroupDeleted(token) if group.state_partitions.deleting.is_empty() => {
                    let error = group.check_delete().err().unwrap_or(ErrorCode::NONE);
                    let reply = vec![DeleteGroupOutcome { group_id: group_id.to_owned(), error }];
                    let records = if error.is_none() { group.tombstones() } else { Vec::new() };
                    self.apply_when_written(step, token, reply, records);
                }
                deferred => still_waiting.push(deferred),
            }
        }

        if !still_waiting.is_empty() {
            self.shares.deferred_replies.insert(group_id.to_owned(), still_waiting);
        }
    }

    /// Restarts the session timers and resumes the share coordinator RPCs of all share groups, after the shard is
    /// loaded.
    pub(super) fn on_shares_loaded(&mut self, step: &mut GroupCoordinatorResult, now: Timestamp) {
        let ids: Vec<String> = self.groups.keys().filter(|id| self.share_group(id).is_some()).cloned().collect();
        for group_id in ids {
            let session_ms = self.share_config(&group_id).timeouts.session_ms;
            let members = self.share_group(&group_id).into_iter().flat_map(|group| group.members.keys().cloned());
            for member_id in members.collect::<Vec<_>>() {
                let key = CoordinatorTimerKey::Session { group_id: group_id.clone(), member_id };
                self.timers.set(key, now.saturating_add(session_ms));
            }
            self.send_next_state_rpc(&group_id, step);
        }
    }

    /// Removes deleted topics from the share groups' partition metadata.
    pub(super) fn forget_deleted_topics(
        &mut self,
        image: &MetadataImage,
        step: &mut GroupCoordinatorResult,
        now: Timestamp,
    ) {
        let deleted_topics = |group: &ShareGroup| -> BTreeSet<Uuid> {
            let states = &group.state_partitions;
            let topics = states.initialized.keys().chain(states.initializing.keys()).chain(states.deleting.keys());
            topics.copied().filter(|topic| image.topic_by_id(*topic).is_none()).collect()
        };

        let groups = self.groups.values().filter_map(|group| match group {
            Group::Share(group) => Some((group.group_id.clone(), deleted_topics(group))),
            _ => None,
        });
        for (group_id, topics) in groups.filter(|(_, topics)| !topics.is_empty()).collect::<Vec<_>>() {
            step.extend(self.share_event(&group_id, ShareGroupEvent::TopicsDeleted(topics), now));
        }
    }

    /// Fails all deferred replies with NOT_COORDINATOR, because the coordinator is moving.
    pub(super) fn fail_deferred_share_replies(&mut self, step: &mut GroupCoordinatorResult) {
        for (group_id, waits) in std::mem::take(&mut self.shares.deferred_replies) {
            step.replies.extend(waits.into_iter().map(|wait| wait.into_error(&group_id, ErrorCode::NOT_COORDINATOR)));
        }
    }

    /// Applies a record of a share group.
    pub(super) fn apply_share(&mut self, group_id: &str, record: &ShareGroupRecord) {
        if *record == ShareGroupRecord::Group(None) {
            if self.share_group(group_id).is_some() {
                self.groups.remove(group_id);
                self.timers.cancel_group(group_id);
            }
            return;
        }

        if let Some(Group::Share(group)) = self.groups.get_mut(group_id) {
            return group.apply(record);
        }
        if !record.is_tombstone() {
            // After compaction, any record may be the first of its group.
            let mut group = ShareGroup::new(group_id);
            group.apply(record);
            self.groups.insert(group_id.to_owned(), Group::Share(group));
        }
    }
}

impl DeferredShareGroupReply {
    /// Returns the error reply for a change that could not be written.
    fn into_error(self, group_id: &str, error: ErrorCode) -> (PendingRequestId, Reply) {
        match self {
            DeferredShareGroupReply::Assignment(token, _) => {
                (token.id(), ShareHeartbeatResult(Err(not_written(error))).into())
            }
            DeferredShareGroupReply::OffsetsAltered(token, _) | DeferredShareGroupReply::OffsetsDeleted(token, _) => {
                (token.id(), ShareOffsetsChangeResult(Err(write_error(error))).into())
            }
            DeferredShareGroupReply::GroupDeleted(token) => {
                let deleted = DeleteGroupOutcome { group_id: group_id.to_owned(), error: write_error(error) };
                (token.id(), vec![deleted].into())
            }
        }
    }
}

/// Responds to a request for a share group that does not exist.
fn no_such_group(group_id: &str, event: ShareGroupEvent, step: &mut GroupCoordinatorResult) {
    let error = ErrorCode::GROUP_ID_NOT_FOUND;
    match event {
        ShareGroupEvent::Heartbeat(token, request, _) => {
            let reason = match request.epoch {
                0 => format!("Group {group_id} is not a share group."),
                _ => format!("Share group {group_id} not found."),
            };
            step.reply(token, ShareHeartbeatResult(Err(HeartbeatError::new(error, reason))));
        }
        ShareGroupEvent::AlterOffsets(token, _) | ShareGroupEvent::DeleteOffsets(token, _) => {
            step.reply(token, ShareOffsetsChangeResult(Err(error)))
        }
        ShareGroupEvent::DeleteGroup(token) => {
            step.reply(token, vec![DeleteGroupOutcome { group_id: group_id.to_owned(), error }])
        }
        ShareGroupEvent::Timer(_) | ShareGroupEvent::RpcResult(_) | ShareGroupEvent::TopicsDeleted(_) => {}
    }
}
