//! AlterConfigs (key 33): replaces all configs of a topic, broker or group. Keys that the request omits revert to their
//! defaults.
//!
//! Versions 0-2 are served; 2 is flexible. Deprecated: IncrementalAlterConfigs (key 44) changes single keys instead.

use strandline_metadata::ApiError;
use strandline_metadata::image::ResourceConfigMap;
use strandline_protocol::messages::alter_configs::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResourceResponse, AlterConfigsResponse,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext, config_references};
use crate::metadata::{ClusterMetadata, MetadataChangeResult};

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    request: AlterConfigsRequest,
) -> ControllerHandlerResult<AlterConfigsResponse> {
    let mut responses = Vec::with_capacity(request.resources.len());
    for resource in request.resources {
        let (code, message) = match replace(metadata, context, &resource, request.validate_only).await? {
            Ok(()) => (ErrorCode::NONE, None),
            Err(refusal) => (refusal.code, Some(Str::from(refusal.message))),
        };
        responses.push(AlterConfigsResourceResponse {
            error_code: code,
            error_message: message,
            resource_type: resource.resource_type,
            resource_name: resource.resource_name,
        });
    }
    Ok(ApiHandlerOutcome::Reply(AlterConfigsResponse { responses, ..Default::default() }))
}

async fn replace(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    resource: &AlterConfigsResource,
    validate_only: bool,
) -> MetadataChangeResult<()> {
    match requested_configs(context, resource) {
        Ok(wanted) => {
            metadata.replace_configs((resource.resource_type, &resource.resource_name), wanted, validate_only).await
        }
        Err(refusal) => Ok(Err(refusal)),
    }
}

fn requested_configs(context: &RequestContext, resource: &AlterConfigsResource) -> Result<ResourceConfigMap, ApiError> {
    let mut wanted = ResourceConfigMap::new();
    for config in &resource.configs {
        config_references::authorize_change(context, &config.name, config.value.as_deref())?;
        let Some(value) = &config.value else {
            let message = format!("{} of '{}' has no value", config.name, resource.resource_name);
            return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
        };
        wanted.insert(config.name.to_string(), value.to_string());
    }
    Ok(wanted)
}
