//! The producer's batch scheduler. This state machine decides when each batch is sent, to which broker, and how its
//! result is handled. [`partition`] contains the rules for a single partition.
//!
//! ```text
//! activate_ready_queues    activate the partitions that have new batches
//! expire_batches           fail the batches older than `delivery.timeout.ms`
//! next_requests            take the next batches by broker, at most one per partition; repeat until there are none
//! producer_id_request      build the InitProducerId request if needed
//! on_producer_id_response  handle its response
//! on_produce_response      handle a produce response or failure
//! end_turn                 get the deadline for the next turn
//! take_results             take the accumulated output
//! ```
//! The current monotonic time is an argument. A request must be sent before those from the next call to
//! `next_requests`, on the same connection, so that a partition's batches arrive in order.
//!
//! Rules:
//! - The batches of a topic that was recreated with another partition count wait to be
//!   [repartitioned](super::repartition).
//! - A leaderless partition waits and requests a metadata refresh. If its topic was recreated without it, its batches
//!   fail.
//! - An idempotent producer has one id for all partitions. If a partition needs a new epoch, the producer bumps its own
//!   epoch. Each other partition switches once all of its sequenced batches have completed.
//! - A transactional producer gets its id and epoch from the transaction, and has none while no new batch may be sent.
//!   Batches that already have sequence numbers are still retried.

mod batch_limit;
pub(crate) mod partition;
mod responses;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use strandline_common::ids::{NodeId, TopicPartition, Uuid};
use strandline_network::config::{BackoffJitter, ProducerConfig};
use strandline_network::metadata::MetadataSnapshot;
use strandline_protocol::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use strandline_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use strandline_protocol::{ErrorCode, Str};

use super::delivery::{BatchDeliveryHandle, BatchDeliveryOutcome};
use super::partition_queue::UnsentBatchQueue;
use super::repartition::{DisplacedBatch, TopicLayout};
use crate::{ClientError, Result};
use partition::{BatchDrainContext, PartitionProduceState, PartitionSendAction, ProducerIdAndEpoch, SealedBatch};

/// The first version of Produce that identifies topics by id.
pub(super) const TOPIC_IDS_MIN_VERSION: i16 = 13;

/// A batch in a request.
pub struct InFlightBatch {
    /// The index of the partition's state in the scheduler.
    slot: usize,
    /// The topic id, or [`Uuid::ZERO`] with brokers before Kafka 2.8.
    topic_id: Uuid,
    /// When the batch was sent.
    pub(super) sent_at: Duration,
    pub(crate) sealed: SealedBatch,
}

/// The final result of a batch.
pub(crate) struct CompletedBatch {
    pub(crate) delivery: Arc<BatchDeliveryHandle>,
    /// The bytes of buffer memory reserved for the batch.
    pub(crate) reserved_bytes: usize,
    pub(crate) outcome: BatchDeliveryOutcome,
    /// Whether the batch was sent to a broker.
    pub(crate) was_sent: bool,
}

/// A batch that was split, and the batches that replace it.
pub(crate) struct SplitBatch {
    pub(crate) whole: Arc<BatchDeliveryHandle>,
    pub(crate) parts: Vec<Arc<BatchDeliveryHandle>>,
}

/// A change in whether a partition can be written.
pub(crate) struct PartitionStatusChange {
    pub(crate) partition_name: String,
    /// `None` if the partition has recovered.
    pub(crate) error: Option<ClientError>,
}

/// The output accumulated since the last call to [`ProduceBatchScheduler::take_results`].
#[derive(Default)]
pub(crate) struct BatchSchedulerOutput {
    pub(crate) completed: Vec<CompletedBatch>,
    pub(crate) split: Vec<SplitBatch>,
    /// Batches whose records and memory reservation were merged into an earlier batch.
    pub(crate) coalesced: Vec<Arc<BatchDeliveryHandle>>,
    /// The topics whose size limit should be fetched and passed to [`ProduceBatchScheduler::set_max_batch_size`].
    pub(crate) topics_needing_limits: Vec<Arc<str>>,
    /// The topics whose batches wait to be repartitioned.
    pub(crate) recreated_topics: Vec<Arc<str>>,
    pub(crate) status_changes: Vec<PartitionStatusChange>,
    /// Whether the cluster metadata appears to be stale.
    pub(crate) wants_metadata: bool,
}

/// The inputs to [`ProduceBatchScheduler::next_requests`].
#[derive(Clone, Copy)]
pub(crate) struct ProducerSendContext<'a> {
    /// The time on the monotonic clock.
    pub(crate) now: Duration,
    /// The cluster's metadata.
    pub(crate) view: &'a MetadataSnapshot,
    /// Whether batches are sent without waiting for `linger.ms`.
    pub(crate) skips_linger: bool,
}

/// A produce request, and the highest version that it may use.
pub(crate) struct VersionedProduceRequest {
    pub(crate) request: ProduceRequest,
    pub(crate) max_version: i16,
}

/// Which waiting batches to fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureScope {
    All,
    NeverSent,
}

/// Whether the scheduler may request a new producer epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EpochBump {
    Allowed,
    Forbidden,
}

/// Schedules the batches of all of a producer's partitions.
pub(crate) struct ProduceBatchScheduler {
    config: ProducerConfig,
    jitter: BackoffJitter,
    partitions: Vec<PartitionProduceState>,
    /// The indexes in `partitions` of the partitions that have batches.
    active_slots: Vec<usize>,
    /// The position in `active_slots` that is served first. It rotates for fairness.
    rotation_index: usize,
    identity: Option<ProducerIdAndEpoch>,
    producer_id_request: ProducerIdRequest,
    /// Whether any partition may need a new epoch.
    has_gaps: bool,
    wake_at: Option<Duration>,
    /// See [`ProduceBatchScheduler::set_bulk_mode`].
    bulk_muted_until: Option<Duration>,
    results: BatchSchedulerOutput,
}

/// The state of the InitProducerId request.
#[derive(Default)]
struct ProducerIdRequest {
    is_needed: bool,
    is_sent: bool,
    failures: u32,
    not_before: Duration,
}

impl ProduceBatchScheduler {
    /// Creates an empty scheduler. `seed` makes the backoff deterministic.
    pub(crate) fn new(config: ProducerConfig, seed: u64) -> ProduceBatchScheduler {
        ProduceBatchScheduler {
            config,
            jitter: BackoffJitter::new(seed),
            partitions: Vec::new(),
            active_slots: Vec::new(),
            rotation_index: 0,
            identity: None,
            producer_id_request: ProducerIdRequest::default(),
            has_gaps: false,
            wake_at: None,
            bulk_muted_until: None,
            results: BatchSchedulerOutput::default(),
        }
    }

    /// Takes the output accumulated since the last call.
    pub(crate) fn take_results(&mut self) -> BatchSchedulerOutput {
        std::mem::take(&mut self.results)
    }

    /// Extends `delivery.timeout.ms` while a table is being sent. With `Some`, the timeout runs from the end of quota
    /// throttling or from the partition's last successful write, so that neither a quota nor a slow link fails rows.
    pub(crate) fn set_bulk_mode(&mut self, muted_until: Option<Duration>) {
        self.bulk_muted_until = muted_until;
    }

    /// Returns the expiry time of a batch in partition `slot` that was created at `created`.
    fn expires_at(&self, slot: usize, created: Duration) -> Duration {
        let progress = self.bulk_muted_until.map(|muted_until| muted_until.max(self.partitions[slot].last_written_at));
        created.max(progress.unwrap_or_default()) + self.config.delivery_timeout
    }

    /// Returns whether no partition has batches.
    pub(crate) fn is_idle(&self) -> bool {
        self.active_slots.is_empty()
    }

    /// Activates partitions that have received new batches.
    pub(crate) fn activate_ready_queues(&mut self, queues: Vec<Arc<UnsentBatchQueue>>) {
        for queue in queues {
            let slot = *queue.slot.get_or_init(|| {
                let mut partition = PartitionProduceState::new(queue.clone());
                if let Some(sibling) = self.partitions_of(&queue.topic).next() {
                    partition.size_limit = sibling.size_limit.for_sibling();
                }
                self.partitions.push(partition);
                self.partitions.len() - 1
            });
            self.activate(slot);
        }
    }

    fn activate(&mut self, slot: usize) {
        if !std::mem::replace(&mut self.partitions[slot].is_active, true) {
            self.active_slots.push(slot);
        }
    }

    fn wake_no_later_than(&mut self, at: Duration) {
        self.wake_at = Some(self.wake_at.map_or(at, |known| known.min(at)));
    }

    /// Fails batches that have waited for longer than `delivery.timeout.ms`. Given a partition and its last error,
    /// `cause` returns why the partition could not be written.
    pub(crate) fn expire_batches(
        &mut self,
        now: Duration,
        cause: impl Fn(&UnsentBatchQueue, Option<&ClientError>) -> Option<ClientError>,
    ) {
        let Some(expiry_cutoff) = now.checked_sub(self.config.delivery_timeout) else {
            return;
        };

        for index in 0..self.active_slots.len() {
            let slot = self.active_slots[index];
            let partition = &self.partitions[slot];
            if partition.oldest_created_at().is_none_or(|created| now < self.expires_at(slot, created)) {
                continue;
            }

            let what = format!("delivery to {}", partition.name());
            let cause = cause(&partition.queue, partition.last_error.as_ref());
            let error = ClientError::timeout(what, self.config.delivery_timeout).with_cause(cause);
            self.fail_older(slot, expiry_cutoff, &error, FailureScope::All);
        }
    }

    /// Fails the batches in `scope` that are not in flight.
    pub(crate) fn fail_waiting(&mut self, error: &ClientError, scope: FailureScope) {
        for slot in self.active_slots.clone() {
            self.fail_older(slot, Duration::MAX, error, scope);
        }
    }

    /// Fails the batches of a partition that are not in flight and were created before `oldest`.
    fn fail_older(&mut self, slot: usize, oldest: Duration, error: &ClientError, scope: FailureScope) {
        let partition = &mut self.partitions[slot];
        if scope == FailureScope::All {
            for sealed in partition.take_older(oldest) {
                self.has_gaps = true;
                let was_sent = true;
                self.results.fail(sealed.delivery, sealed.reserved_bytes, error.clone(), was_sent);
            }
        }
        for waiting in partition.queue.take_older(oldest) {
            let was_sent = false;
            self.results.fail(waiting.delivery, waiting.reserved_bytes, error.clone(), was_sent);
        }
    }

    /// Sets the identity of a transactional producer; `None` while no new batch may be sent.
    pub(crate) fn set_identity(&mut self, identity: Option<ProducerIdAndEpoch>) {
        if self.identity == identity {
            return;
        }
        self.identity = identity;
        if identity.is_some() {
            self.close_sequence_gaps(EpochBump::Forbidden);
        }
    }

    /// Restarts partitions with a sequence gap under a new epoch. If they already use the current epoch, bumps it
    /// first, provided that `epoch_bump` allows it.
    fn close_sequence_gaps(&mut self, epoch_bump: EpochBump) {
        if !std::mem::take(&mut self.has_gaps) {
            return;
        }
        let may_bump_epoch = epoch_bump == EpochBump::Allowed;

        self.partitions.iter_mut().for_each(PartitionProduceState::set_aside_after_removal);
        let gapped_slots: Vec<usize> =
            (0..self.partitions.len()).filter(|slot| self.partitions[*slot].needs_epoch()).collect();
        self.has_gaps = self.partitions.iter().any(PartitionProduceState::has_gap);
        let Some(mut identity) = self.identity else {
            self.producer_id_request.is_needed |= may_bump_epoch && !gapped_slots.is_empty();
            return;
        };

        if gapped_slots.iter().any(|slot| self.partitions[*slot].identity() == Some(identity)) {
            if !may_bump_epoch {
                return;
            }
            // The epochs are exhausted, so a new producer id is needed.
            if identity.epoch == i16::MAX {
                self.identity = None;
                self.producer_id_request.is_needed = true;
                return;
            }
            identity.epoch += 1;
            tracing::debug!(id = identity.id, epoch = identity.epoch, "increased the producer epoch after a gap");
            self.identity = Some(identity);
        }

        for slot in gapped_slots {
            for (sealed, error) in self.partitions[slot].reset_sequence(identity) {
                self.fail_out_of_sequence(sealed, error);
            }
            self.activate(slot);
        }
    }

    /// Returns the next request for each broker that `may_send` allows. Call repeatedly until the result is empty.
    /// `may_write` holds a partition back until it has been added to the transaction.
    pub(crate) fn next_requests(
        &mut self,
        context: &ProducerSendContext<'_>,
        mut may_send: impl FnMut(NodeId) -> bool,
        mut may_write: impl FnMut(&str, i32) -> bool,
    ) -> Vec<(NodeId, Vec<InFlightBatch>)> {
        if self.config.transactional.is_none() {
            self.close_sequence_gaps(EpochBump::Allowed);
        }

        let mut requests: BTreeMap<NodeId, (usize, Vec<InFlightBatch>)> = BTreeMap::new();
        let count = self.active_slots.len();
        for step in 0..count {
            let slot = self.active_slots[(self.rotation_index + step) % count];
            let queue = &self.partitions[slot].queue;
            // A partition stays active until the end of the turn in which its last batch completes. Asking `may_send`
            // for it would reconnect, which restarts the broker of a shared directory.
            if self.partitions[slot].is_idle()
                && queue.next_batch_at(self.config.linger, context.skips_linger).is_none()
            {
                continue;
            }

            let current_layout = TopicLayout::in_view(context.view, &queue.topic);
            if current_layout.is_some_and(|current| queue.layout.lock().needs_repartition_for(current)) {
                self.results.recreated_topics.push(queue.topic.clone());
                continue;
            }

            let Some((leader, _)) = context.view.leader(&queue.topic, queue.partition) else {
                self.note_leaderless(slot, context.view);
                continue;
            };
            let is_full = requests.get(&leader).is_some_and(|(size, _)| *size >= self.config.max_request_size);
            if is_full || !may_send(leader) || !may_write(&queue.topic, queue.partition) {
                continue;
            }

            self.request_topic_limit(slot, context.now);
            let drain_context = BatchDrainContext {
                now: context.now,
                linger: self.config.linger,
                skips_linger: context.skips_linger,
                leader,
                idempotent: self.config.idempotent,
                identity: self.identity,
            };
            let next = self.partitions[slot].next_action(&drain_context);
            self.results.coalesced.append(&mut self.partitions[slot].coalesced);

            match next {
                PartitionSendAction::Batch(mut sealed) => {
                    // Without sequence numbers, newer batches could overtake one that is rejected as too large.
                    if !self.config.idempotent && self.config.acks != 0 {
                        let is_grown =
                            self.config.may_grow_batches && sealed.uncompressed_size > self.config.batch_size;
                        self.partitions[slot].hold_if_it_may_split(&sealed, is_grown);
                    }
                    let (size, sent) = requests.entry(leader).or_default();
                    *size += sealed.bytes.len();
                    let topic_id = current_layout.map_or(Uuid::ZERO, |layout| layout.id);
                    sealed.attempted_topic_id = topic_id;
                    sent.push(InFlightBatch { slot, topic_id, sent_at: context.now, sealed });
                }
                PartitionSendAction::Wait(until) => until.into_iter().for_each(|at| self.wake_no_later_than(at)),
                PartitionSendAction::NeedsIdentity => self.producer_id_request.is_needed = true,
                PartitionSendAction::Failed(delivery, reserved, cause) => {
                    let error = ClientError::invalid(format!("{}: {cause}", self.partitions[slot].name()));
                    let was_sent = false;
                    self.results.fail(delivery, reserved, error, was_sent);
                }
            }
        }

        requests.into_iter().map(|(node, (_, sent))| (node, sent)).collect()
    }

    /// Requests the size limit of a partition's topic, if larger batches would help and the limit is missing or old.
    fn request_topic_limit(&mut self, slot: usize, now: Duration) {
        let partition = &self.partitions[slot];
        let is_due = self.config.may_grow_batches && partition.size_limit.is_topic_limit_expired(now);
        if !is_due || !partition.queue.has_backlog() {
            return;
        }

        let topic = partition.queue.topic.clone();
        for partition in self.partitions_of(&topic) {
            partition.size_limit.on_topic_limit_requested(now);
        }
        self.results.topics_needing_limits.push(topic);
    }

    /// Sets the maximum size of a topic's batches.
    pub(crate) fn set_max_batch_size(&mut self, topic: &str, size: usize) {
        for partition in self.partitions_of(topic) {
            partition.update_size_limit(|limit| limit.set_topic_limit(size));
        }
    }

    /// Takes the sent batches of a topic that was recreated as `layout`. Returns `None` while any are in flight.
    pub(crate) fn take_displaced(&mut self, topic: &str, layout: TopicLayout) -> Option<Vec<DisplacedBatch>> {
        if self.partitions_of(topic).any(|partition| partition.has_batches_in_flight()) {
            return None;
        }
        Some(self.partitions_of(topic).flat_map(|partition| partition.take_displaced(layout)).collect())
    }

    fn partitions_of(&mut self, topic: &str) -> impl Iterator<Item = &mut PartitionProduceState> {
        self.partitions.iter_mut().filter(move |partition| *partition.queue.topic == *topic)
    }

    /// Requests metadata for a partition that has batches but no known leader. Fails the batches if it was deleted.
    fn note_leaderless(&mut self, slot: usize, view: &MetadataSnapshot) {
        let partition = &mut self.partitions[slot];
        if partition.oldest_created_at().is_none() {
            return;
        }
        self.results.wants_metadata = true;

        if partition.queue.is_deleted.load(Ordering::Acquire) {
            let advice = Some("the topic was recreated without this partition: send the record again");
            let error = ClientError::with_message(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, partition.name(), advice);
            return self.fail_older(slot, Duration::MAX, &error, FailureScope::All);
        }

        let name = TopicPartition::new(&*partition.queue.topic, partition.queue.partition);
        if let Err(code) = view.leader_or_error(&name) {
            let error = ClientError::kafka(code, partition.name());
            partition.last_error = Some(error.clone());
            self.results
                .status_changes
                .push(PartitionStatusChange { partition_name: partition.name(), error: Some(error) });
        }
    }

    /// Ends a turn and returns the deadline for the next one. With `skips_linger`, batches do not wait for `linger.ms`.
    pub(crate) fn end_turn(&mut self, skips_linger: bool) -> Option<Duration> {
        self.rotation_index = self.rotation_index.wrapping_add(1);
        let linger = self.config.linger;
        self.active_slots.retain(|slot| {
            let partition = &mut self.partitions[*slot];
            partition.is_active = partition.queue.next_batch_at(linger, skips_linger).is_some() || !partition.is_idle();
            partition.is_active
        });
        let expiries = self
            .active_slots
            .iter()
            .filter_map(|slot| Some(self.expires_at(*slot, self.partitions[*slot].oldest_created_at()?)));
        if let Some(expiry) = expiries.min() {
            self.wake_no_later_than(expiry + Duration::from_millis(1));
        }
        self.wake_at.take()
    }

    /// Builds the produce request for one broker's batches.
    pub(crate) fn build_request(&self, sent: &[InFlightBatch]) -> VersionedProduceRequest {
        let mut topics = Vec::<TopicProduceData>::new();
        let mut max_version = i16::MAX;
        for InFlightBatch { slot, topic_id, sealed, .. } in sent {
            let queue = &self.partitions[*slot].queue;
            let data = PartitionProduceData {
                index: queue.partition,
                records: Some(sealed.bytes.clone().into()),
                ..Default::default()
            };
            match topics.iter_mut().find(|topic| *topic.name == *queue.topic) {
                Some(topic) => topic.partition_data.push(data),
                None => {
                    // Newer versions identify topics only by id, so an unknown id requires one that uses names.
                    if topic_id.is_zero() {
                        max_version = TOPIC_IDS_MIN_VERSION - 1;
                    }
                    topics.push(TopicProduceData {
                        name: Str::from(&*queue.topic),
                        topic_id: *topic_id,
                        partition_data: vec![data],
                    });
                }
            }
        }

        let request = ProduceRequest {
            transactional_id: self.config.transactional.as_ref().map(|transaction| transaction.id.as_str().into()),
            acks: self.config.acks,
            timeout_ms: self.config.request_timeout.as_millis().min(i32::MAX as u128) as i32,
            topic_data: topics,
        };
        VersionedProduceRequest { request, max_version }
    }

    /// Returns the InitProducerId request of an idempotent producer, if one is needed and due.
    pub(crate) fn producer_id_request(&mut self, now: Duration) -> Option<InitProducerIdRequest> {
        let ProducerIdRequest { is_needed, is_sent, not_before, .. } = self.producer_id_request;
        if !is_needed || is_sent || self.config.transactional.is_some() {
            return None;
        }
        if now < not_before {
            self.wake_no_later_than(not_before);
            return None;
        }
        self.producer_id_request.is_sent = true;
        Some(InitProducerIdRequest { transaction_timeout_ms: i32::MAX, ..InitProducerIdRequest::default() })
    }

    /// Handles the response to [`ProduceBatchScheduler::producer_id_request`].
    pub(crate) fn on_producer_id_response(&mut self, now: Duration, result: Result<InitProducerIdResponse>) {
        self.producer_id_request.is_sent = false;
        let result = result.and_then(|response| match response.error_code {
            ErrorCode::NONE => Ok(ProducerIdAndEpoch { id: response.producer_id, epoch: response.producer_epoch }),
            code => Err(ClientError::kafka(code, "InitProducerId")),
        });

        match result {
            Ok(identity) => {
                self.identity = Some(identity);
                self.producer_id_request = ProducerIdRequest::default();
            }
            Err(error) if error.retriable() => {
                self.producer_id_request.failures += 1;
                let backoff =
                    self.config.retry.with_jitter(self.producer_id_request.failures, self.jitter.next_value());
                self.producer_id_request.not_before = now + backoff;
            }
            // An idempotent producer without an id can send nothing.
            Err(error) => {
                self.producer_id_request.is_needed = false;
                self.fail_waiting(&error, FailureScope::All);
            }
        }
    }
}

impl BatchSchedulerOutput {
    fn fail(&mut self, delivery: Arc<BatchDeliveryHandle>, reserved_bytes: usize, error: ClientError, was_sent: bool) {
        self.completed.push(CompletedBatch {
            delivery,
            reserved_bytes,
            outcome: BatchDeliveryOutcome::failed(error),
            was_sent,
        });
    }
}

#[cfg(test)]
mod tests;
