//! OffsetForLeaderEpoch (key 23): returns the end offset of a leader epoch, so that a reader can find out what to
//! truncate.
//!
//! Versions 2-4 are served; 4 is flexible.
//!
//! Rules
//!   only the leader responds (otherwise NOT_LEADER_OR_FOLLOWER), and only if the request's current leader epoch is
//!   absent or matches
//!   the response contains the largest epoch up to the requested epoch, and its end offset; -1 if there is none

use strandline_protocol::ErrorCode;
use strandline_protocol::messages::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult,
};

use super::{ApiHandlerOutcome, RequestContext, stale_leader};
use crate::partitions::LocalPartitions;

pub(super) async fn handle(
    partitions: &LocalPartitions,
    context: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> ApiHandlerOutcome<OffsetForLeaderEpochResponse> {
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut results = Vec::with_capacity(topic.partitions.len());
        for requested in topic.partitions {
            let found = match stale_leader::find_unless_fenced(partitions, &topic.topic, requested.partition).await {
                Err(code) => Err(code),
                Ok(found) => found
                    .check_leader_epoch(requested.current_leader_epoch)
                    .and_then(|()| found.check_leader())
                    .map(|()| found.end_offset_for(requested.leader_epoch))
                    .map_err(|error| error.code()),
            };

            let (code, (leader_epoch, end_offset)) = match found {
                Ok(end) => (ErrorCode::NONE, end),
                Err(code) => (code, (-1, -1)),
            };
            if code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
                stale_leader::refer_unless_leased(context);
            }
            results.push(EpochEndOffset { error_code: code, partition: requested.partition, leader_epoch, end_offset });
        }
        topics.push(OffsetForLeaderTopicResult { topic: topic.topic, partitions: results });
    }
    ApiHandlerOutcome::Reply(OffsetForLeaderEpochResponse { topics, ..Default::default() })
}
