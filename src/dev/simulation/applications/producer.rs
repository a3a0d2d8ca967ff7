//! The simulated producer: the real state machine, inside a simplified version of the real client's sender
//! (`client/producer/sender.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use strandline_client::producer::ProducerRecord;
use strandline_client::producer::accumulator::{RecordAccumulator, RecordAppendRejection};
use strandline_client::producer::coordinator::TransactionManager;
use strandline_client::producer::delivery::RecordDeliveryFuture;
use strandline_client::producer::machine::{OutgoingProduceRequest, ProducerStateMachine};
use strandline_client::producer::transaction::{TxnRequest, TxnResponse, TxnStateMachine, VersionedTxnRequest};
use strandline_client::{ClientError, Result};
use strandline_common::ids::Uuid;
use strandline_network::config::ProducerConfig;
use strandline_network::metadata::MetadataSnapshot;
use strandline_network::offsets::ConsumerGroupMetadata;
use strandline_protocol::ErrorCode;
use tokio::sync::oneshot;

use super::consumer::{Offsets, REQUEST_TIMEOUT};
use super::network::{ConnectionKey, Purpose};
use super::programs::TRANSACTION_TIMEOUT;
use super::{InjectedBug, Simulation};

/// A callback that receives the result of an application's call.
type Then = Box<dyn FnOnce(&mut Simulation, Result<()>)>;

pub(super) struct Producer {
    accumulator: Arc<RecordAccumulator>,
    machine: ProducerStateMachine,
    metadata: Arc<MetadataSnapshot>,
    max_in_flight: usize,
    /// The number of in-flight produce requests, by broker.
    in_flight: BTreeMap<i32, usize>,
    /// A generation counter for scheduled turns. Only the latest scheduled turn takes effect.
    turn_generation: u64,
    is_refreshing: bool,
    /// The cached transaction coordinator and group coordinator, in that order.
    coordinators: [Option<usize>; 2],
    /// Application calls that are waiting for their results.
    calls: Vec<(oneshot::Receiver<Result<()>>, Then)>,
    pending_end: Option<(bool, Then)>,
    transactional_id: String,
    since: Duration,
    /// Whether an InitProducerId request got no response.
    has_lost_epoch: bool,
    /// When the open transaction began.
    transaction_started_at: Option<Duration>,
    /// The duration of this producer's longest transaction so far.
    longest_transaction: Duration,
}

impl Producer {
    fn transactions(&self) -> &TransactionManager {
        self.accumulator.transactions.as_ref().expect("the producer has a transactional id")
    }

    /// Returns whether the injected faults could legitimately have fenced this producer.
    pub(super) fn may_be_fenced(&self, strays: &BTreeMap<String, Duration>, now: Duration) -> bool {
        let stray = strays.get(&self.transactional_id);
        self.longest_transaction(now) >= TRANSACTION_TIMEOUT
            || self.has_lost_epoch
            || stray.is_some_and(|at| *at >= self.since)
    }

    /// Returns the duration of the longest transaction, including the open one.
    fn longest_transaction(&self, now: Duration) -> Duration {
        self.transaction_started_at.map_or(Duration::ZERO, |began| now - began).max(self.longest_transaction)
    }
}

impl Simulation {
    pub(super) fn add_producer(&mut self, id: usize, config: ProducerConfig) {
        let accumulator = Arc::new(RecordAccumulator::new(config.clone(), self.cluster.clock.clone(), id as u64));
        let max_in_flight = config.max_in_flight;
        let transactional_id = config.transactional.as_ref().map(|txn| txn.id.clone()).unwrap_or_default();
        let mut machine = ProducerStateMachine::new(accumulator.clone(), config, id as u64);
        machine.forgets_failures = self.injected_bug == InjectedBug::ForgetsFailedRecords;

        let producer = Producer {
            accumulator,
            machine,
            metadata: self.metadata.clone(),
            max_in_flight,
            in_flight: BTreeMap::new(),
            turn_generation: 0,
            is_refreshing: false,
            coordinators: [None; 2],
            calls: Vec::new(),
            pending_end: None,
            transactional_id,
            since: self.now(),
            has_lost_epoch: false,
            transaction_started_at: None,
            longest_transaction: Duration::ZERO,
        };
        self.producers.insert(id, producer);
    }

    /// Kills a producer. Its pending calls fail, so that its application restarts.
    pub(super) fn end_producer(&mut self, id: usize) {
        let Some(producer) = self.producers.remove(&id) else { return };
        self.narrate(|| format!("producer {id} has ended"));
        self.hang_up(id);
        let calls = producer.calls.into_iter().map(|(_, then)| then);
        for then in calls.chain(producer.pending_end.map(|(_, then)| then)) {
            self.at(self.now(), move |simulation| then(simulation, Err(ClientError::Closed("producer"))));
        }
    }

    /// Sends a record.
    pub(super) fn send(&mut self, id: usize, topic: &str, partition: i32, value: &str) -> Result<RecordDeliveryFuture> {
        let count = self.count(topic);
        let Some(producer) = self.producers.get(&id) else { return Err(ClientError::Closed("producer")) };
        producer.accumulator.set_partitions(&topic.into(), Uuid::ZERO, count);

        let record = ProducerRecord {
            topic,
            partition: Some(partition),
            value: Some(value.as_bytes()),
            ..ProducerRecord::default()
        };
        let delivery = producer.accumulator.append(&record, || None).map_err(|refused| match refused {
            RecordAppendRejection::Never(error) => error,
            refused => panic!("{refused:?}"),
        });
        self.turn(id);
        delivery
    }

    /// Runs one iteration of the producer's sender loop.
    fn turn(&mut self, id: usize) {
        let now = self.now();
        let Some(producer) = self.producers.get_mut(&id) else { return };
        if producer.accumulator.incomplete_batches().is_empty()
            && let Some((committed, then)) = producer.pending_end.take()
        {
            let result = producer.transactions().call(|transaction| transaction.end(committed, now));
            producer.calls.push((result, then));
        }

        let Producer { machine, metadata, in_flight, max_in_flight, .. } = producer;
        machine.begin_turn(now, |_, _| None);
        let mut outgoing = Vec::new();
        loop {
            let may_send = |node| in_flight.get(&node).is_none_or(|count| *count < *max_in_flight);
            let requests = machine.next_requests(now, metadata, may_send);
            if requests.is_empty() {
                break;
            }
            requests.iter().for_each(|request| *in_flight.entry(request.node).or_default() += 1);
            outgoing.extend(requests);
        }

        let identity = machine.producer_id_request(now);
        let call = machine.next_transaction_request(now);
        let wake_at = machine.end_turn(now);
        let wants_metadata = machine.take_output().wants_metadata;

        let mut calls = std::mem::take(&mut producer.calls);
        for (mut result, then) in std::mem::take(&mut calls) {
            match result.try_recv() {
                Ok(result) => self.at(now, move |simulation| then(simulation, result)),
                Err(_) => calls.push((result, then)),
            }
        }

        let Some(producer) = self.producers.get_mut(&id) else { return };
        producer.calls = calls;
        producer.turn_generation += 1;
        let turns = producer.turn_generation;
        // A transaction can end when its last record is done.
        let can_end = producer.pending_end.is_some() && producer.accumulator.incomplete_batches().is_empty();
        if let Some(at) = wake_at.into_iter().chain(can_end.then_some(now)).min() {
            self.at(at.max(now), move |simulation| simulation.turn_again(id, turns));
        }

        outgoing.into_iter().for_each(|request| self.send_batches(id, request));
        if let Some(request) = identity {
            let node = self.cluster.one_of(self.nodes.len());
            let connection = ConnectionKey { client: id, node, purpose: Purpose::Main };
            self.call(connection, &request, i16::MAX, REQUEST_TIMEOUT, move |simulation, answer| {
                let now = simulation.now();
                if let Some(producer) = simulation.producers.get_mut(&id) {
                    producer.machine.on_producer_id_response(now, answer);
                    simulation.turn(id);
                }
            });
        }

        if let Some(call) = call {
            self.send_call(id, call);
        }
        if wants_metadata {
            self.refresh(id);
        }
    }

    fn turn_again(&mut self, id: usize, turns: u64) {
        if self.producers.get(&id).is_some_and(|producer| producer.turn_generation == turns) {
            self.turn(id);
        }
    }

    /// Schedules a metadata refresh.
    fn refresh(&mut self, id: usize) {
        let Some(producer) = self.producers.get_mut(&id) else { return };
        if !std::mem::replace(&mut producer.is_refreshing, true) {
            let latency = self.latency();
            self.at(self.now() + latency + Duration::from_millis(100), move |simulation| {
                let view = simulation.metadata.clone();
                if let Some(producer) = simulation.producers.get_mut(&id) {
                    producer.is_refreshing = false;
                    producer.metadata = view;
                    simulation.turn(id);
                }
            });
        }
    }

    fn send_batches(
        &mut self,
        id: usize,
        OutgoingProduceRequest { node, request, max_version, batches }: OutgoingProduceRequest,
    ) {
        let connection = ConnectionKey { client: id, node: node as usize, purpose: Purpose::Main };
        self.call(connection, &request, max_version, REQUEST_TIMEOUT, move |simulation, answer| {
            let now = simulation.now();
            let wrong = simulation.injected_bug;
            let Some(producer) = simulation.producers.get_mut(&id) else { return };

            let answer = answer.map_err(|error| match wrong {
                // Injected bug: substitute an error which guarantees that the batch is not in the log.
                InjectedBug::TrustsSilence => ClientError::kafka(ErrorCode::NOT_ENOUGH_REPLICAS, "silence"),
                _ => error,
            });

            if let Some(count) = producer.in_flight.get_mut(&node) {
                *count -= 1;
            }
            producer.machine.on_produce_response(now, batches, answer);
            simulation.turn(id);
        });
    }

    /// Sends a transaction request to its coordinator.
    fn send_call(&mut self, id: usize, VersionedTxnRequest { mut request, max_version }: VersionedTxnRequest) {
        let version = self.release.version(request.key(), max_version);
        request.downgrade_to(version);
        let (slot, partition) = match request {
            TxnRequest::CommitOffsets(_) => (1, self.cluster.group_coordinator()),
            _ => (0, self.cluster.transaction_coordinator()),
        };

        let is_init = matches!(request, TxnRequest::Init(_));
        let known = self.producers[&id].coordinators[slot];
        let latency = self.latency();
        let now = self.now();
        let current = self.placements[partition].node;

        let Some(node) = known else {
            // Look up the coordinator first.
            return self.at(now + latency, move |simulation| {
                let Some(producer) = simulation.producers.get_mut(&id) else { return };
                if simulation.nodes[current].is_up {
                    producer.coordinators[slot] = Some(current);
                    simulation.send_call(id, VersionedTxnRequest { request, max_version });
                } else {
                    let error = ClientError::kafka(ErrorCode::COORDINATOR_NOT_AVAILABLE, "FindCoordinator");
                    simulation.call_answered(id, slot, Err(error));
                }
            });
        };

        self.narrate(|| format!("producer {id} sends {request:?}"));
        let connection =
            ConnectionKey { client: id, node, purpose: if slot == 1 { Purpose::Group } else { Purpose::Main } };
        macro_rules! ask {
            ($request:expr, $response:path) => {
                self.call(connection, &$request, version, REQUEST_TIMEOUT, move |simulation, answer| {
                    if let Some(producer) = simulation.producers.get_mut(&id) {
                        producer.has_lost_epoch |= is_init && answer.is_err();
                    }
                    simulation.call_answered(id, slot, answer.map($response));
                })
            };
        }

        match request {
            TxnRequest::Features(request) => ask!(request, TxnResponse::Features),
            TxnRequest::Init(request) => ask!(request, TxnResponse::Init),
            TxnRequest::AddPartitions(request) => ask!(request, TxnResponse::AddPartitions),
            TxnRequest::AddOffsets(request) => ask!(request, TxnResponse::AddOffsets),
            TxnRequest::CommitOffsets(request) => ask!(request, TxnResponse::CommitOffsets),
            TxnRequest::End(request) => ask!(request, TxnResponse::End),
        }
    }

    fn call_answered(&mut self, id: usize, slot: usize, answer: Result<TxnResponse>) {
        let now = self.now();
        let wrong = self.injected_bug;
        let Some(producer) = self.producers.get_mut(&id) else { return };
        let code = answer.as_ref().map_or(ErrorCode::NOT_COORDINATOR, TxnResponse::error);
        if matches!(code, ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE) {
            producer.coordinators[slot] = None;
        }

        let answer = answer.map_err(|error| match wrong {
            // Injected bug: substitute an error which guarantees that the request had no effect.
            InjectedBug::ForgetsStrays => ClientError::kafka(ErrorCode::CONCURRENT_TRANSACTIONS, "silence"),
            _ => error,
        });
        producer.machine.on_transaction_response(now, answer);
        self.turn(id);
    }

    /// Passes an application call to the transaction manager. `then` receives the result.
    fn transact(
        &mut self,
        id: usize,
        call: impl FnOnce(&TransactionManager, Duration) -> oneshot::Receiver<Result<()>>,
        then: impl FnOnce(&mut Simulation, Result<()>) + 'static,
    ) {
        let now = self.now();
        match self.producers.get_mut(&id) {
            Some(producer) => {
                let result = call(producer.transactions(), now);
                producer.calls.push((result, Box::new(then)));
                self.turn(id);
            }
            None => self.at(now, move |simulation| then(simulation, Err(ClientError::Closed("producer")))),
        }
    }

    /// Begins a transaction.
    pub(super) fn begin(&mut self, id: usize, then: impl FnOnce(&mut Simulation, Result<()>) + 'static) {
        let call = |transactions: &TransactionManager, now| transactions.call(|transaction| transaction.begin(now));
        self.transact(id, call, move |simulation, begun| {
            let now = simulation.now();
            if let Some(producer) = simulation.producers.get_mut(&id) {
                producer.longest_transaction = producer.longest_transaction(now);
                producer.transaction_started_at = begun.is_ok().then_some(now);
            }
            then(simulation, begun);
        });
    }

    /// Adds the offsets of a group to the transaction.
    pub(super) fn send_offsets(
        &mut self,
        id: usize,
        committer: &ConsumerGroupMetadata,
        offsets: &Offsets,
        then: impl FnOnce(&mut Simulation, Result<()>) + 'static,
    ) {
        let call = |transactions: &TransactionManager, now| {
            transactions.call(|transaction| transaction.send_offsets(committer, offsets, now))
        };
        self.transact(id, call, then);
    }

    /// Commits or aborts the transaction, once all its records have completed.
    pub(super) fn end_transaction(
        &mut self,
        id: usize,
        committed: bool,
        then: impl FnOnce(&mut Simulation, Result<()>) + 'static,
    ) {
        let now = self.now();
        let Some(producer) = self.producers.get_mut(&id) else {
            return self.at(now, move |simulation| then(simulation, Err(ClientError::Closed("producer"))));
        };
        if let Err(error) = producer.transactions().handle_event(TxnStateMachine::close) {
            return self.at(now, move |simulation| then(simulation, Err(error)));
        }
        if !committed {
            producer.transactions().handle_event(TxnStateMachine::abandon);
        }

        let then: Then = Box::new(move |simulation, ended| {
            let now = simulation.now();
            if let Some(producer) = simulation.producers.get_mut(&id) {
                producer.longest_transaction = producer.longest_transaction(now);
                if ended.is_ok() {
                    producer.transaction_started_at = None;
                }
            }
            then(simulation, ended);
        });
        producer.pending_end = Some((committed, then));
        self.turn(id);
    }

    /// Returns whether the open transaction can only be aborted.
    pub(super) fn must_abort(&self, id: usize) -> bool {
        let producer = self.producers.get(&id);
        producer.is_some_and(|producer| producer.transactions().handle_event(|transaction| transaction.must_abort()))
    }
}
