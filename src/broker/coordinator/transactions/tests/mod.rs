//! Tests of a shard with a simulated log, simulated partitions and a simulated clock.

mod ending;
mod lifetime;
mod producers;
mod property;

use std::collections::{BTreeMap, VecDeque};

use super::*;
use crate::machine::{Coordinator, EncodedRecord};

const TIMEOUT: i32 = 60_000;
/// The leader epoch of the shard's partition.
const COORDINATOR_EPOCH: i32 = 3;

fn config() -> TransactionConfig {
    TransactionConfig::new(&ConfigValues::broker::<_, &str, &str>([]).unwrap().0)
}

/// A shard with a simulated log and clock. Writes and markers succeed immediately, unless a test fails or delays them.
struct World {
    shard: TxnCoordinatorShard,
    log: Vec<EncodedRecord>,
    /// The writes at the end of the log that wait for the sync of a later one. Each has one record.
    deferred_writes: Vec<CoordinatorWriteId>,
    now: Timestamp,
    next_token: u64,
    next_id: ProducerId,
    replies: BTreeMap<PendingRequestId, Reply>,
    /// An error to inject into the next write.
    write_error: Option<ErrorCode>,
    /// Whether markers wait for [`World::deliver`].
    holds_markers: bool,
    markers: VecDeque<TxnMarker>,
    /// The markers written to partitions, in order.
    written: Vec<TxnMarker>,
    /// The transactional IDs that are backing off before retrying their completion write.
    resting: Vec<String>,
}

impl World {
    /// Creates a `World` with the given `transaction.version`.
    fn at(level: i16) -> World {
        let mut shard = TxnCoordinatorShard::new(config());
        assert_eq!(shard.on_loaded(COORDINATOR_EPOCH, 1_000), TxnCoordinatorResult::default());
        shard.transaction_version = level;
        World {
            shard,
            log: Vec::new(),
            deferred_writes: Vec::new(),
            now: 1_000,
            next_token: 0,
            next_id: 100,
            replies: BTreeMap::new(),
            write_error: None,
            holds_markers: false,
            markers: VecDeque::new(),
            written: Vec::new(),
            resting: Vec::new(),
        }
    }

    fn token(&mut self) -> PendingRequestId {
        self.next_token += 1;
        PendingRequestId(self.next_token)
    }

    fn take(&mut self, step: TxnCoordinatorResult) {
        for (token, reply) in step.replies {
            assert!(self.replies.insert(token, reply).is_none(), "{token:?} is answered twice");
        }
        for write in step.writes {
            assert!(!write.records.is_empty() && write.transactional.is_none());
            self.append(&write);
        }
        for call in step.calls {
            let answer = match call {
                TxnCoordinatorRpc::AllocateProducerId => {
                    self.next_id += 1;
                    TxnCoordinatorRpcResult::ProducerId(Ok(self.next_id))
                }
                TxnCoordinatorRpc::WriteMarker(marker) if self.holds_markers => {
                    self.markers.push_back(marker);
                    continue;
                }
                TxnCoordinatorRpc::WriteMarker(marker) => {
                    self.written.push(marker.clone());
                    TxnCoordinatorRpcResult::Marked(marker)
                }
                TxnCoordinatorRpc::Rest(id) => {
                    self.resting.push(id);
                    continue;
                }
            };
            let step = self.shard.on_answer(answer, self.now);
            self.take(step);
        }
    }

    /// Appends a write. Unless it is deferrable, it is then synced together with the deferred writes.
    fn append(&mut self, write: &machine::CoordinatorWrite<TransactionRecord>) {
        if let Some(code) = self.write_error.take() {
            let step = self.shard.on_written(write.id, Err(code), self.now);
            return self.take(step);
        }

        self.log.extend(write.records.iter().map(|record| record.encode().unwrap()));
        self.deferred_writes.push(write.id);
        let mut step = self.shard.on_appended(write.id, self.now);
        if !write.is_deferrable {
            assert_eq!(step, TxnCoordinatorResult::default(), "a write took effect before its sync");
            for id in std::mem::take(&mut self.deferred_writes) {
                step.extend(self.shard.on_written(id, Ok(()), self.now));
            }
        }
        self.take(step);
    }

    /// Writes the delayed markers, and ends any backoffs.
    fn deliver(&mut self) {
        while let Some(marker) = self.markers.pop_front() {
            self.written.push(marker.clone());
            let step = self.shard.on_answer(TxnCoordinatorRpcResult::Marked(marker), self.now);
            self.take(step);
        }
        for id in std::mem::take(&mut self.resting) {
            let step = self.shard.on_answer(TxnCoordinatorRpcResult::Rested(id), self.now);
            self.take(step);
        }
    }

    /// Advances the clock by `ms`, firing each timer at its deadline.
    fn wait(&mut self, ms: i64) {
        let end = self.now + ms;
        while let Some(deadline) = self.shard.next_deadline().filter(|deadline| *deadline <= end) {
            self.now = self.now.max(deadline);
            let step = self.shard.on_time(self.now);
            self.take(step);
        }
        self.now = end;
    }

    fn init(&mut self, id: &str, current: Option<ProducerIdAndEpoch>) -> InitTxnProducerReply {
        let token = self.token();
        let request = InitTxnProducerRequest { transactional_id: id.to_owned(), timeout_ms: TIMEOUT, current };
        let step = self.shard.init(token.into(), request, self.now);
        self.take(step);
        match &self.replies[&token] {
            Reply::Init(reply) => *reply,
            other => panic!("{other:?} is no answer to InitProducerId"),
        }
    }

    fn join(&mut self, id: &str, producer: ProducerIdAndEpoch, partitions: &[i32], version: i16) -> ErrorCode {
        let token = self.token();
        let request = join(id, producer, partitions, version);
        let step = self.shard.join(token.into(), &request, self.now);
        self.take(step);
        match &self.replies[&token] {
            Reply::Join(AddTxnPartitionsReply(code)) => *code,
            other => panic!("{other:?} is no answer to AddPartitionsToTxn"),
        }
    }

    fn end(&mut self, id: &str, producer: ProducerIdAndEpoch, committed: bool, version: i16) -> EndTransactionReply {
        let token = self.token();
        let request = EndTransactionRequest { transactional_id: id.to_owned(), producer, committed, version };
        let step = self.shard.end(token.into(), request, self.now);
        self.take(step);
        match &self.replies[&token] {
            Reply::End(reply) => *reply,
            other => panic!("{other:?} is no answer to EndTxn"),
        }
    }

    /// Sends a `settle` request, and returns its ID.
    fn settle(&mut self, id: &str) -> PendingRequestId {
        let token = self.token();
        let step = self.shard.wait_for_transition(token.into(), id);
        self.take(step);
        token
    }

    /// Returns whether the transactional ID has no change in flight.
    fn settles(&mut self, id: &str) -> bool {
        let token = self.settle(id);
        self.replies.contains_key(&token)
    }

    /// Initializes a producer, and starts a transaction on these partitions.
    fn begin(&mut self, id: &str, partitions: &[i32], version: i16) -> ProducerIdAndEpoch {
        let producer = self.init(id, None).unwrap();
        assert_eq!(self.join(id, producer, partitions, version), ErrorCode::NONE);
        producer
    }

    #[track_caller]
    fn state(&self, id: &str) -> TransactionState {
        self.shard.stored(id).unwrap().state
    }

    /// Returns a new shard rebuilt by replaying the log. It has not sent any markers yet.
    fn restarted(&self) -> TxnCoordinatorShard {
        let mut shard = TxnCoordinatorShard::new(self.shard.config.clone());
        for EncodedRecord { key, value } in &self.log {
            shard.replay(key.clone(), value.clone(), None).unwrap();
        }
        shard
    }

    /// Simulates a coordinator restart, which loses the markers in flight.
    fn restart(&mut self) {
        self.markers.clear();
        self.resting.clear();
        self.deferred_writes.clear();
        let level = self.shard.transaction_version;
        self.shard = self.restarted();
        self.shard.transaction_version = level;
        let step = self.shard.on_loaded(COORDINATOR_EPOCH + 1, self.now);
        self.take(step);
    }

    /// Simulates a restart that also loses the deferred writes.
    fn lose_power(&mut self) {
        self.log.truncate(self.log.len() - self.deferred_writes.len());
        self.restart();
    }
}

fn join(id: &str, producer: ProducerIdAndEpoch, partitions: &[i32], version: i16) -> AddTxnPartitionsRequest {
    let partitions = partitions.iter().map(|partition| TopicPartition::new("t", *partition)).collect();
    AddTxnPartitionsRequest { transactional_id: id.to_owned(), producer, partitions, version }
}

fn epoch(producer: ProducerIdAndEpoch, epoch: i16) -> ProducerIdAndEpoch {
    ProducerIdAndEpoch { epoch, ..producer }
}
