//! DeleteAcls (key 31): deletes the ACLs that match the filters, and returns them.
//!
//! Versions 1-3 are served.
//!   2  flexible     3  the resource type USER
//!
//! Rules
//!   without an authorizer   SECURITY_DISABLED for each filter
//!   independent             a rejected filter does not affect the others; all deletions are written together

use strandline_metadata::{ApiError, MetadataImage, plan};
use strandline_protocol::Str;
use strandline_protocol::acl::{Acl, AclFilter};
use strandline_protocol::messages::delete_acls::{
    DeleteAclsFilter, DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse,
};

use super::describe_acls::{AclFilterCodes, check_enabled, filter};
use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext};
use crate::access::AccessControl;

pub(super) async fn handle(
    access: &AccessControl,
    _context: &RequestContext,
    request: DeleteAclsRequest,
) -> ControllerHandlerResult<DeleteAclsResponse> {
    let read = |requested: DeleteAclsFilter| {
        let codes = AclFilterCodes {
            kind: requested.resource_type_filter,
            pattern: requested.pattern_type_filter,
            operation: requested.operation,
            permission: requested.permission_type,
        };
        let texts = [requested.resource_name_filter, requested.principal_filter, requested.host_filter];
        check_enabled(access).and_then(|()| filter(codes, texts))
    };
    let filters: Vec<Result<AclFilter, ApiError>> = request.filters.into_iter().map(read).collect();

    let valid: Vec<AclFilter> = filters.iter().flatten().cloned().collect();
    let deleted = if valid.is_empty() {
        Ok(Vec::new())
    } else {
        let decide = move |image: &MetadataImage| Ok(plan::delete_acls(image, &valid));
        access.metadata.change_for_client(decide).await?
    };

    // There is one list of deleted ACLs for each valid filter, in request order.
    let mut deleted = deleted.map(Vec::into_iter);
    let results = filters.into_iter().map(|filter| {
        let acls = filter.and_then(|_| match &mut deleted {
            Ok(deleted) => Ok(deleted.next().unwrap_or_default()),
            Err(refusal) => Err(refusal.clone()),
        });
        match acls {
            Ok(acls) => {
                DeleteAclsFilterResult { matching_acls: acls.iter().map(describe).collect(), ..Default::default() }
            }
            Err(refusal) => DeleteAclsFilterResult {
                error_code: refusal.code,
                error_message: Some(Str::from(refusal.message)),
                ..Default::default()
            },
        }
    });
    Ok(ApiHandlerOutcome::Reply(DeleteAclsResponse { filter_results: results.collect(), ..Default::default() }))
}

fn describe(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl {
        resource_type: acl.kind as i8,
        resource_name: Str::from(acl.name.as_str()),
        pattern_type: acl.pattern as i8,
        principal: Str::from(acl.principal.to_string()),
        host: Str::from(acl.host.as_str()),
        operation: acl.operation as i8,
        permission_type: acl.permission as i8,
        ..Default::default()
    }
}
