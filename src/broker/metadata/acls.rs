//! Access control lists (ACLs), evaluated with the same rules as Kafka's `StandardAuthorizer`.
//!
//! ```text
//! example      allow User:alice to READ the TOPIC named flights from 10.0.0.1
//! matches if   the principal is equal, or the entry's principal is User:*
//!              the host is equal, or the entry's host is *
//!              the operation is equal, or the entry's operation is ALL, or the entry allows one that implies it
//!              the name is equal, or the entry's name is *, or (PREFIXED) the entry's name is a prefix
//! decision     a matching deny wins, then a matching allow; otherwise any entry for the resource means deny
//! ```
//! Entries are indexed by resource name, so [`Acls::decide`] only examines the entries that cover the resource.
//! [`Acls::decide_for_any`] scans all entries.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use strandline_common::ids::Uuid;
use strandline_common::principal::Principal;
use strandline_protocol::Str;
use strandline_protocol::acl::{Acl, Operation, PatternType, Permission, ResourceKind, WILDCARD};

use super::records::{AccessControlEntryRecord, MetadataRecord};

/// Converts an ACL to its metadata record.
pub(super) fn record(acl: &Acl, id: Uuid) -> MetadataRecord {
    MetadataRecord::AccessControlEntry(AccessControlEntryRecord {
        id,
        resource_type: acl.kind as i8,
        resource_name: Str::from(acl.name.as_str()),
        pattern_type: acl.pattern as i8,
        principal: Str::from(acl.principal.to_string()),
        host: Str::from(acl.host.as_str()),
        operation: acl.operation as i8,
        permission_type: acl.permission as i8,
    })
}

/// Converts a record to an ACL, or returns `None` if it contains a value unknown to this version.
fn read(record: &AccessControlEntryRecord) -> Option<Acl> {
    Some(Acl {
        kind: ResourceKind::from_code(record.resource_type)?,
        name: record.resource_name.to_string(),
        pattern: PatternType::from_code(record.pattern_type)?,
        principal: record.principal.parse().ok()?,
        host: record.host.to_string(),
        operation: Operation::from_code(record.operation)?,
        permission: Permission::from_code(record.permission_type)?,
    })
}

/// The result of evaluating the ACLs for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AclDecision {
    /// An entry allows the request, and none denies it.
    Allowed,
    /// An entry denies the request, or the resource has entries and none of them allows it.
    Denied,
    /// There are no entries for the resource. For [`Acls::decide_for_any`], no resource is allowed, but no wildcard
    /// entry denies the operation either.
    NoEntry,
}

/// A cluster's ACL entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Acls {
    entries: BTreeMap<Uuid, Acl>,
    by_name: HashMap<(ResourceKind, PatternType), HashMap<String, Vec<Uuid>>>,
    /// The number of prefixed entries for each prefix length, so that only those lengths are looked up.
    prefix_lengths: BTreeMap<usize, usize>,
}

impl Acls {
    /// Iterates over the entries with their ids.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = (Uuid, &Acl)> {
        self.entries.iter().map(|(id, acl)| (*id, acl))
    }

    /// Returns whether an entry equal to `acl` exists.
    pub fn contains(&self, acl: &Acl) -> bool {
        self.entries_with_name(acl.kind, acl.pattern, &acl.name).any(|known| known == acl)
    }

    /// Decides whether a client may perform an operation on a resource.
    pub fn decide(
        &self,
        principal: &Principal,
        host: IpAddr,
        operation: Operation,
        kind: ResourceKind,
        name: &str,
    ) -> AclDecision {
        let mut decision = AclDecision::NoEntry;
        for acl in self.entries_for_resource(kind, name) {
            match (acl.permission, acl.applies(principal, host, operation)) {
                (Permission::Deny, true) => return AclDecision::Denied,
                (Permission::Allow, true) => decision = AclDecision::Allowed,
                // Once a resource has any entry, clients that no entry allows are denied.
                (_, false) if decision == AclDecision::NoEntry => decision = AclDecision::Denied,
                (_, false) => {}
            }
        }
        decision
    }

    /// Decides whether a client may perform an operation on at least one resource of this type.
    pub fn decide_for_any(
        &self,
        client: (&Principal, IpAddr),
        operation: Operation,
        kind: ResourceKind,
    ) -> AclDecision {
        let applies = |acl: &Acl| acl.kind == kind && acl.applies(client.0, client.1, operation);
        let denied: Vec<&Acl> =
            self.entries.values().filter(|acl| acl.permission == Permission::Deny && applies(acl)).collect();
        let covers = |denied: &&Acl, name: &str| match denied.pattern {
            PatternType::Literal => denied.name == WILDCARD || denied.name == name,
            PatternType::Prefixed => name.starts_with(&denied.name),
        };

        if denied.iter().any(|acl| acl.pattern == PatternType::Literal && acl.name == WILDCARD) {
            return AclDecision::Denied;
        }

        let mut allowed = self.entries.values().filter(|acl| acl.permission == Permission::Allow && applies(acl));
        let is_any_allowed = allowed.any(|acl| !denied.iter().any(|denied| covers(denied, &acl.name)));
        if is_any_allowed { AclDecision::Allowed } else { AclDecision::NoEntry }
    }

    /// Iterates over the entries for a resource, for any principal.
    fn entries_for_resource<'a>(&'a self, kind: ResourceKind, name: &'a str) -> impl Iterator<Item = &'a Acl> {
        let lengths = self.prefix_lengths.keys().take_while(|length| **length <= name.len());
        let prefixes = lengths.filter_map(|length| name.get(..*length));
        self.entries_with_name(kind, PatternType::Literal, name)
            .chain(self.entries_with_name(kind, PatternType::Literal, WILDCARD).filter(move |_| name != WILDCARD))
            .chain(prefixes.flat_map(move |prefix| self.entries_with_name(kind, PatternType::Prefixed, prefix)))
    }

    fn entries_with_name(&self, kind: ResourceKind, pattern: PatternType, name: &str) -> impl Iterator<Item = &Acl> {
        let ids = self.by_name.get(&(kind, pattern)).and_then(|names| names.get(name));
        ids.into_iter().flatten().filter_map(|id| self.entries.get(id))
    }

    /// Adds the entry in `record`. Returns `false`, adding nothing, if this version cannot interpret it.
    pub(super) fn add(&mut self, record: &AccessControlEntryRecord) -> bool {
        let Some(acl) = read(record) else { return false };
        self.remove(record.id);

        if acl.pattern == PatternType::Prefixed {
            *self.prefix_lengths.entry(acl.name.len()).or_default() += 1;
        }
        let names = self.by_name.entry((acl.kind, acl.pattern)).or_default();
        names.entry(acl.name.clone()).or_default().push(record.id);
        self.entries.insert(record.id, acl);
        true
    }

    /// Removes an entry. Returns whether it existed.
    pub(super) fn remove(&mut self, id: Uuid) -> bool {
        let Some(acl) = self.entries.remove(&id) else { return false };
        if acl.pattern == PatternType::Prefixed
            && let Some(count) = self.prefix_lengths.get_mut(&acl.name.len())
        {
            *count -= 1;
            if *count == 0 {
                self.prefix_lengths.remove(&acl.name.len());
            }
        }

        if let Some(names) = self.by_name.get_mut(&(acl.kind, acl.pattern))
            && let Some(ids) = names.get_mut(&acl.name)
        {
            ids.retain(|known| *known != id);
            if ids.is_empty() {
                names.remove(&acl.name);
            }
        }
        true
    }
}

#[cfg(test)]
mod tests;
