//! UpdateFeatures (key 57): changes the levels of the cluster's features (KIP-584, KIP-778).
//!
//! Versions 0-2.
//!
//! ```text
//!  1  safe and unsafe downgrades; validate only        2  removes per-feature results
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The features and their new levels. Either all of them change, or none.
    UpdateFeaturesRequest (request of UpdateFeatures, answered by UpdateFeaturesResponse) {
        /// How long to wait for the update to complete, in milliseconds.
        timeout_ms: i32 [0+] = 60_000,
        feature_updates: Vec<FeatureUpdateKey>,
        validate_only: bool [1+],
    }

    /// One feature.
    FeatureUpdateKey {
        feature: Str,
        /// The new level; 0 disables the feature.
        max_version_level: i16,
        allow_downgrade: bool [0],
        /// 1 = upgrade only, 2 = also allow lossless downgrades, 3 = also allow lossy downgrades.
        upgrade_type: i8 [1+] = 1,
    }

    /// The result.
    UpdateFeaturesResponse (response of UpdateFeatures) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        results: Vec<UpdatableFeatureResult> [0-1] ignorable,
    }

    /// The result for one feature.
    UpdatableFeatureResult {
        feature: Str,
        error_code: ErrorCode,
        error_message: Option<Str>,
    }
}
