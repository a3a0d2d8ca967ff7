//! Checks the permissions that a request requires, before its handler runs.
//!
//! Each row of the API table declares the required permissions. Unauthorized items are removed from the request and
//! rejected, and the handler receives the rest. If everything is denied, the handler is not called.
//!
//! ```text
//! denied on the cluster, a group or a transactional id    the whole request is rejected
//! denied on listed groups, topics or config resources     those items are rejected, and come last in the response
//! ```
//! A produce request with acks=0 has no response: the allowed part is written, and then the connection is closed.
//! Permissions that depend on more than the request are checked by the handlers, with [`RequestContext::authorize`].
//! Without an authorizer, nothing is checked and the request is not inspected.

use strandline_protocol::acl::ResourceKind;
use strandline_protocol::api::{RequiredAclResource, RequiredPermission};
use strandline_protocol::error_response::{self, RequestedResourceId};
use strandline_protocol::messages::new_response;
use strandline_protocol::{AnyMessage, ApiKey, ErrorCode};

use super::{ApiHandlerOutcome, DynApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::metadata::ClusterMetadata;

/// The reason for closing the connection of an unauthorized acks=0 producer.
const UNAUTHORIZED: &str = "a produce request with acks=0 is not authorized";

/// Removes the unauthorized items from `request`. Returns the error response for the removed items, if any.
///
/// # Errors
/// The complete error response, if the whole request is denied.
pub(super) fn check(
    context: &RequestContext,
    api: ApiKey,
    request: &mut dyn AnyMessage,
) -> Result<Option<Box<dyn AnyMessage>>, DynApiHandlerOutcome> {
    let mut denied: Option<Box<dyn AnyMessage>> = None;
    if context.allows_all() {
        return Ok(None);
    }

    for required in api.spec().required_permissions {
        // A permission on the cluster can replace the permissions on the individual resources.
        if required.cluster_alternative.is_some_and(|operation| context.may(operation, AuthorizerResource::CLUSTER)) {
            continue;
        }

        let part = match required.resource {
            RequiredAclResource::Cluster if context.authorize(required.operation, AuthorizerResource::CLUSTER) => {
                continue;
            }
            RequiredAclResource::Cluster => {
                return Err(refuse(context, api, request, ErrorCode::CLUSTER_AUTHORIZATION_FAILED));
            }
            RequiredAclResource::Group | RequiredAclResource::TransactionalId => {
                let (field, list, kind) = match required.resource {
                    RequiredAclResource::Group => ("group_id", "group", ResourceKind::Group),
                    _ => ("transactional_id", "transactional_id", ResourceKind::TransactionalId),
                };
                let code = refusal_code(kind);
                // A request names either one resource in a top-level field, or several in a list that `deny` filters.
                if let Some(name) = error_response::text(request, context.version, field)
                    && !context.authorize(required.operation, AuthorizerResource { kind, name: &name })
                {
                    return Err(refuse(context, api, request, code));
                }
                deny(context, api, request, list, code, &mut |item| {
                    item.name
                        .as_ref()
                        .is_none_or(|name| context.authorize(required.operation, AuthorizerResource { kind, name }))
                })
            }
            RequiredAclResource::Topic => {
                deny(context, api, request, "topic", ErrorCode::TOPIC_AUTHORIZATION_FAILED, &mut |item| {
                    let by_id = || {
                        let metadata = context.component::<ClusterMetadata>();
                        metadata.read(|image| image.topic_by_id(item.id?).map(|topic| topic.name.clone()))
                    };
                    // The handler reports an unknown id.
                    let name = item.name.as_ref().map(ToString::to_string).or_else(by_id);
                    name.is_none_or(|name| context.authorize(required.operation, AuthorizerResource::topic(&name)))
                })
            }
            RequiredAclResource::Config => deny_configs(context, api, request, *required),
        };

        let Some(AccessDeniedResponse { mut response, denies_whole_request }) = part else { continue };
        match &mut denied {
            Some(denied) => error_response::merge(&mut **denied, context.version, &mut *response),
            None => denied = Some(response),
        }
        if denies_whole_request {
            return Err(match denied {
                Some(response) if !has_no_response(api, request, context.version) => ApiHandlerOutcome::Reply(response),
                _ => ApiHandlerOutcome::Close(UNAUTHORIZED.to_owned()),
            });
        }
    }
    Ok(denied)
}

/// Merges the error response for the denied items into the handler's outcome.
pub(super) fn add(
    outcome: DynApiHandlerOutcome,
    version: i16,
    mut denied: Box<dyn AnyMessage>,
) -> DynApiHandlerOutcome {
    match outcome {
        ApiHandlerOutcome::Reply(mut response) => {
            error_response::merge(&mut *response, version, &mut *denied);
            ApiHandlerOutcome::Reply(response)
        }
        // The allowed part was written. Closing the connection is the only way to report the denied part.
        ApiHandlerOutcome::Nothing => ApiHandlerOutcome::Close(UNAUTHORIZED.to_owned()),
        outcome => outcome,
    }
}

/// The error response for the items that were removed from a request.
struct AccessDeniedResponse {
    response: Box<dyn AnyMessage>,
    /// Whether every item was removed.
    denies_whole_request: bool,
}

/// Removes the items that `allows` rejects from the list fields whose names start with `list`.
fn deny(
    context: &RequestContext,
    api: ApiKey,
    request: &mut dyn AnyMessage,
    list: &str,
    code: ErrorCode,
    allows: &mut dyn FnMut(&RequestedResourceId) -> bool,
) -> Option<AccessDeniedResponse> {
    let mut removed = error_response::remove(request, context.version, list, allows)?;
    let response = error_response::refuse_items(api, &mut *removed.request, context.version, code);
    let response = response.unwrap_or_else(|| new_response(api));
    Some(AccessDeniedResponse { response, denies_whole_request: removed.is_whole_request })
}

/// Like [`deny`], for the resources of a config request. Each resource's type determines the required permission.
fn deny_configs(
    context: &RequestContext,
    api: ApiKey,
    request: &mut dyn AnyMessage,
    need: RequiredPermission,
) -> Option<AccessDeniedResponse> {
    const TOPIC: i64 = 2;
    const GROUP: i64 = 32;

    let mut denied: Option<AccessDeniedResponse> = None;
    for kind in [ResourceKind::Topic, ResourceKind::Group, ResourceKind::Cluster] {
        let part = deny(context, api, request, "resources", refusal_code(kind), &mut |item| {
            let name = item.name.as_deref().unwrap_or_default();
            let resource = match item.kind {
                Some(TOPIC) => AuthorizerResource::topic(name),
                Some(GROUP) => AuthorizerResource::group(name),
                _ => AuthorizerResource::CLUSTER,
            };
            // Each pass checks one kind of resource and keeps the others, because each kind has its own error code.
            resource.kind != kind || context.authorize(need.operation, resource)
        });

        match (&mut denied, part) {
            (Some(denied), Some(mut part)) => {
                denied.denies_whole_request = part.denies_whole_request;
                error_response::merge(&mut *denied.response, context.version, &mut *part.response);
            }
            (None, part) => denied = part,
            (Some(_), None) => {}
        }
    }
    denied
}

/// Returns the outcome that rejects a whole request.
pub(super) fn refuse(
    context: &RequestContext,
    api: ApiKey,
    request: &mut dyn AnyMessage,
    code: ErrorCode,
) -> DynApiHandlerOutcome {
    if has_no_response(api, request, context.version) {
        return ApiHandlerOutcome::Close(format!("a Produce request with acks=0 was rejected: {code}"));
    }
    // A response that has no error field is sent empty (DescribeLogDirs before version 3).
    let refused = error_response::refuse_any(api, request, context.version, code);
    ApiHandlerOutcome::Reply(refused.unwrap_or_else(|| new_response(api)))
}

/// Returns whether a request has no response: a produce request with acks=0.
pub(super) fn has_no_response(api: ApiKey, request: &mut dyn AnyMessage, version: i16) -> bool {
    api == ApiKey::Produce && error_response::int(request, version, "acks") == Some(0)
}

/// Returns the error for a denied operation on a resource of this type.
fn refusal_code(kind: ResourceKind) -> ErrorCode {
    match kind {
        ResourceKind::Topic => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        ResourceKind::Group => ErrorCode::GROUP_AUTHORIZATION_FAILED,
        ResourceKind::TransactionalId => ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ResourceKind::Cluster => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        ResourceKind::DelegationToken | ResourceKind::User => ErrorCode::DELEGATION_TOKEN_AUTHORIZATION_FAILED,
    }
}
