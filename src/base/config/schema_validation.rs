//! The topic keys that make a broker validate the schema IDs of produced records.

use super::values::ConfigValues;
use super::{broker, topic};

/// Returns whether a topic validates its keys or its values.
pub fn is_enabled(values: &ConfigValues) -> bool {
    values.get(topic::KEY_SCHEMA_VALIDATION) || values.get(topic::VALUE_SCHEMA_VALIDATION)
}

/// Returns the error message if a change enables validation on a cluster without a schema registry. `before` is `None`
/// for a new topic. Stored configs are not checked, so a topic keeps validating after a restore or a restart.
pub fn missing_registry(
    before: Option<&ConfigValues>,
    after: &ConfigValues,
    has_schemas_topic: bool,
) -> Option<String> {
    let node = after.base()?;
    // A dedicated controller does not serve the registry, but can see that the brokers use it.
    let is_dedicated_controller = !node.get(broker::PROCESS_ROLES).iter().any(|role| role == "broker");
    if node.get(broker::SCHEMA_REGISTRY_LISTENER).is_some() || (is_dedicated_controller && has_schemas_topic) {
        return None;
    }

    let keys = [topic::KEY_SCHEMA_VALIDATION, topic::VALUE_SCHEMA_VALIDATION];
    let enabled = keys.into_iter().find(|key| after.get(*key) && !before.is_some_and(|before| before.get(*key)))?;
    let advice = if is_dedicated_controller {
        "set schema.registry.listener on each broker, and register a schema first"
    } else {
        "set schema.registry.listener on each node, or use Cluster(schema_registry=True)"
    };
    Some(format!("{} is true, but the cluster has no built-in schema registry: {advice}", enabled.name()))
}
