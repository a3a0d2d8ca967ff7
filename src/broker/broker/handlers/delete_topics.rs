//! DeleteTopics (key 20): deletes topics with their records, configs and committed offsets.
//!
//! Versions 1-6 are served.
//!   5  error messages     6  topics by id
//!
//! Rules
//!   delete.topic.enable=false   TOPIC_DELETION_DISABLED (INVALID_REQUEST before version 3)
//!   quota                       while the client exceeds `controller_mutation_rate`, each topic gets
//!                               THROTTLING_QUOTA_EXCEEDED. Before version 5, the connection is muted instead
//!   files                       stay in a directory with the suffix `-delete` until file.delete.delay.ms has passed
//!   object store                the response waits until the store has that directory name, because readers without a
//!                               broker rely on it

use strandline_log::fs::RemoteFs;
use strandline_protocol::messages::delete_topics::{
    DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext};
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    request: DeleteTopicsRequest,
) -> ControllerHandlerResult<DeleteTopicsResponse> {
    let by_name = |name: Str| DeleteTopicState { name: Some(name), ..Default::default() };
    let requested: Vec<DeleteTopicState> =
        if context.version >= 6 { request.topics } else { request.topic_names.into_iter().map(by_name).collect() };

    let strict_since_version = 5;
    let quota = context.mutation_quota(strict_since_version);
    let mut responses: Vec<_> = requested.iter().map(|topic| resolve(metadata, context, topic)).collect();

    let resolved: Vec<_> = responses.iter_mut().filter(|response| response.error_code == ErrorCode::NONE).collect();
    let ids = resolved.iter().map(|response| response.topic_id).collect();
    let codes = metadata.delete_topics(ids, quota.clone()).await?;
    let codes = codes.unwrap_or_else(|refusal| vec![refusal.code; resolved.len()]);
    for (response, code) in resolved.into_iter().zip(codes) {
        response.error_code = code;
    }

    for (response, topic) in responses.iter_mut().zip(&requested) {
        if response.error_code != ErrorCode::NONE {
            *response = failure(topic, response.error_code);
        }
    }

    // If the data directory is in an object store, wait until the store has the renamed partition directories, because
    // readers without a broker rely on those names.
    if let Some(bucket) = &metadata.node.bucket {
        metadata.wait_until_published().await;
        // The metadata is stored, so the topics are deleted even if this fails.
        let _ = bucket.stored().await;
    }

    context.mute(quota.throttle_time());
    Ok(ApiHandlerOutcome::Reply(DeleteTopicsResponse { responses, ..Default::default() }))
}

/// Looks up a topic, and returns its result assuming that the deletion itself succeeds.
fn resolve(metadata: &ClusterMetadata, context: &RequestContext, requested: &DeleteTopicState) -> DeletableTopicResult {
    if !metadata.deletes_topics() {
        // Clients before version 3 do not know TOPIC_DELETION_DISABLED.
        let code = if context.version < 3 { ErrorCode::INVALID_REQUEST } else { ErrorCode::TOPIC_DELETION_DISABLED };
        return failure(requested, code);
    }

    metadata.read(|image| {
        let topic = match &requested.name {
            Some(name) => image.topic(name),
            None => image.topic_by_id(requested.topic_id),
        };
        let Some(topic) = topic else { return failure(requested, ErrorCode::UNKNOWN_TOPIC_ID) };
        let name = Some(Str::from(topic.name.clone()));
        DeletableTopicResult { name, topic_id: topic.id, error_code: ErrorCode::NONE, error_message: None }
    })
}

fn failure(requested: &DeleteTopicState, code: ErrorCode) -> DeletableTopicResult {
    let error_code = match code {
        ErrorCode::UNKNOWN_TOPIC_ID if requested.name.is_some() => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        code => code,
    };
    let error_message = Some(Str::from(error_code.message()));
    DeletableTopicResult { name: requested.name.clone(), topic_id: requested.topic_id, error_code, error_message }
}
