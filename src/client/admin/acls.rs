//! Access control lists: create, describe and delete entries.

use strandline_connection::Result;
use strandline_protocol::acl::{ANY, Acl, AclFilter, Operation, PatternType, Permission, ResourceKind};
use strandline_protocol::messages::create_acls::{AclCreation, CreateAclsRequest};
use strandline_protocol::messages::delete_acls::{DeleteAclsFilter, DeleteAclsRequest};
use strandline_protocol::messages::describe_acls::DescribeAclsRequest;
use strandline_protocol::{ApiKey, ErrorCode, Str};

use super::{Admin, PerItemResults, outcome, unanswered};

impl Admin {
    /// Creates ACLs. Creating an ACL that already exists is not an error.
    ///
    /// # Errors
    /// SECURITY_DISABLED for each entry if the cluster has no authorizer.
    pub async fn create_acls(&self, acls: &[Acl]) -> Result<PerItemResults<Acl, ()>> {
        let creation = |acl: &Acl| AclCreation {
            resource_type: acl.kind as i8,
            resource_name: Str::from(acl.name.as_str()),
            resource_pattern_type: acl.pattern as i8,
            principal: Str::from(acl.principal.to_string()),
            host: Str::from(acl.host.as_str()),
            operation: acl.operation as i8,
            permission_type: acl.permission as i8,
        };
        let request = CreateAclsRequest { creations: acls.iter().map(creation).collect() };
        let response = self
            .ask_until(&request, |response| {
                response.results.iter().map(|result| result.error_code).find(|code| *code != ErrorCode::NONE)
            })
            .await?;

        let mut results = response.results.into_iter();
        let acl_results = acls.iter().map(|acl| {
            let context = || format!("create the ACL for {}", acl.principal);
            let result = match results.next() {
                Some(result) => {
                    outcome(ApiKey::CreateAcls, result.error_code, result.error_message.as_ref(), context, ())
                }
                None => Err(unanswered(context())),
            };
            (acl.clone(), result)
        });
        Ok(acl_results.collect())
    }

    /// Returns the ACLs that match `filter`.
    ///
    /// # Errors
    /// SECURITY_DISABLED if the cluster has no authorizer.
    pub async fn describe_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>> {
        let request = DescribeAclsRequest {
            resource_type_filter: filter.kind.map_or(ANY, |kind| kind as i8),
            resource_name_filter: filter.name.as_deref().map(Str::from),
            pattern_type_filter: filter.pattern.code(),
            principal_filter: filter.principal.as_deref().map(Str::from),
            host_filter: filter.host.as_deref().map(Str::from),
            operation: filter.operation.map_or(ANY, |operation| operation as i8),
            permission_type: filter.permission.map_or(ANY, |permission| permission as i8),
        };
        let response = self.ask_until(&request, |response| Some(response.error_code)).await?;

        let context = || "describe the access control lists".to_owned();
        outcome(ApiKey::DescribeAcls, response.error_code, response.error_message.as_ref(), context, ())?;

        let acls = response.resources.iter().flat_map(|resource| {
            let resource_codes = (resource.resource_type, &resource.resource_name, resource.pattern_type);
            resource.acls.iter().filter_map(move |acl| {
                parse_acl(resource_codes, (&acl.principal, &acl.host), (acl.operation, acl.permission_type))
            })
        });
        Ok(acls.collect())
    }

    /// Deletes the ACLs that match `filter`, and returns them.
    ///
    /// # Errors
    /// SECURITY_DISABLED if the cluster has no authorizer.
    pub async fn delete_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>> {
        let filter = DeleteAclsFilter {
            resource_type_filter: filter.kind.map_or(ANY, |kind| kind as i8),
            resource_name_filter: filter.name.as_deref().map(Str::from),
            pattern_type_filter: filter.pattern.code(),
            principal_filter: filter.principal.as_deref().map(Str::from),
            host_filter: filter.host.as_deref().map(Str::from),
            operation: filter.operation.map_or(ANY, |operation| operation as i8),
            permission_type: filter.permission.map_or(ANY, |permission| permission as i8),
        };
        let request = DeleteAclsRequest { filters: vec![filter] };
        let response = self
            .ask_until(&request, |response| response.filter_results.first().map(|result| result.error_code))
            .await?;

        let context = || "delete ACLs".to_owned();
        let result = response.filter_results.into_iter().next().ok_or_else(|| unanswered(context()))?;
        outcome(ApiKey::DeleteAcls, result.error_code, result.error_message.as_ref(), context, ())?;

        let mut deleted = Vec::new();
        for acl in result.matching_acls {
            outcome(ApiKey::DeleteAcls, acl.error_code, acl.error_message.as_ref(), context, ())?;
            let resource = (acl.resource_type, &acl.resource_name, acl.pattern_type);
            deleted.extend(parse_acl(resource, (&acl.principal, &acl.host), (acl.operation, acl.permission_type)));
        }
        Ok(deleted)
    }
}

/// Builds an `Acl` from its wire fields. Returns `None` if a field is not recognized, such as a code added by a later
/// Kafka version.
fn parse_acl(
    (kind, name, pattern): (i8, &Str, i8),
    (principal, host): (&Str, &Str),
    (operation, permission): (i8, i8),
) -> Option<Acl> {
    Some(Acl {
        kind: ResourceKind::from_code(kind)?,
        name: name.to_string(),
        pattern: PatternType::from_code(pattern)?,
        principal: principal.parse().ok()?,
        host: host.to_string(),
        operation: Operation::from_code(operation)?,
        permission: Permission::from_code(permission)?,
    })
}
