//! Simulated transactions: programs write to two partitions and commit offsets of their groups, while brokers and programs
//! are killed at every step. The logs, the coordinators and their loading are the real ones. Only the network is simulated.
//!
//! ```text
//! programs ---- InitProducerId, EndTxn ----------> transaction coordinator --- markers, late or repeated ---+
//!    |                                               ^                                                      v
//!    +--------- batches, offsets, some late ------> partitions 0 and 1, group coordinator: each on its own broker
//! ```
//! A reader may get the first records of a committed transaction before the others, as in Kafka: the open transaction of
//! another producer may begin between them. Replication is left out: the [simulation](super) around this one tests it.
//!
//! | always | |
//! |---|---|
//! | committed | a reader of committed records gets no record of a transaction that was never committed, and none twice |
//! | in time | when the time-out has passed, no transaction is open, and no offset is unstable |
//! | whole | then all records of a transaction are visible, in all partitions and with its offset, or none |
//! | confirmed | a transaction whose commit was confirmed is visible |
//! | undamaged | no coordinator loads from a replica of `__transaction_state` with a corrupt byte |
//! | copied | a copy of the cluster as of any moment has whole transactions, every confirmed one, and none that is open |
//!
//! `STRANDLINE_SEEDS` and `STRANDLINE_FIRST_SEED` select the seeds, as in the simulation around this one. A failing seed
//! prints its events.

mod copies;
mod programs;

use std::collections::BTreeMap;
use std::time::Duration;

use strandline_common::ids::Offset;
use strandline_log::testing::committed;
use strandline_replica::PartitionReadParams;

use self::programs::{Late, Outcome, Program, Written};
use super::cluster::{Broker, Cluster};

/// The transactional ids. Each program also has a group of this name.
const PROGRAMS: [&str; 2] = ["billing", "shipping"];
/// The brokers with the programs' records.
const DATA: [usize; 2] = [0, 1];
/// The topic with the programs' records. They also commit offsets of its first partition.
const TOPIC: &str = "t";
/// How long a transaction may be open.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The steps between two copies of the cluster.
const STEPS_PER_SNAPSHOT: usize = 30;
/// The steps between two moments without failures.
const STEPS: usize = 150;

struct Simulation {
    cluster: Cluster,
    programs: Vec<Program>,
    late: Vec<Late>,
    /// All transactions by their number.
    written: Vec<Written>,
    /// For each partition, the next offset of its reader, and the records of each transaction that it got.
    readers: [(Offset, BTreeMap<usize, i32>); 2],
    /// A rule that is broken on purpose: first batches are not reported to the coordinator.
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
        // The guards of late batches were in its memory.
        self.late.retain(|late| late.broker != broker);
    }

    fn live(&mut self) {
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

    /// Reads what a consumer of committed records gets next in each partition.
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

    /// Ends all failures, waits until open transactions have timed out, and checks that nothing is left half done.
    /// Returns the number of committed transactions.
    fn settle(&mut self) -> usize {
        self.cluster.start_all();
        self.cluster.deliver_all();
        self.cluster.pass(TIMEOUT);
        self.cluster.deliver_all();
        self.read();
        for broker in &self.cluster.brokers {
            let partition = broker.partition().unwrap();
            let (stable, end) = (partition.last_stable_offset(), partition.log_end_offset());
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
            // If the response was lost and there are no records, only the group shows the outcome.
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
                simulation.live();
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
            println!("{}\nseed {seed} fails: STRANDLINE_FIRST_SEED={seed}", simulation.cluster.story.join("\n"));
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
