//! Ends a group member's session immediately, for tests. The member leaves as if it had sent the request itself, so the
//! group rebalances as it would after a timeout, without advancing a clock.

use futures_util::future::BoxFuture;
use strandline_coordinator::GroupCoordinatorShard;
use strandline_coordinator::groups::classic::leave::{ClassicLeaveRequest, LeavingMember};
use strandline_coordinator::groups::share::heartbeat::ShareHeartbeat;
use strandline_coordinator::groups::streams::heartbeat::StreamsHeartbeat;
use strandline_protocol::ErrorCode;

use crate::Broker;
use crate::coordinators::GroupCoordinator;

/// The member epoch of a heartbeat that leaves the group.
const LEAVE_GROUP_EPOCH: i32 = -1;

impl Broker {
    /// Removes a member from its group if this broker is the coordinator, and releases the records that the member has
    /// acquired on this broker. Returns NONE, NOT_COORDINATOR, UNKNOWN_MEMBER_ID, or the reason why the coordinator is
    /// unavailable.
    pub fn end_session<'a>(&'a self, group_id: &'a str, member_id: &'a str) -> BoxFuture<'a, ErrorCode> {
        Box::pin(async move {
            let removed = remove(&self.coordinators.groups, group_id, member_id).await;
            self.shares.release(group_id, member_id);
            removed.err().unwrap_or(ErrorCode::NONE)
        })
    }
}

/// Removes a member from a group of any type, by sending the request with which the member itself would leave.
async fn remove(groups: &GroupCoordinator, id: &str, member_id: &str) -> Result<(), ErrorCode> {
    let is_share_or_streams =
        |shard: &GroupCoordinatorShard| (shard.share_group(id).is_some(), shard.streams_group(id).is_some());
    let group_id = id.to_owned();
    let member_id = member_id.to_owned();

    match groups.read(id, is_share_or_streams).await? {
        (true, _) => {
            let leave = ShareHeartbeat { group_id, member_id, epoch: LEAVE_GROUP_EPOCH, ..Default::default() };
            let reply = groups.send_request(id, |shard, token, now| {
                groups.metadata.read(|image| shard.share_heartbeat(token, leave, image, now))
            });
            reply.await?.0.map(drop).map_err(|error| error.code)
        }
        (_, true) => {
            let leave = StreamsHeartbeat { group_id, member_id, epoch: LEAVE_GROUP_EPOCH, ..Default::default() };
            let reply = groups.send_request(id, |shard, token, now| {
                groups.metadata.read(|image| shard.streams_heartbeat(token, &leave, image, now))
            });
            reply.await?.0.map(drop).map_err(|error| error.code)
        }
        // LeaveGroup removes the members of both classic groups and consumer groups.
        _ => {
            let members = vec![LeavingMember { member_id, group_instance_id: None, reason: None }];
            let leave = ClassicLeaveRequest { group_id, members };
            let reply = groups.send_request(id, |shard, token, now| shard.leave(token, leave, now)).await?;
            reply.members.first().map_or(reply.error, |member| member.error).ok()
        }
    }
}
