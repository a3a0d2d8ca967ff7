//! Reads configs from the metadata log, skipping invalid entries.
//!
//! Each entry was validated when it was set, but a later version, different broker properties or a data directory from
//! Apache Kafka may follow different rules. That must neither prevent startup nor endanger a topic's records. An
//! invalid entry is therefore ignored while all others apply, and it never falls back to a default that deletes
//! records.

use std::sync::Arc;

use super::error::{ConfigError, ConfigOwner};
use super::value::Value;
use super::values::{ConfigLayer, ConfigSource, ConfigValues, check};
use super::{find, rules};

/// Keys whose default deletes records, each with a value that retains them. That value replaces an invalid stored
/// value.
const KEEPS_RECORDS: &[(&str, &str)] = &[
    ("cleanup.policy", ""),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
    ("log.cleanup.policy", ""),
    ("log.retention.bytes", "-1"),
    ("log.retention.ms", "-1"),
];

impl ConfigValues {
    /// Layers the stored configuration of a topic or group over the broker's. Also returns an error for each ignored
    /// entry.
    ///
    /// As in Kafka, cross-key rules are not checked, so changing a broker limit does not invalidate a topic's config.
    pub fn stored<K: AsRef<str>, V: AsRef<str>>(
        owner: ConfigOwner,
        broker: Arc<ConfigValues>,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> (ConfigValues, Vec<ConfigError>) {
        let mut layer = ConfigLayer::new();
        let mut rejected = Vec::new();
        for (key, text) in pairs {
            match check(&owner, key.as_ref(), text.as_ref()) {
                Ok((def, value)) => drop(layer.insert(def.name, value)),
                Err(error) => {
                    // The default of an ignored key might delete records, so substitute a value that keeps them.
                    layer.extend(record_preserving_fallback(&owner, key.as_ref()));
                    rejected.push(error);
                }
            }
        }
        (ConfigValues::over(owner, broker, layer), rejected)
    }

    /// Returns every error in the configs of a topic or group: invalid entries, and violated cross-key rules.
    pub fn problems<K: AsRef<str>, V: AsRef<str>>(
        owner: ConfigOwner,
        broker: Arc<ConfigValues>,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Vec<ConfigError> {
        let (values, mut problems) = ConfigValues::stored(owner, broker, pairs);
        problems.extend(rules::check(&values).err());
        problems
    }

    /// Like [`ConfigValues::with_dynamic`], but for stored entries. An entry that is invalid, or that conflicts with
    /// earlier entries, is ignored, and its error is returned.
    pub fn with_stored<K: AsRef<str>, V: AsRef<str>>(
        &self,
        source: ConfigSource,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> (ConfigValues, Vec<ConfigError>) {
        let pairs: Vec<(K, V)> = pairs.into_iter().collect();
        if let Ok(values) = self.with_dynamic(source, pairs.iter().map(|(key, text)| (key, text))) {
            return (values, Vec::new());
        }

        // Add the entries one at a time to find those that fail.
        let mut values = self.clone();
        let mut rejected = Vec::new();
        let mut accepted: Vec<(&str, &str)> = Vec::new();
        for (key, text) in &pairs {
            accepted.push((key.as_ref(), text.as_ref()));
            match self.with_dynamic(source, accepted.iter().copied()) {
                Ok(updated) => values = updated,
                Err(error) => {
                    accepted.pop();
                    rejected.push(error);

                    // The default of an ignored key might delete records, so try a value that keeps them.
                    let Some((key, safe_value)) = KEEPS_RECORDS.iter().find(|(known, _)| *known == key.as_ref()) else {
                        continue;
                    };
                    accepted.push((key, safe_value));
                    match self.with_dynamic(source, accepted.iter().copied()) {
                        Ok(updated) => values = updated,
                        Err(_) => drop(accepted.pop()),
                    }
                }
            }
        }
        (values, rejected)
    }
}

fn record_preserving_fallback(owner: &ConfigOwner, key: &str) -> Option<(&'static str, Value)> {
    let (_, keeps) = KEEPS_RECORDS.iter().find(|(known, _)| *known == key)?;
    let def = find(owner.scope, key)?;
    Some((def.name, def.parse(keeps).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{broker, topic};

    fn broker_with(pairs: &[(&str, &str)]) -> ConfigValues {
        ConfigValues::broker(pairs.iter().copied()).unwrap().0
    }

    fn messages(refused: Vec<ConfigError>) -> Vec<String> {
        refused.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn invalid_entry_does_not_affect_other_topic_configs() {
        let pairs = [("cleanup.policy", "compact"), ("max.message.bytes", "many"), ("no.such.key", "1")];
        let (values, refused) = ConfigValues::stored(ConfigOwner::topic("t"), Arc::new(broker_with(&[])), pairs);
        assert_eq!(values.get(topic::CLEANUP_POLICY), ["compact"]);
        assert_eq!(values.get(topic::MAX_MESSAGE_BYTES), 1_048_588);
        let refused = messages(refused);
        assert!(refused[0].starts_with("max.message.bytes for topic \"t\" is many: it must be"), "{refused:?}");
        assert_eq!(refused[1..], ["no.such.key is not a valid setting for topic \"t\""]);
    }

    #[test]
    fn changed_broker_limit_does_not_discard_topic_configs() {
        let broker = Arc::new(broker_with(&[("log.cleaner.max.compaction.lag.ms", "86400000")]));
        let pairs = [("cleanup.policy", "compact"), ("min.compaction.lag.ms", "172800000")];
        let (values, refused) = ConfigValues::stored(ConfigOwner::topic("t"), broker, pairs);
        assert_eq!(values.get(topic::CLEANUP_POLICY), ["compact"]);
        assert_eq!(values.get(topic::MIN_COMPACTION_LAG_MS), 172_800_000);
        assert!(refused.is_empty());
    }

    #[test]
    fn invalid_cleanup_policy_or_retention_retains_all_records() {
        let pairs = [("cleanup.policy", "shred"), ("retention.ms", "-7"), ("retention.bytes", "1k")];
        let (values, refused) = ConfigValues::stored(ConfigOwner::topic("t"), Arc::new(broker_with(&[])), pairs);
        assert!(values.get(topic::CLEANUP_POLICY).is_empty());
        assert_eq!((values.get(topic::RETENTION_MS), values.get(topic::RETENTION_BYTES)), (-1, -1));
        assert_eq!(refused.len(), 3);

        let pairs = [("log.retention.ms", "-7"), ("log.cleanup.policy", "shred")];
        let (values, refused) = broker_with(&[]).with_stored(ConfigSource::DynamicDefaultBroker, pairs);
        let (topic, _) = ConfigValues::stored(ConfigOwner::topic("t"), Arc::new(values), [("segment.ms", "5")]);
        assert!(topic.get(topic::CLEANUP_POLICY).is_empty());
        assert_eq!((topic.get(topic::RETENTION_MS), refused.len()), (-1, 2));
    }

    #[test]
    fn with_stored_skips_only_invalid_or_conflicting_entries() {
        let limit = ("log.cleaner.max.compaction.lag.ms", "1000");
        let pairs = [("num.partitions", "3"), limit, ("log.cleaner.min.compaction.lag.ms", "2000")];
        let (values, refused) = broker_with(&[]).with_stored(ConfigSource::DynamicDefaultBroker, pairs);
        assert_eq!(values.get(broker::LOG_CLEANER_MAX_COMPACTION_LAG_MS), 1000);
        assert_eq!(values.get(broker::LOG_CLEANER_MIN_COMPACTION_LAG_MS), 0);
        let refused = messages(refused);
        assert!(refused[0].starts_with("num.partitions for the broker cannot change"), "{refused:?}");
        assert!(refused[1].contains("the first must not be larger"), "{refused:?}");
    }
}
