//! The phases of a rebalance: starting it, completing it with a new generation, and handling member failures.

use std::collections::BTreeMap;

use strandline_protocol::ErrorCode;

use super::group::{ClassicGroup, ClassicGroupState};
use super::join::{JoinGroupReply, begin_initial_wait, join_reply};
use super::member::ClassicGroupMember;
use super::sync::{SyncGroupReply, propagate_assignment};
use super::{ClassicGroupContext, join_key, sync_key};
use crate::records::GroupRecord;
use crate::result::GroupPostWriteActions;

/// Starts a rebalance if there is none. Otherwise ends the join phase if all members have joined.
pub(super) fn prepare_or_complete(group: &mut ClassicGroup, cx: &mut ClassicGroupContext<'_>) {
    if group.can_rebalance() { prepare_rebalance(group, cx) } else { complete_if_all_joined(group, cx) }
}

/// Starts a rebalance.
pub(crate) fn prepare_rebalance(group: &mut ClassicGroup, cx: &mut ClassicGroupContext<'_>) {
    if group.state == ClassicGroupState::CompletingRebalance {
        // Fail the waiting SyncGroup requests, because this generation will not get an assignment.
        propagate_assignment(group, cx, &BTreeMap::new(), ErrorCode::REBALANCE_IN_PROGRESS);
    }
    group.pending_sync.clear();
    cx.timers.cancel(&sync_key(group));

    let is_first = group.state == ClassicGroupState::Empty;
    group.transition(ClassicGroupState::PreparingRebalance, cx.now);
    if is_first {
        // Delay an empty group's rebalance, so that members that start together join the same generation.
        begin_initial_wait(group, cx);
    } else if group.has_all_joined() {
        complete_join(group, cx);
    } else {
        await_joins(group, cx);
    }
}

fn await_joins(group: &ClassicGroup, cx: &mut ClassicGroupContext<'_>) {
    cx.timers.set(join_key(group), cx.now.saturating_add(group.rebalance_timeout_ms()));
}

/// Ends the join phase if all members have joined. The first rebalance of an empty group always lasts for its full
/// delay.
pub(super) fn complete_if_all_joined(group: &mut ClassicGroup, cx: &mut ClassicGroupContext<'_>) {
    if group.state == ClassicGroupState::PreparingRebalance && group.initial_wait.is_none() && group.has_all_joined() {
        complete_join(group, cx);
    }
}

/// Handles the timeout of the join phase.
pub(crate) fn on_join_timeout(group: &mut ClassicGroup, cx: &mut ClassicGroupContext<'_>) {
    if group.state != ClassicGroupState::PreparingRebalance {
        return;
    }

    // Extend the delay of the first rebalance while members keep arriving, until its time budget is used up.
    if let Some(wait) = &mut group.initial_wait
        && wait.member_added
        && wait.remaining_ms != 0
    {
        wait.member_added = false;
        let delay_ms = cx.config.initial_rebalance_delay_ms.min(wait.remaining_ms);
        wait.remaining_ms = (wait.remaining_ms - wait.delay_ms).max(0);
        wait.delay_ms = delay_ms;
        cx.timers.set(join_key(group), cx.now.saturating_add(delay_ms));
        return;
    }

    complete_join(group, cx);
}

/// Ends the join phase. Dynamic members that did not join are removed, and the others form the next generation.
fn complete_join(group: &mut ClassicGroup, cx: &mut ClassicGroupContext<'_>) {
    cx.timers.cancel(&join_key(group));

    let absent_ids: Vec<String> = group
        .members
        .values()
        .filter(|member| member.awaiting_join.is_none() && member.group_instance_id.is_none())
        .map(|member| member.member_id.clone())
        .collect();
    for member_id in absent_ids {
        group.remove(&member_id);
        cx.cancel_session_timer(group, &member_id);
    }

    if !group.members.is_empty() && !group.elect_joined_leader() {
        // Only static members are left, and none has joined. Wait until they join or their sessions expire.
        group.initial_wait = None;
        return await_joins(group, cx);
    }

    group.initial_wait = None;
    group.generation_id = group.generation_id.wrapping_add(1);
    group.pending_sync.clear();

    if group.members.is_empty() {
        group.protocol_name = None;
        group.subscribed_topics = group.compute_subscribed_topics();
        group.transition(ClassicGroupState::Empty, cx.now);
        let record = GroupRecord::group(&group.group_id, group.snapshot(None));
        return cx.write(vec![record], GroupPostWriteActions::GroupEmptied);
    }

    group.protocol_name = group.select_protocol();
    group.subscribed_topics = group.compute_subscribed_topics();
    group.transition(ClassicGroupState::CompletingRebalance, cx.now);

    let ids: Vec<String> = group.members.keys().cloned().collect();
    for member_id in ids {
        let reply = join_reply(group, &member_id);
        if let Some(member) = group.members.get_mut(&member_id) {
            member.is_new = false;
            if let Some(token) = member.awaiting_join.take() {
                cx.reply(token, reply);
            }
        }
        cx.restart_session_timer(group, &member_id);
        group.pending_sync.insert(member_id);
    }

    cx.timers.set(sync_key(group), cx.now.saturating_add(group.rebalance_timeout_ms()));
}

/// Removes members that did not send SyncGroup in time.
pub(crate) fn on_sync_timeout(group: &mut ClassicGroup, cx: &mut ClassicGroupContext<'_>) {
    let awaits_sync = matches!(group.state, ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable);
    if !awaits_sync || group.pending_sync.is_empty() {
        return;
    }

    for member_id in std::mem::take(&mut group.pending_sync) {
        group.remove(&member_id);
        cx.cancel_session_timer(group, &member_id);
    }
    prepare_rebalance(group, cx);
}

/// Handles the expiry of a member's session, or of a pending member ID that was never used.
pub(crate) fn on_session_timeout(group: &mut ClassicGroup, cx: &mut ClassicGroupContext<'_>, member_id: &str) {
    if group.pending_join.contains(member_id) {
        group.remove(member_id);
        return complete_if_all_joined(group, cx);
    }
    if group.members.get(member_id).is_none_or(ClassicGroupMember::is_exempt_from_session_timeout) {
        return;
    }

    remove_member(group, cx, member_id);
    match group.state {
        ClassicGroupState::Stable | ClassicGroupState::CompletingRebalance => prepare_rebalance(group, cx),
        ClassicGroupState::PreparingRebalance if group.has_all_joined() => complete_join(group, cx),
        _ => {}
    }
}

/// Removes a member, and fails its waiting requests with UNKNOWN_MEMBER_ID.
pub(super) fn remove_member(group: &mut ClassicGroup, cx: &mut ClassicGroupContext<'_>, member_id: &str) {
    cx.cancel_session_timer(group, member_id);
    let Some(member) = group.remove(member_id) else { return };
    if let Some(token) = member.awaiting_join {
        cx.reply(token, JoinGroupReply::error("", ErrorCode::UNKNOWN_MEMBER_ID));
    }
    if let Some(token) = member.awaiting_sync {
        cx.reply(token, SyncGroupReply::error(ErrorCode::UNKNOWN_MEMBER_ID));
    }
}

/// Marks the group dead when the coordinator moves, and fails all waiting requests with NOT_COORDINATOR so that the
/// clients find the new coordinator.
pub(crate) fn unload(group: &mut ClassicGroup, cx: &mut ClassicGroupContext<'_>) {
    group.transition(ClassicGroupState::Dead, cx.now);
    fail_waiting_requests(group, cx, ErrorCode::NOT_COORDINATOR);
}

/// Fails all waiting JoinGroup and SyncGroup requests with `error`.
pub(crate) fn fail_waiting_requests(group: &mut ClassicGroup, cx: &mut ClassicGroupContext<'_>, error: ErrorCode) {
    for member in group.members.values_mut() {
        if let Some(token) = member.awaiting_join.take() {
            let reply = JoinGroupReply::error(&member.member_id, error);
            cx.result.reply(token, reply);
        }
        if let Some(token) = member.awaiting_sync.take() {
            cx.result.reply(token, SyncGroupReply::error(error));
        }
    }
}
