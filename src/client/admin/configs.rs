//! Configs of topics, brokers and groups.

use futures_util::future::{BoxFuture, join_all};
use strandline_common::ids::NodeId;
use strandline_config::{mirror, topic};
use strandline_connection::Result;
use strandline_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use strandline_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use strandline_protocol::{ApiKey, Str};

use super::{Admin, MAX_CONCURRENT_REQUESTS, PerItemResults, item_result, missing_item_error};

/// A resource that has configs.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ConfigResource {
    /// A topic.
    Topic(String),
    /// A broker; without an id, the defaults of all brokers.
    Broker(Option<NodeId>),
    /// The log levels of a broker.
    BrokerLogger(NodeId),
    /// A group.
    Group(String),
}

impl ConfigResource {
    fn code(&self) -> i8 {
        match self {
            ConfigResource::Topic(_) => 2,
            ConfigResource::Broker(_) => 4,
            ConfigResource::BrokerLogger(_) => 8,
            ConfigResource::Group(_) => 32,
        }
    }

    fn name(&self) -> String {
        match self {
            ConfigResource::Topic(name) | ConfigResource::Group(name) => name.clone(),
            ConfigResource::Broker(id) => id.map(|id| id.to_string()).unwrap_or_default(),
            ConfigResource::BrokerLogger(id) => id.to_string(),
        }
    }

    /// Returns the broker that must receive the request, or `None` if any broker can handle it.
    fn broker(&self) -> Option<NodeId> {
        match self {
            ConfigResource::Broker(id) => *id,
            ConfigResource::BrokerLogger(id) => Some(*id),
            ConfigResource::Topic(_) | ConfigResource::Group(_) => None,
        }
    }
}

impl std::fmt::Display for ConfigResource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ConfigResource::Topic(name) => write!(f, "topic {name}"),
            ConfigResource::Broker(Some(id)) => write!(f, "broker {id}"),
            ConfigResource::Broker(None) => write!(f, "all brokers"),
            ConfigResource::BrokerLogger(id) => write!(f, "the loggers of broker {id}"),
            ConfigResource::Group(name) => write!(f, "group {name}"),
        }
    }
}

/// One config of a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigEntry {
    /// The config name.
    pub name: String,
    /// The value; `None` if it is null or sensitive.
    pub value: Option<String>,
    /// Where the value comes from: Kafka's code (1 topic, 2 broker, 3 all brokers, 4 static, 5 default).
    pub source: i8,
    /// Whether it is read-only.
    pub read_only: bool,
    /// Whether the broker hides its value.
    pub sensitive: bool,
    /// Kafka's type code; 0 if the broker did not return it.
    pub config_type: i8,
    /// The config's description, if requested.
    pub documentation: Option<String>,
    /// The fallback values, in order of precedence.
    pub synonyms: Vec<ConfigSynonym>,
}

/// A fallback value of a config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigSynonym {
    /// The name of the config that provides the value.
    pub name: String,
    /// The value, unless it is unset or sensitive.
    pub value: Option<String>,
    /// See [`ConfigEntry::source`].
    pub source: i8,
}

impl ConfigEntry {
    /// Returns whether the value is the default.
    pub fn is_default(&self) -> bool {
        self.source == 5
    }
}

/// A mirror topic's source and state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorState {
    /// The id of the cluster that the topic is copied from.
    pub source_cluster_id: String,
    /// `mirror.state`
    pub state: String,
}

/// Returns the source cluster id and the mirror state, if `configs` belong to a mirror topic.
pub fn mirror_state(configs: &[ConfigEntry]) -> Option<MirrorState> {
    let value = |name: &str| configs.iter().find(|config| config.name == name)?.value.as_deref();
    let source = value(topic::MIRROR_SOURCE.name())?;
    let state = value(topic::MIRROR_STATE.name())?;
    Some(MirrorState { source_cluster_id: mirror::cluster_of(source).to_owned(), state: state.to_owned() })
}

/// A change to one config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigChange {
    /// Sets the config.
    Set(String, String),
    /// Resets the config to its default.
    Delete(String),
    /// Appends to a list.
    Append(String, String),
    /// Removes from a list.
    Subtract(String, String),
}

impl ConfigChange {
    fn config(&self) -> AlterableConfig {
        let (operation, name, value) = match self {
            ConfigChange::Set(name, value) => (0, name, Some(value)),
            ConfigChange::Delete(name) => (1, name, None),
            ConfigChange::Append(name, value) => (2, name, Some(value)),
            ConfigChange::Subtract(name, value) => (3, name, Some(value)),
        };
        AlterableConfig { name: name.into(), config_operation: operation, value: value.map(Str::from) }
    }
}

impl Admin {
    /// Returns the configs of each resource.
    ///
    /// # Errors
    /// Fails if a request fails. Per-resource errors are returned in the result.
    pub fn describe_configs<'a>(
        &'a self,
        resources: &'a [ConfigResource],
    ) -> BoxFuture<'a, Result<PerItemResults<ConfigResource, Vec<ConfigEntry>>>> {
        let include_documentation = false;
        self.describe_configs_with_documentation(resources, include_documentation)
    }

    /// Like [`Admin::describe_configs`], but includes each config's description if `documentation` is set.
    ///
    /// # Errors
    /// The errors of [`Admin::describe_configs`].
    pub fn describe_configs_with_documentation<'a>(
        &'a self,
        resources: &'a [ConfigResource],
        documentation: bool,
    ) -> BoxFuture<'a, Result<PerItemResults<ConfigResource, Vec<ConfigEntry>>>> {
        Box::pin(async move {
            let mut described = Vec::new();
            // A broker knows only its own configs, so there is one request for each resource.
            for chunk in resources.chunks(MAX_CONCURRENT_REQUESTS) {
                let results =
                    join_all(chunk.iter().map(|resource| self.request_configs(resource, documentation))).await;
                for (resource, result) in chunk.iter().zip(results) {
                    described.push((resource.clone(), result?));
                }
            }
            Ok(described)
        })
    }

    /// Returns the configs of one resource.
    ///
    /// # Errors
    /// Fails if the request fails or the broker returns an error for the resource.
    pub fn configs_of(&self, resource: ConfigResource) -> BoxFuture<'_, Result<Vec<ConfigEntry>>> {
        let include_documentation = false;
        Box::pin(async move { self.request_configs(&resource, include_documentation).await? })
    }

    /// The outer error is the request's, and the inner error is the resource's.
    async fn request_configs(
        &self,
        resource: &ConfigResource,
        documentation: bool,
    ) -> Result<Result<Vec<ConfigEntry>>> {
        let request = DescribeConfigsRequest {
            resources: vec![DescribeConfigsResource {
                resource_type: resource.code(),
                resource_name: resource.name().into(),
                configuration_keys: None,
            }],
            include_synonyms: true,
            include_documentation: documentation,
        };
        let response = match resource.broker() {
            Some(node) => self.call_broker(node, &request).await?,
            None => self.call_with_retries(&request).await?,
        };

        let context = || format!("configs of {resource}");
        let Some(result) = response.results.into_iter().next() else { return Ok(Err(missing_item_error(context()))) };
        let entries = result.configs.iter().map(|config| ConfigEntry {
            name: config.name.to_string(),
            value: config.value.as_ref().map(ToString::to_string),
            source: config.config_source,
            read_only: config.read_only,
            sensitive: config.is_sensitive,
            config_type: config.config_type,
            documentation: config.documentation.as_ref().map(ToString::to_string),
            synonyms: config
                .synonyms
                .iter()
                .map(|synonym| ConfigSynonym {
                    name: synonym.name.to_string(),
                    value: synonym.value.as_ref().map(ToString::to_string),
                    source: synonym.source,
                })
                .collect(),
        });
        Ok(item_result(
            ApiKey::DescribeConfigs,
            result.error_code,
            result.error_message.as_ref(),
            context,
            entries.collect(),
        ))
    }

    /// Alters configs incrementally, leaving all other configs unchanged.
    ///
    /// # Errors
    /// Fails if a request fails. Per-resource errors are returned in the result.
    pub fn alter_configs<'a>(
        &'a self,
        changes: &'a [(ConfigResource, Vec<ConfigChange>)],
    ) -> BoxFuture<'a, Result<PerItemResults<ConfigResource, ()>>> {
        let validate_only = false;
        self.alter_or_validate_configs(changes, validate_only)
    }

    /// Like [`Admin::alter_configs`], but only validates the changes if `validate_only` is set.
    ///
    /// # Errors
    /// The errors of [`Admin::alter_configs`].
    pub fn alter_or_validate_configs<'a>(
        &'a self,
        changes: &'a [(ConfigResource, Vec<ConfigChange>)],
        validate_only: bool,
    ) -> BoxFuture<'a, Result<PerItemResults<ConfigResource, ()>>> {
        Box::pin(async move {
            let mut results = Vec::new();
            for (resource, alterations) in changes {
                let request = IncrementalAlterConfigsRequest {
                    resources: vec![AlterConfigsResource {
                        resource_type: resource.code(),
                        resource_name: resource.name().into(),
                        configs: alterations.iter().map(ConfigChange::config).collect(),
                    }],
                    validate_only,
                };
                let response = match resource.broker() {
                    Some(node) => self.call_broker(node, &request).await?,
                    None => self.call_with_retries(&request).await?,
                };

                let context = || format!("alter configs of {resource}");
                let result = match response.responses.first() {
                    Some(altered) => {
                        let message = altered.error_message.as_ref();
                        item_result(ApiKey::IncrementalAlterConfigs, altered.error_code, message, context, ())
                    }
                    None => Err(missing_item_error(context())),
                };
                results.push((resource.clone(), result));
            }
            Ok(results)
        })
    }
}
