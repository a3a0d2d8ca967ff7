//! ElectLeaders (key 43): elects preferred leaders, or any replica if no in-sync replica is left.
//!
//! Versions 0-2 are served.
//!   1  unclean elections (KIP-460)     2  flexible
//!
//! Rules
//!   all partitions   with a null list, partitions that need no election are omitted, as in Apache Kafka
//!   independent      a rejected partition does not affect the others
//!   drains           a running leader is drained first (`handover/`). If that times out, it stays: REQUEST_TIMED_OUT
//!   other rules      in `metadata/plan/failover.rs`

use strandline_metadata::plan::{self, ElectionType, ReportedReplicaLogEnds};
use strandline_metadata::{ApiError, MetadataImage, MetadataRecord};
use strandline_protocol::messages::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext};
use crate::active_controller::ActiveController;
use crate::metadata::for_client;

pub(super) async fn handle(
    active_controller: &ActiveController,
    _context: &RequestContext,
    request: ElectLeadersRequest,
) -> ControllerHandlerResult<ElectLeadersResponse> {
    let election_type = match request.election_type {
        0 => ElectionType::Preferred,
        1 => ElectionType::Unclean,
        _ => {
            return Ok(ApiHandlerOutcome::Reply(ElectLeadersResponse {
                error_code: ErrorCode::INVALID_REQUEST,
                ..Default::default()
            }));
        }
    };

    let requested = request.topic_partitions;
    let metadata = &active_controller.metadata;
    let log_ends = active_controller.log_ends.clone();

    let plan = move |image: &MetadataImage| {
        let log_ends = log_ends.lock();
        let mut records: Vec<MetadataRecord> = Vec::new();
        let mut results = Vec::new();
        let mut elect = |topic: &str, partition: i32| {
            plan::elect_leader(image, topic, partition, election_type, &log_ends).map(|granted| records.extend(granted))
        };

        match &requested {
            Some(topics) => {
                for topic in topics {
                    let elected = topic.partitions.iter().map(|index| result(*index, elect(&topic.topic, *index)));
                    let partition_result = elected.collect();
                    results.push(ReplicaElectionResult { topic: topic.topic.clone(), partition_result });
                }
            }
            // A request for all partitions reports only those that needed an election.
            None => {
                for topic in image.topics() {
                    let elected = (0..).zip(&topic.partitions).map(|(index, _)| (index, elect(&topic.name, index)));
                    let reported = elected.filter(|(_, elected)| !not_needed(elected));
                    let partition_result: Vec<_> = reported.map(|(index, elected)| result(index, elected)).collect();
                    if !partition_result.is_empty() {
                        let topic = Str::from(topic.name.as_str());
                        results.push(ReplicaElectionResult { topic, partition_result });
                    }
                }
            }
        }
        (results, records)
    };

    let mut outcome = match for_client(active_controller.handovers.hand_over(plan).await)? {
        Ok(outcome) => outcome,
        Err(refusal) => {
            return Ok(ApiHandlerOutcome::Reply(ElectLeadersResponse {
                error_code: refusal.code,
                ..Default::default()
            }));
        }
    };

    let mut replica_election_results = std::mem::take(&mut outcome.result);
    for topic in &mut replica_election_results {
        for partition in &mut topic.partition_result {
            if election_type != ElectionType::Preferred || !partition.error_code.is_none() {
                continue;
            }

            // The preferred replica may have left the ISR during the drain.
            let index = partition.partition_id;
            let error = metadata.read(|image| {
                let ends = ReportedReplicaLogEnds::default();
                let retried = plan::elect_leader(image, &topic.topic, index, election_type, &ends).map(drop);
                let new_error = if not_needed(&retried) { None } else { retried.err() };
                new_error.or_else(|| outcome.drain_error(image, &topic.topic, index))
            });
            *partition = result(index, error.map_or(Ok(()), Err));
        }
    }
    Ok(ApiHandlerOutcome::Reply(ElectLeadersResponse { replica_election_results, ..Default::default() }))
}

fn not_needed(elected: &Result<(), ApiError>) -> bool {
    matches!(elected, Err(refusal) if refusal.code == ErrorCode::ELECTION_NOT_NEEDED)
}

fn result(partition_id: i32, elected: Result<(), ApiError>) -> PartitionResult {
    match elected {
        Ok(()) => PartitionResult { partition_id, ..Default::default() },
        Err(refusal) => {
            PartitionResult { partition_id, error_code: refusal.code, error_message: Some(Str::from(refusal.message)) }
        }
    }
}
