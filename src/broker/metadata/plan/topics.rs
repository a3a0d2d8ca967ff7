//! Creating and deleting topics, and adding partitions.
//!
//! Error messages for common mistakes start with Apache Kafka's wording, because applications match on it.

use std::collections::BTreeMap;
use std::num::NonZeroI64;
use std::sync::Arc;

use strandline_common::ids::{NodeId, Uuid};
use strandline_config::{ConfigValues, broker as broker_key, mirror, tiered, topic};
use strandline_protocol::{ErrorCode, Str};

use super::features::{KNOWS_MIRRORING, MIRROR_FEATURE, supported_by_all};
use super::{ApiError, MetadataRecordsResult, configs, default_replication_factor, placement};
use crate::image::{BrokerImage, MetadataImage, ResourceConfigMap, ResourceType, TopicImage};
use crate::provenance::default_replicas_record;
use crate::records::{MetadataRecord, PartitionRecord, RemoveTopicRecord, TopicRecord};
use crate::topic_name;

/// The maximum number of partitions to create for one topic at a time. The value is Apache Kafka's per-request limit.
const MAX_PARTITIONS_PER_REQUEST: usize = 10_000;
/// The position in a topic's id of the low bytes of its [`CreateTopic::retry_token`].
const RETRY_TOKEN_AT: usize = 9;

/// A request to create a topic.
#[derive(Debug, Clone, Default)]
pub struct CreateTopic {
    /// The topic name.
    pub name: String,
    /// The number of partitions; -1 for the broker's `num.partitions`, or if `assignments` is set.
    pub partitions: i32,
    /// The replication factor; -1 for the broker's `default.replication.factor`, or if `assignments` is set.
    pub replication_factor: i16,
    /// The replicas of each partition, if the client chose them.
    pub assignments: BTreeMap<i32, Vec<NodeId>>,
    /// The topic's explicit configs.
    pub configs: ResourceConfigMap,
    /// Identifies the retries of a client's request. It becomes the end of the topic's id, so that any later controller
    /// recognizes it. The other 66 bits are random, so a client cannot choose the id of another topic.
    pub retry_token: Option<NonZeroI64>,
}

impl CreateTopic {
    /// Returns whether an earlier attempt of this request has created `topic`.
    pub fn has_created(&self, topic: &TopicImage) -> bool {
        self.retry_token.is_some() && self.with_retry_token(topic.id) == topic.id
    }

    fn with_retry_token(&self, mut id: Uuid) -> Uuid {
        if let Some(token) = self.retry_token {
            id.0[RETRY_TOKEN_AT..].copy_from_slice(&token.get().to_be_bytes()[1..]);
        }
        id
    }

    /// Builds the request for an auto-created topic. Uses the broker's `num.partitions` and
    /// `default.replication.factor` if they are set, and otherwise the controller's.
    pub fn auto_created(name: &str, broker: &ConfigValues) -> CreateTopic {
        let partitions = broker_key::NUM_PARTITIONS;
        let factor = broker_key::DEFAULT_REPLICATION_FACTOR;
        CreateTopic {
            name: name.to_owned(),
            partitions: if broker.is_set(partitions) { broker.get(partitions) } else { -1 },
            replication_factor: if broker.is_set(factor) {
                i16::try_from(broker.get(factor)).unwrap_or(i16::MAX)
            } else {
                -1
            },
            ..CreateTopic::default()
        }
    }
}

/// Creates a topic. Values that the request omits are taken from `broker`'s configs.
pub fn create_topic(image: &MetadataImage, request: &CreateTopic, broker: &Arc<ConfigValues>) -> MetadataRecordsResult {
    topic_name::validate(&request.name)
        .map_err(|why| ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, format!("Topic name is invalid: {why}")))?;

    if image.topic(&request.name).is_some() {
        let message = format!("Topic '{}' already exists.", request.name);
        return Err(ApiError::new(ErrorCode::TOPIC_ALREADY_EXISTS, message));
    }
    if request.name.contains(['.', '_'])
        && let Some(other) = image.topics().find(|topic| topic_name::collide(&topic.name, &request.name))
    {
        let message = format!(
            "topic '{}' collides with existing topic '{}': metric names replace '.' with '_'",
            request.name, other.name
        );
        return Err(ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message));
    }

    let assignments = assign(image, request, broker)?;
    let values = ConfigValues::topic(&request.name, broker.clone(), &request.configs)?;
    if mirror::mirrored_cluster(&values).is_some() && !supported_by_all(image, MIRROR_FEATURE.name, KNOWS_MIRRORING) {
        let message =
            "mirror.state needs a newer release on some brokers, which would accept writes: upgrade them first";
        return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
    }

    // A restored topic's records keep their original leader epochs, so new records must use later epochs.
    let origin = values.get(topic::REMOTE_LOG_RESTORE_FROM).as_deref().and_then(tiered::TopicOrigin::parse);
    let first_epoch = origin.as_ref().map_or(0, |origin| origin.epoch);
    if let Some(origin) = &origin {
        tiered::check_new_origin(&request.name, origin)
            .map_err(|message| ApiError::new(ErrorCode::INVALID_CONFIG, message))?;
    } else {
        configs::check_schema_validation(image, None, &values)?;
    }

    let id = request.with_retry_token(Uuid::random());
    let name = Str::from(request.name.as_str());
    let mut records = vec![MetadataRecord::Topic(TopicRecord { name, topic_id: id })];
    let config =
        |(key, value): (&String, &String)| configs::config_record(ResourceType::Topic, &request.name, key, Some(value));
    records.extend(request.configs.iter().map(config));

    let takes_default = request.assignments.is_empty() && request.replication_factor == -1;
    let factor = default_replication_factor(image, broker);
    if takes_default && factor < broker.get(broker_key::DEFAULT_REPLICATION_FACTOR) {
        records.push(default_replicas_record(id, usize::try_from(factor).ok()));
    }

    for (index, replicas) in assignments.into_iter().enumerate() {
        let mut record = partition(image, id, index, replicas)?;
        if let MetadataRecord::Partition(partition) = &mut record {
            partition.leader_epoch = first_epoch;
        }
        records.push(record);
    }
    Ok(records)
}

/// Deletes a topic.
pub fn delete_topic(topic: &TopicImage) -> Vec<MetadataRecord> {
    vec![MetadataRecord::RemoveTopic(RemoveTopicRecord { topic_id: topic.id })]
}

/// Increases a topic's partition count to `count`. `assignments` optionally lists the replicas of each new partition.
pub fn create_partitions(
    image: &MetadataImage,
    name: &str,
    count: i32,
    assignments: Option<&[Vec<NodeId>]>,
) -> MetadataRecordsResult {
    let unknown = || ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, format!("there is no topic '{name}'"));
    let topic = image.topic(name).ok_or_else(unknown)?;

    let current = topic.partitions.len();
    let wanted = usize::try_from(count).unwrap_or(0);
    if wanted <= current {
        let problem = if wanted == current {
            format!("Topic already has {current} partition(s)")
        } else {
            format!("The topic {name} currently has {current} partition(s); {count} would not be an increase")
        };
        let message = format!("{problem}: the new number of partitions of topic '{name}' must be more than {current}");
        return Err(ApiError::new(ErrorCode::INVALID_PARTITIONS, message));
    }

    let added = wanted - current;
    check_partition_limit(added)?;

    let factor = topic.partitions.first().map(|first| first.replicas.len());
    let assignments = match assignments {
        Some(assignments) if assignments.len() != added => {
            let message = format!(
                "there are {} assignments for {added} new partitions of topic '{name}': each must have one",
                assignments.len()
            );
            return Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
        }
        Some(assignments) => {
            check_assignments(image, assignments, factor)?;
            assignments.to_vec()
        }
        None => assign_round_robin(image, added, factor.unwrap_or(1))?,
    };

    (current..).zip(assignments).map(|(index, replicas)| partition(image, topic.id, index, replicas)).collect()
}

/// Returns the record of a new partition. Its available replicas are in sync, and the first of them is the leader.
pub(super) fn partition(
    image: &MetadataImage,
    topic_id: Uuid,
    index: usize,
    replicas: Vec<NodeId>,
) -> Result<MetadataRecord, ApiError> {
    let is_active = |id: &NodeId| image.broker(*id).is_some_and(BrokerImage::is_active);
    let isr: Vec<NodeId> = replicas.iter().copied().filter(is_active).collect();
    let Some(leader) = isr.first().copied() else {
        let message =
            format!("partition {index} would have no leader, because none of its replicas {replicas:?} is running");
        return Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
    };

    Ok(MetadataRecord::Partition(PartitionRecord {
        partition_id: i32::try_from(index).unwrap_or(i32::MAX),
        topic_id,
        leader,
        isr,
        directories: vec![UNASSIGNED_DIRECTORY; replicas.len()],
        replicas,
        leader_epoch: 0,
        partition_epoch: 0,
        ..Default::default()
    }))
}

/// Kafka's ID for an unspecified log dir.
const UNASSIGNED_DIRECTORY: Uuid = Uuid::ZERO;

/// Validates and returns the replicas that the client chose for a new topic.
fn manual_assignments(image: &MetadataImage, request: &CreateTopic) -> Result<Vec<Vec<NodeId>>, ApiError> {
    if request.partitions != -1 || request.replication_factor != -1 {
        let message = "a topic with assignments must have -1 as its number of partitions and as its replication factor";
        return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
    }
    check_partition_limit(request.assignments.len())?;

    for (expected, index) in (0..).zip(request.assignments.keys()) {
        if *index != expected {
            let message =
                format!("partition {expected} has no assignment: the partitions must be numbered from 0 without a gap");
            return Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
        }
    }

    let assignments: Vec<Vec<NodeId>> = request.assignments.values().cloned().collect();
    check_assignments(image, &assignments, None)?;
    Ok(assignments)
}

/// Returns the replicas of each partition of a new topic.
fn assign(image: &MetadataImage, request: &CreateTopic, broker: &ConfigValues) -> Result<Vec<Vec<NodeId>>, ApiError> {
    if !request.assignments.is_empty() {
        return manual_assignments(image, request);
    }

    let partitions = if request.partitions == -1 { broker.get(broker_key::NUM_PARTITIONS) } else { request.partitions };
    let partitions = usize::try_from(partitions).ok().filter(|count| *count > 0).ok_or_else(|| {
        let message = format!(
            "Number of partitions was set to an invalid non-positive value: {} partitions were requested for topic \
             '{}', and it must have at least 1",
            request.partitions, request.name
        );
        ApiError::new(ErrorCode::INVALID_PARTITIONS, message)
    })?;

    let factor = match request.replication_factor {
        -1 => default_replication_factor(image, broker),
        factor => i32::from(factor),
    };
    let factor = usize::try_from(factor).ok().filter(|count| *count > 0).ok_or_else(|| {
        let message = format!(
            "Replication factor must be larger than 0: {} was requested for topic '{}'",
            request.replication_factor, request.name
        );
        ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message)
    })?;

    check_partition_limit(partitions)?;
    assign_round_robin(image, partitions, factor)
}

/// Assigns replicas across the registered brokers. The round-robin starts at the cluster's partition count, so that
/// small topics are not all led by the same broker.
///
/// Inactive brokers get replicas only if there are too few active brokers, and never the first replica, which is the
/// leader. Cordoned brokers get none.
fn assign_round_robin(image: &MetadataImage, count: usize, factor: usize) -> Result<Vec<Vec<NodeId>>, ApiError> {
    let mut active = Vec::new();
    let mut inactive = Vec::new();
    for broker in image.brokers().filter(|broker| !image.is_cordoned(broker.id)) {
        let brokers = if broker.is_active() { &mut active } else { &mut inactive };
        brokers.push(placement::Candidate { id: broker.id, rack: broker.rack.as_deref() });
    }

    let assignable = active.len() + inactive.len();
    if factor > assignable || active.is_empty() {
        return Err(too_few_brokers_error(image, factor, active.len(), assignable));
    }

    let start = image.partitions();
    let mut assignments = placement::place(&active, start, count, factor.min(active.len()));
    if factor > active.len() {
        let followers = placement::place(&inactive, start, count, factor - active.len());
        for (replicas, followers) in assignments.iter_mut().zip(followers) {
            replicas.extend(followers);
        }
    }
    Ok(assignments)
}

/// Explains why `factor` replicas cannot be placed on the `assignable` brokers, of which `active` are running.
fn too_few_brokers_error(image: &MetadataImage, factor: usize, active: usize, assignable: usize) -> ApiError {
    let reason = if active == 0 {
        "no broker is running".to_owned()
    } else if assignable == 1 {
        "there is 1 broker".to_owned()
    } else {
        format!("there are {assignable} brokers")
    };

    let cordoned: Vec<NodeId> = image.brokers().map(|broker| broker.id).filter(|id| image.is_cordoned(*id)).collect();
    let besides = if cordoned.is_empty() {
        String::new()
    } else {
        format!(" besides {cordoned:?}, which are cordoned (cordoned.log.dirs)")
    };

    let message = format!(
        "Unable to replicate the partition {factor} time(s): The target replication factor of {factor} cannot be \
         reached because {reason}{besides}"
    );
    ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message)
}

/// Checks the replicas that a client chose for new partitions. Each partition must have the same number of replicas as
/// the others and as the existing partitions.
fn check_assignments(
    image: &MetadataImage,
    assignments: &[Vec<NodeId>],
    replicas: Option<usize>,
) -> Result<(), ApiError> {
    let expected = replicas.or(assignments.first().map(Vec::len)).unwrap_or(0);
    for assignment in assignments {
        check_replicas(image, assignment, &[])?;
        if assignment.len() != expected {
            let have = assignment.len();
            let message = format!("an assignment has {have} replicas: the other partitions have {expected}");
            return Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
        }
    }
    Ok(())
}

/// Validates one partition's replica list. A cordoned broker is allowed only if it is already in `current`.
pub(super) fn check_replicas(image: &MetadataImage, replicas: &[NodeId], current: &[NodeId]) -> Result<(), ApiError> {
    let reject = |message: String| Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
    if replicas.is_empty() {
        return reject("an assignment has no replicas: it must have at least one".to_owned());
    }
    for (index, replica) in replicas.iter().enumerate() {
        if replicas[..index].contains(replica) {
            return reject(format!("an assignment has broker {replica} twice"));
        }
        if !image.brokers().any(|broker| broker.id == *replica) {
            return reject(format!("an assignment has broker {replica}, which is not registered"));
        }
        if !current.contains(replica) && image.is_cordoned(*replica) {
            return reject(format!("an assignment has broker {replica}, which is cordoned (cordoned.log.dirs)"));
        }
    }
    Ok(())
}

fn check_partition_limit(partitions: usize) -> Result<(), ApiError> {
    if partitions > MAX_PARTITIONS_PER_REQUEST {
        let message =
            format!("the request has {partitions} new partitions: it may have at most {MAX_PARTITIONS_PER_REQUEST}");
        return Err(ApiError::new(ErrorCode::POLICY_VIOLATION, message));
    }
    Ok(())
}
