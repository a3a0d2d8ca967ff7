//! DescribeAcls (key 29): returns the ACLs that match a filter.
//!
//! Versions 1-3 are served.
//!   2  flexible     3  the resource type USER
//!
//! Rules
//!   without an authorizer   SECURITY_DISABLED
//!   a new entry             may be missing briefly, because the response comes from this broker's local metadata
//!   other rules             in `metadata/acls.rs`

use std::collections::BTreeMap;

use strandline_metadata::ApiError;
use strandline_protocol::acl::{ANY, Acl, AclFilter, AclPatternFilter, Operation, Permission, ResourceKind};
use strandline_protocol::messages::describe_acls::{
    AclDescription, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::AccessControl;

pub(super) async fn handle(
    access: &AccessControl,
    _context: &RequestContext,
    request: DescribeAclsRequest,
) -> ApiHandlerOutcome<DescribeAclsResponse> {
    let codes = AclFilterCodes {
        kind: request.resource_type_filter,
        pattern: request.pattern_type_filter,
        operation: request.operation,
        permission: request.permission_type,
    };
    let texts = [request.resource_name_filter, request.principal_filter, request.host_filter];
    let filter = match check_enabled(access).and_then(|()| filter(codes, texts)) {
        Ok(filter) => filter,
        Err(refusal) => {
            return ApiHandlerOutcome::Reply(DescribeAclsResponse {
                error_code: refusal.code,
                error_message: Some(Str::from(refusal.message)),
                ..Default::default()
            });
        }
    };

    let mut resources: BTreeMap<(i8, String, i8), Vec<AclDescription>> = BTreeMap::new();
    access.metadata.read(|image| {
        for (_, acl) in image.acls().entries().filter(|(_, acl)| filter.matches(acl)) {
            let resource = (acl.kind as i8, acl.name.clone(), acl.pattern as i8);
            resources.entry(resource).or_default().push(describe(acl));
        }
    });

    let resources = resources.into_iter().map(|((resource_type, name, pattern_type), acls)| DescribeAclsResource {
        resource_type,
        resource_name: Str::from(name),
        pattern_type,
        acls,
    });
    ApiHandlerOutcome::Reply(DescribeAclsResponse { resources: resources.collect(), ..Default::default() })
}

fn describe(acl: &Acl) -> AclDescription {
    AclDescription {
        principal: Str::from(acl.principal.to_string()),
        host: Str::from(acl.host.as_str()),
        operation: acl.operation as i8,
        permission_type: acl.permission as i8,
    }
}

/// Checks that the broker has an authorizer.
pub(super) fn check_enabled(access: &AccessControl) -> Result<(), ApiError> {
    match access.authorizer {
        Some(_) => Ok(()),
        None => Err(ApiError::new(ErrorCode::SECURITY_DISABLED, "No Authorizer is configured.")),
    }
}

/// The numeric fields of an ACL filter in a request.
#[derive(Clone, Copy)]
pub(super) struct AclFilterCodes {
    pub(super) kind: i8,
    pub(super) pattern: i8,
    pub(super) operation: i8,
    pub(super) permission: i8,
}

/// Builds an ACL filter from a request's numeric codes and string fields.
pub(super) fn filter(codes: AclFilterCodes, [name, principal, host]: [Option<Str>; 3]) -> Result<AclFilter, ApiError> {
    fn code<T>(code: i8, known: Option<T>, what: &str) -> Result<Option<T>, ApiError> {
        match known {
            None if code != ANY => {
                let message = format!("{what} of the filter is {code}: it must be a known number, or {ANY} for any");
                Err(ApiError::new(ErrorCode::INVALID_REQUEST, message))
            }
            known => Ok(known),
        }
    }

    let AclFilterCodes { kind, pattern, operation, permission } = codes;
    Ok(AclFilter {
        kind: code(kind, ResourceKind::from_code(kind), "the resource type")?,
        name: name.map(String::from),
        pattern: code(pattern, AclPatternFilter::from_code(pattern), "the pattern type")?.unwrap_or_default(),
        principal: principal.map(String::from),
        host: host.map(String::from),
        operation: code(operation, Operation::from_code(operation), "the operation")?,
        permission: code(permission, Permission::from_code(permission), "the permission")?,
    })
}
