//! Broker heartbeats: how a broker becomes active, and how it shuts down without interrupting clients.
//!
//! ```text
//!             registers            caught up               is about to stop               leads nothing
//! (unknown) ------------> fenced -----------> active -----------------------> leaving ----------------> fenced, may stop
//!                           ^                   |                                |
//!                           +--- no heartbeat within its session (failover) -----+
//! ```
//! Every `broker.heartbeat.interval.ms`, a broker reports its metadata progress and requested state, and the response
//! carries its current state. This module does not track heartbeat times: the caller manages sessions and fences
//! brokers whose session expires.

use strandline_common::ids::NodeId;
use strandline_protocol::ErrorCode;

use super::{ApiError, failover};
use crate::image::{BrokerImage, MetadataImage};
use crate::records::{BrokerRegistrationChangeRecord, MetadataRecord};

/// The state that a broker reports and requests (BrokerHeartbeat).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrokerHeartbeatState {
    /// The broker ID.
    pub id: NodeId,
    /// The broker epoch.
    pub epoch: i64,
    /// Whether the broker has applied the metadata up to its own registration, and so knows its partitions.
    pub is_caught_up: bool,
    /// Whether the broker asks to be fenced.
    pub want_fence: bool,
    /// Whether the broker asks to shut down.
    pub want_shut_down: bool,
}

/// A broker's state after the records of its heartbeat are applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrokerStatus {
    /// Whether the broker is fenced.
    pub is_fenced: bool,
    /// Whether the broker may shut down, because it no longer leads any partition.
    pub may_stop: bool,
}

/// Handles a heartbeat.
///
/// # Errors
/// BROKER_ID_NOT_REGISTERED; STALE_BROKER_EPOCH if the broker has registered again since this process started.
pub fn heartbeat(
    image: &MetadataImage,
    request: &BrokerHeartbeatState,
) -> Result<(BrokerStatus, Vec<MetadataRecord>), ApiError> {
    let id = request.id;
    let Some(broker) = image.broker(id) else {
        return Err(ApiError::new(ErrorCode::BROKER_ID_NOT_REGISTERED, format!("no broker {id} is registered")));
    };
    if broker.epoch != request.epoch {
        let message = format!("broker {id} is registered at epoch {}, not at {}", broker.epoch, request.epoch);
        return Err(ApiError::new(ErrorCode::STALE_BROKER_EPOCH, message));
    }

    if broker.fenced {
        // A broker that was cleared to shut down must register again to be unfenced, because this heartbeat may be a
        // delayed one.
        let may_lead =
            request.is_caught_up && !request.want_fence && !request.want_shut_down && !broker.in_controlled_shutdown;
        let records = if may_lead { failover::unfence_broker(image, id) } else { Vec::new() };
        return Ok((BrokerStatus { is_fenced: !may_lead, may_stop: request.want_shut_down }, records));
    }

    if request.want_shut_down {
        if leads(image, id) && !broker.in_controlled_shutdown {
            return Ok((BrokerStatus { is_fenced: false, may_stop: false }, begin_shutdown(image, broker)));
        }
        // The broker leads nothing, or has already handed over its leaderships, so fence it and let it stop.
        let mut records = failover::fence_broker(image, id);
        if let Some(MetadataRecord::BrokerRegistrationChange(change)) = records.first_mut() {
            change.in_controlled_shutdown = 1;
        }
        return Ok((BrokerStatus { is_fenced: true, may_stop: true }, records));
    }

    let records = if request.want_fence { failover::fence_broker(image, id) } else { Vec::new() };
    Ok((BrokerStatus { is_fenced: request.want_fence, may_stop: false }, records))
}

/// Returns the record that adds a heartbeat's session timeout to the broker's registration, if it has changed. A new
/// active controller needs the timeout before it has received any heartbeat.
///
/// The timeout comes from heartbeats and not from the registration request, so that it is still recorded if the broker
/// registered with a controller of an earlier release.
pub fn register_session(image: &MetadataImage, id: NodeId, session_timeout_ms: i32) -> Option<MetadataRecord> {
    let session_timeout_ms = session_timeout_ms.max(0);
    let broker = image.broker(id).filter(|broker| broker.session_timeout_ms != session_timeout_ms)?;
    Some(MetadataRecord::BrokerRegistrationChange(BrokerRegistrationChangeRecord {
        broker_id: id,
        broker_epoch: broker.epoch,
        session_timeout_ms,
        ..Default::default()
    }))
}

/// Starts a controlled shutdown: marks the broker as shutting down, and hands over its partitions
/// (`failover::leave_isrs`).
fn begin_shutdown(image: &MetadataImage, broker: &BrokerImage) -> Vec<MetadataRecord> {
    let change = BrokerRegistrationChangeRecord {
        broker_id: broker.id,
        broker_epoch: broker.epoch,
        in_controlled_shutdown: 1,
        ..Default::default()
    };
    let mut records = vec![MetadataRecord::BrokerRegistrationChange(change)];
    records.extend(failover::leave_isrs(image, broker.id));
    records
}

fn leads(image: &MetadataImage, id: NodeId) -> bool {
    image.topics().any(|topic| topic.partitions.iter().any(|partition| partition.leader == id))
}

#[cfg(test)]
mod tests {
    use strandline_common::ids::Uuid;

    use super::*;
    use crate::plan::failover::tests::create;
    use crate::plan::{self, NO_LEADER, NewBrokerRegistration};

    fn apply(image: &mut MetadataImage, records: Vec<MetadataRecord>) {
        records.into_iter().for_each(|record| image.apply(&record).unwrap());
    }

    fn register(image: &mut MetadataImage, id: NodeId) {
        let registration = NewBrokerRegistration::new(id, "localhost", 9092, Uuid::random());
        let records = plan::register_broker(image, &registration, false).unwrap();
        apply(image, records);
    }

    fn beat(image: &mut MetadataImage, id: NodeId, want: impl FnOnce(&mut BrokerHeartbeatState)) -> BrokerStatus {
        let epoch = image.broker(id).unwrap().epoch;
        let mut beat = BrokerHeartbeatState { id, epoch, is_caught_up: true, want_fence: false, want_shut_down: false };
        want(&mut beat);
        let (status, records) = heartbeat(image, &beat).unwrap();
        apply(image, records);
        assert_eq!(image.broker(id).unwrap().fenced, status.is_fenced);
        status
    }

    fn cluster() -> MetadataImage {
        let mut image = MetadataImage::default();
        (1..=3).for_each(|id| register(&mut image, id));
        (1..=3).for_each(|id| assert!(!beat(&mut image, id, |_| ()).is_fenced));
        create(&mut image, &[&[1, 2, 3], &[1]]);
        image
    }

    #[test]
    fn a_broker_is_unfenced_after_it_has_caught_up() {
        let mut image = cluster();
        register(&mut image, 4);
        assert!(beat(&mut image, 4, |beat| beat.is_caught_up = false).is_fenced);
        assert!(beat(&mut image, 4, |beat| beat.want_fence = true).is_fenced);
        assert!(!beat(&mut image, 4, |_| ()).is_fenced);
        assert!(beat(&mut image, 4, |beat| beat.want_fence = true).is_fenced);
    }

    #[test]
    fn controlled_shutdown_moves_leadership_before_stopping() {
        let mut image = cluster();
        let stop = |beat: &mut BrokerHeartbeatState| beat.want_shut_down = true;
        assert_eq!(beat(&mut image, 1, stop), BrokerStatus { is_fenced: false, may_stop: false });
        let shared = image.partition("t", 0).unwrap();
        assert_eq!((shared.leader, &shared.isr[..]), (2, &[2, 3][..]));
        assert_eq!(image.partition("t", 1).unwrap().leader, NO_LEADER);
        assert_eq!(beat(&mut image, 1, stop), BrokerStatus { is_fenced: true, may_stop: true });
        assert!(beat(&mut image, 1, |_| ()).is_fenced, "a late heartbeat does not bring it back");
        // After a restart, broker 1 leads the partition for which it is the only replica.
        register(&mut image, 1);
        assert!(!image.broker(1).unwrap().in_controlled_shutdown);
        beat(&mut image, 1, |_| ());
        assert_eq!(image.partition("t", 1).unwrap().leader, 1);
        assert_eq!(image.partition("t", 0).unwrap().leader, 2);
    }

    #[test]
    fn broker_without_leaderships_may_stop_immediately() {
        let mut image = cluster();
        assert!(beat(&mut image, 3, |beat| beat.want_shut_down = true).may_stop);
    }

    #[test]
    fn a_registered_session_survives_fencing_and_snapshots_but_not_a_restart() {
        let mut image = cluster();
        assert_eq!(register_session(&image, 1, 0), None, "an earlier release sends no timeout");
        let record = register_session(&image, 1, 2_000).unwrap();
        apply(&mut image, vec![record]);
        beat(&mut image, 1, |beat| beat.want_fence = true);
        assert_eq!(register_session(&image, 1, 2_000), None);

        let mut restored = MetadataImage::default();
        let stored =
            image.records().into_iter().map(|record| MetadataRecord::decode(record.encode().unwrap()).unwrap());
        apply(&mut restored, stored.collect());
        assert_eq!(restored.broker(1).unwrap().session_timeout_ms, 2_000);

        register(&mut image, 1);
        assert_eq!(image.broker(1).unwrap().session_timeout_ms, 0);
    }

    #[test]
    fn stale_broker_epoch_is_rejected() {
        let mut image = cluster();
        let old = image.broker(1).unwrap().epoch;
        register(&mut image, 1);
        let late =
            |epoch| BrokerHeartbeatState { id: 1, epoch, is_caught_up: true, want_fence: false, want_shut_down: false };
        assert_eq!(heartbeat(&image, &late(old)).unwrap_err().code, ErrorCode::STALE_BROKER_EPOCH);
        let unknown = BrokerHeartbeatState { id: 9, ..late(old) };
        assert_eq!(heartbeat(&image, &unknown).unwrap_err().code, ErrorCode::BROKER_ID_NOT_REGISTERED);
    }

    #[test]
    fn a_restarted_broker_is_no_longer_in_sync() {
        let mut image = cluster();
        register(&mut image, 1);
        let shared = image.partition("t", 0).unwrap();
        assert_eq!((shared.leader, &shared.isr[..]), (2, &[2, 3][..]));
        let registration = NewBrokerRegistration::new(1, "localhost", 9092, Uuid::random());
        let refusal = plan::register_broker(&image, &registration, true).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::DUPLICATE_BROKER_REGISTRATION);
        let copy = NewBrokerRegistration { id: 7, log_dirs: image.broker(2).unwrap().log_dirs.clone(), ..registration };
        let refusal = plan::register_broker(&image, &copy, false).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::DUPLICATE_BROKER_REGISTRATION);
    }

    #[test]
    fn a_repeated_registration_keeps_the_broker_epoch() {
        let mut image = cluster();
        let registration = NewBrokerRegistration::new(1, "localhost", 9092, Uuid::random());
        let records = plan::register_broker(&image, &registration, false).unwrap();
        apply(&mut image, records);
        beat(&mut image, 1, |_| ());
        let before = image.clone();
        // A duplicate registration request arrives late, when the broker may already be a leader.
        let records = plan::register_broker(&image, &registration, true).unwrap();
        apply(&mut image, records);
        assert_eq!(image, before);
    }

    #[test]
    fn a_restart_of_a_single_broker_changes_no_partition() {
        let mut image = MetadataImage::default();
        let registration = NewBrokerRegistration::new(1, "localhost", 9092, Uuid::random());
        let records = plan::register_broker(&image, &registration, false).unwrap();
        apply(&mut image, records);
        assert!(image.broker(1).unwrap().is_active(), "there is no other broker to wait for");
        let again = NewBrokerRegistration { incarnation_id: Uuid::random(), ..registration };
        assert_eq!(plan::register_broker(&image, &again, false), Ok(Vec::new()));
    }
}
