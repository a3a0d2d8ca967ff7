//! LeaveGroup (key 13): members leave a classic group.
//!
//! Versions 0-5.
//!
//! ```text
//!  1  throttle time           3  several members at once, static ones too (KIP-345)
//!  2  no change on the wire   4  flexible                  5  the reason for leaving (KIP-800)
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The members that leave: one, or from version 3 on any number.
    LeaveGroupRequest (request of LeaveGroup, answered by LeaveGroupResponse) {
        group_id: Str,
        member_id: Str               [0-2],
        members: Vec<MemberIdentity> [3+],
    }

    /// A member that leaves, by its id or by the `group.instance.id` of a static member.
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
