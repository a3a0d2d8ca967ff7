//! CreatePartitions (key 37): adds partitions to topics. A key may then map to a different partition.
//!
//! Versions 0-3 are served. 2 is flexible.
//!
//! Rules
//!   count       the new total, which must be greater than the current count
//!   duplicates  a topic that is listed more than once gets INVALID_REQUEST and no new partitions
//!   quota       while the client exceeds `controller_mutation_rate`, each topic gets THROTTLING_QUOTA_EXCEEDED.
//!               Before version 3, the connection is muted after the response instead

use std::collections::HashMap;

use strandline_protocol::messages::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopicResult,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext};
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    request: CreatePartitionsRequest,
) -> ControllerHandlerResult<CreatePartitionsResponse> {
    let strict_since_version = 3;
    let quota = context.mutation_quota(strict_since_version);
    let mut results = Vec::with_capacity(request.topics.len());

    let mut occurrences: HashMap<&str, usize> = HashMap::with_capacity(request.topics.len());
    for topic in &request.topics {
        *occurrences.entry(&topic.name).or_default() += 1;
    }

    for topic in &request.topics {
        // A name that is listed more than once gets one result.
        let Some(occurrences) = occurrences.remove(topic.name.as_str()) else { continue };

        let assignments: Option<Vec<Vec<i32>>> = topic
            .assignments
            .as_ref()
            .map(|list| list.iter().map(|assignment| assignment.broker_ids.clone()).collect());
        let result = if occurrences > 1 {
            let message = format!("topic '{}' is named more than once in the request", topic.name);
            Err(strandline_metadata::ApiError::new(ErrorCode::INVALID_REQUEST, message))
        } else {
            metadata
                .create_partitions(&topic.name, topic.count, assignments, quota.clone(), request.validate_only)
                .await?
        };

        results.push(match result {
            Ok(()) => CreatePartitionsTopicResult { name: topic.name.clone(), ..Default::default() },
            Err(refusal) => CreatePartitionsTopicResult {
                name: topic.name.clone(),
                error_code: refusal.code,
                error_message: Some(Str::from(refusal.message)),
            },
        });
    }

    context.mute(quota.throttle_time());
    Ok(ApiHandlerOutcome::Reply(CreatePartitionsResponse { results, ..Default::default() }))
}
