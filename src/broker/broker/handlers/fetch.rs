//! Fetch (key 1): returns whole record batches, and waits if there is too little data.
//!
//! Versions 4-18 are served.
//!    7  fetch sessions (KIP-227)           12  diverging epochs       16  leader hints (KIP-951)
//!    9  the client's leader epoch          13  topic ids              18  a follower's high watermark
//!   11  closest replica (KIP-392)          15  replica state
//!
//! Rules
//!   followers   read from the leader up to the log end offset, if the leader knows them as replicas. Their position
//!               is recorded before the read, so that the response contains the resulting high watermark. They wait
//!               for records, but only briefly if there is a new high watermark or log start offset to report
//!   throttled   an out-of-sync follower gets no records from a throttled partition while the leader's quota is
//!               exceeded (KIP-73), and waits until the quota allows more
//!   consumers   read up to the high watermark, from the leader or (since version 11) from any replica. With
//!               replica.selector.class, a consumer that sends its rack is redirected to an in-sync replica there.
//!               A follower outside the ISR answers NOT_LEADER_OR_FOLLOWER at the end of its log, which may not grow
//!   long poll   with less than min.bytes and no error, the response waits for max.wait. It does not wait if a size
//!               limit or a segment boundary cut the read short, because waiting would not add records
//!   lookups     with the default min.bytes, a FindCoordinator request on the same connection ends the long poll:
//!               `queued_lookups.rs`
//!   order       a fetch reads only after the earlier fetches on its connection have their responses
//!   first batch is sent even if it exceeds every limit, because otherwise the reader would be stuck
//!   limits      max.bytes for the response and partition max.bytes for each partition, both at batch boundaries
//!   excerpts    a consumer that sends the end of the offsets that it needs, and does not set min.bytes, may get only
//!               those records of a large batch: `excerpt.rs`
//!   epochs      FENCED_LEADER_EPOCH / UNKNOWN_LEADER_EPOCH if the client's epoch is behind / ahead of the leader's
//!   diverging   if a client sends the epoch of its last record and must truncate, it gets that epoch's end offset
//!   tiered      records that exist only in the object store are read from it, for all partitions concurrently. If
//!               the store is too slow, the consumer gets none of them and fetches again. Other partitions wait only
//!               briefly for these reads. A follower gets OFFSET_MOVED_TO_TIERED_STORAGE
//!   range       OFFSET_OUT_OF_RANGE below the log start offset and above the log end offset
//!   leaders     NOT_LEADER_OR_FOLLOWER if another broker leads, with the leader's id and address since version 16
//!   replaced    a broker that may have been replaced as leader redirects consumers: `stale_leader.rs`
//!   permissions a consumer needs Read on each topic, and a follower needs ClusterAction. Otherwise each partition
//!               gets TOPIC_AUTHORIZATION_FAILED
//!   quotas      if the records would exceed `consumer_byte_rate`, the consumer gets an empty response and is
//!               throttled. Records are charged only when they are sent. An existing session is kept, but no new
//!               session is opened

mod partition_response;
mod remote;
mod targets;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{maybe_done, poll_immediate};
use strandline_common::ids::NodeId;
use strandline_metadata::quotas::CONSUMER_BYTE_RATE;
use strandline_metrics::traffic::TopicCounterKind;
use strandline_protocol::ErrorCode;
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::fetch::{
    EpochEndOffset, FetchRequest, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch, PartitionData,
};
use strandline_replica::{FetchRequestReplicaState, FetchResult, Partition, PartitionReadParams, PartitionWaiter};

use self::partition_response::aborted_transactions;
pub(super) use self::partition_response::{add_leader_hint, partition_data, refuse, response_offsets};
use self::targets::{fetch_targets, forgotten_partitions};
use super::{ApiHandlerOutcome, RequestContext, fetch_replica, stale_leader};
use crate::access::authorizer::AuthorizerResource;
use crate::access::client_quotas::ClientQuotaLimit;
use crate::fetching::excerpt::{self, MAX_EXCERPTS_PER_FETCH};
use crate::fetching::fetch_session::{FetchContext, FetchSessions, FetchTopicKey, PartitionFetchTarget};
use crate::fetching::long_poll::{self, DelayedFetch, DelayedFetchProgress};
use crate::fetching::throttling::FetchThrottle;
use crate::metadata::{ClusterMetadata, TopicRef};
use crate::partitions::LocalPartitions;
use crate::tiered::RemoteFetch;

/// The sender of the fetch.
#[derive(Clone, Copy)]
enum FetchRequester {
    /// A consumer.
    Consumer { may_read_from_follower: bool },
    /// A follower. `is_position_recorded` is whether its position has already been recorded for this request.
    Replica { node: NodeId, broker_epoch: i64, is_position_recorded: bool },
}

pub(super) async fn handle(
    partitions: &LocalPartitions,
    context: &RequestContext,
    mut request: FetchRequest,
) -> ApiHandlerOutcome<FetchResponse> {
    let clock = &partitions.node.clock;
    let metadata = &partitions.metadata;
    context.connection.usage.note_fetch();

    // Join the connection's read queue now, but await the lock only after the session update has woken the previous
    // fetch.
    let mut read_lock = pin!(maybe_done(tokio::task::unconstrained(context.connection.fetch_lock.lock())));
    poll_immediate(read_lock.as_mut()).await;

    let sessions: &FetchSessions = context.component();
    let config = context.connection.fetch_config.get(&partitions.node.values());
    let uses_topic_ids = context.version >= 13;
    let (node, broker_epoch) = match context.version {
        15.. => (request.replica_state.replica_id, request.replica_state.replica_epoch),
        _ => (request.replica_id, -1),
    };

    let is_follower = node >= 0;
    if is_follower {
        context.mark_as_follower();
    }
    let is_follower_denied = is_follower && !context.authorize(Operation::ClusterAction, AuthorizerResource::CLUSTER);
    // A follower's fetches show that it still accepts this broker as its leader.
    if is_follower && !is_follower_denied && metadata.read(|image| image.broker(node).is_some()) {
        request.max_wait_ms = request.max_wait_ms.min(config.max_follower_wait_ms);
        stale_leader::note_follower(&partitions.node, node, config.follower_presence(request.max_wait_ms));
    }

    if uses_topic_ids
        && is_follower
        && !is_follower_denied
        && let Some(outcome) =
            fetch_replica::handle(partitions, context, &request, config, node, broker_epoch, read_lock.as_mut()).await
    {
        return outcome;
    }

    let targets = fetch_targets(&request, uses_topic_ids);
    let forgotten = forgotten_partitions(&request, uses_topic_ids);
    let next = sessions.next_context(request.session_id, request.session_epoch, targets, &forgotten, clock.monotonic());
    let fetch_context = match next {
        Ok(fetch_context) => fetch_context,
        Err(code) => return ApiHandlerOutcome::Reply(FetchResponse { error_code: code, ..Default::default() }),
    };

    let read_committed = request.isolation_level == 1;
    let found =
        find_readable(partitions, context, &fetch_context.targets, node, is_follower_denied, read_committed).await;

    read_lock.as_mut().await;
    let quota = if is_follower { None } else { context.limit(CONSUMER_BYTE_RATE) };
    let requester = match node {
        0.. => FetchRequester::Replica { node, broker_epoch, is_position_recorded: false },
        // Since version 11, a consumer may fetch from a follower (KIP-392).
        _ => FetchRequester::Consumer { may_read_from_follower: context.version >= 11 },
    };
    // Cap the response at the quota's burst size.
    let burst = quota.as_ref().map_or(usize::MAX, ClientQuotaLimit::burst);
    let read_params = FetchReadParams {
        partitions,
        sessions,
        requester,
        max_bytes: (request.max_bytes.clamp(0, config.max_bytes) as usize).min(burst),
        read_committed,
        client_rack: (!request.rack_id.is_empty()).then_some(&*request.rack_id),
        now: clock.monotonic(),
        skips_remote: false,
        // A long poll for more bytes would build the excerpts again after every append.
        allows_excerpts: !is_follower && request.min_bytes <= 1,
    };

    let mut fetch = ConsumerFetch::start(read_params, &fetch_context, found);
    wait_for_records(partitions, context, &request, &mut fetch).await;
    ApiHandlerOutcome::Reply(charge_and_respond(context, fetch, quota))
}

/// Finds the partition of each target, and fails those that the sender may not read. `replica_id` is negative for a
/// consumer, and `is_denied` is whether a follower lacks ClusterAction.
async fn find_readable(
    partitions: &LocalPartitions,
    context: &RequestContext,
    targets: &[PartitionFetchTarget],
    replica_id: NodeId,
    is_denied: bool,
    read_committed: bool,
) -> Vec<Result<Arc<Partition>, ErrorCode>> {
    let mut found = find_all(partitions, targets).await;
    if !context.allows_all() {
        for (target, found) in targets.iter().zip(&mut found) {
            if is_denied || (replica_id < 0 && !may_read(&partitions.metadata, context, &target.topic)) {
                *found = Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
            }
        }
    }
    // Without a lease from the controller, this broker may have been replaced as the leader.
    if replica_id < 0 && !partitions.node.has_lease() {
        reject_stale_reads(context, targets, &mut found, read_committed);
    }
    if replica_id < 0 {
        reject_reads_at_lagging_ends(partitions, targets, &mut found, read_committed);
    }
    found
}

/// Long-polls for enough records, then reads those that exist only in the object store.
async fn wait_for_records(
    partitions: &LocalPartitions,
    context: &RequestContext,
    request: &FetchRequest,
    fetch: &mut ConsumerFetch<'_>,
) {
    if !fetch.fetch_context.targets.is_empty() {
        // The response is sent early if a FindCoordinator request is queued behind this fetch on the same connection.
        // With a larger `min_bytes`, an early response could contain less data than the consumer asked to wait for.
        let may_yield = request.min_bytes <= 1;
        let long_poll =
            long_poll::wait(&partitions.node, context.timer(), &mut *fetch, request.min_bytes, request.max_wait_ms);
        tokio::select! {
            biased;
            () = long_poll => {}
            () = context.connection.queued_lookups.wait_for_any(), if may_yield => {}
        }
    }
    if !fetch.results.remote_fetches.is_empty() {
        remote::read(context, fetch).await;
    }
}

/// Charges the records to the quotas and builds the response, which is empty if they exceed the consumer's `quota`.
fn charge_and_respond(
    context: &RequestContext,
    fetch: ConsumerFetch<'_>,
    quota: Option<ClientQuotaLimit>,
) -> FetchResponse {
    if fetch.results.bytes > 0
        && let Some(quota) = quota
        && let Err(pause) = context.allow_bytes(&quota, fetch.results.bytes)
    {
        context.mute(pause);
        let session_id = fetch.read_params.sessions.throttled_session_id(fetch.fetch_context);
        return FetchResponse { session_id, ..Default::default() };
    }

    fetch.results.throttling.charge_quota(fetch.read_params.partitions);
    if context.metrics_recorder.is_some() {
        record_fetch_metrics(&fetch);
    }
    respond(&fetch.read_params, context, fetch.fetch_context, fetch.results)
}

/// Fails the partitions that a broker without a lease must not serve to a consumer.
fn reject_stale_reads(
    context: &RequestContext,
    targets: &[PartitionFetchTarget],
    found: &mut [Result<Arc<Partition>, ErrorCode>],
    read_committed: bool,
) {
    for (target, found) in targets.iter().zip(found) {
        if let Ok(partition) = found
            && stale_leader::rejects_fetch(context, partition, target.fetch_offset, read_committed)
        {
            *found = Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
    }
}

/// Fails the partitions whose consumer has read everything from a follower that is out of sync. A consumer that sends
/// no leader epoch would otherwise stay on a former leader, which stops replicating if its disk is full.
fn reject_reads_at_lagging_ends(
    partitions: &LocalPartitions,
    targets: &[PartitionFetchTarget],
    found: &mut [Result<Arc<Partition>, ErrorCode>],
    read_committed: bool,
) {
    for (target, found) in targets.iter().zip(found) {
        let Some(follower) = found.as_ref().ok().filter(|partition| !partition.is_leader()) else { continue };
        let end = if read_committed { follower.last_stable_offset() } else { follower.high_watermark() };
        let topic = TopicRef::Id(follower.topic_id());
        let is_in_sync = partitions
            .metadata
            .read_partition(topic, follower.id().partition, |_, partition| partition.isr.contains(&partitions.node.id));

        if target.fetch_offset >= end && is_in_sync == Some(false) {
            *found = Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
    }
}

/// Finds the partition of each target. Consecutive targets in the same topic share one topic lookup.
async fn find_all(
    partitions: &LocalPartitions,
    targets: &[PartitionFetchTarget],
) -> Vec<Result<Arc<Partition>, ErrorCode>> {
    let mut found = Vec::with_capacity(targets.len());
    let mut remaining = targets;
    while let Some(first) = remaining.first() {
        let count = remaining.iter().take_while(|target| target.topic == first.topic).count();
        let (same_topic, rest) = remaining.split_at(count);
        remaining = rest;

        let topic = match &first.topic {
            FetchTopicKey::Id(id) => TopicRef::Id(*id),
            FetchTopicKey::Name(name) => TopicRef::Name(name),
        };
        let mut open = partitions.find_open(topic, same_topic.iter().map(|target| target.partition)).into_iter();
        for target in same_topic {
            found.push(match (open.next().flatten(), topic) {
                (Some(partition), _) => partitions.wait_until_log_ready(partition).await,
                (None, TopicRef::Id(id)) => partitions.find_by_id(id, target.partition).await,
                (None, TopicRef::Name(name)) => partitions.find(name, target.partition).await,
            });
        }
    }
    found
}

/// The errors that a fetch gets during a leader change. They are not counted as failed fetches.
const LEADER_CHANGE_ERRORS: [ErrorCode; 3] =
    [ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::FENCED_LEADER_EPOCH, ErrorCode::UNKNOWN_LEADER_EPOCH];

/// Records the fetch in the topic metrics of each partition.
fn record_fetch_metrics(fetch: &ConsumerFetch<'_>) {
    for (found, data) in fetch.partitions.iter().zip(&fetch.results.partitions) {
        let Some(traffic) = found.as_ref().ok().and_then(|partition| partition.traffic()) else { continue };
        let bytes = data.records.as_ref().map_or(0, |records| records.len()) as u64;
        if let FetchRequester::Replica { .. } = fetch.read_params.requester {
            traffic.add(TopicCounterKind::ReplicationOut, bytes);
            continue;
        }
        traffic.add(TopicCounterKind::Fetches, 1);
        traffic.add(TopicCounterKind::BytesOut, bytes);
        if !data.error_code.is_none() && !LEADER_CHANGE_ERRORS.contains(&data.error_code) {
            traffic.add(TopicCounterKind::FailedFetches, 1);
        }
    }
}

/// Returns whether a consumer may read a topic. An unknown topic id passes, because it gets its own error.
fn may_read(metadata: &ClusterMetadata, context: &RequestContext, topic: &FetchTopicKey) -> bool {
    let name = match topic {
        FetchTopicKey::Name(name) => Some(name.to_string()),
        FetchTopicKey::Id(id) => metadata.read(|image| image.topic_by_id(*id).map(|topic| topic.name.clone())),
    };
    name.is_none_or(|name| context.authorize(Operation::Read, AuthorizerResource::topic(&name)))
}

/// The state of a fetch that reads all partitions in its session.
struct ConsumerFetch<'a> {
    read_params: FetchReadParams<'a>,
    fetch_context: &'a FetchContext,
    partitions: Vec<Result<Arc<Partition>, ErrorCode>>,
    /// Each partition's [`Partition::commit_version`] before it was last read.
    commit_versions: Vec<u64>,
    /// Whether `waiter` is registered with every partition whose version is unchanged.
    is_watching: bool,
    waiter: Arc<PartitionWaiter>,
    results: FetchReadResults,
}

impl<'a> ConsumerFetch<'a> {
    /// Reads every partition for the first time.
    fn start(
        read_params: FetchReadParams<'a>,
        fetch_context: &'a FetchContext,
        partitions: Vec<Result<Arc<Partition>, ErrorCode>>,
    ) -> ConsumerFetch<'a> {
        // Take the versions before the read, so that a concurrent change is detected.
        let commit_versions =
            partitions.iter().map(|partitions| partitions.as_deref().map_or(0, Partition::commit_version)).collect();
        let results = read_params.read_all(&fetch_context.targets, &partitions, std::iter::empty());
        ConsumerFetch {
            read_params,
            fetch_context,
            partitions,
            commit_versions,
            is_watching: false,
            waiter: PartitionWaiter::new(),
            results,
        }
    }
}

impl DelayedFetch for ConsumerFetch<'_> {
    type Found = FetchReadResults;

    fn found(&self) -> &FetchReadResults {
        &self.results
    }

    fn watch(&mut self) {
        self.read_params.mark_position_recorded();
        self.reread_partitions();
    }

    /// Reads again after a wakeup. A consumer's earlier result can be reused if the partition's version is unchanged.
    fn reread_partitions(&mut self) {
        let previous = std::mem::take(&mut self.results.partitions);
        let partitions = self.partitions.iter().zip(&mut self.commit_versions);
        // The iterator is lazy: it registers the waiter just before `read_all` reads each partition, so no record is
        // missed.
        let unchanged = partitions.zip(previous).map(|((found, version), data)| {
            let partition = found.as_ref().ok()?;
            if let FetchRequester::Replica { .. } = self.read_params.requester {
                partition.wait_as_replica(&self.waiter);
                return None;
            }

            let read_version = *version;
            if !self.is_watching || partition.commit_version() != read_version {
                *version = partition.wait_for_next_version(&self.waiter);
            }
            (*version == read_version).then_some(data)
        });

        self.results = self.read_params.read_all(&self.fetch_context.targets, &self.partitions, unchanged);
        self.is_watching = true;
    }

    async fn changed(&self) {
        self.waiter.woken().await;
    }

    fn is_superseded(&self) -> bool {
        self.read_params.sessions.is_superseded(self.fetch_context, &self.waiter)
    }
}

/// The parameters for reading all partitions.
struct FetchReadParams<'a> {
    partitions: &'a LocalPartitions,
    sessions: &'a FetchSessions,
    requester: FetchRequester,
    /// The consumer's rack, if it may be redirected to a replica in that rack.
    client_rack: Option<&'a str>,
    max_bytes: usize,
    read_committed: bool,
    now: Duration,
    /// Whether reads from the object store have already been started.
    skips_remote: bool,
    allows_excerpts: bool,
}

/// The result of one pass over all partitions.
struct FetchReadResults {
    partitions: Vec<PartitionData>,
    bytes: usize,
    /// Whether the response must be sent now, even if it is smaller than `min_bytes`.
    is_due: bool,
    /// Whether a follower needs a new high watermark or log start offset.
    has_updates: bool,
    throttling: FetchThrottle,
    /// The number of large batches that were read for a possible excerpt.
    excerpt_reads: usize,
    /// The partitions whose records are in the object store, with their indexes in `partitions`.
    remote_fetches: Vec<(usize, RemoteFetch)>,
}

impl DelayedFetchProgress for FetchReadResults {
    fn bytes(&self) -> usize {
        self.bytes
    }

    fn is_due(&self) -> bool {
        self.is_due
    }

    fn has_update(&self) -> bool {
        self.has_updates
    }

    fn throttling(&self) -> &FetchThrottle {
        &self.throttling
    }
}

impl FetchReadParams<'_> {
    /// Marks the follower's position as recorded. The position is recorded once per request, with the request's arrival
    /// time.
    fn mark_position_recorded(&mut self) {
        if let FetchRequester::Replica { is_position_recorded, .. } = &mut self.requester {
            *is_position_recorded = true;
        }
    }

    /// Reads the partitions in order. `unchanged` yields a partition's previous result if the partition has not changed
    /// since. That result is reused if the consumer is at the high watermark, where the size limits cannot affect it.
    fn read_all(
        &self,
        targets: &[PartitionFetchTarget],
        found: &[Result<Arc<Partition>, ErrorCode>],
        mut unchanged: impl Iterator<Item = Option<PartitionData>>,
    ) -> FetchReadResults {
        let partitions = Vec::with_capacity(targets.len());
        let mut read = FetchReadResults {
            partitions,
            bytes: 0,
            is_due: false,
            has_updates: false,
            throttling: FetchThrottle::default(),
            excerpt_reads: 0,
            remote_fetches: Vec::new(),
        };

        for (target, found) in targets.iter().zip(found) {
            let data = match (found, unchanged.next().flatten()) {
                (_, Some(previous)) if previous.high_watermark == target.fetch_offset => previous,
                (Ok(partition), _) => self.read_one(target, partition, &mut read),
                // As in Apache Kafka, the list of aborted transactions is empty here and not null.
                (Err(code), _) => PartitionData { aborted_transactions: Some(Vec::new()), ..refuse(target, *code) },
            };
            // The client must act on an error, a diverging log or a redirect, so the response does not wait.
            read.is_due |= data.error_code != ErrorCode::NONE
                || data.diverging_epoch.end_offset >= 0
                || data.preferred_read_replica >= 0;
            read.partitions.push(data);
        }
        read
    }

    /// Reads one partition within the response's remaining size limit, and updates the totals in `read`. Records that
    /// exist only in the object store are queued in `read.remote_fetches`.
    fn read_one(
        &self,
        target: &PartitionFetchTarget,
        partition: &Partition,
        read: &mut FetchReadResults,
    ) -> PartitionData {
        let params = PartitionReadParams {
            offset: target.fetch_offset,
            current_leader_epoch: target.current_leader_epoch,
            last_fetched_epoch: target.last_fetched_epoch,
            max_bytes: (target.max_bytes.max(0) as usize).min(self.max_bytes.saturating_sub(read.bytes)),
            // The response's first batch may exceed the limits. Otherwise, a large batch would block the reader.
            min_one: read.bytes == 0,
            read_committed: self.read_committed,
        };

        let preferred_replica = match (self.requester, self.client_rack) {
            (FetchRequester::Consumer { may_read_from_follower: true }, Some(rack)) => {
                self.partitions.nearest_replica(partition, rack, target.fetch_offset)
            }
            _ => None,
        };
        // A consumer that is redirected to another replica gets no records.
        let params = if preferred_replica.is_some() {
            PartitionReadParams { max_bytes: 0, min_one: false, ..params }
        } else {
            params
        };

        let read_as_consumer = |params| match self.requester {
            FetchRequester::Consumer { may_read_from_follower: true } => partition.fetch_nearby(params),
            _ => partition.fetch(params),
        };
        let mut fetched = match self.requester {
            FetchRequester::Consumer { .. } => read_as_consumer(params),
            // The first read of this request has already recorded the follower's position.
            FetchRequester::Replica { node, is_position_recorded: true, .. } => {
                partition.fetch_again_as_replica(node, params)
            }
            FetchRequester::Replica { node, broker_epoch, .. } => {
                let replica =
                    FetchRequestReplicaState { node, broker_epoch, log_start_offset: target.log_start_offset };
                partition.fetch_as_replica(replica, params, self.now)
            }
        };

        let has_capacity = params.min_one || params.max_bytes > 0;
        let mut is_excerpt = false;
        if let Some(end_offset) = target.end_offset
            && self.allows_excerpts
            && has_capacity
            && read.excerpt_reads < MAX_EXCERPTS_PER_FETCH
            && let Ok(first_batch) = read_as_consumer(PartitionReadParams { max_bytes: 0, min_one: true, ..params })
        {
            read.excerpt_reads += usize::from(first_batch.records.len() >= excerpt::MIN_BATCH_BYTES);
            if let Some(records) =
                excerpt::of_first_batch(&first_batch.records, params.offset..end_offset, params.max_bytes)
            {
                is_excerpt = true;
                fetched = Ok(FetchResult { records, ..first_batch });
            }
        }

        let has_more = fetched.as_ref().is_ok_and(|fetched| fetched.has_more);
        let is_remote = fetched.as_ref().is_ok_and(|fetched| fetched.is_remote);
        if is_remote && preferred_replica.is_none() && has_capacity && !self.skips_remote {
            read.is_due = true;
            // Reserve the full limit for this read, so that later partitions get only the remainder.
            read.bytes += params.max_bytes;
            let offset = params.offset;
            let max_bytes = params.max_bytes;
            let read_committed = params.read_committed;
            read.remote_fetches.push((read.partitions.len(), RemoteFetch { offset, max_bytes, read_committed }));
        }

        // Only a read_committed consumer filters out aborted records. It gets a list, even if empty; others get null.
        let aborted = match &fetched {
            Ok(fetched) if self.read_committed => Some(aborted_transactions(&fetched.aborted)),
            _ => None,
        };
        let mut data = partition_data(target, fetched);
        data.aborted_transactions = aborted;
        data.is_excerpt = is_excerpt;

        let withheld = match self.requester {
            FetchRequester::Replica { node, .. } => read.throttling.withhold_if_over_quota(
                partition,
                node,
                &mut data,
                self.partitions.node.clock.monotonic(),
            ),
            FetchRequester::Consumer { .. } => false,
        };
        read.bytes += data.records.as_ref().map_or(0, |records| records.len());
        // If a size limit or a segment boundary cut the read short, waiting would not add records.
        read.is_due |= has_more && !withheld;

        if data.error_code == ErrorCode::NONE {
            if matches!(self.requester, FetchRequester::Replica { .. }) && !withheld {
                read.has_updates |= target.is_behind(response_offsets(data.high_watermark, data.log_start_offset));
            }
            data.preferred_read_replica = preferred_replica.unwrap_or(-1);
        }
        data
    }
}

/// Builds the response, grouped by topic. Within a fetch session, unchanged partitions are omitted.
fn respond(
    read_params: &FetchReadParams<'_>,
    context: &RequestContext,
    fetch_context: &FetchContext,
    read: FetchReadResults,
) -> FetchResponse {
    let summarize = |data: &PartitionData| {
        let has_offsets = data.error_code == ErrorCode::NONE && data.diverging_epoch.end_offset < 0;
        let offsets = has_offsets.then(|| response_offsets(data.high_watermark, data.log_start_offset));
        let has_data =
            data.records.as_ref().is_some_and(|records| !records.is_empty()) || data.preferred_read_replica >= 0;
        (offsets, has_data)
    };

    let included = if fetch_context.session_id == 0 {
        vec![true; read.partitions.len()]
    } else {
        read_params.sessions.reply(fetch_context, &read.partitions.iter().map(summarize).collect::<Vec<_>>())
    };

    let mut responses: Vec<FetchableTopicResponse> = Vec::new();
    let mut node_endpoints = Vec::new();
    for ((target, mut data), included) in fetch_context.targets.iter().zip(read.partitions).zip(included) {
        if !included {
            continue;
        }

        if context.version >= 16 {
            add_leader_hint(&read_params.partitions.metadata, context, target, &mut data, &mut node_endpoints);
        }
        if context.version < 12 {
            data.current_leader = LeaderIdAndEpoch::default();
            data.diverging_epoch = EpochEndOffset::default();
        }

        let (name, id) = match &target.topic {
            FetchTopicKey::Name(name) => (name.clone(), strandline_common::ids::Uuid::ZERO),
            FetchTopicKey::Id(id) => (Default::default(), *id),
        };
        match responses.last_mut() {
            Some(topic) if topic.topic == name && topic.topic_id == id => topic.partitions.push(data),
            _ => responses.push(FetchableTopicResponse { topic: name, topic_id: id, partitions: vec![data] }),
        }
    }

    let session_id = if context.version >= 7 { fetch_context.session_id } else { 0 };
    FetchResponse { session_id, responses, node_endpoints, ..Default::default() }
}
