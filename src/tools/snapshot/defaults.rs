//! The properties of the origin's brokers that keep records longer than Kafka's defaults do.
//!
//! Properties are not in the metadata. A cluster that is restored without these would delete records at its first check. So the
//! list of a snapshot has them, and a restore makes them dynamic defaults of all brokers.

use std::collections::BTreeMap;
use std::sync::Arc;

use strandline_config::{ConfigScope, ConfigSource, ConfigValues, find};
use strandline_metadata::ResourceType;

use super::assemble::{AssembledLogDir, CopyError};

/// The keys of topics, each with the key of its default.
const KEYS: [(&str, &str); 4] = [
    ("retention.ms", "log.retention.ms"),
    ("cleanup.policy", "log.cleanup.policy"),
    ("delete.retention.ms", "log.cleaner.delete.retention.ms"),
    ("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms"),
];

/// The entry of the list with a default retention that is shorter than Kafka's. A restore does not set it.
const SHORTER_RETENTION: &str = "retention.ms";

/// Returns the properties of the origin's brokers as far as they delete records earlier; `None` if they do not.
pub(super) fn shorter_retention(defaults: &BTreeMap<String, String>) -> Option<ConfigValues> {
    Some(ConfigValues::broker([("log.retention.ms", defaults.get(SHORTER_RETENTION)?.as_str())]).ok()?.0)
}

/// Returns a key of a topic without configs on a broker with these properties.
fn topic_default(broker: &ConfigValues, key: &str) -> Option<String> {
    ConfigValues::topic("topic", Arc::new(broker.clone()), std::iter::empty::<(&str, &str)>())
        .ok()?
        .describe(key)?
        .value
}

/// Returns whether the properties of a broker set the default of a topic's key, in any unit.
fn is_property(broker: &ConfigValues, key: &str) -> bool {
    let synonyms = find(ConfigScope::Topic, key).map_or(&[][..], |def| def.synonyms);
    broker.given(ConfigSource::StaticBroker).any(|(name, _)| synonyms.iter().any(|synonym| synonym.name == name))
}

/// Returns whether a value keeps records that the default deletes. A negative time is no limit.
fn keeps_more(value: &str, default: &str) -> bool {
    match (value.parse::<i64>(), default.parse::<i64>()) {
        (Ok(value), Ok(default)) => value < 0 || value > default,
        _ => !value.contains("delete"),
    }
}

impl AssembledLogDir {
    /// Notes the value that a topic of the origin has from its brokers.
    pub(super) fn note_default(&mut self, key: &str, value: &str) {
        let Some((_, name)) = KEYS.iter().find(|(known, _)| *known == key) else { return };
        let plain = ConfigValues::broker(std::iter::empty::<(&str, &str)>()).ok();
        let default = plain.and_then(|(plain, _)| topic_default(&plain, key));
        match default.filter(|default| default != value) {
            Some(default) if keeps_more(value, &default) => {
                _ = self.defaults.insert((*name).to_owned(), value.to_owned())
            }
            Some(_) if key == SHORTER_RETENTION => _ = self.defaults.insert(key.to_owned(), value.to_owned()),
            _ => {}
        }
    }

    /// Notes the properties of the origin's brokers.
    pub fn note_defaults(&mut self, broker: &ConfigValues) {
        for (key, _) in KEYS {
            if let Some(value) = topic_default(broker, key) {
                self.note_default(key, &value);
            }
        }
    }

    /// Sets the defaults of a snapshot that neither its metadata nor the properties of the new brokers set.
    pub(super) fn set_defaults(
        &mut self,
        defaults: &BTreeMap<String, String>,
        broker: &ConfigValues,
    ) -> Result<(), CopyError> {
        for (key, name) in KEYS {
            let is_set = self.image.configs(ResourceType::Broker, "").is_some_and(|set| set.contains_key(name))
                || is_property(broker, key);
            if let Some(value) = defaults.get(name).filter(|_| !is_set) {
                self.image.set_config((ResourceType::Broker, ""), name, Some(value))?;
                self.notes.push(format!(
                    "the source cluster's brokers had {name}={value}: it is now a dynamic default for all brokers, \
                     which overrides their properties, so that no record is deleted earlier"
                ));
            }
        }
        Ok(())
    }
}
