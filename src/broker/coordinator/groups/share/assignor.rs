//! The `simple` assignor for share groups. Normally every member is assigned every partition, so that no partition
//! waits for a member that is busy with a slow record.
//!
//! With very many partitions, each member is assigned a subset: every partition gets the same number of members, and
//! every member gets about the same number of partitions. Existing assignments are kept where possible. If members
//! subscribe to different topics, each topic is assigned separately.

use std::collections::{BTreeMap, BTreeSet};

use strandline_common::ids::{TopicIdPartition, Uuid};

use crate::groups::consumer::PartitionsByTopic;

/// Kafka's name for this assignor.
pub const NAME: &str = "simple";

/// The maximum number of partitions per member, unless more are needed to cover every partition.
const MAX_PARTITIONS_PER_MEMBER: usize = 100;

/// The assignor's input for one member.
#[derive(Debug, Clone, Default)]
pub struct ShareAssignorMember {
    /// The IDs of the subscribed topics.
    pub topics: BTreeSet<Uuid>,
    /// The member's previous target assignment.
    pub previous_assignment: PartitionsByTopic,
}

/// Assigns the given partitions to the members that subscribe to their topics.
pub fn assign(
    members: &BTreeMap<String, ShareAssignorMember>,
    partitions: &PartitionsByTopic,
) -> BTreeMap<String, PartitionsByTopic> {
    assign_up_to(MAX_PARTITIONS_PER_MEMBER, members, partitions)
}

/// Assigns the partitions to their subscribers. `max_per_member` limits how widely partitions are shared.
fn assign_up_to(
    max_per_member: usize,
    members: &BTreeMap<String, ShareAssignorMember>,
    partitions: &PartitionsByTopic,
) -> BTreeMap<String, PartitionsByTopic> {
    let mut assigned: BTreeMap<String, PartitionsByTopic> =
        members.keys().map(|id| (id.clone(), PartitionsByTopic::new())).collect();

    let mut topics = members.values().map(|member| &member.topics);
    let first = topics.next();
    let has_uniform_subscriptions = topics.all(|topics| Some(topics) == first);
    // A pool is a set of partitions that are balanced together. If subscriptions differ, each topic is its own pool.
    let pools: Vec<Vec<TopicIdPartition>> = if has_uniform_subscriptions {
        vec![flatten_partitions(partitions.iter())]
    } else {
        partitions.iter().map(|topic| flatten_partitions([topic].into_iter())).collect()
    };

    for mut pool in pools {
        pool.retain(|partition| members.values().any(|member| member.topics.contains(&partition.topic_id)));
        let Some(TopicIdPartition { topic_id: topic, .. }) = pool.first() else { continue };
        // All topics of a pool have the same subscribers.
        let readers: Vec<(&String, &ShareAssignorMember)> =
            members.iter().filter(|(_, member)| member.topics.contains(topic)).collect();
        for (id, TopicIdPartition { topic_id: topic, partition }) in assign_pool(max_per_member, &readers, &pool) {
            assigned.entry(id.clone()).or_default().entry(topic).or_default().insert(partition);
        }
    }
    assigned
}

fn flatten_partitions<'a>(topics: impl Iterator<Item = (&'a Uuid, &'a BTreeSet<i32>)>) -> Vec<TopicIdPartition> {
    topics
        .flat_map(|(topic, partitions)| {
            partitions.iter().map(|partition| TopicIdPartition { topic_id: *topic, partition: *partition })
        })
        .collect()
}

/// Spreads the partitions in `pool` evenly over `readers`, and returns pairs of member ID and partition. Several
/// members may share a partition.
fn assign_pool<'a>(
    max_per_member: usize,
    readers: &[(&'a String, &ShareAssignorMember)],
    pool: &[TopicIdPartition],
) -> Vec<(&'a String, TopicIdPartition)> {
    if readers.is_empty() || pool.is_empty() {
        return Vec::new();
    }

    // Share each partition as widely as `max_per_member` allows, and at least enough to give every member a partition.
    let members_per_partition =
        (readers.len() * max_per_member / pool.len()).min(readers.len()).max(readers.len().div_ceil(pool.len()));
    let slots = pool.len() * members_per_partition;
    let base_quota = slots / readers.len();
    let remainder = slots % readers.len();

    let mut member_counts: BTreeMap<TopicIdPartition, usize> = pool.iter().map(|partition| (*partition, 0)).collect();
    let mut held: Vec<BTreeSet<TopicIdPartition>> = vec![BTreeSet::new(); readers.len()];
    // Members keep their partitions up to their quota. The first `remainder` members to exceed it may keep one
    // extra.
    let mut extra_slots = remainder;
    for (held, (_, reader)) in held.iter_mut().zip(readers) {
        for partition in flatten_partitions(reader.previous_assignment.iter()) {
            let Some(count) = member_counts.get_mut(&partition).filter(|count| **count < members_per_partition) else {
                continue;
            };
            if held.len() >= base_quota && (held.len() > base_quota || extra_slots == 0) {
                continue;
            }
            if held.len() == base_quota {
                extra_slots -= 1;
            }
            held.insert(partition);
            *count += 1;
        }
    }

    for (partition, count) in &member_counts {
        for _ in *count..members_per_partition {
            // Pick the least loaded member that does not already have this partition.
            let next = held.iter_mut().filter(|held| !held.contains(partition)).min_by_key(|held| held.len());
            if let Some(held) = next {
                held.insert(*partition);
            }
        }
    }

    // The result may still be uneven, because a member cannot take the same partition twice. Move partitions to balance
    // it.
    let largest = |held: &[BTreeSet<TopicIdPartition>]| (0..held.len()).max_by_key(|index| held[*index].len());
    let smallest = |held: &[BTreeSet<TopicIdPartition>]| (0..held.len()).min_by_key(|index| held[*index].len());
    while let (Some(from), Some(to)) = (largest(&held), smallest(&held))
        && held[from].len() > held[to].len() + 1
        && let Some(partition) = held[from].difference(&held[to]).next().copied()
    {
        held[from].remove(&partition);
        held[to].insert(partition);
    }

    let mut pairs = Vec::new();
    for ((id, _), partitions) in readers.iter().zip(held) {
        pairs.extend(partitions.into_iter().map(|partition| (*id, partition)));
    }
    pairs
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TOPIC: Uuid = Uuid([1; 16]);

    fn readers(
        count: usize,
        previous_assignment: &BTreeMap<String, PartitionsByTopic>,
    ) -> BTreeMap<String, ShareAssignorMember> {
        let reader = |index: usize| {
            let id = format!("m{index:03}");
            let previous_assignment = previous_assignment.get(&id).cloned().unwrap_or_default();
            (id, ShareAssignorMember { topics: BTreeSet::from([TOPIC]), previous_assignment })
        };
        (0..count).map(reader).collect()
    }

    proptest! {
        #[test]
        fn partitions_and_members_are_spread_evenly(
            steps in proptest::collection::vec((1..30_usize, 1..20_i32, 0..20_usize), 1..6),
        ) {
            let mut owned = BTreeMap::new();
            for (members, partitions, max_per_member) in steps {
                let pool = BTreeMap::from([(TOPIC, (0..partitions).collect::<BTreeSet<i32>>())]);
                let assigned = assign_up_to(max_per_member, &readers(members, &owned), &pool);
                let sizes: Vec<usize> =
                    assigned.values().map(|topics| topics.get(&TOPIC).map_or(0, BTreeSet::len)).collect();
                let count = pool[&TOPIC].len();
                let each = members.div_ceil(count).max(members.min(members * max_per_member / count));
                prop_assert!(sizes.iter().max().unwrap() - sizes.iter().min().unwrap() <= 1, "{:?}", sizes);
                for partition in 0..partitions {
                    let users = assigned.values().filter(|topics| topics[&TOPIC].contains(&partition)).count();
                    prop_assert_eq!(users, each);
                }
                owned = assigned;
            }
        }
    }

    #[test]
    fn members_keep_their_partitions_and_read_only_their_topics() {
        let other = Uuid([2; 16]);
        let pool = BTreeMap::from([(TOPIC, BTreeSet::from([0, 1, 2, 3])), (other, BTreeSet::from([0]))]);
        let mut members = readers(2, &BTreeMap::new());
        let before = assign_up_to(2, &members, &pool);
        assert!(before.values().all(|topics| !topics.contains_key(&other)));
        for (id, member) in &mut members {
            member.previous_assignment = before[id].clone();
        }
        members.insert(
            "m002".to_owned(),
            ShareAssignorMember { topics: BTreeSet::from([other]), previous_assignment: PartitionsByTopic::new() },
        );
        let after = assign_up_to(2, &members, &pool);
        assert_eq!((&after["m000"], &after["m001"]), (&before["m000"], &before["m001"]));
        assert_eq!(after["m002"], BTreeMap::from([(other, BTreeSet::from([0]))]));
    }
}
