//! Copies ACLs and quotas.
//!
//! The target may have its own entries, such as those of the mirror's user. An entry is therefore deleted from the
//! target only if it disappeared from the source between two rounds.

use std::collections::BTreeSet;

use strandline_admin::Admin;
use strandline_admin::quotas::QuotaEntity;
use strandline_connection::ClientError;
use strandline_connection::Result as ClientResult;
use strandline_protocol::ErrorCode;
use strandline_protocol::acl::{Acl, AclFilter, AclPatternFilter};

use super::{Mirror, MirrorError};

/// A single quota for a user, a client id or an IP address.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Quota {
    entity: QuotaEntity,
    name: String,
    limit: f64,
}

/// The ACLs and quotas of a cluster.
#[derive(Debug, Default)]
pub(super) struct Access {
    acls: BTreeSet<Acl>,
    quotas: Vec<Quota>,
}

/// Returns a cluster's ACLs, or an empty set if the cluster has no authorizer.
pub(super) async fn acls_of(cluster: &Admin) -> ClientResult<BTreeSet<Acl>> {
    match cluster.describe_acls(&AclFilter::default()).await {
        Err(error) if error.code() == Some(ErrorCode::SECURITY_DISABLED) => Ok(BTreeSet::new()),
        found => found.map(BTreeSet::from_iter),
    }
}

/// Returns the quotas of a cluster.
pub(super) async fn quotas_of(cluster: &Admin) -> ClientResult<Vec<Quota>> {
    let mut quotas = Vec::new();
    for (entity, limits) in cluster.describe_quotas(&QuotaEntity::default()).await? {
        quotas.extend(limits.into_iter().map(|(name, limit)| Quota { entity: entity.clone(), name, limit }));
    }
    Ok(quotas)
}

impl Access {
    async fn read(cluster: &Admin) -> ClientResult<Access> {
        let quotas = match quotas_of(cluster).await {
            // Kafka before 2.6 cannot list quotas. The summary reports this.
            Err(ClientError::UnsupportedVersion { .. }) => Vec::new(),
            found => found?,
        };
        Ok(Access { acls: acls_of(cluster).await?, quotas })
    }

    /// Writes these entries to the target, and deletes the entries that exist only in `previous`.
    async fn write(&self, target: &Admin, previous: &Access) -> ClientResult<()> {
        let existing = Access::read(target).await?;

        for quota in self.quotas.iter().filter(|quota| !existing.quotas.contains(quota)) {
            target.alter_quotas(&quota.entity, &[(quota.name.clone(), Some(quota.limit))]).await?;
        }
        // Delete only what the source had in the previous round, so that entries created on the target are kept.
        for quota in previous.quotas.iter().filter(|quota| existing.quotas.contains(quota)) {
            if !self.quotas.iter().any(|kept| kept.entity == quota.entity && kept.name == quota.name) {
                target.alter_quotas(&quota.entity, &[(quota.name.clone(), None)]).await?;
            }
        }

        let missing: Vec<Acl> = self.acls.difference(&existing.acls).cloned().collect();
        // A controller limits the number of changes in one request.
        for acls in missing.chunks(1000) {
            target.create_acls(acls).await?.into_iter().try_for_each(|(_, created)| created)?;
        }
        for acl in previous.acls.difference(&self.acls) {
            target.delete_acls(&only(acl)).await?;
        }
        Ok(())
    }
}

/// Returns a filter that matches exactly this ACL.
fn only(acl: &Acl) -> AclFilter {
    AclFilter {
        kind: Some(acl.kind),
        name: Some(acl.name.clone()),
        pattern: AclPatternFilter::Only(acl.pattern),
        principal: Some(acl.principal.to_string()),
        host: Some(acl.host.clone()),
        operation: Some(acl.operation),
        permission: Some(acl.permission),
    }
}

impl Mirror {
    /// Copies ACLs and quotas if enabled. `previous` holds the source's entries from the previous round, and is updated
    /// to the current entries.
    pub(super) async fn copy_access(&self, previous: &mut Access) -> Result<(), MirrorError> {
        if !self.options.copies_acls {
            return Ok(());
        }

        let current = Access::read(&self.source).await.map_err(|error| {
            explain_rejection("source", "Describe and DescribeConfigs", &error).unwrap_or(MirrorError::Source(error))
        })?;
        current.write(&self.target, previous).await.map_err(|error| {
            explain_rejection("target", "Alter and AlterConfigs", &error).unwrap_or(MirrorError::Target(error))
        })?;

        *previous = current;
        Ok(())
    }
}

/// Explains why one side rejected a request for ACLs or quotas. Returns `None` if the error is retriable.
fn explain_rejection(side: &str, permissions: &str, error: &ClientError) -> Option<MirrorError> {
    let problem = match error.code() {
        Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
            format!("the {side}'s user needs {permissions} on the cluster")
        }
        Some(ErrorCode::SECURITY_DISABLED) => {
            format!("the {side} has no authorizer: set authorizer.class.name there")
        }
        _ if error.retriable() => return None,
        _ => format!("the {side} rejected the request: {error}"),
    };
    Some(MirrorError::Clusters(format!("ACLs and quotas cannot be copied, because {problem}")))
}
