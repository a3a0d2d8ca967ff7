//! DescribeAcls (key 29): returns the ACLs that match a filter.
//!
//! Versions 1-3.
//!
//! ```text
//!  1  (the oldest supported)     2  flexible     3  the resource type USER
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// An ACL filter. The value 1 matches any resource type, pattern type, operation or permission.
    DescribeAclsRequest (request of DescribeAcls, answered by DescribeAclsResponse) {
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

    /// The entries, by resource.
    DescribeAclsResponse (response of DescribeAcls) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        resources: Vec<DescribeAclsResource>,
    }

    /// A resource and its matching ACL entries.
    DescribeAclsResource {
        resource_type: i8,
        resource_name: Str,
        pattern_type: i8 = 3,
        acls: Vec<AclDescription>,
    }

    /// An entry of a resource.
    AclDescription {
        principal: Str,
        host: Str,
        operation: i8,
        permission_type: i8,
    }
}
