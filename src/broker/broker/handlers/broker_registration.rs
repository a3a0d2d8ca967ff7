//! BrokerRegistration (key 62): registers a broker that has started.
//!
//! Versions 2-4 are served, on a controller's listener.
//!
//! Rules
//!   another cluster   INCONSISTENT_CLUSTER_ID
//!   a duplicate       DUPLICATE_BROKER_REGISTRATION, if another broker with this id has a live session and a
//!                     connection
//!   object store      INVALID_REGISTRATION, if the controller's data directory is in an object store: such a
//!                     cluster has only one broker
//!   a retry           a broker that did not receive the response gets the same response again
//!   other rules       in `metadata/plan/brokers.rs`

use strandline_config::bucket;
use strandline_metadata::MetadataImage;
use strandline_metadata::plan::{self, NewBrokerRegistration};
use strandline_metadata::records::{BrokerEndpoint, BrokerFeature};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::broker_registration::{BrokerRegistrationRequest, BrokerRegistrationResponse};

use super::{ApiHandlerOutcome, RequestContext};
use crate::active_controller::ActiveController;

pub(super) async fn handle(
    active_controller: &ActiveController,
    context: &RequestContext,
    request: BrokerRegistrationRequest,
) -> ApiHandlerOutcome<BrokerRegistrationResponse> {
    let refuse = |code| ApiHandlerOutcome::Reply(BrokerRegistrationResponse { error_code: code, ..Default::default() });
    if !active_controller.metadata.is_active_controller() {
        return refuse(ErrorCode::NOT_CONTROLLER);
    }
    if request.cluster_id != active_controller.node.cluster_id {
        tracing::warn!(
            broker = request.broker_id,
            theirs = %request.cluster_id,
            "rejected a broker from another cluster"
        );
        return refuse(ErrorCode::INCONSISTENT_CLUSTER_ID);
    }

    let id = request.broker_id;
    active_controller.note_contact(id);
    if id != active_controller.node.id
        && let Some(url) = bucket::url(&active_controller.node.properties)
    {
        tracing::warn!(broker = id, "rejected a broker: {}", bucket::only_one_broker(&url));
        return refuse(ErrorCode::INVALID_REGISTRATION);
    }

    let registration = to_registration(request);

    let is_alive = active_controller.holds_session(id);
    let decide = move |image: &MetadataImage| {
        let records = plan::register_broker(image, &registration, is_alive)?;
        let is_new_registration =
            records.iter().any(|record| matches!(record, strandline_metadata::MetadataRecord::RegisterBroker(_)));
        // A repeated registration keeps its epoch.
        let epoch = match image.broker(id) {
            Some(broker) if !is_new_registration => broker.epoch,
            _ => image.next_broker_epoch(),
        };
        Ok((epoch, records))
    };

    match active_controller.metadata.change(decide).await {
        Ok(epoch) => {
            active_controller.note_heartbeat(id, &context.connection);
            tracing::info!(broker = id, epoch, "registered a broker");
            ApiHandlerOutcome::Reply(BrokerRegistrationResponse { broker_epoch: epoch, ..Default::default() })
        }
        // Debug level only: the broker retries until the old session has expired, and logs the rejection once itself.
        Err(refusal) if is_alive && refusal.code == ErrorCode::DUPLICATE_BROKER_REGISTRATION => {
            tracing::debug!(broker = id, %refusal, "rejected the registration of a broker");
            refuse(refusal.code)
        }
        Err(refusal) => {
            tracing::warn!(broker = id, %refusal, "rejected the registration of a broker");
            refuse(refusal.code)
        }
    }
}

fn to_registration(request: BrokerRegistrationRequest) -> NewBrokerRegistration {
    let endpoints = request.listeners.into_iter().map(|listener| BrokerEndpoint {
        name: listener.name,
        host: listener.host,
        port: listener.port,
        security_protocol: listener.security_protocol,
    });
    let features = request.features.into_iter().map(|feature| BrokerFeature {
        name: feature.name,
        min_supported_version: feature.min_supported_version,
        max_supported_version: feature.max_supported_version,
    });

    NewBrokerRegistration {
        id: request.broker_id,
        incarnation_id: request.incarnation_id,
        endpoints: endpoints.collect(),
        rack: request.rack,
        log_dirs: request.log_dirs,
        previous_epoch: request.previous_broker_epoch,
        has_lost_logs: request.has_lost_logs,
        is_cordoned: request.is_cordoned,
        features: features.collect(),
    }
}
