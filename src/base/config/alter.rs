//! The operations of AlterConfigs and IncrementalAlterConfigs: set, delete, append, subtract.

use std::collections::BTreeMap;

use super::error::{ConfigError, ConfigOwner};
use super::key::ConfigType;
use super::listener_overrides::is_of_listener;
use super::value::split_list;
use super::values::ConfigValues;
use super::{find, is_foreign, is_internal, nearest};

/// A change to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AlterConfigOp {
    /// Sets a value.
    Set(String),
    /// Removes the value, so that the default applies.
    Delete,
    /// Appends items to a list, skipping those already present.
    Append(String),
    /// Removes items from a list.
    Subtract(String),
}

/// Applies a change to the `layer` being altered, such as a topic's overrides. `current` is the effective
/// configuration. If the layer has no value for a list, appending or subtracting starts from the value in `current`.
///
/// The result is not validated. To validate it, build a [`ConfigValues`] from it.
pub fn apply(
    owner: &ConfigOwner,
    layer: &mut BTreeMap<String, String>,
    current: &ConfigValues,
    name: &str,
    change: AlterConfigOp,
) -> Result<(), ConfigError> {
    // Listener names are case-insensitive.
    let listener_key = is_of_listener(owner.scope, name).then(|| name.to_ascii_lowercase());
    let name = listener_key.as_deref().unwrap_or(name);

    // Deleting an unknown key succeeds, as in Apache Kafka, whose tools delete every key that they might have set.
    if change == AlterConfigOp::Delete {
        layer.remove(name);
        return Ok(());
    }
    // Plug-in, Kafka-internal and per-listener keys have no definition to look up under their own names.
    if let AlterConfigOp::Set(value) = &change
        && (is_foreign(owner.scope, name) || is_internal(owner.scope, name) || listener_key.is_some())
    {
        layer.insert(name.to_owned(), value.clone());
        return Ok(());
    }

    let def = find(owner.scope, name).ok_or_else(|| ConfigError::Unknown {
        owner: owner.clone(),
        name: name.to_owned(),
        nearest: nearest(owner.scope, name),
    })?;

    let current_words = |layer: &BTreeMap<String, String>| {
        let text = layer.get(name).cloned().or_else(|| current.describe(name).and_then(|described| described.value));
        split_list(&text.unwrap_or_default())
    };

    match change {
        AlterConfigOp::Set(value) => {
            layer.insert(name.to_owned(), value);
        }
        AlterConfigOp::Delete => {}
        AlterConfigOp::Append(_) | AlterConfigOp::Subtract(_) if def.config_type != ConfigType::List => {
            return Err(ConfigError::NotAList { owner: owner.clone(), key: def.name });
        }
        AlterConfigOp::Append(value) => {
            let mut words = current_words(layer);
            for word in split_list(&value) {
                if !words.contains(&word) {
                    words.push(word);
                }
            }
            layer.insert(name.to_owned(), words.join(","));
        }
        AlterConfigOp::Subtract(value) => {
            let removed = split_list(&value);
            let mut words = current_words(layer);
            words.retain(|word| !removed.contains(word));
            layer.insert(name.to_owned(), words.join(","));
        }
    }
    Ok(())
}
