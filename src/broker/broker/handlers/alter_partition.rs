//! AlterPartition (key 56): a leader requests a new ISR.
//!
//! Versions 2-3 are served, on a controller's listener.
//!
//! Rules
//!   independent      a rejected partition does not affect the others; all accepted changes are written together
//!   former leader    if another broker has become the leader before the response is sent: NEW_LEADER_ELECTED
//!   recovering       after an unclean election, a new ISR request means that the leader has recovered its log
//!   slow             a broker that has stepped aside joins only an ISR that needs it: INELIGIBLE_REPLICA
//!   other rules      in `metadata/plan/failover.rs`; the response contains the partition's resulting state

use strandline_common::ids::{NodeId, Uuid};
use strandline_metadata::plan::{self, AlterIsr, IsrMember};
use strandline_metadata::{ApiError, MetadataImage, MetadataRecord};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::alter_partition::{
    AlterPartitionRequest, AlterPartitionResponse, PartitionData, PartitionResult, TopicResult,
};

use super::{ApiHandlerOutcome, RequestContext};
use crate::active_controller::ActiveController;

pub(super) async fn handle(
    active_controller: &ActiveController,
    context: &RequestContext,
    request: AlterPartitionRequest,
) -> ApiHandlerOutcome<AlterPartitionResponse> {
    let metadata = &active_controller.metadata;
    let refuse = |code| ApiHandlerOutcome::Reply(AlterPartitionResponse { error_code: code, ..Default::default() });
    if !metadata.is_active_controller() {
        return refuse(ErrorCode::NOT_CONTROLLER);
    }

    let leader_id = request.broker_id;
    let broker_epoch = request.broker_epoch;
    if metadata.read(|image| image.broker(leader_id).is_none_or(|broker| broker.epoch != broker_epoch)) {
        return refuse(ErrorCode::STALE_BROKER_EPOCH);
    }

    let with_epochs = context.version >= 3;
    let requested: Vec<(Uuid, Vec<PartitionData>)> =
        request.topics.into_iter().map(|topic| (topic.topic_id, topic.partitions)).collect();
    let partition_indexes: Vec<(Uuid, Vec<i32>)> = requested
        .iter()
        .map(|(id, partitions)| (*id, partitions.iter().map(|partition| partition.partition_index).collect()))
        .collect();

    let slow_brokers = active_controller.slow_brokers.clone();
    let decide = move |image: &MetadataImage| {
        let mut records: Vec<MetadataRecord> = Vec::new();
        let mut codes = Vec::new();
        for (topic_id, partitions) in requested {
            for partition in partitions {
                let alteration = to_alter_isr((leader_id, broker_epoch), topic_id, &partition, with_epochs);
                let planned =
                    check_recovery(&partition, &alteration).and_then(|()| plan::alter_isr(image, &alteration));
                match planned
                    .and_then(|change_records| slow_brokers.check_isr(image, &alteration).map(|()| change_records))
                {
                    Ok(change_records) => {
                        records.extend(change_records);
                        codes.push(ErrorCode::NONE);
                    }
                    Err(refusal) => {
                        tracing::debug!(%refusal, "rejected an ISR change");
                        codes.push(refusal.code);
                    }
                }
            }
        }
        Ok((codes, records))
    };
    let codes = match metadata.change(decide).await {
        Ok(codes) => codes,
        Err(refusal) => return refuse(refusal.code),
    };

    // The codes are in request order. Each is returned with its partition's state after the change.
    let mut codes = codes.into_iter();
    let topics = metadata.read(|image| {
        let answered = partition_indexes.into_iter().map(|(topic_id, indexes)| {
            let partitions = indexes.into_iter().map(|index| {
                let code = codes.next().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR);
                result(image, topic_id, index, code, leader_id)
            });
            TopicResult { topic_id, partitions: partitions.collect() }
        });
        answered.collect()
    });
    ApiHandlerOutcome::Reply(AlterPartitionResponse { topics, ..Default::default() })
}

/// Rejects a request from a leader that is still recovering, unless the ISR contains only the leader. Strandline
/// leaders never send a request in that state.
fn check_recovery(partition: &PartitionData, alteration: &AlterIsr) -> Result<(), ApiError> {
    if partition.leader_recovery_state == 0 || alteration.isr.len() == 1 {
        return Ok(());
    }
    let isr: Vec<_> = alteration.isr.iter().map(|member| (member.id, member.broker_epoch)).collect();
    let message = format!("a recovering leader requested the ISR {isr:?}: it must contain only the leader");
    Err(ApiError::new(ErrorCode::INVALID_REQUEST, message))
}

fn to_alter_isr(leader: (i32, i64), topic_id: Uuid, partition: &PartitionData, with_epochs: bool) -> AlterIsr {
    let isr = if with_epochs {
        partition
            .new_isr_with_epochs
            .iter()
            .map(|replica| IsrMember { id: replica.broker_id, broker_epoch: replica.broker_epoch })
            .collect()
    } else {
        // Before version 3, the replicas' broker epochs are unknown (-1).
        partition.new_isr.iter().map(|id| IsrMember { id: *id, broker_epoch: -1 }).collect()
    };
    let (leader, broker_epoch) = leader;
    AlterIsr {
        leader,
        broker_epoch,
        topic_id,
        partition: partition.partition_index,
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
        isr,
    }
}

fn result(image: &MetadataImage, topic_id: Uuid, index: i32, code: ErrorCode, leader: NodeId) -> PartitionResult {
    let topic = image.topic_by_id(topic_id);
    let partition = topic.and_then(|topic| topic.partitions.get(usize::try_from(index).ok()?));

    let mut result = PartitionResult { partition_index: index, error_code: code, leader_id: -1, ..Default::default() };
    if let Some(partition) = partition {
        result.leader_id = partition.leader;
        result.leader_epoch = partition.leader_epoch;
        result.isr = partition.isr.clone();
        result.leader_recovery_state = i8::from(partition.is_leader_recovering);
        result.partition_epoch = partition.partition_epoch;
        if code.is_none() && partition.leader != leader {
            result.error_code = ErrorCode::NEW_LEADER_ELECTED;
        }
    }
    result
}
