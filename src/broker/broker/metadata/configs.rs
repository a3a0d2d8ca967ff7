//! Reads and alters dynamic configs and cluster feature levels.

use std::sync::Arc;

use strandline_common::ids::NodeId;
use strandline_config::ThrottledReplicas;
use strandline_config::alter::AlterConfigOp;
use strandline_config::is_of_listener;
use strandline_config::listener::{self, ListenerRole};
use strandline_config::{ConfigError, ConfigScope, ConfigSource, ConfigValues, broker, rules, topic};
use strandline_log::{LogConfig, TieringConfig};
use strandline_metadata::image::ResourceConfigMap;
use strandline_metadata::{ApiError, MetadataImage, ResourceType, plan, topic_name};
use strandline_protocol::ErrorCode;
use strandline_record::{Codec, Compression, TimestampType};
use strandline_replica::{ReplicationThrottleRates, ThrottledReplicaRoles};
use strandline_security::listener::ListenerSecurity;

use crate::metadata::{ClusterMetadata, MetadataChangeResult, for_client};
use crate::{LocalNode, remote_store};

impl ClusterMetadata {
    /// Returns a topic's current configs.
    ///
    /// # Errors
    /// INVALID_TOPIC_EXCEPTION if the topic name is invalid, UNKNOWN_TOPIC_OR_PARTITION if there is no such topic.
    pub(crate) fn topic_values(&self, name: &str) -> Result<ConfigValues, ApiError> {
        topic_name::validate(name).map_err(|message| ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message))?;
        self.read(|image| {
            if image.topic(name).is_none() {
                return Err(ApiError::new(
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                    format!("there is no topic '{name}'"),
                ));
            }
            Ok(plan::topic_values(image, &self.node.values(), name).0)
        })
    }

    /// Returns a group's current configs. The group need not exist.
    ///
    /// # Errors
    /// INVALID_REQUEST if the name is empty.
    pub(crate) fn group_values(&self, name: &str) -> Result<ConfigValues, ApiError> {
        check_name(name, "group")?;
        Ok(self.read(|image| plan::group_values(image, &self.node.values(), name)))
    }

    /// Returns the current configs of a client metrics subscription. The subscription need not exist.
    ///
    /// # Errors
    /// INVALID_REQUEST if the name is empty.
    pub(crate) fn client_metrics_values(&self, name: &str) -> Result<ConfigValues, ApiError> {
        check_name(name, "subscription")?;
        Ok(self.read(|image| plan::client_metrics_values(image, &self.node.values(), name)))
    }

    /// Incrementally alters a resource's configs.
    pub(crate) async fn alter_configs(
        &self,
        resource: (i8, &str),
        changes: Vec<(String, AlterConfigOp)>,
        validate_only: bool,
    ) -> MetadataChangeResult<()> {
        let (kind, name) = match self.resource(resource) {
            Ok(found) => found,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let base = self.inherited_values(kind);
        if self.applies_to_this_node(kind, &name)
            && let Err(refusal) = self
                .read(|image| plan::apply_changes(image, &base, kind, &name, &changes))
                .and_then(|wanted| self.check_on_this_node(&name, &wanted))
        {
            return Ok(Err(refusal));
        }
        let decide = move |image: &MetadataImage| {
            plan::alter_configs(image, &base, (kind, &name), changes).map(|records| ((), records))
        };
        self.change_or_validate_for_client(decide, validate_only).await
    }

    /// Replaces all of a resource's configs with `wanted`.
    pub(crate) async fn replace_configs(
        &self,
        resource: (i8, &str),
        wanted: ResourceConfigMap,
        validate_only: bool,
    ) -> MetadataChangeResult<()> {
        let (kind, name) = match self.resource(resource) {
            Ok(found) => found,
            Err(refusal) => return Ok(Err(refusal)),
        };
        if self.applies_to_this_node(kind, &name)
            && let Err(refusal) = self.check_on_this_node(&name, &wanted)
        {
            return Ok(Err(refusal));
        }
        let base = self.inherited_values(kind);
        let decide = move |image: &MetadataImage| {
            plan::replace_configs(image, &base, kind, &name, wanted).map(|records| ((), records))
        };
        self.change_or_validate_for_client(decide, validate_only).await
    }

    /// Returns whether the resource is this broker or the default for all brokers.
    fn applies_to_this_node(&self, kind: ResourceType, name: &str) -> bool {
        kind == ResourceType::Broker && (name.is_empty() || name.parse() == Ok(self.node.id))
    }

    /// Validates new configs against this machine's files and environment.
    fn check_on_this_node(&self, name: &str, wanted: &ResourceConfigMap) -> Result<(), ApiError> {
        if !name.is_empty() {
            self.check_certificates(name, wanted)?;
            self.check_cordoned(name, wanted)?;
        }
        self.check_store_options(name, wanted)
    }

    /// Checks that a changed `cordoned.log.dirs` names this broker's data directory.
    fn check_cordoned(&self, name: &str, wanted: &ResourceConfigMap) -> Result<(), ApiError> {
        let key = broker::CORDONED_LOG_DIRS.name();
        let current = self.read(|image| image.configs(ResourceType::Broker, name)?.get(key).cloned());
        let Some(changed) = wanted.get(key).filter(|value| current.as_ref() != Some(value)) else { return Ok(()) };
        rules::check_cordoned(changed, &self.node.properties)
            .map_err(|message| ApiError::new(ErrorCode::INVALID_REQUEST, message))
    }

    /// Validates changed object store and catalog options, so that invalid options cannot replace working credentials.
    fn check_store_options(&self, name: &str, wanted: &ResourceConfigMap) -> Result<(), ApiError> {
        let current = self.read(|image| image.configs(ResourceType::Broker, name).cloned().unwrap_or_default());
        let keys = [
            broker::OBJECT_STORE_OPTIONS,
            broker::ICEBERG_CATALOG_CLIENT_OPTIONS,
            broker::ICEBERG_REST_CATALOG_OPTIONS,
        ];
        let changed = keys.iter().filter_map(|key| wanted.get_key_value(key.name()));
        let changed: Vec<_> = changed.filter(|(key, value)| current.get(*key) != Some(value)).collect();
        if changed.is_empty() {
            return Ok(());
        }

        let values =
            self.node.values().with_dynamic(ConfigSource::DynamicBroker, changed).map_err(|error| error.to_string());
        let check_tables =
            |values: &ConfigValues| self.node.iceberg_sink_factory.map_or(Ok(()), |tables| (tables.check)(values));
        let checked = values.and_then(|values| {
            remote_store::check(&values).and(check_tables(&values))?;
            // If the current credentials have already expired, this change can only be stored with the new ones.
            remote_store::offer_credentials(&self.node, &values);
            Ok(())
        });
        checked.map_err(|message| ApiError::new(ErrorCode::INVALID_REQUEST, message))
    }

    /// Validates the certificate and key files that this broker's new configs specify for its listeners.
    fn check_certificates(&self, name: &str, wanted: &ResourceConfigMap) -> Result<(), ApiError> {
        let listener_configs = |configs: &ResourceConfigMap| {
            let pairs = configs.iter().filter(|(key, _)| is_of_listener(ConfigScope::Broker, key));
            pairs.map(|(key, value)| (key.clone(), value.clone())).collect::<Vec<_>>()
        };
        let wanted = listener_configs(wanted);
        let current =
            self.read(|image| image.configs(ResourceType::Broker, name).map(listener_configs).unwrap_or_default());
        if current == wanted {
            return Ok(());
        }

        let invalid_request = |message: String| ApiError::new(ErrorCode::INVALID_REQUEST, message);
        let values = self.node.properties.with_dynamic(ConfigSource::DynamicBroker, wanted);
        let values = values.map_err(|error| invalid_request(error.to_string()))?;
        for role in [ListenerRole::Client, ListenerRole::Controller] {
            for spec in listener::bound(&values, role).map_err(|error| invalid_request(error.0))? {
                let checked = ListenerSecurity::from_config(&values, &spec).and_then(|security| security.check(&spec));
                checked.map_err(|error| invalid_request(error.0))?;
            }
        }
        Ok(())
    }

    /// Updates the cluster's feature levels.
    pub(crate) async fn update_features(
        &self,
        updates: Vec<plan::FeatureUpdate>,
        validate_only: bool,
    ) -> MetadataChangeResult<()> {
        let node = self.node.id;
        let decide =
            move |image: &MetadataImage| plan::update_features(image, node, &updates).map(|records| ((), records));
        for_client(self.change_or_validate(decide, validate_only).await)
    }

    /// Fails unless `name` is this broker's node id.
    pub(crate) fn check_node_id(&self, name: &str) -> Result<(), ApiError> {
        if name.parse() == Ok(self.node.id) {
            return Ok(());
        }
        let message = format!("'{name}' is not this broker: its node.id is {}", self.node.id);
        Err(ApiError::new(ErrorCode::INVALID_REQUEST, message))
    }

    fn resource(&self, (kind, name): (i8, &str)) -> Result<(ResourceType, String), ApiError> {
        let kind = ResourceType::from_code(kind)
            .ok_or_else(|| ApiError::new(ErrorCode::INVALID_REQUEST, unknown_type(kind)))?;

        // The controller changes the configs of any broker, but each broker describes only its own.
        if kind == ResourceType::Broker && !name.is_empty() {
            let is_controller = |id| {
                let quorum = self.controller.quorum();
                quorum.voters.iter().chain(&quorum.observers).any(|replica| replica.voter.id == id)
            };
            let is_known = |id| self.read(|image| image.broker(id).is_some()) || is_controller(id);
            if !name.parse().is_ok_and(is_known) {
                let message = format!("there is no broker or controller '{name}' in this cluster");
                return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
            }
        }

        match kind {
            ResourceType::Group => check_name(name, "group")?,
            ResourceType::ClientMetrics => check_name(name, "subscription")?,
            ResourceType::Topic => check_name(name, "topic")?,
            ResourceType::Broker => {}
        }
        Ok((kind, name.to_owned()))
    }

    /// Returns the inherited values that apply where a resource has no override.
    fn inherited_values(&self, kind: ResourceType) -> Arc<ConfigValues> {
        match kind {
            ResourceType::Topic | ResourceType::Group | ResourceType::ClientMetrics => self.node.values(),
            ResourceType::Broker => self.node.properties.clone(),
        }
    }
}

/// Returns the error message for a resource type that has no configs.
pub(crate) fn unknown_type(kind: i8) -> String {
    if kind == 8 {
        return "AlterConfigs cannot change the levels of loggers: use IncrementalAlterConfigs".to_owned();
    }
    format!(
        "resource type {kind} has no configs: it must be 2 (topic), 4 (broker), 8 (broker logger), 16 (client metrics) \
         or 32 (group)"
    )
}

fn check_name(name: &str, what: &str) -> Result<(), ApiError> {
    if name.is_empty() {
        Err(ApiError::new(ErrorCode::INVALID_REQUEST, format!("the name of the {what} is missing")))
    } else {
        Ok(())
    }
}

/// Logs why stored configs are ignored.
pub(crate) fn warn_of_refused(refused: &[ConfigError]) {
    for error in refused {
        tracing::warn!(%error, "ignored an invalid stored config");
    }
}

/// A topic's throttled replicas (`leader.replication.throttled.replicas` and its follower equivalent).
pub(crate) struct ThrottledReplicaLists {
    leader: ThrottledReplicas,
    follower: ThrottledReplicas,
}

impl ThrottledReplicaLists {
    /// Reads the lists from the topic's configs.
    pub(crate) fn from_config(values: &ConfigValues) -> ThrottledReplicaLists {
        ThrottledReplicaLists {
            leader: ThrottledReplicas::from_list(&values.get(topic::LEADER_REPLICATION_THROTTLED_REPLICAS)),
            follower: ThrottledReplicas::from_list(&values.get(topic::FOLLOWER_REPLICATION_THROTTLED_REPLICAS)),
        }
    }

    /// Returns whether the replica of `partition` on `node` is throttled as a leader and as a follower.
    pub(crate) fn at(&self, node: NodeId, partition: i32) -> ThrottledReplicaRoles {
        ThrottledReplicaRoles {
            as_leader: self.leader.holds(partition, node),
            as_follower: self.follower.holds(partition, node),
        }
    }
}

/// Returns the replication throttle rates.
pub(crate) fn throttle_rates(values: &ConfigValues) -> ReplicationThrottleRates {
    // Config validation rejects negative values.
    let rate = |rate: i64| u64::try_from(rate).unwrap_or(0);
    ReplicationThrottleRates {
        leader: rate(values.get(broker::LEADER_REPLICATION_THROTTLED_RATE)),
        follower: rate(values.get(broker::FOLLOWER_REPLICATION_THROTTLED_RATE)),
    }
}

/// Builds a log's settings from its topic's configs and those of `node`.
pub(crate) fn log_config(values: &ConfigValues, node: &LocalNode) -> LogConfig {
    let bytes = |value: i64| u64::try_from(value).ok();
    let policy = values.get(topic::CLEANUP_POLICY);

    LogConfig {
        segment_bytes: values.get(topic::SEGMENT_BYTES) as u64,
        segment_ms: values.get(topic::SEGMENT_MS),
        segment_jitter_ms: values.get(topic::SEGMENT_JITTER_MS),
        segment_index_bytes: values.get(topic::SEGMENT_INDEX_BYTES) as usize,
        index_interval_bytes: values.get(topic::INDEX_INTERVAL_BYTES) as usize,
        retention_bytes: bytes(values.get(topic::RETENTION_BYTES)),
        retention_ms: Some(values.get(topic::RETENTION_MS)).filter(|ms| *ms >= 0),
        max_message_bytes: values.get(topic::MAX_MESSAGE_BYTES) as usize,
        delete: policy.iter().any(|word| word == "delete"),
        compact: policy.iter().any(|word| word == "compact"),
        min_cleanable_dirty_ratio: values.get(topic::MIN_CLEANABLE_DIRTY_RATIO),
        delete_retention_ms: values.get(topic::DELETE_RETENTION_MS),
        min_compaction_lag_ms: values.get(topic::MIN_COMPACTION_LAG_MS),
        max_compaction_lag_ms: values.get(topic::MAX_COMPACTION_LAG_MS),
        timestamp_type: match values.get(topic::MESSAGE_TIMESTAMP_TYPE).as_str() {
            "LogAppendTime" => TimestampType::LogAppendTime,
            _ => TimestampType::CreateTime,
        },
        timestamp_before_max_ms: values.get(topic::MESSAGE_TIMESTAMP_BEFORE_MAX_MS),
        timestamp_after_max_ms: values.get(topic::MESSAGE_TIMESTAMP_AFTER_MAX_MS),
        compression: compression(values),
        write_caching: values.get(topic::WRITE_CACHING) || !node.is_durable,
        acknowledges_unreplicated: values.get(topic::WRITE_CACHING),
        caches_transactions: node.values().get(broker::LOG_WRITE_CACHING) || !node.is_durable,
        flush_messages: values.get(topic::FLUSH_MESSAGES),
        flush_ms: values.get(topic::FLUSH_MS),
        file_delete_delay_ms: values.get(topic::FILE_DELETE_DELAY_MS),
        tiered: values.get(topic::REMOTE_STORAGE_ENABLE).then(|| tiering(values)),
        mirror_of: strandline_config::mirror::mirrored_cluster(values),
        is_mirror_stopping: strandline_config::mirror::is_stopping(values),
        validates_schemas: strandline_config::schema_validation::is_enabled(values),
        producer_id_expiration_ms: node.values().get(broker::PRODUCER_ID_EXPIRATION_MS),
    }
}

/// Returns a log's tiered storage settings.
fn tiering(values: &ConfigValues) -> TieringConfig {
    let local_limits = strandline_config::tiered::local_retention(values);
    let limit = |value: i64| (value >= 0).then_some(value);
    let bytes = |value: i64| u64::try_from(value).ok();
    TieringConfig {
        local_bytes: bytes(local_limits.bytes),
        local_ms: limit(local_limits.ms),
        copy_lag_bytes: bytes(values.get(topic::REMOTE_COPY_LAG_BYTES)),
        copy_lag_ms: limit(values.get(topic::REMOTE_COPY_LAG_MS)),
        copy_disabled: values.get(topic::REMOTE_LOG_COPY_DISABLE),
    }
}

/// Returns the codec with which the broker recompresses batches, or `None` to keep the producer's compression.
fn compression(values: &ConfigValues) -> Option<Compression> {
    let codec = match values.get(topic::COMPRESSION_TYPE).as_str() {
        "producer" => return None,
        "uncompressed" => Codec::None,
        // Config validation ensures that any other value is a codec name.
        name => name.parse().ok()?,
    };
    let level = match codec {
        Codec::Gzip => Some(values.get(topic::COMPRESSION_GZIP_LEVEL)),
        Codec::Lz4 => Some(values.get(topic::COMPRESSION_LZ4_LEVEL)),
        Codec::Zstd => Some(values.get(topic::COMPRESSION_ZSTD_LEVEL)),
        _ => None,
    };
    // Fall back to the codec's default level if it does not support the configured level.
    let compression = level.and_then(|level| Compression::with_level(codec, level).ok());
    Some(compression.unwrap_or_else(|| Compression::new(codec)))
}
