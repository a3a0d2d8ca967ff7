//! The I/O-free core of the producer. It connects the record queues to the [partition](super::partitions) and
//! [transaction](super::transaction) state machines. The sender drives it with real connections, and tests can drive it
//! with simulated ones.
//!
//! ```text
//! begin_turn ──> next_requests, until there are none ──> producer_id_request, next_transaction_request ──> end_turn
//!                      │                                                    │
//!             on_produce_response                       on_producer_id_response, on_transaction_response
//! ```
//! Call `begin_turn` after each event, whenever the accumulator wakes the sender, and at the time returned by
//! `end_turn`.
//!
//! Invariants:
//! - Every batch that the scheduler completes goes through `complete_batch`, so the transaction sees the failure before
//!   the application does.
//! - Once a transaction can only be aborted, its waiting batches fail and it accepts no new batches.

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
use super::partitions::{
    CompletedBatch, FailureScope, InFlightBatch, PartitionStatusChange, ProduceBatchScheduler, ProducerSendContext,
    SplitBatch, VersionedProduceRequest,
};
use super::repartition::{DisplacedBatch, TopicLayout};
use super::transaction::{TxnResponse, VersionedTxnRequest};
use crate::{ClientError, Result};

/// The last Produce version that predates `transaction.version` 2.
const LAST_TXN_V1_PRODUCE_VERSION: i16 = 11;

/// A produce request for one broker.
pub struct OutgoingProduceRequest {
    pub node: NodeId,
    pub request: ProduceRequest,
    /// The highest Produce version that may be used for this request.
    pub max_version: i16,
    /// The request's batches, to be passed back with the response.
    pub batches: Vec<InFlightBatch>,
}

/// Events and requests for the sender to act on.
#[derive(Default)]
pub struct ProducerStateMachineOutput {
    pub(crate) status_changes: Vec<PartitionStatusChange>,
    /// The topics whose size limit the sender should fetch and pass to [`ProducerStateMachine::set_max_batch_size`].
    pub topics_needing_limits: Vec<Arc<str>>,
    /// Whether the cluster metadata appears to be stale.
    pub wants_metadata: bool,
}

/// The producer's state machine, which performs no I/O.
pub struct ProducerStateMachine {
    accumulator: Arc<RecordAccumulator>,
    scheduler: ProduceBatchScheduler,
    output: ProducerStateMachineOutput,
    /// Whether a batch has failed in this turn.
    has_failed: bool,
    /// A bug that simulations inject on purpose: failed records are not reported to the transaction.
    #[cfg(any(test, feature = "test-util"))]
    pub forgets_failures: bool,
}

impl ProducerStateMachine {
    /// Creates a state machine that sends the records in `accumulator`. `seed` makes the backoff deterministic.
    pub fn new(accumulator: Arc<RecordAccumulator>, config: ProducerConfig, seed: u64) -> ProducerStateMachine {
        let scheduler = ProduceBatchScheduler::new(config, seed);
        ProducerStateMachine {
            accumulator,
            scheduler,
            output: ProducerStateMachineOutput::default(),
            has_failed: false,
            #[cfg(any(test, feature = "test-util"))]
            forgets_failures: false,
        }
    }

    /// Returns whether no partition has batches.
    pub(crate) fn is_idle(&self) -> bool {
        self.scheduler.is_idle()
    }

    /// Takes the output accumulated since the last call.
    pub fn take_output(&mut self) -> ProducerStateMachineOutput {
        std::mem::take(&mut self.output)
    }

    /// Extends `delivery.timeout.ms` while a table is being sent. With `Some`, the timeout runs from the end of quota
    /// throttling or from the partition's last successful write, so that neither a quota nor a slow link fails rows.
    pub(crate) fn set_bulk_mode(&mut self, muted_until: Option<Duration>) {
        self.scheduler.set_bulk_mode(muted_until);
    }

    /// Sets the maximum size of a topic's batches.
    pub fn set_max_batch_size(&mut self, topic: &str, size: usize) {
        self.scheduler.set_max_batch_size(topic, size);
    }

    /// Starts a turn by collecting new batches and failing expired ones. Given a partition and its last error, `cause`
    /// returns why the partition could not be written.
    pub fn begin_turn(
        &mut self,
        now: Duration,
        cause: impl Fn(&UnsentBatchQueue, Option<&ClientError>) -> Option<ClientError>,
    ) {
        self.scheduler.activate_ready_queues(self.accumulator.take_ready_queues());
        self.scheduler.expire_batches(now, cause);
        self.deliver_results(now);

        let Some(transactions) = &self.accumulator.transactions else { return };
        let scheduler = &mut self.scheduler;
        // The lock keeps the transaction from ending here, so no batch of the next transaction can be failed by
        // mistake.
        transactions.handle_event(|transaction| {
            if let Some(error) = transaction.failure() {
                let scope = if transaction.keeps_sent_batches() { FailureScope::NeverSent } else { FailureScope::All };
                scheduler.fail_waiting(&error, scope);
            }
            scheduler.set_identity(transaction.identity());
        });

        self.deliver_results(now);
        self.has_failed = false;
    }

    /// Returns the next request for each broker that `may_send` allows. Call repeatedly until the result is empty.
    pub fn next_requests(
        &mut self,
        now: Duration,
        view: &MetadataSnapshot,
        may_send: impl FnMut(NodeId) -> bool,
    ) -> Vec<OutgoingProduceRequest> {
        self.repartition_recreated_topics(now, view);

        let skips_linger = self.accumulator.sender_wakeup.take_linger_skip() || self.accumulator.is_flush_in_progress();
        let context = ProducerSendContext { now, view, skips_linger };
        let Some(transactions) = &self.accumulator.transactions else {
            let requests = self.scheduler.next_requests(&context, may_send, |_, _| true);
            return requests.into_iter().map(|(node, sent)| self.build_request(node, sent)).collect();
        };

        let is_transaction_v2 = transactions.handle_event(|transaction| transaction.uses_transaction_v2());
        let may_write = |topic: &str, partition| {
            // With transaction version 2, producing to a partition adds it to the transaction implicitly.
            is_transaction_v2 || {
                let partition = TopicPartition::new(topic, partition);
                transactions.handle_event(|transaction| transaction.may_write(&partition))
            }
        };

        let requests = self.scheduler.next_requests(&context, may_send, may_write);
        if !requests.is_empty() {
            transactions.handle_event(|transaction| transaction.on_batch_sent(now));
        }

        let max_version = if is_transaction_v2 { i16::MAX } else { LAST_TXN_V1_PRODUCE_VERSION };
        let requests = requests.into_iter().map(|(node, sent)| self.build_request(node, sent));
        requests
            .map(|request| OutgoingProduceRequest { max_version: request.max_version.min(max_version), ..request })
            .collect()
    }

    /// Switches to each recreated topic that has no batch in flight.
    fn repartition_recreated_topics(&mut self, now: Duration, view: &MetadataSnapshot) {
        for topic in self.accumulator.recreated_topics() {
            let known = self.accumulator.queues(&topic).map(|queues| queues.layout());
            if let Some((known, layout)) = known.zip(TopicLayout::in_view(view, &topic))
                && known.needs_repartition_for(layout)
            {
                let Some(sent_batches) = self.scheduler.take_displaced(&topic, layout) else { continue };
                for (batch, cause) in self.accumulator.repartition(&topic, layout, sent_batches) {
                    let DisplacedBatch { delivery, reserved_bytes, .. } = batch;
                    let outcome = BatchDeliveryOutcome::failed(ClientError::invalid(format!("{topic}: {cause}")));
                    self.complete_batch(CompletedBatch { delivery, reserved_bytes, outcome, was_sent: false }, now);
                }
                self.scheduler.activate_ready_queues(self.accumulator.take_ready_queues());
            }
            self.accumulator.end_repartition(&topic);
        }
    }

    fn build_request(&self, node: NodeId, batches: Vec<InFlightBatch>) -> OutgoingProduceRequest {
        let VersionedProduceRequest { request, max_version } = self.scheduler.build_request(&batches);
        OutgoingProduceRequest { node, request, max_version, batches }
    }

    /// Handles the response to a request, or the request's failure. With `acks=0`, the response is empty.
    pub fn on_produce_response(&mut self, now: Duration, sent: Vec<InFlightBatch>, result: Result<ProduceResponse>) {
        self.scheduler.on_produce_response(now, sent, result);
        self.deliver_results(now);
    }

    /// Fails all batches that are not in flight.
    pub(crate) fn fail_waiting(&mut self, now: Duration, error: &ClientError) {
        self.scheduler.fail_waiting(error, FailureScope::All);
        self.deliver_results(now);
    }

    /// Returns the InitProducerId request of an idempotent producer, if one is needed and due.
    pub fn producer_id_request(&mut self, now: Duration) -> Option<InitProducerIdRequest> {
        self.scheduler.producer_id_request(now)
    }

    /// Handles the response to [`ProducerStateMachine::producer_id_request`].
    pub fn on_producer_id_response(&mut self, now: Duration, result: Result<InitProducerIdResponse>) {
        self.scheduler.on_producer_id_response(now, result);
        self.deliver_results(now);
    }

    /// Returns the next transactional request, if one is due.
    pub fn next_transaction_request(&mut self, now: Duration) -> Option<VersionedTxnRequest> {
        self.accumulator.transactions.as_ref()?.handle_event(|transaction| transaction.next_request(now))
    }

    /// Handles the response to [`ProducerStateMachine::next_transaction_request`].
    pub fn on_transaction_response(&mut self, now: Duration, result: Result<TxnResponse>) {
        if let Some(transactions) = &self.accumulator.transactions {
            transactions.handle_event(|transaction| transaction.on_response(now, result));
        }
    }

    /// Ends a turn and returns the deadline for the next one.
    pub fn end_turn(&mut self, now: Duration) -> Option<Duration> {
        self.deliver_results(now);
        let transactions = self.accumulator.transactions.as_ref();
        let transaction_deadline =
            transactions.and_then(|transactions| transactions.handle_event(|transaction| transaction.wake_at()));
        // The other batches of a failed transaction fail in the next turn.
        let next_turn = (self.has_failed && transactions.is_some()).then_some(now);
        let batch_deadline = self.scheduler.end_turn(self.accumulator.is_flush_in_progress());
        [batch_deadline, transaction_deadline, next_turn].into_iter().flatten().min()
    }

    fn deliver_results(&mut self, now: Duration) {
        let results = self.scheduler.take_results();
        self.output.status_changes.extend(results.status_changes);
        self.output.wants_metadata |= results.wants_metadata;
        self.output.topics_needing_limits.extend(results.topics_needing_limits);
        results.recreated_topics.into_iter().for_each(|topic| self.accumulator.request_repartition(topic));
        results.coalesced.iter().for_each(|batch| self.accumulator.release_batch(batch, 0));
        for SplitBatch { whole, parts } in results.split {
            parts.iter().for_each(|part| self.accumulator.track_batch(part));
            self.accumulator.release_batch(&whole, 0);
        }
        for done in results.completed {
            self.complete_batch(done, now);
        }
    }

    /// Returns the transaction manager to which failed records must be reported.
    fn transactions_to_notify(&self) -> Option<&TransactionManager> {
        #[cfg(any(test, feature = "test-util"))]
        if self.forgets_failures {
            return None;
        }
        self.accumulator.transactions.as_deref()
    }

    /// Sets the result of a batch.
    fn complete_batch(&mut self, done: CompletedBatch, now: Duration) {
        let CompletedBatch { delivery, reserved_bytes, mut outcome, was_sent } = done;
        if let BatchDeliveryOutcome::Failed { error, .. } = &mut outcome {
            self.has_failed = true;
            if let Some(transactions) = self.transactions_to_notify() {
                *error =
                    transactions.handle_event(|transaction| transaction.on_record_failed(error.clone(), was_sent, now));
            }
        }

        // Release the memory first, because a task woken by the result may send immediately.
        self.accumulator.release_batch(&delivery, reserved_bytes);
        if matches!(outcome, BatchDeliveryOutcome::Failed { .. }) {
            self.accumulator.record_failure(delivery.clone());
        }
        delivery.complete(outcome);
    }
}
