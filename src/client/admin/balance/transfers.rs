//! The planner steps that balance bytes and replica counts, one pair of brokers at a time.
//!
//! A byte transfer narrows the gap between two brokers, at least one of which is outside the band around the mean. A
//! replica transfer does the same for replica counts, and never pushes a broker further outside the byte band. The
//! steps therefore cannot cycle.

use std::collections::BTreeSet;

use super::plan::{BalancerReplica, EVEN_PERCENT, MeanBrokerLoad, PlannedReplicaPlacement, TARGET_PERCENT};

/// The point at which a transfer between two brokers stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplicaTransferLimit {
    /// Stop when either broker reaches the mean, so that no replica is moved via a third broker.
    ToMean,
    /// Stop when both brokers are equal. This is the fallback when racks or large partitions prevent `ToMean`.
    ToEachOther,
}

impl ReplicaTransferLimit {
    /// Returns the amount to transfer from a broker with load `high` to a broker with load `low`.
    fn transfer_amount(self, band: &MeanBrokerLoad, high: i64, low: i64) -> i64 {
        match self {
            ReplicaTransferLimit::ToMean => (high - band.mean()).min(band.mean() - low),
            ReplicaTransferLimit::ToEachOther => (high - low) / 2,
        }
    }
}

/// Two brokers, by index, of which `from` has the higher load.
struct BrokerPair {
    from: usize,
    to: usize,
}

impl PlannedReplicaPlacement {
    /// Balances disk usage if it is uneven. Returns whether any replica moved.
    pub(super) fn balance_bytes(&mut self) -> bool {
        if self.is_balanced(&self.broker_bytes) {
            return false;
        }

        let band = self.tolerance_band(&self.broker_bytes);
        let mut has_moved = false;
        loop {
            let pairs = self.unbalanced_pairs(&self.broker_bytes);
            let mut sweep = |step: &dyn Fn(&mut PlannedReplicaPlacement, usize, usize) -> bool| {
                pairs.iter().filter(|pair| step(self, pair.from, pair.to)).count() > 0
            };
            // Move replicas up to the mean. If none moves, even out each pair, and as a last resort swap replicas.
            let made_progress =
                sweep(&|layout, from, to| layout.transfer_bytes(from, to, &band, ReplicaTransferLimit::ToMean))
                    || sweep(&|layout, from, to| {
                        layout.transfer_bytes(from, to, &band, ReplicaTransferLimit::ToEachOther)
                    })
                    || sweep(&|layout, from, to| layout.swap_replicas(from, to, &band));
            if !made_progress {
                return has_moved;
            }
            has_moved = true;
        }
    }

    /// Balances replica counts if they are uneven. Returns whether any replica moved.
    pub(super) fn balance_replica_counts(&mut self) -> bool {
        if self.is_balanced(&self.replica_counts) {
            return false;
        }
        let mut has_moved = false;
        loop {
            let pairs = self.unbalanced_pairs(&self.replica_counts);
            let mut sweep =
                |limit| pairs.iter().filter(|pair| self.transfer_replicas(pair.from, pair.to, limit)).count() > 0;
            if !(sweep(ReplicaTransferLimit::ToMean) || sweep(ReplicaTransferLimit::ToEachOther)) {
                return has_moved;
            }
            has_moved = true;
        }
    }

    /// Returns all pairs of open brokers whose loads differ, largest difference first.
    fn unbalanced_pairs(&self, loads: &[i64]) -> Vec<BrokerPair> {
        let all =
            self.open_brokers.iter().flat_map(|&from| self.open_brokers.iter().map(move |&to| BrokerPair { from, to }));
        let mut pairs: Vec<BrokerPair> = all.filter(|pair| loads[pair.from] > loads[pair.to]).collect();
        pairs.sort_by_key(|pair| loads[pair.to] - loads[pair.from]);
        pairs
    }

    /// Returns the replicas sized `min_size..=max_size` that can move from `from` to `to`, smallest first.
    fn candidates(&mut self, from: usize, to: usize, min_size: i64, max_size: i64) -> Vec<BalancerReplica> {
        if self.is_blocked(from, to) {
            return Vec::new();
        }
        let fitting = self.movable_replicas[from].range((min_size, 0, 0)..).take_while(|(size, ..)| *size <= max_size);
        fitting.filter(|(_, _, partition)| self.may_move(*partition, from, to)).copied().collect()
    }

    /// Moves replicas between two brokers to narrow the gap in their disk usage. `band` is the mean usage with its
    /// tolerance. Returns whether any replica moved.
    fn transfer_bytes(&mut self, from: usize, to: usize, band: &MeanBrokerLoad, limit: ReplicaTransferLimit) -> bool {
        // Computes the number of bytes to transfer and the largest replica size worth moving.
        let next_transfer = |layout: &PlannedReplicaPlacement| {
            let high = layout.broker_bytes[from];
            let low = layout.broker_bytes[to];
            let amount = limit.transfer_amount(band, high, low);
            let max_size = high - low - band.slack().max(1);
            let max_size =
                if limit == ReplicaTransferLimit::ToMean { max_size.min(amount + band.slack()) } else { max_size };
            (amount > 0 && band.warrants_transfer(high, low, TARGET_PERCENT)).then_some((amount, max_size))
        };

        let Some((_, max_size)) = next_transfer(self) else { return false };
        let mut candidates = BTreeSet::from_iter(self.candidates(from, to, 1, max_size));
        let count_band = self.tolerance_band(&self.replica_counts);
        let mut has_moved = false;
        while let Some((amount, max_size)) = next_transfer(self) {
            // Moving replicas of this size balances the replica counts along with the bytes.
            let ideal_size =
                amount / limit.transfer_amount(&count_band, self.replica_counts[from], self.replica_counts[to]).max(1);
            // Candidates sort by size. Take the smallest one of at least the ideal size, or else the largest allowed.
            let at_least = candidates.range((ideal_size, 0, 0)..).next().filter(|(size, ..)| *size <= max_size);
            let Some(&best) = at_least.or_else(|| candidates.range(..(max_size + 1, 0, 0)).next_back()) else { break };
            candidates.remove(&best);
            let (.., partition) = best;
            self.move_replica(partition, from, to);
            has_moved = true;
        }
        has_moved
    }

    /// Swaps a larger replica for a smaller one. Used when no single move narrows the gap.
    fn swap_replicas(&mut self, from: usize, to: usize, band: &MeanBrokerLoad) -> bool {
        if !band.warrants_transfer(self.broker_bytes[from], self.broker_bytes[to], EVEN_PERCENT) {
            return false;
        }

        let gap = self.broker_bytes[from] - self.broker_bytes[to];
        // Accept only a net transfer that is not negligible, and that narrows the gap.
        let useful_transfers = (band.slack() / 2).max(1)..=gap - band.slack().max(1);
        let larger = self.candidates(from, to, *useful_transfers.start(), i64::MAX);
        if larger.is_empty() {
            return false;
        }
        let smaller = self.candidates(to, from, 1, i64::MAX);

        let best = larger
            .iter()
            .flat_map(|&(large_size, _, large_partition)| {
                // A size difference of half the gap is ideal, so try the two replicas on either side of that.
                let position = smaller.partition_point(|(size, ..)| *size < large_size - gap / 2);
                smaller[position.saturating_sub(1)..].iter().take(2).map(move |&(small_size, _, small_partition)| {
                    (large_size - small_size, large_partition, small_partition)
                })
            })
            .filter(|(difference, ..)| useful_transfers.contains(difference))
            .min_by_key(|(difference, ..)| (gap - 2 * difference).abs());

        let Some((_, large, small)) = best else { return false };
        self.move_replica(large, from, to);
        self.move_replica(small, to, from);
        true
    }

    /// Balances two brokers' replica counts by moving the smallest replicas, which are the cheapest to copy.
    fn transfer_replicas(&mut self, from: usize, to: usize, limit: ReplicaTransferLimit) -> bool {
        let count_band = self.tolerance_band(&self.replica_counts);
        let byte_band = self.tolerance_band(&self.broker_bytes);
        let needs_transfer = |layout: &PlannedReplicaPlacement| {
            let high = layout.replica_counts[from];
            let low = layout.replica_counts[to];
            limit.transfer_amount(&count_band, high, low) > 0 && count_band.warrants_transfer(high, low, TARGET_PERCENT)
        };
        if !needs_transfer(self) {
            return false;
        }

        let mut has_moved = false;
        let max_size = self.max_size_within_band(from, to, &byte_band);
        for (size, _, partition) in self.candidates(from, to, 0, max_size) {
            if !needs_transfer(self) || (size > 0 && size > self.max_size_within_band(from, to, &byte_band)) {
                break;
            }
            self.move_replica(partition, from, to);
            has_moved = true;
        }
        has_moved
    }

    /// Finds the largest replica size that leaves neither broker further outside the byte band than it was.
    fn max_size_within_band(&self, from: usize, to: usize, band: &MeanBrokerLoad) -> i64 {
        let is_no_worse = |broker: usize, change: i64| {
            band.excess(self.broker_bytes[broker] + change, TARGET_PERCENT)
                <= band.excess(self.broker_bytes[broker], TARGET_PERCENT)
        };

        let mut largest_fitting = 0;
        let mut smallest_too_large = self.broker_bytes[from] + 1;
        while smallest_too_large - largest_fitting > 1 {
            let size = largest_fitting + (smallest_too_large - largest_fitting) / 2;
            if is_no_worse(from, -size) && is_no_worse(to, size) {
                largest_fitting = size;
            } else {
                smallest_too_large = size;
            }
        }
        largest_fitting
    }
}
