//! ACL entries, and the numeric codes for operations, resource types, pattern types and permissions that are used on
//! the wire and in the metadata log.
//!
//! The enums contain only the values that are valid in a stored entry. Filters also accept code 1, which means "any".

mod entry;

use std::fmt;
use std::str::FromStr;

pub use entry::{Acl, AclFilter, AclPatternFilter, WILDCARD};

/// The code for "any" in a filter.
pub const ANY: i8 = 1;

/// A string does not name any variant of the expected ACL enum.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {what}: it must be one of {known}")]
pub struct ParseAclEnumError {
    text: String,
    what: &'static str,
    known: String,
}

macro_rules! codes {
    ($(
        $(#[$doc:meta])+
        $name:ident, $what:literal { $($(#[$variant_doc:meta])+ $variant:ident = $code:literal $text:literal,)+ }
    )+) => {$(
        $(#[$doc])+
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(i8)]
        pub enum $name {
            $($(#[$variant_doc])+ $variant = $code,)+
        }

        impl $name {
            /// All variants, ordered by code.
            pub const ALL: &'static [$name] = &[$($name::$variant),+];

            /// Returns the variant with this code, if there is one.
            pub const fn from_code(code: i8) -> Option<$name> {
                match code {
                    $($code => Some($name::$variant),)+
                    _ => None,
                }
            }

            /// Returns Kafka's name for this variant.
            pub const fn name(self) -> &'static str {
                match self {
                    $($name::$variant => $text,)+
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }

        impl FromStr for $name {
            type Err = ParseAclEnumError;

            /// Parses Kafka's name for a variant, ignoring case, underscores and hyphens.
            fn from_str(text: &str) -> Result<$name, ParseAclEnumError> {
                let normalize = |text: &str| text.replace(['_', '-'], "").to_ascii_lowercase();
                let found = $name::ALL.iter().copied().find(|value| normalize(value.name()) == normalize(text));
                found.ok_or_else(|| ParseAclEnumError {
                    text: text.to_owned(),
                    what: $what,
                    known: $name::ALL.iter().map(|value| value.name()).collect::<Vec<_>>().join(", "),
                })
            }
        }
    )+};
}

codes! {
    /// An operation that a client performs on a resource.
    Operation, "an operation" {
        /// Every operation.
        All = 2 "ALL",
        /// Reads records, or takes part in a group.
        Read = 3 "READ",
        /// Writes records.
        Write = 4 "WRITE",
        /// Creates the resource.
        Create = 5 "CREATE",
        /// Deletes the resource or its content.
        Delete = 6 "DELETE",
        /// Changes the resource.
        Alter = 7 "ALTER",
        /// Reads the metadata of the resource.
        Describe = 8 "DESCRIBE",
        /// Acts as a broker or controller.
        ClusterAction = 9 "CLUSTER_ACTION",
        /// Reads configs.
        DescribeConfigs = 10 "DESCRIBE_CONFIGS",
        /// Changes configs.
        AlterConfigs = 11 "ALTER_CONFIGS",
        /// Writes as an idempotent producer.
        IdempotentWrite = 12 "IDEMPOTENT_WRITE",
        /// Creates delegation tokens for a user.
        CreateTokens = 13 "CREATE_TOKENS",
        /// Lists the delegation tokens of a user.
        DescribeTokens = 14 "DESCRIBE_TOKENS",
        /// Takes part in transactions with an external coordinator.
        TwoPhaseCommit = 15 "TWO_PHASE_COMMIT",
    }

    /// The type of a protected resource.
    ResourceKind, "a resource type" {
        /// A topic.
        Topic = 2 "TOPIC",
        /// A consumer group.
        Group = 3 "GROUP",
        /// The cluster; its only name is `kafka-cluster`.
        Cluster = 4 "CLUSTER",
        /// A transactional id.
        TransactionalId = 5 "TRANSACTIONAL_ID",
        /// A delegation token.
        DelegationToken = 6 "DELEGATION_TOKEN",
        /// A user, for operations on its tokens.
        User = 7 "USER",
    }

    /// How the name in an entry is compared with the name of a resource.
    PatternType, "a pattern type" {
        /// The names are equal, or the entry's name is `*`.
        Literal = 3 "LITERAL",
        /// The resource name starts with the entry's name.
        Prefixed = 4 "PREFIXED",
    }

    /// Whether an entry allows or denies.
    Permission, "a permission" {
        /// Denies the operation.
        Deny = 2 "DENY",
        /// Allows the operation.
        Allow = 3 "ALLOW",
    }
}

impl ResourceKind {
    /// The name of the only cluster resource.
    pub const CLUSTER_NAME: &'static str = "kafka-cluster";

    /// Returns the operations that apply to this resource type, as reported in responses.
    pub const fn operations(self) -> &'static [Operation] {
        use Operation::{
            Alter, AlterConfigs, ClusterAction, Create, CreateTokens, Delete, Describe, DescribeConfigs,
            DescribeTokens, IdempotentWrite, Read, TwoPhaseCommit, Write,
        };
        match self {
            ResourceKind::Topic => &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs],
            ResourceKind::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            ResourceKind::Cluster => {
                &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite]
            }
            ResourceKind::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            ResourceKind::DelegationToken => &[Describe],
            ResourceKind::User => &[CreateTokens, DescribeTokens],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_spellings_used_by_kafka_tools() {
        for text in ["DESCRIBE_CONFIGS", "DescribeConfigs", "describe-configs"] {
            assert_eq!(text.parse(), Ok(Operation::DescribeConfigs));
        }
        assert_eq!("transactional-id".parse(), Ok(ResourceKind::TransactionalId));
        let error = "PREFIX".parse::<PatternType>().unwrap_err().to_string();
        assert_eq!(error, "\"PREFIX\" is not a pattern type: it must be one of LITERAL, PREFIXED");
    }

    #[test]
    fn operation_codes_round_trip() {
        for operation in Operation::ALL {
            assert_eq!(Operation::from_code(*operation as i8), Some(*operation));
        }
        assert_eq!((Operation::from_code(ANY), ResourceKind::from_code(0)), (None, None));
    }
}
