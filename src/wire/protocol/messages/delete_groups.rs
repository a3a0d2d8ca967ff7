//! DeleteGroups (key 42): deletes groups that have no members, with their offsets.
//!
//! Versions 0-3; 1 changed nothing on the wire, 2 is flexible, 3 adds the error message.

use crate::{ErrorCode, Str, message};

message! {
    /// The groups to delete.
    DeleteGroupsRequest (request of DeleteGroups, answered by DeleteGroupsResponse) {
        groups_names: Vec<Str>,
    }

    /// The result for each group.
    DeleteGroupsResponse (response of DeleteGroups) {
        throttle_time_ms: i32,
        results: Vec<DeletableGroupResult>,
    }

    /// The result for one group.
    DeletableGroupResult {
        group_id: Str,
        error_code: ErrorCode,
        error_message: Option<Str> [3+] ignorable,
    }
}
