//! Property tests and examples for the planner.

use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use strandline_common::clock::SystemClock;

use super::*;

/// Returns one open broker per entry of `racks`, with ids starting at 0.
fn brokers(racks: impl IntoIterator<Item = usize>) -> Vec<BalancerBroker> {
    (0..)
        .zip(racks)
        .map(|(id, rack)| BalancerBroker {
            id,
            rack: Some(rack.to_string()),
            eligibility: ReplicaPlacementEligibility::Open,
        })
        .collect()
}

/// Returns partitions of these sizes, with consecutive replicas on the first `used` brokers.
fn striped(sizes: impl IntoIterator<Item = u64>, factor: NodeId, used: NodeId) -> Vec<BalancerPartition> {
    let partition =
        |(first, bytes)| BalancerPartition { replicas: (first..first + factor).map(|id| id % used).collect(), bytes };
    (0..).zip(sizes).map(partition).collect()
}

fn applied(partitions: &[BalancerPartition], plan: &BalancePlan) -> Vec<BalancerPartition> {
    let mut after = partitions.to_vec();
    for PlannedMove { partition_index: index, replicas: target } in &plan.moves {
        after[*index].replicas.clone_from(target);
    }
    after
}

fn sums(
    brokers: &[BalancerBroker],
    partitions: &[BalancerPartition],
    measure: impl Fn(&BalancerPartition, NodeId) -> u64,
) -> Vec<u64> {
    brokers.iter().map(|broker| partitions.iter().map(|partition| measure(partition, broker.id)).sum()).collect()
}

fn bytes(partition: &BalancerPartition, id: NodeId) -> u64 {
    partition.bytes * replicas(partition, id)
}

fn replicas(partition: &BalancerPartition, id: NodeId) -> u64 {
    partition.replicas.contains(&id).into()
}

fn leaders(partition: &BalancerPartition, id: NodeId) -> u64 {
    (partition.replicas[0] == id).into()
}

/// Returns the mean, and the largest distance from it.
fn spread(values: &[u64]) -> (f64, f64) {
    let mean = values.iter().sum::<u64>() as f64 / values.len() as f64;
    (mean, values.iter().map(|value| (*value as f64 - mean).abs()).fold(0.0, f64::max))
}

fn racks(brokers: &[BalancerBroker], replicas: &[NodeId]) -> usize {
    replicas.iter().map(|id| &brokers[*id as usize].rack).collect::<BTreeSet<_>>().len()
}

/// Returns the sum of `measure` over all newly placed replicas.
fn copied(before: &[BalancerPartition], plan: &BalancePlan, measure: impl Fn(&BalancerPartition) -> u64) -> u64 {
    let new = |PlannedMove { partition_index: index, replicas: target }: &PlannedMove| {
        measure(&before[*index]) * target.iter().filter(|id| !before[*index].replicas.contains(id)).count() as u64
    };
    plan.moves.iter().map(new).sum()
}

/// Generates clusters with at most `racks` racks. The last brokers may have no replicas.
fn clusters(racks: usize) -> impl Strategy<Value = (Vec<BalancerBroker>, Vec<BalancerPartition>)> {
    let size = prop_oneof![Just(0), 1..1_000_u64, 900..1_000_u64, 1..20_000_u64];
    let partitions = prop::collection::vec((size, 1..4_usize), 0..120);
    (prop::collection::vec(0..racks, 1..9), 1..9_usize, partitions, any::<u64>()).prop_map(
        |(racks, used, sizes, seed)| {
            let mut ids: Vec<NodeId> = (0..).take(used.min(racks.len())).collect();
            let mut random = StdRng::seed_from_u64(seed);
            let partition = |(bytes, factor)| {
                ids.shuffle(&mut random);
                BalancerPartition { replicas: ids.iter().copied().take(factor).collect(), bytes }
            };
            (brokers(racks), sizes.into_iter().map(partition).collect())
        },
    )
}

proptest! {
    #[test]
    fn balance_preserves_replication_factor_and_racks_and_is_idempotent((mut brokers, before) in clusters(4), closed in 0..20_usize) {
        if let Some(broker) = brokers.get_mut(closed) {
            broker.eligibility = ReplicaPlacementEligibility::Closed;
        }
        let plan = balance(&brokers, &before);
        for PlannedMove { partition_index: index, replicas: target } in &plan.moves {
            let old = &before[*index].replicas;
            prop_assert_eq!((target.len(), target.iter().collect::<BTreeSet<_>>().len()), (old.len(), old.len()));
            prop_assert!(racks(&brokers, target) >= racks(&brokers, old));
            prop_assert!(!target.iter().chain(old).any(|id| *id as usize == closed));
        }
        prop_assert_eq!(balance(&brokers, &applied(&before, &plan)).moves, []);
    }

    #[test]
    fn balance_evens_out_bytes_to_within_the_largest_partition((brokers, before) in clusters(1)) {
        let plan = balance(&brokers, &before);
        let (mean, distance) = spread(&sums(&brokers, &applied(&before, &plan), bytes));
        let largest = before.iter().map(|partition| partition.bytes).max().unwrap_or(0) as f64;
        prop_assert!(distance <= (0.1 * mean).max(largest + 0.05 * mean) + 1.0, "{distance} from {mean}");
        prop_assert!((distance - 0.1 * mean).abs() < 1e-6 || plan.is_balanced == (distance < 0.1 * mean));
    }

    #[test]
    fn new_brokers_get_their_share_with_few_moves(
        sizes in prop::collection::vec(500..1_500_u64, 200..300), old in 3..6, new in 1..4_usize,
    ) {
        let brokers = brokers(vec![0; old as usize + new]);
        let before = striped(sizes, 3, old);
        let plan = balance(&brokers, &before);
        let after = applied(&before, &plan);
        for quantity in [bytes, replicas, leaders] {
            let (mean, distance) = spread(&sums(&brokers, &after, quantity));
            prop_assert!(distance <= 0.1 * mean + 1e-6, "{distance} from {mean}");
        }
        let share = spread(&sums(&brokers, &before, bytes)).0 * new as f64;
        prop_assert!(copied(&before, &plan, |partition| partition.bytes) as f64 <= 1.1 * share);
    }

    #[test]
    fn drain_moves_only_the_replicas_on_leaving_brokers((mut brokers, before) in clusters(4), count in 1..3_usize) {
        brokers.iter_mut().take(count).for_each(|broker| broker.eligibility = ReplicaPlacementEligibility::Leaving);
        let remaining: Vec<NodeId> = brokers.iter().skip(count).map(|broker| broker.id).collect();
        let going = |partition: &BalancerPartition| partition.replicas.iter().filter(|id| !remaining.contains(id)).count();
        let plan = match drain(&brokers, &before) {
            Ok(plan) => plan,
            Err(TooFewBrokers { partition }) => {
                prop_assert!(before[partition].replicas.len() > remaining.len());
                return Ok(());
            }
        };
        let after = applied(&before, &plan);
        let mut fewer_racks = 0;
        for (old, new) in before.iter().zip(&after) {
            prop_assert_eq!((going(new), new.replicas.iter().collect::<BTreeSet<_>>().len()), (0, old.replicas.len()));
            prop_assert!(going(old) > 0 || old == new);
            let had = racks(&brokers, &old.replicas);
            let has = racks(&brokers, &new.replicas);
            prop_assert!(has >= had.min(racks(&brokers, &remaining)), "{old:?} {new:?}");
            fewer_racks += usize::from(has < had);
        }
        prop_assert_eq!(plan.partitions_losing_racks, fewer_racks);
        prop_assert_eq!(copied(&before, &plan, |_| 1), before.iter().map(going).sum::<usize>() as u64);
        prop_assert_eq!(drain(&brokers, &after).map(|plan| plan.moves), Ok(Vec::new()));
    }
}

#[test]
fn drain_keeps_a_balanced_cluster_balanced() {
    let mut brokers = brokers([0; 6]);
    let before = striped((0..300).map(|index| 500 + index * 7 % 1_000), 3, 6);
    brokers[5].eligibility = ReplicaPlacementEligibility::Leaving;
    let after = applied(&before, &drain(&brokers, &before).unwrap());
    for quantity in [bytes, replicas, leaders] {
        let (mean, distance) = spread(&sums(&brokers[..5], &after, quantity));
        assert!(distance <= 0.1 * mean, "{distance} from {mean}");
    }
}

#[test]
fn balance_swaps_two_replicas_if_no_single_move_helps() {
    let on = |id, bytes| BalancerPartition { replicas: vec![id], bytes };
    let brokers = brokers([0, 0]);
    let before = [on(0, 600), on(0, 600), on(1, 400), on(1, 400)];
    assert_eq!(sums(&brokers, &applied(&before, &balance(&brokers, &before)), bytes), [1_000, 1_000]);
}

#[test]
fn leadership_is_passed_along_a_chain_of_brokers() {
    let on = |replicas: [NodeId; 2]| BalancerPartition { replicas: replicas.to_vec(), bytes: 0 };
    let brokers = brokers([0; 3]);
    let before = [on([0, 1]), on([0, 1]), on([1, 2])];
    let mut layout = PlannedReplicaPlacement::new(&brokers, &before);
    layout.balance_leaders(&[true; 3]);
    assert_eq!(sums(&brokers, &applied(&before, &layout.plan(&before)), leaders), [1, 1, 1]);
}

#[test]
fn absurd_sizes_do_not_overflow() {
    let brokers = brokers([0; 4]);
    let before = striped([u64::MAX; 12], 3, 3);
    assert_eq!(sums(&brokers, &applied(&before, &balance(&brokers, &before)), replicas), [9; 4]);
}

/// The time limit applies only to optimized builds: `cargo test --release -p strandline-admin large_cluster --
/// --nocapture`.
#[test]
fn a_large_cluster_is_planned_in_a_second() {
    let mut random = StdRng::seed_from_u64(1);
    let clock = SystemClock::shared();
    let sizes: Vec<u64> = (0..100_000).map(|_| 1 << random.random_range(10..30)).collect();
    let brokers = brokers((0..30).map(|id| id % 3));
    let before = striped(sizes, 3, 24);
    let began = clock.monotonic();
    let plan = balance(&brokers, &before);
    let took = clock.monotonic() - began;
    println!("{} moves in {took:?}", plan.moves.len());
    assert!(plan.is_balanced && plan.partitions_losing_racks == 0 && copied(&before, &plan, |_| 1) <= 66_000);
    assert!(cfg!(debug_assertions) || took.as_secs_f64() < 1.0, "{took:?}");
}
