//! Produce (key 0): appends record batches to the partitions that this broker leads.
//!
//! Versions 3-13 are served. 0-2 are advertised for librdkafka, but close the connection, as in Apache Kafka.
//!   5  log start offset in the response     9  flexible             12  implicitly joins its transaction (KIP-890)
//!   8  record errors (KIP-467)             10  leader hints         13  topic ids (KIP-516)
//!
//! Rules
//!   acks 0    no response; an error closes the connection, because the client would notice nothing else
//!   acks 1    the response is sent when the leader has appended the batch; with a data dir in an object store, as for all
//!   acks all  requires min.insync.replicas before the append (otherwise NOT_ENOUGH_REPLICAS). The response is sent
//!             when the high watermark has passed the batch: NOT_ENOUGH_REPLICAS_AFTER_APPEND if fewer are in sync by
//!             then, REQUEST_TIMED_OUT after timeout_ms. Later requests of the connection are handled meanwhile
//!   records   exactly one batch per partition; only Kafka's tools may write to internal topics
//!   a repeat  of one of a producer's last five batches gets the offset of the original, and waits in the same way
//!   in order  an idempotent producer's batches after one with a retriable error get that error: `refused_batches.rs`
//!   together  requests that have arrived together share one write for each partition: `burst.rs`
//!   quotas    a client over its `producer_byte_rate` is served, and its connection is muted after the response
//!   in a transaction   the first batch in each partition is verified with the coordinator, or from version 12 on added
//!             to the transaction: `broker/first_batches.rs`. Such a batch needs a transactional id in the request
//!             (TRANSACTIONAL_ID_AUTHORIZATION_FAILED), and all must come from one producer (INVALID_PRODUCER_ID_MAPPING)
//!   mirrors   a mirror topic refuses producers with POLICY_VIOLATION. A mirror's append has tag 10000, and always waits
//!             for the replicas: `replica/mirroring.rs`
//!   leaders   NOT_LEADER_OR_FOLLOWER if another broker leads, from version 10 on with its id and address

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strandline_common::ids::{Timestamp, TopicPartition, Uuid};
use strandline_log::{Admission, AppendError, AppendInfo, FirstBatch, Guard, Origin};
use strandline_metadata::quotas::PRODUCER_BYTE_RATE;
use strandline_metadata::topic_name;
use strandline_metrics::traffic::Flow;
use strandline_protocol::messages::produce::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceData, PartitionProduceResponse,
    ProduceRequest, ProduceResponse, TopicProduceData, TopicProduceResponse,
};
use strandline_protocol::{ErrorCode, Records, Str};
use strandline_record::{BatchError, batches};
use strandline_replica::{LeaderHint, Partition, Replication, Waiter, WriteError};

use super::{Context, Outcome};
use crate::Node;
use crate::burst::{Appended, Offer, Step};
use crate::coordinators::Transactions;
use crate::coordinators::first_batches::{Guarded, Joining};
use crate::metadata::{ClusterMetadata, TopicRef};
use crate::partitions::Partitions;
use crate::refused_batches::Sequence;

/// The client id with which Kafka's own tools may write to internal topics.
const ADMIN_CLIENT_ID: &str = "__admin_client";
/// The errors of batches that were not read, or could not be stored.
const ERRORS_WITHOUT_LOG_START: [ErrorCode; 6] = [
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::NOT_ENOUGH_REPLICAS,
    ErrorCode::CORRUPT_MESSAGE,
    ErrorCode::MESSAGE_TOO_LARGE,
    ErrorCode::RECORD_LIST_TOO_LARGE,
    ErrorCode::KAFKA_STORAGE_ERROR,
];

/// A partition's response that waits for replication: its index in the response, and what it waits for.
struct Pending {
    place: (usize, usize),
    partition: Arc<Partition>,
    replication: Replication,
}

pub(super) async fn handle(
    partitions: &Partitions,
    context: &Context,
    request: ProduceRequest,
) -> Outcome<ProduceResponse> {
    let records =
        request.topic_data.iter().flat_map(|topic| &topic.partition_data).filter_map(|data| data.records.as_ref());
    context.count_bytes(PRODUCER_BYTE_RATE, records.map(|records| records.len()).sum());
    let mut responses = Vec::with_capacity(request.topic_data.len());
    let mut pending = Vec::new();
    let burst = context.connection.join_burst(|| coalescible_batches(context, &request)).await;
    let mut turn = context.connection.append_lock.lock().await;
    let transaction = match &request.transactional_id {
        Some(id) => Some(verify_transaction(partitions, context, id, &request.topic_data).await),
        None => None,
    };
    for topic in request.topic_data {
        let mut results = Vec::with_capacity(topic.partition_data.len());
        for data in topic.partition_data {
            let refused = match request.acks {
                -1..=1 => transaction.as_ref().and_then(|guards| guards.as_ref().err().copied()),
                _ => Some(ErrorCode::INVALID_REQUIRED_ACKS),
            };
            let first = data.records.as_ref().and_then(|records| batches(records).next()?.ok());
            let sequence = first.and_then(|batch| Sequence::from_batch(&batch));
            let named = (topic.name.clone(), topic.topic_id, data.index);
            let topic_ref = resolve_topic(context, &topic.name, topic.topic_id);
            let step = burst.as_ref().map(|burst| (burst, burst.lock().next_step(&named)));
            let joined = match step {
                Some((_, Step::AlreadyAppended(appended))) => Some(appended),
                Some((burst, Step::AppendCoalesced(batches))) if !turn.contains(&named) => {
                    let appended = append_coalesced(partitions, topic_ref, data.index, request.acks, &batches).await;
                    burst.lock().store_results(&named, appended)
                }
                _ => None,
            };
            let (result, replication) = match joined {
                Some(appended) => appended,
                None => match refused.or_else(|| turn.take_inherited_error(&named, sequence?)) {
                    Some(code) => (error_response(data.index, code, None), None),
                    None => {
                        let guards = transaction.as_ref().and_then(|guards| guards.as_ref().ok());
                        append_single(partitions, context, topic_ref, guards, request.acks, data).await
                    }
                },
            };
            let place = (responses.len(), results.len());
            pending.extend(replication.map(|(partition, replication)| Pending { place, partition, replication }));
            if let Some(sequence) = sequence {
                turn.record_result(named, sequence, result.error_code);
            }
            results.push(result);
        }
        responses.push(TopicProduceResponse {
            name: topic.name,
            topic_id: topic.topic_id,
            partition_responses: results,
        });
    }
    drop((turn, burst));
    if !pending.is_empty() {
        let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
        wait_for_replicas(&partitions.node, pending, timeout, &mut responses).await;
    }
    let failed = responses.iter().flat_map(|topic| &topic.partition_responses).map(|partition| partition.error_code);
    let failed = failed.filter(|code| !code.is_none()).last();
    match (request.acks, failed) {
        (0, None) => Outcome::Nothing,
        (0, Some(code)) => Outcome::Close(format!("a Produce request with acks=0 failed: {code}")),
        (_, None) => Outcome::Reply(ProduceResponse { responses, ..Default::default() }),
        (_, Some(_)) => {
            let node_endpoints = add_leader_hints(&partitions.metadata, context, &mut responses);
            Outcome::Reply(ProduceResponse { responses, node_endpoints, ..Default::default() })
        }
    }
}

/// Returns the batches of a request if all of them may share a write with those of others.
fn coalescible_batches(context: &Context, request: &ProduceRequest) -> Option<Offer> {
    if request.transactional_id.is_some() || !(-1..=1).contains(&request.acks) {
        return None;
    }
    let mut batches = Vec::new();
    for topic in &request.topic_data {
        for data in &topic.partition_data {
            let batch = single_batch(data.records.clone().filter(|_| !data.mirror.is_set)?, false).ok()?;
            batches.push(((topic.name.clone(), topic.topic_id, data.index), batch));
        }
    }
    Some(Offer { version_and_acks: (context.version, request.acks), batches })
}

/// Verifies the batches of a transaction, or adds their partitions to it. Returns the guards to append them with.
///
/// # Errors
/// INVALID_PRODUCER_ID_MAPPING for all batches if they come from several producers.
async fn verify_transaction(
    partitions: &Partitions,
    context: &Context,
    transactional_id: &str,
    topics: &[TopicProduceData],
) -> Result<HashMap<TopicPartition, Guarded>, ErrorCode> {
    let mode = match context.version {
        12.. => Joining::Added,
        11 => Joining::Verified,
        _ => Joining::VerifiedInOldTerms,
    };
    let (mut found, mut producer) = (Vec::new(), None);
    for topic in topics {
        for data in &topic.partition_data {
            // A batch that cannot be read, or whose partition is not here, is refused when it is appended.
            let Some(Ok(batch)) = data.records.as_ref().and_then(|records| batches(records).next()) else { continue };
            if !batch.is_transactional() {
                continue;
            }
            let (producer_id, epoch) = (batch.producer_id(), batch.producer_epoch());
            if *producer.get_or_insert((producer_id, epoch)) != (producer_id, epoch) {
                return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
            }
            let raises_epoch = mode == Joining::Added;
            let first = FirstBatch { producer_id, epoch, sequence: batch.base_sequence(), raises_epoch };
            if let Ok(partition) =
                find_partition(partitions, resolve_topic(context, &topic.name, topic.topic_id), data.index).await
            {
                found.push((partition, first));
            }
        }
    }
    Ok(context.part::<Transactions>().guard_batches(transactional_id, mode, found).await)
}

async fn find_partition(partitions: &Partitions, topic: TopicRef<'_>, index: i32) -> Result<Arc<Partition>, ErrorCode> {
    match topic {
        TopicRef::Id(id) => partitions.find_by_id(id, index).await,
        TopicRef::Name(name) => partitions.find(name, index).await,
    }
}

fn resolve_topic<'a>(context: &Context, name: &'a Str, id: Uuid) -> TopicRef<'a> {
    if context.version >= 13 { TopicRef::Id(id) } else { TopicRef::Name(name) }
}

/// Waits until all in-sync replicas have the appended batches. Failures are written into the responses.
async fn wait_for_replicas(
    node: &Node,
    pending: Vec<Pending>,
    timeout: Duration,
    responses: &mut [TopicProduceResponse],
) {
    let mut remaining = pending.into_iter();
    let mut code = ErrorCode::NONE;
    let fail = |Pending { place, .. }: &Pending, code, responses: &mut [TopicProduceResponse]| {
        let response = &mut responses[place.0].partition_responses[place.1];
        *response = error_response(response.index, code, None);
    };
    let waiter = Waiter::new();
    let mut deadline = std::pin::pin!(node.socket_clock.sleep(timeout));
    // They can be awaited one after another, because the response is sent only when all are done.
    for pending in remaining.by_ref() {
        let result = loop {
            pending.partition.wait_for_replication(&waiter, pending.replication);
            if let Some(result) = pending.partition.replicated(pending.replication) {
                break result;
            }
            tokio::select! {
                biased;
                () = waiter.woken() => {}
                () = &mut deadline => code = ErrorCode::REQUEST_TIMED_OUT,
                // Another broker will become the leader, and knows whether the batch was committed.
                () = node.shutdown.begun() => code = ErrorCode::NOT_LEADER_OR_FOLLOWER,
            }
            if !code.is_none() {
                break Err(code);
            }
        };
        if let Err(code) = result {
            fail(&pending, code, responses);
        }
        if !code.is_none() {
            break;
        }
    }
    for pending in remaining {
        if let Err(code) = pending.partition.replicated(pending.replication).unwrap_or(Err(code)) {
            fail(&pending, code, responses);
        }
    }
}

/// Adds the leaders of partitions that other brokers lead, and returns the addresses of those brokers.
fn add_leader_hints(
    metadata: &ClusterMetadata,
    context: &Context,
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
                && let Some((host, port, rack)) = metadata.endpoint_of(leader_id, context.listener())
            {
                endpoints.push(NodeEndpoint { node_id: leader_id, host, port, rack });
            }
        }
    }
    endpoints
}

/// Appends one partition's batch. Returns its response, and what to wait for before it is sent.
async fn append_single(
    partitions: &Partitions,
    context: &Context,
    topic: TopicRef<'_>,
    guards: Option<&HashMap<TopicPartition, Guarded>>,
    acks: i16,
    data: PartitionProduceData,
) -> Appended {
    let partition = match find_partition(partitions, topic, data.index).await {
        Ok(found) => found,
        Err(code) => return (error_response(data.index, code, None), None),
    };
    if let Some(traffic) = partition.traffic() {
        traffic.add(Flow::Produces, 1);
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
        None => Guard::Open,
    };
    let batch = match single_batch(data.records.unwrap_or_default(), guards.is_some()) {
        Ok(batch) => batch,
        Err((code, message)) => return (error_response(data.index, code, Some(message.to_owned())), None),
    };
    let now = partitions.node.clock.now();
    let options = Admission { origin: Origin::Client, guard, transaction_version: 0 };
    match partition.append_admitted(batch, options, now, acks == -1) {
        Ok(appended) => success_response(partition, acks, appended),
        Err(error) => (append_error_response(&partition, &error), None),
    }
}

/// Appends the batches of several requests with one write. Returns nothing if each must be appended alone.
async fn append_coalesced(
    partitions: &Partitions,
    topic: TopicRef<'_>,
    index: i32,
    acks: i16,
    batches: &[Bytes],
) -> Vec<Appended> {
    let found = find_partition(partitions, topic, index).await.ok();
    let Some(partition) = found.filter(|found| !topic_name::is_internal(&found.id().topic)) else { return Vec::new() };
    let appended: Vec<Appended> = match partition.append_joined(batches, partitions.node.clock.now(), acks == -1) {
        Ok(all) => all.into_iter().map(|appended| success_response(partition.clone(), acks, appended)).collect(),
        Err(error) => batches.iter().map(|_| (append_error_response(&partition, &error), None)).collect(),
    };
    if let Some(traffic) = partition.traffic() {
        traffic.add(Flow::Produces, appended.len() as u64);
    }
    appended
}

fn success_response(
    partition: Arc<Partition>,
    acks: i16,
    (appended, replication): (AppendInfo, Option<Replication>),
) -> Appended {
    let response = PartitionProduceResponse {
        index: partition.id().partition,
        base_offset: appended.first_offset,
        log_append_time_ms: appended.log_append_time,
        log_start_offset: appended.log_start_offset,
        ..Default::default()
    };
    let must_wait = |_: &Replication| acks == -1 || acks == 1 && partition.is_in_bucket();
    (response, replication.filter(must_wait).map(|replication| (partition, replication)))
}

fn append_error_response(partition: &Partition, error: &WriteError) -> PartitionProduceResponse {
    let code = error.code();
    if let Some(traffic) = partition.traffic().filter(|_| code != ErrorCode::NOT_LEADER_OR_FOLLOWER) {
        traffic.add(Flow::FailedProduces, 1);
    }
    let mut response = error_response(partition.id().partition, code, Some(error.to_string()));
    // If a batch was read and then refused, the response has the log start offset. If it could not be read or stored, it
    // has none.
    if !ERRORS_WITHOUT_LOG_START.contains(&code) {
        response.log_start_offset = partition.log_start_offset();
    }
    if let WriteError::Log(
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

/// Appends the batches of a mirror. Returns the response, and what to wait for before it is sent.
fn append_mirrored(partition: Arc<Partition>, data: PartitionProduceData, now: Timestamp) -> Appended {
    let offsets = (data.mirror.expected_end, data.mirror.log_start);
    let appended = partition.append_mirrored(&data.records.unwrap_or_default().0, offsets, now);
    let (response, log_start_offset) =
        (error_response(data.index, ErrorCode::NONE, None), partition.log_start_offset());
    match appended {
        Ok((mirror_end, replication)) => {
            (PartitionProduceResponse { mirror_end, log_start_offset, ..response }, Some((partition, replication)))
        }
        Err(ref error @ WriteError::OtherEnd { end: mirror_end, source_epoch: mirror_epoch }) => {
            let error_code = error.code();
            (PartitionProduceResponse { error_code, mirror_end, mirror_epoch, log_start_offset, ..response }, None)
        }
        Err(ref error @ WriteError::Stopping { end: mirror_end }) => {
            (PartitionProduceResponse { error_code: error.code(), mirror_end, ..response }, None)
        }
        Err(error) => (error_response(data.index, error.code(), Some(error.to_string())), None),
    }
}

/// Returns the single batch that a partition's records must contain. An incomplete batch after it is ignored.
fn single_batch(records: Records, is_transactional: bool) -> Result<Bytes, (ErrorCode, &'static str)> {
    let mut found = batches(&records);
    let first = match found.next() {
        Some(Ok(batch)) => batch,
        // Kafka's old formats are refused as invalid. An unknown format or an impossible length means that the data is
        // corrupt.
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
    if matches!(found.next(), Some(Ok(_))) {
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
