//! Checks the feature level that a request requires, before any other check.
//!
//! A request for a disabled feature is rejected with UNSUPPORTED_VERSION, either as a whole or for each group in it.

use strandline_metadata::plan::{self, GROUP_FEATURE, SHARE_FEATURE, STREAMS_FEATURE};
use strandline_protocol::{AnyMessage, ApiKey, ErrorCode};

use super::{DynApiHandlerOutcome, RequestContext, permissions};
use crate::metadata::ClusterMetadata;

/// Returns the feature that must be enabled for an API.
fn required_feature(api: ApiKey) -> Option<&'static str> {
    match api {
        ApiKey::ConsumerGroupHeartbeat | ApiKey::ConsumerGroupDescribe => Some(GROUP_FEATURE),
        ApiKey::StreamsGroupHeartbeat | ApiKey::StreamsGroupDescribe => Some(STREAMS_FEATURE),
        ApiKey::ShareGroupHeartbeat
        | ApiKey::ShareGroupDescribe
        | ApiKey::ShareFetch
        | ApiKey::ShareAcknowledge
        | ApiKey::DescribeShareGroupOffsets
        | ApiKey::AlterShareGroupOffsets
        | ApiKey::DeleteShareGroupOffsets => Some(SHARE_FEATURE),
        _ => None,
    }
}

/// Checks that the feature that a request requires is enabled.
///
/// # Errors
/// The complete error response, if the feature is disabled.
pub(super) fn check(
    context: &RequestContext,
    api: ApiKey,
    request: &mut dyn AnyMessage,
) -> Result<(), DynApiHandlerOutcome> {
    let is_disabled = |name| context.component::<ClusterMetadata>().read(|image| plan::served_level(image, name)) == 0;
    if required_feature(api).is_some_and(is_disabled) {
        return Err(permissions::refuse(context, api, request, ErrorCode::UNSUPPORTED_VERSION));
    }
    Ok(())
}
