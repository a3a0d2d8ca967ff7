//! LeaveGroup (key 13): removes members from a classic group.
//!
//! Versions 0-5.
//!
//! ```text
//!  1  throttle time           3  batched members, including static members (KIP-345)
//!  2  no change on the wire   4  flexible                  5  the reason for leaving (KIP-800)
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The member that is leaving or, since version 3, a batch of members.
    LeaveGroupRequest (request of LeaveGroup, answered by LeaveGroupResponse) {
        group_id: Str,
        member_id: Str               [0-2],
        members: Vec<MemberIdentity> [3+],
    }

    /// A leaving member, identified by its member ID or, if it is static, by its `group.instance.id`.
    MemberIdentity {
        member_id: Str,
        group_instance_id: Option<Str>,
        reason: Option<Str> [5+] ignorable,
    }

    /// The result for each member.
    LeaveGroupResponse (response of LeaveGroup) {
        throttle_time_ms: i32        [1+] ignorable,
        error_code: ErrorCode,
        members: Vec<MemberResponse> [3+],
    }

    /// The result for one member.
    MemberResponse {
        member_id: Str,
        group_instance_id: Option<Str>,
        error_code: ErrorCode,
    }
}
