//! Keeps a rebalance from waiting for the session timeout of a member whose process has died.
//!
//! The operating system closes a dead process's connections, whereas Strandline's consumer reconnects immediately. A
//! member is therefore removed from its classic group if all of these hold:
//!
//! | condition | reason |
//! |---|---|
//! | it has had no connection for [`RECONNECT_GRACE`] | a live member has reconnected by then |
//! | it is a Strandline client | other clients reconnect only for their next heartbeat |
//! | it is not static, and has the default session timeout | those settings ask the group to wait |
//! | another member is waiting to join | otherwise the group keeps working, and the member may return |

use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_coordinator::groups::classic::leave::{ClassicLeaveRequest, LeavingMember};

use super::GroupCoordinator;
use crate::Connection;

/// How long a member may be without a connection.
const RECONNECT_GRACE: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The default of the client's `session.timeout.ms`.
const DEFAULT_SESSION_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct MemberKey {
    group_id: String,
    member_id: String,
}

/// The connections of group members, as a state machine without I/O. Times are monotonic.
#[derive(Debug, Default)]
struct MemberConnectionState {
    members_by_connection: HashMap<u64, MemberKey>,
    connection_counts: HashMap<MemberKey, usize>,
    /// The members without a connection, and when each lost its last one, oldest first.
    disconnected: VecDeque<(MemberKey, Duration)>,
}

impl MemberConnectionState {
    fn note_request(&mut self, connection_id: u64, group_id: &str, member_id: &str, now: Duration) {
        let known = self.members_by_connection.get(&connection_id);
        if known.is_some_and(|known| known.group_id == group_id && known.member_id == member_id) {
            return;
        }
        self.note_disconnect(connection_id, now);

        let member = MemberKey { group_id: group_id.to_owned(), member_id: member_id.to_owned() };
        self.disconnected.retain(|(other, _)| *other != member);
        *self.connection_counts.entry(member.clone()).or_default() += 1;
        self.members_by_connection.insert(connection_id, member);
    }

    fn note_disconnect(&mut self, connection_id: u64, now: Duration) {
        let Some(member) = self.members_by_connection.remove(&connection_id) else { return };
        let Some(count) = self.connection_counts.get_mut(&member) else { return };
        *count -= 1;
        if *count > 0 {
            return;
        }

        self.connection_counts.remove(&member);
        while self.disconnected.front().is_some_and(|(_, since)| *since + DEFAULT_SESSION_TIMEOUT < now) {
            self.disconnected.pop_front();
        }
        self.disconnected.push_back((member, now));
    }

    /// Removes and returns a member of the group that has not reconnected in time.
    fn take_overdue(&mut self, group_id: &str, now: Duration) -> Option<String> {
        let is_overdue =
            |(member, since): &(MemberKey, Duration)| member.group_id == group_id && *since + RECONNECT_GRACE <= now;
        let index = self.disconnected.iter().position(is_overdue)?;
        self.disconnected.remove(index).map(|(member, _)| member.member_id)
    }
}

/// Tracks which group members are connected to this broker.
#[derive(Debug, Default)]
pub(super) struct MemberConnections(Mutex<MemberConnectionState>);

impl GroupCoordinator {
    /// Records that a member uses this connection.
    pub(crate) fn note_member_request(&self, connection: &Connection, group_id: &str, member_id: &str) {
        if connection.is_strandline_client() && !member_id.is_empty() {
            let now = self.metadata.node.socket_clock.monotonic();
            self.member_connections.0.lock().note_request(connection.id, group_id, member_id, now);
        }
    }

    pub(crate) fn handle_disconnect(&self, connection_id: u64) {
        let now = self.metadata.node.socket_clock.monotonic();
        self.member_connections.0.lock().note_disconnect(connection_id, now);
    }

    /// Removes a group's dead members until the future is dropped. Run it while a JoinGroup request waits.
    pub(crate) async fn remove_disconnected_members(&self, group_id: &str) -> Infallible {
        let clock = &self.metadata.node.socket_clock;
        loop {
            let overdue = self.member_connections.0.lock().take_overdue(group_id, clock.monotonic());
            match overdue {
                Some(member_id) => self.remove_disconnected_member(group_id, member_id).await,
                None => clock.sleep(CHECK_INTERVAL).await,
            }
        }
    }

    async fn remove_disconnected_member(&self, group_id: &str, member_id: String) {
        let is_removable = self.read(group_id, |shard| {
            let member = shard.group(group_id).and_then(|group| group.members().get(&member_id));
            member.is_some_and(|member| {
                let session_timeout = Duration::from_millis(member.session_timeout_ms.unsigned_abs().into());
                member.group_instance_id.is_none() && session_timeout == DEFAULT_SESSION_TIMEOUT
            })
        });
        if is_removable.await != Ok(true) {
            return;
        }

        tracing::info!(group = group_id, member = member_id, "removing a group member that has disconnected");
        let members = vec![LeavingMember { member_id, group_instance_id: None, reason: None }];
        let leave = ClassicLeaveRequest { group_id: group_id.to_owned(), members };
        if let Err(code) = self.send_request(group_id, |shard, token, now| shard.leave(token, leave, now)).await {
            tracing::debug!(group = group_id, %code, "could not remove the member, whose session will expire");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_overdue_a_second_after_its_last_connection_closes_unless_it_reconnects() {
        let at = Duration::from_millis;
        let mut state = MemberConnectionState::default();
        for (connection_id, member_id) in [(1, "dead"), (2, "dead"), (3, "returning")] {
            state.note_request(connection_id, "g", member_id, at(0));
        }

        state.note_disconnect(1, at(0));
        state.note_disconnect(3, at(0));
        state.note_request(4, "g", "returning", at(100));
        state.note_disconnect(2, at(5_000));

        assert_eq!(state.take_overdue("g", at(5_999)), None);
        assert_eq!(state.take_overdue("other", at(6_000)), None);
        assert_eq!(state.take_overdue("g", at(6_000)).as_deref(), Some("dead"));
        assert_eq!(state.take_overdue("g", at(6_000)), None);
    }
}
