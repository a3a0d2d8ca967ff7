//! DescribeConfigs (key 32): returns the configs of topics, brokers, groups and client metrics, with their sources.
//!
//! Versions 1-4 are served.
//!   1  synonyms     3  types and documentation     4  flexible
//!
//! Rules
//!   a topic         all topic keys; keys that the topic does not set come from the broker or the default
//!   a broker        by node id; an empty name returns only the cluster-wide dynamic defaults
//!   a group         all group keys, even if the group does not exist
//!   client metrics  all client metrics keys, even if the subscription does not exist
//!   loggers         the loggers of the broker with this node id, with their levels
//!   foreign keys    dynamic broker configs for plug-ins are listed as sensitive, without type or value
//!   keys            null returns all keys; unknown keys are omitted
//!   duplicates      a repeated resource is returned once. Apache Kafka repeats it, so that 8 request bytes can
//!                   produce 25,000 response bytes
//!   other types     INVALID_REQUEST

use std::collections::HashSet;

use strandline_common::log_levels::{self, LoggerLevel};
use strandline_config::broker as broker_key;
use strandline_config::{ConfigSource, ConfigValues, DescribedConfig};
use strandline_metadata::image::PartitionImage;
use strandline_metadata::plan;
use strandline_metadata::{ApiError, ResourceType};
use strandline_protocol::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult, DescribeConfigsResponse,
    DescribeConfigsResult, DescribeConfigsSynonym,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::metadata::ClusterMetadata;
use crate::metadata::configs::unknown_type;

/// The resource type of broker loggers.
const LOGGERS: i8 = 8;
/// The config source of logger levels (DYNAMIC_BROKER_LOGGER_CONFIG).
const LOGGER_SOURCE: i8 = 6;

/// The optional parts of a config description.
#[derive(Debug, Clone, Copy, Default)]
struct IncludedDetails {
    synonyms: bool,
    documentation: bool,
}

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    _context: &RequestContext,
    request: DescribeConfigsRequest,
) -> ApiHandlerOutcome<DescribeConfigsResponse> {
    let include = IncludedDetails { synonyms: request.include_synonyms, documentation: request.include_documentation };
    let mut seen = HashSet::with_capacity(request.resources.len());
    // A repeated resource is returned once, so that a small request cannot produce a huge response.
    let unique = request.resources.iter().filter(|resource| {
        seen.insert((resource.resource_type, &resource.resource_name, &resource.configuration_keys))
    });

    let results = unique.map(|resource| {
        let mut result = DescribeConfigsResult {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            ..Default::default()
        };
        match describe(metadata, resource) {
            Ok(described) => {
                result.configs = described.into_iter().map(|config| response(config, include)).collect();
                result.configs.extend(listener_configs(metadata, resource, include));
                result.configs.extend(unknown_configs(metadata, resource));
                result.configs.extend(loggers(resource));
            }
            Err(refusal) => {
                result.error_code = refusal.code;
                result.error_message = Some(Str::from(refusal.message));
            }
        }
        result
    });
    ApiHandlerOutcome::Reply(DescribeConfigsResponse { results: results.collect(), ..Default::default() })
}

fn describe(metadata: &ClusterMetadata, resource: &DescribeConfigsResource) -> Result<Vec<DescribedConfig>, ApiError> {
    let name = &resource.resource_name;
    let mut described = match ResourceType::from_code(resource.resource_type) {
        Some(ResourceType::Topic) => describe_topic(metadata, name)?,
        // An empty name requests the cluster-wide dynamic defaults.
        Some(ResourceType::Broker) if name.is_empty() => {
            metadata.node.values().describe_all().into_iter().filter_map(cluster_default).collect()
        }
        Some(ResourceType::Broker) => {
            metadata.check_node_id(name)?;
            describe_broker(metadata)
        }
        Some(ResourceType::Group) => metadata.group_values(name)?.describe_all(),
        Some(ResourceType::ClientMetrics) => metadata.client_metrics_values(name)?.describe_all(),
        None if resource.resource_type == LOGGERS => {
            metadata.check_node_id(name)?;
            Vec::new()
        }
        None => return Err(ApiError::new(ErrorCode::INVALID_REQUEST, unknown_type(resource.resource_type))),
    };

    if let Some(keys) = &resource.configuration_keys {
        described.retain(|config| keys.iter().any(|key| *key == *config.def.name));
    }
    Ok(described)
}

/// Describes a topic, with the default `min.insync.replicas` of its least replicated partition.
fn describe_topic(metadata: &ClusterMetadata, name: &str) -> Result<Vec<DescribedConfig>, ApiError> {
    let mut described = metadata.topic_values(name)?.describe_all();
    let replicas = metadata
        .read(|image| image.topic(name)?.partitions.iter().map(PartitionImage::established_replica_count).min());
    set_default_min_in_sync(&mut described, replicas.unwrap_or(0));
    Ok(described)
}

/// Describes this broker, with the defaults that a topic would get now. Some tools create their topics with these values.
fn describe_broker(metadata: &ClusterMetadata) -> Vec<DescribedConfig> {
    let values = metadata.node.values();
    let factor = metadata.read(|image| plan::default_replication_factor(image, &values));

    let mut described = values.describe_all();
    if !values.is_set(broker_key::DEFAULT_REPLICATION_FACTOR) {
        set_default(&mut described, broker_key::DEFAULT_REPLICATION_FACTOR.name(), &factor.to_string());
    }
    set_default_min_in_sync(&mut described, usize::try_from(factor).unwrap_or(0));
    described
}

fn set_default_min_in_sync(described: &mut [DescribedConfig], replicas: usize) {
    set_default(described, broker_key::MIN_INSYNC_REPLICAS.name(), &plan::default_min_in_sync(replicas).to_string());
}

fn set_default(described: &mut [DescribedConfig], name: &str, value: &str) {
    if let Some(config) = described.iter_mut().find(|config| config.def.name == name) {
        config.set_default(value);
    }
}

/// Returns whether the request asks for this key of the resource.
fn is_requested(resource: &DescribeConfigsResource, name: &str) -> bool {
    resource.configuration_keys.as_ref().is_none_or(|keys| keys.iter().any(|key| **key == *name))
}

/// Returns a broker's loggers with their levels.
fn loggers(resource: &DescribeConfigsResource) -> Vec<DescribeConfigsResourceResult> {
    if resource.resource_type != LOGGERS {
        return Vec::new();
    }
    let loggers = log_levels::all().into_iter().filter(|(name, _)| is_requested(resource, name));
    let result = |(name, level): (String, LoggerLevel)| DescribeConfigsResourceResult {
        name: Str::from(name),
        value: Some(Str::from(level.name())),
        config_source: LOGGER_SOURCE,
        ..Default::default()
    };
    loggers.map(result).collect()
}

/// Returns a broker's per-listener configs.
fn listener_configs(
    metadata: &ClusterMetadata,
    resource: &DescribeConfigsResource,
    include: IncludedDetails,
) -> Vec<DescribeConfigsResourceResult> {
    let kind = ResourceType::from_code(resource.resource_type);
    if kind != Some(ResourceType::Broker) || resource.resource_name.is_empty() {
        return Vec::new();
    }
    let described =
        metadata.node.values().listener_configs().into_iter().filter(|(name, _)| is_requested(resource, name));
    described
        .map(|(name, config)| DescribeConfigsResourceResult { name: name.into(), ..response(config, include) })
        .collect()
}

/// Returns a broker's configs whose keys Kafka does not define.
fn unknown_configs(
    metadata: &ClusterMetadata,
    resource: &DescribeConfigsResource,
) -> Vec<DescribeConfigsResourceResult> {
    if ResourceType::from_code(resource.resource_type) != Some(ResourceType::Broker) {
        return Vec::new();
    }

    // An empty resource name requests only the cluster-wide dynamic defaults.
    let is_shown = |source| !resource.resource_name.is_empty() || source == ConfigSource::DynamicDefaultBroker;
    let values = metadata.node.values();
    let plugin_configs =
        values.unknown_configs().filter(|(name, source)| is_requested(resource, name) && is_shown(*source));
    // These configs belong to plug-ins and may contain secrets, so their values are withheld.
    let result = |(name, source): (&str, ConfigSource)| DescribeConfigsResourceResult {
        name: Str::from(name),
        read_only: true,
        config_source: source.code(),
        is_sensitive: true,
        ..Default::default()
    };
    plugin_configs.map(result).collect()
}

/// Replaces a broker config's value with the cluster-wide dynamic default. Returns `None` if there is no such default.
fn cluster_default(mut config: DescribedConfig) -> Option<DescribedConfig> {
    config.synonyms.retain(|synonym| synonym.source == ConfigSource::DynamicDefaultBroker);
    let default = config.synonyms.first()?;
    config.value = default.value.clone();
    config.source = default.source;
    Some(config)
}

/// Returns a topic's configs for the CreateTopics response.
pub(super) fn topic_configs(values: &ConfigValues, replicas: usize) -> Vec<DescribeConfigsResourceResult> {
    let mut described = values.describe_all();
    set_default_min_in_sync(&mut described, replicas);
    described.into_iter().map(|config| response(config, IncludedDetails::default())).collect()
}

fn response(config: DescribedConfig, include: IncludedDetails) -> DescribeConfigsResourceResult {
    let synonym = |synonym: strandline_config::DescribedSynonym| DescribeConfigsSynonym {
        name: Str::from(synonym.name),
        value: synonym.value.map(Str::from),
        source: synonym.source.code(),
    };
    DescribeConfigsResourceResult {
        name: Str::from(config.def.name),
        value: config.value.map(Str::from),
        read_only: config.read_only,
        config_source: config.source.code(),
        is_sensitive: config.def.is_sensitive(),
        synonyms: if include.synonyms { config.synonyms.into_iter().map(synonym).collect() } else { Vec::new() },
        config_type: config.def.config_type.code(),
        documentation: include.documentation.then(|| Str::from(config.def.text.trim())),
    }
}
