//! AlterPartitionReassignments (key 45): moves replicas to other brokers, or cancels a move in progress.
//!
//! Versions 0-1 are served; flexible from the start.
//!   1  whether a move may change the number of replicas (KIP-860)
//!
//! Rules
//!   independent      a rejected partition does not affect the others
//!   no waiting       the response is sent once the move has started; ListPartitionReassignments reports progress
//!   drains           a cancellation that removes the leader first drains it (`handover/`), or fails: REQUEST_TIMED_OUT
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
use crate::active_controller::ActiveController;
use crate::metadata::for_client;

pub(super) async fn handle(
    active_controller: &ActiveController,
    _context: &RequestContext,
    request: AlterPartitionReassignmentsRequest,
) -> ControllerHandlerResult<AlterPartitionReassignmentsResponse> {
    let may_change_factor = request.allow_replication_factor_change;
    let requested = request.topics;

    let mut cancellations = HashSet::new();
    for topic in &requested {
        let cancelled = topic.partitions.iter().filter(|partition| partition.replicas.is_none());
        cancellations.extend(cancelled.map(|partition| (topic.name.clone(), partition.partition_index)));
    }

    let plan = move |image: &MetadataImage| {
        let mut records: Vec<MetadataRecord> = Vec::new();
        let mut seen = HashSet::new();
        let mut responses = Vec::new();
        for topic in &requested {
            let mut partitions = Vec::new();
            for partition in &topic.partitions {
                let index = partition.partition_index;
                let reassignment = ReassignmentTarget {
                    topic: topic.name.to_string(),
                    partition: index,
                    target: partition.replicas.clone(),
                    may_change_factor,
                };

                let result = if seen.insert((reassignment.topic.clone(), index)) {
                    plan::reassign(image, &reassignment).map(|granted| records.extend(granted))
                } else {
                    let message = format!("{}-{index} is named more than once in the request", topic.name);
                    Err(ApiError::new(ErrorCode::INVALID_REQUEST, message))
                };

                partitions.push(partition_response(index, result));
            }
            responses.push(ReassignableTopicResponse { name: topic.name.clone(), partitions });
        }
        (responses, records)
    };

    let response = AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: may_change_factor,
        ..Default::default()
    };
    let mut outcome = match for_client(active_controller.handovers.hand_over(plan).await)? {
        Ok(outcome) => outcome,
        Err(refusal) => {
            return Ok(ApiHandlerOutcome::Reply(AlterPartitionReassignmentsResponse {
                error_code: refusal.code,
                error_message: Some(Str::from(refusal.message)),
                ..response
            }));
        }
    };

    let mut responses = std::mem::take(&mut outcome.result);
    for topic in &mut responses {
        for partition in &mut topic.partitions {
            let index = partition.partition_index;
            if !partition.error_code.is_none() || !cancellations.contains(&(topic.name.clone(), index)) {
                continue;
            }

            // The old replicas may have left the ISR during the drain.
            let topic = topic.name.to_string();
            let cancellation = ReassignmentTarget { topic, partition: index, target: None, may_change_factor };
            let error = active_controller.metadata.read(|image| {
                let new_error = plan::reassign(image, &cancellation).err();
                let new_error = new_error.filter(|error| error.code != ErrorCode::NO_REASSIGNMENT_IN_PROGRESS);
                new_error.or_else(|| outcome.drain_error(image, &cancellation.topic, index))
            });
            *partition = partition_response(index, error.map_or(Ok(()), Err));
        }
    }
    Ok(ApiHandlerOutcome::Reply(AlterPartitionReassignmentsResponse { responses, ..response }))
}

fn partition_response(partition_index: i32, result: Result<(), ApiError>) -> ReassignablePartitionResponse {
    match result {
        Ok(()) => ReassignablePartitionResponse { partition_index, ..Default::default() },
        Err(refusal) => ReassignablePartitionResponse {
            partition_index,
            error_code: refusal.code,
            error_message: Some(Str::from(refusal.message)),
        },
    }
}
