//! CreateTopics (key 19): creates topics. A rejected topic does not affect the others.
//!
//! Versions 2-7 are served.
//!   4  -1 selects the default partition count or replication factor     5  returns the created topic     7  topic id
//!
//! Rules
//!   duplicates           INVALID_REQUEST for a name that is listed more than once
//!   retries              a topic that was created with the request's `retry_token` is reported as created
//!   validate only        the same response, and nothing is created
//!   quota                while the client exceeds `controller_mutation_rate`, each topic gets
//!                        THROTTLING_QUOTA_EXCEEDED. Before version 6, the connection is muted afterwards instead
//!   permissions          Create. Without DescribeConfigs, the response omits the configs. A config that names
//!                        another topic requires a permission on that topic (`config_references`)

use std::collections::BTreeMap;
use std::num::NonZeroI64;

use strandline_config::{ConfigOwner, ConfigValues};
use strandline_metadata::ApiError;
use strandline_metadata::plan::CreateTopic;
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext, config_references, describe_configs};
use crate::access::authorizer::AuthorizerResource;
use crate::metadata::ClusterMetadata;
use crate::metadata::topics::CreatedTopic;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    request: CreateTopicsRequest,
) -> ControllerHandlerResult<CreateTopicsResponse> {
    let mut counts: BTreeMap<Str, usize> = BTreeMap::new();
    for topic in &request.topics {
        *counts.entry(topic.name.clone()).or_default() += 1;
    }

    let mut accepted = Vec::new();
    let mut results = Vec::new();
    for topic in request.topics {
        // A repeated name gets one error. Removing its count makes the next check skip its later occurrences.
        if counts.get(&topic.name).is_some_and(|count| *count > 1) {
            if counts.remove(&topic.name).is_some() {
                let message = format!("topic '{}' is named more than once in the request", topic.name);
                results.push(error_result(topic.name, ApiError::new(ErrorCode::INVALID_REQUEST, message)));
            }
            continue;
        }
        if !counts.contains_key(&topic.name) {
            continue;
        }
        match new_topic(context, &topic, NonZeroI64::new(request.retry_token)) {
            Ok(new_topic) => accepted.push(new_topic),
            Err(error) => results.push(error_result(topic.name, error)),
        }
    }

    let names: Vec<Str> = accepted.iter().map(|new_topic| Str::from(new_topic.name.as_str())).collect();
    let strict_since_version = 6;
    let quota = context.mutation_quota(strict_since_version);
    let created = match metadata.create_topics(accepted, quota.clone(), request.validate_only).await? {
        Ok(created) => created,
        // Nothing was written, so all topics get the same error.
        Err(error) => names.iter().map(|_| Err(error.clone())).collect(),
    };
    context.mute(quota.throttle_time());

    for (name, created) in names.into_iter().zip(created) {
        results.push(match created {
            Err(error) => error_result(name, error),
            // The topic was created, but the client may not see its configs.
            Ok(created)
                if context.version >= 5
                    && !context.authorize(Operation::DescribeConfigs, AuthorizerResource::topic(&name)) =>
            {
                CreatableTopicResult {
                    name,
                    topic_id: created.id,
                    topic_config_error_code: ErrorCode::TOPIC_AUTHORIZATION_FAILED,
                    ..Default::default()
                }
            }
            Ok(created) => CreatableTopicResult {
                configs: (context.version >= 5).then(|| response_configs(metadata, &name, &created)),
                name,
                topic_id: created.id,
                num_partitions: created.partitions,
                replication_factor: created.replication_factor,
                ..Default::default()
            },
        });
    }

    Ok(ApiHandlerOutcome::Reply(CreateTopicsResponse { topics: results, ..Default::default() }))
}

fn new_topic(
    context: &RequestContext,
    topic: &CreatableTopic,
    retry_token: Option<NonZeroI64>,
) -> Result<CreateTopic, ApiError> {
    let mut assignments = BTreeMap::new();
    for assignment in &topic.assignments {
        if assignments.insert(assignment.partition_index, assignment.broker_ids.clone()).is_some() {
            let message = format!("partition {} of '{}' is assigned twice", assignment.partition_index, topic.name);
            return Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
        }
    }

    let mut configs = BTreeMap::new();
    for config in &topic.configs {
        let Some(value) = &config.value else {
            let message = format!("{} of topic '{}' has no value", config.name, topic.name);
            return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
        };
        config_references::authorize_new_topic(context, &config.name, value)?;
        configs.insert(config.name.to_string(), value.to_string());
    }

    Ok(CreateTopic {
        name: topic.name.to_string(),
        partitions: topic.num_partitions,
        replication_factor: topic.replication_factor,
        assignments,
        configs,
        retry_token,
    })
}

/// Returns the configs of a new topic.
fn response_configs(metadata: &ClusterMetadata, topic: &str, created: &CreatedTopic) -> Vec<CreatableTopicConfigs> {
    let (values, _) = ConfigValues::stored(ConfigOwner::topic(topic), metadata.node.values(), &created.configs);
    let replicas = usize::try_from(created.replication_factor).unwrap_or(0);
    let described =
        describe_configs::topic_configs(&values, replicas).into_iter().map(|config| CreatableTopicConfigs {
            name: config.name,
            value: config.value,
            read_only: config.read_only,
            config_source: config.config_source,
            is_sensitive: config.is_sensitive,
        });
    described.collect()
}

fn error_result(name: Str, refusal: ApiError) -> CreatableTopicResult {
    CreatableTopicResult {
        name,
        error_code: refusal.code,
        error_message: Some(Str::from(refusal.message)),
        ..Default::default()
    }
}
