//! IncrementalAlterConfigs (key 44): changes individual configs of a resource (KIP-339).
//!
//! Versions 0-1; 1 is flexible.

use crate::{ErrorCode, Str, message};

message! {
    /// The resources to change.
    IncrementalAlterConfigsRequest (request of IncrementalAlterConfigs, answered by IncrementalAlterConfigsResponse) {
        resources: Vec<AlterConfigsResource>,
        /// Whether to validate the request without applying it.
        validate_only: bool,
    }

    /// One resource and the changes.
    AlterConfigsResource {
        /// 2 = topic, 4 = broker, 8 = broker loggers, 16 = client metrics, 32 = group.
        resource_type: i8,
        resource_name: Str,
        configs: Vec<AlterableConfig>,
    }

    /// One change.
    AlterableConfig {
        name: Str,
        /// 0 sets, 1 resets to the default, 2 appends to a list, 3 removes from a list.
        config_operation: i8,
        value: Option<Str>,
    }

    /// The result for each resource.
    IncrementalAlterConfigsResponse (response of IncrementalAlterConfigs) {
        throttle_time_ms: i32,
        responses: Vec<AlterConfigsResourceResponse>,
    }

    /// The result for one resource.
    AlterConfigsResourceResponse {
        error_code: ErrorCode,
        error_message: Option<Str>,
        resource_type: i8,
        resource_name: Str,
    }
}
