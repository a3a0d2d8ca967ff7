//! Keeps a mirror topic's configs in sync with its source topic.
//!
//! | config of the source topic | effect on the mirror topic |
//! |---|---|
//! | listed in [`FOLLOWED`], whether set or not | its effective value is copied |
//! | any other topic-level override | copied and listed in `mirror.configs`; deleted when the source deletes it |
//! | specific to the target, or unsupported by Strandline | not copied, and reported in the summary |

use std::collections::{BTreeMap, BTreeSet};

use strandline_admin::Admin;
use strandline_config::mirror::{self, FOLLOWED};
use strandline_config::{ConfigError, ConfigOwner, topic as key};
use strandline_connection::{ClientError, Result as ClientResult};
use strandline_network::offsets;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use strandline_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};

use super::{CALL_TIMEOUT, MirrorError};

/// Kafka's config resource type for a topic.
const TOPIC: i8 = 2;
/// Kafka's config source code for a topic-level override.
const TOPIC_CONFIG_SOURCE: i8 = 1;
/// Prefixes of configs that depend on the target's brokers, object store or schema registry, and are therefore not
/// copied.
const TARGET_SPECIFIC_PREFIXES: [&str; 8] = [
    "min.insync.replicas",
    "leader.replication.",
    "follower.replication.",
    "remote.",
    "local.retention.",
    "iceberg.",
    "confluent.key.",
    "confluent.value.",
];

/// New config values by name. `None` deletes the config.
pub(super) type Edits = BTreeMap<String, Option<String>>;

/// The configs of a topic.
#[derive(Debug, Clone, Default)]
pub(super) struct Configs {
    effective: BTreeMap<String, String>,
    /// The names of the configs that the topic overrides.
    overridden: BTreeSet<String>,
}

impl Configs {
    /// Returns the effective value of a config.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.effective.get(name).map(String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> Option<i64> {
        self.get(name)?.parse().ok()
    }

    pub(super) fn source(&self) -> Option<&str> {
        self.get(key::MIRROR_SOURCE.name())
    }

    pub(super) fn state(&self) -> Option<&str> {
        self.get(key::MIRROR_STATE.name())
    }

    pub(super) fn failovers(&self) -> Option<&str> {
        self.get(key::MIRROR_FAILOVERS.name())
    }

    /// Returns the value of a config if the topic overrides it.
    fn override_value(&self, name: &str) -> Option<&str> {
        if self.overridden.contains(name) { self.get(name) } else { None }
    }
}

/// A source topic config that is not copied to the target.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LeftOut {
    /// The config, as `name=value`.
    pub(super) config: String,
    pub(super) reason: String,
}

/// The config changes that a mirror topic needs.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) edits: Edits,
    pub(super) omitted_configs: Vec<LeftOut>,
}

impl Plan {
    /// Compares a source topic's configs with its mirror topic's, which are empty if that topic does not exist yet.
    /// `overrides` are user-specified values. If `keeps_overrides` is set, target values that an earlier run with other
    /// options may have set are preserved.
    pub(super) fn new(
        topic: &str,
        source_configs: &Configs,
        target_configs: &Configs,
        overrides: &BTreeMap<String, String>,
        keeps_overrides: bool,
    ) -> Plan {
        // `mirror.configs` lists the overrides that were copied, so that they can be removed when the source drops
        // them.
        let previously_copied: BTreeSet<&str> =
            target_configs.override_value(key::MIRROR_CONFIGS.name()).unwrap_or("").split_terminator(',').collect();
        let mut plan = Plan::default();
        let mut copied = Vec::new();

        for (name, value) in &source_configs.effective {
            // A followed config is copied even if the source topic only inherits it from its brokers.
            let is_followed = FOLLOWED.contains(&name.as_str());
            let is_mirror_key = mirror::is_own_key(name) || name == key::REMOTE_LOG_RESTORE_FROM.name();
            if is_mirror_key
                || overrides.contains_key(name)
                || !(is_followed || source_configs.overridden.contains(name))
            {
                continue;
            }

            let value = match for_copy(topic, name, value) {
                Ok(value) => value,
                Err(_) if is_followed => value.clone(),
                Err(_) if target_configs.get(name) == Some(value) => continue,
                Err(reason) => {
                    plan.omitted_configs.push(LeftOut { config: format!("{name}={value}"), reason });
                    continue;
                }
            };

            let may_be_override = keeps_overrides && !previously_copied.contains(name.as_str());
            if may_be_override && let Some(target_value) = target_configs.override_value(name) {
                if target_value != value {
                    let reason = format!("it is {target_value} on the target");
                    plan.omitted_configs.push(LeftOut { config: format!("{name}={value}"), reason });
                }
                continue;
            }

            plan.set(target_configs, name, &value);
            if !is_followed {
                copied.push(name.as_str());
            }
        }

        for name in previously_copied.iter().filter(|name| !copied.contains(name)) {
            plan.edits.insert((*name).to_owned(), None);
        }
        if copied.iter().ne(&previously_copied) {
            let copied_names = (!copied.is_empty()).then(|| copied.join(","));
            plan.edits.insert(key::MIRROR_CONFIGS.name().to_owned(), copied_names);
        }

        for (name, value) in overrides {
            plan.edits.remove(name);
            plan.set(target_configs, name, value);
        }
        plan
    }

    /// Copies the source topic's history (origin and failovers). `topic_id` is the source topic's id.
    pub(super) fn inherit(&mut self, original: &Configs, copy: &Configs, topic_id: &str) {
        let name = key::MIRROR_ORIGIN.name();
        if copy.get(name).is_none() {
            let earlier = mirror::earlier_ids(original.get(name), original.source());
            // Prefer the recorded id: a source older than Kafka 2.8 may have been assigned topic ids after the mirror
            // topic was created.
            let topic_id = copy.source().map_or(topic_id, mirror::topic_of);
            self.set(copy, name, &mirror::append_entry(earlier, topic_id));
        }

        if let Some(failovers) = original.failovers() {
            self.set(copy, key::MIRROR_FAILOVERS.name(), failovers);
        }
    }

    fn set(&mut self, copy: &Configs, name: &str, value: &str) {
        if copy.override_value(name) != Some(value) {
            self.edits.insert(name.to_owned(), Some(value.to_owned()));
        }
    }
}

/// Returns a config value normalized for the target, or the reason that the config cannot be copied.
fn for_copy(topic: &str, name: &str, value: &str) -> Result<String, String> {
    if TARGET_SPECIFIC_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
        return Err("it belongs to the target".to_owned());
    }
    match strandline_config::check(&ConfigOwner::topic(topic), name, value) {
        Ok((_, parsed)) => Ok(parsed.text().unwrap_or_default()),
        Err(ConfigError::Invalid { must, .. }) => Err(format!("on the target it must be {must}")),
        Err(_) => Err("Strandline does not support it".to_owned()),
    }
}

/// Describes the configs of several topics in one request.
pub(super) async fn describe(
    cluster: &Admin,
    topics: Vec<String>,
) -> ClientResult<BTreeMap<String, ClientResult<Configs>>> {
    let resource = |name: &String| DescribeConfigsResource {
        resource_type: TOPIC,
        resource_name: name.into(),
        configuration_keys: None,
    };
    let request = DescribeConfigsRequest { resources: topics.iter().map(resource).collect(), ..Default::default() };
    let response = offsets::retrying(cluster.network(), CALL_TIMEOUT, || cluster.network().call_any(&request)).await?;

    let mut described = BTreeMap::new();
    for result in response.results {
        let mut configs = Configs::default();
        for config in &result.configs {
            let Some(value) = &config.value else { continue };
            configs.effective.insert(config.name.to_string(), value.to_string());
            if config.config_source == TOPIC_CONFIG_SOURCE {
                configs.overridden.insert(config.name.to_string());
            }
        }

        let checked = outcome(result.error_code, &result.resource_name, result.error_message.as_deref());
        described.insert(result.resource_name.to_string(), checked.map(|()| configs));
    }
    Ok(described)
}

/// Returns the edits that set these configs.
pub(super) fn setting<const COUNT: usize>(configs: [(&str, &str); COUNT]) -> Edits {
    configs.into_iter().map(|(name, value)| (name.to_owned(), Some(value.to_owned()))).collect()
}

/// Alters the configs of several topics in one request, and returns the errors by topic.
pub(super) async fn alter(
    target: &Admin,
    edits: &BTreeMap<String, Edits>,
) -> Result<BTreeMap<String, ClientError>, MirrorError> {
    if edits.is_empty() {
        return Ok(BTreeMap::new());
    }

    let operation = |(name, value): (&String, &Option<String>)| AlterableConfig {
        name: name.into(),
        // Kafka's operation codes: 0 is SET, and 1 is DELETE.
        config_operation: if value.is_some() { 0 } else { 1 },
        value: value.as_ref().map(Into::into),
    };
    let resource = |(name, edits): (&String, &Edits)| AlterConfigsResource {
        resource_type: TOPIC,
        resource_name: name.into(),
        configs: edits.iter().map(operation).collect(),
    };
    let request =
        IncrementalAlterConfigsRequest { resources: edits.iter().map(resource).collect(), validate_only: false };

    let response = offsets::retrying(target.network(), CALL_TIMEOUT, || target.network().call_any(&request)).await;
    let errors = response.map_err(MirrorError::Target)?.responses.into_iter().filter_map(|result| {
        let error = outcome(result.error_code, &result.resource_name, result.error_message.as_deref()).err()?;
        Some((result.resource_name.to_string(), error))
    });
    Ok(errors.collect())
}

fn outcome(code: ErrorCode, topic: &str, message: Option<&str>) -> ClientResult<()> {
    if code.is_none() { Ok(()) } else { Err(ClientError::with_message(code, format!("topic {topic:?}"), message)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(pairs: &[(&str, &str)]) -> Configs {
        let effective: BTreeMap<_, _> =
            pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        Configs { overridden: effective.keys().cloned().collect(), effective }
    }

    #[test]
    fn plan_skips_unsupported_configs_and_reports_why() {
        let original = set(&[("message.format.version", "3.0"), ("segment.bytes", "1024"), ("segment.ms", "5")]);
        let plan = Plan::new("orders", &original, &Configs::default(), &BTreeMap::new(), false);
        assert_eq!(plan.edits, setting([("mirror.configs", "segment.ms"), ("segment.ms", "5")]));
        let [unknown, small] = &plan.omitted_configs[..] else { panic!("{plan:?}") };
        assert_eq!(unknown.reason, "Strandline does not support it");
        assert_eq!(small.config, "segment.bytes=1024");
        assert!(small.reason.starts_with("on the target it must be"), "{small:?}");
    }

    #[test]
    fn inherit_falls_back_to_mirror_source_when_origin_is_unset() {
        let mut plan = Plan::default();
        plan.inherit(&set(&[("mirror.source", "cluster/first")]), &Configs::default(), "second");
        assert_eq!(plan.edits, setting([("mirror.origin", "first,second")]));
    }
}
