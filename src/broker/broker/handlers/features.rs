//! The feature levels that requests need, checked before anything else.
//!
//! A request of a disabled feature is refused with UNSUPPORTED_VERSION: as a whole, or for each group that it names.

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

/// Checks that the cluster serves a request.
///
/// # Errors
/// The whole response, if it does not.
pub(super) fn check(
    context: &RequestContext,
    api: ApiKey,
    request: &mut dyn AnyMessage,
) -> Result<(), DynApiHandlerOutcome> {
    let is_disabled = |name| context.part::<ClusterMetadata>().read(|image| plan::served_level(image, name)) == 0;
    match required_feature(api).is_some_and(is_disabled) {
        true => Err(permissions::refuse(context, api, request, ErrorCode::UNSUPPORTED_VERSION)),
        false => Ok(()),
    }
}
