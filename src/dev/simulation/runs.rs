//! The tests that run the simulation, both unmodified and with each injected bug.

use super::{InjectedBug, RunStats, STEPS, STEPS_PER_PHASE, World, number};

/// Runs one seed and returns its statistics.
fn run(seed: u64, wrong: InjectedBug, verbose: bool) -> RunStats {
    run_with(seed, wrong, verbose, |_| {})
}

/// Like [`run`], but also calls `faults` periodically to inject additional faults.
fn run_with(seed: u64, wrong: InjectedBug, verbose: bool, faults: fn(&mut World)) -> RunStats {
    run_world(seed, World::new(seed, wrong), verbose, faults)
}

/// Runs one seed without `write.caching`.
fn run_with_power_cuts(seed: u64, wrong: InjectedBug, verbose: bool) -> RunStats {
    let mut world = World::new(seed, wrong);
    world.log.write_caching = false;
    run_world(seed, world, verbose, World::crash_some)
}

fn run_world(seed: u64, mut world: World, verbose: bool, faults: fn(&mut World)) -> RunStats {
    let wrong = world.injected_bug;
    if verbose {
        world.event_log.reserve(STEPS);
    }

    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        let mut calm = true;
        for step in 0..STEPS {
            if step % STEPS_PER_PHASE == 0 {
                calm = world.turn();
            }
            world.run_step(calm);
            if step % 20 == 0 {
                world.check_logs();
                faults(&mut world);
            }
        }
        world.heal();
        world.check_logs();
        RunStats { acknowledged: world.acknowledged.len(), ..world.stats }
    }));

    if verbose {
        world.event_log.iter().for_each(|line| println!("{line}"));
    }
    match result {
        Ok(seen) => seen,
        Err(panic) => {
            if wrong == InjectedBug::None {
                println!("seed {seed} fails: STRANDLINE_SEED={seed} shows its events");
            }
            std::panic::resume_unwind(panic);
        }
    }
}

#[test]
fn simulation_preserves_invariants_under_random_faults() {
    if let Some(seed) = number("STRANDLINE_SEED") {
        println!("seed {seed}: {:?}", run(seed, InjectedBug::None, true));
        return;
    }

    let first = strandline_common::soak::first_seed();
    let seeds = strandline_common::soak::seeds("STRANDLINE_SEEDS", 200);
    let mut seen = RunStats::default();
    (first..first + seeds).for_each(|seed| seen += run(seed, InjectedBug::None, false));
    println!("{seeds} seeds from {first} on: {seen:?}");

    // If no records are acknowledged, none can be lost, and the test would prove nothing.
    let fewest = usize::try_from(seeds).unwrap() * 30;
    assert!(seen.acknowledged >= fewest, "fewer than {fewest} records were acknowledged in {seeds} seeds: {seen:?}");
    if seeds >= 60 {
        let RunStats { committed, lost_power, stopped, deleted, moved, cancelled, eligible_led, longest_led, .. } =
            seen;
        let each = [committed, lost_power, stopped, deleted, moved, cancelled, eligible_led, longest_led];
        assert!(
            each.into_iter().chain([seen.lost_disks, seen.ended_all]).all(|times| times >= 10),
            "something hardly ever comes about in {seeds} seeds: {seen:?}"
        );
    }
}

#[test]
fn any_set_of_brokers_can_lose_power_without_losing_an_acknowledged_or_consumed_record() {
    if let Some(seed) = number("STRANDLINE_SEED") {
        println!("seed {seed}: {:?}", run_with_power_cuts(seed, InjectedBug::None, true));
        return;
    }

    let mut seen = RunStats::default();
    for seed in strandline_common::soak::seed_range("STRANDLINE_SEEDS", 100) {
        seen += run_with_power_cuts(seed, InjectedBug::None, false);
    }
    println!("{seen:?}");
    let RunStats { acknowledged, committed, rounds, power_cuts, interrupted_recoveries, ended_all, .. } = seen;
    let counts = [acknowledged, committed, rounds, power_cuts, interrupted_recoveries, ended_all];
    assert!(counts.into_iter().all(|count| count >= 10), "an event is too rare: {seen:?}");
}

#[test]
fn corrupted_replicas_are_repaired_without_losing_or_changing_a_record() {
    let faults = |world: &mut World| {
        // Three replicas are rarely in sync amid the other faults.
        if world.chance(5) {
            world.heal();
            world.clear_recovered_brokers();
        }
        world.corrupt();
        world.interrupt_repair();
    };
    if let Some(seed) = number("STRANDLINE_SEED") {
        println!("seed {seed}: {:?}", run_with(seed, InjectedBug::None, true, faults));
        return;
    }

    let mut seen = RunStats::default();
    for seed in strandline_common::soak::seed_range("STRANDLINE_SEEDS", 20) {
        seen += run_with(seed, InjectedBug::None, false, faults);
    }
    println!("{seen:?}");
    assert!(seen.repaired.min(seen.corrupted_two).min(seen.interrupted_repairs) >= 3, "a fault is too rare: {seen:?}");
}

/// Checks that, with the injected bug, some seed starting at `first` loses acknowledged records.
fn some_seed_notices(wrong: InjectedBug, first: u64) {
    some_seed_reports(wrong, first, "lacks");
}

/// Checks that, with the injected bug, some seed starting at `first` fails with a message that contains `text`.
fn some_seed_reports(wrong: InjectedBug, first: u64, text: &str) {
    let needs_power_cuts = matches!(wrong, InjectedBug::FetchesBeforeStoring | InjectedBug::CommitsBeforeStoring);
    let run = if needs_power_cuts { run_with_power_cuts } else { run };
    let panic_of = |seed| std::panic::catch_unwind(|| run(seed, wrong, false)).err();
    let lost = (first..first + 500)
        .find_map(|seed| panic_of(seed).inspect(|_| println!("{wrong:?} is noticed by seed {seed}")));
    let message = lost.and_then(|panic| panic.downcast_ref::<String>().cloned());
    let message = message.unwrap_or_else(|| panic!("no seed notices that somebody {wrong:?}"));
    assert!(message.contains(text), "{wrong:?} is noticed for another reason: {message}");
}

#[test]
fn an_unreported_unclean_stop_loses_acknowledged_records() {
    some_seed_notices(InjectedBug::HidesItsFall, 83);
}

#[test]
fn records_acknowledged_by_the_leader_alone_are_lost() {
    some_seed_notices(InjectedBug::AcknowledgesAlone, 0);
}

#[test]
fn follower_resuming_at_leader_log_end_loses_acknowledged_records() {
    some_seed_notices(InjectedBug::BeginsAtTheEnd, 15);
}

#[test]
fn records_wrongly_counted_as_synced_are_lost() {
    some_seed_notices(InjectedBug::TrustsWhatIsNotSynced, 18);
}

#[test]
fn replica_counted_in_sync_too_early_loses_acknowledged_records() {
    some_seed_notices(InjectedBug::MovesTooSoon, 0);
}

#[test]
fn loading_only_up_to_the_high_watermark_misses_commits() {
    some_seed_notices(InjectedBug::LoadsWhatIsShown, 27);
}

#[test]
fn broker_forgetting_in_flight_batches_rejects_retries() {
    some_seed_reports(InjectedBug::ForgetsBatchesInFlight, 1, "lacks batch");
}

#[test]
fn electing_last_leader_with_empty_disk_loses_acknowledged_records() {
    some_seed_notices(InjectedBug::ElectsTheLastLeader, 54);
}

#[test]
fn follower_rejecting_batch_spanning_log_start_never_catches_up() {
    some_seed_reports(InjectedBug::RefusesAnEarlierBatch, 16, "does not heal");
}

#[test]
fn follower_fetching_before_storing_loses_acknowledged_records() {
    some_seed_notices(InjectedBug::FetchesBeforeStoring, 13);
}

#[test]
fn leader_committing_before_storing_loses_acknowledged_records() {
    some_seed_notices(InjectedBug::CommitsBeforeStoring, 6);
}
