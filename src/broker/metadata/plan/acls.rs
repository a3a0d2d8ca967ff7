//! Validates ACL entries, and plans their creation and deletion.

use std::collections::HashSet;

use strandline_common::ids::Uuid;
use strandline_protocol::ErrorCode;
use strandline_protocol::acl::{Acl, AclFilter, ResourceKind, WILDCARD};

use super::ApiError;
use crate::acls;
use crate::image::MetadataImage;
use crate::records::{MetadataRecord, RemoveAccessControlEntryRecord};

/// Returns the records that create `acls`, skipping duplicates and entries that already exist.
pub fn create_acls<'a>(image: &MetadataImage, acls: impl IntoIterator<Item = &'a Acl>) -> Vec<MetadataRecord> {
    let mut added = HashSet::new();
    let new = acls.into_iter().filter(|acl| !image.acls().contains(acl) && added.insert(*acl));
    new.map(|acl| acls::record(acl, Uuid::random())).collect()
}

/// Returns the entries matched by each filter, and the records that delete them.
pub fn delete_acls(image: &MetadataImage, filters: &[AclFilter]) -> (Vec<Vec<Acl>>, Vec<MetadataRecord>) {
    let mut deleted = HashSet::new();
    let mut records = Vec::new();
    let mut matches_by_filter = Vec::new();

    for filter in filters {
        let mut matched = Vec::new();
        for (id, acl) in image.acls().entries().filter(|(_, acl)| filter.matches(acl)) {
            if deleted.insert(id) {
                records.push(MetadataRecord::RemoveAccessControlEntry(RemoveAccessControlEntryRecord { id }));
            }
            matched.push(acl.clone());
        }
        matches_by_filter.push(matched);
    }
    (matches_by_filter, records)
}

/// Checks an entry that a client wants to create.
///
/// # Errors
/// INVALID_REQUEST for an invalid entry, as in Kafka. UNSUPPORTED_VERSION for an address range.
pub fn check_acl(acl: &Acl) -> Result<(), ApiError> {
    let reject = |message: String| Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
    if acl.name.is_empty() {
        return reject(format!("the entry for {} has no resource name: it must be a name or *", acl.principal));
    }
    if acl.kind == ResourceKind::Cluster && acl.name != ResourceKind::CLUSTER_NAME && acl.name != WILDCARD {
        let name = ResourceKind::CLUSTER_NAME;
        return reject(format!("the CLUSTER resource is called {:?}: its only name is {name}", acl.name));
    }
    if acl.host.is_empty() {
        return reject(format!("the entry for {} has no host: it must be an address or *", acl.principal));
    }
    if acl.host.contains('/') {
        let message = format!("host is {:?}: ranges of addresses need a later metadata.version", acl.host);
        return Err(ApiError::new(ErrorCode::UNSUPPORTED_VERSION, message));
    }
    Ok(())
}
