//! The simulated applications. Each has a transactional id and a group, and runs one transaction after another. An
//! application exits at random, even in the middle of a transaction, and then restarts.

use bytes::Bytes;
use strandline_common::ids::Uuid;
use strandline_coordinator::groups::offsets::{
    CommitOffsetsReply, CommitOffsetsRequest, PartitionOffsetCommit, TopicOffsetCommit,
};
use strandline_coordinator::transactions::end::{EndTransactionReply, EndTransactionRequest};
use strandline_coordinator::transactions::init::{InitTxnProducerReply, InitTxnProducerRequest};
use strandline_coordinator::transactions::partitions::{AddTxnPartitionsReply, AddTxnPartitionsRequest};
use strandline_coordinator::transactions::{Reply, TxnCoordinatorShard};
use strandline_coordinator::{CoordinatorResultOf, PendingRequestId, ProducerIdAndEpoch};
use strandline_log::{AppendOptions, AppendOrigin, FirstTxnBatch, TxnVerificationGuard};
use strandline_protocol::ErrorCode;
use strandline_record::{BatchBuilder, BatchOptions, BatchProducerFields};
use strandline_replica::RequiredAcks;

use super::{DATA, PROGRAMS, Simulation, TIMEOUT, TOPIC};

/// A transaction's outcome, as far as the application knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// No commit was requested, so the transaction must end up aborted.
    NotCommitted,
    /// The response to the commit was lost.
    Unknown,
    /// The commit was confirmed.
    Committed,
}

/// What an application wrote in one transaction.
#[derive(Debug, Clone)]
pub(super) struct Written {
    pub(super) program: usize,
    /// The number of acknowledged records by partition.
    pub(super) records: [i32; 2],
    /// Whether the transaction commits an offset for the application's group. That offset is the transaction number.
    pub(super) has_offset: bool,
    pub(super) outcome: Outcome,
}

/// The state of a running application.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Program {
    producer: Option<ProducerIdAndEpoch>,
    /// The number of the open transaction.
    open_transaction: Option<usize>,
    /// Whether a step has failed, so that the transaction must be aborted.
    has_failed: bool,
    /// The partition of a batch that got no response. The batch must be resent before the commit.
    unanswered_partition: Option<usize>,
    /// Set while an EndTxn is unresolved: `true` for a commit, and `false` for an abort.
    pending_end: Option<bool>,
}

/// A batch that is delivered late.
pub(super) struct Late {
    pub(super) broker: usize,
    batch: Bytes,
    guard: TxnVerificationGuard,
}

/// Transient errors, after which the client retries the request.
const RETRIABLE_ERRORS: [ErrorCode; 6] = [
    ErrorCode::CONCURRENT_TRANSACTIONS,
    ErrorCode::NOT_COORDINATOR,
    ErrorCode::COORDINATOR_NOT_AVAILABLE,
    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::NETWORK_EXCEPTION,
];

impl Simulation {
    /// Runs an application's next step.
    pub(super) fn work(&mut self, program: usize) {
        if self.cluster.chance(2) {
            self.programs[program] = Program::default();
            return;
        }

        let Program { producer, open_transaction, has_failed, unanswered_partition, pending_end } =
            self.programs[program];
        match (producer, open_transaction, pending_end) {
            (None, ..) => self.init(program),
            (Some(producer), Some(number), Some(committed)) => self.end(program, producer, number, committed),
            (Some(_), None, _) => {
                self.programs[program].open_transaction = Some(self.written.len());
                let outcome = Outcome::NotCommitted;
                self.written.push(Written { program, records: [0; 2], has_offset: false, outcome });
            }
            (Some(producer), Some(number), None) => {
                let is_empty = self.written[number].records == [0; 2] && !self.written[number].has_offset;
                let done = match (unanswered_partition, self.cluster.one_of(10)) {
                    _ if has_failed => return self.end(program, producer, number, false),
                    (Some(partition), _) => self.write(program, producer, number, partition),
                    (None, 0..3) if !is_empty => {
                        let committed = self.cluster.chance(75);
                        return self.end(program, producer, number, committed);
                    }
                    (None, 3) => self.commit_offset(program, producer, number),
                    (None, choice) => self.write(program, producer, number, choice % DATA.len()),
                };

                self.cluster.trace(format!(
                    "{program} writes in {number} as {producer:?}: {done:?}, {:?}",
                    self.written[number]
                ));
                let passes = done.err().is_none_or(|code| RETRIABLE_ERRORS.contains(&code));
                self.programs[program].has_failed = !passes;
            }
        }
    }

    /// Sends a request to the transaction coordinator. Fails if the coordinator is not running, or if the response is
    /// lost.
    fn ask<T: TryFrom<Reply>>(
        &mut self,
        ask: impl FnOnce(&mut TxnCoordinatorShard, PendingRequestId, i64) -> CoordinatorResultOf<TxnCoordinatorShard>,
    ) -> Result<T, ErrorCode> {
        let mut reply = self.cluster.ask_transactions(ask)?;
        // The coordinator may be killed after the change is in its log, and before the client has the response.
        if self.cluster.chance(3) {
            self.kill(self.cluster.transaction_coordinator());
            return Err(ErrorCode::NETWORK_EXCEPTION);
        }
        let reply = T::try_from(reply.try_recv().unwrap());
        reply.map_err(|_| panic!("the response belongs to another request"))
    }

    fn init(&mut self, program: usize) {
        let request = InitTxnProducerRequest {
            transactional_id: PROGRAMS[program].into(),
            timeout_ms: TIMEOUT.as_millis() as i32,
            current: None,
        };
        let reply: Result<InitTxnProducerReply, _> =
            self.ask(|shard, token, now| shard.init(token.into(), request, now));
        self.cluster.trace(format!("{program} begins: {reply:?}"));
        if let Ok(Ok(producer)) = reply {
            self.programs[program].producer = Some(producer);
        }
    }

    /// Asks the coordinator to add a partition to a transaction, if this is the first write to it.
    fn guard(
        &mut self,
        program: usize,
        producer: ProducerIdAndEpoch,
        broker: usize,
        sequence: i32,
    ) -> Result<TxnVerificationGuard, ErrorCode> {
        let partition = self.cluster.brokers[broker].partition().ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        if self.skips_coordinator {
            return Ok(TxnVerificationGuard::Unchecked);
        }

        let batch = FirstTxnBatch { producer_id: producer.id, epoch: producer.epoch, sequence, raises_epoch: true };
        let guard = partition.begin_verification(batch, self.cluster.now()).map_err(|error| error.code())?;
        if matches!(guard, TxnVerificationGuard::Noted(_)) {
            let transactional_id = PROGRAMS[program].to_owned();
            let partitions = [partition.id().clone()].into();
            let request = AddTxnPartitionsRequest { transactional_id, producer, partitions, version: 2 };
            let AddTxnPartitionsReply(code) = self.ask(|shard, token, now| shard.join(token.into(), &request, now))?;
            if code != ErrorCode::NONE {
                return Err(code);
            }
        }
        Ok(guard)
    }

    fn write(
        &mut self,
        program: usize,
        producer: ProducerIdAndEpoch,
        number: usize,
        partition: usize,
    ) -> Result<(), ErrorCode> {
        let broker = DATA[partition];
        let sequence = self.written[number].records[partition];
        let guard = self.guard(program, producer, broker, sequence)?;

        let producer = BatchProducerFields { id: producer.id, epoch: producer.epoch, base_sequence: sequence };
        let mut builder = BatchBuilder::new(BatchOptions { producer, transactional: true, ..BatchOptions::default() });
        builder.append(self.cluster.now(), None, Some(number.to_string().as_bytes()), std::iter::empty());
        let batch = builder.build().unwrap();

        if self.cluster.chance(5) {
            self.late.push(Late { broker, batch, guard });
            return Err(ErrorCode::REQUEST_TIMED_OUT);
        }

        self.append(broker, batch, guard)?;
        if self.cluster.chance(5) {
            self.programs[program].unanswered_partition = Some(partition);
            return Err(ErrorCode::NETWORK_EXCEPTION);
        }

        self.programs[program].unanswered_partition = None;
        self.written[number].records[partition] += 1;
        Ok(())
    }

    fn append(&mut self, broker: usize, batch: Bytes, guard: TxnVerificationGuard) -> Result<(), ErrorCode> {
        let partition = self.cluster.brokers[broker].partition().ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        let append_options = AppendOptions { origin: AppendOrigin::Client, guard, transaction_version: 0 };
        let appended = partition.append_as_leader(batch, append_options, self.cluster.now(), RequiredAcks::All);
        appended.map(drop).map_err(|error| error.code())
    }

    /// Delivers a batch that its application has already abandoned. The transaction may have ended, and the next one
    /// may be open.
    pub(super) fn deliver_late(&mut self) {
        if !self.late.is_empty() {
            let at = self.cluster.one_of(self.late.len());
            let Late { broker, batch, guard } = self.late.swap_remove(at);
            let done = self.append(broker, batch, guard);
            self.cluster.trace(format!("a late batch reaches broker {broker}: {done:?}"));
        }
    }

    fn commit_offset(&mut self, program: usize, producer: ProducerIdAndEpoch, number: usize) -> Result<(), ErrorCode> {
        let guard = self.guard(program, producer, self.cluster.group_coordinator(), -1)?;

        let offset = i64::try_from(number).unwrap();
        let partition = PartitionOffsetCommit { partition: 0, offset, leader_epoch: -1, metadata: None };
        let request = CommitOffsetsRequest {
            group_id: PROGRAMS[program].into(),
            generation_id: -1,
            member_id: String::new(),
            group_instance_id: None,
            knows_member_epochs: true,
            retention_time_ms: -1,
            topics: vec![TopicOffsetCommit { name: TOPIC.into(), topic_id: Uuid::ZERO, partitions: vec![partition] }],
        };

        let mut reply = self.cluster.ask_groups(|groups, token, now| {
            groups.commit_in_transaction(token.into(), request, producer, guard, now)
        })?;
        let reply: CommitOffsetsReply = reply.try_recv().unwrap().try_into().unwrap();
        match reply.topics[0].1[0].1 {
            ErrorCode::NONE => {
                self.written[number].has_offset = true;
                Ok(())
            }
            code => Err(code),
        }
    }

    fn end(&mut self, program: usize, producer: ProducerIdAndEpoch, number: usize, committed: bool) {
        let was_sent = self.programs[program].pending_end.replace(committed).is_some();
        if committed && !was_sent {
            self.written[number].outcome = Outcome::Unknown;
        }

        let request =
            EndTransactionRequest { transactional_id: PROGRAMS[program].into(), producer, committed, version: 2 };
        let reply: Result<EndTransactionReply, _> = self.ask(|shard, token, now| shard.end(token.into(), request, now));
        self.cluster.trace(format!("{program} ends {number} as {producer:?}, commits: {committed}: {reply:?}"));

        match reply.and_then(|reply| reply) {
            Ok(next) => {
                if committed {
                    self.written[number].outcome = Outcome::Committed;
                }
                self.programs[program] = Program { producer: next, ..Program::default() };
            }
            Err(code) if RETRIABLE_ERRORS.contains(&code) => {}
            // The coordinator has aborted the transaction, or another instance has taken over the transactional id.
            Err(_) => self.programs[program] = Program::default(),
        }
    }
}
