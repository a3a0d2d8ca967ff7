//! CreateAcls (key 30): creates ACLs.
//!
//! Versions 1-3.
//!
//! ```text
//!  1  (the oldest supported)     2  flexible     3  the resource type USER
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The entries to create.
    CreateAclsRequest (request of CreateAcls, answered by CreateAclsResponse) {
        creations: Vec<AclCreation>,
    }

    /// An entry to create.
    AclCreation {
        resource_type: i8,
        resource_name: Str,
        resource_pattern_type: i8 = 3,
        principal: Str,
        host: Str,
        operation: i8,
        permission_type: i8,
    }

    /// The result for each entry, in the order of the request.
    CreateAclsResponse (response of CreateAcls) {
        throttle_time_ms: i32,
        results: Vec<AclCreationResult>,
    }

    /// The result for one entry.
    AclCreationResult {
        error_code: ErrorCode,
        error_message: Option<Str>,
    }
}
