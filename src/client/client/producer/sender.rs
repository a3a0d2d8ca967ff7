//! The sender: one task that drives the producer's [state machine](super::machine), and sends its requests.
//!
//! In each turn, the sender sends everything that is ready, keeping up to `max.in.flight.requests.per.connection`
//! requests in flight per broker. It then waits for a response, a new or full batch, or the end of a linger time,
//! backoff or delivery timeout. Requests are queued on a connection in the order in which the state machine returns
//! them.

mod brokers;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use strandline_common::ids::{NodeId, TopicPartition, Uuid};
use strandline_common::random;
use strandline_connection::PendingResponse;
use strandline_network::config::ProducerConfig;
use strandline_network::metadata::{CachedBrokerMetadata, MetadataSnapshot};
use strandline_network::{MetadataRequestScope, NetworkClient};
use strandline_protocol::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use strandline_protocol::messages::produce::{ProduceRequest, ProduceResponse};
use strandline_protocol::{ApiKey, ErrorCode};

use super::accumulator::RecordAccumulator;
use super::machine::{OutgoingProduceRequest, ProducerStateMachine};
use super::partitions::{InFlightBatch, PartitionStatusChange, TOPIC_IDS_MIN_VERSION};
use super::transaction::TxnResponse;
use super::{failures, topic_limits};
use crate::{ClientError, Result};
use brokers::ProducerConnectionStates;

type SenderEventFuture = Pin<Box<dyn Future<Output = SenderEvent> + Send>>;

enum SenderEvent {
    Produced {
        node: NodeId,
        sent: Vec<InFlightBatch>,
        outcome: Result<ProduceResponse>,
    },
    Connected {
        node: NodeId,
        result: Result<()>,
    },
    MetadataRefreshed(Result<Arc<MetadataSnapshot>>),
    ProducerIdResponse(Result<InitProducerIdResponse>),
    /// The maximum size of a topic's batches, if it is known.
    BatchLimitFetched(Arc<str>, Option<usize>),
    /// The response to a transactional request.
    TransactionResponse(Result<TxnResponse>),
}

/// The state of the metadata refresh.
#[derive(Default)]
struct MetadataRefresh {
    is_needed: bool,
    is_sent: bool,
    failures: u32,
    not_before: Duration,
}

pub(super) struct ProducerSender {
    accumulator: Arc<RecordAccumulator>,
    network: Arc<NetworkClient>,
    config: ProducerConfig,
    machine: ProducerStateMachine,
    brokers: ProducerConnectionStates,
    metadata_refresh: MetadataRefresh,
    tasks: FuturesUnordered<SenderEventFuture>,
}

impl ProducerSender {
    pub(super) fn new(
        accumulator: Arc<RecordAccumulator>,
        network: Arc<NetworkClient>,
        config: ProducerConfig,
    ) -> ProducerSender {
        ProducerSender {
            machine: ProducerStateMachine::new(accumulator.clone(), config.clone(), random::value()),
            accumulator,
            network,
            brokers: ProducerConnectionStates::new(&config),
            metadata_refresh: MetadataRefresh::default(),
            tasks: FuturesUnordered::new(),
            config,
        }
    }

    /// Runs until the producer is closed and all batches are done.
    pub(super) async fn run(mut self) {
        loop {
            let now = self.now();
            let wake_at = self.send_ready(now);
            if self.is_finished() {
                return;
            }

            let accumulator = self.accumulator.clone();
            let clock = self.network.connector().clock.clone();
            let timer = async {
                match wake_at {
                    Some(at) => clock.sleep(at.saturating_sub(now)).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Some(event) = self.tasks.next(), if !self.tasks.is_empty() => self.handle_event(event),
                () = accumulator.sender_wakeup.notified() => {}
                () = timer => {}
            }
        }
    }

    fn now(&self) -> Duration {
        self.network.connector().clock.monotonic()
    }

    /// Returns whether the producer is closed, and all its batches and calls are done.
    pub(super) fn is_finished(&self) -> bool {
        // Check `closed` first: any record accepted before the close is then already listed.
        self.accumulator.is_closed.load(std::sync::atomic::Ordering::Acquire)
            && !self.accumulator.has_ready_queues()
            && self.machine.is_idle()
            && self.brokers.are_idle()
            && self.accumulator.transactions.as_ref().is_none_or(|transactions| !transactions.is_busy())
    }

    /// Sends everything that is ready, and returns the deadline for the next turn.
    fn send_ready(&mut self, now: Duration) -> Option<Duration> {
        let view = self.network.view();
        self.machine.set_bulk_mode(self.accumulator.is_bulk_send_in_progress().then(|| self.network.muted_until()));
        self.machine.begin_turn(now, |queue, last_error| {
            let cause = match view.leader_or_error(&TopicPartition::new(&*queue.topic, queue.partition)) {
                Ok((leader, _)) => self.brokers.connect_error(leader),
                Err(code) => Some(ClientError::kafka(code, format!("{}-{}", queue.topic, queue.partition))),
            };
            cause.or_else(|| last_error.cloned()).or_else(|| self.network.recent_error())
        });

        self.brokers.begin_turn();
        // Loop, because a request carries only one batch per partition.
        loop {
            let brokers = &mut self.brokers;
            let network = &self.network;
            let requests = self.machine.next_requests(now, &view, |node| brokers.may_send(network, node, now));
            if requests.is_empty() {
                break;
            }
            for request in requests {
                self.send(now, request);
            }
        }

        self.start_connections();
        self.request_producer_id(now);
        self.send_transaction_request(now);

        let wake_at = self.machine.end_turn(now);
        self.handle_machine_output();
        let next_report = self.log_failures(now);
        let next_warning = self.brokers.warn_if_silent(now);
        let deadlines = [wake_at, self.brokers.take_wake_at(), self.refresh_metadata(now), next_report, next_warning];
        deadlines.into_iter().flatten().min()
    }

    fn start_connections(&mut self) {
        for node in self.brokers.take_unconnected() {
            let network = self.network.clone();
            self.tasks.push(Box::pin(async move {
                let result = network.connection(node).await.map(|_| ());
                SenderEvent::Connected { node, result }
            }));
        }
    }

    fn request_producer_id(&mut self, now: Duration) {
        let Some(request) = self.machine.producer_id_request(now) else { return };
        let network = self.network.clone();
        let topics = self.accumulator.topics();
        self.tasks.push(Box::pin(async move {
            SenderEvent::ProducerIdResponse(init_producer_id(&network, &request, &topics).await)
        }));
    }

    fn send_transaction_request(&mut self, now: Duration) {
        let Some(call) = self.machine.next_transaction_request(now) else { return };
        let Some(transactions) = self.accumulator.transactions.clone() else { return };
        let network = self.network.clone();
        self.tasks
            .push(Box::pin(async move { SenderEvent::TransactionResponse(transactions.send(&network, call).await) }));
    }

    /// Logs the unobserved failures that are due, and returns the time of the next report.
    fn log_failures(&self, now: Duration) -> Option<Duration> {
        let mut pending = self.accumulator.failures.lock();
        let report = pending.take_due(now);
        let due_at = pending.due_at();
        drop(pending);
        failures::log(report);
        due_at
    }

    fn send(&mut self, now: Duration, mut outgoing: OutgoingProduceRequest) {
        let node = outgoing.node;
        self.brokers.on_request_sent(node, now);
        self.count_request(now, &outgoing.batches);

        let queued = self.queue_request(&mut outgoing);
        let sent = outgoing.batches;
        match queued {
            Ok(reply) => {
                let timeout = self.config.request_timeout;
                self.tasks.push(Box::pin(async move {
                    let outcome = reply.wait(timeout).await;
                    SenderEvent::Produced { node, sent, outcome }
                }));
            }
            Err(error) => self.on_produce_response(now, node, sent, Err(error)),
        }
    }

    fn count_request(&self, now: Duration, batches: &[InFlightBatch]) {
        let mut counters = self.accumulator.counters.lock();
        for InFlightBatch { sealed, .. } in batches {
            let records = u64::from(sealed.record_count.unsigned_abs());
            counters.records_sent += records;
            if sealed.attempts > 1 {
                counters.records_retried += records;
            }
            counters.batch_size.record(now, sealed.bytes.len() as f64);
        }
    }

    fn count_response(&self, now: Duration, batches: &[InFlightBatch], result: &Result<ProduceResponse>) {
        // With `acks=0`, there is no response to measure.
        if let (Ok(response), Some(batch)) = (result, batches.first())
            && self.config.acks != 0
        {
            let mut counters = self.accumulator.counters.lock();
            counters.latency.record_latency(now, batch.sent_at);
            counters.throttle_time.record(now, f64::from(response.throttle_time_ms.max(0)));
        }
    }

    /// Queues a request to a broker's connection.
    fn queue_request(&self, outgoing: &mut OutgoingProduceRequest) -> Result<PendingResponse<ProduceRequest>> {
        let OutgoingProduceRequest { node, request, max_version, batches } = outgoing;
        let request = &*request;
        let connection = self.network.ready_connection(*node);
        let connection = connection
            .ok_or_else(|| ClientError::disconnected(&format!("broker {node}").into(), "the connection just ended"))?;
        let version = connection.version_up_to(ApiKey::Produce, *max_version)?;
        if version < TOPIC_IDS_MIN_VERSION {
            batches.iter_mut().for_each(|batch| batch.sealed.attempted_topic_id = Uuid::ZERO);
        }
        if self.config.acks == 0 { connection.send(request, version) } else { connection.start(request, version) }
    }

    fn handle_event(&mut self, event: SenderEvent) {
        let now = self.now();
        match event {
            SenderEvent::Produced { node, sent, outcome } => self.on_produce_response(now, node, sent, outcome),
            SenderEvent::Connected { node, result } => {
                self.brokers.on_connect_result(node, result.as_ref().err(), now, self.config.retry);
                if let Err(error) = result {
                    tracing::debug!(node, %error, "could not connect to a broker");
                    self.fail_if_rejected(now, &error);
                    self.metadata_refresh.is_needed = true;
                }
            }
            SenderEvent::MetadataRefreshed(result) => {
                self.metadata_refresh.is_sent = false;
                match result {
                    Ok(view) => {
                        self.metadata_refresh.failures = 0;
                        for topic in view.topics.values() {
                            self.accumulator.set_partitions_if_known(&topic.name, topic.id, topic.partitions.len());
                        }
                    }
                    Err(error) => {
                        tracing::debug!(%error, "could not refresh the metadata");
                        self.fail_if_rejected(now, &error);
                        self.metadata_refresh.failures += 1;
                        self.metadata_refresh.is_needed = true;
                    }
                }
                // Back off even after a success, because the response may still report a partition without a leader.
                self.metadata_refresh.not_before = now + self.config.retry.after(self.metadata_refresh.failures.max(1));
            }
            SenderEvent::ProducerIdResponse(outcome) => self.machine.on_producer_id_response(now, outcome),
            SenderEvent::BatchLimitFetched(topic, Some(size)) => self.machine.set_max_batch_size(&topic, size),
            SenderEvent::BatchLimitFetched(topic, None) => tracing::debug!(%topic, "the batch size limit is unknown"),
            SenderEvent::TransactionResponse(outcome) => self.machine.on_transaction_response(now, outcome),
        }
    }

    /// Fails the waiting batches if authentication or TLS setup has failed.
    fn fail_if_rejected(&mut self, now: Duration, error: &ClientError) {
        if error.is_refusal() {
            self.machine.fail_waiting(now, error);
        }
    }

    fn on_produce_response(
        &mut self,
        now: Duration,
        node: NodeId,
        sent: Vec<InFlightBatch>,
        result: Result<ProduceResponse>,
    ) {
        self.count_response(now, &sent, &result);
        self.brokers.on_request_completed(&self.network, node, now, result.as_ref().err());
        // A broker that fails, times out or denies its leadership may be isolated, so prefer other brokers for metadata.
        let should_deprioritize = match &result {
            Err(error) => error.wants_metadata(),
            Ok(response) => {
                self.note_leaders(response);
                let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
                let is_all_written = partitions.clone().all(|partition| partition.error_code.is_none());
                self.network.note_response(node, is_all_written);
                partitions.any(|partition| {
                    matches!(partition.error_code, ErrorCode::REQUEST_TIMED_OUT | ErrorCode::NOT_LEADER_OR_FOLLOWER)
                })
            }
        };

        if should_deprioritize {
            self.network.deprioritize(node);
        }
        self.machine.on_produce_response(now, sent, result);
    }

    /// Updates the cached metadata with the new leaders that a response reports (KIP-951).
    fn note_leaders(&self, response: &ProduceResponse) {
        for topic in &response.responses {
            for result in topic.partition_responses.iter().filter(|result| result.current_leader.leader_id >= 0) {
                let view = self.network.view();
                // Topics are identified by id or by name, depending on the version.
                let name_from_id = if topic.name.is_empty() { view.topic_name(topic.topic_id) } else { None };
                let name = name_from_id.map_or(&*topic.name, |name| name);

                let leader = &result.current_leader;
                let endpoint = response.node_endpoints.iter().find(|node| node.node_id == leader.leader_id);
                let endpoint = endpoint.and_then(|node| {
                    let port = u16::try_from(node.port).ok()?;
                    Some(CachedBrokerMetadata { id: node.node_id, host: node.host.to_string(), port, rack: None })
                });
                self.network.note_leader(name, result.index, leader.leader_id, leader.leader_epoch, endpoint);
            }
        }
    }

    fn handle_machine_output(&mut self) {
        let output = self.machine.take_output();
        self.metadata_refresh.is_needed |= output.wants_metadata;
        for topic in output.topics_needing_limits {
            let size = topic_limits::max_batch_size(self.network.clone(), self.config.clone(), topic.clone());
            self.tasks.push(Box::pin(async move { SenderEvent::BatchLimitFetched(topic, size.await) }));
        }
        for PartitionStatusChange { partition_name, error } in output.status_changes {
            match error {
                Some(error) => self.network.record_error(&partition_name, &error),
                None => self.network.connection_errors().record_recovery(&partition_name),
            }
        }
    }

    /// Refreshes the metadata if needed. If the refresh is still backing off, returns the time to try again.
    fn refresh_metadata(&mut self, now: Duration) -> Option<Duration> {
        let is_expired = self.network.metadata_age() >= self.network.config().metadata_max_age;
        if !(self.metadata_refresh.is_needed || is_expired) || self.metadata_refresh.is_sent {
            return None;
        }

        let topics = self.accumulator.topics();
        if topics.is_empty() {
            return None;
        }
        if now < self.metadata_refresh.not_before {
            return Some(self.metadata_refresh.not_before);
        }

        self.metadata_refresh.is_needed = false;
        self.metadata_refresh.is_sent = true;
        let network = self.network.clone();
        let refreshing = async move {
            let auto_create = true;
            SenderEvent::MetadataRefreshed(
                network.refresh_with_auto_create(MetadataRequestScope::Topics(&topics), auto_create).await,
            )
        };
        self.tasks.push(Box::pin(refreshing));
        None
    }
}

impl Drop for ProducerSender {
    /// Completes all deliveries and calls, even if the sender stopped unexpectedly.
    fn drop(&mut self) {
        // After a panic, the supervisor shuts the accumulator down and supplies the cause.
        if std::thread::panicking() {
            return;
        }

        self.accumulator.is_closed.store(true, std::sync::atomic::Ordering::Release);
        self.accumulator.shut_down();
    }
}

/// Requests the id of an idempotent producer that writes to `topics`.
async fn init_producer_id(
    network: &NetworkClient,
    request: &InitProducerIdRequest,
    topics: &[Arc<str>],
) -> Result<InitProducerIdResponse> {
    const SUBJECT: &str = "InitProducerId";
    let response = network.call_any(request).await?;
    match response.error_code {
        code if code.retriable() => network.record_error(SUBJECT, &ClientError::kafka(code, SUBJECT)),
        _ => network.connection_errors().record_recovery(SUBJECT),
    }

    match response.error_code {
        // Brokers grant a producer id to any user who may write to at least one topic.
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED => Err(ClientError::may_not_write(network.user(), topics)),
        _ => Ok(response),
    }
}
