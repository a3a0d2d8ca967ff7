//! The server-side assignors. Both assign every partition to exactly one subscriber, and neither is rack-aware.
//!
//! - `range` gives each topic's subscribers contiguous partition ranges, in member order, and ignores the previous
//!   assignment. Topics with the same partition count and the same subscribers are assigned identically.
//! - `uniform` is sticky: members keep their partitions, and each unassigned partition goes to the least loaded member.
//!   Partitions then move from the most loaded to the least loaded member until their counts differ by at most one.

use std::collections::{BTreeMap, BTreeSet};

use strandline_common::ids::Uuid;

use super::PartitionsByTopic;

/// The maximum number of balancing passes in `uniform`. Several passes may be needed if members subscribe to different
/// topics.
const ROUNDS: usize = 16;

/// A server-side partition assignor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerSideAssignor {
    /// `uniform`
    Uniform,
    /// `range`
    Range,
}

/// An assignor's input for one member.
#[derive(Debug, Clone, Default)]
pub struct ConsumerAssignorMember {
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The IDs of the subscribed topics.
    pub topics: BTreeSet<Uuid>,
    /// The member's previous target assignment.
    pub previous_assignment: PartitionsByTopic,
}

impl ServerSideAssignor {
    /// Returns the assignor with this name.
    pub fn named(name: &str) -> Option<ServerSideAssignor> {
        match name {
            "uniform" => Some(ServerSideAssignor::Uniform),
            "range" => Some(ServerSideAssignor::Range),
            _ => None,
        }
    }

    /// Returns the assignor's name.
    pub fn name(self) -> &'static str {
        match self {
            ServerSideAssignor::Uniform => "uniform",
            ServerSideAssignor::Range => "range",
        }
    }

    /// Assigns all partitions to members. `topics` maps each topic ID to its partition count.
    pub fn assign(
        self,
        members: &BTreeMap<String, ConsumerAssignorMember>,
        topics: &BTreeMap<Uuid, i32>,
    ) -> BTreeMap<String, PartitionsByTopic> {
        match self {
            ServerSideAssignor::Range => range(members, topics),
            ServerSideAssignor::Uniform => uniform(members, topics),
        }
    }
}

/// Divides each topic into consecutive partition ranges, one per subscriber.
fn range(
    members: &BTreeMap<String, ConsumerAssignorMember>,
    topics: &BTreeMap<Uuid, i32>,
) -> BTreeMap<String, PartitionsByTopic> {
    let mut assigned: BTreeMap<String, PartitionsByTopic> =
        members.keys().map(|id| (id.clone(), PartitionsByTopic::new())).collect();

    let mut order: Vec<(&String, &ConsumerAssignorMember)> = members.iter().collect();
    // Static members sort first, so that their partitions do not depend on member IDs, which change on every restart.
    order.sort_by_key(|(id, member)| (member.instance_id.is_none(), member.instance_id.clone(), (*id).clone()));

    for (topic, count) in topics {
        let subscribers: Vec<&String> =
            order.iter().filter(|(_, member)| member.topics.contains(topic)).map(|(id, _)| *id).collect();
        let Ok(subscriber_count) = i32::try_from(subscribers.len()) else { continue };
        if subscriber_count == 0 {
            continue;
        }

        let per_member = count / subscriber_count;
        let remainder = count % subscriber_count;
        let mut start = 0;
        for (index, id) in (0..).zip(subscribers) {
            let end = start + per_member + i32::from(index < remainder);
            if end > start
                && let Some(partitions) = assigned.get_mut(id)
            {
                partitions.insert(*topic, (start..end).collect());
            }
            start = end;
        }
    }
    assigned
}

/// An assignment under construction, with each member's partition count.
struct MembersByPartitionCount<'a> {
    assigned: BTreeMap<&'a str, PartitionsByTopic>,
    partition_counts: BTreeMap<&'a str, usize>,
}

impl<'a> MembersByPartitionCount<'a> {
    fn load(&self, member: &str) -> usize {
        self.partition_counts.get(member).copied().unwrap_or(0)
    }

    fn add_partition(&mut self, member: &'a str, topic: Uuid, partition: i32) {
        self.assigned.entry(member).or_default().entry(topic).or_default().insert(partition);
        *self.partition_counts.entry(member).or_default() += 1;
    }

    /// Removes one partition of `topic` from a member's assignment.
    fn take_partition(&mut self, member: &'a str, topic: Uuid) -> Option<i32> {
        let topics = self.assigned.get_mut(member)?;
        let partition = topics.get_mut(&topic)?.pop_last()?;
        topics.retain(|_, partitions| !partitions.is_empty());
        *self.partition_counts.entry(member).or_default() -= 1;
        Some(partition)
    }

    fn owns_partition_of(&self, member: &str, topic: Uuid) -> bool {
        self.assigned.get(member).is_some_and(|topics| topics.contains_key(&topic))
    }
}

/// Balances the members' partition counts, starting from the previous assignment to limit partition movement.
fn uniform(
    members: &BTreeMap<String, ConsumerAssignorMember>,
    topics: &BTreeMap<Uuid, i32>,
) -> BTreeMap<String, PartitionsByTopic> {
    let mut loads = MembersByPartitionCount {
        assigned: members.keys().map(|id| (id.as_str(), PartitionsByTopic::new())).collect(),
        partition_counts: members.keys().map(|id| (id.as_str(), 0)).collect(),
    };

    let mut unassigned: BTreeMap<Uuid, BTreeSet<i32>> =
        topics.iter().map(|(id, count)| (*id, (0..*count).collect())).collect();
    for (id, member) in members {
        for (topic, partitions) in member.previous_assignment.iter().filter(|(topic, _)| member.topics.contains(topic))
        {
            for partition in partitions {
                // Two members cannot keep the same partition.
                if unassigned.get_mut(topic).is_some_and(|unassigned| unassigned.remove(partition)) {
                    loads.add_partition(id, *topic, *partition);
                }
            }
        }
    }

    let subscribers = |topic: &Uuid| -> Vec<&str> {
        members.iter().filter(|(_, member)| member.topics.contains(topic)).map(|(id, _)| id.as_str()).collect()
    };
    let mut order: Vec<(Uuid, Vec<&str>)> = topics.keys().map(|topic| (*topic, subscribers(topic))).collect();
    order.retain(|(_, subscribers)| !subscribers.is_empty());
    // Assign topics with many partitions per subscriber first, so that the smaller topics can even out the imbalance.
    order.sort_by_key(|(topic, subscribers)| {
        let count = usize::try_from(topics[topic]).unwrap_or(0);
        std::cmp::Reverse(count * members.len() / subscribers.len())
    });

    for (topic, subscribers) in &order {
        for partition in unassigned.remove(topic).unwrap_or_default() {
            if let Some(member) = subscribers.iter().copied().min_by_key(|id| loads.load(id)) {
                loads.add_partition(member, *topic, partition);
            }
        }
    }

    // Balancing one topic changes the loads that the other topics see, so repeat until nothing moves.
    for _ in 0..ROUNDS {
        let mut has_moved = false;
        for (topic, subscribers) in &order {
            has_moved |= balance_topic(&mut loads, *topic, subscribers);
        }
        if !has_moved {
            break;
        }
    }

    loads.assigned.into_iter().map(|(id, partitions)| (id.to_owned(), partitions)).collect()
}

/// Moves partitions of `topic` from its most loaded subscribers to its least loaded ones, until their loads differ by
/// at most one. Returns whether any partition moved.
fn balance_topic<'a>(loads: &mut MembersByPartitionCount<'a>, topic: Uuid, subscribers: &[&'a str]) -> bool {
    let mut has_moved = false;
    loop {
        let least_loaded = subscribers.iter().copied().min_by_key(|id| loads.load(id));
        let owners = subscribers.iter().copied().filter(|id| loads.owns_partition_of(id, topic));
        let most_loaded = owners.max_by_key(|id| loads.load(id));
        let (Some(least_loaded), Some(most_loaded)) = (least_loaded, most_loaded) else { break };
        if loads.load(most_loaded) <= loads.load(least_loaded) + 1 {
            break;
        }

        let Some(partition) = loads.take_partition(most_loaded, topic) else { break };
        loads.add_partition(least_loaded, topic, partition);
        has_moved = true;
    }
    has_moved
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const A: Uuid = Uuid([1; 16]);
    const B: Uuid = Uuid([2; 16]);

    fn member(topics: &[Uuid]) -> ConsumerAssignorMember {
        ConsumerAssignorMember { topics: topics.iter().copied().collect(), ..ConsumerAssignorMember::default() }
    }

    fn named(members: &[(&str, ConsumerAssignorMember)]) -> BTreeMap<String, ConsumerAssignorMember> {
        members.iter().map(|(id, member)| ((*id).to_owned(), member.clone())).collect()
    }

    fn count(partitions: &PartitionsByTopic) -> usize {
        partitions.values().map(BTreeSet::len).sum()
    }

    #[test]
    fn range_assigns_contiguous_partitions_with_static_members_first() {
        let static_member = ConsumerAssignorMember { instance_id: Some("i".to_owned()), ..member(&[A, B]) };
        let members = named(&[("a", member(&[A, B])), ("z", static_member)]);
        let assigned = ServerSideAssignor::Range.assign(&members, &BTreeMap::from([(A, 3), (B, 3)]));
        let expected = |run: &[i32]| BTreeMap::from([A, B].map(|topic| (topic, run.iter().copied().collect())));
        assert_eq!(assigned["z"], expected(&[0, 1]));
        assert_eq!(assigned["a"], expected(&[2]));
    }

    #[test]
    fn uniform_moves_only_the_partitions_a_new_member_needs() {
        let mut members = named(&[("a", member(&[A])), ("b", member(&[A]))]);
        let topics = BTreeMap::from([(A, 6)]);
        let before = ServerSideAssignor::Uniform.assign(&members, &topics);
        for (id, owned) in &before {
            members.get_mut(id).unwrap().previous_assignment = owned.clone();
        }
        members.insert("c".to_owned(), member(&[A]));
        let after = ServerSideAssignor::Uniform.assign(&members, &topics);
        assert!(after.values().all(|partitions| count(partitions) == 2));
        for id in ["a", "b"] {
            assert!(after[id][&A].is_subset(&before[id][&A]), "{id} got a partition that it did not have");
        }
    }

    proptest! {
        #[test]
        fn assignors_assign_each_partition_once_and_uniform_is_balanced(
            sizes in prop::collection::vec(0..20i32, 1..4),
            subscriptions in prop::collection::vec(any::<u8>(), 1..7),
            uniform in any::<bool>(),
            alike in any::<bool>(),
        ) {
            let topics: BTreeMap<Uuid, i32> = (1..).map(|id| Uuid([id; 16])).zip(sizes).collect();
            let members: BTreeMap<String, ConsumerAssignorMember> = subscriptions.iter().enumerate().map(|(index, bits)| {
                let chosen = topics.keys().enumerate().filter(|(at, _)| alike || bits >> at & 1 == 1);
                (index.to_string(), member(&chosen.map(|(_, id)| *id).collect::<Vec<_>>()))
            }).collect();
            let assignor = if uniform { ServerSideAssignor::Uniform } else { ServerSideAssignor::Range };
            let assigned = assignor.assign(&members, &topics);
            for (topic, size) in &topics {
                let owners = assigned.iter().filter_map(|(id, partitions)| Some((id, partitions.get(topic)?)));
                let mut seen = BTreeSet::new();
                for (id, partitions) in owners {
                    prop_assert!(members[id].topics.contains(topic));
                    for partition in partitions {
                        prop_assert!(seen.insert(*partition), "{} has two owners", partition);
                    }
                }
                let has_subscriber = members.values().any(|member| member.topics.contains(topic));
                prop_assert_eq!(seen.len(), if has_subscriber { *size as usize } else { 0 });
            }
            if uniform && alike {
                let counts: Vec<usize> = assigned.values().map(count).collect();
                let most = counts.iter().max().unwrap();
                let fewest = counts.iter().min().unwrap();
                prop_assert!(most - fewest <= 1, "{:?}", counts);
            }
        }
    }
}
