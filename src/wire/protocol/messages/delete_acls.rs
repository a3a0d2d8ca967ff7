//! DeleteAcls (key 31): deletes the ACLs that match the given filters.
//!
//! Versions 1-3.
//!
//! ```text
//!  1  (the oldest supported)     2  flexible     3  the resource type USER
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The filters.
    DeleteAclsRequest (request of DeleteAcls, answered by DeleteAclsResponse) {
        filters: Vec<DeleteAclsFilter>,
    }

    /// An ACL filter. The value 1 matches any resource type, pattern type, operation or permission.
    DeleteAclsFilter {
        resource_type_filter: i8,
        /// Null for any name.
        resource_name_filter: Option<Str>,
        pattern_type_filter: i8 = 3,
        /// Null for any principal.
        principal_filter: Option<Str>,
        /// Null for any address.
        host_filter: Option<Str>,
        operation: i8,
        permission_type: i8,
    }

    /// The result for each filter, in the order of the request.
    DeleteAclsResponse (response of DeleteAcls) {
        throttle_time_ms: i32,
        filter_results: Vec<DeleteAclsFilterResult>,
    }

    /// The result for one filter.
    DeleteAclsFilterResult {
        error_code: ErrorCode,
        error_message: Option<Str>,
        matching_acls: Vec<DeleteAclsMatchingAcl>,
    }

    /// A deleted entry.
    DeleteAclsMatchingAcl {
        error_code: ErrorCode,
        error_message: Option<Str>,
        resource_type: i8,
        resource_name: Str,
        pattern_type: i8 = 3,
        principal: Str,
        host: Str,
        operation: i8,
        permission_type: i8,
    }
}
