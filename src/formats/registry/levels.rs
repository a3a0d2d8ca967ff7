//! Subject settings: compatibility levels and modes.

use serde_json::{Map, Value};

use super::problem::RegistryApiError;

/// A compatibility level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Level {
    /// Whether a new schema must read old records.
    pub backward: bool,
    /// Whether old schemas must read new records.
    pub forward: bool,
    /// Whether to compare against all versions instead of only the latest.
    pub transitive: bool,
}

/// The compatibility levels by name.
const LEVELS: [(&str, Level); 7] = [
    ("NONE", Level { backward: false, forward: false, transitive: false }),
    ("BACKWARD", Level { backward: true, forward: false, transitive: false }),
    ("BACKWARD_TRANSITIVE", Level { backward: true, forward: false, transitive: true }),
    ("FORWARD", Level { backward: false, forward: true, transitive: false }),
    ("FORWARD_TRANSITIVE", Level { backward: false, forward: true, transitive: true }),
    ("FULL", Level { backward: true, forward: true, transitive: false }),
    ("FULL_TRANSITIVE", Level { backward: true, forward: true, transitive: true }),
];

impl Level {
    /// Returns the level with this name.
    pub(crate) fn named(name: &str) -> Option<Level> {
        LEVELS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, level)| *level)
    }
}

/// The compatibility level when none is configured.
pub(crate) const DEFAULT_LEVEL: &str = "BACKWARD";

/// The settings that a request may change besides the level. The registry only acts on the first four.
const SETTINGS: [&str; 9] = [
    "normalize",
    "alias",
    "compatibilityGroup",
    "compatibilityPolicy",
    "validateFields",
    "defaultMetadata",
    "overrideMetadata",
    "defaultRuleSet",
    "overrideRuleSet",
];

/// Applies a config update request to the `old` settings.
///
/// # Errors
/// Returns 42203 for an unknown compatibility level.
pub(super) fn updated(
    old: Option<&Map<String, Value>>,
    request: &Map<String, Value>,
) -> Result<Map<String, Value>, RegistryApiError> {
    let mut config = old.cloned().unwrap_or_default();
    if let Some(level) = request.get("compatibility").filter(|level| !level.is_null()) {
        let name = level.as_str().unwrap_or_default().to_ascii_uppercase();
        if Level::named(&name).is_none() {
            let message = "Invalid compatibility level. Valid values are none, backward, forward, full, \
                            backward_transitive, forward_transitive, and full_transitive";
            return Err(RegistryApiError::new(42203, message));
        }
        config.insert("compatibilityLevel".to_owned(), name.into());
    }

    for name in SETTINGS {
        match request.get(name) {
            Some(Value::Null) => drop(config.shift_remove(name)),
            Some(value) => drop(config.insert(name.to_owned(), value.clone())),
            None => {}
        }
    }
    Ok(config)
}

/// The mode of a subject, which determines the allowed operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// All operations are allowed, but clients cannot choose IDs.
    ReadWrite,
    /// Schemas and configs cannot be changed. The mode itself still can.
    ReadOnly,
    /// Schemas are registered with the ids and versions of another registry.
    Import,
}

impl Mode {
    /// Returns the mode's name as used in requests and `_schemas` records.
    pub fn name(self) -> &'static str {
        match self {
            Mode::ReadWrite => "READWRITE",
            Mode::ReadOnly => "READONLY",
            Mode::Import => "IMPORT",
        }
    }

    /// Returns the mode with this name.
    ///
    /// # Errors
    /// Returns 42204 for an unknown mode.
    pub fn named(name: &str) -> Result<Mode, RegistryApiError> {
        let all = [Mode::ReadWrite, Mode::ReadOnly, Mode::Import];
        all.into_iter().find(|mode| mode.name().eq_ignore_ascii_case(name)).ok_or_else(|| {
            RegistryApiError::new(42204, "Invalid mode. Valid values are READWRITE, READONLY, and IMPORT")
        })
    }
}
