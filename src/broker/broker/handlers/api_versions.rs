//! ApiVersions (key 18): returns the APIs that this broker serves, and the finalized features of the cluster.
//!
//! Versions 0-5 are served. An unknown version gets a version 0 response with UNSUPPORTED_VERSION and this API's
//! supported version range, so that a newer client can retry. The response header is always version 0, because the
//! client does not know the supported versions yet.
//!   3  flexible: the client's software name and version; features     4  features with a minimum of 0
//!
//!   5  the cluster id and node id that the client expects
//!
//! Rules
//!   the expected cluster id and node id are optional, but must be sent together. A mismatch gets REBOOTSTRAP_REQUIRED
//!   the list is built from the API table, so it contains exactly the served APIs. Broker-to-controller APIs are listed
//!   only on a controller listener, and broker-only APIs only on client listeners
//!   the client telemetry APIs are listed only if a subscription exists, because librdkafka logs that it uses them

use strandline_metadata::{ResourceType, plan};
use strandline_protocol::messages::api_versions::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use strandline_protocol::{ApiKey, ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::Listener;
use crate::connection::ClientSoftware;
use crate::metadata::ClusterMetadata;

/// The client telemetry APIs.
const TELEMETRY: [ApiKey; 2] = [ApiKey::GetTelemetrySubscriptions, ApiKey::PushTelemetry];

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    request: ApiVersionsRequest,
) -> ApiHandlerOutcome<ApiVersionsResponse> {
    let refuse = |error_code| ApiHandlerOutcome::Reply(ApiVersionsResponse { error_code, ..Default::default() });
    if context.version >= 3 {
        if !is_software_name(&request.client_software_name) || !is_software_name(&request.client_software_version) {
            return refuse(ErrorCode::INVALID_REQUEST);
        }
        // Ignore repeated requests: a connection's client library does not change.
        let software = ClientSoftware { name: request.client_software_name, version: request.client_software_version };
        let _ = context.connection.client_software.set(software);
    }

    let node = &metadata.node;
    // A client may name the cluster and the node that it expects to reach, but must name both or neither.
    match request.cluster_id {
        None if request.node_id == -1 => {}
        Some(cluster_id) if request.node_id != -1 => {
            if cluster_id != node.cluster_id || request.node_id != node.id {
                return refuse(ErrorCode::REBOOTSTRAP_REQUIRED);
            }
        }
        _ => return refuse(ErrorCode::INVALID_REQUEST),
    }

    let (supported, finalized): (Vec<_>, Vec<_>) = metadata.read(|image| {
        let supported = plan::supported_features(image).into_iter().map(|feature| SupportedFeatureKey {
            name: Str::from(feature.name),
            min_version: feature.min_level,
            max_version: feature.max_level,
        });
        // Clients before version 4 reject a minimum of 0.
        let supported = supported.filter(|feature| feature.min_version > 0 || context.version >= 4);
        let finalized = image.features().iter().map(|(name, level)| FinalizedFeatureKey {
            name: Str::from(name.as_str()),
            max_version_level: *level,
            min_version_level: *level,
        });
        (supported.collect(), finalized.collect())
    });

    let mut api_keys = served_versions(context.connection.listener);
    // Without a subscription, hide the telemetry APIs, because librdkafka would log that it uses them.
    if metadata.read(|image| image.resources_with_configs(ResourceType::ClientMetrics).next().is_none()) {
        api_keys.retain(|api| !TELEMETRY.iter().any(|key| key.spec().key == api.api_key));
    }

    ApiHandlerOutcome::Reply(ApiVersionsResponse {
        api_keys,
        supported_features: supported,
        finalized_features: finalized,
        // Clients treat features with a higher epoch as newer.
        finalized_features_epoch: metadata.controller.last_applied(),
        ..Default::default()
    })
}

/// Returns the response to an unknown version of ApiVersions. It has version 0 and lists only ApiVersions itself.
pub(super) fn unsupported_version_response(listener: Listener) -> ApiVersionsResponse {
    let mut api_keys = served_versions(listener);
    api_keys.retain(|version| version.api_key == ApiKey::ApiVersions.spec().key);
    ApiVersionsResponse { error_code: ErrorCode::UNSUPPORTED_VERSION, api_keys, ..Default::default() }
}

fn served_versions(listener: Listener) -> Vec<ApiVersion> {
    let keys = ApiKey::ALL
        .iter()
        .filter(|key| match listener {
            Listener::Controller => super::is_for_controllers(**key),
            Listener::Client => !key.is_internal(),
        })
        .map(|key| {
            let versions = key.spec().advertised;
            ApiVersion { api_key: key.spec().key, min_version: versions.min, max_version: versions.max }
        });
    keys.collect()
}

/// Applies Kafka's rule: only letters, digits, '-' and '.', starting and ending with a letter or digit.
fn is_software_name(name: &str) -> bool {
    let alphanumeric = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    alphanumeric(name.chars().next())
        && alphanumeric(name.chars().next_back())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '.'))
}
