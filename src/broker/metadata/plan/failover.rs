//! Leader and ISR changes when brokers start, stop or fall behind.
//!
//! The rules follow Kafka's `PartitionChangeBuilder`. A leader is kept as long as possible. Its successor is the first
//! unfenced in-sync replica, or failing that an eligible leader replica. Otherwise the partition has no leader (see
//! `change`). The leader epoch increases with each new leader, and the partition epoch with every change. An ISR change
//! request carries both epochs, so that a request based on stale metadata is rejected.

use strandline_common::ids::{LeaderEpoch, NodeId, Uuid};
use strandline_protocol::ErrorCode;

use super::change::PartitionChangeBuilder;
use super::handover::hand_over;
use super::{ApiError, MetadataRecordsResult, ReportedReplicaLogEnds};
use crate::image::{BrokerImage, MetadataImage, PartitionImage, TopicImage};
use crate::records::{BrokerRegistrationChangeRecord, MetadataRecord, PartitionChangeRecord};

/// The leader ID of a partition without a leader.
pub const NO_LEADER: NodeId = -1;

/// The type of an election that a client requests (ElectLeaders).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ElectionType {
    /// Elects the first replica, if it is in sync.
    Preferred,
    /// If there is no leader, elects an in-sync replica, or failing that any available replica, which may lose records.
    Unclean,
}

/// A member of a proposed ISR.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IsrMember {
    /// The broker's ID.
    pub id: NodeId,
    /// The broker's epoch, or -1 if it is unknown.
    pub broker_epoch: i64,
}

/// A leader's request to change the ISR (AlterPartition).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterIsr {
    /// The leader that sent the request.
    pub leader: NodeId,
    /// The leader's broker epoch.
    pub broker_epoch: i64,
    /// The topic id.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the leader knows.
    pub partition_epoch: i32,
    /// The in-sync replicas, including the leader.
    pub isr: Vec<IsrMember>,
}

/// Fences a broker, and gives up its leaderships and ISR memberships as [`leave_isrs`] does.
pub fn fence_broker(image: &MetadataImage, id: NodeId) -> Vec<MetadataRecord> {
    let Some(broker) = image.broker(id).filter(|broker| !broker.fenced) else { return Vec::new() };
    let mut records = vec![registration_change(broker, 1)];
    records.extend(leave_isrs(image, id));
    records
}

/// Unfences a broker, and elects it for any leaderless partitions that it can lead.
pub fn unfence_broker(image: &MetadataImage, id: NodeId) -> Vec<MetadataRecord> {
    let Some(broker) = image.broker(id).filter(|broker| broker.fenced) else { return Vec::new() };
    let mut records = vec![registration_change(broker, -1)];
    let is_leaderless_replica =
        |partition: &PartitionImage| partition.leader == NO_LEADER && partition.replicas.contains(&id);
    records.extend(each_change(image, is_leaderless_replica, move |change| change.returning_broker = Some(id)));
    records
}

/// Removes a broker from its ISRs and moves its leaderships to other replicas. Without ELR, the last in-sync replica
/// stays in the ISR. Also used for a controlled shutdown.
pub fn leave_isrs(image: &MetadataImage, id: NodeId) -> impl Iterator<Item = MetadataRecord> {
    let is_affected = move |partition: &PartitionImage| partition.leader == id || partition.isr.contains(&id);
    each_change(image, is_affected, move |change| {
        change.departing_broker = Some(id);
        change.isr.retain(|node| *node != id);
    })
}

/// Like [`leave_isrs`], for a broker that restarted after an unclean shutdown. It may have lost records, so it also
/// stops being an eligible leader replica. If it has lost its disk (`emptied`), it no longer counts as the last leader
/// either.
pub(super) fn leave_isrs_after_data_loss(
    image: &MetadataImage,
    id: NodeId,
    emptied: bool,
) -> impl Iterator<Item = MetadataRecord> {
    let is_affected = move |partition: &PartitionImage| {
        let was_last_leader = emptied && partition.last_known_eligible.contains(&id);
        partition.leader == id || partition.isr.contains(&id) || partition.eligible.contains(&id) || was_last_leader
    };
    each_change(image, is_affected, move |change| {
        change.departing_broker = Some(id);
        change.may_have_lost_records = true;
        change.has_lost_logs = emptied;
        change.isr.retain(|node| *node != id);
    })
}

/// Runs an unclean election for up to `max_partitions` leaderless partitions, in the topics for which `allows` returns
/// `true` (`unclean.leader.election.enable`).
pub fn elect_unclean(
    image: &MetadataImage,
    allows: impl Fn(&str) -> bool,
    max_partitions: usize,
) -> Vec<MetadataRecord> {
    let leaderless = |topic: &&TopicImage| topic.partitions.iter().any(|partition| partition.leader == NO_LEADER);
    let topics = image.topics().filter(leaderless).filter(|topic| allows(&topic.name));
    let partitions = topics.flat_map(partition_indexes);

    let changes = partitions.filter_map(|(topic, index)| {
        if topic.partitions[index].leader != NO_LEADER {
            return None;
        }

        let mut change = PartitionChangeBuilder::new(image, topic, index)?;
        change.allows_unclean_election = true;
        change.finish()
    });
    changes.take(max_partitions).map(MetadataRecord::PartitionChange).collect()
}

/// Applies the ISR requested by a partition's leader, which may also complete a reassignment that keeps the leader.
///
/// # Errors
/// As in Kafka's controller: STALE_BROKER_EPOCH, UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION, NOT_CONTROLLER if the
/// leader has newer metadata than this controller, FENCED_LEADER_EPOCH, INVALID_UPDATE_VERSION, INELIGIBLE_REPLICA for
/// a follower that is fenced or has restarted, INVALID_REQUEST.
pub fn alter_isr(image: &MetadataImage, request: &AlterIsr) -> MetadataRecordsResult {
    let AlterIsr { leader, broker_epoch, .. } = *request;
    check_broker_epoch(image, leader, broker_epoch)?;

    let Some(topic) = image.topic_by_id(request.topic_id) else {
        return Err(ApiError::new(ErrorCode::UNKNOWN_TOPIC_ID, format!("no topic has the id {}", request.topic_id)));
    };
    let name = format!("{}-{}", topic.name, request.partition);
    let index = usize::try_from(request.partition).unwrap_or(usize::MAX);
    let unknown = || ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, format!("there is no partition {name}"));
    let partition = topic.partitions.get(index).ok_or_else(unknown)?;

    check_leadership(&name, partition, request)?;
    let isr = validated_isr(image, &name, partition, request)?;

    let mut change = PartitionChangeBuilder::new(image, topic, index).ok_or_else(unknown)?;
    change.isr = isr;
    // An ISR request implies that the leader has finished recovering its log.
    change.has_leader_recovered = true;
    Ok(change.finish().map(MetadataRecord::PartitionChange).into_iter().collect())
}

/// Checks that a broker is registered at `epoch`.
fn check_broker_epoch(image: &MetadataImage, id: NodeId, epoch: i64) -> Result<(), ApiError> {
    let state = match image.broker(id) {
        Some(broker) if broker.epoch == epoch => return Ok(()),
        Some(broker) => format!("is at epoch {}", broker.epoch),
        None => "is not registered".to_owned(),
    };

    let message = format!("broker {id} {state}: the request has epoch {epoch}");
    Err(ApiError::new(ErrorCode::STALE_BROKER_EPOCH, message))
}

/// Checks that an ISR request comes from the partition's leader, and is based on the current epochs.
fn check_leadership(name: &str, partition: &PartitionImage, request: &AlterIsr) -> Result<(), ApiError> {
    let epoch_error = |code: ErrorCode| {
        let message = format!(
            "{name} has leader epoch {} and partition epoch {}: the request has {} and {}",
            partition.leader_epoch, partition.partition_epoch, request.leader_epoch, request.partition_epoch
        );
        ApiError::new(code, message)
    };

    // A request with newer epochs than the image suggests that another controller has taken over.
    if request.leader_epoch > partition.leader_epoch || request.partition_epoch > partition.partition_epoch {
        return Err(epoch_error(ErrorCode::NOT_CONTROLLER));
    }
    if request.leader_epoch < partition.leader_epoch {
        return Err(epoch_error(ErrorCode::FENCED_LEADER_EPOCH));
    }

    let leader = request.leader;
    if partition.leader != leader {
        let message = format!("{name} is led by {}, not by {leader}", partition.leader);
        return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
    }
    if request.partition_epoch < partition.partition_epoch {
        return Err(epoch_error(ErrorCode::INVALID_UPDATE_VERSION));
    }
    Ok(())
}

/// Returns the requested ISR, if it consists of the leader and other distinct, active replicas.
fn validated_isr(
    image: &MetadataImage,
    name: &str,
    partition: &PartitionImage,
    request: &AlterIsr,
) -> Result<Vec<NodeId>, ApiError> {
    let leader = request.leader;
    let isr: Vec<NodeId> = request.isr.iter().map(|member| member.id).collect();

    let are_replicas = isr.iter().all(|node| partition.replicas.contains(node));
    let has_duplicate = isr.iter().enumerate().any(|(index, node)| isr[..index].contains(node));
    if !isr.contains(&leader) || !are_replicas || has_duplicate {
        let message = format!(
            "the requested ISR of {name} is {isr:?}: it must have leader {leader}, and only replicas from {:?}, each \
             once",
            partition.replicas
        );
        return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
    }

    for &IsrMember { id: node, broker_epoch: epoch } in &request.isr {
        let broker = image.broker(node);
        // An epoch of -1 means that the leader does not know the follower's broker epoch.
        let is_eligible = broker.is_some_and(|broker| broker.is_active() && (epoch == -1 || epoch == broker.epoch));
        if !is_eligible {
            let message = format!(
                "the requested ISR of {name} has broker {node} at epoch {epoch}, which is fenced, has left or has \
                 restarted"
            );
            return Err(ApiError::new(ErrorCode::INELIGIBLE_REPLICA, message));
        }
    }
    Ok(isr)
}

/// Elects a leader at a client's request. An unclean election prefers the longest log.
///
/// # Errors
/// UNKNOWN_TOPIC_OR_PARTITION, ELECTION_NOT_NEEDED, PREFERRED_LEADER_NOT_AVAILABLE, ELIGIBLE_LEADERS_NOT_AVAILABLE.
pub fn elect_leader(
    image: &MetadataImage,
    topic: &str,
    partition: i32,
    election_type: ElectionType,
    ends: &ReportedReplicaLogEnds,
) -> MetadataRecordsResult {
    let name = format!("{topic}-{partition}");
    let index = usize::try_from(partition).unwrap_or(usize::MAX);
    let found = image.topic(topic).and_then(|topic| Some((topic, topic.partitions.get(index)?)));
    let Some((topic, partition)) = found else {
        return Err(ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, format!("there is no partition {name}")));
    };

    let preferred = partition.replicas.first().copied().unwrap_or(NO_LEADER);
    let is_not_needed = match election_type {
        ElectionType::Preferred => partition.leader == preferred,
        ElectionType::Unclean => partition.leader != NO_LEADER,
    };
    if is_not_needed {
        let message = format!("{name} is led by {} already", partition.leader);
        return Err(ApiError::new(ErrorCode::ELECTION_NOT_NEEDED, message));
    }

    let record = match election_type {
        ElectionType::Preferred => hand_over(image, topic, index, &[preferred], &[]).ok_or_else(|| {
            let message = format!("{name}: the preferred leader {preferred} is fenced, full or not in sync");
            ApiError::new(ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE, message)
        })?,
        ElectionType::Unclean => {
            // Records held only by the other replicas are lost.
            let changed = PartitionChangeBuilder::new(image, topic, index).and_then(|mut change| {
                change.allows_unclean_election = true;
                change.longest_log_replica = ends.longest(image, topic, index);
                change.finish()
            });
            let record = changed.filter(|record| record.leader >= 0);
            record.ok_or_else(|| {
                let replicas = &partition.replicas;
                let message = format!("{name} has no leader, because none of its replicas {replicas:?} is running");
                ApiError::new(ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE, message)
            })?
        }
    };
    Ok(vec![MetadataRecord::PartitionChange(record)])
}

/// Returns the first of `replicas` that is in `among`, is active, and does not have a full disk.
pub(super) fn first_ready(image: &MetadataImage, replicas: &[NodeId], among: &[NodeId]) -> Option<NodeId> {
    let ready = |node: &NodeId| image.broker(*node).is_some_and(|broker| broker.is_active() && !broker.is_full);
    replicas.iter().copied().find(|node| among.contains(node) && ready(node))
}

/// Runs `change` on a [`PartitionChangeBuilder`] for each affected partition, and returns the resulting records.
fn each_change(
    image: &MetadataImage,
    is_affected: impl Fn(&PartitionImage) -> bool,
    change: impl Fn(&mut PartitionChangeBuilder<'_>),
) -> impl Iterator<Item = MetadataRecord> {
    image.topics().flat_map(partition_indexes).filter_map(move |(topic, index)| {
        topic.partitions.get(index).filter(|partition| is_affected(partition))?;

        let mut builder = PartitionChangeBuilder::new(image, topic, index)?;
        change(&mut builder);
        builder.finish().map(MetadataRecord::PartitionChange)
    })
}

/// Runs `change` on an empty change record for each affected partition, and returns the records that change something.
pub(super) fn change_partitions(
    image: &MetadataImage,
    is_affected: impl Fn(&PartitionImage) -> bool,
    change: impl Fn(&mut PartitionChangeRecord, &PartitionImage),
) -> impl Iterator<Item = MetadataRecord> {
    image.topics().flat_map(partition_indexes).filter_map(move |(topic, index)| {
        let partition = topic.partitions.get(index).filter(|partition| is_affected(partition))?;

        let mut record = change_of(topic, index);
        let empty_record = record.clone();
        change(&mut record, partition);
        (record != empty_record).then_some(MetadataRecord::PartitionChange(record))
    })
}

/// Pairs a topic with the index of each of its partitions.
pub(super) fn partition_indexes(topic: &TopicImage) -> impl Iterator<Item = (&TopicImage, usize)> {
    (0..topic.partitions.len()).map(move |index| (topic, index))
}

pub(super) fn change_of(topic: &TopicImage, index: usize) -> PartitionChangeRecord {
    let partition_id = i32::try_from(index).unwrap_or(i32::MAX);
    PartitionChangeRecord { partition_id, topic_id: topic.id, ..Default::default() }
}

fn registration_change(broker: &BrokerImage, fenced: i8) -> MetadataRecord {
    MetadataRecord::BrokerRegistrationChange(BrokerRegistrationChangeRecord {
        broker_id: broker.id,
        broker_epoch: broker.epoch,
        fenced,
        ..Default::default()
    })
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use proptest::prelude::*;
    use strandline_config::ConfigValues;

    use super::*;
    use crate::plan::change::tests::{keep, restart};
    use crate::plan::{self, CreateTopic};

    pub(in crate::plan) const BROKERS: i32 = 5;

    pub(in crate::plan) fn apply(image: &mut MetadataImage, records: impl IntoIterator<Item = MetadataRecord>) {
        records.into_iter().for_each(|record| image.apply(&record).unwrap());
    }

    /// Creates five brokers and a topic `t` with the given replicas for each partition.
    pub(in crate::plan) fn cluster(replicas: &[&[NodeId]]) -> MetadataImage {
        let mut image = MetadataImage::default();
        for id in 1..=BROKERS {
            let registration = plan::NewBrokerRegistration::new(id, "localhost", 9092, Uuid::random());
            let records = plan::register_broker(&image, &registration, false).unwrap();
            apply(&mut image, records);
            let records = unfence_broker(&image, id);
            apply(&mut image, records);
        }
        create(&mut image, replicas);
        image
    }

    /// Creates topic `t` with the given replicas for each partition. Replica counts may differ, as after a
    /// reassignment.
    pub(in crate::plan) fn create(image: &mut MetadataImage, replicas: &[&[NodeId]]) {
        let assignments = BTreeMap::from([(0, replicas[0].to_vec())]);
        let new_topic =
            CreateTopic { name: "t".into(), partitions: -1, replication_factor: -1, assignments, ..Default::default() };
        let none: [(&str, &str); 0] = [];
        let records = plan::create_topic(image, &new_topic, &Arc::new(ConfigValues::broker(none).unwrap().0)).unwrap();
        apply(image, records);
        let id = image.topic("t").unwrap().id;
        let others = replicas.iter().enumerate().skip(1);
        let others = others.map(|(index, nodes)| plan::topics::partition(image, id, index, nodes.to_vec()).unwrap());
        apply(image, others.collect::<Vec<_>>());
    }

    pub(in crate::plan) fn fence(image: &mut MetadataImage, id: NodeId) {
        let records = fence_broker(image, id);
        apply(image, records);
    }

    pub(in crate::plan) fn unfence(image: &mut MetadataImage, id: NodeId) {
        let records = unfence_broker(image, id);
        apply(image, records);
    }

    /// Builds the ISR change request that partition 0's leader would send.
    pub(in crate::plan) fn isr_request(image: &MetadataImage, isr: &[NodeId]) -> AlterIsr {
        let topic = image.topic("t").unwrap();
        let partition = &topic.partitions[0];
        let epoch = |id| image.broker(id).map_or(-1, |broker| broker.epoch);
        AlterIsr {
            leader: partition.leader,
            broker_epoch: epoch(partition.leader),
            topic_id: topic.id,
            partition: 0,
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
            isr: isr.iter().map(|id| IsrMember { id: *id, broker_epoch: epoch(*id) }).collect(),
        }
    }

    fn state(image: &MetadataImage) -> (NodeId, &[NodeId], i32, i32) {
        let partition = image.partition("t", 0).unwrap();
        (partition.leader, &partition.isr, partition.leader_epoch, partition.partition_epoch)
    }

    #[test]
    fn fenced_leader_fails_over_and_last_isr_member_is_reelected() {
        let mut image = cluster(&[&[1, 2, 3]]);
        fence(&mut image, 1);
        assert_eq!(state(&image), (2, &[2, 3][..], 1, 1));
        fence(&mut image, 3);
        assert_eq!(state(&image), (2, &[2][..], 1, 2), "a follower that goes makes no new epoch of the leader");
        fence(&mut image, 2);
        assert_eq!(state(&image), (NO_LEADER, &[2][..], 2, 3), "the last stays in sync");
        unfence(&mut image, 1);
        assert_eq!(state(&image).0, NO_LEADER, "it lacks what was written since");
        unfence(&mut image, 2);
        assert_eq!(state(&image), (2, &[2][..], 3, 4));
        assert!(unfence_broker(&image, 2).is_empty() && fence_broker(&image, 9).is_empty());
    }

    #[test]
    fn an_isr_change_needs_the_current_leader_and_epochs() {
        let mut image = cluster(&[&[1, 2, 3]]);
        let good = isr_request(&image, &[1, 2]);
        let code = |image: &MetadataImage, isr_request: &AlterIsr| alter_isr(image, isr_request).unwrap_err().code;
        for (wrong, expected) in [
            (AlterIsr { leader: 1, broker_epoch: 7, ..good.clone() }, ErrorCode::STALE_BROKER_EPOCH),
            (AlterIsr { leader: 9, broker_epoch: 0, ..good.clone() }, ErrorCode::STALE_BROKER_EPOCH),
            (AlterIsr { topic_id: Uuid::random(), ..good.clone() }, ErrorCode::UNKNOWN_TOPIC_ID),
            (AlterIsr { partition: 7, ..good.clone() }, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            (AlterIsr { leader_epoch: 1, ..good.clone() }, ErrorCode::NOT_CONTROLLER),
            (AlterIsr { partition_epoch: 1, ..good.clone() }, ErrorCode::NOT_CONTROLLER),
            (AlterIsr { leader_epoch: -1, ..good.clone() }, ErrorCode::FENCED_LEADER_EPOCH),
            (AlterIsr { partition_epoch: -1, ..good.clone() }, ErrorCode::INVALID_UPDATE_VERSION),
            (AlterIsr { leader: 2, broker_epoch: 2, ..good.clone() }, ErrorCode::INVALID_REQUEST),
            (isr_request(&image, &[2, 3]), ErrorCode::INVALID_REQUEST),
            (isr_request(&image, &[1, 1]), ErrorCode::INVALID_REQUEST),
            (isr_request(&image, &[1, 4]), ErrorCode::INVALID_REQUEST),
            (
                AlterIsr {
                    isr: vec![IsrMember { id: 1, broker_epoch: 1 }, IsrMember { id: 2, broker_epoch: 5 }],
                    ..good.clone()
                },
                ErrorCode::INELIGIBLE_REPLICA,
            ),
        ] {
            assert_eq!(code(&image, &wrong), expected, "{wrong:?}");
        }
        let records = alter_isr(&image, &good).unwrap();
        apply(&mut image, records);
        assert_eq!(state(&image), (1, &[1, 2][..], 0, 1));
        assert_eq!(code(&image, &good), ErrorCode::INVALID_UPDATE_VERSION, "it asks a second time");
        fence(&mut image, 3);
        assert_eq!(code(&image, &isr_request(&image, &[1, 2, 3])), ErrorCode::INELIGIBLE_REPLICA);
    }

    #[test]
    fn elect_leader_fails_when_not_needed_or_no_replica_is_available() {
        let mut image = cluster(&[&[1, 2, 3]]);
        let elect = |image: &MetadataImage, how| {
            elect_leader(image, "t", 0, how, &ReportedReplicaLogEnds::default()).map_err(|refusal| refusal.code)
        };
        assert_eq!(elect(&image, ElectionType::Preferred), Err(ErrorCode::ELECTION_NOT_NEEDED));
        fence(&mut image, 1);
        assert_eq!(elect(&image, ElectionType::Preferred), Err(ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE));
        assert_eq!(elect(&image, ElectionType::Unclean), Err(ErrorCode::ELECTION_NOT_NEEDED));
        unfence(&mut image, 1);
        let records = alter_isr(&image, &isr_request(&image, &[2, 3, 1])).unwrap();
        apply(&mut image, records);
        let records = elect(&image, ElectionType::Preferred).unwrap();
        apply(&mut image, records);
        assert_eq!(state(&image).0, 1);

        [1, 2, 3].into_iter().for_each(|id| fence(&mut image, id));
        assert_eq!(elect(&image, ElectionType::Unclean), Err(ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE));
        unfence(&mut image, 2);
        assert_eq!(state(&image).0, NO_LEADER);
        let records = elect(&image, ElectionType::Unclean).unwrap();
        apply(&mut image, records);
        assert_eq!((state(&image).0, state(&image).1), (2, &[2][..]));
    }

    /// `min.insync.replicas` when ELR is enabled.
    const MIN: usize = 2;

    #[derive(Debug, Clone)]
    enum ClusterEvent {
        Fence(NodeId),
        Unfence(NodeId),
        Restart(NodeId, bool),
        Alter(Vec<NodeId>),
        Elect(bool),
    }

    fn any_event() -> impl Strategy<Value = ClusterEvent> {
        prop_oneof![
            (1..=BROKERS).prop_map(ClusterEvent::Fence),
            (1..=BROKERS).prop_map(ClusterEvent::Unfence),
            (1..=BROKERS, any::<bool>()).prop_map(|(id, clean)| ClusterEvent::Restart(id, clean)),
            prop::collection::vec(1..=BROKERS, 1..4).prop_map(ClusterEvent::Alter),
            any::<bool>().prop_map(ClusterEvent::Elect),
        ]
    }

    proptest! {
        #[test]
        fn after_any_events_the_leader_is_in_sync_and_unique_in_its_epoch(
            keeps in any::<bool>(),
            events in prop::collection::vec(any_event(), 0..60),
        ) {
            let mut image = cluster(&[&[1, 2, 3], &[4, 5, 1], &[2]]);
            if keeps {
                keep(&mut image);
            }
            let mut leaders: BTreeMap<(usize, i32), NodeId> = BTreeMap::new();
            for event in events {
                let before = image.clone();
                match event {
                    ClusterEvent::Fence(id) => fence(&mut image, id),
                    ClusterEvent::Unfence(id) => unfence(&mut image, id),
                    ClusterEvent::Restart(id, clean) => restart(&mut image, id, clean),
                    ClusterEvent::Alter(isr) => {
                        if let Ok(records) = alter_isr(&image, &isr_request(&image, &isr)) {
                            apply(&mut image, records);
                        }
                    }
                    ClusterEvent::Elect(unclean) => {
                        let how = if unclean { ElectionType::Unclean } else { ElectionType::Preferred };
                        if let Ok(records) = elect_leader(&image, "t", 0, how, &ReportedReplicaLogEnds::default()) {
                            apply(&mut image, records);
                        }
                    }
                }
                for (index, current) in image.topic("t").unwrap().partitions.iter().enumerate() {
                    let previous = &before.topic("t").unwrap().partitions[index];
                    let known = current.isr.iter().chain(&current.eligible).chain(&current.last_known_eligible);
                    prop_assert!(known.clone().next().is_some() && known.clone().all(|node| current.replicas.contains(node)));
                    prop_assert!(!current.isr.iter().any(|node| current.eligible.contains(node)), "{current:?}");
                    prop_assert!(current.isr.len() < MIN.min(current.replicas.len()) || current.eligible.is_empty(), "{current:?}");
                    prop_assert!(keeps || !current.isr.is_empty());
                    prop_assert!(current.leader == NO_LEADER || current.isr.contains(&current.leader));
                    prop_assert!(current.leader == NO_LEADER || !image.broker(current.leader).unwrap().fenced);
                    // A partition must have a leader if any in-sync replica is available.
                    let is_available = |node: &NodeId| !image.broker(*node).unwrap().fenced;
                    prop_assert!(current.leader != NO_LEADER || !current.isr.iter().any(is_available), "{current:?}");
                    prop_assert!(current.leader_epoch >= previous.leader_epoch && current.partition_epoch >= previous.partition_epoch);
                    if current != previous {
                        prop_assert_eq!(current.partition_epoch, previous.partition_epoch + 1);
                    }
                    if current.leader != NO_LEADER {
                        let leader = *leaders.entry((index, current.leader_epoch)).or_insert(current.leader);
                        prop_assert_eq!(leader, current.leader, "two leaders in one epoch");
                    }
                }
            }
        }
    }
}
