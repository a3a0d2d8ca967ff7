//! Adds replicas to a topic that was created when there were too few brokers.

use std::collections::BTreeMap;

use strandline_common::ids::NodeId;

use super::reassign::{ReassignmentTarget, reassign};
use crate::image::{BrokerImage, MetadataImage, PartitionImage};
use crate::records::MetadataRecord;

/// Adds replicas to each partition of `topic` until it has `factor` replicas or no suitable broker is left.
///
/// New replicas go to racks that the partition does not use yet, then to the brokers with the fewest replicas of the
/// topic. Preferred leaders are spread too, because a topic created on a single broker has all its leaders there.
pub fn add_replicas(image: &MetadataImage, topic: &str, factor: usize) -> Vec<MetadataRecord> {
    let Some(topic_image) = image.topic(topic) else { return Vec::new() };
    let brokers: Vec<&BrokerImage> =
        image.brokers().filter(|broker| broker.is_active() && !image.is_cordoned(broker.id)).collect();

    // Replicas that a reassignment removes do not count.
    let kept_replicas = |partition: &PartitionImage| -> Vec<NodeId> {
        partition.replicas.iter().copied().filter(|node| !partition.removing.contains(node)).collect()
    };

    let mut replica_counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for node in topic_image.partitions.iter().flat_map(kept_replicas) {
        *replica_counts.entry(node).or_default() += 1;
    }

    let mut leader_counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    let mut records = Vec::new();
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
                topic: topic.to_owned(),
                partition: index,
                target: Some(target.clone()),
                may_change_factor: true,
            };
            // This is rejected only if a broker or partition does not exist.
            records.extend(reassign(image, &request).unwrap_or_default());
        }

        if let Some(first) = target.first() {
            *leader_counts.entry(*first).or_default() += 1;
        }
    }
    records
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
