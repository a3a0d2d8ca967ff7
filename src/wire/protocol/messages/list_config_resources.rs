//! ListConfigResources (key 74): the resources that have configs.
//!
//! Versions 0-1. Version 0 lists only client metrics resources, and version 1 supports all resource types (KIP-1142).

use crate::{ErrorCode, Str, message};

message! {
    /// The types of resources to list.
    ListConfigResourcesRequest (request of ListConfigResources, answered by ListConfigResourcesResponse) {
        /// 2 = topic, 4 = broker, 8 = broker loggers, 16 = client metrics, 32 = group. An empty list means all types.
        resource_types: Vec<i8> [1+],
    }

    /// The resources.
    ListConfigResourcesResponse (response of ListConfigResources) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        config_resources: Vec<ConfigResource>,
    }

    /// One resource.
    ConfigResource {
        resource_name: Str,
        resource_type: i8 [1+] ignorable = 16,
    }
}
