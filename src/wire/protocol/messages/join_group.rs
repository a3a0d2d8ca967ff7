//! JoinGroup (key 11): joins a classic group, or rejoins it for a rebalance. The response waits for all members.
//!
//! Versions 0-9.
//!
//! ```text
//!  1  a separate rebalance timeout        6  flexible
//!  2  throttle time                       7  protocol type and name in the response
//!  3  no change on the wire               8  the reason for joining (KIP-800)
//!  4  MEMBER_ID_REQUIRED (KIP-394)        9  the leader may skip the assignment (KIP-814)
//!  5  static members (KIP-345)
//! ```

use bytes::Bytes;

use crate::{ErrorCode, Str, message};

message! {
    /// A member's request to join a group.
    JoinGroupRequest (request of JoinGroup, answered by JoinGroupResponse) {
        group_id: Str,
        /// The time without a heartbeat after which the member is removed, in milliseconds.
        session_timeout_ms: i32,
        /// The time for the member to rejoin, in milliseconds; -1 means the session timeout.
        rebalance_timeout_ms: i32      [1+] ignorable = -1,
        /// Empty for a member that has no id yet.
        member_id: Str,
        /// The `group.instance.id` of a static member.
        group_instance_id: Option<Str> [5+],
        /// `consumer` for consumers.
        protocol_type: Str,
        /// The assignors that the member supports, in order of preference.
        protocols: Vec<JoinGroupRequestProtocol>,
        reason: Option<Str>            [8+] ignorable,
    }

    /// An assignor and the member's metadata for it.
    JoinGroupRequestProtocol {
        name: Str,
        metadata: Bytes,
    }

    /// The group's new generation.
    JoinGroupResponse (response of JoinGroup) {
        throttle_time_ms: i32      [2+] ignorable,
        error_code: ErrorCode,
        generation_id: i32         = -1,
        protocol_type: Option<Str> [7+] ignorable,
        protocol_name: Option<Str> [0+] null [7+],
        /// The member that must compute the assignment.
        leader: Str,
        skip_assignment: bool      [9+],
        member_id: Str,
        /// All members; for the leader only.
        members: Vec<JoinGroupResponseMember>,
    }

    /// A member and its protocol metadata, as sent to the group leader.
    JoinGroupResponseMember {
        member_id: Str,
        group_instance_id: Option<Str> [5+] ignorable,
        metadata: Bytes,
    }
}
