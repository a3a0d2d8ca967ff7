//! DeleteTopics (key 20): deletes topics with their records, configs and committed offsets.
//!
//! Versions 1-6 are served.
//!   5  error messages     6  topics by id
//!
//! Rules
//!   delete.topic.enable=false   TOPIC_DELETION_DISABLED (INVALID_REQUEST before version 3)
//!   quota                       `controller_mutation_rate`: from version 5 on, THROTTLING_QUOTA_EXCEEDED for each topic
//!                               while the client is over it; before, its connection is muted afterwards
//!   the files                   stay in a folder named `-delete` until file.delete.delay.ms has passed
//!   a bucket                    the response waits until the store has that name, because readers without a broker go by it

use std::sync::Arc;

use strandline_common::ids::Uuid;
use strandline_log::fs::Remote;
use strandline_protocol::messages::delete_topics::{
    DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse,
};
use strandline_protocol::{ErrorCode, Str};

use super::{Context, OnController, Outcome};
use crate::access::client_quotas::MutationQuota;
use crate::metadata::{ClusterMetadata, NotController};

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    context: &Context,
    request: DeleteTopicsRequest,
) -> OnController<DeleteTopicsResponse> {
    let by_name = |name: Str| DeleteTopicState { name: Some(name), ..Default::default() };
    let requested: Vec<DeleteTopicState> =
        if context.version >= 6 { request.topics } else { request.topic_names.into_iter().map(by_name).collect() };
    let quota = context.mutation_quota(5);
    let mut responses = Vec::with_capacity(requested.len());
    for topic in requested {
        let (name, id, code) = delete(metadata, context, &topic, quota.clone()).await?;
        responses.push(DeletableTopicResult {
            name,
            topic_id: id,
            error_code: code,
            error_message: (code != ErrorCode::NONE).then(|| Str::from(code.message())),
        });
    }
    if let Some(bucket) = &metadata.node.bucket {
        metadata.published().await;
        // The metadata is stored, so the topics are deleted even if this fails.
        let _ = bucket.stored().await;
    }
    context.mute(quota.pause());
    Ok(Outcome::Reply(DeleteTopicsResponse { responses, ..Default::default() }))
}

async fn delete(
    metadata: &ClusterMetadata,
    context: &Context,
    requested: &DeleteTopicState,
    quota: Arc<MutationQuota>,
) -> Result<(Option<Str>, Uuid, ErrorCode), NotController> {
    let fail = |code| Ok((requested.name.clone(), requested.topic_id, code));
    if !metadata.deletes_topics() {
        let old = context.version < 3;
        return fail(if old { ErrorCode::INVALID_REQUEST } else { ErrorCode::TOPIC_DELETION_DISABLED });
    }
    let found = metadata.read(|image| {
        let topic = match &requested.name {
            Some(name) => image.topic(name),
            None => image.topic_by_id(requested.topic_id),
        };
        topic.map(|topic| (topic.name.clone(), topic.id))
    });
    match found {
        None if requested.name.is_some() => fail(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        None => fail(ErrorCode::UNKNOWN_TOPIC_ID),
        Some((name, id)) => match metadata.delete_topic(&name, quota).await? {
            Ok(()) => Ok((Some(Str::from(name)), id, ErrorCode::NONE)),
            Err(refusal) => fail(refusal.code),
        },
    }
}
