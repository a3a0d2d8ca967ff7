//! Access control lists: create, describe and delete entries.

use strandline_connection::Result;
use strandline_protocol::acl::{ANY, Acl, AclFilter, Operation, PatternType, Permission, ResourceKind};
use strandline_protocol::messages::create_acls::{AclCreation, CreateAclsRequest};
use strandline_protocol::messages::delete_acls::{DeleteAclsFilter, DeleteAclsRequest};
use strandline_protocol::messages::describe_acls::DescribeAclsRequest;
use strandline_protocol::{ApiKey, ErrorCode, Str};

use super::{Admin, PerItemResults, item_result, missing_item_error};

impl Admin {
    /// Creates ACLs. Creating an ACL that already exists is not an error.
    ///
    /// # Errors
    /// SECURITY_DISABLED for each entry if the cluster has no authorizer.
    pub async fn create_acls(&self, acls: &[Acl]) -> Result<PerItemResults<Acl, ()>> {
        let request = CreateAclsRequest { creations: acls.iter().map(acl_creation).collect() };
        let response = self
            .call_until(&request, |response| {
                response.results.iter().map(|result| result.error_code).find(|code| *code != ErrorCode::NONE)
            })
            .await?;

        let mut results = response.results.into_iter();
        let acl_results = acls.iter().map(|acl| {
            let context = || format!("create the ACL for {}", acl.principal);
            let result = match results.next() {
                Some(result) => {
                    item_result(ApiKey::CreateAcls, result.error_code, result.error_message.as_ref(), context, ())
                }
                None => Err(missing_item_error(context())),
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
        let response = self.call_until(&request, |response| Some(response.error_code)).await?;

        let context = || "describe the access control lists".to_owned();
        item_result(ApiKey::DescribeAcls, response.error_code, response.error_message.as_ref(), context, ())?;

        let mut acls = Vec::new();
        for resource in &response.resources {
            for acl in &resource.acls {
                let fields = AclWireFields {
                    kind: resource.resource_type,
                    name: &resource.resource_name,
                    pattern: resource.pattern_type,
                    principal: &acl.principal,
                    host: &acl.host,
                    operation: acl.operation,
                    permission: acl.permission_type,
                };
                acls.extend(fields.parse());
            }
        }
        Ok(acls)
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
            .call_until(&request, |response| response.filter_results.first().map(|result| result.error_code))
            .await?;

        let context = || "delete ACLs".to_owned();
        let result = response.filter_results.into_iter().next().ok_or_else(|| missing_item_error(context()))?;
        item_result(ApiKey::DeleteAcls, result.error_code, result.error_message.as_ref(), context, ())?;

        let mut deleted = Vec::new();
        for acl in result.matching_acls {
            item_result(ApiKey::DeleteAcls, acl.error_code, acl.error_message.as_ref(), context, ())?;
            let fields = AclWireFields {
                kind: acl.resource_type,
                name: &acl.resource_name,
                pattern: acl.pattern_type,
                principal: &acl.principal,
                host: &acl.host,
                operation: acl.operation,
                permission: acl.permission_type,
            };
            deleted.extend(fields.parse());
        }
        Ok(deleted)
    }
}

fn acl_creation(acl: &Acl) -> AclCreation {
    AclCreation {
        resource_type: acl.kind as i8,
        resource_name: Str::from(acl.name.as_str()),
        resource_pattern_type: acl.pattern as i8,
        principal: Str::from(acl.principal.to_string()),
        host: Str::from(acl.host.as_str()),
        operation: acl.operation as i8,
        permission_type: acl.permission as i8,
    }
}

/// An ACL as a response encodes it.
struct AclWireFields<'a> {
    kind: i8,
    name: &'a Str,
    pattern: i8,
    principal: &'a Str,
    host: &'a Str,
    operation: i8,
    permission: i8,
}

impl AclWireFields<'_> {
    /// Returns `None` if a field is not recognized, such as a code added by a later Kafka version.
    fn parse(&self) -> Option<Acl> {
        Some(Acl {
            kind: ResourceKind::from_code(self.kind)?,
            name: self.name.to_string(),
            pattern: PatternType::from_code(self.pattern)?,
            principal: self.principal.parse().ok()?,
            host: self.host.to_string(),
            operation: Operation::from_code(self.operation)?,
            permission: Permission::from_code(self.permission)?,
        })
    }
}
