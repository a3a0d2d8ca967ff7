//! BrokerHeartbeat (key 63): keeps a broker's session alive, and returns its state.
//!
//! Versions 0-1 are served, on a controller's listener.
//!
//! Rules
//!   fenced     a broker is fenced until it has applied the metadata up to its registration and asks to be unfenced
//!   session    the broker's session timeout becomes part of its registration (`timers.rs`)
//!   stopping   leadership of the broker's partitions moves away first (`metadata/plan/heartbeat.rs`)
//!   log ends   reported log ends may elect a leader for leaderless partitions (`metadata/plan/recovery.rs`)
//!   disk full  the broker's partitions move to replicas with free space (`metadata/plan/full_disks.rs`)
//!   slow       the broker may be asked to hand over its partitions (`slow_brokers/`)
//!   drains     the response lists the partitions to drain, and the request those that are drained (`handover/`)
//!   silence    after a silent broker is fenced, the others take turns to tell their clients (`client_refresh/`)
//!   damage     the broker's damaged replicas give up leadership, and are replaced (`metadata/plan/repair.rs`)
//!   clocks     the response contains the median of the times that the nodes report (`clock_skew.rs`)

use strandline_common::ids::Timestamp;
use strandline_metadata::MetadataImage;
use strandline_metadata::plan::{self, BrokerHeartbeatState, ReportedReplicaLogEnd};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::broker_heartbeat::{BrokerHeartbeatRequest, BrokerHeartbeatResponse, ReplicaLogEnd};

use super::{ApiHandlerOutcome, RequestContext};
use crate::active_controller::ActiveController;
use crate::clock_skew::CLOCK_ONLY_EPOCH;
use crate::integrity;
use crate::slow_brokers::Slowness;

pub(super) async fn handle(
    active_controller: &ActiveController,
    context: &RequestContext,
    mut request: BrokerHeartbeatRequest,
) -> ApiHandlerOutcome<BrokerHeartbeatResponse> {
    let refuse = |code| ApiHandlerOutcome::Reply(BrokerHeartbeatResponse { error_code: code, ..Default::default() });
    if !active_controller.metadata.is_active_controller() {
        return refuse(ErrorCode::NOT_CONTROLLER);
    }

    let id = request.broker_id;
    let node = &active_controller.node;
    let arrived_at = node.socket_clock.monotonic();
    // A controller-only node has no registration. Its heartbeats only exchange times, to detect clock skew.
    if request.broker_epoch == CLOCK_ONLY_EPOCH {
        active_controller.clock_skew.lock().report(id, request.time_ms, arrived_at);
        let cluster_time_ms = active_controller.cluster_time().unwrap_or(0);
        return ApiHandlerOutcome::Reply(BrokerHeartbeatResponse { cluster_time_ms, ..Default::default() });
    }

    active_controller.note_contact(id);
    let heartbeat = BrokerHeartbeatState {
        id,
        epoch: request.broker_epoch,
        is_caught_up: !request.want_fence,
        want_fence: request.want_fence,
        want_shut_down: request.want_shut_down,
    };

    let session_timeout_ms = request.session_timeout_ms;
    let decide = move |image: &MetadataImage| {
        let (status, mut records) = plan::heartbeat(image, &heartbeat)?;
        if !status.is_fenced {
            records.extend(plan::register_session(image, id, session_timeout_ms));
        }
        Ok((status, records))
    };

    // Most heartbeats change nothing, so they need not queue behind other metadata changes.
    let was_fenced = active_controller.metadata.read(|image| image.broker(id).is_some_and(|broker| broker.fenced));
    let result = match active_controller.metadata.read(decide) {
        Ok((_, records)) if !records.is_empty() => active_controller.metadata.change(decide).await,
        planned => planned.map(|(status, _)| status),
    };

    match result {
        Ok(status) if status.may_stop => {
            tracing::info!(broker = id, "a broker has handed over its partitions and is stopping");
            active_controller.end_session(id);
            ApiHandlerOutcome::Reply(respond(status, None, Vec::new()))
        }
        Ok(status) => {
            if was_fenced && !status.is_fenced {
                tracing::info!(broker = id, "unfenced a broker");
            }

            active_controller.clock_skew.lock().report(id, request.time_ms, arrived_at);
            active_controller.metadata.has_applied(id, request.current_metadata_offset);
            active_controller.note_heartbeat(id, &context.connection);
            active_controller.handovers.note_completed(id, request.completed_drains.take());
            active_controller.slow_brokers.note_heartbeat(id, &reported_slowness(&request));

            let reports = request.damaged_replicas.iter().map(integrity::decode_report).collect();
            let repairs = active_controller.plan_repairs(id, reports).await;
            if !status.is_fenced {
                let ends = request.log_ends.iter().map(log_end).collect();
                active_controller.recover_partitions((id, heartbeat.epoch), ends).await;
                active_controller.record_disk_state(id, request.is_full).await;
            }

            // Broker id -1 means that no slow broker is handing over its partitions.
            let handover = active_controller.slow_brokers.current_handover();
            let slow_broker_id = handover.map_or(-1, |handover| handover.broker_id);
            let handover_offset = handover.map_or(0, |handover| handover.metadata_offset);
            let response = respond(status, active_controller.cluster_time(), repairs);
            // Read the drains first, so that the offset includes the handover of any drain that they omit.
            let drains = active_controller.handovers.requested_drains(id);
            let metadata_offset = active_controller.metadata.published_offset();
            // A nonzero offset tells this broker to make its clients refresh their metadata after another broker's
            // fencing.
            let fencing_offset = active_controller.take_refresh_turn(id, request.current_metadata_offset).unwrap_or(0);
            ApiHandlerOutcome::Reply(BrokerHeartbeatResponse {
                fencing_offset,
                slow_broker_id,
                handover_offset,
                metadata_offset,
                drains,
                ..response
            })
        }
        Err(refusal) => refuse(refusal.code),
    }
}

fn reported_slowness(request: &BrokerHeartbeatRequest) -> Slowness {
    Slowness {
        cause: request.slowness.clone(),
        has_stuck_write: request.has_stuck_write,
        is_disk_busy: request.is_disk_busy,
    }
}

fn log_end(end: &ReplicaLogEnd) -> ReportedReplicaLogEnd {
    ReportedReplicaLogEnd {
        topic_id: end.topic_id,
        partition: end.partition_index,
        leader_epoch: end.current_leader_epoch,
        last_epoch: end.last_epoch,
        offset: end.end_offset,
        is_estimate: end.is_estimate,
    }
}

fn respond(
    status: plan::BrokerStatus,
    cluster_time: Option<Timestamp>,
    repairs: Vec<plan::ReplicaRepairAction>,
) -> BrokerHeartbeatResponse {
    BrokerHeartbeatResponse {
        is_caught_up: !status.is_fenced,
        is_fenced: status.is_fenced,
        should_shut_down: status.may_stop,
        repairs: repairs.into_iter().map(integrity::encode_action).collect(),
        cluster_time_ms: cluster_time.unwrap_or(0),
        ..Default::default()
    }
}
