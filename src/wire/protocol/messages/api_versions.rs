//! ApiVersions (key 18): returns the APIs and versions that a broker supports. The first request of most clients.
//!
//! Versions 0-5.
//!
//! ```text
//!  1  throttle time          3  flexible; the client's name and version (KIP-511), features (KIP-584)
//!  2  no change on the wire  4  supported features may start at version 0
//!                            5  the cluster ID and node ID that the client expects (KIP-1242)
//! ```
//!
//! The response header never has tagged fields. A request with an unknown version gets a version 0 response with
//! UNSUPPORTED_VERSION, because the client must be able to parse it before knowing the broker's versions.

use crate::{ErrorCode, Str, message};

message! {
    /// Requests the supported APIs.
    ApiVersionsRequest (request of ApiVersions, answered by ApiVersionsResponse) {
        client_software_name: Str    [3+] ignorable,
        client_software_version: Str [3+] ignorable,
        cluster_id: Option<Str>      [5+] ignorable,
        /// The node ID that the client expects to reach, or -1 if unknown.
        node_id: i32                 [5+] ignorable = -1,
    }

    /// The supported APIs and features.
    ApiVersionsResponse (response of ApiVersions) {
        error_code: ErrorCode,
        api_keys: Vec<ApiVersion>,
        throttle_time_ms: i32                        [1+] ignorable,
        supported_features: Vec<SupportedFeatureKey> [3+] tag 0 ignorable,
        /// Increases with each change of the finalized features; -1 if unknown.
        finalized_features_epoch: i64                [3+] tag 1 ignorable = -1,
        /// The features that are enabled in the whole cluster. Clients rely on them.
        finalized_features: Vec<FinalizedFeatureKey> [3+] tag 2 ignorable,
        zk_migration_ready: bool                     [3+] tag 3 ignorable,
    }

    /// One API and its versions, both ends inclusive.
    ApiVersion {
        api_key: i16,
        min_version: i16,
        max_version: i16,
    }

    /// A feature that this broker supports, and its levels.
    SupportedFeatureKey {
        name: Str,
        min_version: i16,
        max_version: i16,
    }

    /// A feature that is enabled in the cluster, and its levels.
    FinalizedFeatureKey {
        name: Str,
        max_version_level: i16,
        min_version_level: i16,
    }
}
