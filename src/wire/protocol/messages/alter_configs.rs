//! AlterConfigs (key 33): replaces all configs of a resource. Omitted keys revert to their defaults.
//!
//! Versions 0-2. Version 1 has no wire changes, and version 2 is flexible. Prefer IncrementalAlterConfigs.

use crate::{ErrorCode, Str, message};

message! {
    /// The resources to change.
    AlterConfigsRequest (request of AlterConfigs, answered by AlterConfigsResponse) {
        resources: Vec<AlterConfigsResource>,
        /// Whether to validate the request without applying it.
        validate_only: bool,
    }

    /// One resource and all its configs.
    AlterConfigsResource {
        /// 2 = topic, 4 = broker, 8 = broker loggers, 16 = client metrics, 32 = group.
        resource_type: i8,
        resource_name: Str,
        configs: Vec<AlterableConfig>,
    }

    /// One config.
    AlterableConfig {
        name: Str,
        value: Option<Str>,
    }

    /// The result for each resource.
    AlterConfigsResponse (response of AlterConfigs) {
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
