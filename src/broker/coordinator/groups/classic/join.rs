//! JoinGroup: a member joins the group, or rejoins it for a rebalance.
//!
//! Rules
//! - No member ID: a static member is assigned an ID and joins, replacing and fencing any predecessor. A dynamic member
//!   is assigned an ID and must retry with it (MEMBER_ID_REQUIRED, KIP-394), or joins immediately if its request
//!   version predates that error.
//! - A static member that replaces its predecessor keeps the assignment, unless its subscribed topics or the group's
//!   protocol change.
//! - First member: the group waits `group.initial.rebalance.delay.ms` for more members. The wait repeats while new
//!   members arrive, up to the rebalance timeout in total.
//! - Known member ID: the member joins the rebalance in progress. If there is none, the member starts a rebalance if it
//!   is the leader or its protocols changed, and otherwise receives the current generation again.
//! - Full group: GROUP_MAX_SIZE_REACHED.
//! - No protocol that all members support: INCONSISTENT_GROUP_PROTOCOL.
//!
//! The response is delayed until all members have joined or the longest rebalance timeout expires. Dynamic members that
//! have not joined by then are removed.

use bytes::Bytes;
use strandline_common::ids::Uuid;
use strandline_protocol::ErrorCode;

use super::group::{ClassicGroup, ClassicGroupState, InitialRebalanceDelay};
use super::member::{ClassicGroupMember, ClassicMemberProtocol};
use super::sync::SyncGroupReply;
use super::{ClassicGroupContext, NEW_MEMBER_JOIN_TIMEOUT_MS};
use crate::machine::TypedPendingRequestId;
use crate::records::GroupRecord;
use crate::result::{GroupPostWriteActions, StaticMemberReplacement};

/// A JoinGroup request.
#[derive(Debug, Clone)]
pub struct ClassicJoinRequest {
    /// The group ID.
    pub group_id: String,
    /// The member ID, or empty if none has been assigned yet.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
    /// The client's `client.id`.
    pub client_id: String,
    /// The client's address, which Kafka formats as `/127.0.0.1`.
    pub client_host: String,
    /// The session timeout, in milliseconds.
    pub session_timeout_ms: i32,
    /// How long a rebalance waits for this member, in milliseconds. -1 means the session timeout.
    pub rebalance_timeout_ms: i32,
    /// The protocol type, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// The protocols that the member supports, in order of preference.
    pub protocols: Vec<ClassicMemberProtocol>,
    /// The client's reason for joining, for logging only.
    pub reason: Option<String>,
    /// A random UUID for a new member's ID. The caller supplies it so that the state machine stays deterministic.
    pub new_member_id: Uuid,
    /// Whether the client supports MEMBER_ID_REQUIRED (version 4 and up).
    pub requires_known_member_id: bool,
    /// Whether the client supports `skip_assignment` (version 9 and up).
    pub supports_skipping_assignment: bool,
}

/// The response to JoinGroup.
#[derive(Debug, Clone, PartialEq)]
pub struct JoinGroupReply {
    /// The error, if any.
    pub error: ErrorCode,
    /// The generation, or -1 on error.
    pub generation_id: i32,
    /// The group's protocol type.
    pub protocol_type: Option<String>,
    /// The selected protocol.
    pub protocol_name: Option<String>,
    /// The leader's member ID, or empty on error.
    pub leader: String,
    /// Whether the leader can keep the current assignment.
    pub skip_assignment: bool,
    /// The member ID.
    pub member_id: String,
    /// All members and their metadata. Empty unless the recipient is the leader.
    pub members: Vec<JoinGroupReplyMember>,
}

/// A member in the leader's JoinGroup response.
#[derive(Debug, Clone, PartialEq)]
pub struct JoinGroupReplyMember {
    /// The member ID.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
    /// The member's metadata for the selected protocol.
    pub metadata: Bytes,
}

impl JoinGroupReply {
    /// Creates an error response.
    pub fn error(member_id: &str, error: ErrorCode) -> JoinGroupReply {
        JoinGroupReply {
            error,
            generation_id: -1,
            protocol_type: None,
            protocol_name: None,
            leader: String::new(),
            skip_assignment: false,
            member_id: member_id.to_owned(),
            members: Vec::new(),
        }
    }
}

/// Returns whether the group's size limit allows this member to join.
fn has_room(group: &ClassicGroup, member_id: &str, max_size: usize) -> bool {
    match group.state {
        ClassicGroupState::Empty | ClassicGroupState::Dead => true,
        // Count only the members that have already rejoined, so that an oversized group rejects the last to arrive.
        ClassicGroupState::PreparingRebalance => {
            group.members.get(member_id).is_some_and(|member| member.awaiting_join.is_some())
                || group.awaiting_join() < max_size
        }
        ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable => {
            group.members.contains_key(member_id) || group.members.len() < max_size
        }
    }
}

/// Handles a JoinGroup request. The caller creates the group first if necessary.
pub(crate) fn join(
    group: &mut ClassicGroup,
    cx: &mut ClassicGroupContext<'_>,
    token: TypedPendingRequestId<JoinGroupReply>,
    request: ClassicJoinRequest,
) {
    let is_new = request.member_id.is_empty();
    if !has_room(group, &request.member_id, cx.config.max_size) {
        // The rejected member may already be in the group. Remove it, so that the rebalance does not wait for it.
        super::rebalance::remove_member(group, cx, &request.member_id);
        cx.reply(token, JoinGroupReply::error("", ErrorCode::GROUP_MAX_SIZE_REACHED));
        return super::rebalance::complete_if_all_joined(group, cx);
    }

    if group.state == ClassicGroupState::Dead {
        let reply = JoinGroupReply::error(&request.member_id, ErrorCode::COORDINATOR_NOT_AVAILABLE);
        return cx.reply(token, reply);
    }
    if !group.supports(&request.protocol_type, &request.protocols) {
        let reply = JoinGroupReply::error(&request.member_id, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        return cx.reply(token, reply);
    }

    if is_new { join_new(group, cx, token, request) } else { join_known(group, cx, token, request) }
}

/// Handles a JoinGroup request without a member ID.
fn join_new(
    group: &mut ClassicGroup,
    cx: &mut ClassicGroupContext<'_>,
    token: TypedPendingRequestId<JoinGroupReply>,
    request: ClassicJoinRequest,
) {
    let name = request.group_instance_id.as_deref().unwrap_or(&request.client_id);
    let member_id = member_id(name, request.new_member_id);

    let predecessor =
        request.group_instance_id.as_ref().and_then(|instance| group.static_members.get(instance)).cloned();
    if let Some(predecessor) = predecessor {
        return replace_static(group, cx, token, request, &predecessor, member_id);
    }

    // Make a dynamic member join again with its ID, so that retries cannot fill the group with members whose clients
    // never learned their IDs (KIP-394).
    if request.group_instance_id.is_none() && request.requires_known_member_id {
        group.pending_join.insert(member_id.clone());
        cx.set_session_timer(group, &member_id, i64::from(request.session_timeout_ms));
        let reply = JoinGroupReply::error(&member_id, ErrorCode::MEMBER_ID_REQUIRED);
        return cx.reply(token, reply);
    }

    add_member(group, cx, token, request, member_id);
}

/// Handles a JoinGroup request from a known or pending member. Repeats the last response if no rebalance is needed.
fn join_known(
    group: &mut ClassicGroup,
    cx: &mut ClassicGroupContext<'_>,
    token: TypedPendingRequestId<JoinGroupReply>,
    request: ClassicJoinRequest,
) {
    let member_id = request.member_id.clone();
    if group.pending_join.contains(&member_id) {
        // Only dynamic members are assigned an ID in advance.
        if request.group_instance_id.is_some() {
            return cx.reply(token, JoinGroupReply::error(&member_id, ErrorCode::UNKNOWN_MEMBER_ID));
        }
        return add_member(group, cx, token, request, member_id);
    }

    if let Err(error) = group.check_member(&member_id, request.group_instance_id.as_deref()) {
        return cx.reply(token, JoinGroupReply::error(&member_id, error));
    }

    let same_protocols = group.members.get(&member_id).is_some_and(|member| member.protocols == request.protocols);
    match group.state {
        ClassicGroupState::PreparingRebalance => rejoin(group, cx, token, request),
        // The member may have lost the previous response, so send it again.
        ClassicGroupState::CompletingRebalance if same_protocols => {
            let reply = join_reply(group, &member_id);
            cx.reply(token, reply);
        }
        // Only a follower gets the current generation again. The leader may be rejoining because of a change that no
        // member's metadata shows, such as new partitions.
        ClassicGroupState::Stable if same_protocols && !group.is_leader(&member_id) => {
            let reply = JoinGroupReply { members: Vec::new(), ..join_reply(group, &member_id) };
            cx.reply(token, reply);
        }
        ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable => rejoin(group, cx, token, request),
        ClassicGroupState::Empty | ClassicGroupState::Dead => {
            cx.reply(token, JoinGroupReply::error(&member_id, ErrorCode::UNKNOWN_MEMBER_ID));
        }
    }
}

fn rejoin(
    group: &mut ClassicGroup,
    cx: &mut ClassicGroupContext<'_>,
    token: TypedPendingRequestId<JoinGroupReply>,
    request: ClassicJoinRequest,
) {
    update_member(group, cx, token, &request.member_id.clone(), request);
    super::rebalance::prepare_or_complete(group, cx);
}

/// Builds a member's JoinGroup response for the current generation.
pub(super) fn join_reply(group: &ClassicGroup, member_id: &str) -> JoinGroupReply {
    let protocol = group.protocol_name.as_deref().unwrap_or_default();
    let reply_member = |member: &ClassicGroupMember| JoinGroupReplyMember {
        member_id: member.member_id.clone(),
        group_instance_id: member.group_instance_id.clone(),
        metadata: member.metadata(protocol),
    };

    JoinGroupReply {
        error: ErrorCode::NONE,
        generation_id: group.generation_id,
        protocol_type: group.protocol_type.clone(),
        protocol_name: group.protocol_name.clone(),
        leader: group.leader_id.clone().unwrap_or_default(),
        skip_assignment: false,
        member_id: member_id.to_owned(),
        members: if group.is_leader(member_id) {
            group.members.values().map(reply_member).collect()
        } else {
            Vec::new()
        },
    }
}

/// Adds a member that waits for its JoinGroup response, and starts or advances the rebalance.
fn add_member(
    group: &mut ClassicGroup,
    cx: &mut ClassicGroupContext<'_>,
    token: TypedPendingRequestId<JoinGroupReply>,
    request: ClassicJoinRequest,
    member_id: String,
) {
    // A new member extends the delay of the group's first rebalance.
    if let Some(wait) = &mut group.initial_wait {
        wait.member_added = true;
    }
    if group.members.is_empty() {
        group.protocol_type = Some(request.protocol_type.clone());
    }

    group.add(ClassicGroupMember {
        member_id: member_id.clone(),
        group_instance_id: request.group_instance_id,
        client_id: request.client_id,
        client_host: request.client_host,
        rebalance_timeout_ms: rebalance_timeout(request.rebalance_timeout_ms, request.session_timeout_ms),
        session_timeout_ms: request.session_timeout_ms,
        protocols: request.protocols,
        assignment: Bytes::new(),
        awaiting_join: Some(token),
        awaiting_sync: None,
        is_new: true,
    });

    // A new member sends no heartbeats while it waits, so only this timeout detects that its client is gone. A live
    // client retries the request.
    cx.set_session_timer(group, &member_id, NEW_MEMBER_JOIN_TIMEOUT_MS);
    super::rebalance::prepare_or_complete(group, cx);
}

/// Returns how long a rebalance waits for a member. Before version 1 of JoinGroup, this is the session timeout.
pub(crate) fn rebalance_timeout(requested: i32, session_timeout_ms: i32) -> i32 {
    if requested < 0 { session_timeout_ms } else { requested }
}

/// Updates a rejoining member's protocols and timeouts, and parks its JoinGroup request until the join phase ends.
fn update_member(
    group: &mut ClassicGroup,
    cx: &mut ClassicGroupContext<'_>,
    token: TypedPendingRequestId<JoinGroupReply>,
    member_id: &str,
    request: ClassicJoinRequest,
) {
    let Some(member) = group.members.get_mut(member_id) else {
        return cx.reply(token, JoinGroupReply::error(member_id, ErrorCode::UNKNOWN_MEMBER_ID));
    };

    member.protocols = request.protocols;
    member.rebalance_timeout_ms = rebalance_timeout(request.rebalance_timeout_ms, request.session_timeout_ms);
    member.session_timeout_ms = request.session_timeout_ms;

    let superseded = member.awaiting_join.replace(token);
    // Kafka never responds to the superseded request, because its client is gone. Respond anyway, so that the pending
    // request is released.
    if let Some(superseded) = superseded {
        cx.reply(superseded, JoinGroupReply::error(member_id, ErrorCode::REBALANCE_IN_PROGRESS));
    }
}

/// Handles a restarted static member, which joins without a member ID and replaces its predecessor.
fn replace_static(
    group: &mut ClassicGroup,
    cx: &mut ClassicGroupContext<'_>,
    token: TypedPendingRequestId<JoinGroupReply>,
    request: ClassicJoinRequest,
    old_id: &str,
    new_id: String,
) {
    let previous_leader = group.leader_id.clone();
    let Some(predecessor) = group.members.remove(old_id) else {
        return cx.reply(token, JoinGroupReply::error("", ErrorCode::UNKNOWN_MEMBER_ID));
    };

    // Fence the predecessor, in case its client is still running with the same `group.instance.id`.
    if let Some(waiting) = predecessor.awaiting_join {
        cx.reply(waiting, JoinGroupReply::error(old_id, ErrorCode::FENCED_INSTANCE_ID));
    }
    if let Some(waiting) = predecessor.awaiting_sync {
        cx.reply(waiting, SyncGroupReply::error(ErrorCode::FENCED_INSTANCE_ID));
    }
    cx.cancel_session_timer(group, old_id);
    group.pending_sync.remove(old_id);

    let predecessor = ClassicGroupMember { awaiting_join: None, awaiting_sync: None, ..predecessor };
    let successor = ClassicGroupMember { member_id: new_id.clone(), is_new: false, ..predecessor.clone() };
    group.members.insert(new_id.clone(), successor);
    if let Some(instance) = &request.group_instance_id {
        group.static_members.insert(instance.clone(), new_id.clone());
    }
    if previous_leader.as_deref() == Some(old_id) {
        group.leader_id = Some(new_id.clone());
    }

    let supports_skipping = request.supports_skipping_assignment;
    update_member(group, cx, token, &new_id, request);
    cx.restart_session_timer(group, &new_id);

    // Kafka ignores a changed subscription here, so the new topics are never assigned (KAFKA-12759).
    let has_same_topics =
        group.members.get(&new_id).is_some_and(|successor| group.topics_of(successor) == group.topics_of(&predecessor));
    let keeps_assignment = has_same_topics && group.protocol_name == group.select_protocol();

    match group.state {
        ClassicGroupState::Stable if keeps_assignment => {
            // No rebalance is needed, but the response must wait until the new member ID is in the log.
            let record = GroupRecord::group(&group.group_id, group.snapshot(None));
            if let Some(member) = group.members.get_mut(&new_id) {
                member.awaiting_join = None;
            }

            let mut success = join_reply(group, &new_id);
            if supports_skipping {
                success.skip_assignment = group.is_leader(&new_id);
            } else {
                // The client does not support `skip_assignment`, so report the previous leader's ID. The client then
                // does not consider itself the leader, and computes no assignment.
                success.leader = previous_leader.clone().unwrap_or_default();
                success.members = Vec::new();
            }

            let replaced = StaticMemberReplacement {
                group_id: group.group_id.clone(),
                new_member_id: new_id,
                predecessor,
                previous_leader,
                success,
            };
            cx.write(vec![record], GroupPostWriteActions::StaticMemberReplaced(token, Box::new(replaced)));
        }
        ClassicGroupState::Stable => super::rebalance::prepare_or_complete(group, cx),
        // The leader may be computing an assignment for the old member ID.
        ClassicGroupState::CompletingRebalance => super::rebalance::prepare_rebalance(group, cx),
        ClassicGroupState::PreparingRebalance | ClassicGroupState::Empty | ClassicGroupState::Dead => {
            super::rebalance::complete_if_all_joined(group, cx)
        }
    }
}

/// Handles the result of the write that replaces a static member. If the write failed, restores the predecessor.
pub(crate) fn handle_replacement_written(
    group: Option<&mut ClassicGroup>,
    cx: &mut ClassicGroupContext<'_>,
    token: TypedPendingRequestId<JoinGroupReply>,
    replaced: StaticMemberReplacement,
    result: Result<(), ErrorCode>,
) {
    let Err(error) = result else {
        return cx.reply(token, replaced.success);
    };

    if let Some(group) = group
        && group.members.remove(&replaced.new_member_id).is_some()
    {
        cx.cancel_session_timer(group, &replaced.new_member_id);
        let old_id = replaced.predecessor.member_id.clone();
        if let Some(instance) = &replaced.predecessor.group_instance_id {
            group.static_members.insert(instance.clone(), old_id.clone());
        }
        if group.is_leader(&replaced.new_member_id) {
            group.leader_id = replaced.previous_leader.clone();
        }
        group.members.insert(old_id.clone(), replaced.predecessor);
        cx.restart_session_timer(group, &old_id);
    }

    let mut reply = JoinGroupReply::error("", crate::result::write_error(error));
    reply.generation_id = replaced.success.generation_id;
    reply.protocol_type = replaced.success.protocol_type;
    reply.protocol_name = replaced.success.protocol_name;
    reply.leader = replaced.previous_leader.unwrap_or_default();
    cx.reply(token, reply);
}

/// Starts the initial rebalance delay, which gives more members time to join.
pub(super) fn begin_initial_wait(group: &mut ClassicGroup, cx: &mut ClassicGroupContext<'_>) {
    let delay_ms = cx.config.initial_rebalance_delay_ms;
    let remaining_ms = (group.rebalance_timeout_ms() - delay_ms).max(0);
    group.is_forming = true;
    group.initial_wait = Some(InitialRebalanceDelay { delay_ms, remaining_ms, member_added: false });
    cx.timers.set(super::join_key(group), cx.now.saturating_add(delay_ms));
}

/// Builds a member ID from `name` (the `group.instance.id` or `client.id`) and a UUID in Java's 8-4-4-4-12 hexadecimal
/// format.
pub(crate) fn member_id(name: &str, id: Uuid) -> String {
    format!("{name}-{}", id.hyphenated())
}
