//! The transaction coordinator shard, which holds the transactional IDs of one `__transaction_state` partition. Every
//! transaction request enters here. `runtime_hooks` handles log events, timers and responses from other brokers.
//!
//! A pure function turns each request into a `TxnRequestDecision`. A change takes effect only once it is written, and
//! the client gets its response after that. Once a commit or abort is written, the coordinator sends a marker to each
//! partition in the transaction. The transaction is complete when all markers are written.
//!
//! The record that completes a transaction takes effect as soon as it is appended, which saves a sync. Crash: without
//! that record, the next coordinator only repeats the markers. The next transaction cannot have begun, because its
//! first record follows in the same log.

mod runtime_hooks;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use strandline_common::ids::{LeaderEpoch, ProducerId, Timestamp, TopicPartition};
use strandline_config::{ConfigValues, broker};
use strandline_protocol::ErrorCode;

use super::admin::{DescribedTransaction, ListedTransaction, TransactionFilter};
use super::end::{self, EndTransactionReply, EndTransactionRequest};
use super::init::{self, InitTxnProducerReply, InitTxnProducerRequest};
use super::partitions::{self, AddTxnPartitionsReply, AddTxnPartitionsRequest};
use super::records::TransactionRecord;
use super::transaction::{TransactionMetadata, TransactionState};
use crate::machine::{self, CoordinatorWriteId, PendingRequestId, ProducerIdAndEpoch, TypedPendingRequestId, replies};

/// The part of the broker's configuration that the coordinator uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionConfig {
    /// transaction.max.timeout.ms
    pub max_timeout_ms: i64,
    /// transactional.id.expiration.ms
    pub expiration_ms: i64,
    /// transaction.remove.expired.transaction.cleanup.interval.ms
    pub expiration_check_interval_ms: i64,
    /// transaction.abort.timed.out.transaction.cleanup.interval.ms
    pub abort_retry_ms: i64,
}

impl TransactionConfig {
    /// Reads a broker's configuration.
    pub fn new(values: &ConfigValues) -> TransactionConfig {
        TransactionConfig {
            max_timeout_ms: values.get(broker::TRANSACTION_MAX_TIMEOUT_MS),
            expiration_ms: values.get(broker::TRANSACTIONAL_ID_EXPIRATION_MS),
            expiration_check_interval_ms: values.get(broker::TRANSACTION_REMOVE_EXPIRED_CLEANUP_INTERVAL_MS),
            abort_retry_ms: values.get(broker::TRANSACTION_ABORT_TIMED_OUT_CLEANUP_INTERVAL_MS),
        }
    }
}

replies! {
    /// The reply to InitProducerId.
    Init(InitTxnProducerReply),
    /// The reply to AddPartitionsToTxn and AddOffsetsToTxn.
    Join(AddTxnPartitionsReply),
    /// The reply to EndTxn.
    End(EndTransactionReply),
    /// The reply to [`TxnCoordinatorShard::wait_for_transition`].
    Settle(TxnCompletedReply),
}

/// Signals that a transactional ID has no change in flight, so all markers of its last transaction are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TxnCompletedReply;

/// The result of a transaction coordinator request.
pub type TxnCoordinatorResult = machine::CoordinatorResult<TransactionRecord, Reply, TxnCoordinatorRpc>;

/// A request to the rest of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnCoordinatorRpc {
    /// Allocates a new producer ID.
    AllocateProducerId,
    /// Writes a marker, retrying until it succeeds or the partition no longer exists.
    WriteMarker(TxnMarker),
    /// Backs off briefly before retrying the write that completes this transactional ID's transaction.
    Rest(String),
}

/// The response to a [`TxnCoordinatorRpc`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnCoordinatorRpcResult {
    /// The allocated producer ID, or the allocation error.
    ProducerId(Result<ProducerId, ErrorCode>),
    /// The marker was written, or its partition no longer exists.
    Marked(TxnMarker),
    /// The backoff for this transactional ID has elapsed.
    Rested(String),
}

/// A commit or abort marker for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnMarker {
    /// The transactional ID.
    pub transactional_id: String,
    /// The partition to write the marker to.
    pub partition: TopicPartition,
    /// The producer ID, and the epoch to write in the marker.
    pub producer: ProducerIdAndEpoch,
    /// `true` for a commit marker, `false` for an abort marker.
    pub committed: bool,
    /// The leader epoch of the coordinator's partition.
    pub coordinator_epoch: LeaderEpoch,
    /// The `transaction.version` whose rules apply to the epoch.
    pub version: i16,
}

/// The result of looking up a transactional ID.
#[derive(Debug, Clone, Copy)]
pub(super) enum TxnMetadataLookupResult<'a> {
    /// The ID is unknown.
    Unknown,
    /// A write or markers are in flight. `None` if the ID's first write has not completed yet.
    Changing(Option<&'a TransactionMetadata>),
    /// The ID's current state, with no change in flight.
    Settled(&'a TransactionMetadata),
}

/// The inputs to a decision, other than the request itself.
#[derive(Debug)]
pub(super) struct TxnRequestContext<'a> {
    pub(super) current: TxnMetadataLookupResult<'a>,
    pub(super) transaction_version: i16,
    pub(super) unused_producer_id: Option<ProducerId>,
    /// The current time.
    pub(super) now: Timestamp,
}

/// How to handle a request.
#[derive(Debug)]
pub(super) enum TxnRequestDecision<T> {
    /// Reply immediately.
    Reply(T),
    /// Write this state, and reply once it is in the log.
    Change(Box<TransactionMetadata>, T),
    /// Allocate a new producer ID, and then decide again.
    NeedsProducerId,
}

/// A request that may need a new producer ID.
#[derive(Debug, Clone)]
enum ProducerIdRequest {
    Init(TypedPendingRequestId<InitTxnProducerReply>, InitTxnProducerRequest),
    End(TypedPendingRequestId<EndTransactionReply>, EndTransactionRequest),
    /// An abort of this transactional ID's timed-out transaction.
    TimeOut(String),
}

/// The in-memory state of a transactional ID.
#[derive(Debug, Default)]
struct TransactionalIdState {
    /// The state in the log. `None` until the first write succeeds.
    stored: Option<TransactionMetadata>,
    /// Whether a write or markers are in flight.
    is_changing: bool,
    /// The partitions that are still waiting for a marker.
    pending_markers: BTreeSet<TopicPartition>,
    /// When the open transaction times out.
    deadline: Option<Timestamp>,
}

/// The changes to apply and the reply to send when a write completes.
#[derive(Debug)]
struct TxnPostWriteActions {
    changes: Vec<(String, Option<TransactionMetadata>)>,
    reply: Option<(PendingRequestId, Reply)>,
}

impl TxnPostWriteActions {
    /// Returns whether the write only records that all markers of a transaction are written.
    fn is_completion(&self) -> bool {
        matches!(&self.changes[..], [(_, Some(transaction))] if transaction.state.is_complete())
    }
}

/// The transactional IDs of one partition of `__transaction_state`.
#[derive(Debug)]
pub struct TxnCoordinatorShard {
    config: TransactionConfig,
    entries: BTreeMap<String, TransactionalIdState>,
    /// The open transactions, ordered by deadline.
    deadlines: BTreeSet<(Timestamp, String)>,
    /// When to check for expired transactional IDs next. `None` until the shard has been loaded.
    next_expiry: Option<Timestamp>,
    writes: BTreeMap<CoordinatorWriteId, TxnPostWriteActions>,
    next_write: u64,
    producer_id_requests: VecDeque<ProducerIdRequest>,
    /// The requests waiting for a transactional ID's in-flight change to finish.
    awaiting_transition: BTreeMap<String, Vec<TypedPendingRequestId<TxnCompletedReply>>>,
    /// Producer IDs that are allocated but not used yet.
    spare_ids: Vec<ProducerId>,
    transaction_version: i16,
    /// The leader epoch of the partition.
    epoch: LeaderEpoch,
}

impl TxnCoordinatorShard {
    /// Creates an empty shard.
    pub fn new(config: TransactionConfig) -> TxnCoordinatorShard {
        TxnCoordinatorShard {
            config,
            entries: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            next_expiry: None,
            writes: BTreeMap::new(),
            next_write: 0,
            producer_id_requests: VecDeque::new(),
            awaiting_transition: BTreeMap::new(),
            spare_ids: Vec::new(),
            transaction_version: 0,
            epoch: -1,
        }
    }

    /// Handles InitProducerId. The reply may be deferred.
    pub fn init(
        &mut self,
        token: TypedPendingRequestId<InitTxnProducerReply>,
        request: InitTxnProducerRequest,
        now: Timestamp,
    ) -> TxnCoordinatorResult {
        self.handle(ProducerIdRequest::Init(token, request), now)
    }

    /// Handles EndTxn. The reply is sent once the commit or abort is in the log, without waiting for the markers.
    pub fn end(
        &mut self,
        token: TypedPendingRequestId<EndTransactionReply>,
        request: EndTransactionRequest,
        now: Timestamp,
    ) -> TxnCoordinatorResult {
        self.handle(ProducerIdRequest::End(token, request), now)
    }

    /// Replies once the transactional ID has no change in flight, which includes writing all its markers.
    pub fn wait_for_transition(
        &mut self,
        token: TypedPendingRequestId<TxnCompletedReply>,
        transactional_id: &str,
    ) -> TxnCoordinatorResult {
        let mut step = TxnCoordinatorResult::default();
        self.awaiting_transition.entry(transactional_id.to_owned()).or_default().push(token);
        self.report_settled(&mut step, transactional_id);
        step
    }

    /// Adds partitions to a transaction. The reply is deferred until the change is written.
    pub fn join(
        &mut self,
        token: TypedPendingRequestId<AddTxnPartitionsReply>,
        request: &AddTxnPartitionsRequest,
        now: Timestamp,
    ) -> TxnCoordinatorResult {
        let mut step = TxnCoordinatorResult::default();
        let decision = partitions::decide(&self.request_context(&request.transactional_id, now), request);
        self.execute(&mut step, &request.transactional_id, Some(token), decision);
        step
    }

    /// Checks whether each requested partition is in the transaction.
    ///
    /// # Errors
    /// An error that applies to all partitions.
    pub fn verify(&self, request: &AddTxnPartitionsRequest) -> Result<Vec<(TopicPartition, ErrorCode)>, ErrorCode> {
        partitions::verify(self.stored(&request.transactional_id), request)
    }

    /// Handles DescribeTransactions for one transactional ID. Returns `None` if the ID is unknown.
    pub fn describe(&self, transactional_id: &str) -> Option<DescribedTransaction> {
        let entry = self.entries.get(transactional_id)?;
        let transaction = entry.stored.as_ref()?;
        let partitions = if transaction.state.is_prepared() { &entry.pending_markers } else { &transaction.partitions };
        Some(DescribedTransaction {
            state: transaction.state,
            timeout_ms: transaction.timeout_ms,
            started_at: transaction.started_at,
            producer: transaction.producer,
            partitions: partitions.clone(),
        })
    }

    /// Handles ListTransactions, returning the transactional IDs that match the filter.
    pub fn list(&self, filter: &TransactionFilter, now: Timestamp) -> Vec<ListedTransaction> {
        let stored = self.entries.iter().filter_map(|(id, entry)| Some((id, entry.stored.as_ref()?)));
        let accepted = stored.filter(|(id, transaction)| filter.accepts(id, transaction, now));
        let listed = accepted.map(|(id, transaction)| ListedTransaction {
            transactional_id: id.clone(),
            producer_id: transaction.producer.id,
            state: transaction.state,
        });
        listed.collect()
    }

    fn stored(&self, transactional_id: &str) -> Option<&TransactionMetadata> {
        self.entries.get(transactional_id)?.stored.as_ref()
    }

    fn request_context(&self, transactional_id: &str, now: Timestamp) -> TxnRequestContext<'_> {
        let current = match self.entries.get(transactional_id) {
            None => TxnMetadataLookupResult::Unknown,
            Some(TransactionalIdState { stored: Some(transaction), is_changing: false, .. }) => {
                TxnMetadataLookupResult::Settled(transaction)
            }
            Some(entry) => TxnMetadataLookupResult::Changing(entry.stored.as_ref()),
        };
        TxnRequestContext {
            current,
            transaction_version: self.transaction_version,
            unused_producer_id: self.spare_ids.last().copied(),
            now,
        }
    }

    /// Handles a request that may need a new producer ID. If no spare ID is available, queues the request and asks for
    /// one.
    fn handle(&mut self, request: ProducerIdRequest, now: Timestamp) -> TxnCoordinatorResult {
        let mut step = TxnCoordinatorResult::default();
        let is_done = match &request {
            ProducerIdRequest::Init(token, init) => {
                let context = self.request_context(&init.transactional_id, now);
                let decision = init::decide(&context, init, self.config.max_timeout_ms);
                self.execute(&mut step, &init.transactional_id, Some(*token), decision)
            }
            ProducerIdRequest::End(token, end) => {
                let decision = end::decide(&self.request_context(&end.transactional_id, now), end);
                self.execute(&mut step, &end.transactional_id, Some(*token), decision)
            }
            ProducerIdRequest::TimeOut(id) => match self.request_context(id, now) {
                TxnRequestContext { current: TxnMetadataLookupResult::Settled(transaction), .. }
                    if transaction.state == TransactionState::Ongoing =>
                {
                    tracing::info!(transactional_id = id, "aborting a transaction that was open for too long");
                    let decision =
                        end::abort(transaction, &self.request_context(id, now), AddTxnPartitionsReply(ErrorCode::NONE));
                    self.execute(&mut step, id, None, decision)
                }
                _ => true,
            },
        };

        if !is_done {
            self.producer_id_requests.push_back(request);
            step.calls.push(TxnCoordinatorRpc::AllocateProducerId);
        }
        step
    }

    /// Executes a decision. Returns `false` if it must wait for a producer ID.
    fn execute<T: Into<Reply>>(
        &mut self,
        step: &mut TxnCoordinatorResult,
        id: &str,
        token: Option<TypedPendingRequestId<T>>,
        decision: TxnRequestDecision<T>,
    ) -> bool {
        match decision {
            TxnRequestDecision::NeedsProducerId => return false,
            TxnRequestDecision::Reply(reply) => {
                if let Some(token) = token {
                    step.reply(token, reply);
                }
            }
            TxnRequestDecision::Change(next, reply) => {
                // If the change uses a preallocated producer ID, remove it so that no other producer gets the same ID.
                if let Some(spare) = self.spare_ids.last().filter(|id| [next.producer.id, next.next_id].contains(id)) {
                    let spare = *spare;
                    self.spare_ids.retain(|id| *id != spare);
                }
                let reply = token.map(|token| (token.id(), reply.into()));
                self.write(step, vec![(id.to_owned(), Some(*next))], reply);
            }
        }
        true
    }

    /// Starts writing changes. Other changes to the same IDs are rejected until the write completes.
    fn write(
        &mut self,
        step: &mut TxnCoordinatorResult,
        changes: Vec<(String, Option<TransactionMetadata>)>,
        reply: Option<(PendingRequestId, Reply)>,
    ) {
        // Record version 1 is only written once `transaction.version` is enabled, because it adds tagged fields.
        let version = i16::from(self.transaction_version > 0);
        let mut records = Vec::with_capacity(changes.len());
        for (transactional_id, value) in &changes {
            self.entries.entry(transactional_id.clone()).or_default().is_changing = true;
            records.push(TransactionRecord {
                transactional_id: transactional_id.clone(),
                value: value.clone(),
                version,
            });
        }

        let id = CoordinatorWriteId(self.next_write);
        self.next_write += 1;

        let actions = TxnPostWriteActions { changes, reply };
        let is_deferrable = actions.is_completion();
        self.writes.insert(id, actions);
        step.writes.push(machine::CoordinatorWrite { id, records, transactional: None, is_deferrable });
    }

    /// Applies a state that is in the log.
    fn apply(&mut self, id: &str, value: Option<TransactionMetadata>) {
        let Some(transaction) = value else {
            self.forget_deadline(id);
            self.entries.remove(id);
            return;
        };

        self.set_deadline(id, transaction.deadline());
        let entry = self.entries.entry(id.to_owned()).or_default();
        entry.is_changing = transaction.state.is_prepared();
        entry.pending_markers = if entry.is_changing { transaction.partitions.clone() } else { BTreeSet::new() };
        entry.stored = Some(transaction);
    }

    /// Replies to the waiting `wait_for_transition` requests, if the ID has no change in flight.
    fn report_settled(&mut self, step: &mut TxnCoordinatorResult, id: &str) {
        if self.entries.get(id).is_some_and(|entry| entry.is_changing) {
            return;
        }
        for token in self.awaiting_transition.remove(id).unwrap_or_default() {
            step.reply(token, TxnCompletedReply);
        }
    }

    fn set_deadline(&mut self, id: &str, deadline: Option<Timestamp>) {
        self.forget_deadline(id);
        if let Some(deadline) = deadline {
            self.entries.entry(id.to_owned()).or_default().deadline = Some(deadline);
            self.deadlines.insert((deadline, id.to_owned()));
        }
    }

    fn forget_deadline(&mut self, id: &str) {
        if let Some(deadline) = self.entries.get_mut(id).and_then(|entry| entry.deadline.take()) {
            self.deadlines.remove(&(deadline, id.to_owned()));
        }
    }

    /// Sends the outstanding markers of a prepared transaction. If there are none, writes the record that completes the
    /// transaction.
    fn send_markers(&mut self, step: &mut TxnCoordinatorResult, id: &str, now: Timestamp) {
        let Some(TransactionalIdState { stored: Some(transaction), pending_markers, .. }) = self.entries.get(id) else {
            return;
        };
        if !transaction.state.is_prepared() {
            return;
        }

        if pending_markers.is_empty() {
            let complete = transaction.after_completion(now);
            return self.write(step, vec![(id.to_owned(), Some(complete))], None);
        }

        let marker = |partition: &TopicPartition| {
            TxnCoordinatorRpc::WriteMarker(TxnMarker {
                transactional_id: id.to_owned(),
                partition: partition.clone(),
                producer: transaction.producer,
                committed: transaction.state == TransactionState::PrepareCommit,
                coordinator_epoch: self.epoch,
                version: transaction.version,
            })
        };
        step.calls.extend(pending_markers.iter().map(marker));
    }
}

#[cfg(test)]
#[path = "tests/mod.rs"]
mod tests;
