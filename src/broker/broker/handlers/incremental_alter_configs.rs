//! IncrementalAlterConfigs (key 44): changes some configs of a resource and keeps the others (KIP-339).
//!
//! Versions 0-1 are served; 1 is flexible.
//!
//! Rules
//!   operations   0 set, 1 delete (back to the default), 2 append to a list, 3 subtract from a list
//!   atomic       per resource; a rejected resource does not affect the others
//!   duplicates   a resource or a key that is listed twice gets INVALID_REQUEST
//!   loggers      only this node's loggers; level changes apply immediately and are not persisted

use std::collections::HashMap;

use strandline_common::log_levels::{self, LoggerLevel};
use strandline_config::alter::AlterConfigOp;
use strandline_metadata::ApiError;
use strandline_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterConfigsResourceResponse, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext, config_references};
use crate::metadata::{ClusterMetadata, MetadataChangeResult};

/// The resource type of broker loggers.
const LOGGERS: i8 = 8;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    request: IncrementalAlterConfigsRequest,
) -> ControllerHandlerResult<IncrementalAlterConfigsResponse> {
    let mut responses = Vec::with_capacity(request.resources.len());
    let mut occurrences: HashMap<(i8, &str), usize> = HashMap::with_capacity(request.resources.len());
    for resource in &request.resources {
        *occurrences.entry((resource.resource_type, &resource.resource_name)).or_default() += 1;
    }

    for resource in &request.resources {
        let count = occurrences.get(&(resource.resource_type, resource.resource_name.as_str()));
        let result = if count.is_some_and(|count| *count > 1) {
            let error_message = format!("'{}' is named more than once in the request", resource.resource_name);
            Err(ApiError::new(ErrorCode::INVALID_REQUEST, error_message))
        } else {
            alter(metadata, context, resource, request.validate_only).await?
        };

        let (code, message) = match result {
            Ok(()) => (ErrorCode::NONE, None),
            Err(refusal) => (refusal.code, Some(Str::from(refusal.message))),
        };
        responses.push(AlterConfigsResourceResponse {
            error_code: code,
            error_message: message,
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
        });
    }
    Ok(ApiHandlerOutcome::Reply(IncrementalAlterConfigsResponse { responses, ..Default::default() }))
}

async fn alter(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    resource: &AlterConfigsResource,
    validate_only: bool,
) -> MetadataChangeResult<()> {
    match changes(context, resource) {
        Ok(changes) if resource.resource_type == LOGGERS => {
            let checked = metadata.check_node_id(&resource.resource_name).and_then(|()| levels(changes));
            Ok(checked.map(|levels| {
                if !validate_only {
                    log_levels::set(levels)
                }
            }))
        }
        Ok(changes) => {
            metadata.alter_configs((resource.resource_type, &resource.resource_name), changes, validate_only).await
        }
        Err(refusal) => Ok(Err(refusal)),
    }
}

/// Validates logger level changes. A level of `None` deletes the logger's level.
fn levels(changes: Vec<(String, AlterConfigOp)>) -> Result<Vec<(String, Option<LoggerLevel>)>, ApiError> {
    let loggers = log_levels::all();
    let mut levels: Vec<(String, Option<LoggerLevel>)> = Vec::with_capacity(changes.len());
    for (logger, change) in changes {
        let refuse = |code, message: String| Err(ApiError::new(code, message));
        if levels.iter().any(|(other, _)| *other == logger) {
            return refuse(ErrorCode::INVALID_REQUEST, format!("logger {logger} is altered twice in one request"));
        }
        if matches!(change, AlterConfigOp::Append(_) | AlterConfigOp::Subtract(_)) {
            let message = format!("the level of logger {logger} is not a list: it can only be set or deleted");
            return refuse(ErrorCode::INVALID_REQUEST, message);
        }

        if !loggers.contains_key(&logger) {
            let message = if loggers.is_empty() {
                "the levels cannot change here, because the program that started this broker sets them".to_owned()
            } else {
                format!("there is no logger {logger}: DescribeConfigs lists all of them")
            };
            return refuse(ErrorCode::INVALID_CONFIG, message);
        }

        let level = match change {
            AlterConfigOp::Set(level) => match LoggerLevel::named(&level) {
                Ok(level) => Some(level),
                Err(names) => {
                    let message = format!("the level of logger {logger} is {level}: it must be one of {names}");
                    return refuse(ErrorCode::INVALID_CONFIG, message);
                }
            },
            _ if logger == log_levels::ROOT => {
                return refuse(
                    ErrorCode::INVALID_REQUEST,
                    "the level of logger root can be set, but not deleted".to_owned(),
                );
            }
            _ => None,
        };
        levels.push((logger, level));
    }
    Ok(levels)
}

fn changes(
    context: &RequestContext,
    resource: &AlterConfigsResource,
) -> Result<Vec<(String, AlterConfigOp)>, ApiError> {
    let mut changes = Vec::with_capacity(resource.configs.len());
    for config in &resource.configs {
        config_references::authorize_change(context, &config.name, config.value.as_deref())?;

        let value = || match &config.value {
            Some(value) => Ok(value.to_string()),
            None => {
                let message = format!("{} of '{}' has no value", config.name, resource.resource_name);
                Err(ApiError::new(ErrorCode::INVALID_REQUEST, message))
            }
        };

        let change = match config.config_operation {
            0 => AlterConfigOp::Set(value()?),
            1 => AlterConfigOp::Delete,
            2 => AlterConfigOp::Append(value()?),
            3 => AlterConfigOp::Subtract(value()?),
            other => {
                let message = format!("operation {other} on {}: it must be from 0 to 3", config.name);
                return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
            }
        };
        changes.push((config.name.to_string(), change));
    }
    Ok(changes)
}
