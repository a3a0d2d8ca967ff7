//! Broker registration and removal, and the allocation of producer ids.
//!
//! A broker registers on every startup and gets an epoch higher than that of any earlier registration. It stays fenced
//! until its heartbeats report that it has caught up (see `heartbeat`). Registration removes the broker from its ISRs
//! (see `change` for the exception) and moves its leaderships to other brokers, because it may have lost the tail of
//! its logs. If it presents the epoch from a clean shutdown and still has its logs, it remains an eligible leader
//! replica.
//!
//! A cluster's only broker skips all of this, because no other broker can take over or could have led in the meantime.
//! After a crash it just bumps each partition's leader epoch, which lets consumers detect log truncation (KIP-320).

use strandline_common::ids::{NodeId, ProducerId, Uuid};
use strandline_protocol::{ErrorCode, Str};

use super::configs::config_record;
use super::{ApiError, FEATURES, MetadataRecordsResult, failover, features};
use crate::image::{BrokerImage, EndpointImage, MetadataImage, PartitionImage, ResourceType, SupportedFeature};
use crate::records::{
    BrokerEndpoint, BrokerFeature, MetadataRecord, PartitionChangeRecord, ProducerIdsRecord, RegisterBrokerRecord,
    UnregisterBrokerRecord,
};

/// The size of a block of producer ids.
const PRODUCER_ID_BLOCK: i64 = 1_000;

/// A broker's registration request (BrokerRegistration).
#[derive(Debug, Clone, PartialEq)]
pub struct NewBrokerRegistration {
    /// The broker ID.
    pub id: NodeId,
    /// An ID that changes each time the broker process starts.
    pub incarnation_id: Uuid,
    /// The address of each listener.
    pub endpoints: Vec<BrokerEndpoint>,
    /// `broker.rack`
    pub rack: Option<Str>,
    /// The IDs of the broker's log dirs.
    pub log_dirs: Vec<Uuid>,
    /// The supported features, with the minimum and maximum level of each.
    pub features: Vec<BrokerFeature>,
    /// The broker epoch at the last shutdown, or -1 if that shutdown was not clean.
    pub previous_epoch: i64,
    /// Whether the broker's log dir is empty or is missing logs that it used to contain.
    pub has_lost_logs: bool,
    /// Whether the broker's static config sets `cordoned.log.dirs`.
    pub is_cordoned: bool,
}

impl NewBrokerRegistration {
    /// Creates a registration with this version's features and one plaintext listener at `host:port`.
    pub fn new(id: NodeId, host: &str, port: u16, log_dir: Uuid) -> NewBrokerRegistration {
        let name = Str::from("PLAINTEXT");
        let host = Str::from(host);
        NewBrokerRegistration::at(id, vec![BrokerEndpoint { name, host, port, security_protocol: 0 }], log_dir)
    }

    /// Creates a registration with this version's features and the given listeners.
    pub fn at(id: NodeId, endpoints: Vec<BrokerEndpoint>, log_dir: Uuid) -> NewBrokerRegistration {
        let features = FEATURES.into_iter().chain([features::MIRROR_FEATURE]).map(|feature| BrokerFeature {
            name: Str::from(feature.name),
            min_supported_version: feature.min_level,
            max_supported_version: feature.max_level,
        });
        NewBrokerRegistration {
            id,
            incarnation_id: Uuid::random(),
            endpoints,
            rack: None,
            log_dirs: vec![log_dir],
            features: features.collect(),
            previous_epoch: -1,
            has_lost_logs: false,
            is_cordoned: false,
        }
    }
}

/// Registers a broker. `is_alive` is whether an already registered broker with the same ID has a live session.
///
/// Returns no records for a retry by the same broker incarnation, which keeps its epoch. A cluster's only broker is not
/// registered again either if its registration is unchanged, although its partitions may still get leader changes.
///
/// # Errors
/// As in Kafka's controller: DUPLICATE_BROKER_REGISTRATION if a live broker has the same ID, or another broker has the
/// same log dir. UNSUPPORTED_VERSION if the broker does not support a feature at the cluster's level.
/// INVALID_REGISTRATION if it has no listener or no log dir.
pub fn register_broker(
    image: &MetadataImage,
    registration: &NewBrokerRegistration,
    is_alive: bool,
) -> MetadataRecordsResult {
    let id = registration.id;
    let previous = image.broker(id);
    if previous.is_some_and(|previous| previous.incarnation_id == registration.incarnation_id) {
        return Ok(Vec::new());
    }

    check_registration(image, registration, is_alive)?;
    let is_only_broker = image.brokers().all(|broker| broker.id == id);
    // A cluster's only broker may have taken over Apache Kafka metadata with features that it merely preserves.
    if !is_only_broker {
        check_features(image, registration)?;
    }

    let mut records = features::finalize(image, registration);
    if let Some(previous) = previous {
        records.extend(restart_changes(image, previous, registration, is_only_broker));
    }

    let keeps_registration = is_only_broker && previous.is_some_and(|previous| is_unchanged(previous, registration));
    if !keeps_registration {
        records.push(MetadataRecord::RegisterBroker(RegisterBrokerRecord {
            broker_id: id,
            incarnation_id: registration.incarnation_id,
            broker_epoch: image.next_broker_epoch(),
            end_points: registration.endpoints.clone(),
            features: registration.features.clone(),
            rack: registration.rack.clone(),
            fenced: !is_only_broker,
            is_cordoned: registration.is_cordoned,
            log_dirs: registration.log_dirs.clone(),
            ..Default::default()
        }));
    }

    if is_only_broker {
        records.extend(elect_leaders(image, id));
    }
    Ok(records)
}

/// Rejects a registration that is incomplete, or that conflicts with a registered broker.
fn check_registration(
    image: &MetadataImage,
    registration: &NewBrokerRegistration,
    is_alive: bool,
) -> Result<(), ApiError> {
    let reject = |code, message: String| Err(ApiError::new(code, message));
    let id = registration.id;

    if is_alive && image.broker(id).is_some_and(|previous| !previous.in_controlled_shutdown) {
        let message = format!(
            "a broker with the node id {id} still has a session: wait until it expires, or if that broker is still \
             running, give this one another node.id"
        );
        return reject(ErrorCode::DUPLICATE_BROKER_REGISTRATION, message);
    }

    if registration.endpoints.is_empty() {
        return reject(ErrorCode::INVALID_REGISTRATION, format!("broker {id} has no listener"));
    }
    if registration.log_dirs.is_empty() {
        return reject(ErrorCode::INVALID_REGISTRATION, format!("broker {id} has no log dir"));
    }

    let mut others = image.brokers().filter(|broker| broker.id != id);
    if let Some(other) = others.find(|other| registration.log_dirs.iter().any(|dir| other.log_dirs.contains(dir))) {
        let message = format!("broker {id} has a log dir of broker {}: one of them was started on a copy", other.id);
        return reject(ErrorCode::DUPLICATE_BROKER_REGISTRATION, message);
    }
    Ok(())
}

/// Checks that the registering broker supports every feature at the cluster's level.
fn check_features(image: &MetadataImage, registration: &NewBrokerRegistration) -> Result<(), ApiError> {
    for (name, level) in image.features() {
        let feature = registration.features.iter().find(|feature| *feature.name == **name);
        let supported_levels = feature.map(|feature| feature.min_supported_version..=feature.max_supported_version);

        if !supported_levels.is_some_and(|levels| levels.contains(level)) {
            let id = registration.id;
            let message =
                format!("broker {id} does not support feature {name} at level {level}, which the cluster uses");
            return Err(ApiError::new(ErrorCode::UNSUPPORTED_VERSION, message));
        }
    }
    Ok(())
}

/// Returns the partition changes for a broker that has restarted. Unless it shut down cleanly, it may have lost the
/// tail of its logs.
fn restart_changes(
    image: &MetadataImage,
    previous: &BrokerImage,
    registration: &NewBrokerRegistration,
    is_only_broker: bool,
) -> Vec<MetadataRecord> {
    let id = registration.id;
    let was_clean = previous.epoch == registration.previous_epoch;

    if is_only_broker {
        if was_clean && !registration.has_lost_logs {
            return Vec::new();
        }
        // No other broker can take over. Re-electing this one bumps the leader epoch, so clients detect truncation.
        let leads = |partition: &PartitionImage| partition.leader == id;
        return failover::change_partitions(image, leads, |change, _| change.leader = id).collect();
    }

    let has_lost_dir = previous.log_dirs.iter().any(|dir| !registration.log_dirs.contains(dir));
    let is_emptied = registration.has_lost_logs || has_lost_dir;
    if was_clean && !is_emptied {
        failover::leave_isrs(image, id).collect()
    } else {
        failover::leave_isrs_after_data_loss(image, id, is_emptied).collect()
    }
}

/// Returns whether an active broker registers again with the same settings.
fn is_unchanged(previous: &BrokerImage, registration: &NewBrokerRegistration) -> bool {
    let endpoints = registration.endpoints.iter().map(EndpointImage::from);
    let features = registration.features.iter().map(SupportedFeature::from);

    previous.is_active()
        && previous.endpoints.iter().cloned().eq(endpoints)
        && previous.log_dirs == registration.log_dirs
        && previous.features.iter().cloned().eq(features)
        && previous.starts_cordoned == registration.is_cordoned
        && previous.rack.as_deref() == registration.rack.as_deref()
}

/// Removes a broker from the cluster permanently (UnregisterBroker). Other brokers take over its partitions. Its
/// configs are deleted, so that a new broker with its id inherits no cordon and no throttle.
///
/// # Errors
/// BROKER_ID_NOT_REGISTERED.
pub fn unregister_broker(image: &MetadataImage, id: NodeId) -> MetadataRecordsResult {
    let Some(broker) = image.broker(id) else {
        return Err(ApiError::new(ErrorCode::BROKER_ID_NOT_REGISTERED, format!("no broker {id} is registered")));
    };

    let has_lost_logs = true;
    let mut records: Vec<_> = failover::leave_isrs_after_data_loss(image, id, has_lost_logs).collect();
    let name = id.to_string();
    let keys = image.configs(ResourceType::Broker, &name).into_iter().flat_map(|configs| configs.keys());
    records.extend(keys.map(|key| config_record(ResourceType::Broker, &name, key, None)));

    let record = UnregisterBrokerRecord { broker_id: id, broker_epoch: broker.epoch };
    records.push(MetadataRecord::UnregisterBroker(record));
    Ok(records)
}

/// Makes broker `id` the leader of its leaderless partitions whose ISR is empty or contains it. On a clean shutdown, an
/// Apache Kafka broker gives up its leaderships and leaves the ISR empty (KIP-966 tracks the eligible replicas
/// separately).
pub fn elect_leaders(image: &MetadataImage, id: NodeId) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    for topic in image.topics() {
        for (index, partition) in (0..).zip(&topic.partitions) {
            let may_lead =
                partition.replicas.contains(&id) && (partition.isr.is_empty() || partition.isr.contains(&id));
            if partition.leader != failover::NO_LEADER || !may_lead {
                continue;
            }

            records.push(MetadataRecord::PartitionChange(PartitionChangeRecord {
                partition_id: index,
                topic_id: topic.id,
                isr: Some(vec![id]),
                leader: id,
                eligible_leader_replicas: Some(Vec::new()),
                last_known_elr: Some(Vec::new()),
                ..Default::default()
            }));
        }
    }
    records
}

/// A block of producer IDs for one broker.
#[derive(Debug)]
pub struct ProducerIdBlock {
    /// The first ID in the block.
    pub first_id: ProducerId,
    /// The number of IDs.
    pub len: i64,
    /// The record that reserves the block.
    pub record: MetadataRecord,
}

/// Allocates a block of producer IDs to `broker`.
pub fn allocate_producer_ids(image: &MetadataImage, broker: NodeId, epoch: i64) -> ProducerIdBlock {
    let first = image.next_producer_id();
    let record =
        ProducerIdsRecord { broker_id: broker, broker_epoch: epoch, next_producer_id: first + PRODUCER_ID_BLOCK };
    ProducerIdBlock { first_id: first, len: PRODUCER_ID_BLOCK, record: MetadataRecord::ProducerIds(record) }
}
