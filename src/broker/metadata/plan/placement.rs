//! Replica placement for new partitions, spread evenly across brokers and racks.
//!
//! The rules follow Kafka's `AdminUtils`. Brokers are listed with their racks interleaved, and leaders are assigned
//! round-robin from that list. Followers are the brokers after the leader, shifted by one more position on each pass
//! over the list, so that a leader does not always get the same followers. A broker whose rack already has a replica of
//! the partition is skipped until every rack has one.
//!
//! The result is deterministic, because the caller supplies the start position in the list.

use std::collections::BTreeMap;

use strandline_common::ids::NodeId;

/// A broker that may receive replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Candidate<'a> {
    pub(super) id: NodeId,
    pub(super) rack: Option<&'a str>,
}

/// Returns `factor` replicas, leader first, for each of `count` partitions. `factor` must not exceed the number of
/// `brokers`.
pub(super) fn place(brokers: &[Candidate<'_>], start: usize, count: usize, factor: usize) -> Vec<Vec<NodeId>> {
    let brokers = interleave_racks(brokers);
    let mut racks: Vec<Option<&str>> = brokers.iter().map(|broker| broker.rack).collect();
    racks.sort_unstable();
    racks.dedup();
    (start..start + count).map(|turn| replicas(&brokers, racks.len(), turn, factor)).collect()
}

/// Chooses `factor` replicas for the partition at position `turn` in the round-robin order, leader first. The followers
/// shift with each pass over the brokers, so that a failed leader's load is spread out.
fn replicas(brokers: &[Candidate<'_>], racks: usize, turn: usize, factor: usize) -> Vec<NodeId> {
    let broker_count = brokers.len();
    let first = turn % brokers.len();
    let round = turn / brokers.len();
    let mut chosen = vec![brokers[first]];

    // The first pass picks one broker from each other rack, and the second pass fills the remaining slots.
    let followers = (0..2 * broker_count).map(|step| match broker_count {
        1 => brokers[first],
        _ => brokers[(first + 1 + (round + step) % (broker_count - 1)) % broker_count],
    });
    for follower in followers {
        if chosen.len() >= factor {
            break;
        }
        let same_broker = chosen.iter().any(|replica| replica.id == follower.id);
        let same_rack = chosen.iter().any(|replica| replica.rack == follower.rack);
        if !same_broker && (!same_rack || chosen.len() >= racks) {
            chosen.push(follower);
        }
    }

    chosen.into_iter().map(|replica| replica.id).collect()
}

/// Returns the brokers with their racks interleaved, in ID order within each rack.
fn interleave_racks<'a>(brokers: &[Candidate<'a>]) -> Vec<Candidate<'a>> {
    let mut racks: BTreeMap<Option<&str>, Vec<Candidate<'a>>> = BTreeMap::new();
    for broker in brokers {
        racks.entry(broker.rack).or_default().push(*broker);
    }
    racks.values_mut().for_each(|rack| rack.sort_unstable());
    let longest = racks.values().map(Vec::len).max().unwrap_or(0);
    (0..longest).flat_map(|at| racks.values().filter_map(move |rack| rack.get(at).copied())).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const RACKS: [&str; 4] = ["a", "b", "c", "d"];

    #[test]
    fn leaders_rotate_and_followers_shift_with_each_round() {
        let brokers = [(1, None), (2, None), (3, None)].map(|(id, rack)| Candidate { id, rack });
        let placed = place(&brokers, 0, 6, 2);
        assert_eq!(placed, [[1, 2], [2, 3], [3, 1], [1, 3], [2, 1], [3, 2]]);
        assert_eq!(place(&brokers, 2, 2, 1), [[3], [1]], "new partitions go on where the others ended");
    }

    #[test]
    fn a_partition_has_a_replica_in_each_rack() {
        let brokers =
            [(1, Some("a")), (2, Some("a")), (3, Some("a")), (4, Some("b"))].map(|(id, rack)| Candidate { id, rack });
        let placed = place(&brokers, 0, 4, 2);
        assert!(placed.iter().all(|replicas| replicas.contains(&4)), "{placed:?}");
    }

    proptest! {
        #[test]
        fn replicas_are_spread_over_brokers_and_racks(
            racks in prop::collection::vec(prop::option::of(0..4usize), 1..12), start in 0..50usize, count in 0..60usize,
            factor in 1..6usize,
        ) {
            let brokers: Vec<Candidate<'_>> =
                (0..).zip(&racks).map(|(id, rack)| Candidate { id, rack: rack.map(|rack| RACKS[rack]) }).collect();
            let factor = factor.min(brokers.len());
            let rack_of = |node: &NodeId| brokers[*node as usize].rack;
            let all: BTreeSet<_> = brokers.iter().map(|broker| broker.rack).collect();
            let placed = place(&brokers, start, count, factor);
            prop_assert_eq!(placed.len(), count);
            for replicas in &placed {
                prop_assert_eq!(replicas.iter().collect::<BTreeSet<_>>().len(), factor, "{:?}", replicas);
                let here: BTreeSet<_> = replicas.iter().map(rack_of).collect();
                prop_assert_eq!(here.len(), factor.min(all.len()), "{:?}", replicas);
            }
            let led = |node: NodeId| placed.iter().filter(|replicas| replicas[0] == node).count();
            let leads: Vec<usize> = brokers.iter().map(|broker| led(broker.id)).collect();
            let min_leads = leads.iter().min().unwrap();
            let max_leads = leads.iter().max().unwrap();
            prop_assert!(max_leads - min_leads <= 1, "{:?}", leads);
        }
    }
}
