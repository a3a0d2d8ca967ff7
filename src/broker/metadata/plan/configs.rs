//! Plans config changes, either incremental (per key) or as a full replacement.
//!
//! A resource's explicit configs override the broker's configs. The resulting set is validated as a whole, and only
//! values that actually change produce records.

use std::collections::HashSet;
use std::sync::Arc;

use strandline_common::ids::NodeId;
use strandline_config::alter::{AlterConfigOp, apply};
use strandline_config::{ConfigError, ConfigOwner, ConfigScope, ConfigSource, ConfigValues, topic};
use strandline_protocol::{ErrorCode, Str};

use super::change::{MIN_IN_SYNC, is_elr_enabled};
use super::failover::change_of;
use super::features::{KNOWS_STOPPING, MIRROR_FEATURE, supported_by_all};
use super::{ApiError, MetadataRecordsResult};
use crate::image::{MetadataImage, ResourceConfigMap, ResourceType, TopicImage};
use crate::provenance::explicit_min_in_sync_record;
use crate::records::{ConfigRecord, MetadataRecord, PartitionChangeRecord};

/// Apache Kafka's default `retention.ms`.
const KAFKA_RETENTION_MS: i64 = 7 * 86_400_000;

impl From<ConfigError> for ApiError {
    fn from(error: ConfigError) -> ApiError {
        // Applications match on the prefixes of Apache Kafka's error messages.
        let message = match &error {
            ConfigError::Unknown { owner, .. } if owner.scope == ConfigScope::Topic => {
                format!("Unknown topic config name: {error}")
            }
            ConfigError::Invalid { key, value, .. } => {
                format!("Invalid value {value} for configuration {key}: {error}")
            }
            _ => error.to_string(),
        };
        ApiError::new(ErrorCode::INVALID_CONFIG, message)
    }
}

/// Returns the effective configs of broker `id`: its static properties, overridden by the cluster-wide and then the
/// per-broker dynamic configs. Also returns an error for each invalid stored entry, which is ignored.
pub fn broker_values(image: &MetadataImage, properties: &ConfigValues, id: NodeId) -> (ConfigValues, Vec<ConfigError>) {
    let empty = ResourceConfigMap::new();
    let cluster_wide = image.configs(ResourceType::Broker, "").unwrap_or(&empty);
    let per_broker = image.configs(ResourceType::Broker, &id.to_string()).unwrap_or(&empty);
    let (values, mut errors) = properties.with_stored(ConfigSource::DynamicDefaultBroker, cluster_wide);
    let (values, per_broker_errors) = values.with_stored(ConfigSource::DynamicBroker, per_broker);
    errors.extend(per_broker_errors);
    (values, errors)
}

/// Returns a topic's effective configs, layered over the broker's. Also returns an error for each invalid stored entry,
/// which is ignored.
pub fn topic_values(image: &MetadataImage, broker: &Arc<ConfigValues>, name: &str) -> (ConfigValues, Vec<ConfigError>) {
    let configs = image.configs(ResourceType::Topic, name).into_iter().flatten();
    let (values, errors) = ConfigValues::stored(ConfigOwner::topic(name), broker.clone(), configs);
    if image.is_from_kafka(name) {
        return (values.with_default(topic::RETENTION_MS, KAFKA_RETENTION_MS), errors);
    }
    (values, errors)
}

/// Returns a group's effective configs, layered over the broker's. Invalid stored entries are ignored.
pub fn group_values(image: &MetadataImage, broker: &Arc<ConfigValues>, name: &str) -> ConfigValues {
    let configs = image.configs(ResourceType::Group, name).into_iter().flatten();
    ConfigValues::stored(ConfigOwner::new(ConfigScope::Group, name), broker.clone(), configs).0
}

/// Returns the effective configs of a client metrics subscription. Invalid stored entries are ignored.
pub fn client_metrics_values(image: &MetadataImage, broker: &Arc<ConfigValues>, name: &str) -> ConfigValues {
    let configs = image.configs(ResourceType::ClientMetrics, name).into_iter().flatten();
    ConfigValues::stored(ConfigOwner::new(ConfigScope::ClientMetrics, name), broker.clone(), configs).0
}

/// Applies incremental changes to a resource's configs. `broker` must be the static properties when altering a broker,
/// and the broker's effective configs otherwise.
pub fn alter_configs(
    image: &MetadataImage,
    broker: &Arc<ConfigValues>,
    resource: (ResourceType, &str),
    changes: Vec<(String, AlterConfigOp)>,
) -> MetadataRecordsResult {
    let (kind, name) = resource;
    let wanted = apply_changes(image, broker, kind, name, &changes)?;
    replace_configs(image, broker, kind, name, wanted)
}

/// Returns a resource's explicit configs after applying `changes`, without validating the result.
///
/// # Errors
/// The topic does not exist, a key is altered twice, or an operation is invalid for its key.
pub fn apply_changes(
    image: &MetadataImage,
    broker: &Arc<ConfigValues>,
    kind: ResourceType,
    name: &str,
    changes: &[(String, AlterConfigOp)],
) -> Result<ResourceConfigMap, ApiError> {
    let current = match kind {
        ResourceType::Topic => {
            existing_topic(image, name)?;
            topic_values(image, broker, name).0
        }
        ResourceType::Broker => broker.with_stored(broker_source(name), explicit_configs(image, kind, name)).0,
        // A group need not exist yet.
        ResourceType::Group => group_values(image, broker, name),
        ResourceType::ClientMetrics => client_metrics_values(image, broker, name),
    };

    let owner = owner(kind, name);
    let mut wanted = explicit_configs(image, kind, name);
    let mut altered = HashSet::with_capacity(changes.len());
    for (key, change) in changes {
        if !altered.insert(key) {
            let message = format!("{key} of {owner} is altered twice in one request");
            return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
        }
        apply(&owner, &mut wanted, &current, key, change.clone()).map_err(|error| to_api_error(kind, error))?;
    }
    Ok(wanted)
}

/// Replaces all explicit configs of a resource.
pub fn replace_configs(
    image: &MetadataImage,
    broker: &Arc<ConfigValues>,
    kind: ResourceType,
    name: &str,
    wanted: ResourceConfigMap,
) -> MetadataRecordsResult {
    if kind == ResourceType::Topic {
        existing_topic(image, name)?;
    }

    let current = explicit_configs(image, kind, name);
    check(broker, kind, name, &current, &wanted)?;
    if kind == ResourceType::Topic {
        check_topic_change(image, broker, name, &current, &wanted)?;
    }

    let changes_min_isr = current.get(MIN_IN_SYNC) != wanted.get(MIN_IN_SYNC);
    if changes_min_isr && is_elr_enabled(image) && kind == ResourceType::Broker {
        let reject = |message: &str| Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
        if !name.is_empty() {
            return reject("Broker-level min.insync.replicas cannot be altered while ELR is enabled.");
        }
        if !wanted.contains_key(MIN_IN_SYNC) {
            return reject("Cluster level min.insync.replicas cannot be removed while ELR is enabled.");
        }
    }

    let mut records = Vec::new();
    for key in current.keys() {
        if !wanted.contains_key(key) {
            records.push(config_record(kind, name, key, None));
        }
    }
    for (key, value) in &wanted {
        if current.get(key) != Some(value) {
            records.push(config_record(kind, name, key, Some(value.as_str())));
        }
    }

    if changes_min_isr {
        // Eligible leader replicas were derived from the old minimum, so they may no longer be safe to elect.
        records.extend(forget_eligible(image, kind, name));
        if kind == ResourceType::Broker && name.is_empty() {
            records.push(explicit_min_in_sync_record());
        }
    }
    Ok(records)
}

/// Checks the rules that depend on both the old and the new configs of a topic.
fn check_topic_change(
    image: &MetadataImage,
    broker: &Arc<ConfigValues>,
    name: &str,
    current: &ResourceConfigMap,
    wanted: &ResourceConfigMap,
) -> Result<(), ApiError> {
    let (before, _) = ConfigValues::stored(ConfigOwner::topic(name), broker.clone(), current);
    let (after, _) = ConfigValues::stored(ConfigOwner::topic(name), broker.clone(), wanted);
    strandline_config::tiered::check_change(&before, &after)
        .and_then(|()| strandline_config::mirror::check_change(&before, &after))
        .map_err(|message| ApiError::new(ErrorCode::INVALID_CONFIG, message))?;
    check_schema_validation(image, Some(&before), &after)?;

    let is_stopping = strandline_config::mirror::is_stopping(&after);
    if is_stopping && !supported_by_all(image, MIRROR_FEATURE.name, KNOWS_STOPPING) {
        let message = "mirror.state=stopping needs a newer release on some brokers, which would accept writes";
        return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
    }
    Ok(())
}

/// Rejects a change that enables schema validation on a cluster without a registry. `before` is `None` for a new topic.
pub(super) fn check_schema_validation(
    image: &MetadataImage,
    before: Option<&ConfigValues>,
    after: &ConfigValues,
) -> Result<(), ApiError> {
    let has_schemas_topic = image.topic("_schemas").is_some();
    match strandline_config::schema_validation::missing_registry(before, after, has_schemas_topic) {
        Some(message) => Err(ApiError::new(ErrorCode::INVALID_CONFIG, message)),
        None => Ok(()),
    }
}

/// Clears the eligible leader replicas when `min.insync.replicas` changes, because they may be missing records that are
/// acknowledged under the new value.
pub(super) fn forget_eligible(
    image: &MetadataImage,
    kind: ResourceType,
    name: &str,
) -> impl Iterator<Item = MetadataRecord> {
    let is_affected = move |topic: &&TopicImage| kind == ResourceType::Broker || topic.name == name;
    image.topics().filter(is_affected).flat_map(|topic| {
        let eligible = (0..topic.partitions.len()).filter(|index| !topic.partitions[*index].eligible.is_empty());
        eligible.map(|index| {
            let none = Some(Vec::new());
            let change = PartitionChangeRecord { eligible_leader_replicas: none, ..change_of(topic, index) };
            MetadataRecord::PartitionChange(change)
        })
    })
}

/// Returns the record that sets or deletes a config.
pub(crate) fn config_record(kind: ResourceType, name: &str, key: &str, value: Option<&str>) -> MetadataRecord {
    MetadataRecord::Config(ConfigRecord {
        resource_type: kind as i8,
        resource_name: Str::from(name),
        name: Str::from(key),
        value: value.map(Str::from),
    })
}

fn existing_topic<'a>(image: &'a MetadataImage, name: &str) -> Result<&'a TopicImage, ApiError> {
    let missing =
        || ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, format!("The topic '{name}' does not exist."));
    image.topic(name).ok_or_else(missing)
}

fn explicit_configs(image: &MetadataImage, kind: ResourceType, name: &str) -> ResourceConfigMap {
    image.configs(kind, name).cloned().unwrap_or_default()
}

fn owner(kind: ResourceType, name: &str) -> ConfigOwner {
    match kind {
        ResourceType::Topic => ConfigOwner::topic(name),
        ResourceType::Broker => ConfigOwner::new(ConfigScope::Broker, ""),
        ResourceType::Group => ConfigOwner::new(ConfigScope::Group, name),
        ResourceType::ClientMetrics => ConfigOwner::new(ConfigScope::ClientMetrics, name),
    }
}

/// Validates a resource's new configs. Errors already present in the stored configs are ignored, because they would
/// otherwise block every other change.
fn check(
    broker: &Arc<ConfigValues>,
    kind: ResourceType,
    name: &str,
    current: &ResourceConfigMap,
    wanted: &ResourceConfigMap,
) -> Result<(), ApiError> {
    let problems = |configs: &ResourceConfigMap| match kind {
        ResourceType::Topic | ResourceType::Group | ResourceType::ClientMetrics => {
            ConfigValues::problems(owner(kind, name), broker.clone(), configs)
        }
        ResourceType::Broker => broker.with_stored(broker_source(name), configs).1,
    };

    let wanted = problems(wanted);
    if wanted.is_empty() {
        return Ok(());
    }
    let current = problems(current);
    match wanted.into_iter().find(|problem| !current.contains(problem)) {
        // Apache Kafka returns INVALID_REQUEST rather than INVALID_CONFIG for an invalid broker config.
        Some(problem) if kind == ResourceType::Broker => {
            Err(ApiError::new(ErrorCode::INVALID_REQUEST, problem.to_string()))
        }
        Some(problem) => Err(to_api_error(kind, problem)),
        None => Ok(()),
    }
}

/// Converts a config error to the API error that Kafka returns for this resource type.
fn to_api_error(kind: ResourceType, error: ConfigError) -> ApiError {
    // Kafka uses different error codes for a non-numeric value and an out-of-range number.
    let is_unparsable = |key: &str, value: &str| key == "interval.ms" && value.parse::<i32>().is_err();
    match error {
        ConfigError::Invalid { ref key, ref value, .. } if is_unparsable(key, value) => error.into(),
        // For client metrics, an unknown key or any other invalid value is INVALID_REQUEST.
        ConfigError::Unknown { .. } | ConfigError::Invalid { .. } if kind == ResourceType::ClientMetrics => {
            ApiError::new(ErrorCode::INVALID_REQUEST, error.to_string())
        }
        error => error.into(),
    }
}

fn broker_source(name: &str) -> ConfigSource {
    if name.is_empty() { ConfigSource::DynamicDefaultBroker } else { ConfigSource::DynamicBroker }
}
