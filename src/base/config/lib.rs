//! Config keys for brokers, topics and clients. Each key is defined once.
//!
//! | file | content |
//! |---|---|
//! | [`key`] | the definition of a key: [`key::Key`], its row [`key::KeyDef`], and the macro for tables |
//! | [`value`] | converts text to a checked value, and to the Rust type of its key |
//! | [`topic`], [`group`], [`share`], [`streams`], [`broker`], [`client`], [`client_metrics`], [`security`] | the tables of keys; [`broker_unsupported`] has Kafka's keys that are not supported yet |
//! | [`names`] | other clients' names for the same keys |
//! | [`adopt`] | normalizes user-supplied client settings, and identifies settings meant for other software |
//! | [`values`] | a validated configuration: explicit values layered over defaults, with the source of each value |
//! | [`stored`] | configs from the metadata log, without invalid entries |
//! | [`alter`] | the operations of AlterConfigs: set, delete, append, subtract |
//! | [`rules`] | rules that involve several keys |
//! | [`schema_validation`] | the topic keys for broker-side schema validation |
//! | [`bucket`] | a data directory in an object store |
//! | [`listener`] | `NAME://host:port` |
//! | [`listener_overrides`] | per-listener keys |
//! | [`properties`] | server.properties |
//! | [`docs`] | the tables as Markdown |
//!
//! Code reads a value with the key's constant, which determines the type:
//!
//! ```
//! use std::sync::Arc;
//! use strandline_config::{broker, topic, ConfigValues};
//!
//! let (broker, _notices) = ConfigValues::broker([("log.retention.hours", "1")]).unwrap();
//! let flights = ConfigValues::topic("flights", Arc::new(broker), [("segment.bytes", "2097152")]).unwrap();
//! assert_eq!(flights.get(topic::SEGMENT_BYTES), 2_097_152);
//! assert_eq!(flights.get(topic::RETENTION_MS), 3_600_000);
//! ```
//!
//! Every Kafka 4.3 key is known. An unsupported key is rejected if its value differs from the default. A key that has
//! no effect here is accepted, and the reason is reported. This module does not depend on the code that reads the
//! values.

use std::collections::HashMap;
use std::sync::OnceLock;

pub mod adopt;
pub mod alter;
pub mod broker;
pub mod broker_unsupported;
pub mod bucket;
pub mod client;
pub mod client_metrics;
pub mod docs;
mod error;
pub mod group;
mod key;
pub mod listener;
mod listener_overrides;
pub mod mirror;
pub mod names;
mod origin;
pub mod properties;
pub mod rules;
pub mod schema_validation;
pub mod security;
pub mod share;
mod stored;
pub mod streams;
pub mod tiered;
pub mod topic;
mod value;
mod values;

pub use error::{ConfigError, ConfigOwner, ConfigRuleError};
pub use key::{ConfigScope, ConfigType, Key, KeyDef};
pub use listener_overrides::is_of_listener;
pub use value::{IntMs, Password, ThrottledReplicas, split_list};
pub use values::{ConfigSource, ConfigValues, DescribedConfig, DescribedSynonym, check, redacted};

/// Returns a scope's key tables. For producers, consumers and admin clients, the common client keys come first.
fn tables(scope: ConfigScope) -> &'static [&'static [&'static KeyDef]] {
    static TABLES: OnceLock<HashMap<ConfigScope, Vec<&'static [&'static KeyDef]>>> = OnceLock::new();
    let tables = TABLES.get_or_init(|| {
        let common = [client::TABLE, client::REST, security::CLIENT_TABLE, security::CLIENT_REST];
        let with_common = |specific: [&'static [&'static KeyDef]; 2]| common.into_iter().chain(specific).collect();

        HashMap::from([
            (
                ConfigScope::Broker,
                vec![
                    broker::TABLE,
                    broker_unsupported::TABLE,
                    share::BROKER,
                    streams::BROKER,
                    security::BROKER_TABLE,
                    security::BROKER_SHARED,
                    security::BROKER_REST,
                ],
            ),
            (ConfigScope::Topic, vec![topic::TABLE]),
            (ConfigScope::Group, vec![group::TABLE, share::GROUP, streams::GROUP]),
            (ConfigScope::ClientMetrics, vec![client_metrics::TABLE]),
            (ConfigScope::Client, common.to_vec()),
            (ConfigScope::Producer, with_common([client::producer::TABLE, client::producer::REST])),
            (ConfigScope::Consumer, with_common([client::consumer::TABLE, client::consumer::REST])),
            (ConfigScope::Admin, with_common([client::admin::TABLE, client::admin::REST])),
        ])
    });
    tables.get(&scope).map_or(&[], Vec::as_slice)
}

/// Returns all keys of a scope, in the order of the tables.
pub fn all(scope: ConfigScope) -> impl Iterator<Item = &'static KeyDef> {
    tables(scope).iter().flat_map(|table| table.iter().copied())
}

/// Returns the key with this name.
pub fn find(scope: ConfigScope, name: &str) -> Option<&'static KeyDef> {
    static INDEX: OnceLock<HashMap<(ConfigScope, &'static str), &'static KeyDef>> = OnceLock::new();
    let index = INDEX.get_or_init(|| {
        let server_scopes = [ConfigScope::Broker, ConfigScope::Topic, ConfigScope::Group, ConfigScope::ClientMetrics];
        let client_scopes = [ConfigScope::Client, ConfigScope::Producer, ConfigScope::Consumer, ConfigScope::Admin];

        let mut index = HashMap::new();
        for scope in server_scopes.into_iter().chain(client_scopes) {
            for def in all(scope) {
                index.insert((scope, def.name), def);
            }
        }

        for scope in client_scopes {
            for (alias, key) in names::all_aliases() {
                if let Some(def) = index.get(&(scope, key)).copied() {
                    index.insert((scope, alias), def);
                }
            }
        }
        index
    });

    // The index has `'static` names. Looking up a borrowed name works because the map is covariant in its key.
    let index: &HashMap<(ConfigScope, &str), &'static KeyDef> = index;
    index.get(&(scope, name)).copied()
}

/// Returns the most similar known key, if one is similar enough.
pub fn nearest(scope: ConfigScope, name: &str) -> Option<&'static str> {
    // Real names are short. The limit bounds the CPU time that a malicious name can cost.
    if name.len() > 200 {
        return None;
    }

    let dotted = name.to_ascii_lowercase().replace(['_', '-'], ".");
    // Skip the edit distance if the lengths differ too much, because a malicious request may contain many names.
    let has_similar_len = |near: &str| dotted.len().abs_diff(near.len()) <= near.len() / 3 || !dotted.is_ascii();
    all(scope)
        .filter(|def| has_similar_len(def.name))
        .map(|def| (strsim::levenshtein(&dotted, def.name), def.name))
        .min()
        .filter(|(edits, near)| *edits <= near.len() / 3)
        .map(|(_, near)| near)
}

/// Returns the known key that `name` is probably a misspelling of: the edit distance is at most 2.
pub fn misspelt(scope: ConfigScope, name: &str) -> Option<&'static str> {
    let near = nearest(scope, name)?;
    (strsim::levenshtein(&name.to_ascii_lowercase().replace(['_', '-'], "."), near) <= 2).then_some(near)
}

/// Returns whether a broker key is neither a Kafka key nor a misspelling of one. Such a key may belong to a plugin,
/// another vendor or an older Kafka version.
pub fn is_foreign(scope: ConfigScope, name: &str) -> bool {
    let is_known =
        || find(scope, name).is_some() || is_internal(scope, name) || listener_overrides::is_of_listener(scope, name);
    scope == ConfigScope::Broker && !is_known() && misspelt(scope, name).is_none()
}

/// Returns whether Apache Kafka reserves a broker key for its own tests. Such a key is accepted without effect.
fn is_internal(scope: ConfigScope, name: &str) -> bool {
    scope == ConfigScope::Broker && INTERNAL.contains(&name)
}

/// The broker keys that Apache Kafka 4.3 marks as internal.
const INTERNAL: &[&str] = &[
    "controller.performance.always.log.threshold.ms",
    "controller.performance.sample.period.ms",
    "group.consumer.regex.refresh.interval.ms",
    "group.share.initialize.retry.interval.ms",
    "group.share.persister.class.name",
    "internal.metadata.delete.delay.millis",
    "internal.metadata.log.segment.bytes",
    "internal.metadata.max.batch.size.in.bytes",
    "producer.id.expiration.check.interval.ms",
    "remote.log.index.file.cache.ttl.ms",
    "remote.log.manager.task.retry.backoff.max.ms",
    "remote.log.manager.task.retry.backoff.ms",
    "remote.log.manager.task.retry.jitter",
    "server.max.startup.time.ms",
    "share.coordinator.cold.partition.snapshot.interval.ms",
    "share.coordinator.state.topic.prune.interval.ms",
    "unclean.leader.election.interval.ms",
    "unstable.api.versions.enable",
    "unstable.feature.versions.enable",
];

#[cfg(test)]
mod tests;
