//! The simulated applications. Each is a process with its own client, and is replaced by a new instance when it exits.
//!
//! | application | what it does |
//! |---|---|
//! | writer | sends orders with the default producer |
//! | billing | sends orders in transactions, and aborts some of them |
//! | reader | reads orders in the group `audit`, and commits its offsets in one of three ways |
//! | worker | reads orders in the group `workers`, and writes an invoice for each, in a transaction with its offsets |
//!
//! Kafka before 2.5 cannot verify group membership in a transactional offset commit, so those releases run no workers.

use std::collections::BTreeSet;
use std::time::Duration;

use strandline_client::consumer::RebalanceEvent;
use strandline_client::consumer::member::GroupMemberConfig;
use strandline_client::producer::delivery::RecordDeliveryFuture;
use strandline_client::{ClientError, Result};
use strandline_common::ids::Uuid;
use strandline_config::{ConfigScope, ConfigValues};
use strandline_network::config::{ConsumerConfig, ProducerConfig};

use super::consumer::{Consumer, Offsets};
use super::{INVOICES, ORDERS, Simulation};

/// `heartbeat.interval.ms` of the classic protocol.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(3);
/// `session.timeout.ms`
pub(super) const SESSION: Duration = Duration::from_secs(20);
/// The largest `max.poll.interval.ms` that any consumer uses.
pub(super) const MAX_POLL: Duration = Duration::from_secs(20);
/// `transaction.timeout.ms`
pub(super) const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(20);
/// How long an application waits for a commit.
const COMMIT: Duration = Duration::from_secs(10);
/// Brokers reject a record whose value ends with this.
pub(super) const INVALID: &str = "!";
const READERS: usize = 2;
const WORKERS: usize = 2;

/// A record that an application has sent.
pub(super) struct Sent {
    pub(super) value: String,
    /// The id of the producer that sent the record.
    pub(super) client: usize,
    pub(super) topic: &'static str,
    pub(super) partition: i32,
    pub(super) transaction: Option<usize>,
    pub(super) delivery: RecordDeliveryFuture,
}

/// A transaction's outcome, as far as the application knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// No commit was requested, or the commit was rejected, so the transaction must end up aborted.
    NotCommitted,
    /// The commit got no response.
    Unknown,
    /// The commit was confirmed.
    Committed,
}

/// The shared state and history of all applications.
#[derive(Default)]
pub(super) struct Programs {
    /// The number of clients so far.
    client_count: usize,
    pub(super) sent: Vec<Sent>,
    /// The outcome of each transaction, indexed by transaction number.
    pub(super) transactions: Vec<Outcome>,
    pub(super) received_orders: BTreeSet<String>,
    /// The workers that have been started, as (consumer id, producer id).
    workers: Vec<(usize, usize)>,
    /// Whether the applications have stopped producing orders.
    pub(super) is_closing_time: bool,
    /// Whether some orders are invalid, so that the brokers reject their batches.
    pub(super) sends_invalid: bool,
}

impl Simulation {
    fn new_client(&mut self) -> usize {
        self.programs.client_count += 1;
        self.programs.client_count
    }

    pub(super) fn start_programs(&mut self) {
        self.start_writer();
        self.start_billing();
        (0..READERS).for_each(|_| self.start_reader());
        if self.release.knows_members {
            (0..WORKERS).for_each(|_| self.start_worker());
        }
    }

    /// Kills or closes a randomly chosen client.
    pub(super) fn kill_program(&mut self) {
        let consumers: Vec<usize> = self.consumers.keys().copied().collect();
        let producers: Vec<usize> = self.producers.keys().copied().collect();
        match self.cluster.one_of(8) {
            0 if !producers.is_empty() => {
                let id = producers[self.cluster.one_of(producers.len())];
                self.end_producer(id);
            }
            1..3 if !consumers.is_empty() => {
                let id = consumers[self.cluster.one_of(consumers.len())];
                self.end_consumer(id);
            }
            _ if !consumers.is_empty() => {
                let id = consumers[self.cluster.one_of(consumers.len())];
                self.narrate(|| format!("consumer {id} is closed"));
                self.close_consumer(id);
            }
            _ => {}
        }
    }

    fn new_producer(&mut self, transactional_id: Option<&str>) -> usize {
        let id = self.new_client();
        let linger = ["0", "20"][self.cluster.one_of(2)];
        let pairs = [
            ("bootstrap.servers", "broker0:9092"),
            ("batch.size", "200"),
            ("linger.ms", linger),
            ("request.timeout.ms", "5000"),
            ("delivery.timeout.ms", "15000"),
            ("max.block.ms", "10000"),
            ("transaction.timeout.ms", "20000"),
        ];

        let transactional = transactional_id.map(|id| ("transactional.id", id));
        let values = ConfigValues::client(ConfigScope::Producer, pairs.into_iter().chain(transactional)).unwrap().0;
        self.add_producer(id, ProducerConfig::new(&values).unwrap());
        id
    }

    fn new_consumer(&mut self, group: &'static str, auto_commit: Option<Duration>) -> usize {
        let id = self.new_client();
        // A worker may be too slow for its group while its transaction is still open.
        let max_poll = if group == "workers" { "8000" } else { "20000" };
        let pairs = [
            ("bootstrap.servers", "broker0:9092"),
            ("group.id", group),
            ("partition.assignment.strategy", self.assignor.unwrap_or("range")),
            ("session.timeout.ms", "20000"),
            ("heartbeat.interval.ms", "3000"),
            ("max.poll.interval.ms", max_poll),
        ];

        let values = ConfigValues::client(ConfigScope::Consumer, pairs).unwrap().0;
        let settings = GroupMemberConfig::new(&ConsumerConfig::new(&values).unwrap(), group, 0.5).unwrap();
        let member_id = Uuid((id as u128).to_be_bytes()).to_string();
        let consumer = Consumer::new(settings, group, member_id, self.assignor.is_some(), auto_commit, self.now());
        self.consumers.insert(id, consumer);
        id
    }

    /// Sends a record. Returns whether the producer accepted it.
    fn send_order(
        &mut self,
        client: usize,
        topic: &'static str,
        partition: i32,
        mut value: String,
        transaction: Option<usize>,
    ) -> bool {
        if self.programs.sends_invalid && topic == ORDERS && self.cluster.one_of(8) == 0 {
            value.push_str(INVALID);
        }
        match self.send(client, topic, partition, &value) {
            Ok(delivery) => {
                self.programs.sent.push(Sent { value, client, topic, partition, transaction, delivery });
                true
            }
            Err(error) => {
                self.narrate(|| format!("producer {client} does not accept {value}: {error}"));
                false
            }
        }
    }

    // The writer.

    fn start_writer(&mut self) {
        let id = self.new_producer(None);
        self.write(id);
    }

    fn write(&mut self, id: usize) {
        if self.programs.is_closing_time {
            return;
        }
        if !self.producers.contains_key(&id) {
            return self.start_writer();
        }

        for _ in 0..=self.cluster.one_of(4) {
            let partition = self.cluster.one_of(self.count(ORDERS)) as i32;
            let value = format!("{id}:{}", self.programs.sent.len());
            self.send_order(id, ORDERS, partition, value, None);
        }
        let ms = 50 + self.cluster.one_of(1_000);
        self.after(ms, move |simulation| simulation.write(id));
    }

    // The billing application, which uses transactions.

    fn start_billing(&mut self) {
        let id = self.new_producer(Some("billing"));
        self.bill(id);
    }

    fn bill(&mut self, id: usize) {
        if self.programs.is_closing_time {
            return;
        }
        if !self.producers.contains_key(&id) {
            return self.start_billing();
        }
        self.begin(id, move |simulation, begun| match begun {
            Ok(()) => {
                simulation.programs.transactions.push(Outcome::NotCommitted);
                let number = simulation.programs.transactions.len() - 1;
                simulation.narrate(|| format!("producer {id} begins transaction {number}"));
                let steps = simulation.cluster.one_of(4);
                simulation.bill_more(id, number, steps);
            }
            Err(error) => simulation.handle_begin_error(id, &error, Simulation::bill, Simulation::start_billing),
        });
    }

    /// Handles a failure to begin a transaction: retries if the error is retriable, and otherwise restarts the
    /// application.
    fn handle_begin_error(
        &mut self,
        id: usize,
        error: &ClientError,
        again: fn(&mut Simulation, usize),
        restart: fn(&mut Simulation),
    ) {
        self.narrate(|| format!("producer {id} cannot begin: {error}"));
        if error.retriable() {
            return self.after(300, move |simulation| again(simulation, id));
        }
        self.check_fence(id, error);
        self.end_producer(id);
        self.after(300, restart);
    }

    fn bill_more(&mut self, id: usize, number: usize, steps: usize) {
        if !self.producers.contains_key(&id) {
            return self.bill(id);
        }

        if steps == 0 {
            let commits = self.cluster.chance(70);
            return self.finish(id, number, commits, Simulation::bill);
        }

        for _ in 0..=self.cluster.one_of(2) {
            let partition = self.cluster.one_of(self.count(ORDERS)) as i32;
            let value = format!("{id}:{}", self.programs.sent.len());
            if !self.send_order(id, ORDERS, partition, value, Some(number)) {
                return self.finish(id, number, false, Simulation::bill);
            }
        }
        // Most transactions are short, but a few exceed the transaction timeout.
        let ms = match self.cluster.one_of(100) {
            0 if !self.is_calm => 25_000,
            1..50 => 0,
            _ => self.cluster.one_of(300),
        };
        self.after(ms, move |simulation| simulation.bill_more(id, number, steps - 1));
    }

    /// Commits or aborts a transaction, and then continues with `next`.
    fn finish(&mut self, id: usize, number: usize, commits: bool, next: fn(&mut Simulation, usize)) {
        if commits {
            self.programs.transactions[number] = Outcome::Unknown;
        }
        self.end_transaction(id, commits, move |simulation, ended| {
            simulation.narrate(|| format!("transaction {number}, commits: {commits}: {ended:?}"));
            let repeats = simulation.cluster.chance(50);
            match ended {
                Ok(()) => {
                    let outcome = if commits { Outcome::Committed } else { Outcome::NotCommitted };
                    simulation.programs.transactions[number] = outcome;
                }
                // The transaction can only be aborted.
                Err(_) if commits && simulation.must_abort(id) => {
                    simulation.programs.transactions[number] = Outcome::NotCommitted;
                    return simulation.finish(id, number, false, next);
                }
                Err(error) if error.retriable() && repeats => {
                    return simulation.after(300, move |simulation| simulation.finish(id, number, commits, next));
                }
                Err(_) => {}
            }
            let ms = simulation.cluster.one_of(400);
            simulation.after(ms, move |simulation| next(simulation, id));
        });
    }

    // The readers.

    fn start_reader(&mut self) {
        let auto_commit = [None, Some(Duration::from_secs(1)), Some(Duration::from_secs(5))][self.cluster.one_of(3)];
        let id = self.new_consumer("audit", auto_commit);
        self.narrate(|| format!("reader {id} starts, auto-commit: {auto_commit:?}"));
        self.read_on(id, auto_commit.is_none());
        if self.cluster.chance(20) {
            let ms = self.cluster.one_of(3_000);
            self.after(ms, move |simulation| simulation.close_consumer(id));
        }
    }

    fn read_on(&mut self, id: usize, commits: bool) {
        if !self.is_open(id) {
            let ms = self.cluster.one_of(2_000);
            return self.after(ms, Simulation::start_reader);
        }

        let polled = self.poll(id).unwrap_or_else(|error| panic!("a poll of reader {id} failed: {error}"));
        self.narrate_events(id, &polled.events);
        let is_revoked = polled.events.iter().any(|event| matches!(event, RebalanceEvent::Revoked(_)));
        self.programs.received_orders.extend(polled.records.iter().flat_map(|(_, values)| values.iter().cloned()));
        let ms = self.work_time();

        if commits && (is_revoked || self.cluster.chance(10)) {
            return self.after(ms, move |simulation| {
                if !simulation.is_open(id) {
                    return simulation.read_on(id, commits);
                }
                simulation.commit(id, None, COMMIT, move |simulation, committed| {
                    simulation.narrate(|| format!("reader {id} commits: {committed:?}"));
                    simulation.at(simulation.now(), move |simulation| simulation.read_on(id, commits));
                });
            });
        }
        self.after(ms, move |simulation| simulation.read_on(id, commits));
    }

    fn narrate_events(&mut self, id: usize, events: &[RebalanceEvent]) {
        if !events.is_empty() {
            self.narrate(|| format!("member {id}: {events:?}"));
        }
    }

    /// Returns a random processing time between two polls, in milliseconds. It occasionally exceeds
    /// `max.poll.interval.ms`.
    fn work_time(&mut self) -> usize {
        match self.cluster.one_of(200) {
            0 if !self.is_calm => 15_000 + self.cluster.one_of(25_000),
            1..20 => self.cluster.one_of(2_000),
            _ => 100 + self.cluster.one_of(500),
        }
    }

    // The workers.

    fn start_worker(&mut self) {
        let consumer = self.new_consumer("workers", None);
        let transactional_id = format!("worker-{}", self.programs.client_count);
        let producer = self.new_producer(Some(&transactional_id));
        self.narrate(|| format!("worker {consumer} starts with producer {producer}"));
        self.programs.workers.push((consumer, producer));
        self.work(consumer);
    }

    fn producer_of(&self, worker: usize) -> usize {
        self.programs.workers.iter().find(|(consumer, _)| *consumer == worker).unwrap().1
    }

    /// Returns whether both of a worker's clients are running. If not, shuts the worker down and schedules a
    /// replacement.
    fn is_at_work(&mut self, id: usize) -> bool {
        let producer = self.producer_of(id);
        let is_at_work = self.is_open(id) && self.producers.contains_key(&producer);
        if !is_at_work {
            if self.is_calm {
                // Shut down cleanly once faults have stopped: an open transaction would block the group until it times
                // out.
                self.end_transaction(producer, false, move |simulation, _| simulation.end_producer(producer));
            } else {
                self.end_producer(producer);
            }
            self.close_consumer(id);
            let ms = self.cluster.one_of(2_000);
            self.after(ms, Simulation::start_worker);
        }
        is_at_work
    }

    fn work(&mut self, id: usize) {
        if !self.is_at_work(id) {
            return;
        }

        let polled = self.poll(id).unwrap_or_else(|error| panic!("a poll of worker {id} failed: {error}"));
        self.narrate_events(id, &polled.events);
        let orders: Vec<String> = polled.records.into_iter().flat_map(|(_, values)| values).collect();
        if orders.is_empty() {
            let ms = self.work_time();
            return self.after(ms, move |simulation| simulation.work(id));
        }

        let producer = self.producer_of(id);
        self.begin(producer, move |simulation, begun| match begun {
            Ok(()) => simulation.invoice(id, orders),
            // The worker cannot process the orders, so it restarts.
            Err(error) => {
                if !error.retriable() {
                    simulation.check_fence(producer, &error);
                }
                simulation.end_producer(producer);
                simulation.work(id);
            }
        });
    }

    /// Writes the invoices for some orders.
    fn invoice(&mut self, id: usize, orders: Vec<String>) {
        if !self.is_at_work(id) {
            return;
        }

        let producer = self.producer_of(id);
        self.programs.transactions.push(Outcome::NotCommitted);
        let number = self.programs.transactions.len() - 1;
        self.narrate(|| format!("worker {id} begins transaction {number} for {orders:?}"));

        for order in orders {
            let partition = self.cluster.one_of(self.count(INVOICES)) as i32;
            if !self.send_order(producer, INVOICES, partition, format!("{order}/{number}"), Some(number)) {
                return self.end_work(id, number, false);
            }
        }

        // Sometimes exceed the group's poll interval, but not the transaction timeout.
        let is_slow = !self.is_calm && self.cluster.chance(25);
        let ms = if is_slow { 9_000 + self.cluster.one_of(9_000) } else { self.work_time() };

        self.after(ms, move |simulation| {
            if !simulation.is_at_work(id) {
                return;
            }
            let committer = simulation.committer(id);
            let offsets: Offsets = simulation.consumers[&id].positions();
            simulation.send_offsets(producer, &committer, &offsets, move |simulation, sent: Result<()>| {
                simulation.narrate(|| format!("offsets of {number}: {sent:?}"));
                simulation.end_work(id, number, sent.is_ok());
            });
        });
    }

    /// Commits or aborts a worker's transaction. Unless it commits, its orders are read again.
    fn end_work(&mut self, id: usize, number: usize, commits: bool) {
        let producer = self.producer_of(id);
        if !self.is_at_work(id) {
            return;
        }

        if commits {
            self.programs.transactions[number] = Outcome::Unknown;
        }
        self.end_transaction(producer, commits, move |simulation, ended| {
            simulation.narrate(|| format!("transaction {number}, commits: {commits}: {ended:?}"));
            match ended {
                Ok(()) if commits => simulation.programs.transactions[number] = Outcome::Committed,
                Ok(()) => simulation.forget_positions(id),
                Err(_) if commits && simulation.must_abort(producer) => {
                    simulation.programs.transactions[number] = Outcome::NotCommitted;
                    return simulation.end_work(id, number, false);
                }
                // The outcome is unknown. The next worker resumes from the committed offsets.
                Err(_) => simulation.end_producer(producer),
            }
            simulation.after(10, move |simulation| simulation.work(id));
        });
    }

    /// Changes group membership while no faults are being injected.
    pub(super) fn change_members(&mut self) {
        for _ in 0..=self.cluster.one_of(2) {
            let consumers: Vec<usize> = self.consumers.keys().copied().collect();
            let id = consumers[self.cluster.one_of(consumers.len())];
            let ms = self.cluster.one_of(1_000);
            self.after(ms, move |simulation| {
                simulation.narrate(|| format!("consumer {id} is closed"));
                simulation.close_consumer(id);
            });
        }
        // Also start a consumer that is closed almost immediately.
        let id = self.new_consumer("audit", None);
        let polls = self.cluster.one_of(5);
        self.poll_then_close(id, polls);
    }

    /// Polls a few times, and closes the consumer.
    fn poll_then_close(&mut self, id: usize, polls: usize) {
        if !self.is_open(id) {
            return;
        }

        if polls == 0 {
            self.narrate(|| format!("consumer {id} is closed after a glance"));
            return self.close_consumer(id);
        }

        let polled = self.poll(id).unwrap_or_else(|error| panic!("a poll of consumer {id} failed: {error}"));
        self.programs.received_orders.extend(polled.records.iter().flat_map(|(_, values)| values.iter().cloned()));
        let ms = self.cluster.one_of(200);
        self.after(ms, move |simulation| simulation.poll_then_close(id, polls - 1));
    }
}
