//! AlterPartitionReassignments (key 45): moves replicas to other brokers, or cancels a move in progress.
//!
//! Versions 0-1 are served; flexible from the start.
//!   1  whether a move may change the number of replicas (KIP-860)
//!
//! Rules
//!   independent      a rejected partition does not affect the others; all accepted changes are written together
//!   no waiting       the response is sent once the move has started; ListPartitionReassignments reports progress
//!   duplicates       the second occurrence of a partition is rejected
//!   other rules      in `metadata/plan/reassign.rs`

use std::collections::HashSet;

use strandline_metadata::plan::{self, ReassignmentTarget};
use strandline_metadata::{ApiError, MetadataImage, MetadataRecord};
use strandline_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartitionResponse,
    ReassignableTopicResponse,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext};
use crate::metadata::{ClusterMetadata, for_client};

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    _context: &RequestContext,
    request: AlterPartitionReassignmentsRequest,
) -> ControllerHandlerResult<AlterPartitionReassignmentsResponse> {
    let may_change_factor = request.allow_replication_factor_change;
    let requested = request.topics;

    let decide = move |image: &MetadataImage| {
        let mut records: Vec<MetadataRecord> = Vec::new();
        let mut seen = HashSet::new();
        let mut responses = Vec::new();
        for topic in requested {
            let mut partitions = Vec::new();
            for partition in topic.partitions {
                let index = partition.partition_index;
                let reassignment = ReassignmentTarget {
                    topic: topic.name.to_string(),
                    partition: index,
                    target: partition.replicas,
                    may_change_factor,
                };

                let result = if seen.insert((reassignment.topic.clone(), index)) {
                    plan::reassign(image, &reassignment).map(|granted| records.extend(granted))
                } else {
                    let message = format!("{}-{index} is named more than once in the request", topic.name);
                    Err(ApiError::new(ErrorCode::INVALID_REQUEST, message))
                };

                partitions.push(match result {
                    Ok(()) => ReassignablePartitionResponse { partition_index: index, ..Default::default() },
                    Err(refusal) => ReassignablePartitionResponse {
                        partition_index: index,
                        error_code: refusal.code,
                        error_message: Some(Str::from(refusal.message)),
                    },
                });
            }
            responses.push(ReassignableTopicResponse { name: topic.name, partitions });
        }
        Ok((responses, records))
    };

    let response = AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: may_change_factor,
        ..Default::default()
    };
    let changed = for_client(metadata.change(decide).await)?;
    Ok(ApiHandlerOutcome::Reply(match changed {
        Ok(responses) => AlterPartitionReassignmentsResponse { responses, ..response },
        Err(refusal) => AlterPartitionReassignmentsResponse {
            error_code: refusal.code,
            error_message: Some(Str::from(refusal.message)),
            ..response
        },
    }))
}
