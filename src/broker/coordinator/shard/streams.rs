//! Handles the requests and timers of streams groups.
//!
//! As with consumer groups, each handler modifies a copy of the group, which replaces the original as soon as the
//! change is in the log.

use strandline_common::ids::Timestamp;
use strandline_metadata::MetadataImage;
use strandline_protocol::ErrorCode;

use super::GroupCoordinatorShard;
use crate::CoordinatorWriteId;
use crate::groups::consumer::group::STATIC_MEMBER_LEAVE_EPOCH;
use crate::groups::consumer::heartbeat::HeartbeatError;
use crate::groups::kind::Group;
use crate::groups::share::heartbeat::look_up_topics;
use crate::groups::streams::heartbeat::{self, StreamsGroupConfig, StreamsHeartbeat, StreamsHeartbeatResult};
use crate::groups::streams::records::{StreamsGroupRecord, StreamsMemberState};
use crate::groups::streams::{StreamsGroup, StreamsGroupChange, topology};
use crate::machine::{PendingRequestId, TypedPendingRequestId};
use crate::records::GroupRecord;
use crate::result::{GroupCoordinatorResult, GroupPostWriteActions, Reply};
use crate::timers::CoordinatorTimerKey;

/// The delay before a timer-triggered change is retried after a failed write.
const RETRY_MS: i64 = 1_000;

/// A streams group with a change that is being written.
#[derive(Debug)]
pub(crate) struct PendingStreamsGroupChange {
    group: StreamsGroup,
    /// The member whose heartbeat caused the change.
    member_id: Option<String>,
}

/// The streams group that a heartbeat applies to.
struct HeartbeatTarget {
    /// A copy of the existing group, or a new one.
    group: StreamsGroup,
    /// The tombstones of an empty group of another type that the new group replaces. Its offsets are kept.
    tombstones: Vec<GroupRecord>,
}

impl GroupCoordinatorShard {
    /// Returns a streams group.
    pub fn streams_group(&self, group_id: &str) -> Option<&StreamsGroup> {
        match self.groups.get(group_id)? {
            Group::Streams(group) => Some(group),
            _ => None,
        }
    }

    /// Handles StreamsGroupHeartbeat. The reply may be deferred.
    pub fn streams_heartbeat(
        &mut self,
        token: TypedPendingRequestId<StreamsHeartbeatResult>,
        request: &StreamsHeartbeat,
        image: &MetadataImage,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        let HeartbeatTarget { group, tombstones } = match self.find_or_create_streams_group(request) {
            Ok(target) => target,
            Err(error) => {
                step.reply(token, StreamsHeartbeatResult(Err(error)));
                return step;
            }
        };

        let topologies = group.topology.as_deref().into_iter().chain(&request.topology);
        let topics = look_up_topics(image, topologies.flat_map(topology::topics));

        // A rejected heartbeat leaves the group as it was, because only the copy in `change` is modified.
        let mut change = StreamsGroupChange::new(&group);
        let config = self.streams_config(&request.group_id);
        let result = heartbeat::heartbeat(&mut change, request, &topics, config, now);
        if result.is_err() {
            step.reply(token, StreamsHeartbeatResult(result));
            return step;
        }

        let reply = Some((token.id(), StreamsHeartbeatResult(result).into()));
        self.write_streams_change(change, tombstones, Some(request.member_id.clone()), reply, &mut step, now);
        step
    }

    /// Returns the config of a streams group.
    fn streams_config(&self, group_id: &str) -> &StreamsGroupConfig {
        self.streams_configs.get(group_id).unwrap_or(&self.config.streams)
    }

    /// Finds the streams group for a heartbeat. Only a joining member may create it.
    fn find_or_create_streams_group(&self, request: &StreamsHeartbeat) -> Result<HeartbeatTarget, HeartbeatError> {
        let group_id = &request.group_id;
        let is_joining = request.epoch == 0;
        let not_found = |reason: String| Err(HeartbeatError::new(ErrorCode::GROUP_ID_NOT_FOUND, reason));

        match self.groups.get(group_id) {
            Some(Group::Streams(group)) => Ok(HeartbeatTarget { group: group.clone(), tombstones: Vec::new() }),
            Some(other) if is_joining && other.kind().is_empty() => {
                Ok(HeartbeatTarget { group: StreamsGroup::new(group_id), tombstones: other.kind().tombstones() })
            }
            Some(_) => not_found(format!("Group {group_id} is not a streams group.")),
            None if is_joining => Ok(HeartbeatTarget { group: StreamsGroup::new(group_id), tombstones: Vec::new() }),
            None => not_found(format!("Streams group {group_id} not found.")),
        }
    }

    /// Handles an expired timer of a streams group.
    pub(super) fn on_streams_timer(
        &mut self,
        group_id: &str,
        key: &CoordinatorTimerKey,
        step: &mut GroupCoordinatorResult,
        now: Timestamp,
    ) {
        let Some(group) = self.streams_group(group_id) else { return };
        let mut change = StreamsGroupChange::new(group);

        match key {
            CoordinatorTimerKey::Session { member_id, .. } if group.members.contains_key(member_id) => {
                tracing::info!(group = group_id, member = member_id, "removing a member whose session has expired");
                change.remove(member_id, now);
            }
            CoordinatorTimerKey::Revocation { member_id, epoch, .. } => {
                // The timer is not canceled when the member revokes its tasks in time, so it may be stale.
                let is_still_revoking = group.members.get(member_id).is_some_and(|member| {
                    member.current.epoch == *epoch && member.current.state == StreamsMemberState::Unrevoked
                });
                if !is_still_revoking {
                    return;
                }

                tracing::info!(group = group_id, member = member_id, "removing a member that kept revoked tasks");
                change.remove(member_id, now);
            }
            // After a restart the topics are unknown until the first heartbeat, which computes the assignment.
            CoordinatorTimerKey::Assignment { .. } if group.soft_state.layout.is_some() => {
                change.assign(self.streams_config(group_id).standby_replicas, now);
            }
            _ => return,
        }

        // Rearm the timer, so that the change is retried if the write fails.
        self.timers.set(key.clone(), now.saturating_add(RETRY_MS));
        self.write_streams_change(change, Vec::new(), None, None, step, now);
    }

    /// Writes a change, and then sends `reply`. `member_id` is the member whose heartbeat caused the change.
    fn write_streams_change(
        &mut self,
        change: StreamsGroupChange,
        tombstones: Vec<GroupRecord>,
        member_id: Option<String>,
        reply: Option<(PendingRequestId, Reply)>,
        step: &mut GroupCoordinatorResult,
        now: Timestamp,
    ) {
        let StreamsGroupChange { group, records } = change;
        let group_id = group.group_id.clone();
        let has_pending_write = group.soft_state.changed_by.is_some_and(|write_id| self.writes.is_pending(write_id));
        let changed = PendingStreamsGroupChange { group, member_id };

        if !records.is_empty() {
            let group_records =
                records.into_iter().map(|record| GroupRecord::Streams { group_id: group_id.clone(), record });
            let records: Vec<GroupRecord> = tombstones.into_iter().chain(group_records).collect();
            let action = GroupPostWriteActions::StreamsGroupChanged { reply, changed: Box::new(changed) };
            self.writes.begin_write(step, records, action);
            return;
        }

        // Without records, at most the group's soft state has changed, so the copy can be installed immediately.
        self.install_streams_group(changed, None, now);
        if has_pending_write && reply.is_some() {
            // The reply depends on an earlier change that is not replicated yet, so wait for that write.
            let action = GroupPostWriteActions::RecordsApplied { reply, records: Vec::new() };
            self.writes.begin_write(step, Vec::new(), action);
        } else {
            step.replies.extend(reply);
        }
    }

    /// Replaces a group with its updated copy. `unreplicated_write` is the change's write, if it is still waiting for
    /// replication.
    pub(super) fn install_streams_group(
        &mut self,
        changed: PendingStreamsGroupChange,
        unreplicated_write: Option<CoordinatorWriteId>,
        now: Timestamp,
    ) {
        let PendingStreamsGroupChange { mut group, member_id } = changed;
        let group_id = group.group_id.clone();
        group.soft_state.changed_by = unreplicated_write.or(group.soft_state.changed_by);

        // The new group may replace an empty group of another type, whose timers must not fire.
        if self.streams_group(&group_id).is_none() {
            self.timers.cancel_group(&group_id);
        }

        // Update the timers first, because the revocation timer compares the new group with the one it replaces.
        if let Some(member_id) = &member_id {
            self.update_streams_session_timer(&group, member_id, now);
            self.update_streams_revocation_timer(&group, member_id, now);
        }
        self.update_streams_assignment_timer(&group, now);

        self.groups.insert(group_id, Group::Streams(group));
    }

    /// Restarts the session timer of a member that just sent a heartbeat, or cancels it if the member has left.
    fn update_streams_session_timer(&mut self, group: &StreamsGroup, member_id: &str, now: Timestamp) {
        let key = CoordinatorTimerKey::Session { group_id: group.group_id.clone(), member_id: member_id.to_owned() };
        let session_ms = self.streams_config(&group.group_id).timeouts.session_ms;

        match group.members.get(member_id).map(|member| member.current.epoch) {
            None => self.timers.cancel(&key),
            // The session timer keeps running from the last regular heartbeat.
            Some(STATIC_MEMBER_LEAVE_EPOCH) => {}
            Some(_) => self.timers.set(key, now.saturating_add(session_ms)),
        }
    }

    /// Restarts a member's revocation timer if its assignment has changed and it has tasks to revoke.
    fn update_streams_revocation_timer(&mut self, group: &StreamsGroup, member_id: &str, now: Timestamp) {
        let Some(member) = group.members.get(member_id) else { return };
        if member.current.state != StreamsMemberState::Unrevoked {
            return;
        }

        // If every heartbeat restarted the timer, a member could keep its revoked tasks forever.
        let previous_member = self.streams_group(&group.group_id).and_then(|previous| previous.members.get(member_id));
        if previous_member.is_some_and(|previous| previous.current == member.current) {
            return;
        }

        let key = CoordinatorTimerKey::Revocation {
            group_id: group.group_id.clone(),
            member_id: member_id.to_owned(),
            epoch: member.current.epoch,
        };
        let timeout_ms = i64::from(member.metadata.rebalance_timeout_ms.max(0));
        self.timers.set(key, now.saturating_add(timeout_ms));
    }

    /// Schedules the group's next target assignment, or cancels the timer if none is due.
    fn update_streams_assignment_timer(&mut self, group: &StreamsGroup, now: Timestamp) {
        let key = CoordinatorTimerKey::Assignment { group_id: group.group_id.clone() };
        let interval_ms = self.streams_config(&group.group_id).timeouts.assignment_ms;

        match group.assignment_due_at(interval_ms) {
            Some(due_at) => self.timers.set(key, due_at.max(now)),
            None => self.timers.cancel(&key),
        }
    }

    /// Restarts the session timers of all streams group members, after the shard is loaded.
    pub(super) fn restart_streams_session_timers(&mut self, now: Timestamp) {
        for group in self.groups.values() {
            let Group::Streams(group) = group else { continue };
            let expires_at = now.saturating_add(self.streams_config(&group.group_id).timeouts.session_ms);
            for member_id in group.members.keys() {
                let key =
                    CoordinatorTimerKey::Session { group_id: group.group_id.clone(), member_id: member_id.clone() };
                self.timers.set(key, expires_at);
            }
        }
    }

    /// Applies a record of a streams group.
    pub(super) fn apply_streams(&mut self, group_id: &str, record: &StreamsGroupRecord) {
        if let Some(Group::Streams(group)) = self.groups.get_mut(group_id) {
            // The topology's tombstone is the last record of a group's deletion.
            if *record == StreamsGroupRecord::Topology(None) {
                self.groups.remove(group_id);
                self.timers.cancel_group(group_id);
            } else {
                group.apply(record);
            }
            return;
        }

        if !record.is_tombstone() {
            // After compaction, any record may be the first of its group.
            let mut group = StreamsGroup::new(group_id);
            group.apply(record);
            self.groups.insert(group_id.to_owned(), Group::Streams(group));
        }
    }
}
