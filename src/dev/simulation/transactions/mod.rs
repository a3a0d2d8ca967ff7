//! Simulated transactions. Applications write to two partitions and commit their groups' offsets, while brokers and
//! applications may be killed at any step. The logs, the coordinators and coordinator loading are the real code. Only
//! the network is simulated.
//!
//! ```text
//! programs ---- InitProducerId, EndTxn ----------> transaction coordinator --- markers, late or repeated ---+
//!    |                                               ^                                                      v
//!    +--------- batches, offsets, some late ------> partitions 0 and 1, group coordinator: each on its own broker
//! ```
//! As in Kafka, a reader may receive the first records of a committed transaction before the rest, because another
//! producer's open transaction may start between them. Replication is not covered here: the parent [simulation](super)
//! tests it.
//!
//! | invariant | meaning |
//! |---|---|
//! | isolation | a `read_committed` reader never receives a record of an uncommitted transaction, and never receives a record twice |
//! | timeout | once the transaction timeout has passed, no transaction is open, and no offset is unstable |
//! | atomicity | after the timeout, either all of a transaction's records and its offset are visible, or none are |
//! | durability | a transaction whose commit was confirmed is visible |
//! | corruption | no coordinator loads from a replica of `__transaction_state` that has a corrupt byte |
//! | snapshots | a cluster snapshot contains only complete transactions, including every confirmed one, and no open ones |
//!
//! `STRANDLINE_SEEDS` and `STRANDLINE_FIRST_SEED` select the seeds, as in the main simulation. A failing seed prints
//! its events.

mod copies;
mod programs;

use std::collections::BTreeMap;
use std::time::Duration;

use strandline_common::ids::Offset;
use strandline_log::testing::committed;
use strandline_replica::PartitionReadParams;

use self::programs::{Late, Outcome, Program, Written};
use super::cluster::{Broker, Cluster};

/// The transactional ids. Each application also uses its id as its group id.
const PROGRAMS: [&str; 2] = ["billing", "shipping"];
/// The indexes of the brokers that host the data partitions.
const DATA: [usize; 2] = [0, 1];
/// The data topic. The applications also commit offsets for its first partition.
const TOPIC: &str = "t";
/// How long a transaction may be open.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of steps between two cluster snapshots.
const STEPS_PER_SNAPSHOT: usize = 30;
/// The number of steps between two fault-free recovery phases.
const STEPS: usize = 150;

struct Simulation {
    cluster: Cluster,
    programs: Vec<Program>,
    late: Vec<Late>,
    /// All transactions, indexed by number.
    written: Vec<Written>,
    /// For each partition, the reader's next offset, and how many records it has received from each transaction.
    readers: [(Offset, BTreeMap<usize, i32>); 2],
    /// Injected bug: partitions are not added to the transaction at the coordinator.
    skips_coordinator: bool,
}

impl Simulation {
    fn new(seed: u64, skips_coordinator: bool) -> Simulation {
        let data = vec![Broker::new(TOPIC, 0), Broker::new(TOPIC, 1)];
        Simulation {
            cluster: Cluster::new(seed, data, 2),
            programs: PROGRAMS.iter().map(|_| Program::default()).collect(),
            late: Vec::new(),
            written: Vec::new(),
            readers: Default::default(),
            skips_coordinator,
        }
    }

    /// Kills a broker.
    fn kill(&mut self, broker: usize) {
        self.cluster.kill(broker);
        // Drop this broker's delayed batches, because their verification guards existed only in its memory.
        self.late.retain(|late| late.broker != broker);
    }

    fn run_step(&mut self) {
        let broker = self.cluster.one_of(self.cluster.brokers.len());
        match self.cluster.one_of(100) {
            0..3 => self.kill(broker),
            3..10 => self.cluster.start_all(),
            10..12 => self.cluster.pass(TIMEOUT / 3),
            12..35 => self.cluster.deliver_marker(),
            35..38 => self.deliver_late(),
            _ => {
                let program = self.cluster.one_of(PROGRAMS.len());
                self.work(program);
            }
        }
    }

    /// Reads the new records in each partition as a `read_committed` consumer, and checks them.
    fn read(&mut self) {
        for (index, broker) in DATA.into_iter().enumerate() {
            let Some(partition) = self.cluster.brokers[broker].partition() else { continue };
            let (next, seen) = &mut self.readers[index];
            loop {
                let from = PartitionReadParams {
                    offset: *next,
                    current_leader_epoch: -1,
                    last_fetched_epoch: -1,
                    max_bytes: 400,
                    min_one: true,
                    read_committed: true,
                };
                let fetched = partition.fetch(from).unwrap();
                let found = committed(&fetched.records, fetched.aborted);
                for (_, value) in found.records {
                    *seen.entry(value.parse().unwrap()).or_default() += 1;
                }
                match found.next {
                    Some(offset) => *next = offset,
                    None => break,
                }
            }

            for (number, count) in seen {
                let written = &self.written[*number];
                assert!(*count <= written.records[index], "records of transaction {number} are there twice");
                assert_ne!(written.outcome, Outcome::NotCommitted, "transaction {number} was never committed");
            }
        }
    }

    /// Stops all faults, waits for open transactions to time out, and checks that every transaction is atomic. Returns
    /// the number of committed transactions.
    fn settle(&mut self) -> usize {
        self.cluster.start_all();
        self.cluster.deliver_all();
        self.cluster.pass(TIMEOUT);
        self.cluster.deliver_all();
        self.read();

        for broker in &self.cluster.brokers {
            let partition = broker.partition().unwrap();
            let stable = partition.last_stable_offset();
            let end = partition.log_end_offset();
            assert_eq!(stable, end, "a transaction hangs in {}", broker.id());
        }

        let mut last = [-1; PROGRAMS.len()];
        for (number, written) in self.written.iter().enumerate() {
            let seen = [0, 1].map(|index| self.readers[index].1.get(&number).copied().unwrap_or(0));
            let is_visible = seen != [0; 2];
            if is_visible || written.outcome == Outcome::Committed {
                assert_eq!(seen, written.records, "transaction {number} is not whole: {written:?}");
            }

            let offset = i64::try_from(number).unwrap();
            let is_group_there = self.cluster.stable_offset(PROGRAMS[written.program], TOPIC, 0) == Some(offset);
            // If the response was lost and the transaction has no records, only the group's offset reveals the outcome.
            let is_unknown = written.outcome == Outcome::Unknown && written.records == [0; 2];
            if written.has_offset
                && (is_visible || written.outcome == Outcome::Committed || is_unknown && is_group_there)
            {
                last[written.program] = offset;
            }
        }

        for (program, expected) in PROGRAMS.iter().zip(last) {
            assert_eq!(self.cluster.stable_offset(program, TOPIC, 0), Some(expected), "the offset of {program}");
        }
        self.written.iter().filter(|written| written.outcome == Outcome::Committed).count()
    }
}

/// Runs a seed, and returns the number of committed transactions.
fn run(seed: u64, skips_coordinator: bool) -> usize {
    let mut simulation = Simulation::new(seed, skips_coordinator);
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        let mut committed = 0;
        for _ in 0..4 {
            for step in 0..STEPS {
                simulation.run_step();
                simulation.read();
                if step % STEPS_PER_SNAPSHOT == 0 {
                    simulation.check_copy();
                }
            }
            simulation.cluster.corrupt_transaction_state();
            committed = simulation.settle();
        }
        committed
    }));
    result.unwrap_or_else(|panic| {
        if !skips_coordinator {
            println!("{}\nseed {seed} fails: STRANDLINE_FIRST_SEED={seed}", simulation.cluster.event_log.join("\n"));
        }
        std::panic::resume_unwind(panic)
    })
}

#[test]
fn transactions_are_atomic_despite_failures() {
    let first = strandline_common::soak::first_seed();
    let seeds = strandline_common::soak::seeds("STRANDLINE_SEEDS", 100);
    let committed: usize = (first..first + seeds).map(|seed| run(seed, false)).sum();
    assert!(committed as u64 >= seeds * 10, "only {committed} transactions were committed in {seeds} seeds");
}

#[test]
fn detects_partition_not_added_to_transaction() {
    assert!((0..20).any(|seed| std::panic::catch_unwind(|| run(seed, true)).is_err()));
}
