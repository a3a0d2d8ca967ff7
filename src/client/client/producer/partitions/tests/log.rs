//! Simulates a partition with leader elections and broken connections. Every record reported as written must be in the
//! log exactly once, and all records in the log must be in order, including those reported as failed. A batch
//! that the producer is waiting for must never be followed by enough batches for the broker to forget it.

use std::collections::{BTreeSet, VecDeque};

use strandline_record::batch::increment_sequence;

use super::*;

/// The number of recent batches that a broker remembers per producer.
const REMEMBERED: usize = 5;
const STEPS: usize = 400;

/// What goes wrong in a run.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Scenario {
    /// Elections, restarts, lost responses and late requests.
    Faults,
    /// Invalid records, oversized batches and retriable rejections. Every valid record must be written.
    InvalidRecords,
    /// All of these. A record may also become invalid between two attempts, as when its timestamp gets too old.
    Both,
    /// Bursts of records, and a leader that often appends a batch but times out. Every record must be written.
    Timeouts,
}

impl Scenario {
    /// Returns whether the broker never loses state, so that every valid record must be written.
    fn is_lossless(self) -> bool {
        matches!(self, Scenario::InvalidRecords | Scenario::Timeouts)
    }

    fn has_invalid_records(self) -> bool {
        matches!(self, Scenario::InvalidRecords | Scenario::Both)
    }
}

/// A batch in the log.
struct Entry {
    epoch: i16,
    base_sequence: i32,
    values: Vec<usize>,
}

/// A request in transit. `sent` is `None` if the producer has given up on it.
struct Message {
    node: NodeId,
    batch: bytes::Bytes,
    sent: Option<Vec<InFlightBatch>>,
}

impl Message {
    fn values(&self) -> Vec<usize> {
        let batch = Batch::parse(&self.batch).unwrap();
        let body = batch.body(1 << 20).unwrap();
        let value = |value: &[u8]| std::str::from_utf8(value).unwrap().parse().unwrap();
        body.iter().map(|record| value(record.unwrap().value.unwrap())).collect()
    }
}

struct Simulation {
    seed: u64,
    bench: Bench,
    jitter: BackoffJitter,
    log: Vec<Entry>,
    /// The number of batches that are on all replicas.
    replicated: usize,
    /// How many batches the leader remembers: only one after a restart.
    remembered: usize,
    leader: NodeId,
    /// The requests on the producer's connection. `late` holds requests from a broken connection that the broker may
    /// still handle.
    messages: VecDeque<Message>,
    late: VecDeque<Message>,
    deliveries: Vec<RecordDeliveryFuture>,
    scenario: Scenario,
    /// The values that the broker rejects.
    invalid: BTreeSet<usize>,
}

/// Runs the simulation with one seed.
pub(super) fn run(seed: u64, scenario: Scenario) {
    let timeout = if scenario.is_lossless() { "600000" } else { "3000" };
    let batch_size = match scenario {
        Scenario::Timeouts => "1",
        Scenario::Faults => "120",
        Scenario::InvalidRecords | Scenario::Both => "150",
    };
    let mut simulation = Simulation {
        seed,
        bench: Bench::new(&[("batch.size", batch_size), ("delivery.timeout.ms", timeout)]),
        jitter: BackoffJitter::new(seed),
        log: Vec::new(),
        replicated: 0,
        remembered: REMEMBERED,
        leader: 1,
        messages: VecDeque::new(),
        late: VecDeque::new(),
        deliveries: Vec::new(),
        scenario,
        invalid: BTreeSet::new(),
    };
    for _ in 0..STEPS {
        simulation.step();
        simulation.check_window();
    }
    while !simulation.deliveries.iter().all(RecordDeliveryFuture::is_done) {
        simulation.advance(10);
        simulation.receive(true);
    }
    simulation.check();
}

impl Simulation {
    fn one_of(&mut self, count: usize) -> usize {
        (self.jitter.next_value() * count as f64) as usize
    }

    fn step(&mut self) {
        match self.one_of(100) {
            0..30 => {
                if self.scenario.has_invalid_records() && self.one_of(8) == 0 {
                    let age = if self.scenario == Scenario::Both { self.one_of(8) } else { 0 };
                    self.invalid.insert(self.deliveries.len().saturating_sub(age));
                }
                let value = self.deliveries.len().to_string();
                self.deliveries.push(self.bench.send(&value));
            }
            30..42 if self.scenario.is_lossless() => {}
            30..32 => self.elect(),
            32..34 => self.remembered = 1,
            34..37 => self.break_connection(),
            37..42 => {
                if let Some(message) = self.late.pop_front() {
                    let _ = self.append(&message);
                }
            }
            42..80 => self.receive(false),
            _ => {
                let millis = self.one_of(150) as u64;
                self.advance(millis);
            }
        }
    }

    fn advance(&mut self, millis: u64) {
        self.bench.advance_ms(millis);
        while let Some((node, sent)) = self.bench.next() {
            self.messages.push_back(Message { node, batch: sent[0].sealed.bytes.clone(), sent: Some(sent) });
        }
    }

    /// Elects the other broker as leader, which may lose unreplicated batches.
    fn elect(&mut self) {
        let kept = self.replicated + self.one_of(self.log.len() - self.replicated + 1);
        self.log.truncate(kept);
        self.leader = 3 - self.leader;
        let mut response = metadata(&MetadataRequest::default(), 1);
        let partition = &mut response.topics[0].partitions[0];
        let epoch = self.bench.view.leader("t", 0).unwrap().1 + 1;
        (partition.leader_id, partition.leader_epoch) = (self.leader, epoch);
        self.bench.view = self.bench.view.merged_with(&response, true);
    }

    fn break_connection(&mut self) {
        for mut message in std::mem::take(&mut self.messages) {
            let sent = message.sent.take().unwrap();
            self.bench.lose(sent);
            if self.one_of(2) == 0 {
                self.late.push_back(message);
            }
        }
    }

    /// Has the broker handle the next request. Unless `is_calm`, the response may be an error or be lost.
    fn receive(&mut self, is_calm: bool) {
        let Some(mut message) = self.messages.pop_front() else { return };
        let sent = message.sent.take().unwrap();
        let mut chance = if is_calm { 50 } else { self.one_of(100) };
        if self.scenario == Scenario::InvalidRecords && chance >= 5 {
            chance = 50;
        }
        if self.scenario == Scenario::Timeouts {
            chance = if chance < 30 { 10 } else { 50 };
        }
        let answer = match chance {
            0..5 => Err(ErrorCode::NOT_ENOUGH_REPLICAS),
            _ => self.append(&message),
        };
        match (answer, chance) {
            (Err(ErrorCode::INVALID_RECORD), 25..) => {
                let mut indexes = self.invalid_indexes(&message);
                // A broker may report only some of the invalid records.
                indexes.truncate(1 + self.one_of(3));
                self.bench.reject(sent, &indexes);
            }
            (Ok(_), 5..15) => self.bench.answer(sent, Err(ErrorCode::REQUEST_TIMED_OUT)),
            (_, 15..25) => {
                self.bench.lose(sent);
                self.break_connection();
            }
            (answer, _) => {
                if answer.is_ok() {
                    self.replicated = self.log.len();
                }
                self.bench.answer(sent, answer);
            }
        }
    }

    fn invalid_indexes(&self, message: &Message) -> Vec<i32> {
        let records = (0..).zip(message.values());
        records.filter(|(_, value)| self.invalid.contains(value)).map(|(index, _)| index).collect()
    }

    /// Appends a batch as Kafka does, accepting any starting sequence number from an unknown producer.
    fn append(&mut self, message: &Message) -> std::result::Result<i64, ErrorCode> {
        if message.node != self.leader {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        let batch = Batch::parse(&message.batch).unwrap();
        // Kafka validates a batch before it checks the sequence number.
        if self.scenario.has_invalid_records() && batch.record_count() > 4 {
            return Err(ErrorCode::MESSAGE_TOO_LARGE);
        }
        if !self.invalid_indexes(message).is_empty() {
            return Err(ErrorCode::INVALID_RECORD);
        }
        let epoch = batch.producer_epoch();
        let base_sequence = batch.base_sequence();
        if let Some(last) = self.log.last() {
            let known = self.log.iter().enumerate().rev().take(self.remembered);
            let mut known = known.filter(|(_, entry)| entry.epoch == epoch);
            if let Some((at, _)) = known.find(|(_, entry)| {
                entry.base_sequence == base_sequence && entry.values.len() as i32 == batch.record_count()
            }) {
                return Ok(self.log[..at].iter().map(|entry| entry.values.len() as i64).sum());
            }
            let next = increment_sequence(last.base_sequence, last.values.len() as i32);
            let expected = if epoch == last.epoch { next } else { 0 };
            if epoch < last.epoch {
                return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
            }
            if base_sequence != expected {
                return Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
            }
        }
        let offset = self.log.iter().map(|entry| entry.values.len() as i64).sum();
        self.log.push(Entry { epoch, base_sequence, values: message.values() });
        self.remembered = REMEMBERED.min(self.remembered + 1);
        Ok(offset)
    }

    /// Checks that the broker could still detect a retry of each batch in flight as a duplicate.
    fn check_window(&self) {
        let forgotten = &self.log[..self.log.len().saturating_sub(REMEMBERED)];
        for message in &self.messages {
            let batch = Batch::parse(&message.batch).unwrap();
            let position = (batch.producer_epoch(), batch.base_sequence());
            let is_forgotten = forgotten.iter().any(|entry| (entry.epoch, entry.base_sequence) == position);
            assert!(!is_forgotten, "seed {}: the broker has forgotten the batch {position:?}", self.seed);
        }
    }

    fn check(&self) {
        let seed = self.seed;
        let values: Vec<usize> = self.log.iter().flat_map(|entry| entry.values.clone()).collect();
        assert!(values.is_sorted_by(|first, next| first < next), "seed {seed}: {values:?}");
        let mut written = 0;
        for (value, delivery) in self.deliveries.iter().enumerate() {
            if let Ok(DeliveredRecord { offset, .. }) = delivery.result().unwrap() {
                let at = values.binary_search(&value);
                let at = at.unwrap_or_else(|_| panic!("seed {seed}: {value} is not in the log: {values:?}"));
                assert!(
                    offset.is_none_or(|offset| offset == at as i64),
                    "seed {seed}: {value} is at {at}, not {offset:?}"
                );
                written += 1;
            }
        }
        let expected = match self.scenario {
            Scenario::Faults => 21,
            Scenario::InvalidRecords | Scenario::Timeouts => self.deliveries.len() - self.invalid.len(),
            Scenario::Both => 1,
        };
        assert!(written >= expected, "seed {seed}: only {written} records were written");
    }
}
