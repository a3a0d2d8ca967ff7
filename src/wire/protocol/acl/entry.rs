//! ACLs, and the filters that select them.

use std::net::IpAddr;

use strandline_common::principal::Principal;

use super::{ANY, Operation, PatternType, Permission, ResourceKind};

/// Matches every name, every user (`User:*`) and every address.
pub const WILDCARD: &str = "*";

/// An ACL entry.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Acl {
    /// The type of the resource.
    pub kind: ResourceKind,
    /// The resource name, a name prefix, or `*`.
    pub name: String,
    /// How the name is compared.
    pub pattern: PatternType,
    /// The principal that the entry applies to, or `User:*` for all.
    pub principal: Principal,
    /// The client address that the entry applies to, or `*` for all.
    pub host: String,
    /// The operation.
    pub operation: Operation,
    /// Whether the entry allows or denies the operation.
    pub permission: Permission,
}

impl Acl {
    /// Returns whether the entry applies to a client and an operation. The resource is not compared.
    pub fn applies(&self, principal: &Principal, host: IpAddr, operation: Operation) -> bool {
        let is_everyone = self.principal.kind == Principal::USER && self.principal.name == WILDCARD;
        let operation_matches = self.operation == Operation::All
            || self.operation == operation
            || (self.permission == Permission::Allow && implies(self.operation, operation));
        operation_matches
            && (is_everyone || self.principal == *principal)
            && (self.host == WILDCARD || self.host.parse() == Ok(host))
    }
}

/// Returns whether permission for `allowed` implies permission for `wanted`.
fn implies(allowed: Operation, wanted: Operation) -> bool {
    match wanted {
        Operation::Describe => {
            matches!(allowed, Operation::Read | Operation::Write | Operation::Delete | Operation::Alter)
        }
        Operation::DescribeConfigs => allowed == Operation::AlterConfigs,
        _ => false,
    }
}

/// A filter for ACL entries. A field set to `None` matches any value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AclFilter {
    /// The type of the resource.
    pub kind: Option<ResourceKind>,
    /// The name in the entry; with [`AclPatternFilter::Match`], the name of a resource.
    pub name: Option<String>,
    /// How names are compared.
    pub pattern: AclPatternFilter,
    /// The principal in the entry. `User:alice` does not match entries for `User:*`.
    pub principal: Option<String>,
    /// The address in the entry.
    pub host: Option<String>,
    /// The operation.
    pub operation: Option<Operation>,
    /// Whether the entry allows or denies.
    pub permission: Option<Permission>,
}

/// How a filter compares names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AclPatternFilter {
    /// Matches entries with exactly this name, of any pattern type.
    #[default]
    Any,
    /// Matches entries that apply to the named resource, including wildcard and prefixed entries.
    Match,
    /// Matches entries with exactly this name and this pattern type.
    Only(PatternType),
}

impl AclPatternFilter {
    /// Kafka's code for [`AclPatternFilter::Match`].
    pub const MATCH: i8 = 2;

    /// Returns the filter with this code, if there is one.
    pub fn from_code(code: i8) -> Option<AclPatternFilter> {
        match code {
            ANY => Some(AclPatternFilter::Any),
            AclPatternFilter::MATCH => Some(AclPatternFilter::Match),
            code => PatternType::from_code(code).map(AclPatternFilter::Only),
        }
    }

    /// Returns Kafka's code for this filter.
    pub fn code(self) -> i8 {
        match self {
            AclPatternFilter::Any => ANY,
            AclPatternFilter::Match => AclPatternFilter::MATCH,
            AclPatternFilter::Only(pattern) => pattern as i8,
        }
    }
}

impl AclFilter {
    /// Returns whether the filter selects an entry.
    pub fn matches(&self, acl: &Acl) -> bool {
        let name_matches = |name: &String| match self.pattern {
            AclPatternFilter::Any => acl.name == *name,
            AclPatternFilter::Only(pattern) => acl.pattern == pattern && acl.name == *name,
            AclPatternFilter::Match => match acl.pattern {
                PatternType::Literal => acl.name == *name || acl.name == WILDCARD,
                PatternType::Prefixed => name.starts_with(&acl.name),
            },
        };
        let pattern_matches = match self.pattern {
            AclPatternFilter::Only(pattern) => acl.pattern == pattern,
            AclPatternFilter::Any | AclPatternFilter::Match => true,
        };

        pattern_matches
            && self.kind.is_none_or(|kind| acl.kind == kind)
            && self.name.as_ref().is_none_or(name_matches)
            && self.principal.as_ref().is_none_or(|principal| acl.principal.to_string() == *principal)
            && self.host.as_ref().is_none_or(|host| acl.host == *host)
            && self.operation.is_none_or(|operation| acl.operation == operation)
            && self.permission.is_none_or(|permission| acl.permission == permission)
    }
}
