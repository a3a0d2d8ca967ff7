//! UpdateFeatures (key 57): changes the levels of the cluster's features.
//!
//! Versions 0-2 are served.
//!   1  safe and unsafe downgrades; validate only        2  no per-feature results
//!
//! Rules
//!   atomic         one rejected feature fails the whole request with INVALID_UPDATE_VERSION, and no per-feature
//!                  results are returned
//!   version 0      can only upgrade: as in Apache Kafka, its `allow_downgrade` has no effect
//!   other rules    in `metadata/plan/features.rs`

use strandline_metadata::plan::{FeatureUpdate, UpgradeType};
use strandline_protocol::messages::update_features::{
    FeatureUpdateKey, UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext};
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    request: UpdateFeaturesRequest,
) -> ControllerHandlerResult<UpdateFeaturesResponse> {
    let updates = request.feature_updates.iter().map(|update| FeatureUpdate {
        name: update.feature.to_string(),
        level: update.max_version_level,
        upgrade_type: UpgradeType::from_code(update.upgrade_type),
    });
    let updates: Vec<FeatureUpdate> = updates.collect();
    let updated = metadata.update_features(updates, request.validate_only).await?;

    Ok(ApiHandlerOutcome::Reply(match updated {
        Ok(()) => {
            let result = |update: &FeatureUpdateKey| UpdatableFeatureResult {
                feature: update.feature.clone(),
                error_code: ErrorCode::NONE,
                // Apache Kafka uses this text.
                error_message: Some(Str::from_static("NONE")),
            };
            // Since version 2, the response has no per-feature results.
            let results =
                if context.version < 2 { request.feature_updates.iter().map(result).collect() } else { Vec::new() };
            UpdateFeaturesResponse { results, ..Default::default() }
        }
        Err(refusal) => {
            let message = format!(
                "The update failed for all features since the following feature had an error: {}",
                refusal.message
            );
            UpdateFeaturesResponse {
                error_code: refusal.code,
                error_message: Some(Str::from(message)),
                ..Default::default()
            }
        }
    }))
}
