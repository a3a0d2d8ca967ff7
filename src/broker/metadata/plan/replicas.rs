//! Adds replicas to a topic that was created when there were too few brokers.

use std::collections::BTreeMap;

use strandline_common::ids::NodeId;
use strandline_config::{ConfigValues, broker as key};

use super::reassign::{ReassignmentTarget, reassign};
use crate::image::{BrokerImage, MetadataImage, PartitionImage, TopicImage};
use crate::provenance::default_replicas_record;
use crate::records::MetadataRecord;

/// Returns the replication factor of a new topic that specifies none. Unless `default.replication.factor` is set, it is
/// capped at the number of brokers that can host replicas, including brokers that are down.
pub fn default_replication_factor(image: &MetadataImage, broker: &ConfigValues) -> i32 {
    let factor = broker.get(key::DEFAULT_REPLICATION_FACTOR);
    if broker.is_set(key::DEFAULT_REPLICATION_FACTOR) {
        return factor;
    }
    let brokers = image.brokers().filter(|broker| !image.is_cordoned(broker.id)).count();
    factor.min(i32::try_from(brokers).unwrap_or(i32::MAX)).max(1)
}

/// Returns the topics that took the default replication factor while there were too few brokers for it.
pub fn topics_awaiting_replicas(image: &MetadataImage) -> Vec<String> {
    let awaiting = image.topics().filter(|topic| image.default_replicas(topic.id).is_some());
    awaiting.map(|topic| topic.name.clone()).collect()
}

/// Adds replicas to one of the [`topics_awaiting_replicas`]. The topic stops waiting once it has reached the default, or
/// if a user has changed its replication factor.
pub fn add_default_replicas(image: &MetadataImage, topic: &str, broker: &ConfigValues) -> Vec<MetadataRecord> {
    let Some(topic) = image.topic(topic) else { return Vec::new() };
    let Some(given) = image.default_replicas(topic.id) else { return Vec::new() };
    let factor = usize::try_from(broker.get(key::DEFAULT_REPLICATION_FACTOR)).unwrap_or(1);

    let current = topic.partitions.iter().map(|partition| kept_replicas(partition).len()).min();
    if current != Some(given) {
        return vec![default_replicas_record(topic.id, None)];
    }

    let AddedReplicas { mut records, lowest_count: reached } = grow_partitions(image, topic, factor);
    if reached != given {
        records.push(default_replicas_record(topic.id, (reached < factor).then_some(reached)));
    }
    records
}

/// The result of adding replicas to a topic.
struct AddedReplicas {
    records: Vec<MetadataRecord>,
    /// The lowest replica count of any partition, once the records are applied.
    lowest_count: usize,
}

/// Returns a partition's replicas, except those that a reassignment removes.
fn kept_replicas(partition: &PartitionImage) -> Vec<NodeId> {
    partition.replicas.iter().copied().filter(|node| !partition.removing.contains(node)).collect()
}

/// Adds replicas to each partition of `topic` until it has `factor` replicas or no suitable broker is left.
pub fn add_replicas(image: &MetadataImage, topic: &str, factor: usize) -> Vec<MetadataRecord> {
    image.topic(topic).map(|topic| grow_partitions(image, topic, factor).records).unwrap_or_default()
}

/// New replicas go to racks that the partition does not use yet, then to the brokers with the fewest replicas of the
/// topic. Preferred leaders are spread too, because a topic created on a single broker has all its leaders there.
fn grow_partitions(image: &MetadataImage, topic_image: &TopicImage, factor: usize) -> AddedReplicas {
    let brokers: Vec<&BrokerImage> =
        image.brokers().filter(|broker| broker.is_active() && !image.is_cordoned(broker.id)).collect();

    let mut replica_counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for node in topic_image.partitions.iter().flat_map(kept_replicas) {
        *replica_counts.entry(node).or_default() += 1;
    }

    let mut leader_counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    let mut records = Vec::new();
    let mut lowest_count = usize::MAX;
    for (index, partition) in (0..).zip(&topic_image.partitions) {
        let mut target = kept_replicas(partition);
        let initial_len = target.len();

        while target.len() < factor {
            let racks: Vec<_> =
                target.iter().map(|node| image.broker(*node).and_then(|broker| broker.rack.as_deref())).collect();
            let others = brokers.iter().filter(|broker| !target.contains(&broker.id));
            let best = others.min_by_key(|broker| {
                let same_rack = racks.contains(&broker.rack.as_deref());
                (same_rack, replica_counts.get(&broker.id).copied().unwrap_or(0), broker.id)
            });
            let Some(best) = best else { break };
            *replica_counts.entry(best.id).or_default() += 1;
            target.push(best.id);
        }

        if target.len() > initial_len {
            // The first replica is the preferred leader, so put the broker with the fewest leaderships there.
            let first = (0..target.len()).min_by_key(|at| leader_counts.get(&target[*at]).copied().unwrap_or(0));
            target.swap(0, first.unwrap_or(0));
            let request = ReassignmentTarget {
                topic: topic_image.name.clone(),
                partition: index,
                target: Some(target.clone()),
                may_change_factor: true,
            };
            // This is rejected while a current replica's broker is not registered, as after a restore.
            match reassign(image, &request) {
                Ok(changes) => records.extend(changes),
                Err(_) => target = kept_replicas(partition),
            }
        }
        lowest_count = lowest_count.min(target.len());

        if let Some(first) = target.first() {
            *leader_counts.entry(*first).or_default() += 1;
        }
    }
    AddedReplicas { records, lowest_count }
}

#[cfg(test)]
mod tests {
    use super::super::failover::tests::{apply, cluster, fence, unfence};
    use super::*;

    fn replicas(image: &MetadataImage) -> Vec<Vec<NodeId>> {
        image.topic("t").unwrap().partitions.iter().map(|partition| partition.replicas.clone()).collect()
    }

    #[test]
    fn added_replicas_and_leaders_are_spread_over_all_brokers() {
        // Five brokers are registered.
        let mut image = cluster(&[&[1], &[1], &[1], &[1], &[1]]);
        let records = add_replicas(&image, "t", 3);
        apply(&mut image, records);
        let all = replicas(&image);
        assert!(all.iter().all(|replicas| replicas.len() == 3 && replicas.contains(&1)), "{all:?}");
        let led: std::collections::BTreeSet<_> = all.iter().map(|replicas| replicas[0]).collect();
        assert_eq!(led.len(), 5, "{all:?}");
        for node in 2..=5 {
            let held = all.iter().filter(|replicas| replicas.contains(&node)).count();
            assert!((2..=3).contains(&held), "{all:?}");
        }
        assert_eq!(add_replicas(&image, "t", 3), [], "they are on their way");
    }

    /// Returns five brokers, of which only the first `running` are unfenced, and a topic with one replica by default.
    fn awaiting_cluster(running: NodeId) -> MetadataImage {
        let mut image = cluster(&[&[1]]);
        for node in running + 1..=5 {
            fence(&mut image, node);
        }
        let mark = default_replicas_record(image.topic("t").unwrap().id, Some(1));
        apply(&mut image, vec![mark]);
        image
    }

    fn grow(image: &mut MetadataImage) -> usize {
        let records = add_default_replicas(image, "t", &ConfigValues::broker([("node.id", "1")]).unwrap().0);
        apply(image, records);
        replicas(image)[0].len()
    }

    #[test]
    fn a_topic_that_took_the_default_grows_to_three_replicas() {
        let mut image = awaiting_cluster(1);
        assert_eq!(grow(&mut image), 1);
        for (node, expected) in [(2, 2), (3, 3), (4, 3)] {
            unfence(&mut image, node);
            assert_eq!(grow(&mut image), expected);
        }
        assert!(topics_awaiting_replicas(&image).is_empty());
    }

    #[test]
    fn a_topic_keeps_waiting_while_the_broker_of_its_replica_is_not_registered() {
        let mut image = awaiting_cluster(5);
        let removal = crate::records::UnregisterBrokerRecord { broker_id: 1, ..Default::default() };
        apply(&mut image, vec![MetadataRecord::UnregisterBroker(removal)]);
        assert_eq!([grow(&mut image), grow(&mut image)], [1, 1]);
        assert_eq!(topics_awaiting_replicas(&image), ["t"]);
    }

    #[test]
    fn a_replication_factor_that_a_user_chose_later_is_kept() {
        let mut image = awaiting_cluster(5);
        let request =
            ReassignmentTarget { topic: "t".into(), partition: 0, target: Some(vec![1, 2]), may_change_factor: true };
        let records = reassign(&image, &request).unwrap();
        apply(&mut image, records);
        assert_eq!(grow(&mut image), 2);
        assert!(topics_awaiting_replicas(&image).is_empty());
    }

    #[test]
    fn fenced_brokers_get_no_new_replicas() {
        let mut image = cluster(&[&[1]]);
        for node in 3..=5 {
            fence(&mut image, node);
        }
        let records = add_replicas(&image, "t", 3);
        apply(&mut image, records);
        assert_eq!(replicas(&image)[0].len(), 2);
        unfence(&mut image, 4);
        let records = add_replicas(&image, "t", 3);
        apply(&mut image, records);
        let mut all = replicas(&image)[0].clone();
        all.sort_unstable();
        assert_eq!(all, [1, 2, 4]);
    }
}
