//! Writes the key tables as Markdown, for the documentation.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::all;
use super::key::{KeyDef, Scope, Support, Unit, Update};
use super::value::Literal;

/// The scopes whose keys are documented, with the name of their owners.
const SCOPES: [(Scope, &str); 6] = [
    (Scope::Topic, "topics"),
    (Scope::Group, "groups"),
    (Scope::ClientMetrics, "subscriptions"),
    (Scope::Broker, "brokers"),
    (Scope::Producer, "producers"),
    (Scope::Consumer, "consumers"),
];

/// Returns the keys of a scope that have an effect, as a Markdown table: name, type, default, range, when it may change,
/// text.
pub fn markdown(scope: Scope) -> String {
    let mut keys: Vec<_> = all(scope).filter(|def| def.support == Support::Honoured).collect();
    keys.sort_by_key(|def| def.name);
    // Clients read their keys only when they are created.
    let has_changes = !matches!(scope, Scope::Producer | Scope::Consumer | Scope::Client | Scope::Admin);
    let mut page = match has_changes {
        true => "| key | type | default | may be | changes | what it does |\n|---|---|---|---|---|---|\n".to_owned(),
        false => "| key | type | default | may be | what it does |\n|---|---|---|---|---|\n".to_owned(),
    };
    for def in keys {
        let changes = if has_changes { format!("{} | ", changes(def)) } else { String::new() };
        let (name, kind, range, text) = (def.name, kind(def), def.range.text(def.unit), def.text.trim());
        // Writing to a String cannot fail.
        let _ = writeln!(page, "| `{name}` | {kind} | {} | {range} | {changes}{text} |", default(def));
    }
    page
}

/// Returns the keys without an effect as a Markdown table: name, owners, what it does in Kafka, what it does here.
pub fn without_effect() -> String {
    let mut rows: BTreeMap<(&str, String), Vec<&str>> = BTreeMap::new();
    let mut texts: BTreeMap<&str, &str> = BTreeMap::new();
    for (scope, owner) in SCOPES {
        for def in all(scope).filter(|def| def.support != Support::Honoured) {
            let here = match def.support {
                Support::NoEffect(why) => format!("no effect: {why}"),
                _ if def.default_text().is_none() => "must not be set".to_owned(),
                Support::Honoured | Support::NotYet => format!("must be {}", default(def)),
            };
            rows.entry((def.name, here)).or_default().push(owner);
            if !def.text.is_empty() {
                texts.entry(def.name).or_insert(def.text.trim());
            }
        }
    }
    let mut page = String::from("| key | of | in Kafka | here |\n|---|---|---|---|\n");
    for ((name, here), owners) in rows {
        let text = texts.get(name).copied().unwrap_or_default();
        let _ = writeln!(page, "| `{name}` | {} | {text} | {here} |", owners.join(", "));
    }
    page
}

fn kind(def: &KeyDef) -> String {
    let unit = match def.unit {
        Unit::Count => "",
        Unit::Bytes => " (bytes)",
        Unit::Millis => " (ms)",
    };
    format!("{}{unit}", def.config_type.name())
}

fn default(def: &KeyDef) -> String {
    match (&def.default, def.default_text()) {
        (Literal::Required, _) => "none: must be set".to_owned(),
        (_, None) => "not set".to_owned(),
        (_, Some(text)) if text.is_empty() => "empty".to_owned(),
        (_, Some(text)) => format!("`{text}`"),
    }
}

/// Returns when a key of the cluster may change.
fn changes(def: &KeyDef) -> &'static str {
    match (def.scope, def.update) {
        (Scope::Broker, Update::ReadOnly) => "by a restart",
        (Scope::Broker, Update::PerBroker) => "while running, per broker",
        (Scope::Broker, Update::PerListener) => "while running, per listener",
        (Scope::Broker, Update::OnlyWhileRunning) => "only while running",
        _ => "while running",
    }
}
