//! ListGroups (key 16): the groups that this broker coordinates.
//!
//! Versions 0-5.
//!
//! ```text
//!  1  throttle time           3  flexible                        5  filter by group type (KIP-848)
//!  2  no change on the wire   4  filter by group state (KIP-518)
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// Filters for the groups to list.
    ListGroupsRequest (request of ListGroups, answered by ListGroupsResponse) {
        /// The states; empty for all.
        states_filter: Vec<Str> [4+],
        /// The types (`classic`, `consumer`, ...); empty for all.
        types_filter: Vec<Str>  [5+],
        /// Strandline extension: whether to report how long each group has been idle.
        includes_idle_time: bool [3+] tag 10000 ignorable,
    }

    /// The groups.
    ListGroupsResponse (response of ListGroups) {
        throttle_time_ms: i32 [1+] ignorable,
        error_code: ErrorCode,
        groups: Vec<ListedGroup>,
    }

    /// One group.
    ListedGroup {
        group_id: Str,
        protocol_type: Str,
        group_state: Str [4+] ignorable,
        group_type: Str  [5+] ignorable,
        /// Strandline extension: the milliseconds since the group last had a member or committed an offset. 0 if it has
        /// members or no offsets, and -1 if the broker does not report it.
        idle_ms: i64     [3+] tag 10000 ignorable = -1,
    }
}
