//! Assignors: how the group leader distributes the partitions among the members.
//!
//! | name | assignment | protocol |
//! |---|---|---|
//! | `range` | consecutive partitions of each topic; the first members get the remainder | eager |
//! | `roundrobin` | all partitions in turn | eager |
//! | `sticky` | balanced, with as few moves as possible | eager |
//! | `cooperative-sticky` | as `sticky`; moves take two rebalances: revoke, then assign | cooperative |

use std::collections::{BTreeMap, BTreeSet, HashMap};

use strandline_common::ids::TopicPartition;

use crate::{ClientError, Result};

/// An assignment strategy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum PartitionAssignor {
    /// `range`
    Range,
    /// `roundrobin`
    RoundRobin,
    /// `sticky`
    Sticky,
    /// `cooperative-sticky`
    CooperativeSticky,
}

/// A member, as the group leader sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AssignorMember {
    /// The member id.
    pub id: String,
    /// `group.instance.id`
    pub instance_id: Option<String>,
    /// The topics that the member subscribes to.
    pub topics: BTreeSet<String>,
    /// The partitions that the member owned when it joined.
    pub owned: Vec<TopicPartition>,
    /// The generation in which `owned` was assigned; -1 if the member did not report one.
    pub generation: i32,
    /// For `sticky`: the partitions that the member revoked before joining.
    pub previous_assignment: PreviousAssignment,
}

/// The partitions that an eager member revoked before a rebalance.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PreviousAssignment {
    /// The revoked partitions.
    pub partitions: Vec<TopicPartition>,
    /// The generation that assigned them.
    pub generation: i32,
}

impl PreviousAssignment {
    /// The value for a member that has revoked nothing.
    pub const NONE: PreviousAssignment = PreviousAssignment { partitions: Vec::new(), generation: -1 };
}

/// Assigned partitions by member id.
pub type MemberAssignments = HashMap<String, Vec<TopicPartition>>;

impl PartitionAssignor {
    /// All assignors.
    pub const ALL: [PartitionAssignor; 4] = [
        PartitionAssignor::Range,
        PartitionAssignor::RoundRobin,
        PartitionAssignor::Sticky,
        PartitionAssignor::CooperativeSticky,
    ];

    /// Returns the assignor's name in the Kafka protocol.
    pub fn name(self) -> &'static str {
        match self {
            PartitionAssignor::Range => "range",
            PartitionAssignor::RoundRobin => "roundrobin",
            PartitionAssignor::Sticky => "sticky",
            PartitionAssignor::CooperativeSticky => "cooperative-sticky",
        }
    }

    /// Returns the assignor with this name.
    pub fn from_name(name: &str) -> Option<PartitionAssignor> {
        PartitionAssignor::ALL.into_iter().find(|assignor| assignor.name() == name)
    }

    /// Parses the assignor names in `partition.assignment.strategy`.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a name that is unknown or listed twice, and for an empty list.
    pub(crate) fn from_names(names: &[String]) -> Result<Vec<PartitionAssignor>> {
        let mut assignors = Vec::with_capacity(names.len());
        for name in names {
            let assignor = PartitionAssignor::from_name(name).ok_or_else(|| {
                let names = PartitionAssignor::ALL.map(PartitionAssignor::name).join(", ");
                ClientError::invalid(format!("partition.assignment.strategy has {name:?}: each must be one of {names}"))
            })?;
            if assignors.contains(&assignor) {
                return Err(ClientError::invalid(format!("partition.assignment.strategy has {name} twice")));
            }
            assignors.push(assignor);
        }

        if assignors.is_empty() {
            return Err(ClientError::invalid("partition.assignment.strategy is empty: it must name at least one"));
        }
        Ok(assignors)
    }

    /// Returns whether members keep their partitions during a rebalance.
    pub fn is_cooperative(self) -> bool {
        self == PartitionAssignor::CooperativeSticky
    }

    /// Assigns the partitions of `topics` (topic name to partition count) to the members that subscribe to them. The
    /// result contains an entry for every member.
    pub fn assign(self, members: &[AssignorMember], topics: &BTreeMap<String, usize>) -> MemberAssignments {
        let mut assignments: MemberAssignments = members.iter().map(|member| (member.id.clone(), Vec::new())).collect();
        // Static members come first, sorted by instance id, so that they get the same partitions after a restart. Among
        // the others, members with fewer topics come first, because they cannot get partitions of other topics.
        let mut sorted: Vec<&AssignorMember> = members.iter().collect();
        sorted.sort_by_key(|member| {
            (member.instance_id.is_none(), member.instance_id.clone(), member.topics.len(), member.id.clone())
        });

        match self {
            PartitionAssignor::Range => range(&sorted, topics, &mut assignments),
            PartitionAssignor::RoundRobin => round_robin(&sorted, topics, &mut assignments),
            PartitionAssignor::Sticky => sticky(&sorted, topics, &mut assignments),
            PartitionAssignor::CooperativeSticky => {
                sticky(&sorted, topics, &mut assignments);
                withhold_unrevoked(&sorted, &mut assignments);
            }
        }
        assignments
    }
}

fn add_to_assignment(shares: &mut MemberAssignments, member: &AssignorMember, partition: TopicPartition) {
    shares.entry(member.id.clone()).or_default().push(partition);
}

/// Gives each subscriber a consecutive range of each topic's partitions. The first subscribers get any remainder.
fn range(members: &[&AssignorMember], topics: &BTreeMap<String, usize>, assignments: &mut MemberAssignments) {
    for (topic, count) in topics {
        let subscribers: Vec<_> = members.iter().filter(|member| member.topics.contains(topic)).collect();
        if subscribers.is_empty() {
            continue;
        }

        let per_member = count / subscribers.len();
        let remainder = count % subscribers.len();
        let mut next_partition = 0;
        for (index, member) in subscribers.iter().enumerate() {
            for _ in 0..per_member + usize::from(index < remainder) {
                add_to_assignment(assignments, member, TopicPartition::new(topic.as_str(), next_partition));
                next_partition += 1;
            }
        }
    }
}

fn all_partitions(topics: &BTreeMap<String, usize>) -> impl Iterator<Item = TopicPartition> + '_ {
    topics.iter().flat_map(|(topic, count)| (0..*count).map(|index| TopicPartition::new(topic.as_str(), index as i32)))
}

fn round_robin(members: &[&AssignorMember], topics: &BTreeMap<String, usize>, shares: &mut MemberAssignments) {
    let mut turn = 0;
    for partition in all_partitions(topics) {
        let next = (0..members.len()).find(|step| {
            let member = members[(turn + step) % members.len()];
            member.topics.contains(&partition.topic)
        });
        if let Some(step) = next {
            turn += step;
            add_to_assignment(shares, members[turn % members.len()], partition);
            turn += 1;
        }
    }
}

/// Returns the index of the member that owns each partition. If two members claim a partition, the later generation
/// wins; on a tie, the partition has no owner.
fn partition_owners<'a>(members: &[&'a AssignorMember]) -> HashMap<&'a TopicPartition, Option<usize>> {
    let mut owners: HashMap<&TopicPartition, (i32, Option<usize>)> = HashMap::new();
    for (index, member) in members.iter().enumerate() {
        let owned = member.owned.iter().map(|partition| (partition, member.generation));
        let previous = &member.previous_assignment;
        let previously_owned = previous.partitions.iter().map(|partition| (partition, previous.generation));
        for (partition, generation) in owned.chain(previously_owned) {
            let (owner_generation, owner) = owners.entry(partition).or_insert((generation, Some(index)));
            if *owner == Some(index) {
                continue;
            }
            match generation.cmp(owner_generation) {
                std::cmp::Ordering::Greater => {
                    *owner_generation = generation;
                    *owner = Some(index);
                }
                std::cmp::Ordering::Equal => *owner = None,
                std::cmp::Ordering::Less => {}
            }
        }
    }

    owners.into_iter().map(|(partition, (_, owner))| (partition, owner)).collect()
}

/// Keeps partitions with their current owners, gives the rest to the least loaded subscribers, and then rebalances.
fn sticky(members: &[&AssignorMember], topics: &BTreeMap<String, usize>, assignments: &mut MemberAssignments) {
    let owners = partition_owners(members);
    let is_subscribed = |member: usize, partition: &TopicPartition| members[member].topics.contains(&partition.topic);

    let mut loads: Vec<Vec<TopicPartition>> = vec![Vec::new(); members.len()];
    let mut unassigned = Vec::new();
    for partition in all_partitions(topics) {
        match owners.get(&partition).copied().flatten().filter(|owner| is_subscribed(*owner, &partition)) {
            Some(owner) => loads[owner].push(partition),
            None => unassigned.push(partition),
        }
    }

    for partition in unassigned {
        let least_loaded = (0..members.len())
            .filter(|member| is_subscribed(*member, &partition))
            .min_by_key(|member| loads[*member].len());
        if let Some(member) = least_loaded {
            loads[member].push(partition);
        }
    }

    // Move one partition at a time from more loaded to less loaded members until the balance stops improving.
    while let Some(BalancingMove { from, index, to }) = find_balancing_move(members, &loads) {
        let partition = loads[from].remove(index);
        loads[to].push(partition);
    }

    for (member, mut load) in members.iter().zip(loads) {
        load.sort();
        assignments.insert(member.id.clone(), load);
    }
}

/// A move of one partition between two members.
struct BalancingMove {
    from: usize,
    /// The partition's index in the load of `from`.
    index: usize,
    to: usize,
}

/// Finds a move that improves the balance.
fn find_balancing_move(members: &[&AssignorMember], loads: &[Vec<TopicPartition>]) -> Option<BalancingMove> {
    let mut most_loaded_first: Vec<usize> = (0..members.len()).collect();
    most_loaded_first.sort_by_key(|member| std::cmp::Reverse(loads[*member].len()));

    for from in most_loaded_first {
        // The last partitions move first, because they were added last.
        for (index, partition) in loads[from].iter().enumerate().rev() {
            let subscribers = (0..members.len()).filter(|member| members[*member].topics.contains(&partition.topic));
            if let Some(to) = subscribers.min_by_key(|member| loads[*member].len())
                && loads[to].len() + 1 < loads[from].len()
            {
                return Some(BalancingMove { from, index, to });
            }
        }
    }
    None
}

/// Removes partitions that another member still owns: they are assigned after that member has revoked them.
fn withhold_unrevoked(members: &[&AssignorMember], shares: &mut MemberAssignments) {
    let owners = partition_owners(members);
    for (index, member) in members.iter().enumerate() {
        if let Some(share) = shares.get_mut(&member.id) {
            share.retain(|partition| owners.get(partition).copied().flatten().is_none_or(|owner| owner == index));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn member(id: &str, topics: &[&str], owned: &[(&str, i32)]) -> AssignorMember {
        AssignorMember {
            id: id.to_owned(),
            topics: topics.iter().map(ToString::to_string).collect(),
            owned: owned.iter().map(|(topic, index)| TopicPartition::new(*topic, *index)).collect(),
            ..AssignorMember::default()
        }
    }

    fn topics(counts: &[(&str, usize)]) -> BTreeMap<String, usize> {
        counts.iter().map(|(topic, count)| (topic.to_string(), *count)).collect()
    }

    fn text(shares: &MemberAssignments, id: &str) -> String {
        shares[id].iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn range_assigns_consecutive_partitions_of_each_topic() {
        let members = [member("b", &["t", "u"], &[]), member("a", &["t", "u"], &[])];
        let shares = PartitionAssignor::Range.assign(&members, &topics(&[("t", 3), ("u", 3)]));
        assert_eq!(text(&shares, "a"), "t-0 t-1 u-0 u-1");
        assert_eq!(text(&shares, "b"), "t-2 u-2");
    }

    #[test]
    fn range_puts_static_members_first() {
        let named = AssignorMember { instance_id: Some("z".to_owned()), ..member("z-1", &["t"], &[]) };
        let shares = PartitionAssignor::Range.assign(&[member("a", &["t"], &[]), named], &topics(&[("t", 3)]));
        assert_eq!(text(&shares, "z-1"), "t-0 t-1");
    }

    #[test]
    fn range_prefers_members_that_subscribe_to_fewer_topics() {
        let members = [member("a", &["t", "u"], &[]), member("b", &["t"], &[])];
        let shares = PartitionAssignor::Range.assign(&members, &topics(&[("t", 1), ("u", 1)]));
        assert_eq!((text(&shares, "a"), text(&shares, "b")), ("u-0".to_owned(), "t-0".to_owned()));
    }

    #[test]
    fn round_robin_continues_across_topics() {
        let members = [member("a", &["t", "u"], &[]), member("b", &["t", "u"], &[])];
        let shares = PartitionAssignor::RoundRobin.assign(&members, &topics(&[("t", 3), ("u", 3)]));
        assert_eq!(text(&shares, "a"), "t-0 t-2 u-1");
        let members = [member("a", &["t"], &[]), member("b", &["t", "u"], &[]), member("c", &["t", "u", "v"], &[])];
        let shares = PartitionAssignor::RoundRobin.assign(&members, &topics(&[("t", 1), ("u", 2), ("v", 3)]));
        assert_eq!(text(&shares, "a"), "t-0");
        assert_eq!(text(&shares, "b"), "u-0");
        assert_eq!(text(&shares, "c"), "u-1 v-0 v-1 v-2");
    }

    #[test]
    fn sticky_minimizes_partition_moves() {
        let members = [member("a", &["t"], &[("t", 0), ("t", 1), ("t", 2), ("t", 3)]), member("b", &["t"], &[])];
        let shares = PartitionAssignor::Sticky.assign(&members, &topics(&[("t", 4)]));
        assert_eq!(text(&shares, "a"), "t-0 t-1");
        assert_eq!(text(&shares, "b"), "t-2 t-3");
    }

    #[test]
    fn sticky_restores_partitions_revoked_before_rebalance() {
        let before = |indexes: &[i32]| PreviousAssignment {
            partitions: indexes.iter().map(|index| TopicPartition::new("t", *index)).collect(),
            generation: 4,
        };
        let members = [
            AssignorMember { previous_assignment: before(&[1, 2]), ..member("a", &["t"], &[]) },
            AssignorMember { previous_assignment: before(&[0, 3]), ..member("b", &["t"], &[]) },
        ];
        let shares = PartitionAssignor::Sticky.assign(&members, &topics(&[("t", 4)]));
        assert_eq!((text(&shares, "a").as_str(), text(&shares, "b").as_str()), ("t-1 t-2", "t-0 t-3"));
    }

    #[test]
    fn cooperative_sticky_assigns_a_moving_partition_after_its_revocation() {
        let members = [member("a", &["t"], &[("t", 0), ("t", 1), ("t", 2), ("t", 3)]), member("b", &["t"], &[])];
        let shares = PartitionAssignor::CooperativeSticky.assign(&members, &topics(&[("t", 4)]));
        assert_eq!((text(&shares, "a").as_str(), text(&shares, "b").as_str()), ("t-0 t-1", ""));
        let members = [member("a", &["t"], &[("t", 0), ("t", 1)]), member("b", &["t"], &[])];
        let shares = PartitionAssignor::CooperativeSticky.assign(&members, &topics(&[("t", 4)]));
        assert_eq!(text(&shares, "b"), "t-2 t-3");
    }

    #[test]
    fn the_owner_with_the_later_generation_keeps_a_partition() {
        let old = AssignorMember { generation: 1, ..member("a", &["t"], &[("t", 0)]) };
        let new = AssignorMember { generation: 2, ..member("b", &["t"], &[("t", 0)]) };
        let shares = PartitionAssignor::Sticky.assign(&[old, new], &topics(&[("t", 2)]));
        assert_eq!((text(&shares, "a").as_str(), text(&shares, "b").as_str()), ("t-1", "t-0"));
    }

    proptest! {
        #[test]
        fn assignment_is_exclusive_subscribed_and_balanced(
            subscriptions in proptest::collection::vec(0u8..8, 1..6),
            counts in proptest::collection::vec(0usize..7, 3),
            owned in proptest::collection::vec((0usize..6, 0usize..3, 0i32..7), 0..20),
        ) {
            let names = ["t", "u", "v"];
            let topics: BTreeMap<String, usize> =
                names.iter().zip(&counts).map(|(name, count)| (name.to_string(), *count)).collect();
            let mut members: Vec<AssignorMember> = subscriptions
                .iter()
                .enumerate()
                .map(|(index, bits)| {
                    let own: Vec<_> = (0..3).filter(|bit| bits & (1 << bit) != 0).map(|bit| names[bit]).collect();
                    member(&format!("m{index}"), &own, &[])
                })
                .collect();
            for (who, topic, index) in owned {
                let at = who % members.len();
                members[at].owned.push(TopicPartition::new(names[topic], index));
            }
            for assignor in PartitionAssignor::ALL {
                let shares = assignor.assign(&members, &topics);
                let mut seen = BTreeSet::new();
                for member in &members {
                    for partition in &shares[&member.id] {
                        prop_assert!(member.topics.contains(&partition.topic));
                        prop_assert!((partition.partition as usize) < topics[&partition.topic]);
                        prop_assert!(seen.insert(partition.clone()), "{partition} twice");
                    }
                }
                if assignor != PartitionAssignor::CooperativeSticky {
                    let wanted = all_partitions(&topics)
                        .filter(|partition| members.iter().any(|m| m.topics.contains(&partition.topic)));
                    prop_assert_eq!(seen.len(), wanted.count());
                }
                let alike = members.iter().all(|member| member.topics == members[0].topics);
                if alike && matches!(assignor, PartitionAssignor::Sticky | PartitionAssignor::RoundRobin) {
                    let loads: Vec<_> = shares.values().map(Vec::len).collect();
                    prop_assert!(loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1);
                }
            }
        }
    }
}
