//! Renders the config key tables as Markdown for the documentation.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::all;
use super::key::{ConfigScope, ConfigValueUnit, KeyDef, SupportLevel, UpdateMode, ValidRange};
use super::value::DefaultValue;

/// The documented scopes, each with its label for the "Applies to" column.
const SCOPES: [(ConfigScope, &str); 6] = [
    (ConfigScope::Topic, "topics"),
    (ConfigScope::Group, "groups"),
    (ConfigScope::ClientMetrics, "subscriptions"),
    (ConfigScope::Broker, "brokers"),
    (ConfigScope::Producer, "producers"),
    (ConfigScope::Consumer, "consumers"),
];

/// Returns a scope's supported keys as a Markdown table. Keys common to all clients appear only under
/// [`ConfigScope::Client`].
pub fn markdown(scope: ConfigScope) -> String {
    let mut keys: Vec<_> =
        all(scope).filter(|def| def.scope == scope && def.support == SupportLevel::Honoured).collect();
    keys.sort_by_key(|def| def.name);

    // Only broker keys differ in their update mode.
    let has_update_column = scope == ConfigScope::Broker;
    let mut page = if has_update_column {
        "| Key | Type | Default | Valid values | Update | Description |\n|---|---|---|---|---|---|\n".to_owned()
    } else {
        "| Key | Type | Default | Valid values | Description |\n|---|---|---|---|---|\n".to_owned()
    };

    for def in keys {
        let update_cell = if has_update_column { format!("{} | ", update_mode_label(def)) } else { String::new() };
        let range =
            if def.range == ValidRange::Any { String::new() } else { def.range.text(def.unit, def.config_type) };
        let name = def.name;
        let kind = kind(def);
        let text = def.text.trim();
        // Writing to a String cannot fail.
        let _ = writeln!(page, "| `{name}` | {kind} | {} | {range} | {update_cell}{text} |", default(def));
    }
    page
}

/// Returns a Markdown table of the ignored and unsupported keys: name, scopes, behavior in Kafka, and behavior in
/// Strandline.
pub fn without_effect() -> String {
    let mut rows: BTreeMap<(&str, String), Vec<&str>> = BTreeMap::new();
    let mut texts: BTreeMap<&str, &str> = BTreeMap::new();
    for (scope, owner) in SCOPES {
        for def in all(scope).filter(|def| def.support != SupportLevel::Honoured) {
            let behavior = match def.support {
                SupportLevel::NoEffect(why) => format!("no effect: {why}"),
                // An unsupported key is accepted only at its default value.
                _ if def.default_text().is_none() => "must not be set".to_owned(),
                SupportLevel::Honoured | SupportLevel::NotYet => format!("must be {}", default(def)),
            };
            rows.entry((def.name, behavior)).or_default().push(owner);
            if !def.text.is_empty() {
                texts.entry(def.name).or_insert(def.text.trim());
            }
        }
    }

    let mut page = String::from("| Key | Applies to | In Kafka | In Strandline |\n|---|---|---|---|\n");
    for ((name, behavior), owners) in rows {
        let text = texts.get(name).copied().unwrap_or_default();
        let _ = writeln!(page, "| `{name}` | {} | {text} | {behavior} |", owners.join(", "));
    }
    page
}

fn kind(def: &KeyDef) -> String {
    let unit = match def.unit {
        ConfigValueUnit::Count => "",
        ConfigValueUnit::Bytes => " (bytes)",
        ConfigValueUnit::Millis => " (ms)",
    };
    format!("{}{unit}", def.config_type.name())
}

fn default(def: &KeyDef) -> String {
    match (&def.default, def.default_text()) {
        (DefaultValue::Required, _) => "required".to_owned(),
        (_, None) => "unset".to_owned(),
        (_, Some(text)) if text.is_empty() => "empty".to_owned(),
        (_, Some(text)) => format!("`{text}`"),
    }
}

/// Returns the update mode of a broker key.
fn update_mode_label(def: &KeyDef) -> &'static str {
    match def.update {
        UpdateMode::ReadOnly => "restart",
        UpdateMode::PerBroker => "per-broker",
        UpdateMode::PerListener => "per-listener",
        UpdateMode::OnlyWhileRunning => "dynamic-only",
        UpdateMode::ClusterWide => "dynamic",
    }
}
