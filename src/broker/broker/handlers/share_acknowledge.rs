//! ShareAcknowledge (key 79): acknowledges records that a share group member has acquired (KIP-932).
//!
//! Versions 1-2 are served.
//!   2  lock renewal
//!
//! Rules
//!   the response       is sent when the results are in the share coordinator's log
//!   malformed batches  INVALID_REQUEST, and none of that partition's acknowledgements take effect. The same applies
//!                      to renewals in a request without `is_renew_ack`
//!   permissions        Read on the group and on each topic
//!   session epoch -1   closes the session and releases the member's records
//!   other rules        in `coordinator/share/partition/acknowledge.rs`

use std::collections::BTreeMap;
use std::sync::Arc;

use strandline_common::ids::{TopicIdPartition, Uuid};
use strandline_coordinator::share::partition::acknowledge::AcknowledgeType;
use strandline_protocol::messages::share_acknowledge::{
    AcknowledgementBatch, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeRequest,
    ShareAcknowledgeResponse, ShareAcknowledgeTopicResponse,
};
use strandline_protocol::{ErrorCode, Str};
use strandline_replica::LeaderHint;

use super::share_requests::{ShareAcknowledgeResult, ShareMemberIds, acknowledge, check, leader};
use super::{ApiHandlerOutcome, RequestContext};
use crate::metadata::AdvertisedEndpoint;
use crate::shares::SharePartitionManager;

pub(super) async fn handle(
    shares: &Arc<SharePartitionManager>,
    context: &RequestContext,
    request: ShareAcknowledgeRequest,
) -> ApiHandlerOutcome<ShareAcknowledgeResponse> {
    let ShareMemberIds { group_id, member_id } =
        match check(context, request.group_id.as_ref(), request.member_id.as_ref()) {
            Ok(ids) => ids,
            Err((code, reason)) => return refuse(code, reason),
        };

    let epoch = request.share_session_epoch;
    if let Err(code) = shares.sessions.acknowledge(&group_id, &member_id, epoch) {
        return refuse(code, code.message());
    }

    let partitions = request
        .topics
        .into_iter()
        .flat_map(|topic| topic.partitions.into_iter().map(move |partition| (topic.topic_id, partition)));
    let batches = partitions.map(|(topic, partition)| {
        let batches = partition.acknowledgement_batches.into_iter();
        let batches =
            batches.map(|batch| (batch.first_offset, batch.last_offset, decode_acknowledge_types(&batch))).collect();
        (TopicIdPartition { topic_id: topic, partition: partition.partition_index }, batches)
    });
    let batches = batches.collect();
    let results = acknowledge(shares, context, &group_id, &member_id, request.is_renew_ack, batches).await;
    // This ends the session only if `epoch` marks the member's final request.
    shares.close(&group_id, &member_id, epoch);

    let mut topics: BTreeMap<Uuid, Vec<PartitionData>> = BTreeMap::new();
    let mut endpoints: Vec<NodeEndpoint> = Vec::new();
    for ShareAcknowledgeResult { partition: TopicIdPartition { topic_id, partition: index }, result } in results {
        let mut data = PartitionData { partition_index: index, ..Default::default() };
        if let Err(code) = result {
            data.error_code = code;
            data.error_message = Some(Str::from(code.message()));
            if let Some((LeaderHint { leader_id, leader_epoch }, endpoint)) =
                leader(shares, context, topic_id, index, code)
            {
                data.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
                if let Some(AdvertisedEndpoint { host, port, rack }) = endpoint
                    && endpoints.iter().all(|known| known.node_id != leader_id)
                {
                    endpoints.push(NodeEndpoint { node_id: leader_id, host, port, rack });
                }
            }
        }
        topics.entry(topic_id).or_default().push(data);
    }

    let topic = |(topic_id, partitions)| ShareAcknowledgeTopicResponse { topic_id, partitions };
    ApiHandlerOutcome::Reply(ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms: i32::try_from(shares.lock_ms(&group_id)).unwrap_or(i32::MAX),
        responses: topics.into_iter().map(topic).collect(),
        node_endpoints: endpoints,
        ..Default::default()
    })
}

/// Decodes a batch's acknowledge types. An unknown type becomes `None`.
fn decode_acknowledge_types(batch: &AcknowledgementBatch) -> Vec<Option<AcknowledgeType>> {
    let decision = |code: &i8| match AcknowledgeType::from_code(*code)? {
        AcknowledgeType::Release if batch.is_handed_back => Some(AcknowledgeType::HandBack),
        AcknowledgeType::Accept if batch.is_dead_letter => Some(AcknowledgeType::DeadLetter),
        decision => Some(decision),
    };
    batch.acknowledge_types.iter().map(decision).collect()
}

fn refuse(error_code: ErrorCode, reason: impl Into<String>) -> ApiHandlerOutcome<ShareAcknowledgeResponse> {
    ApiHandlerOutcome::Reply(ShareAcknowledgeResponse {
        error_code,
        error_message: Some(Str::from(reason.into())),
        ..Default::default()
    })
}
