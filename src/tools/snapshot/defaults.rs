//! Preserves the original brokers' static properties that retain records longer than the defaults.
//!
//! Static properties are not part of the metadata, and without them a restored cluster would compact records at its
//! first check. The snapshot manifest therefore stores them, and a restore applies them as dynamic
//! cluster-wide defaults.

use std::collections::BTreeMap;
use std::sync::Arc;

use strandline_config::{ConfigScope, ConfigSource, ConfigValues, find};
use strandline_metadata::ResourceType;

use super::assemble::{AssembledLogDir, CopyError};

/// Each topic config whose default can remove records, paired with the broker config that sets its default.
const KEYS: [(&str, &str); 3] = [
    ("cleanup.policy", "log.cleanup.policy"),
    ("delete.retention.ms", "log.cleaner.delete.retention.ms"),
    ("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms"),
];

/// The manifest entry for the original brokers' retention limit. A restore does not apply it.
const SHORTER_RETENTION: &str = "retention.ms";

/// Returns the original brokers' retention as broker config values if they had a limit, and otherwise `None`.
pub(super) fn shorter_retention(defaults: &BTreeMap<String, String>) -> Option<ConfigValues> {
    Some(ConfigValues::broker([("log.retention.ms", defaults.get(SHORTER_RETENTION)?.as_str())]).ok()?.0)
}

/// Returns the default value of the topic config `key` on a broker with these properties.
fn topic_default(broker: &ConfigValues, key: &str) -> Option<String> {
    ConfigValues::topic("topic", Arc::new(broker.clone()), std::iter::empty::<(&str, &str)>())
        .ok()?
        .describe(key)?
        .value
}

/// Returns whether a broker's static properties set the default of the topic config `key`, through any of its synonyms.
fn is_property(broker: &ConfigValues, key: &str) -> bool {
    let synonyms = find(ConfigScope::Topic, key).map_or(&[][..], |def| def.synonyms);
    broker.values_from(ConfigSource::StaticBroker).any(|(name, _)| synonyms.iter().any(|synonym| synonym.name == name))
}

/// Returns whether `value` retains records that `default` would delete. A negative duration means no limit.
fn keeps_more(value: &str, default: &str) -> bool {
    match (value.parse::<i64>(), default.parse::<i64>()) {
        (Ok(value), Ok(default)) => value < 0 || value > default,
        _ => !value.contains("delete"),
    }
}

impl AssembledLogDir {
    /// Records a topic config value that an original topic inherits from its brokers.
    pub(super) fn note_default(&mut self, key: &str, value: &str) {
        if key == SHORTER_RETENTION && value.parse::<i64>().is_ok_and(|limit| limit >= 0) {
            self.defaults.insert(key.to_owned(), value.to_owned());
        }

        let Some((_, name)) = KEYS.iter().find(|(known, _)| *known == key) else { return };
        let plain = ConfigValues::broker(std::iter::empty::<(&str, &str)>()).ok();
        let default = plain.and_then(|(plain, _)| topic_default(&plain, key));
        if default.is_some_and(|default| default != value && keeps_more(value, &default)) {
            self.defaults.insert((*name).to_owned(), value.to_owned());
        }
    }

    /// Records the retention-related topic defaults from the original brokers' properties.
    pub fn note_defaults(&mut self, broker: &ConfigValues) {
        for key in KEYS.map(|(key, _)| key).into_iter().chain([SHORTER_RETENTION]) {
            if let Some(value) = topic_default(broker, key) {
                self.note_default(key, &value);
            }
        }
    }

    /// Applies a snapshot's defaults, except those already set in its metadata or in the new brokers' properties.
    pub(super) fn set_defaults(
        &mut self,
        defaults: &BTreeMap<String, String>,
        broker: &ConfigValues,
    ) -> Result<(), CopyError> {
        for (key, name) in KEYS {
            // The empty broker name holds the cluster-wide defaults.
            let is_set = self.image.configs(ResourceType::Broker, "").is_some_and(|set| set.contains_key(name))
                || is_property(broker, key);
            if !is_set && let Some(value) = defaults.get(name) {
                self.image.set_config(ResourceType::Broker, "", name, Some(value))?;
                self.notes.push(format!(
                    "the source cluster's brokers had {name}={value}: it is now a dynamic default for all brokers, \
                     which overrides their properties, so that no record is deleted earlier"
                ));
            }
        }
        Ok(())
    }
}
