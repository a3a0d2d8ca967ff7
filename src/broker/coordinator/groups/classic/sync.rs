//! SyncGroup: the leader sends the group's assignment, and each member receives its own part.
//!
//! Rules
//! - In `PreparingRebalance`, the response is REBALANCE_IN_PROGRESS, and the member must rejoin.
//! - In `CompletingRebalance`, the request waits until the leader's assignment is written to the log.
//! - In `Stable`, the response is immediate.
//! - If writing the assignment fails, all waiting requests fail and the group rebalances.
//! - If the request includes a protocol type or name, it must match the group's (INCONSISTENT_GROUP_PROTOCOL).
//!
//! Members that do not send SyncGroup within the rebalance timeout are removed.

use std::collections::BTreeMap;

use bytes::Bytes;
use strandline_protocol::ErrorCode;

use super::group::{ClassicGroup, ClassicGroupState};
use super::{ClassicGroupContext, sync_key};
use crate::machine::TypedPendingRequestId;
use crate::records::GroupRecord;
use crate::result::{GroupPostWriteActions, write_error};

/// A SyncGroup request.
#[derive(Debug, Clone)]
pub struct ClassicSyncRequest {
    /// The group ID.
    pub group_id: String,
    /// The generation that the member joined.
    pub generation_id: i32,
    /// The member ID.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
    /// The protocol type that the member expects (version 5 and up).
    pub protocol_type: Option<String>,
    /// The protocol that the member expects (version 5 and up).
    pub protocol_name: Option<String>,
    /// The assignment of each member. Only the leader sends this.
    pub assignments: Vec<(String, Bytes)>,
}

/// The response to SyncGroup.
#[derive(Debug, Clone, PartialEq)]
pub struct SyncGroupReply {
    /// The error, if any.
    pub error: ErrorCode,
    /// The group's protocol type.
    pub protocol_type: Option<String>,
    /// The selected protocol.
    pub protocol_name: Option<String>,
    /// The member's assignment.
    pub assignment: Bytes,
}

impl SyncGroupReply {
    /// Creates an error response.
    pub fn error(error: ErrorCode) -> SyncGroupReply {
        SyncGroupReply { error, protocol_type: None, protocol_name: None, assignment: Bytes::new() }
    }
}

/// Validates a SyncGroup request's member, generation and protocol.
fn check(group: &ClassicGroup, request: &ClassicSyncRequest) -> Result<(), ErrorCode> {
    if group.state == ClassicGroupState::Dead {
        return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
    }
    group.check_member(&request.member_id, request.group_instance_id.as_deref())?;
    if request.generation_id != group.generation_id {
        return Err(ErrorCode::ILLEGAL_GENERATION);
    }

    let differs = |requested: &Option<String>, actual: &Option<String>| {
        requested.is_some() && actual.is_some() && requested != actual
    };
    if differs(&request.protocol_type, &group.protocol_type) || differs(&request.protocol_name, &group.protocol_name) {
        return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    }
    Ok(())
}

/// Handles a SyncGroup request.
pub(crate) fn sync(
    group: &mut ClassicGroup,
    cx: &mut ClassicGroupContext<'_>,
    token: TypedPendingRequestId<SyncGroupReply>,
    request: ClassicSyncRequest,
) {
    let checked = match group.state {
        ClassicGroupState::Empty => Err(ErrorCode::UNKNOWN_MEMBER_ID),
        _ => check(group, &request),
    };
    if let Err(error) = checked {
        return cx.reply(token, SyncGroupReply::error(error));
    }

    match group.state {
        ClassicGroupState::CompletingRebalance => {
            forget_pending_sync(group, cx, &request.member_id);
            let superseded =
                group.members.get_mut(&request.member_id).and_then(|member| member.awaiting_sync.replace(token));
            // As with JoinGroup, respond to the superseded request even though its client is gone, so that the pending
            // request is released.
            if let Some(superseded) = superseded {
                cx.reply(superseded, SyncGroupReply::error(ErrorCode::REBALANCE_IN_PROGRESS));
            }

            // Only the leader sends assignments. All members get their responses once the assignments are written.
            if group.is_leader(&request.member_id) {
                let assignments: BTreeMap<String, Bytes> = request.assignments.into_iter().collect();
                let record = GroupRecord::group(&group.group_id, group.snapshot(Some(&assignments)));
                let group_id = group.group_id.clone();
                let generation_id = group.generation_id;
                let action = GroupPostWriteActions::AssignmentReceived { group_id, generation_id, assignments };
                cx.write(vec![record], action);
            }
        }
        ClassicGroupState::Stable => {
            forget_pending_sync(group, cx, &request.member_id);
            let assignment = group.members.get(&request.member_id).map(|member| member.assignment.clone());
            cx.reply(token, assignment_reply(group, assignment.unwrap_or_default()));
        }
        ClassicGroupState::PreparingRebalance | ClassicGroupState::Empty | ClassicGroupState::Dead => {
            cx.reply(token, SyncGroupReply::error(ErrorCode::REBALANCE_IN_PROGRESS));
        }
    }
}

fn forget_pending_sync(group: &mut ClassicGroup, cx: &mut ClassicGroupContext<'_>, member_id: &str) {
    group.pending_sync.remove(member_id);
    if group.pending_sync.is_empty() {
        cx.timers.cancel(&sync_key(group));
    }
}

fn assignment_reply(group: &ClassicGroup, assignment: Bytes) -> SyncGroupReply {
    SyncGroupReply {
        error: ErrorCode::NONE,
        protocol_type: group.protocol_type.clone(),
        protocol_name: group.protocol_name.clone(),
        assignment,
    }
}

/// Handles the result of writing an assignment. Does nothing if another rebalance has started since the write.
pub(crate) fn handle_assignment_written(
    group: &mut ClassicGroup,
    cx: &mut ClassicGroupContext<'_>,
    generation_id: i32,
    assignments: &BTreeMap<String, Bytes>,
    result: Result<(), ErrorCode>,
) {
    if group.state != ClassicGroupState::CompletingRebalance || group.generation_id != generation_id {
        return;
    }

    match result {
        Ok(()) => {
            propagate_assignment(group, cx, assignments, ErrorCode::NONE);
            group.is_forming = false;
            group.transition(ClassicGroupState::Stable, cx.now);
        }
        Err(error) => {
            propagate_assignment(group, cx, &BTreeMap::new(), write_error(error));
            super::rebalance::prepare_rebalance(group, cx);
        }
    }
}

/// Sets each member's assignment (empty if missing from `assignments`), and responds to the waiting SyncGroup requests.
pub(super) fn propagate_assignment(
    group: &mut ClassicGroup,
    cx: &mut ClassicGroupContext<'_>,
    assignments: &BTreeMap<String, Bytes>,
    error: ErrorCode,
) {
    let ids: Vec<String> = group.members.keys().cloned().collect();
    for member_id in ids {
        let assignment = assignments.get(&member_id).cloned().unwrap_or_default();
        let reply = match error {
            ErrorCode::NONE => assignment_reply(group, assignment.clone()),
            error => SyncGroupReply::error(error),
        };

        let Some(member) = group.members.get_mut(&member_id) else { continue };
        member.assignment = assignment;
        if let Some(token) = member.awaiting_sync.take() {
            cx.reply(token, reply);
            // Restart the session timer, which may have expired while the member was waiting for the coordinator.
            cx.restart_session_timer(group, &member_id);
        }
    }
}
