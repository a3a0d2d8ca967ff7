//! Produce (key 0): appends record batches to the partitions that this broker leads.
//!
//! Versions 3-13 are served. 0-2 are advertised for librdkafka, but close the connection, as in Apache Kafka.
//!   5  log start offset in the response     9  flexible             12  implicitly joins its transaction (KIP-890)
//!   8  record errors (KIP-467)             10  leader hints         13  topic ids (KIP-516)
//!
//! Rules
//!   acks 0    no response; an error closes the connection, because there is no other way to report it
//!   acks 1    the response is sent when the in-sync replicas have stored the batch, regardless of min.insync.replicas.
//!             With write.caching, the leader alone suffices: `replica/durability.rs`
//!   acks all  requires min.insync.replicas before the append (otherwise NOT_ENOUGH_REPLICAS). The response is sent
//!             when the high watermark has passed the batch: NOT_ENOUGH_REPLICAS_AFTER_APPEND if fewer are in sync by
//!             then, REQUEST_TIMED_OUT after timeout_ms. Later requests on the connection are handled during the wait
//!   records   exactly one batch per partition; only Kafka's tools may write to internal topics
//!   retries   a duplicate of one of a producer's last five batches gets the original offset, and waits the same way
//!   ordering  after a retriable error, an idempotent producer's later batches inherit it: `rejected_batches.rs`
//!   gaps      after a leader change, a sequence gap is retriable at first: `log/producer_state/gaps.rs`
//!   bursts    requests that arrive together share one write per partition: `coalescing.rs`
//!   quotas    a client over its `producer_byte_rate` is served, and its connection is muted after the response
//!   txns      the first batch in each partition is verified with the coordinator, or since version 12 added to the
//!             transaction: `coordinators/txn_verification.rs`. The request must have a transactional id
//!             (TRANSACTIONAL_ID_AUTHORIZATION_FAILED), and all batches must come from one producer
//!             (INVALID_PRODUCER_ID_MAPPING)
//!   mirrors   a mirror topic rejects producers with POLICY_VIOLATION. A mirror's append carries tag 10000, and always
//!             waits for the replicas: `replica/mirroring.rs`
//!   schemas   a topic with schema validation rejects a batch with INVALID_RECORD unless all its schema IDs are
//!             registered for the topic: `schemas/validation.rs`
//!   leaders   NOT_LEADER_OR_FOLLOWER if another broker leads, with the leader's id and address since version 10
//!   replaced  the same error, for any acks, if another broker may have become the leader: `stale_leader.rs`. A batch
//!             without a producer ID that is already appended keeps waiting instead: `produce/replication.rs`
//!   handover  a request waits during a drain, and at the start of an outage: `produce/admission.rs`

mod admission;
mod replication;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use strandline_common::ids::{Timestamp, TopicPartition, Uuid};
use strandline_log::{AppendError, AppendInfo, AppendOptions, AppendOrigin, FirstTxnBatch, TxnVerificationGuard};
use strandline_metadata::quotas::PRODUCER_BYTE_RATE;
use strandline_metadata::topic_name;
use strandline_metrics::traffic::TopicCounterKind;
use strandline_protocol::messages::produce::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceData, PartitionProduceResponse,
    ProduceRequest, ProduceResponse, TopicProduceData, TopicProduceResponse,
};
use strandline_protocol::{ErrorCode, Records, Str};
use strandline_record::{BatchError, batches};
use strandline_replica::{
    LeaderHint, MirroredAppend, Partition, PartitionAppendError, PendingProduceAck, RequiredAcks,
};

use self::admission::DoubtPolicy;
use self::replication::{UncommittedBatch, wait_for_replicas};
use super::{ApiHandlerOutcome, RequestContext, stale_leader};
use crate::coalescing::{
    AppendOutcome, CoalescedAppendAction, CoalescibleProduceRequest, ProduceCoalescer, ProduceSettings,
};
use crate::coordinators::TransactionCoordinator;
use crate::coordinators::txn_verification::{TxnVerificationMode, TxnVerificationResult};
use crate::metadata::{AdvertisedEndpoint, ClusterMetadata, TopicRef};
use crate::partitions::LocalPartitions;
use crate::rejected_batches::{ProducePartitionKey, ProducerSequenceRange, RejectedProduceBatches};
use crate::schemas::{SchemaRegistry, SchemaValidationError};

/// The client id with which Kafka's own tools may write to internal topics.
const ADMIN_CLIENT_ID: &str = "__admin_client";
/// Errors for batches that were not validated or could not be stored. Their responses omit the log start offset.
const ERRORS_WITHOUT_LOG_START: [ErrorCode; 6] = [
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::NOT_ENOUGH_REPLICAS,
    ErrorCode::CORRUPT_MESSAGE,
    ErrorCode::MESSAGE_TOO_LARGE,
    ErrorCode::RECORD_LIST_TOO_LARGE,
    ErrorCode::KAFKA_STORAGE_ERROR,
];

/// The verification result for each partition of a transactional request.
type PartitionTxnVerifications = HashMap<TopicPartition, TxnVerificationResult>;

pub(super) async fn handle(
    partitions: &LocalPartitions,
    context: &RequestContext,
    request: ProduceRequest,
) -> ApiHandlerOutcome<ProduceResponse> {
    let acks = request.acks;
    let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    context.count_bytes(PRODUCER_BYTE_RATE, record_bytes(&request));

    let (mut responses, mut uncommitted) = append_request(partitions, context, request, timeout).await;

    // Check the lease after the appends, because it can expire during a stalled append.
    uncommitted.retain(|batch| batch.must_wait(&partitions.metadata));
    // The append lock has been released, so later requests can append during this wait.
    if !uncommitted.is_empty() {
        wait_for_replicas(context, uncommitted, timeout, &mut responses).await;
    }

    let mut codes = responses.iter().flat_map(|topic| &topic.partition_responses).map(|partition| partition.error_code);
    if codes.any(|code| code == ErrorCode::NOT_LEADER_OR_FOLLOWER) {
        stale_leader::refer_unless_leased(context);
    }
    build_outcome(&partitions.metadata, context, acks, responses)
}

/// Returns the number of bytes that count against the producer's quota.
fn record_bytes(request: &ProduceRequest) -> usize {
    let partition_data = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    partition_data.filter_map(|data| data.records.as_ref()).map(|records| records.len()).sum()
}

/// Appends all batches under the connection's append lock. Returns the responses and the uncommitted batches.
async fn append_request(
    partitions: &LocalPartitions,
    context: &RequestContext,
    request: ProduceRequest,
    timeout: Duration,
) -> (Vec<TopicProduceResponse>, Vec<UncommittedBatch>) {
    // Requests that arrive together form a burst, which shares one write per partition.
    let burst = context.connection.join_burst(|| coalescible_batches(context, &request)).await;
    let mut rejected_batches = context.connection.append_lock.lock().await;
    let doubt_policy = admission::admit(partitions, context, &request, timeout).await;

    // Verify under the lock, so that later requests cannot overtake this one while it waits for the coordinator.
    let verification = match &request.transactional_id {
        Some(id) => Some(verify_transaction(partitions, context, id, &request.topic_data).await),
        None => None,
    };
    let request_error = match request.acks {
        -1..=1 => verification.as_ref().and_then(|result| result.as_ref().err().copied()),
        _ => Some(ErrorCode::INVALID_REQUIRED_ACKS),
    };
    let mut appender = ProduceRequestAppender {
        partitions,
        context,
        acks: request.acks,
        doubt_policy,
        request_error,
        txn_verifications: verification.as_ref().and_then(|result| result.as_ref().ok()),
        burst: burst.as_deref(),
        rejected_batches: &mut rejected_batches,
    };

    let mut responses = Vec::with_capacity(request.topic_data.len());
    let mut uncommitted = Vec::new();
    for (topic_position, topic) in request.topic_data.into_iter().enumerate() {
        let mut partition_responses = Vec::with_capacity(topic.partition_data.len());
        for (partition_position, data) in topic.partition_data.into_iter().enumerate() {
            let first_batch = data.records.as_ref().and_then(|records| batches(records).next()?.ok());
            let sequence = first_batch.and_then(|batch| ProducerSequenceRange::from_batch(&batch));
            let is_mirrored = data.mirror.is_set;

            let (response, awaited) = appender.append(&topic.name, topic.topic_id, data, sequence).await;
            partition_responses.push(response);
            let Some((partition, replication)) = awaited else { continue };

            let required_acks = match request.acks {
                _ if is_mirrored => RequiredAcks::All,
                0 => continue,
                1 => RequiredAcks::Leader,
                _ => RequiredAcks::All,
            };
            uncommitted.push(UncommittedBatch {
                topic_position,
                partition_position,
                partition,
                replication,
                required_acks,
                // A mirror names the offset at which it appends, so it never duplicates a batch.
                is_repeatable: sequence.is_some() || is_mirrored,
            });
        }
        responses.push(TopicProduceResponse { name: topic.name, topic_id: topic.topic_id, partition_responses });
    }

    (responses, uncommitted)
}

/// The state shared by the appends of one request.
struct ProduceRequestAppender<'a> {
    partitions: &'a LocalPartitions,
    context: &'a RequestContext,
    acks: i16,
    doubt_policy: DoubtPolicy,
    /// An error that rejects every batch in the request.
    request_error: Option<ErrorCode>,
    txn_verifications: Option<&'a PartitionTxnVerifications>,
    burst: Option<&'a Mutex<ProduceCoalescer>>,
    rejected_batches: &'a mut RejectedProduceBatches,
}

impl ProduceRequestAppender<'_> {
    /// Appends or rejects one partition's batch, and records the result for the batch's successors.
    async fn append(
        &mut self,
        topic_name: &Str,
        topic_id: Uuid,
        data: PartitionProduceData,
        sequence: Option<ProducerSequenceRange>,
    ) -> AppendOutcome {
        let topic = resolve_topic(self.context, topic_name, topic_id);
        let requested = ProducePartitionKey { topic_name: topic_name.clone(), topic_id, index: data.index };
        self.context.connection.usage.note_batch(sequence.is_some());

        let (response, awaited) = if let Some(appended) = self.append_in_burst(topic, &requested).await {
            appended
        } else if let Some(code) = self.take_error(&requested, sequence) {
            (error_response(data.index, code, None), None)
        } else if self.doubt_policy.rejects(self.partitions, topic, data.index) {
            (error_response(data.index, ErrorCode::NOT_LEADER_OR_FOLLOWER, None), None)
        } else {
            append_single(self.partitions, self.context, topic, self.txn_verifications, self.acks, data).await
        };

        if let Some(sequence) = sequence {
            self.rejected_batches.record_result(requested, sequence, response.error_code);
        }
        (response, awaited)
    }

    /// Returns the batch's result from a coalesced write, or `None` if the batch must be handled separately.
    async fn append_in_burst(&self, topic: TopicRef<'_>, requested: &ProducePartitionKey) -> Option<AppendOutcome> {
        let burst = self.burst?;
        debug_assert!(self.request_error.is_none(), "transactional requests and invalid acks never join a burst");

        let step = burst.lock().next_step(requested);
        match step {
            CoalescedAppendAction::AppendCoalesced(_)
                if self.doubt_policy.rejects(self.partitions, topic, requested.index) =>
            {
                None
            }
            CoalescedAppendAction::AlreadyAppended(appended) => Some(appended),
            // After a rejection, each batch must be checked for an inherited error.
            CoalescedAppendAction::AppendCoalesced(batches) if !self.rejected_batches.contains(requested) => {
                let index = &requested.index;
                let results = append_coalesced(self.partitions, topic, *index, self.acks, &batches).await;
                burst.lock().store_results(requested, results)
            }
            CoalescedAppendAction::AppendCoalesced(_) | CoalescedAppendAction::AppendAlone => None,
        }
    }

    /// Returns the error that a batch inherits from its request or from a rejected predecessor.
    fn take_error(
        &mut self,
        requested: &ProducePartitionKey,
        sequence: Option<ProducerSequenceRange>,
    ) -> Option<ErrorCode> {
        self.request_error.or_else(|| self.rejected_batches.take_inherited_error(requested, sequence?))
    }
}

/// Builds the response. With acks=0 there is none, so closing the connection is the only way to report an error.
fn build_outcome(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    acks: i16,
    mut responses: Vec<TopicProduceResponse>,
) -> ApiHandlerOutcome<ProduceResponse> {
    let codes = responses.iter().flat_map(|topic| &topic.partition_responses).map(|partition| partition.error_code);
    let last_error = codes.filter(|code| !code.is_none()).last();

    match (acks, last_error) {
        (0, None) => ApiHandlerOutcome::Nothing,
        (0, Some(code)) => ApiHandlerOutcome::Close(format!("a Produce request with acks=0 failed: {code}")),
        (_, None) => ApiHandlerOutcome::Reply(ProduceResponse { responses, ..Default::default() }),
        (_, Some(_)) => {
            let node_endpoints = add_leader_hints(metadata, context, &mut responses);
            ApiHandlerOutcome::Reply(ProduceResponse { responses, node_endpoints, ..Default::default() })
        }
    }
}

/// Returns a request's batches if all of them can be coalesced with those of other requests.
fn coalescible_batches(context: &RequestContext, request: &ProduceRequest) -> Option<CoalescibleProduceRequest> {
    if request.transactional_id.is_some() || !(-1..=1).contains(&request.acks) {
        return None;
    }

    let mut batches = Vec::new();
    for topic in &request.topic_data {
        for data in &topic.partition_data {
            if data.mirror.is_set {
                return None;
            }
            let has_transactional_id = false;
            let batch = single_batch(data.records.clone()?, has_transactional_id).ok()?;
            let key =
                ProducePartitionKey { topic_name: topic.name.clone(), topic_id: topic.topic_id, index: data.index };
            batches.push((key, batch));
        }
    }

    Some(CoalescibleProduceRequest {
        settings: ProduceSettings { version: context.version, acks: request.acks },
        batches,
    })
}

/// Verifies the batches of a transaction, or adds their partitions to it. Returns the guards to append them with.
///
/// # Errors
/// INVALID_PRODUCER_ID_MAPPING for all batches if they come from several producers.
async fn verify_transaction(
    partitions: &LocalPartitions,
    context: &RequestContext,
    transactional_id: &str,
    topics: &[TopicProduceData],
) -> Result<PartitionTxnVerifications, ErrorCode> {
    let mode = match context.version {
        12.. => TxnVerificationMode::Added,
        11 => TxnVerificationMode::Verified,
        _ => TxnVerificationMode::VerifiedInOldTerms,
    };

    let mut first_batches = Vec::new();
    let mut producer = None;
    for topic in topics {
        for data in &topic.partition_data {
            // Malformed batches and unknown partitions are skipped here, because the append rejects them.
            let Some(Ok(batch)) = data.records.as_ref().and_then(|records| batches(records).next()) else { continue };
            if !batch.is_transactional() {
                continue;
            }

            let producer_id = batch.producer_id();
            let epoch = batch.producer_epoch();
            if *producer.get_or_insert((producer_id, epoch)) != (producer_id, epoch) {
                return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
            }

            let raises_epoch = mode == TxnVerificationMode::Added;
            let first = FirstTxnBatch { producer_id, epoch, sequence: batch.base_sequence(), raises_epoch };
            let topic_ref = resolve_topic(context, &topic.name, topic.topic_id);
            // Fail the whole request. If the lease were renewed before the append, the batch would be unverified.
            if DoubtPolicy::Reject.rejects(partitions, topic_ref, data.index) {
                return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
            if let Ok(partition) = find_partition(partitions, topic_ref, data.index).await {
                first_batches.push((partition, first));
            }
        }
    }

    Ok(context.component::<TransactionCoordinator>().verify_batches(transactional_id, mode, first_batches).await)
}

async fn find_partition(
    partitions: &LocalPartitions,
    topic: TopicRef<'_>,
    index: i32,
) -> Result<Arc<Partition>, ErrorCode> {
    match topic {
        TopicRef::Id(id) => partitions.find_by_id(id, index).await,
        TopicRef::Name(name) => partitions.find(name, index).await,
    }
}

fn resolve_topic<'a>(context: &RequestContext, name: &'a Str, id: Uuid) -> TopicRef<'a> {
    if context.version >= 13 { TopicRef::Id(id) } else { TopicRef::Name(name) }
}

/// Adds the leaders of partitions that other brokers lead, and returns the addresses of those brokers.
fn add_leader_hints(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    responses: &mut [TopicProduceResponse],
) -> Vec<NodeEndpoint> {
    let mut endpoints: Vec<NodeEndpoint> = Vec::new();
    if context.version < 10 {
        return endpoints;
    }

    for topic in responses {
        let needs_hint =
            |partition: &&mut PartitionProduceResponse| partition.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER;
        for partition in topic.partition_responses.iter_mut().filter(needs_hint) {
            let topic_ref = resolve_topic(context, &topic.name, topic.topic_id);
            let LeaderHint { leader_id, leader_epoch } = metadata.leader_of(topic_ref, partition.index);
            partition.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
            if endpoints.iter().all(|known| known.node_id != leader_id)
                && let Some(AdvertisedEndpoint { host, port, rack }) =
                    metadata.endpoint_of(leader_id, context.listener())
            {
                endpoints.push(NodeEndpoint { node_id: leader_id, host, port, rack });
            }
        }
    }
    endpoints
}

/// Appends one partition's batch with its own write.
async fn append_single(
    partitions: &LocalPartitions,
    context: &RequestContext,
    topic: TopicRef<'_>,
    guards: Option<&PartitionTxnVerifications>,
    acks: i16,
    data: PartitionProduceData,
) -> AppendOutcome {
    let partition = match find_partition(partitions, topic, data.index).await {
        Ok(partition) => partition,
        Err(code) => return (error_response(data.index, code, None), None),
    };
    if let Some(traffic) = partition.traffic() {
        traffic.add(TopicCounterKind::Produces, 1);
    }

    if topic_name::is_internal(&partition.id().topic) && context.client_id.as_deref() != Some(ADMIN_CLIENT_ID) {
        return (error_response(data.index, ErrorCode::INVALID_TOPIC_EXCEPTION, None), None);
    }
    if data.mirror.is_set {
        return append_mirrored(partition, data, partitions.node.clock.now());
    }

    let guard = match guards.and_then(|guards| guards.get(partition.id())) {
        Some(Ok(guard)) => *guard,
        Some(Err(code)) => return (error_response(data.index, *code, Some(code.message().to_owned())), None),
        None => TxnVerificationGuard::Open,
    };
    let batch = match single_batch(data.records.unwrap_or_default(), guards.is_some()) {
        Ok(batch) => batch,
        Err((code, message)) => return (error_response(data.index, code, Some(message.to_owned())), None),
    };

    if validates_schemas(&partition)
        && let Err(response) = validate_schemas(context, &partition, &batch).await
    {
        return (*response, None);
    }

    let now = partitions.node.clock.now();
    let options = AppendOptions { origin: AppendOrigin::Client, guard, transaction_version: 0 };
    match partition.append_as_leader(batch, options, now, RequiredAcks::from_request(acks)) {
        Ok(appended) => success_response(partition, appended),
        Err(error) => (append_error_response(&partition, &error), None),
    }
}

fn validates_schemas(partition: &Partition) -> bool {
    partition.with_log(|log| log.config().validates_schemas)
}

/// Validates the schema IDs of a batch. The error is the response for the partition.
async fn validate_schemas(
    context: &RequestContext,
    partition: &Partition,
    batch: &[u8],
) -> Result<(), Box<PartitionProduceResponse>> {
    let index = partition.id().partition;
    if !partition.is_leader() {
        return Err(Box::new(error_response(index, ErrorCode::NOT_LEADER_OR_FOLLOWER, None)));
    }
    let Err(error) = context.component::<SchemaRegistry>().validate(&partition.id().topic, batch).await else {
        return Ok(());
    };

    if let Some(traffic) = partition.traffic() {
        traffic.add(TopicCounterKind::FailedProduces, 1);
    }
    let mut response = error_response(index, error.code(), Some(error.to_string()));
    if let SchemaValidationError::InvalidRecords(records) = error {
        let errors = records.into_iter().map(|record| BatchIndexAndErrorMessage {
            batch_index: record.index,
            batch_index_error_message: Some(Str::from(record.message)),
        });
        response.record_errors = errors.collect();
        response.log_start_offset = partition.log_start_offset();
    }
    Err(Box::new(response))
}

/// Appends the batches of several requests in one write. Returns no results if they must be appended separately.
async fn append_coalesced(
    partitions: &LocalPartitions,
    topic: TopicRef<'_>,
    index: i32,
    acks: i16,
    batches: &[Bytes],
) -> Vec<AppendOutcome> {
    let partition = find_partition(partitions, topic, index).await.ok();
    let Some(partition) = partition else { return Vec::new() };
    if topic_name::is_internal(&partition.id().topic) || validates_schemas(&partition) {
        return Vec::new();
    }

    let appended: Vec<AppendOutcome> =
        match partition.append_coalesced(batches, partitions.node.clock.now(), RequiredAcks::from_request(acks)) {
            Ok(results) => results.into_iter().map(|appended| success_response(partition.clone(), appended)).collect(),
            Err(error) => batches.iter().map(|_| (append_error_response(&partition, &error), None)).collect(),
        };
    if let Some(traffic) = partition.traffic() {
        traffic.add(TopicCounterKind::Produces, appended.len() as u64);
    }
    appended
}

fn success_response(
    partition: Arc<Partition>,
    (appended, replication): (AppendInfo, Option<PendingProduceAck>),
) -> AppendOutcome {
    let response = PartitionProduceResponse {
        index: partition.id().partition,
        base_offset: appended.first_offset,
        log_append_time_ms: appended.log_append_time,
        log_start_offset: appended.log_start_offset,
        ..Default::default()
    };
    (response, replication.map(|replication| (partition, replication)))
}

fn append_error_response(partition: &Partition, error: &PartitionAppendError) -> PartitionProduceResponse {
    let code = error.code();
    if code != ErrorCode::NOT_LEADER_OR_FOLLOWER
        && let Some(traffic) = partition.traffic()
    {
        traffic.add(TopicCounterKind::FailedProduces, 1);
    }

    let mut response = error_response(partition.id().partition, code, Some(error.to_string()));
    // The log start offset lets a producer detect that retention removed its state.
    if !ERRORS_WITHOUT_LOG_START.contains(&code) {
        response.log_start_offset = partition.log_start_offset();
    }

    if let PartitionAppendError::Log(
        AppendError::InvalidRecord { record_errors, .. } | AppendError::InvalidTimestamp { record_errors, .. },
    ) = error
    {
        let errors = record_errors.iter().map(|error| BatchIndexAndErrorMessage {
            batch_index: error.batch_index,
            batch_index_error_message: Some(Str::from(error.message.clone())),
        });
        response.record_errors = errors.collect();
    }
    response
}

/// Appends a mirror's batches. Returns the response, and the replication to await before sending it.
fn append_mirrored(partition: Arc<Partition>, data: PartitionProduceData, now: Timestamp) -> AppendOutcome {
    let records = data.records.unwrap_or_default().0;
    let appended = partition.append_mirrored(&records, data.mirror.expected_end, data.mirror.log_start, now);
    let response = error_response(data.index, ErrorCode::NONE, None);
    let log_start_offset = partition.log_start_offset();

    match appended {
        Ok(MirroredAppend { log_end: mirror_end, replication }) => {
            (PartitionProduceResponse { mirror_end, log_start_offset, ..response }, Some((partition, replication)))
        }
        Err(ref error @ PartitionAppendError::OtherEnd { end: mirror_end, source_epoch: mirror_epoch }) => {
            let error_code = error.code();
            (PartitionProduceResponse { error_code, mirror_end, mirror_epoch, log_start_offset, ..response }, None)
        }
        Err(ref error @ PartitionAppendError::Stopping { end: mirror_end }) => {
            (PartitionProduceResponse { error_code: error.code(), mirror_end, ..response }, None)
        }
        Err(error) => (error_response(data.index, error.code(), Some(error.to_string())), None),
    }
}

/// Returns the single batch that a partition's records must contain. An incomplete batch after it is ignored.
fn single_batch(records: Records, is_transactional: bool) -> Result<Bytes, (ErrorCode, &'static str)> {
    let mut parsed = batches(&records);
    let first = match parsed.next() {
        Some(Ok(batch)) => batch,
        // Legacy message formats are invalid, whereas an unknown magic or an impossible length indicates corruption.
        Some(Err(BatchError::Magic { magic: 0 | 1, .. })) => {
            return Err((ErrorCode::INVALID_RECORD, "the batch has an old format: its magic must be 2"));
        }
        Some(Err(BatchError::Magic { .. } | BatchError::Length { .. })) => {
            return Err((ErrorCode::CORRUPT_MESSAGE, "the length or the magic of the batch is invalid"));
        }
        _ => {
            return Err((
                ErrorCode::INVALID_RECORD,
                "the records of a partition must be one complete batch: there is none",
            ));
        }
    };

    if first.is_transactional() && !is_transactional {
        let message = "the batch is transactional, but the request has no transactional id";
        return Err((ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, message));
    }

    let length = first.size_in_bytes();
    if matches!(parsed.next(), Some(Ok(_))) {
        return Err((
            ErrorCode::INVALID_RECORD,
            "the records of a partition must be one complete batch: there are \
                                                several",
        ));
    }

    Ok(records.0.slice(..length))
}

fn error_response(index: i32, code: ErrorCode, message: Option<String>) -> PartitionProduceResponse {
    PartitionProduceResponse {
        index,
        error_code: code,
        base_offset: -1,
        error_message: message.map(Str::from),
        ..Default::default()
    }
}
