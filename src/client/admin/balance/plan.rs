//! The planner: pure functions that decide which replicas move to which brokers.
//!
//! ```text
//! drain      moves each replica off a leaving broker, preferring a rack that the partition does not use yet
//! balance    evens out bytes, then replicas (`transfers`), then preferred leaders (`leaders`)
//! ```
//! The replication factor never changes. A partition spans fewer racks only if a drain leaves no other choice.
//!
//! A quantity is uneven if any broker deviates from the mean by more than 10%. The planner then aims for 5%, so that a
//! little new traffic does not trigger another plan. It runs until no step helps, so replanning its result yields an
//! empty plan.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use strandline_common::ids::NodeId;

/// Deviations from the mean, in percent: the largest that counts as even, and the target that a plan aims for.
pub(super) const EVEN_PERCENT: i128 = 10;
pub(super) const TARGET_PERCENT: i128 = 5;

/// Whether the planner may move replicas to or from a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaPlacementEligibility {
    /// Replicas may move to and from the broker.
    Open,
    /// The broker is down or cordoned, so it keeps its replicas and receives no new ones.
    Closed,
    /// The broker is being drained of all its replicas.
    Leaving,
}

/// A broker in the planner's input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BalancerBroker {
    /// The node id.
    pub id: NodeId,
    /// The broker's rack. All brokers without a rack are treated as being in the same rack.
    pub rack: Option<String>,
    /// Whether replicas may move to or from the broker.
    pub eligibility: ReplicaPlacementEligibility,
}

/// A partition in the planner's input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BalancerPartition {
    /// The replicas, preferred leader first. A broker missing from the planner's input is treated as closed.
    pub replicas: Vec<NodeId>,
    /// The size of one replica.
    pub bytes: u64,
}

/// A partition's new replica assignment.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlannedMove {
    /// The partition's index in the planner's input.
    pub partition_index: usize,
    /// The new replicas.
    pub replicas: Vec<NodeId>,
}

/// The result of the planner.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BalancePlan {
    /// The partitions that change, in input order.
    pub moves: Vec<PlannedMove>,
    /// The number of partitions that will span fewer racks than before.
    pub partitions_losing_racks: usize,
    /// Whether every open broker's disk usage will be within 10% of the mean.
    pub is_balanced: bool,
}

/// A drain is impossible because a partition has more replicas than there are remaining brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooFewBrokers {
    /// The partition's index in the input.
    pub partition: usize,
}

/// Plans the moves that balance the open brokers. A partition with a replica on a broker that is not open is left
/// unchanged.
pub fn balance(brokers: &[BalancerBroker], partitions: &[BalancerPartition]) -> BalancePlan {
    let mut layout = PlannedReplicaPlacement::new(brokers, partitions);
    // Balancing replica counts never undoes the byte balance, but may allow further byte transfers.
    while layout.balance_bytes() | layout.balance_replica_counts() {}
    let movable = layout.is_movable.clone();
    layout.balance_leaders(&movable);
    layout.plan(partitions)
}

/// Plans the moves that empty the leaving brokers. No other replica moves.
///
/// # Errors
/// Too few brokers remain.
pub fn drain(brokers: &[BalancerBroker], partitions: &[BalancerPartition]) -> Result<BalancePlan, TooFewBrokers> {
    let mut layout = PlannedReplicaPlacement::new(brokers, partitions);
    let is_leaving = |broker: &usize| layout.eligibility[*broker] == ReplicaPlacementEligibility::Leaving;
    let mut evicted: Vec<(usize, usize)> = (0..partitions.len())
        .flat_map(|partition| {
            layout.replicas(partition).iter().copied().filter(is_leaving).map(move |from| (partition, from))
        })
        .collect();
    // Place the largest replicas first, so that the small ones can even out the remainder.
    evicted.sort_by_key(|(partition, _)| Reverse(layout.partition_sizes[*partition]));

    // The target disk usage is the mean of the remaining brokers after they have received the evicted replicas.
    let mut band = layout.tolerance_band(&layout.broker_bytes);
    band.total += evicted.iter().map(|(partition, _)| i128::from(layout.partition_sizes[*partition])).sum::<i128>();

    let mut has_changed = vec![false; partitions.len()];
    for (partition, from) in evicted {
        let to = layout.choose_destination(partition, &band).ok_or(TooFewBrokers { partition })?;
        layout.move_replica(partition, from, to);
        has_changed[partition] = true;
    }

    layout.balance_leaders(&has_changed);
    Ok(layout.plan(partitions))
}

/// The mean of a quantity over the open brokers, as a fraction.
#[derive(Debug, Clone, Copy)]
pub(super) struct MeanBrokerLoad {
    total: i128,
    brokers: i128,
}

impl MeanBrokerLoad {
    pub(super) fn mean(&self) -> i64 {
        i64::try_from(self.total / self.brokers).unwrap_or(i64::MAX)
    }

    /// Returns the target deviation from the mean, as an absolute amount.
    pub(super) fn slack(&self) -> i64 {
        i64::try_from(self.total * TARGET_PERCENT / 100 / self.brokers).unwrap_or(i64::MAX)
    }

    /// Returns how far `value` lies outside the band of `percent` around the mean. The result is scaled, so use it only
    /// for comparisons.
    pub(super) fn excess(&self, value: i64, percent: i128) -> i128 {
        (((i128::from(value) * self.brokers - self.total) * 100).abs() - self.total * percent).max(0)
    }

    /// Returns whether a transfer from a broker with load `high` to one with load `low` is worthwhile: `high` is more
    /// than `percent` above the mean or `low` is that far below it, and they differ by more than the slack.
    pub(super) fn warrants_transfer(&self, high: i64, low: i64, percent: i128) -> bool {
        let scaled = |value: i64| i128::from(value) * self.brokers * 100;
        let is_outside = scaled(high) > self.total * (100 + percent) || scaled(low) < self.total * (100 - percent);
        is_outside && high - low > self.slack().max(1)
    }
}

/// A replica as `(size, hash, partition)`, which sorts by size. The hash shuffles equally sized partitions, so that a
/// broker does not receive partitions from only one topic.
pub(super) type BalancerReplica = (i64, u32, usize);

/// A move from a broker to a rack, both identified by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct BrokerToRack {
    broker: usize,
    rack: usize,
}

/// The planner's working replica assignment. Brokers and partitions are identified by index.
#[derive(Debug)]
pub(super) struct PlannedReplicaPlacement {
    broker_ids: Vec<NodeId>,
    racks: Vec<usize>,
    pub(super) eligibility: Vec<ReplicaPlacementEligibility>,
    pub(super) open_brokers: Vec<usize>,
    /// The replica lists of all partitions, concatenated. `slot_starts` holds each partition's offset into this vector.
    replica_slots: Vec<usize>,
    slot_starts: Vec<usize>,
    partition_sizes: Vec<i64>,
    /// Whether all replicas of a partition are on open brokers.
    is_movable: Vec<bool>,
    /// The movable replicas of each broker.
    pub(super) movable_replicas: Vec<BTreeSet<BalancerReplica>>,
    /// Cache of the racks to which none of a broker's replicas can move.
    blocked_racks: BTreeSet<BrokerToRack>,
    pub(super) broker_bytes: Vec<i64>,
    pub(super) replica_counts: Vec<i64>,
}

impl PlannedReplicaPlacement {
    /// Builds the planner's model of the current placement, in which brokers, racks and partitions are indexes.
    fn new(brokers: &[BalancerBroker], partitions: &[BalancerPartition]) -> PlannedReplicaPlacement {
        let mut brokers_by_id: BTreeMap<NodeId, (Option<&str>, ReplicaPlacementEligibility)> =
            brokers.iter().map(|broker| (broker.id, (broker.rack.as_deref(), broker.eligibility))).collect();
        // A broker that hosts replicas but is not listed can neither give nor receive any.
        for id in partitions.iter().flat_map(|partition| &partition.replicas) {
            brokers_by_id.entry(*id).or_insert((None, ReplicaPlacementEligibility::Closed));
        }
        let rack_names: Vec<Option<&str>> = brokers_by_id.values().map(|(rack, _)| *rack).collect();
        let eligibility: Vec<ReplicaPlacementEligibility> = brokers_by_id.values().map(|(_, role)| *role).collect();

        // Sizes are reported by brokers, so cap them to keep their sums from overflowing.
        let replica_count: usize = partitions.iter().map(|partition| partition.replicas.len()).sum();
        let max_size = i64::MAX as u64 / 4 / (replica_count as u64 + 1);
        let partition_sizes = partitions.iter().map(|partition| partition.bytes.min(max_size) as i64).collect();

        let mut layout = PlannedReplicaPlacement {
            broker_ids: brokers_by_id.keys().copied().collect(),
            // A rack is identified by the index of its first broker.
            racks: rack_names
                .iter()
                .map(|rack| rack_names.iter().position(|other| other == rack).unwrap_or(0))
                .collect(),
            open_brokers: (0..eligibility.len())
                .filter(|broker| eligibility[*broker] == ReplicaPlacementEligibility::Open)
                .collect(),
            replica_slots: Vec::new(),
            slot_starts: vec![0],
            partition_sizes,
            is_movable: Vec::new(),
            movable_replicas: Vec::new(),
            blocked_racks: BTreeSet::new(),
            broker_bytes: vec![0; eligibility.len()],
            replica_counts: vec![0; eligibility.len()],
            eligibility,
        };

        let mut movable_by_broker: Vec<Vec<BalancerReplica>> = vec![Vec::new(); layout.broker_ids.len()];
        for (index, partition) in partitions.iter().enumerate() {
            let start = layout.replica_slots.len();
            layout
                .replica_slots
                .extend(partition.replicas.iter().filter_map(|id| layout.broker_ids.binary_search(id).ok()));
            layout.slot_starts.push(layout.replica_slots.len());

            let is_movable = layout.replica_slots[start..]
                .iter()
                .all(|broker| layout.eligibility[*broker] == ReplicaPlacementEligibility::Open);
            layout.is_movable.push(is_movable);
            let replica_key = layout.replica_key(index);
            for broker in &layout.replica_slots[start..] {
                layout.broker_bytes[*broker] += layout.partition_sizes[index];
                layout.replica_counts[*broker] += 1;
                movable_by_broker[*broker].extend(is_movable.then_some(replica_key));
            }
        }
        layout.movable_replicas = movable_by_broker.into_iter().map(BTreeSet::from_iter).collect();
        layout
    }

    /// Returns the key under which a partition's replicas are stored in `movable_replicas`.
    fn replica_key(&self, partition: usize) -> BalancerReplica {
        (self.partition_sizes[partition], (partition as u32).wrapping_mul(0x9e37_79b9), partition)
    }

    pub(super) fn replicas(&self, partition: usize) -> &[usize] {
        &self.replica_slots[self.slot_starts[partition]..self.slot_starts[partition + 1]]
    }

    pub(super) fn replicas_mut(&mut self, partition: usize) -> &mut [usize] {
        &mut self.replica_slots[self.slot_starts[partition]..self.slot_starts[partition + 1]]
    }

    /// Returns the mean of the open brokers' `values`, from which the tolerance band around it is derived.
    pub(super) fn tolerance_band(&self, values: &[i64]) -> MeanBrokerLoad {
        let total = self.open_brokers.iter().map(|broker| i128::from(values[*broker])).sum();
        MeanBrokerLoad { total, brokers: self.open_brokers.len().max(1) as i128 }
    }

    /// Returns whether all open brokers are within 10 % of the mean.
    pub(super) fn is_balanced(&self, values: &[i64]) -> bool {
        let band = self.tolerance_band(values);
        self.open_brokers.iter().all(|broker| band.excess(values[*broker], EVEN_PERCENT) == 0)
    }

    /// Returns whether the replica can move to `to` without duplicating a replica or reducing the partition's rack
    /// count.
    pub(super) fn may_move(&self, partition: usize, from: usize, to: usize) -> bool {
        !self.replicas(partition).contains(&to) && self.keeps_racks(partition, from, self.racks[to])
    }

    fn keeps_racks(&self, partition: usize, from: usize, rack: usize) -> bool {
        let replicas = self.replicas(partition);
        let has_other_in = |rack: usize| replicas.iter().any(|other| *other != from && self.racks[*other] == rack);
        !has_other_in(rack) || has_other_in(self.racks[from])
    }

    /// Returns whether rack constraints prevent every replica on `from` from moving to `to`. The check scans all the
    /// replicas, so a positive result is cached.
    pub(super) fn is_blocked(&mut self, from: usize, to: usize) -> bool {
        let rack = self.racks[to];
        let is_blocked = self.blocked_racks.contains(&BrokerToRack { broker: from, rack })
            || !self.movable_replicas[from].iter().any(|(_, _, partition)| self.keeps_racks(*partition, from, rack));
        if is_blocked {
            self.blocked_racks.insert(BrokerToRack { broker: from, rack });
        }
        is_blocked
    }

    /// Moves a replica, keeping its position in the partition's replica list.
    pub(super) fn move_replica(&mut self, partition: usize, from: usize, to: usize) {
        let replica_key = self.replica_key(partition);
        if let Some(slot) = self.replicas_mut(partition).iter_mut().find(|slot| **slot == from) {
            *slot = to;
        }
        if self.movable_replicas[from].remove(&replica_key) {
            self.movable_replicas[to].insert(replica_key);
        }

        // The move may unblock other moves, so drop the cached rack checks that it could affect.
        let stays_in_rack = self.racks[from] == self.racks[to];
        self.blocked_racks.retain(|blocked| stays_in_rack && blocked.broker != to);
        let (size, ..) = replica_key;
        self.broker_bytes[from] -= size;
        self.broker_bytes[to] += size;
        self.replica_counts[from] -= 1;
        self.replica_counts[to] += 1;
    }

    /// Chooses the destination for a replica on a leaving broker. Rack diversity comes first. Ties go to a broker below
    /// the target disk usage, then to the broker with the fewest replicas among those with room, then to the broker
    /// with the fewest bytes.
    fn choose_destination(&self, partition: usize, band: &MeanBrokerLoad) -> Option<usize> {
        let replicas = self.replicas(partition);
        let size = self.partition_sizes[partition];
        let min_bytes = band.mean() - band.slack();
        let max_bytes = band.mean() + band.slack();
        let rank = |to: &usize| {
            let staying =
                replicas.iter().filter(|other| self.eligibility[**other] != ReplicaPlacementEligibility::Leaving);
            let in_rack = staying.filter(|other| self.racks[**other] == self.racks[*to]).count();
            // The lowest (replicas in the same rack, usage tier, tiebreaker) wins.
            match self.broker_bytes[*to] {
                bytes if size > 0 && bytes < min_bytes => (in_rack, 0, bytes),
                bytes if size == 0 || bytes + size <= max_bytes => (in_rack, 1, self.replica_counts[*to]),
                bytes => (in_rack, 2, bytes),
            }
        };
        self.open_brokers.iter().copied().filter(|to| !replicas.contains(to)).min_by_key(rank)
    }

    /// Returns a move for each partition whose planned replicas differ from its original ones in `partitions`.
    fn plan(&self, partitions: &[BalancerPartition]) -> BalancePlan {
        let rack_count = |ids: &[NodeId]| {
            let brokers = ids.iter().filter_map(|id| self.broker_ids.binary_search(id).ok());
            brokers.map(|broker| self.racks[broker]).collect::<BTreeSet<_>>().len()
        };

        let mut plan = BalancePlan { is_balanced: self.is_balanced(&self.broker_bytes), ..BalancePlan::default() };
        for (index, partition) in partitions.iter().enumerate() {
            let ids = || self.replicas(index).iter().map(|broker| self.broker_ids[*broker]);
            if !ids().eq(partition.replicas.iter().copied()) {
                let target: Vec<NodeId> = ids().collect();
                plan.partitions_losing_racks += usize::from(rack_count(&target) < rack_count(&partition.replicas));
                plan.moves.push(PlannedMove { partition_index: index, replicas: target });
            }
        }
        plan
    }
}

#[cfg(test)]
mod tests;
