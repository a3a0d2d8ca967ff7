//! CreateAcls (key 30): creates ACLs.
//!
//! Versions 1-3 are served.
//!   2  flexible     3  the resource type USER
//!
//! Rules
//!   without an authorizer   SECURITY_DISABLED for each entry
//!   independent             a rejected entry does not affect the others; all accepted entries are written together
//!   a duplicate             succeeds, and changes nothing
//!   other rules             in `metadata/plan/acls.rs`

use strandline_metadata::{ApiError, MetadataImage, plan};
use strandline_protocol::acl::{Acl, Operation, PatternType, Permission, ResourceKind};
use strandline_protocol::messages::create_acls::{
    AclCreation, AclCreationResult, CreateAclsRequest, CreateAclsResponse,
};
use strandline_protocol::{ErrorCode, Str};

use super::describe_acls::check_enabled;
use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext};
use crate::access::AccessControl;

pub(super) async fn handle(
    access: &AccessControl,
    _context: &RequestContext,
    request: CreateAclsRequest,
) -> ControllerHandlerResult<CreateAclsResponse> {
    let validate = |creation: &AclCreation| {
        let acl = check_enabled(access).and_then(|()| read(creation))?;
        plan::check_acl(&acl).map(|()| acl)
    };
    let acls: Vec<Result<Acl, ApiError>> = request.creations.iter().map(validate).collect();

    let valid: Vec<Acl> = acls.iter().flatten().cloned().collect();
    let created = if valid.is_empty() {
        Ok(())
    } else {
        let decide = move |image: &MetadataImage| Ok(((), plan::create_acls(image, &valid)));
        access.metadata.change_for_client(decide).await?
    };

    let results = acls.into_iter().map(|acl| match acl.and(created.clone()) {
        Ok(()) => AclCreationResult::default(),
        Err(refusal) => AclCreationResult { error_code: refusal.code, error_message: Some(Str::from(refusal.message)) },
    });
    Ok(ApiHandlerOutcome::Reply(CreateAclsResponse { results: results.collect(), ..Default::default() }))
}

fn read(creation: &AclCreation) -> Result<Acl, ApiError> {
    fn known<T>(value: Option<T>, code: i8, what: &str) -> Result<T, ApiError> {
        value.ok_or_else(|| {
            let message = format!("{what} of the new entry is {code}: it must be a single known value");
            ApiError::new(ErrorCode::INVALID_REQUEST, message)
        })
    }

    let AclCreation { resource_type, resource_pattern_type, operation, permission_type, .. } = *creation;
    Ok(Acl {
        kind: known(ResourceKind::from_code(resource_type), resource_type, "the resource type")?,
        name: creation.resource_name.to_string(),
        pattern: known(PatternType::from_code(resource_pattern_type), resource_pattern_type, "the pattern type")?,
        principal: creation.principal.parse().map_err(|error: strandline_common::principal::InvalidPrincipal| {
            ApiError::new(ErrorCode::INVALID_REQUEST, error.to_string())
        })?,
        host: creation.host.to_string(),
        operation: known(Operation::from_code(operation), operation, "the operation")?,
        permission: known(Permission::from_code(permission_type), permission_type, "the permission")?,
    })
}
