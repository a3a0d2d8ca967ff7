//! Classic groups: JoinGroup, SyncGroup, Heartbeat, LeaveGroup, which Kafka clients have used since 0.9.
//!
//! ```text
//!            a member joins
//!   Empty ------------------> PreparingRebalance <--------------------------+
//!     ^                         |            |                              |
//!     |  no members left        |            | all joined, or timeout       | a member joins, leaves, fails,
//!     +-------------------------+            v                              | or changes its protocols
//!                                   CompletingRebalance --------------------+
//!                                            |                              |
//!                                            | the leader's assignment      |
//!                                            v  is in the log               |
//!                                          Stable --------------------------+
//! ```
//!
//! | file | content |
//! |---|---|
//! | [`group`] | the group's state, membership and protocol selection |
//! | [`member`] | a single member |
//! | [`join`], [`sync`], [`heartbeat`], [`leave`] | one module per request type |
//! | `rebalance` | the phases of a rebalance |
//!
//! The first member to join becomes the leader. The leader receives every member's metadata in its JoinGroup response,
//! and sends the whole group's assignment with SyncGroup. The coordinator treats both as opaque bytes, except that it
//! reads the topics in consumer subscriptions, because offsets of subscribed topics do not expire.

pub mod group;
pub mod heartbeat;
pub mod join;
pub mod leave;
pub mod member;
pub(crate) mod rebalance;
pub mod sync;

use strandline_common::ids::Timestamp;

use super::super::machine::TypedPendingRequestId;
use super::super::result::{GroupCoordinatorResult, GroupPostWriteActions, PendingGroupWrites, Reply};
use super::super::shard::GroupCoordinatorConfig;
use super::super::timers::{CoordinatorTimerKey, CoordinatorTimers};
use crate::records::GroupRecord;
use group::ClassicGroup;

/// How long a new member's JoinGroup request may wait. The member cannot send heartbeats yet, so its client may be
/// gone.
const NEW_MEMBER_JOIN_TIMEOUT_MS: i64 = 5 * 60 * 1000;

/// Everything that a state transition needs besides the group itself.
pub(crate) struct ClassicGroupContext<'a> {
    pub(crate) config: &'a GroupCoordinatorConfig,
    pub(crate) timers: &'a mut CoordinatorTimers,
    pub(crate) writes: &'a mut PendingGroupWrites,
    pub(crate) result: &'a mut GroupCoordinatorResult,
    pub(crate) now: Timestamp,
}

impl ClassicGroupContext<'_> {
    fn reply<T: Into<Reply>>(&mut self, token: TypedPendingRequestId<T>, reply: T) {
        self.result.reply(token, reply);
    }

    fn write(&mut self, records: Vec<GroupRecord>, after: GroupPostWriteActions) {
        self.writes.begin_write(self.result, records, after);
    }

    /// Restarts a member's session timeout.
    pub(crate) fn restart_session_timer(&mut self, group: &ClassicGroup, member_id: &str) {
        if let Some(member) = group.members.get(member_id) {
            self.set_session_timer(group, member_id, i64::from(member.session_timeout_ms));
        }
    }

    fn set_session_timer(&mut self, group: &ClassicGroup, member_id: &str, timeout_ms: i64) {
        self.timers.set(session_key(group, member_id), self.now.saturating_add(timeout_ms));
    }

    fn cancel_session_timer(&mut self, group: &ClassicGroup, member_id: &str) {
        self.timers.cancel(&session_key(group, member_id));
    }
}

fn session_key(group: &ClassicGroup, member_id: &str) -> CoordinatorTimerKey {
    CoordinatorTimerKey::Session { group_id: group.group_id.clone(), member_id: member_id.to_owned() }
}

fn join_key(group: &ClassicGroup) -> CoordinatorTimerKey {
    CoordinatorTimerKey::Join { group_id: group.group_id.clone() }
}

fn sync_key(group: &ClassicGroup) -> CoordinatorTimerKey {
    CoordinatorTimerKey::Sync { group_id: group.group_id.clone() }
}
