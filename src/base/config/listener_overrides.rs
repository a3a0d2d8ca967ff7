//! Per-listener keys: `listener.name.<listener>.KEY`, optionally with a SASL mechanism before `KEY`.
//!
//! Keystore and truststore settings can be updated at runtime, but only for one listener of one broker.

use std::collections::BTreeMap;

use super::error::{ConfigError, ConfigOwner};
use super::find;
use super::key::{ConfigScope, KeyDef, UpdateMode};
use super::value::Value;
use super::values::{ConfigSource, check};

/// The prefix of per-listener keys.
const PREFIX: &str = "listener.name.";

/// Per-listener values, by full key name and source. The listener name is in lowercase.
pub(super) type ListenerOverrides = BTreeMap<(String, ConfigSource), Value>;

/// Returns whether `name` has the per-listener prefix. The key after the prefix may be unknown.
pub fn is_of_listener(scope: ConfigScope, name: &str) -> bool {
    scope == ConfigScope::Broker && name.starts_with(PREFIX)
}

/// The key at the end of a per-listener name.
pub(super) struct PrefixedKey {
    /// The position of the dot before the key.
    pub(super) prefix_len: usize,
    pub(super) def: &'static KeyDef,
}

/// Finds the key at the end of a per-listener name.
pub(super) fn find_prefixed(scope: ConfigScope, name: &str) -> Option<PrefixedKey> {
    let inner = |at: usize| {
        find(scope, &name[at + 1..])
            .filter(|def| is_per_listener(def.name))
            .map(|def| PrefixedKey { prefix_len: at, def })
    };
    // The listener name may itself contain dots.
    name.match_indices('.').skip(2).find_map(|(at, _)| inner(at))
}

/// Returns whether a key may be set for a single listener.
fn is_per_listener(name: &str) -> bool {
    name.starts_with("ssl.") || name.starts_with("sasl.") || name == "connections.max.reauth.ms"
}

/// Adds a per-listener value from `source`.
///
/// # Errors
/// The key or its value is invalid, or the key cannot be updated at runtime.
pub(super) fn add(
    values: &mut ListenerOverrides,
    owner: &ConfigOwner,
    source: ConfigSource,
    name: &str,
    text: &str,
) -> Result<(), ConfigError> {
    let Some(PrefixedKey { prefix_len, def }) = find_prefixed(owner.scope, name) else {
        return Err(ConfigError::Unknown { owner: owner.clone(), name: name.to_owned(), nearest: None });
    };
    let (_, value) = check(owner, def.name, text)?;
    let name = format!("{}.{}", name[..prefix_len].to_ascii_lowercase(), def.name);

    let reject = |message| Err(ConfigError::Conflict { owner: owner.clone(), message });
    match source {
        // The properties file may set any key. A dynamic change needs a per-listener key and a single broker.
        ConfigSource::StaticBroker => {}
        _ if def.update != UpdateMode::PerListener => {
            return reject(format!(
                "{name} cannot change while the broker is running: set it in the properties file and restart"
            ));
        }
        ConfigSource::DynamicBroker => {}
        _ => return reject(format!("{name} cannot be set cluster-wide: set it for each broker")),
    }

    values.insert((name, source), value);
    Ok(())
}
