//! The producer without its I/O: it connects the queues of records with the state machines of the
//! [partitions](super::partitions) and the [transaction](super::transaction). The sender drives it with real connections; a
//! simulation can do the same with others.
//!
//! ```text
//! turn ──> requests, until there are none ──> identity_request, transaction_call ──> wake_at
//!                │                                     │
//!             answered                    identified, transaction_answered
//! ```
//! A turn is due after each event, when the accumulator wakes the sender, and at the time of `wake_at`.
//!
//! Rules
//!   - A batch that is done goes through `finish`. So each failure reaches the transaction, before the program sees it.
//!   - The waiting batches of a transaction that can only be aborted fail, and it gets no new ones.

use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{NodeId, TopicPartition};
use strandline_network::config::ProducerConfig;
use strandline_network::metadata::MetadataSnapshot;
use strandline_protocol::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use strandline_protocol::messages::produce::{ProduceRequest, ProduceResponse};

use super::accumulator::RecordAccumulator;
use super::coordinator::TransactionManager;
use super::delivery::BatchDeliveryOutcome;
use super::partition_queue::UnsentBatchQueue;
use super::partitions::{CompletedBatch, InFlightBatch, ProduceBatchScheduler, ProducerSendContext};
use super::transaction::{TxnResponse, VersionedTxnRequest};
use crate::{ClientError, Result};

/// The last version of Produce with the protocol before `transaction.version` 2.
const LAST_TXN_V1_PRODUCE_VERSION: i16 = 11;

/// Batches for one broker.
pub struct OutgoingProduceRequest {
    pub node: NodeId,
    pub request: ProduceRequest,
    /// The highest version in which it can be sent.
    pub most: i16,
    /// The batches in it, to be returned with the answer.
    pub sent: Vec<InFlightBatch>,
}

/// What the sender should know.
#[derive(Default)]
pub struct ProducerStateMachineOutput {
    /// Partitions that cannot be written, each with the reason; `None` if one works again.
    pub(crate) troubles: Vec<(String, Option<ClientError>)>,
    /// The topics for which [`ProducerStateMachine::set_largest_batch`] is wanted.
    pub wants_limits: Vec<Arc<str>>,
    /// Whether the cluster's metadata seems to be old.
    pub wants_metadata: bool,
}

/// A producer without connections.
pub struct ProducerStateMachine {
    accumulator: Arc<RecordAccumulator>,
    partitions: ProduceBatchScheduler,
    news: ProducerStateMachineOutput,
    /// Whether a record of a transaction has failed in this turn.
    has_failed: bool,
    /// A rule that a simulation breaks on purpose: the transaction does not learn of failed records.
    #[cfg(any(test, feature = "test-util"))]
    pub forgets_failures: bool,
}

impl ProducerStateMachine {
    /// Creates a producer that sends the records of `accumulator`. The same `seed` leads to the same backoffs.
    pub fn new(accumulator: Arc<RecordAccumulator>, config: ProducerConfig, seed: u64) -> ProducerStateMachine {
        let partitions = ProduceBatchScheduler::new(config, seed);
        ProducerStateMachine {
            accumulator,
            partitions,
            news: ProducerStateMachineOutput::default(),
            has_failed: false,
            #[cfg(any(test, feature = "test-util"))]
            forgets_failures: false,
        }
    }

    /// Returns whether no partition has batches.
    pub(crate) fn is_idle(&self) -> bool {
        self.partitions.is_idle()
    }

    /// Returns what has happened since the last call.
    pub fn take_news(&mut self) -> ProducerStateMachineOutput {
        std::mem::take(&mut self.news)
    }

    /// Extends `delivery.timeout.ms` while a table is being sent. With `Some`, it counts from the end of a quota's delay or
    /// from the partition's last successful write, so that neither a quota nor a slow link fails rows.
    pub(crate) fn set_bulk_mode(&mut self, muted_until: Option<Duration>) {
        self.partitions.set_bulk_mode(muted_until);
    }

    /// Sets the size up to which the batches of a topic may be joined.
    pub fn set_largest_batch(&mut self, topic: &str, size: usize) {
        self.partitions.set_largest_batch(topic, size);
    }

    /// Begins a turn: takes new batches, and fails those whose time is over. `cause` returns why a partition could not be
    /// written; it is given the partition and its last error.
    pub fn turn(
        &mut self,
        now: Duration,
        cause: impl Fn(&UnsentBatchQueue, Option<&ClientError>) -> Option<ClientError>,
    ) {
        self.partitions.collect(self.accumulator.take_listed());
        self.partitions.expire(now, cause);
        self.deliver(now);
        let Some(transactions) = &self.accumulator.transactions else { return };
        let partitions = &mut self.partitions;
        // The transaction cannot end meanwhile, so no batch of the next one fails.
        transactions.pass(|transaction| {
            if let Some(error) = transaction.failure() {
                partitions.fail_waiting(&error, transaction.keeps_sent());
            }
            partitions.set_identity(transaction.identity());
        });
        self.deliver(now);
        self.has_failed = false;
    }

    /// Returns the next request for each broker that `may_send` allows, until there are none.
    pub fn requests(
        &mut self,
        now: Duration,
        view: &MetadataSnapshot,
        may_send: impl FnMut(NodeId) -> bool,
    ) -> Vec<OutgoingProduceRequest> {
        let turn = ProducerSendContext { now, view, hurry: self.accumulator.in_a_hurry() };
        let Some(transactions) = &self.accumulator.transactions else {
            let requests = self.partitions.requests(&turn, may_send, |_, _| true);
            return requests.into_iter().map(|(node, sent)| self.outgoing(node, sent)).collect();
        };
        let raises_epoch = transactions.pass(|transaction| transaction.raises_epoch());
        let may_write = |topic: &str, partition| {
            // With the newer protocol, the first record adds its partition.
            raises_epoch || {
                let partition = TopicPartition::new(topic, partition);
                transactions.pass(|transaction| transaction.may_write(&partition))
            }
        };
        let requests = self.partitions.requests(&turn, may_send, may_write);
        if !requests.is_empty() {
            transactions.pass(|transaction| transaction.batch_sent(now));
        }
        let max_version = if raises_epoch { i16::MAX } else { LAST_TXN_V1_PRODUCE_VERSION };
        let requests = requests.into_iter().map(|(node, sent)| self.outgoing(node, sent));
        requests.map(|request| OutgoingProduceRequest { most: request.most.min(max_version), ..request }).collect()
    }

    fn outgoing(&self, node: NodeId, sent: Vec<InFlightBatch>) -> OutgoingProduceRequest {
        let (request, max_version) = self.partitions.message(&sent);
        OutgoingProduceRequest { node, request, most: max_version, sent }
    }

    /// Handles the answer to a request, or the reason why there is none. With `acks` 0 the answer is empty.
    pub fn answered(&mut self, now: Duration, sent: Vec<InFlightBatch>, answer: Result<ProduceResponse>) {
        self.partitions.answered(now, sent, answer);
        self.deliver(now);
    }

    /// Fails all batches that are not in flight.
    pub(crate) fn fail_waiting(&mut self, now: Duration, error: &ClientError) {
        self.partitions.fail_waiting(error, false);
        self.deliver(now);
    }

    /// Returns the request for the id of an idempotent producer, if it is needed and due.
    pub fn identity_request(&mut self, now: Duration) -> Option<InitProducerIdRequest> {
        self.partitions.identity_request(now)
    }

    /// Handles the answer to [`ProducerStateMachine::identity_request`].
    pub fn identified(&mut self, now: Duration, answer: Result<InitProducerIdResponse>) {
        self.partitions.identified(now, answer);
        self.deliver(now);
    }

    /// Returns the next request of the transaction, if one is due.
    pub fn transaction_call(&mut self, now: Duration) -> Option<VersionedTxnRequest> {
        self.accumulator.transactions.as_ref()?.pass(|transaction| transaction.next_call(now))
    }

    /// Handles the answer to [`ProducerStateMachine::transaction_call`].
    pub fn transaction_answered(&mut self, now: Duration, answer: Result<TxnResponse>) {
        if let Some(transactions) = &self.accumulator.transactions {
            transactions.pass(|transaction| transaction.answered(now, answer));
        }
    }

    /// Ends a turn: returns when the next one is due, unless something happens before.
    pub fn wake_at(&mut self, now: Duration) -> Option<Duration> {
        self.deliver(now);
        let transactions = self.accumulator.transactions.as_ref();
        let coordinator = transactions.and_then(|transactions| transactions.pass(|transaction| transaction.wake_at()));
        // The other batches of a failed transaction fail in the next turn.
        let again = (self.has_failed && transactions.is_some()).then_some(now);
        self.partitions.wake_at(self.accumulator.in_a_hurry()).into_iter().chain(coordinator).chain(again).min()
    }

    fn deliver(&mut self, now: Duration) {
        let results = self.partitions.take_results();
        self.news.troubles.extend(results.troubles);
        self.news.wants_metadata |= results.wants_metadata;
        self.news.wants_limits.extend(results.wants_limits);
        results.joined.iter().for_each(|batch| self.accumulator.release(batch, 0));
        for (whole, parts) in results.split {
            parts.iter().for_each(|part| self.accumulator.track(part));
            self.accumulator.release(&whole, 0);
        }
        for done in results.done {
            self.finish(done, now);
        }
    }

    /// Returns the transactions, which learn of each failed record.
    fn transactions_to_notify(&self) -> Option<&TransactionManager> {
        #[cfg(any(test, feature = "test-util"))]
        if self.forgets_failures {
            return None;
        }
        self.accumulator.transactions.as_deref()
    }

    /// Sets the result of a batch.
    fn finish(&mut self, done: CompletedBatch, now: Duration) {
        let CompletedBatch { delivery, reserved, mut outcome, was_sent } = done;
        if let BatchDeliveryOutcome::Failed { error, .. } = &mut outcome {
            self.has_failed = true;
            if let Some(transactions) = self.transactions_to_notify() {
                *error = transactions.pass(|transaction| transaction.record_failed(error.clone(), was_sent, now));
            }
        }
        // The memory is released first, because a task that the result wakes may send at once.
        self.accumulator.release(&delivery, reserved);
        if matches!(outcome, BatchDeliveryOutcome::Failed { .. }) {
            self.accumulator.note_failed(delivery.clone());
        }
        delivery.complete(outcome);
    }
}
