//! Configuration errors. Each message states the given value, where it was set, and what would be valid.

use std::fmt;

use super::key::ConfigScope;

/// The owner of a configuration: the scope, and the topic's name or the broker's id if there is one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigOwner {
    /// The scope.
    pub scope: ConfigScope,
    /// The name of the topic or group, the broker's id or the client's id; empty if there is none.
    pub name: String,
}

impl ConfigOwner {
    /// Creates an owner with this scope and name.
    pub fn new(scope: ConfigScope, name: impl Into<String>) -> ConfigOwner {
        ConfigOwner { scope, name: name.into() }
    }

    /// Creates the owner for a topic.
    pub fn topic(name: impl Into<String>) -> ConfigOwner {
        ConfigOwner::new(ConfigScope::Topic, name)
    }
}

impl fmt::Display for ConfigOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.scope, self.name.as_str()) {
            (scope, "") => write!(f, "the {scope}"),
            (ConfigScope::Broker, id) => write!(f, "broker {id}"),
            (scope, name) => write!(f, "{scope} {name:?}"),
        }
    }
}

/// A value or a change that violates a rule. The message names the setting and explains how to fix it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigRuleError(pub String);

impl From<ConfigRuleError> for String {
    fn from(error: ConfigRuleError) -> String {
        error.0
    }
}

/// The reason a configuration was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// There is no such key.
    #[error("{name} is not a valid setting for {owner}{}", nearest.map(|key| format!(": did you mean {key}?")).unwrap_or_default())]
    Unknown {
        /// The owner of the configuration.
        owner: ConfigOwner,
        /// The given name.
        name: String,
        /// The most similar known key.
        nearest: Option<&'static str>,
    },
    /// The value is not valid for the key.
    #[error("{key} for {owner} is {value}: {must}")]
    Invalid {
        /// The owner of the configuration.
        owner: ConfigOwner,
        /// The key.
        key: String,
        /// The given value; `***` if it is sensitive.
        value: String,
        /// A description of the valid values.
        must: String,
    },
    /// The key exists in Kafka, but is not supported yet.
    #[error(
        "{key} for {owner} is {value}: this {} does not support it yet; remove it or use the default ({default})",
        if matches!(owner.scope, ConfigScope::Broker | ConfigScope::Topic | ConfigScope::Group) { "broker" } else { "client" }
    )]
    NotHonoured {
        /// The owner of the configuration.
        owner: ConfigOwner,
        /// The key.
        key: String,
        /// The given value; `***` if it is sensitive.
        value: String,
        /// The default, the only value that is accepted.
        default: String,
    },
    /// Another client's setting that has no equivalent here, and that cannot safely be ignored.
    #[error("{name} is not supported by {owner}: {instead}")]
    Foreign {
        /// The owner of the configuration.
        owner: ConfigOwner,
        /// The given name.
        name: String,
        /// How this client behaves, and what to do instead.
        instead: &'static str,
    },
    /// The key has no default and no value.
    #[error("{key} for {owner} is required but not set")]
    Missing {
        /// The owner of the configuration.
        owner: ConfigOwner,
        /// The key.
        key: &'static str,
    },
    /// The key can only change with a restart.
    #[error("{key} for {owner} cannot change while the broker is running: set it in the properties file and restart")]
    ReadOnly {
        /// The owner of the configuration.
        owner: ConfigOwner,
        /// The key.
        key: &'static str,
    },
    /// Two values that conflict.
    #[error("{owner}: {message}")]
    Conflict {
        /// The owner of the configuration.
        owner: ConfigOwner,
        /// Which values conflict, and what would be valid.
        message: String,
    },
    /// Only a list can be appended to or subtracted from.
    #[error("{key} for {owner} is not a list: it can be set or deleted, not appended to or subtracted from")]
    NotAList {
        /// The owner of the configuration.
        owner: ConfigOwner,
        /// The key.
        key: &'static str,
    },
    /// A properties file has a line that cannot be read.
    #[error("line {line}: {message}")]
    Syntax {
        /// The line number, starting at 1.
        line: usize,
        /// What is wrong with the line.
        message: String,
    },
}
