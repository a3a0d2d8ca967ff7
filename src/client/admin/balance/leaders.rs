//! The planner step that balances preferred leaders. It only reorders replicas, so no records are copied.
//!
//! A broker that leads too many partitions may share none with a broker that leads too few. Leadership is then passed
//! along a chain of brokers, where each intermediate broker gains one partition and gives up another.

use std::collections::{BTreeMap, VecDeque};

use super::plan::{MeanBrokerLoad, PlannedReplicaPlacement, ReplicaPlacementEligibility, TARGET_PERCENT};

/// `candidates[leader][follower]` lists the partitions whose preferred leadership could pass from `leader` to
/// `follower`. An entry is stale if the partition's preferred leader has changed since it was added.
type PreferredLeaderCandidates = Vec<BTreeMap<usize, Vec<usize>>>;

/// A path along which each broker passes the leadership of one partition to the next.
struct LeadershipChain {
    from: usize,
    to: usize,
    /// All brokers on the path, including `from` and `to`.
    brokers: Vec<usize>,
}

/// How a search reached a broker.
struct ChainLink {
    predecessor: usize,
    chain_length: usize,
}

impl PlannedReplicaPlacement {
    /// Balances the preferred leaders if they are uneven. Only partitions whose `may_change` flag is set get a new
    /// leader.
    pub(super) fn balance_leaders(&mut self, may_change: &[bool]) {
        let mut leader_counts = vec![0; self.eligibility.len()];
        for leader in (0..may_change.len()).filter_map(|partition| self.replicas(partition).first()) {
            leader_counts[*leader] += 1;
        }
        if self.is_balanced(&leader_counts) {
            return;
        }

        // `handovers[a][b]` lists the partitions that broker `a` leads and could hand over to its follower `b`.
        let mut handovers: PreferredLeaderCandidates = vec![BTreeMap::new(); leader_counts.len()];
        for partition in (0..may_change.len()).filter(|partition| may_change[*partition]) {
            self.add_handovers(partition, &mut handovers);
        }

        let band = self.tolerance_band(&leader_counts);
        let mut givers = self.open_brokers.clone();
        loop {
            givers.sort_by_key(|broker| -leader_counts[*broker]);
            let Some(LeadershipChain { from, to, brokers: chain }) =
                self.find_chain(&givers, &leader_counts, &band, &mut handovers)
            else {
                return;
            };

            // Each broker in the chain passes one leadership to the next, so only the counts at its ends change.
            let transfers = (leader_counts[from] - band.mean()).min(band.mean() - leader_counts[to]).max(1);
            for _ in 0..transfers {
                let offered = chain.windows(2).map(|link| {
                    handovers[link[0]]
                        .get_mut(&link[1])
                        .and_then(|partitions| self.last_led_partition(link[0], partitions))
                });
                let Some(partitions) = offered.collect::<Option<Vec<usize>>>() else { break };
                for (partition, leader) in partitions.into_iter().zip(&chain[1..]) {
                    let replicas = self.replicas_mut(partition);
                    let position = replicas.iter().position(|broker| broker == leader).unwrap_or(0);
                    replicas.swap(0, position);
                    self.add_handovers(partition, &mut handovers);
                }
                leader_counts[from] -= 1;
                leader_counts[to] += 1;
            }
        }
    }

    /// Finds the first of `givers` that can pass leadership to a broker that needs it.
    fn find_chain(
        &self,
        givers: &[usize],
        leader_counts: &[i64],
        band: &MeanBrokerLoad,
        handovers: &mut PreferredLeaderCandidates,
    ) -> Option<LeadershipChain> {
        givers.iter().find_map(|from| {
            let reached = self.reachable_brokers(*from, handovers);
            let takers = reached
                .iter()
                .filter(|(to, _)| band.warrants_transfer(leader_counts[*from], leader_counts[**to], TARGET_PERCENT));
            // Prefer a broker that is not above the mean, then the shortest chain, then the fewest leaders.
            let (to, _) = takers
                .min_by_key(|(to, link)| (leader_counts[**to] > band.mean(), link.chain_length, leader_counts[**to]))?;

            let mut chain: Vec<usize> =
                std::iter::successors(Some(*to), |broker| reached.get(broker).map(|link| link.predecessor)).collect();
            chain.reverse();
            Some(LeadershipChain { from: *from, to: *to, brokers: chain })
        })
    }

    /// Lists `partition` as one that its preferred leader could hand over to each of its open followers.
    fn add_handovers(&self, partition: usize, handovers: &mut PreferredLeaderCandidates) {
        let Some((leader, followers)) = self.replicas(partition).split_first() else { return };
        for follower in
            followers.iter().filter(|follower| self.eligibility[**follower] == ReplicaPlacementEligibility::Open)
        {
            handovers[*leader].entry(*follower).or_default().push(partition);
        }
    }

    /// Returns the last entry of `partitions` that `leader` still leads, popping any stale entries that follow it.
    fn last_led_partition(&self, leader: usize, partitions: &mut Vec<usize>) -> Option<usize> {
        while partitions.last().is_some_and(|partition| self.replicas(*partition).first() != Some(&leader)) {
            partitions.pop();
        }
        partitions.last().copied()
    }

    /// Searches breadth-first for the brokers to which `from` can pass leadership.
    fn reachable_brokers(&self, from: usize, handovers: &mut PreferredLeaderCandidates) -> BTreeMap<usize, ChainLink> {
        let mut reached = BTreeMap::new();
        let mut next = VecDeque::from([(from, 1)]);
        // Stop early once every other eligible broker has been reached.
        while reached.len() + 1 < self.open_brokers.len()
            && let Some((giver, steps)) = next.pop_front()
        {
            for (taker, partitions) in &mut handovers[giver] {
                if *taker != from
                    && !reached.contains_key(taker)
                    && self.last_led_partition(giver, partitions).is_some()
                {
                    reached.insert(*taker, ChainLink { predecessor: giver, chain_length: steps });
                    next.push_back((*taker, steps + 1));
                }
            }
        }
        reached
    }
}
